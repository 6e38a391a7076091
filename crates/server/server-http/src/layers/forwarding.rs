//! Sends a request to the server that answers it: this one, or the leader.
//!
//! ```text
//!   write ──► leads here? ─ yes ─► handler              read ─► ?consistency=stale, or fresh enough ─► handler
//!               │ no                                              │ leader, linearizable
//!               ├─ redirect requested ─► 307                      ▼
//!               └─► the leader, over the peer connection ◄────────┘
//! ```
//!
//! Invariants:
//! - A request is forwarded once at most.
//! - A request that certainly did not arrive is *not executed*; one that may have arrived is *unknown*. Nothing is
//!   sent again.
//! - A read that shows leases goes to the leader first. Without its answer it is a read like any other.

use crate::{
    audit_attempt, extract,
    response::{ApiError, HOLDFAST_EVENT, Result, refused},
    state::Http,
};
use axum::{
    body::Body,
    extract::Request,
    http::{HeaderName, HeaderValue, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_api::{
    Code, Outcome, Problem,
    operation::{Declared, ServedBy},
    routes as at,
};
use holdfast_log::cluster::TransportError;
use holdfast_server_cluster::{Cluster, Forwarded, HttpRequest, HttpResponse, Leader};
use holdfast_server_core::{COMMAND_QUEUE, LEADER_WAIT, STALE_AFTER};
use holdfast_types::{DurationMs, NodeId, RequestId, limits};
use std::time::Duration;
use tokio::time::Instant;

/// How long a member waits for the answer to a request that it forwarded to the leader.
const FORWARD_WAIT: DurationMs = DurationMs::from_secs(30);
/// The timeout for a majority to confirm leadership.
pub const LINEARIZABLE_WAIT: DurationMs = DurationMs::from_secs(2);
/// The interval in which a leader is looked for during an election.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a read waits at a server that does not know how old its data is. After a start or a pause it has asked the
/// leader by then.
const READ_SOURCE_WAIT: Duration = Duration::from_millis(2 * limits::MEMBER_HEALTH_CHECK_INTERVAL.as_ms());
/// A leader that a majority has confirmed within this time sends no age.
const FRESH_AGE_MAX: Duration = Duration::from_secs(1);

/// The query parameter for the freshness of a read.
const CONSISTENCY: &str = "consistency";
/// The hint if no majority can confirm the newest data.
const STALE_READ_HINT: &str =
    "--stale (?consistency=stale) reads this member's local copy and reports its age";

/// The freshness that a read requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Freshness {
    /// Any server whose data is fresh enough, otherwise the leader.
    #[default]
    Recent,
    /// Any server, however old its data is.
    Stale,
    Leader,
    /// The leader, after a majority has confirmed that it still leads.
    Linearizable,
}

/// Marks the answer of another server, which is sent unchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromOtherServer;

/// How a request continues.
pub enum Dispatch {
    /// In the handler.
    Here(Box<Request>),
    Answered(Box<Response>),
}

/// Whether this server can answer at once.
pub(crate) fn can_answer_here(http: &Http, operation: &Declared, request: &Request) -> bool {
    let Some(cluster) = &http.cluster else { return true };
    match operation.served_by {
        ServedBy::Local => true,
        ServedBy::Leader => answers_as_leader(http, cluster, operation),
        ServedBy::LeaderFirst if !http.core.leads() => false,
        ServedBy::Any | ServedBy::LeaderFirst => {
            !request.uri().query().is_some_and(|query| query.contains(CONSISTENCY))
                && is_recent(cluster.age(&http.core))
        }
    }
}

/// Whether this server answers as the leader. Writes wait while it would refuse them: it goes on in a moment, or
/// another server takes over.
fn answers_as_leader(http: &Http, cluster: &Cluster, operation: &Declared) -> bool {
    http.core.leads() && (!operation.has_verdict || cluster.log().accepts_writes())
}

/// After the log has refused a write that began at `since`: waits until this server accepts writes again, and returns
/// whether it does. Overload and a hanging disk are no reason to wait.
pub(crate) async fn wait_out_stall(http: &Http, since: Instant) -> bool {
    let Some(cluster) = &http.cluster else { return false };
    if !http.core.is_open() || http.core.queued() > COMMAND_QUEUE / 2 || cluster.disk_hangs().is_some() {
        return false;
    }
    while since.elapsed() < Duration::from(LEADER_WAIT) && cluster.leader().is_none() {
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        if cluster.log().accepts_writes() {
            return true;
        }
    }
    false
}

fn is_recent(age: Option<Duration>) -> bool {
    age.is_some_and(|age| age <= Duration::from(STALE_AFTER))
}

/// The age of the data, if it is too old for reads without `?consistency`: clients that wait for changes should ask
/// another server. [`holdfast_api::AGE_UNKNOWN`] if it is not known.
pub fn cut_off(http: &Http) -> Option<DurationMs> {
    let age = http.cluster.as_ref()?.age(&http.core);
    if is_recent(age) {
        return None;
    }
    Some(age.map_or(holdfast_api::AGE_UNKNOWN, in_ms))
}

fn in_ms(span: Duration) -> DurationMs {
    DurationMs::from_ms(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

fn handle_here(request: Request) -> Result<Dispatch> {
    Ok(Dispatch::Here(Box::new(request)))
}

/// Finds the server that answers. If it is the leader, and not this server, the request is forwarded.
pub(crate) async fn dispatch(
    http: &Http,
    operation: &'static Declared,
    request: Request,
) -> Result<Dispatch> {
    let Some(cluster) = &http.cluster else { return handle_here(request) };
    match operation.served_by {
        ServedBy::Local => handle_here(request),
        ServedBy::Leader => to_leader(http, cluster, operation, request).await,
        ServedBy::Any => read(http, cluster, operation, request).await,
        ServedBy::LeaderFirst => {
            let (parts, body) = request.into_parts();
            match try_leader(http, cluster, &parts).await {
                Some(answer) => Ok(Dispatch::Answered(Box::new(answer))),
                None => read(http, cluster, operation, Request::from_parts(parts, body)).await,
            }
        }
    }
}

/// The leader's answer to a read that asks for no particular freshness, if it gives one soon.
async fn try_leader(http: &Http, cluster: &Cluster, parts: &Parts) -> Option<Response> {
    let is_plain = !parts.uri.query().is_some_and(|query| query.contains(CONSISTENCY));
    let may_forward = is_plain && !http.core.leads() && parts.extensions.get::<Forwarded>().is_none();
    if !may_forward {
        return None;
    }

    let leader = cluster.leader()?;
    let rpc = to_rpc(cluster, parts, Bytes::new());
    let answer = cluster.forward(leader.node, &leader.member, rpc, LEADER_WAIT.into()).await;
    answer.ok().map(response).filter(|answer| !answer.status().is_server_error())
}

/// When the data of this server was current. Must be taken before anything is read.
pub(crate) fn last_up_to_date(http: &Http) -> Option<Instant> {
    http.cluster.as_ref()?.current(&http.core)
}

/// The age header of an answer; none on a leader with the newest data.
pub(crate) fn age(http: &Http, current: Option<Instant>) -> Option<HeaderValue> {
    let cluster = http.cluster.as_ref()?;
    let age = current.and_then(|current| cluster.log().elapsed(current));
    if http.core.leads() && age.is_some_and(|age| age < FRESH_AGE_MAX) {
        return None;
    }
    let text = age.map_or("unknown".to_owned(), |age| age.as_millis().to_string());
    HeaderValue::from_str(&text).ok()
}

/// Which server can answer a read.
enum ReadSource {
    Here,
    Leader,
}

/// Finds it within [`READ_SOURCE_WAIT`].
async fn read_source(http: &Http, cluster: &Cluster) -> Option<ReadSource> {
    let deadline = Instant::now() + READ_SOURCE_WAIT;
    loop {
        if is_recent(cluster.age(&http.core)) {
            return Some(ReadSource::Here);
        }
        if http.core.leads() || cluster.leader().is_some() {
            return Some(ReadSource::Leader);
        }
        if Instant::now() > deadline {
            return None;
        }
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
}

/// Decides whether this server or the leader answers a read, depending on how fresh the client wants the data to be.
async fn read(
    http: &Http,
    cluster: &Cluster,
    operation: &'static Declared,
    mut request: Request,
) -> Result<Dispatch> {
    let mut freshness = freshness(&mut request)?;
    let is_forwarded = request.extensions().get::<Forwarded>().is_some();

    // A read of recent data is answered here if this server is up to date. Otherwise `freshness` is raised to a
    // stricter level, which the `match` below handles.
    if freshness == Freshness::Recent {
        freshness = match read_source(http, cluster).await {
            Some(ReadSource::Here) => return handle_here(request),
            Some(ReadSource::Leader) if http.core.leads() => Freshness::Linearizable,
            Some(ReadSource::Leader) => Freshness::Leader,
            None => return Err(no_quorum(cluster.age(&http.core))),
        };
    }

    match freshness {
        Freshness::Stale | Freshness::Recent => handle_here(request),

        // A follower forwards the read to the leader, unless the read has been forwarded once already.
        Freshness::Leader | Freshness::Linearizable if !http.core.leads() && !is_forwarded => {
            let consistency = match freshness {
                Freshness::Linearizable => "linearizable",
                _ => "leader",
            };
            add_query(&mut request, &format!("consistency={consistency}"));
            to_leader(http, cluster, operation, request).await
        }
        Freshness::Leader if http.core.leads() => handle_here(request),
        Freshness::Leader => Err(no_leader("this member is not the leader")),
        Freshness::Linearizable => {
            wait_until_linearizable(http, cluster).await?;
            handle_here(request)
        }
    }
}

/// Waits until a majority has confirmed that this server leads, and readers see all events up to that moment.
///
/// # Errors
/// No majority confirms that in time.
pub async fn wait_until_linearizable(http: &Http, cluster: &Cluster) -> Result<()> {
    let barrier = cluster.log().linearizable();
    let event = match tokio::time::timeout(LINEARIZABLE_WAIT.into(), barrier).await {
        Ok(Ok(event)) => event,
        Ok(Err(why)) => return Err(read_not_confirmed(why)),
        Err(_) => return Err(read_not_confirmed(format!("no answer within {LINEARIZABLE_WAIT}"))),
    };
    http.core.wait_for(event).await.map_err(read_not_confirmed)
}

fn read_not_confirmed(why: impl std::fmt::Display) -> ApiError {
    refused(Code::NoQuorum, format!("the linearizable read was not confirmed: {why}"))
        .with_hint(STALE_READ_HINT)
}

/// Removes [`CONSISTENCY`] from the query, since handlers do not know it.
fn freshness(request: &mut Request) -> Result<Freshness> {
    let Some(query) = request.uri().query() else { return Ok(Freshness::default()) };
    let (consistency, others): (Vec<&str>, Vec<&str>) =
        query.split('&').partition(|pair| pair.split('=').next() == Some(CONSISTENCY));
    let Some(consistency) = consistency.last() else { return Ok(Freshness::default()) };

    let freshness = match consistency.split_once('=').map_or("", |(_, value)| value) {
        "stale" => Freshness::Stale,
        "leader" => Freshness::Leader,
        "linearizable" => Freshness::Linearizable,
        other => {
            let detail = format!("invalid consistency={other}: expected stale, leader or linearizable");
            return Err(refused(Code::InvalidRequest, detail));
        }
    };

    let others = others.join("&");
    set_query(request, &others);
    Ok(freshness)
}

fn add_query(request: &mut Request, pair: &str) {
    let query = match request.uri().query() {
        Some(query) => format!("{query}&{pair}"),
        None => pair.to_owned(),
    };
    set_query(request, &query);
}

fn set_query(request: &mut Request, query: &str) {
    let path = request.uri().path();
    let whole = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = whole.parse().ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
}

/// Forwards a request to the leader and returns its answer. If this server is or becomes the leader, the request is
/// given back to be handled here.
async fn to_leader(
    http: &Http,
    cluster: &Cluster,
    operation: &Declared,
    request: Request,
) -> Result<Dispatch> {
    if answers_as_leader(http, cluster, operation) {
        return handle_here(request);
    }

    // A node that renews its lease needs time to try another server before the lease expires. So the wait is
    // shortened by `age`, the time for which this server has been out of touch with the leader.
    let mut leader_wait = Duration::from(LEADER_WAIT);
    if operation.path == at::LEASE.path()
        && let Some(age) = cluster.age(&http.core)
    {
        leader_wait = leader_wait.saturating_sub(age);
    }
    let deadline = Instant::now() + leader_wait;

    let forwarded = request.extensions().get::<Forwarded>().copied();
    let wants_redirect = request.headers().get(at::HOLDFAST_FORWARD).is_some_and(|value| value == "redirect");
    let (parts, body) = request.into_parts();
    let body = extract::body(&parts.headers, body).await?;
    let rpc = to_rpc(cluster, &parts, body.clone());

    // There may be no leader during an election, so this repeats until the deadline.
    loop {
        if answers_as_leader(http, cluster, operation) {
            return handle_here(Request::from_parts(parts, Body::from(body)));
        }

        let is_past_deadline = Instant::now() > deadline;
        match (cluster.leader(), forwarded) {
            (Some(leader), None) if wants_redirect => {
                let redirection = redirect(&leader, &parts.uri)?;
                return Ok(Dispatch::Answered(Box::new(redirection)));
            }
            (Some(leader), None) => {
                let wait = FORWARD_WAIT.into();
                match cluster.forward(leader.node, &leader.member, rpc.clone(), wait).await {
                    Ok(answer) => return Ok(Dispatch::Answered(Box::new(response(answer)))),
                    // The request certainly did not arrive, and another server may lead soon.
                    Err(TransportError::Unreachable(_)) if !is_past_deadline => {}
                    Err(error) => {
                        let request_id =
                            if operation.has_verdict { extract::request_id(&parts.headers) } else { None };
                        return Err(forwarding_error(&leader, &error, request_id));
                    }
                }
            }

            // A request from another server is never forwarded again. It can only wait for this server to become the
            // leader, and that has not happened in time.
            (_, Some(forwarded)) if is_past_deadline && !http.core.leads() => {
                let why = format!(
                    "member {} forwarded the request here, but this member is not the leader",
                    forwarded.by
                );
                return Err(no_leader(&why));
            }
            _ if is_past_deadline => return Err(no_leader(&cluster.why_no_leader())),
            _ => {}
        }

        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
}

/// Has the leader answer a request, and waits until this server has the event of that answer, so that the client finds
/// the effect of its request here afterwards. The answer is returned even if that wait times out. If this server is or
/// becomes the leader, the request is given back to be handled here.
///
/// # Errors
/// No leader is known or can be reached within [`LEADER_WAIT`], or its answer was lost.
pub async fn to_leader_and_catch_up(http: &Http, operation: &Declared, request: Request) -> Result<Dispatch> {
    let Some(cluster) = &http.cluster else { return handle_here(request) };
    let dispatched = to_leader(http, cluster, operation, request).await?;

    if let Dispatch::Answered(answer) = &dispatched {
        let event_header = answer.headers().get(HOLDFAST_EVENT).and_then(|value| value.to_str().ok());
        if let Some(event) = event_header.and_then(|text| text.parse().ok()) {
            let _late = http.core.wait_for(event).await;
        }
    }
    Ok(dispatched)
}

/// Forwards a request to one server, unless it was forwarded before. `in_log`: whether the log keeps a verdict under the
/// request id, with which a lost answer can be looked up.
pub async fn to_member(
    cluster: &Cluster,
    node: NodeId,
    request: &extract::RawRequest,
    in_log: bool,
) -> Result<Response> {
    if let Some(by) = request.parts.extensions.get::<Forwarded>() {
        return Err(no_leader(&format!("member {} forwarded the request to the wrong member", by.by)));
    }
    let member = cluster.log().status().members.get(&node).cloned().unwrap_or_default();
    let rpc = to_rpc(cluster, &request.parts, request.body.clone());
    let answer = cluster.forward(node, &member, rpc, FORWARD_WAIT.into()).await;
    let id = if in_log { request.id() } else { None };
    answer.map(response).map_err(|error| forwarding_error(&Leader { node, member }, &error, id))
}

/// The leader's answer to a request that this server cannot answer; none without a leader, or if the request was
/// forwarded before.
pub fn instead<'a>(http: &'a Http, request: &'a extract::RawRequest) -> BoxFuture<'a, Option<Response>> {
    Box::pin(async move {
        let cluster = http.cluster.as_ref()?;
        to_member(cluster, cluster.leader()?.node, request, false).await.ok()
    })
}

/// A request as one server sends it to another.
fn to_rpc(cluster: &Cluster, parts: &Parts, body: Bytes) -> HttpRequest {
    HttpRequest {
        method: parts.method.to_string(),
        uri: parts.uri.path_and_query().map_or("/", |whole| whole.as_str()).to_owned(),
        headers: forwarded_headers(parts),
        body,
        by: cluster.node_id(),
    }
}

/// The headers of the request without those of the connection, and its source.
fn forwarded_headers(parts: &Parts) -> Vec<(String, Vec<u8>)> {
    const HOP_BY_HOP: [HeaderName; 8] = [
        HeaderName::from_static(at::HOLDFAST_SOURCE),
        header::CONNECTION,
        header::HOST,
        header::CONTENT_LENGTH,
        header::TRANSFER_ENCODING,
        header::EXPECT,
        header::UPGRADE,
        header::TE,
    ];

    let mut headers = Vec::new();
    for (name, value) in &parts.headers {
        if !HOP_BY_HOP.contains(name) {
            headers.push((name.to_string(), value.as_bytes().to_vec()));
        }
    }
    if let Some(source) = audit_attempt::source(parts) {
        headers.push((at::HOLDFAST_SOURCE.to_owned(), source.into_bytes()));
    }
    headers
}

fn response(answer: HttpResponse) -> Response {
    let mut response = Response::new(Body::from(answer.body));
    *response.status_mut() = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
    for (name, value) in answer.headers {
        if let Ok(name) = HeaderName::from_bytes(name.as_bytes())
            && let Ok(value) = HeaderValue::from_bytes(&value)
            && name != header::CONTENT_LENGTH
        {
            response.headers_mut().append(name, value);
        }
    }
    response.extensions_mut().insert(FromOtherServer);
    response
}

fn redirect(leader: &Leader, uri: &Uri) -> Result<Response> {
    let path = uri.path_and_query().map_or("/", |whole| whole.as_str());
    let location = format!("{}{path}", leader.member.api.trim_end_matches('/'));
    if leader.member.api.is_empty() {
        let detail = format!("the leader, member {}, has no address for clients", leader.node);
        return Err(refused(Code::Unavailable, detail)
            .with_hint("without `Holdfast-Forward: redirect` the request is forwarded inside the cluster"));
    }
    let location = HeaderValue::from_str(&location)
        .map_err(|error| ApiError::from(Problem::new(Code::Internal, error.to_string())))?;
    let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
    response.headers_mut().insert(header::LOCATION, location);
    response.extensions_mut().insert(FromOtherServer);
    Ok(response)
}

fn forwarding_error(leader: &Leader, error: &TransportError, id: Option<RequestId>) -> ApiError {
    let detail = format!("member {} {error}", leader.node);
    let problem = match (error, id) {
        (TransportError::Lost(_), Some(id)) => {
            let problem = Problem::new(Code::UnknownOutcome, detail).with_request(id);
            problem.with_hint(format!("holdfast requests show {id}"))
        }
        (TransportError::Lost(_), None) => {
            Problem::new(Code::UnknownOutcome, detail).with_hint("holdfast cluster status")
        }
        _ => Problem::new(Code::Unavailable, detail).with_hint("it was not executed; try again later"),
    };
    ApiError { settled: true, ..problem.into() }
}

fn no_leader(why: &str) -> ApiError {
    let problem = Problem::new(Code::Unavailable, why).with_outcome(Outcome::NotExecuted);
    let problem = problem.with_hint("holdfast cluster status shows which members are reachable");
    ApiError { settled: true, ..problem.into() }
}

fn no_quorum(age: Option<Duration>) -> ApiError {
    let old = age.map_or("of unknown age".to_owned(), |age| format!("up to {} old", in_ms(age)));
    refused(Code::NoQuorum, format!("this member's data is {old}; no recent contact with a leader"))
        .with_hint(STALE_READ_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(uri: &str) -> Request {
        Request::builder().uri(uri).body(Body::empty()).expect("a request")
    }

    #[test]
    fn strips_consistency_parameter_from_query() {
        for (uri, wanted, left) in [
            ("/v1/apps", Freshness::Recent, "/v1/apps"),
            ("/v1/apps?limit=3", Freshness::Recent, "/v1/apps?limit=3"),
            ("/v1/apps?consistency=stale", Freshness::Stale, "/v1/apps"),
            ("/v1/apps?limit=3&consistency=leader&x=1", Freshness::Leader, "/v1/apps?limit=3&x=1"),
            ("/v1/apps?consistency=linearizable", Freshness::Linearizable, "/v1/apps"),
        ] {
            let mut request = request(uri);
            assert_eq!(freshness(&mut request).ok(), Some(wanted), "{uri}");
            assert_eq!(request.uri().to_string(), left);
        }
        assert!(freshness(&mut request("/v1/apps?consistency=eventual")).is_err());
    }

    #[test]
    fn forwards_writes_to_leader_except_member_local_ones() {
        for operation in at::ALL.iter().filter(|operation| operation.method != "GET") {
            let about_members = operation.path.starts_with(at::CLUSTER.path())
                && !operation.path.starts_with(at::UPGRADE.path())
                && ![at::CLUSTER_JOIN_TOKENS.path(), at::CLUSTER_BACKUP.path()].contains(&operation.path);
            let others = [
                at::ASK.path(),
                at::VIEW_REBUILD.path(),
                at::LOGIN.path(),
                at::LOGIN_ENROL.path(),
                at::LOGIN_CODE_RECORD.path(),
                at::LOGOUT.path(),
            ];
            let is_copy = [at::VOLUME_COPY_IN.path(), at::VOLUME_COPY_OUT.path(), at::LAYER_COPY_OUT.path()]
                .contains(&operation.path);
            let is_push =
                operation.path.starts_with("/v2/") || operation.path.starts_with("/v1/node/builds/{run}/");
            let is_local = others.contains(&operation.path) || about_members || is_copy || is_push;
            let wanted = if is_local { ServedBy::Local } else { ServedBy::Leader };
            assert_eq!(operation.served_by, wanted, "{} {}", operation.method, operation.path);
        }
    }

    #[test]
    fn maybe_delivered_is_unknown_and_unsent_is_not_executed() {
        let leader = Leader {
            node: holdfast_types::NodeId::from_u128(1),
            member: holdfast_log::cluster::Member::default(),
        };
        let id = RequestId::from_parts(holdfast_types::Timestamp::from_ms(1), 2);
        let outcome = |error, id| forwarding_error(&leader, &error, id).problem.outcome;
        assert_eq!(outcome(TransportError::Lost("x".into()), Some(id)), Outcome::Unknown);
        assert_eq!(outcome(TransportError::Lost("x".into()), None), Outcome::Unknown);
        assert_eq!(outcome(TransportError::Unreachable("x".into()), Some(id)), Outcome::NotExecuted);
        assert_eq!(outcome(TransportError::Refused("x".into()), Some(id)), Outcome::NotExecuted);
    }
}
