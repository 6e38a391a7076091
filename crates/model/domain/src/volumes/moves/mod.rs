//! Moves: volumes go to another node while their app runs, and the app stops only for the last round of the copy.
//!
//! ```text
//!   queued ─▶ copying ─────────────────▶ paused ──────────────▶ starting ─▶ done
//!      │         │  successors prepare      │  the app stops     ▲
//!      │         │  on the target           │                    └─ `Moved`: the one event that changes where the data lives
//!      ▼         ▼                          ▼
//!      abandoned ◀─────────────────── returning (the app starts again at the source)
//! ```
//! As in a restore, each volume gets a pending successor, and is fenced when that takes its name. As in a hand-over, each
//! instance gets a successor that waits until it has stopped. The reasons are in `docs/internals/moves.md`.
//!
//! Invariant `move_loses_nothing`: `Moved` is written only when every instance with an old volume has stopped, and every
//! new volume was reported ready from the last round. Until then no plan names a writer of a new volume.

mod decide;
mod request;
mod sources;
mod state;

pub(crate) use decide::{decide, successor_memory};
pub use request::{MoveRequest, PlannedMove, Selection};
pub use sources::{MOVE_SOURCE_KEPT, MoveCheck};

use super::Rooms;
use crate::decide::Rejection;
use holdfast_types::{
    DurationMs, EnvId, Generation, InstanceId, Name, NodeId, RequestId, Timestamp, VolumeId,
    volume_move::Pace,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// The longest last round that a move begins without asking.
const DEFAULT_MAX_PAUSE: DurationMs = DurationMs::from_secs(10);
/// How long a move may copy, unless its user says otherwise.
const DEFAULT_DEADLINE: DurationMs = DurationMs::from_secs(24 * 3600);
/// The bound of both times.
const MOVE_TIME_MAX: DurationMs = DurationMs::from_secs(30 * 24 * 3600);

/// A move has the id of its first new volume.
pub type MoveId = VolumeId;

/// Volumes of one environment that go from one node to another together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub env: EnvId,
    pub from: NodeId,
    pub to: NodeId,
    pub volumes: Vec<MovedVolume>,
    #[serde(with = "crate::codec::as_text")]
    pub options: MoveOptions,
    /// The moves of a drain run one after the other.
    pub is_of_drain: bool,
    /// The request that asked for it.
    pub request: Option<RequestId>,
    pub requested: Timestamp,
    pub phase: MovePhase,
    /// When that phase began.
    pub since: Timestamp,
    /// Present from the moment at which it stops the app.
    pub pause: Option<Pause>,
    /// Why it was abandoned, if it was.
    #[serde(with = "crate::codec::as_text")]
    pub abandonment: Option<Abandonment>,
}

/// A volume, and the new one that takes its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedVolume {
    pub source: VolumeId,
    pub target: VolumeId,
}

/// What a user can choose about a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveOptions {
    pub pace: Pace,
    /// The app is stopped only when the last round is expected to take no longer.
    pub max_pause: DurationMs,
    /// The move is abandoned if it has copied for so long without stopping the app.
    pub deadline: DurationMs,
}

impl Default for MoveOptions {
    fn default() -> Self {
        Self { pace: Pace::Gentle, max_pause: DEFAULT_MAX_PAUSE, deadline: DEFAULT_DEADLINE }
    }
}

/// How far a move has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePhase {
    /// It waits for another move. Its room on the target is reserved.
    Queued,
    /// The app runs at the source, and the target follows its data.
    Copying,
    /// The app stops, and the source sends the last round.
    Paused,
    /// The data lives on the target, where the app starts.
    Starting,
    Done,
    /// It was abandoned during the pause, and the app starts again at the source.
    Returning,
    Abandoned,
}

impl MovePhase {
    /// Whether the data still lives at the source, so that the move can be abandoned.
    pub const fn is_undecided(self) -> bool {
        matches!(self, Self::Queued | Self::Copying | Self::Paused)
    }

    /// Whether nothing is left to do.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Abandoned)
    }
}

/// The time for which a move stops an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub began: Timestamp,
    /// When the app ran again, or the move ceased to wait for that.
    pub ended: Option<Timestamp>,
    /// The processes that had instances to stop.
    pub processes: BTreeSet<Name>,
    /// Whether edges hold the HTTP requests of the environment until the pause has ended.
    pub holds_requests: bool,
    /// The first plan of edges that has the pause.
    pub routed: Generation,
}

/// Why a move was abandoned. Its text is a clause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Abandonment {
    /// A user has cancelled it.
    Cancelled,
    /// It has copied until its deadline. The text says what it waited for.
    Deadline(String),
    /// The app was stopped for this long, and the last round had not arrived.
    PauseTooLong(DurationMs),
    /// It cannot succeed, for this reason.
    Obstacle(String),
}

impl fmt::Display for Abandonment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cancelled => f.write_str("it was cancelled"),
            Self::Deadline(waiting) => write!(f, "its deadline passed while {waiting}"),
            Self::PauseTooLong(limit) => {
                write!(f, "the last of the data had not arrived {limit} after the app was told to stop")
            }
            Self::Obstacle(why) => f.write_str(why),
        }
    }
}

/// One step of a move. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveChange {
    /// A user asked for it. The events before this one have made its new volumes.
    Requested { volumes: Vec<MovedVolume>, options: MoveOptions, is_of_drain: bool },
    /// It is its turn, and the copy begins.
    Started,
    /// A user accepts a last round of this length.
    PauseAllowed { max_pause: DurationMs },
    /// The instances with its volumes stop. Their events follow.
    Paused { processes: BTreeSet<Name>, holds_requests: bool },
    /// The new volumes take the names, and the old ones are fenced.
    Moved,
    /// The old volumes stay what they are, and the new ones are deleted.
    Abandoned(Abandonment),
    /// The pause has ended, at the target or at the source.
    Resumed,
}

impl MoveChange {
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Requested { .. } => "volume.move_requested",
            Self::Started => "volume.move_started",
            Self::PauseAllowed { .. } => "volume.move_pause_allowed",
            Self::Paused { .. } => "volume.move_paused",
            Self::Moved => "volume.moved",
            Self::Abandoned(_) => "volume.move_abandoned",
            Self::Resumed => "volume.move_resumed",
        }
    }
}

/// What users and the planner can do about moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveCommand {
    /// From a user: queues one move for each node that has some of the selected volumes.
    Request { request: MoveRequest, rooms: Rooms },
    /// From a user: changes [`MoveOptions::max_pause`].
    AllowPause { id: MoveId, max_pause: DurationMs },
    /// From a user or the planner.
    Abandon { id: MoveId, why: Abandonment },
    /// Begins the copy of a move whose turn it is.
    Start { id: MoveId },
    /// Places the successor of an instance on the target.
    Prepare { id: MoveId, instance: InstanceId },
    /// Stops the app, whose successors are prepared.
    Pause { id: MoveId },
    /// Lets the new volumes take the names.
    Finish { id: MoveId },
    /// Ends the pause.
    Resume { id: MoveId },
    /// Deletes the old volume of a move that has been kept for long enough.
    DeleteSource { volume: VolumeId },
}

/// Rejects a time that a move cannot have. `what` names it for its user.
fn check_time(what: &str, time: DurationMs) -> Result<(), Rejection> {
    if time.as_ms() == 0 || time > MOVE_TIME_MAX {
        return Err(Rejection::Invalid {
            what: what.to_owned(),
            why: "must be above 0, and at most 30 days",
        });
    }
    Ok(())
}
