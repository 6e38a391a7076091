//! A database and its standby, as servers and agents tell each other of them (`docs/internals/standby.md`).
//!
//! The two volumes are a *pair*. Each change of the pair in the log is a *step*, which has the generation of its event. A plan
//! names the step that it follows from, and a status names the step that its agent has acted on. So an old status can
//! never pass for the answer to a newer plan.

use crate::{ByteSize, DurationMs, Generation, VolumeId, database::Lsn};
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;

/// One side of a pair counts the other as silent after this time without an answer. Safety does not depend on it.
pub const PEER_SILENCE: DurationMs = DurationMs::from_secs(3);
/// A primary whose agent runs counts as down after it has not answered, or not flushed its WAL, for this time.
pub const PRIMARY_DOWN_AFTER: DurationMs = DurationMs::from_secs(15);

/// The part of a volume's plan that gives it its role in a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replication {
    /// The database takes clients. If it is still in recovery, its agent promotes it.
    Primary(PrimaryPlan),
    /// The database follows its primary, and takes no clients.
    Standby(StandbyPlan),
}

/// What the agent of a primary is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryPlan {
    pub step: Generation,
    /// Without a standby, commits wait for nothing.
    pub standby: Option<Follower>,
    /// Present if the volume was promoted: the archive of the former primary is known to have all WAL before this position.
    pub sequel_from: Option<Lsn>,
    /// Whether it was promoted with another image than the former primary had, so that its collations may differ.
    pub has_new_image: bool,
    /// Whether logical replication slots are reported, and hold up a switchover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_slots: bool,
}

/// A standby, as its primary knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// Its volume. Every standby is a fresh copy, so this also gives it a name that no other has had.
    pub volume: VolumeId,
    /// The address of its instance, which alone may read the WAL.
    pub address: Option<Ipv6Addr>,
    pub duty: Duty,
}

/// What a primary has to do for its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Duty {
    /// Send it the WAL, and wait for nothing. It counts as caught up when it has followed closely for `steady_for`.
    Feed { steady_for: DurationMs },
    /// Let every commit wait for it, and prove that it has the earlier ones.
    Prove,
    /// Let every commit wait for it.
    Wait,
    /// The same, but end all sessions of clients and admit no new ones, for a switchover. A user who accepts the loss of
    /// unlogged rows has also accepted that of logical slots.
    Yield { accepts_unlogged_loss: bool },
}

/// What the agent of a standby is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyPlan {
    pub step: Generation,
    /// The address of the primary's instance, if it has one.
    pub primary: Option<Ipv6Addr>,
    /// Whether the standby has to stop confirming commits, so that the primary can acknowledge no more.
    pub is_sealed: bool,
}

/// What an agent sees of its side of a pair, in its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PairStatus {
    Primary(PrimaryStatus),
    Standby(StandbyStatus),
}

/// What the agent of a primary sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryStatus {
    /// The step whose duty is in force.
    pub step: Generation,
    /// Whether the database has been unable to commit for [`PRIMARY_DOWN_AFTER`].
    pub is_down: bool,
    pub link: Link,
    /// The WAL that the standby has not replayed, while it is connected.
    pub lag: Option<ByteSize>,
    /// Whether an unlogged table may have rows, or a sequence is unlogged. A promotion resets both.
    pub has_unlogged_rows: bool,
    /// Whether it has logical replication slots. A standby has no copy of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_logical_slots: bool,
}

/// The standby, as the agent of its primary sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
    /// Nothing can be said yet, or the standby is being copied or catches up.
    #[default]
    Pending,
    /// It has followed closely for long enough, so commits could wait for it.
    CaughtUp,
    /// Commits wait for it, and it has all earlier ones.
    Proven,
    /// The primary has no clients any more, and the standby has all its WAL.
    Yielded,
    /// The primary does not yield, because it has unlogged rows or sequences.
    KeepsUnloggedRows,
    /// Commits wait for it, and it has confirmed nothing for [`PEER_SILENCE`].
    Silent,
    /// Commits should wait for it, and a superuser has changed that.
    Overridden,
    /// The primary has given up WAL that the standby needs.
    Broken,
    /// The primary does not yield, because it has logical replication slots.
    KeepsSlots,
}

/// What the agent of a standby sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The step that the standby follows or is sealed for.
    pub step: Generation,
    pub state: StandbyState,
}

/// The state of a standby's server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyState {
    /// It is being copied, starts, or does not answer its agent.
    #[default]
    Unavailable,
    Following,
    /// It runs, and its primary has not answered it for [`PEER_SILENCE`].
    PrimarySilent,
    /// It has durably stopped confirming commits.
    Sealed,
    /// It is no standby any more. A log that was restored may have forgotten its promotion.
    Promoted,
}

impl Duty {
    /// Whether commits wait for the standby.
    pub const fn is_synchronous(self) -> bool {
        !matches!(self, Self::Feed { .. })
    }
}

impl PrimaryStatus {
    /// Whether the standby could take over without the loss of anything that only the primary has.
    pub const fn is_switchover_lossless(self) -> bool {
        !self.has_unlogged_rows && !self.has_logical_slots
    }
}

impl PairStatus {
    /// Whether it is that of a standby which does not hear its primary.
    pub const fn has_silent_primary(self) -> bool {
        matches!(self, Self::Standby(StandbyStatus { state: StandbyState::PrimarySilent, .. }))
    }

    /// The status without the figure that changes all the time. Planners act only on what is left.
    pub const fn without_lag(self) -> Self {
        match self {
            Self::Primary(status) => Self::Primary(PrimaryStatus { lag: None, ..status }),
            Self::Standby(_) => self,
        }
    }
}
