//! What nodes are told and say, and what they cannot get at.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{ClientError, Code, EnrolRequest, JoinTokenRequest, NodeClient, NodeMessage, routes};
use holdfast_domain::{Actor, ClusterCommand, Command, NewToken};
use holdfast_server::{Answer, Secret};
use holdfast_types::{
    DurationMs, Generation, InstanceId, NodeId, Timestamp, limits,
    plan::{Change, EdgePlan, Lease, NodePlan, NodeRole, Transition},
};

fn lease(role: NodeRole, generation: Generation) -> Lease {
    Lease {
        role,
        generation,
        held: None,
        pressure: None,
        running: Vec::new(),
        notes: std::collections::BTreeMap::new(),
        draining: Vec::new(),
        ports: Default::default(),
        images: None,
        volumes: None,
    }
}

fn ready(instance: InstanceId, sequence: u64) -> Transition {
    Transition { instance, sequence, at: Timestamp::from_ms(1), change: Change::Booting }
}

async fn plan_of(client: &NodeClient, after: Generation) -> NodePlan {
    let mut stream = Box::pin(client.agent_stream(after).await.expect("a stream"));
    match soon("a plan", stream.next()).await.expect("goes on").expect("a plan") {
        NodeMessage::Plan(plan) => *plan,
        ask => panic!("no plan but {ask:?}"),
    }
}

#[tokio::test]
async fn node_receives_own_plan_and_updates() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let (one, two) = (api.node(NODE_ONE), api.node(NODE_TWO));
    let first = plan_of(&one, Generation::ZERO).await;
    assert_eq!((first.node, first.instances.len()), (ONE, 0));
    let mut stream = Box::pin(one.agent_stream(first.generation).await.expect("a stream"));
    let instance = api.place(ONE).await;
    let NodeMessage::Plan(plan) = soon("a plan", stream.next()).await.expect("goes on").expect("a plan")
    else {
        panic!("no plan");
    };
    assert!(plan.generation > first.generation);
    assert_eq!(plan.instances.keys().copied().collect::<Vec<_>>(), [instance]);
    assert_eq!(plan.cluster, "test-cluster");
    let others = plan_of(&two, Generation::ZERO).await;
    assert_eq!((others.node, others.instances.len()), (TWO, 0));
}

#[tokio::test]
async fn edge_gets_same_routes_by_poll_and_stream() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let one = api.node(NODE_ONE);
    let plan: EdgePlan = one.edge_poll(Generation::ZERO).await.expect("an answer").expect("a plan");
    assert_eq!(plan.routes.len(), 1);
    let waiting = tokio::spawn({
        let (one, held) = (one.clone(), plan.generation);
        async move { one.edge_poll(held).await }
    });
    let instance = api.place(ONE).await;
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    one.report(vec![ready(instance, 1), Transition { change: Change::Ready, ..ready(instance, 2) }])
        .await
        .expect("taken");
    let next = soon("a plan", waiting).await.expect("no panic").expect("an answer").expect("a plan");
    assert!(next.generation > plan.generation);
    let mut stream = Box::pin(one.edge_stream(plan.generation).await.expect("a stream"));
    let streamed = soon("a plan", stream.next()).await.expect("goes on").expect("a plan");
    assert_eq!(streamed, next);
    assert_eq!(streamed.routes.values().next().expect("a route").backends[0].instance, instance);
}

#[tokio::test]
async fn node_is_limited_to_enrolled_roles() {
    let api = TestServer::start().await;
    let two = api.node(NODE_TWO);
    assert_eq!(
        two.edge_stream(Generation::ZERO).await.map(drop).expect_err("no edge").code(),
        Some(Code::Forbidden)
    );
    let error = two.renew(&lease(NodeRole::Edge, Generation::ZERO)).await.expect_err("no edge");
    assert_eq!(error.code(), Some(Code::Forbidden));
    assert!(api.core.heartbeats().snapshot().nodes.is_empty());
}

#[tokio::test]
async fn lease_renewal_returns_latest_generation() {
    let api = TestServer::start().await;
    let one = api.node(NODE_ONE);
    let held = plan_of(&one, Generation::ZERO).await.generation;
    let answer = one.renew(&lease(NodeRole::Agent, held)).await.expect("renewed");
    assert_eq!((answer.generation, answer.cluster.as_str()), (held, "test-cluster"));
    api.apply("registry.test/shop:1").await;
    api.place(ONE).await;
    assert!(one.renew(&lease(NodeRole::Agent, held)).await.expect("renewed").generation > held);
    let nodes = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    let seen = nodes.iter().find(|node| node.name == name("one")).expect("listed");
    assert_eq!((seen.acknowledged, seen.state.as_str()), (Some(held), "active"));
    assert!(seen.last_seen.is_some() && seen.used.memory.bytes() > 0);
    assert!(nodes.iter().any(|node| node.name == name("two") && node.last_seen.is_none()));
    for state in ["active", "suspected"] {
        api.clock.advance(limits::LEASE_RENEW_MAX);
        assert_eq!(api.owner().rows(routes::NODES, &[]).await.expect("nodes")[0].state, state);
    }
}

#[tokio::test]
async fn report_is_accepted_once_and_only_for_own_instances() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let instance = api.place(ONE).await;
    let head = api.core.head().event;
    for node in [NODE_ONE, NODE_TWO] {
        api.renew(node, NodeRole::Agent, Generation::ZERO).await;
    }
    let two = api.node(NODE_TWO);
    two.report(vec![ready(instance, 1)]).await.expect("of no use");
    assert_eq!(api.core.head().event, head, "another node's instance does not change");
    let one = api.node(NODE_ONE);
    let taken = one.report(vec![ready(instance, 1)]).await.expect("taken");
    assert_eq!(taken.accepted[&instance], 1);
    let again = one.report(vec![ready(instance, 1)]).await.expect("taken");
    assert_eq!(again, taken);
    assert_eq!(api.core.head().event, head.next(), "a report sent twice is applied once");
    let many = one.report((0..=limits::REPORT_BATCH as u64).map(|nth| ready(instance, nth)).collect()).await;
    assert_eq!(many.expect_err("too many").code(), Some(Code::TooMany));
}

#[tokio::test]
async fn a_report_is_not_accepted_before_it_is_durable() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let instance = api.place(ONE).await;
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    api.log.hold();
    let one = api.node(NODE_ONE);
    let sent = tokio::spawn(async move { one.report(vec![ready(instance, 1)]).await });
    api.until_held().await;
    assert!(!sent.is_finished(), "an agent forgets what is accepted");
    api.log.release();
    assert_eq!(soon("an answer", sent).await.expect("no panic").expect("taken").accepted[&instance], 1);
}

#[tokio::test]
async fn no_plan_is_pushed_to_node_ahead_of_log() {
    let api = TestServer::start().await;
    let one = api.node(NODE_ONE);
    let beyond = Generation::new(api.core.head().event.get() + 100);
    let error = one.agent_stream(beyond).await.map(drop).expect_err("ahead");
    assert_eq!(error.code(), Some(Code::Conflict));
    one.renew(&lease(NodeRole::Agent, beyond)).await.expect("a lease is only noted");
    let error = one.edge_stream(Generation::ZERO).await.map(drop).expect_err("the node is ahead");
    let ClientError::Problem(problem) = error else { panic!("{error}") };
    assert!(problem.detail.contains("older than the node's plan"), "{problem:?}");
    assert_eq!(one.report(Vec::new()).await.expect_err("refused").code(), Some(Code::Conflict));
}

/// Only who sequences knows where the log ends: a follower lags, and must not take a node for one of another
/// log.
#[tokio::test]
async fn follower_does_not_flag_node_as_ahead_of_log() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let one = api.node(NODE_ONE);
    let beyond = Generation::new(api.core.head().event.get() + 2);
    api.log.follow(true);
    let error = one.edge_stream(beyond).await.map(drop).expect_err("it has to catch up first");
    assert_eq!(error.code(), Some(Code::Unavailable));
    api.log.follow(false);
    while api.core.head().event.get() <= beyond.get() {
        api.owner().order(routes::NODE_DRAIN, &[&"two"], api.id()).await.expect("drained");
        api.owner().order(routes::NODE_ACTIVATE, &[&"two"], api.id()).await.expect("active");
    }
    one.edge_stream(beyond).await.map(drop).expect("the plan is one of this log");
}

#[tokio::test]
async fn node_stays_ahead_when_log_passes_its_generation() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let one = api.node(NODE_ONE);
    let beyond = Generation::new(api.core.head().event.get() + 2);
    one.renew(&lease(NodeRole::Edge, beyond)).await.expect("a lease is only noted");
    while api.core.head().event.get() <= beyond.get() {
        api.owner().order(routes::NODE_DRAIN, &[&"two"], api.id()).await.expect("drained");
        api.owner().order(routes::NODE_ACTIVATE, &[&"two"], api.id()).await.expect("active");
    }
    // The same plan again, and a newer number of that other log: neither is of this one.
    for held in [beyond, Generation::new(api.core.head().event.get())] {
        one.renew(&lease(NodeRole::Edge, held)).await.expect("noted");
        let edge = api.core.heartbeats().snapshot().nodes[&ONE].edge.clone().expect("heard of");
        assert_eq!(edge.generation, Generation::ZERO, "it acknowledges nothing of this log");
        let error = one.edge_stream(held).await.map(drop).expect_err("the node is ahead");
        assert_eq!(error.code(), Some(Code::Conflict));
        assert_eq!(one.report(Vec::new()).await.expect_err("refused").code(), Some(Code::Conflict));
    }
    api.renew(NODE_TWO, NodeRole::Agent, Generation::ZERO).await;
    api.node(NODE_TWO).report(Vec::new()).await.expect("another node is not concerned");
}

#[tokio::test]
async fn reports_are_rejected_until_node_declares_its_plan() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let instance = api.place(ONE).await;
    let (one, head) = (api.node(NODE_ONE), api.core.head().event);
    let error = one.report(vec![ready(instance, 1)]).await.expect_err("it may be of another log");
    assert_eq!(error.code(), Some(Code::Unavailable));
    api.renew(NODE_ONE, NodeRole::Edge, Generation::ZERO).await;
    let error = one.report(vec![ready(instance, 1)]).await.expect_err("that was the edge");
    assert_eq!(error.code(), Some(Code::Unavailable));
    assert_eq!(api.core.head().event, head);
    plan_of(&one, Generation::ZERO).await;
    one.report(vec![ready(instance, 1)]).await.expect("taken");
}

#[tokio::test]
async fn rejected_stream_does_not_disturb_open_stream() {
    let api = TestServer::with_streams(8, 1).await;
    api.apply("registry.test/shop:1").await;
    let one = api.node(NODE_ONE);
    let mut open = Box::pin(one.agent_stream(Generation::ZERO).await.expect("a stream"));
    soon("a plan", open.next()).await.expect("goes on").expect("a plan");
    let refused = one.agent_stream(Generation::ZERO).await.map(drop).expect_err("one too many");
    assert_eq!(refused.code(), Some(Code::StreamLimit));
    let instance = api.place(ONE).await;
    let NodeMessage::Plan(plan) = soon("a plan", open.next()).await.expect("goes on").expect("a plan") else {
        panic!("no plan");
    };
    assert!(plan.instances.contains_key(&instance));
}

#[tokio::test]
async fn a_nodes_long_poll_ends_with_its_credential() {
    let api = TestServer::start().await;
    let ask = JoinTokenRequest { expires_in: DurationMs::from_secs(600) };
    let join = api.owner().write(routes::JOIN_TOKENS, &[], api.id(), &ask).await.expect("made").result;
    let request = EnrolRequest {
        host_networks: None,
        join_token: join.secret.expect("a secret"),
        name: name("three"),
        roles: vec![NodeRole::Agent],
        capacity: capacity(),
        labels: Default::default(),
        credential: None,
    };
    let enrolled = NodeClient::enrol(&api.url(), api.id(), &request).await.expect("enrolled");
    let held = plan_of(&api.node(&enrolled.credential), Generation::ZERO).await.generation;
    let path = format!("{}?after={held}&poll=true", holdfast_api::routes::AGENT_STREAM.path());
    let waiting = tokio::spawn(problem(api.bare("GET", &path).bearer_auth(&enrolled.credential)));
    let state = api.core.state();
    let credential = state.tokens.iter().find(|(_, token)| token.node == Some(enrolled.node));
    let credential = *credential.expect("there is one").0;
    api.until_node_streams(1).await;
    api.owner().order(routes::TOKEN_REVOKE, &[&credential], api.id()).await.expect("revoked");
    let (status, ended) = soon("an answer", waiting).await.expect("no panic");
    assert_eq!((status, ended.code), (401, Code::Unauthenticated));
}

#[tokio::test]
async fn join_token_enrolls_one_node() {
    let api = TestServer::start().await;
    let ask = JoinTokenRequest { expires_in: DurationMs::from_secs(600) };
    let join = api
        .owner()
        .write(routes::JOIN_TOKENS, &[], api.id(), &ask)
        .await
        .expect("made")
        .result
        .secret
        .expect("a secret");
    let request = |called: &str| EnrolRequest {
        host_networks: None,
        join_token: join.clone(),
        name: name(called),
        roles: vec![NodeRole::Agent],
        capacity: capacity(),
        labels: Default::default(),
        credential: None,
    };
    let id = api.id();
    let enrolled = NodeClient::enrol(&api.url(), id, &request("three")).await.expect("enrolled");
    assert_eq!(enrolled.cluster, "test-cluster");
    let node: NodeId = enrolled.node;
    let plan = plan_of(&api.node(&enrolled.credential), Generation::ZERO).await;
    assert_eq!(plan.node, node);
    let again = NodeClient::enrol(&api.url(), id, &request("three")).await.expect_err("given once");
    let ClientError::Problem(again) = again else { panic!("{again}") };
    assert_eq!((again.code, again.outcome), (Code::Conflict, holdfast_api::Outcome::Executed));
    let second = NodeClient::enrol(&api.url(), api.id(), &request("four")).await.expect_err("used up");
    assert_eq!(second.code(), Some(Code::Unauthenticated));
    let person = EnrolRequest { join_token: OWNER.into(), ..request("five") };
    let person = NodeClient::enrol(&api.url(), api.id(), &person).await.expect_err("no join token");
    assert_eq!(person.code(), Some(Code::Unauthenticated));
    let drained = api.owner().order(routes::NODE_DRAIN, &[&"three"], api.id()).await.expect("drained");
    assert_eq!(drained.result.node, Some(node));
    let repeated =
        api.owner().order(routes::NODE_DRAIN, &[&node.to_string()], api.id()).await.expect("executed");
    assert!(repeated.result.unchanged.is_some());
    api.owner().order(routes::NODE_ACTIVATE, &[&"three"], api.id()).await.expect("active");
    assert_eq!(
        api.owner().order(routes::NODE_DRAIN, &[&"nine"], api.id()).await.expect_err("none").code(),
        Some(Code::NotFound)
    );
}

#[tokio::test]
async fn member_join_secret_cannot_enroll_or_authenticate() {
    let api = TestServer::start().await;
    let token = NewToken { name: name("join"), hash: Secret::from_text("hf_member").hash(), expires: None };
    let made =
        api.core.submit(Command::Cluster(ClusterCommand::CreateJoin { token }), Actor::System, None).await;
    assert!(matches!(made, Answer::Executed { .. }), "{made:?}");
    let request = EnrolRequest {
        host_networks: None,
        join_token: "hf_member".into(),
        name: name("new"),
        roles: vec![NodeRole::Agent],
        capacity: capacity(),
        labels: Default::default(),
        credential: None,
    };
    let refused = NodeClient::enrol(&api.url(), api.id(), &request).await.expect_err("for members only");
    assert_eq!(refused.code(), Some(Code::Unauthenticated));
    assert_eq!(
        api.client("hf_member").read(routes::WHOAMI, &[]).await.expect_err("no person").code(),
        Some(Code::Forbidden)
    );
    let listed = api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    assert!(listed.iter().all(|row| row.name.as_str() != "join"), "{listed:?}");
}
