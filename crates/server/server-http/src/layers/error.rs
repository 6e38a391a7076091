//! The outermost layer: every error leaves the server as a problem in JSON, including panics and errors that the HTTP
//! library makes by itself. It also counts requests.

use super::{audit, forwarding};
use crate::{
    bearer_tokens,
    extract::request_id,
    operation_by_path,
    response::{ApiError, PendingProblem, RegistryContent, refused, set_problem_body},
    state::Http,
};
use axum::{
    body::Body,
    extract::{MatchedPath, Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use holdfast_api::{
    Code, Problem,
    operation::{Declared, ResponseForm},
    routes,
};
use holdfast_types::RequestId;
use std::{
    panic::AssertUnwindSafe,
    pin::pin,
    time::{Duration, UNIX_EPOCH},
};
use tokio::time::Instant;

/// Where the paths of the registry begin.
const REGISTRY: &str = routes::REGISTRY_PING.path();

/// The answer for a path without an operation.
pub(crate) async fn no_such_path(method: Method, request: Request) -> ApiError {
    if request.uri().path().starts_with(REGISTRY) {
        return refused(
            Code::NotFound,
            "name unknown: images are named SERVER/ORG/APP:TAG, as in SERVER/main/shop:1.4",
        );
    }
    refused(Code::NotFound, format!("{method} {} is not part of the API", request.uri().path()))
        .with_hint("the paths are listed at /v1/openapi.json")
}

/// All layers of a request. They are one function, because the router copies and boxes its layers for each request.
pub(crate) async fn around(State(http): State<Http>, mut request: Request, next: Next) -> Response {
    let call = Call::of(&request);
    if call.is_registry {
        bearer_tokens::accept_basic(request.headers_mut());
    }
    // Pinned in place: passing it by value would copy a large future.
    let answer = pin!(audit::watch(&http, &call, request, next));
    leave(&http, &call, answer).await
}

/// The operation that a request calls.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    method: Method,
    /// As it is declared; none if no operation has it.
    path: Option<&'static str>,
    pub(crate) operation: Option<&'static Declared>,
    /// Of a write that leaves a verdict.
    pub(crate) request_id: Option<RequestId>,
    is_registry: bool,
}

impl Call {
    pub(crate) fn of(request: &Request) -> Self {
        let method = request.method().clone();
        let mounted = request.extensions().get::<MatchedPath>();
        let path = mounted.and_then(|mounted| operation_by_path::mounted(mounted.as_str()));
        let operation = path.and_then(|path| operation_by_path::row(method.as_str(), path));
        let has_verdict = operation.is_some_and(|operation| operation.has_verdict);
        let request_id = if has_verdict { request_id(request.headers()) } else { None };
        Self { method, path, operation, request_id, is_registry: request.uri().path().starts_with(REGISTRY) }
    }
}

/// Finishes a request: awaits the handler's response, gives an error response its body, and updates the metrics. If the
/// handler panics, the response is an internal error.
pub(crate) async fn leave(http: &Http, call: &Call, answer: impl Future<Output = Response>) -> Response {
    let Call { ref method, path, operation, request_id, is_registry } = *call;
    let started = Instant::now();

    let outcome = AssertUnwindSafe(answer).catch_unwind().await;
    let mut response = outcome.unwrap_or_else(|_| {
        tracing::error!(%method, path, "a handler panicked");
        let text = "the server failed while handling the request; it may have been executed";
        let problem = Problem { request_id, ..Problem::new(Code::Internal, text) };
        ApiError::from(problem).into_response()
    });

    let is_from_other_server = response.extensions().get::<forwarding::FromOtherServer>().is_some();
    let is_error = response.status().is_client_error() || response.status().is_server_error();

    // A handler's error arrives as an extension of the response, and is turned into a body only here.
    let pending_problem = response.extensions_mut().remove::<PendingProblem>();
    if let Some(pending) = pending_problem {
        if is_registry {
            set_registry_error_body(&mut response, pending);
        } else {
            set_problem_body(&mut response, *pending.problem);
        }
        set_cluster_date(http, &mut response);
    } else if is_error && !is_from_other_server {
        // This error was produced by the HTTP library rather than by a handler, so it still needs a body in our format.
        let problem = from_status(response.status(), method, path);
        set_problem_body(&mut response, problem);
    }

    if response.status() == StatusCode::METHOD_NOT_ALLOWED
        && let Some(path) = path
        && let Ok(allow) = HeaderValue::from_str(&operation_by_path::methods(path))
    {
        response.headers_mut().insert(header::ALLOW, allow);
    }

    http.metrics.count(method, path, response.status());
    if operation.is_some_and(has_short_answer) {
        http.metrics.observe(started.elapsed());
    }
    response
}

fn set_registry_error_body(response: &mut Response, pending: PendingProblem) {
    let body = with_registry_errors(&pending.problem, pending.missing_content);
    set_problem_body(response, *pending.problem);
    *response.body_mut() = body;

    if let Some(challenge) = response.headers_mut().get_mut(header::WWW_AUTHENTICATE) {
        *challenge = HeaderValue::from_static("Basic realm=\"holdfast\"");
    }
}

/// Sends the time of the cluster, with which the client can check its clock. The clock of this machine may be wrong.
fn set_cluster_date(http: &Http, response: &mut Response) {
    let now = UNIX_EPOCH + Duration::from_millis(http.core.now().as_ms());
    let date = HeaderValue::from_str(&httpdate::fmt_http_date(now));
    response.headers_mut().insert(header::DATE, date.expect("a date can stand in a header"));
}

fn has_short_answer(operation: &Declared) -> bool {
    !matches!(
        operation.answer,
        ResponseForm::Stream(..) | ResponseForm::Log | ResponseForm::Text(_) | ResponseForm::Distribution
    )
}

/// A problem that is also an error of the OCI distribution specification, whose message Docker and others print.
fn with_registry_errors(problem: &Problem, missing: Option<RegistryContent>) -> Body {
    let code = match (problem.code, missing) {
        (_, Some(RegistryContent::Blob)) => "BLOB_UNKNOWN",
        (_, Some(RegistryContent::Upload)) => "BLOB_UPLOAD_UNKNOWN",
        (_, Some(RegistryContent::Manifest)) => "MANIFEST_UNKNOWN",
        (Code::NotFound, _) => "NAME_UNKNOWN",
        (Code::Unauthenticated, _) => "UNAUTHORIZED",
        (Code::Forbidden | Code::QuotaExceeded, _) => "DENIED",
        (Code::RateLimited, _) => "TOOMANYREQUESTS",
        _ => "UNKNOWN",
    };
    let message = match &problem.hint {
        Some(hint) => format!("{}; {hint}", problem.detail),
        None => problem.detail.clone(),
    };

    let mut body = serde_json::json!(problem);
    body["errors"] = serde_json::json!([{ "code": code, "message": message }]);
    body.to_string().into()
}

/// The problem for an error of the HTTP library.
fn from_status(status: StatusCode, method: &Method, path: Option<&str>) -> Problem {
    match status {
        StatusCode::METHOD_NOT_ALLOWED => method_not_allowed(method, path.unwrap_or_default()),
        StatusCode::NOT_FOUND => Problem::new(Code::NotFound, "not found"),
        status if status.is_client_error() => Problem {
            status: status.as_u16(),
            ..Problem::new(Code::InvalidRequest, format!("refused with {status}"))
        },
        status => Problem::new(Code::Internal, format!("failed with {status}")),
    }
}

/// The only problem that is sent with another status than that of its code: clients rely on 405.
pub(crate) fn method_not_allowed(method: &Method, path: &str) -> Problem {
    let detail = format!("{method} is not allowed on {path}; allowed: {}", operation_by_path::methods(path));
    let problem = Problem::new(Code::InvalidRequest, detail);
    Problem { status: StatusCode::METHOD_NOT_ALLOWED.as_u16(), ..problem }
}
