//! Streams of plans for agents and edges.
//!
//! A stream remembers only the plan that it sent last, and always goes on with the newest, so it never falls behind. Its
//! first plan is whole. Later ones are deltas, if the node takes those.

use axum::{
    extract,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use holdfast_api::{
    Code, NodeStreamQuery, PLAN_DELTA_EVENT, PLAN_EVENT,
    delta::{Document, Update},
};
use holdfast_domain::{
    State, node_plans, plan,
    state::{ForeignReason, PlanOrigin},
};
use holdfast_server_core::heartbeats::LogRef;
use holdfast_server_http::{
    Caller, Http, Producer, Query, Result, Stopping, Versioned,
    agent_relay::{AgentRequest, LogRequests},
    layers::forwarding,
    node_roles::check_role,
    refused,
    shared_plans::{self, DeltaSupport},
    streams,
};
use holdfast_types::{
    Digest, DurationMs, Generation, NodeId, limits,
    plan::{NodePlan, NodeRole},
    plan_lineage::PlanVersion,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// How long agents keep instances that an adoption stops, while edges still route to them.
pub(crate) const ADOPT_DRAIN_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// The longest interval of keep-alive comments on an idle stream of plans; less than [`limits::STREAM_READ_TIMEOUT`].
const NODE_STREAM_PING: DurationMs = DurationMs::from_secs(20);

/// `GET /v1/node/agent-stream`
pub(crate) async fn agent(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<NodeStreamQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    answer(http, caller, stopping, query, DeltaSupport::of(&headers), NodeRole::Agent).await
}

/// `GET /v1/node/edge-stream`
pub(crate) async fn edge(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<NodeStreamQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    answer(http, caller, stopping, query, DeltaSupport::of(&headers), NodeRole::Edge).await
}

/// The state that the plan of a node is compared with.
///
/// A leader remembers a plan that is ahead of its log until an operator adopts it. But it may have been replaced, or its disk
/// may hang, so that only its own copy of the log is behind. So it first has a majority confirm that it knows all events.
pub(super) async fn state_for_plan(http: &Http, held: &PlanVersion) -> Result<Arc<State>> {
    let state = http.core.state();
    let is_ahead =
        state.plan_origin(&http.core.cluster_id(), held) == PlanOrigin::Foreign(ForeignReason::Ahead);
    let Some(cluster) = http.cluster.as_ref().filter(|_| is_ahead && http.core.leads()) else {
        return Ok(state);
    };

    if forwarding::wait_until_linearizable(http, cluster).await.is_err() {
        let detail =
            format!("this server is at event {}, and cannot confirm that it still leads", state.head);
        return Err(refused(Code::Unavailable, detail));
    }
    Ok(http.core.state())
}

/// Serves the plans for one role of a node. The response is a stream of plans, or a single plan if the node polls.
async fn answer(
    http: Http,
    caller: Caller,
    stopping: Stopping,
    query: NodeStreamQuery,
    deltas: DeltaSupport,
    role: NodeRole,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    check_role(&state, node, role)?;
    if role == NodeRole::Edge {
        check_master_key(&http, shared_plans::edge_key_error(&http.core, &state).await.as_deref())?;
    }

    let held_plan = validate_plan_id(query.held())?;
    let state = state_for_plan(&http, &held_plan).await?;
    let identity = http.core.cluster_id();
    let origin = state.plan_origin(&identity, &held_plan);

    // Only a leader that has caught up can tell that a plan comes from another log. On any other server an unknown plan
    // may simply be newer than the server's state.
    let knows_whole_log = http.core.leads() && !http.core.is_state_behind(&state, &held_plan);
    if knows_whole_log {
        let log = LogRef { state: &state, identity: &identity };
        http.core.heartbeats().record_plan(node, role, &held_plan, log);
    } else if let PlanOrigin::Foreign(_) = origin {
        let detail = format!("this server is at event {}, and does not know {held_plan}", state.head);
        return Err(refused(Code::Unavailable, detail));
    }
    if let Some(why) = http.core.foreign_plan_error(node) {
        return Err(refused(Code::Conflict, why));
    }

    // Generations of different logs cannot be compared, so a node with a plan of another log starts from zero.
    let is_own_plan = origin == PlanOrigin::Own;
    let held_generation = if is_own_plan { held_plan.generation } else { Generation::ZERO };

    // A newly adopted agent stops its old instances. The edges get until this deadline to drain them first.
    let mut adopt_deadline = None;
    if !is_own_plan && role == NodeRole::Agent {
        adopt_deadline = Some(Instant::now() + Duration::from(ADOPT_DRAIN_TIMEOUT));
    }

    let permit = http.node_streams.take(node)?;

    // Connecting to the log relay ends the node's older stream, so it comes after all checks that can fail.
    let serves_logs = role == NodeRole::Agent && !query.poll;
    let log_requests = if serves_logs { Some(http.log_relay.connect(node)) } else { None };

    let changes = http.core.plan_changes(node, role);
    let heartbeat_changes = http.core.heartbeats().changed();
    let feed = PlanStream {
        http,
        caller,
        node,
        role,
        held_generation,
        takes_deltas: deltas != DeltaSupport::Unsupported,
        sent: Sent::Nothing,
        adopt_deadline,
        changes,
        heartbeat_changes,
        stopping,
        log_requests,
        _permit: permit,
    };
    if query.poll { feed.poll().await } else { Ok(streams::respond(streams::pieces(feed))) }
}

/// Sends an edge to another server if this one cannot make the hashes and keys of routes. The leader goes on and closes
/// those routes: it may be the only server, and all other routes need their plans.
fn check_master_key(http: &Http, key_error: Option<&str>) -> Result<()> {
    match key_error {
        Some(error) if !http.core.leads() => {
            Err(refused(Code::Unavailable, format!("cannot read the passwords and keys of routes: {error}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks the name of a plan.
pub(crate) fn validate_plan_id(plan: PlanVersion) -> Result<PlanVersion> {
    if plan.is_valid() { Ok(plan) } else { Err(refused(Code::InvalidRequest, "invalid plan identifier")) }
}

/// The generation of the newest plan for a role of a node.
pub(crate) fn newest_generation(state: &State, node: NodeId, role: NodeRole) -> Option<Generation> {
    match role {
        NodeRole::Agent => state.plan_generation(node),
        NodeRole::Edge => Some(state.edge_generation),
    }
}

/// The plan that a stream has sent last, from which the next delta is made.
enum Sent {
    Nothing,
    /// A plan that only this node has.
    Own(Document),
    /// The plan that all edges share. The server keeps its last versions for all of them.
    Shared(Digest),
}

/// The open stream of a node.
struct PlanStream {
    http: Http,
    caller: Caller,
    node: NodeId,
    role: NodeRole,
    held_generation: Generation,
    takes_deltas: bool,
    sent: Sent,
    /// Until when an agent with a plan of an adopted log waits for the edges.
    adopt_deadline: Option<Instant>,
    changes: watch::Receiver<()>,
    /// Signals reports of nodes.
    heartbeat_changes: watch::Receiver<u64>,
    stopping: Stopping,
    log_requests: Option<LogRequests>,
    _permit: holdfast_os::Permit<NodeId>,
}

impl PlanStream {
    /// The state and the generation of the node's plan, if that is newer than the node's and may be sent.
    fn due_state(&mut self) -> Option<(Arc<State>, Generation)> {
        let state = self.http.core.state();
        let waits = self.waits(&state);
        let newest = newest_generation(&state, self.node, self.role)?;
        if newest <= self.held_generation || self.http.core.foreign_plan_error(self.node).is_some() || waits {
            return None;
        }
        Some((state, newest))
    }

    /// The update that brings the node to its newest plan, if one is due.
    ///
    /// # Errors
    /// The node has to ask another server.
    async fn take_due_update(&mut self) -> Result<Option<Update>> {
        let Some((state, generation)) = self.due_state() else { return Ok(None) };
        let document = match self.role {
            NodeRole::Agent => {
                let Some(plan) = self.agent_plan(&state) else { return Ok(None) };
                Document::of(&plan)
            }
            NodeRole::Edge if state.is_disabled(self.node) => {
                Document::of(&shared_plans::own_edge_plan(&self.http.core, &state, self.node))
            }
            NodeRole::Edge => return self.take_shared_update(generation).await,
        };

        let base = if let Sent::Own(base) = &self.sent { Some(base) } else { None };
        let update = document.update_from(base);
        self.record_sent(generation, Sent::Own(document));
        Ok(Some(update))
    }

    /// The update to the plan that all edges share.
    async fn take_shared_update(&mut self, generation: Generation) -> Result<Option<Update>> {
        let plan = self.http.shared_plans.edge_plan(&self.http.core, generation).await;
        check_master_key(&self.http, plan.key_error.as_deref())?;

        // The node may have been disabled during the wait. That change has woken this stream too.
        if self.http.core.state().is_disabled(self.node) || !self.may_continue() {
            return Ok(None);
        }

        let base = if let Sent::Shared(base) = &self.sent { Some(base) } else { None };
        let update = plan.history.update_from(base);
        self.record_sent(plan.generation, Sent::Shared(plan.history.newest().digest().clone()));
        Ok(Some(update))
    }

    fn record_sent(&mut self, generation: Generation, sent: Sent) {
        self.held_generation = generation;
        if self.takes_deltas {
            self.sent = sent;
        }
    }

    fn agent_plan(&self, state: &State) -> Option<NodePlan> {
        let hosts = self.http.shared_plans.hosts(state);
        node_plans::node_plan_with(state, &self.http.core.cluster_id(), self.node, &hosts)
    }

    /// The response to a poll, if a plan is due.
    async fn due_response(&mut self) -> Result<Option<Response>> {
        let Some((state, _)) = self.due_state() else { return Ok(None) };
        if self.role == NodeRole::Agent {
            return Ok(self
                .agent_plan(&state)
                .map(|plan| Versioned::new(plan.name().event, plan).into_response()));
        }

        check_master_key(&self.http, shared_plans::edge_key_error(&self.http.core, &state).await.as_deref())?;
        let plan = shared_plans::own_edge_plan(&self.http.core, &state, self.node);
        Ok(Some(Versioned::new(plan.name().event, plan).into_response()))
    }

    fn update_message(&self, update: &Update) -> Bytes {
        let id = self.held_generation.to_string();
        match update {
            Update::Whole(text) => streams::json_message(PLAN_EVENT, &id, text),
            Update::Delta(delta) => streams::message(PLAN_DELTA_EVENT, &id, delta),
        }
    }

    /// Whether an agent with a plan of another log has to wait, because edges may still route to instances that it would
    /// stop. Limited, since an edge may never report.
    fn waits(&mut self, state: &State) -> bool {
        let Some(until) = self.adopt_deadline else { return false };
        self.heartbeat_changes.borrow_and_update();
        let (observed, now) = self.http.core.observed();
        let is_over = Instant::now() >= until;
        if is_over || plan::edges_acknowledged(state, &observed, now, state.adopted_since()) {
            self.adopt_deadline = None;
        }
        self.adopt_deadline.is_some()
    }

    /// Waits for a report of a node while the agent has to wait for edges.
    async fn wait_for_drain_report(until: Option<Instant>, heartbeat_changes: &mut watch::Receiver<u64>) {
        match until {
            None => std::future::pending().await,
            Some(until) => {
                let _changed_or_late = tokio::time::timeout_at(until, heartbeat_changes.changed()).await;
            }
        }
    }

    fn request_message(&self, request: AgentRequest) -> Bytes {
        let id = self.held_generation.to_string();
        match request {
            AgentRequest::Logs(ask) => streams::message("logs", &id, &ask),
            AgentRequest::RemoteLogs(ask) => streams::message("remote-logs", &id, &ask),
            AgentRequest::Copy(ask) => streams::message("copy", &id, &ask),
            AgentRequest::Exec(ask) => streams::message("exec", &id, &ask),
        }
    }

    fn may_continue(&self) -> bool {
        !self.stopping.is_stopped() && self.caller.is_still_valid(&self.http)
    }

    async fn poll(mut self) -> Result<Response> {
        let until = Instant::now() + Duration::from(limits::POLL_WAIT);
        loop {
            self.caller.check_still_valid(&self.http)?;
            if let Some(response) = self.due_response().await? {
                return Ok(response);
            }
            let is_over = tokio::select! {
                changed = self.changes.changed() => changed.is_err(),
                () = Self::wait_for_drain_report(self.adopt_deadline, &mut self.heartbeat_changes) => false,
                () = tokio::time::sleep_until(until) => true,
                () = self.stopping.stopped() => true,
            };
            if is_over {
                self.caller.check_still_valid(&self.http)?;
                return Ok(StatusCode::NO_CONTENT.into_response());
            }
        }
    }
}

impl Producer for PlanStream {
    /// Waits for the next message of the stream: a plan, a request for logs, or a ping. Returns `None` when the server
    /// stops or the node's credential is no longer valid.
    async fn next(&mut self) -> Option<Bytes> {
        // Round the time of the ping down to a whole second, so that one wake-up of the server serves many streams.
        let past_second = Duration::from_millis(self.http.core.steady().as_ms() % 1000);
        let ping_at = Instant::now() + (Duration::from(NODE_STREAM_PING) - past_second);

        loop {
            if !self.may_continue() {
                return None;
            }
            if let Some(update) = self.take_due_update().await.ok()? {
                return Some(self.update_message(&update));
            }

            // Nothing is due, so wait for the next event. A stream that relays no logs never gets a request for them.
            let log_request = async {
                match &mut self.log_requests {
                    Some(log_requests) => log_requests.next().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = self.changes.changed() => {
                    if changed.is_err() {
                        return None;
                    }
                }
                () = Self::wait_for_drain_report(self.adopt_deadline, &mut self.heartbeat_changes) => {}
                log_request = log_request => {
                    // The requests end when a newer stream of the same node replaces this one.
                    let request = log_request?;
                    return Some(self.request_message(request));
                }
                () = tokio::time::sleep_until(ping_at) => return Some(streams::ping()),
                () = self.stopping.stopped() => return None,
            }
        }
    }
}
