//! The states that a volume can be brought back to.

use holdfast_types::{
    Timestamp, VolumeId,
    volume::{Integrity, Proof},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A state that a volume can be brought back to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryPointRow {
    /// The volume that made the copy. It may have had the name before a restore.
    pub volume: VolumeId,
    /// What a restore of it reads.
    pub copy: RecoveryCopy,
    /// It has all that was written before this time, by the clock of that volume's node.
    pub at: Timestamp,
    /// What the proof of its backup has said. Snapshots have no proofs.
    pub integrity: Integrity,
    /// That proof, if it has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<Proof>,
    /// Whether a replaced volume wrote it after a restore had forked from that volume. Such a point is never a default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_abandoned: bool,
    /// The same for people: `backup 1a2b3c4d of TIME (proven) and its archived WAL at least up to TIME`.
    pub description: String,
}

/// What the restore of a recovery point reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryCopy {
    /// The snapshot with this number.
    Snapshot(u32),
    /// The backup with this id.
    Backup(String),
    /// The base backup with this id, and the WAL that was archived after it.
    BackupAndWal(String),
}
