//! Decisions about nodes.

use super::{NodeCommand, NodeHealth, access};
use crate::{
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, conflict, done, missing},
    event::{Event, Role},
    network::prefixes::{self, Addressing},
    nodes::settings::{DRAIN_PARALLEL, configure, configured},
    state::{Node, NodeState, State},
    tokens::{check_join_token, create},
};
use holdfast_types::{
    Name, NodeId, TokenId,
    plan::{Capacity, NodeRole},
};
use std::{collections::BTreeSet, sync::Arc};

/// Decides a command about nodes.
pub(crate) fn decide(state: &State, command: &NodeCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        NodeCommand::CreateJoin { token } => Ok(create(None, Role::Join, token, context)),
        NodeCommand::CreateLimitedJoin { token, limits } => {
            access::create_limited_join(token, limits, context)
        }
        NodeCommand::Enrol { join, name, roles, capacity, labels, addressing, credential } => {
            let new = NewNode { name, roles, capacity: *capacity, credential: *credential };
            let mut decision = enrol(state, *join, new, addressing, context)?;
            let labels = state.node_access.admit(*join, roles, labels)?;
            if !labels.is_empty()
                && let Some(node) = decision.done.node
            {
                decision.events.push(configured(node, labels, DRAIN_PARALLEL, *capacity)?);
            }
            Ok(decision)
        }
        NodeCommand::Configure { node, changes } => configure(state, *node, changes),
        NodeCommand::Drain { node } => drain(state, *node),
        NodeCommand::Activate { node } => activate(state, *node),
        NodeCommand::Disable { node, shown, confirmed } => disable(state, *node, shown, confirmed),
        NodeCommand::Revoke { node, confirmed } => access::revoke(state, *node, confirmed),
        NodeCommand::Remove { node, shown, confirmed } => remove(state, *node, shown, confirmed),
        NodeCommand::SetHealth { node, health } => set_health(state, *node, *health),
    }
}

/// A node to enrol.
struct NewNode<'a> {
    name: &'a Name,
    roles: &'a BTreeSet<NodeRole>,
    capacity: Capacity,
    credential: [u8; 32],
}

/// Enrols a new node with a join token, and creates the node's own token. The join token cannot be used again.
fn enrol(
    state: &State,
    join: TokenId,
    new: NewNode<'_>,
    addressing: &Addressing,
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewNode { name, roles, capacity, credential } = new;
    check_join_token(state, join, Role::Join, context.now)?;
    if state.node_names.contains_key(name) {
        return Err(Rejection::NameTaken { what: "node", name: name.clone() });
    }

    let node = NodeId::from_parts(context.now, context.random_bits(0));
    let token = TokenId::from_parts(context.now, context.random_bits(1));
    let (prefix, prefixes_event) = prefixes::assign(state, node, roles, addressing, context)?;

    let mut events = vec![
        Event::NodeEnrolled { node, name: name.clone(), roles: roles.clone(), capacity, prefix, join },
        Event::TokenCreated {
            token,
            org: None,
            name: name.clone(),
            role: Role::Node,
            node: Some(node),
            holder: None,
            hash: credential,
            expires: None,
        },
        Event::NodeActivated { node },
    ];
    events.extend(prefixes_event);
    Ok(done(events, format!("enrolled node {name}")).with_node(node))
}

pub(super) fn find(state: &State, id: NodeId) -> Result<&Arc<Node>, Rejection> {
    state.nodes.get(&id).ok_or_else(|| missing(format!("node {id}")))
}

/// Nothing new on the node from now on.
fn drain(state: &State, id: NodeId) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    let decision = match node.state {
        NodeState::Draining => done(Vec::new(), "already draining"),
        NodeState::Active => {
            done(vec![Event::NodeDraining { node: id }], format!("draining node {}", node.name))
        }
        NodeState::Enrolled | NodeState::Disabled => {
            let is = format!("{:?}", node.state).to_lowercase();
            return Err(conflict(format!("node {}", node.name), is, "be drained"));
        }
    };
    Ok(decision.with_node(id))
}

/// The node takes instances again.
fn activate(state: &State, id: NodeId) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    if node.is_revoked {
        let cannot = "be activated: reinstall its machine, and join it as a new node";
        return Err(conflict(format!("node {}", node.name), "revoked", cannot));
    }
    let decision = match node.state {
        NodeState::Active => done(Vec::new(), "already active"),
        _ => done(vec![Event::NodeActivated { node: id }], format!("node {} accepts instances", node.name)),
    };
    Ok(decision.with_node(id))
}

/// Disables a node: its instances stop at once, whether they can be replaced or not.
fn disable(state: &State, id: NodeId, shown: &Content, confirmed: &Confirmed) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    confirmed.check()?;
    let decision = match node.state {
        NodeState::Disabled => done(Vec::new(), "already disabled"),
        _ => {
            Content::of_node(state, id).unchanged_since(shown)?;
            let disabled = Event::NodeDisabled { node: id, confirmed: confirmed.clone() };
            done(vec![disabled], format!("disabled node {}", node.name))
        }
    };
    Ok(decision.with_node(id))
}

/// The invariant to acknowledge when an offline node is removed: its instances may still run.
pub const PARTIAL_VIEW_REMOVES_NOTHING: &str = "partial_view_removes_nothing";

impl Confirmed {
    /// Whether the user has acknowledged that an offline node is really switched off.
    pub(crate) fn declares_node_off(&self) -> bool {
        self.acknowledged.iter().any(|name| name == PARTIAL_VIEW_REMOVES_NOTHING)
    }
}

/// Removes a disabled node. If it is reachable, its instances must have stopped; if it is offline, the
/// operator must confirm that it is off (`partial_view_removes_nothing`).
fn remove(state: &State, id: NodeId, shown: &Content, confirmed: &Confirmed) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    confirmed.check()?;
    Content::of_removal(state, id).unchanged_since(shown)?;

    let what = format!("node {}", node.name);
    if node.state != NodeState::Disabled {
        let is = format!("{:?}", node.state).to_lowercase();
        return Err(conflict(what, is, "be removed: disable it first"));
    }
    state.node_has_no_volumes(id)?;

    let stopping = state.instances_on(id).filter(|(_, instance)| instance.holds_memory()).count();
    let is_declared_off = confirmed.declares_node_off();
    match node.health {
        NodeHealth::Reachable if stopping > 0 => {
            return Err(conflict(what, format!("still stopping {stopping} instances"), "be removed yet"));
        }
        NodeHealth::Offline if !is_declared_off => {
            return Err(conflict(what, "offline", "be removed until you confirm that it is off"));
        }
        NodeHealth::Reachable | NodeHealth::Offline => {}
    }

    let removed = Event::NodeRemoved { node: id, confirmed: confirmed.clone() };
    Ok(done(vec![removed], format!("removed node {}", node.name)).with_node(id))
}

/// Records the health that the leases of a node show.
fn set_health(state: &State, id: NodeId, health: NodeHealth) -> Result<Decision, Rejection> {
    if find(state, id)?.health == health || state.is_revoked(id) {
        return Ok(Decision::default());
    }
    Ok(done(vec![Event::NodeHealthChanged { node: id, health }], "health recorded"))
}
