//! Nodes with plans from another log: detected on first contact, left untouched, listed, and adopted.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{ClusterActRequest, Code, Explained, Problem, routes};
use holdfast_domain::{
    Actor, ClusterCommand, Command, Confirmation, Confirmed,
    state::{AdoptedLog, InstanceState},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    Epoch, EventId, Generation, InstanceId, Timestamp, TokenId,
    plan::{Change, Lease, NodeRole, Transition},
    plan_lineage::{PlanVersion, follows},
};
use std::time::Duration;

const STRANGER: InstanceId = InstanceId::from_u128(4711);

fn old(generation: u64) -> PlanVersion {
    let epoch = Epoch::new(7);
    let generation = Generation::new(generation);
    PlanVersion { cluster: "old".into(), epoch, event: EventId::new(generation.get()), generation }
}

fn lease_holding(role: NodeRole, held: &PlanVersion, running: &[InstanceId]) -> Lease {
    Lease { held: Some(held.clone()), running: running.to_vec(), ..lease(role, held.generation) }
}

async fn explain(api: &TestServer, reason: &str) -> Result<Explained, Problem> {
    let request = ClusterActRequest { reason: reason.into(), ..ClusterActRequest::default() };
    api.owner().explain_act(routes::CLUSTER_ADOPT.path(), api.id(), &request).await.map_err(into_problem)
}

/// Executes the command of a confirmed adoption.
async fn adopt(api: &TestServer, upto: u64, absent: Vec<InstanceId>) {
    let taken =
        vec![AdoptedLog { cluster: "old".into(), generation: Generation::new(upto), epoch: Epoch::new(7) }];
    let confirmed = Confirmed {
        actor: Actor::Token(TokenId::from_u128(21)),
        kind: Confirmation::Person,
        acknowledged: Vec::new(),
        reason: "restored".into(),
        at: Timestamp::from_ms(1),
    };
    let command =
        Command::Cluster(ClusterCommand::Adopt { cluster: "test-cluster".into(), taken, absent, confirmed });
    api.submit(command).await;
}

#[tokio::test]
async fn node_from_foreign_log_is_untouched_and_listed() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let one = api.node(NODE_ONE);
    // The generation alone would be valid in this log.
    let held = old(3);
    let error = one.agent_stream(held.clone()).await.map(drop).expect_err("of another log");
    assert_eq!(error.code(), Some(Code::Conflict));
    one.renew(&lease_holding(NodeRole::Agent, &held, &[STRANGER])).await.expect("a lease is only noted");
    one.renew(&lease_holding(NodeRole::Edge, &held, &[])).await.expect("a lease is only noted");
    let edge = api.core.heartbeats().snapshot().nodes[&ONE].edge.clone().expect("heard of");
    assert_eq!(edge.generation, Generation::ZERO, "it acknowledges nothing of this log");
    assert_eq!(one.report(Vec::new()).await.expect_err("refused").code(), Some(Code::Conflict));
    assert_eq!(one.edge_poll(held.clone()).await.expect_err("refused").code(), Some(Code::Conflict));
    let rows = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    let why =
        |called: &str| rows.iter().find(|row| row.name == name(called)).and_then(|row| row.apart.clone());
    assert!(why("one").is_some_and(|why| why.contains("cluster adopt")), "{rows:?}");
    assert_eq!(why("two"), None);
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert!(!status.converged);
    assert_wording!("status with a foreign node", status.why.join("\n"));

    let explained = explain(&api, "restored").await.expect("explained");
    let will = explained.will.join("\n");
    assert_wording!("effects of adoption", will);
    let line_of =
        |id: InstanceId| will.lines().find(|line| line.contains(&id.to_string())).expect("it is named");
    assert!(line_of(STRANGER).contains("1: ") && !line_of(STRANGER).contains("shop/prod/web"), "{will}");
    assert!(line_of(instance).contains(&format!("1: {instance} (shop/prod/web)")), "{will}");
    assert!(will.lines().any(|line| line.contains("old") && line.matches(" 3").count() >= 2), "{will}");
    // Other nodes are unaffected.
    api.renew(NODE_TWO, NodeRole::Agent, Generation::ZERO).await;
    api.node(NODE_TWO).report(Vec::new()).await.expect("accepted");
}

#[tokio::test]
async fn nothing_to_adopt_without_foreign_node() {
    let api = TestServer::start().await;
    let refused = explain(&api, "restored").await.expect_err("nothing");
    assert_eq!((refused.code, refused.code.exit_code()), (Code::Conflict, 5));
    assert_wording!("no foreign node", refused.detail);
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    explain(&api, "restored").await.expect_err("still nothing");
    let one = api.node(NODE_ONE);
    one.renew(&lease_holding(NodeRole::Agent, &old(9), &[])).await.expect("noted");
    explain(&api, "restored").await.expect("something");
    // This server has no audit journal, so it cannot issue the required confirmation.
    let head = api.head();
    let request = ClusterActRequest { reason: "restored".into(), ..ClusterActRequest::default() };
    let sent =
        api.bare("POST", routes::CLUSTER_ADOPT.path()).bearer_auth(OWNER).request_id(api.id()).json(&request);
    let (status, problem) = problem(sent).await;
    assert_eq!((status, problem.code), (Code::ConfirmationRequired.status(), Code::ConfirmationRequired));
    assert_eq!(api.head(), head);
}

#[tokio::test]
async fn adopted_node_gets_newer_plans_and_agent_waits_for_edge() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let one = api.node(NODE_ONE);
    let held = old(100_000);
    one.renew(&lease_holding(NodeRole::Agent, &held, &[STRANGER])).await.expect("noted");
    one.agent_stream(held.clone()).await.map(drop).expect_err("apart");
    adopt(&api, held.generation.get(), Vec::new()).await;
    assert_eq!(api.core.state().instances[&instance].state, InstanceState::Booting);
    let mut stream = Box::pin(one.agent_stream(held.clone()).await.expect("it comes over"));
    let early = tokio::time::timeout(Duration::from_millis(300), stream.next()).await;
    assert!(early.is_err(), "the edge may still send to what the agent would stop");
    let early = one.report(Vec::new()).await.expect_err("it still acts on the other log's plan");
    assert_eq!(early.code(), Some(Code::Unavailable));
    let routed = soon("a plan", one.edge_poll(held.clone())).await.expect("an answer").expect("a plan");
    assert_eq!(follows(&held, &routed.name(), routed.adoption.as_ref()), Ok(()));
    one.renew(&lease_holding(NodeRole::Edge, &routed.name(), &[])).await.expect("acknowledged");
    let plan = next_plan(&mut stream).await;
    assert!(plan.generation > held.generation && plan.instances.contains_key(&instance), "{plan:?}");
    assert_eq!(follows(&held, &plan.name(), plan.adoption.as_ref()), Ok(()));
    assert_eq!((plan.cluster.as_str(), plan.name().event), ("test-cluster", api.head()));
    one.renew(&lease_holding(NodeRole::Agent, &plan.name(), &[])).await.expect("renewed");
    // The node's reports are accepted, whatever sequence number they start at.
    let ready = Transition { instance, sequence: 1, at: Timestamp::from_ms(1), change: Change::Ready };
    one.report(vec![ready]).await.expect("accepted");
    assert_eq!(api.core.state().instances[&instance].state, InstanceState::Ready);
    explain(&api, "again").await.expect_err("nothing is left to adopt");
    // A node that later appears with a generation above the adopted one needs a new adoption.
    api.node(NODE_TWO).agent_stream(old(100_001)).await.map(drop).expect_err("beyond");
    explain(&api, "again").await.expect("another adoption");
}

#[tokio::test]
async fn plan_from_abandoned_branch_is_detected_by_epoch() {
    let api = TestServer::start().await;
    let one = api.node(NODE_ONE);
    let own = one.agent_poll(PlanVersion::default()).await.expect("an answer").expect("a plan").name();
    drop(Box::pin(one.agent_stream(own.clone()).await.expect("it is this log's")));
    let branch = PlanVersion { epoch: own.epoch.plus(3), ..own };
    let error = one.agent_stream(branch).await.map(drop).expect_err("of another authority");
    assert_eq!(error.code(), Some(Code::Conflict));
}
