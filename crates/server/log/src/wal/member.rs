//! The write-ahead log of a cluster member, with a writer thread.
//!
//! ```text
//!   append ─► queue ─► writer: all waiting jobs ─► one write, one sync ─► callbacks
//!      └─► readable for other members at once            commit ─► readable for everyone
//! ```
//!
//! Invariants:
//!
//! - Jobs run in the order of their submission: a vote is not durable before the entries submitted earlier, and a
//!   truncation follows what it truncates.
//! - Callbacks run after the sync has returned.
//! - After a failed write or sync nothing more is written, and the process must end.
//! - If the disk is full, the writer waits for space. No job is lost.

use super::{
    appender::{Options, Wal},
    fence_marker::{self, Fence},
    format::{ARCHIVE, Vote},
    incarnation::{DurableState, Incarnations},
    preallocated_file::{PreallocatedFile, is_only_space},
    quarantine,
    readable_state::LogDirectory,
    recover::{OpenError, Recovered},
    replica::{self, RawEntry},
    stale_copy_marker,
    truncated::{self, TruncatedEntries},
    writer::{Fatal, Job, Synced, Writer, WriterState},
};
use crate::ReadError;
use bytes::Bytes;
use holdfast_os::{Disk, DiskError, Spawner, TaskHandle};
use holdfast_types::{Epoch, Index, NodeId, Term, limits};
use std::{
    fmt,
    ops::Deref,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// The log has stopped before an entry was durable. Only a restart shows whether it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log has stopped")]
pub struct LogStopped;

/// Called when a job is durable or has failed. Runs on the writer's thread and must not block.
pub type OnDurable = Box<dyn FnOnce(Result<(), LogStopped>) + Send>;

/// The write-ahead log of a member, with a writer thread.
pub struct MemberLog {
    store: Arc<LogDirectory>,
    shared: Arc<WriterState>,
    writer: Mutex<Option<TaskHandle>>,
    durable: watch::Receiver<Index>,
    /// The last durable vote.
    promised: watch::Receiver<Vote>,
    node: NodeId,
    vote: Mutex<Vote>,
    is_short_of_space: Arc<AtomicBool>,
    incarnations: Arc<Incarnations>,
    /// Never locked during disk access.
    fence: Mutex<Option<Fence>>,
    /// The file of the fence; locked while it is written.
    marker: Mutex<PreallocatedFile>,
}

impl fmt::Debug for MemberLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberLog").field("dir", &self.store.dir).field("tail", &self.tail()).finish()
    }
}

/// Everything that only reads is in [`LogDirectory`].
impl Deref for MemberLog {
    type Target = LogDirectory;

    fn deref(&self) -> &LogDirectory {
        &self.store
    }
}

impl MemberLog {
    /// Opens the log and starts its writer. Entries after the stored commit index are not visible yet.
    ///
    /// If the log has no members yet, it founds a cluster with the encoded members `founding`. `nonce` is a random
    /// number that identifies this start of the member.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
        founding: Bytes,
        nonce: u128,
        spawner: &dyn Spawner,
        on_fatal: Fatal,
    ) -> Result<(Self, Recovered), OpenError> {
        let (mut wal, recovered) = Wal::open(disk, dir, options)?;
        wal.found_cluster(founding)?;
        wal.finish_recovery()?;
        let store = Arc::clone(&wal.store);
        if let Some(why) = stale_copy_marker::load(&*store.disk, dir)? {
            return Err(OpenError::Refused { dir: dir.into(), why });
        }

        // Record this start with the current vote and log position. The other members use them to detect a data
        // directory that was restored from an outdated copy.
        let vote = wal.settle_vote()?;
        let durable_state = DurableState { vote: vote.term, entry: wal.tail().index };
        let mut incarnations = Incarnations::load(Arc::clone(&store.disk), dir)?;
        wal.write_using_reserve(|| incarnations.begin(nonce, durable_state))?;
        let incarnations = Arc::new(incarnations);

        *store.truncated_entries() = truncated::aside(&*store.disk, dir)?;
        let (fence, marker) = fence_of(&mut wal)?;
        let node = wal.node();

        // The writer runs as a task if the spawner supports tasks, and on its own thread otherwise.
        let shared = Arc::new(WriterState::new(spawner.tasks().is_some(), on_fatal));
        let (durable_sender, durable) = watch::channel(wal.tail().index);
        let (promised_sender, promised) = watch::channel(vote);
        let is_short_of_space = Arc::new(AtomicBool::new(false));
        let writer = Writer {
            wal,
            shared: Arc::clone(&shared),
            store: Arc::clone(&store),
            durable: durable_sender,
            promised: promised_sender,
            is_short_of_space: Arc::clone(&is_short_of_space),
            incarnations: Arc::clone(&incarnations),
        };
        let handle = match spawner.tasks() {
            Some(tasks) => tasks.spawn_loop(writer.run()),
            None => spawner
                .spawn("log-writer", Box::new(move || writer.run_on_thread()))
                .map_err(OpenError::Thread)?,
        };

        let writer = Mutex::new(Some(handle));
        let vote = vote.into();
        let fence = fence.into();
        let marker = marker.into();
        let log = Self {
            store,
            shared,
            writer,
            durable,
            promised,
            node,
            vote,
            is_short_of_space,
            incarnations,
            fence,
            marker,
        };
        Ok((log, recovered))
    }

    /// Marks a damaged archive segment, so that the next start repairs it.
    pub fn note_damage(&self, error: &ReadError) {
        let ReadError::Damaged { path, .. } = error else { return };
        tracing::error!(%error, "a record of the log is damaged");
        if path.parent().is_some_and(|parent| parent.ends_with(ARCHIVE))
            && let Err(error) = quarantine::suspect(&*self.store.disk, &self.store.dir, path)
        {
            tracing::error!(%error, "cannot mark the file as damaged");
        }
    }

    /// The member that owns this log.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the disk is nearly full. New work should wait; pending entries still fit.
    pub fn is_short_of_space(&self) -> bool {
        self.is_short_of_space.load(Ordering::Relaxed)
    }

    /// How long the current write to disk has taken; none if there is none.
    pub fn busy(&self) -> Option<Duration> {
        self.shared.busy()
    }

    /// Writes to the disk if it is idle, so that [`Self::busy`] shows whether it responds.
    pub fn probe(&self) {
        if self.busy().is_none() {
            self.shared.push(self.shared.lock(), Job::Probe { done: Box::new(|_| {}) });
        }
    }

    /// Whether the current write has taken longer than [`limits::DISK_STALL_THRESHOLD`].
    pub fn hangs(&self) -> bool {
        self.busy().is_some_and(|busy| busy > limits::DISK_STALL_THRESHOLD.into())
    }

    /// Sets the callback that receives the duration of each write and sync. It can be set once.
    pub fn on_sync(&self, synced: Synced) {
        let _once = self.shared.synced.set(synced);
    }

    /// The current start of this member, and the known starts of the others.
    pub fn incarnations(&self) -> &Incarnations {
        &self.incarnations
    }

    /// The saved truncated entries, oldest first.
    pub fn aside(&self) -> Vec<TruncatedEntries> {
        self.store.truncated_entries().clone()
    }

    /// The epoch in which this node is fenced.
    pub fn fenced(&self) -> Option<Epoch> {
        self.known_fence().map(|fence| fence.epoch)
    }

    /// Whether the fence ends with an epoch that `opener` opened in this term.
    pub fn fence_ends_with(&self, epoch: Epoch, opener: NodeId, term: Term) -> bool {
        self.known_fence().is_some_and(|fence| fence.ends_with(self.node, epoch, opener, term))
    }

    fn known_fence(&self) -> Option<Fence> {
        *self.fence.lock().expect("no code panics while it holds this lock")
    }

    /// Fences this node in the current epoch, and returns it. Durable when it returns, so it blocks for one
    /// sync. Repeating it changes nothing.
    ///
    /// # Errors
    /// The disk failed; the node may be fenced after a restart.
    pub fn fence(&self) -> Result<Epoch, DiskError> {
        let mut marker = self.marker.lock().expect("no code panics while it holds this lock");
        if let Some(fence) = self.known_fence() {
            return Ok(fence.epoch);
        }
        let term = self.vote().term.max(self.tail().term);
        let fence = Fence { epoch: self.head().epoch, term };
        fence_marker::save(&*self.store.disk, &mut marker, Some(fence))?;
        *self.fence.lock().expect("no code panics while it holds this lock") = Some(fence);
        Ok(fence.epoch)
    }

    /// Removes the fence. Blocks for one sync.
    ///
    /// # Errors
    /// The disk failed; the node is still fenced.
    pub fn lift_fence(&self) -> Result<(), DiskError> {
        let mut marker = self.marker.lock().expect("no code panics while it holds this lock");
        fence_marker::save(&*self.store.disk, &mut marker, None)?;
        *self.fence.lock().expect("no code panics while it holds this lock") = None;
        Ok(())
    }

    /// Handles the refusal of this directory by another member, which knows it for an older copy: marks the
    /// directory, so that it is not started again, and ends the process. Blocks for one sync.
    pub fn refused(&self, why: &str) {
        // Members refuse at the same time. A second write would fail, and end the process before the first is done.
        let one_at_a_time = self.marker.lock().expect("no code panics while it holds this lock");
        if let Err(error) = stale_copy_marker::save(&*self.store.disk, &self.store.dir, why) {
            tracing::error!(%error, "cannot record that this member was rejected");
        }
        drop(one_at_a_time);
        self.fail(why);
    }

    /// The last durable entry, with a notification when it changes.
    pub fn durable(&self) -> watch::Receiver<Index> {
        self.durable.clone()
    }

    /// Appends entries after the newest one. They are readable at once, and durable when `done` is called.
    ///
    /// # Errors
    /// An entry is not in the form of its kind; nothing was handed over, and `done` is not called.
    pub fn append(&self, entries: Vec<RawEntry>, done: OnDurable) -> Result<(), String> {
        entries.iter().try_for_each(replica::check)?;
        // Update memory and queue under one lock, so that both have the same order.
        let queue = self.shared.lock();
        self.store.cache_for_replication(&entries);
        self.shared.push(queue, Job::Append { entries, done });
        Ok(())
    }

    /// Truncates the log after `last`.
    pub fn cut(&self, last: Index, done: OnDurable) {
        let queue = self.shared.lock();
        self.store.take_back(last);
        self.shared.push(queue, Job::Cut { last, done });
    }

    /// Replaces the vote.
    pub fn save_vote(&self, vote: Vote, done: OnDurable) {
        *self.vote.lock().expect("no code panics while it holds this lock") = vote;
        self.shared.push(self.shared.lock(), Job::Vote { vote, done });
    }

    /// The last vote, durable or not.
    pub fn vote(&self) -> Vote {
        *self.vote.lock().expect("no code panics while it holds this lock")
    }

    /// Waits until the last vote and everything queued before it are durable.
    ///
    /// # Errors
    /// It is not known to be.
    pub async fn promised(&self) -> Result<(), LogStopped> {
        let term = self.vote().term;
        let mut promised = self.promised.clone();
        promised.wait_for(|durable| durable.term >= term).await.map(drop).map_err(|_| LogStopped)
    }

    /// Stops waiting for disk space: jobs that find none fail with [`LogStopped`], and the writer ends.
    pub fn stop_waiting_for_space(&self) {
        self.shared.lock().waits_for_space = false;
        self.shared.wake();
    }

    /// Ends the process because of an error above the log. Reported once.
    pub fn fail(&self, why: &str) {
        let source = std::io::Error::other(why.to_owned());
        self.shared.fail(&DiskError::new(holdfast_os::Operation::Write, &self.store.dir, source));
    }

    /// Writes the queue, stops the writer and stores the end of the log. Jobs that find no disk space fail
    /// with [`LogStopped`]. Blocks. Dropping the log does the same.
    pub fn close(&self) {
        self.shared.lock().is_open = false;
        self.shared.wake();
        let writer = self.writer.lock().expect("no code panics while it holds this lock").take();
        if let Some(writer) = writer
            && !writer.join()
        {
            tracing::error!("the log writer panicked");
        }
    }
}

impl Drop for MemberLog {
    fn drop(&mut self) {
        self.close();
    }
}

/// Loads the fence of this node, and preallocates its file.
fn fence_of(wal: &mut Wal) -> Result<(Option<Fence>, PreallocatedFile), DiskError> {
    let store = Arc::clone(&wal.store);
    let mut marker = fence_marker::file(&store.dir);
    let fence = fence_marker::load(&*store.disk, &marker, store.head().epoch)?;
    match wal.write_using_reserve(|| fence_marker::settle(&*store.disk, &mut marker, fence)) {
        Err(error) if !is_only_space(&error) => Err(error),
        _ => Ok((fence, marker)),
    }
}
