//! Decides when a volume is backed up and verified, and runs those jobs when it is their turn.

use super::{
    background::POLL,
    backup,
    database_steps::DatabaseSteps,
    schedule::{Job, NOW, ScheduleInput, VOLUME_BACKUP_RETRY, VOLUME_BACKUP_WRITER_WAIT, remaining},
    snapshots_and_commands,
    store::{self, VOLUME_STORE_REFRESH},
    tasks::open_tasks,
    verify,
};
use crate::volumes::{RecordError, Volume};
use holdfast_agent_host::tenant::Tenant;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    Timestamp,
    volume::{RepositoryAccess, Task, VolumePlan, VolumeReport},
};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How long other volumes wait for one backup or verification. With a low rate or a slow store it can take days.
const JOB_SLOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Makes and verifies backups, as tasks and the schedule say.
pub(crate) async fn run_backups(
    volume: &Arc<Volume>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) {
    let mut plans = volume.plan.subscribe();
    let mut planner = Planner::default();
    while !cancel.is_cancelled() {
        let plan = plans.borrow_and_update().clone();
        let wait = match cancel.run_until_cancelled(planner.next(volume, &plan)).await {
            None => return,
            Some(Next::Wait(wait)) => wait,
            Some(Next::Run(job, task)) => match run_job(volume, job, task, database, cancel).await {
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

/// Runs a job when it is the turn of the volume, and records its result.
pub(crate) async fn run_job(
    volume: &Arc<Volume>,
    job: Job,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), RecordError> {
    let Some(_running) = cancel.run_until_cancelled(volume.jobs.running.lock()).await else { return Ok(()) };
    volume.set_activity(Some("waiting for the backup or verification of another volume".into()));
    let tenant = Tenant::of_volume(&volume.plan.borrow());
    let done = match (cancel.run_until_cancelled(volume.context.jobs.take_turn(&tenant)).await, job) {
        (None, _) => Ok(()),
        (Some(turn), Job::Backup) => in_turn(turn, backup::run(volume, task, database, cancel)).await,
        (Some(turn), Job::Verify) => in_turn(turn, verify::run(volume, task, database, cancel)).await,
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
    store_refreshed_at: Option<Instant>,
    /// Since when a backup waits for the writer to be ready.
    backup_deferred_since: Option<Instant>,
}

impl Planner {
    /// Decides which job to run next, or how long to wait. Jobs that a user has requested come before scheduled ones.
    async fn next(&mut self, volume: &Arc<Volume>, plan: &VolumePlan) -> Next {
        if let Some((number, job)) = next_task(volume, plan) {
            // The job may find that the backup store has changed. Clearing this time forces a refresh after the job.
            self.store_refreshed_at = None;
            return Next::Run(job, Some(number));
        }

        let refresh_interval = Duration::from(VOLUME_STORE_REFRESH);
        let Some(policy) = &plan.backup else { return Next::Wait(refresh_interval) };
        if self.store_refreshed_at.is_none_or(|refreshed_at| refreshed_at.elapsed() >= refresh_interval) {
            self.refresh(volume).await;
        }

        let record = volume.record();
        let repository = self.store.as_ref().map(|store| store.repository.clone());
        let now = SystemClock.now();
        let facts = ScheduleInput { policy, report: &record.report, repository: repository.as_deref(), now };

        // After an upgrade, a database has no WAL archive yet. Verification waits, so that it does not delay the first
        // backup from which the new WAL can be replayed.
        let awaits_archive = plan.database.is_some() && is_archive_about_to_begin(&record.report, now);

        // The schedule returns the next job, and the time until it is due.
        match record.jobs.schedule.next(facts) {
            None => Next::Wait(POLL * 4),
            Some((Job::Verify, NOW)) if awaits_archive => Next::Wait(POLL),
            Some((Job::Backup, NOW)) if self.waits_for_writer(volume, plan) => Next::Wait(POLL),
            Some((job, NOW)) => {
                self.store_refreshed_at = None;
                self.backup_deferred_since = None;
                Next::Run(job, None)
            }
            Some((_, wait)) => Next::Wait(refresh_interval.min(wait.into())),
        }
    }

    /// Fetches the store, which also keeps its copy fresh. Failed jobs are due again if it has changed.
    async fn refresh(&mut self, volume: &Arc<Volume>) {
        let store = match store::get(volume).await {
            Ok(access) => Some(RepositoryAccess { recorded: Vec::new(), earlier: Vec::new(), ..access }),
            Err(_) => None,
        };

        if store.is_some() && store != self.store {
            let retry = volume.update(|record| {
                record.jobs.schedule.backup.retry_at_once();
                record.jobs.schedule.verify.retry_at_once();
            });
            if let Err(error) = retry.await {
                tracing::warn!(volume = %volume.id, %error, "cannot reschedule failed backups");
            }
        }

        self.store = store;
        self.store_refreshed_at = Some(Instant::now());
    }

    /// An app that is starting cannot run its snapshot commands, and at its first start its files are incomplete.
    fn waits_for_writer(&mut self, volume: &Volume, plan: &VolumePlan) -> bool {
        let has_commands = !plan.snapshot.before.is_empty() || !plan.snapshot.after.is_empty();
        let is_first = volume.record().report.backups.is_empty() && !volume.jobs.has_slept.load(Relaxed);
        let is_first_writer_planned = is_first && (plan.writer.is_some() || !plan.sharers.is_empty());
        let is_starting = !volume.is_writer_ready()
            && (snapshots_and_commands::writer(volume).is_some() || is_first_writer_planned);
        let needs_writer = has_commands || is_first;
        if !needs_writer || !is_starting {
            return false;
        }

        let waiting_since = self.backup_deferred_since.get_or_insert_with(Instant::now);
        waiting_since.elapsed() < Duration::from(VOLUME_BACKUP_WRITER_WAIT)
    }
}

/// The first open task that asks for a backup or a verification, with its number.
fn next_task(volume: &Volume, plan: &VolumePlan) -> Option<(u64, Job)> {
    let record = volume.record();
    for (number, task) in open_tasks(plan, &record) {
        match task {
            Task::Backup => return Some((number, Job::Backup)),
            Task::Verify => return Some((number, Job::Verify)),
            Task::Snapshot | Task::DeleteSnapshot(_) => {}
        }
    }
    None
}

/// Whether nothing is archived yet, and the newest backup has ended only a short while ago.
fn is_archive_about_to_begin(report: &VolumeReport, now: Timestamp) -> bool {
    let Some(newest) = report.backups.last() else { return false };
    let ended_at = newest.at.plus(newest.took);
    report.archive == Default::default() && remaining(ended_at, VOLUME_BACKUP_WRITER_WAIT, now) > NOW
}
