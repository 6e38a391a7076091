//! Volumes, their snapshots and backups, and the backup store of an org.
//!
//! In paths, `{volume}` is `NAME`, `NAME.REPLICA` or the id of a volume. A name means the volume that has it now.

use crate::state_label::{StateClass, StateLabel};
use crate::{
    PageQuery, RecoveryCopy, RecoveryPointRow, SecretText,
    pagination::{Cell, Column, Listed},
    rounded_size,
};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, Name, Timestamp, VolumeId,
    advice::Advice,
    manifest::BackupPolicy,
    volume::{
        Backup, Failure, Handover, Integrity, RepositoryAccess, Snapshot, Task, TaskResult, VolumeReport,
        capacity, percent,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The variables that a backup store can have.
pub const BACKUP_STORE_VARIABLES: [&str; 9] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_ALLOW_HTTP",
];

/// A volume: storage on one node that outlives instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeRow {
    /// The id of the volume, as in `vol_…`.
    pub id: VolumeId,
    /// `NAME`, or `NAME.REPLICA` for replicas other than the first.
    pub name: String,
    /// The name of the app that the volume belongs to.
    pub app: Name,
    /// The name of the environment that the volume belongs to.
    pub env: Name,
    /// The name of the volume's node, or its id if the node was removed.
    pub node: String,
    /// Whether the node of the volume is online.
    pub node_online: bool,
    /// The point that the volume has reached in its lifecycle.
    pub state: VolumeState,
    /// The time at which the volume was created.
    pub created: Timestamp,
    /// The size that was asked for.
    pub size: ByteSize,
    /// Whether it grows by itself, because its manifest states no size.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grows: bool,
    /// What its files take; absent while its node does not report it.
    pub used: Option<ByteSize>,
    /// The space that can still be written to the volume.
    pub free: Option<ByteSize>,
    /// The number of files, directories and links in the volume.
    pub inodes_used: Option<u64>,
    /// How many more of them it can have.
    pub inodes_free: Option<u64>,
    /// What `used` rises by in a day.
    pub growth_per_day: Option<ByteSize>,
    /// The time at which the volume will be full at that rate.
    pub full_at: Option<Timestamp>,
    /// Where it is mounted; absent if it is detached.
    pub attachment: Option<VolumeAttachment>,
    /// Whether a microVM is known to have written it since a container last had it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guest_written: bool,
    /// Whether an operator lets a container have it although a microVM may have written it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trusted: bool,
    /// What its agent does with it now: `backing up, 40 %`.
    pub activity: Option<String>,
    /// The schedule by which the volume is backed up and verified.
    pub policy: Option<BackupPolicy>,
    /// The volume's snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The volume's backups, oldest first. Lists have only the newest and the newest verified one.
    pub backups: Vec<Backup>,
    /// The backups of the volumes that had its name before a restore, oldest first. Lists have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_backups: Vec<Backup>,
    /// The backup that it was restored from; for a snapshot, the last proven one before that.
    pub source: Option<Backup>,
    /// What is left if its host is lost: the newest data in the store that is not known to be damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_copy: Option<RecoveryPointRow>,
    /// All states that it can be brought back to: the abandoned ones, then those of its present history, oldest first. Lists
    /// have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery_points: Vec<RecoveryPointRow>,
    /// The volume whose name it took, or takes when it is restored.
    pub replaces: Option<VolumeId>,
    /// The volume that took its name, or takes it when it is restored.
    pub replaced_by: Option<VolumeId>,
    /// For the old volume of a move or a promotion: whether its data has arrived and when it is deleted, as sentences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_move: Option<String>,
    /// The number of the volume's backups.
    pub backup_count: usize,
    /// The last backup attempt, if it failed.
    pub backup_failure: Option<Failure>,
    /// The last verification, if it failed.
    pub verify_failure: Option<Failure>,
    /// The last change of its writer, with the gap.
    pub handover: Option<Handover>,
    /// Tasks without a result yet, by their numbers.
    pub tasks: BTreeMap<u64, Task>,
    /// Results of the newest tasks, by their numbers.
    pub results: BTreeMap<u64, TaskResult>,
    /// `last proven copy: 6 h old, restored in 41 s`, or `no proven copy`.
    pub proven: String,
    /// What is wrong with it, the most serious first. Empty if it is healthy.
    pub problems: Vec<VolumeProblem>,
    /// Present if the volume holds a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<crate::VolumeDatabase>,
}

/// The lifecycle state of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeState {
    /// The node is still creating the volume.
    Creating,
    /// The node fills the volume from a snapshot or a backup.
    Restoring,
    /// A move fills the volume from the one on another node whose place it is to take.
    Receiving,
    /// It has the standby of the database with the same name.
    Standby,
    /// The volume could not be created or restored. Its node tries again.
    Failed,
    /// A process mounts it, but no instance has it now.
    Attached,
    /// An instance has the volume mounted.
    InUse,
    /// No process mounts it. Its data is kept.
    Detached,
    /// The file system of the volume is damaged. It is kept as it is.
    Damaged,
    /// The node of the volume is offline.
    NodeLost,
    /// A restore, a move or a promotion has replaced it. It is kept, and never written again.
    Fenced,
    /// The node has not removed the volume yet.
    Deleting,
    /// The volume is gone from its node. Its backups stay.
    Deleted,
}

impl From<VolumeState> for StateLabel {
    fn from(state: VolumeState) -> Self {
        let class = match state {
            VolumeState::Creating
            | VolumeState::Restoring
            | VolumeState::Receiving
            | VolumeState::Deleting => StateClass::Busy,
            VolumeState::Attached | VolumeState::InUse | VolumeState::Standby => StateClass::Good,
            VolumeState::Detached | VolumeState::Fenced | VolumeState::Deleted => StateClass::Idle,
            VolumeState::Failed | VolumeState::Damaged | VolumeState::NodeLost => StateClass::Bad,
        };
        Self { word: state.as_str(), class }
    }
}

impl VolumeState {
    /// The name of the state, as lists show it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Restoring => "restoring",
            Self::Receiving => "receiving",
            Self::Standby => "standby",
            Self::Failed => "failed",
            Self::Attached => "attached",
            Self::InUse => "in use",
            Self::Detached => "detached",
            Self::Damaged => "damaged",
            Self::NodeLost => "node lost",
            Self::Fenced => "fenced",
            Self::Deleting => "deleting",
            Self::Deleted => "deleted",
        }
    }
}

impl fmt::Display for VolumeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The process and the path at which a volume is mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeAttachment {
    /// The process that mounts the volume.
    pub process: Name,
    /// The path at which the instance sees the volume.
    pub path: String,
    /// The instance that has it to itself, if one does.
    pub instance: Option<InstanceId>,
    /// All mounts of a shared volume; `process` and `path` are those of the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<holdfast_types::manifest::VolumeMount>,
}

/// Something that is wrong with a volume or a backup store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeProblem {
    /// A description of what is wrong with the volume.
    pub what: String,
    /// What to do next, ideally one command.
    pub hint: String,
    /// The command that the hint advises, if that replaces or deletes data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Advice>,
}

impl VolumeProblem {
    /// A problem whose hint changes no data.
    pub fn new(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { what: what.into(), hint: hint.into(), command: None }
    }

    /// Adds the command that its hint advises.
    #[must_use]
    pub fn with_command(self, command: Advice) -> Self {
        Self { command: Some(command), ..self }
    }
}

/// The filter and the page of a list of an org's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumesQuery {
    /// Limits the list to the volumes of this app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// Limits the list to the volumes of environments with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<Name>,
    /// Also deleted ones, whose backups can still be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

impl VolumesQuery {
    /// The page that it asks for.
    pub fn page(&self) -> PageQuery {
        PageQuery { cursor: self.cursor.clone(), limit: self.limit, at_least: None }
    }
}

/// Create an empty volume that is not attached. The receipt has its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRequest {
    /// The name of the volume, which is unique in its environment.
    pub name: Name,
    /// The size that the volume is created with.
    pub size: ByteSize,
    /// The name or id of its node; absent means one that has room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The request to make a volume larger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeGrowRequest {
    /// The size that the volume grows to.
    pub size: ByteSize,
}

/// Mount a volume in a process, with a deploy of the same image. The receipt has the deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeAttachRequest {
    /// The process that gets the volume.
    pub process: Name,
    /// The absolute path in its instances.
    pub path: String,
}

/// Ask a volume's agent for a task. The receipt has its number, under which [`VolumeRow::results`] gets its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeTaskRequest {
    /// `"snapshot"`, `"backup"`, `"verify"` or `{"delete_snapshot": NUMBER}`.
    pub task: Task,
}

/// Restore a volume as a new one, which takes its name when it is ready. Without a source, a lost or damaged volume gets
/// its newest data that is not known to be damaged, and a healthy one its last proven backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeRestoreRequest {
    /// For a database: the time to restore it to. Without any source, a database gets all of its archived WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// The number of one of its snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u32>,
    /// The number of a release: its snapshot in the environment's recovery point from before that release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_release: Option<u32>,
    /// The id of a backup, or a prefix of it. With `repository`, absent means its newest backup that was not found
    /// damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// For a database: replay all WAL that was archived after `backup`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replay_wal: bool,
    /// The URL of a repository that this cluster has no record of. It is opened with the secrets of the org's store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// Accept a backup in `repository` that another cluster made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub foreign: bool,
    /// The name or id of the node of the new volume; absent means the node of the old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The size of the new volume, if it is to be larger. A name that is new and in no manifest needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<ByteSize>,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// Delete a volume with its snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeDeleteRequest {
    /// Delete it although it has no verified backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Keep nothing for an undelete. This needs an owner, or an operator's fresh login.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// Set where an org's volumes, or the whole cluster, are backed up to. What is absent stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupStoreRequest {
    /// An absolute directory that each node has, or `s3://BUCKET/PREFIX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The org's password, which opens all repositories. Without one, a first store, or one whose password nodes were
    /// given, gets a generated one, which is returned only once. For the cluster it is the recovery key: 32 bytes in
    /// base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<SecretText>,
    /// Variables of S3 to set, such as `AWS_ENDPOINT` and `AWS_ACCESS_KEY_ID`. An empty value removes one, and a new
    /// key removes the session token of the old one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, SecretText>,
    /// The name or id of a node: the access key in `credentials` is for this node alone, whose repositories are then
    /// below `URL/NODE_ID`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Do not try the store or the password, as for a directory that only the nodes have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_check: bool,
}

/// Change the URL, the endpoint or the password of a store that holds backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupStoreReplaceRequest {
    /// The settings that replace those of the store.
    pub store: BackupStoreRequest,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// The backup store of an org, without its secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStoreRow {
    /// A directory, or `s3://BUCKET/PREFIX`. Each volume has a repository below it, named by its id.
    pub url: String,
    /// The number of known backups in it.
    pub backups: usize,
    /// The user or token that set the store.
    pub by: String,
    /// The time at which the store was set.
    pub at: Timestamp,
    /// What leaves backups open to other nodes, or closed to the org's password.
    #[serde(default)]
    pub problems: Vec<VolumeProblem>,
}

/// An agent's reports of its volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeReports {
    /// The reports, by the ids of the volumes.
    pub volumes: BTreeMap<VolumeId, VolumeReport>,
}

/// The backup store of a volume, for the volume's node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeBackupStore {
    /// The volume's repository with its secrets; none if the org has no store.
    pub store: Option<RepositoryAccess>,
}

impl VolumeRow {
    /// The volume's newest verified backup, or else the verified one that it was restored from.
    pub fn last_proven(&self) -> Option<&Backup> {
        self.backups.iter().rev().chain(&self.source).find(|backup| backup.proof.is_some())
    }

    /// The volume's backups and those from before restores, oldest first.
    pub fn history(&self) -> Vec<Backup> {
        [&self.earlier_backups[..], &self.backups[..]].concat()
    }

    /// Describes the volume for people, as labels and texts.
    pub fn facts(&self, now: Timestamp) -> Vec<(&'static str, String)> {
        let optional_facts = [
            ("Id", Some(self.id.to_string())),
            ("State", Some(self.state.to_string())),
            ("Activity", self.activity.clone()),
            ("Node", Some(self.node.clone())),
            ("Attached", self.attachment.as_ref().map(attachment_text)),
            ("MicroVM", self.microvm_text().map(str::to_owned)),
            ("Size", Some(self.size_text())),
            ("Used", self.usage()),
            ("Inodes", self.inodes_text()),
            ("Growth", self.growth_text()),
            ("Hand-over", self.handover_text(now)),
            ("Backups", Some(self.policy_text())),
            ("Newest", self.newest_copy.as_ref().map(|point| point.description.clone())),
            ("Damaged", self.damaged_backups()),
        ];

        let mut facts = Vec::new();
        for (label, text) in optional_facts {
            if let Some(text) = text {
                facts.push((label, text));
            }
        }
        facts.extend(self.database_facts(now));
        facts
    }

    /// Its size, and for a database the reason why its files cannot take all of that.
    fn size_text(&self) -> String {
        let mut text = self.size.to_string();
        if self.database.is_some() {
            text += ", for the database and its write-ahead log";
        }
        if self.grows {
            text += "; it grows by itself";
        }
        text
    }

    fn microvm_text(&self) -> Option<&'static str> {
        if self.is_trusted {
            Some("trusted by an operator: a container may get it")
        } else if self.is_guest_written {
            Some("written by a microVM; no container gets it until an operator trusts it")
        } else {
            None
        }
    }

    fn inodes_text(&self) -> Option<String> {
        let used = self.inodes_used?;
        Some(format!("{used} ({} %)", percent(used, self.inodes_free?)))
    }

    fn growth_text(&self) -> Option<String> {
        let growth = rounded_size(self.growth_per_day?);
        Some(match self.full_at {
            // The first ten characters of a timestamp are its date.
            Some(full_at) => format!("{growth} a day; full on {:.10}", full_at.to_string()),
            None => format!("{growth} a day"),
        })
    }

    fn handover_text(&self, now: Timestamp) -> Option<String> {
        let Handover { at, gap, .. } = self.handover?;
        Some(format!("{} ago, with a gap of {}", rounded_duration(now.since(at)), rounded_duration(gap)))
    }

    fn policy_text(&self) -> String {
        let Some(policy) = &self.policy else { return "not scheduled".to_owned() };
        format!(
            "every {}, verified every {}; keeps {}",
            policy.every,
            policy.verify_interval(),
            policy.retention()
        )
    }

    /// The short ids of the backups that were found damaged, as a list for people.
    fn damaged_backups(&self) -> Option<String> {
        let mut ids = Vec::new();
        for point in &self.recovery_points {
            if let (RecoveryCopy::Backup(id), Integrity::Damaged) = (&point.copy, point.integrity) {
                ids.push(format!("backup {id:.8}"));
            }
        }
        if ids.is_empty() { None } else { Some(ids.join(", ")) }
    }

    /// Describes the volume's database for people, as labels and texts; empty if it has none.
    pub fn database_facts(&self, now: Timestamp) -> Vec<(&'static str, String)> {
        let (Some(database), Some([state, restorable])) = (&self.database, self.database_summary(now)) else {
            return Vec::new();
        };

        let mut facts = vec![("Database", state)];
        if let Some(standby) = &database.standby {
            facts.push(("Primary", format!("on {}, epoch {}", self.node, standby.epoch)));
            facts.push(("Standby", standby.summary()));
            facts.push(("Failover", standby.failover()));
        }

        facts.push(("Recovery", restorable));
        // The summary covers the newest range.
        for range in database.restorable.iter().rev().skip(1) {
            let [from, to] = range.seconds();
            if from <= to {
                facts.push(("Earlier", format!("from {from} to {to}")));
            }
        }
        facts
    }

    /// `PostgreSQL 18, 1.2 GiB in tables, 4 of 100 connections` and `restorable from … to 4 s ago, proven 6 h ago`.
    pub fn database_summary(&self, now: Timestamp) -> Option<[String; 2]> {
        if self.state == VolumeState::Standby {
            return None;
        }
        let database = self.database.as_ref()?;
        let mut state = vec![format!("PostgreSQL {}", database.version)];
        if let Some(size) = database.size {
            state.push(format!("{} in tables", rounded_size(size)));
        }
        if let (Some(open), Some(max)) = (database.connections, database.max_connections) {
            state.push(format!("{open} of {max} connections"));
        }
        Some([state.join(", "), self.restorable_text(database, now)])
    }

    /// Says to which time the database can be restored, and whether that copy was proven.
    fn restorable_text(&self, database: &crate::VolumeDatabase, now: Timestamp) -> String {
        let Some(newest) = &self.newest_copy else {
            let why = match (self.backup_count, &self.policy) {
                (1.., _) => ", because all its backups were found damaged",
                (0, Some(_)) => " until its first backup is made",
                (0, None) => ", because it has no backups",
            };
            return format!("not restorable{why}");
        };

        let proven = match newest.proof {
            Some(proof) => format!("proven {} ago", rounded_duration(now.since(proof.at))),
            None => "not proven yet".to_owned(),
        };
        let age = rounded_duration(now.since(newest.at));
        match (&newest.copy, database.restorable.last()) {
            (RecoveryCopy::BackupAndWal(_), Some(range)) if range.to == newest.at => {
                format!("restorable from {} to {age} ago, {proven}", range.seconds()[0])
            }
            _ => format!("restorable to its backup of {age} ago, {proven}"),
        }
    }

    /// The most that its files can take. This is less than its size, and much less for a database.
    pub fn capacity(&self) -> Option<ByteSize> {
        Some(capacity(self.used?, self.free?))
    }

    /// How full it is: `1.2 GiB of 9.7 GiB (12 %)`.
    pub fn usage(&self) -> Option<String> {
        let used = self.used?;
        let free = self.free?;
        let percent = percent(used.bytes(), free.bytes());
        Some(format!("{} of {} ({percent} %)", rounded_size(used), rounded_size(self.capacity()?)))
    }
}

/// `6 h old, restored in 41 s`, if the backup is verified.
pub fn proven_copy(backup: &Backup, now: Timestamp) -> Option<String> {
    let age = rounded_duration(now.since(backup.at));
    Some(format!("{age} old, restored in {}", rounded_duration(backup.proof?.restored_in)))
}

/// A duration in its largest fitting unit, rounded down: `350 ms`, `41 s`, `6 h`.
pub fn rounded_duration(duration: DurationMs) -> String {
    let ms = duration.as_ms();
    match ms / 1000 {
        0 => format!("{ms} ms"),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

fn attachment_text(attachment: &VolumeAttachment) -> String {
    let VolumeAttachment { process, path, instance, mounts } = attachment;
    if mounts.is_empty() {
        return match instance {
            Some(instance) => format!("{path} in {process} ({instance})"),
            None => format!("{path} in {process}"),
        };
    }

    let mut mount_texts = Vec::new();
    for mount in mounts {
        let subdir = match &mount.subdir {
            Some(subdir) => format!("{subdir} at "),
            None => String::new(),
        };
        let access = if mount.read_only { " (read-only)" } else { "" };
        mount_texts.push(format!("{subdir}{} in {}{access}", mount.path, mount.process));
    }
    format!("shared: {}", mount_texts.join(", "))
}

impl Listed for VolumeRow {
    const EMPTY: &'static str =
        "no volumes; add [[volumes]] to a manifest, or: holdfast volumes create NAME --size SIZE";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Volume", |volume, _| Cell::text(&volume.name)),
        ("Environment", |volume, _| Cell::Environments(vec![(volume.app.clone(), volume.env.clone())])),
        ("Node", |volume, _| Cell::text(&volume.node)),
        ("State", |volume, _| Cell::state(volume.state)),
        ("Size", |volume, _| Cell::text(volume.size)),
        ("Used", |volume, _| Cell::maybe(volume.usage())),
        ("Full in", |volume, now| Cell::maybe(volume.full_at.map(|at| rounded_duration(at.since(now))))),
        ("Last proven copy", |volume, now| {
            let proven = volume.last_proven().and_then(|backup| proven_copy(backup, now));
            Cell::text(proven.as_deref().unwrap_or("none"))
        }),
        ("Id", |volume, _| Cell::id(volume.id)),
        ("Why", |volume, _| Cell::maybe(volume.problems.first().map(|problem| &problem.what))),
    ];

    fn wide_columns(rows: &[Self]) -> &'static [&'static str] {
        // These volumes may share their name with another one, so commands need their ids.
        let needs_ids = rows.iter().any(|row| {
            matches!(
                row.state,
                VolumeState::Fenced
                    | VolumeState::Deleting
                    | VolumeState::Deleted
                    | VolumeState::Restoring
                    | VolumeState::Receiving
                    | VolumeState::Failed
                    | VolumeState::Standby
            )
        });
        if needs_ids { &[] } else { &["Id"] }
    }
}

impl Listed for Snapshot {
    const EMPTY: &'static str = "no snapshots";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Snapshot", |snapshot, _| Cell::text(snapshot.number)),
        ("Taken", |snapshot, _| Cell::Time(snapshot.at)),
        ("Kind", |snapshot, _| Cell::text(snapshot.kind())),
        ("Before release", |snapshot, _| Cell::maybe(snapshot.before_release)),
        ("Reserved", |snapshot, _| Cell::text(rounded_size(snapshot.size))),
        ("Pause", |snapshot, _| Cell::text(rounded_duration(snapshot.pause))),
    ];
}

impl Listed for Backup {
    const EMPTY: &'static str = "no backups";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Backup", |backup, _| Cell::id(backup.id.get(..8).unwrap_or(&backup.id))),
        ("Taken", |backup, _| Cell::Time(backup.at)),
        ("Added", |backup, _| Cell::text(rounded_size(backup.added))),
        ("Took", |backup, _| Cell::text(rounded_duration(backup.took))),
        ("Proven", |backup, _| backup.proof.map_or(Cell::None, |proof| Cell::Ago(proof.at))),
        ("Restored in", |backup, _| {
            Cell::maybe(backup.proof.map(|proof| rounded_duration(proof.restored_in)))
        }),
        ("Repository", |backup, _| Cell::id(&backup.repository)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Repository"]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_rounded_down_in_their_unit() {
        let durations = [(350, "350 ms"), (41_900, "41 s"), (120_000, "2 min"), (23_000_000, "6 h")];
        for (ms, text) in durations {
            assert_eq!(rounded_duration(DurationMs::from_ms(ms)), text);
        }
        for (bytes, text) in [(0, "0 B"), (1536, "1.5 KiB"), ((1 << 30) - 1, "1023.9 MiB")] {
            assert_eq!(rounded_size(ByteSize::from_bytes(bytes)), text);
        }
    }
}
