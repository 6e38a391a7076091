//! Answers one request: finds its route, sends it to an instance, and returns the response.
//!
//! A request goes to another instance only if the first has not taken it:
//! - the connection was refused, or closed before a byte of the request was written: any request;
//! - the connection was reset, as the kernel does if a program closes it without reading: a request with a safe method
//!   (RFC 9110, 9.2.1) and no body, once;
//! - the instance's host has fallen silent ([`crate::host_health`]): the same, although the request may have been processed.
//!
//! If an instance closes a kept-alive connection in the ordinary way while such a request is on its way, the request is
//! sent once more to the same instance. So a request that crashes an instance reaches no second one.

use super::{
    backend_pool::Borrowed,
    basic_auth,
    behind_proxy::Scheme,
    body::{self, Download, Progress, Source, Upload},
    client_connection::{Client, InProgress},
    error_pages::{self, Form, Refusal},
    exchange::Exchange,
    headers::{self, Origin, REQUEST_ID},
    https_redirect, request_validation, route_rules,
    websocket_upgrade::Tunnel,
};
use crate::{
    backend_connect::EDGE_CONNECT_TOTAL,
    http::head_limits::HTTP_HEAD_BYTES,
    load_balancer::{self, Candidates},
    routing_table::{Named, Route, Table},
    state::EdgeState,
    sticky_sessions::Affinity,
    target_ejection::Target,
};
use futures_util::future::BoxFuture;
use holdfast_types::{
    HostName,
    manifest::{HttpOptions, HttpVersion},
};
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::{Body, Incoming},
    header::{
        AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, STRICT_TRANSPORT_SECURITY,
        TRANSFER_ENCODING, UPGRADE,
    },
    http::request::Parts,
    upgrade::OnUpgrade,
};
use parking_lot::Mutex;
use std::{
    error::Error,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// RFC 8555, 8.3.
const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// The path at which load balancers check an edge, with any host or none.
const HEALTH: &str = "/.well-known/holdfast/health";
/// How often one request is given to a connection.
const ATTEMPTS: usize = 3;

/// Answers a request. The future is boxed, because hyper keeps room for one in each idle connection.
pub fn handle(request: InProgress, incoming: Request<Source>) -> BoxFuture<'static, Response<Download>> {
    let client = Arc::clone(&request.client);
    let (head, body) = incoming.into_parts();
    let id = request_id(&client.shared, &head);
    let form = Form::of(&head);
    let version = head.version;
    let (response, is_last) = match admit(request, &id, &head) {
        Ok(Admitted::Routed(exchange, origin)) => return forward(exchange, origin, head, body, form),
        Ok(Admitted::Answered(response)) => (response, false),
        Err(refusal) => {
            client.shared.meter.refused(refusal.status().as_u16());
            // What follows an ambiguous request is as ambiguous.
            (
                error_pages::refusal(refusal, &id, form),
                matches!(refusal, Refusal::Malformed(_) | Refusal::Connect),
            )
        }
    };
    Box::pin(std::future::ready(finish(response, &client, version, is_last)))
}

/// Tells an HTTP/1 client if this response is the last of its connection.
fn finish(
    mut response: Response<Download>,
    client: &Client,
    version: Version,
    is_last: bool,
) -> Response<Download> {
    let may_close = version != Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS;
    if may_close && (is_last || client.shared.stopping.is_raised()) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// The id that the client has given the request, if it is short and plain; else a new one.
fn request_id(shared: &EdgeState, head: &Parts) -> HeaderValue {
    let is_plain = |id: &&HeaderValue| {
        (8..=128).contains(&id.len())
            && id.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte))
    };
    head.headers.get(REQUEST_ID).filter(is_plain).cloned().unwrap_or_else(|| {
        let number = shared.request_ids.u64();
        let mut digits = [0; 16];
        for (index, digit) in digits.iter_mut().enumerate() {
            *digit = b"0123456789abcdef"[(number >> (4 * index)) as usize & 15];
        }
        HeaderValue::from_bytes(&digits).expect("digits are valid")
    })
}

enum Admitted {
    /// The edge has answered.
    Answered(Response<Download>),
    Routed(Box<Exchange>, Arc<Origin>),
}

/// Checks a request and finds its route.
fn admit(mut request: InProgress, id: &HeaderValue, head: &Parts) -> Result<Admitted, Refusal> {
    if request.client.is_proxy {
        request.client = request.client.visitor(&head.headers);
    }
    if head.method == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    let target_bytes = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    if target_bytes + headers::size(&head.headers) > HTTP_HEAD_BYTES {
        return Err(Refusal::HeadTooLarge);
    }
    let client = &request.client;
    let path = head.uri.path();
    if path == HEALTH && !head.headers.contains_key(hyper::header::TRANSFER_ENCODING) {
        return health(&client.shared, head);
    }
    let authority = request_validation::check(head, &request.raw_head).map_err(Refusal::Malformed)?;
    let origin = Origin::of(client, authority).map_err(Refusal::Malformed)?;
    let host = origin.host.as_ref().ok_or_else(|| no_route(client, None))?;
    let to_https = || https_redirect::to_https(&client.shared, &origin, host, head).map(Admitted::Answered);
    let certificates = &client.shared.certificates;
    if let Some(answer) =
        path.strip_prefix(CHALLENGES).and_then(|token| certificates.key_authorization(host, token))
    {
        return Ok(Admitted::Answered(error_pages::text(answer)));
    }
    // A browser uses one connection for all hosts of its certificate (RFC 9113, 9.1.1).
    if client.server_name.as_ref().is_some_and(|name| name != host && !certificates.is_shared(name, host)) {
        return Err(Refusal::Misdirected);
    }
    let table = client.shared.active.table();
    let routes = match table.by_name(host) {
        Some(Named::Http(routes)) => routes,
        Some(Named::Passthrough(_)) if client.scheme != Scheme::Http => return Err(Refusal::Misdirected),
        Some(Named::Passthrough(_)) => return to_https(),
        None if client.scheme == Scheme::Http && client.shared.console.has_name(host) => {
            return to_https();
        }
        None => return Err(no_route(client, Some(host))),
    };
    // Any client can send such a name, and its app was never meant to be public.
    if host.is_local() && !client.address.is_loopback() {
        return Err(Refusal::NoRoute);
    }
    let route = routes.by_path(path);
    if let Some(route) = route
        && let Some(redirect) = route_rules::check(client, &origin, routes, route, head)?
    {
        return Ok(Admitted::Answered(redirect));
    }
    if routes.has_prefixes()
        && routes.by_path(&request_validation::normalized(path)).map(|r| r.id) != route.map(|r| r.id)
    {
        return Err(Refusal::Malformed(
            "The path is ambiguous: without its escapes and dots it is another app's.",
        ));
    }
    if client.scheme == Scheme::Http && !host.is_local() && route.is_none_or(|route| route.options.redirect) {
        return to_https();
    }
    let route = route.ok_or(Refusal::NoRoute)?;
    // This comes after the redirect to HTTPS, so that no browser is asked to send a password in the clear.
    basic_auth::check(client, route, &head.headers)?;
    if route.is_stopped && route.backends.is_empty() {
        route.counters.count_response(Refusal::Stopped.status().as_u16());
        return Err(Refusal::Stopped);
    }
    Ok(Admitted::Routed(Exchange::new(request, id.clone(), route, head, &origin), origin))
}

/// An edge without routes has no plan yet, or its node is disabled.
fn health(shared: &EdgeState, head: &Parts) -> Result<Admitted, Refusal> {
    if shared.stopping.is_raised() || shared.active.table().route_count() == 0 {
        return Err(Refusal::Unavailable);
    }
    let text = if head.method == Method::HEAD { "" } else { "ok\n" };
    Ok(Admitted::Answered(error_pages::text(text.to_owned())))
}

fn no_route(client: &Client, host: Option<&HostName>) -> Refusal {
    match &client.server_name {
        Some(name) if Some(name) != host => Refusal::Misdirected,
        _ => Refusal::NoRoute,
    }
}

/// Sends a request to an instance of its route. Not an `async fn`, which would have room for the request several times.
fn forward(
    mut exchange: Box<Exchange>,
    origin: Arc<Origin>,
    mut head: Parts,
    body: Source,
    form: Form,
) -> BoxFuture<'static, Response<Download>> {
    let client = Arc::clone(&exchange.request.client);
    let version = head.version;
    let limit = exchange.options.max_body.bytes();
    let upgrade =
        head.extensions.remove::<OnUpgrade>().and_then(|on| Some((on, headers::upgrade(&head.headers)?)));
    let body = Upload::new(body, &head, &client, limit);
    headers::clean_request(&mut head.headers);
    if exchange.has_password {
        head.headers.remove(AUTHORIZATION);
    }
    if let Some(rewrite) = &exchange.rewrite {
        rewrite.request(&mut head);
    }
    if let Some((_, protocol)) = &upgrade {
        headers::set_upgrade(&mut head.headers, protocol.clone());
    }
    exchange.upload = body.handle();
    let mut request = Request::from_parts(head, body);
    Box::pin(async move {
        let sent = match request.body().size_hint().lower() > limit {
            true => Err(Refusal::TooLarge),
            false if exchange.shares.is_none() => Err(Refusal::Overloaded),
            false => match body::collect(&mut request, &exchange).await {
                Ok(()) => send(&mut exchange, &origin, &mut request).await,
                Err(refusal) => Err(refusal),
            },
        };
        finish(respond(exchange, sent, upgrade, form), &client, version, false)
    })
}

/// The response for the client. `upgrade`: the protocol that it has asked to switch to.
fn respond(
    mut exchange: Box<Exchange>,
    sent: Result<(Response<Incoming>, Borrowed), Refusal>,
    upgrade: Option<(OnUpgrade, HeaderValue)>,
    form: Form,
) -> Response<Download> {
    let hsts = exchange.options.hsts.filter(|_| exchange.request.client.is_https());
    let may_switch = upgrade.is_some();
    let checked =
        sent.and_then(|(response, mut connection)| match check(response, &mut connection, may_switch) {
            Ok(mut response) => {
                if let Some(rewrite) = &exchange.rewrite {
                    rewrite.response(&exchange.request.client, &connection.target, response.headers_mut());
                }
                exchange.note_stream(&response);
                Ok((response, connection))
            }
            Err(error) => {
                exchange.report(&error);
                Err(Refusal::BadGateway)
            }
        });
    exchange
        .respond(checked.as_ref().map_or_else(|refusal| refusal.status(), |(response, _)| response.status()));
    let mut response = match (checked, upgrade) {
        (Err(refusal), _) => error_pages::refusal(refusal, &exchange.id, form),
        (Ok((mut response, connection)), Some((client, _)))
            if response.status() == StatusCode::SWITCHING_PROTOCOLS =>
        {
            let backend = hyper::upgrade::on(&mut response);
            let owner = Arc::clone(&exchange.request.client);
            let lost = connection.target.host.lost(connection.chosen);
            owner.set_tunnel(Tunnel { client, backend, exchange, lost });
            response.map(|_| Download::Page(None))
        }
        (Ok((response, connection)), _) => response.map(|body| Download::stream(body, connection, exchange)),
    };
    if let Some(age) = hsts {
        let value = || format!("max-age={}", age.as_ms() / 1000).try_into().expect("a valid value");
        response.headers_mut().entry(STRICT_TRANSPORT_SECURITY).or_insert_with(value);
    }
    response
}

/// Makes the response of an instance one of the edge.
fn check(
    mut response: Response<Incoming>,
    connection: &mut Borrowed,
    may_switch: bool,
) -> Result<Response<Incoming>, &'static str> {
    if [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status()) {
        // These have no body. One that the app sends all the same would be read as the next response.
        let length = response.headers_mut().remove(CONTENT_LENGTH);
        if length.is_some_and(|length| length != "0") || response.headers().contains_key(TRANSFER_ENCODING) {
            connection.retire();
        }
    }
    let protocol = match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => {
            let protocol = response.headers().get(UPGRADE).filter(|_| may_switch).cloned();
            Some(protocol.ok_or("the response switches protocols without a request for it")?)
        }
        _ => None,
    };
    *response.version_mut() = Version::HTTP_11;
    headers::prepare_response(response.headers_mut())?;
    if let Some(protocol) = protocol {
        headers::set_upgrade(response.headers_mut(), protocol);
    }
    Ok(response)
}

/// Which instances a request may be sent to.
enum Choice {
    Any,
    /// Any other, if there is one.
    Avoid(Arc<Target>),
    /// This one, on a new connection.
    Only(Arc<Target>),
}

/// Sends a request until an instance has taken it, and waits for the head of the response.
async fn send(
    exchange: &mut Exchange,
    origin: &Origin,
    request: &mut Request<Upload>,
) -> Result<(Response<Incoming>, Borrowed), Refusal> {
    let upload = exchange.upload.as_ref().map(|upload| Arc::clone(&upload.0));
    // HTTP/2 cannot switch protocols. Most apps that speak it speak HTTP/1 too.
    let version = request.headers().contains_key(UPGRADE).then_some(HttpVersion::Http1);
    let mut choice = Choice::Any;
    let mut may_repeat = upload.is_none() && request.method().is_safe();
    for _ in 0..ATTEMPTS {
        let mut connection = borrow(exchange, &choice, version).await?;
        let is_http2 = connection.version() == HttpVersion::Http2;
        let options = if is_http2 { for_http2(exchange.options, request) } else { exchange.options };
        // What stays here is sent if the request is repeated. It is copied before it grows.
        let copy = if may_repeat { copy_of(request) } else { Request::default() };
        headers::prepare_request(request, origin, &exchange.id, connection.version());
        let target = Arc::clone(&connection.target);
        let chosen = connection.chosen;
        let sent = tokio::select! {
            biased;
            sent = connection.send(std::mem::replace(request, copy)) => Some(sent),
            _ = target.host.falls_silent(chosen) => None,
            refusal = expiry(&options, upload.as_deref()) => {
                exchange.report(&refusal);
                return Err(refusal);
            }
        };
        let mut error = match sent {
            Some(Ok(response)) => return Ok((response, connection)),
            Some(Err(error)) => error,
            None if may_repeat => {
                choice = Choice::Avoid(target);
                may_repeat = false;
                continue;
            }
            None => {
                exchange.report(&"the host of the instance does not answer");
                return Err(Refusal::BadGateway);
            }
        };
        choice = match error.take_message() {
            Some(unsent) => {
                *request = unsent;
                Choice::Avoid(target)
            }
            // HTTP/2 reports any end of its connection as a broken pipe.
            None if may_repeat && !is_http2 && is_reset(error.error()) => {
                may_repeat = false;
                Choice::Avoid(target)
            }
            None if may_repeat && connection.is_reused && !error.error().is_parse() => {
                may_repeat = false;
                target.counters.closed_first.fetch_add(1, Relaxed);
                Choice::Only(target)
            }
            None => {
                let of_client = upload.and_then(|upload| upload.lock().failure);
                return Err(of_client.unwrap_or_else(|| {
                    exchange.cut_off(error.error());
                    Refusal::BadGateway
                }));
            }
        };
    }
    exchange.report(&"instances closed their connections before the request was sent");
    Err(Refusal::Unavailable)
}

/// Either side of a gRPC call may be silent for long, also before the head of the response.
fn for_http2(options: HttpOptions, request: &Request<Upload>) -> HttpOptions {
    if request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
    {
        HttpOptions { timeout: options.idle_timeout, client_timeout: options.idle_timeout, ..options }
    } else {
        options
    }
}

fn copy_of(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Whether the instance has reset the connection.
pub fn is_reset(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| {
        matches!(cause.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
    })
}

/// Waits until the app has not responded for too long, or the client has not sent more of its body.
async fn expiry(options: &HttpOptions, upload: Option<&Mutex<Progress>>) -> Refusal {
    let [of_app, of_client] = [options.timeout, options.client_timeout].map(Duration::from);
    let sent = Instant::now();
    let Some(upload) = upload else {
        sleep_until(sent + of_app).await;
        return Refusal::Timeout;
    };
    loop {
        let Progress { since, waits_for_client, .. } = *upload.lock();
        let now = Instant::now();
        let (wait, refusal) =
            if waits_for_client { (of_client, Refusal::SlowClient) } else { (of_app, Refusal::Timeout) };
        if since.max(sent) + wait <= now {
            return refusal;
        }
        // The side that is waited for may change meanwhile.
        sleep_until((since.max(sent) + wait).min(now + of_app.min(of_client))).await;
    }
}

/// Gets a connection to an instance of the request's route. `version`: instead of the one that the instance declares.
///
/// Holds the table until the request is counted as open: `acked_means_unused` depends on it. No table is held while
/// the request waits for its environment to wake.
async fn borrow(
    exchange: &mut Exchange,
    choice: &Choice,
    version: Option<HttpVersion>,
) -> Result<Borrowed, Refusal> {
    let client = Arc::clone(&exchange.request.client);
    let affinity = exchange.rewrite.as_ref().and_then(|rewrite| rewrite.affinity);
    loop {
        let table: Arc<Table> = client.shared.active.table();
        let route = table.by_id(exchange.route());
        if !exchange.hold.take(route.and_then(|route| route.waker.as_ref())) {
            drop(table);
            let woken = Box::pin(exchange.hold.wait()).await;
            woken.inspect_err(|error| exchange.report(error)).map_err(|_| Refusal::Unavailable)?;
            continue;
        }
        if let Some(route) = route
            && let Some(connection) = connection_of(&client.shared, route, choice, affinity, version).await
        {
            exchange.open(&connection.target);
            return Ok(connection);
        }
        drop(table);
        if matches!(choice, Choice::Only(_)) {
            exchange.report(&"the instance closed the connection without a response, and accepts no new one");
            return Err(Refusal::BadGateway);
        }
        let Some(pause) = exchange.hold.retry_after() else {
            exchange.report(&"no instance accepts connections");
            return Err(Refusal::Unavailable);
        };
        Box::pin(tokio::time::sleep(pause)).await;
    }
}

async fn connection_of(
    shared: &EdgeState,
    route: &Route,
    choice: &Choice,
    affinity: Option<Affinity>,
    version: Option<HttpVersion>,
) -> Option<Borrowed> {
    let now = Instant::now();
    let mut candidates = Candidates::new(shared, route);
    if let Some(affinity) = affinity {
        candidates.prefer(affinity);
    }
    if let Choice::Avoid(target) = choice {
        candidates.avoid(target);
    }
    for backend in candidates {
        let target = &backend.target;
        let version = version.unwrap_or(backend.version);
        let pooled = match choice {
            Choice::Only(only) if !Arc::ptr_eq(only, target) => continue,
            // An ejected target is admitted again by a new connection.
            Choice::Any if !target.is_ejected() && !target.host.is_silent() => {
                Borrowed::pooled(target, version, now)
            }
            _ => None,
        };
        if pooled.is_some() {
            return pooled;
        }
        let new = Box::pin(async {
            let deadline = now + Duration::from(EDGE_CONNECT_TOTAL);
            let stream = load_balancer::to(shared, deadline, route, target, true).await?;
            crate::backend_connect::set_keepalive(&stream);
            Borrowed::new(target, version, stream).await.ok()
        });
        if let Some(connection) = new.await {
            return Some(connection);
        }
    }
    None
}
