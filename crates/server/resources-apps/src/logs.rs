//! Logs of instances. The request of a client goes to the node's agent on its stream, and the agent uploads the log, which
//! is passed to the client piece by piece.
//!
//! ```text
//!   client ─GET logs─▶ ask n ──"logs" on the agent's stream──▶ agent
//!   client ◀──────── bounded pipe ◀────────POST /asks/n──────── agent
//! ```
//! An agent is connected to one server of a cluster. Other servers forward the request to it. They cannot forward a log
//! that is followed or large, so for that the agent comes to the server of the client: see [`remote_agents`].
//!
//! Proxies close idle connections, nginx after a minute, and a followed log can be idle for hours. Clients that accept
//! server-sent events get comments meanwhile.
//!
//! Invariants: a node answers only its own asks; an ask and its upload end when the client disconnects; logs are not stored
//! here; only nodes that have had an instance of an environment are asked for its logs.

use crate::{
    log_redaction::Redaction,
    remote_agents::{self, AGENT_REQUEST_TIMEOUT},
};
use axum::{
    Json,
    extract::{self, Request},
    http::{StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::join_all,
    stream::{BoxStream, FuturesUnordered},
};
use holdfast_api::{Code, LogList, LogRow, LogSelect, LogsAsk, LogsQuery, RemoteLogsAsk};
use holdfast_domain::{Feature, State};
use holdfast_server_cluster::Forwarded;
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, Path, PathParams, Producer, Query, RawRequest, Result, Stopping,
    StreamPermit, agent_relay::AgentRequest, layers::forwarding, lookup::EnvironmentRef, missing, refused,
    streams, submission::would_be_refused,
};
use holdfast_types::{ByteSize, EnvId, EventId, InstanceId, Name, NodeId, OrgId, limits};
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::{mpsc, oneshot, watch};

/// The list of logs that one node answers with.
const LOG_LIST_BYTES: ByteSize = ByteSize::from_mib(4);
/// The default number of lines that are sent first.
const TAIL: u32 = 100;

/// `GET …/instances/{id}/logs`: asks the agent for the log of an instance, and streams it to the client.
pub(crate) async fn logs(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Path((org_name, id)): Path<(String, String)>,
    Query(query): Query<LogsQuery>,
    parts: Parts,
) -> Result<Response> {
    let state = http.core.state();
    let org = caller.org(&state, &org_name)?;
    let Some(LogLocation { instance, env, node }) = locate_log(&state, &caller, org, &id, &query) else {
        return Err(missing(format_args!("instance {id}")));
    };

    // An agent of version 1.0 could not read a request for this stream.
    if query.stream == Some(holdfast_api::LogStream::Holdfast) {
        state.require(Feature::V1_1).map_err(|why| would_be_refused(&why))?;
    }

    // The field `ask` is the number by which the agent knows the request. The 0 is replaced when the request is sent.
    let LogsQuery { lines, previous, since, until, stream, content, grep, follow, tail, .. } = query;
    let select = LogSelect { env, list: false, lines, previous, since, until, stream, content, grep };
    let tail_lines = tail.unwrap_or(TAIL);
    let mut request = LogsAsk { ask: 0, instance, tail_lines, follow, select: Some(select) };
    let redaction = Redaction::of(&http, &caller, org, &mut request).await?;

    // If the client is connected to another server, this one only tells the agent to upload the log to that server.
    let forwarded = parts.extensions.get::<Forwarded>().copied();
    if let Some(Forwarded { by }) = forwarded
        && parts.headers.contains_key(remote_agents::ASK)
    {
        let (ask, server) = remote_agents::received(&http, by, &parts)?;
        let remote_ask = RemoteLogsAsk { request: LogsAsk { ask, ..request }, server };
        http.log_relay
            .send(node, AgentRequest::RemoteLogs(remote_ask))
            .map_err(|why| refused(Code::Unavailable, why))?;
        return Ok(StatusCode::NO_CONTENT.into_response());
    }

    let form = if follow && streams::wants_events(&parts.headers) { Form::Events } else { Form::Text };
    let permit = http.streams.take(&state, &caller)?;
    let agent_must_be_local = None;
    let mut upload = send_to_agent(&http, &stopping, node, request.clone(), agent_must_be_local).await;

    // If the agent is not connected here, try the other servers. Without `follow`, first try to fetch the whole log
    // through one of them. Otherwise, or if that fails, ask them to have the agent upload the log here.
    if forwarded.is_none() && matches!(upload, Err(NoAnswer::NotConnected(_))) {
        if !follow && let Some(answer) = from_other_members(&http, parts.clone()).await {
            return Ok(answer);
        }
        upload = send_to_agent(&http, &stopping, node, request, Some(parts)).await;
    }

    let node_name = state.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string());
    let mut upload = match upload {
        Ok(read) => read,
        Err(NoAnswer::NotConnected(why)) => return Err(no_answer(&node_name, why)),
        Err(NoAnswer::Silent(why)) => return Err(no_answer(&node_name, &why)),
        Err(NoAnswer::Stopping) => return Err(refused(Code::Unavailable, "the server is stopping")),
    };
    let mut read = futures_util::stream::poll_fn(move |context| upload.poll_recv(context)).boxed();
    if let Some(redaction) = redaction {
        read = redaction.apply(read);
    }

    let applied = http.core.applied();
    Ok(respond(LogStream { http: http.clone(), caller, form, read, applied, stopping, _permit: permit }))
}

/// Where the log of an instance is.
struct LogLocation {
    instance: InstanceId,
    env: EnvId,
    node: NodeId,
}

/// Finds the log of an instance. An instance that the caller may not see is treated like one that does not exist.
fn locate_log(
    state: &State,
    caller: &Caller,
    org: OrgId,
    id: &str,
    query: &LogsQuery,
) -> Option<LogLocation> {
    let instance: InstanceId = id.parse().ok()?;
    if let Some(record) = state.instances.get(&instance)
        && may_read_env(state, caller, org, record.env)
    {
        return Some(LogLocation { instance, env: record.env, node: record.node });
    }

    // The log of a deleted instance still exists, and the client knows its node from the list of logs. The agent looks
    // for it only in the given environment.
    let env = query.env?;
    let node = query.node?;
    if has_hosted(state, node, env) && may_read_env(state, caller, org, env) {
        return Some(LogLocation { instance, env, node });
    }
    None
}

fn may_read_env(state: &State, caller: &Caller, org: OrgId, env: EnvId) -> bool {
    state.org_of(env) == Some(org) && caller.reaches(state, state.env_scope(env))
}

/// Why an agent did not begin to answer.
enum NoAnswer {
    NotConnected(&'static str),
    Silent(String),
    Stopping,
}

/// Sends an ask to an agent, and waits until it begins to answer. If the agent is not connected here and the `client`'s
/// request is given, the ask goes through the other servers.
async fn send_to_agent(
    http: &Http,
    stopping: &Stopping,
    node: NodeId,
    request: LogsAsk,
    client: Option<Parts>,
) -> std::result::Result<mpsc::Receiver<Bytes>, NoAnswer> {
    let (begun, begins) = oneshot::channel();
    let (pieces, read) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
    let (ask, _withdraw) = http.log_relay.register(node, begun, pieces);

    let exchange = async {
        if let Err(why) = http.log_relay.send(node, AgentRequest::Logs(LogsAsk { ask, ..request })) {
            let parts = client.ok_or(NoAnswer::NotConnected(why))?;
            remote_agents::broadcast(http, ask, parts, why).await.map_err(NoAnswer::NotConnected)?;
        }
        begins.await.map_err(|_| NoAnswer::Silent("gave no answer".into()))
    };
    tokio::select! {
        begun = exchange => begun?,
        () = tokio::time::sleep(AGENT_REQUEST_TIMEOUT.into()) => {
            return Err(NoAnswer::Silent(format!("did not answer within {}", AGENT_REQUEST_TIMEOUT)));
        }
        () = stopping.stopped() => return Err(NoAnswer::Stopping),
    }
    Ok(read)
}

/// `GET …/envs/{env}/logs`: lists the instances of an environment that have a log.
///
/// Agents keep the logs of deleted instances, so every agent that has hosted the environment is asked. An agent that is
/// connected to another server is asked through that server.
pub(crate) async fn list(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    parts: Parts,
) -> Result<Json<LogList>> {
    let state = http.core.state();
    let env = EnvironmentRef::find(&state, &caller, &path)?.id;
    let _permit = http.streams.take(&state, &caller)?;

    // Each node counts as silent until its agent has answered, here or at another server.
    let hosts = state.nodes.iter().filter(|(id, _)| has_hosted(&state, **id, env));
    let mut silent: BTreeMap<NodeId, Name> = hosts.map(|(id, node)| (*id, node.name.clone())).collect();
    let requests = silent.keys().map(|node| rows_of(&http, &stopping, *node, env));
    let (agent_answers, server_lists) =
        tokio::join!(join_all(requests), lists_of_other_members(&http, parts));

    // The state is read again, because an instance may have been placed while the agents answered.
    let state = http.core.state();
    let (observed, _) = http.core.observed();
    let mut list = LogList { is_asleep: observed.is_asleep(&state, env), ..LogList::default() };
    for ((node, name), answer) in silent.clone().into_iter().zip(agent_answers) {
        let Some(rows) = answer else { continue };
        silent.remove(&node);
        list.nodes.push(name);
        list.rows.extend(rows.into_iter().filter_map(|row| checked_row(&state, env, node, row)));
    }
    for server_list in server_lists {
        silent.retain(|_, name| !server_list.nodes.contains(name));
        list.nodes.extend(server_list.nodes);
        list.rows.extend(server_list.rows);
    }

    // Older servers did not tell agents the release of an instance, so a missing release is filled in from the state.
    for row in list.rows.iter_mut().filter(|row| row.release.is_none()) {
        let instance = state.instances.get(&row.instance);
        let release = instance.and_then(|instance| state.releases.get(&instance.release));
        row.release = release.map(|release| u64::from(release.number));
    }

    list.rows.sort_by_key(|row| row.instance);
    list.silent = silent.into_values().collect();
    Ok(Json(list))
}

/// Whether a node has or once had an instance of an environment.
fn has_hosted(state: &State, node: NodeId, env: EnvId) -> bool {
    state.envs.get(&env).is_some_and(|record| record.past_hosts.contains(&node))
}

/// Corrects a row of a node's answer by what the state knows. `None` if it is about another environment or node.
fn checked_row(state: &State, env: EnvId, node: NodeId, row: LogRow) -> Option<LogRow> {
    if row.env != env {
        return None;
    }

    let is_one_off = state.runs.get(row.instance).is_some_and(|run| !run.of.command.is_empty());
    let row = LogRow { node: Some(node), is_one_off, ..row };
    match state.instances.get(&row.instance) {
        None => Some(LogRow { gone: true, running: false, ..row }),
        Some(instance) if instance.env == env && instance.node == node => {
            Some(LogRow { process: instance.process.clone(), ..row })
        }
        Some(_) => None,
    }
}

/// The logs of an environment on a node; none if the agent does not answer.
async fn rows_of(http: &Http, stopping: &Stopping, node: NodeId, env: EnvId) -> Option<Vec<LogRow>> {
    let select = LogSelect { list: true, ..LogSelect::of(env) };
    let instance = InstanceId::from_u128(0);
    let request = LogsAsk { ask: 0, instance, tail_lines: 0, follow: false, select: Some(select) };
    let mut read = send_to_agent(http, stopping, node, request, None).await.ok()?;

    let whole = async {
        let mut text = Vec::new();
        while let Some(chunk) = read.recv().await {
            text.extend_from_slice(&chunk);
            if text.len() as u64 > LOG_LIST_BYTES.bytes() {
                return None;
            }
        }
        serde_json::from_slice(&text).ok()
    };
    tokio::time::timeout(AGENT_REQUEST_TIMEOUT.into(), whole).await.ok()?
}

/// Fetches the lists of the other servers, unless the request came from one of them.
async fn lists_of_other_members(http: &Http, parts: Parts) -> Vec<LogList> {
    let Some(cluster) = &http.cluster else { return Vec::new() };
    if parts.extensions.get::<Forwarded>().is_some() {
        return Vec::new();
    }

    let request = RawRequest { parts, body: Bytes::new() };
    let status = cluster.log().status();
    let others = status.members.keys().filter(|node| **node != status.own);
    let fetches = others.map(|node| async {
        let answer = forwarding::to_member(cluster, *node, &request, false).await.ok()?;
        let max = usize::try_from(LOG_LIST_BYTES.bytes()).unwrap_or(usize::MAX);
        let body = axum::body::to_bytes(answer.into_body(), max).await.ok()?;
        serde_json::from_slice(&body).ok()
    });

    let wait = Duration::from(AGENT_REQUEST_TIMEOUT) * 2;
    let answers = fetches.map(|fetch| async { tokio::time::timeout(wait, fetch).await.ok().flatten() });
    join_all(answers).await.into_iter().flatten().collect()
}

/// The answer of the server that the agent is connected to; none if there is none, or if the log is too large.
async fn from_other_members(http: &Http, mut parts: Parts) -> Option<Response> {
    let cluster = http.cluster.as_ref()?;
    parts.headers.remove(remote_agents::ASK);
    let request = RawRequest { parts, body: Bytes::new() };
    let status = cluster.log().status();
    let others = status.members.keys().filter(|node| **node != status.own);
    let mut requests: FuturesUnordered<_> =
        others.map(|node| forwarding::to_member(cluster, *node, &request, false)).collect();
    while let Ok(Some(answer)) = tokio::time::timeout(AGENT_REQUEST_TIMEOUT.into(), requests.next()).await {
        if let Some(answer) = answer.ok().filter(|answer| answer.status().is_success()) {
            return Some(answer);
        }
    }
    None
}

fn no_answer(node: &str, why: &str) -> ApiError {
    refused(Code::Unavailable, format!("the agent on node {node} {why}, so its logs cannot be read"))
        .with_hint("holdfast nodes")
}

/// How a log is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// The log is sent as it was written.
    Text,
    /// Server-sent events, whose data are its bytes in base64.
    Events,
}

/// A log that is being sent.
struct LogStream {
    http: Http,
    caller: Caller,
    form: Form,
    read: BoxStream<'static, Bytes>,
    applied: watch::Receiver<EventId>,
    stopping: Stopping,
    _permit: StreamPermit,
}

impl Producer for LogStream {
    /// The next piece; none when the log ends, the server stops, or the reader's token died.
    async fn next(&mut self) -> Option<Bytes> {
        let mut ping = tokio::time::interval(limits::STREAM_PING.into());
        ping.reset();
        loop {
            // The credential may have become invalid by an event or by time.
            if !self.caller.is_still_valid(&self.http) {
                return None;
            }
            tokio::select! {
                chunk = self.read.next() => {
                    let chunk = chunk?;
                    if !self.caller.is_still_valid(&self.http) {
                        return None;
                    }
                    return Some(self.form.of(chunk));
                }
                changed = self.applied.changed() => changed.ok()?,
                _ = ping.tick() => {
                    if self.form == Form::Events && self.caller.is_still_valid(&self.http) {
                        return Some(streams::ping());
                    }
                }
                () = self.stopping.stopped() => return None,
            }
        }
    }
}

impl Form {
    /// A piece of a log as it is sent.
    fn of(self, chunk: Bytes) -> Bytes {
        match self {
            Self::Text => chunk,
            Self::Events => format!("event: log\ndata: {}\n\n", STANDARD.encode(chunk)).into(),
        }
    }
}

fn respond(reading: LogStream) -> Response {
    let media = match reading.form {
        Form::Text => "text/plain; charset=utf-8",
        Form::Events => streams::EVENTS,
    };
    // The content is written by an app, so browsers must never treat it as a page or script.
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], streams::unbuffered(media, streams::pieces(reading)))
        .into_response()
}

/// `POST /v1/node/asks/{ask}`: the upload of a log, until the client disconnects.
pub(crate) async fn answer(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Path(ask): Path<u64>,
    request: Request,
) -> Result<StatusCode> {
    let open = http.log_relay.take(ask, caller.node()?).ok_or_else(|| missing(format_args!("ask {ask}")))?;
    open.begun.send(()).map_err(|()| missing(format_args!("ask {ask}")))?;

    let mut body = request.into_body().into_data_stream();
    loop {
        let chunk = tokio::select! {
            chunk = body.next() => chunk,
            () = open.pieces.closed() => return Ok(StatusCode::NO_CONTENT),
            () = stopping.stopped() => return Ok(StatusCode::NO_CONTENT),
        };
        let Some(Ok(chunk)) = chunk else { return Ok(StatusCode::NO_CONTENT) };
        caller.check_still_valid(&http)?;
        if open.pieces.send(chunk).await.is_err() {
            return Ok(StatusCode::NO_CONTENT);
        }
    }
}
