//! What a request with a node's credential may do: what a disabled node still gets, and each node's share of a server.
//!
//! A node over its share is refused and named. It repeats its requests later, so nothing is lost.

use crate::{
    caller::Caller,
    node_shares::{REQUEST_BURST, REQUESTS_PER_SECOND},
    response::{Result, refused},
    state::ApiState,
};
use axum::http::{HeaderMap, header::USER_AGENT};
use holdfast_api::{Code, operation::Declared, routes};
use holdfast_domain::Actor;
use holdfast_types::{DurationMs, upgrade::ProgramVersion};

/// Counts a request and checks it, if the caller is a node.
pub(super) fn admit(http: &ApiState, operation: &Declared, caller: Option<&Caller>) -> Result<()> {
    let Some(Actor::Node(node)) = caller.map(Caller::actor) else { return Ok(()) };
    // Users decide how many asks a node answers, also too late. An unknown ask costs no more than a refusal.
    if ![routes::ASK.path(), routes::ASK_INPUT.path(), routes::ASK_SESSION.path()].contains(&operation.path) {
        let cost = DurationMs::from_ms(1000 / REQUESTS_PER_SECOND);
        http.node_shares.charge(node, operation.path, cost, REQUEST_BURST, http.core.steady())?;
    }
    check(http, operation, caller)
}

/// Fails for a node that may not have the answer. Also called after the handler: a node can send its body slowly, so
/// that the handler reads a state from after the node was disabled.
pub(super) fn check(http: &ApiState, operation: &Declared, caller: Option<&Caller>) -> Result<()> {
    let Some(caller) = caller else { return Ok(()) };
    let Actor::Node(node) = caller.actor() else { return Ok(()) };
    caller.check_still_valid(http)?;
    if http.core.state().is_disabled(node) && !is_open_to_disabled(operation) {
        let detail = "this node is disabled, so it gets no secrets";
        return Err(refused(Code::Forbidden, detail).with_hint(format!("holdfast nodes activate {node}")));
    }
    Ok(())
}

/// Fails for a node, or a host that wants to become one, whose program is older than the formats of this cluster.
/// Such a program would ignore the parts of a plan that it does not know.
pub(super) fn check_version(
    http: &ApiState,
    operation: &Declared,
    caller: Option<&Caller>,
    headers: &HeaderMap,
) -> Result<()> {
    let state = http.core.state();
    let required = state.required_version();
    let outdated = program_version(headers).filter(|version| *version < required);

    let must_be_current = match caller.map(Caller::actor) {
        Some(Actor::Node(node)) => {
            http.node_shares.set_outdated(node, outdated, http.core.steady());
            // A disabled node may have missed the upgrade. It still has to stop its instances, and to get its turn.
            !state.is_disabled(node) || operation.path == routes::EDGE_STREAM.path()
        }
        _ => operation.path == routes::ENROL.path(),
    };

    if must_be_current && let Some(version) = outdated {
        let detail = format!("this cluster needs Holdfast {required} or newer, and this host runs {version}");
        return Err(
            refused(Code::Conflict, detail).with_hint("install the version of the servers on this host")
        );
    }
    Ok(())
}

/// The version of the Holdfast that has sent a request; `None` for any other client.
fn program_version(headers: &HeaderMap) -> Option<ProgramVersion> {
    headers.get(USER_AGENT)?.to_str().ok()?.strip_prefix("holdfast/")?.parse().ok()
}

/// What a disabled node needs to stop its instances, and to hand out its logs and data. A new operation is closed.
fn is_open_to_disabled(operation: &Declared) -> bool {
    let open = [
        routes::NODE_STATUS.path(),
        routes::AGENT_STREAM.path(),
        routes::EDGE_STREAM.path(),
        routes::NODE_OVERLAY.path(),
        routes::LEASE.path(),
        routes::REPORT.path(),
        routes::NODE_VOLUMES.path(),
        routes::ASK.path(),
        routes::ASK_INPUT.path(),
    ];
    open.contains(&operation.path)
}
