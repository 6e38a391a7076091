//! Ports in use, for commands that assign ports to routes.

use holdfast_domain::{Ports, State, plan::Observed};
use holdfast_server_http::Http;
use holdfast_types::{limits, manifest::Manifest, plan::NodeRole};
use std::sync::Arc;
use tokio::time::Instant;

pub(crate) fn now(http: &Http) -> Ports {
    Ports::known(&http.core.state(), &http.core.heartbeats().snapshot())
}

/// The ports in use, for a manifest. A server that has just started does not know yet which are in use on the machines of
/// edges. If the manifest needs a new port, this waits until they have reported, for up to [`limits::LEASE_SUSPECT`].
pub(crate) async fn for_manifest(http: &Http, manifest: &Manifest) -> (Arc<State>, Ports) {
    let observations = http.core.heartbeats();
    let mut changed = observations.changed();
    let left = observations
        .snapshot()
        .since
        .plus(limits::LEASE_SUSPECT)
        .since(http.core.now())
        .min(limits::LEASE_SUSPECT);
    let until = Instant::now() + left.into();
    loop {
        let state = http.core.state();
        let observed = observations.snapshot();
        let is_over = Instant::now() >= until;
        if is_over || !Ports::are_needed_for(&state, manifest) || !is_unheard(&state, &observed) {
            let ports = Ports::known(&state, &observed);
            return (state, ports);
        }
        let _changed_or_late = tokio::time::timeout_at(until, changed.changed()).await;
    }
}

/// Whether a reachable edge has not reported since this server started.
fn is_unheard(state: &State, observed: &Observed) -> bool {
    let is_live = |node: &holdfast_domain::state::Node| {
        node.roles.contains(&NodeRole::Edge) && node.health == holdfast_domain::NodeHealth::Reachable
    };
    let mut edges = state.nodes.iter().filter(|(_, node)| is_live(node));
    edges.any(|(id, _)| observed.nodes.get(id).is_none_or(|seen| seen.edge.is_none()))
}
