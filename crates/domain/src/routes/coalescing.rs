//! TLS routes that can get the requests of other apps.
//!
//! A browser uses one HTTP/2 connection for all hosts that its certificate covers and that have the same address (RFC
//! 9113, 9.1.1). An edge that passes TLS through sees only the first of them.

use crate::{
    observed::Observed,
    state::{Route, State},
};
use holdfast_types::{HostPattern, manifest::RouteMode};
use std::collections::BTreeSet;

/// Hosts of other apps that a warning about such a certificate names.
const COVERED_HOSTS_SHOWN: usize = 3;

/// Which hosts of other environments the certificates behind a TLS route cover. Those of other orgs are not named.
pub fn warning(state: &State, observed: &Observed, route: &Route) -> Option<String> {
    if route.matches.mode() != RouteMode::Tls {
        return None;
    }
    let mut names = BTreeSet::<&HostPattern>::new();
    for (id, instance) in state.instances_of(route.env).filter(|(_, one)| one.process == route.process) {
        let certified = observed.agent(instance.node).into_iter().flat_map(|agent| &agent.ports.certified);
        names.extend(certified.filter(|(of, _)| *of == id).map(|(_, name)| name));
    }
    if names.is_empty() {
        return None;
    }
    let covered = state.routes.values().filter(|other| other.env != route.env).filter_map(|other| {
        let host = other.matches.host().filter(|host| names.iter().any(|name| name.overlaps(host)))?;
        let env = state.envs.get(&other.env)?;
        Some(if state.org_of(other.env) == state.org_of(route.env) {
            format!("{host} of {}/{}", state.apps.get(&env.app)?.name, env.name)
        } else {
            "a host of another org".to_owned()
        })
    });
    let covered = Vec::from_iter(covered.take(COVERED_HOSTS_SHOWN).collect::<BTreeSet<_>>()).join(", ");
    (!covered.is_empty()).then(|| {
        format!(
            "its certificate also covers {covered}: with HTTP/2, browsers can send those requests to this app"
        )
    })
}
