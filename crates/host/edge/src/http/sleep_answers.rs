//! Requests that neither wake an app nor keep it awake: those for the paths of `while_asleep`, and for `/robots.txt`.
//!
//! An app that is awake answers them itself. So a monitor still learns that the app fails, and the edge learns a new
//! `/robots.txt`.

use super::{
    body::Download,
    headers::{Origin, elements, has_directive},
};
use crate::{
    robots::StoredAnswer,
    route_counters::RouteCounters,
    routing_table::{Route, Table},
    waker::Waker,
};
use bytes::Bytes;
use holdfast_types::InstanceId;
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    body::Body,
    header::{
        ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, COOKIE,
        HeaderName, HeaderValue, TRANSFER_ENCODING, USER_AGENT, VARY,
    },
    http::request::Parts,
};
use std::sync::Arc;

const ROBOTS_PATH: &str = "/robots.txt";
/// The bytes of an answer that is stored. A longer one wakes the app each time.
const ROBOTS_BYTES_MAX: usize = 64 << 10;
/// Marks a response that the edge has given in place of a sleeping app.
const ASLEEP: HeaderName = HeaderName::from_static("holdfast-asleep");

/// A request that must not wake its app.
pub struct Passive {
    pub waker: Arc<Waker>,
    answer: StoredAnswer,
    is_head: bool,
}

impl Passive {
    /// `None` for a request that wakes the app, or whose app does not sleep.
    pub fn of(route: &Route, head: &Parts, origin: &Origin) -> Option<Box<Self>> {
        let waker = route.waker.as_ref()?;
        let answer = declared_answer(route, head).or_else(|| robots_answer(route, head, origin))?;
        Some(Box::new(Self { waker: Arc::clone(waker), answer, is_head: head.method == Method::HEAD }))
    }

    /// The response for the time in which the app sleeps.
    pub fn response(&self) -> Response<Download> {
        let StoredAnswer { status, content_type, body } = self.answer.clone();
        let length = body.len();
        let body = if self.is_head || body.is_empty() { None } else { Some(body) };

        let mut response = Response::new(Download::Page(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(ASLEEP, HeaderValue::from_static("true"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.extend(content_type.map(|content_type| (CONTENT_TYPE, content_type)));
        if length > 0 {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        response
    }
}

fn is_read(head: &Parts) -> bool {
    head.method == Method::GET || head.method == Method::HEAD
}

/// The answer of the longest path in `while_asleep` that matches.
fn declared_answer(route: &Route, head: &Parts) -> Option<StoredAnswer> {
    let matching = route.rules.while_asleep.iter().filter(|answer| answer.path.matches(head.uri.path()));
    let status = matching.max_by_key(|answer| answer.path.as_str().len())?.status;
    let status = StatusCode::from_u16(status).ok()?;

    // The edge must not tell a client that a write has succeeded which no app has seen.
    if status.is_success() && !is_read(head) {
        return None;
    }
    Some(StoredAnswer { status, content_type: None, body: Bytes::new() })
}

/// The last public answer for `/robots.txt`, unless a deploy has replaced the instance that gave it.
fn robots_answer(route: &Route, head: &Parts, origin: &Origin) -> Option<StoredAnswer> {
    if head.uri.path() != ROBOTS_PATH || !is_read(head) {
        return None;
    }
    let (instance, answer) = route.counters.robots.lock().get(&origin.as_sent())?;
    let is_current = route.backends.iter().any(|backend| backend.target.counters.instance == instance);
    if is_current { Some(answer) } else { None }
}

/// Stores the app's answer to a request for `/robots.txt` while it passes.
pub struct Recorder {
    counters: Arc<RouteCounters>,
    site: String,
    /// Present from the head of a response that may be stored until its end.
    recording: Option<Recording>,
}

struct Recording {
    instance: InstanceId,
    content_type: Option<HeaderValue>,
    body: Vec<u8>,
}

impl Recorder {
    /// `None` unless the request is for the `/robots.txt` of an app that may sleep, and comes without credentials.
    pub fn of(table: &Table, route: &Route, head: &Parts, origin: &Origin) -> Option<Box<Self>> {
        if route.waker.is_none() || !table.has_1_1_defaults || head.method != Method::GET {
            return None;
        }

        let is_robots = head.uri.path() == ROBOTS_PATH && head.uri.query().is_none();
        let is_plain = [COOKIE, AUTHORIZATION, CONTENT_LENGTH, TRANSFER_ENCODING]
            .iter()
            .all(|name| !head.headers.contains_key(name));
        if !is_robots || !is_plain {
            return None;
        }
        Some(Box::new(Self {
            counters: Arc::clone(&route.counters),
            site: origin.as_sent(),
            recording: None,
        }))
    }

    /// Removes the headers that could make the answer suit only this client.
    pub fn make_anonymous(headers: &mut HeaderMap) {
        let user_agent = headers.remove(USER_AGENT);
        headers.clear();
        headers.extend(user_agent.map(|user_agent| (USER_AGENT, user_agent)));
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    }

    /// Takes the head of the response. A failure of the app leaves the last answer as it is.
    pub fn begin(&mut self, instance: InstanceId, response: &Response<impl Body>) {
        let status = response.status();
        if status.is_client_error() || status.is_server_error() {
            // Crawlers read nothing but the status of these, and an app's own page for it may be large.
            if status == StatusCode::NOT_FOUND || status == StatusCode::GONE {
                self.store(instance, StoredAnswer { status, content_type: None, body: Bytes::new() });
            }
            return;
        }

        if status != StatusCode::OK || !is_public(response.headers()) {
            self.counters.robots.lock().forget(&self.site);
            return;
        }
        let content_type = response.headers().get(CONTENT_TYPE).cloned();
        self.recording = Some(Recording { instance, content_type, body: Vec::new() });
        if response.body().is_end_stream() {
            self.finish();
        }
    }

    /// Takes a part of the body.
    pub fn add(&mut self, data: &[u8]) {
        let Some(recording) = &mut self.recording else { return };
        if recording.body.len() + data.len() > ROBOTS_BYTES_MAX {
            self.recording = None;
            self.counters.robots.lock().forget(&self.site);
            return;
        }
        recording.body.extend_from_slice(data);
    }

    /// Stores the answer. Call it only if the body is complete.
    pub fn finish(&mut self) {
        let Some(Recording { instance, content_type, body }) = self.recording.take() else { return };
        self.store(instance, StoredAnswer { status: StatusCode::OK, content_type, body: body.into() });
    }

    fn store(&self, instance: InstanceId, answer: StoredAnswer) {
        self.counters.robots.lock().store(self.site.clone(), instance, answer);
    }
}

/// Whether a response may be given to other clients.
fn is_public(headers: &HeaderMap) -> bool {
    let varies_by_client =
        elements(headers, VARY).any(|name| name == b"*" || name.eq_ignore_ascii_case(b"user-agent"));
    let is_private = has_directive(headers, "private") || has_directive(headers, "no-store");
    !varies_by_client && !is_private && !headers.contains_key(CONTENT_ENCODING)
}
