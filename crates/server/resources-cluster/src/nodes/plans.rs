//! Streams of plans for agents and edges.
//!
//! A plan is complete, so a stream only has to remember the generation that it sent last, and never falls behind.

use axum::{
    extract,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use holdfast_api::{Code, NodeStreamQuery};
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
    refused, streams,
};
use holdfast_types::{
    DurationMs, Generation, NodeId, limits,
    plan::{EdgePlan, NodePlan, NodeRole},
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
) -> Result<Response> {
    answer(http, caller, stopping, query, NodeRole::Agent).await
}

/// `GET /v1/node/edge-stream`
pub(crate) async fn edge(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<NodeStreamQuery>,
) -> Result<Response> {
    answer(http, caller, stopping, query, NodeRole::Edge).await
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
    role: NodeRole,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    check_role(&state, node, role)?;
    check_master_key(&http, &state, role).await?;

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
async fn check_master_key(http: &Http, state: &State, role: NodeRole) -> Result<()> {
    if role != NodeRole::Edge {
        return Ok(());
    }
    let Ok(keyring) = http.core.keyring() else { return Ok(()) };
    let error = keyring.edge_plan_error(state).await;
    match error {
        Some(error) if !http.core.leads() => {
            Err(refused(Code::Unavailable, format!("cannot read the passwords and keys of routes: {error}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// The plan of an edge, with the hashes of its routes' passwords, and with what verifies tickets and links.
fn edge_plan(http: &Http, state: &State, identity: &str, node: NodeId) -> EdgePlan {
    let mut plan = node_plans::edge_plan_of(state, identity, node);
    if let Ok(keyring) = http.core.keyring() {
        keyring.hash_route_passwords(state, &mut plan);
        keyring.add_visitor_keys(state, &mut plan);
    }
    plan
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

enum Plan {
    Node(Box<NodePlan>),
    Edge(Box<EdgePlan>),
}

impl Plan {
    fn message(&self, generation: Generation) -> Bytes {
        match self {
            Self::Node(plan) => streams::message("plan", &generation.to_string(), plan),
            Self::Edge(plan) => streams::message("plan", &generation.to_string(), plan),
        }
    }

    fn answer(self) -> Response {
        match self {
            Self::Node(plan) => Versioned::new(plan.name().event, plan).into_response(),
            Self::Edge(plan) => Versioned::new(plan.name().event, plan).into_response(),
        }
    }
}

/// The open stream of a node.
struct PlanStream {
    http: Http,
    caller: Caller,
    node: NodeId,
    role: NodeRole,
    held_generation: Generation,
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
    /// The plan, if it is newer than that of the node and may be sent.
    ///
    /// # Errors
    /// The node has to ask another server.
    async fn take_due_plan(&mut self) -> Result<Option<Plan>> {
        let state = self.http.core.state();
        check_master_key(&self.http, &state, self.role).await?;
        Ok(self.newer_plan(&state))
    }

    fn newer_plan(&mut self, state: &State) -> Option<Plan> {
        let waits = self.waits(state);
        let newest = newest_generation(state, self.node, self.role)?;
        if newest <= self.held_generation || self.http.core.foreign_plan_error(self.node).is_some() || waits {
            return None;
        }
        let identity = self.http.core.cluster_id();
        let plan = match self.role {
            NodeRole::Agent => Plan::Node(Box::new(node_plans::node_plan(state, &identity, self.node)?)),
            NodeRole::Edge => Plan::Edge(Box::new(edge_plan(&self.http, state, &identity, self.node))),
        };
        self.held_generation = newest;
        Some(plan)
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
            if let Some(plan) = self.take_due_plan().await? {
                return Ok(plan.answer());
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
            let Ok(due_plan) = self.take_due_plan().await else { return None };
            if let Some(plan) = due_plan {
                return Some(plan.message(self.held_generation));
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
