//! Snapshots, backups, verifications and restores of a volume. Only a restore needs a server.
//!
//! ```text
//!   snapshot tasks, expiry ───────────────────────────────▶ snapshots.rs ──▶ pool
//!   backup and verify tasks ─┬─▶ one at a time per node ─┬─▶ backup.rs ────▶ repository
//!   schedule.rs ─────────────┘                           └─▶ verify.rs ◀───┘
//! ```
//! The two lines run side by side, so a snapshot does not wait for a backup. Each takes its tasks in order. A task is
//! done when its result is in the record; one that a crash has interrupted runs again. A database has a third line,
//! which archives its WAL.

mod archive_gap;
mod archive_state;
mod archiver;
mod backup;
mod database_origins;
mod database_tool;
mod inherited_backups;
mod postgres_client;
mod restore;
mod retention;
mod schedule;
mod snapshots_and_commands;
mod store;
mod verify;
#[cfg(test)]
mod wal_properties;
mod wal_reader;
mod wal_records;

pub(crate) use archiver::drain;
pub(crate) use database_origins::{copy as copy_database, upgrade as upgrade_database};
pub(crate) use restore::{WantedBackup, restore};
pub(crate) use snapshots_and_commands::{prepare_for_sleep, snapshot_before_release};

use super::{Record, RecordError, Volume, error_text};
use crate::metrics::NamedCount;
use holdfast_agent_host::{
    blocking::blocking,
    tenant::{Slot, Tenant, TenantPool},
};
use holdfast_rt::{Clock, SystemClock};
use holdfast_types::{
    DurationMs, Timestamp,
    database::{DatabaseUsage, WalEnd},
    volume::{BackupStore, Failure, RepositoryAccess, Task, TaskResult, VolumePlan},
};
use schedule::{
    Job, NOW, Schedule, ScheduleInput, VOLUME_BACKUP_RETRY, VOLUME_BACKUP_WRITER_WAIT, remaining,
};
use serde::{Deserialize, Serialize};
use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Mutex, MutexGuard, Notify, watch},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

/// How often an agent asks whether the backup store of a volume has changed.
const VOLUME_STORE_REFRESH: DurationMs = DurationMs::from_secs(60);
/// Restores that run at the same time on one node. One environment gets two.
const NODE_RESTORES: usize = 5;
/// Backups and verifications that have the turn of a node or are next. Others wait for their environment's share of these.
const NODE_JOB_QUEUE: usize = 6;
/// Between two looks at something that does not announce its changes.
const POLL: Duration = Duration::from_millis(250);

/// How long other volumes wait for one backup or verification. With a low rate or a slow store it can take days.
const JOB_SLOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The threads of backups, verifications and restores. They have a low priority for processor and disk, and share
/// nothing with those that renew leases and run probes.
static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| {
    // Not relative to the current priority: these threads start each other.
    let lower = || {
        if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10) {
            tracing::debug!(%error, "cannot lower thread priority");
        }
    };
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).thread_name("volume-jobs").on_thread_start(lower).enable_all();
    builder.build().expect("threads can be started")
});

/// What must survive a restart of the agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    snapshots: snapshots_and_commands::State,
    schedule: Schedule,
    repository: backup::Upkeep,
    series: Option<archive_state::Series>,
}

/// What the jobs of one volume share.
#[derive(Default)]
pub(crate) struct JobState {
    /// Held while a snapshot is taken or deleted.
    snapshots: Arc<Mutex<()>>,
    /// Notified after a hand-over's snapshot.
    snapshot_taken: Notify,
    /// Whether a writer that was ready has fallen asleep. Its files are complete although no writer is ready.
    has_slept: AtomicBool,
    /// Held during a backup or verification. An upgrade makes backups beside the schedule.
    running: Mutex<()>,
    /// Held while the repository may be created.
    opening: Mutex<()>,
    /// The repository for new backups, as it was last fetched.
    store: parking_lot::Mutex<Option<BackupStore>>,
    /// What the archiver has last seen of a database.
    database: watch::Sender<DatabaseUsage>,
    /// Notified when the archiver is not to wait for its next round.
    pub(super) upload_wanted: Notify,
    /// Notified when a series of WAL needs its base backup.
    series_begun: Notify,
}

/// What the jobs of all volumes share.
pub(crate) struct Node {
    queue: TenantPool,
    /// Held during a backup or verification, for at most [`JOB_SLOT_TIMEOUT`].
    turn: Mutex<()>,
    /// Restores do not wait for backups: an app waits for them.
    restores: TenantPool,
    key: store::Key,
    backups: Counter,
    verifications: Counter,
}

#[derive(Default)]
struct Counter {
    all: AtomicU64,
    failed: AtomicU64,
}

/// Why a job failed, for users.
#[derive(Debug, thiserror::Error)]
enum Failed {
    /// The repository is damaged.
    #[error("{0}")]
    Repository(String),
    /// The backup was restored, but its content is of no use.
    #[error("{0}")]
    Content(String),
    /// The archived WAL is good only up to this end.
    #[error("{1}")]
    Wal(WalEnd, String),
    /// This says nothing about any backup.
    #[error("{0}")]
    Other(String),
}

impl State {
    /// Notes that the volume has a writer or content, which starts its backups.
    pub(crate) fn mark_used(&mut self, now: Timestamp) {
        self.schedule.used_since.get_or_insert(now);
    }

    /// Whether it has had a writer or content.
    pub(crate) fn is_used(&self) -> bool {
        self.schedule.used_since.is_some()
    }
}

impl Default for Node {
    fn default() -> Self {
        Self {
            queue: TenantPool::new("queued backups and verifications", NODE_JOB_QUEUE),
            turn: Mutex::default(),
            restores: TenantPool::new("restores", NODE_RESTORES),
            key: store::Key::default(),
            backups: Counter::default(),
            verifications: Counter::default(),
        }
    }
}

impl Node {
    /// Waits for the turn of a backup or verification.
    async fn take_turn(&self, tenant: &Tenant) -> (Slot, MutexGuard<'_, ()>) {
        let queued = self.queue.take(tenant.holders()).await;
        (queued, self.turn.lock().await)
    }

    /// The counters of the node's jobs, for the metrics.
    pub(super) fn counters(&self) -> Vec<NamedCount> {
        let Self { backups, verifications, .. } = self;
        let all = [
            ("volume_backups_total", "Volume backups, including failures.", &backups.all),
            ("volume_backup_failures_total", "Backups of volumes that failed.", &backups.failed),
            ("volume_verifications_total", "Backup verifications, including failures.", &verifications.all),
            ("volume_verification_failures_total", "Verifications that failed.", &verifications.failed),
        ];
        all.map(|(name, help, counter)| NamedCount { name, help, count: counter.load(Relaxed) }).into()
    }
}

impl Counter {
    fn add(&self, failed: Option<&Failed>) {
        self.all.fetch_add(1, Relaxed);
        self.failed.fetch_add(u64::from(failed.is_some()), Relaxed);
    }
}

impl Failed {
    fn of_repository(error: &holdfast_restic::Error, store: &BackupStore) -> Self {
        let text = store::redact(&error.to_string(), store);
        if error.is_damage() { Self::Repository(text) } else { Self::Other(text) }
    }

    /// The text for a report.
    fn text(&self) -> String {
        error_text(self)
    }

    fn report(&self) -> Failure {
        Failure { at: SystemClock.now(), error: self.text() }
    }
}

impl From<String> for Failed {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}

impl From<&str> for Failed {
    fn from(text: &str) -> Self {
        Self::Other(text.into())
    }
}

impl From<holdfast_pool::Error> for Failed {
    fn from(error: holdfast_pool::Error) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<RecordError> for Failed {
    fn from(error: RecordError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Runs the jobs of a volume that is ready. After `cancel` it returns when no thread or mount of them is left.
pub(crate) async fn run(volume: Arc<Volume>, cancel: CancellationToken) {
    let cancel = cancel.child_token();
    // The threads also end if this is dropped.
    let _threads = cancel.clone().drop_guard();
    tokio::join!(
        snapshots_and_commands::run(&volume, &cancel),
        run_backups(&volume, &cancel),
        Box::pin(archiver::run(&volume, &cancel))
    );
}

/// What the lease says of a database; `None` for another volume.
pub(crate) fn database_usage(volume: &Volume) -> Option<DatabaseUsage> {
    volume.plan.borrow().database.as_ref()?;
    let archived = archive_state::current(volume).map(|series| (series.id, series.end));
    Some(DatabaseUsage { archived, ..*volume.jobs.database.borrow() })
}

/// Removes what is kept of a volume outside the pool and its record.
pub(crate) async fn forget(volume: &Arc<Volume>) {
    let own = Arc::clone(volume);
    if let Err(error) = blocking(move || store::write(&own, None)).await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove the copy of the backup store");
    }
}

/// Makes and verifies backups, as tasks and the schedule say.
async fn run_backups(volume: &Arc<Volume>, cancel: &CancellationToken) {
    let mut plans = volume.plan.subscribe();
    let mut planner = Planner::default();
    while !cancel.is_cancelled() {
        let plan = plans.borrow_and_update().clone();
        let wait = match cancel.run_until_cancelled(planner.next(volume, &plan)).await {
            None => return,
            Some(Next::Wait(wait)) => wait,
            Some(Next::Run(job, task)) => match run_job(volume, job, task, cancel).await {
                Ok(()) => continue,
                Err(error) => {
                    tracing::error!(volume = %volume.id, ?job, %error, "cannot record a job; it will rerun");
                    VOLUME_BACKUP_RETRY.0.into()
                }
            },
        };
        tokio::select! {
            () = cancel.cancelled() => {}
            _ = plans.changed() => {}
            () = volume.jobs.series_begun.notified() => {}
            () = sleep(wait) => {}
        }
    }
}

async fn run_job(
    volume: &Arc<Volume>,
    job: Job,
    task: Option<u64>,
    cancel: &CancellationToken,
) -> Result<(), RecordError> {
    let Some(_running) = cancel.run_until_cancelled(volume.jobs.running.lock()).await else { return Ok(()) };
    volume.set_activity(Some("waiting for the backup or verification of another volume".into()));
    let tenant = Tenant::of_volume(&volume.plan.borrow());
    let done = match (cancel.run_until_cancelled(volume.context.jobs.take_turn(&tenant)).await, job) {
        (None, _) => Ok(()),
        (Some(turn), Job::Backup) => in_turn(turn, backup::run(volume, task, cancel)).await,
        (Some(turn), Job::Verify) => in_turn(turn, verify::run(volume, task, cancel)).await,
    };
    volume.set_activity(None);
    done
}

/// Runs a job to its end, and gives up its turn after [`JOB_SLOT_TIMEOUT`].
async fn in_turn<T>(turn: impl Sized, job: impl Future<Output = T>) -> T {
    let mut job = std::pin::pin!(job);
    if let Ok(done) = tokio::time::timeout(JOB_SLOT_TIMEOUT, &mut job).await {
        return done;
    }
    drop(turn);
    job.await
}

enum Next {
    /// A job, and its task unless it is scheduled.
    Run(Job, Option<u64>),
    Wait(Duration),
}

/// Decides what the backups of a volume do next.
#[derive(Default)]
struct Planner {
    store: Option<RepositoryAccess>,
    refreshed: Option<Instant>,
    /// Since when a backup waits for the writer to be ready.
    deferred: Option<Instant>,
}

impl Planner {
    async fn next(&mut self, volume: &Arc<Volume>, plan: &VolumePlan) -> Next {
        let job = |task| match task {
            Task::Backup => Some(Job::Backup),
            Task::Verify => Some(Job::Verify),
            Task::Snapshot | Task::DeleteSnapshot(_) => None,
        };
        let task = open_tasks(plan, &volume.record()).find_map(|(number, task)| Some((number, job(task)?)));
        if let Some((number, job)) = task {
            // The job may find another store.
            self.refreshed = None;
            return Next::Run(job, Some(number));
        }
        let refresh = Duration::from(VOLUME_STORE_REFRESH);
        let Some(policy) = &plan.backup else { return Next::Wait(refresh) };
        if self.refreshed.is_none_or(|at| at.elapsed() >= refresh) {
            self.refresh(volume).await;
        }
        let record = volume.record();
        let repository = self.store.as_ref().map(|store| store.repository.clone());
        let facts = ScheduleInput {
            policy,
            report: &record.report,
            repository: repository.as_deref(),
            now: SystemClock.now(),
        };
        // After an upgrade, a proof would hold up the first base backup from which the new WAL can be replayed.
        let awaits_archive =
            plan.database.is_some()
                && record.report.archive == <_>::default()
                && record.report.backups.last().is_some_and(|it| {
                    remaining(it.at.plus(it.took), VOLUME_BACKUP_WRITER_WAIT, facts.now) > NOW
                });
        match record.jobs.schedule.next(facts) {
            None => Next::Wait(POLL * 4),
            Some((Job::Verify, NOW)) if awaits_archive => Next::Wait(POLL),
            Some((Job::Backup, NOW)) if self.waits_for_writer(volume, plan) => Next::Wait(POLL),
            Some((job, NOW)) => {
                self.refreshed = None;
                self.deferred = None;
                Next::Run(job, None)
            }
            Some((_, wait)) => Next::Wait(refresh.min(wait.into())),
        }
    }

    /// Fetches the store, which also keeps its copy fresh. Failed jobs are due again if it has changed.
    async fn refresh(&mut self, volume: &Arc<Volume>) {
        let store = store::get(volume).await.ok().map(|it| RepositoryAccess {
            recorded: Vec::new(),
            earlier: Vec::new(),
            ..it
        });
        if store.is_some() && store != self.store {
            let retry = volume.update(|record| {
                let Schedule { backup, verify, .. } = &mut record.jobs.schedule;
                for (at, _) in [&mut backup.failed, &mut verify.failed].into_iter().flatten() {
                    *at = Timestamp::ZERO;
                }
            });
            if let Err(error) = retry.await {
                tracing::warn!(volume = %volume.id, %error, "cannot reschedule failed backups");
            }
        }
        self.store = store;
        self.refreshed = Some(Instant::now());
    }

    /// An app that is starting cannot run its snapshot commands, and at its first start its files are incomplete.
    fn waits_for_writer(&mut self, volume: &Volume, plan: &VolumePlan) -> bool {
        let has_commands = !plan.snapshot.before.is_empty() || !plan.snapshot.after.is_empty();
        let is_first = volume.record().report.backups.is_empty() && !volume.jobs.has_slept.load(Relaxed);
        let is_starting = !volume.is_writer_ready()
            && (snapshots_and_commands::writer(volume).is_some()
                || is_first && (plan.writer.is_some() || !plan.sharers.is_empty()));
        let limit = Duration::from(VOLUME_BACKUP_WRITER_WAIT);
        (has_commands || is_first)
            && is_starting
            && self.deferred.get_or_insert_with(Instant::now).elapsed() < limit
    }
}

/// The tasks without a result, in order.
fn open_tasks<'a>(plan: &'a VolumePlan, record: &'a Record) -> impl Iterator<Item = (u64, Task)> {
    let all = plan.tasks.iter().map(|(number, task)| (*number, *task));
    all.filter(|(number, _)| !record.report.results.contains_key(number))
}

/// Changes the record, and adds the result of a task in the same step.
async fn finish(
    volume: &Arc<Volume>,
    result: Option<(u64, TaskResult)>,
    change: impl FnOnce(&mut Record) + Send + 'static,
) -> Result<(), RecordError> {
    let plans = volume.plan.subscribe();
    let update = volume.update(move |record| {
        change(record);
        record.report.results.extend(result);
        retention::trim_results(&mut record.report.results, &plans.borrow().tasks);
    });
    update.await
}

/// Runs long work that blocks, at a low priority.
async fn background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failed> + Send + 'static,
) -> Result<T, Failed> {
    BACKGROUND.spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Shows progress in the activity of a volume.
fn progress<'a>(volume: &'a Volume, what: &'static str) -> impl Fn(u64, u64) + Sync + 'a {
    volume.set_activity(Some(what.into()));
    let shown = AtomicU64::new(u64::MAX);
    move |done, all| {
        let percent = (done.saturating_mul(100) / all.max(1)).min(100);
        if shown.swap(percent, Relaxed) != percent {
            volume.set_activity(Some(format!("{what}, {percent} %")));
        }
    }
}

fn millis(span: Duration) -> DurationMs {
    DurationMs::from_ms(span.as_millis().try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn environment_with_many_jobs_leaves_room_in_the_queue() {
        let node = Node::default();
        let busy: Vec<Tenant> = (0..20).map(|env| Tenant::new("acme", "hog", env % 5)).collect();
        let _running = node.take_turn(&busy[0]).now_or_never().expect("the node is idle");
        let mut waiting: Vec<_> = busy.iter().map(|tenant| Box::pin(node.take_turn(tenant))).collect();
        assert!(waiting.iter_mut().all(|job| job.now_or_never().is_none()));
        assert_eq!(node.queue.used(), 4);
        assert_eq!(node.queue.refusal(Tenant::new("acme", "shop", "prod").holders()), None);
    }
}
