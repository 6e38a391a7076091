//! Graphs: from the leases of nodes to the API and the console.

use crate::http_api::{console::Visitor, scopes::secret_on, test_server::*};
use holdfast_api::{
    Code, TokenRole,
    graphs::{GraphQuery, GraphRange, GraphSet, HostUsage, Measurements, RouteTraffic, Traffic},
    routes,
};
use holdfast_golden::assert_wording;
use holdfast_server::{Options, graphs::Graphs};
use holdfast_types::{
    Generation, InstanceId, InstanceUsage, RouteId,
    plan::{Lease, NodeRole},
};
use std::path::Path;

const MIB: u64 = 1 << 20;

/// `shop/prod` with an HTTP route.
async fn server(dir: &Path) -> (TestServer, Graphs) {
    let graphs = Graphs::new(dir.to_owned());
    let api = TestServer::with(Options { graphs: graphs.clone(), ..Options::default() }).await;
    api.apply_to("prod", IMAGE, Some("shop.test")).await;
    (api, graphs)
}

async fn report_usage(api: &TestServer, node: &str, mib: &[(InstanceId, u64)]) {
    let usage = |mib: u64| InstanceUsage {
        memory_bytes: mib * MIB,
        memory_limit_bytes: 64 * MIB,
        cpu_millicores: 250,
        ..InstanceUsage::default()
    };
    let usage = mib.iter().map(|(id, mib)| (*id, usage(*mib))).collect();
    let lease = Lease { usage, ..lease(NodeRole::Agent, Generation::ZERO) };
    let host =
        HostUsage { memory_bytes: 900 * MIB, memory_size_bytes: 4096 * MIB, cpu_millicores: 0, cores: 4 };
    let measurements = Measurements { host: Some(host), traffic: None };
    api.node(node).renew_with(&lease, &measurements).await.expect("renewed");
}

/// The only point of each line.
fn points(set: &GraphSet) -> Vec<(&str, &str, f64)> {
    let mut all = Vec::new();
    for graph in &set.graphs {
        for line in &graph.lines {
            assert_eq!(line.values.iter().flatten().count(), 1, "all other points are gaps");
            all.push((graph.title.as_str(), line.name.as_str(), line.values.iter().flatten().sum::<f64>()));
        }
    }
    all
}

#[tokio::test]
async fn leases_become_graphs_of_what_is_on_each_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let (api, graphs) = server(dir.path()).await;
    let one = api.place(ONE).await;
    let two = api.place(TWO).await;
    report_usage(&api, NODE_ONE, &[(one, 30)]).await;
    report_usage(&api, NODE_ONE, &[(one, 10)]).await;
    report_usage(&api, NODE_TWO, &[(two, 20), (one, 999)]).await;
    let route = *api.core.state().routes.keys().next().expect("a route");
    let counted = RouteTraffic { requests: 100, errors: 10, latency: vec![0, 0, 0, 0, 100] };
    let used = [(route, counted.clone()), (RouteId::from_u128(5), counted)].into();
    for traffic in
        [Traffic { interval_ms: 2000, routes: used }, Traffic { interval_ms: 3000, routes: [].into() }]
    {
        let measurements = Measurements { host: None, traffic: Some(traffic) };
        let lease = lease(NodeRole::Edge, Generation::ZERO);
        api.node(NODE_ONE).renew_with(&lease, &measurements).await.expect("renewed");
    }
    graphs.flush(&api.core).await;

    let expected = [
        ("Memory", "web", (50 * MIB) as f64),
        ("CPU", "web", 0.5),
        ("Requests", "all", 20.0),
        ("Errors", "5xx", 2.0),
        ("Latency", "p50", 0.0075),
        ("Latency", "p95", 0.00975),
        ("Latency", "p99", 0.00995),
    ];
    for range in GraphRange::ALL {
        let query = GraphQuery { range, ..GraphQuery::default() };
        let set = api.owner().read_with(routes::ENV_GRAPHS, SHOP_PROD, &query).await.expect("graphs");
        assert_eq!(points(&set), expected);
        assert_eq!(set.deploys.iter().map(|mark| mark.release).collect::<Vec<_>>(), [1]);
    }
    let [ten_minutes_ago, two_hours_ago, three_hours_ago] = [600, 7200, 10_800]
        .map(|seconds| api.core.now().minus(holdfast_types::DurationMs::from_secs(seconds)));
    let query = GraphQuery { since: Some(ten_minutes_ago), ..GraphQuery::default() };
    let set = api.owner().read_with(routes::ENV_GRAPHS, SHOP_PROD, &query).await.expect("graphs");
    assert_eq!(points(&set), expected);
    assert!(ten_minutes_ago.as_ms().abs_diff(set.start.as_ms()) < set.step_ms, "{set:?}");
    let query = GraphQuery { since: Some(three_hours_ago), until: Some(two_hours_ago), ..query };
    let set = api.owner().read_with(routes::ENV_GRAPHS, SHOP_PROD, &query).await.expect("graphs");
    assert_eq!((points(&set).len(), set.deploys.len(), set.step_ms), (0, 0, GraphRange::Day.step_ms()));

    let host = api.owner().read(routes::NODE_GRAPHS, &[&"one"]).await.expect("graphs");
    assert_eq!(points(&host), [("Memory", "used", (900 * MIB) as f64), ("CPU", "used", 0.0)]);
    let page = Visitor::new(&api, VIEWER).await.page("/apps/shop/prod/graphs?range=week").await;
    for text in ["<strong>50 MiB</strong>", "cap 128 MiB", "<h2>shop.test</h2>", "20/s", "7.5 ms"] {
        assert!(page.contains(text), "{text}: {page}");
    }
}

#[tokio::test]
async fn user_of_another_environment_sees_no_graphs() {
    let dir = tempfile::tempdir().expect("a directory");
    let (api, graphs) = server(dir.path()).await;
    let instance = api.place(ONE).await;
    report_usage(&api, NODE_ONE, &[(instance, 30)]).await;
    graphs.flush(&api.core).await;
    api.apply_to("staging", IMAGE, None).await;
    let secret = secret_on(&api, TokenRole::Viewer, &["env:main/shop/staging"]).await;

    let other = api.client(&secret);
    let query = GraphQuery { instance: Some(instance), ..GraphQuery::default() };
    let own = api.owner().read_with(routes::ENV_GRAPHS, SHOP_PROD, &query).await.expect("graphs");
    assert_eq!(points(&own).len(), 2);
    for query in [query, GraphQuery::default()] {
        let set = other.read_with(routes::ENV_GRAPHS, &[&"main", &"shop", &"staging"], &query).await;
        assert!(points(&set.expect("its own")).is_empty());
    }
    assert_eq!(code(other.read(routes::ENV_GRAPHS, SHOP_PROD).await), Code::Forbidden);
    assert_eq!(code(other.read(routes::NODE_GRAPHS, &[&"one"]).await), Code::Forbidden);
    assert_eq!(Visitor::new(&api, &secret).await.get("/apps/shop/prod/graphs").await.status(), 403);
}

#[tokio::test]
async fn unusable_directory_loses_only_graphs() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let (api, graphs) = server(file.path()).await;
    report_usage(&api, NODE_ONE, &[]).await;
    graphs.flush(&api.core).await;
    report_usage(&api, NODE_ONE, &[]).await;
    let page = Visitor::new(&api, VIEWER).await.page("/apps/shop/prod/graphs").await;
    // The error of the database follows the colon.
    assert_wording!("unreadable graphs", problem_detail(&page).split(": ").next().expect("a cause"));
}
