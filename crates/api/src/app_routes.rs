//! Routes of apps: how connections reach their instances.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{HostPattern, InstanceId, Name, PathPrefix, RouteId, manifest::RouteMode};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use utoipa::ToSchema;

/// A route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteRow {
    /// Its id.
    pub id: RouteId,
    /// The app's name.
    pub app: Name,
    /// The environment's name.
    pub env: Name,
    /// The process that answers.
    pub process: Name,
    /// The process's port.
    pub port: Name,
    /// How connections are matched to it.
    pub mode: RouteMode,
    /// For `http` and `tls`: the host.
    pub host: Option<HostPattern>,
    /// For `http`: the prefix of paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<PathPrefix>,
    /// For `tcp`: the port that edges listen on.
    pub listen: Option<u16>,
    /// Its lifecycle state.
    pub state: String,
    /// The backends that currently accept its connections.
    pub backends: Vec<BackendRow>,
    /// Why some edges do not listen for it, if any do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// For `tls`: which hosts of other apps its certificate covers. Browsers may send their requests to this route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// One instance behind a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackendRow {
    /// The instance.
    pub instance: InstanceId,
    /// Where it listens.
    pub address: SocketAddr,
}

impl RouteRow {
    /// Its mode and what it matches, as `http shop.example/api`.
    pub fn label(&self) -> String {
        let host = self.host.as_ref().map_or("-", HostPattern::as_str);
        let path = self.path.as_ref().filter(|path| !path.is_root()).map_or("", PathPrefix::as_str);
        match self.mode {
            RouteMode::Tls => format!("tls {host}"),
            RouteMode::Tcp => format!("tcp {}", self.listen.unwrap_or_default()),
            RouteMode::Http => format!("http {host}{path}"),
        }
    }
}

impl Listed for RouteRow {
    const EMPTY: &'static str = "no routes";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Route", |route, _| Cell::text(route.label())),
        ("Environment", |route, _| Cell::Environments(vec![(route.app.clone(), route.env.clone())])),
        ("Port", |route, _| Cell::text(format!("{}:{}", route.process, route.port))),
        ("State", |route, _| Cell::text(&route.state)),
        ("Backends", |route, _| Cell::text(route.backends.len())),
        ("Why", |route, _| Cell::maybe(route.why.as_ref().or(route.warning.as_ref()))),
    ];
}
