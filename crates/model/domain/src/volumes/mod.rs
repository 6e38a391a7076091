//! Volumes: each lives on one node for life, and at most one holds a name.
//!
//! ```text
//!   created ──────────────────────────▶ active ──▶ fenced ──▶ deleted (the record stays, with its backups)
//!   restoring ── ready on its node ──────▲  └────────────────────▲
//!       └──────── deleted: the restore is abandoned ─────────────┘
//! ```
//! A restore makes a new volume. The old one keeps the name and its writer until the new one is ready, so a restore
//! that fails changes nothing. A [move](moves) does the same with the present data, on another node.
//!
//! Invariant `one_writer`: a plan names one writer of a volume at most, or else instances that all declare it as shared;
//! and none for a fenced one. A database with a [standby] has two volumes with a writer each, of which one acknowledges commits.

mod agent_reports;
mod backup_history;
mod capacity;
mod cluster_recovery;
pub(crate) mod databases;
pub(crate) mod decide;
mod default_backup_policy;
mod env_deletion;
mod env_points;
mod kept;
mod left_behind;
mod microvm_trust;
pub(crate) mod mounts;
pub mod moves;
mod preview_backups;
mod recovery_advice;
mod recovery_points;
mod renames;
mod restore;
mod restore_sources;
pub(crate) mod retention;
pub mod standby;
pub(crate) mod state;

pub use capacity::{Rooms, room};
pub use cluster_recovery::{StoredCopies, VolumeRecovery};
pub use decide::deletion;
pub use env_deletion::HAS_PROVEN_COPY;
pub(crate) use env_points::POINT_RETENTION;
pub use env_points::{EnvPoint, EnvPoints, PointChange, PointCommand};
pub use left_behind::LeftBehind;
pub use recovery_advice::{PassedOver, RecoveryAdvice};
pub use recovery_points::{DataCopy, History, RecoveryPoint};
pub use renames::VolumeNames;
pub use restore::{Loss, Restoration, Restore, Source};
pub use state::{StoreRecord, Volume, Volumes};

use crate::{
    alert_kinds::Alert,
    confirmation::{Confirmed, Content},
    event::Subject,
    sealed::Sealed,
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, OrgId, Timestamp, VolumeId,
    database::{ArchiveReport, DatabaseServer, WalEnd},
    manifest::EnvLabel,
    volume::{
        Backup, Condition, Damage, Failure, Handover, Origin, PointFailure, Proof, Snapshot, Task,
        TaskResult, VolumeReport,
    },
    volume_move::MoveHashes,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Events of volumes. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeEvent {
    /// An empty volume took a free name.
    Created { volume: VolumeId, env: EnvId, name: Name, replica: u32, node: NodeId, size: ByteSize },
    /// A volume is being filled from a snapshot or a backup. It takes the name now if that is free, else when it is
    /// ready.
    RestoreStarted {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        restore: Box<Restored>,
        confirmed: Confirmed,
    },
    /// An instance has the volume for its whole life. Written with the instance's allocation.
    Attached { volume: VolumeId, instance: InstanceId },
    /// The volume is to grow to this size.
    Resized { volume: VolumeId, size: ByteSize },
    /// A user asked for an action.
    TaskRequested { volume: VolumeId, number: u64, task: Task },
    /// The volume's agent saw a change. `report` is the agent's own count for the volume.
    Changed {
        volume: VolumeId,
        report: u64,
        #[serde(with = "crate::codec::as_text")]
        change: VolumeChange,
    },
    /// A restored volume took its name. Nothing writes to it again.
    Fenced { volume: VolumeId, by: VolumeId },
    /// The volume's name is free, and its node removes it. Its backups stay.
    Deleted { volume: VolumeId, forced: bool, confirmed: Confirmed },
    /// The org's volumes are backed up to this store from now on.
    StoreSet { org: OrgId, url: String, sealed: Sealed },
    /// A condition of the volume began. The channels of its org report it.
    AlertRaised { volume: VolumeId, alert: Alert, text: String },
    /// The condition of the alert ended.
    AlertCleared { volume: VolumeId, alert: Alert },
    /// An instance starts only after these have stopped. Written with its allocation, for one of its volumes.
    Queued { volume: VolumeId, instance: InstanceId, predecessors: crate::state::Predecessors },
    /// An operator lets the host mount it for a container, although a guest may have written it.
    Trusted { volume: VolumeId, confirmed: Confirmed },
    /// The log, pushed images, and the volumes of orgs without a store are backed up to this one from now on.
    ClusterStoreSet { url: String, sealed: Sealed },
    /// This cluster is a copy of that one, made to try a recovery.
    RehearsalStarted { of: String },
    /// The repositories of a deleted preview's volume were removed from the store. Unless the volume was gone from its
    /// node before that began, they are removed once more when it is.
    RepositoriesRemoved { volume: VolumeId, was_gone: bool },
    /// A volume took a free name, and is being filled from a database of another environment.
    CopyStarted {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        restore: Box<Restored>,
    },
    /// A volume is made to take the place of one on another node. The event that asks for its move follows.
    MoveTargetCreated {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        restore: Box<Restored>,
    },
    /// A step of the move that has this volume as the first of its new ones.
    Move {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        change: moves::MoveChange,
    },
    /// The old volume of a move or a promotion has expired, and its node removes it. Its backups stay.
    MoveSourceDeleted { volume: VolumeId },
    /// A volume is made for the standby of a database. The event that adds it to its pair follows.
    StandbyCreated {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        restore: Box<Restored>,
    },
    /// A step of the pair that has this volume as its primary.
    Pair {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        change: standby::PairChange,
    },
    /// A step of a recovery point of this volume's environment.
    Point {
        volume: VolumeId,
        #[serde(with = "crate::codec::as_text")]
        change: PointChange,
    },
}

/// The volume that a restore makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub env: EnvId,
    pub name: Name,
    pub replica: u32,
    pub node: NodeId,
    pub size: ByteSize,
    /// The content that the volume is filled with.
    pub origin: Origin,
    /// The time of that snapshot or backup, if the log knows it.
    pub as_of: Option<Timestamp>,
    /// The backup that it comes from; for a snapshot, the last proven one before that.
    pub source: Option<Backup>,
    /// The volume that has the name now.
    pub replaces: Option<VolumeId>,
    /// What opens the database in it, if that is not what its release declares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Box<DatabaseServer>>,
}

/// One difference between a report and what the log knew. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeChange {
    Condition(Condition),
    /// The volume's file system has this size; if it could not grow, with the reason.
    Size(ByteSize, Option<String>),
    /// These snapshots were taken.
    SnapshotsTaken(Vec<Snapshot>),
    /// The snapshots with these numbers are gone.
    SnapshotsRemoved(Vec<u32>),
    /// These backups were made.
    BackedUp(Vec<Backup>),
    /// The backups with these ids are gone.
    BackupsRemoved(Vec<String>),
    /// The backups with these ids passed a verification.
    Verified(BTreeMap<String, Proof>),
    /// The backups with these ids were found bad.
    ProofsWithdrawn(Vec<String>),
    /// A backup failed; with `None`, backups work again.
    BackupFailure(Option<Failure>),
    /// A verification failed; with `None`, verifications pass again.
    VerifyFailure(Option<Failure>),
    /// The volume got another writer.
    HandedOver(Handover),
    /// The tasks with these numbers ended.
    TasksEnded(BTreeMap<u64, TaskResult>),
    /// The archive of its database has changed.
    Archive(ArchiveReport),
    /// These copies are now known to be damaged, and no others.
    Damage(Damage),
    /// The restore of its database has replayed the archived WAL up to here.
    Replayed(WalEnd),
    /// The last round of a move was hashed.
    MoveHashed(MoveHashes),
    /// Its node could not take a recovery point.
    PointFailed(PointFailure),
}

impl VolumeChange {
    const fn kind(&self) -> &'static str {
        match self {
            Self::Condition(Condition::Creating) => "volume.creating",
            Self::Condition(Condition::Failed(_)) => "volume.failed",
            Self::Condition(Condition::Ready) => "volume.ready",
            Self::Condition(Condition::Damaged(_)) => "volume.damaged",
            Self::Condition(Condition::Deleted) => "volume.removed",
            Self::Size(_, None) => "volume.grown",
            Self::Size(_, Some(_)) => "volume.grow_failed",
            Self::SnapshotsTaken(_) => "volume.snapshot_taken",
            Self::SnapshotsRemoved(_) => "volume.snapshot_removed",
            Self::BackedUp(_) => "volume.backed_up",
            Self::BackupsRemoved(_) => "volume.backup_removed",
            Self::Verified(_) => "volume.verified",
            Self::ProofsWithdrawn(_) => "volume.proof_withdrawn",
            Self::BackupFailure(Some(_)) => "volume.backup_failed",
            Self::BackupFailure(None) => "volume.backup_recovered",
            Self::VerifyFailure(Some(_)) => "volume.verify_failed",
            Self::VerifyFailure(None) => "volume.verify_recovered",
            Self::HandedOver(_) => "volume.handed_over",
            Self::TasksEnded(_) => "volume.task_ended",
            Self::Archive(_) => "volume.archive_changed",
            Self::Damage(_) => "volume.damage_changed",
            Self::Replayed(_) => "volume.wal_replayed",
            Self::MoveHashed(_) => "volume.move_hashed",
            Self::PointFailed(_) => "volume.recovery_point_failed",
        }
    }
}

impl VolumeEvent {
    /// Whether it tells of damage or of a fork in a way that version 1.0 cannot read or follow.
    pub(crate) fn refines_history(&self) -> bool {
        match self {
            Self::Changed { change, .. } => {
                matches!(change, VolumeChange::Damage(_) | VolumeChange::Replayed(_))
            }
            Self::RestoreStarted { restore, .. } | Self::CopyStarted { restore, .. } => {
                matches!(restore.origin, Origin::Backup { replay: Some(replay), .. } if replay.stops_at_known)
            }
            _ => false,
        }
    }

    /// Whether it belongs to a move, which version 1.0 does not know.
    pub(crate) const fn is_of_move(&self) -> bool {
        matches!(
            self,
            Self::MoveTargetCreated { .. }
                | Self::Move { .. }
                | Self::MoveSourceDeleted { .. }
                | Self::Changed { change: VolumeChange::MoveHashed(_), .. }
        )
    }

    /// Whether it belongs to a standby, which version 1.0 does not know.
    pub(crate) const fn is_of_standby(&self) -> bool {
        matches!(self, Self::StandbyCreated { .. } | Self::Pair { .. })
    }

    /// Whether it belongs to a recovery point of an environment, which version 1.1 does not know.
    pub const fn is_of_point(&self) -> bool {
        matches!(self, Self::Point { .. } | Self::Changed { change: VolumeChange::PointFailed(_), .. })
    }

    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        let (kind, volume) = match self {
            Self::Created { volume, .. } => ("volume.created", volume),
            Self::RestoreStarted { volume, .. } => ("volume.restore_started", volume),
            Self::CopyStarted { volume, .. } => ("volume.copy_started", volume),
            Self::MoveTargetCreated { volume, .. } => ("volume.move_target_created", volume),
            Self::Move { volume, change } => (change.kind(), volume),
            Self::MoveSourceDeleted { volume } => ("volume.move_source_deleted", volume),
            Self::StandbyCreated { volume, .. } => ("volume.standby_created", volume),
            Self::Pair { volume, change } => (change.kind(), volume),
            Self::Point { volume, change } => (change.kind(), volume),
            Self::Attached { volume, .. } => ("volume.attached", volume),
            Self::Queued { volume, .. } => ("volume.handover_queued", volume),
            Self::Trusted { volume, .. } => ("volume.trusted", volume),
            Self::Resized { volume, .. } => ("volume.resized", volume),
            Self::TaskRequested { volume, .. } => ("volume.task_requested", volume),
            Self::Changed { volume, change, .. } => (change.kind(), volume),
            Self::Fenced { volume, .. } => ("volume.fenced", volume),
            Self::Deleted { volume, .. } => ("volume.deleted", volume),
            Self::RepositoriesRemoved { volume, .. } => ("volume.repositories_removed", volume),
            Self::AlertRaised { volume, .. } => ("alert.raised", volume),
            Self::AlertCleared { volume, .. } => ("alert.cleared", volume),
            Self::StoreSet { org, .. } => return ("volume.store_set", Subject::Org(*org)),
            Self::ClusterStoreSet { .. } => return ("backup.store_set", Subject::Cluster),
            Self::RehearsalStarted { .. } => return ("backup.rehearsal_started", Subject::Cluster),
        };
        (kind, Subject::Volume(*volume))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeCommand {
    /// Makes an empty volume, on this node or on one that has room.
    Create { env: EnvId, name: Name, replica: u32, size: ByteSize, node: Option<NodeId>, rooms: Rooms },
    /// Makes an empty volume in an environment that is created with it, and with its app if that is new too.
    CreateWithEnv {
        org: OrgId,
        label: EnvLabel,
        name: Name,
        size: ByteSize,
        node: Option<NodeId>,
        rooms: Rooms,
    },
    /// Makes a volume larger.
    Grow { volume: VolumeId, size: ByteSize, rooms: Rooms },
    /// Asks the volume's agent for an action. [`Volume::task_of`] gives its number.
    Request { volume: VolumeId, task: Task },
    /// From an agent: all that it knows of one volume.
    Report { node: NodeId, volume: VolumeId, report: Box<VolumeReport> },
    /// Starts a restore. `shown` is [`Restoration::content`].
    Restore { restore: Restore, rooms: Rooms, shown: Content, confirmed: Confirmed },
    /// Decides `apply`, which creates an environment with a database, and restores that from the volume `restore.of`.
    RestoreBeside { apply: Box<crate::decide::Command>, restore: Restore, rooms: Rooms },
    /// Asks for a move, or takes one a step further.
    Move(moves::MoveCommand),
    /// Takes a database and its standby a step further.
    Pair(standby::PairCommand),
    /// From a planner: asks for a recovery point of an environment, or ends one.
    Point(PointCommand),
    /// Deletes a volume, or abandons a restore. `shown` is what [`Content::of_volume`] gave.
    Delete { volume: VolumeId, force: bool, shown: Content, confirmed: Confirmed },
    /// Lets a container have a volume that a guest has written. `shown` is what [`Content::of_trust`] gave.
    Trust { volume: VolumeId, shown: Content, confirmed: Confirmed },
    /// Sets an org's backup store. `sealed` has its password and variables.
    SetStore { org: OrgId, url: String, sealed: Sealed },
    /// Sets the cluster's backup store. `sealed` has the recovery key and the variables.
    SetClusterStore { url: String, sealed: Sealed },
    /// From a recovery: makes this copy of the cluster `of` a rehearsal. See [`Volumes::is_rehearsal`].
    Rehearse { of: String },
    /// From a recovery: removes a revoked node with its instances and volumes. Their backups stay.
    AbandonNode { node: NodeId, confirmed: Confirmed },
    /// From a recovery: restores a volume of an abandoned node on `node`, under its name. [`VolumeRecovery`] says from what.
    Recover { volume: VolumeId, node: NodeId, stored: StoredCopies, confirmed: Confirmed },
    /// From the leader, before it removes the repositories of one of [`crate::State::volumes_with_expired_backups`].
    ExpireBackups { volume: VolumeId },
    /// From the leader, after it has removed them. `was_gone` is [`Volume::is_gone`] from before it began.
    RecordRemoval { volume: VolumeId, was_gone: bool },
    /// From a reconciler: raises an alert with this text, or clears it.
    Alert { volume: VolumeId, alert: Alert, text: Option<String> },
}

/// The rule that forbids a command about volumes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeRefusal {
    #[error(
        "volume size must be between {} and {}, not {size}",
        holdfast_types::limits::VOLUME_MIN,
        holdfast_types::limits::VOLUME_MAX
    )]
    Size { size: ByteSize },
    #[error(
        "volume {volume} has {size}{}, and a volume never shrinks; to get one of {wanted}, create it and copy the files",
        .used.map(|used| format!(", of which {} are used", mebibytes(used.bytes().div_ceil(1 << 20)))).unwrap_or_default()
    )]
    Smaller { volume: String, size: ByteSize, used: Option<ByteSize>, wanted: ByteSize },
    #[error(
        "node {node} has room for {} of volumes, and {wanted} more are needed; delete snapshots or volumes there, or free its disk",
        mebibytes(.room.bytes() >> 20)
    )]
    NoRoom { node: Name, room: ByteSize, wanted: ByteSize },
    #[error(
        "node {node} has room for {} of volumes, and {wanted} more are needed. Deleted volumes still take {kept} there: \
         holdfast undelete lists yours, and holdfast undelete NAME --purge frees their room for good",
        mebibytes(.room.bytes() >> 20)
    )]
    RoomIsKept { node: Name, room: ByteSize, wanted: ByteSize, kept: ByteSize },
    #[error(
        "{owner} has no volumes, so there is no data to move. Holdfast chooses the nodes of such processes; `placement` in the \
         manifest restricts that choice, and a drain takes them off a node"
    )]
    NothingToMove { owner: String },
    #[error("no node can take its volumes: {why}")]
    NoTarget { why: String },
    #[error("node {node} cannot take volumes: {why}")]
    Node { node: Name, why: String },
    #[error("no node can take a volume of {wanted}: {why}")]
    NoNode { wanted: ByteSize, why: String },
    #[error(
        "this org has no backup store; set one with holdfast backups enable URL (or, \
         for this org alone, holdfast volumes store set URL)"
    )]
    NoStore,
    #[error("volume {volume} has no proven backup; {instead}")]
    Unproven { volume: String, instead: String },
    #[error("volume {volume} {is}; {instead}")]
    Busy { volume: String, is: String, instead: String },
    #[error("the database {name} {is}; {instead}")]
    Database { name: Name, is: String, instead: String },
    #[error("{what} still has volumes: {volumes}; {instead}")]
    Remaining { what: String, volumes: String, instead: String },
}

impl VolumeRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Size { .. } => "invalid_request",
            Self::NoRoom { .. } | Self::RoomIsKept { .. } | Self::NoNode { .. } => "no_room",
            Self::Unproven { .. } => "no_proven_backup",
            _ => "conflict",
        }
    }
}

const fn mebibytes(count: u64) -> ByteSize {
    ByteSize::from_bytes(count.saturating_mul(1 << 20))
}

/// `data` for the first replica, `data.1` for the second.
pub fn replica_name(name: &Name, replica: u32) -> String {
    if replica == 0 { name.to_string() } else { format!("{name}.{replica}") }
}
