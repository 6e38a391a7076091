//! The console's terminal: who gets a grant, what it opens, and what ends the shell.

use crate::http_api::{
    console::Visitor,
    exec::{next_ask, running},
    logs::agent_messages,
    scopes::secret_on,
    test_server::*,
};
use futures_util::{SinkExt as _, StreamExt as _};
use holdfast_api::{
    AuditType, Code, TokenRole,
    exec::{Action, Frame, Request},
    routes,
};
use holdfast_server::browser::SHELL_GRANT_TTL;
use holdfast_types::InstanceId;
use reqwest::{RequestBuilder, Response};
use std::time::Duration;

type Socket = tokio_websockets::WebSocketStream<reqwest::Upgraded>;

const SHELL: &str = "/apps/shop/prod/shell";
const SOCKET: &str = "/apps/shop/prod/shell/socket";

async fn post(api: &TestServer, visitor: &Visitor<'_>, path: &str, site: &str) -> Response {
    let request = api.bare("POST", &visitor.path(path)).header("cookie", &visitor.cookie);
    request.header("sec-fetch-site", site).fetch().await
}

async fn grant(api: &TestServer, visitor: &Visitor<'_>) -> String {
    let page = post(api, visitor, SHELL, "same-origin").await.text().await.expect("a page");
    let grant = page.split("data-grant=\"").nth(1).and_then(|rest| rest.split('"').next());
    grant.unwrap_or_else(|| panic!("no grant in {page}")).to_owned()
}

/// The request for a WebSocket, without an origin.
fn handshake(api: &TestServer, visitor: &Visitor<'_>, path: &str, grant: &str) -> RequestBuilder {
    api.bare("GET", &visitor.path(path))
        .header("cookie", &visitor.cookie)
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .header("sec-websocket-protocol", format!("holdfast-exec, {grant}"))
}

async fn connect(api: &TestServer, visitor: &Visitor<'_>, grant: &str) -> Response {
    handshake(api, visitor, SOCKET, grant).header("origin", api.url()).fetch().await
}

/// Sends the first frame over an accepted handshake.
async fn request(response: Response, instance: Option<InstanceId>, action: Action) -> Socket {
    assert_eq!(response.status(), 101);
    assert_eq!(response.headers()["sec-websocket-protocol"], "holdfast-exec");
    let mut socket =
        tokio_websockets::ClientBuilder::new().take_over(response.upgrade().await.expect("upgraded"));
    let request = Request { process: None, instance, action, terminal: None, dry_run: false };
    socket.send(Frame::Request(request).encode()).await.expect("sent");
    socket
}

async fn next_frame(socket: &mut Socket) -> Option<Frame> {
    Frame::decode(soon("a frame", socket.next()).await?.ok()?)
}

#[tokio::test]
async fn shell_is_audited_as_exec_and_ends_with_the_logout() {
    let (api, instance) = running().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let mut messages = agent_messages(&api).await;
    let secret = grant(&api, &visitor).await;
    let mut socket = request(connect(&api, &visitor, &secret).await, Some(instance), Action::Shell).await;
    let mut agent = api.node(NODE_ONE).answer_exec(&next_ask(&mut messages).await).await.expect("fetched");
    assert_eq!((agent.grant.instance, &agent.grant.action), (instance, &Action::Shell));
    socket.send(Frame::Data("id\r".into()).encode()).await.expect("sent");
    assert_eq!(agent.receiver.next().await, Some(Frame::Data("id\r".into())));
    assert_eq!(connect(&api, &visitor, &secret).await.status(), 403, "a second use");

    let rows = api.audit_rows().await;
    let row = |kind| {
        rows.iter().find(|row| row.kind == kind && row.request.path.ends_with("/exec")).expect("a row")
    };
    assert_eq!(row(AuditType::Executed).reason, format!("{instance}: \"shell\""));
    let owner = api.owner().read(routes::WHOAMI, &[]).await.expect("itself").token.expect("a token");
    for kind in [AuditType::Executed, AuditType::Denied] {
        assert!(row(kind).actor.contains(&owner.to_string()), "{:?}", row(kind));
    }
    let journal = serde_json::to_string(&rows).expect("JSON");
    assert!(!journal.contains(&secret) && !journal.contains(&visitor.csrf), "{journal}");

    assert!(matches!(next_frame(&mut socket).await, Some(Frame::Grant(_))));
    assert_eq!(next_frame(&mut socket).await, Some(Frame::Ack));
    post(&api, &visitor, "/logout", "same-origin").await;
    let last = tokio::time::timeout(Duration::from_secs(5), next_frame(&mut socket))
        .await
        .expect("before the next ping");
    assert!(
        matches!(&last, Some(Frame::Failed(problem)) if problem.code == Code::Unauthenticated),
        "{last:?}"
    );
    soon("the end of the shell", agent.sender.closed()).await;
}

#[tokio::test]
async fn grant_opens_one_shell_for_its_session_and_origin() {
    let (api, instance) = running().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let other = Visitor::new(&api, OWNER).await;
    let secret = grant(&api, &visitor).await;
    assert_eq!(connect(&api, &visitor, "hf_guessed").await.status(), 403);
    assert_eq!(connect(&api, &other, &secret).await.status(), 403, "another session of the same user");
    let elsewhere = handshake(&api, &visitor, "/apps/shop/test/shell/socket", &secret);
    assert_eq!(elsewhere.header("origin", api.url()).fetch().await.status(), 403);

    for origin in [None, Some("null"), Some("http://127.0.0.1:1"), Some("http://evil.example")] {
        let secret = grant(&api, &visitor).await;
        let mut socket = handshake(&api, &visitor, SOCKET, &secret).header("sec-fetch-site", "same-origin");
        if let Some(origin) = origin {
            socket = socket.header("origin", origin);
        }
        assert_eq!(socket.fetch().await.status(), 403, "{origin:?}");
        let reason = post(&api, &visitor, SOCKET, "same-origin").await.text().await.expect("text");
        assert!(reason.contains("Origin"), "the page can read why: {reason}");
    }

    let command = Action::Command(vec!["id".to_owned()]);
    for (named, action) in
        [(None, Action::Shell), (Some(instance), Action::Port(80)), (Some(instance), command)]
    {
        let secret = grant(&api, &visitor).await;
        let mut socket = request(connect(&api, &visitor, &secret).await, named, action).await;
        let last = next_frame(&mut socket).await;
        assert!(matches!(&last, Some(Frame::Failed(problem)) if problem.code == Code::Forbidden), "{last:?}");
    }

    let secret = grant(&api, &visitor).await;
    api.clock.advance(SHELL_GRANT_TTL);
    assert_eq!(connect(&api, &visitor, &secret).await.status(), 403, "expired");
}

#[tokio::test]
async fn form_needs_the_origin_and_exec_in_the_environment() {
    let (api, instance) = running().await;
    api.apply_to("staging", IMAGE, None).await;
    let neighbour = secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await;
    for (secret, site, status) in [
        (OWNER, "same-site", 403),
        (VIEWER, "same-origin", 403),
        (neighbour.as_str(), "same-origin", 403),
        (FOREIGN, "same-origin", 404),
    ] {
        let response = post(&api, &Visitor::new(&api, secret).await, SHELL, site).await;
        assert_eq!(response.status(), status, "{secret}");
        let page = response.text().await.expect("a page");
        assert!(!page.contains("data-grant") && !page.contains("id=\"shell\""), "{page}");
        assert_eq!(page.contains(&instance.to_string()), secret == VIEWER, "{page}");
    }
    let rows = api.audit_rows().await;
    assert!(rows.iter().any(|row| row.kind == AuditType::Denied && row.request.path == SHELL), "{rows:?}");

    let visitor = Visitor::new(&api, &neighbour).await;
    let path = "/apps/shop/staging/shell";
    let foreign = post(&api, &visitor, &format!("{path}?instance={instance}"), "same-origin").await;
    assert_eq!(foreign.status(), 409, "an instance of another environment");
}

#[tokio::test]
async fn only_the_answer_to_the_form_allows_inline_styles() {
    let (api, instance) = running().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let policy =
        |response: Response| response.headers()["content-security-policy"].to_str().expect("text").to_owned();
    let wider = policy(post(&api, &visitor, SHELL, "same-origin").await);
    let sockets = format!("connect-src 'self' ws://{}", api.address);
    for part in ["script-src 'self';", "style-src 'self' 'unsafe-inline';", sockets.as_str()] {
        assert!(wider.contains(part), "{wider}");
    }
    assert!(!policy(visitor.get(SHELL).await).contains("unsafe"));
    let reloaded = visitor.page(SHELL).await;
    assert!(!reloaded.contains("data-grant") && reloaded.contains(&format!("{SHELL}?instance={instance}")));
}
