//! Links of the overlay network, as nodes report them to the leader.

use super::Page;
use crate::{metrics::volumes::METRICS_NODES, nodes::overlay::tunnel};
use holdfast_api::Link;
use holdfast_server_http::ApiState;
use std::cmp::Reverse;

/// Links that have metrics of their own, the worst first.
const METRICS_LINKS: usize = 1024;

/// A gauge that each link has.
struct Gauge {
    name: &'static str,
    help: &'static str,
    value: fn(&Link) -> Option<f64>,
}

const GAUGES: [Gauge; 4] = [
    Gauge {
        name: "overlay_link_up",
        help: "1 if the peer answers through the tunnel and large packets pass.",
        value: |link| Some(f64::from(u8::from(link.is_up()))),
    },
    Gauge {
        name: "overlay_link_round_trip_seconds",
        help: "The median round-trip time to the peer.",
        value: |link| link.round_trip_us.map(|us| us as f64 / 1e6),
    },
    Gauge {
        name: "overlay_link_loss_ratio",
        help: "The share of recent probes that were lost.",
        value: |link| Some(f64::from(link.loss_percent) / 100.0),
    },
    Gauge {
        name: "overlay_link_mtu_bytes",
        help: "The measured MTU of the tunnel to the peer.",
        value: |link| link.mtu.map(f64::from),
    },
];

pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    if !http.core.leads() {
        return;
    }
    let state = http.core.state();
    let mut nodes: Vec<_> = state
        .nodes
        .iter()
        .map(|(id, node)| (id, node.name.as_str(), tunnel(&http.core, &state, *id)))
        .collect();
    nodes.sort_by_key(|(_, _, report)| Reverse((report.error.is_some(), report.links_down)));
    nodes.truncate(METRICS_NODES);
    page.head("overlay_links_down", "gauge", "Peers that a node does not reach through its tunnel.");
    for (id, name, report) in &nodes {
        page.line("overlay_links_down", &[("node", &id.to_string()), ("name", name)], report.links_down);
    }
    page.head("overlay_failed", "gauge", "1 if a node could not set up its tunnel.");
    for (id, name, report) in &nodes {
        let id = id.to_string();
        let labels = [("node", id.as_str()), ("name", *name)];
        page.line("overlay_failed", &labels, u8::from(report.error.is_some()));
    }
    let links = nodes.iter().flat_map(|(_, name, report)| report.links.iter().map(move |link| (*name, link)));
    let mut links: Vec<(&str, &Link)> = links.collect();
    links.sort_by_key(|(_, link)| (link.is_up(), Reverse(link.loss_percent)));
    links.truncate(METRICS_LINKS);
    for Gauge { name: gauge, help, value } in GAUGES {
        page.head(gauge, "gauge", help);
        for (name, link) in &links {
            if let Some(value) = value(link) {
                page.line(gauge, &[("name", name), ("peer", link.peer.as_str())], value);
            }
        }
    }
}
