//! The network of instances across hosts: prefixes of nodes, and which remote instances a node has to know.
//!
//! The reasons are in docs/internals/network.md.

pub(crate) mod confinement;
pub mod hosts;
pub(crate) mod new_hosts;
pub mod overlay;
pub(crate) mod prefixes;
pub(crate) mod remote_instances;
pub(crate) mod service_addresses;
pub(crate) mod service_names;

use holdfast_types::{
    EnvId, Generation, Name, NodeId, OrgId,
    network::{IpPrefix, Ranges},
};
use imbl::{OrdMap, OrdSet};
use remote_instances::LastChanges;
use serde::{Deserialize, Serialize};

/// The state of the network.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// The ranges that new prefixes come from.
    pub ranges: Ranges,
    /// Every prefix that a node ever had. A removed host may still run, so none is assigned twice.
    assigned: OrdSet<IpPrefix>,
    /// The number of instances of each environment on each node.
    hosted: OrdMap<(NodeId, EnvId), u32>,
    /// `allow_from` in reverse: the org, app and name of a client, and an environment that admits it.
    grants: OrdSet<((OrgId, Name, Name), EnvId)>,
    /// When instances last changed that the hosts of an environment know.
    changed: OrdMap<EnvId, LastChanges>,
    /// The addresses of nodes and servers; empty while all are on one machine.
    hosts: OrdMap<NodeId, hosts::Host>,
    /// When edges, prefixes, addresses or the ports of edges last changed, which all nodes know.
    all_changed: Generation,
    /// The service addresses of processes.
    service_blocks: service_addresses::Blocks,
}
