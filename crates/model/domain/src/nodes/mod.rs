//! Nodes: enrolled, drained, disabled, revoked, removed.

pub(crate) mod access;
pub(crate) mod decide;
mod removal_preview;
mod settings;
pub(crate) mod state;

use self::access::JoinLimits;
use crate::{
    confirmation::{Confirmed, Content},
    tokens::NewToken,
};
use holdfast_types::{
    ByteSize, Labels, MilliCpu, Name, NodeId, TokenId,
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

/// Changes to the settings of a node. What is absent stays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeChanges {
    pub labels: Labels,
    pub remove_labels: BTreeSet<Name>,
    /// How many instances move at a time when the node is drained.
    pub drain_parallel: Option<u32>,
    /// The memory that the node offers to instances.
    pub memory: Option<ByteSize>,
    /// The processor time that it offers to them.
    pub cpu: Option<MilliCpu>,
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
    /// Changes the settings of a node.
    Configure { node: NodeId, changes: NodeChanges },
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
