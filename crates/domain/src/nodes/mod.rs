//! Nodes: enrolled, drained, disabled, revoked, removed.

pub(crate) mod access;
pub(crate) mod decide;
mod labels_and_drain_limit;
mod removal_preview;
pub(crate) mod state;

use self::access::JoinLimits;
use crate::{
    confirmation::{Confirmed, Content},
    tokens::NewToken,
};
use holdfast_types::{
    Labels, Name, NodeId, TokenId,
    plan::{Capacity, NodeRole},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Whether the leases of a node are current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeHealth {
    /// The lease of the node is current.
    Reachable,
    /// The lease of the node ran out a while ago.
    Offline,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeCommand {
    /// Makes a token that enrols one node.
    CreateJoin { token: NewToken },
    /// The same for a node with fixed roles or labels.
    CreateLimitedJoin { token: NewToken, limits: JoinLimits },
    /// A node presents a join token and gets its credential.
    Enrol {
        join: TokenId,
        name: Name,
        roles: BTreeSet<NodeRole>,
        capacity: Capacity,
        labels: Labels,
        addressing: crate::Addressing,
        credential: [u8; 32],
    },
    /// Sets and removes labels, and sets how many instances move at a time when the node is drained.
    Configure { node: NodeId, set: Labels, remove: BTreeSet<Name>, drain_parallel: Option<u32> },
    /// The node takes no new instances, and the present ones move away.
    Drain { node: NodeId },
    /// The node takes instances again.
    Activate { node: NodeId },
    /// The node takes no instances, routes nothing, and stops what it runs. `shown` is what was confirmed.
    Disable { node: NodeId, shown: Content, confirmed: Confirmed },
    /// The node is cut off for good. The confirmation is bound to nothing that the node can change.
    Revoke { node: NodeId, confirmed: Confirmed },
    /// Removes a disabled node.
    Remove { node: NodeId, shown: Content, confirmed: Confirmed },
    /// The reconciler records the health that the node's leases show.
    SetHealth { node: NodeId, health: NodeHealth },
}
