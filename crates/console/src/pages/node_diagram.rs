//! A drawing of hosts, their instances and the links between them.
//!
//! Hosts are boxes in a column, and links are arcs beside it, so that no line crosses a box. A state is shown by dashes
//! and words, never by colour. The tables of the page say the same for screen readers.

use holdfast_api::{Link, NodeRow};
use maud::{Markup, html};

/// Hosts that are drawn; the tables have all.
const HOSTS: usize = 12;
/// With more hosts than this only links with a problem have a label.
const LABELLED_HOSTS: usize = 5;
/// Processes that are named in a box.
const PROCESSES: usize = 4;
/// Characters that fit in a line of a box.
const LINE_CHARS: usize = 42;
const BOX_WIDTH: usize = 380;
const BOX_HEIGHT: usize = 136;
/// From the top of a box to the top of the next.
const STEP: usize = BOX_HEIGHT + 14;
const LINE_HEIGHT: usize = 20;
/// How much further out an arc reaches for each host that it passes.
const ARC_STEP: usize = 170;

/// The drawing, which is updated while the page is open.
pub(super) fn drawing(all: &[NodeRow]) -> Markup {
    let nodes = &all[..all.len().min(HOSTS)];
    let pairs = (0..nodes.len()).flat_map(|from| (from + 1..nodes.len()).map(move |to| (from, to)));
    let links: Vec<_> =
        pairs.filter_map(|(from, to)| Some((from, to, worse(&nodes[from], &nodes[to])?))).collect();
    let is_crowded = nodes.len() > LABELLED_HOSTS;
    let reach = |from: usize, to: usize| (to - from) * if is_crowded { ARC_STEP / 3 } else { ARC_STEP } - 30;
    let width = BOX_WIDTH + links.iter().map(|(from, to, _)| reach(*from, *to) + ARC_STEP).max().unwrap_or(2);
    let down = links.iter().filter(|(.., link)| !link.is_up()).count();
    let summary = format!("Hosts: {}. Links: {}, of which {down} down.", nodes.len(), links.len());
    html! {
        div #hosts data-renewed {
            @if !nodes.is_empty() {
                div .scroll role="region" aria-label="Drawing of hosts and links" tabindex="0" {
                    svg .hosts role="img" aria-label=(summary) width=(width) height=(nodes.len() * STEP) {
                        @for (from, to, link) in &links { (arc(*from, *to, reach(*from, *to), link)) }
                        @for (from, to, link) in links.iter().filter(|(.., link)| !is_crowded || !link.is_up()) {
                            text .label x=(BOX_WIDTH + reach(*from, *to) + 6) y=((middle(*from) + middle(*to)) / 2) { (label(link)) }
                        }
                        @for (index, node) in nodes.iter().enumerate() { (host(index, node)) }
                    }
                }
            }
            @if all.len() > HOSTS { p .note { "The drawing has the first " (HOSTS) " of " (all.len()) " hosts." } }
        }
    }
}

/// The link between two hosts, as the one that sees it worse reports it. What an offline host has reported is outdated.
fn worse<'a>(one: &'a NodeRow, other: &'a NodeRow) -> Option<&'a Link> {
    let seen = [(one, other), (other, one)].into_iter().filter(|(from, _)| !from.is_offline());
    let links = seen.filter_map(|(from, to)| from.links.iter().find(|link| link.peer == to.name));
    links.max_by_key(|link| (!link.is_up(), link.loss_percent, link.round_trip_us))
}

const fn middle(index: usize) -> usize {
    index * STEP + BOX_HEIGHT / 2
}

fn arc(from: usize, to: usize, reach: usize, link: &Link) -> Markup {
    let (top, bottom) = (middle(from), middle(to));
    let path = format!("M{BOX_WIDTH} {top}A{reach} {} 0 0 1 {BOX_WIDTH} {bottom}", (bottom - top) / 2);
    html! { path .down[!link.is_up()] d=(path) {} }
}

fn label(link: &Link) -> String {
    match round_trip(link).filter(|_| link.is_up()) {
        Some(time) => format!("{time}, {} % loss", link.loss_percent),
        None => "down".to_owned(),
    }
}

/// The round-trip time of a link, in milliseconds.
pub(super) fn round_trip(link: &Link) -> Option<String> {
    link.round_trip_us.map(|us| format!("{}.{} ms", us / 1000, us % 1000 / 100))
}

fn host(index: usize, node: &NodeRow) -> Markup {
    let state = if node.is_ready() { "ready" } else { &node.state };
    let zone = node.labels.iter().find(|(name, _)| name.as_str() == holdfast_types::ZONE_LABEL);
    let zone = zone.map(|(_, zone)| format!(", zone {zone}")).unwrap_or_default();
    let mut lines =
        vec![format!("{}: {state}", shortened(node.name.as_str(), 26)), super::nodes::roles(node) + &zone];
    let named = if node.instances.len() > PROCESSES { PROCESSES - 1 } else { PROCESSES };
    lines.extend(node.instances.iter().take(named).map(|(process, count)| format!("{count} × {process}")));
    match node.instances.values().skip(named).sum::<u32>() {
        0 if node.instances.is_empty() => lines.push("no instances".to_owned()),
        0 => {}
        more => lines.push(format!("and {more} more instances")),
    }
    html! {
        rect .down[node.is_offline()] x="1" y=(index * STEP + 1) width=(BOX_WIDTH - 1) height=(BOX_HEIGHT) rx="4" {}
        @for (at, line) in lines.iter().enumerate() {
            text .name[at == 0] x="12" y=(index * STEP + 4 + (at + 1) * LINE_HEIGHT) { (shortened(line, LINE_CHARS)) }
        }
    }
}

fn shortened(text: &str, chars: usize) -> String {
    if text.chars().count() > chars {
        text.chars().take(chars - 1).chain(['…']).collect()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node(name: &str, state: &str, links: &Value) -> NodeRow {
        let none = holdfast_types::plan::Capacity::default();
        let row = json!({
            "id": holdfast_types::NodeId::from_u128(1), "name": name, "state": state, "roles": ["agent"], "capacity": none,
            "used": none, "generation": 1, "acknowledged": 1, "instances": { "shop/prod/web": 2 },
            "labels": { "zone": "north" }, "links": links,
        });
        serde_json::from_value(row).expect("a node")
    }

    fn up(peer: &str, round_trip_us: u64, loss_percent: u8) -> Value {
        json!({ "peer": peer, "round_trip_us": round_trip_us, "loss_percent": loss_percent, "mtu": 1420 })
    }

    #[test]
    fn each_link_is_drawn_once_as_its_worse_direction() {
        let cut = json!({ "peer": "c", "loss_percent": 100, "error": "no answer" });
        let nodes = [
            node("a", "active", &json!([up("b", 400, 0), cut])),
            node("b", "active", &json!([up("a", 12_340, 5)])),
            node("c", "offline", &json!([up("a", 300, 0), up("b", 300, 0)])),
        ];
        let text = drawing(&nodes).into_string();
        let parts = [
            "a: ready",
            "c: offline",
            "agent, zone north",
            "2 × shop/prod/web",
            "12.3 ms, 5 % loss",
            ">down<",
        ];
        for part in parts.into_iter().chain(["aria-label=\"Hosts: 3. Links: 2, of which 1 down.\""]) {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(
            (text.matches("<path").count(), text.matches("<path class=\"down\"").count()),
            (2, 1),
            "{text}"
        );
        assert!(!text.contains("0.4 ms") && !text.contains("0.3 ms"), "{text}");
    }

    #[test]
    fn a_large_cluster_is_drawn_in_part() {
        let nodes: Vec<NodeRow> =
            (0..100).map(|index| node(&format!("h{index}"), "active", &json!([]))).collect();
        let text = drawing(&nodes).into_string();
        assert!(text.matches("<rect").count() == HOSTS && text.contains("of 100 hosts"), "{text}");
    }
}
