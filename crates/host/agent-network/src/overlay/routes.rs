//! The routes into the tunnel.
//!
//! Every prefix in the overlay also has an *unreachable* route with a higher metric. It takes over when the interface
//! is gone, so packets between hosts never follow the default route unencrypted. These routes stay until a reboot:
//! instances may still send to a removed node.

use super::wireguard::ip;
use crate::overlay::link_health::OVERLAY_MTU_MIN;
use holdfast_agent_host::command::ToolError;
use holdfast_types::plan::NodeRole;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::Ipv6Addr,
};

/// The routing protocol number that marks these routes; iproute2 has no name for it.
const PROTOCOL: &str = "104";
/// The metric of *unreachable* routes.
const UNREACHABLE_METRIC: u32 = 8200;

#[derive(Debug, Deserialize)]
struct Route {
    dst: String,
    #[serde(default)]
    dev: String,
    #[serde(default)]
    metric: u32,
    #[serde(default)]
    metrics: Vec<Metrics>,
}

#[derive(Debug, Deserialize)]
struct Metrics {
    mtu: Option<u16>,
}

/// The routes of overlays on this host.
#[derive(Debug)]
pub(super) struct Routes(Vec<Route>);

impl Routes {
    /// Reads them from the kernel.
    pub(super) async fn read() -> Result<Self, ToolError> {
        let listed = ip(&["-json", "route", "show", "table", "all", "proto", PROTOCOL], "").await?;
        serde_json::from_str(&listed).map(Self).map_err(|error| ToolError::new("ip route", &error))
    }

    /// The commands that add missing *unreachable* routes.
    pub(super) fn guard<'a>(&self, prefixes: impl Iterator<Item = &'a String>) -> String {
        let guards = self.0.iter().filter(|route| route.metric == UNREACHABLE_METRIC);
        let guarded: BTreeSet<&String> = guards.map(|route| &route.dst).collect();

        let mut lines = String::new();
        for prefix in prefixes.filter(|prefix| !guarded.contains(prefix)) {
            lines +=
                &format!("route replace unreachable {prefix} proto {PROTOCOL} metric {UNREACHABLE_METRIC}\n");
        }
        lines
    }

    /// The commands that route exactly these prefixes into an interface, each with its MTU. A route keeps its MTU
    /// until that is measured, and a new one starts with the smallest.
    pub(super) fn sync_commands(
        &self,
        name: &str,
        role: NodeRole,
        source: Ipv6Addr,
        wanted: &BTreeMap<&String, Option<u16>>,
    ) -> String {
        // If an agent and an edge are two nodes on one host, instances need the agent's tunnel.
        let metric = if role == NodeRole::Agent { 512 } else { 513 };
        let own = self.0.iter().filter(|route| route.dev == name);
        let present: BTreeMap<&String, Option<u16>> =
            own.map(|route| (&route.dst, route.metrics.iter().find_map(|metrics| metrics.mtu))).collect();

        let mut lines = String::new();
        for prefix in present.keys().filter(|prefix| !wanted.contains_key(**prefix)) {
            let _ = writeln!(lines, "route del {prefix} dev {name}");
        }
        for (prefix, measured) in wanted {
            let old = present.get(prefix).copied().flatten();
            let mtu = measured.or(old).unwrap_or(OVERLAY_MTU_MIN);
            if old != Some(mtu) {
                let source = if prefix.contains(':') { format!(" src {source}") } else { String::new() };
                let to = format!("dev {name} proto {PROTOCOL} metric {metric} mtu {mtu}{source}");
                let _ = writeln!(lines, "route replace {prefix} {to}");
            }
        }
        lines
    }
}

/// Runs commands of `ip`. One that fails does not stop the others.
pub(super) async fn run(lines: &str) -> Result<(), ToolError> {
    if lines.is_empty() { Ok(()) } else { ip(&["-force", "-batch", "-"], lines).await.map(drop) }
}
