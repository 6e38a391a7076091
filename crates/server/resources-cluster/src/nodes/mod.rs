//! Nodes: list, drain, activate, and how a machine becomes one.

pub(crate) mod confirm_lost;
pub mod foreign_nodes;
pub(crate) mod leases;
pub(crate) mod overlay;
pub(crate) mod plans;
pub(crate) mod remove;
pub(crate) mod reports;
pub(crate) mod revoke;

use axum::extract;
use holdfast_api::{
    Code, DrainStatus, EnrolRequest, Enrolled, NodeRow, NodeSettings, NodeState as ApiState, Outcome, Page,
    Problem,
};
use holdfast_domain::{
    Actor, Alert, Command, NodeChanges, NodeCommand, NodeHealth, Role, State,
    plan::{Contact, Observed},
    state::{Node, NodeState},
};
use holdfast_resources_apps::volumes::warnings;
use holdfast_server_core::{Core, Secret};
use holdfast_server_http::{
    ApiError, Executed, Http, RawRequest, Read, Result, Submission, Versioned, Write, missing, refused,
};
use holdfast_types::{
    NodeId, Timestamp, TokenId,
    env_fault::NO_LEASES,
    limits,
    plan::{Capacity, NodeRole},
};

/// `GET /v1/nodes`
pub(crate) async fn list(read: Read, (): ()) -> Result<Page<NodeRow>> {
    let (observed, now) = observed(&read.http.core);
    let mut page = read.page(rows(&read, &observed, now).into_iter().map(|row| (row.name.to_string(), row)));
    for row in &mut page.rows {
        row.throttled = read.http.node_shares.throttled(row.id, read.http.core.steady());
        row.drain = drain_status(&read, row.id, &observed, now);
    }
    Ok(page)
}

/// What this server knows of nodes from their heartbeats, and the time. What a former leader knows is outdated.
pub(crate) fn observed(core: &Core) -> (Observed, Timestamp) {
    let (mut observed, now) = core.observed();
    if !core.leads() {
        observed.nodes = Default::default();
    }
    (observed, now)
}

/// All nodes, without their drains and throttling.
pub(crate) fn rows(read: &Read, observed: &Observed, now: Timestamp) -> Vec<NodeRow> {
    let leads = read.http.core.leads();
    let tunnels = overlay::Tunnels::new(&read.http.core, &read.state);

    let mut rows = Vec::new();
    for (id, node) in &read.state.nodes {
        let mut row = with_loss(&read.state, row(&read.state, *id, node, observed, now));
        row.outdated = outdated(read, row.id);
        if leads {
            row = tunnels.add_to(row);
        } else {
            row.unknown = Some(format!("{NO_LEASES}: holdfast cluster status"));
            row.silent.clear();
        }
        rows.push(row);
    }
    rows
}

/// Says what to do about a node whose program is too old for this cluster.
fn outdated(read: &Read, node: NodeId) -> Option<String> {
    let version = read.http.node_shares.outdated(node, read.http.core.steady())?;
    let required = read.state.required_version();
    Some(format!(
        "upgrade this host, because it runs {version} and the cluster needs Holdfast {required} or newer"
    ))
}

/// The progress of a node's drain, while it is draining.
pub(crate) fn drain_status(
    read: &Read,
    node: NodeId,
    observed: &Observed,
    now: Timestamp,
) -> Option<DrainStatus> {
    let drain = holdfast_domain::plan::drain(&read.state, node, observed, now)?;
    Some(DrainStatus {
        left: drain.left,
        parallel: read.state.nodes[&node].drain_parallel,
        // Only the leader has the leases that tell.
        stuck: if read.http.core.leads() { drain.stuck } else { Vec::new() },
    })
}

/// `GET /v1/node/status`
pub(crate) async fn own(read: Read, (): ()) -> Result<NodeRow> {
    let id = read.caller.node()?;
    let (observed, now) = read.http.core.observed();
    let node = read.state.nodes.get(&id).ok_or_else(|| missing(format_args!("node {id}")))?;
    let row = with_loss(&read.state, row(&read.state, id, node, &observed, now));
    Ok(overlay::Tunnels::new(&read.http.core, &read.state).add_to(row))
}

/// Adds what the scheduler does about an offline node. It is from the log, so that every server knows it.
fn with_loss(state: &State, mut row: NodeRow) -> NodeRow {
    if state.is_revoked(row.id) {
        row.state = ApiState::Revoked;
    } else if state.scheduler.is_lost(row.id) {
        row.state = ApiState::Lost;
    } else if row.state == ApiState::Offline {
        let alerts = &state.scheduler.alerts;
        let alert = alerts.get(&Alert::Suspicion).or_else(|| alerts.get(&Alert::MoveLimit));
        row.held = alert.map(|alert| alert.text.clone());
    }
    row
}

/// Builds the row of a node from its record and its heartbeats. A node with missing heartbeats is shown as suspected
/// or offline, whatever its recorded state is.
fn row(state: &State, id: NodeId, node: &Node, observed: &Observed, now: Timestamp) -> NodeRow {
    let report = observed.nodes.get(&id);
    let agent = report.and_then(|report| report.agent.as_ref());
    let edge = report.and_then(|report| report.edge.as_ref());
    let last_seen = Option::max(agent.map(|agent| agent.last), edge.map(|edge| edge.last));

    // In a large cluster a node renews its lease only when half of it has passed, so a heartbeat is not late before
    // then.
    let overdue_ms = observed.lease().as_ms() / 2 + limits::LEASE_BATCH_INTERVAL.as_ms();
    let is_overdue = last_seen.is_some_and(|last| now.since(last).as_ms() >= overdue_ms);
    let node_state = match (node.health, node.state) {
        (NodeHealth::Offline, _) => ApiState::Offline,
        (NodeHealth::Reachable, _) if is_overdue => ApiState::Suspected,
        (_, NodeState::Enrolled) => ApiState::Enrolled,
        (_, NodeState::Active) => ApiState::Active,
        (_, NodeState::Draining) => ApiState::Draining,
        (_, NodeState::Disabled) => ApiState::Disabled,
    };

    let mut silent_roles: Vec<NodeRole> = node.roles.iter().copied().collect();
    silent_roles.retain(|role| observed.contact(state, id, *role, now) != Contact::Live);

    let announced = state.overlay.announced(id);
    NodeRow {
        id,
        name: node.name.clone(),
        state: node_state,
        roles: node.roles.iter().copied().collect(),
        capacity: node.capacity,
        labels: node.labels.clone(),
        instances: instance_counts(state, id),
        drain: None,
        used: Capacity { memory: node.used, cpu: node.cpu_used },
        last_seen,
        generation: state.plan_generation(id).unwrap_or_default(),
        acknowledged: agent.map(|agent| agent.generation),
        edge_acknowledged: edge.map(|edge| edge.generation),
        silent: silent_roles,
        pressure: agent.and_then(|agent| agent.pressure),
        microvms: agent.and_then(|agent| agent.microvms.as_deref()).cloned(),
        no_user_namespaces: agent.and_then(|agent| agent.no_user_namespaces.as_deref()).cloned(),
        held: None,
        throttled: None,
        outdated: None,
        unknown: None,
        apart: report.and_then(|report| report.apart.clone()),
        endpoint: announced.map(|announced| announced.endpoint),
        public_key: announced.map(|announced| announced.key.to_string()),
        overlay_error: None,
        unknown_volumes: warnings::unknown_on(state, observed, id),
        outside_overlay: false,
        links: Vec::new(),
    }
}

/// The instances of a node that have not stopped, by `app/env/process`.
fn instance_counts(state: &State, node: NodeId) -> std::collections::BTreeMap<String, u32> {
    let mut counts = std::collections::BTreeMap::new();
    for (_, instance) in state.instances_on(node).filter(|(_, instance)| instance.holds_memory()) {
        let Some(env) = state.envs.get(&instance.env) else { continue };
        let Some(app) = state.apps.get(&env.app) else { continue };
        *counts.entry(format!("{}/{}/{}", app.name, env.name, instance.process)).or_default() += 1;
    }
    counts
}

/// `POST /v1/nodes/{node}/drain`
pub(crate) async fn drain(_: Write, node: NodeId) -> Result<Command> {
    Ok(Command::Node(NodeCommand::Drain { node }))
}

/// `POST /v1/nodes/{node}/settings`
pub(crate) async fn configure(write: Write<NodeSettings>, node: NodeId) -> Result<Command> {
    let NodeSettings { labels, remove_labels, drain_parallel, memory, cpu } = write.body;
    if let Some(memory) = memory
        && let Some(record) = write.state.nodes.get(&node)
        && let Some(machine) = write.http.core.heartbeats().machine_memory(node)
        && memory >= machine
    {
        let name = &record.name;
        let detail = format!("{name} has {machine} of memory in all, so it cannot offer {memory} to apps");
        let hint = format!("holdfast nodes set {name} --memory {}", Capacity::default_memory(machine));
        return Err(refused(Code::Conflict, detail).with_hint(hint));
    }

    let remove_labels = remove_labels.into_iter().collect();
    let changes = NodeChanges { labels, remove_labels, drain_parallel, memory, cpu };
    Ok(Command::Node(NodeCommand::Configure { node, changes }))
}

/// `POST /v1/nodes/{node}/activate`
pub(crate) async fn activate(write: Write, node: NodeId) -> Result<Command> {
    // A disabled node may have missed an upgrade. Once it is active, the servers would refuse all its requests.
    let required = write.state.required_version();
    if let Some(cluster) = &write.http.cluster
        && let Some(version) = cluster.versions().of_node(node)
        && version < required
    {
        let detail = format!("this cluster needs Holdfast {required} or newer, and that node runs {version}");
        return Err(
            refused(Code::Conflict, detail).with_hint("upgrade that host first, and then activate it")
        );
    }

    Ok(Command::Node(NodeCommand::Activate { node }))
}

/// `POST /v1/enrol`: adds a new node and returns its credential. The join token in the body authenticates the request.
pub(crate) async fn enrol(
    extract::State(http): extract::State<Http>,
    request: RawRequest,
) -> Result<Versioned<Enrolled>> {
    let body: EnrolRequest = request.json()?;

    // A node may choose its credential itself. Otherwise this server generates one below.
    let own_credential = match &body.credential {
        Some(text) => Some(parse_credential(text)?),
        None => None,
    };

    // The node may be repeating a request whose answer was lost. A repeat is recognised first by the node's own
    // credential, and then by the request id.
    if let Some(credential) = &own_credential
        && let Some(earlier_answer) = earlier_enrolment(&http, credential)
    {
        return earlier_answer;
    }
    let join_id = find_join_token(&http, &request, &body.join_token)?;
    let submission = Submission::of(&http, &request, Actor::Token(join_id), None)?;
    if let Some(executed) = submission.earlier_result(&http.core.state())? {
        return Err(already_enrolled_error(&submission, &executed));
    }

    check_join_token_is_valid(&http, join_id)?;
    if body.roles.is_empty() {
        return Err(refused(Code::InvalidRequest, "a node needs at least one role: agent or edge"));
    }

    // Besides the networks of its host, a node may report its own range of instance addresses.
    let networks_max = limits::HOST_NETWORKS + 1;
    if body.host_networks.as_ref().is_some_and(|networks| networks.len() > networks_max) {
        return Err(refused(Code::InvalidRequest, "too many host networks"));
    }

    let credential = own_credential.unwrap_or_else(|| Secret::make(http.core.random()));
    let command = Command::Node(NodeCommand::Enrol {
        join: join_id,
        name: body.name,
        roles: body.roles.into_iter().collect(),
        capacity: body.capacity,
        labels: body.labels,
        addressing: holdfast_domain::Addressing { ranges: http.ranges, host_networks: body.host_networks },
        credential: credential.hash(),
    });
    let executed = submission.submit(&http, command).await?;
    if executed.replayed {
        return Err(already_enrolled_error(&submission, &executed));
    }

    // Wait until the new node is in the state. A timeout needs no handling here, because the lookup below then fails.
    let _timed_out = http.core.wait_for(executed.event).await;
    let state = http.core.state();
    let new_node = executed.done.node;
    let record = new_node.and_then(|id| state.nodes.get(&id));
    let (Some(node), Some(record)) = (new_node, record) else {
        return Err(refused(Code::Internal, "the node was enrolled and is not in the state"));
    };

    let enrolled = Enrolled {
        node,
        credential: credential.reveal().to_owned(),
        cluster: http.core.cluster_id(),
        prefix: record.prefix,
    };
    Ok(Versioned::new(executed.event, enrolled))
}

/// A credential that a node has made.
fn parse_credential(text: &str) -> Result<Secret> {
    if let Some(digits) = text.strip_prefix("hf_")
        && digits.len() == 64
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        Ok(Secret::from_text(text))
    } else {
        Err(refused(Code::InvalidRequest, "a credential is hf_ and 64 hexadecimal digits"))
    }
}

/// The answer to the enrolment that has used this credential, if there was one. The caller is that node.
fn earlier_enrolment(http: &Http, credential: &Secret) -> Option<Result<Versioned<Enrolled>>> {
    let state = http.core.state();
    let token_id = state.token_hashes.get(&credential.hash())?;
    let token = state.tokens.get(token_id)?;
    let Some((node, record)) = token.node.and_then(|id| Some((id, state.nodes.get(&id)?))) else {
        return Some(Err(refused(Code::InvalidRequest, "a node needs a credential of its own")));
    };

    let credential = credential.reveal().to_owned();
    let cluster = http.core.cluster_id();
    Some(Ok(Versioned::new(state.head, Enrolled { node, credential, cluster, prefix: record.prefix })))
}

/// The join token with this secret. A used one is found by the request that used it, so that a repeated request gets its
/// own verdict.
fn find_join_token(http: &Http, request: &RawRequest, secret: &str) -> Result<TokenId> {
    let state = http.core.state();
    let hash = Secret::from_text(secret).hash();
    let token_id = state.token_hashes.get(&hash).copied().or_else(|| token_that_sent(&state, request));

    if let Some(id) = token_id
        && let Some(token) = state.tokens.get(&id)
        && token.role == Role::Join
        && token.hash == hash
    {
        return Ok(id);
    }
    Err(unauthenticated("the join token was used already, or is not of this cluster"))
}

/// The token with which an earlier copy of this request was decided.
fn token_that_sent(state: &State, request: &RawRequest) -> Option<TokenId> {
    let decided = state.requests.get(request.id()?)?;
    match decided.principal {
        Actor::Token(token) => Some(token),
        Actor::System | Actor::Node(_) | Actor::Person(_) => None,
    }
}

fn check_join_token_is_valid(http: &Http, join: TokenId) -> Result<()> {
    let state = http.core.state();
    let now = http.core.now();
    match state.tokens.get(&join) {
        Some(token) if token.lives(now) => Ok(()),
        Some(token) if token.dead => Err(unauthenticated("the join token was used or revoked")),
        token => {
            let expiry = token.and_then(|token| token.expires).unwrap_or_default();
            Err(unauthenticated(&format!(
                "the join token expired at {expiry}, and it is {now} at the server"
            )))
        }
    }
}

fn unauthenticated(why: &str) -> ApiError {
    refused(Code::Unauthenticated, why).with_hint("ask an owner for a new one: holdfast nodes join-token")
}

/// The credential was in the first answer only and is not stored.
fn already_enrolled_error(submission: &Submission, executed: &Executed) -> ApiError {
    let detail =
        "this request already enrolled its node; the credential was returned only in the first response";
    let problem =
        Problem::new(Code::Conflict, detail).with_request(submission.id).with_outcome(Outcome::Executed);
    let problem = problem.with_hint("make a new join token and enrol under another name");
    ApiError { event: Some(executed.event), settled: true, ..problem.into() }
}
