//! Instances: placed and drained by the planner, moved along by what agents report.

pub(crate) mod decide;
pub(crate) mod shared_volumes;
pub(crate) mod state;
pub(crate) mod volume_handover;

use holdfast_types::{DeployId, EnvId, InstanceId, Name, NodeId, plan::Transition};

/// Commands about instances: the first is from agents, the others are from the rollout planner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstanceCommand {
    /// An agent reports the transitions that it saw.
    Report { node: NodeId, transitions: Vec<Transition> },
    /// Places an instance on a node.
    Allocate { env: EnvId, process: Name, deploy: DeployId, node: NodeId },
    /// Places the instance of one replica of a process with volumes, and creates those that it lacks.
    AllocateReplica { env: EnvId, process: Name, replica: u32, deploy: DeployId, node: NodeId },
    /// The instance is prepared: those that it waits for are stopped at once.
    HandOver { instance: InstanceId },
    /// No new connection may reach the instance.
    Drain { instance: InstanceId },
    /// The instance may be stopped; `forced` if edges still send to it.
    Release { instance: InstanceId, forced: bool },
    /// Gives up an instance whose node is offline.
    Lose { instance: InstanceId },
}
