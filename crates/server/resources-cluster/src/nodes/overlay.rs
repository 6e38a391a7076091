//! The overlay network: plans for nodes, their reports, and key rotation.

use axum::{
    extract,
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, NodeRow, NodeStreamQuery, OverlayReport, OverlayUpdate, routes};
use holdfast_domain::{
    Command, NodeHealth, State,
    overlay::{self, OverlayCommand},
};
use holdfast_server_core::Core;
use holdfast_server_http::{
    Caller, Http, Query, RawRequest, Result, Stopping, Versioned, Write, refused, shared_plans::DeltaSupport,
    submission,
};
use holdfast_types::{Name, NodeId, limits};
use std::{collections::HashSet, sync::Arc, time::Duration};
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
    headers: HeaderMap,
) -> Result<Response> {
    let node = caller.node()?;
    let deltas = DeltaSupport::of(&headers);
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
            return plan_response(&http, &caller, &deltas).await;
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

/// The caller's plan, or an update of the directory from which it makes its plan itself.
async fn plan_response(http: &Http, caller: &Caller, deltas: &DeltaSupport) -> Result<Response> {
    // A whole plan is large, so only one response is made at a time. Yielding lets other requests run in between, even on
    // a single thread.
    let _turn = http.overlay_turn.lock().await;
    tokio::task::yield_now().await;
    caller.check_still_valid(http)?;

    let node = caller.node()?;
    let state = http.core.state();
    let identity = http.core.cluster_id();
    if let DeltaSupport::Supported { base } = deltas
        && state.nodes.get(&node).is_some_and(|node| overlay::is_peer(node))
    {
        let directory = http.shared_plans.overlay(&state, &identity).history.update_from(base.as_ref());
        let mut response = Versioned::new(state.head, OverlayUpdate { node, directory }).into_response();
        response.headers_mut().insert(routes::HOLDFAST_DELTA_BASE, HeaderValue::from_static("used"));
        return Ok(response);
    }

    match overlay::plan(&state, &identity, node) {
        Some(plan) => Ok(Versioned::new(state.head, plan).into_response()),
        None => Err(refused(Code::Forbidden, "this node is not known any more")),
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

/// The last reports of nodes about their tunnels.
pub(crate) struct Tunnels<'a> {
    core: &'a Core,
    state: &'a State,
    /// The names of the nodes that are in the overlay.
    peers: HashSet<&'a Name>,
}

impl<'a> Tunnels<'a> {
    pub(crate) fn new(core: &'a Core, state: &'a State) -> Self {
        let peers =
            state.nodes.values().filter(|node| overlay::is_peer(node)).map(|node| &node.name).collect();
        Self { core, state, peers }
    }

    /// The report of a node, without links to nodes that were disabled or removed since. An offline node's is outdated.
    pub(crate) fn of(&self, id: NodeId) -> OverlayReport {
        let Some(node) = self.state.nodes.get(&id).filter(|node| node.health == NodeHealth::Reachable) else {
            return OverlayReport::default();
        };

        let mut report = Arc::unwrap_or_clone(self.core.heartbeats().tunnel(id).unwrap_or_default());
        report.links.retain(|link| overlay::is_peer(node) && self.peers.contains(&link.peer));
        report
    }

    /// Adds what a node has reported about its tunnel to its row.
    pub(crate) fn add_to(&self, row: NodeRow) -> NodeRow {
        let OverlayReport { error, is_outside, links, .. } = self.of(row.id);
        NodeRow { overlay_error: error, outside_overlay: is_outside, links, ..row }
    }
}
