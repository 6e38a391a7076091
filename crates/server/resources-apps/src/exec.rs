//! Exec sessions: grants them, and passes their frames between client and agent. See [`holdfast_api::exec`].
//!
//! Invariants: an agent learns of a command only after it is in the audit journal; a grant is fetched once, by the node of
//! its instance, while its client waits; a session ends with the credential of either end; nothing of it is stored.

use crate::{
    instance_state::state_to_api,
    remote_agents::{self, AGENT_REQUEST_TIMEOUT},
};
use axum::{
    extract::{self, FromRequestParts as _},
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use holdfast_api::{
    Code,
    builds::FILES_PORT,
    exec::{Action, Ask, Frame, Grant, Request},
};
use holdfast_domain::{
    Feature, NodeHealth, State,
    runs::Run,
    state::{Instance, InstanceState},
};
use holdfast_server_cluster::Forwarded;
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, Path, PathParams, Result, Stopping,
    agent_relay::AgentRequest,
    instance_access,
    layers::{audit, forwarding},
    lookup::EnvironmentRef,
    missing, refused,
    sessions::shells,
    submission::would_be_refused,
    websocket::{Socket, Upgrade},
};
use holdfast_types::{DurationMs, InstanceId, Name, NodeId, limits};
use std::{collections::BTreeSet, sync::Arc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_websockets::Message;

/// How long a client has to read why its session has ended.
const LAST_FRAME_WAIT: DurationMs = DurationMs::from_secs(2);
/// How long a session waits for an agent that is not connected, as just after its restart or that of a server.
const RECONNECT_WAIT: DurationMs = DurationMs::from_secs(5);
/// The header that names a node when one server asks another to pass an ask on to that node's agent.
const NODE: &str = "holdfast-node";

/// `GET …/envs/{env}/exec`: opens a WebSocket over which the client runs a command or a shell in an instance.
pub(crate) async fn open(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    mut parts: Parts,
) -> Result<Response> {
    // If the request was forwarded, the client is connected to the server `by`. This server only notifies the agent.
    if let Some(Forwarded { by }) = parts.extensions.get().copied() {
        return pass_on(&http, by, &parts);
    }

    // Any web page can open a WebSocket with the user's cookies, but cannot set the `Authorization` header. A request
    // without that header must therefore present a grant, which allows only a shell in one instance.
    let is_browser = !parts.headers.contains_key(header::AUTHORIZATION);
    let only_shell_in = if is_browser { Some(shells::redeem(&http.auth, &caller, &parts)?) } else { None };

    let state = http.core.state();
    let env = EnvironmentRef::find(&state, &caller, &path)?;
    if forwarding::cut_off(&http).is_some() {
        let detail = "this server has no recent contact with a leader, so it may not know of revoked tokens";
        return Err(refused(Code::NoQuorum, detail).with_hint("holdfast cluster status"));
    }

    let permit = http.streams.take(&state, &caller)?;
    let upgrade = Upgrade::from_request_parts(&mut parts, &()).await?;
    Ok(upgrade.then(move |mut client| async move {
        let session = Session { http, caller, env, parts, only_shell_in };
        let outcome = tokio::select! {
            outcome = session.run(&mut client) => outcome,
            () = stopping.stopped() => Err(refused(Code::Unavailable, "the server is stopping")),
        };
        drop(session);

        if let Err(error) = outcome {
            send_last(&mut client, Frame::Failed(error.problem)).await;
        }
        drop(permit);
    }))
}

/// `GET /v1/node/asks/{ask}/session`
pub(crate) async fn answer(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path(ask): Path<u64>,
    upgrade: Upgrade,
) -> Result<Response> {
    let Some(waiting) = http.log_relay.take_session(ask, caller.node()?) else {
        return Err(missing(format_args!("ask {ask}")));
    };
    Ok(upgrade.then(move |socket| async move {
        let _client_has_left = waiting.send((socket, caller));
    }))
}

/// Sends the ask of the server `by` to an agent that is connected here.
fn pass_on(http: &Http, by: NodeId, parts: &Parts) -> Result<Response> {
    let (ask, server) = remote_agents::received(http, by, parts)?;
    let header = parts.headers.get(NODE).and_then(|value| value.to_str().ok());
    let node = header.and_then(|text| text.parse().ok()).ok_or_else(|| missing("the node"))?;

    let request = AgentRequest::Exec(Ask { ask, server: Some(server) });
    http.log_relay.send(node, request).map_err(|why| refused(Code::Unavailable, why))?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The session of a client that may exec in its environment.
struct Session {
    http: Http,
    caller: Caller,
    env: EnvironmentRef,
    parts: Parts,
    /// The instance that the grant of a browser names.
    only_shell_in: Option<InstanceId>,
}

impl Session {
    /// Reads the client's request and authorizes it. Then relays frames until the client or the agent leaves.
    async fn run(&self, client: &mut Socket) -> Result<()> {
        let Some(Frame::Request(request)) = receive(client).await.and_then(Frame::decode) else {
            return Err(refused(Code::InvalidRequest, "the first frame must be a valid request"));
        };

        // While the session is being set up, ping the client, and give up if it leaves or its credential is revoked.
        let granted = tokio::select! {
            biased;
            error = wait_for_revocation(&self.http, &self.caller) => return Err(error),
            () = ping_until_gone(client) => return Ok(()),
            granted = self.grant_and_connect(&request) => granted,
        };
        if let Err(error) = &granted {
            audit::refusal(&self.http, &self.caller, &self.parts, &request, &error.problem).await;
        }
        let (grant, connection) = granted?;

        // Both ends get the grant as their first frame. A dry run has no agent, and ends here.
        let grant_frame = Frame::Grant(grant);
        if client.send(grant_frame.encode()).await.is_err() {
            return Ok(());
        }
        let Some((mut agent, node_caller)) = connection else { return Ok(()) };
        let node = node_caller.node()?;
        agent.send(grant_frame.encode()).await.map_err(|_| self.agent_lost(node))?;

        let (to_client, from_client) = client.split();
        let (to_agent, from_agent) = (&mut agent).split();
        let outcome = tokio::select! {
            error = wait_for_revocation(&self.http, &self.caller) => Err(error),
            () = relay(from_client, to_agent) => Ok(()),
            () = relay(from_agent, to_client) => return Err(self.agent_lost(node)),
            _ = wait_for_revocation(&self.http, &node_caller) => return Err(self.agent_lost(node)),
        };

        // Tell the agent if the client has left or its credential is no longer valid. An error in `outcome` can also
        // mean that this server is stopping, so the credential is checked once more.
        let has_client_left = outcome.is_ok();
        if has_client_left || self.caller.check_still_valid(&self.http).is_err() {
            send_last(&mut agent, Frame::Left).await;
        }
        outcome
    }

    fn agent_lost(&self, node: NodeId) -> ApiError {
        let detail = format!("the connection to the agent on node {} was lost", self.name_of(node));
        refused(Code::UnknownOutcome, detail).with_hint("holdfast nodes")
    }

    /// Grants a request, and records that once its agent is there. A dry run has no agent.
    async fn grant_and_connect(&self, request: &Request) -> Result<(Grant, Option<(Socket, Caller)>)> {
        let (grant, node) = self.grant(request).await?;
        if request.dry_run {
            return Ok((grant, None));
        }
        let agent = self.call_agent(node).await?;
        audit::grant(&self.http, &self.caller, &self.parts, &grant).await.map_err(|why| {
            let detail = format!("the audit journal cannot be written, so exec is refused: {why}");
            refused(Code::Unavailable, detail).with_hint("holdfast doctor")
        })?;
        Ok((grant, Some(agent)))
    }

    /// Checks a request, and chooses the instance for it. Returns the grant and the node of that instance.
    async fn grant(&self, request: &Request) -> Result<(Grant, NodeId)> {
        let Request { action, terminal, .. } = request.clone();
        if let Some(id) = self.only_shell_in {
            let is_granted_shell = action == Action::Shell && request.instance == Some(id);
            if !is_granted_shell {
                return Err(refused(
                    Code::Forbidden,
                    "the grant of a browser opens only a shell in its instance",
                ));
            }
        }

        let mut has_nul = terminal.as_ref().is_some_and(|terminal| terminal.term.contains('\0'));
        if let Action::Command(words) = &action {
            if words.first().is_none_or(String::is_empty) {
                return Err(refused(Code::InvalidRequest, "the command is empty"));
            }
            has_nul |= words.iter().any(|word| word.contains('\0'));
        }
        if has_nul {
            return Err(refused(Code::InvalidRequest, "the command contains a NUL character"));
        }

        if action == Action::Attach {
            let run = request.instance.ok_or_else(|| missing("the run"))?;
            self.await_run(run).await?;
        }
        let state = self.http.core.state();
        if action == Action::Import {
            // Agents of version 1.0 do not know this action, so the whole cluster must be newer.
            state.require(Feature::V1_1).map_err(|why| would_be_refused(&why))?;
        }

        // A caller that sends files to its own build needs no further permission.
        let (id, instance) = match self.own_build(&state, request) {
            Some(build) => build,
            None => {
                let (id, instance) = choose(&state, &self.env, request)?;
                let release = state.releases.get(&instance.release).ok_or_else(|| missing("its release"))?;
                instance_access::check_session(&self.http, &self.caller, release).await?;
                (id, instance)
            }
        };

        let process = instance.process.clone();
        let user = self.caller.share_holder(&state).to_string();
        Ok((Grant { instance: id, process, user, action, terminal }, instance.node))
    }

    /// The build that this caller has started, if the request is to send its files. Nothing else reaches into a build.
    fn own_build<'a>(&self, state: &'a State, request: &Request) -> Option<(InstanceId, &'a Arc<Instance>)> {
        if request.action != Action::Port(FILES_PORT) {
            return None;
        }

        let id = request.instance?;
        let build = state.build(id)?;
        let instance = state.instances.get(&id)?;
        let is_own = build.push.is_none() && build.by == self.caller.actor();
        if is_own && instance.env == self.env.id { Some((id, instance)) } else { None }
    }

    /// Waits until a run has started. There is no timeout for a run that this server knows, because the planner ends a
    /// run that cannot start.
    async fn await_run(&self, id: InstanceId) -> Result<()> {
        let mut applied = self.http.core.applied();
        let deadline = Instant::now() + AGENT_REQUEST_TIMEOUT.into();
        loop {
            let run = self.http.core.state().runs.get(id).filter(|run| run.of.env == self.env.id).cloned();
            match &run {
                Some(Run { end: Some(end), .. }) => {
                    let error = refused(Code::Conflict, format!("run {id} has ended: {}", end.detail));
                    return Err(error.with_hint("holdfast tasks runs"));
                }
                Some(run) if run.of.attached.is_none() => {
                    return Err(refused(Code::Conflict, format!("run {id} is detached")));
                }
                Some(run) if run.started.is_some() => return Ok(()),
                _ => {}
            }

            // Wait for the next event. If the run is unknown, it may not have reached this server yet, so wait until
            // the deadline before reporting it as missing.
            let has_changed = if run.is_some() {
                applied.changed().await.is_ok()
            } else {
                matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(())))
            };
            if !has_changed {
                return Err(missing(format_args!("run {id}")));
            }
        }
    }

    /// Sends an ask to the agent of a node, and waits for its socket.
    async fn call_agent(&self, node: NodeId) -> Result<(Socket, Caller)> {
        let relay = &self.http.log_relay;
        let ask = relay.number();
        let (agent, _withdraw) = relay.offer_session(ask, node);

        let call = async {
            self.deliver_ask(node, ask).await?;
            agent.await.map_err(|_| "gave no answer")
        };
        let why = match timeout(AGENT_REQUEST_TIMEOUT.into(), call).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(why)) => why.to_owned(),
            Err(_) => format!("did not answer this server within {AGENT_REQUEST_TIMEOUT}"),
        };
        let detail = format!("the agent on node {} {why}, so nothing was started", self.name_of(node));
        Err(refused(Code::Unavailable, detail).with_hint("holdfast nodes"))
    }

    /// Sends an ask to the agent of a node, through another server if it is connected there. Tries again for a while if
    /// the agent is connected to no server.
    async fn deliver_ask(&self, node: NodeId, ask: u64) -> std::result::Result<(), &'static str> {
        let deadline = Instant::now() + RECONNECT_WAIT.into();
        while let Err(why) = self.http.log_relay.send(node, AgentRequest::Exec(Ask { ask, server: None })) {
            let mut parts = self.parts.clone();
            let name = HeaderValue::from_str(&node.to_string()).expect("an id can stand in a header");
            parts.headers.insert(NODE, name);
            match remote_agents::broadcast(&self.http, ask, parts, why).await {
                Ok(()) => break,
                Err(why) if Instant::now() >= deadline => return Err(why),
                Err(_) => tokio::time::sleep(limits::WAIT_POLL.into()).await,
            }
        }
        Ok(())
    }

    fn name_of(&self, node: NodeId) -> String {
        self.http.core.state().nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string())
    }
}

/// Finds the instance that a request names. If it names none, chooses the best running instance of the process.
fn choose<'a>(
    state: &'a State,
    env: &EnvironmentRef,
    request: &Request,
) -> Result<(InstanceId, &'a Arc<Instance>)> {
    let label = state.env_label(env.id);
    if let Some(id) = request.instance {
        let named = state.instances_of(env.id).find(|(instance_id, instance)| {
            let is_of_process = request.process.as_ref().is_none_or(|process| *process == instance.process);
            *instance_id == id && is_of_process
        });
        let (_, instance) = named.ok_or_else(|| missing(format_args!("instance {id} in {label}")))?;
        if !is_running(instance) {
            let detail = format!("instance {id} is not running: it is {}", state_to_api(instance.state));
            return Err(refused(Code::Conflict, detail));
        }
        return Ok((id, instance));
    }

    let process = process_of(state, env, request.process.as_ref())?;
    let running =
        state.replicas_of(env.id).filter(|(_, instance)| instance.process == process && is_running(instance));

    // Prefer an instance on an online node, then a ready one, then a booting one, and among equals the newest.
    let best = running.max_by_key(|(_, instance)| {
        let is_online =
            state.nodes.get(&instance.node).is_some_and(|node| node.health != NodeHealth::Offline);
        let is_ready = instance.state == InstanceState::Ready;
        let is_booting = instance.state == InstanceState::Booting;
        (is_online, is_ready, is_booting, instance.allocated)
    });
    if let Some(best) = best {
        return Ok(best);
    }

    if env.record.stopped.contains(&process) {
        let start_command = if env.record.stopped.is_everything() {
            state.start_command(env.id, &[])
        } else {
            state.start_command(env.id, &[&process])
        };
        return Err(
            refused(Code::Conflict, format!("{process} of {label} is stopped")).with_hint(start_command)
        );
    }
    Err(refused(Code::Conflict, format!("{label} has no running instance of {process}")))
}

fn is_running(instance: &Instance) -> bool {
    matches!(instance.state, InstanceState::Booting | InstanceState::Ready | InstanceState::Draining)
}

/// Finds the process with this name. Without a name, chooses the only process, or else `web`.
pub(crate) fn process_of(state: &State, env: &EnvironmentRef, name: Option<&Name>) -> Result<Name> {
    let mut processes = Vec::new();
    for deploy in [env.record.serving, env.record.latest] {
        if let Some(release) = state.release_of(deploy) {
            processes.extend(&release.manifest.processes);
        }
    }

    // Without a name, a database is chosen only if the app has no other process.
    let has_other_process = processes.iter().any(|(_, process)| process.database.is_none());
    if name.is_none() && has_other_process {
        processes.retain(|(_, process)| process.database.is_none());
    }
    let candidates: BTreeSet<&Name> = processes.into_iter().map(|(name, _)| name).collect();

    let chosen = match name {
        Some(name) => candidates.get(name),
        None if candidates.len() == 1 => candidates.first(),
        None => candidates.iter().find(|candidate| candidate.as_str() == "web"),
    };
    if let Some(&process) = chosen {
        return Ok(process.clone());
    }

    let label = state.env_label(env.id);
    if candidates.is_empty() {
        return Err(refused(Code::Conflict, format!("nothing is deployed in {label}")));
    }
    let error = match name {
        Some(name) => refused(Code::NoSuchProcess, format!("{label} has no process {name}")),
        None => refused(Code::InvalidRequest, format!("{label} has several processes")),
    };
    let names: Vec<&str> = candidates.into_iter().map(Name::as_str).collect();
    Err(error.with_hint(format!("name one of: {}", names.join(", "))))
}

/// Waits until a credential is no longer valid, by an event, a logout or time.
async fn wait_for_revocation(http: &Http, caller: &Caller) -> ApiError {
    let mut applied = http.core.applied();
    loop {
        let logout = http.auth.sessions.ended.notified();
        if let Err(error) = caller.check_still_valid(http) {
            return error;
        }
        tokio::select! {
            () = logout => {}
            changed = timeout(limits::STREAM_PING.into(), applied.changed()) => if let Ok(Err(_)) = changed {
                return refused(Code::Unavailable, "the server is stopping");
            },
        }
    }
}

/// The next frame, undecoded; none if the sender has left or is silent. Control messages count as leaving, since the
/// answers to them would be queued without a limit.
async fn receive<E>(
    from: &mut (impl Stream<Item = std::result::Result<Message, E>> + Unpin),
) -> Option<Message> {
    let message = timeout(limits::STREAM_READ_TIMEOUT.into(), from.next()).await.ok()??.ok()?;
    (message.is_binary() || message.is_text()).then_some(message)
}

/// Sends a frame, and waits a while for the other end to close. Closing a socket with unread data would discard the
/// frame.
async fn send_last(to: &mut Socket, frame: Frame) {
    let last = async {
        let _it_has_left = to.send(frame.encode()).await;
        while receive(to).await.is_some() {}
    };
    let _late = timeout(LAST_FRAME_WAIT.into(), last).await;
}

/// Passes frames on, one at a time, until their sender has left. If the receiver has, the other direction notices.
async fn relay<E>(
    mut from: impl Stream<Item = std::result::Result<Message, E>> + Unpin,
    mut to: impl Sink<Message> + Unpin,
) {
    while let Some(message) = receive(&mut from).await {
        if to.send(message).await.is_err() {
            return tokio::time::sleep(LAST_FRAME_WAIT.into()).await;
        }
    }
}

/// Keeps the connection of a client open while it waits for its grant. Ends if it leaves.
async fn ping_until_gone(client: &mut Socket) {
    while timeout(limits::STREAM_PING.into(), client.next()).await.is_err()
        && client.send(Frame::Ping.encode()).await.is_ok()
    {}
}
