//! The overlay network: the public key and endpoint of each node, and the plans that are made from them.
//!
//! A node makes its own key and announces the public half. To rotate it, an operator retires the key; the node then
//! announces a new one, and uses it as soon as that is in its plan, and so in the plans of its peers.
//!
//! A disabled node has no peers, and is no peer of any other.

use crate::{
    decide::{Decision, Rejection, conflict, done, missing},
    event::{Envelope, Event, Subject},
    state::{Node, NodeState, State},
};
use holdfast_types::{
    Generation, Name, NodeId,
    overlay::{Announcement, OverlayDirectory, OverlayMember, OverlayPlan, Peer},
    plan::NodeRole,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// Events of the overlay. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverlayEvent {
    /// A node has a new key or endpoint.
    Announced { node: NodeId, announcement: Announcement },
    /// A node is to replace its key.
    KeyRetired { node: NodeId },
    /// Nodes or servers have other addresses; `None`: they are gone.
    AddressesChanged { hosts: Vec<(NodeId, Option<crate::hosts::Host>)> },
}

impl OverlayEvent {
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Announced { node, .. } => ("node.announced", Subject::Node(*node)),
            Self::KeyRetired { node } => ("node.key_retired", Subject::Node(*node)),
            Self::AddressesChanged { .. } => ("addresses.changed", Subject::Cluster),
        }
    }
}

/// Commands about the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverlayCommand {
    /// A node announces its key and endpoint.
    Announce { node: NodeId, announcement: Announcement },
    /// Has a node replace its key.
    RotateKey { node: NodeId },
}

/// The nodes that have announced a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    members: OrdMap<NodeId, Member>,
    /// The event that last changed the plans.
    generation: Generation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    announcement: Announcement,
    is_key_retired: bool,
}

impl Overlay {
    /// The last announcement of a node.
    pub fn announced(&self, node: NodeId) -> Option<&Announcement> {
        self.members.get(&node).map(|member| &member.announcement)
    }
}

/// Decides a command that announces a node's WireGuard endpoint or rotates its key.
pub(crate) fn decide(state: &State, command: &OverlayCommand) -> Result<Decision, Rejection> {
    let (OverlayCommand::Announce { node, .. } | OverlayCommand::RotateKey { node }) = *command;
    let name = &state.nodes.get(&node).ok_or_else(|| missing(format!("node {node}")))?.name;
    let member = state.overlay.members.get(&node);

    let decision = match command {
        OverlayCommand::Announce { announcement, .. } => {
            if member.is_some_and(|member| member.announcement == *announcement) {
                return Ok(done(Vec::new(), "unchanged").with_node(node));
            }
            check_announcement(state, node, name, announcement)?;

            let event = OverlayEvent::Announced { node, announcement: announcement.clone() };
            done(vec![Event::Overlay(event)], format!("node {name} is at {}", announcement.endpoint))
        }
        OverlayCommand::RotateKey { .. } => {
            let Some(member) = member else {
                return Err(conflict(format!("node {name}"), "not in an overlay network", "rotate its key"));
            };

            let mut events = Vec::new();
            if !member.is_key_retired {
                events.push(Event::Overlay(OverlayEvent::KeyRetired { node }));
            }
            done(events, format!("node {name} is replacing its WireGuard key"))
        }
    };
    Ok(decision.with_node(node))
}

fn check_announcement(
    state: &State,
    node: NodeId,
    name: &Name,
    announcement: &Announcement,
) -> Result<(), Rejection> {
    // WireGuard knows a peer by its key: two nodes with one key would get each other's traffic.
    if state
        .overlay
        .members
        .iter()
        .any(|(id, other)| *id != node && other.announcement.key == announcement.key)
    {
        let why = "is the key of another node; delete overlay/key in the data directory";
        return Err(Rejection::Invalid { what: format!("the WireGuard key of node {name}"), why });
    }

    let ip = announcement.endpoint.ip();
    let port = announcement.endpoint.port();
    // Events do not store a scope.
    let has_scope = announcement.endpoint != SocketAddr::new(ip, port);
    // Every peer would send its encrypted packets into its own tunnel again, without end.
    let mut prefixes = state.nodes.values().flat_map(|node| node.prefixes());
    let is_inside = prefixes.any(|prefix| prefix.contains(ip.to_canonical()));
    if ip.is_unspecified() || ip.is_multicast() || port == 0 || has_scope || is_inside {
        let why = "must be the address and port of one host, outside the prefixes of nodes";
        return Err(Rejection::Invalid { what: format!("the endpoint of node {name}"), why });
    }
    Ok(())
}

/// The generation of the newest overlay plans.
pub fn generation(state: &State) -> Generation {
    state.overlay.generation.max(state.adopted_since())
}

/// Whether a node is in the plans of others.
pub fn is_peer(node: &Node) -> bool {
    node.state != NodeState::Disabled
}

/// The overlay plan of a node. `cluster` is the identity of the log.
pub fn plan(state: &State, cluster: &str, node: NodeId) -> Option<OverlayPlan> {
    let own = state.nodes.get(&node)?;
    let directory =
        if is_peer(own) { directory(state, cluster) } else { directory_of(state, cluster, [node]) };
    directory.into_plan(node)
}

/// The directory from which each node that is a peer makes its plan.
pub fn directory(state: &State, cluster: &str) -> OverlayDirectory {
    let peers = state.nodes.iter().filter(|(_, node)| is_peer(node)).map(|(id, _)| *id);
    directory_of(state, cluster, peers)
}

fn directory_of(state: &State, cluster: &str, nodes: impl IntoIterator<Item = NodeId>) -> OverlayDirectory {
    let mut members = BTreeMap::new();
    for id in nodes {
        let node = &state.nodes[&id];
        let member = OverlayMember {
            role: if node.roles.contains(&NodeRole::Agent) { NodeRole::Agent } else { NodeRole::Edge },
            is_key_retired: state.overlay.members.get(&id).is_some_and(|member| member.is_key_retired),
            peer: as_peer(state, id, node),
        };
        members.insert(id, member);
    }

    let adopted = state.adopted_since();
    OverlayDirectory { cluster: cluster.to_owned(), adopted, generation: generation(state), members }
}

fn as_peer(state: &State, id: NodeId, node: &Node) -> Peer {
    let announced = state.overlay.announced(id).cloned();
    let endpoint = announced.as_ref().map(|announced| announced.endpoint.ip());
    Peer {
        name: node.name.clone(),
        address: node.overlay_address(),
        prefixes: node.prefixes().iter().map(ToString::to_string).collect(),
        announced,
        other_addresses: state.host(id).map(|host| host.others(endpoint).collect()).unwrap_or_default(),
    }
}

impl State {
    /// Updates the members of the overlay network, and bumps the generation of its plan if the event affects a peer.
    pub(crate) fn apply_overlay(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::Overlay(OverlayEvent::Announced { node, announcement }) => {
                let old = self.overlay.members.get(node);
                // A retired key stays retired until the node announces a different one.
                let is_key_retired =
                    old.is_some_and(|old| old.is_key_retired && old.announcement.key == announcement.key);
                let member = Member { announcement: announcement.clone(), is_key_retired };
                let is_new_member = self.overlay.members.insert(*node, member).is_none();
                if is_new_member {
                    self.touch_all_remote_plans(envelope);
                }
            }
            Event::Overlay(OverlayEvent::KeyRetired { node }) => {
                if let Some(member) = self.overlay.members.get_mut(node) {
                    member.is_key_retired = true;
                }
            }
            Event::NodeRemoved { node, .. } => {
                self.overlay.members.remove(node);
            }
            // These events leave the members as they are, but still need a new plan.
            Event::NodeEnrolled { .. }
            | Event::PrefixesAssigned { .. }
            | Event::NodeDisabled { .. }
            | Event::NodeActivated { .. }
            | Event::Overlay(OverlayEvent::AddressesChanged { .. }) => {}
            _ => return,
        }
        self.overlay.generation = self.generation_of(envelope.id);
    }
}
