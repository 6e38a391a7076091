//! One request of a route from its head to the end of its response: what it holds, and what is recorded of it.

use super::{
    body::UploadHandle,
    client_connection::{Client, InProgress},
    compress::Offer,
    error_pages::Refusal,
    headers::Origin,
    pass::Pass,
    route_rules::Rewrite,
    sleep_answers::{Passive, Recorder},
};
use crate::{
    answers::{Answer, PathHash},
    body_buffer::{Holder, Holders},
    instance_counters::{Awaited, OpenConnection},
    request_shares::{self, Shares},
    route_counters::RouteCounters,
    routing_table::{Route, Table},
    target_ejection::Target,
    trusted_proxies,
    waker::Hold,
};
use futures_util::future::BoxFuture;
use holdfast_types::{
    EnvId, RouteId,
    answers::HttpOutcome,
    manifest::{HttpOptions, HttpVersion},
};
use hyper::{
    Response, StatusCode,
    header::{CONTENT_TYPE, HeaderName, HeaderValue, REFERER, USER_AGENT},
    http::request::Parts,
};
use parking_lot::Mutex;
use std::{
    error::Error as _,
    fmt::Display,
    net::Ipv4Addr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

/// Bytes of a target, `Referer` or `User-Agent` in a line of the access log.
const ACCESS_LOG_FIELD: usize = 512;
/// The status that is recorded if the client leaves before the response, as by nginx.
const CLIENT_LEFT: u16 = 499;
/// How long a visitor must have waited for a response before leaving is a sign that the app hangs.
const ABANDONED_AFTER: Duration = Duration::from_millis(500);
/// How the media types of responses begin that may have no end.
const STREAM_TYPES: [&[u8]; 2] = [b"text/event-stream", b"application/grpc"];

/// A request in progress. It counts against the limit of its route, and keeps its instance from being stopped.
pub struct Exchange {
    pub request: InProgress,
    pub id: HeaderValue,
    pub options: HttpOptions,
    pub rewrite: Option<Rewrite>,
    /// Whether the request has the password of its route, which the app does not get.
    pub has_password: bool,
    /// Whether its response tells search engines to leave it out.
    pub is_unlisted: bool,
    /// What it has shown to a login or a maintenance.
    pub pass: Option<Box<Pass>>,
    /// Present if its response may be compressed.
    pub compression: Option<Offer>,
    /// Present if it must not wake its app.
    pub passive: Option<Box<Passive>>,
    /// Present if its response is kept for the time in which its app sleeps.
    pub recorder: Option<Box<Recorder>>,
    /// Whether its response is a WebSocket or another stream that may have no end.
    pub is_stream: bool,
    pub started: Instant,
    /// The body of the request, if it has one.
    pub upload: Option<UploadHandle>,
    /// The holders whose room the bodies take; `None` if the bodies are streamed.
    pub buffer_holders: Option<Holders>,
    /// The bytes of the response body so far.
    pub response_bytes: u64,
    /// `None` if its route, its client or its environment had too many requests before it.
    pub shares: Option<Shares>,
    /// Keeps its environment awake.
    pub hold: Hold,
    env: EnvId,
    route: RouteId,
    path: PathHash,
    counters: Arc<RouteCounters>,
    status: Option<StatusCode>,
    open: Option<OpenConnection>,
    log: Option<Box<LogLine>>,
}

/// What the access log needs after the request has been sent.
struct LogLine {
    /// The instance whose logs get the line: the one that was tried last, else any of the route.
    target: Option<Arc<Target>>,
    /// The environment whose logs get the line if the route has no instance.
    env: EnvId,
    request: String,
    sender: String,
    /// The name of the visitor, if it has logged in.
    user: Option<String>,
    /// Why the edge has answered by itself, or has cut the response off.
    error: Mutex<Option<String>>,
}

impl LogLine {
    fn new(route: &Route, head: &Parts, origin: &Origin) -> Box<Self> {
        let method = escaped(head.method.as_str().as_bytes());
        let target = escaped(head.uri.path_and_query().map_or("/", |target| target.as_str()).as_bytes());
        let referer = escaped_header(head, REFERER);
        let agent = escaped_header(head, USER_AGENT);
        Box::new(Self {
            target: route.backends.first().map(|backend| Arc::clone(&backend.target)),
            env: route.env,
            request: format!("{} \"{method} {target} {:?}\"", origin.authority, head.version),
            sender: format!("\"{referer}\" \"{agent}\""),
            user: None,
            error: Mutex::new(None),
        })
    }

    fn write(&self, client: &Client, id: &HeaderValue, status: u16, response_bytes: u64, elapsed: Duration) {
        let Self { target, env, request, sender, user, error } = self;
        let seconds = elapsed.as_secs_f64();
        let id = id.to_str().unwrap_or_default();
        let mut line =
            format!("{} {request} {status} {response_bytes} {sender} {seconds:.3}s {id}", client.address);
        if let Some(user) = user {
            line.push_str(&format!(" user={user}"));
        }
        if let Some(error) = &*error.lock() {
            line.push_str(&format!(" error=\"{}\"", escaped(error.as_bytes())));
        }

        let log = &client.shared.access_log;
        match target {
            Some(target) => log.write(target.counters.instance, target.address, &line),
            None => log.write_for_env(*env, &line),
        }
    }
}

/// Writes to the access log of a route that the edge has failed a request before its exchange began. Refusals that are
/// the fault of the client are left out.
pub fn log_refusal(
    client: &Client,
    id: &HeaderValue,
    route: &Route,
    head: &Parts,
    origin: &Origin,
    refusal: Refusal,
) {
    if route.options.access_log && refusal.status().is_server_error() {
        let log = LogLine::new(route, head, origin);
        *log.error.lock() = Some(refusal.to_string());
        log.write(client, id, refusal.status().as_u16(), 0, Duration::ZERO);
    }
}

impl Exchange {
    /// Begins an exchange: counts the request as in progress on its route, and takes its shares of the edge's limits.
    pub fn new(
        request: InProgress,
        id: HeaderValue,
        table: &Table,
        route: &Route,
        head: &Parts,
        origin: &Origin,
    ) -> Box<Self> {
        let other_requests = route.counters.in_progress.fetch_add(1, Relaxed);

        // The access log line starts out with the first backend. `mark_open` later sets the one that is really used.
        let log = if route.options.access_log { Some(LogLine::new(route, head, origin)) } else { None };

        let client = &request.client;
        client.usage.set_env(route.env);

        // Take the request's shares of the limits. A request that is over a limit gets none, and `forward` refuses it.
        // The limit on streams applies only while the connection has another request in progress.
        let streams = if request.is_parallel { Some(&client.shared.streams) } else { None };
        let shares = if other_requests < route.options.max_connections {
            Some(request_shares::take(streams, client.address.into(), route, other_requests))
        } else {
            None
        };

        // Bodies are buffered only for apps that speak HTTP/1.
        let has_http1 = route.backends.iter().any(|backend| backend.version == HttpVersion::Http1);
        let buffer_holders = if route.options.buffer_requests && has_http1 {
            Some([Holder::Env(route.env), Holder::Route(route.id), Holder::Client(client.address.into())])
        } else {
            None
        };

        let mut exchange = Box::new(Self {
            rewrite: Rewrite::of(&request.client, route, head),
            request,
            id,
            options: route.options,
            has_password: route.rules.basic_auth.is_some(),
            is_unlisted: route.is_unlisted,
            pass: None,
            compression: Offer::of(route, head),
            passive: Passive::of(route, head, origin),
            recorder: Recorder::of(table, route, head, origin),
            is_stream: false,
            started: Instant::now(),
            upload: None,
            buffer_holders,
            response_bytes: 0,
            shares: None,
            hold: Hold::default(),
            env: route.env,
            route: route.id,
            path: PathHash::of(head.method.as_str(), head.uri.path()),
            counters: Arc::clone(&route.counters),
            status: None,
            open: None,
            log,
        });

        // The shares are stored last, because reporting a refusal needs the exchange.
        match shares {
            Some(Ok(shares)) => exchange.shares = Some(shares),
            Some(Err(refusal)) => exchange.report(&refusal),
            None => {}
        }
        exchange
    }

    pub const fn route(&self) -> RouteId {
        self.route
    }

    /// Takes what the request has shown at the front door.
    pub fn set_pass(&mut self, pass: Box<Pass>) {
        if pass.is_personal() {
            self.recorder = None;
        }
        if let Some(log) = &mut self.log {
            log.user = pass.visit.as_ref().map(|visit| visit.visitor.planned.name.clone());
        }
        self.pass = Some(pass);
    }

    /// Ends when the request would no longer be admitted.
    pub fn until_refused(&self) -> BoxFuture<'static, ()> {
        let pass = self.pass.as_deref().cloned().unwrap_or_default();
        pass.until_invalid(Arc::clone(&self.request.client.shared), self.env, self.route)
    }

    /// Counts it as open at an instance. The caller holds the table that has the instance.
    pub fn mark_open(&mut self, target: &Arc<Target>) {
        self.open = Some(OpenConnection::new(Arc::clone(&target.counters), Awaited::Request));
        if let Some(log) = &mut self.log {
            log.target = Some(Arc::clone(target));
        }
    }

    /// Records the head of its response.
    pub fn record_response(&mut self, status: StatusCode) {
        self.status = Some(status);
        self.counters.latency.observe(self.started.elapsed());
        self.counters.count_response(status.as_u16());
    }

    /// Records that the edge has answered in place of a sleeping app. That is no failure, whatever the status is.
    pub fn record_sleep_answer(&mut self, status: StatusCode) {
        self.status = Some(status);
        self.counters.sleep_answers.fetch_add(1, Relaxed);
    }

    /// Counts the status that an instance has sent, or the edge's refusal if the app is the cause of that.
    pub fn record_answer(&self, result: Result<StatusCode, Refusal>) {
        let outcome = match result {
            Ok(status) => HttpOutcome::Status(status.as_u16()),
            Err(Refusal::BadGateway) => HttpOutcome::Broken,
            Err(Refusal::Timeout) => HttpOutcome::TimedOut,
            Err(Refusal::Unavailable) => return self.counters.answers.lock().record_unavailable(),
            // A client can cause all other refusals.
            Err(_) => return,
        };
        let Some(open) = &self.open else { return };

        let client = &self.request.client;
        let mut answer =
            Answer { instance: open.instance(), client: client.address, path: self.path, outcome };

        // A tenant gets an address with each instance that it starts, so all instances count as one client.
        if outcome.is_failure()
            && !client.address.is_loopback()
            && trusted_proxies::may_be_instance(&client.shared, client.address)
        {
            answer.client = Ipv4Addr::UNSPECIFIED.into();
        }

        let now_ms = client.shared.active.now_ms();
        self.counters.answers.lock().record(answer, now_ms);
    }

    /// Counts that the client has left before the response, if it had waited for an instance.
    fn record_abandoned(&self) {
        if let Some(open) = &self.open
            && self.started.elapsed() >= ABANDONED_AFTER
        {
            let now_ms = self.request.client.shared.active.now_ms();
            let mut answers = self.counters.answers.lock();
            answers.record_abandoned(open.instance(), now_ms);
            if answers.hangs(open.instance()) {
                self.counters.unanswered.fetch_add(1, Relaxed);
            }
        }
    }

    /// Whether it has a body, and its response is an error.
    pub fn is_refused_upload(&self) -> bool {
        self.upload.is_some() && self.status.is_some_and(|status| status >= StatusCode::BAD_REQUEST)
    }

    /// If the response begins a WebSocket or an event stream, lets the instance be stopped while that is open. Only the
    /// app can end it in order, and it does so at its stop signal.
    pub fn note_stream<B>(&mut self, response: &Response<B>) {
        let content_type = response.headers().get(CONTENT_TYPE);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS || content_type.is_some_and(is_stream_type) {
            if let Some(open) = &mut self.open {
                open.stop_awaiting();
            }
            self.buffer_holders = None;
            self.is_stream = true;
        }
    }

    /// Counts and reports that the instance has ended its connection before the response was complete.
    pub fn cut_off(&self, error: &hyper::Error) {
        if let Some(open) = &self.open {
            open.backend_closed_first();
        }
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        self.report(&format_args!("{error}{cause}"));
    }

    /// Notes for the access log that the edge answers by itself. A cause that was reported before says more, and stays.
    pub fn note_refusal(&self, refusal: Refusal) {
        if let Some(log) = &self.log {
            log.error.lock().get_or_insert_with(|| refusal.to_string());
        }
    }

    /// Writes to the edge's log and to the access log why the request failed, with the id that its client is shown.
    pub fn report(&self, error: &dyn Display) {
        if let Some(log) = &self.log {
            *log.error.lock() = Some(error.to_string());
        }

        let shared = &self.request.client.shared;
        if shared.meter.may_report(self.route, shared.active.now_ms()) {
            let request_id = self.id.to_str().ok();
            let instance = self.open.as_ref().map(OpenConnection::instance);
            let instance = instance.map(tracing::field::display);
            tracing::warn!(request_id, route = %self.route, instance, %error, "request failed");
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.counters.in_progress.fetch_sub(1, Relaxed);
        if self.status.is_none() {
            self.counters.count_response(CLIENT_LEFT);
            self.record_abandoned();
        }
        let Some(log) = &self.log else { return };
        let status = self.status.map_or(CLIENT_LEFT, |status| status.as_u16());
        log.write(&self.request.client, &self.id, status, self.response_bytes, self.started.elapsed());
    }
}

fn is_stream_type(content_type: &HeaderValue) -> bool {
    STREAM_TYPES.into_iter().any(|prefix| {
        let start = content_type.as_bytes().get(..prefix.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    })
}

fn escaped_header(head: &Parts, name: HeaderName) -> String {
    match head.headers.get(name) {
        Some(value) => escaped(value.as_bytes()),
        None => "-".to_owned(),
    }
}

/// The beginning of a client's text, without quotes and control characters.
fn escaped(text: &[u8]) -> String {
    text[..text.len().min(ACCESS_LOG_FIELD)].escape_ascii().to_string()
}
