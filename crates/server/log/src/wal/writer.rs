//! The writer of a member's log. It takes all queued entries and makes them durable with one write and one
//! sync (group commit). See [`super::member`].

use super::{
    appender::{GroupError, Wal},
    format::Vote,
    incarnation::Incarnations,
    member::{LogStopped, OnDurable},
    readable_state::LogDirectory,
    replica::RawEntry,
};
use futures_util::FutureExt;
use holdfast_os::DiskError;
use holdfast_types::{Index, limits};
use std::{
    collections::VecDeque,
    path::Path,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// The maximum size of a group.
const GROUP_BYTES: usize = 16 << 20;
/// The interval between two checks for free disk space.
const SPACE_WAIT: Duration = Duration::from_millis(200);
/// Called once, when the disk has failed. The process must end, because its memory may be ahead of the disk.
pub type Fatal = Box<dyn Fn(&DiskError) + Send + Sync>;

/// Receives the duration of each write and sync. Runs on the writer's thread and must not block.
pub type Synced = Box<dyn Fn(Duration) + Send + Sync>;

/// State shared between the writer and its callers.
pub(super) struct WriterState {
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Wakes the writer if it is a task of a simulation.
    task: Option<Notify>,
    on_fatal: Mutex<Option<Fatal>>,
    pub(super) synced: OnceLock<Synced>,
}

pub(super) struct Queue {
    jobs: VecDeque<Job>,
    /// When the current write began.
    busy_since: Option<Instant>,
    pub(super) is_open: bool,
    /// Whether the writer waits for disk space.
    pub(super) waits_for_space: bool,
}

pub(super) enum Job {
    Append {
        entries: Vec<RawEntry>,
        done: OnDurable,
    },
    Cut {
        last: Index,
        done: OnDurable,
    },
    Vote {
        vote: Vote,
        done: OnDurable,
    },
    /// Writes the current vote again.
    Probe {
        done: OnDurable,
    },
}

impl WriterState {
    /// An empty queue, for a writer thread or task.
    pub(super) fn new(is_task: bool, on_fatal: Fatal) -> Self {
        Self {
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                busy_since: None,
                is_open: true,
                waits_for_space: true,
            }),
            wake: Condvar::new(),
            task: is_task.then(Notify::new),
            on_fatal: Mutex::new(Some(on_fatal)),
            synced: OnceLock::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no code panics while it holds this lock")
    }

    /// How long the current write has taken.
    pub(super) fn busy(&self) -> Option<Duration> {
        self.lock().busy_since.map(|since| since.elapsed())
    }

    pub(super) fn push(&self, mut queue: MutexGuard<'_, Queue>, job: Job) {
        if !queue.is_open {
            job.done()(Err(LogStopped));
            return;
        }
        queue.jobs.push_back(job);
        let sleeps = queue.busy_since.is_none();
        // Release the lock first: the writer needs it.
        drop(queue);
        if sleeps {
            self.wake();
        }
    }

    pub(super) fn wake(&self) {
        self.wake.notify_all();
        if let Some(task) = &self.task {
            task.notify_one();
        }
    }

    /// Waits for a wake-up, at most `at_most`.
    async fn wait(&self, queue: MutexGuard<'_, Queue>, at_most: Option<Duration>) {
        let poisoned = "no code panics while it holds this lock";
        match (&self.task, at_most) {
            (None, None) => drop(self.wake.wait(queue).expect(poisoned)),
            (None, Some(at_most)) => drop(self.wake.wait_timeout(queue, at_most).expect(poisoned)),
            (Some(task), None) => {
                drop(queue);
                task.notified().await;
            }
            (Some(task), Some(at_most)) => {
                drop(queue);
                let _woken_or_not = tokio::time::timeout(at_most, task.notified()).await;
            }
        }
    }

    /// Ends the process. Reported once.
    pub(super) fn fail(&self, error: &DiskError) {
        let on_fatal = self.on_fatal.lock().expect("no code panics while it holds this lock").take();
        if let Some(on_fatal) = on_fatal {
            on_fatal(error);
        }
    }
}

impl Job {
    fn done(self) -> OnDurable {
        match self {
            Self::Append { done, .. }
            | Self::Cut { done, .. }
            | Self::Vote { done, .. }
            | Self::Probe { done } => done,
        }
    }
}

/// The state of the writer.
pub(super) struct Writer {
    pub(super) wal: Wal,
    pub(super) shared: Arc<WriterState>,
    pub(super) store: Arc<LogDirectory>,
    pub(super) durable: watch::Sender<Index>,
    pub(super) promised: watch::Sender<Vote>,
    pub(super) is_short_of_space: Arc<AtomicBool>,
    pub(super) incarnations: Arc<Incarnations>,
}

/// One step of the writer.
enum Step {
    Append(Vec<RawEntry>, Vec<OnDurable>),
    Cut(Index, OnDurable),
    Vote(Vote, OnDurable),
    /// The queue is empty, but the reserve must be restored.
    Replenish,
}

impl Writer {
    pub(super) fn run_on_thread(self) {
        self.run().now_or_never().expect("on a thread it waits in place");
    }

    /// Runs the queued jobs one after another, until the log is closed or the disk fails.
    pub(super) async fn run(mut self) {
        let guard = StopOnPanic(Arc::clone(&self.shared));
        while let Some(step) = self.next_step().await {
            // In simulations, the disk can ask for a delay to imitate slow writes.
            let lag = self.store.disk.lag();
            if self.shared.task.is_some() && !lag.is_zero() {
                tokio::time::sleep(lag).await;
            }

            let (result, callbacks) = match step {
                Step::Append(entries, callbacks) => {
                    (self.retry_while_full(|wal| wal.append(&entries)).await, callbacks)
                }
                Step::Cut(last, done) => {
                    let result = match self.retry_while_full(|wal| wal.save_truncated(last)).await {
                        Ok(()) => self.retry_while_full(|wal| wal.cut_suffix(last)).await,
                        Err(error) => Err(error),
                    };
                    (result, vec![done])
                }
                Step::Vote(vote, done) => {
                    let result = self.retry_while_full(|wal| wal.save_vote(vote)).await;
                    if result.is_ok() {
                        self.promised.send_replace(vote);
                    }
                    (result, vec![done])
                }
                Step::Replenish => (self.replenish(), Vec::new()),
            };

            match result {
                Ok(()) => {
                    self.report_sync_time(!callbacks.is_empty());
                    self.report_space_shortage(self.wal.lacks_reserve());
                    self.durable.send_replace(self.wal.tail().index);
                    callbacks.into_iter().for_each(|done| done(Ok(())));
                }
                Err(error) => return self.stop(error, callbacks),
            }
        }

        // The log is closed and the queue is empty: this is a clean shutdown.
        drop(guard);
        if let Err(error) = self.incarnations.save_progress() {
            tracing::debug!(%error, "cannot save the progress of other members");
        }
        if let Err(error) = self.store.note_committed().and_then(|()| self.wal.close()) {
            tracing::warn!(%error,
                "cannot record the end of the log; the next start will run crash recovery");
        }
    }

    /// Retries while the disk is full, until the log is closed.
    #[allow(clippy::await_holding_lock, reason = "it is given to the wait, which lets go of it")]
    async fn retry_while_full(
        &mut self,
        mut write: impl FnMut(&mut Wal) -> Result<(), GroupError>,
    ) -> Result<(), GroupError> {
        let mut is_logged = false;
        loop {
            match write(&mut self.wal) {
                Err(GroupError::NoSpace(error)) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::error!(%error, "the disk of the log is full; writes wait for free space");
                    }
                    self.report_space_shortage(true);
                    let mut queue = self.shared.lock();
                    if !queue.is_open || !queue.waits_for_space {
                        return Err(GroupError::NoSpace(error));
                    }
                    // The disk has responded.
                    queue.busy_since = Some(Instant::now());
                    self.shared.wait(queue, Some(SPACE_WAIT)).await;
                }
                result => return result,
            }
        }
    }

    /// Tries to restore the reserve.
    fn replenish(&mut self) -> Result<(), GroupError> {
        match self.wal.replenish() {
            Err(GroupError::NoSpace(error)) => {
                tracing::debug!(%error, "no space yet");
                Ok(())
            }
            result => result,
        }
    }

    /// Reports how long the write took.
    fn report_sync_time(&self, was_requested: bool) {
        let Some(took) = self.shared.busy().filter(|_| was_requested) else { return };
        if took > limits::DISK_STALL_THRESHOLD.into() {
            tracing::warn!(ms = took.as_millis(), "slow fsync on the disk of the log");
        }
        if let Some(synced) = self.shared.synced.get() {
            synced(took);
        }
    }

    fn report_space_shortage(&self, short: bool) {
        if self.is_short_of_space.swap(short, Ordering::Relaxed) != short {
            if short {
                tracing::error!("the disk of the log has no space in reserve; no new writes")
            } else {
                tracing::info!("the disk of the log has space again")
            }
        }
    }

    /// Waits for the next job in the queue, and returns it as a step for the writer.
    ///
    /// Consecutive appends are combined into one step. Returns `None` when the log is closed and the queue is empty.
    #[allow(clippy::await_holding_lock, reason = "it is given to the wait, which lets go of it")]
    async fn next_step(&mut self) -> Option<Step> {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.lock();
        queue.busy_since = None;
        while queue.jobs.is_empty() {
            if !queue.is_open {
                return None;
            }
            if self.wal.lacks_reserve() {
                // No new job arrives while the disk is full, so the writer wakes by itself to check for space.
                shared.wait(queue, Some(SPACE_WAIT)).await;
                queue = shared.lock();
                if queue.jobs.is_empty() && queue.is_open {
                    return Some(Step::Replenish);
                }
                continue;
            }
            shared.wait(queue, None).await;
            queue = shared.lock();
        }

        queue.busy_since = Some(Instant::now());
        let mut group = Vec::new();
        let mut callbacks = Vec::new();
        let mut bytes = 0;
        loop {
            match queue.jobs.pop_front() {
                Some(Job::Append { entries, done }) => {
                    bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
                    group.extend(entries);
                    callbacks.push(done);
                    let has_next_append = matches!(queue.jobs.front(), Some(Job::Append { .. }));
                    if !has_next_append || bytes > GROUP_BYTES {
                        return Some(Step::Append(group, callbacks));
                    }
                }
                Some(Job::Cut { last, done }) => return Some(Step::Cut(last, done)),
                Some(Job::Vote { vote, done }) => return Some(Step::Vote(vote, done)),
                // A probe tests the disk by saving the current vote again.
                Some(Job::Probe { done }) => return Some(Step::Vote(*self.promised.borrow(), done)),
                None => unreachable!("an append is taken only together with a next one"),
            }
        }
    }

    fn stop(self, error: GroupError, callbacks: Vec<OnDurable>) {
        let behind = {
            let mut queue = self.shared.lock();
            queue.is_open = false;
            std::mem::take(&mut queue.jobs)
        };
        callbacks.into_iter().for_each(|done| done(Err(LogStopped)));
        behind.into_iter().for_each(|job| job.done()(Err(LogStopped)));
        match error {
            GroupError::Failed(error) => {
                tracing::error!(%error, "the log has failed and stops; this process must end");
                self.shared.fail(&error);
            }
            GroupError::NoSpace(_) | GroupError::Stopped => {}
        }
    }
}

/// Stops the log and ends the process if the writer panics.
struct StopOnPanic(Arc<WriterState>);

impl Drop for StopOnPanic {
    fn drop(&mut self) {
        let Ok(mut queue) = self.0.queue.lock() else { return };
        queue.is_open = false;
        let callbacks = std::mem::take(&mut queue.jobs);
        drop(queue);
        callbacks.into_iter().for_each(|job| job.done()(Err(LogStopped)));
        if std::thread::panicking() {
            let source = std::io::Error::other("the writer of the log panicked");
            self.0.fail(&DiskError::new(holdfast_os::Operation::Write, Path::new("log"), source));
        }
    }
}
