//! Moves of volumes to another node, with the processes that have them.

use crate::{
    pagination::{Cell, Column, Listed},
    rounded_size,
    state_label::{StateClass, StateLabel},
};
use holdfast_types::{ByteSize, DurationMs, Name, RequestId, Timestamp, VolumeId, volume_move::Pace};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What is to move, and where. Without `process` and `volume`, all volumes of the environment move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveQuery {
    /// The name or id of the node that gets the data.
    #[serde(default)]
    pub to: String,
    /// Only the volumes of this process move, and those that must stay with them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Name>,
    /// Only this volume moves, and those that must stay with it: `NAME` or `NAME.REPLICA`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only the volumes on the node with this name or id move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// Move volumes to another node, with the processes that have them. Without `process` and `volume`, all volumes of the
/// environment move. Each node that has some of them gets one move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// The name or id of the node that gets the data.
    pub to: String,
    /// Only the volumes of this process move, and those that must stay with them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Name>,
    /// Only this volume moves, and those that must stay with it: `NAME` or `NAME.REPLICA`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only the volumes on the node with this name or id move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// How fast it copies. `unlimited` needs the role of an operator of the cluster.
    #[serde(default)]
    pub pace: Pace,
    /// The app is stopped only when the last round of the copy is expected to take no longer. Absent means 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_pause: Option<DurationMs>,
    /// The move is abandoned if it has copied for so long without stopping the app. Absent means a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<DurationMs>,
}

/// Move all volumes that one environment has on a draining node. The moves of a drain run one after the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainMoveRequest {
    /// One of those volumes, as the plan of the drain lists it.
    pub volume: VolumeId,
    /// The name or id of the node that gets the data.
    pub to: String,
    /// How fast it copies.
    #[serde(default)]
    pub pace: Pace,
    /// The app is stopped only when the last round of the copy is expected to take no longer. Absent means 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_pause: Option<DurationMs>,
    /// The move is abandoned if it has copied for so long without stopping the app. Absent means a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<DurationMs>,
}

impl MoveRequest {
    /// What it moves, and where.
    pub fn query(&self) -> MoveQuery {
        MoveQuery {
            to: self.to.clone(),
            process: self.process.clone(),
            volume: self.volume.clone(),
            from: self.from.clone(),
        }
    }
}

/// Let a move stop its app for a longer time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MovePauseRequest {
    /// The longest last round of the copy that the move may begin.
    pub max_pause: DurationMs,
}

/// The target of the moves of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainPlanQuery {
    /// The name or id of the node that gets all data; absent means any that has room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// What a request or a drain would move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MovePlan {
    /// The moves, in their order. It is empty if nothing has to move.
    pub moves: Vec<PlannedMove>,
    /// For a drain: the moves off its node that are under way already.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub under_way: Vec<MoveRow>,
    /// For a drain: the environments whose volumes cannot move, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<String>,
    /// What else a user should know before the moves begin, as sentences.
    pub notes: Vec<String>,
}

/// The volumes of one environment that go from one node to another together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMove {
    /// The name of the org.
    pub org: Name,
    /// The name of the app.
    pub app: Name,
    /// The name of the environment.
    pub env: Name,
    /// The name of the node that has the data.
    pub from: String,
    /// The name of the node that gets it.
    pub to: String,
    /// The volumes.
    pub volumes: Vec<MovingVolume>,
    /// The processes that mount them, and so stop for a moment.
    pub processes: Vec<Name>,
}

/// One volume of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MovingVolume {
    /// `NAME`, or `NAME.REPLICA` for replicas other than the first.
    pub name: String,
    /// The id that it has on the old node. On the new node it has another.
    pub id: VolumeId,
    /// The size that was asked for.
    pub size: ByteSize,
    /// What its files take; absent while its node does not report it.
    pub used: Option<ByteSize>,
}

impl PlannedMove {
    /// The names of its volumes with their sizes: `db (1.2 GiB used of 10Gi), uploads (…)`.
    pub fn volumes_text(&self) -> String {
        let mut texts = Vec::new();
        for MovingVolume { name, size, used, .. } in &self.volumes {
            texts.push(match used {
                Some(used) => format!("{name} ({} used of {size})", rounded_size(*used)),
                None => format!("{name} ({size})"),
            });
        }
        texts.join(", ")
    }
}

/// A move that is under way, or one of the last of its environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveRow {
    /// The id of the move, which is that of its first new volume.
    pub id: VolumeId,
    /// What it moves.
    #[serde(flatten)]
    pub what: PlannedMove,
    /// The request that asked for it.
    pub request_id: Option<RequestId>,
    /// When it was asked for.
    pub requested: Timestamp,
    /// How far it has got.
    pub state: MoveState,
    /// What it does or waits for, or how it has ended, as a clause.
    pub progress: String,
    /// Whether a drain has asked for it, so that only an operator of the cluster can change it.
    pub is_of_drain: bool,
    /// The longest last round of the copy that it begins without asking.
    pub max_pause: DurationMs,
    /// In the state `asking`: how long the app would have to stop.
    pub needed_pause: Option<DurationMs>,
    /// For how long the app was stopped, once it runs again.
    pub pause: Option<DurationMs>,
    /// Whether the data has moved, and the two nodes still compare their hashes. The old node cannot be removed until then.
    pub is_comparing: bool,
}

/// How far a move has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// It waits for another move.
    Queued,
    /// The app runs on the old node, and its data is copied.
    Copying,
    /// The app would have to stop for longer than was accepted. The copy goes on meanwhile.
    Asking,
    /// The app is stopped, and the rest of its data is copied.
    Paused,
    /// The data lives on the new node, where the app starts.
    Starting,
    /// The data lives on the new node.
    Done,
    /// It was abandoned, and the app starts again on the old node.
    Returning,
    /// It was abandoned, and the data has stayed on the old node.
    Abandoned,
}

impl MoveState {
    /// Whether nothing is left to do.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Abandoned)
    }

    /// Whether the data still lives on the old node, and the move goes on.
    pub const fn can_be_cancelled(self) -> bool {
        matches!(self, Self::Queued | Self::Copying | Self::Asking | Self::Paused)
    }
}

impl From<MoveState> for StateLabel {
    fn from(state: MoveState) -> Self {
        let (word, class) = match state {
            MoveState::Queued => ("queued", StateClass::Busy),
            MoveState::Copying => ("copying", StateClass::Busy),
            MoveState::Asking => ("asking", StateClass::Busy),
            MoveState::Paused => ("paused", StateClass::Busy),
            MoveState::Starting => ("starting", StateClass::Busy),
            MoveState::Done => ("done", StateClass::Good),
            MoveState::Returning => ("returning", StateClass::Bad),
            MoveState::Abandoned => ("abandoned", StateClass::Bad),
        };
        Self { word, class }
    }
}

impl MoveRow {
    /// The names of its volumes.
    pub fn volume_names(&self) -> String {
        let names: Vec<&str> = self.what.volumes.iter().map(|volume| volume.name.as_str()).collect();
        names.join(", ")
    }
}

impl Listed for MoveRow {
    const EMPTY: &'static str = "no moves; start one with: holdfast move --to NODE";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Volumes", |row, _| Cell::text(row.volume_names())),
        ("From", |row, _| Cell::text(&row.what.from)),
        ("To", |row, _| Cell::text(&row.what.to)),
        ("State", |row, _| Cell::state(row.state)),
        ("Requested", |row, _| Cell::Ago(row.requested)),
        ("Progress", |row, _| Cell::text(&row.progress)),
    ];
}
