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
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::JoinHandle,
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
    turns: Mutex<BTreeMap<Actor, Weak<Semaphore>>>,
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
    at: EventId,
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
            turns: Mutex::default(),
            unsubscribed: Arc::default(),
            permissions_version: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            log_reads: AtomicU64::new(0),
        }))
    }

    /// Starts a watch, for a client if one is named. State and view must include the namespace and the start event.
    pub fn watch(
        &self,
        caller: Actor,
        namespace: NamespaceId,
        prefix: String,
        client: Option<String>,
        position: Position,
    ) -> Watch {
        let history = History::of(&self.0.core);
        let stages =
            client.as_ref().map(|client| ClientStages::of(&history, namespace, client, position.event()));
        let topic_key = TopicKey { namespace, prefix: prefix.into(), stages: stages.unwrap_or_default() };
        let topic = self.subscribe(&topic_key);
        let known = history.last_event();
        let has_moved_after = |event| reader::has_changed(&history, namespace, event);
        topic.extend_whole(known, has_moved_after);
        let position = match position {
            // Thousands of watches that reconnect at once need not read the log to learn that nothing changed.
            Position::After(event) if event < known && !has_moved_after(event) => Position::After(known),
            position => position,
        };
        Watch {
            feed: self.clone(),
            turns: self.turns_of(caller),
            moved: topic.moved(),
            topic,
            position,
            ready: VecDeque::new(),
            client,
            started_at: known,
        }
    }

    fn turns_of(&self, caller: Actor) -> Arc<Semaphore> {
        let mut all = self.0.turns.lock();
        if let Some(own) = all.get(&caller).and_then(Weak::upgrade) {
            return own;
        }
        all.retain(|_, turns| turns.strong_count() > 0);
        let own = Arc::new(Semaphore::new(CONFIG_CATCH_UPS - 1));
        all.insert(caller, Arc::downgrade(&own));
        own
    }

    /// Joins the watches of a topic.
    fn subscribe(&self, topic_key: &TopicKey) -> Arc<Topic> {
        let mut topics = self.0.topics.lock();
        if topics.state.is_none() {
            let history = History::of(&self.0.core);
            topics.at = history.last_event();
            topics.state = Some(history.state().clone());
            drop(holdfast_rt::spawn(follow(Arc::downgrade(&self.0))));
        }
        let at = topics.at;
        let new_topic = || Arc::new(Topic::new(topic_key.clone(), at, self.0.memory.clone()));
        match topics.subscribers.get_mut(topic_key) {
            // A topic that had ended may work again; its watches end and reconnect.
            Some(subscribers) if subscribers.topic.is_over() => {
                (subscribers.topic, subscribers.count) = (new_topic(), 0)
            }
            Some(_) => {}
            None => {
                let subscribers = Subscribers { topic: new_topic(), count: 0, layers: Vec::new() };
                topics.subscribers.insert(topic_key.clone(), subscribers);
                topics.index(&History::of(&self.0.core), topic_key, at);
            }
        }
        let subscribers = topics.subscribers.get_mut(topic_key).expect("it was put there if it was not");
        subscribers.count += 1;
        subscribers.topic.clone()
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
    /// Finds topics with changes; none if nothing is watched any more.
    fn changed_topics(&self) -> Option<(History, Vec<ChangedTopic>)> {
        let history = History::of(&self.core);
        let mut topics = self.topics.lock();
        if topics.subscribers.is_empty() {
            *topics = Topics::default();
            return None;
        }
        if history.is_broken() {
            topics.subscribers.values().for_each(|subscribers| subscribers.topic.end());
        }
        let state = history.state();
        let before = topics.state.replace(history.state().clone());
        let same =
            |before: Arc<State>| before.tokens.ptr_eq(&state.tokens) && before.people.ptr_eq(&state.people);
        if !before.is_some_and(same) {
            self.permissions_version.fetch_max(state.head.get(), Ordering::Release);
        }
        let from = topics.at;
        topics.at = history.last_event().max(from);
        let moved: BTreeSet<NamespaceId> = history.changed_after(from).collect();
        let of_layer = |id: NamespaceId| {
            let first = NamespaceId::from_u128(0);
            let begin =
                (id, TopicKey { namespace: first, prefix: "".into(), stages: ClientStages::default() });
            topics
                .by_layer
                .range(begin..)
                .take_while(move |(layer, _)| *layer == id)
                .map(|(_, topic_key)| topic_key)
        };
        let topic_key: BTreeSet<&TopicKey> = moved.into_iter().flat_map(of_layer).collect();
        let topics_to_update =
            topic_key.into_iter().filter_map(|topic_key| topics.subscribers.get(topic_key));
        let topics_to_update = topics_to_update
            .map(|subscribers| ChangedTopic { topic: subscribers.topic.clone(), after: from })
            .collect();
        Some((history, topics_to_update))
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
        self.topics.lock().index(history, &topic.key, history.last_event());
        if history.has_rollout(topic.key.namespace) {
            topic.wake();
        }
    }
}

impl Topics {
    /// Records which namespaces affect a topic.
    fn index(&mut self, history: &History, topic_key: &TopicKey, at: EventId) {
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

    /// Removes a watch. A replaced topic does not count it any more.
    fn unsubscribe(&mut self, topic: &Arc<Topic>) {
        let topic_key = &topic.key;
        let found =
            self.subscribers.get_mut(topic_key).filter(|subscribers| Arc::ptr_eq(&subscribers.topic, topic));
        let Some(subscribers) = found else { return };
        subscribers.count -= 1;
        if subscribers.count > 0 {
            return;
        }
        let gone =
            self.subscribers.remove(topic_key).map(|subscribers| subscribers.layers).unwrap_or_default();
        for layer in gone {
            self.by_layer.remove(&(layer, topic_key.clone()));
        }
    }
}

/// Follows state and views while anything is watched. Holds the feed only while it processes changes.
async fn follow(feed: Weak<FeedState>) {
    let Some(shared) = feed.upgrade() else { return };
    let mut applied = shared.core.applied();
    let mut viewed = shared.core.viewed();
    let left = shared.unsubscribed.clone();
    drop(shared);
    let mut sweep = tokio::time::interval(limits::STREAM_PING.into());
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        applied.borrow_and_update();
        viewed.borrow_and_update();
        match feed.upgrade().and_then(update_topics) {
            Some(Some(update)) => {
                if update.await.is_err() {
                    tracing::error!("configuration changes were not sent: the writer panicked");
                }
            }
            Some(None) => {}
            None => return,
        }
        tokio::select! {
            moved = applied.changed() => if moved.is_err() { return },
            moved = viewed.changed() => if moved.is_err() { return },
            () = left.notified() => {}
            _ = sweep.tick() => {
                let Some(shared) = feed.upgrade() else { return };
                let before = Instant::now() - Duration::from(limits::STREAM_PING);
                shared.topics.lock().subscribers.values().for_each(|subscribers| subscribers.topic.sweep(before));
            }
        }
    }
}

/// Writes changes in a blocking task, if there are any; none if nothing is watched.
fn update_topics(shared: Arc<FeedState>) -> Option<Option<JoinHandle<()>>> {
    let (history, moved) = shared.changed_topics()?;
    if moved.is_empty() {
        return Some(None);
    }
    let update =
        move || moved.iter().for_each(|changed| shared.update_topic(&history, &changed.topic, changed.after));
    Some(Some(tokio::task::spawn_blocking(update)))
}

/// One watch.
pub struct Watch {
    feed: ChangeFeed,
    /// Those of its caller.
    turns: Arc<Semaphore>,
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
            // Before looking, so that no later change is missed.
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
            // A release that started since may include this client.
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
        let Some(client) = self.client.as_ref().filter(|_| !matches!(self.position, Position::Within(_)))
        else {
            return false;
        };
        let history = History::of(&self.feed.0.core);
        self.started_at = history.last_event();
        let now = &self.topic.key;
        let stages = ClientStages::of(&history, now.namespace, client, self.position.event());
        if stages == now.stages {
            return false;
        }
        let topic = self.feed.subscribe(&TopicKey { stages, ..now.clone() });
        self.moved = topic.moved();
        let before = std::mem::replace(&mut self.topic, topic);
        self.feed.0.topics.lock().unsubscribe(&before);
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

    /// Reads changes from the log, in pages and with limited concurrency.
    async fn catch_up(&mut self) -> Result<(), FeedEnded> {
        let own = Arc::clone(&self.turns).acquire_owned().await.expect("it is never closed");
        let turn = Arc::clone(&self.feed.0.catching_up).acquire_owned().await.expect("it is never closed");
        // Another watch may have read the same meanwhile.
        if !matches!(self.topic.next(&self.position, self.started_at), Next::Behind) {
            return Ok(());
        }
        let feed = self.feed.clone();
        let topic = self.topic.clone();
        let position = self.position.clone();
        if position != Position::Start {
            feed.0.log_reads.fetch_add(1, Ordering::Relaxed);
        }
        let reading = tokio::task::spawn_blocking(move || {
            // The read goes on if the client leaves.
            let _until_done = (own, turn);
            read(&feed.0.core, &topic, position)
        });
        match reading.await {
            Ok(Ok((ready, position))) => {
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
            topic.keep_whole(&news, &message);
        }
        ready.push_back(message);
    }
    Ok((ready, changes.position))
}
