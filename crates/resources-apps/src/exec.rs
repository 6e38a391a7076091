//! Exec sessions: grants them, and passes their frames between client and agent. See [`holdfast_api::exec`].
//!
//! Invariants: an agent learns of a command only after it is in the audit journal; a grant is fetched once, by the node of
//! its instance, while its client waits; a session ends with the credential of either end; nothing of it is stored.

use crate::{instance_state::state_to_api, logs::AGENT_REQUEST_TIMEOUT, remote_agents};
use axum::{
    extract::{FromRequestParts as _, State},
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
    Feature, NodeHealth, State as Decided,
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
use std::sync::Arc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_websockets::Message;

/// How long a client has to read why its session has ended.
const LAST_FRAME_WAIT: DurationMs = DurationMs::from_secs(2);
/// How long a session waits for an agent that is not connected, as just after its restart or that of a server.
const RECONNECT_WAIT: DurationMs = DurationMs::from_secs(5);
/// The header with the node for whose agent one server has another pass an ask on.
const NODE: &str = "holdfast-node";

/// `GET …/envs/{env}/exec`
pub(crate) async fn open(
    State(http): State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    mut parts: Parts,
) -> Result<Response> {
    if let Some(Forwarded { by }) = parts.extensions.get().copied() {
        return pass_on(&http, by, &parts);
    }
    // Any page can open a WebSocket, with the browser's cookies but without this header.
    let is_browser = !parts.headers.contains_key(header::AUTHORIZATION);
    let only_shell_in = is_browser.then(|| shells::redeem(&http.auth, &caller, &parts)).transpose()?;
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
        let ended = tokio::select! {
            ended = session.run(&mut client) => ended,
            () = stopping.stopped() => Err(refused(Code::Unavailable, "the server is stopping")),
        };
        drop(session);
        if let Err(error) = ended {
            send_last(&mut client, Frame::Failed(error.problem)).await;
        }
        drop(permit);
    }))
}

/// `GET /v1/node/asks/{ask}/session`
pub(crate) async fn answer(
    State(http): State<Http>,
    caller: Caller,
    Path(ask): Path<u64>,
    upgrade: Upgrade,
) -> Result<Response> {
    let waiting = http.log_relay.take_session(ask, caller.node()?);
    let waiting = waiting.ok_or_else(|| missing(format_args!("ask {ask}")))?;
    Ok(upgrade.then(move |socket| async move {
        let _client_has_left = waiting.send((socket, caller));
    }))
}

/// Sends the ask of the server `by` to an agent that is connected here.
fn pass_on(http: &Http, by: NodeId, parts: &Parts) -> Result<Response> {
    let (ask, server) = remote_agents::received(http, by, parts)?;
    let node = parts.headers.get(NODE).and_then(|node| node.to_str().ok()?.parse().ok());
    let request = AgentRequest::Exec(Ask { ask, server: Some(server) });
    let sent = http.log_relay.send(node.ok_or_else(|| missing("the node"))?, request);
    sent.map(|()| StatusCode::NO_CONTENT.into_response()).map_err(|why| refused(Code::Unavailable, why))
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
    async fn run(&self, client: &mut Socket) -> Result<()> {
        let Some(Frame::Request(request)) = receive(client).await.and_then(Frame::decode) else {
            return Err(refused(Code::InvalidRequest, "the first frame must be a valid request"));
        };
        let begun = tokio::select! {
            biased;
            why = revoked(&self.http, &self.caller) => return Err(why),
            () = keep_waiting(client) => return Ok(()),
            begun = self.begin(&request) => begun,
        };
        if let Err(error) = &begun {
            audit::refusal(&self.http, &self.caller, &self.parts, &request, &error.problem).await;
        }
        let (grant, agent) = begun?;
        let first = Frame::Grant(grant);
        let (Ok(()), Some((mut agent, node_caller))) = (client.send(first.encode()).await, agent) else {
            return Ok(());
        };
        let node = node_caller.node()?;
        let lost = || {
            let detail = format!("the connection to the agent on node {} was lost", self.name_of(node));
            refused(Code::UnknownOutcome, detail).with_hint("holdfast nodes")
        };
        agent.send(first.encode()).await.map_err(|_| lost())?;
        let (to_client, from_client) = client.split();
        let (to_agent, from_agent) = (&mut agent).split();
        let ended = tokio::select! {
            why = revoked(&self.http, &self.caller) => Err(why),
            () = relay(from_client, to_agent) => Ok(()),
            () = relay(from_agent, to_client) => return Err(lost()),
            _ = revoked(&self.http, &node_caller) => return Err(lost()),
        };
        // Not if this server stops.
        if ended.is_ok() || self.caller.still(&self.http).is_err() {
            send_last(&mut agent, Frame::Left).await;
        }
        ended
    }

    /// Grants a request, and records that once its agent is there. A dry run has no agent.
    async fn begin(&self, request: &Request) -> Result<(Grant, Option<(Socket, Caller)>)> {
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

    /// Checks a request, and chooses its instance. Returns the node of that too.
    async fn grant(&self, request: &Request) -> Result<(Grant, NodeId)> {
        let Request { action, terminal, .. } = request.clone();
        if self.only_shell_in.is_some_and(|id| request.instance != Some(id) || action != Action::Shell) {
            return Err(refused(
                Code::Forbidden,
                "the grant of a browser opens only a shell in its instance",
            ));
        }
        let words = match &action {
            Action::Command(words) if words.first().is_none_or(String::is_empty) => {
                return Err(refused(Code::InvalidRequest, "the command is empty"));
            }
            Action::Command(words) => &words[..],
            _ => &[],
        };
        if words.iter().chain(terminal.iter().map(|it| &it.term)).any(|word| word.contains('\0')) {
            return Err(refused(Code::InvalidRequest, "the command contains a NUL character"));
        }
        if action == Action::Attach {
            self.await_run(request.instance.ok_or_else(|| missing("the run"))?).await?;
        }
        let state = self.http.core.state();
        if action == Action::Import {
            // An agent of version 1.0 cannot read this grant.
            state.require(Feature::V1_1).map_err(|why| would_be_refused(&why))?;
        }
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
    fn own_build<'a>(
        &self,
        state: &'a Decided,
        request: &Request,
    ) -> Option<(InstanceId, &'a Arc<Instance>)> {
        let id = request.instance.filter(|_| request.action == Action::Port(FILES_PORT))?;
        state.build(id).filter(|build| build.push.is_none() && build.by == self.caller.actor())?;
        Some((id, state.instances.get(&id).filter(|instance| instance.env == self.env.id)?))
    }

    /// Waits until the instance of a run is prepared. The planner ends a run that takes too long for that.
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
            let changed = match run {
                Some(_) => Ok(applied.changed().await),
                // This server may not have the event of a new run yet.
                None => timeout_at(deadline, applied.changed()).await,
            };
            if !matches!(changed, Ok(Ok(()))) {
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
            let deadline = Instant::now() + RECONNECT_WAIT.into();
            while let Err(why) = relay.send(node, AgentRequest::Exec(Ask { ask, server: None })) {
                let mut parts = self.parts.clone();
                let name = HeaderValue::from_str(&node.to_string()).expect("an id can stand in a header");
                parts.headers.insert(NODE, name);
                match remote_agents::broadcast(&self.http, ask, parts, why).await {
                    Ok(()) => break,
                    Err(why) if Instant::now() >= deadline => return Err(why.to_owned()),
                    Err(_) => tokio::time::sleep(limits::WAIT_POLL.into()).await,
                }
            }
            agent.await.map_err(|_| "gave no answer".to_owned())
        };
        let answered = timeout(AGENT_REQUEST_TIMEOUT.into(), call).await;
        let late = |_| Err(format!("did not answer this server within {AGENT_REQUEST_TIMEOUT}"));
        answered.unwrap_or_else(late).map_err(|why| {
            let detail = format!("the agent on node {} {why}, so nothing was started", self.name_of(node));
            refused(Code::Unavailable, detail).with_hint("holdfast nodes")
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        self.http.core.state().nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string())
    }
}

/// The instance that a request names. Otherwise the newest of its process that runs: a ready one if there is one.
fn choose<'a>(
    state: &'a Decided,
    env: &EnvironmentRef,
    request: &Request,
) -> Result<(InstanceId, &'a Arc<Instance>)> {
    use InstanceState::{Booting, Draining, Ready};
    let label = state.env_label(env.id);
    let runs = |it: &Instance| matches!(it.state, Booting | Ready | Draining);
    let mut all = state.instances_of(env.id);
    if let Some(id) = request.instance {
        let is_it = |it: &Instance| request.process.as_ref().is_none_or(|process| *process == it.process);
        let found = all.find(|(other, instance)| *other == id && is_it(instance));
        let (_, instance) = found.ok_or_else(|| missing(format_args!("instance {id} in {label}")))?;
        let detail = || format!("instance {id} is not running: it is {}", state_to_api(instance.state));
        return if runs(instance) { Ok((id, instance)) } else { Err(refused(Code::Conflict, detail())) };
    }
    let process = process_of(state, env, request.process.as_ref())?;
    let running =
        all.filter(|(_, instance)| instance.process == process && !instance.is_run && runs(instance));
    let best = running.max_by_key(|(_, instance)| {
        let is_online =
            state.nodes.get(&instance.node).is_some_and(|node| node.health != NodeHealth::Offline);
        (is_online, instance.state == Ready, instance.state == Booting, instance.allocated)
    });
    best.ok_or_else(|| {
        if env.record.stopped.contains(&process) {
            let only = Vec::from_iter((!env.record.stopped.is_everything()).then_some(&process));
            let stopped = refused(Code::Conflict, format!("{process} of {label} is stopped"));
            return stopped.with_hint(state.start_command(env.id, &only));
        }
        refused(Code::Conflict, format!("{label} has no running instance of {process}"))
    })
}

/// The process with this name; without one, the only process or `web`.
pub(crate) fn process_of(state: &Decided, env: &EnvironmentRef, name: Option<&Name>) -> Result<Name> {
    let releases = [env.record.serving, env.record.latest].into_iter().filter_map(|it| state.release_of(it));
    let processes: Vec<_> = releases.flat_map(|it| &it.manifest.processes).collect();
    // A database is not the default of an app that has anything else.
    let may_be_database = name.is_some() || processes.iter().all(|(_, it)| it.database.is_some());
    let all: std::collections::BTreeSet<&Name> = processes
        .into_iter()
        .filter(|(_, it)| may_be_database || it.database.is_none())
        .map(|(name, _)| name)
        .collect();
    let is_it = |other: &Name| name.map_or(all.len() == 1 || other.as_str() == "web", |name| name == other);
    all.iter().copied().find(|other| is_it(other)).cloned().ok_or_else(|| {
        let label = state.env_label(env.id);
        let names = all.iter().map(|it| it.as_str()).collect::<Vec<_>>();
        let error = match name {
            _ if all.is_empty() => return refused(Code::Conflict, format!("nothing is deployed in {label}")),
            Some(name) => refused(Code::NoSuchProcess, format!("{label} has no process {name}")),
            None => refused(Code::InvalidRequest, format!("{label} has several processes")),
        };
        error.with_hint(format!("name one of: {}", names.join(", ")))
    })
}

/// Waits until a credential is no longer valid, by an event, a logout or time.
async fn revoked(http: &Http, caller: &Caller) -> ApiError {
    let mut applied = http.core.applied();
    loop {
        let logout = http.auth.sessions.ended.notified();
        if let Err(error) = caller.still(http) {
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

/// Sends a frame, and waits a while for the other end to close. Closing a socket with unread data would discard the frame.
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
async fn keep_waiting(client: &mut Socket) {
    while timeout(limits::STREAM_PING.into(), client.next()).await.is_err()
        && client.send(Frame::Ping.encode()).await.is_ok()
    {}
}
