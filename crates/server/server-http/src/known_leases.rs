//! The last whole lease of each role, so that the role can renew it with a ping (docs/internals/hosts.md).

use holdfast_api::LeaseAnswer;
use holdfast_domain::State;
use holdfast_types::{
    NodeId,
    plan::{Lease, NodeRole},
    upgrade::Installation,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A lease or a ping with a longer body is not kept, so its node sends the whole lease each time. A thousand instances fit.
pub const KNOWN_LEASE_BYTES_MAX: usize = 512 << 10;

/// A lease as its node has sent it, and what the node was told.
#[derive(Debug)]
pub struct KnownLease {
    /// A random text, by which pings name it. It changes with the answer.
    pub id: String,
    pub lease: Lease,
    pub installation: Option<Installation>,
    /// Without the times, and without the list of instance sources.
    pub answer: LeaseAnswer,
}

/// Empty while its lease is being renewed.
type Slot = Option<Box<KnownLease>>;

/// At most one lease for each role of each node.
#[derive(Debug, Default)]
pub struct KnownLeases(Mutex<BTreeMap<(NodeId, NodeRole), Slot>>);

impl KnownLeases {
    /// Takes out the lease of a role, if it has this id. It is put back when it has been renewed.
    pub fn take(&self, node: NodeId, role: NodeRole, id: &str) -> Option<Box<KnownLease>> {
        self.0.lock().get_mut(&(node, role))?.take_if(|known| known.id == id)
    }

    /// The id of the lease that is kept for a role.
    pub fn id_of(&self, node: NodeId, role: NodeRole) -> Option<String> {
        Some(self.0.lock().get(&(node, role))?.as_ref()?.id.clone())
    }

    /// Keeps a lease in the place of its role's last one.
    pub fn keep(&self, state: &State, node: NodeId, known: Box<KnownLease>) {
        let mut leases = self.0.lock();
        leases.insert((node, known.lease.role), Some(known));

        // A node has at most two roles, so with more leases some belong to removed nodes.
        if leases.len() > 2 * state.nodes.len() {
            leases.retain(|(node, _), _| state.nodes.contains_key(node));
        }
    }
}
