//! Ports in use, for commands that assign ports to routes.

use holdfast_domain::{NodeHealth, Ports, State, plan::Observed};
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
    let wait_end = observations.snapshot().since.plus(limits::LEASE_SUSPECT);
    let left = wait_end.since(http.core.now()).min(limits::LEASE_SUSPECT);
    let until = Instant::now() + left.into();

    loop {
        let state = http.core.state();
        let observed = observations.snapshot();
        let is_over = Instant::now() >= until;
        let must_wait =
            !is_over && Ports::are_needed_for(&state, manifest) && awaits_edge_report(&state, &observed);
        if !must_wait {
            let ports = Ports::known(&state, &observed);
            return (state, ports);
        }
        let _changed_or_late = tokio::time::timeout_at(until, changed.changed()).await;
    }
}

/// Whether a reachable edge has not reported since this server started.
fn awaits_edge_report(state: &State, observed: &Observed) -> bool {
    state.nodes.iter().any(|(id, node)| {
        let is_reachable_edge = node.roles.contains(&NodeRole::Edge) && node.health == NodeHealth::Reachable;
        let has_reported = observed.nodes.get(id).is_some_and(|status| status.edge.is_some());
        is_reachable_edge && !has_reported
    })
}
