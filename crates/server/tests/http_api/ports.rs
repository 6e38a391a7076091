//! Ports of routes: what is said over HTTP of those that cannot be had, and how one is confirmed.

use crate::http_api::test_server::*;
use holdfast_api::{ApplyRequest, Client, Code, Problem, TokenRequest, TokenRole, routes};
use holdfast_types::{
    DurationMs, Generation,
    plan::{Lease, Listening, NodeRole},
};
use std::{collections::BTreeSet, sync::atomic::Ordering};

/// `shop` with a route on a port of its own.
fn on(port: u16) -> ApplyRequest {
    let mut request = shop("registry.test/shop:1");
    let route = serde_json::json!({ "mode": "tcp", "listen": port, "process": "web", "port": "http" });
    request.manifest.routes.push(serde_json::from_value(route).expect("a route"));
    request
}

async fn developer(api: &TestServer) -> Client {
    let request = TokenRequest {
        name: name("dev"),
        role: TokenRole::Developer,
        org: Some(name("main")),
        expires_in: DurationMs::from_secs(3600),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    api.client(&made.result.secret.expect("a secret"))
}

/// The edge of node one says what its machine listens on; what it is told of ports.
async fn listens(api: &TestServer, own: &[u16], others: &[u16]) -> Option<BTreeSet<u16>> {
    let set = |ports: &[u16]| ports.iter().copied().collect();
    let lease = Lease {
        role: NodeRole::Edge,
        generation: Generation::ZERO,
        held: None,
        pressure: None,
        running: Vec::new(),
        notes: std::collections::BTreeMap::new(),
        draining: Vec::new(),
        ports: Listening {
            own: set(own),
            others: set(others),
            http: Some(Default::default()),
            ..Listening::default()
        },
        images: None,
        volumes: None,
    };
    api.node(NODE_ONE).renew(&lease).await.expect("renewed").reserved
}

async fn refused(api: &TestServer, client: &Client, request: &ApplyRequest) -> Problem {
    let answer = client.write(routes::APPLY, &[&name("main")], api.id(), request).await;
    match answer.expect_err("refused") {
        holdfast_api::ClientError::Problem(problem) => *problem,
        other => panic!("no problem: {other}"),
    }
}

#[tokio::test]
async fn unavailable_port_is_rejected_with_hint_in_apply_and_plan() {
    let api = TestServer::start().await;
    let (developer, owner) = (developer(&api).await, api.owner());
    api.core.heartbeats().set_ports([17_070].into(), Default::default());
    assert_eq!(listens(&api, &[443], &[5432]).await, None, "the agent beside it may use others");
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    assert_eq!(listens(&api, &[443], &[5432]).await, Some([443, 17_070].into()));

    for (client, port, code, next) in [
        (&owner, 7070, Code::InvalidManifest, "choose another one, for example from 10000-29999"),
        (&owner, 17_070, Code::InvalidManifest, "choose another one"),
        (&developer, 443, Code::InvalidManifest, "choose another one"),
        (&developer, 5433, Code::Forbidden, "choose one from 10000-29999, or have an owner"),
        (&owner, 5432, Code::ConfirmationRequired, "holdfast apply --take-port 5432"),
    ] {
        let problem = refused(&api, client, &on(port)).await;
        assert_eq!(problem.code, code, "{port}: {problem:?}");
        assert!(problem.detail.contains(next), "{problem:?}");
        // What wants only a yes is shown with the plan, whatever else is refused at once.
        match client.plan(&name("main"), &on(port)).await {
            Ok(plan) => {
                assert_eq!((code, plan.ports_in_use), (Code::ConfirmationRequired, [port].into()));
                assert!(plan.warnings.contains(&problem.detail), "{port}: {:?}", plan.warnings);
            }
            Err(error) => assert!(error.to_string().contains(&problem.detail), "{port}: {error}"),
        }
    }
    let reserved = refused(&api, &owner, &on(7070)).await;
    assert_eq!(reserved.path.as_deref(), Some("routes[1].listen"));

    let confirmed = ApplyRequest { take_ports: [5432].into(), ..on(5432) };
    let plan = owner.plan(&name("main"), &confirmed).await.expect("planned");
    assert!(
        plan.ports_in_use.is_empty() && !plan.warnings.iter().any(|text| text.contains("5432")),
        "{plan:?}"
    );
    owner.write(routes::APPLY, &[&name("main")], api.id(), &confirmed).await.expect("confirmed");
    let routes = owner.rows(routes::ROUTES, &[&name("main")]).await.expect("routes");
    let why = routes.iter().find(|route| route.listen == Some(5432)).and_then(|route| route.why.clone());
    assert!(why.expect("it waits for the port").contains("of node one"), "{routes:?}");
}

/// What an edge knows must not be missed by being quick.
#[tokio::test]
async fn fresh_server_queries_edges_before_allocating_port() {
    let api = TestServer::start().await;
    let owner = api.owner();
    let (request, org): (_, holdfast_api::operation::PathParams<'_>) = (on(5432), &[&name("main")]);
    let applied = owner.write(routes::APPLY, org, api.id(), &request);
    let concurrent_write = async {
        while api.registry.asked.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        listens(&api, &[443], &[5432]).await
    };
    let (applied, _) = soon("the apply is answered", async { tokio::join!(applied, concurrent_write) }).await;
    let error = applied.expect_err("the port is in use");
    assert_eq!(error.code(), Some(Code::ConfirmationRequired), "{error}");
}
