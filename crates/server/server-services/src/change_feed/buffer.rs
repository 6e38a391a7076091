//! The newest changes of a topic, encoded once for all its watches.
//!
//! The buffer has everything after `complete_after` and is bounded: a watch that is further back reads the log, so slow
//! clients delay no others.

use super::reader::{Position, TopicKey};
use bytes::Bytes;
use holdfast_api::ConfigNews;
use holdfast_types::EventId;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{sync::watch, time::Instant};

/// Updates of one namespace that are cached for lagging watches.
const CONFIG_CACHED_UPDATES_MAX: usize = 64;
/// Bytes of all cached updates; beyond that, lagging watches read the log.
const CONFIG_UPDATE_CACHE_BYTES: usize = 64 << 20;

/// An encoded change.
#[derive(Clone, Debug)]
pub struct Message {
    /// The server-sent event.
    pub bytes: Bytes,
    /// The JSON text within `bytes`.
    data: Range<usize>,
    /// The position after it.
    pub position: Position,
}

impl Message {
    /// Encodes a change. Only the last part of a large one has an id: a client that reconnects earlier starts with
    /// the first part again.
    pub fn new(news: &ConfigNews, position: Position) -> Self {
        let json = serde_json::to_string(news).expect("news have no type that JSON refuses");
        let id = if news.more {
            String::new()
        } else {
            format!("id: {}.{}@{}\n", news.event, news.epoch, news.log)
        };
        let kind = if news.deleted { "deleted" } else { "news" };
        let head = format!("event: {kind}\n{id}data: ");
        let data = head.len()..head.len() + json.len();
        Self { bytes: Bytes::from(format!("{head}{json}\n\n")), data, position }
    }

    /// The change as JSON.
    pub fn json(&self) -> Bytes {
        self.bytes.slice(self.data.clone())
    }
}

/// The result of looking for the next change.
pub(crate) enum Next {
    /// The next change.
    News(Message),
    /// There is none.
    Nothing,
    /// The watch must read the log: it is too far back or within a change.
    Behind,
    /// The feed has ended.
    Over,
}

/// Bytes used by all buffers.
#[derive(Default)]
pub(crate) struct Memory(AtomicUsize);

/// A topic and its newest changes.
pub(crate) struct Topic {
    pub(crate) key: TopicKey,
    buffer: Mutex<Buffer>,
    moved: watch::Sender<()>,
    memory: Arc<Memory>,
}

struct Buffer {
    /// Everything after this event is in the buffer.
    complete_after: EventId,
    recent: VecDeque<Buffered>,
    /// All current values, as encoded for the last watch that started.
    snapshot: Option<Buffered>,
    /// `snapshot` is valid up to this event.
    snapshot_valid_until: EventId,
    has_ended: bool,
}

struct Buffered {
    event: EventId,
    message: Message,
    since: Instant,
}

impl Topic {
    /// Creates an empty topic; earlier changes are only in the log.
    pub(crate) fn new(key: TopicKey, complete_after: EventId, memory: Arc<Memory>) -> Self {
        let buffer = Buffer {
            complete_after,
            recent: VecDeque::new(),
            snapshot: None,
            snapshot_valid_until: complete_after,
            has_ended: false,
        };
        Self { key, buffer: Mutex::new(buffer), moved: watch::Sender::new(()), memory }
    }

    /// Notifies watches of changes.
    pub(crate) fn moved(&self) -> watch::Receiver<()> {
        self.moved.subscribe()
    }

    /// The next change for a watch. A new one gets nothing older than `known`.
    pub(crate) fn next(&self, position: &Position, known: EventId) -> Next {
        let buffer = self.buffer.lock();
        match position {
            _ if buffer.has_ended => Next::Over,
            Position::Start => match &buffer.snapshot {
                Some(entry) if buffer.snapshot_valid_until >= known => Next::News(entry.message.clone()),
                _ => Next::Behind,
            },
            Position::After(event) if *event >= buffer.complete_after => {
                let next = buffer.recent.partition_point(|entry| entry.event <= *event);
                buffer.recent.get(next).map_or(Next::Nothing, |entry| Next::News(entry.message.clone()))
            }
            Position::After(_) | Position::Within(_) => Next::Behind,
            Position::End(_) => Next::Nothing,
        }
    }

    /// Adds `changes` to the topic's buffer, and wakes its watches.
    ///
    /// A change that needs several messages is not buffered. Each watch reads such a change from the log instead.
    pub(crate) fn add(&self, changes: Vec<(ConfigNews, Position)>) {
        if changes.is_empty() {
            return;
        }

        // The cached snapshot of all values is outdated now.
        let mut buffer = self.buffer.lock();
        let snapshot = buffer.snapshot.take();
        self.free(snapshot);

        for (news, position) in changes {
            // Skip the later messages of a change that was not buffered.
            if news.event <= buffer.complete_after {
                continue;
            }

            // The buffer must have no gaps. If this change cannot be buffered, the buffer restarts after it.
            let message = Message::new(&news, position);
            let has_more_messages = news.more;
            let is_buffered = !has_more_messages && self.memory.reserve(message.bytes.len());
            if !is_buffered {
                buffer.complete_after = news.event;
                let dropped = buffer.recent.drain(..);
                self.free(dropped);
                continue;
            }

            buffer.recent.push_back(Buffered { event: news.event, message, since: Instant::now() });
            if buffer.recent.len() > CONFIG_CACHED_UPDATES_MAX {
                self.drop_oldest(&mut buffer);
            }
        }
        drop(buffer);
        self.moved.send_replace(());
    }

    /// Notifies the watches without a change in this topic: some clients may belong to another one now.
    pub(crate) fn wake(&self) {
        self.moved.send_replace(());
    }

    /// Keeps the encoded current values for the next new watch.
    pub(crate) fn cache_snapshot(&self, news: &ConfigNews, message: &Message) {
        let mut buffer = self.buffer.lock();
        let newest = buffer.recent.back().map_or(buffer.complete_after, |entry| entry.event);
        let is_known = buffer.snapshot.is_some() && buffer.snapshot_valid_until >= news.event;
        if news.event < newest || is_known || !self.memory.reserve(message.bytes.len()) {
            return;
        }
        let entry = Buffered { event: news.event, message: message.clone(), since: Instant::now() };
        buffer.snapshot_valid_until = news.event;
        let before = buffer.snapshot.replace(entry);
        self.free(before);
    }

    /// A watch starts that knows this event: extends the validity of the cached values if nothing changed.
    pub(crate) fn extend_snapshot_validity(
        &self,
        known: EventId,
        has_moved_after: impl FnOnce(EventId) -> bool,
    ) {
        let mut buffer = self.buffer.lock();
        if buffer.snapshot.is_some()
            && buffer.snapshot_valid_until < known
            && !has_moved_after(buffer.snapshot_valid_until)
        {
            buffer.snapshot_valid_until = known;
        }
    }

    /// Drops old changes: a watch that is still behind reads the log.
    pub(crate) fn sweep(&self, before: Instant) {
        let mut buffer = self.buffer.lock();
        while buffer.recent.front().is_some_and(|entry| entry.since < before) {
            self.drop_oldest(&mut buffer);
        }
        if let Some(whole) = buffer.snapshot.take_if(|entry| entry.since < before) {
            self.free([whole]);
        }
    }

    /// Ends all watches of the topic.
    pub(crate) fn end(&self) {
        self.buffer.lock().has_ended = true;
        self.moved.send_replace(());
    }

    /// Whether it has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.buffer.lock().has_ended
    }

    fn drop_oldest(&self, buffer: &mut Buffer) {
        if let Some(oldest) = buffer.recent.pop_front() {
            buffer.complete_after = oldest.event;
            self.free([oldest]);
        }
    }

    fn free(&self, dropped: impl IntoIterator<Item = Buffered>) {
        let bytes = dropped.into_iter().map(|entry| entry.message.bytes.len()).sum();
        self.memory.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        let mut buffer = self.buffer.lock();
        let recent = std::mem::take(&mut buffer.recent);
        let whole = buffer.snapshot.take();
        drop(buffer);
        self.free(recent.into_iter().chain(whole));
    }
}

impl Memory {
    /// Reserves memory if there is enough.
    fn reserve(&self, bytes: usize) -> bool {
        let reserved = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            used.checked_add(bytes).filter(|total| *total <= CONFIG_UPDATE_CACHE_BYTES)
        });
        reserved.is_ok()
    }
}
