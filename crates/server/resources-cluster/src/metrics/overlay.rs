//! Links of the overlay network, as nodes report them to the leader.

use super::Page;
use crate::{metrics::volumes::METRICS_NODES, nodes::overlay::Tunnels};
use holdfast_api::{Link, OverlayReport};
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

/// A node with the last report about its tunnel.
struct NodeTunnel<'a> {
    id: String,
    name: &'a str,
    report: OverlayReport,
}

impl NodeTunnel<'_> {
    fn labels(&self) -> [(&'static str, &str); 2] {
        [("node", &self.id), ("name", self.name)]
    }
}

/// Writes the metrics of the tunnels between nodes. Does nothing on a follower, since nodes report only to the leader.
pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    if !http.core.leads() {
        return;
    }

    let state = http.core.state();
    let tunnels = Tunnels::new(&http.core, &state);
    let mut nodes = Vec::new();
    for (id, node) in &state.nodes {
        nodes.push(NodeTunnel { id: id.to_string(), name: node.name.as_str(), report: tunnels.of(*id) });
    }

    // The number of series is limited. Nodes whose tunnel has failed come first, then those with the most links down.
    nodes.sort_by_key(|node| {
        let has_failed = node.report.error.is_some();
        (Reverse(has_failed), Reverse(node.report.links_down))
    });
    nodes.truncate(METRICS_NODES);

    page.head("overlay_links_down", "gauge", "Peers that a node does not reach through its tunnel.");
    for node in &nodes {
        page.line("overlay_links_down", &node.labels(), node.report.links_down);
    }

    page.head("overlay_failed", "gauge", "1 if a node could not set up its tunnel.");
    for node in &nodes {
        page.line("overlay_failed", &node.labels(), u8::from(node.report.error.is_some()));
    }

    let mut links: Vec<(&str, &Link)> = Vec::new();
    for node in &nodes {
        links.extend(node.report.links.iter().map(|link| (node.name, link)));
    }

    // Links that are down come first, then those with the highest loss.
    links.sort_by_key(|(_, link)| (link.is_up(), Reverse(link.loss_percent)));
    links.truncate(METRICS_LINKS);

    for gauge in GAUGES {
        page.head(gauge.name, "gauge", gauge.help);
        for (node_name, link) in &links {
            if let Some(value) = (gauge.value)(link) {
                page.line(gauge.name, &[("name", node_name), ("peer", link.peer.as_str())], value);
            }
        }
    }
}
