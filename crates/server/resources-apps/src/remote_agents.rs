//! Asks for agents that are connected to another server.
//!
//! Servers cannot forward streams. So the other server passes the ask on, and the agent comes to this one with its answer.

use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use holdfast_api::{Code, Problem};
use holdfast_server_http::{Http, RawRequest, audit_attempt::Attempt, layers::forwarding, refused};
use holdfast_types::{DurationMs, NodeId, limits};

/// How long a server waits for an agent to answer.
pub(crate) const AGENT_REQUEST_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// The header with the number of an ask that one server has another pass on.
pub(crate) const ASK: &str = "holdfast-ask";
/// Why an ask of a server that announces no address was not passed on.
const NO_ADDRESS: &str = "cannot reach this server, which listens only on loopback (see --listen)";

/// Forwards the head of a request to all other servers, for an ask that could not be sent here because of `why`. Fails
/// with what to say of the agent if none has passed the ask on.
pub(crate) async fn broadcast(
    http: &Http,
    ask: u64,
    mut parts: Parts,
    mut why: &'static str,
) -> Result<(), &'static str> {
    let cluster = http.cluster.as_ref().ok_or(why)?;

    parts.headers.insert(ASK, ask.into());
    let request = RawRequest { parts, body: Bytes::new() };
    let status = cluster.log().status();
    let others = status.members.keys().filter(|node| **node != status.own);
    let mut requests: FuturesUnordered<_> =
        others.map(|node| forwarding::to_member(cluster, *node, &request, false)).collect();

    while let Some(answer) = requests.next().await {
        let Ok(answer) = answer else { continue };
        if answer.status().is_success() {
            return Ok(());
        }

        let body = axum::body::to_bytes(answer.into_body(), limits::CLIENT_RESPONSE_BYTES).await;
        let problem = serde_json::from_slice::<Problem>(&body.unwrap_or_default());
        if problem.is_ok_and(|problem| problem.path.as_deref() == Some(ASK)) {
            why = NO_ADDRESS;
        }
    }
    Err(why)
}

/// The number of the ask that the server `by` has sent with [`broadcast`], and the URLs of that server.
pub(crate) fn received(
    http: &Http,
    by: NodeId,
    parts: &Parts,
) -> holdfast_server_http::Result<(u64, String)> {
    // The other server has already written this request to its audit journal.
    Attempt::is_written(parts);

    let ask = parts.headers.get(ASK).and_then(|ask| ask.to_str().ok()?.parse().ok());
    let urls = http.cluster.as_ref().map(|cluster| cluster.api_addresses_of(by, http.pin).join(","));
    match (ask, urls) {
        (Some(ask), Some(urls)) if !urls.is_empty() => Ok((ask, urls)),
        // The path tells the asking server that the fault is its own, and not that of the agent.
        _ => Err(refused(Code::Unavailable, NO_ADDRESS).with_path(ASK)),
    }
}
