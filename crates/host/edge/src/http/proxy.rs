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
    behind_proxy::Scheme,
    body::{self, Download, Progress, Source, Upload},
    client_connection::{Client, InProgress},
    error_pages::{self, Form, Refusal},
    exchange::{Exchange, log_refusal},
    front_door::{self, Entry},
    headers::{self, Origin, REQUEST_ID},
    https_redirect, request_validation, route_rules, siblings,
    sleep_answers::Recorder,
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
    sleep::{WAKE_TIMEOUT, WakeCause},
};
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::{Body, Incoming},
    header::{
        AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue,
        STRICT_TRANSPORT_SECURITY, TRANSFER_ENCODING, UPGRADE, USER_AGENT,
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
/// How long an agent's word counts that an app sleeps or is awake. So a flood of requests asks it only now and then.
const SLEEP_STATUS_AGE_MAX: Duration = Duration::from_millis(250);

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
            client.shared.meter.count_refused(refusal.status().as_u16());
            // What follows an ambiguous request is as ambiguous.
            let is_ambiguous = matches!(refusal, Refusal::Malformed(_) | Refusal::Connect);
            (error_pages::refusal(refusal, &id, form), is_ambiguous)
        }
    };
    Box::pin(std::future::ready(set_connection_header(response, &client, version, is_last)))
}

/// Tells an HTTP/1 client if this response is the last of its connection.
fn set_connection_header(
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
    if let Some(id) = head.headers.get(REQUEST_ID)
        && is_plain_id(id)
    {
        return id.clone();
    }

    let number = shared.request_ids.u64();
    let mut digits = [0; 16];
    for (index, digit) in digits.iter_mut().enumerate() {
        *digit = b"0123456789abcdef"[(number >> (4 * index)) as usize & 15];
    }
    HeaderValue::from_bytes(&digits).expect("digits are valid")
}

fn is_plain_id(id: &HeaderValue) -> bool {
    (8..=128).contains(&id.len())
        && id.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte))
}

enum Admitted {
    /// The edge has answered.
    Answered(Response<Download>),
    Routed(Box<Exchange>, Arc<Origin>),
}

/// Validates a request and finds its route. The edge answers health checks, ACME challenges, redirects and the steps of
/// a login itself.
fn admit(mut request: InProgress, id: &HeaderValue, head: &Parts) -> Result<Admitted, Refusal> {
    // A trusted proxy names the real client in the request's headers.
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

    // A health check is answered before the validation below, unless it has a `Transfer-Encoding` header.
    if path == HEALTH && !head.headers.contains_key(hyper::header::TRANSFER_ENCODING) {
        return health(&client.shared, head);
    }

    let authority = request_validation::check(head, &request.raw_head).map_err(Refusal::Malformed)?;
    let origin = Origin::of(client, authority).map_err(Refusal::Malformed)?;
    let host = origin.host.as_ref().ok_or_else(|| no_route(client, None))?;

    let certificates = &client.shared.certificates;
    if let Some(token) = path.strip_prefix(CHALLENGES)
        && let Some(key_authorization) = certificates.key_authorization(host, token)
    {
        return Ok(Admitted::Answered(error_pages::text(key_authorization)));
    }

    // A browser may reuse a connection for another host, but only if one certificate covers both (RFC 9113, 9.1.1).
    if let Some(server_name) = &client.server_name
        && server_name != host
        && !certificates.is_shared(server_name, host)
    {
        return Err(Refusal::Misdirected);
    }

    let table = client.shared.active.table();
    let routes = match table.by_name(host) {
        Some(Named::Http(routes)) => routes,
        // A passthrough route's app terminates TLS itself, so the edge serves no HTTPS request for that name.
        Some(Named::Passthrough(_)) if client.scheme != Scheme::Http => return Err(Refusal::Misdirected),
        Some(Named::Passthrough(_)) => return redirect_to_https(client, &origin, host, head),
        None if client.scheme == Scheme::Http && client.shared.console.has_name(host) => {
            return redirect_to_https(client, &origin, host, head);
        }
        None => return Err(no_route(client, Some(host))),
    };

    // Any client can send a `localhost` name, but such routes are meant only for clients on this machine.
    if host.is_local() && !client.address.is_loopback() {
        return Err(Refusal::NoRoute);
    }

    if let Some(answer) = front_door::own_path(client, &table, routes, &origin, host, head) {
        return answer.map(Admitted::Answered);
    }

    let route = routes.by_path(path);
    if let Some(route) = route
        && let Some(redirect) = route_rules::check(client, &origin, routes, route, head)?
    {
        return Ok(Admitted::Answered(redirect));
    }

    // An app may decode the path and resolve `..` in it. Refuse the path if its normalized form has another route.
    if routes.has_prefixes() {
        let normalized_route = routes.by_path(&request_validation::normalized(path));
        if normalized_route.map(|route| route.id) != route.map(|route| route.id) {
            return Err(Refusal::Malformed(
                "The path is ambiguous: without its escapes and dots it is another app's.",
            ));
        }
    }

    // Redirect plain HTTP to HTTPS, unless the route has turned that off. A path without a route is redirected too.
    let wants_https = route.is_none_or(|route| route.options.redirect || route.rules.login);
    if client.scheme == Scheme::Http && !host.is_local() && wants_https {
        return redirect_to_https(client, &origin, host, head);
    }
    let route = route.ok_or(Refusal::NoRoute)?;

    // This comes after the redirect to HTTPS, so that no browser is asked to send a password in the clear.
    let pass = match front_door::check(client, &table, routes, route, &origin, head) {
        Ok(Entry::Admitted(pass)) => pass,
        Ok(Entry::Answered(response)) => return Ok(Admitted::Answered(response)),
        Err(refusal) => {
            log_refusal(client, id, route, head, &origin, refusal);
            if !siblings::has_caused(&table, route.env, &origin, &head.headers) {
                return Err(refusal);
            }

            client.shared.meter.count_refused(refusal.status().as_u16());
            let mut response = error_pages::refusal(refusal, id, Form::of(head));
            siblings::let_page_read(&head.headers, response.headers_mut());
            return Ok(Admitted::Answered(response));
        }
    };
    if route.is_stopped && route.backends.is_empty() {
        route.counters.count_response(Refusal::Stopped.status().as_u16());
        log_refusal(client, id, route, head, &origin, Refusal::Stopped);
        return Err(Refusal::Stopped);
    }

    let mut exchange = Exchange::new(request, id.clone(), &table, route, head, &origin);
    if let Some(pass) = pass {
        exchange.set_pass(pass);
    }
    Ok(Admitted::Routed(exchange, origin))
}

fn redirect_to_https(
    client: &Client,
    origin: &Origin,
    host: &HostName,
    head: &Parts,
) -> Result<Admitted, Refusal> {
    https_redirect::to_https(&client.shared, origin, host, head).map(Admitted::Answered)
}

/// Answers a health check. An edge without routes is unavailable: it has no plan yet, or its node is disabled.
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

/// Sends a request to an instance of its route, and returns the response for the client.
///
/// This is not an `async fn`, because that future would be large enough to hold several copies of the request.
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
    let upgrade = match head.extensions.remove::<OnUpgrade>() {
        Some(on_upgrade) => headers::upgrade(&head.headers).map(|protocol| (on_upgrade, protocol)),
        None => None,
    };
    let body = Upload::new(body, &head, &client, limit);

    // Prepare the headers for the instance. The route's password is meant for the edge alone.
    headers::clean_request(&mut head.headers);
    if exchange.has_password {
        head.headers.remove(AUTHORIZATION);
    }
    if exchange.recorder.is_some() {
        Recorder::make_anonymous(&mut head.headers);
    }
    if let Some(pass) = &exchange.pass {
        pass.request(&mut head.headers);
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
        let is_last = false;
        if let Some(response) = answer_if_asleep(&mut exchange, SLEEP_STATUS_AGE_MAX).await {
            return set_connection_header(response, &client, version, is_last);
        }

        let declared_length = request.body().size_hint().lower();
        let is_within_request_limits = exchange.shares.is_some();
        let result = if declared_length > limit {
            Err(Refusal::TooLarge)
        } else if !is_within_request_limits {
            Err(Refusal::Overloaded)
        } else {
            match body::buffer_request(&mut request, &exchange).await {
                Ok(()) => send(&mut exchange, &origin, &mut request).await,
                Err(refusal) => Err(refusal),
            }
        };

        // A request that does not keep its app awake may have met it while it fell asleep.
        let mut sleep_answer = None;
        if matches!(result, Err(Refusal::Unavailable | Refusal::BadGateway)) {
            sleep_answer = answer_if_asleep(&mut exchange, Duration::ZERO).await;
        }
        let response = sleep_answer.unwrap_or_else(|| respond(exchange, result, upgrade, form));
        set_connection_header(response, &client, version, is_last)
    })
}

/// The edge's own answer to a request that must not wake its app, if the app sleeps. What the edge knows of that may be
/// `age_max` old.
async fn answer_if_asleep(exchange: &mut Exchange, age_max: Duration) -> Option<Response<Download>> {
    let passive = exchange.passive.as_ref()?;
    if !Box::pin(passive.waker.is_asleep(age_max)).await {
        return None;
    }

    let mut response = passive.response();
    exchange.record_sleep_answer(response.status());
    if let Some(pass) = &exchange.pass {
        pass.response(response.headers_mut());
    }
    Some(response)
}

/// Turns an instance's response, or a refusal, into the response for the client.
///
/// `upgrade` is set if the client has asked to switch protocols.
fn respond(
    mut exchange: Box<Exchange>,
    result: Result<(Response<Incoming>, Borrowed), Refusal>,
    upgrade: Option<(OnUpgrade, HeaderValue)>,
    form: Form,
) -> Response<Download> {
    let hsts = if exchange.request.client.is_https() { exchange.options.hsts } else { None };
    let may_switch = upgrade.is_some();

    let checked = match result {
        Ok((response, mut connection)) => match check_response(response, &mut connection, may_switch) {
            Ok(mut response) => {
                adapt_response(&mut exchange, &connection, &mut response);
                Ok((response, connection))
            }
            Err(error) => {
                exchange.report(&error);
                Err(Refusal::BadGateway)
            }
        },
        Err(refusal) => Err(refusal),
    };

    let answer = match &checked {
        Ok((response, _)) => Ok(response.status()),
        Err(refusal) => Err(*refusal),
    };
    let status = answer.unwrap_or_else(Refusal::status);
    exchange.record_answer(answer);
    exchange.record_response(status);

    let is_switching = status == StatusCode::SWITCHING_PROTOCOLS;
    let mut response = match (checked, upgrade) {
        (Err(refusal), _) => {
            exchange.note_refusal(refusal);
            error_pages::refusal(refusal, &exchange.id, form)
        }
        // After this response the client's connection becomes a tunnel to the instance.
        (Ok((mut response, connection)), Some((client_upgrade, _))) if is_switching => {
            let backend_upgrade = hyper::upgrade::on(&mut response);
            let client = Arc::clone(&exchange.request.client);
            let host_lost = connection.target.host.wait_until_lost(connection.chosen_at);
            client.set_tunnel(Tunnel {
                client: client_upgrade,
                backend: backend_upgrade,
                exchange,
                host_lost,
            });
            response.map(|_| Download::Page(None))
        }
        (Ok((response, connection)), _) => stream_response(response, connection, exchange),
    };

    if let Some(max_age) = hsts {
        response.headers_mut().entry(STRICT_TRANSPORT_SECURITY).or_insert_with(|| headers::hsts(max_age));
    }
    response
}

/// Passes on the body of an instance's response, compressed if the request and the response allow that.
fn stream_response(
    response: Response<Incoming>,
    connection: Borrowed,
    exchange: Box<Exchange>,
) -> Response<Download> {
    let offer = exchange.compression;
    let client = Arc::clone(&exchange.request.client);
    let mut response = response.map(|body| Download::stream(body, connection, exchange));
    if let Some(offer) = offer {
        offer.apply(&client.shared.compression, &mut response);
    }
    response
}

/// Applies the route's rewrites to an instance's response, and notes whether the response is a stream.
fn adapt_response(exchange: &mut Exchange, connection: &Borrowed, response: &mut Response<Incoming>) {
    if let Some(rewrite) = &exchange.rewrite {
        rewrite.response(&exchange.request.client, &connection.target, response.headers_mut());
    }
    if let Some(recorder) = &mut exchange.recorder {
        recorder.begin(connection.target.counters.instance, response);
    }
    if let Some(pass) = &exchange.pass {
        pass.response(response.headers_mut());
    }
    if exchange.is_unlisted {
        response.headers_mut().insert(headers::ROBOTS_TAG, HeaderValue::from_static("noindex, nofollow"));
    }
    exchange.note_stream(response);
}

/// Checks the response of an instance, and prepares its head for the client.
fn check_response(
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

    let mut protocol = None;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        match response.headers().get(UPGRADE) {
            Some(name) if may_switch => protocol = Some(name.clone()),
            _ => return Err("the response switches protocols without a request for it"),
        }
    }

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

/// Sends a request to an instance and waits for the response head. Retries after a failure if that is safe.
async fn send(
    exchange: &mut Exchange,
    origin: &Origin,
    request: &mut Request<Upload>,
) -> Result<(Response<Incoming>, Borrowed), Refusal> {
    let upload = exchange.upload.as_ref().map(|upload| Arc::clone(&upload.0));
    // An upgrade needs HTTP/1. Most apps that speak HTTP/2 speak HTTP/1 too.
    let version = if request.headers().contains_key(UPGRADE) { Some(HttpVersion::Http1) } else { None };
    let mut choice = Choice::Any;
    // A request that an instance may have received is repeated at most once, and only if it is safe and has no body.
    let mut may_repeat = upload.is_none() && request.method().is_safe();

    for _ in 0..ATTEMPTS {
        let mut connection = borrow(exchange, origin, request, &choice, version).await?;
        let is_http2 = connection.version() == HttpVersion::Http2;
        let options = if is_http2 { for_http2(exchange.options, request) } else { exchange.options };

        // Sending consumes the request, so keep a copy if it may be repeated. Copying is cheaper before
        // `prepare_request` adds the edge's own headers.
        let copy = if may_repeat { copy_of(request) } else { Request::default() };
        headers::prepare_request(request, origin, &exchange.id, connection.version());

        let target = Arc::clone(&connection.target);
        let chosen_at = connection.chosen_at;
        // The original is sent, and the copy takes its place in `request` for the next attempt.
        let result = tokio::select! {
            biased;
            result = connection.send(std::mem::replace(request, copy)) => result,
            // The instance's host has stopped answering. Only a request that may be repeated goes to another instance.
            _ = target.host.falls_silent(chosen_at) => {
                if !may_repeat {
                    exchange.report(&"the host of the instance does not answer");
                    return Err(Refusal::BadGateway);
                }
                choice = Choice::Avoid(target);
                may_repeat = false;
                continue;
            }
            refusal = wait_for_timeout(&options, upload.as_deref()) => {
                exchange.report(&refusal);
                return Err(refusal);
            }
        };
        let mut failure = match result {
            Ok(response) => return Ok((response, connection)),
            Err(failure) => failure,
        };

        if let Some(unsent) = failure.take_message() {
            // No byte was written, so any request can go to another instance.
            *request = unsent;
            choice = Choice::Avoid(target);
        } else if may_repeat && !is_http2 && is_reset(failure.error()) {
            // A reset on HTTP/1 means that the instance has not read the request. On HTTP/2 it proves nothing, because
            // every closed connection looks like a reset there.
            may_repeat = false;
            choice = Choice::Avoid(target);
        } else if may_repeat && connection.is_reused && !failure.error().is_parse() {
            // The instance has closed a kept-alive connection. Only that instance gets the request again.
            may_repeat = false;
            target.counters.closed_first.fetch_add(1, Relaxed);
            choice = Choice::Only(target);
        } else {
            // The request cannot be repeated. If the client's upload caused the failure, report that instead.
            let client_failure = upload.and_then(|upload| upload.lock().failure);
            if let Some(refusal) = client_failure {
                return Err(refusal);
            }
            exchange.cut_off(failure.error());
            return Err(Refusal::BadGateway);
        }
    }

    exchange.report(&"instances closed their connections before the request was sent");
    Err(Refusal::Unavailable)
}

/// Either side of a gRPC call may be silent for long, also before the head of the response.
fn for_http2(options: HttpOptions, request: &Request<Upload>) -> HttpOptions {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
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
async fn wait_for_timeout(options: &HttpOptions, upload: Option<&Mutex<Progress>>) -> Refusal {
    let app_timeout = Duration::from(options.timeout);
    let client_timeout = Duration::from(options.client_timeout);
    let sent_at = Instant::now();
    let Some(upload) = upload else {
        sleep_until(sent_at + app_timeout).await;
        return Refusal::Timeout;
    };

    loop {
        let Progress { since, waits_for_client, .. } = *upload.lock();
        let now = Instant::now();
        let (wait, refusal) = if waits_for_client {
            (client_timeout, Refusal::SlowClient)
        } else {
            (app_timeout, Refusal::Timeout)
        };
        let deadline = since.max(sent_at) + wait;
        if deadline <= now {
            return refusal;
        }

        // The side that is waited for may change meanwhile.
        let next_check = now + app_timeout.min(client_timeout);
        sleep_until(deadline.min(next_check)).await;
    }
}

/// Gets a connection to an instance of the request's route, and first wakes the environment if it sleeps.
///
/// `version` overrides the HTTP version that the instance declares.
async fn borrow(
    exchange: &mut Exchange,
    origin: &Origin,
    request: &mut Request<Upload>,
    choice: &Choice,
    version: Option<HttpVersion>,
) -> Result<Borrowed, Refusal> {
    let client = Arc::clone(&exchange.request.client);
    let affinity = exchange.rewrite.as_ref().and_then(|rewrite| rewrite.affinity);
    loop {
        // Hold the routing table until `mark_open` has counted the request. The edge must not acknowledge a newer plan
        // while an uncounted request uses an instance of the old plan (the invariant `acked_means_unused`).
        let table: Arc<Table> = client.shared.active.table();
        let route = table.by_id(exchange.route());

        // The app moves to another host. Its requests wait as long as they would for a sleeping app.
        if route.is_some_and(|route| route.is_paused) {
            drop(table);
            let resumed = client.shared.active.until_resumed(exchange.route());
            if Box::pin(tokio::time::timeout(WAKE_TIMEOUT.into(), resumed)).await.is_err() {
                exchange.report(&format!(
                    "the app is moving to another host, and has not started within {WAKE_TIMEOUT}"
                ));
                return Err(Refusal::Unavailable);
            }
            continue;
        }

        let waker =
            if exchange.passive.is_some() { None } else { route.and_then(|route| route.waker.as_ref()) };
        let is_awake = exchange.hold.try_enter(waker, || wake_cause(&client, origin, request));
        if !is_awake {
            drop(table);
            if let Err(error) = Box::pin(exchange.hold.wait()).await {
                exchange.report(&error);
                return Err(Refusal::Unavailable);
            }
            continue;
        }

        if let Some(route) = route
            && let Some(connection) = find_connection(&client.shared, route, choice, affinity, version).await
        {
            exchange.mark_open(&connection.target);
            return Ok(connection);
        }
        drop(table);

        // No instance accepted a connection. A repeated request that is tied to one instance fails now. Any other
        // request is tried again while the environment may still be waking up.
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

/// Describes a request that wakes its app. The query is left out, because it often has a secret.
fn wake_cause(client: &Client, origin: &Origin, request: &Request<Upload>) -> WakeCause {
    let stripped_prefix = header_text(request, route_rules::FORWARDED_PREFIX);
    WakeCause::Request {
        method: request.method().to_string(),
        target: format!("{}{stripped_prefix}{}", origin.authority, request.uri().path()),
        client: client.address.to_string(),
        user_agent: header_text(request, USER_AGENT),
    }
}

fn header_text(request: &Request<Upload>, name: HeaderName) -> String {
    let value = request.headers().get(name);
    value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).unwrap_or_default()
}

/// Returns a pooled or new connection to the first backend that `choice` allows and that accepts a connection.
async fn find_connection(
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
        if let Choice::Only(only) = choice
            && !Arc::ptr_eq(only, target)
        {
            continue;
        }

        // An ejected target gets no pooled connection, because only a successful new connection re-admits it.
        let may_use_pool = matches!(choice, Choice::Any) && !target.is_ejected() && !target.host.is_silent();
        if may_use_pool && let Some(connection) = Borrowed::pooled(target, version, now) {
            return Some(connection);
        }

        let deadline = now + Duration::from(EDGE_CONNECT_TOTAL);
        if let Some(connection) = Box::pin(open_connection(shared, deadline, route, target, version)).await {
            return Some(connection);
        }
    }
    None
}

async fn open_connection(
    shared: &EdgeState,
    deadline: Instant,
    route: &Route,
    target: &Arc<Target>,
    version: HttpVersion,
) -> Option<Borrowed> {
    let sends_first = true;
    let stream = load_balancer::connect(shared, deadline, route, target, sends_first).await?;
    crate::backend_connect::set_keepalive(&stream);
    Borrowed::new(target, version, stream).await.ok()
}
