//! What wakes a watch, and how often updates are serialized, over an in-memory log.

use super::*;
use holdfast_domain::{
    Command, Event,
    config::{ConfigCommand, Inherits},
};
use holdfast_server_core::fixtures::{ORG, clock, create_namespace, edit, execute, log_with, open_core};
use holdfast_types::NamespacePath;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A log that accepts commands, and its watchers.
struct FeedFixture {
    core: Core,
    feed: ChangeFeed,
    _stop: DropGuard,
}

impl FeedFixture {
    async fn new() -> Self {
        let log = log_with([Event::OrgCreated { org: ORG, name: "main".parse().expect("a name") }]).await;
        let (core, driver) = open_core(log, clock());
        let stop = CancellationToken::new();
        drop(holdfast_os::spawn(driver.run(stop.clone())));
        Self { feed: ChangeFeed::new(core.clone()), core, _stop: stop.drop_guard() }
    }

    async fn namespace(&self, path: &str, inherits: Inherits) -> NamespaceId {
        execute(&self.core, Command::Config(create_namespace(ORG, path, inherits))).await;
        let path: NamespacePath = path.parse().expect("a path");
        self.core.state().config.at(ORG, &path).expect("made").0
    }

    /// Writes a key this many times, and waits until all updates are published.
    async fn write(&self, namespace: NamespaceId, key: &str, times: usize) {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        for _ in 0..times {
            let edits = vec![edit(key, &COUNT.fetch_add(1, Ordering::Relaxed).to_string())];
            let write = ConfigCommand::Write { namespace, edits, note: "".into() };
            execute(&self.core, Command::Config(write)).await;
        }
        self.wait_for_feed(self.core.state().head).await;
        // Earlier updates are published before later ones are examined.
        let path = format!("end{}", COUNT.fetch_add(1, Ordering::Relaxed));
        self.namespace(&path, Inherits::Front).await;
        self.wait_for_feed(self.core.state().head).await;
    }

    async fn wait_for_feed(&self, event: EventId) {
        for _ in 0..1000 {
            if self.feed.0.topics.lock().cursor >= event {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("the feed did not reach event {event}");
    }

    async fn watch(&self, namespace: NamespaceId, prefix: &str) -> Watch {
        self.core.wait_for(self.core.state().head).await.expect("seen");
        let mut watch = self.feed.watch(Actor::System, namespace, prefix.to_owned(), None, Position::Start);
        assert_eq!(all(&mut watch).await.len(), 1, "the initial snapshot");
        watch
    }
}

/// Everything that there is for a watch.
async fn all(watch: &mut Watch) -> Vec<Message> {
    let mut messages = Vec::new();
    while let Some(message) = watch.next().await.expect("the feed is open") {
        messages.push(message);
    }
    messages
}

#[tokio::test]
async fn watch_wakes_only_on_relevant_changes() {
    let fixture = FeedFixture::new().await;
    let base = fixture.namespace("base", Inherits::Front).await;
    let shop = fixture.namespace("shop", Inherits::From(base)).await;
    let child = fixture.namespace("shop/eu", Inherits::From(shop)).await;
    let other = fixture.namespace("other", Inherits::From(base)).await;
    fixture.core.wait_for(fixture.core.state().head).await.expect("seen");
    let mut every = fixture.watch(shop, "").await;
    let mut few = fixture.watch(shop, "few/").await;
    // Where, what and how often; and how many updates each of both has then.
    let steps = [
        (other, "a", 20, (0, 0)),
        (child, "few/a", 20, (0, 0)),
        (shop, "a", 3, (3, 0)),
        (shop, "few/a", 2, (2, 2)),
        (base, "b", 1, (1, 0)),
        // A nearer namespace hides it.
        (base, "few/a", 20, (0, 0)),
    ];
    for (nth, (namespace, key, times, news)) in steps.into_iter().enumerate() {
        fixture.write(namespace, key, times).await;
        let woken = [&every, &few].map(|watch| watch.moved.has_changed().expect("its topic lives"));
        assert_eq!(woken, [news.0 > 0, news.1 > 0], "step {nth}");
        assert_eq!((all(&mut every).await.len(), all(&mut few).await.len()), news, "step {nth}");
    }
    // One that comes back learns at once that there is nothing new.
    let position = Position::After(fixture.core.state().head);
    fixture.write(other, "a", 20).await;
    let mut back = fixture.feed.watch(Actor::System, shop, String::new(), None, position);
    assert_eq!(all(&mut back).await.len(), 0);
    assert_eq!(fixture.feed.log_reads(), 0, "no watch read the log");
}

#[tokio::test]
async fn changes_are_serialized_once_for_all_watchers() {
    let fixture = FeedFixture::new().await;
    let shop = fixture.namespace("shop", Inherits::Front).await;
    let mut watches = Vec::new();
    for _ in 0..100 {
        watches.push(fixture.watch(shop, "").await);
    }
    fixture.write(shop, "a", 2).await;
    let mut addresses = BTreeSet::new();
    for watch in &mut watches {
        let messages = all(watch).await;
        addresses.insert(messages.iter().map(|message| message.bytes.as_ptr().addr()).collect::<Vec<_>>());
    }
    assert_eq!(addresses.len(), 1, "the same bytes for all watches");
    assert_eq!(addresses.first().map(Vec::len), Some(2));
    drop(watches);
    assert!(fixture.feed.0.topics.lock().subscribers.is_empty(), "unused topics are dropped");
}

#[tokio::test]
async fn new_watcher_gets_changes_despite_watchers_of_ended_feed() {
    let fixture = FeedFixture::new().await;
    let shop = fixture.namespace("shop", Inherits::Front).await;
    let mut before = fixture.watch(shop, "").await;
    before.topic.end();
    let mut later = fixture.watch(shop, "").await;
    assert_eq!(before.next().await.err(), Some(FeedEnded));
    fixture.write(shop, "a", 1).await;
    assert_eq!(all(&mut later).await.len(), 1);
    drop(before);
    fixture.write(shop, "a", 1).await;
    assert_eq!(all(&mut later).await.len(), 1, "the new watch stays subscribed");
    drop(later);
    assert!(fixture.feed.0.topics.lock().subscribers.is_empty(), "unused topics are dropped");
}

#[tokio::test]
async fn catch_ups_of_one_caller_leave_a_turn_for_others() {
    use futures_util::FutureExt as _;
    let fixture = FeedFixture::new().await;
    let shop = fixture.namespace("shop", Inherits::Front).await;
    fixture.core.wait_for(fixture.core.state().head).await.expect("seen");
    let greedy = Actor::Token(holdfast_types::TokenId::from_u128(1));
    let mut waiting = fixture.feed.watch(greedy, shop, "a".into(), None, Position::Start);
    let catch_up_permits = fixture.feed.catch_up_permits_of(greedy);
    let reading = catch_up_permits.try_acquire_many(CONFIG_CATCH_UPS as u32 - 1).expect("free");
    let mut next = std::pin::pin!(waiting.next());
    assert!(next.as_mut().now_or_never().is_none());
    drop(fixture.watch(shop, "b").await);
    assert!(next.as_mut().now_or_never().is_none());
    drop(reading);
    assert!(next.await.expect("the feed is open").is_some());
}
