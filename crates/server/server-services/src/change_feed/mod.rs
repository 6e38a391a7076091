//! Change feed of configuration, shared by thousands of watches.
//!
//! ```text
//!   state, views ──▶ follower ──▶ topic: the newest news, written once ──▶ watch, watch, watch, …
//!                       │ only those whose namespace, or one it            │ too far back
//!                       │ inherits from, has moved                         ▼
//!                       └──────────────── told ◀───────────────── reads the log by itself
//! ```
//! Invariants:
//! - `reader::changes_after` computes the changes after an event from the log alone. Buffers only save work: a watch misses
//!   nothing and gets nothing twice, at whatever member it continues.
//! - A topic has everything after its floor, and the follower has processed all topics up to `at`. A new topic starts
//!   there.

mod buffer;
mod reader;
#[cfg(test)]
mod tests;

pub use buffer::Message;
pub use reader::Position;
pub(crate) use reader::TopicKey;

use crate::config_history::{ClientStages, History, HistoryError};
use buffer::{Memory, Next, Topic};
use holdfast_domain::{Actor, State};
use holdfast_server_core::Core;
use holdfast_types::{EventId, NamespaceId, limits};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::ControlFlow,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, MissedTickBehavior},
};

/// Watches that read the log at the same time. One caller has one less, whether they read or wait.
const CONFIG_CATCH_UPS: usize = 4;

/// Starts watches. Nothing runs while there are none.
#[derive(Clone)]
pub struct ChangeFeed(Arc<FeedState>);

struct FeedState {
    core: Core,
    topics: Mutex<Topics>,
    memory: Arc<Memory>,
    catching_up: Arc<Semaphore>,
    /// The turns of each caller that has a watch. They keep its thousands of watches out of the queue of all.
    catch_up_permits: Mutex<BTreeMap<Actor, Weak<Semaphore>>>,
    /// Signals that the last watch has ended.
    unsubscribed: Arc<Notify>,
    /// The last event that changed permissions.
    permissions_version: AtomicU64,
    sent: AtomicU64,
    log_reads: AtomicU64,
}

#[derive(Default)]
struct Topics {
    /// The follower has processed everything up to here.
    cursor: EventId,
    /// The state at that event; none if the follower is not running.
    state: Option<Arc<State>>,
    subscribers: BTreeMap<TopicKey, Subscribers>,
    /// Topics by the namespaces that affect them.
    by_layer: BTreeSet<(NamespaceId, TopicKey)>,
}

struct Subscribers {
    topic: Arc<Topic>,
    count: usize,
    layers: Vec<NamespaceId>,
}

/// The feed has ended: the view of configuration is quarantined, or the log cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedEnded;

impl ChangeFeed {
    pub fn new(core: Core) -> Self {
        Self(Arc::new(FeedState {
            core,
            topics: Mutex::default(),
            memory: Arc::default(),
            catching_up: Arc::new(Semaphore::new(CONFIG_CATCH_UPS)),
            catch_up_permits: Mutex::default(),
            unsubscribed: Arc::default(),
            permissions_version: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            log_reads: AtomicU64::new(0),
        }))
    }

    /// Starts watching the keys with `prefix` in `namespace`, from `position` on.
    ///
    /// If `client` is named, the watch also sees the staged releases that target this client. The caller must ensure
    /// that this server has already applied the namespace's creation and the event at `position`.
    pub fn watch(
        &self,
        caller: Actor,
        namespace: NamespaceId,
        prefix: String,
        client: Option<String>,
        position: Position,
    ) -> Watch {
        let history = History::of(&self.0.core);
        let stages = match &client {
            Some(client) => ClientStages::of(&history, namespace, client, position.event()),
            None => ClientStages::default(),
        };
        let topic = self.subscribe(&TopicKey { namespace, prefix: prefix.into(), stages });

        // The topic's cached snapshot stays valid up to the last event, unless the namespace has changed since.
        let last_event = history.last_event();
        topic.extend_snapshot_validity(last_event, |event| reader::has_changed(&history, namespace, event));

        // If nothing has changed since `position`, skip ahead to the last event. This saves reading the log when
        // thousands of watches reconnect at once.
        let position = match position {
            Position::After(event)
                if event < last_event && !reader::has_changed(&history, namespace, event) =>
            {
                Position::After(last_event)
            }
            position => position,
        };

        Watch {
            feed: self.clone(),
            catch_up_permits: self.catch_up_permits_of(caller),
            moved: topic.moved(),
            topic,
            position,
            ready: VecDeque::new(),
            client,
            started_at: last_event,
        }
    }

    fn catch_up_permits_of(&self, caller: Actor) -> Arc<Semaphore> {
        let mut all = self.0.catch_up_permits.lock();
        if let Some(own) = all.get(&caller).and_then(Weak::upgrade) {
            return own;
        }
        all.retain(|_, catch_up_permits| catch_up_permits.strong_count() > 0);
        let own = Arc::new(Semaphore::new(CONFIG_CATCH_UPS - 1));
        all.insert(caller, Arc::downgrade(&own));
        own
    }

    /// Counts a new subscriber of the topic `topic_key`, and returns that topic. The topic is created if necessary.
    fn subscribe(&self, topic_key: &TopicKey) -> Arc<Topic> {
        let mut topics = self.0.topics.lock();

        // The first watch starts the task that follows the log.
        let is_following = topics.state.is_some();
        if !is_following {
            let history = History::of(&self.0.core);
            topics.cursor = history.last_event();
            topics.state = Some(history.state().clone());
            drop(holdfast_os::spawn(follow(Arc::downgrade(&self.0))));
        }

        let cursor = topics.cursor;
        match topics.subscribers.get_mut(topic_key) {
            // A topic that has ended is replaced with a new one. Its old watches end too, and their clients reconnect.
            Some(subscribers) if subscribers.topic.is_over() => {
                subscribers.topic = self.new_topic(topic_key, cursor);
                subscribers.count = 0;
            }
            Some(_) => {}
            None => {
                let topic = self.new_topic(topic_key, cursor);
                topics
                    .subscribers
                    .insert(topic_key.clone(), Subscribers { topic, count: 0, layers: Vec::new() });
                topics.index_layers(&History::of(&self.0.core), topic_key, cursor);
            }
        }

        let subscribers = topics.subscribers.get_mut(topic_key).expect("it was put there if it was not");
        subscribers.count += 1;
        subscribers.topic.clone()
    }

    fn new_topic(&self, topic_key: &TopicKey, cursor: EventId) -> Arc<Topic> {
        Arc::new(Topic::new(topic_key.clone(), cursor, self.0.memory.clone()))
    }

    /// Changes whenever any permission changes.
    pub fn permissions_version(&self) -> u64 {
        self.0.permissions_version.load(Ordering::Acquire)
    }

    /// Changes sent so far.
    pub fn sent(&self) -> u64 {
        self.0.sent.load(Ordering::Relaxed)
    }

    /// How often a watch had to read the log.
    pub fn log_reads(&self) -> u64 {
        self.0.log_reads.load(Ordering::Relaxed)
    }
}

/// A topic, and the event after which it changed.
struct ChangedTopic {
    topic: Arc<Topic>,
    after: EventId,
}

impl FeedState {
    /// Advances the feed to the end of the history, and returns the topics that have changed. Returns `None` if
    /// nothing is watched any more.
    fn changed_topics(&self) -> Option<(History, Vec<ChangedTopic>)> {
        let history = History::of(&self.core);
        let mut topics = self.topics.lock();
        if topics.subscribers.is_empty() {
            *topics = Topics::default();
            return None;
        }
        // The history's view is quarantined, so no newer changes can be known. End all topics.
        if history.is_broken() {
            for subscribers in topics.subscribers.values() {
                subscribers.topic.end();
            }
        }

        // Watches check their permissions again whenever tokens or users have changed.
        let state = history.state();
        let previous_state = topics.state.replace(state.clone());
        let has_same_permissions = previous_state.is_some_and(|previous| {
            previous.tokens.ptr_eq(&state.tokens) && previous.people.ptr_eq(&state.people)
        });
        if !has_same_permissions {
            self.permissions_version.fetch_max(state.head.get(), Ordering::Release);
        }

        // Advance the feed's cursor, and find the topics that depend on a namespace which has changed since.
        let previous_cursor = topics.cursor;
        topics.cursor = history.last_event().max(previous_cursor);
        let changed_namespaces: BTreeSet<NamespaceId> = history.changed_after(previous_cursor).collect();
        let mut affected_keys = BTreeSet::new();
        for namespace in changed_namespaces {
            affected_keys.extend(topics.keys_with_layer(namespace));
        }

        let mut changed_topics = Vec::new();
        for topic_key in affected_keys {
            if let Some(subscribers) = topics.subscribers.get(topic_key) {
                changed_topics
                    .push(ChangedTopic { topic: subscribers.topic.clone(), after: previous_cursor });
            }
        }
        Some((history, changed_topics))
    }

    /// Writes the changes of one topic and updates the namespaces that affect it. Blocks.
    fn update_topic(&self, history: &History, topic: &Topic, from: EventId) {
        let mut position = Position::After(from);
        loop {
            match reader::changes_after(history, &topic.key, position) {
                Ok(changes) => {
                    topic.add(changes.news);
                    if !changes.more {
                        break;
                    }
                    position = changes.position.beyond();
                }
                Err(error) => {
                    tracing::error!(%error, namespace = %topic.key.namespace, "changes cannot be sent");
                    topic.end();
                    break;
                }
            }
        }

        self.topics.lock().index_layers(history, &topic.key, history.last_event());
        if history.has_rollout(topic.key.namespace) {
            topic.wake();
        }
    }
}

impl Topics {
    /// Records which namespaces affect a topic.
    fn index_layers(&mut self, history: &History, topic_key: &TopicKey, at: EventId) {
        let Some(subscribers) = self.subscribers.get_mut(topic_key) else { return };
        let layers: Vec<NamespaceId> =
            history.at(topic_key.namespace, at).layers().map(|(id, _)| id).collect();
        if layers == subscribers.layers {
            return;
        }
        for layer in std::mem::replace(&mut subscribers.layers, layers.clone()) {
            self.by_layer.remove(&(layer, topic_key.clone()));
        }
        self.by_layer.extend(layers.into_iter().map(|layer| (layer, topic_key.clone())));
    }

    /// The topics of this namespace, and of those that inherit from it.
    fn keys_with_layer(&self, namespace: NamespaceId) -> impl Iterator<Item = &TopicKey> {
        let smallest_key = TopicKey {
            namespace: NamespaceId::from_u128(0),
            prefix: "".into(),
            stages: ClientStages::default(),
        };
        self.by_layer
            .range((namespace, smallest_key)..)
            .take_while(move |(layer, _)| *layer == namespace)
            .map(|(_, topic_key)| topic_key)
    }

    /// Removes a watch. A replaced topic does not count it any more.
    fn unsubscribe(&mut self, topic: &Arc<Topic>) {
        let topic_key = &topic.key;
        let Some(subscribers) = self.subscribers.get_mut(topic_key) else { return };
        if !Arc::ptr_eq(&subscribers.topic, topic) {
            return;
        }
        subscribers.count -= 1;
        if subscribers.count > 0 {
            return;
        }

        let Some(removed) = self.subscribers.remove(topic_key) else { return };
        for layer in removed.layers {
            self.by_layer.remove(&(layer, topic_key.clone()));
        }
    }
}

/// Updates the topics whenever the state or the views change. Returns when the last watch has ended.
///
/// The task holds only a weak reference while it waits, so that it does not keep the feed alive.
async fn follow(feed: Weak<FeedState>) {
    let Some(shared) = feed.upgrade() else { return };
    let mut applied = shared.core.applied();
    let mut viewed = shared.core.viewed();
    let unsubscribed = shared.unsubscribed.clone();
    drop(shared);

    let mut sweep_ticks = tokio::time::interval(limits::STREAM_PING.into());
    sweep_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Mark both channels as seen before updating, so that a change during the update ends the wait below.
        applied.borrow_and_update();
        viewed.borrow_and_update();
        let Some(shared) = feed.upgrade() else { return };
        if update_topics(shared).await.is_break() {
            return;
        }

        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = viewed.changed() => if changed.is_err() { return },
            () = unsubscribed.notified() => {}
            // Periodically drop old changes from the buffers.
            _ = sweep_ticks.tick() => {
                let Some(shared) = feed.upgrade() else { return };
                let expired_before = Instant::now() - Duration::from(limits::STREAM_PING);
                for subscribers in shared.topics.lock().subscribers.values() {
                    subscribers.topic.sweep(expired_before);
                }
            }
        }
    }
}

/// Writes changes in a blocking task, if there are any. Breaks if nothing is watched any more.
async fn update_topics(shared: Arc<FeedState>) -> ControlFlow<()> {
    let Some((history, changed_topics)) = shared.changed_topics() else { return ControlFlow::Break(()) };
    if changed_topics.is_empty() {
        return ControlFlow::Continue(());
    }

    let update = tokio::task::spawn_blocking(move || {
        for changed in &changed_topics {
            shared.update_topic(&history, &changed.topic, changed.after);
        }
    });
    if update.await.is_err() {
        tracing::error!("configuration changes were not sent: the writer panicked");
    }
    ControlFlow::Continue(())
}

/// One watch.
pub struct Watch {
    feed: ChangeFeed,
    /// Those of its caller.
    catch_up_permits: Arc<Semaphore>,
    topic: Arc<Topic>,
    moved: watch::Receiver<()>,
    position: Position,
    /// Changes that it has read from the log itself.
    ready: VecDeque<Message>,
    /// The client, if it has named itself.
    client: Option<String>,
    /// The last event when it started. For a client: it is known up to here which staged releases it gets.
    started_at: EventId,
}

impl Watch {
    /// The next change, if there is one.
    ///
    /// # Errors
    /// The feed has ended.
    pub async fn next(&mut self) -> Result<Option<Message>, FeedEnded> {
        loop {
            // Marked as seen before the topic is read, so that no later change is missed.
            self.moved.borrow_and_update();
            let message = match self.ready.pop_front() {
                Some(message) => message,
                None => match self.topic.next(&self.position, self.started_at) {
                    Next::News(message) => message,
                    Next::Nothing if self.switch_topic() => continue,
                    Next::Nothing => return Ok(None),
                    Next::Over => return Err(FeedEnded),
                    Next::Behind => {
                        self.catch_up().await?;
                        continue;
                    }
                },
            };

            // A release that has started since the watch began may include this client.
            if message.position.event() > Some(self.started_at) && self.switch_topic() {
                continue;
            }
            self.position = message.position.clone();
            self.feed.0.sent.fetch_add(1, Ordering::Relaxed);
            return Ok(Some(message));
        }
    }

    /// Moves to the topic of clients with the same staged releases, if that has changed.
    fn switch_topic(&mut self) -> bool {
        // A change that was partly sent is finished first.
        if matches!(self.position, Position::Within(_)) {
            return false;
        }
        let Some(client) = &self.client else { return false };

        let history = History::of(&self.feed.0.core);
        self.started_at = history.last_event();
        let current_key = &self.topic.key;
        let stages = ClientStages::of(&history, current_key.namespace, client, self.position.event());
        if stages == current_key.stages {
            return false;
        }

        let topic = self.feed.subscribe(&TopicKey { stages, ..current_key.clone() });
        self.moved = topic.moved();
        let old_topic = std::mem::replace(&mut self.topic, topic);
        self.feed.0.topics.lock().unsubscribe(&old_topic);
        self.ready.clear();
        true
    }

    /// Waits until there may be changes.
    pub async fn changed(&mut self) {
        // The topic is alive, so its sender is too.
        let _moved = self.moved.changed().await;
    }

    /// The position after everything that [`Watch::next`] has returned.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Reads the next batch of changes from the log, for a watch that is behind its topic's buffer.
    ///
    /// The number of concurrent reads is limited, both for each caller and for the whole feed.
    async fn catch_up(&mut self) -> Result<(), FeedEnded> {
        let caller_permit =
            Arc::clone(&self.catch_up_permits).acquire_owned().await.expect("it is never closed");
        let feed_permit =
            Arc::clone(&self.feed.0.catching_up).acquire_owned().await.expect("it is never closed");

        // Another watch may have buffered the changes while this one waited for the permits.
        let is_still_behind = matches!(self.topic.next(&self.position, self.started_at), Next::Behind);
        if !is_still_behind {
            return Ok(());
        }

        let feed = self.feed.clone();
        let topic = self.topic.clone();
        let position = self.position.clone();
        if position != Position::Start {
            feed.0.log_reads.fetch_add(1, Ordering::Relaxed);
        }
        let reading = tokio::task::spawn_blocking(move || {
            // The permits move into the task, because the read continues even if the client disconnects.
            let _permits = (caller_permit, feed_permit);
            read(&feed.0.core, &topic, position)
        });

        match reading.await {
            Ok(Ok((ready, position))) => {
                // Each message carries its own position. Without messages, the position is advanced here.
                if ready.is_empty() {
                    self.position = position;
                }
                self.ready = ready;
                Ok(())
            }
            Ok(Err(error)) => {
                tracing::error!(%error, namespace = %self.topic.key.namespace, "changes cannot be read");
                Err(FeedEnded)
            }
            Err(_) => Err(FeedEnded),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut topics = self.feed.0.topics.lock();
        topics.unsubscribe(&self.topic);
        if topics.subscribers.is_empty() {
            self.feed.0.unsubscribed.notify_one();
        }
    }
}

fn read(
    core: &Core,
    topic: &Topic,
    position: Position,
) -> Result<(VecDeque<Message>, Position), HistoryError> {
    let begins = position == Position::Start;
    let changes = reader::changes_after(&History::of(core), &topic.key, position)?;
    let mut ready = VecDeque::with_capacity(changes.news.len());
    for (news, position) in changes.news {
        let message = Message::new(&news, position);
        if begins && news.whole && !news.more {
            topic.cache_snapshot(&news, &message);
        }
        ready.push_back(message);
    }
    Ok((ready, changes.position))
}
