//! Configuration over HTTP.

mod changes;
mod console_pages;
mod console_rules;
mod namespaces;
mod releases;
mod review_fixture;
mod values;
mod watch;

use crate::http_api::test_server::*;
use holdfast_api::{
    ClientError, ConfigRollbackRequest, EditBody, NamespaceRequest, NamespaceSettings, PutBody, Receipt,
    StagedWriteRequest, ValueBody, WriteRequest, operation::PathParams, routes,
};
use holdfast_domain::{
    Command,
    config::{ConfigCommand, Inherits, Settings},
};
use holdfast_types::{ConfigKey, Name, NamespacePath, OrgId, ValueKind};
use reqwest::{RequestBuilder, Response};
use serde_json::Value as Json;
use std::sync::Arc;

/// The path parameters of the namespace `shop`.
pub const SHOP: PathParams<'static> = &[&"main", &"shop"];

pub fn path(text: &str) -> NamespacePath {
    text.parse().expect("a path")
}

pub fn key(text: &str) -> ConfigKey {
    text.parse().expect("a key")
}

pub fn main_org() -> Name {
    name("main")
}

pub fn set(at: &str, value: impl Into<Json>) -> EditBody {
    let body = ValueBody { kind: None, value: value.into(), description: None, tags: None };
    EditBody { key: key(at), put: PutBody::Set(body), expect: None }
}

pub fn set_typed(at: &str, kind: ValueKind, value: impl Into<Json>) -> EditBody {
    let body = ValueBody { kind: Some(kind), value: value.into(), description: None, tags: None };
    EditBody { key: key(at), put: PutBody::Set(body), expect: None }
}

pub fn write_request(edits: Vec<EditBody>) -> WriteRequest {
    WriteRequest { edits, note: "a test".into(), only_if: Vec::new() }
}

pub fn staged(edits: Vec<EditBody>, stages: &str) -> StagedWriteRequest {
    StagedWriteRequest { edits, stages: stages.parse().expect("stages"), ..StagedWriteRequest::default() }
}

pub fn rollback_to(release: u32) -> ConfigRollbackRequest {
    ConfigRollbackRequest { release, note: String::new(), in_steps: false, stages: Default::default() }
}

pub fn namespace_request(at: &str) -> NamespaceRequest {
    let settings = NamespaceSettings::default();
    NamespaceRequest { path: path(at), inherits: None, description: String::new(), settings }
}

/// The command that creates a namespace, for tests that bypass the API.
pub fn namespace_command(org: OrgId, at: &str, settings: Settings) -> Command {
    Command::Config(ConfigCommand::CreateNamespace {
        org,
        path: path(at),
        inherits: Inherits::Front,
        description: "".into(),
        settings: Arc::new(settings),
        writers: None,
    })
}

/// A request to a path below `/v1/orgs/main/config`.
pub fn call(api: &TestServer, method: &str, path: &str) -> RequestBuilder {
    let request = api.bare(method, &format!("/v1/orgs/main/config{path}")).bearer_auth(OWNER);
    match method {
        "GET" | "HEAD" => request,
        _ => request.request_id(api.id()),
    }
}

/// Sends a request that must succeed.
pub async fn good(request: RequestBuilder) -> Response {
    let response = request.fetch().await;
    let status = response.status();
    assert!(status.is_success(), "{status}: {}", response.text().await.unwrap_or_default());
    response
}

pub async fn text(request: RequestBuilder) -> String {
    good(request).await.text().await.expect("text")
}

pub async fn create_namespace(api: &TestServer, at: &str) {
    create_namespace_with(api, at, NamespaceSettings::default()).await;
}

pub async fn create_namespace_with(api: &TestServer, at: &str, settings: NamespaceSettings) -> Receipt {
    let request = NamespaceRequest { settings, ..namespace_request(at) };
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &request).await.expect("a namespace")
}

/// A server with these namespaces.
pub async fn server_with(namespaces: &[&str]) -> TestServer {
    let api = TestServer::start().await;
    for at in namespaces {
        create_namespace(&api, at).await;
    }
    api
}

pub async fn write(api: &TestServer, at: &str, edits: Vec<EditBody>) -> Result<Receipt, ClientError> {
    api.write(routes::VALUES_WRITE, &[&"main", &path(at)], &write_request(edits)).await
}
