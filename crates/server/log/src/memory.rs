//! A log in memory, for tests.
//!
//! A test can delay its writes ([`MemoryLog::hold`]), release them, let them fail, or lose their answers.

use crate::{
    AppendError, AppendFuture, Appended, Authority, Batch, Head, Kind, Log, Pending, ReadError, Record,
    SnapshotError, SnapshotWriter,
    entry::{self, EntryHeader},
    interface::{check_batch, one_read},
};
use holdfast_types::{Epoch, EventId, Index, NodeId, Term, limits};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};
use tokio::sync::watch;

/// A log without a disk.
#[derive(Debug)]
pub struct MemoryLog {
    state: Arc<Mutex<State>>,
    durable: watch::Sender<EventId>,
    node: NodeId,
}

#[derive(Debug)]
struct State {
    head: Head,
    records: Vec<Record>,
    queue: VecDeque<(Batch, Pending)>,
    queued: EventId,
    snapshots: VecDeque<(EventId, Vec<u8>)>,
    disk: Behaviour,
    /// Whether another node appears to lead.
    follows: bool,
    /// The authority of each handle.
    authorities: BTreeMap<NodeId, watch::Sender<Option<Authority>>>,
    /// The newest event format that all members read.
    format: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum Behaviour {
    Works,
    Paused,
    Stopped,
}

impl Default for MemoryLog {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryLog {
    /// Creates an empty in-memory log, and opens its first epoch so that it accepts appends.
    pub fn new() -> Self {
        let node = NodeId::from_u128(0);
        let head = Head {
            event: EventId::ZERO,
            index: Index::ZERO,
            term: Term::new(1),
            epoch: Epoch::ZERO,
            chain: [0; 32],
        };
        let log = Self {
            state: Arc::new(Mutex::new(State {
                head,
                records: Vec::new(),
                queue: VecDeque::new(),
                queued: EventId::ZERO,
                snapshots: VecDeque::new(),
                disk: Behaviour::Works,
                follows: false,
                authorities: BTreeMap::from([(node, watch::Sender::new(None))]),
                format: limits::EVENT_FORMAT,
            })),
            durable: watch::Sender::new(EventId::ZERO),
            node,
        };

        log.open_epoch();
        log
    }

    /// Another handle of this log. It cannot append until it opens an epoch.
    pub fn follower(&self) -> Self {
        let mut state = self.lock();
        let node = NodeId::from_u128(state.authorities.len() as u128);
        state.authorities.insert(node, watch::Sender::new(None));
        Self { state: Arc::clone(&self.state), durable: self.durable.clone(), node }
    }

    /// Makes it appear that a member reads no later event format than this one.
    pub fn limit_format(&self, format: u32) {
        self.lock().format = format;
    }

    /// Delays all appends from now on.
    pub fn hold(&self) {
        self.lock().disk = Behaviour::Paused;
    }

    /// Completes the delayed appends, in order, and stops delaying.
    pub fn release(&self) {
        let mut state = self.lock();
        state.disk = Behaviour::Works;
        self.drain(&mut state);
    }

    /// Answers the delayed appends with [`AppendError::Unknown`]. They are still written when they are released.
    pub fn lose_answers(&self) {
        self.lock().queue.iter_mut().for_each(|(_, pending)| *pending = AppendFuture::pending().0);
    }

    /// Makes it appear that another node leads, or that this one leads again. Existing receivers of
    /// [`Log::authority`] are not notified.
    pub fn follow(&self, follows: bool) {
        self.lock().follows = follows;
    }

    /// Opens the next epoch, in which only this handle has authority.
    pub fn open_epoch(&self) -> Epoch {
        let mut state = self.lock();
        state.head.epoch = state.head.epoch.next();
        advance(&mut state.head, self.node, Kind::Epoch, &[], 0);
        let held = Authority { epoch: state.head.epoch, term: state.head.term };
        for (node, authority) in &state.authorities {
            authority.send_replace((*node == self.node).then_some(held));
        }
        held.epoch
    }

    /// Fails the delayed appends: the first with this error, the others with the resulting one.
    /// [`AppendError::Unknown`] and [`AppendError::Stopped`] stop the log until [`Self::release`].
    pub fn fail_held(&self, error: AppendError) {
        let mut state = self.lock();
        let fatal = matches!(error, AppendError::Unknown | AppendError::Stopped);
        state.disk = if fatal { Behaviour::Stopped } else { Behaviour::Works };
        state.queued = state.head.event;
        let rest = if fatal { error.clone() } else { AppendError::HeadMoved { head: state.head.event } };
        for (index, (_, pending)) in state.queue.drain(..).enumerate() {
            pending.answer(Err(if index == 0 { error.clone() } else { rest.clone() }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    fn drain(&self, state: &mut State) {
        let mut answers = Vec::new();
        while let Some((batch, pending)) = state.queue.pop_front() {
            let first = state.head.event.next();
            let mut payload = Vec::with_capacity(entry::payload_size(&batch.events));
            entry::put_events(&mut payload, &batch.events);
            advance(&mut state.head, self.node, Kind::Batch, &payload, batch.events.len() as u32);
            let epoch = state.head.epoch;
            for (index, bytes) in batch.events.into_iter().enumerate() {
                state.records.push(Record { id: first.plus(index as u64), epoch, bytes });
            }
            answers.push((pending, Appended { first, last: state.head.event, index: state.head.index }));
        }
        // Update the head first, so that a caller can read what it has written.
        self.durable.send_replace(state.head.event);
        for (pending, appended) in answers {
            pending.answer(Ok(appended));
        }
    }
}

fn advance(head: &mut Head, node: NodeId, kind: Kind, payload: &[u8], count: u32) {
    let header = EntryHeader {
        kind,
        index: head.index.next(),
        term: head.term,
        leader: node,
        epoch: head.epoch,
        first: head.event.next(),
        count,
        chain: [0; 32],
    };
    head.chain = entry::chain(&head.chain, &header.fields(), payload);
    head.index = header.index;
    head.event = header.last();
}

impl Log for MemoryLog {
    fn authority(&self) -> watch::Receiver<Option<Authority>> {
        let state = self.lock();
        if state.follows { watch::channel(None).1 } else { state.authorities[&self.node].subscribe() }
    }

    fn all_read(&self, format: u32) -> bool {
        format <= self.lock().format
    }

    fn head(&self) -> Head {
        self.lock().head
    }

    fn append(&self, expected: EventId, batch: Batch) -> AppendFuture {
        if let Err(error) = check_batch(&batch) {
            return AppendFuture::ready(Err(error));
        }

        let mut state = self.lock();
        if state.disk == Behaviour::Stopped {
            return AppendFuture::ready(Err(AppendError::Stopped));
        }
        if state.authorities[&self.node].borrow().is_none() {
            return AppendFuture::ready(Err(AppendError::NoAuthority { why: "another handle leads".into() }));
        }
        if expected != state.queued {
            return AppendFuture::ready(Err(AppendError::HeadMoved { head: state.queued }));
        }
        if state.queue.len() >= limits::BATCHES_IN_FLIGHT {
            return AppendFuture::ready(Err(AppendError::Busy { waiting: state.queue.len() }));
        }

        let (pending, future) = AppendFuture::pending();
        state.queued = state.queued.plus(batch.events.len() as u64);
        state.queue.push_back((batch, pending));
        if state.disk == Behaviour::Works {
            self.drain(&mut state);
        }
        future
    }

    fn read(&self, after: EventId, max_events: usize) -> Result<Vec<Record>, ReadError> {
        let state = self.lock();
        if after > state.head.event {
            return Err(ReadError::Ahead { after, head: state.head.event });
        }
        let wanted = state.records.iter().skip(after.get() as usize).take(max_events);
        let count = one_read(wanted.clone());
        Ok(wanted.take(count).cloned().collect())
    }

    fn subscribe(&self) -> watch::Receiver<EventId> {
        self.durable.subscribe()
    }

    fn save_snapshot(&self, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError> {
        let head = self.head().event;
        if at > head {
            return Err(SnapshotError::Ahead { at, head });
        }
        let mut content = Vec::new();
        write(&mut content).map_err(SnapshotError::Content)?;
        let mut state = self.lock();
        state.snapshots.retain(|(kept, _)| *kept != at);
        state.snapshots.push_back((at, content));
        state.snapshots.make_contiguous().sort_by_key(|(event, _)| *event);
        while state.snapshots.len() > 2 {
            state.snapshots.pop_front();
        }
        Ok(())
    }

    fn load_snapshot(&self) -> Result<Option<(EventId, Vec<u8>)>, SnapshotError> {
        Ok(self.lock().snapshots.back().cloned())
    }
}
