//! The task of each volume: it follows the plan, and runs the volume's jobs while it may be written.
//!
//! This is the top layer of stored data. It imports `volumes`, `volume_jobs`, `volume_moves` and `databases`, and puts
//! them together.

use crate::{
    databases::{self, Postgres},
    volume_jobs::{self, Failed, WantedBackup},
    volume_moves,
    volumes::{
        VOLUME_CHECK_INTERVAL, Volume, Volumes,
        lifecycle::{Load, Next, StepError},
    },
};
use holdfast_agent_host::{blocking::blocking, start_and_reconcile_limits::AGENT_RECONCILE};
use holdfast_types::{
    Backoff, VolumeId,
    volume::{Condition, DesiredVolume, Origin},
};
use std::sync::Arc;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The running jobs of a volume. Dropping it cancels them.
struct Jobs {
    task: JoinSet<()>,
    cancel: DropGuard,
}

impl Jobs {
    fn start(volume: &Arc<Volume>) -> Self {
        let mut task = JoinSet::new();
        let cancel = CancellationToken::new();
        task.spawn(run_jobs(Arc::clone(volume), cancel.clone()));
        Self { task, cancel: cancel.drop_guard() }
    }

    async fn stop(mut self) {
        drop(self.cancel);
        self.task.join_next().await;
    }
}

/// Runs the workers of the volumes.
pub(crate) async fn run(volumes: Arc<Volumes>) {
    let mut workers = JoinSet::new();
    loop {
        for volume in volumes.take_new() {
            let volumes = Arc::clone(&volumes);
            workers.spawn(async move {
                tokio::select! {
                    () = run_worker(Arc::clone(&volume), &volumes) => {}
                    () = volume_moves::follow_up(&volume) => {}
                    () = volume_jobs::env_points::run(&volume, &volumes, &Postgres) => {}
                    () = Box::pin(databases::pair::run(&volume)) => {}
                }
                volume
            });
        }

        let own = Arc::clone(&volumes);
        tokio::select! {
            Some(ended) = workers.join_next() => {
                let volume = ended.expect("the worker of a volume does not panic");
                blocking(move || own.forget(&volume)).await;
            }
            applied = timeout(AGENT_RECONCILE.into(), volumes.plan_applied()) => {
                if applied.is_err() && volumes.has_unreadable() {
                    blocking(move || own.apply(None)).await;
                }
            }
        }
    }
}

/// Runs the jobs of a volume that is ready. After `cancel` it returns when no thread or mount of them is left.
async fn run_jobs(volume: Arc<Volume>, cancel: CancellationToken) {
    let cancel = cancel.child_token();
    // The threads also end if this is dropped.
    let _threads = cancel.clone().drop_guard();
    tokio::join!(
        volume_jobs::snapshots_and_commands::run(&volume, &cancel),
        volume_jobs::run_backups(&volume, &Postgres, &cancel),
        Box::pin(databases::archiver::run(&volume, &cancel))
    );
}

/// Keeps one volume in line with its plan, and runs its jobs while it is writable. Returns when the volume is deleted
/// and has left the plan.
async fn run_worker(volume: Arc<Volume>, volumes: &Volumes) {
    let mut changes = volume.state.subscribe();
    let mut plans = volume.plan.subscribe();
    let mut backoff = Backoff::restart();
    let mut retry_at = Instant::now();
    let mut running_jobs: Option<Jobs> = None;

    loop {
        let is_planned = !changes.borrow_and_update().is_unplanned;
        if !is_planned && volume.record().report.condition == Condition::Deleted {
            return;
        }

        if let Some(ended) = running_jobs.as_mut().and_then(|jobs| jobs.task.try_join_next()) {
            tracing::error!(volume = %volume.id, ?ended, "volume jobs exited; restarting them");
            running_jobs = None;
        }
        let is_writable = is_planned && may_run_jobs(&volume);
        if !is_writable && let Some(jobs) = running_jobs.take() {
            jobs.stop().await;
        }

        // After a failure, the next attempt is due at the retry time, or as soon as a new plan arrives.
        let is_due = plans.borrow_and_update().has_changed() || Instant::now() >= retry_at;

        // Only a full step gets the jobs. Without them, a step just records damage and unmounts an unused volume.
        let is_full_step = is_planned && is_due;
        let jobs = if is_full_step { Some(&mut running_jobs) } else { None };
        match step(&volume, volumes, jobs).await {
            Ok(()) if is_due => backoff.reset(),
            Ok(()) => {}
            Err(error) if is_due => {
                tracing::warn!(volume = %volume.id, %error, "cannot reconcile the volume; retrying");
                retry_at = Instant::now() + backoff.next_wait();
            }
            // The next retry logs the error if it persists.
            Err(_) => {}
        }

        // Check the blocker again, because the step may have changed it.
        if running_jobs.is_none() && is_planned && may_run_jobs(&volume) {
            running_jobs = Some(Jobs::start(&volume));
        }

        // A healthy volume whose app is asleep needs fewer checks.
        let is_settled = is_writable && backoff.is_new() && volume.is_asleep();
        let interval = if is_settled { AGENT_RECONCILE } else { VOLUME_CHECK_INTERVAL };
        let _ = timeout(interval.into(), changes.changed()).await;
    }
}

/// The new volume of a move, and a standby, have no backups and no archive until they have taken the place of the old one.
fn may_run_jobs(volume: &Volume) -> bool {
    volume.blocker().is_none() && !volume.is_arriving() && !volume.is_standby()
}

/// Reports damage and unmounts. With `jobs` it also follows the plan.
async fn step(
    volume: &Arc<Volume>,
    volumes: &Volumes,
    jobs: Option<&mut Option<Jobs>>,
) -> Result<(), StepError> {
    let damage = volume.state.borrow().damage.clone();
    if let Some(why) = damage {
        // A full disk must not keep a damaged volume from being deleted.
        if let Err(error) = volume
            .run_blocking(move |volume| volume.with_lifecycle(|lifecycle| lifecycle.record_damage(&why)))
            .await
        {
            tracing::debug!(volume = %volume.id, %error, "cannot record volume damage; retrying");
        }
    }

    let advanced = match jobs {
        Some(jobs) => advance(volume, volumes, jobs).await,
        None => Ok(()),
    };
    let unmounted = volume.run_blocking(Volume::unmount_if_unused).await;
    advanced?;
    Ok(unmounted?)
}

async fn advance(volume: &Arc<Volume>, volumes: &Volumes, jobs: &mut Option<Jobs>) -> Result<(), StepError> {
    let desired = volume.plan.borrow().desired;
    if desired == DesiredVolume::Deleted && volume.record().report.condition != Condition::Deleted {
        if let Some(jobs) = jobs.take() {
            jobs.stop().await;
        }
        volume_jobs::forget(volume).await;
    }
    volume_jobs::remove_unwanted_base(volume).await;

    let next = volume.run_blocking(move |volume| advance_lifecycle(volume, desired)).await?;
    if next != Next::Restore {
        return Ok(());
    }

    match Box::pin(restore(volume, volumes)).await {
        Some(Ok(())) => {
            volume.run_blocking(move |volume| advance_lifecycle(volume, desired)).await?;
        }
        Some(Err(error)) => {
            let error = StepError::Restore(error.text());
            volume.run_blocking(|volume| volume.with_lifecycle(|lifecycle| lifecycle.failed(error))).await?;
        }
        None => {}
    }
    Ok(())
}

/// Does the next step of the lifecycle. `desired` is what the plan said when the worker decided about the jobs. Blocks.
fn advance_lifecycle(volume: &Volume, desired: DesiredVolume) -> Result<Next, StepError> {
    let is_deleted = desired == DesiredVolume::Deleted;
    volume.with_lifecycle(|lifecycle| {
        // The plan may have changed since: then the jobs still run.
        let is_early = lifecycle.plan.desired == DesiredVolume::Deleted && !is_deleted;
        // Finding the load reads the directories of all instances, and only these two steps depend on it.
        let needs_load = is_deleted || volume.record().report.size < lifecycle.plan.size;
        let load = if needs_load && !is_early { volume.load() } else { Load::InUse };
        lifecycle.advance(load)
    })
}

/// Fills the volume from its origin. `None` if the plan does not want that any more.
async fn restore(volume: &Arc<Volume>, volumes: &Volumes) -> Option<Result<(), Failed>> {
    let origin = volume.plan.borrow().origin.clone();
    let cancel = CancellationToken::new();
    let _when_the_agent_ends = cancel.clone().drop_guard();

    let cancel_when_unwanted = async {
        let mut changes = volume.state.subscribe();
        while is_restore_wanted(volume, &origin) {
            changes.changed().await.expect("the sender lives in the volume");
        }
        cancel.cancel();
        std::future::pending().await
    };
    let restored = tokio::select! {
        restored = fill_from_origin(volume, volumes, origin.as_ref(), &cancel) => restored,
        never = cancel_when_unwanted => never,
    };

    if cancel.is_cancelled() { None } else { Some(restored) }
}

fn is_restore_wanted(volume: &Volume, origin: &Option<Origin>) -> bool {
    let is_planned = !volume.state.borrow().is_unplanned;
    let plan = volume.plan.borrow();
    is_planned && plan.desired == DesiredVolume::Active && plan.origin == *origin
}

async fn fill_from_origin(
    volume: &Arc<Volume>,
    volumes: &Volumes,
    origin: Option<&Origin>,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    match origin {
        Some(Origin::Backup { repository, id, cluster, replay, sequels }) => {
            let wanted =
                WantedBackup { repository, id, cluster: cluster.as_deref(), replay: *replay, sequels };
            volume_jobs::restore(volume, wanted, &Postgres, cancel).await
        }
        Some(Origin::Copy { volume: id }) => {
            let source = find_source(volumes, *id)?;
            databases::origins::copy(volume, &source, cancel).await
        }
        Some(Origin::Upgrade { volume: id }) => {
            let source = find_source(volumes, *id)?;
            databases::origins::upgrade(volume, &source, cancel).await
        }
        Some(Origin::Move { volume: from }) => volume_moves::receive(volume, *from, cancel).await,
        None | Some(Origin::Empty | Origin::Snapshot { .. } | Origin::Standby { .. }) => Ok(()),
    }
}

fn find_source(volumes: &Volumes, id: VolumeId) -> Result<Arc<Volume>, Failed> {
    volumes.get(id).ok_or_else(|| Failed::Other(format!("its source {id} is not on this node")))
}
