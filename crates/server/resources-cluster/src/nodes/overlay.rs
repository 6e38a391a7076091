//! The overlay network: plans for nodes, their reports, and key rotation.

use axum::{
    extract,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, NodeRow, NodeStreamQuery, OverlayReport};
use holdfast_domain::{
    Command, NodeHealth, State,
    overlay::{self, OverlayCommand},
};
use holdfast_server_core::Core;
use holdfast_server_http::{
    Caller, Http, Query, RawRequest, Result, Stopping, Versioned, Write, refused, submission,
};
use holdfast_types::{NodeId, limits};
use std::time::Duration;
use tokio::time::Instant;

/// The error of a node whose announcement has to wait.
const RATE_LIMITED: &str = "its key or endpoint changes too often, so peers learn of it late; pass a stable address with --advertise";

/// `GET /v1/node/overlay`: long-polls for the node's plan of the overlay network.
///
/// Returns as soon as the server's plan differs from the node's, even if it is older. The node detects that case.
pub(crate) async fn poll(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<NodeStreamQuery>,
) -> Result<Response> {
    let node = caller.node()?;
    let _permit = http.overlay_polls.take(node)?;
    let mut changes = http.core.overlay_changes();
    let deadline = Instant::now() + Duration::from(limits::POLL_WAIT);

    loop {
        caller.check_still_valid(&http)?;
        let identity = http.core.cluster_id();
        let held_generation = query.after;
        let is_plan_different =
            overlay::generation(&http.core.state()) != held_generation || identity != query.cluster;

        // A node that still follows another log gets no plan until it has been adopted.
        if is_plan_different && http.core.foreign_plan_error(node).is_none() {
            // Only one plan is built at a time. Yielding lets other requests run in between, even on a single thread.
            let _turn = http.overlay_turn.lock().await;
            tokio::task::yield_now().await;
            caller.check_still_valid(&http)?;

            let state = http.core.state();
            let Some(plan) = overlay::plan(&state, &identity, node) else {
                return Err(refused(Code::Forbidden, "this node is not known any more"));
            };
            return Ok(Versioned::new(state.head, plan).into_response());
        }

        let should_stop_waiting = tokio::select! {
            changed = changes.changed() => changed.is_err(),
            () = tokio::time::sleep_until(deadline) => true,
            () = stopping.stopped() => true,
        };
        if should_stop_waiting {
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
    }
}

/// `POST /v1/node/overlay`: records a node's report about its tunnel.
///
/// A new public key or endpoint is written to the log. The state of the node's links is kept only in memory.
pub(crate) async fn report(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<StatusCode> {
    let node = caller.node()?;
    let mut report: OverlayReport = request.json()?;

    // Write the announced key and endpoint to the log if they are new, unless the node still follows another log.
    let follows_this_log = http.core.foreign_plan_error(node).is_none();
    let mut result = Ok(StatusCode::NO_CONTENT);
    let announcement = report.announcement.take();
    if let Some(announcement) = announcement
        && follows_this_log
        && http.core.state().overlay.announced(node) != Some(&announcement)
    {
        let command = Command::Overlay(OverlayCommand::Announce { node, announcement });
        let is_rate_limited = !http.announcements.allows(node, http.core.steady());
        if is_rate_limited {
            // Nothing is lost, because the node repeats its announcement in the next report.
            report.error = Some(RATE_LIMITED.to_owned());
        } else if let Err(error) = submission::decide(&http, caller.actor(), None, command).await {
            report.error = Some(format!("its key and endpoint were not recorded: {}", error.problem.detail));
            result = Err(error);
        } else {
            // Only a recorded announcement counts against the rate limit.
            http.announcements.count(node, http.core.steady());
        }
    }

    // The rest of the report is recorded even if the announcement has failed.
    report.links.truncate(limits::OVERLAY_LINKS);
    for link in &mut report.links {
        link.error = link.error.as_deref().map(sanitize_error);
    }
    report.error = report.error.as_deref().map(sanitize_error);

    http.core.heartbeats().record_tunnel(node, report);
    result
}

fn sanitize_error(error: &str) -> String {
    error.chars().filter(|char| !char.is_control()).take(limits::DETAIL_CHARS).collect()
}

/// `POST /v1/nodes/{node}/rotate-key`
pub(crate) async fn rotate_key(_: Write, node: NodeId) -> Result<Command> {
    Ok(Command::Overlay(OverlayCommand::RotateKey { node }))
}

/// The last report of a node, without links to nodes that were disabled or removed since. An offline node's is outdated.
pub(crate) fn tunnel(core: &Core, state: &State, node: NodeId) -> OverlayReport {
    let is_reachable = state.nodes.get(&node).is_some_and(|node| node.health == NodeHealth::Reachable);
    if !is_reachable {
        return OverlayReport::default();
    }

    let mut report = core.heartbeats().tunnel(node).unwrap_or_default();
    report.links.retain(|link| {
        let peer = state.node_names.get(&link.peer);
        is_peer(state, node) && peer.is_some_and(|peer| is_peer(state, *peer))
    });
    report
}

fn is_peer(state: &State, id: NodeId) -> bool {
    state.nodes.get(&id).is_some_and(|node| overlay::is_peer(node))
}

/// Adds what a node has reported about its tunnel.
pub(crate) fn with_links(core: &Core, state: &State, row: NodeRow) -> NodeRow {
    let OverlayReport { error, is_outside, links, .. } = tunnel(core, state, row.id);
    NodeRow { overlay_error: error, outside_overlay: is_outside, links, ..row }
}
