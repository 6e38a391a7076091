//! The plan of an agent on disk. Besides the invariants of [`holdfast_os::plan_store`], a plan of another node and a plan
//! with an invalid instance are refused.

use holdfast_os::{
    Disk, Slot,
    plan_store::{self, Refused},
};
use holdfast_types::{
    InstanceId, NodeId, limits,
    plan::{InstanceSpec, NodePlan},
    plan_lineage::{PlanVersion, follows},
};
use std::{collections::BTreeSet, net::Ipv6Addr, path::Path, sync::Arc};

/// The stored plan cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the stored plan cannot be read: {0}")]
    Unreadable(#[from] plan_store::OpenError),
    #[error(
        "the stored plan is for node {node} in cluster {cluster}; this data directory belongs to another node"
    )]
    Foreign { node: NodeId, cluster: String },
}

/// A plan was refused, and the stored one stays.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the plan is for node {0}")]
    OtherNode(NodeId),
    #[error("instance {instance}: {why}")]
    Invalid { instance: InstanceId, why: &'static str },
    #[error(transparent)]
    ByStore(#[from] Refused),
}

/// The stored plan of one node.
#[derive(Debug)]
pub(crate) struct PlanStore {
    store: plan_store::PlanStore<NodePlan>,
    node: NodeId,
    /// The log that enrolled the node.
    cluster: String,
}

impl PlanStore {
    /// Reads the stored plan.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: NodeId,
        cluster: &str,
    ) -> Result<Self, OpenError> {
        let slot = Slot::open(disk, dir, "plan").map_err(plan_store::OpenError::from)?;
        let mut store = plan_store::PlanStore::<NodePlan>::new(slot);
        store.load()?;
        if let Some(plan) = store.current() {
            // After an adoption the cluster of the plan differs from that of the enrolment.
            let is_ours = plan.cluster == cluster || plan.adoption.is_some();
            if plan.node != node || !is_ours {
                return Err(OpenError::Foreign { node: plan.node, cluster: plan.cluster.clone() });
            }
        }
        Ok(Self { store, node, cluster: cluster.to_owned() })
    }

    pub(crate) fn current(&self) -> Option<&Arc<NodePlan>> {
        self.store.current()
    }

    /// The name of the stored plan. Without one it has only the cluster that enrolled the node.
    pub(crate) fn stored_version(&self) -> PlanVersion {
        match self.current() {
            Some(plan) => plan.name(),
            None => PlanVersion { cluster: self.cluster.clone(), ..PlanVersion::default() },
        }
    }

    /// Checks and stores a plan. Returns `None` if it is the stored one.
    pub(crate) fn accept(&mut self, plan: NodePlan) -> Result<Option<Arc<NodePlan>>, Refusal> {
        if plan.node != self.node {
            return Err(Refusal::OtherNode(plan.node));
        }
        // Unlike an edge, an agent takes even its first plan only from the log that enrolled it.
        follows(&self.stored_version(), &plan.name(), plan.adoption.as_ref()).map_err(Refused::from)?;
        check(&plan)?;
        Ok(self.store.accept(plan)?)
    }
}

/// Checks the instances of a plan.
fn check(plan: &NodePlan) -> Result<(), Refusal> {
    let mut addresses = BTreeSet::new();
    for (id, planned) in &plan.instances {
        if let Some(why) = problem(&planned.spec) {
            return Err(Refusal::Invalid { instance: *id, why });
        }
        if !addresses.insert(planned.spec.address) {
            return Err(Refusal::Invalid { instance: *id, why: "has a duplicate address" });
        }
    }
    Ok(())
}

fn problem(spec: &InstanceSpec) -> Option<&'static str> {
    let mut all_text = spec.command.iter().chain(&spec.args).chain(spec.variables.values());
    let probe_port = spec.health.as_ref().and_then(|health| health.port.as_ref());

    if !is_usable(spec.address) {
        Some("has an invalid address")
    } else if !(limits::MEMORY_MIN..=limits::MEMORY_MAX).contains(&spec.memory) {
        Some("has a memory limit out of range")
    } else if spec.command.len() + spec.args.len() > limits::ARGUMENTS
        || spec.variables.len() > limits::ARGUMENTS
    {
        Some("has too many arguments or variables")
    } else if spec.variables.keys().any(|name| name.is_empty() || name.contains(['=', '\0'])) {
        Some("has a variable whose name is empty or contains '=' or a zero byte")
    } else if all_text.any(|text| text.contains('\0')) {
        Some("has a zero byte in its command or variables")
    } else if probe_port.is_some_and(|port| !spec.ports.contains_key(port)) {
        Some("has a probe for a port that it does not have")
    } else {
        None
    }
}

fn is_usable(address: Ipv6Addr) -> bool {
    !address.is_loopback()
        && !address.is_unspecified()
        && !address.is_multicast()
        && !address.is_unicast_link_local()
}
