//! Nodes: their state, what is free on them and which plan they have.

use super::{next_page, node_diagram};
use crate::{
    actions::{Action, repeated},
    components::{maybe_time, or_dash, size, table},
    forms::{Field, Forms, Kind, REASON},
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{NodeRow, routes};
use holdfast_types::plan::NodeRole;
use maud::{Markup, html};

/// Rows of the table of links.
const LINKS: usize = 150;

const NODE: Field = Field::new("node", "Node", Kind::Choice(&[]));

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("drain", "Drain a node", &routes::NODE_DRAIN)
        .command("nodes drain {node}")
        .note("It takes no new instances, and its instances move to other nodes.")
        .fields(&[NODE]),
    Action::new("activate", "Activate a node", &routes::NODE_ACTIVATE)
        .command("nodes activate {node}")
        .note("It takes new instances again.")
        .fields(&[NODE]),
    Action::new("disable", "Disable a node", &routes::NODE_DISABLE)
        .command("nodes disable {node} --reason {reason}")
        .note("Stops its instances immediately, even if no other node can replace them.")
        .fields(&[NODE, REASON])
        .confirm("{node}"),
    Action::new("revoke-node", "Revoke a node", &routes::NODE_REVOKE)
        .command("nodes revoke {node} --reason {reason}")
        .note("For a host that is compromised: cuts it off for good, and lists what it knew.")
        .fields(&[NODE, REASON])
        .confirm("{node}"),
    Action::new("confirm-lost", "Confirm that a node is lost", &routes::NODE_CONFIRM_LOST)
        .command("nodes confirm-lost {node} --reason {reason}")
        .note(
            "Only for an offline node that is switched off. All its instances are replaced, unique ones too.",
        )
        .fields(&[NODE, REASON])
        .confirm("{node}"),
    Action::new("remove-node", "Remove a node", &routes::NODE_REMOVE)
        .command("nodes remove {node} --reason {reason}")
        .note("Only a disabled node without instances can be removed. It has to join again as a new node.")
        .fields(&[NODE, REASON])
        .confirm("{node}"),
    Action::new("join-token", "Create a join token", &routes::JOIN_TOKENS)
        .command("nodes join-token --expires-in {expires_in}")
        .note("One machine can join as a node with it. The token is shown only once.")
        .arguments(|form| repeated("--role", form.get("roles")))
        .fields(&[
            Field::new("roles", "Roles that it may have", Kind::Words).initial("agent edge"),
            Field::new("expires_in", "Expires after", Kind::Text).initial("1h"),
        ]),
];

/// `GET /nodes`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::NODES, &[]).await.map(|nodes| {
        let names = nodes.rows.iter().map(|node| (&node.name, format!("{} ({})", node.name, node.state)));
        let forms = Forms::default().choices("node", names);
        html! {
            h1 { "Nodes" }
            @if let Some(why) = nodes.rows.iter().find_map(|node| node.unknown.as_ref()) { p { "Note: " (why) } }
            (node_diagram::drawing(&nodes.rows))
            (table("nodes", "Nodes", "none", &nodes.rows, &[
                ("Node", &|node| html! { (node.name) br; span .id { (node.id) } }),
                ("State", &|node| html! {
                    (node.state) @if node.is_ready() { ", ready" }
                    @if let Some(drain) = &node.drain { br; (drain) }
                    @if let Some(why) = &node.throttled { br; (why) }
                }),
                ("Roles", &|node| html! { (roles(node)) }),
                ("Labels", &|node| or_dash(Some(holdfast_types::labels_text(&node.labels)).filter(|text| !text.is_empty()))),
                ("Instances", &|node| html! {
                    @if node.instances.is_empty() { "none" }
                    @for (process, count) in &node.instances { (count) " × " (process) br; }
                }),
                ("Memory allocated", &|node| html! { (size(node.used.memory)) " of " (size(node.capacity.memory)) }),
                ("CPU allocated", &|node| html! { (node.used.cpu) " of " (node.capacity.cpu) }),
                ("MicroVMs", &|node| or_dash(node.microvms_text())),
                ("Last heartbeat", &|node| match node.unknown {
                    Some(_) => html! { "unknown" },
                    None => maybe_time(node.last_seen, page.now, "none since this server started"),
                }),
                ("Plan, applied", &|node| html! {
                    "agent " (node.generation) ", " (or_dash(node.acknowledged)) br;
                    "edge " (or_dash(node.edge_acknowledged))
                }),
                ("Problems", &|node| html! {
                    @if let Some(short) = &node.pressure { "takes no new instances: " (short) ". " }
                    @if let Some(fault) = node.fault() { (fault) }
                    @if let Some(why) = &node.overlay_error { " no overlay: " (why) }
                    @if let Some(unknown) = &node.unknown_volumes { " " (unknown) }
                    @else if node.unknown.is_some() { "unknown" }
                    @else if node.pressure.is_none() && node.fault().is_none() && node.overlay_error.is_none() { "none" }
                }),
            ]))
            (links(&nodes.rows))
            (next_page(&page, nodes.next.as_deref()))
            (forms.show(&page, ACTIONS))
        }
    });
    page.render("Nodes", Refresh::OnEventsAndTimer, content)
}

/// The links of the overlay, those that are down first.
fn links(nodes: &[NodeRow]) -> Markup {
    let mut links: Vec<_> =
        nodes.iter().flat_map(|node| node.links.iter().map(move |link| (&node.name, link))).collect();
    links.sort_by_key(|(_, link)| link.is_up());
    let caption =
        if links.len() > LINKS { format!("Links: {LINKS} of {}", links.len()) } else { "Links".to_owned() };
    table(
        "links",
        &caption,
        "none; they connect hosts when there are several",
        links.iter().take(LINKS),
        &[
            ("Link", &|(from, link)| html! { (from) " to " (link.peer) }),
            ("Round trip", &|(_, link)| or_dash(node_diagram::round_trip(link))),
            ("Loss", &|(_, link)| html! { (link.loss_percent) " %" }),
            ("MTU", &|(_, link)| or_dash(link.mtu)),
            ("Problem", &|(_, link)| html! { (link.error.as_deref().unwrap_or("none")) }),
        ],
    )
}

pub(super) fn roles(node: &NodeRow) -> String {
    let name = |role: &NodeRole| match role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    };
    node.roles.iter().map(name).collect::<Vec<_>>().join(", ")
}
