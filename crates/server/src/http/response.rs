//! Responses: JSON with the event that it reflects, or a problem.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, Problem, routes};
use holdfast_types::{EventId, NamespacePath};
use serde::Serialize;

/// The result of a handler.
pub(crate) type Result<T> = std::result::Result<T, ApiError>;

/// A problem, with the event of the verdict if the log has one.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) problem: Box<Problem>,
    pub(crate) event: Option<EventId>,
    /// The outcome is final for the request. Otherwise [`super::inflight_requests`] checks what else is known about it.
    pub(crate) settled: bool,
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self { problem: Box::new(problem), event: None, settled: false }
    }
}

/// An error with this code and text.
pub(crate) fn refused(code: Code, detail: impl Into<String>) -> ApiError {
    Problem::new(code, detail).into()
}

impl ApiError {
    /// Adds what the user can do.
    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { problem: Box::new(self.problem.with_hint(hint)), ..self }
    }

    /// Names the namespace in the message, if it does not yet.
    pub(crate) fn about(mut self, path: &NamespacePath) -> Self {
        if !self.problem.detail.contains(path.as_str()) {
            self.problem.detail = format!("{path}: {}", self.problem.detail);
        }
        self
    }

    /// Adds the field of the request that is wrong.
    pub(crate) fn with_path(self, path: impl Into<String>) -> Self {
        Self { problem: Box::new(self.problem.with_path(path)), ..self }
    }
}

/// The error for a resource that does not exist, or that the caller may not see.
pub(crate) fn missing(what: impl std::fmt::Display) -> ApiError {
    refused(Code::NotFound, format!("{what} does not exist"))
}

impl IntoResponse for ApiError {
    /// The problem is an extension of the response, and [`super::layers::error`] writes it out.
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = status.into_response();
        if let Some(event) = self.event {
            response.headers_mut().insert(HOLDFAST_EVENT, event.get().into());
        }
        response.extensions_mut().insert(PendingProblem { problem: self.problem, settled: self.settled });
        response
    }
}

/// The problem of a response before it is written out.
#[derive(Clone, Debug)]
pub(crate) struct PendingProblem {
    pub(crate) problem: Box<Problem>,
    pub(crate) settled: bool,
}

/// The event that an answer reflects.
pub(crate) const HOLDFAST_EVENT: HeaderName = HeaderName::from_static(routes::HOLDFAST_EVENT);

/// JSON with the event that it reflects.
pub(crate) struct Versioned<T> {
    pub(crate) event: EventId,
    /// The event that changed the resource last, for the `ETag`.
    pub(crate) tag: Option<EventId>,
    pub(crate) body: T,
}

impl<T> Versioned<T> {
    /// A body that reflects `event`.
    pub(crate) fn new(event: EventId, body: T) -> Self {
        Self { event, tag: None, body }
    }

    /// The same, last changed by `tag`.
    pub(crate) fn tagged(self, tag: EventId) -> Self {
        Self { tag: Some(tag), ..self }
    }
}

/// The initial size of the buffer, enough for most answers.
const BUFFER_BYTES: usize = 1024;

impl<T: Serialize> IntoResponse for Versioned<T> {
    fn into_response(self) -> Response {
        let mut body = Vec::with_capacity(BUFFER_BYTES);
        if let Err(error) = serde_json::to_writer(&mut body, &self.body) {
            return refused(Code::Internal, format!("JSON encoding failed: {error}")).into_response();
        }
        let mut response = Response::new(Body::from(body));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(HOLDFAST_EVENT, self.event.get().into());
        if let Some(tag) = self.tag {
            let text = format!("\"{tag}\"");
            headers.insert(header::ETAG, HeaderValue::from_str(&text).expect("digits can stand in a header"));
        }
        response
    }
}
