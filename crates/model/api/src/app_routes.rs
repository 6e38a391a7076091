//! Routes of apps: how connections reach their instances.

use crate::pagination::{Cell, Column, Listed};
use crate::state_label::{StateClass, StateLabel};
use holdfast_types::{
    HostName, HostPattern, InstanceId, Name, PathPrefix, RouteId,
    manifest::{BasicAuth, RouteMode},
    named_enum,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

named_enum! {
    /// The lifecycle state of a route.
    #[derive(JsonSchema)]
    pub enum RouteState {
        /// A deploy has asked for it.
        Requested = "requested",
        /// The route is accepted, and not every edge has it yet.
        Validated = "validated",
        /// Every edge has it.
        Active = "active",
        /// The route has changed, and not every edge has the change yet.
        Updating = "updating",
    }
}

impl From<RouteState> for StateLabel {
    fn from(state: RouteState) -> Self {
        let class = match state {
            RouteState::Active => StateClass::Good,
            RouteState::Requested | RouteState::Validated | RouteState::Updating => StateClass::Busy,
        };
        Self { word: state.as_str(), class }
    }
}

/// A route: a host name or a port that leads to a process of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteRow {
    /// The id of the route, as in `rte_…`.
    pub id: RouteId,
    /// The name of the app that the route belongs to.
    pub app: Name,
    /// The name of the environment that the route belongs to.
    pub env: Name,
    /// The process that answers; none for a redirect.
    pub process: Option<Name>,
    /// The name of the port of the process that the route leads to.
    pub port: Option<Name>,
    /// The target that clients are sent to, if the route is a redirect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect_to: Option<String>,
    /// The networks of the clients that it serves; absent means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_from: Vec<String>,
    /// The user name that clients must give, and the name of the secret with their password; absent means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    /// Whether visitors must log in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub login: bool,
    /// With `login`: the paths that need none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_paths: Vec<PathPrefix>,
    /// How connections are matched to it.
    pub mode: RouteMode,
    /// The host name of an `http` or `tls` route.
    pub host: Option<HostPattern>,
    /// The prefix of the paths that an `http` route matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<PathPrefix>,
    /// For `http`, unless its host is a wildcard: its address in a browser.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The port that edges listen on for a `tcp` or `udp` route.
    pub listen: Option<u16>,
    /// The point that the route has reached in its lifecycle.
    pub state: RouteState,
    /// The backends that currently accept its connections.
    pub backends: Vec<BackendRow>,
    /// Why some edges do not listen for it, if any do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// For `tls`: which hosts of other apps its certificate covers. Browsers may send their requests to this route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Whether the route exists by a grant of another environment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub granted: bool,
    /// The grants that its environment has given for its host, or for names that overlap it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<RouteGrant>,
}

/// The permission for another environment of the org to route a host name that this environment owns, a wildcard over
/// it, or a name below its wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteGrant {
    /// The host, as the other environment's route has it.
    pub host: HostPattern,
    /// The grantee's routes must be at or below this path; `/` by default.
    #[serde(default)]
    pub path: PathPrefix,
    /// The grantee's app, which need not exist yet.
    pub app: Name,
    /// The name of the environment that gets the grant.
    pub env: Name,
}

/// Withdraw the grants for a host and an environment, for all paths. The routes that needed them are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteGrantWithdrawal {
    /// The host of the grants.
    pub host: HostPattern,
    /// The app of the other environment.
    pub app: Name,
    /// The name of the environment that loses the grant.
    pub env: Name,
}

/// The domain below which HTTP routes without a host get their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppDomain {
    /// The domain below which routes without a host get their names; `localhost` by default.
    pub domain: HostName,
}

/// One instance behind a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackendRow {
    /// The instance that edges send connections to.
    pub instance: InstanceId,
    /// The address and port at which the instance listens.
    pub address: SocketAddr,
}

impl RouteRow {
    /// The route's mode and what it matches, as `http shop.example/api`.
    pub fn label(&self) -> String {
        let mode = match self.mode {
            RouteMode::Tls => "tls",
            RouteMode::Tcp => "tcp",
            RouteMode::Udp => "udp",
            RouteMode::Http => "http",
        };
        format!("{mode} {}", self.address())
    }

    /// The route's host and path, or the port that edges listen on.
    pub fn address(&self) -> String {
        let host = self.host.as_ref().map_or("-", HostPattern::as_str);
        let path = self.path.as_ref().filter(|path| !path.is_root()).map_or("", PathPrefix::as_str);
        match self.mode {
            RouteMode::Tls => host.to_owned(),
            RouteMode::Tcp | RouteMode::Udp => self.listen.unwrap_or_default().to_string(),
            RouteMode::Http => format!("{host}{path}"),
        }
    }

    /// Where it leads, and for which clients: `web:http`, `shop.example (redirect), only from 192.0.2.0/24`.
    pub fn target(&self) -> String {
        let target = match self.process.as_ref().zip(self.port.as_ref()) {
            Some((process, port)) => format!("{process}:{port}"),
            None => format!("{} (redirect)", self.redirect_to.as_deref().unwrap_or("-")),
        };
        let target = match &self.basic_auth {
            Some(BasicAuth { user, secret }) => format!("{target}, for {user} with the password in {secret}"),
            None => target,
        };
        let target = match (self.login, &self.public_paths[..]) {
            (false, _) => target,
            (true, []) => format!("{target}, after a login"),
            (true, [one]) => format!("{target}, after a login except for {one}"),
            (true, [first, more @ ..]) => {
                format!("{target}, after a login except for {first} and {} more", more.len())
            }
        };
        match &self.allow_from[..] {
            [] => target,
            [one] => format!("{target}, only from {one}"),
            [first, more @ ..] => format!("{target}, only from {first} and {} more", more.len()),
        }
    }

    /// The command that prints the password of a preview's route, if it has one.
    pub fn password_command(&self) -> Option<String> {
        let secret = &self.basic_auth.as_ref()?.secret;
        Some(format!("holdfast secrets show {secret} --app {} --env {}", self.app, self.env))
    }

    /// Describes how the route shares its host with other environments; empty if it does not.
    pub fn sharing(&self) -> String {
        let mut parts = Vec::new();
        if self.granted {
            parts.push("by grant".to_owned());
        }
        for grant in &self.grants {
            parts.push(format!("{} to {}/{}", grant.route(), grant.app, grant.env));
        }
        parts.join(", ")
    }
}

impl RouteGrant {
    /// The host and path of the grant, as `shop.example/blog`.
    pub fn route(&self) -> String {
        format!("{}{}", self.host, if self.path.is_root() { "" } else { self.path.as_str() })
    }
}

impl Listed for RouteGrant {
    const EMPTY: &'static str = "no grants";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Route", |grant, _| Cell::text(grant.route())),
        ("Granted to", |grant, _| Cell::text(format!("{}/{}", grant.app, grant.env))),
    ];
}

impl RouteRow {
    /// The state for people. A route that every edge has is not called active while an edge keeps it closed, or while its
    /// process has no ready instance.
    pub fn state_label(&self) -> StateLabel {
        let word = match self.state {
            RouteState::Active if self.why.is_some() => "degraded",
            RouteState::Active if self.process.is_some() && self.backends.is_empty() => "no backends",
            state => return state.into(),
        };
        StateLabel { word, class: StateClass::Warning }
    }
}

impl Listed for RouteRow {
    const EMPTY: &'static str = "no routes";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Route", |route, _| Cell::text(route.label())),
        ("Environment", |route, _| Cell::Environments(vec![(route.app.clone(), route.env.clone())])),
        ("Port", |route, _| Cell::text(route.target())),
        ("State", |route, _| Cell::state(route.state_label())),
        ("Backends", |route, _| Cell::text(route.backends.len())),
        ("Shared", |route, _| Cell::text(route.sharing())),
        ("Why", |route, _| Cell::maybe(route.why.as_ref().or(route.warning.as_ref()))),
    ];
}
