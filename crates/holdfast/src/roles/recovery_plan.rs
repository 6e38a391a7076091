//! The steps of `holdfast cluster recover` on disk. A server that starts completes those that were interrupted.

use crate::{
    failure::Failure,
    output,
    roles::{
        offline_log::{actor, journal_failure, log_failure, position},
        process,
    },
};
use holdfast_api::shell::quoted;
use holdfast_domain::Confirmed;
use holdfast_log::{
    Head,
    wal::{self, Position, RecoverError},
};
use holdfast_os::{Clock as _, Disk, DiskError, RealDisk, SystemClock};
use holdfast_server::{
    Ended, Journal, LogPosition, Note,
    cluster::{Settings, SettingsError},
    peer::{Authority, CaError},
};
use holdfast_types::{EventId, NodeId};
use serde::{Deserialize, Serialize};
use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A directory in the data directory; exists from the confirmation until the recovery is complete.
pub(crate) const STAGE: &str = "recovering";

/// The plan in it; written last, so that everything it names exists.
pub(crate) const PLAN: &str = "plan.json";

/// The completed plan in the data directory, from which a repetition of the command is answered.
pub(crate) const DONE: &str = "recovered.json";

const PEER: &str = "peer";

pub(crate) const PLAN_VERSION: u32 = 1;

/// A confirmed recovery that has begun.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    pub version: u32,
    /// The token of its confirmation.
    pub token: String,
    /// The new cluster and its only member.
    pub cluster: String,
    pub node: NodeId,
    /// The previous owner of the directory.
    pub old_cluster: String,
    pub old_node: NodeId,
    /// The previous owner's last event.
    #[serde(default)]
    pub old_end: EventId,
    /// Whether the log continues in the database that the settings name.
    #[serde(default)]
    pub keeps_database: bool,
    pub why: Confirmed,
}

/// A step of a recovery has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// A file or a directory cannot be moved or deleted.
    #[error("{}: {error}", path.display())]
    Path { path: PathBuf, error: io::Error },
    /// The disk refuses a write or a sync.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The new authority or certificate cannot be made or saved.
    #[error("{}", process::error_chain(.0))]
    Certificates(CaError),
    /// The log cannot be given to the new cluster.
    #[error("{}", process::error_chain(.0))]
    Log(RecoverError),
    /// The new settings cannot be saved.
    #[error("{}", process::error_chain(.0))]
    Settings(SettingsError),
}

/// Completes an interrupted recovery of this directory. No server may be running on it.
///
/// # Errors
/// The disk refuses, or another process uses the directory; it can be called again.
pub fn finish_interrupted(data_dir: &Path) -> Result<(), Failure> {
    let stage = data_dir.join(STAGE);
    let plan = plan_of(data_dir, &stage.join(PLAN))?;
    // A recovery that was interrupted before its last step has moved its plan, but has left the stage.
    let has_leftover_stage = stage.exists() && data_dir.join(DONE).exists();
    if plan.is_none() && !has_leftover_stage {
        return Ok(());
    }

    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let (journal, _) = Journal::open(&disk, data_dir).map_err(|error| journal_failure(&error))?;
    let Some(plan) = plan else {
        return fs::remove_dir_all(&stage).map_err(io_error_at(&stage)).map_err(|why| failed(data_dir, &why));
    };

    let settings = settings(data_dir)?;
    let log_end = execute(&disk, data_dir, &plan, &settings).map_err(|why| failed(data_dir, &why))?;
    record_execution(&journal, data_dir, &plan, &log_end);
    Ok(())
}

/// The plan in this file, if the log already belongs to the new cluster. Otherwise the recovery has never begun, and the
/// plan has no meaning.
pub(crate) fn plan_of(data_dir: &Path, path: &Path) -> Result<Option<Plan>, Failure> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::local(format!("cannot read {}: {error}", path.display()))),
    };
    let plan: Plan = serde_json::from_slice(&text)
        .map_err(|error| Failure::local(format!("{} is damaged: {error}", path.display())))?;
    if plan.version != PLAN_VERSION {
        let Plan { version, .. } = plan;
        let what = format!("{} is of version {version}; start the Holdfast that wrote it", path.display());
        return Err(Failure::local(what));
    }

    let owner = wal::owner(&RealDisk, &data_dir.join("log")).map_err(|error| log_failure(&error))?;
    let has_begun = owner.is_some_and(|(cluster, node)| cluster == plan.cluster && node == plan.node);
    Ok(has_begun.then_some(plan))
}

/// Creates a new authority and certificate beside the old ones, and writes the plan last.
pub(crate) fn stage(data_dir: &Path, plan: &Plan) -> Result<(), RecoveryError> {
    let dir = data_dir.join(STAGE);
    match fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error_at(&dir)(error)),
        _ => RealDisk.create_dir(&dir)?,
    }

    let now = SystemClock.now();
    let authority = Authority::make(&plan.cluster, now).map_err(RecoveryError::Certificates)?;
    authority.save(&dir).map_err(RecoveryError::Certificates)?;
    let identity = authority.issue(plan.node, now).map_err(RecoveryError::Certificates)?;
    identity.save(&dir).map_err(RecoveryError::Certificates)?;

    let text = serde_json::to_vec(plan).expect("a plan is plain data");
    holdfast_os::replace_file(&RealDisk, &dir.join(PLAN), &text)?;
    RealDisk.sync_dir(data_dir)?;
    Ok(())
}

/// Executes a recovery `plan`, and returns the last position of the recovered log.
///
/// This can be run again after a crash. Each step is either skipped if it is done already, or is safe to repeat.
pub(crate) fn execute(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    plan: &Plan,
    settings: &Settings,
) -> Result<Position, RecoveryError> {
    let log_dir = data_dir.join("log");
    let why = serde_json::to_vec(&plan.why).expect("plain data");
    let log_end =
        holdfast_log::cluster::recover(disk, &log_dir, &plan.cluster, plan.node, settings.member(), &why)
            .map_err(RecoveryError::Log)?;

    // The staged certificates replace the old ones, which are kept under another name.
    let stage = data_dir.join(STAGE);
    let peer = data_dir.join(PEER);
    let staged_peer = stage.join(PEER);
    if staged_peer.exists() {
        if peer.exists() {
            let old_peer = old_peer_dir(data_dir, plan.old_node);
            fs::rename(&peer, &old_peer).map_err(io_error_at(&old_peer))?;
            disk.sync_dir(data_dir)?;
        }
        fs::rename(&staged_peer, &peer).map_err(io_error_at(&peer))?;
        disk.sync_dir(&stage)?;
        disk.sync_dir(data_dir)?;
    }

    // Record the event at which the recovery happened, because earlier events still list the old cluster's servers.
    let recovered_at = Some(log_end.tail.event.get());
    let postgres = if plan.keeps_database { settings.postgres.clone() } else { None };
    let new_settings = Settings { joined: false, recovered_at, postgres, ..settings.clone() };
    new_settings.save(data_dir).map_err(RecoveryError::Settings)?;

    // Moving the plan out of `stage` marks the recovery as done. If a crash then leaves `stage` behind, the next start
    // deletes it and does not repeat the recovery.
    fs::rename(stage.join(PLAN), data_dir.join(DONE)).map_err(io_error_at(&stage))?;
    disk.sync_dir(&stage)?;
    disk.sync_dir(data_dir)?;
    fs::remove_dir_all(&stage).map_err(io_error_at(&stage))?;
    disk.sync_dir(data_dir)?;
    Ok(log_end)
}

/// Where the old certificates are kept.
fn old_peer_dir(data_dir: &Path, node: NodeId) -> PathBuf {
    data_dir.join(format!("peer-of-{node}"))
}

pub(crate) fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> RecoveryError {
    move |error| RecoveryError::Path { path: path.to_owned(), error }
}

pub(crate) fn settings(data_dir: &Path) -> Result<Settings, Failure> {
    let settings = Settings::load(data_dir);
    Ok(settings.map_err(|error| Failure::local(process::error_chain(&error)))?.unwrap_or_default())
}

pub(crate) fn record_in_journal(
    journal: &Journal,
    dir: &Path,
    plan: &Plan,
    tail: &Head,
    outcome: Ended,
    reason: String,
) -> Result<(), Failure> {
    let Plan { cluster, node, old_cluster, old_node, .. } = plan;
    let act = format!("cluster recover: {old_node} of {old_cluster} becomes {node} of {cluster}");
    let command = format!("cluster recover --data-dir {}", dir.display());
    let mut note = Note::offline(outcome, actor(), act, command, reason);
    if let Some(confirmation) = &mut note.confirmation {
        confirmation.acknowledged = plan.why.acknowledged.clone();
    }
    let seen = LogPosition { node: Some(*node), epoch: tail.epoch, event: tail.event };
    journal.append(SystemClock.now(), seen, note).map(drop).map_err(|error| journal_failure(&error))
}

/// Logs the execution. The recovery stays done if that fails, and the journal has its confirmation.
pub(crate) fn record_execution(journal: &Journal, data_dir: &Path, plan: &Plan, log_end: &Position) {
    if let Err(failure) =
        record_in_journal(journal, data_dir, plan, &log_end.tail, Ended::Executed, position(&log_end.tail))
    {
        output::note(&format!("note: {}", failure.problem.detail));
    }
}

pub(crate) fn failed(data_dir: &Path, why: &impl Display) -> Failure {
    let dir = quoted(&data_dir.display().to_string());
    Failure::local(why.to_string()).with_hint(format!(
        "holdfast cluster recover --data-dir {dir} --reason TEXT (continues where it stopped)"
    ))
}
