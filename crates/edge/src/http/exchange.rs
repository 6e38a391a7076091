//! One request of a route from its head to the end of its response: what it holds, and what is recorded of it.

use super::{body::UploadHandle, client_connection::InProgress, headers::Origin, route_rules::Rewrite};
use crate::{
    body_buffer::{Holder, Holders},
    instance_counters::{Awaited, OpenConnection},
    request_shares::{self, Shares},
    route_counters::RouteCounters,
    routing_table::Route,
    target_ejection::Target,
    waker::Hold,
};
use holdfast_types::{
    RouteId,
    manifest::{HttpOptions, HttpVersion},
};
use hyper::{
    Response, StatusCode,
    header::{CONTENT_TYPE, HeaderValue, REFERER, USER_AGENT},
    http::request::Parts,
};
use std::{
    error::Error as _,
    fmt::Display,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::time::Instant;

/// Bytes of a target, `Referer` or `User-Agent` in a line of the access log.
const ACCESS_LOG_FIELD: usize = 512;
/// The status that is recorded if the client leaves before the response, as by nginx.
const CLIENT_LEFT: u16 = 499;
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
    pub started: Instant,
    /// The body of the request, if it has one.
    pub upload: Option<UploadHandle>,
    /// The holders whose room the bodies take; `None` if the bodies are streamed.
    pub buffer_holders: Option<Holders>,
    /// The bytes of the response body so far.
    pub bytes: u64,
    /// `None` if its route, its client or its environment had too many requests before it.
    pub shares: Option<Shares>,
    /// Keeps its environment awake.
    pub hold: Hold,
    route: RouteId,
    counters: Arc<RouteCounters>,
    status: Option<StatusCode>,
    open: Option<OpenConnection>,
    log: Option<Box<LogLine>>,
}

/// What the access log needs after the request has been sent.
struct LogLine {
    /// The instance whose logs get the line: the one that was tried last, else any of the route.
    target: Arc<Target>,
    request: String,
    sender: String,
}

impl Exchange {
    /// Counts a request of a route.
    pub fn new(
        request: InProgress,
        id: HeaderValue,
        route: &Route,
        head: &Parts,
        origin: &Origin,
    ) -> Box<Self> {
        let others = route.counters.in_progress.fetch_add(1, Relaxed);
        let log = route.backends.first().filter(|_| route.options.access_log).map(|backend| {
            let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
            let [referer, agent] = [REFERER, USER_AGENT]
                .map(|name| escaped(head.headers.get(name).map_or(&b"-"[..], HeaderValue::as_bytes)));
            let method = escaped(head.method.as_str().as_bytes());
            let target = escaped(target.as_bytes());
            Box::new(LogLine {
                target: Arc::clone(&backend.target),
                request: format!("{} \"{method} {target} {:?}\"", origin.authority, head.version),
                sender: format!("\"{referer}\" \"{agent}\""),
            })
        });
        request.client.usage.set_env(route.env);
        let streams = request.is_parallel.then_some(&request.client.shared.streams);
        let shares = (others < route.options.max_connections)
            .then(|| request_shares::take(streams, request.client.address.into(), route, others));
        let has_http1 = route.backends.iter().any(|backend| backend.version == HttpVersion::Http1);
        let holders =
            [Holder::Env(route.env), Holder::Route(route.id), Holder::Client(request.client.address.into())];
        let mut exchange = Box::new(Self {
            rewrite: Rewrite::of(&request.client, route, head),
            request,
            id,
            options: route.options,
            has_password: route.rules.basic_auth.is_some(),
            started: Instant::now(),
            upload: None,
            buffer_holders: (route.options.buffer_requests && has_http1).then_some(holders),
            bytes: 0,
            shares: None,
            hold: Hold::default(),
            route: route.id,
            counters: Arc::clone(&route.counters),
            status: None,
            open: None,
            log,
        });
        match shares {
            Some(Ok(shares)) => exchange.shares = Some(shares),
            Some(Err(over)) => exchange.report(&over),
            None => {}
        }
        exchange
    }

    pub const fn route(&self) -> RouteId {
        self.route
    }

    /// Counts it as open at an instance. The caller holds the table that has the instance.
    pub fn open(&mut self, target: &Arc<Target>) {
        self.open = Some(OpenConnection::new(Arc::clone(&target.counters), Awaited::Request));
        if let Some(log) = &mut self.log {
            log.target = Arc::clone(target);
        }
    }

    /// Records the head of its response.
    pub fn respond(&mut self, status: StatusCode) {
        self.status = Some(status);
        self.counters.latency.observe(self.started.elapsed());
        self.counters.count_response(status.as_u16());
    }

    /// Whether it has a body, and its response is an error.
    pub fn is_refused_upload(&self) -> bool {
        self.upload.is_some() && self.status.is_some_and(|status| status >= StatusCode::BAD_REQUEST)
    }

    /// If the response begins a WebSocket or an event stream, lets the instance be stopped while that is open. Only the
    /// app can end it in order, and it does so at its stop signal.
    pub fn note_stream<B>(&mut self, response: &Response<B>) {
        let kind = response.headers().get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let is_kind =
            |start: &[u8]| kind.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start));
        if response.status() == StatusCode::SWITCHING_PROTOCOLS || STREAM_TYPES.into_iter().any(is_kind) {
            self.open.iter_mut().for_each(OpenConnection::stop_awaiting);
            self.buffer_holders = None;
        }
    }

    /// Counts and reports that the instance has ended its connection before the response was complete.
    pub fn cut_off(&self, error: &hyper::Error) {
        self.open.iter().for_each(OpenConnection::backend_closed_first);
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        self.report(&format_args!("{error}{cause}"));
    }

    /// Writes to the edge's log why the request failed, with the id that its client is shown.
    pub fn report(&self, error: &dyn Display) {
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
        }
        let Some(log) = &self.log else { return };
        let client = &self.request.client;
        let status = self.status.map_or(CLIENT_LEFT, |status| status.as_u16());
        let seconds = self.started.elapsed().as_secs_f64();
        let id = self.id.to_str().unwrap_or_default();
        let LogLine { target, request, sender } = &**log;
        let line =
            format!("{} {request} {status} {} {sender} {seconds:.3}s {id}", client.address, self.bytes);
        client.shared.access_log.write(target.counters.instance, target.address, &line);
    }
}

/// The beginning of a client's text, without quotes and control characters.
fn escaped(text: &[u8]) -> String {
    text[..text.len().min(ACCESS_LOG_FIELD)].escape_ascii().to_string()
}
