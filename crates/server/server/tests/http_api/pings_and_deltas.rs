//! Pings have the effect of whole leases, and deltas that of whole plans. Nodes of version 1.0 get neither.

use crate::http_api::test_server::*;
use futures_util::StreamExt as _;
use holdfast_api::{
    Code, NodeClient, OverlayReport, PLAN_EVENT, SseParser,
    graphs::{HostUsage, Measurements},
    renewals::{PingAnswer, RenewalAnswer},
    routes,
};
use holdfast_domain::{ClusterCommand, Command, hosts::Host, node_plans, overlay};
use holdfast_types::{
    ByteSize, DurationMs, Generation, InstanceId, InstanceUsage, NodeId, Timestamp,
    overlay::Announcement,
    plan::{Lease, NodeRole, Reason},
    plan_lineage::PlanVersion,
};
use serde_json::json;
use std::net::{IpAddr, SocketAddr};

/// A renewal by a node that takes deltas.
fn renewal(api: &TestServer, secret: &str) -> reqwest::RequestBuilder {
    api.bare("POST", routes::LEASE.path()).bearer_auth(secret).header(routes::HOLDFAST_DELTA_BASE, "none")
}

/// Sends a whole lease, and returns its id.
async fn lease_id(api: &TestServer, secret: &str, lease: &Lease) -> String {
    let answer: RenewalAnswer =
        renewal(api, secret).json(lease).send().await.expect("sent").json().await.expect("JSON");
    answer.lease_id.expect("the server keeps it")
}

async fn ping(api: &TestServer, secret: &str, id: &str) -> PingAnswer {
    let request = renewal(api, secret).header(routes::HOLDFAST_LEASE, id).json(&json!({ "role": "agent" }));
    request.send().await.expect("sent").json().await.expect("JSON")
}

fn last_heard(api: &TestServer, node: NodeId) -> Option<Timestamp> {
    Some(api.core.heartbeats().snapshot().nodes.get(&node)?.agent.as_ref()?.last)
}

/// The id of the lease that the server keeps for an agent.
fn known_id(api: &TestServer, node: NodeId) -> Option<String> {
    api.http.known_leases.id_of(node, NodeRole::Agent)
}

#[tokio::test]
async fn ping_renews_only_the_lease_that_it_names() {
    let api = TestServer::with_shop().await;
    let id = lease_id(&api, NODE_ONE, &lease(NodeRole::Agent, Generation::ZERO)).await;
    api.clock.advance(DurationMs::from_secs(1));
    let later = START.plus(DurationMs::from_secs(1));

    assert_eq!(ping(&api, NODE_TWO, &id).await, PingAnswer::UnknownLease, "it is another node's");
    assert_eq!(ping(&api, NODE_ONE, "0").await, PingAnswer::UnknownLease);
    assert_eq!((last_heard(&api, ONE), last_heard(&api, TWO)), (Some(START), None));

    assert_eq!(ping(&api, NODE_ONE, &id).await, PingAnswer::Unchanged { server_time: later, renew_in: None });
    assert_eq!(last_heard(&api, ONE), Some(later));
}

#[tokio::test]
async fn node_that_misses_a_changed_answer_must_send_its_lease_again() {
    let api = TestServer::with_shop().await;
    let id = lease_id(&api, NODE_ONE, &lease(NodeRole::Agent, Generation::ZERO)).await;
    api.place(ONE).await;

    let PingAnswer::Changed(changed) = ping(&api, NODE_ONE, &id).await else { panic!("it has a new plan") };
    assert_eq!(Some(changed.answer.generation), api.core.state().plan_generation(ONE));
    assert_eq!(ping(&api, NODE_ONE, &id).await, PingAnswer::UnknownLease);
}

#[tokio::test]
async fn client_pings_while_only_measurements_change() {
    let api = TestServer::start().await;
    let node = api.node(NODE_ONE);
    let instance = InstanceId::from_u128(1);
    let mut lease = lease(NodeRole::Agent, Generation::ZERO);
    lease.usage.insert(instance, InstanceUsage::default());
    let first_answer = node.renew(&lease).await.expect("renewed");
    let first_id = known_id(&api, ONE).expect("the server keeps it");

    let usage = InstanceUsage { memory_bytes: 7, ..InstanceUsage::default() };
    lease.usage.insert(instance, usage);
    let host = Some(HostUsage { memory_size_bytes: 1 << 30, ..HostUsage::default() });
    let answer = node.renew_with(&lease, &Measurements { host, traffic: None }).await.expect("renewed");
    assert_eq!((answer, known_id(&api, ONE)), (first_answer, Some(first_id.clone())));
    assert_eq!(api.core.heartbeats().usage(ONE, instance), Some(usage));
    assert_eq!(api.core.heartbeats().machine_memory(ONE), Some(ByteSize::from_mib(1024)));

    lease.pressure = Some(Reason::DiskFull);
    node.renew(&lease).await.expect("renewed");
    assert_ne!(known_id(&api, ONE), Some(first_id));

    // A new leader has forgotten all heartbeats, and a ping brings back the whole lease.
    api.core.heartbeats().reset(START);
    node.renew(&lease).await.expect("renewed");
    let status = api.core.heartbeats().snapshot().nodes[&ONE].agent.clone();
    assert_eq!(status.and_then(|agent| agent.pressure), Some(Reason::DiskFull));

    // The server has another lease now, so the client sends its own again within the same call.
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    node.renew(&lease).await.expect("renewed");
    assert_eq!(api.core.heartbeats().usage(ONE, instance), Some(usage));
}

#[tokio::test]
async fn revoked_node_cannot_ping() {
    let api = TestServer::start().await;
    let node = api.node(NODE_TWO);
    let lease = lease(NodeRole::Agent, Generation::ZERO);
    node.renew(&lease).await.expect("renewed");

    api.revoke(holdfast_types::TokenId::from_u128(32)).await;
    assert_eq!(code(node.renew(&lease).await), Code::Unauthenticated);
}

#[tokio::test]
async fn plans_from_deltas_are_those_of_the_server() {
    let api = TestServer::with_shop().await;
    let node = api.node(NODE_ONE);
    let mut agent = Box::pin(node.agent_stream(PlanVersion::default()).await.expect("a stream"));
    let mut edge = Box::pin(node.edge_stream(PlanVersion::default()).await.expect("a stream"));
    next_plan(&mut agent).await;
    soon("a plan", edge.next()).await.expect("an open stream").expect("a plan");

    let identity = api.core.cluster_id();
    for _ in 0..2 {
        api.place(ONE).await;
        assert_eq!(
            Some(next_plan(&mut agent).await),
            node_plans::node_plan(&api.core.state(), &identity, ONE)
        );
    }
    for env in ["a", "b", "c"] {
        api.apply_to(env, IMAGE, Some(&format!("{env}.test"))).await;
        let plan = soon("a plan", edge.next()).await.expect("an open stream").expect("a plan");
        assert_eq!(plan, node_plans::edge_plan_of(&api.core.state(), &identity, ONE));
    }
}

async fn announce(node: &NodeClient, number: u8) {
    let key = format!("{number:042}A=").try_into().expect("a key");
    let announcement =
        Announcement { key, endpoint: SocketAddr::from(([192, 0, 2, number], 51820)), machine: 1 };
    let report = OverlayReport { announcement: Some(announcement), ..OverlayReport::default() };
    node.overlay_report(&report).await.expect("taken");
}

#[tokio::test]
async fn overlay_and_instance_sources_from_deltas_are_those_of_the_server() {
    let api = TestServer::start().await;
    let one = api.node(NODE_ONE);
    let mut lease = lease(NodeRole::Edge, Generation::ZERO);
    lease.ports.addresses.insert(IpAddr::from([198, 51, 100, 1]));

    let mut held = None;
    for number in 1..=3 {
        announce(&api.node(NODE_TWO), number).await;
        let own = (1..=100 + number).map(|last| IpAddr::from([192, 0, 2, last])).collect();
        let hosts = vec![(TWO, Some(Host { own, ..Host::default() }))];
        api.submit(Command::Cluster(ClusterCommand::RecordAddresses { hosts })).await;
        let state = api.core.state();

        held = one.overlay_poll(held.as_ref()).await.expect("an answer");
        assert_eq!(held, overlay::plan(&state, &api.core.cluster_id(), ONE));

        let answer = one.renew(&lease).await.expect("renewed");
        let sources = api.core.heartbeats().instance_sources(&state).list(&lease.ports.addresses);
        assert_eq!(answer.instance_sources, Some(sources));
        lease.instance_sources_digest = answer.instance_sources_digest;
        assert_eq!(one.renew(&lease).await.expect("renewed").instance_sources, None);
    }
}

#[tokio::test]
async fn node_of_version_1_0_gets_whole_plans_and_lists() {
    let api = TestServer::with_shop().await;
    let request = api.bare("GET", routes::EDGE_STREAM.path()).bearer_auth(NODE_ONE);
    let mut response = request.send().await.expect("a stream");
    let mut parser = SseParser::default();
    for env in ["a", "b", "c"] {
        let mut messages = Vec::new();
        while messages.is_empty() {
            let chunk = soon("a plan", response.chunk()).await.expect("an open stream").expect("more bytes");
            messages = parser.push(&chunk).expect("events");
        }
        assert_eq!(messages[0].event, PLAN_EVENT);
        api.apply_to(env, IMAGE, Some(&format!("{env}.test"))).await;
    }

    let request = api.bare("POST", routes::LEASE.path()).bearer_auth(NODE_ONE);
    let response = request.json(&lease(NodeRole::Edge, Generation::ZERO)).send().await.expect("an answer");
    let RenewalAnswer { answer, lease_id, sources_update } = response.json().await.expect("JSON");
    assert_eq!((answer.instance_sources.is_some(), lease_id, sources_update), (true, None, None));

    let response = api.bare("GET", routes::NODE_OVERLAY.path()).bearer_auth(NODE_ONE).send().await;
    let plan = response.expect("an answer").json().await.expect("a plan");
    assert_eq!(Some(plan), overlay::plan(&api.core.state(), &api.core.cluster_id(), ONE));
}
