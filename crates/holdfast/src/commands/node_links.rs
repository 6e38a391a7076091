//! `nodes links`: the links of the overlay network.

use crate::{context::Context, failure::Failure, output};
use holdfast_api::{
    Link, NodeRow,
    pagination::{Cell, Column, Listed},
    routes,
};
use holdfast_types::{Name, limits};
use serde::Serialize;

#[derive(Debug, Serialize)]
struct LinkRow {
    node: Name,
    #[serde(flatten)]
    link: Link,
}

impl Listed for LinkRow {
    const EMPTY: &'static str = "no links: there is no overlay network until a second host joins";
    const COLUMNS: &'static [Column<Self>] = &[
        ("From", |row, _| Cell::text(&row.node)),
        ("To", |row, _| Cell::text(&row.link.peer)),
        ("State", |row, _| Cell::text(if row.link.is_up() { "up" } else { "down" })),
        ("Round trip", |row, _| {
            Cell::maybe(row.link.round_trip_us.map(|us| format!("{:.2}ms", us as f64 / 1e3)))
        }),
        ("Loss", |row, _| Cell::text(format!("{}%", row.link.loss_percent))),
        ("MTU", |row, _| Cell::maybe(row.link.mtu)),
    ];
}

/// Lists all links.
pub async fn list(context: &Context) -> Result<(), Failure> {
    // Nodes report to the leader.
    let nodes = context.rows_with(routes::NODES, &[], &[("consistency", "leader")]).await?;
    let mut rows = Vec::new();
    for node in &nodes {
        rows.extend(node.links.iter().map(|link| LinkRow { node: node.name.clone(), link: link.clone() }));
    }
    output::rows(context.form, &rows, context.client.time());
    print_errors(context, &nodes);
    for LinkRow { node, link } in &rows {
        if let Some(mtu) = link.mtu.filter(|mtu| *mtu < limits::OVERLAY_MTU_MAX) {
            let why = "the path has a small MTU or an MTU black hole";
            context
                .form
                .note(&format!("note: {node} sends at most {mtu} bytes per packet to {}: {why}", link.peer));
        }
    }
    Ok(())
}

/// Prints why tunnels and links do not work.
pub fn print_errors(context: &Context, nodes: &[NodeRow]) {
    for node in nodes {
        for error in node.overlay_error.iter().chain(node.links.iter().filter_map(|link| link.error.as_ref()))
        {
            context.form.note(&format!("note: {}: {error}", node.name));
        }
    }
}
