//! Exec sessions: who gets a grant, who can fetch it, and what ends a session.

use crate::http_api::{
    logs::{Messages, agent_messages},
    test_server::*,
};
use futures_util::StreamExt;
use holdfast_api::{
    AuditType, Client, Code, NodeMessage, TokenRole,
    exec::{Action, Ask, Frame, Request, Session},
    routes,
};
use holdfast_types::{
    Generation, InstanceId,
    plan::{Change, NodeRole, Transition},
};
use serde_json::json;

fn request(command: &[&str]) -> Request {
    let action = Action::Command(command.iter().map(ToString::to_string).collect());
    Request { process: None, instance: None, action, terminal: None, dry_run: false }
}

async fn report(api: &TestServer, instance: InstanceId, sequence: u64, change: Change) {
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    let transition = Transition { instance, sequence, at: START, change };
    api.node(NODE_ONE).report(vec![transition]).await.expect("reported");
}

/// A server with a running instance that is not ready.
pub async fn running() -> (TestServer, InstanceId) {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    let instance = api.place(ONE).await;
    report(&api, instance, 1, Change::Preparing).await;
    report(&api, instance, 2, Change::Booting).await;
    (api, instance)
}

pub async fn next_ask(messages: &mut Messages) -> Ask {
    loop {
        let message = soon("an ask", messages.next()).await.expect("an open stream").expect("a message");
        if let NodeMessage::Exec(ask) = message {
            return ask;
        }
    }
}

/// The ends of client and agent.
async fn session(api: &TestServer, client: &Client, request: Request) -> (Session, Session) {
    let mut messages = agent_messages(api).await;
    let agent = async { api.node(NODE_ONE).answer_exec(&next_ask(&mut messages).await).await };
    let (client, agent) = tokio::join!(client.exec(SHOP_PROD, request), agent);
    (client.expect("granted"), agent.expect("fetched"))
}

#[tokio::test]
async fn grant_is_audited_and_fetched_once_by_its_node() {
    let (api, instance) = running().await;
    let mut messages = agent_messages(&api).await;
    let developer = api.client_with(TokenRole::Developer).await;
    let agent = async {
        let ask = next_ask(&mut messages).await;
        assert_eq!(code(api.node(NODE_TWO).answer_exec(&ask).await), Code::NotFound);
        let agent = api.node(NODE_ONE).answer_exec(&ask).await.expect("fetched");
        assert_eq!(code(api.node(NODE_ONE).answer_exec(&ask).await), Code::NotFound);
        agent
    };
    let request = request(&["psql", "postgres://shop:hunter2@db"]);
    let (client, mut agent) = tokio::join!(developer.exec(SHOP_PROD, request.clone()), agent);
    let client = client.expect("granted");
    assert_eq!((agent.grant.instance, &agent.grant.action), (instance, &request.action));
    let rows = api.audit_rows().await;
    let row = rows.iter().find(|row| row.request.path.ends_with("/exec")).expect("a line");
    let expected = format!(r#"{instance}: {{"command":["psql","[redacted]"]}}"#);
    assert_eq!((row.kind, &row.reason), (AuditType::Executed, &expected));

    client.sender.send(Frame::Data("input".into())).await;
    assert_eq!(agent.receiver.next().await, Some(Frame::Data("input".into())));
    assert!(!json!(api.audit_rows().await).to_string().contains("hunter2"));
    drop(client);
    soon("the end of the session", agent.sender.closed()).await;
}

#[tokio::test]
async fn needs_a_role_with_exec_in_the_environment() {
    let (api, _) = running().await;
    let auditor = api.client_with(TokenRole::Auditor).await;
    for (client, expected) in [
        (api.client(VIEWER), Code::Forbidden),
        (auditor, Code::Forbidden),
        (api.client(FOREIGN), Code::NotFound),
    ] {
        assert_eq!(code(client.exec(SHOP_PROD, request(&["id"])).await), expected);
    }
    assert!(api.audit_rows().await.iter().any(|row| row.kind == AuditType::Denied));

    api.add_user("ann", TokenRole::Owner).await;
    let login = api.bare("POST", routes::LOGIN.path()).json(&json!({ "name": "ann", "password": PASSWORD }));
    let login = login.fetch().await;
    let cookie = login.headers()["set-cookie"].to_str().expect("text").split(';').next().map(str::to_owned);
    let csrf = login.json::<holdfast_api::LoginAnswer>().await.expect("logged in").csrf;
    let open = api.bare("GET", &routes::EXEC.filled(SHOP_PROD)).header("cookie", cookie.expect("a cookie"));
    let (status, problem) = problem(open.header(routes::CSRF, csrf)).await;
    assert!(status == 403 && problem.detail.contains("browser"), "{problem:?}");
}

#[tokio::test]
async fn needs_access_to_the_configuration_of_the_instance() {
    let api = TestServer::audited().await;
    let namespace = serde_json::from_value(json!({ "path": "payroll" })).expect("a request");
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &namespace).await.expect("created");
    let mut apply = shop(IMAGE);
    apply.manifest.config.namespaces.push("payroll".parse().expect("a path"));
    api.write(routes::APPLY, MAIN_ORG, &apply).await.expect("applied");
    let instance = api.place(ONE).await;
    report(&api, instance, 1, Change::Preparing).await;
    report(&api, instance, 2, Change::Booting).await;
    let on = vec!["env:main/shop/prod".parse().expect("a scope")];
    let token = holdfast_api::TokenRequest { on, ..token_request(TokenRole::Developer) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created").result.secret;
    let developer = api.client(&token.expect("a secret"));
    for action in [request(&["id"]).action, Action::Shell, Action::Port(80), Action::Import] {
        let problem = refusal(developer.exec(SHOP_PROD, Request { action, ..request(&[]) }).await);
        assert!(problem.code == Code::Forbidden && problem.detail.contains("payroll"), "{problem:?}");
    }
}

#[tokio::test]
async fn revoked_token_ends_its_session() {
    let (api, _) = running().await;
    let developer = api.client_with(TokenRole::Developer).await;
    let (mut client, agent) = session(&api, &developer, request(&["id"])).await;
    api.revoke(developer.read(routes::WHOAMI, &[]).await.expect("itself").token.expect("a token")).await;
    soon("the end of the session", agent.sender.closed()).await;
    let last = soon("the last frame", client.receiver.next()).await;
    assert!(
        matches!(&last, Some(Frame::Failed(problem)) if problem.code == Code::Unauthenticated),
        "{last:?}"
    );
}

#[tokio::test]
async fn prefers_a_ready_instance_and_names_what_is_wrong() {
    let (api, ready) = running().await;
    report(&api, ready, 3, Change::Ready).await;
    let owner = api.owner();
    let dry_run = Request { dry_run: true, ..request(&["id"]) };
    assert_eq!(owner.exec(SHOP_PROD, dry_run.clone()).await.expect("granted").grant.instance, ready);
    for (request, expected) in [
        (Request { process: Some(name("db")), ..dry_run.clone() }, Code::NoSuchProcess),
        (Request { instance: Some(InstanceId::from_u128(1)), ..dry_run }, Code::NotFound),
        (request(&[]), Code::InvalidRequest),
        (request(&["id"]), Code::Unavailable),
    ] {
        assert_eq!(code(owner.exec(SHOP_PROD, request).await), expected);
    }
}
