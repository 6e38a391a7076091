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

/// Warns if a certificate behind a TLS route covers a host of another environment, which is not named: the reader may have
/// no role on it.
pub fn warning(state: &State, observed: &Observed, route: &Route) -> Option<String> {
    if route.matches.mode() != RouteMode::Tls {
        return None;
    }
    let mut names = BTreeSet::<&HostPattern>::new();
    for (id, instance) in state.instances_of(route.env).filter(|(_, one)| route.leads_to(&one.process)) {
        let certified = observed.agent(instance.node).into_iter().flat_map(|agent| &agent.ports.certified);
        names.extend(certified.filter(|(of, _)| *of == id).map(|(_, name)| name));
    }
    if names.is_empty() {
        return None;
    }
    let others = state.routes.values().filter(|other| other.env != route.env);
    let mut hosts = others.filter_map(|other| other.matches.host());
    let name = hosts.find_map(|host| names.iter().find(|name| name.overlaps(&host)))?;
    Some(format!(
        "its certificate for {name} also covers a host of another environment: with HTTP/2, browsers can send those \
         requests to this app"
    ))
}
