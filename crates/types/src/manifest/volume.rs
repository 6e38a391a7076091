//! `[[volumes]]`: storage that outlives instances.

use super::is_default;
use crate::{ByteSize, DurationMs, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A volume of a process. Each replica has one of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    /// Its name within the environment.
    pub name: Name,
    /// The process that mounts it.
    pub process: Name,
    /// Where it is mounted.
    pub path: String,
    /// Its size. A volume that is larger already stays so.
    pub size: ByteSize,
    /// When it is backed up.
    #[serde(default)]
    pub backup: Option<BackupPolicy>,
    /// Who owns its top directory: `USER` or `USER:GROUP`. Absent means the owner of `path` in the image, else the
    /// image's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// How its snapshots are made consistent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshot: SnapshotPolicy,
}

/// Commands that run in the instance around each snapshot. The file system is frozen for the snapshot in any case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotPolicy {
    /// Runs first. If it fails, no snapshot is taken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<String>,
    /// Runs last, also after a failure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
}

/// When a volume is backed up, and how its backups are verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupPolicy {
    /// Between two backups.
    pub every: DurationMs,
    /// How many are kept. The newest verified one is kept too.
    pub keep: u32,
    /// Between two verifications; absent means `every`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_every: Option<DurationMs>,
    /// A command that must succeed in the process's image, with the restored copy mounted and no network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verify: Vec<String>,
    /// The most that a backup uploads in a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<ByteSize>,
}

impl BackupPolicy {
    /// The time between two verifications.
    pub fn verify_interval(&self) -> DurationMs {
        self.verify_every.unwrap_or(self.every)
    }
}
