//! The interface of the log.
//!
//! Implementations: [`crate::cluster::ClusterLog`], and [`crate::MemoryLog`] for tests.

use crate::{Clocks, entry::Head};
use bytes::Bytes;
use holdfast_types::{Epoch, EventId, Index, Term, limits};
use std::{
    future::Future,
    io,
    path::PathBuf,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::{oneshot, watch};

/// The maximum bytes of events in one read of the log, to bound the reader's memory. At least one event is returned.
pub const READ_BYTES: usize = 8 << 20;

/// An event in the log. Its content is opaque.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: EventId,
    /// The epoch in which it was written.
    pub epoch: Epoch,
    pub bytes: Bytes,
}

/// How many of these records fit into one read: at least one, and at most [`READ_BYTES`] in total.
pub(crate) fn one_read<'r>(records: impl Iterator<Item = &'r Record>) -> usize {
    let mut bytes = 0;
    let fits = records.enumerate().take_while(|(nth, record)| {
        bytes += record.bytes.len();
        *nth == 0 || bytes <= READ_BYTES
    });
    fits.count()
}

/// Events that are written atomically: at least one, and at most [`holdfast_types::limits::BATCH_BYTES`] including the
/// record header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// In order.
    pub events: Vec<Bytes>,
}

impl Batch {
    /// A batch with these events.
    pub fn new(events: Vec<Bytes>) -> Self {
        Self { events }
    }
}

/// A durable batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The id of its first event.
    pub first: EventId,
    /// The id of its last event.
    pub last: EventId,
    /// The entry that contains it.
    pub index: Index,
}

/// Why an append failed.
///
/// Except for [`Self::Unknown`], the batch was certainly not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The batch was decided on an outdated state. Decide it again.
    #[error("the log has moved on: its head is event {head}")]
    HeadMoved {
        /// The head of everything durable and queued.
        head: EventId,
    },
    /// The batch contains no events.
    #[error("a batch needs at least one event")]
    Empty,
    /// The batch is too large.
    #[error("batch too large: {bytes} bytes (maximum {limit})")]
    TooLarge {
        /// The event's size including the record header.
        bytes: usize,
        limit: usize,
    },
    /// [`holdfast_types::limits::BATCHES_IN_FLIGHT`] batches are waiting. Try again later.
    #[error("write queue full: {waiting} batches are waiting")]
    Busy { waiting: usize },
    /// The disk is full. Reads still work, and appends work again when there is space.
    #[error("the disk of the log has no space")]
    NoSpace,
    /// This node does not lead.
    #[error("this node has no authority to write: {why}")]
    NoAuthority {
        /// The current leader, if known.
        why: String,
    },
    /// The log was closed, or has stopped after a failed write.
    #[error("the log has stopped")]
    Stopped,
    /// The batch may or may not have been written. Only reading the log can tell.
    #[error("unknown whether the batch was written")]
    Unknown,
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The cursor is after the head: it belongs to another log, or to a later state of this one.
    #[error("asked for events after {after}, but the log ends at {head}")]
    Ahead {
        /// The cursor.
        after: EventId,
        /// The committed head.
        head: EventId,
    },
    /// A file is damaged.
    #[error("{path} is damaged at offset {offset}: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        offset: u64,
        /// What is wrong.
        why: String,
    },
    /// The disk failed.
    #[error("cannot read the log")]
    Disk(#[source] holdfast_os::DiskError),
}

/// Why a snapshot was not saved or loaded. Appends and reads still work.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is newer than the log.
    #[error("a snapshot at event {at} is ahead of the log, which ends at {head}")]
    Ahead {
        at: EventId,
        /// The committed head.
        head: EventId,
    },
    /// The callback that writes the content failed.
    #[error("the content of the snapshot could not be written")]
    Content(#[source] io::Error),
    /// The disk failed.
    #[error("disk error while writing the snapshot")]
    Disk(#[source] holdfast_os::DiskError),
    /// The snapshot was saved, but segments before it could not be archived.
    #[error("the snapshot is saved, but segments behind it could not be sealed: {why}")]
    Seal { why: String },
}

/// Writes the content of a snapshot.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// The right to write. At most one node holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authority {
    /// The epoch in which it was granted. Every decision belongs to this epoch.
    pub epoch: Epoch,
    /// The term of the election.
    pub term: Term,
}

/// The append-only log. The crate documentation lists its guarantees.
pub trait Log: Send + Sync + 'static {
    /// The committed head, without queued appends.
    fn head(&self) -> Head;

    /// Whether this node may append, with a notification when that changes. When a new authority appears
    /// here, everything that was written under an earlier one is already visible.
    fn authority(&self) -> watch::Receiver<Option<Authority>> {
        let head = self.head();
        watch::channel(Some(Authority { epoch: head.epoch, term: head.term })).1
    }

    /// Whether the disk is nearly full, so that appends are refused with [`AppendError::NoSpace`].
    fn is_short_of_space(&self) -> bool {
        false
    }

    /// How long the current write to disk has taken; none if there is none.
    fn disk_silent(&self) -> Option<Duration> {
        None
    }

    /// The clocks of the members; none if there are no others.
    fn clocks(&self) -> Option<Clocks> {
        None
    }

    /// Whether every member reads events of this format.
    fn all_read(&self, format: u32) -> bool {
        format <= holdfast_types::limits::EVENT_FORMAT
    }

    /// Queues a batch; the future resolves when it is durable.
    ///
    /// `expected` is compared at once with the head of what is durable and queued, so a caller may
    /// pipeline: `append(5, [a])` and then `append(6, [b])` without waiting. When a queued append
    /// fails, all queued after it fail too. Never blocks: a full queue answers
    /// [`AppendError::Busy`]. Dropping the future does not take the batch back.
    fn append(&self, expected: EventId, batch: Batch) -> AppendFuture;

    /// Up to `max_events` durable events after the cursor, in order, without gaps, from the
    /// archive too. They are fewer where they would have more than [`READ_BYTES`],
    /// and none only when the cursor is at the head. May read from disk: call it where blocking is
    /// allowed.
    fn read(&self, after: EventId, max_events: usize) -> Result<Vec<Record>, ReadError>;

    /// The last committed event, with a notification when it changes.
    fn subscribe(&self) -> watch::Receiver<EventId>;

    /// Saves a snapshot that reflects every event up to `at`: checksummed, whole or not at all,
    /// the last two kept. Blocks its caller, never an append. Afterwards, segments wholly behind
    /// the oldest kept snapshot are sealed into the archive.
    fn save_snapshot(&self, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError>;

    /// The newest valid snapshot, with its event. Damaged ones are skipped.
    fn load_snapshot(&self) -> Result<Option<(EventId, Vec<u8>)>, SnapshotError>;
}

/// The result of an append.
///
/// Resolves to [`AppendError::Unknown`] if the log is dropped without a result.
#[derive(Debug)]
#[must_use = "the answer says whether the batch is durable"]
pub struct AppendFuture {
    state: FutureState,
}

#[derive(Debug)]
enum FutureState {
    Ready(Option<Result<Appended, AppendError>>),
    Waiting(oneshot::Receiver<Result<Appended, AppendError>>),
}

/// The sender of the result of an [`AppendFuture`].
#[derive(Debug)]
pub struct Pending(oneshot::Sender<Result<Appended, AppendError>>);

impl Pending {
    /// Sends the result.
    pub fn answer(self, result: Result<Appended, AppendError>) {
        let _gone_is_fine = self.0.send(result);
    }
}

impl AppendFuture {
    /// A result that is already known.
    pub fn ready(result: Result<Appended, AppendError>) -> Self {
        Self { state: FutureState::Ready(Some(result)) }
    }

    /// A result that will be sent through [`Pending`].
    pub fn pending() -> (Pending, Self) {
        let (sender, receiver) = oneshot::channel();
        (Pending(sender), Self { state: FutureState::Waiting(receiver) })
    }

    /// Blocks until the result is known. Do not call it from an async task.
    pub fn wait(self) -> Result<Appended, AppendError> {
        match self.state {
            FutureState::Ready(result) => result.unwrap_or(Err(AppendError::Unknown)),
            FutureState::Waiting(receiver) => receiver.blocking_recv().unwrap_or(Err(AppendError::Unknown)),
        }
    }
}

impl Future for AppendFuture {
    type Output = Result<Appended, AppendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.state {
            FutureState::Ready(result) => Poll::Ready(result.take().unwrap_or(Err(AppendError::Unknown))),
            FutureState::Waiting(receiver) => {
                Pin::new(receiver).poll(context).map(|answer| answer.unwrap_or(Err(AppendError::Unknown)))
            }
        }
    }
}

/// Checks the size of a batch, and returns the size of its record.
pub(crate) fn check_batch(batch: &Batch) -> Result<usize, AppendError> {
    let limit = limits::BATCH_BYTES;
    // Proposals are the larger of the two formats, so every log accepts the same batches.
    let bytes = crate::entry::PROPOSAL + crate::entry::payload_size(&batch.events) + crate::entry::FRAME;
    if batch.events.is_empty() {
        return Err(AppendError::Empty);
    }
    if bytes > limit {
        return Err(AppendError::TooLarge { bytes, limit });
    }
    Ok(bytes)
}
