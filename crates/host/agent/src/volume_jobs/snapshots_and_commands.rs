//! Snapshots of a volume, with the app's commands around them.
//!
//! Invariant: that the `after` command is owed is recorded before the `before` command starts. The next agent pays that
//! debt.

use super::{
    background::POLL,
    database_steps::DatabaseSteps,
    error::Failed,
    retention,
    store::VOLUME_STORE_REFRESH,
    tasks::{finish, open_tasks},
};
use crate::{
    runtime::{Exec, timed_command},
    volumes::{
        Attachment, Volume, millis, runs_commands,
        snapshot_record::Purpose,
        snapshots::{self, TakenSnapshot},
    },
};
use holdfast_agent_host::{blocking::blocking, started::Started};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    Backoff, DurationMs, InstanceId, limits,
    volume::{Task, TaskResult},
};
use std::sync::{Arc, atomic::Ordering::Relaxed};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// A snapshot, and how the commands around it have ended.
pub(super) struct SnapshotOutcome {
    pub(super) taken: TakenSnapshot,
    /// Why the `after` command failed, or the commands before a sleep. The snapshot is good all the same.
    pub(super) command_failure: Option<Failed>,
}

/// Runs snapshot tasks, and deletes expired snapshots.
pub(crate) async fn run(volume: &Arc<Volume>, cancel: &CancellationToken) {
    let mut plans = volume.plan.subscribe();
    let mut is_recovered = false;
    let mut backoff = Backoff::restart();
    while !cancel.is_cancelled() {
        plans.mark_unchanged();
        let done = if is_recovered { step(volume).await } else { recover(volume).await.map(|()| true) };
        is_recovered = done.is_ok();
        let wait = match done {
            Ok(true) => continue,
            Ok(false) => {
                backoff.reset();
                VOLUME_STORE_REFRESH.into()
            }
            Err(error) => {
                tracing::warn!(volume = %volume.id, %error, "cannot update the snapshots of a volume; retrying");
                backoff.next_wait()
            }
        };
        tokio::select! {
            () = cancel.cancelled() => {}
            _ = plans.changed() => {}
            () = volume.jobs.snapshot_taken.notified() => {}
            () = sleep(wait) => {}
        }
    }
}

/// Takes the temporary snapshot that a backup reads.
pub(super) async fn take_for_backup(
    volume: &Arc<Volume>,
    database: &dyn DatabaseSteps,
) -> Result<SnapshotOutcome, Failed> {
    let _lock = volume.jobs.snapshots.lock().await;
    database.before_snapshot(volume).await;
    with_commands(volume, holdfast_volume_pool::Snapshot::Backup).await
}

/// Runs the snapshot commands, since the snapshots of a sleeping instance are taken without them.
pub(crate) async fn prepare_for_sleep(attachment: &Attachment) {
    for volume in attachment.volumes() {
        run_commands_before_sleep(volume, attachment.instance()).await;
    }
}

/// Runs the commands of an instance that is about to sleep, if it is the one that runs them. The second follows at once, so
/// that the app does not wake locked or in a maintenance mode.
async fn run_commands_before_sleep(volume: &Arc<Volume>, instance: InstanceId) {
    let _lock = volume.jobs.snapshots.lock().await;
    volume.jobs.has_slept.store(true, Relaxed);
    if volume.plan.borrow().snapshot.before.is_empty() || writer(volume) != Some(instance) {
        return;
    }
    let failure = between_commands(volume, instance, async { Ok(()) }).await.err().map(|error| error.text());
    if let Err(error) = volume.update(|record| record.jobs.snapshots.failed_before_sleep = failure).await {
        tracing::warn!(volume = %volume.id, %error, "cannot record the result of its snapshot commands");
    }
}

/// The instance whose process has the volume, also if this agent has not adopted it yet. Of those that share it, the
/// oldest that is to run its commands. Never a run, which may end between them.
pub(crate) fn writer(volume: &Volume) -> Option<InstanceId> {
    let sharers = volume.plan.borrow().sharers.clone();
    let plan = volume.context.plans.borrow().clone();
    let runtime = &volume.context.runtime;

    if runtime.has_exclusive_writer(volume.id) {
        let record = volume.record();
        let last = record.writer.as_ref()?;
        let is_running_app = last.spec.run.is_none() && runtime.has_processes(last.id);
        return is_running_app.then_some(last.id);
    }

    let plan = plan?;
    for id in sharers {
        let Some(planned) = plan.instances.get(&id) else { continue };
        if planned.spec.run.is_none() && runs_commands(&planned.spec, volume.id) && runtime.has_processes(id)
        {
            return Some(id);
        }
    }
    None
}

/// Takes or deletes the next requested snapshot, or else deletes one expired snapshot. Returns false if there was
/// nothing to do.
async fn step(volume: &Arc<Volume>) -> Result<bool, Failed> {
    let _lock = volume.jobs.snapshots.lock().await;
    let plan = volume.plan.borrow().clone();
    let record = volume.record();

    // After an interrupted snapshot, first bring the record in line with the pool.
    if record.jobs.snapshots.unfinished.is_some() {
        snapshots::reconcile(volume).await?;
        return Ok(true);
    }

    let next_task =
        open_tasks(&plan, &record).find(|(_, task)| matches!(task, Task::Snapshot | Task::DeleteSnapshot(_)));
    match next_task {
        Some((task, Task::DeleteSnapshot(number))) => {
            let result = match delete(volume, number).await {
                Ok(()) => TaskResult::Snapshot(number),
                Err(error) => TaskResult::Failed(error.text()),
            };
            finish(volume, Some((task, result)), |_record| ()).await?;
        }
        Some((task, _snapshot_task)) => take(volume, task).await?,
        None => {
            // An expired snapshot stays while a new volume is still to be created from it.
            let expired = retention::expired_snapshots(&record.report.snapshots, SystemClock.now());
            let Some(number) = expired.into_iter().find(|number| !volume.is_snapshot_needed(*number)) else {
                return Ok(false);
            };
            delete(volume, number).await?;
        }
    }
    Ok(true)
}

async fn take(volume: &Arc<Volume>, task: u64) -> Result<(), Failed> {
    let record = volume.record();
    let count = record.report.snapshots.iter().filter(|snapshot| snapshot.is_manual()).count();
    if count >= limits::VOLUME_SNAPSHOTS {
        let text = format!(
            "the volume has {count} snapshots, the maximum; delete one with `holdfast volumes snapshot NAME --delete N`"
        );
        return Ok(finish(volume, Some((task, TaskResult::Failed(text))), |_| ()).await?);
    }

    let number = snapshots::begin(volume, Purpose::Task(task)).await?;
    let taken = with_commands(volume, holdfast_volume_pool::Snapshot::Numbered(number)).await;
    let result = match &taken {
        Ok(SnapshotOutcome { command_failure: None, .. }) => TaskResult::Snapshot(number),
        Ok(SnapshotOutcome { command_failure: Some(error), .. }) => {
            TaskResult::Failed(Failed::from(format!("snapshot {number} was taken, but {error}")).text())
        }
        Err(error) => TaskResult::Failed(error.text()),
    };

    let recorded = finish(volume, Some((task, result)), move |record| match taken {
        Ok(outcome) => snapshots::add(record, number, &outcome.taken),
        Err(_) => record.jobs.snapshots.unfinished = None,
    });
    Ok(recorded.await?)
}

/// Deletes a snapshot. One that is gone already counts as deleted: an interrupted task runs again.
pub(super) async fn delete(volume: &Arc<Volume>, number: u32) -> Result<(), Failed> {
    if number == 0 || number > volume.record().jobs.snapshots.last {
        return Err(format!("the volume has no snapshot {number}").into());
    }
    if volume.is_snapshot_needed(number) {
        return Err(format!("snapshot {number} is being restored; delete it afterwards").into());
    }

    let own = Arc::clone(volume);
    blocking(move || {
        own.context.pool.delete_snapshot(own.id, holdfast_volume_pool::Snapshot::Numbered(number))
    })
    .await?;
    volume.update(move |record| record.report.snapshots.retain(|snapshot| snapshot.number != number)).await?;
    Ok(())
}

/// Takes a snapshot between the app's commands. Without a running writer they are not needed.
async fn with_commands(
    volume: &Arc<Volume>,
    which: holdfast_volume_pool::Snapshot,
) -> Result<SnapshotOutcome, Failed> {
    run_pending_after(volume).await;
    let Some(writer) = writer(volume) else {
        // The files of a stopped app are consistent, but a dump among them is then out of date.
        let has_command = !volume.plan.borrow().snapshot.before.is_empty();
        let after = match &volume.record().jobs.snapshots.failed_before_sleep {
            Some(why) if has_command => Some(format!("before the app fell asleep, {why}").into()),
            _ => None,
        };
        let taken = snapshots::freeze(volume, which).await?;
        return Ok(SnapshotOutcome { taken, command_failure: after });
    };

    let freeze = async { Ok(snapshots::freeze(volume, which).await?) };
    let taken = between_commands(volume, writer, freeze).await;
    let (taken, after) = taken.map_err(|error| format!("no snapshot was taken: {error}"))?;
    Ok(SnapshotOutcome { taken, command_failure: after })
}

/// Does `work` if the `before` command succeeds. Also returns why the `after` command has failed.
pub(super) async fn between_commands<T>(
    volume: &Arc<Volume>,
    writer: InstanceId,
    work: impl Future<Output = Result<T, Failed>>,
) -> Result<(T, Option<Failed>), Failed> {
    let policy = volume.plan.borrow().snapshot.clone();
    if !policy.after.is_empty() {
        let owed = Some((writer, policy.after.clone()));
        volume.update(|record| record.jobs.snapshots.owed = owed).await?;
    }

    let taken = match command(volume, writer, "before", &policy.before).await {
        Ok(()) => work.await,
        Err(error) => Err(error),
    };
    let after = command(volume, writer, "after", &policy.after).await.err();
    clear_pending_after(volume).await;

    match (taken, after) {
        (Ok(taken), after) => Ok((taken, after)),
        (Err(error), None) => Err(error),
        (Err(error), Some(after)) => Err(format!("{error}; then {after}").into()),
    }
}

/// Runs the app's command `snapshot.{name}` in the instance `writer`. A failure is ignored if the instance has exited
/// meanwhile.
pub(crate) async fn command(
    volume: &Volume,
    writer: InstanceId,
    name: &str,
    words: &[String],
) -> Result<(), Failed> {
    let runtime = &volume.context.runtime;
    if words.is_empty() {
        return Ok(());
    }

    let name = format!("the command `snapshot.{name}`");
    let exec_name = volume.id.to_string();
    let limit = command_timeout(volume);
    let began = std::time::Instant::now();
    let ended = timed_command::run_command(
        &name,
        |streams| runtime.exec(writer, Exec { name: &exec_name, command: words, streams }),
        limit,
    );
    let Err(error) = ended.await else { return Ok(()) };
    if !runtime.has_processes(writer) {
        return Ok(());
    }

    let mut error = error.to_string();
    if let Some(run) = Started::read(&volume.context.paths.instance(writer)) {
        error = volume.context.secrets.redact(writer, &run.spec, error).await;
    }

    // Put the hint first, because a long message is truncated.
    let has_timed_out = millis(began.elapsed()) >= limit;
    let hint = if has_timed_out { "raise `snapshot.timeout` in the manifest: " } else { "" };
    Err(format!("{hint}{error}").into())
}

fn command_timeout(volume: &Volume) -> DurationMs {
    volume.plan.borrow().snapshot.timeout.unwrap_or(limits::SNAPSHOT_COMMAND_TIMEOUT)
}

/// Runs the `after` command that a previous agent did not get to.
pub(super) async fn run_pending_after(volume: &Arc<Volume>) {
    let Some((writer, words)) = volume.record().jobs.snapshots.owed.clone() else { return };
    // That agent's `before` command may still run, and must not end last.
    let ended = async {
        while volume.context.runtime.is_exec_running(writer, &volume.id.to_string()) {
            sleep(POLL).await;
        }
    };
    let _ = timeout(command_timeout(volume).into(), ended).await;
    if let Err(error) = command(volume, writer, "after", &words).await {
        tracing::warn!(volume = %volume.id, %error, "after an interrupted snapshot");
    }
    clear_pending_after(volume).await;
}

async fn clear_pending_after(volume: &Arc<Volume>) {
    if let Err(error) = volume.update(|record| record.jobs.snapshots.owed = None).await {
        tracing::warn!(volume = %volume.id, %error, "the command after a snapshot will run once more");
    }
}

/// Completes what was interrupted.
async fn recover(volume: &Arc<Volume>) -> Result<(), Failed> {
    let _lock = volume.jobs.snapshots.lock().await;
    run_pending_after(volume).await;
    Ok(snapshots::reconcile(volume).await?)
}
