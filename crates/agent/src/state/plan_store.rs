//! The plan on disk. Invariants:
//!
//! - A plan is durable before [`PlanStore::accept`] returns it.
//! - `generation_never_falls`: a plan older than the stored one is refused. If the newest stored plan is damaged, the
//!   previous one is used until the server sends a newer one.
//! - A plan of another node is refused, and one of another log unless that log has adopted the stored plan: see
//!   [`holdfast_types::history`].

use holdfast_rt::{Disk, Slot, SlotError};
use holdfast_types::{
    Generation, InstanceId, NodeId, limits,
    plan::{InstanceSpec, NodePlan},
    plan_lineage::{Held, Misfit, follows},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::Ipv6Addr, path::Path, sync::Arc};

/// The version of the stored form.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored<P> {
    version: u32,
    plan: P,
}

/// The stored plan cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk or the content is damaged.
    #[error("the stored plan cannot be read: {0}")]
    Slot(#[from] SlotError),
    /// A newer version has written it.
    #[error("the stored plan has version {0}, which is newer than this binary supports; upgrade holdfast")]
    Newer(u32),
    /// It is not a plan.
    #[error("the stored plan is invalid: {0}")]
    Malformed(serde_json::Error),
    /// It belongs to another node or cluster.
    #[error(
        "the stored plan is for node {node} in cluster {cluster}; this data directory belongs to another node"
    )]
    Foreign {
        /// The node of the plan.
        node: NodeId,
        /// The cluster of the plan.
        cluster: String,
    },
}

/// A plan was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    /// It is for another node.
    #[error("the plan is for node {0}")]
    OtherNode(NodeId),
    /// It is not a successor of the stored one.
    #[error("the plan is refused: {0}")]
    Misfit(#[from] Misfit),
    /// It has the generation of the stored plan, but another content.
    #[error("there are two different plans of generation {0}")]
    Ambiguous(Generation),
    /// An instance in it is invalid.
    #[error("instance {instance}: {why}")]
    Invalid {
        instance: InstanceId,
        /// The problem.
        why: &'static str,
    },
    /// It could not be stored.
    #[error("the plan could not be stored: {0}")]
    Store(#[from] SlotError),
}

/// The stored plan of one node.
#[derive(Debug)]
pub(crate) struct PlanStore {
    slot: Slot,
    node: NodeId,
    cluster: String,
    current: Option<Arc<NodePlan>>,
}

impl PlanStore {
    /// Reads the stored plan.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: NodeId,
        cluster: &str,
    ) -> Result<Self, OpenError> {
        let slot = Slot::open(disk, dir, "plan")?;
        let current = match slot.load()? {
            None => None,
            Some(loaded) => {
                let stored: Stored<serde_json::Value> =
                    serde_json::from_slice(&loaded.bytes).map_err(OpenError::Malformed)?;
                if stored.version > VERSION {
                    return Err(OpenError::Newer(stored.version));
                }
                let plan: NodePlan = serde_json::from_value(stored.plan).map_err(OpenError::Malformed)?;
                // After an adoption the cluster of the plan differs from that of the enrolment.
                let is_ours = plan.cluster == cluster || plan.adoption.is_some();
                if plan.node != node || !is_ours {
                    return Err(OpenError::Foreign { node: plan.node, cluster: plan.cluster });
                }
                Some(Arc::new(plan))
            }
        };
        Ok(Self { slot, node, cluster: cluster.to_owned(), current })
    }

    /// The stored plan.
    pub(crate) fn current(&self) -> Option<&Arc<NodePlan>> {
        self.current.as_ref()
    }

    /// The name of the stored plan. Without one it has only the cluster that enrolled the node.
    pub(crate) fn held(&self) -> Held {
        let none = || Held { cluster: self.cluster.clone(), ..Held::default() };
        self.current.as_ref().map_or_else(none, |plan| plan.name())
    }

    /// Checks and stores a plan. Returns `None` if it is the stored one.
    ///
    /// # Errors
    /// See [`Refusal`]. The stored plan stays.
    pub(crate) fn accept(&mut self, plan: NodePlan) -> Result<Option<Arc<NodePlan>>, Refusal> {
        if plan.node != self.node {
            return Err(Refusal::OtherNode(plan.node));
        }
        follows(&self.held(), &plan.name(), plan.adoption.as_ref())?;
        if let Some(current) = self.current.as_ref().filter(|current| current.generation == plan.generation) {
            // The epoch is no part of what a plan asks for.
            let same = **current == NodePlan { epoch: current.epoch, ..plan.clone() };
            return if same { Ok(None) } else { Err(Refusal::Ambiguous(plan.generation)) };
        }
        check(&plan)?;
        let bytes =
            serde_json::to_vec(&Stored { version: VERSION, plan: &plan }).expect("a plan has only text keys");
        self.slot.store(&bytes)?;
        let plan = Arc::new(plan);
        self.current = Some(Arc::clone(&plan));
        Ok(Some(plan))
    }
}

/// Checks the instances of a plan.
fn check(plan: &NodePlan) -> Result<(), Refusal> {
    let mut addresses = BTreeSet::new();
    for (id, planned) in &plan.instances {
        let why = problem(&planned.spec)
            .or_else(|| (!addresses.insert(planned.spec.address)).then_some("has a duplicate address"));
        if let Some(why) = why {
            return Err(Refusal::Invalid { instance: *id, why });
        }
    }
    Ok(())
}

fn problem(spec: &InstanceSpec) -> Option<&'static str> {
    let is_invalid_name = |name: &String| name.is_empty() || name.contains(['=', '\0']);
    let all_text = spec.command.iter().chain(&spec.args).chain(spec.variables.values());
    if !is_usable(spec.address) {
        Some("has an invalid address")
    } else if !(limits::MEMORY_MIN..=limits::MEMORY_MAX).contains(&spec.memory) {
        Some("has a memory limit out of range")
    } else if spec.command.len() + spec.args.len() > limits::ARGUMENTS
        || spec.variables.len() > limits::ARGUMENTS
    {
        Some("has too many arguments or variables")
    } else if spec.variables.keys().any(is_invalid_name) {
        Some("has a variable whose name is empty or contains '=' or a zero byte")
    } else if all_text.into_iter().any(|text| text.contains('\0')) {
        Some("has a zero byte in its command or variables")
    } else if spec
        .health
        .iter()
        .filter_map(|health| health.port.as_ref())
        .any(|port| !spec.ports.contains_key(port))
    {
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
