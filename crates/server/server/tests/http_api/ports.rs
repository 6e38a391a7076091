//! Route ports: the API errors for unavailable ports, and how to confirm taking one.

use crate::http_api::test_server::*;
use holdfast_api::{ApplyRequest, Client, Code, Problem, TokenRequest, TokenRole, routes};
use holdfast_golden::assert_wording;
use holdfast_types::{
    Generation,
    plan::{Lease, Listening, NodeRole},
};
use std::collections::BTreeSet;

/// `shop` with a route on a port of its own.
fn on(port: u16) -> ApplyRequest {
    let mut request = shop(IMAGE);
    let route = serde_json::json!({ "mode": "tcp", "listen": port, "process": "web", "port": "http" });
    request.manifest.routes.push(serde_json::from_value(route).expect("a route"));
    request
}

/// The edge of node one reports the ports in use on its host. Returns the reserved ports of the response.
async fn listens(api: &TestServer, own: &[u16], others: &[u16]) -> Option<BTreeSet<u16>> {
    let set = |ports: &[u16]| ports.iter().copied().collect();
    let ports = Listening {
        own: set(own),
        others: set(others),
        http: Some(Default::default()),
        ..Listening::default()
    };
    let lease = Lease { ports, ..lease(NodeRole::Edge, Generation::ZERO) };
    api.node(NODE_ONE).renew(&lease).await.expect("renewed").reserved
}

async fn refused(api: &TestServer, client: &Client, request: &ApplyRequest) -> Problem {
    refusal(client.write(routes::APPLY, MAIN_ORG, api.id(), request).await)
}

#[tokio::test]
async fn unavailable_port_is_rejected_with_hint_in_apply_and_plan() {
    let api = TestServer::start().await;
    let request = TokenRequest { org: Some(name("main")), ..token_request(TokenRole::Developer) };
    let made = api.write(routes::TOKEN_CREATE, &[], &request).await.expect("made");
    let developer = api.client(&made.result.secret.expect("a secret"));
    let owner = api.owner();
    api.core.heartbeats().set_ports([17_070].into(), Default::default());
    assert_eq!(listens(&api, &[443], &[5432]).await, None, "the agent beside it may use others");
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    assert_eq!(listens(&api, &[443], &[5432]).await, Some([443, 17_070].into()));

    for (client, port, code, cause, value) in [
        (&owner, 7070, Code::InvalidManifest, "default port of Holdfast", "10000-29999"),
        (&owner, 17_070, Code::InvalidManifest, "port of this server", "17070"),
        (&developer, 443, Code::InvalidManifest, "port of an edge", "443"),
        (&developer, 5433, Code::Forbidden, "port outside the range", "10000-29999"),
        (&owner, 5432, Code::ConfirmationRequired, "port in use", "holdfast apply --take-port 5432"),
    ] {
        let problem = refused(&api, client, &on(port)).await;
        assert_eq!(problem.code, code, "{port}: {problem:?}");
        assert!(problem.detail.contains(value), "{problem:?}");
        assert_wording!(cause, problem.detail);
        // The plan shows a port that only needs confirmation as a warning; other conflicts fail the plan.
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
    api.write(routes::APPLY, MAIN_ORG, &confirmed).await.expect("confirmed");
    let routes = owner.rows(routes::ROUTES, MAIN_ORG).await.expect("routes");
    let why = routes.iter().find(|route| route.listen == Some(5432)).and_then(|route| route.why.clone());
    assert_wording!("route waits for its port", why.expect("it waits for the port"));
}

/// An apply just after startup must wait for the edges to report their ports.
#[tokio::test]
async fn fresh_server_queries_edges_before_allocating_port() {
    let api = TestServer::start().await;
    let request = on(5432);
    let applied = api.write(routes::APPLY, MAIN_ORG, &request);
    let concurrent_write = async {
        api.until_registry_request(0).await;
        listens(&api, &[443], &[5432]).await
    };
    let (applied, _) = soon("the apply is answered", async { tokio::join!(applied, concurrent_write) }).await;
    let error = applied.expect_err("the port is in use");
    assert_eq!(error.code(), Some(Code::ConfirmationRequired), "{error}");
}

/// The list grows with the cluster, and so does the number of edges that ask for it.
#[tokio::test]
async fn lease_omits_instance_sources_that_the_edge_has() {
    let api = TestServer::start().await;
    let edge = api.node(NODE_ONE);
    let mut lease = lease(NodeRole::Edge, Generation::ZERO);
    let first = edge.renew(&lease).await.expect("renewed");
    let mut sources = first.instance_sources.expect("the first answer has the list");
    assert!(!sources.is_empty());

    lease.instance_sources_digest = first.instance_sources_digest;
    let second = edge.renew(&lease).await.expect("renewed");
    assert_eq!(second.instance_sources, None);
    assert_eq!(second.instance_sources_digest, lease.instance_sources_digest);

    let address = std::net::IpAddr::from([192, 0, 2, 7]);
    lease.ports.addresses.insert(address);
    sources.insert(address.into());
    assert_eq!(edge.renew(&lease).await.expect("renewed").instance_sources, Some(sources));
}
