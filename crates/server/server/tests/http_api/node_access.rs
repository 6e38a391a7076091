//! Hosts that are not trusted: revoked, disabled, limited by their join token, or over their share.

use crate::http_api::{access::everything, test_server::*};
use futures_util::StreamExt;
use holdfast_api::{
    ActDone, ActRequest, Code, ConfirmedBy, EnrolRequest, Explained, JoinTokenRequest, NodeClient, routes,
};
use holdfast_domain::{Command, NodeHealth, registries::RegistryCommand};
use holdfast_types::{
    DurationMs, Generation, InstanceId, limits,
    plan::{Change, NodeRole, Transition},
};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const REVOKE: &str = "/v1/nodes/one/revoke";
const DISABLE: &str = "/v1/nodes/one/disable";

async fn explain(api: &TestServer, path: &str) -> Explained {
    api.owner().explain_act(path, api.id(), &ActRequest::default()).await.expect("explained")
}

async fn confirm(api: &TestServer, path: &str, explained: &Explained) {
    let token = Some((explained.token.as_str(), ConfirmedBy::Script));
    api.owner().run_act::<ActDone>(path, api.id(), token, &ActRequest::default()).await.expect("confirmed");
}

/// `shop` with a secret, a namespace and a registry login, and an instance of it on node one.
async fn shop_on_one() -> (TestServer, InstanceId) {
    let api = TestServer::with_master_key().await;
    let namespace = serde_json::from_value(json!({ "path": "shop" })).expect("a request");
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &namespace).await.expect("created");
    let mut request = shop(IMAGE);
    request.manifest.config.namespaces = vec!["shop".parse().expect("a path")];
    request.manifest.secrets.required = ["API_KEY".parse().expect("a name")].into();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let secrets = serde_json::from_value(json!({ "secrets": { "API_KEY": "first" } })).expect("a request");
    api.write(routes::SECRETS_SET, SHOP_PROD, &secrets).await.expect("set");
    // Not through the API, which would try the login.
    let org = api.core.state().org_names[&name("main")];
    let registry = "registry.test";
    let sealed = api.core.encrypt_password(org, registry, "first").await.expect("encrypted");
    let login = RegistryCommand::LogIn { org, registry: registry.into(), username: "ci".into(), sealed };
    api.submit(Command::Registry(login)).await;
    let instance = api.place(ONE).await;
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    (api, instance)
}

#[tokio::test]
async fn revoke_is_confirmed_whatever_the_node_does() {
    let (api, instance) = shop_on_one().await;
    let one = api.node(NODE_ONE);
    let explained = explain(&api, REVOKE).await;
    let gone = Transition { instance, sequence: 1, at: START, change: Change::Collected };
    one.report(vec![gone]).await.expect("taken");
    for health in [NodeHealth::Offline, NodeHealth::Reachable] {
        api.set_health(ONE, health).await;
    }
    let mut plans = Box::pin(one.agent_stream(Generation::ZERO).await.expect("a stream"));
    next_plan(&mut plans).await;
    confirm(&api, REVOKE, &explained).await;

    assert!(!matches!(soon("the end of the stream", plans.next()).await, Some(Ok(_))));
    for (method, _, path) in everything("main").iter().filter(|(_, path, _)| path.starts_with("/v1/node/")) {
        assert_eq!(problem(api.bare(method, path).bearer_auth(NODE_ONE)).await.0, 401, "{method} {path}");
    }
    let peers = api.node(NODE_TWO).overlay_poll(None).await.expect("answered").expect("a plan").peers;
    assert!(peers.is_empty(), "{peers:?}");
    assert_eq!(
        api.owner().rows(routes::NODES, &[]).await.expect("nodes")[0].state,
        holdfast_api::NodeState::Revoked
    );
    api.core.heartbeats().forget_revoked(&api.core.state());
    assert!(api.core.heartbeats().snapshot().nodes.is_empty());

    // The node's instance is gone, and what it was given is still listed.
    let known = explain(&api, REVOKE).await.facts.to_string();
    for part in ["main/shop/prod", "API_KEY", "\"main/shop\"", "main/registry.test", "master key"] {
        assert!(known.contains(part), "no {part} in {known}");
    }
    let other = explain(&api, "/v1/nodes/two/revoke").await.facts.to_string();
    assert!(!other.contains("shop"), "{other}");
}

#[tokio::test]
async fn disabled_node_gets_no_secrets() {
    let (api, _) = shop_on_one().await;
    let env = api.env();
    let registry = format!("/v1/node/registry?env={env}&registry=registry.test");
    let paths = [
        format!("/v1/node/secrets?env={env}&version=1"),
        "/v1/node/config/main/shop".to_owned(),
        "/v1/node/certificates?fingerprints=".to_owned(),
        registry.clone(),
    ];
    let status =
        async |node: &str, path: &str| api.bare("GET", path).bearer_auth(node).fetch().await.status();
    for path in &paths {
        assert_eq!(status(NODE_ONE, path).await, 200, "{path}");
        assert!(status(NODE_TWO, path).await.is_client_error(), "it runs nothing and is no edge: {path}");
    }
    // This request is authorized now, and its handler waits for the body.
    let mut slow = tokio::net::TcpStream::connect(api.address).await.expect("connected");
    let headers = format!("authorization: Bearer {NODE_ONE}\r\ncontent-length: 2\r\nexpect: 100-continue");
    let head =
        format!("GET {registry} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n{headers}\r\n\r\n", api.address);
    slow.write_all(head.as_bytes()).await.expect("sent");
    let mut begun = [0; 12];
    soon("the handler to ask for the body", slow.read_exact(&mut begun)).await.expect("read");
    assert_eq!(&begun, b"HTTP/1.1 100");

    confirm(&api, DISABLE, &explain(&api, DISABLE).await).await;
    for path in paths.iter().map(String::as_str).chain(["/v1/node/volumes/data/backup-store"]) {
        assert_eq!(status(NODE_ONE, path).await, 403, "{path}");
    }
    slow.write_all(b"{}").await.expect("sent");
    let mut answer = String::new();
    soon("the answer", slow.read_to_string(&mut answer)).await.expect("read");
    assert!(answer.contains("HTTP/1.1 403"), "{answer}");
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
}

#[tokio::test]
async fn agent_token_enrols_no_edge() {
    let api = TestServer::start().await;
    let request =
        JoinTokenRequest { roles: vec![NodeRole::Agent], ..JoinTokenRequest::new(DurationMs::from_secs(60)) };
    let token = api.write(routes::JOIN_TOKENS, &[], &request).await.expect("made").result.secret;
    let enrol = async |role| {
        let request = EnrolRequest {
            host_networks: None,
            join_token: token.clone().expect("a secret"),
            name: name("three"),
            roles: vec![role],
            capacity: capacity(),
            labels: Default::default(),
            credential: Some(format!("hf_{}", "ab".repeat(32))),
        };
        NodeClient::enrol(&pinned_url(api.address), api.id(), &request).await
    };
    assert_eq!(code(enrol(NodeRole::Edge).await), Code::Forbidden);
    let enrolled = enrol(NodeRole::Agent).await.expect("enrolled");
    assert_eq!(enrol(NodeRole::Edge).await.expect("a repetition"), enrolled);
    assert_eq!(code(api.node(&enrolled.credential).edge_poll(Generation::ZERO).await), Code::Forbidden);
}

#[tokio::test]
async fn node_that_floods_the_log_is_refused_and_named() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let other = api.place(TWO).await;
    for node in [NODE_ONE, NODE_TWO] {
        api.renew(node, NodeRole::Agent, Generation::ZERO).await;
    }
    let batch = |instance, round: u64| -> Vec<Transition> {
        let size = limits::REPORT_BATCH as u64;
        let detail = "x".repeat(limits::DETAIL_CHARS);
        let change = Change::Unready { detail };
        let unready =
            |nth| Transition { instance, sequence: round * size + nth, at: START, change: change.clone() };
        (1..=size).map(unready).collect()
    };
    let one = api.node(NODE_ONE);
    let mut round = 0;
    let refused = loop {
        match one.report(batch(instance, round)).await {
            Ok(_) => round += 1,
            Err(error) => break into_problem(error),
        }
        assert!(round < 20, "it is never refused");
    };
    assert!(refused.code == Code::RateLimited && round > 5, "{refused:?} in round {round}");

    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    api.node(NODE_TWO).report(batch(other, 0)).await.expect("another node has its own share");
    let rows = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    assert_eq!(rows.iter().map(|row| row.throttled.is_some()).collect::<Vec<_>>(), [true, false]);
    api.clock.advance(DurationMs::from_secs(60));
    one.report(batch(instance, round)).await.expect("it is taken later");
}

#[tokio::test]
async fn one_node_cannot_take_all_streams() {
    let api = TestServer::with_streams(8, 4).await;
    let mut open = Vec::new();
    while let Ok(stream) = api.node(NODE_ONE).edge_stream(Generation::ZERO).await {
        open.push(stream);
    }
    assert_eq!(open.len(), 3);
    api.node(NODE_TWO).agent_stream(Generation::ZERO).await.map(drop).expect("one is left");
}

#[tokio::test]
async fn node_of_version_1_0_gets_no_plan_once_the_gate_is_open() {
    let api = TestServer::with_master_key().await;
    for (method, path, secret) in [
        ("POST", routes::ENROL.path(), JOIN),
        ("POST", routes::LEASE.path(), NODE_ONE),
        ("GET", routes::AGENT_STREAM.path(), NODE_ONE),
        ("GET", routes::EDGE_STREAM.path(), NODE_ONE),
    ] {
        let (_, refusal) = problem(from_version_1_0(&api, method, path).bearer_auth(secret)).await;
        assert!(refusal.detail.contains("needs Holdfast 1.2.0"), "{path}: {refusal:?}");
    }

    // The list of nodes names the cause, until the node speaks with a newer program.
    let rows = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    assert!(rows[0].outdated.as_ref().is_some_and(|why| why.contains("runs 1.0.0")), "{rows:?}");
    assert_eq!(rows[1].outdated, None);
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    assert_eq!(api.owner().rows(routes::NODES, &[]).await.expect("nodes")[0].outdated, None);

    // A disabled node can still be upgraded, but its edge gets no routes.
    confirm(&api, DISABLE, &explain(&api, DISABLE).await).await;
    let renewal = from_version_1_0(&api, "POST", routes::LEASE.path()).bearer_auth(NODE_ONE);
    let renewed = renewal.json(&lease(NodeRole::Agent, Generation::ZERO)).send().await.expect("answered");
    assert_eq!(renewed.status(), 200);
    let plans = from_version_1_0(&api, "GET", routes::EDGE_STREAM.path()).bearer_auth(NODE_ONE);
    assert_eq!(problem(plans).await.1.code, Code::Conflict);
}

fn from_version_1_0(api: &TestServer, method: &str, path: &str) -> reqwest::RequestBuilder {
    api.bare(method, path).header("user-agent", "holdfast/1.0.0")
}
