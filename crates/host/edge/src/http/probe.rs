//! Holdfast's own request for the page of a route.
//!
//! It goes straight to one instance. So it wakes no app and keeps none awake, needs no password, ejects no target, and is
//! in no graph and no access log. Only the status of the response is read, and no redirect is followed.

use super::{
    backend_pool::Borrowed,
    behind_proxy::Scheme,
    body::Upload,
    headers::{self, Origin},
    route_rules::FORWARDED_PREFIX,
};
use crate::{
    backend_connect::{dial, is_local},
    routing_table::Route,
    state::EdgeState,
};
use holdfast_types::{InstanceId, RouteId, answers::HttpOutcome, manifest::HttpVersion, plan::RouteMatch};
use hyper::{
    Request,
    header::{ACCEPT, HeaderValue, USER_AGENT},
};
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// How long an app may take to begin its response to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The `User-Agent` and the request id of probes, by which an app can recognise them.
const PROBE_NAME: &str = "Holdfast-Probe";
/// The client that probes name. It is reserved for documentation (RFC 5737), so no app takes it for a local user.
const PROBE_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Requests the page of a route from one instance.
///
/// Returns `None` if that says nothing about the app: the instance has left the route or may be asleep, its host is
/// silent, or this machine can make no connection.
pub async fn probe(shared: &EdgeState, route: RouteId, instance: InstanceId) -> Option<HttpOutcome> {
    // The table is held until the connection is made, as by a visitor's request (the invariant `acked_means_unused`).
    let table = shared.active.table();
    let route = table.by_id(route)?;
    let backend = route.backends.iter().find(|backend| backend.target.counters.instance == instance)?;
    let target = Arc::clone(&backend.target);
    let version = backend.version;
    let request = page_request(route, version)?;
    let may_sleep = route.waker.is_some();
    if target.host.is_silent() {
        return None;
    }

    let sends_first = true;
    let connected = timeout(shared.config.connect_wait, dial(target.address, sends_first)).await;
    drop(table);
    let stream = match connected {
        Ok(Ok(stream)) => stream,
        _ if may_sleep || target.host.is_silent() => return None,
        Ok(Err(error)) if is_local(&error) => return None,
        Ok(Err(_)) => return Some(HttpOutcome::Broken),
        // The backlog of an app that hangs is soon full.
        Err(_) => return Some(HttpOutcome::TimedOut),
    };

    let Ok(mut connection) = Borrowed::new(&target, version, stream).await else {
        return Some(HttpOutcome::Broken);
    };
    match timeout(PROBE_TIMEOUT, connection.send(request)).await {
        Ok(Ok(response)) => Some(HttpOutcome::Status(response.status().as_u16())),
        _ if target.host.is_silent() => None,
        Ok(Err(_)) => Some(HttpOutcome::Broken),
        Err(_) => Some(HttpOutcome::TimedOut),
    }
}

/// A request for the prefix of a route, as its app would get it from a visitor.
fn page_request(route: &Route, version: HttpVersion) -> Option<Request<Upload>> {
    let RouteMatch::Http { host, path } = &route.matches else { return None };
    let authority = match host.wildcard_parent() {
        Some(parent) => format!("www.{parent}"),
        None => host.to_string(),
    };
    let scheme = if host.is_local() { Scheme::Http } else { Scheme::Https };
    let origin = Origin::new(PROBE_CLIENT, scheme, &authority).ok()?;

    let builder = if route.options.strip_path {
        Request::get("/").header(FORWARDED_PREFIX, path.as_str())
    } else {
        Request::get(path.as_str())
    };
    let builder = builder.header(USER_AGENT, PROBE_NAME).header(ACCEPT, "*/*");
    let mut request = builder.body(Upload::default()).ok()?;
    headers::prepare_request(&mut request, &origin, &HeaderValue::from_static(PROBE_NAME), version);
    Some(request)
}
