//! Routes of apps: how connections reach their instances.

use crate::pagination::{Cell, Column, Listed};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use types::{HostName, InstanceId, Name, RouteId, manifest::RouteMode};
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
    /// For `tls`: the server name.
    pub host: Option<HostName>,
    /// For `tcp`: the port that edges listen on.
    pub listen: Option<u16>,
    /// Its lifecycle state.
    pub state: String,
    /// The backends that currently accept its connections.
    pub backends: Vec<BackendRow>,
    /// Why some edges do not listen for it, if any do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// One instance behind a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackendRow {
    /// The instance.
    pub instance: InstanceId,
    /// Where it listens.
    pub address: SocketAddr,
}

impl Listed for RouteRow {
    const EMPTY: &'static str = "no routes";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Route", |route, _| match route.mode {
            RouteMode::Tls => {
                Cell::text(format!("tls {}", route.host.as_ref().map_or("-", HostName::as_str)))
            }
            RouteMode::Tcp => Cell::text(format!("tcp {}", route.listen.unwrap_or_default())),
        }),
        ("Environment", |route, _| Cell::Environments(vec![(route.app.clone(), route.env.clone())])),
        ("Port", |route, _| Cell::text(format!("{}:{}", route.process, route.port))),
        ("State", |route, _| Cell::text(&route.state)),
        ("Backends", |route, _| Cell::text(route.backends.len())),
        ("Why", |route, _| Cell::maybe(route.why.as_ref())),
    ];
}
