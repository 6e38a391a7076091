//! Drawings of hosts: the memory of one with a block per instance, and the links between them.
//!
//! Screen readers skip both. The tables of instances and links have the same.

use crate::components::{self, Tone, size};
use holdfast_api::{InstanceState, Link, NodeRow, PlacedInstance};
use holdfast_types::ByteSize;
use maud::{Html, html};
use std::{cmp::Reverse, collections::BTreeMap};

/// The width of a host's memory over its height, roughly.
const ASPECT: f64 = 3.0;
/// The least width of allocated memory, in percent: the instances of a nearly empty host stay visible.
const ALLOCATED_PERCENT_MIN: f64 = 8.0;
/// With more hosts than this, links are only listed.
const RING_HOSTS: usize = 12;
/// With more hosts than this, only links that are down have a label.
const LABELLED_HOSTS: usize = 5;
/// Characters of a host's name in the ring.
const NAME_CHARS: usize = 16;

/// A link and the host that reports it.
pub(super) type ReportedLink<'a> = (&'a NodeRow, &'a Link);

/// A rectangle in percent of the drawing.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Area {
    x: f64,
    y: f64,
    width: f64,
    height: f64,
}

/// The colour and word of an instance's state. What an offline host has reported is outdated.
pub(super) fn instance_state<'a>(node: &NodeRow, placed: &'a PlacedInstance) -> (Tone, &'a str) {
    if node.is_offline() { (Tone::Warn, "unknown") } else { components::instance_state(&placed.instance) }
}

/// The name and URL of an instance. Pages show only the org of the session, so those of others have no URL.
pub(super) fn instance_name(placed: &PlacedInstance, org: &str) -> (String, Option<String>) {
    let row = &placed.instance;
    let env = format!("{}/{}", row.app, row.env);
    if placed.org.as_str() == org {
        (format!("{env}/{}", row.process), Some(format!("/apps/{env}/instances/{}", row.id)))
    } else {
        (format!("{env}/{} in {}", row.process, placed.org), None)
    }
}

/// Draws the memory of a host as a treemap of its instances. The full width of the drawing stands for `scale` bytes.
///
/// At most `limit` instances get a block of their own. All other instances share one block.
pub(super) fn memory(
    node: &NodeRow,
    instances: &[PlacedInstance],
    org: &str,
    limit: usize,
    scale: u64,
) -> Html {
    let mut shown: Vec<&PlacedInstance> = instances.iter().collect();
    // Sleeping instances share a pool of memory, so they get no blocks of their own.
    shown.retain(|placed| placed.instance.state != InstanceState::Asleep);

    // Unhealthy instances come first, and then the largest. A greater tone stands for a worse state.
    shown.sort_by_key(|placed| {
        let (tone, _) = instance_state(node, placed);
        (Reverse(tone), Reverse(placed.memory.bytes()))
    });
    shown.truncate(limit);

    // The shared block gets the memory that the shown instances do not account for.
    let mut sizes: Vec<u64> = shown.iter().map(|placed| placed.memory.bytes()).collect();
    let used = node.used.memory.bytes();
    let instance_count = node.instances.values().sum::<u32>() as usize;
    let others_count = instance_count.saturating_sub(shown.len());
    let others_bytes = used.saturating_sub(sizes.iter().sum());
    if others_count > 0 {
        sizes.push(others_bytes);
    }

    let used_percent = 100.0 * used as f64 / scale.max(1) as f64;
    let width = used_percent.clamp(ALLOCATED_PERCENT_MIN, 100.0);
    let areas = treemap(&sizes, Area { x: 0.0, y: 0.0, width, height: 100.0 });

    html! {
        svg .memory aria-hidden="true" {
            @for (placed, area) in shown.iter().zip(&areas) {
                @let (tone, state) = instance_state(node, placed);
                @let (name, url) = instance_name(placed, org);
                @let title = format!("{name}: {state}, {}", size(placed.memory));
                a href=[url] tabindex="-1" {
                    (block(*area, tone, &title, [placed.instance.app.as_str(), placed.instance.process.as_str()]))
                }
            }

            // The area after those of the shown instances is the shared block.
            @if let Some(area) = areas.get(shown.len()) {
                @let title = format!("Other instances: {others_count}, {}", size(ByteSize::from_bytes(others_bytes)));
                a href={ "/nodes/" (node.name) } tabindex="-1" { (block(*area, Tone::Idle, &title, ["other", ""])) }
            }
        }
    }
}

/// What the colours of blocks mean.
pub(super) fn legend() -> Html {
    let states = [
        (Tone::Ok, "ready"),
        (Tone::Busy, "starting, draining or a task"),
        (Tone::Bad, "failing"),
        (Tone::Warn, "unknown"),
        (Tone::Idle, "other instances"),
    ];
    html! {
        p .note.legend {
            "A block is an instance, sized by its memory limit:"
            @for (tone, word) in states { " " span class=(tone.class()) { (word) } }
        }
    }
}

/// An inner `svg` cuts off a label that is too long.
fn block(area: Area, tone: Tone, title: &str, label: [&str; 2]) -> Html {
    let Area { x, y, width, height } = area;
    html! {
        svg class=(tone.class()) x=(percent(x)) y=(percent(y)) width=(percent(width)) height=(percent(height)) {
            title { (title) }
            rect width="100%" height="100%" rx="4" {}
            @if width >= 12.0 && height >= 20.0 {
                text x="6" y="16" { (label[0]) }
                @if height >= 32.0 { text x="6" y="30" { (label[1]) } }
            }
        }
    }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// Divides an area in proportion to the sizes: in two parts of similar weight along its longer side, and so on.
fn treemap(sizes: &[u64], area: Area) -> Vec<Area> {
    if sizes.len() < 2 {
        return vec![area; sizes.len()];
    }

    let total = sizes.iter().sum::<u64>().max(1);
    let mut count = 1;
    let mut weight = sizes[0];
    while count + 1 < sizes.len() && weight + sizes[count] / 2 < total / 2 {
        weight += sizes[count];
        count += 1;
    }

    let share = weight as f64 / total as f64;
    let (first, second) = if area.width * ASPECT > area.height {
        let width = area.width * share;
        (Area { width, ..area }, Area { x: area.x + width, width: area.width - width, ..area })
    } else {
        let height = area.height * share;
        (Area { height, ..area }, Area { y: area.y + height, height: area.height - height, ..area })
    };
    [treemap(&sizes[..count], first), treemap(&sizes[count..], second)].concat()
}

/// Each link once, as the host that sees it worse reports it; the worst first. Reports of offline hosts are outdated.
pub(super) fn links(nodes: &[NodeRow]) -> Vec<ReportedLink<'_>> {
    let mut pairs: BTreeMap<[&str; 2], ReportedLink<'_>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| !node.is_offline()) {
        for link in &node.links {
            let mut pair = [node.name.as_str(), link.peer.as_str()];
            pair.sort_unstable();
            let worst_report = pairs.entry(pair).or_insert((node, link));
            let (_, worst_link) = *worst_report;
            if badness(link) > badness(worst_link) {
                *worst_report = (node, link);
            }
        }
    }

    let mut links: Vec<ReportedLink<'_>> = pairs.into_values().collect();
    links.sort_by_key(|(_, link)| Reverse(badness(link)));
    links
}

/// Orders links: one that is down is worst; then come those with more loss, and then the slower ones.
fn badness(link: &Link) -> impl Ord + use<> {
    (!link.is_up(), link.loss_percent, link.round_trip_us)
}

/// The round-trip time of a link, in milliseconds.
pub(super) fn round_trip(link: &Link) -> Option<String> {
    link.round_trip_us.map(|us| format!("{}.{} ms", us / 1000, us % 1000 / 100))
}

/// Draws the hosts on a ring, with a line for each link. Draws nothing if there are too many hosts to read.
pub(super) fn ring(nodes: &[NodeRow], links: &[ReportedLink<'_>]) -> Html {
    if nodes.len() > RING_HOSTS {
        return html! {};
    }

    // `links` has the worst links first. They are drawn in reverse, so that the worst end up on top.
    let mut lines = Vec::new();
    for (node, link) in links.iter().rev() {
        if let Some(from) = ring_position(nodes, node.name.as_str())
            && let Some(to) = ring_position(nodes, link.peer.as_str())
        {
            lines.push(RingLine { link, from, to });
        }
    }

    html! {
        div .card {
            svg .ring viewBox="0 0 400 230" aria-hidden="true" {
                @for RingLine { link, from, to } in &lines {
                    line .bad[!link.is_up()] x1=(from.x) y1=(from.y) x2=(to.x) y2=(to.y) {}
                }
                @for line in &lines { (line_label(line, nodes.len())) }

                @for node in nodes {
                    @let Point { x, y } = ring_position(nodes, node.name.as_str()).unwrap_or_default();
                    @let (tone, _) = super::nodes::state(node);
                    // The name goes below a host in the lower half and above any other, so it is outside the ring.
                    @let name_offset = if y > RING_CENTRE.y { 22.0 } else { -13.0 };
                    circle class=(tone.class()) cx=(x) cy=(y) r="7" {}
                    text .name x=(x) y=(y + name_offset) { (shortened(node.name.as_str())) }
                }
            }
        }
    }
}

/// A position in the drawing of the ring.
#[derive(Clone, Copy, Default)]
struct Point {
    x: f64,
    y: f64,
}

const RING_CENTRE: Point = Point { x: 200.0, y: 115.0 };
const RING_RADIUS: Point = Point { x: 135.0, y: 85.0 };

/// A link with the positions of its two hosts.
struct RingLine<'a> {
    link: &'a Link,
    from: Point,
    to: Point,
}

/// The position of the host with this name. The hosts are spread evenly over the ring.
fn ring_position(nodes: &[NodeRow], name: &str) -> Option<Point> {
    let index = nodes.iter().position(|node| node.name.as_str() == name)?;
    let angle = std::f64::consts::TAU * (index as f64 + 0.5) / nodes.len() as f64;
    Some(Point {
        x: (RING_CENTRE.x - RING_RADIUS.x * angle.sin()).round(),
        y: (RING_CENTRE.y - RING_RADIUS.y * angle.cos()).round(),
    })
}

/// Labels a line with its round-trip time, or as down. Among many hosts, only links that are down get a label.
fn line_label(line: &RingLine<'_>, host_count: usize) -> Html {
    let RingLine { link, from, to } = line;
    let time = if link.is_up() { round_trip(link) } else { None };
    if time.is_some() && host_count > LABELLED_HOSTS {
        return Html::default();
    }

    // The diagonals of four hosts cross in their middles, where their labels would overlap.
    let along = if host_count == 4 { 0.3 } else { 0.5 };
    let x = from.x + (to.x - from.x) * along;
    let y = from.y + (to.y - from.y) * along + 4.0;
    html! { text .bad[time.is_none()] x=(x) y=(y) { (time.as_deref().unwrap_or("down")) } }
}

/// A name without its beginning, which hosts often share.
fn shortened(name: &str) -> String {
    if name.len() > NAME_CHARS {
        format!("…{}", &name[name.len() - NAME_CHARS + 1..])
    } else {
        name.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node(name: &str, state: &str, links: &Value) -> NodeRow {
        let row = json!({
            "id": holdfast_types::NodeId::from_u128(1), "name": name, "state": state, "roles": ["agent"],
            "capacity": { "memory": "1Gi", "cpu": 1.0 }, "used": { "memory": "512Mi", "cpu": 0.5 }, "generation": 1,
            "acknowledged": 1, "instances": { "shop/prod/web": 3 }, "links": links,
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
        let links = links(&nodes);
        let ends: Vec<_> =
            links.iter().map(|(node, link)| (node.name.as_str(), link.peer.as_str())).collect();
        assert_eq!(ends, [("a", "c"), ("b", "a")]);
        let text = ring(&nodes, &links).into_string();
        assert!(text.contains(">12.3 ms<") && text.contains(">down<"), "{text}");
        assert_eq!((text.matches("<line").count(), text.matches("<line class=\"bad\"").count()), (2, 1));
    }

    #[test]
    fn blocks_have_areas_in_proportion() {
        let sizes = [2048, 512, 512, 64, 64, 64, 0];
        let areas = treemap(&sizes, Area { x: 0.0, y: 0.0, width: 32.64, height: 100.0 });
        assert_eq!(areas.len(), sizes.len());
        for (size, area) in sizes.iter().zip(areas) {
            assert!((area.width * area.height - *size as f64).abs() < 0.01, "{size}: {area:?}");
            assert!(area.x + area.width < 32.65 && area.y + area.height < 100.01, "{area:?}");
        }
    }

    #[test]
    fn failing_instance_keeps_its_block_in_a_crowd() {
        let placed = |memory: &str, state: &str, reason: Option<&str>| -> PlacedInstance {
            let instance = json!({ "id": holdfast_types::InstanceId::from_u128(1), "app": "shop", "env": "prod",
                "process": "web", "release": 1, "node": "a", "state": state, "reason": reason, "restarts": 0,
                "address": "fd00::1", "since": 1000 });
            serde_json::from_value(json!({ "org": "main", "memory": memory, "instance": instance }))
                .expect("a row")
        };
        let all = [placed("256Mi", "ready", None), placed("128Mi", "booting", Some("exited"))];
        let text = memory(&node("a", "active", &json!([])), &all, "main", 1, 1 << 30).into_string();
        for part in ["shop/prod/web: failing, 128 MiB", "width=\"12.50%\"", ": 2, 384 MiB"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let text = memory(&node("a", "offline", &json!([])), &all, "other", 9, 1 << 30).into_string();
        assert!(text.contains("web in main: unknown") && !text.contains("/apps/"), "{text}");
    }
}
