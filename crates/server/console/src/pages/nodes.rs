//! Hosts: the map of all, and the page of one.

use super::{
    cluster,
    graphs::{self, Subject},
    next_page,
    node_diagram::{self, ReportedLink},
};
use crate::{
    actions::{Action, repeated},
    components::{self, Column, Tone, badge, card, maybe_time, meter, or_dash, size, table, unreadable},
    form_fields::{Field, Kind, REASON},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext, query},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{Code, NodeInstances, NodeRow, NodeState, Page, PlacedInstance, Problem, routes};
use holdfast_types::{Timestamp, plan::NodeRole};
use maud::{Html, html};

/// Blocks of instances on a page, shared by its hosts.
const BLOCKS: usize = 2000;
/// Links that the map lists.
const LINKS: usize = 10;

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("join-token", "Add a host", &routes::JOIN_TOKENS)
        .command("nodes join-token --expires-in {expires_in}")
        .note(
            "Creates a token, which is shown only once. Install Holdfast on the new machine and run there: \
             sudo holdfast join https://SERVER:7070 --token TOKEN",
        )
        .arguments(|form| repeated("--role", form.get("roles")))
        .fields(&[
            Field::new("roles", "Roles that it may have", Kind::Words).initial("agent edge"),
            Field::new("expires_in", "Expires after", Kind::Text).initial("1h"),
        ]),
    Action::new("drain", "Drain", &routes::NODE_DRAIN)
        .command("nodes drain {node}")
        .note("It takes no new instances, and its instances move to other hosts. Those with volumes stay until you move their apps."),
    Action::new("activate", "Activate", &routes::NODE_ACTIVATE)
        .command("nodes activate {node}")
        .note("It takes new instances again."),
    Action::new("disable", "Disable the host", &routes::NODE_DISABLE)
        .command("nodes disable {node} --reason {reason}")
        .note("Stops its instances immediately, even if no other host can replace them.")
        .fields(&[REASON])
        .confirm("{node}"),
    Action::new("revoke-node", "Revoke the host", &routes::NODE_REVOKE)
        .command("nodes revoke {node} --reason {reason}")
        .note("For a host that is compromised: cuts it off for good, and lists what it knew.")
        .fields(&[REASON])
        .confirm("{node}"),
    Action::new("confirm-lost", "Confirm that the host is lost", &routes::NODE_CONFIRM_LOST)
        .command("nodes confirm-lost {node} --reason {reason}")
        .note(
            "Only for an offline host that is switched off. All its instances are replaced, unique ones too.",
        )
        .fields(&[REASON])
        .confirm("{node}"),
    Action::new("remove-node", "Remove the host", &routes::NODE_REMOVE)
        .command("nodes remove {node} --reason {reason}")
        .note("Only a disabled host without instances can be removed. It has to join again as a new host.")
        .fields(&[REASON])
        .confirm("{node}"),
];

// The positions of actions in `ACTIONS`.
const ADD_HOST: usize = 0;
const DRAIN: usize = 1;
const ACTIVATE: usize = 2;
const FIRST_GUARDED: usize = 3;

/// `GET /nodes`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = map(&page).await;
    page.render("Hosts", Refresh::OnEventsAndTimer, content)
}

/// Renders the map of all hosts: the servers, a box for each host, and the links between them.
async fn map(page: &PageContext) -> ApiResult<Html> {
    let nodes = page.list(&routes::NODES, &[]).await?;
    let placed = page.list(&routes::INSTANCES_BY_NODE, &[]).await;
    let cluster = page.get(&routes::CLUSTER, &[], "").await;
    let links = node_diagram::links(&nodes.rows);

    // Hosts with problems come first, because `false` sorts before `true`.
    let mut sorted: Vec<&NodeRow> = nodes.rows.iter().collect();
    sorted.sort_by_cached_key(|node| problems(node).is_empty());

    // All hosts are drawn to the same scale, at which the host with the most memory in use fills its box.
    let scale = sorted.iter().map(|node| node.used.memory.bytes()).max().unwrap_or_default();

    Ok(html! {
        (components::head("Hosts", &Forms::default().collapsed(page, [&ACTIONS[ADD_HOST]])))
        div #map data-renewed {
            @match &cluster {
                Ok(status) => (cluster::servers(status)),
                Err(problem) => (unreadable("the servers", problem)),
            }
            (missing_data_notices(&nodes.rows, &placed))

            @if sorted.is_empty() {
                p .card.none {
                    strong { "No hosts yet." } " Apps need one to run. Choose " strong { "Add a host" } ", or run "
                    code { "holdfast nodes join-token" } "."
                }
            } @else {
                @let blocks_per_host = BLOCKS / sorted.len();
                div .hosts {
                    @for node in &sorted {
                        (host(node, instances_of(node, &placed), page.org(), blocks_per_host, scale))
                    }
                }
                (node_diagram::legend())
            }
            (next_page(page, nodes.next.as_deref()))

            @if !links.is_empty() {
                div .columns { (node_diagram::ring(&nodes.rows, &links)) (links_table(&links, LINKS)) }
            }
        }
    })
}

/// Renders notices about what the page does not know.
fn missing_data_notices(nodes: &[NodeRow], placed: &ApiResult<Page<NodeInstances>>) -> Html {
    html! {
        @if let Some(why) = nodes.iter().find_map(|node| node.unknown.as_ref()) { p .notice.warn { "Note: " (why) } }
        @if let Err(problem) = placed { (unreadable("the states of instances", problem)) }
    }
}

fn instances_of<'a>(node: &NodeRow, placed: &'a ApiResult<Page<NodeInstances>>) -> &'a [PlacedInstance] {
    let row = placed.as_ref().ok().and_then(|placed| placed.rows.iter().find(|row| row.node == node.name));
    row.map(|row| row.instances.as_slice()).unwrap_or_default()
}

/// The box of a host.
fn host(node: &NodeRow, instances: &[PlacedInstance], org: &str, blocks: usize, scale: u64) -> Html {
    let (tone, word) = state(node);
    html! {
        div .card id={ "host-" (node.name) } {
            div .head { h2 { a href={ "/nodes/" (node.name) } { (node.name) } } (badge(tone, word)) }
            p .note { (summary(node)) }
            (load_diagram(node, instances, org, blocks, scale))
        }
    }
}

/// The colour and word of a host's state.
pub(super) fn state(node: &NodeRow) -> (Tone, &str) {
    match node.state {
        NodeState::Active if node.unknown.is_some() => (Tone::Warn, "unknown"),
        NodeState::Active if !node.is_ready() => (Tone::Warn, "not ready"),
        NodeState::Active if node.pressure.is_some() => (Tone::Warn, "under pressure"),
        NodeState::Active => (Tone::Ok, "ready"),
        other => (Tone::of_state(other), other.as_str()),
    }
}

/// The node's roles, zone and number of instances.
fn summary(node: &NodeRow) -> String {
    let roles = node.roles.iter().map(role_name).collect::<Vec<_>>().join(", ");
    let zone = node.labels.iter().find(|(name, _)| name.as_str() == holdfast_types::ZONE_LABEL);
    let zone = zone.map(|(_, zone)| format!(" · zone {zone}")).unwrap_or_default();
    let count: u32 = node.instances.values().sum();
    format!("{roles}{zone} · {count} instance{}", if count == 1 { "" } else { "s" })
}

fn role_name(role: &NodeRole) -> &'static str {
    match role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    }
}

/// What is allocated on a host, and its problems.
fn load_diagram(node: &NodeRow, instances: &[PlacedInstance], org: &str, blocks: usize, scale: u64) -> Html {
    let used = node.used;
    let all = node.capacity;
    let problems = problems(node);
    let memory = format!("{} of {}", size(used.memory), size(all.memory));
    let cpu = format!("{} of {} cores", used.cpu, all.cpu);
    html! {
        (node_diagram::memory(node, instances, org, blocks, scale))
        div .meters {
            span .quiet { "Memory allocated" } span .quiet { "CPU allocated" }
            div { (meter(memory, used.memory.bytes(), all.memory.bytes())) }
            div { (meter(cpu, u64::from(used.cpu.get()), u64::from(all.cpu.get()))) }
        }
        @if let Some(drain) = node.drain.as_ref().filter(|drain| drain.stuck.is_empty()) { p { (drain) } }
        @if !problems.is_empty() { ul .faults { @for problem in &problems { li { (problem) } } } }
    }
}

fn problems(node: &NodeRow) -> Vec<String> {
    let mut problems = Vec::new();
    problems.extend(node.fault().map(|fault| fault.to_string()));
    problems.extend(node.held.clone());
    if let Some(reason) = node.pressure {
        problems.push(format!("takes no new instances: {reason}"));
    }
    if let Some(drain) = &node.drain
        && !drain.stuck.is_empty()
    {
        problems.push(drain.to_string());
    }

    let down_links = node.links.iter().filter(|link| !link.is_up());
    let unreachable_peers: Vec<&str> = down_links.map(|link| link.peer.as_str()).collect();
    if !unreachable_peers.is_empty() && !node.is_offline() {
        problems.push(format!("link down to {}", unreachable_peers.join(", ")));
    }
    if let Some(why) = &node.overlay_error {
        problems.push(format!("no overlay: {why}"));
    }

    problems.extend(node.throttled.clone());
    problems.extend(node.outdated.clone());
    problems.extend(node.unknown_volumes.clone());
    problems
}

fn links_table(links: &[ReportedLink<'_>], limit: usize) -> Html {
    let caption = if links.len() > limit { format!("The {limit} worst links") } else { "Links".to_owned() };
    table(
        "",
        &caption,
        "none; they connect hosts when there are several",
        links.iter().take(limit),
        &[
            ("Link", &|(node, link): &ReportedLink<'_>| html! { (node.name) " to " (link.peer) }),
            ("State", &|(_, link)| {
                html! {
                    @if link.is_up() { (badge(Tone::Ok, "up")) } @else { (badge(Tone::Bad, "down")) }
                    @if let Some(error) = &link.error { " " (error) }
                }
            }),
            ("Round trip", &|(_, link)| or_dash(node_diagram::round_trip(link))),
            ("Loss", &|(_, link)| html! { (link.loss_percent) " %" }),
            ("MTU", &|(_, link)| or_dash(link.mtu)),
        ],
    )
}

/// `GET /nodes/{node}`
pub(crate) async fn one(page: PageContext, Path(name): Path<String>) -> Response {
    let content = details(&page, &name).await;
    page.render(&name, Refresh::OnEventsAndTimer, content)
}

/// The query for the row of one node. Lists are sorted by name, so its cursor is a text that sorts just before the
/// name.
fn query_for_node(name: &str) -> String {
    let mut cursor = name.to_owned();
    let previous_char = cursor.pop().and_then(|last| char::from_u32(u32::from(last).checked_sub(1)?));
    cursor.extend(previous_char);
    cursor.push('~');
    query(&[("limit", &1), ("cursor", &cursor)])
}

/// Renders the page of one host: its load, instances, graphs, facts and forms.
async fn details(page: &PageContext, name: &str) -> ApiResult<Html> {
    let filter = query_for_node(name);
    let nodes = page.get(&routes::NODES, &[], &filter).await?.rows;
    let Some(node) = nodes.iter().find(|node| node.name.as_str() == name) else {
        return Err(Problem::new(Code::NotFound, format!("host {name} does not exist")).into());
    };

    let placed = page.get(&routes::INSTANCES_BY_NODE, &[], &filter).await;
    let graphs = graphs::section(page, Subject::Host(name)).await;
    let instances = instances_of(node, &placed);
    let (tone, state_label) = state(node);
    let forms = Forms::default().hidden("node", name);

    // A host that is shown as offline or suspected may be either active or draining, so it gets both buttons.
    let can_drain = !matches!(
        node.state,
        NodeState::Draining | NodeState::Enrolled | NodeState::Disabled | NodeState::Revoked
    );
    let can_activate = !matches!(node.state, NodeState::Active | NodeState::Revoked);
    let drain = &ACTIONS[DRAIN];
    let activate = &ACTIONS[ACTIVATE];

    Ok(html! {
        div #host data-renewed {
            div .head {
                div { h1 { (name) } p .facts { (badge(tone, state_label)) " · " (summary(node)) } }
                div .toolbar {
                    @if can_drain { (forms.button(page, drain, drain.title)) }
                    @if can_activate { (forms.button(page, activate, activate.title)) }
                }
            }

            (missing_data_notices(&nodes, &placed))
            div .card {
                (load_diagram(node, instances, page.org(), BLOCKS, node.used.memory.bytes()))
                (node_diagram::legend())
            }
            (instances_tables(node, instances, page.org()))
        }

        (graphs)
        div .columns {
            (card("facts", "Details", &facts(node, page.now)))
            (card("links", "Network", &links_table(&node_diagram::links(&nodes), usize::MAX)))
        }
        (forms.show(page, &ACTIONS[FIRST_GUARDED..]))
    })
}

/// Lists the instances of a host. Those that the user cannot read are only counted, by process.
fn instances_tables(node: &NodeRow, instances: &[PlacedInstance], org: &str) -> Html {
    let mut unlisted_counts = node.instances.clone();
    for row in instances.iter().map(|placed| &placed.instance) {
        let count = unlisted_counts.entry(format!("{}/{}/{}", row.app, row.env, row.process)).or_default();
        *count = count.saturating_sub(1);
    }
    let others: Vec<(String, u32)> = unlisted_counts.into_iter().filter(|(_, count)| *count > 0).collect();
    let has_only_others = instances.is_empty() && !others.is_empty();

    html! {
        @if !has_only_others { (instances_table(node, instances, org)) }
        @if !others.is_empty() {
            (table("", "Other instances", "none", &others, &[
                ("Process", &|(process, _): &(String, u32)| html! { (process) }),
                ("Instances", &|(_, count)| html! { (count) }),
            ]))
        }
    }
}

fn instances_table(node: &NodeRow, instances: &[PlacedInstance], org: &str) -> Html {
    let mut rows: Vec<&PlacedInstance> = instances.iter().collect();
    rows.sort_by_cached_key(|placed| node_diagram::instance_name(placed, org).0);

    let columns: [Column<'_, PlacedInstance>; 6] = [
        ("Instance", &|placed| match node_diagram::instance_name(placed, org) {
            (name, Some(url)) => html! { a href=(url) { (name) } },
            (name, None) => html! { (name) },
        }),
        ("State", &|placed| {
            let (tone, word) = node_diagram::instance_state(node, placed);
            html! { (badge(tone, word)) @if let Some(reason) = &placed.instance.reason { " " (reason) } }
        }),
        ("Memory", &|placed| match placed.instance.usage {
            Some(usage) => components::size_meter(usage.memory_bytes, placed.memory.bytes()),
            None => html! { (size(placed.memory)) " allocated" },
        }),
        ("CPU", &|placed| {
            or_dash(placed.instance.usage.map(|usage| holdfast_api::percent(usage.cpu_millicores, 1000)))
        }),
        ("Release", &|placed| html! { (placed.instance.release) }),
        ("Restarts", &|placed| html! { (placed.instance.restarts) }),
    ];
    table("", "Instances", "none", rows, &columns)
}

fn facts(node: &NodeRow, now: Timestamp) -> Html {
    let never = if node.unknown.is_some() { "unknown" } else { "none since this server started" };
    html! {
        dl {
            dt { "Last heartbeat" } dd { (maybe_time(node.last_seen, now, never)) }
            dt { "Labels" } dd { (or_dash(Some(holdfast_types::labels_text(&node.labels)).filter(|text| !text.is_empty()))) }
            dt { "User namespaces" } dd { (or_dash(node.user_namespaces_text())) }
            dt { "MicroVMs" } dd { (or_dash(node.microvms_text())) }
            dt { "Overlay address" } dd { (or_dash(node.endpoint)) }
            dt { "Newest plan" } dd { (node.generation) }
            dt { "Applied plan" } dd { "agent " (or_dash(node.acknowledged)) ", edge " (or_dash(node.edge_acknowledged)) }
            dt { "ID" } dd { span .id { (node.id) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_sorts_just_before_the_name() {
        let names = ["h", "h-1", "h0", "h1", "h10", "h19z", "h2", "ha"];
        for name in names {
            let cursor =
                crate::page_context::PageUrl::new(&format!("/?{}", query_for_node(name))).param("cursor");
            assert_eq!(names.into_iter().find(|other| *other > cursor.as_str()), Some(name));
        }
    }
}
