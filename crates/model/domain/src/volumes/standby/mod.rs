//! Standbys: a database has a synchronous copy on another node, which can take its place and lose no acknowledged commit.
//!
//! ```text
//!   following ─▶ joining ─▶ eligible ─▶ yielding ─▶ sealing ─▶ promoted: the one event that changes the primary
//!       ▲           │        │  ▲  └───(failover)──────▲
//!       └─ demoted ─┴────────┘  └─ abandoned ◀─ yielding, sealing
//! ```
//! The standby has a pending volume without a name, and an instance that is no replica. The primary's volume has the
//! [`Pair`]. The protocol and its reasons are in `docs/internals/standby.md`.
//!
//! Invariants:
//! - `no_commit_is_lost`: a standby is promoted only from the phase *sealing*, which it reaches only from *eligible*. It is
//!   eligible only after its primary has proven that commits wait for it. No plan lets the primary stop waiting before the
//!   log has recorded that it is not eligible.
//! - `one_primary_acknowledges`: a standby is promoted only after it has durably stopped confirming, and only an abandonment
//!   in the log lets it confirm again.

mod decide;
mod state;

pub(crate) use decide::decide;

use super::Rooms;
use crate::confirmation::Confirmed;
use holdfast_types::{
    DeployId, DurationMs, Generation, InstanceId, NodeId, Timestamp, VolumeId, database::Lsn,
};
use serde::{Deserialize, Serialize};

/// How long a standby has to follow closely after its first loss, before commits wait for it again. Each further loss doubles it.
const REJOIN_DELAY: DurationMs = DurationMs::from_secs(5);
const REJOIN_DELAY_MAX: DurationMs = DurationMs::from_secs(300);
/// A standby that was eligible for so long has its earlier losses forgiven.
const LOSSES_FORGIVEN_AFTER: DurationMs = DurationMs::from_secs(600);
/// The wait for a new standby after the second one in a row has failed. Each further failure doubles it.
const REPLACEMENT_DELAY: DurationMs = DurationMs::from_secs(30);
const REPLACEMENT_DELAY_MAX: DurationMs = DurationMs::from_secs(3600);

/// What the log knows of the replication of a database. It belongs to the volume of a primary, or of a former one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The first primary has epoch 1, and each promotion adds one.
    pub epoch: u64,
    /// The generation of its last change. A command names it, so one that was planned before that change is refused.
    pub step: Generation,
    /// The time of that change.
    pub since: Timestamp,
    pub standby: Option<Standby>,
    /// The standbys that were given up for faults since one was last eligible.
    pub failed_standbys: u32,
    /// The node of the last such standby, or of the former primary. Other nodes are preferred for a new standby.
    pub avoided: Option<NodeId>,
    /// Why the last standby was given up, or ceased to be eligible. It is `None` while one is eligible.
    pub departure: Option<Departure>,
    /// The last promotion that was abandoned.
    pub abandoned: Option<AbandonedPromotion>,
    /// Present if this volume was a standby first.
    pub takeover: Option<Takeover>,
    /// Present once its standby was promoted.
    pub succession: Option<Succession>,
}

/// The standby of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub volume: VolumeId,
    pub phase: StandbyPhase,
    /// The step at which its primary has last proven it; `None` if it never was eligible.
    pub proven: Option<Generation>,
    /// How often commits have recently had to stop waiting for it.
    pub losses: u32,
}

/// How far a standby is from being the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyPhase {
    /// It is copied, or catches up. Commits do not wait for it.
    Following,
    /// Commits are to wait for it. Its primary has yet to prove that they do.
    Joining,
    /// It has every acknowledged commit.
    Eligible,
    /// The primary ends the sessions of its clients, for a switchover.
    Yielding(Attempt),
    /// The standby stops confirming commits.
    Sealing(Attempt),
}

/// One attempt to promote a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub kind: PromotionKind,
    /// Whether a user has accepted that unlogged rows and logical slots are lost. A failover loses them in any case.
    pub accepts_unlogged_loss: bool,
}

/// Whether the primary takes part in a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionKind {
    /// The primary serves. It first ends its sessions, so that the standby also gets the commits that did not wait.
    Switchover,
    /// The primary does not answer.
    Failover,
}

/// Why commits stop waiting for a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The reason, as a clause.
    pub why: String,
    /// Whether the standby has failed. Otherwise it makes way for planned work.
    pub is_fault: bool,
}

/// A promotion that has not happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonedPromotion {
    pub at: Timestamp,
    /// The reason, as a clause.
    pub why: String,
}

/// The promotion by which a volume became the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    pub kind: PromotionKind,
    pub at: Timestamp,
    /// The archive of the former primary is known to have all WAL before this position; `None` if it had no archive.
    pub archived: Option<Lsn>,
    /// Whether the standby ran another image than its primary.
    pub has_new_image: bool,
}

/// The promotion by which a volume ceased to be the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// The series of WAL that it was writing, and that the archive of its successor continues.
    pub series: Option<u64>,
}

/// One step of a pair. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PairChange {
    /// The event before this one has made the volume of a standby.
    Added { standby: VolumeId },
    /// Commits are to wait for the standby.
    Joining,
    /// The standby has every acknowledged commit, and may be promoted.
    Proven,
    /// The standby may not be promoted. Only from here on may the primary go on alone.
    Demoted(Departure),
    /// The standby is deleted, and the primary goes on alone.
    Retired(Departure),
    /// An attempt to promote the standby begins. A user's attempt has a confirmation.
    PromotionBegan { attempt: Attempt, confirmed: Option<Confirmed> },
    /// The primary of a switchover has no clients any more.
    Yielded,
    /// The standby is the primary, and the former primary is fenced.
    Promoted { archived: Option<Lsn> },
    /// The attempt has ended. The primary stays, and the standby confirms again.
    Abandoned { why: String },
}

/// A command about the pair of `primary`. It is refused unless the pair is still at `step`, which is zero for a database that
/// never had a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairCommand {
    pub primary: VolumeId,
    pub step: Generation,
    pub action: PairAction,
}

/// What the planner can do about a pair. A user can only begin a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PairAction {
    /// Makes the volume of a standby.
    Add {
        node: NodeId,
        rooms: Rooms,
    },
    /// Gives the standby an instance of this deploy.
    Place {
        deploy: DeployId,
    },
    /// Stops an instance of the standby.
    Stop {
        instance: InstanceId,
    },
    /// Makes the standby's volume as large as the primary's.
    Grow {
        rooms: Rooms,
    },
    /// Has the primary wait for the standby, and prove it.
    Join,
    /// Records the primary's proof.
    Prove,
    Demote(Departure),
    Retire(Departure),
    Begin {
        attempt: Attempt,
        confirmed: Option<Confirmed>,
    },
    /// Records that the primary has yielded.
    Seal,
    /// Promotes the standby, which has reported that it is sealed.
    Promote {
        archived: Option<Lsn>,
    },
    Abandon {
        why: String,
    },
}

impl Pair {
    /// When a new standby may be made. The first one after a failure is made at once.
    pub fn next_standby_at(&self) -> Timestamp {
        if self.failed_standbys < 2 {
            return self.since;
        }
        self.since.plus(doubled(REPLACEMENT_DELAY, self.failed_standbys - 2, REPLACEMENT_DELAY_MAX))
    }
}

impl Standby {
    /// How long it has to follow closely before commits wait for it.
    pub fn rejoin_delay(&self) -> DurationMs {
        if self.losses == 0 {
            return DurationMs::from_ms(0);
        }
        doubled(REJOIN_DELAY, self.losses - 1, REJOIN_DELAY_MAX)
    }
}

impl StandbyPhase {
    /// The attempt to promote that is under way.
    pub const fn attempt(self) -> Option<Attempt> {
        match self {
            Self::Yielding(attempt) | Self::Sealing(attempt) => Some(attempt),
            Self::Following | Self::Joining | Self::Eligible => None,
        }
    }
}

impl PairChange {
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Added { .. } => "volume.standby_added",
            Self::Joining => "volume.standby_joining",
            Self::Proven => "volume.standby_eligible",
            Self::Demoted(_) => "volume.standby_ineligible",
            Self::Retired(_) => "volume.standby_retired",
            Self::PromotionBegan { .. } => "volume.promotion_began",
            Self::Yielded => "volume.primary_yielded",
            Self::Promoted { .. } => "volume.promoted",
            Self::Abandoned { .. } => "volume.promotion_abandoned",
        }
    }
}

fn doubled(first: DurationMs, times: u32, max: DurationMs) -> DurationMs {
    DurationMs::from_ms(first.as_ms() << times.min(16)).min(max)
}
