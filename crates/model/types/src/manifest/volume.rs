//! `[[volumes]]`: storage that outlives instances.

use super::is_default;
use crate::{ByteSize, DurationMs, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A volume. With `process` and `path` each replica of that process has one of its own; with `mounts` it is shared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    /// The name of the volume, which is unique in the environment.
    pub name: Name,
    /// The name that it had before. The volume of that name gets the new one, and keeps its data and its backups. If
    /// there is no such volume, this has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renamed_from: Option<Name>,
    /// The process that has it to itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub process: Option<Name>,
    /// The path at which that process mounts the volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    /// Each replica of `process` is meant to have data of its own, as the members of a cluster do. Without it the process
    /// cannot get a second replica, since that would split its data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_replica: bool,
    /// The processes and tasks that share it, with all their replicas. They run on its node. Snapshot commands and
    /// `backup.verify` run in the first one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mounts: Vec<VolumeMount>,
    /// The volume's size. A volume that is larger already stays so.
    pub size: ByteSize,
    /// `size` is only where the volume starts: it grows by itself as it fills, except in a preview. Absent means `true`
    /// in a file that states no `size`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grows: bool,
    /// The schedule and the retention of the volume's backups.
    #[serde(default)]
    pub backup: Option<BackupPolicy>,
    /// The volume's data can be lost, as that of a cache: it gets no scheduled backups, and a recovery does not need
    /// one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disposable: bool,
    /// Who owns it: `USER` or `USER:GROUP`. Absent means the process's `user`, else the owner of `path` in the image
    /// unless that is root, else the image's user. When that changes, the old owner's files pass to the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The way in which snapshots of the volume are made consistent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshot: SnapshotPolicy,
}

/// A shared volume in a process or a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMount {
    /// The process or the task.
    pub process: Name,
    /// The path at which the volume is mounted.
    pub path: String,
    /// Whether it can only be read there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// The directory of the volume that is mounted instead of all of it. It is created if it is missing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subdir: Option<String>,
}

impl Volume {
    /// A volume that a process has to itself, with nothing else declared.
    pub fn new(name: Name, process: Name, path: String, size: ByteSize) -> Self {
        Self {
            name,
            renamed_from: None,
            process: Some(process),
            path: Some(path),
            per_replica: false,
            mounts: Vec::new(),
            size,
            grows: false,
            backup: None,
            disposable: false,
            owner: None,
            snapshot: SnapshotPolicy::default(),
        }
    }

    /// Whether it has a key that version 1.1 cannot read.
    pub fn is_new_in_1_2(&self) -> bool {
        self.per_replica || self.grows
    }

    /// Whether several instances may have it at once.
    pub fn is_shared(&self) -> bool {
        !self.mounts.is_empty()
    }

    /// Each process and task that mounts it, with the path.
    pub fn users(&self) -> impl Iterator<Item = (&Name, &str)> {
        let own = self.process.as_ref().zip(self.path.as_deref());
        own.into_iter().chain(self.mounts.iter().map(|mount| (&mount.process, mount.path.as_str())))
    }

    /// How many volumes it stands for with these numbers of replicas.
    pub fn count(&self, replicas: &BTreeMap<Name, u32>) -> u32 {
        self.process.as_ref().map_or(1, |process| replicas.get(process).copied().unwrap_or(0))
    }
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
    /// How long each of them may run; absent means a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<DurationMs>,
}

/// When a volume is backed up, and how its backups are verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupPolicy {
    /// The time between two backups.
    pub every: DurationMs,
    /// How many of the newest scheduled backups are kept. Manual ones and the newest verified one are kept too. A file
    /// without any of the `keep` keys keeps the 12 newest, 24 hourly, 7 daily, 4 weekly and 6 monthly backups. A volume
    /// with backups goes on keeping what it has kept for a key that is left out; write a lower number to keep less.
    #[serde(default)]
    pub keep: u32,
    /// For how many hours the last scheduled backup of each is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub keep_hourly: Option<u32>,
    /// For how many days the last scheduled backup of each is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub keep_daily: Option<u32>,
    /// The same for weeks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub keep_weekly: Option<u32>,
    /// The same for months.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub keep_monthly: Option<u32>,
    /// Between two verifications; absent means `every`, but at least six hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_every: Option<DurationMs>,
    /// A command that must succeed in the process's image, with the restored copy mounted and no network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verify: Vec<String>,
    /// How long that command may run; absent means an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_timeout: Option<DurationMs>,
    /// The most that a backup uploads in a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<ByteSize>,
}

impl BackupPolicy {
    /// The time between two verifications, in a policy from a plan or from the API.
    pub fn verify_interval(&self) -> DurationMs {
        self.verify_every.unwrap_or(self.every)
    }
}
