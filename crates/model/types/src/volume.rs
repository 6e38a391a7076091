//! Volumes, as servers and agents tell each other of them: plans in one direction, reports in the other.
//!
//! A volume lives on one node for its whole life. A restore or a move makes a new volume with a new id, which takes the
//! name of the old one; the old one is fenced. Each volume has a backup repository of its own, so that one agent alone ever
//! backs up to it.

use crate::{
    ByteSize, Digest, DurationMs, EnvId, InstanceId, Timestamp, VolumeId,
    database::{ArchiveReport, DatabaseServer, DatabaseUsage, Replay, WalBreak, WalEnd, WalSequel, WalStart},
    manifest::{BackupPolicy, SnapshotPolicy},
    microvm::MicroVm,
    standby::{PairStatus, Replication},
    volume_move::{MoveHashes, Progress, Receiving, Sending},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// A volume in an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub volume: VolumeId,
    /// The absolute path in the instance.
    pub path: String,
    /// Who owns its top directory: `USER` or `USER:GROUP`, as numbers or as names of the image.
    pub owner: Option<String>,
    /// Set if other instances may have the volume at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharing: Option<Sharing>,
    /// Set if the volume holds data that instances had in their layers. The app finds it where it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<Box<crate::layer::DataPath>>,
}

impl Mount {
    /// A volume that the instance has to itself, with the usual owner.
    pub fn new(volume: VolumeId, path: &str) -> Self {
        Self { volume, path: path.to_owned(), owner: None, sharing: None, adopted: None }
    }

    /// Whether two instances must not run at once with these mounts.
    pub fn excludes(&self, other: &Self) -> bool {
        self.volume == other.volume && (self.sharing.is_none() || other.sharing.is_none())
    }
}

/// The options with which an instance mounts a shared volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    pub read_only: bool,
    /// The directory that it gets, relative to the top of the volume.
    pub subdir: Option<String>,
    /// This is the first mount in the manifest: snapshot commands and `backup.verify` run in its process.
    pub is_first: bool,
}

/// One volume in the plan of its node. A volume that is missing from a plan is left alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumePlan {
    pub env: EnvId,
    /// For people: `ORG/APP/ENV/NAME`, with `.N` after the name for replicas other than the first.
    pub label: String,
    pub desired: DesiredVolume,
    /// The size of a volume never falls.
    pub size: ByteSize,
    /// What it is first filled with. `None` once it was reported ready: it is never made again, empty or otherwise.
    pub origin: Option<Origin>,
    /// The one instance that may start with it, when no process of another has it any more.
    pub writer: Option<InstanceId>,
    /// Without a writer: the instances that may start with it together, when no process of a writer has it any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sharers: Vec<InstanceId>,
    pub snapshot: SnapshotPolicy,
    /// The schedule by which the volume is backed up and verified.
    pub backup: Option<BackupPolicy>,
    /// Requested actions without a result yet, by their numbers, which rise from 1.
    pub tasks: BTreeMap<u64, Task>,
    /// Present if its environment must use microVMs. Then its backups are verified in one, whatever has written it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub microvm: Option<MicroVm>,
    /// An operator lets the host mount it for a container, although a guest has written it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trusted: bool,
    /// Present if it holds a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Box<DatabaseServer>>,
    /// Whether its manifest says that its data can be lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disposable: bool,
    /// The most memory for a container that proves, restores, copies or imports its data, if a cap or a quota limits that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_memory: Option<ByteSize>,
    /// Whether its environment is a preview, whose jobs let those of other environments go first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_preview: bool,
    /// Present while it is moved to another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sending: Option<Sending>,
    /// Present while a move fills it from another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiving: Option<Receiving>,
    /// Whether the snapshot of its last backup stays in the pool, so that the next backup reads only what has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_backup_base: bool,
    /// The instances whose layers fill it before its first use. The node keeps those layers until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filled_from: Vec<InstanceId>,
    /// Present if its database is a standby, or has or had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// Its share in the recovery points of its environment.
    #[serde(default, skip_serializing_if = "PointsPlan::is_empty")]
    pub points: PointsPlan,
}

/// What a node has to do with a volume for the recovery points of its environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointsPlan {
    /// Present until that point is complete on all nodes, or is given up.
    pub wanted: Option<WantedPoint>,
    /// The numbers of the snapshots to delete, because their points are gone.
    pub dropped: BTreeSet<u32>,
}

impl PointsPlan {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.wanted.is_none() && self.dropped.is_empty()
    }
}

/// The snapshots that one node takes for a recovery point, in one freeze.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedPoint {
    /// The [`Snapshot::point`] that they get.
    pub at: Timestamp,
    /// The [`Snapshot::before_release`] that they get.
    pub before_release: Option<u32>,
    /// Their volumes, databases first.
    pub volumes: Vec<VolumeId>,
}

/// Where a host keeps a volume. Its snapshots and backups are the same in each case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// All of it is in the pool, where a snapshot takes constant time.
    Pooled,
    /// All of it is in a plain image, which commits faster. A snapshot has to copy it.
    Plain,
    /// The data of a database is in the pool, and its WAL is in a plain image.
    PlainWal,
}

impl VolumePlan {
    /// Whether its database follows another one, and so must get no clients.
    pub const fn is_standby(&self) -> bool {
        matches!(self.replication, Some(Replication::Standby(_)))
    }

    /// Whether it names an instance as its writer, or as one that shares it.
    pub fn admits(&self, instance: InstanceId) -> bool {
        self.writer == Some(instance) || self.sharers.contains(&instance)
    }
}

/// The state that the control plane wants a volume to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredVolume {
    /// The volume exists and may be used.
    Active,
    /// The volume was replaced by a restore or a move. Its data and snapshots are kept, and nothing writes to it or backs
    /// it up again.
    Fenced,
    /// The volume is removed from the node with its snapshots. The node leaves its backups alone.
    Deleted,
}

/// In the place of a backup's id: the newest backup of a repository that was not found damaged.
pub const PREFERRED_BACKUP: &str = "preferred";

/// The content that a new volume is filled with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Empty,
    /// A snapshot of another volume on the same node.
    Snapshot {
        volume: VolumeId,
        /// The [`Snapshot::number`] of the snapshot.
        number: u32,
    },
    Backup {
        /// The URL of its repository.
        repository: String,
        /// [`Backup::id`], a prefix of it, `latest`, or [`PREFERRED_BACKUP`].
        id: String,
        /// The cluster that must have made it, if any. For backups that the log does not know.
        cluster: Option<String>,
        /// For a database: the archived WAL that is replayed after the backup.
        replay: Option<Replay>,
        /// The archives of promoted standbys in which that WAL goes on, in order.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        sequels: Vec<WalSequel>,
    },
    /// The present data of a database on the same node, without its credentials and subscriptions.
    Copy {
        volume: VolumeId,
    },
    /// The data of a database on the same node, upgraded to the new volume's version. It is attempted once.
    Upgrade {
        volume: VolumeId,
    },
    /// The last data of a volume on another node. [`VolumePlan::receiving`] says where that is.
    Move {
        volume: VolumeId,
    },
    /// Nothing at first. Its instance copies the database of this volume on another node, and then follows it.
    Standby {
        volume: VolumeId,
    },
}

impl Origin {
    /// The URLs of the repositories that it is read from.
    pub fn repositories(&self) -> Vec<&str> {
        let Self::Backup { repository, sequels, .. } = self else { return Vec::new() };
        let mut urls = vec![repository.as_str()];
        urls.extend(sequels.iter().map(|sequel| sequel.repository.as_str()));
        urls
    }
}

/// An action that a user asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "VolumeTask")]
pub enum Task {
    Snapshot,
    /// Delete the snapshot with this number.
    DeleteSnapshot(u32),
    Backup,
    /// Restore the newest backup aside and check it.
    Verify,
}

/// All that an agent knows of a volume, but for its usage. It is whole, so sending it again changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeReport {
    /// Rises with each change. A server ignores a report that is not newer than the last.
    pub sequence: u64,
    pub condition: Condition,
    /// The size of its file system. Below the planned size while it waits to grow.
    pub size: ByteSize,
    /// Why it has not grown to the planned size.
    pub grow_error: Option<String>,
    /// The snapshots are ordered oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The volume's backups, oldest first. Older ones may be in a repository that it has left.
    pub backups: Vec<Backup>,
    /// The last backup attempt, if it failed.
    pub backup_failure: Option<Failure>,
    /// The last verification, if it failed.
    pub verify_failure: Option<Failure>,
    /// The last change of its writer.
    pub handover: Option<Handover>,
    /// Results of the newest tasks, by their numbers.
    pub results: BTreeMap<u64, TaskResult>,
    /// The ids of [`EarlierRepository::expired`] that were last removed.
    #[serde(default)]
    pub forgotten: Vec<String>,
    /// The archive of a database's WAL.
    #[serde(default)]
    pub archive: ArchiveReport,
    /// What its proofs have found damaged. While it is being restored: what that restore has found.
    #[serde(default, skip_serializing_if = "Damage::is_empty")]
    pub damage: Damage,
    /// For a restored database: where the replay of the archived WAL ended. Its own history begins there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed: Option<WalEnd>,
    /// The hashes by which the copies of its moves are compared.
    #[serde(default, skip_serializing_if = "MoveHashes::is_empty")]
    pub move_hashes: MoveHashes,
    /// The last recovery point that its node could not take, if this was the node's first volume in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_failure: Option<PointFailure>,
}

/// A node could not take its snapshots for a recovery point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PointFailure {
    /// The time that names the point.
    pub point: Timestamp,
    /// The reason for the failure, for users.
    pub error: String,
}

/// The copies of a volume that were read and found damaged. A proof that could not be run adds nothing to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Damage {
    /// The ids of damaged backups.
    pub backups: BTreeSet<String>,
    /// The breaks in archived WAL, in the order in which they were found.
    pub wal: Vec<WalBreak>,
}

impl Damage {
    /// The breaks that are remembered: the newest ones.
    pub const BREAKS_MAX: usize = 64;

    /// Whether no damage is known.
    pub fn is_empty(&self) -> bool {
        self.backups.is_empty() && self.wal.is_empty()
    }

    /// Remembers a break, unless it is known already.
    pub fn add_break(&mut self, found: WalBreak) {
        if self.wal.contains(&found) {
            return;
        }
        if self.wal.len() >= Self::BREAKS_MAX {
            self.wal.remove(0);
        }
        self.wal.push(found);
    }
}

/// What is known of the soundness of a copy, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Integrity {
    /// A proof or a restore has read it and found damage.
    Damaged,
    /// It has had no proof, or its proof could not be run.
    Unproven,
    /// It was restored aside and checked.
    Proven,
}

impl fmt::Display for Integrity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Damaged => "found damaged",
            Self::Unproven => "not proven",
            Self::Proven => "proven",
        })
    }
}

/// The condition of a volume on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The volume is being created or restored.
    #[default]
    Creating,
    /// The volume could not be created or restored, for this reason. The agent tries again.
    Failed(String),
    /// The volume can be used.
    Ready,
    /// The volume's file system is damaged or gone, as this text says. It is kept as it is, and not mounted again.
    Damaged(String),
    /// Nothing of it is left on the node.
    Deleted,
}

impl Condition {
    /// The damage of a volume that is not there. Unlike other damage it ends if the volume is back, such as with its disk.
    pub const MISSING: &str = "it is missing from the pool of its node";

    /// Whether the volume is there, and its content is damaged.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, Self::Damaged(why) if why != Self::MISSING)
    }
}

/// A snapshot on the volume's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Snapshot {
    /// Rises from 1 within the volume.
    pub number: u32,
    /// When it was taken, by the node's clock.
    pub at: Timestamp,
    /// Set if it was taken by itself, before the release with this number first got the volume.
    pub before_release: Option<u32>,
    /// Set if it is a part of a recovery point of its whole environment: the time that names that point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point: Option<Timestamp>,
    /// The room that is reserved for it.
    pub size: ByteSize,
    /// The time for which writers had to wait.
    pub pause: DurationMs,
}

impl Snapshot {
    /// Whether a user has asked for it.
    pub const fn is_manual(&self) -> bool {
        self.before_release.is_none() && self.point.is_none()
    }

    /// Whether it was taken of this volume alone, when that passed to another instance.
    pub const fn is_of_handover(&self) -> bool {
        self.before_release.is_some() && self.point.is_none()
    }

    /// Why it was taken, for people.
    pub const fn kind(&self) -> &'static str {
        match (self.point, self.before_release) {
            (Some(_), Some(_)) => "recovery point",
            (Some(_), None) => "daily recovery point",
            (None, Some(_)) => "hand-over",
            (None, None) => "manual",
        }
    }
}

/// A backup: a snapshot in a restic repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backup {
    /// restic's snapshot id, 64 hex digits.
    pub id: String,
    /// The URL of the repository: a directory, or `s3://BUCKET/PREFIX`.
    pub repository: String,
    /// The backup holds all that was written before this time, by the node's clock.
    pub at: Timestamp,
    /// The size of the volume then.
    pub size: ByteSize,
    /// The amount that the backup added to the repository.
    pub added: ByteSize,
    pub took: DurationMs,
    /// The hash of the image's content.
    pub content: Digest,
    /// The backup's last verification that passed; `None` again if a later one found it bad.
    pub proof: Option<Proof>,
    /// Present if it is the base backup of a database whose WAL was being archived.
    pub wal: Option<WalStart>,
}

/// A restore aside, whose hash and file system were checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Proof {
    /// The time at which the verification ended.
    pub at: Timestamp,
    /// How long the restore took, without the checks.
    pub restored_in: DurationMs,
    /// Whether the app's `verify` command ran too.
    pub with_command: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "VolumeFailure")]
pub struct Failure {
    pub at: Timestamp,
    /// The reason for the failure, for users.
    pub error: String,
}

/// A volume passed from one instance to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Handover {
    /// The instance that got it.
    pub to: InstanceId,
    /// The time at which the new writer was ready.
    pub at: Timestamp,
    /// From the old instance's stop signal until the new one was ready.
    pub gap: DurationMs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskResult {
    /// This snapshot was taken or deleted.
    Snapshot(u32),
    /// The backup with this id was made or verified.
    Backup(String),
    /// The task failed for this reason.
    Failed(String),
}

/// A node's room for volumes and their usage, in its agent's lease. Not events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVolumes {
    /// The sum of sizes of further volumes that would fit. Volumes in `usage` are counted already.
    pub room: ByteSize,
    /// Why this node cannot hold volumes at all, such as a missing program.
    pub unsupported: Option<String>,
    /// Each volume that has its room.
    pub usage: BTreeMap<VolumeId, Usage>,
    /// The state of each database that has a role in a pair.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pairs: BTreeMap<VolumeId, PairStatus>,
}

/// The space and the inodes that a volume uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The space that the files take.
    pub used: ByteSize,
    /// The space that can still be written.
    pub free: ByteSize,
    /// The number of files, directories and links.
    #[serde(default)]
    pub inodes_used: u64,
    /// How many more of them it can have. Both are 0 from an agent that does not measure them.
    #[serde(default)]
    pub inodes_free: u64,
    /// What `used` has risen by in a day, on average over up to a week. `None` until that is known.
    pub growth_per_day: Option<ByteSize>,
    /// What the agent does with it now, for people: `backing up, 40 %`.
    pub activity: Option<String>,
    /// Why that work has no memory, if it has waited long or cannot expect any. A clause with the way on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_wait: Option<String>,
    /// Whether it cannot grow to its planned size until no instance has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grows_when_idle: bool,
    /// Present if it holds a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseUsage>,
    /// Present while a move fills it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_progress: Option<Progress>,
}

impl Usage {
    /// The most that its files can take. The rest of its size is for the file system, and for the WAL of a database.
    pub fn capacity(&self) -> ByteSize {
        capacity(self.used, self.free)
    }

    /// The share of its bytes that is used.
    pub fn percent(&self) -> u64 {
        percent(self.used.bytes(), self.free.bytes())
    }

    /// The share of its inodes that is used.
    pub fn inode_percent(&self) -> u64 {
        percent(self.inodes_used, self.inodes_free)
    }
}

/// The whole that every figure about the fullness of a volume refers to.
pub fn capacity(used: ByteSize, free: ByteSize) -> ByteSize {
    ByteSize::from_bytes(used.bytes().saturating_add(free.bytes()))
}

/// `used` as a share of both, rounded down; 0 of nothing. Less than a thousandth does not count as free, because a full
/// file system gains and loses a few blocks all the time.
pub fn percent(used: u64, free: u64) -> u64 {
    if free < used / 1000 {
        return 100;
    }
    (u128::from(used) * 100).checked_div(u128::from(used) + u128::from(free)).unwrap_or(0) as u64
}

/// Where an org's volumes are backed up to, with the secrets for it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStore {
    /// An absolute directory that each node has, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The password that repositories are opened with.
    pub password: String,
    /// Settings and credentials of S3, by the names of their variables: `AWS_ENDPOINT`, `AWS_ACCESS_KEY_ID`, …
    pub variables: BTreeMap<String, String>,
}

impl BackupStore {
    /// The URL of a volume's first repository in the store at `url`.
    pub fn repository(url: &str, volume: VolumeId) -> String {
        format!("{}/{volume}", url.trim_end_matches('/'))
    }
}

impl fmt::Debug for BackupStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupStore").field("url", &self.url).finish_non_exhaustive()
    }
}

/// The last part of a repository's URL: `vol_…`, and `vol_….N` for later repositories of that volume.
///
/// The password of a repository is scrypt of the org's password with [`Self::salt`], in hexadecimal. Those bytes are also
/// what restic derives from the org's password for a key file with that salt. So a node can write such a file without
/// knowing the org's password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepositoryName {
    /// The volume whose backups it holds.
    pub volume: VolumeId,
    /// Rises when the volume needs a new repository: restic cannot change the master key of one.
    pub generation: u32,
}

impl RepositoryName {
    /// `log2(N)`, `r` and `p` of scrypt, which then takes 32 MiB, as by restic's default. Passwords depend on them.
    pub const SCRYPT: (u8, u32, u32) = (15, 8, 1);

    /// The name in the URL of a repository; `None` if it is not named for a volume.
    pub fn of(url: &str) -> Option<Self> {
        let text = url.trim_end_matches('/').rsplit('/').next()?;
        let (volume, generation) = text.split_once('.').unwrap_or((text, "0"));
        Some(Self { volume: volume.parse().ok()?, generation: generation.parse().ok()? })
    }

    /// The name, padded with zeros to the length that restic requires.
    pub fn salt(self) -> [u8; 64] {
        let text = self.to_string();
        let mut salt = [0; 64];
        salt[..text.len()].copy_from_slice(text.as_bytes());
        salt
    }
}

impl fmt::Display for RepositoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation {
            0 => write!(f, "{}", self.volume),
            generation => write!(f, "{}.{generation}", self.volume),
        }
    }
}

/// What a node is given for the backups of one volume. Sent and kept as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepositoryAccess {
    /// The URL of the repository that new backups go to.
    pub repository: String,
    pub password: String,
    /// The variables come from [`BackupStore::variables`].
    pub variables: BTreeMap<String, String>,
    /// While the volume is restored: the passwords that the repository of its origin may have.
    #[serde(default)]
    pub source_passwords: Vec<String>,
    /// The ids of the volume's backups in the log, for an agent that has lost its record.
    #[serde(default)]
    pub recorded: Vec<String>,
    /// The other repositories with backups of its name: its own former ones, and those from before restores.
    #[serde(default)]
    pub earlier: Vec<EarlierRepository>,
}

/// A repository that gets no new backups.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierRepository {
    pub url: String,
    /// The passwords that it may have.
    pub passwords: Vec<String>,
    /// The ids of backups to remove from it.
    pub expired: Vec<String>,
}

impl fmt::Debug for RepositoryAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RepositoryAccess").field("repository", &self.repository).finish_non_exhaustive()
    }
}
