//! Verification: the newest backup is restored aside, and its hash, its file system and the app's command are checked.
//!
//! A backup that is found damaged loses its proof, and is no default for a restore. A proof that cannot be run, because the
//! store is out of reach or the node has no room, says nothing about the backup. Nor does a break in the WAL beside it.

use super::{
    background::background,
    backup,
    database_steps::DatabaseSteps,
    error::Failed,
    repository::Repository,
    restore::{restore_to_image, short_id},
    snapshots_and_commands,
    tasks::finish,
};
use crate::{
    config_files,
    runtime::one_off::{OneOff, OneOffError, TOOL},
    volumes::{Record, RecordError, Volume, Writer, job_memory::Work, millis},
};
use holdfast_agent_host::tenant::Tenant;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    DurationMs, InstanceId, Timestamp,
    microvm::MicroVm,
    plan::InstanceSpec,
    secret_reference::escape,
    volume::{Backup, BackupStore, Proof, TaskResult, VolumeReport},
};
use holdfast_volume_pool::Image;
use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Instant};
use tokio_util::sync::CancellationToken;

/// How long the command that verifies a backup may run, unless the manifest says so.
const VERIFY_COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(3600);
const NO_BACKUP: &str = "the volume has no backup; make one with `holdfast volumes backup NAME`";
const MOVED: &str =
    "the newest backup is in an earlier repository; make one with `holdfast volumes backup NAME`";

/// How far a verification got.
#[derive(Default)]
struct Findings {
    /// The backup that was chosen.
    backup: Option<String>,
    /// There is a proof even if the app's command could not run.
    proof: Option<Proof>,
    /// The damage that it met has also hit the newest of the earlier proven backups.
    has_shared_damage: bool,
}

/// Verifies the newest backup and records the result. A cancelled verification is not recorded.
pub(super) async fn run(
    volume: &Arc<Volume>,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), RecordError> {
    if volume.record().report.backups.is_empty() {
        let result = task.map(|task| (task, TaskResult::Failed(NO_BACKUP.into())));
        return finish(volume, result, |_record| ()).await;
    }

    volume.set_activity(Some("verifying".into()));
    let started = SystemClock.now();
    let mut findings = Findings::default();
    let failure = verify(volume, &mut findings, database, cancel).await.err();

    let owned_volume = Arc::clone(volume);
    let removed =
        background(move || Ok(owned_volume.context.pool.delete(Image::Aside(owned_volume.id))?)).await;
    if let Err(error) = removed {
        tracing::warn!(volume = %volume.id, %error, "cannot remove the verification copy; retrying later");
    }
    if cancel.is_cancelled() {
        return Ok(());
    }

    // Count the attempt and its failure, if any, for the metrics.
    volume.context.jobs.verifications.add(failure.as_ref());
    let id = findings.backup.clone().unwrap_or_default();
    let result = match &failure {
        None => {
            tracing::info!(volume = %volume.id, id, "backup verified");
            TaskResult::Backup(id)
        }
        Some(error) => {
            tracing::warn!(volume = %volume.id, id, %error, "verification failed");
            TaskResult::Failed(error.text())
        }
    };
    let task_result = task.map(|task| (task, result));
    finish(volume, task_result, move |record| {
        record_verification(record, started, &findings, failure.as_ref())
    })
    .await
}

/// Updates the backups in `report` after a verification: each affected backup gets a proof or is marked as damaged.
fn record_integrity(report: &mut VolumeReport, findings: &Findings, failed: Option<&Failed>) {
    let Some(repository) = report.backups.last().map(|newest| newest.repository.clone()) else { return };

    for backup in &mut report.backups {
        // The result applies to the backup that was read, or to all backups if the verification failed before it chose
        // one. Shared damage also applies to every backup that has a proof.
        let was_read = findings.backup.as_ref().is_none_or(|id| *id == backup.id);
        let shares_damage = findings.has_shared_damage && backup.proof.is_some();
        let is_affected = backup.repository == repository && (was_read || shares_damage);
        if !is_affected {
            continue;
        }

        match failed {
            None => {
                backup.proof = findings.proof;
                report.damage.backups.remove(&backup.id);
            }
            // These errors do not mean that the backup is damaged. If the verification got as far as a partial proof,
            // the backup gets that proof, unless it has a full one already.
            Some(Failed::Other(_) | Failed::Wal(..)) => {
                let has_full_proof = backup.proof.is_some_and(|proof| proof.with_command);
                if !has_full_proof && findings.proof.is_some() {
                    backup.proof = findings.proof;
                }
            }
            Some(Failed::Repository(_) | Failed::Content(_)) => {
                backup.proof = None;
                report.damage.backups.insert(backup.id.clone());
            }
        }
    }

    // Forget the damage of backups and WAL series that no longer exist.
    let backups = &report.backups;
    report.damage.backups.retain(|id| backups.iter().any(|backup| backup.id == *id));
    let series: BTreeSet<u64> = backups.iter().filter_map(|backup| Some(backup.wal?.series)).collect();
    report.damage.wal.retain(|wal_break| series.contains(&wal_break.series));
}

/// Writes the result of a verification into the volume's record, and updates the schedule.
fn record_verification(
    record: &mut Record,
    started: Timestamp,
    findings: &Findings,
    failed: Option<&Failed>,
) {
    let report = &mut record.report;
    let schedule = &mut record.jobs.schedule;
    let upkeep = &mut record.jobs.repository;
    report.verify_failure = failed.map(Failed::report);
    record_integrity(report, findings, failed);

    // The next backup must not take over the chunks of a bad one unread.
    if matches!(failed, Some(Failed::Repository(_) | Failed::Content(_))) {
        upkeep.last_full_read = None;
    }

    match failed {
        Some(Failed::Other(_)) => {
            schedule.verify.fail(SystemClock.now());
            return;
        }
        Some(Failed::Repository(_)) => {
            // Clearing `completed` makes a new backup due at once. This is done only for the first damage, so that a
            // store that damages every backup does not get one backup after another.
            if !upkeep.was_damaged {
                schedule.backup.completed = None;
            }
            upkeep.needs_repair = true;
            upkeep.was_damaged = true;
        }
        Some(Failed::Content(_) | Failed::Wal(..)) => {}
        None => {
            upkeep.was_damaged = false;

            // A good backup in the open WAL series ends the warning about a gap in the archive.
            if let Some(newest) = report.backups.last()
                && let Some(wal) = newest.wal
                && report.archive.open == Some(wal.series)
            {
                report.archive.gap = None;
            }
        }
    }

    schedule.verify.complete(started);
    schedule.verified = report.backups.last().map(|newest| newest.id.clone());
}

/// Opens the volume's repository. After a change of store or password it exists only once a backup was made.
async fn open_own(volume: &Arc<Volume>, cancel: &CancellationToken) -> Result<Repository, Failed> {
    let last_url = volume.record().report.backups.last().map(|newest| newest.repository.clone());
    let open = move |url: &str, store: &BackupStore, runtime, cancel| {
        holdfast_restic::Repository::open(url, store, runtime, cancel).map_err(|error| {
            if last_url.as_deref() == Some(url) {
                return error;
            }
            holdfast_restic::Error::Store { url: url.into(), why: MOVED.into() }
        })
    };
    Repository::open(volume, None, open, cancel).await
}

/// Restores a backup into a temporary image and checks it. Fills in `findings` step by step, so that the caller has
/// them after a failure too.
async fn verify(
    volume: &Arc<Volume>,
    findings: &mut Findings,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    let repository = open_own(volume, cancel).await?;
    let backup = choose_backup(volume, &repository, findings).await?;

    let aside = Image::Aside(volume.id);
    let began = Instant::now();
    let filled = restore_to_image(volume, &repository, &backup, aside, "verifying").await;

    // Backups share most of their data. So after damage, test whether the last verified backup is affected too.
    if let Err(Failed::Repository(_)) = filled {
        let record = volume.record();
        let last_proven =
            record.report.backups.iter().rfind(|other| other.proof.is_some() && other.id != backup.id);
        if let Some(proven) = last_proven {
            let earlier =
                restore_to_image(volume, &repository, proven, aside, "verifying an earlier backup").await;
            findings.has_shared_damage = matches!(earlier, Err(Failed::Repository(_)));
        }
    }

    let mut checked = match filled {
        Ok(()) => check(volume, &backup, millis(began.elapsed()), findings, cancel).await,
        Err(error) => Err(error),
    };

    // A database's backup counts as proven only if PostgreSQL can recover from it.
    if checked.is_ok() && volume.plan.borrow().database.is_some() {
        checked = database.check_backup(volume, &repository, &backup, cancel).await;
        findings.proof = match findings.proof {
            Some(proof) if checked.is_ok() => {
                Some(Proof { at: SystemClock.now(), with_command: true, ..proof })
            }
            _ => None,
        };
    }

    // Save the result in the repository too, so that it survives the loss of the whole cluster.
    let proof = match &checked {
        Ok(()) => findings.proof,
        // A partial proof is better than none.
        Err(Failed::Other(_)) if backup.proof.is_none() && findings.proof.is_some() => findings.proof,
        Err(Failed::Other(_) | Failed::Wal(..)) => return checked,
        Err(Failed::Repository(_) | Failed::Content(_)) => None,
    };
    let ids = affected_backups(volume, &backup, findings);
    let stored = repository.call(move |opened| ids.iter().try_for_each(|id| opened.store_proof(id, proof)));
    if let Err(error) = stored.await {
        tracing::warn!(volume = %volume.id, %error, "cannot store the result of the verification");
    }
    checked
}

/// Compares the report with the repository, and returns the newest backup. Fails if the one that was newest is gone.
async fn choose_backup(
    volume: &Arc<Volume>,
    repository: &Repository,
    findings: &mut Findings,
) -> Result<Backup, Failed> {
    let listed = repository.list().await?;
    let newest_or_lost_id = volume.update(|record| {
        let expected = record.report.backups.last().cloned();
        backup::reconcile(record, listed);

        let backups = &record.report.backups;
        if let Some(expected) = expected
            && backups.iter().all(|backup| backup.id != expected.id)
        {
            return Err(expected.id);
        }
        // If there is no backup at all, the lost id is empty.
        backups.last().cloned().ok_or_else(String::new)
    });

    match newest_or_lost_id.await? {
        Ok(backup) => {
            findings.backup = Some(backup.id.clone());
            Ok(backup)
        }
        Err(lost_id) => {
            let error =
                Failed::Repository(format!("backup {} is gone from the repository", short_id(&lost_id)));
            findings.backup = Some(lost_id);
            Err(error)
        }
    }
}

/// The ids of the backups for which the result of a verification holds.
fn affected_backups(volume: &Volume, verified: &Backup, findings: &Findings) -> Vec<String> {
    let mut ids = Vec::new();
    for backup in &volume.record().report.backups {
        let shares_damage = findings.has_shared_damage && backup.proof.is_some();
        if backup.id == verified.id || shares_damage {
            ids.push(backup.id.clone());
        }
    }
    ids
}

/// Checks the file system of the restored copy, and runs the app's `backup.verify` command on it. Both steps run in a
/// microVM if the app does, or if a guest may have written the copy.
async fn check(
    volume: &Arc<Volume>,
    backup: &Backup,
    restored_in: DurationMs,
    findings: &mut Findings,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    let aside = Image::Aside(volume.id);
    let name = short_id(&backup.id);
    let context = &volume.context;
    volume.set_activity(Some("verifying, checking the file system".into()));

    let app_runs_in_microvm = model_writer(volume).is_some_and(|writer| writer.spec.microvm.is_some());
    let needs_microvm = app_runs_in_microvm || context.pool.is_marked(aside);
    let microvm = if needs_microvm { Some(volume.microvm()) } else { None };
    let owned_volume = Arc::clone(volume);
    if needs_microvm {
        let handover = background(move || Ok(owned_volume.context.pool.give_to_guest(aside))).await?;
        handover.map_err(|error| pool_failure(name, error))?;
        let checked = check_in_guest(volume, cancel).await;
        checked.map_err(|error| command_failure(name, "its check", error))?;
    } else {
        let checked = background(move || Ok(owned_volume.context.pool.check(aside))).await?;
        checked.map_err(|error| pool_failure(name, error))?;
    }
    findings.proof = Some(Proof { at: SystemClock.now(), restored_in, with_command: false });

    let command =
        volume.plan.borrow().backup.as_ref().map(|policy| policy.verify.clone()).unwrap_or_default();
    if command.is_empty() {
        return Ok(());
    }

    volume.set_activity(Some("verifying, running the app's command".into()));
    let owned_volume = Arc::clone(volume);
    // A microVM gets the image as a disk, and a container gets a mount of it.
    let data_path = match microvm {
        Some(_) => context.pool.image_path(aside),
        None => {
            let mounted = background(move || Ok(owned_volume.context.pool.mount(aside))).await?;
            mounted.map_err(|error| pool_failure(name, error))?
        }
    };
    let ended = run_command(volume, command, data_path, microvm, cancel).await;
    ended.map_err(|error| command_failure(name, "`backup.verify`", error))?;
    findings.proof = Some(Proof { at: SystemClock.now(), restored_in, with_command: true });
    Ok(())
}

/// Checks the file system of the restored copy in a microVM.
async fn check_in_guest(volume: &Volume, cancel: &CancellationToken) -> Result<(), OneOffError> {
    let check = volume.tool(Image::Aside(volume.id), "e2fsck", &[TOOL, "check"]);
    let reservation = volume.reserve(&check.spec, Work::Proof, cancel).await?;
    volume.context.one_offs.run(check, reservation, cancel).await
}

/// Only a damaged file system counts against the backup `name`.
fn pool_failure(name: &str, error: holdfast_volume_pool::Error) -> Failed {
    match error {
        holdfast_volume_pool::Error::Damaged(_) => Failed::Content(format!("backup {name} is bad: {error}")),
        error => error.into(),
    }
}

/// Only a command that has reached a result counts against the backup `name`.
fn command_failure(name: &str, what: &str, error: OneOffError) -> Failed {
    match error {
        OneOffError::Failed(why) => Failed::Content(format!("backup {name} is bad: {why}")),
        OneOffError::NotRun(why) => {
            format!("backup {name} was restored, but {what} could not run: {why}").into()
        }
    }
}

/// The instance that runs the commands of a volume, else the last that started with it. Of a shared volume the last one
/// may be of a failed release, or gone with its secrets.
fn model_writer(volume: &Volume) -> Option<Writer> {
    let plan = volume.context.plans.borrow().clone();
    if let Some(id) = snapshots_and_commands::writer(volume)
        && let Some(plan) = &plan
        && let Some(planned) = plan.instances.get(&id)
    {
        return Some(Writer { id, spec: planned.spec.clone() });
    }
    volume.record().writer.clone()
}

/// Runs `command` with the image and settings of the volume's [`model_writer`]. The restored copy at `data` takes the
/// place of the volume.
async fn run_command(
    volume: &Volume,
    command: Vec<String>,
    data: PathBuf,
    microvm: Option<MicroVm>,
    cancel: &CancellationToken,
) -> Result<(), OneOffError> {
    let Some(Writer { id, mut spec }) = model_writer(volume) else {
        return Err(not_run(&"no instance has used the volume yet, so its image is unknown"));
    };

    // The caller chose a container before the slow check of the file system. The app may have moved to microVMs since.
    let runs_in_container = microvm.is_none();
    if runs_in_container && (spec.microvm.is_some() || volume.plan.borrow().microvm.is_some()) {
        return Err(not_run(&"its app has moved to microVMs meanwhile"));
    }

    let context = &volume.context;
    let prepare = async {
        let images = context.images.for_tenant(Tenant::of(&spec));
        let access = holdfast_agent_images::Access::of(&spec);
        let login = context.secrets.login(id, &spec);
        let image = images.ensure_as(&spec.image, access, login).await;
        (image, context.secrets.ensure(id, &spec).await)
    };
    let (image, secrets) = cancel.run_until_cancelled(prepare).await.ok_or_else(|| not_run(&"cancelled"))?;

    // The secrets are gone if the instance has left the plan. Try the command anyway, since it may not need them.
    let (secrets, secrets_error) = match secrets {
        Ok(secrets) => (secrets, None),
        Err(error) => (None, Some(error.detail)),
    };

    // Without secrets, leave the references to them in variables and files unexpanded.
    if secrets.is_none() {
        spec.secret_names.clear();
    }

    // Escape the command, so that no part of it is expanded as a reference to a secret.
    let has_references = !spec.secret_names.is_empty();
    let command = if has_references { command.iter().map(|word| escape(word)).collect() } else { command };

    // The command gets only the restored volume. A microVM gets it as a whole disk, so it is not shared.
    spec.volumes.retain(|mount| mount.volume == volume.id);
    if microvm.is_some() {
        for mount in &mut spec.volumes {
            mount.sharing = None;
        }
    }

    let limit = volume.plan.borrow().backup.as_ref().and_then(|policy| policy.verify_timeout);
    let one_off = OneOff {
        id: InstanceId::from_u128(volume.id.as_u128()),
        name: "the command `backup.verify`",
        config: config_files::mount_source(&context.paths.config, &spec).filter(|dir| dir.exists()),
        spec: InstanceSpec { command, args: Vec::new(), microvm, run: None, ..spec.clone() },
        image: image.map_err(|error| not_run(&error))?,
        secrets,
        data,
        limit: limit.unwrap_or(VERIFY_COMMAND_TIMEOUT),
        piped: None,
    };

    let reservation = volume.reserve(&one_off.spec, Work::Proof, cancel).await?;
    let Err(error) = context.one_offs.run(one_off, reservation, cancel).await else { return Ok(()) };

    // The command may have failed only because its secrets were missing, so that case is reported as not run.
    match (error, secrets_error) {
        (OneOffError::Failed(why), Some(missing)) => Err(not_run(&format!("{missing}; without them {why}"))),
        (OneOffError::Failed(why), None) => {
            Err(OneOffError::Failed(context.secrets.redact(id, &spec, why).await))
        }
        (OneOffError::NotRun(why), _) => Err(not_run(&context.secrets.redact(id, &spec, why).await)),
    }
}

fn not_run(why: &dyn std::fmt::Display) -> OneOffError {
    OneOffError::NotRun(why.to_string())
}
