//! What nodes receive and report, and what they cannot access.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{
    ClientError, Code, EnrolRequest, Enrolled, JoinTokenRequest, NodeClient, Outcome, routes,
};
use holdfast_domain::{ClusterCommand, Command, NewToken};
use holdfast_golden::assert_wording;
use holdfast_server::Secret;
use holdfast_types::{
    DurationMs, Generation, InstanceId, NodeId, RequestId, Timestamp, limits,
    plan::{Change, EdgePlan, NodePlan, NodeRole, Transition},
};

fn ready(instance: InstanceId, sequence: u64) -> Transition {
    Transition { instance, sequence, at: Timestamp::from_ms(1), change: Change::Booting }
}

async fn plan_of(client: &NodeClient, after: Generation) -> NodePlan {
    next_plan(&mut Box::pin(client.agent_stream(after).await.expect("a stream"))).await
}

async fn join_token(api: &TestServer) -> String {
    let request = JoinTokenRequest::new(DurationMs::from_secs(600));
    api.write(routes::JOIN_TOKENS, &[], &request).await.expect("made").result.secret.expect("a secret")
}

async fn enrol(api: &TestServer, id: RequestId, token: &str, called: &str) -> Result<Enrolled, ClientError> {
    let request = EnrolRequest {
        host_networks: None,
        join_token: token.to_owned(),
        name: name(called),
        roles: vec![NodeRole::Agent],
        capacity: capacity(),
        labels: Default::default(),
        credential: None,
    };
    NodeClient::enrol(&pinned_url(api.address), id, &request).await
}

/// Writes events until the log is past this generation.
async fn grow_log_past(api: &TestServer, generation: Generation) {
    while api.head().get() <= generation.get() {
        api.order(routes::NODE_DRAIN, &[&"two"]).await.expect("drained");
        api.order(routes::NODE_ACTIVATE, &[&"two"]).await.expect("active");
    }
}

#[tokio::test]
async fn node_receives_own_plan_and_updates() {
    let api = TestServer::with_shop().await;
    let one = api.node(NODE_ONE);
    let two = api.node(NODE_TWO);
    let first = plan_of(&one, Generation::ZERO).await;
    assert_eq!((first.node, first.instances.len()), (ONE, 0));
    let mut stream = Box::pin(one.agent_stream(first.generation).await.expect("a stream"));
    let instance = api.place(ONE).await;
    let plan = next_plan(&mut stream).await;
    assert!(plan.generation > first.generation);
    assert_eq!(plan.instances.keys().copied().collect::<Vec<_>>(), [instance]);
    assert_eq!(plan.cluster, "test-cluster");
    let others = plan_of(&two, Generation::ZERO).await;
    assert_eq!((others.node, others.instances.len()), (TWO, 0));
}

#[tokio::test]
async fn edge_gets_same_routes_by_poll_and_stream() {
    let api = TestServer::with_shop().await;
    let one = api.node(NODE_ONE);
    let plan: EdgePlan = one.edge_poll(Generation::ZERO).await.expect("an answer").expect("a plan");
    assert_eq!(plan.routes.len(), 1);
    let waiting = tokio::spawn({
        let one = one.clone();
        let held = plan.generation;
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
    let streamed = soon("a plan", stream.next()).await.expect("an open stream").expect("a plan");
    assert_eq!(streamed, next);
    assert_eq!(streamed.routes.values().next().expect("a route").backends[0].instance, instance);
}

#[tokio::test]
async fn node_is_limited_to_enrolled_roles() {
    let api = TestServer::start().await;
    let two = api.node(NODE_TWO);
    assert_eq!(code(two.edge_stream(Generation::ZERO).await.map(drop)), Code::Forbidden);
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
    api.apply(IMAGE).await;
    api.place(ONE).await;
    assert!(one.renew(&lease(NodeRole::Agent, held)).await.expect("renewed").generation > held);
    let nodes = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    let seen = nodes.iter().find(|node| node.name == name("one")).expect("listed");
    assert_eq!((seen.acknowledged, seen.state.as_str()), (Some(held), "active"));
    assert!(seen.last_seen.is_some() && seen.used.memory.bytes() > 0);
    assert!(nodes.iter().any(|node| node.name == name("two") && node.last_seen.is_none()));
    for state in [holdfast_api::NodeState::Active, holdfast_api::NodeState::Suspected] {
        api.clock.advance(limits::LEASE_RENEW_MAX);
        assert_eq!(api.owner().rows(routes::NODES, &[]).await.expect("nodes")[0].state, state);
    }
    // One role keeps the node online, and does not hide that the other is dead.
    one.renew(&lease(NodeRole::Edge, Generation::ZERO)).await.expect("renewed");
    let row = api.owner().rows(routes::NODES, &[]).await.expect("nodes").remove(0);
    assert_eq!((row.state.as_str(), row.is_ready()), ("active", false));
    assert_eq!(row.fault(), Some(holdfast_api::NodeFault::Silent(NodeRole::Agent)), "{row:?}");
}

#[tokio::test]
async fn report_is_accepted_once_and_only_for_own_instances() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let head = api.head();
    for node in [NODE_ONE, NODE_TWO] {
        api.renew(node, NodeRole::Agent, Generation::ZERO).await;
    }
    let two = api.node(NODE_TWO);
    two.report(vec![ready(instance, 1)]).await.expect("of no use");
    assert_eq!(api.head(), head, "another node's instance does not change");
    let one = api.node(NODE_ONE);
    let taken = one.report(vec![ready(instance, 1)]).await.expect("taken");
    assert_eq!(taken.accepted[&instance], 1);
    let again = one.report(vec![ready(instance, 1)]).await.expect("taken");
    assert_eq!(again, taken);
    assert_eq!(api.head(), head.next(), "a report sent twice is applied once");
    let many = one.report((0..=limits::REPORT_BATCH as u64).map(|nth| ready(instance, nth)).collect()).await;
    assert_eq!(many.expect_err("too many").code(), Some(Code::TooMany));
}

#[tokio::test]
async fn a_report_is_not_accepted_before_it_is_durable() {
    let api = TestServer::with_shop().await;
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
    let beyond = Generation::new(api.head().get() + 100);
    let error = one.agent_stream(beyond).await.map(drop).expect_err("ahead");
    assert_eq!(error.code(), Some(Code::Conflict));
    one.renew(&lease(NodeRole::Agent, beyond)).await.expect("a lease is only noted");
    let problem = refusal(one.edge_stream(Generation::ZERO).await.map(drop));
    assert_wording!("node is ahead of the log", problem.detail);
    assert_eq!(one.report(Vec::new()).await.expect_err("refused").code(), Some(Code::Conflict));
}

/// Only the leader knows the end of the log. A lagging follower must not conclude that a node's plan is from
/// another log.
#[tokio::test]
async fn follower_does_not_flag_node_as_ahead_of_log() {
    let api = TestServer::with_shop().await;
    let one = api.node(NODE_ONE);
    let beyond = Generation::new(api.head().get() + 2);
    api.log.follow(true);
    let error = one.edge_stream(beyond).await.map(drop).expect_err("it has to catch up first");
    assert_eq!(error.code(), Some(Code::Unavailable));
    api.log.follow(false);
    grow_log_past(&api, beyond).await;
    one.edge_stream(beyond).await.map(drop).expect("the plan is one of this log");
}

#[tokio::test]
async fn node_stays_ahead_when_log_passes_its_generation() {
    let api = TestServer::with_shop().await;
    let one = api.node(NODE_ONE);
    let beyond = Generation::new(api.head().get() + 2);
    one.renew(&lease(NodeRole::Edge, beyond)).await.expect("a lease is only noted");
    grow_log_past(&api, beyond).await;
    // Neither the same plan nor a newer generation of the other log belongs to this log.
    for held in [beyond, Generation::new(api.head().get())] {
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
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let one = api.node(NODE_ONE);
    let head = api.head();
    let error = one.report(vec![ready(instance, 1)]).await.expect_err("it may be of another log");
    assert_eq!(error.code(), Some(Code::Unavailable));
    api.renew(NODE_ONE, NodeRole::Edge, Generation::ZERO).await;
    let error = one.report(vec![ready(instance, 1)]).await.expect_err("that was the edge");
    assert_eq!(error.code(), Some(Code::Unavailable));
    assert_eq!(api.head(), head);
    plan_of(&one, Generation::ZERO).await;
    one.report(vec![ready(instance, 1)]).await.expect("taken");
}

#[tokio::test]
async fn rejected_stream_does_not_disturb_open_stream() {
    let api = TestServer::with_streams(8, 1).await;
    api.apply(IMAGE).await;
    let one = api.node(NODE_ONE);
    let mut open = Box::pin(one.agent_stream(Generation::ZERO).await.expect("a stream"));
    next_plan(&mut open).await;
    let refused = one.agent_stream(Generation::ZERO).await.map(drop).expect_err("one too many");
    assert_eq!(refused.code(), Some(Code::StreamLimit));
    let instance = api.place(ONE).await;
    let plan = next_plan(&mut open).await;
    assert!(plan.instances.contains_key(&instance));
}

#[tokio::test]
async fn a_nodes_long_poll_ends_with_its_credential() {
    let api = TestServer::start().await;
    let enrolled = enrol(&api, api.id(), &join_token(&api).await, "three").await.expect("enrolled");
    let held = plan_of(&api.node(&enrolled.credential), Generation::ZERO).await.generation;
    let path = format!("{}?after={held}&poll=true", routes::AGENT_STREAM.path());
    let waiting = tokio::spawn(problem(api.bare("GET", &path).bearer_auth(&enrolled.credential)));
    let state = api.core.state();
    let credential = state.tokens.iter().find(|(_, token)| token.node == Some(enrolled.node));
    let credential = *credential.expect("there is one").0;
    api.until_node_streams(1).await;
    api.revoke(credential).await;
    let (status, ended) = soon("an answer", waiting).await.expect("no panic");
    assert_eq!((status, ended.code), (401, Code::Unauthenticated));
}

#[tokio::test]
async fn join_token_enrolls_one_node() {
    let api = TestServer::start().await;
    let join = join_token(&api).await;
    let id = api.id();
    let enrolled = enrol(&api, id, &join, "three").await.expect("enrolled");
    assert_eq!(enrolled.cluster, "test-cluster");
    let node: NodeId = enrolled.node;
    let plan = plan_of(&api.node(&enrolled.credential), Generation::ZERO).await;
    assert_eq!(plan.node, node);
    let again = refusal(enrol(&api, id, &join, "three").await);
    assert_eq!((again.code, again.outcome), (Code::Conflict, Outcome::Executed));
    let second = enrol(&api, api.id(), &join, "four").await.expect_err("used up");
    assert_eq!(second.code(), Some(Code::Unauthenticated));
    let person = enrol(&api, api.id(), OWNER, "five").await.expect_err("no join token");
    assert_eq!(person.code(), Some(Code::Unauthenticated));
    let drained = api.order(routes::NODE_DRAIN, &[&"three"]).await.expect("drained");
    assert_eq!(drained.result.node, Some(node));
    let repeated = api.order(routes::NODE_DRAIN, &[&node.to_string()]).await.expect("executed");
    assert!(repeated.result.unchanged.is_some());
    api.order(routes::NODE_ACTIVATE, &[&"three"]).await.expect("active");
    assert_eq!(code(api.order(routes::NODE_DRAIN, &[&"nine"]).await), Code::NotFound);
}

#[tokio::test]
async fn member_join_secret_cannot_enroll_or_authenticate() {
    let api = TestServer::start().await;
    let token = NewToken { name: name("join"), hash: Secret::from_text("hf_member").hash(), expires: None };
    api.submit(Command::Cluster(ClusterCommand::CreateJoin { token })).await;
    let refused = enrol(&api, api.id(), "hf_member", "new").await.expect_err("for members only");
    assert_eq!(refused.code(), Some(Code::Unauthenticated));
    assert_eq!(code(api.client("hf_member").read(routes::WHOAMI, &[]).await), Code::Forbidden);
    let listed = api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    assert!(listed.iter().all(|row| row.name.as_str() != "join"), "{listed:?}");
}
