//! Automatic backups.

use holdfast_types::{BackupStep, ByteSize, EventId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of backups, from the log and from the member that makes them. Unknown fields are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// The leader's backup destination; absent if backups are not configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// The last backup that was written and read back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<BackupRow>,
    /// The last drill that restored and replayed a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<BackupRow>,
    /// The progress of log archiving; absent if it is off or has not started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveRow>,
    /// The step in progress: `backup`, `prune` or `drill`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy: Option<BackupStep>,
    /// The last failure of each step, including ongoing failures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<BackupFailure>,
}

/// A backup, or a drill of one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRow {
    /// The backup's name in the store.
    pub id: String,
    /// The last event that it contains or restored.
    pub event: EventId,
    /// The time at which the backup was recorded in the log.
    pub at: Timestamp,
    /// The age of the backup in milliseconds.
    pub age_ms: u64,
}

/// How far the log is archived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveRow {
    /// The last event that is archived.
    pub event: EventId,
    /// The number of events not archived yet.
    pub behind_events: u64,
    /// Milliseconds since the archive was last complete. All writes acknowledged before then are archived.
    pub age_ms: u64,
}

/// A failed backup step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupFailure {
    /// The step: `backup`, `archive`, `prune`, `drill` or `images`.
    pub step: BackupStep,
    /// The error with which the backup failed.
    pub why: String,
    /// The time of the latest failure.
    pub at: Timestamp,
    /// Whether it is still failing and being retried.
    pub goes_on: bool,
}

/// A backup was requested. It runs in the background; the backup status shows when it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupAsked {
    /// Always *executed*: the request was accepted.
    pub outcome: crate::Outcome,
    /// The backup will include this event.
    pub event: EventId,
    /// When it was requested, by the server's clock.
    pub at: Timestamp,
}

/// What the loss of a machine would cost now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryStatus {
    /// The cluster's backup store; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// What would be lost, in words. Empty if nothing would.
    pub losses: Vec<String>,
    /// What could not be recovered at all.
    pub problems: Vec<crate::VolumeProblem>,
}

/// A repository in a backup store, as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredVolume {
    /// `ORG/APP/ENV/NAME`; empty if it has no backup or cannot be read.
    pub label: String,
    /// The URL of the repository that holds the volume's backups.
    pub repository: String,
    /// The number of backups in the repository.
    pub backups: usize,
    /// The size of the volume in the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<ByteSize>,
    /// The time of the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<Timestamp>,
    /// The time of the newest proven one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proven: Option<Timestamp>,
    /// The reason why the repository cannot be read, if it cannot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
