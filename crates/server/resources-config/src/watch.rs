//! Watches: changes of a namespace as a stream or in pages.
//!
//! The id of a change names the event, its epoch and the cluster. A client that sends it back continues after it at
//! any member; if the log has lost that event, it gets all values again.
//!
//! A member without a connection to the leader would be silent. So it returns what it knows, with its age, and ends
//! the wait so that the client can try another member.

use axum::{
    body::Body,
    extract,
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use holdfast_api::{Code, Problem, WatchQuery, routes};
use holdfast_domain::{
    State, node_plans,
    view::{Configs, View as _},
};
use holdfast_server_http::{
    ApiError, Caller, Http, Path, Query, Result, Stopping, StreamPermit,
    layers::forwarding::{self, LINEARIZABLE_WAIT},
    missing, read, refused, streams,
};
use holdfast_server_services::change_feed::{FeedEnded, Message, Position, Watch};
use holdfast_types::{ClientId, Epoch, EventId, Name, NamespacePath, NodeId, OrgId, limits};
use std::{convert::Infallible, time::Duration};
use tokio::time::{Instant, Interval, MissedTickBehavior};

/// `GET …/config/{namespace}/watch`
pub(crate) async fn watch(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Path((org, path)): Path<(String, NamespacePath)>,
    Query(query): Query<WatchQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org)?;
    serve(http, caller, stopping, WatchRequest { org, path, query, headers }).await
}

/// `GET /v1/node/config/{org}/{namespace}`: for a node while its plan contains the namespace.
pub(crate) async fn of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Path((org, path)): Path<(Name, NamespacePath)>,
    Query(query): Query<WatchQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let (org, client) = as_client(&http.core.state(), &caller, &org, &path)?;
    let query = WatchQuery { client: Some(client), ..query };
    serve(http, caller, stopping, WatchRequest { org, path, query, headers }).await
}

/// The org of a namespace in a node's plan, and the node's client name.
pub(crate) fn as_client(
    state: &State,
    caller: &Caller,
    org: &Name,
    path: &NamespacePath,
) -> Result<(OrgId, ClientId)> {
    let node = caller.node()?;

    // Unknown and unused namespaces get the same error.
    if let Some(&org_id) = state.org_names.get(org)
        && node_plans::names_config(state, node, org_id, path)
        && let Some(record) = state.nodes.get(&node)
        && let Ok(client) = record.name.as_str().parse()
    {
        return Ok((org_id, client));
    }
    Err(not_named(path))
}

/// The namespace to watch, with the query and headers of the request.
struct WatchRequest {
    org: OrgId,
    path: NamespacePath,
    query: WatchQuery,
    headers: HeaderMap,
}

/// Starts watching a namespace from the last change that the client has seen. Answers with a stream of events if the
/// client accepts one, and otherwise with one page of changes.
async fn serve(http: Http, caller: Caller, stopping: Stopping, request: WatchRequest) -> Result<Response> {
    let WatchRequest { org, path, query, headers } = request;

    // Wait until the state has the client's last change, and then until the history has caught up with the state.
    let last_change = last_change(&headers, &query)?;
    let mut position = start_position(&http, last_change).await?;
    let state = read::fresh(&http, Some(http.core.state().head)).await?;
    let (namespace, _) =
        state.config.at(org, &path).ok_or_else(|| missing(format_args!("namespace {path}")))?;

    let (created, is_quarantined) = http.core.with_views(|views| {
        let created = views.config().namespaces.get(&namespace).map(|row| row.created.event);
        (created, views.quarantined(Configs::NAME).is_some())
    });
    if is_quarantined {
        return Err(view_quarantined());
    }

    // A client starts over if the namespace was deleted and created again since its last change.
    if let Position::After(last_seen) = position
        && created.is_none_or(|created| created > last_seen)
    {
        position = Position::Start;
    }

    // Watches are limited per caller, and also per node if the caller is a node.
    let node = caller.node().ok();
    let node_permit = node.map(|node| http.node_watches.take(node)).transpose()?;
    let permit = http.watches.take(&state, &caller)?;
    let watch = http.change_feed.watch(
        caller.share_holder(&state),
        namespace,
        query.prefix.unwrap_or_default(),
        query.client.map(|client| client.to_string()),
        position,
    );
    // A node may watch the namespace only as long as its plan contains it.
    let node_scope = node.map(|node| (node, org, path));
    let mut reader = WatchReader {
        permissions_version: http.change_feed.permissions_version(),
        http,
        caller,
        node_scope,
        watch,
        _permit: permit,
        _node_permit: node_permit,
    };

    if streams::wants_events(&headers) {
        return Ok(streams::respond(follow(reader, stopping)));
    }
    let first = reader.first_change(query.wait, &stopping).await?;
    Ok(page(reader, first))
}

fn not_named(path: &NamespacePath) -> ApiError {
    missing(format_args!("namespace {path} in the plan of this node"))
}

pub(crate) fn view_quarantined() -> ApiError {
    let problem = Problem::new(Code::Unavailable, "the config view is quarantined on this server");
    problem.with_hint("holdfast views rebuild config; other members may still serve it").into()
}

/// The last change that a client has.
struct LastChange {
    event: EventId,
    epoch: Option<Epoch>,
    log: Option<String>,
}

/// Reads the last change that a client has. The `Last-Event-ID` of a reconnecting client is newer than its query.
fn last_change(headers: &HeaderMap, query: &WatchQuery) -> Result<Option<LastChange>> {
    let Some(value) = headers.get(routes::LAST_EVENT_ID) else {
        return Ok(query.after.map(|event| LastChange { event, epoch: query.epoch, log: query.log.clone() }));
    };
    match value.to_str().ok().and_then(|text| read_id(text.trim())) {
        Some(change) => Ok(Some(change)),
        None => Err(refused(Code::InvalidRequest, "Last-Event-ID is not a valid watch event id")),
    }
}

/// Parses `EVENT.EPOCH@CLUSTER` or an event.
fn read_id(text: &str) -> Option<LastChange> {
    let Some((position, log)) = text.split_once('@') else {
        return Some(LastChange { event: text.parse().ok()?, epoch: None, log: None });
    };
    let (event, epoch) = position.split_once('.')?;
    Some(LastChange {
        event: event.parse().ok()?,
        epoch: Some(epoch.parse().ok()?),
        log: Some(log.to_owned()),
    })
}

/// The start position, once this member has reached it.
async fn start_position(http: &Http, last: Option<LastChange>) -> Result<Position> {
    let Some(LastChange { event, epoch, log }) = last else { return Ok(Position::Start) };
    let is_other_log = log.as_ref().is_some_and(|log| *log != http.core.cluster_id());
    if is_other_log {
        return Ok(Position::Start);
    }

    if is_lost(http, event).await {
        if log.is_some() {
            return Ok(Position::Start);
        }
        let head = http.core.head().event;
        let detail = format!("there is no event {event}: the log ends at {head}");
        let hint = "also pass `log`, so that the watch restarts if the log has been replaced";
        return Err(Problem::new(Code::EventAhead, detail).with_hint(hint).into());
    }

    let state = read::fresh(http, Some(event)).await?;
    let is_same_epoch = epoch.is_none_or(|epoch| epoch == state.epoch_of(event));
    Ok(if is_same_epoch { Position::After(event) } else { Position::Start })
}

/// Whether a missing event was lost from the log. Only the leader can tell, and a majority must confirm that it still
/// leads.
async fn is_lost(http: &Http, event: EventId) -> bool {
    if event <= http.core.head().event || !http.core.leads() {
        return false;
    }
    let Some(cluster) = &http.cluster else { return true };
    let barrier = cluster.log().linearizable();
    let confirmed = tokio::time::timeout(LINEARIZABLE_WAIT.into(), barrier).await;
    matches!(confirmed, Ok(Ok(newest)) if event > newest)
}

/// A watch and its caller.
struct WatchReader {
    http: Http,
    caller: Caller,
    /// For a node: the namespace that its plan must contain.
    node_scope: Option<(NodeId, OrgId, NamespacePath)>,
    watch: Watch,
    /// The version of permissions that was checked last.
    permissions_version: u64,
    _permit: StreamPermit,
    _node_permit: Option<holdfast_os::Permit<NodeId>>,
}

impl WatchReader {
    /// The next change, if there is one and the caller may have it. Permissions are only checked again after they
    /// changed, and with each ping.
    async fn next(&mut self) -> std::result::Result<Option<Message>, FeedEnded> {
        let Some(message) = self.watch.next().await? else { return Ok(None) };

        let version = self.http.change_feed.permissions_version();
        let must_check =
            version != self.permissions_version || self.caller.session.is_some() || self.node_scope.is_some();
        self.permissions_version = version;
        if must_check && !self.is_permitted() {
            return Err(FeedEnded);
        }
        Ok(Some(message))
    }

    /// Whether the caller still has permission.
    fn is_permitted(&self) -> bool {
        self.caller.is_still_valid(&self.http) && self.is_named().is_ok()
    }

    /// Checks that the node's plan still contains the namespace.
    fn is_named(&self) -> Result<()> {
        let Some((node, org, path)) = &self.node_scope else { return Ok(()) };
        if node_plans::names_config(&self.http.core.state(), *node, *org, path) {
            Ok(())
        } else {
            Err(not_named(path))
        }
    }

    /// Whether this member is connected to the leader.
    fn has_leader_contact(&self) -> bool {
        forwarding::cut_off(&self.http).is_none()
    }

    /// The first change of a page; waits for it if `wait` is set.
    async fn first_change(&mut self, wait: bool, stopping: &Stopping) -> Result<Option<Message>> {
        let until = Instant::now() + Duration::from(limits::POLL_WAIT);
        loop {
            let next = self.next().await;
            // The token or the node's plan may have changed while waiting.
            self.caller.check_still_valid(&self.http)?;
            self.is_named()?;
            if let Some(message) = next.map_err(|FeedEnded| view_quarantined())? {
                return Ok(Some(message));
            }

            let now = Instant::now();
            if !wait || now >= until || stopping.is_stopped() || !self.has_leader_contact() {
                return Ok(None);
            }
            let next_ping = now + Duration::from(limits::STREAM_PING);
            tokio::select! {
                () = self.watch.changed() => {}
                () = tokio::time::sleep_until(until.min(next_ping)) => {}
                () = stopping.stopped() => {}
            }
        }
    }
}

/// A stream in progress.
struct EventStream {
    reader: WatchReader,
    /// Starts with the stream, so that not all pings happen at once.
    next_ping: Interval,
}

fn follow(
    reader: WatchReader,
    stopping: Stopping,
) -> impl Stream<Item = std::result::Result<Bytes, Infallible>> + Send + 'static {
    let every = Duration::from(limits::STREAM_PING);
    let mut next_ping = tokio::time::interval_at(Instant::now() + every, every);
    next_ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let messages = stream::unfold(Some(EventStream { reader, next_ping }), |following| async move {
        let mut following = following?;
        let (bytes, has_more) = following.next().await?;
        Some((Ok(bytes), has_more.then_some(following)))
    });
    messages.take_until(Box::pin(async move { stopping.stopped().await }))
}

impl EventStream {
    /// The next bytes, and whether more can come; none if the stream ends.
    async fn next(&mut self) -> Option<(Bytes, bool)> {
        loop {
            if let Some(message) = self.reader.next().await.ok()? {
                return Some((message.bytes, !matches!(message.position, Position::End(_))));
            }
            tokio::select! {
                biased;
                () = self.reader.watch.changed() => {}
                _ = self.next_ping.tick() => {
                    let is_open = self.reader.is_permitted() && self.reader.has_leader_contact();
                    return is_open.then(|| (streams::ping(), true));
                }
            }
        }
    }
}

/// Writes a page while reading it, because a namespace may exceed the memory for one response.
fn page(reader: WatchReader, first: Option<Message>) -> Response {
    let begun = Page { reader, last: None, count: 0 };
    let chunks = stream::unfold((Some(begun), first), |(page, next)| async move {
        let mut page = page?;
        let Some(message) = next else {
            let end = page.end();
            return Some((Ok(end), (None, None)));
        };
        let chunk = page.chunk(&message);
        match page.follows().await {
            Ok(next) => Some((Ok(chunk), (Some(page), next))),
            // The response is cut off, so that clients notice it is incomplete.
            Err(FeedEnded) => {
                Some((Err(std::io::Error::other("further changes cannot be read")), (None, None)))
            }
        }
    });
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    (headers, Body::from_stream(chunks)).into_response()
}

struct Page {
    reader: WatchReader,
    last: Option<Position>,
    count: usize,
}

impl Page {
    fn chunk(&mut self, message: &Message) -> Bytes {
        let before = if self.count == 0 { "{\"news\":[" } else { "," };
        self.count += 1;
        self.last = Some(message.position.clone());
        [before.as_bytes(), &message.json()].concat().into()
    }

    /// The next change of this page; a partly sent change is always finished.
    async fn follows(&mut self) -> std::result::Result<Option<Message>, FeedEnded> {
        let is_within = matches!(self.last, Some(Position::Within(_)));
        if is_within || self.count < limits::PAGE_ROWS { self.reader.next().await } else { Ok(None) }
    }

    fn end(&self) -> Bytes {
        let core = &self.reader.http.core;
        let after = self.reader.watch.position().reached().unwrap_or_default();
        let epoch = core.state().epoch_of(after);
        let log = serde_json::Value::String(core.cluster_id());
        let begin = if self.count == 0 { "{\"news\":[" } else { "" };
        let age = forwarding::cut_off(&self.reader.http);
        let age = match age {
            Some(age) => format!(",\"age_ms\":{}", age.as_ms()),
            None => String::new(),
        };
        format!("{begin}],\"after\":{after},\"epoch\":{epoch},\"log\":{log}{age}}}").into()
    }
}
