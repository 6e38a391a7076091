//! Checks that a calling node has the role that its request needs.

use crate::{
    response::{Result, refused},
    state::Http,
};
use holdfast_api::Code;
use holdfast_domain::State;
use holdfast_types::{NodeId, plan::NodeRole};

/// Fails if a node was not enrolled with this role, or is revoked.
pub fn check_role(state: &State, node: NodeId, role: NodeRole) -> Result<()> {
    let found = state.nodes.get(&node).filter(|found| !found.is_revoked);
    let found = found.ok_or_else(|| refused(Code::Forbidden, "this node is not known any more"))?;
    if found.roles.contains(&role) {
        return Ok(());
    }
    let role = match role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    };
    Err(refused(Code::Forbidden, format!("node {} is not enrolled as {role}", found.name)))
}

/// Fails unless the node has an agent whose reports are about this log.
pub fn check_agent(http: &Http, node: NodeId) -> Result<()> {
    check_role(&http.core.state(), node, NodeRole::Agent)?;
    // A log that was restored to an older state does not know these instances, and the agent must keep its reports. The
    // node's plan shows whether this is the case.
    if let Some(why) = http.core.foreign_plan_error(node) {
        return Err(refused(Code::Conflict, why));
    }
    if !http.core.heartbeats().has_reported(node, NodeRole::Agent) {
        let detail = "this server does not know yet which plan the node's agent holds";
        return Err(refused(Code::Unavailable, detail).with_hint("renew the lease, and report it again"));
    }
    if http.core.heartbeats().is_switching(node) {
        let detail = "the node's agent still acts on a plan of another log";
        return Err(refused(Code::Unavailable, detail).with_hint("report it again under the new plan"));
    }
    Ok(())
}
