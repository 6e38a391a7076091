//! Host names of servers, which no route may have.
//!
//! An app on such a name would get the cookies of the web console and a certificate for its name, and could pose as its
//! login page. Therefore
//! - no route gets the name; edges refuse it as well, whatever their plan says;
//! - only roles that may work on the machines get a wildcard over it, and edges leave the name out of that wildcard.
//!
//! As with [ports](super::ports), only new routes are checked.

use super::ports::is_privileged;
use crate::{event::Actor, state::State};
use holdfast_types::{HostName, HostPattern, plan::RouteMatch};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostRefusal {
    #[error("routes[{index}].host: {name} is the name of a Holdfast server; choose another host")]
    Reserved { index: usize, name: HostName },
    #[error(
        "a developer cannot route {wildcard}, which covers the Holdfast server {name}: list the hosts, or have an \
         owner, admin or operator apply it once"
    )]
    Wildcard { wildcard: HostPattern, name: HostName },
}

impl HostRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Reserved { .. } => "invalid_manifest",
            Self::Wildcard { .. } => "forbidden",
        }
    }
}

/// Checks the host of a new route, which has this index in its manifest.
pub(crate) fn check(
    names: &BTreeSet<HostName>,
    state: &State,
    actor: Actor,
    index: usize,
    route: &RouteMatch,
) -> Result<(), HostRefusal> {
    let Some(host) = route.host() else { return Ok(()) };
    let Some(name) = names.iter().find(|name| host.covers(name.as_str())).cloned() else { return Ok(()) };
    match host.wildcard_parent() {
        None => Err(HostRefusal::Reserved { index, name }),
        Some(_) if is_privileged(state, actor) => Ok(()),
        Some(_) => Err(HostRefusal::Wildcard { wildcard: host, name }),
    }
}

/// Why edges do not serve a route that was created before a server got its name.
pub(crate) fn closed(names: &BTreeSet<HostName>, route: &RouteMatch) -> Option<String> {
    let name = route.host()?.exact().filter(|name| names.contains(name))?;
    Some(format!(
        "{name} is the name of a Holdfast server, so edges do not serve it: choose another host, or give the server \
         another name"
    ))
}
