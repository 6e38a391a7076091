//! Instances.

use crate::state_label::{StateClass, StateLabel};
use crate::tasks::RunState;
use crate::{
    pagination::{Cell, Column, Listed},
    rounded_size,
};
use holdfast_types::{ByteSize, InstanceId, InstanceUsage, Name, Timestamp, named_enum, plan::Reason};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;

/// An instance: one running copy of a process on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRow {
    /// The id of the instance, as in `ins_…`.
    pub id: InstanceId,
    /// The name of the app that the instance belongs to.
    pub app: Name,
    /// The name of the environment that the instance belongs to.
    pub env: Name,
    /// The name of the process that the instance runs.
    pub process: Name,
    /// The number of the instance's release.
    pub release: u64,
    /// The name of the node it is on.
    pub node: Name,
    /// Whether the instance runs in a microVM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_microvm: bool,
    /// The point that the instance has reached in its lifecycle.
    pub state: InstanceState,
    /// The reason why the instance does not run, if it does not.
    pub reason: Option<Reason>,
    /// More about the reason. Without a reason, it says why an instance that is starting is not ready.
    pub detail: Option<String>,
    /// How often its process was restarted.
    pub restarts: u32,
    /// The IPv6 address of the instance in the cluster's network.
    pub address: Ipv6Addr,
    /// The time at which the instance entered its state. Falling asleep and waking do not change it.
    pub since: Timestamp,
    /// The version of its environment's secrets that the instance has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<u32>,
    /// Notes on the running instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The note about data outside of its volumes, which a restart would lose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_at_restart: Option<String>,
    /// The download of its image, while that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<ImagePull>,
    /// What it uses, measured within the last seconds. Absent unless it runs on a node that is online.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<InstanceUsage>,
}

named_enum! {
    /// The lifecycle state of an instance. The live instance of a run has the state of that run.
    #[derive(JsonSchema)]
    pub enum InstanceState {
        /// The instance is placed on a node.
        Allocated = "allocated",
        /// The instance's node fetches the image.
        Preparing = "preparing",
        /// The instance's program runs, or is started again, and is not ready.
        Booting = "booting",
        /// The instance answers its probe.
        Ready = "ready",
        /// The instance's program is stopped until a request wakes its environment.
        Asleep = "asleep",
        /// The instance takes no new connections, and is then stopped.
        Draining = "draining",
        /// The instance's program is gone.
        Stopped = "stopped",
        /// The instance can never run, or its run has failed.
        Failed = "failed",
        /// The instance's run waits for a node.
        Pending = "pending",
        /// The instance's node prepares its run.
        Starting = "starting",
        /// The program of the instance's run runs.
        Running = "running",
        /// The instance's run has succeeded.
        Succeeded = "succeeded",
        /// The outcome of the instance's run is not known.
        Unknown = "unknown",
        /// The scheduled instant of its run has passed.
        Missed = "missed",
    }
}

impl From<RunState> for InstanceState {
    fn from(state: RunState) -> Self {
        match state {
            RunState::Pending => Self::Pending,
            RunState::Starting => Self::Starting,
            RunState::Running => Self::Running,
            RunState::Succeeded => Self::Succeeded,
            RunState::Failed => Self::Failed,
            RunState::Unknown => Self::Unknown,
            RunState::Missed => Self::Missed,
        }
    }
}

impl From<InstanceState> for StateLabel {
    fn from(state: InstanceState) -> Self {
        let class = match state {
            InstanceState::Allocated
            | InstanceState::Preparing
            | InstanceState::Booting
            | InstanceState::Draining
            | InstanceState::Pending
            | InstanceState::Starting
            | InstanceState::Running => StateClass::Busy,
            InstanceState::Ready | InstanceState::Succeeded => StateClass::Good,
            InstanceState::Stopped | InstanceState::Asleep => StateClass::Idle,
            InstanceState::Failed => StateClass::Bad,
            InstanceState::Unknown | InstanceState::Missed => StateClass::Warning,
        };
        Self { word: state.as_str(), class }
    }
}

/// The progress of the download of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImagePull {
    /// The megabytes that have arrived.
    pub done_mb: u64,
    /// The megabytes that the node lacked.
    pub total_mb: u64,
}

/// The instances of a node that hold memory, as far as the caller may read their environments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeInstances {
    /// The name of the node that has the instances.
    pub node: Name,
    /// The instances on the node, oldest first.
    pub instances: Vec<PlacedInstance>,
}

/// An instance on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlacedInstance {
    /// The org that owns the app of the instance.
    pub org: Name,
    /// The memory that it holds on the node, with the overhead of a microVM.
    pub memory: ByteSize,
    /// The instance, as lists show it.
    pub instance: InstanceRow,
}

impl InstanceRow {
    /// The time to show beside its state. An instance that is asleep has none, because the log does not record sleep.
    pub fn state_since(&self) -> Option<Timestamp> {
        if self.state == InstanceState::Asleep { None } else { Some(self.since) }
    }
}

impl Listed for InstanceRow {
    const EMPTY: &'static str = "no instances";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Instance", |instance, _| Cell::id(instance.id)),
        ("Process", |instance, _| Cell::text(&instance.process)),
        ("Release", |instance, _| Cell::text(instance.release)),
        ("Node", |instance, _| Cell::text(&instance.node)),
        ("State", |instance, _| Cell::state(instance.state)),
        ("Restarts", |instance, _| Cell::text(instance.restarts)),
        ("CPU", |instance, _| Cell::maybe(instance.usage.map(|usage| percent(usage.cpu_millicores, 1000)))),
        ("Memory", |instance, _| {
            Cell::maybe(instance.usage.map(|usage| rounded_size(ByteSize::from_bytes(usage.memory_bytes))))
        }),
        ("Since", |instance, _| instance.state_since().map_or(Cell::None, Cell::Ago)),
        ("Address", |instance, _| Cell::id(instance.address)),
        ("Why", |instance, _| match (&instance.reason, &instance.detail) {
            (Some(reason), Some(detail)) if !detail.is_empty() => Cell::text(format!("{reason}: {detail}")),
            (Some(reason), _) => Cell::text(reason),
            (None, Some(detail)) => Cell::text(detail),
            (None, None) => Cell::text(instance.notes.join("; ")),
        }),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["CPU", "Memory", "Address"]
    }
}

/// A part of a whole, as in `12.5%`.
pub fn percent(part: u64, whole: u64) -> String {
    format!("{:.1}%", part as f64 * 100.0 / whole.max(1) as f64)
}
