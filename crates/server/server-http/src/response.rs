//! Responses: JSON with the event that it reflects, or a problem.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, Problem, routes};
use holdfast_domain::images::PUSH_GRACE;
use holdfast_server_storage::images::StoreError;
use holdfast_types::{EventId, NamespacePath};
use serde::Serialize;

/// The result of a handler.
pub type Result<T> = std::result::Result<T, ApiError>;

/// A problem, with the event of the verdict if the log has one.
#[derive(Debug)]
pub struct ApiError {
    pub problem: Box<Problem>,
    pub event: Option<EventId>,
    /// The outcome is final for the request. Otherwise [`crate::request_outcome`] checks what else is known about it.
    pub settled: bool,
    /// What a repository of the registry lacks, if that is the problem.
    pub missing_content: Option<RegistryContent>,
}

/// What a repository of the registry holds. Clients expect a separate error code when each is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistryContent {
    Blob,
    Upload,
    Manifest,
}

impl RegistryContent {
    /// The error that a repository lacks this content. `detail` names both.
    pub fn unknown(self, code: Code, detail: &str) -> ApiError {
        let what = match self {
            Self::Blob => "blob",
            Self::Upload => "upload",
            Self::Manifest => "manifest",
        };
        ApiError { missing_content: Some(self), ..refused(code, format!("{what} unknown: {detail}")) }
    }
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Box::new(problem).into()
    }
}

impl From<Box<Problem>> for ApiError {
    fn from(problem: Box<Problem>) -> Self {
        Self { problem, event: None, settled: false, missing_content: None }
    }
}

/// An error with this code and text.
pub fn refused(code: Code, detail: impl Into<String>) -> ApiError {
    Problem::new(code, detail).into()
}

impl ApiError {
    /// Adds what the user can do.
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { problem: Box::new(self.problem.with_hint(hint)), ..self }
    }

    /// Names the namespace in the message, if it does not yet.
    pub fn about(mut self, path: &NamespacePath) -> Self {
        if !self.problem.detail.contains(path.as_str()) {
            self.problem.detail = format!("{path}: {}", self.problem.detail);
        }
        self
    }

    /// Adds the field of the request that is wrong.
    pub fn with_path(self, path: impl Into<String>) -> Self {
        Self { problem: Box::new(self.problem.with_path(path)), ..self }
    }
}

/// The error for a resource that does not exist, or that the caller may not see.
pub fn missing(what: impl std::fmt::Display) -> ApiError {
    refused(Code::NotFound, format!("{what} does not exist"))
}

impl IntoResponse for ApiError {
    /// The problem is an extension of the response, and [`crate::layers::error`] writes it out.
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = status.into_response();
        if let Some(event) = self.event {
            response.headers_mut().insert(HOLDFAST_EVENT, event.get().into());
        }
        response.extensions_mut().insert(PendingProblem {
            problem: self.problem,
            settled: self.settled,
            missing_content: self.missing_content,
        });
        response
    }
}

/// The problem of a response before it is written out.
#[derive(Clone, Debug)]
pub(crate) struct PendingProblem {
    pub(crate) problem: Box<Problem>,
    pub(crate) settled: bool,
    pub(crate) missing_content: Option<RegistryContent>,
}

/// The event that an answer reflects.
pub const HOLDFAST_EVENT: HeaderName = HeaderName::from_static(routes::HOLDFAST_EVENT);

/// JSON with the event that it reflects.
pub struct Versioned<T> {
    pub event: EventId,
    /// The event that changed the resource last, for the `ETag`.
    pub tag: Option<EventId>,
    pub body: T,
}

impl<T> Versioned<T> {
    /// A body that reflects `event`.
    pub fn new(event: EventId, body: T) -> Self {
        Self { event, tag: None, body }
    }

    /// Sets the event that changed the resource last.
    pub fn tagged(self, tag: EventId) -> Self {
        Self { tag: Some(tag), ..self }
    }
}

/// The initial size of the buffer, enough for most answers.
const BUFFER_BYTES: usize = 1024;

impl<T: Serialize> IntoResponse for Versioned<T> {
    fn into_response(self) -> Response {
        let mut body = Vec::with_capacity(BUFFER_BYTES);
        let written = serde_json::to_writer(&mut body, &self.body);
        json_response(self.event, self.tag, written.map(|()| body))
    }
}

/// The part of a [`Versioned`] response that does not depend on the type of its body.
fn json_response(event: EventId, tag: Option<EventId>, body: serde_json::Result<Vec<u8>>) -> Response {
    let mut response = match body {
        Ok(body) => Response::new(Body::from(body)),
        Err(error) => {
            return refused(Code::Internal, format!("JSON encoding failed: {error}")).into_response();
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(HOLDFAST_EVENT, event.get().into());
    if let Some(tag) = tag {
        let text = format!("\"{tag}\"");
        headers.insert(header::ETAG, HeaderValue::from_str(&text).expect("digits can stand in a header"));
    }
    response
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let unused = format!("layers that no image needs are deleted {PUSH_GRACE} after their last push");
        let (code, hint) = match error {
            StoreError::Quota { .. } => (
                Code::QuotaExceeded,
                format!(
                    "holdfast images --remove DIGEST ({unused}), or ask for more: holdfast quotas set --image-space SIZE"
                ),
            ),
            StoreError::Full(_) => {
                (Code::StorageFull, format!("free space in the server's data directory; {unused}"))
            }
            StoreError::Mismatch { .. } => {
                (Code::ImageInvalid, "nothing was stored; push it again".to_owned())
            }
            StoreError::Disk(_) => (Code::Unavailable, "holdfast doctor".to_owned()),
        };
        refused(code, error.to_string()).with_hint(hint)
    }
}

/// The response with a problem, for servers without this layer.
pub(crate) fn written(problem: Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = status.into_response();
    set_problem_body(&mut response, problem);
    response
}

pub(crate) fn set_problem_body(response: &mut Response, problem: Problem) {
    let body = serde_json::to_vec(&problem).expect("a problem has no type that JSON refuses");
    if problem.code == Code::Unauthenticated {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    let headers = response.headers_mut();
    if let Some(seconds) = problem.retry_after_s {
        headers.insert(header::RETRY_AFTER, seconds.into());
    }
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(Problem::MEDIA_TYPE));
    *response.body_mut() = Body::from(body);
}
