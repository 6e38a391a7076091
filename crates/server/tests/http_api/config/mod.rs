//! Configuration over HTTP.

mod changes;
mod console_pages;
mod console_rules;
mod namespaces;
mod releases;
mod review_fixture;
mod values;
mod watch;

use crate::http_api::test_server::{OWNER, TestServer, name};
use holdfast_api::{
    ClientError, EditBody, NamespaceRequest, NamespaceSettings, Problem, PutBody, Receipt, TokenRequest,
    TokenRole, ValueBody, WriteRequest, routes,
};
use holdfast_types::{ConfigKey, DurationMs, Name, NamespacePath};
use reqwest::{RequestBuilder, Response};
use serde_json::Value as Json;

pub fn path(text: &str) -> NamespacePath {
    text.parse().expect("a path")
}

pub fn key(text: &str) -> ConfigKey {
    text.parse().expect("a key")
}

pub fn main_org() -> Name {
    name("main")
}

pub fn refusal<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> Problem {
    match answer {
        Err(ClientError::Problem(problem)) => *problem,
        other => panic!("no problem: {other:?}"),
    }
}

pub fn set(at: &str, value: Json) -> EditBody {
    let body = ValueBody { kind: None, value, description: None, tags: None };
    EditBody { key: key(at), put: PutBody::Set(body), expect: None }
}

/// A request to a path below `/v1/orgs/main/config`.
pub fn call(api: &TestServer, method: &str, path: &str) -> RequestBuilder {
    let request = api.bare(method, &format!("/v1/orgs/main/config{path}")).bearer_auth(OWNER);
    match method {
        "GET" | "HEAD" => request,
        _ => request.header(routes::IDEMPOTENCY_KEY, api.id().to_string()),
    }
}

/// Sends a request that must do.
pub async fn good(request: RequestBuilder) -> Response {
    let response = request.send().await.expect("an answer");
    let status = response.status();
    assert!(status.is_success(), "{status}: {}", response.text().await.unwrap_or_default());
    response
}

pub async fn text(request: RequestBuilder) -> String {
    good(request).await.text().await.expect("text")
}

pub async fn make(api: &TestServer, at: &str, settings: NamespaceSettings) -> Receipt {
    let request = NamespaceRequest { path: path(at), inherits: None, description: String::new(), settings };
    api.owner()
        .write(routes::NAMESPACE_CREATE, &[&main_org()], api.id(), &request)
        .await
        .expect("a namespace")
}

pub async fn write(api: &TestServer, at: &str, edits: Vec<EditBody>) -> Result<Receipt, ClientError> {
    let request = WriteRequest { edits, note: "a test".into(), only_if: Vec::new() };
    api.owner().write(routes::VALUES_WRITE, &[&main_org(), &path(at)], api.id(), &request).await
}

/// The secret of a token with a role.
pub async fn token(api: &TestServer, role: TokenRole) -> String {
    let expires_in = DurationMs::from_secs(3600);
    let request = TokenRequest { name: name(role.as_str()), role, org: None, expires_in, scopes: None };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("a token");
    made.result.secret.expect("a secret")
}
