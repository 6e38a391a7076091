//! Deleting apps and environments, disabling and removing nodes: explained, confirmed, done once.

use crate::http_api::test_server::{FOREIGN, NODE_ONE, NODE_TWO, ONE, TWO, TestServer, VIEWER, name};
use holdfast_api::{ActDone, ActRequest, Client, ClientError, Code, ConfirmedBy, Explained, Problem, routes};
use holdfast_domain::{Actor, Command, Event, NewToken, NodeCommand, Role, TokenCommand, state::NodeState};
use holdfast_rt::SimDisk;
use holdfast_server::{Answer, Options, Secret, router, serve};
use holdfast_types::{
    DurationMs, EventId, Generation, RequestId, Timestamp, limits,
    plan::{Change, Lease, NodeRole, Transition},
    plan_lineage::Held,
};
use tokio::net::TcpListener;

const ENV: &str = "/v1/orgs/main/apps/shop/envs/prod/delete";
const APP: &str = "/v1/orgs/main/apps/shop/delete";
const IMAGE: &str = "registry.test/shop:1";

fn problem(error: ClientError) -> Problem {
    match error {
        ClientError::Problem(problem) => *problem,
        other => panic!("{other}"),
    }
}

async fn explain(test_server: &TestServer, path: &str) -> Result<Explained, Problem> {
    test_server.owner().explain_act(path, test_server.id(), &ActRequest::default()).await.map_err(problem)
}

async fn confirm_as(
    client: &Client,
    (path, id): (&str, RequestId),
    token: &str,
    acknowledge: &[&str],
) -> Result<ActDone, Problem> {
    let reason = if acknowledge.is_empty() { "" } else { "it burnt" }.to_owned();
    let body =
        ActRequest { reason, acknowledge: acknowledge.iter().map(|text| (*text).to_owned()).collect() };
    client.run_act::<ActDone>(path, id, Some((token, ConfirmedBy::Script)), &body).await.map_err(problem)
}

async fn confirm(test_server: &TestServer, path: &str, token: &str) -> Result<ActDone, Problem> {
    confirm_as(&test_server.owner(), (path, test_server.id()), token, &[]).await
}

async fn done(test_server: &TestServer, path: &str) -> ActDone {
    let explained = explain(test_server, path).await.expect("explained");
    confirm(test_server, path, &explained.token).await.expect("confirmed")
}

fn events_of(test_server: &TestServer, after: EventId) -> Vec<Event> {
    test_server.core.events(after, 100).expect("read").into_iter().map(|envelope| envelope.event).collect()
}

#[tokio::test]
async fn environment_is_deleted_once_as_explained() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    let instance = test_server.place(ONE).await;
    let head = test_server.core.head().event;
    let explained = explain(&test_server, ENV).await.expect("explained");
    assert_eq!(explained.act, "envs delete shop/prod");
    let text = format!("{:?} {:?} {}", explained.will, explained.irreversible, explained.facts);
    for part in
        ["shop.test", "2 of web", "which is under way, ends as failed", "its release;", &instance.to_string()]
    {
        assert!(text.contains(part), "{part} in {text}");
    }
    let bare = test_server
        .bare("POST", ENV)
        .bearer_auth(crate::http_api::test_server::OWNER)
        .json(&ActRequest::default());
    let bare = bare.header(routes::IDEMPOTENCY_KEY, test_server.id().to_string());
    let (status, refused) = crate::http_api::test_server::problem(bare).await;
    assert_eq!((status, refused.code), (428, Code::ConfirmationRequired));
    assert_eq!(test_server.core.head().event, head, "explaining and asking in vain change nothing");

    let id = test_server.id();
    let first = confirm_as(&test_server.owner(), (ENV, id), &explained.token, &[]).await.expect("done");
    let kinds: Vec<&str> = events_of(&test_server, head).iter().map(Event::kind).collect();
    assert_eq!(kinds, ["deploy.failed", "route.removed", "environment.deleted", "request.decided"]);
    let confirmed = events_of(&test_server, head).into_iter().find_map(|event| match event {
        Event::EnvironmentDeleted { confirmed, .. } => confirmed,
        _ => None,
    });
    assert!(
        confirmed.is_some_and(|by| matches!(by.actor, Actor::Token(_))),
        "who confirmed stands in the event"
    );
    // The same request again is told what came of it, and does nothing.
    let again = confirm_as(&test_server.owner(), (ENV, id), &explained.token, &[]).await.expect("as before");
    assert_eq!(again.event, first.event);
    assert_eq!(Some(test_server.core.head().event), first.event);
    let gone = explain(&test_server, ENV).await.expect_err("it is gone");
    assert_eq!(gone.code, Code::NotFound);
    assert_eq!(test_server.core.state().routes.len(), 0);
    assert_eq!(
        test_server
            .owner()
            .read(routes::APP, &[&name("main"), &name("shop")])
            .await
            .expect("the app stays")
            .envs,
        []
    );

    // The name is free, and a token that was used opens nothing, though it is for the same call.
    test_server.apply("registry.test/shop:2").await;
    let used = confirm(&test_server, ENV, &explained.token).await.expect_err("used");
    assert_eq!(used.code, Code::ConfirmationInvalid);
}

#[tokio::test]
async fn deploy_after_explanation_makes_it_stale() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    for path in [ENV, APP] {
        let explained = explain(&test_server, path).await.expect("explained");
        test_server.apply(&format!("registry.test/shop:{}", path.len())).await;
        let head = test_server.core.head().event;
        let stale = confirm(&test_server, path, &explained.token).await.expect_err("stale");
        assert_eq!((stale.code, stale.code.exit_code()), (Code::ConfirmationStale, 5));
        assert!(
            stale.detail.contains("newest deploy was dep_") && stale.detail.contains("of release"),
            "{stale:?}"
        );
        assert_eq!(test_server.core.head().event, head, "nothing was done");
    }
    // Instances placed meanwhile by the planner do not invalidate the confirmation.
    let explained = explain(&test_server, ENV).await.expect("explained");
    test_server.place(ONE).await;
    confirm(&test_server, ENV, &explained.token).await.expect("nothing that was shown has changed");
}

#[tokio::test]
async fn confirmation_token_is_bound_to_actor_ttl_and_server() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    let (org, other) = (crate::http_api::test_server::ORG, Secret::from_text("hf_second"));
    let token = NewToken { name: name("second"), hash: other.hash(), expires: None };
    let made = test_server.core.submit(
        Command::Token(TokenCommand::Create { org, role: Role::Owner, token }),
        Actor::System,
        None,
    );
    assert!(matches!(made.await, Answer::Executed { .. }));
    let head = test_server.core.head().event;
    let token = explain(&test_server, ENV).await.expect("explained").token;
    let by = |secret| test_server.client(secret);
    let second =
        confirm_as(&by("hf_second"), (ENV, test_server.id()), &token, &[]).await.expect_err("not theirs");
    assert_eq!(second.code, Code::ConfirmationInvalid);
    let viewer = confirm_as(&by(VIEWER), (ENV, test_server.id()), &token, &[]).await.expect_err("may not");
    assert_eq!(viewer.code, Code::Forbidden);
    let foreign = confirm_as(&by(FOREIGN), (ENV, test_server.id()), &token, &[]).await.expect_err("not seen");
    assert_eq!(foreign.code, Code::NotFound);
    let elsewhere = confirm(&test_server, APP, &token).await.expect_err("for another act");
    assert_eq!(elsewhere.code, Code::ConfirmationInvalid);

    let token = explain(&test_server, ENV).await.expect("explained").token;
    test_server.clock.advance(DurationMs::from_secs(121));
    assert_eq!(confirm(&test_server, ENV, &token).await.expect_err("late").code, Code::ConfirmationInvalid);

    // Another server over the same log, as after a restart.
    let token = explain(&test_server, ENV).await.expect("explained").token;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    tokio::spawn(serve(
        listener,
        router(test_server.core.clone(), Options::default()),
        test_server.shutdown.clone(),
    ));
    let restarted =
        Client::new(&url, Some(crate::http_api::test_server::OWNER.to_owned())).expect("a client");
    let unknown =
        confirm_as(&restarted, (ENV, test_server.id()), &token, &[]).await.expect_err("not known there");
    assert_eq!(unknown.code, Code::ConfirmationInvalid);
    assert_eq!(test_server.core.head().event, head, "nothing was done by any of them");
    confirm(&test_server, ENV, &token).await.expect("where it was given it is good");
}

#[tokio::test]
async fn empty_resource_is_deleted_without_confirmation() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    test_server.place(ONE).await;
    let token = explain(&test_server, APP).await.expect("explained").token;
    done(&test_server, ENV).await;
    let stale = confirm(&test_server, APP, &token).await.expect_err("there was something to lose");
    assert_eq!(stale.code, Code::ConfirmationStale);
    let explained = explain(&test_server, APP).await.expect("explained");
    assert_eq!((explained.token.as_str(), explained.touches[0].contains("no environment")), ("", true));
    let deleted: ActDone = test_server
        .owner()
        .run_act::<ActDone>(APP, test_server.id(), None, &ActRequest::default())
        .await
        .expect("done");
    let last = events_of(&test_server, EventId::new(deleted.event.expect("an event").get() - 2));
    assert!(matches!(last[0], Event::AppDeleted { confirmed: None, .. }), "{last:?}");
    assert!(test_server.owner().rows(routes::APPS, &[&name("main")]).await.expect("read").is_empty());
    test_server.apply(IMAGE).await;
    assert_eq!(
        test_server.owner().rows(routes::APPS, &[&name("main")]).await.expect("read").len(),
        1,
        "the name is free"
    );
}

async fn stopped(test_server: &TestServer, secret: &str) {
    let (state, node) = (test_server.core.state(), if secret == NODE_ONE { ONE } else { TWO });
    let changes = state.instances_on(node).flat_map(|(instance, found)| {
        let at = |nth, change| Transition {
            instance,
            sequence: found.report + nth,
            at: Timestamp::from_ms(1),
            change,
        };
        [at(1, Change::Stopped), at(2, Change::Collected)]
    });
    test_server.renew(secret, NodeRole::Agent, Generation::ZERO).await;
    test_server.node(secret).report(changes.collect()).await.expect("reported");
}

#[tokio::test]
async fn node_is_disabled_immediately_and_removed_when_empty() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    test_server.place(ONE).await;
    let path = |verb: &str| format!("/v1/nodes/one/{verb}");
    let early = explain(&test_server, &path("remove")).await.expect_err("in use");
    assert_eq!((early.code, early.hint.as_deref()), (Code::Conflict, Some("holdfast nodes disable one")));
    let explained = explain(&test_server, &path("disable")).await.expect("explained");
    let text = format!("{:?} {:?}", explained.will, explained.touches);
    assert!(text.contains("its 1 instances are stopped") && text.contains("shop/prod/web: 1 of 1"), "{text}");
    test_server.place(ONE).await;
    let stale =
        confirm(&test_server, &path("disable"), &explained.token).await.expect_err("one more is there");
    assert!(stale.detail.contains("instances was 1 (") && stale.detail.contains("and is 2 ("), "{stale:?}");
    done(&test_server, &path("disable")).await;
    assert_eq!(test_server.core.state().nodes[&ONE].state, NodeState::Disabled);
    let rows = test_server.owner().rows(routes::NODES, &[]).await.expect("rows");
    assert_eq!(rows.iter().find(|row| row.id == ONE).expect("listed").state, "disabled");
    let plan =
        test_server.node(NODE_ONE).edge_poll(Held::default()).await.expect("answered").expect("a plan");
    assert!(plan.routes.is_empty(), "its edge routes nothing");

    let denied = explain(&test_server, &path("remove")).await.expect_err("it still has instances");
    assert_eq!(denied.code, Code::Denied);
    assert!(denied.detail.contains("it still stops 2 instances"), "{denied:?}");
    stopped(&test_server, NODE_ONE).await;
    let denied = explain(&test_server, &path("remove")).await.expect_err("its edge has said nothing");
    assert!(denied.detail.contains("its edge has not said"), "{denied:?}");
    let held = Some(plan.name());
    let lease = Lease {
        role: NodeRole::Edge,
        generation: plan.generation,
        held,
        pressure: None,
        running: Vec::new(),
        notes: std::collections::BTreeMap::new(),
        draining: Vec::new(),
        ports: Default::default(),
        images: None,
        volumes: None,
    };
    test_server.node(NODE_ONE).renew(&lease).await.expect("renewed");
    done(&test_server, &path("remove")).await;
    assert!(!test_server.core.state().nodes.contains_key(&ONE));
    let refused = test_server.node(NODE_ONE).renew(&lease).await.expect_err("its credential is dead");
    assert_eq!(refused.code(), Some(Code::Unauthenticated));
    test_server.renew(NODE_TWO, NodeRole::Agent, Generation::ZERO).await;
}

#[tokio::test]
async fn unreachable_node_is_removed_with_override() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    test_server.apply(IMAGE).await;
    test_server.place(TWO).await;
    let offline =
        Command::Node(NodeCommand::SetHealth { node: TWO, health: holdfast_domain::NodeHealth::Offline });
    assert!(matches!(test_server.core.submit(offline, Actor::System, None).await, Answer::Executed { .. }));
    done(&test_server, "/v1/nodes/two/disable").await;
    let path = "/v1/nodes/two/remove";
    let explained = explain(&test_server, path).await.expect("explained");
    assert_eq!(explained.overrides[0].invariant, "partial_view_removes_nothing");
    let silent = confirm(&test_server, path, &explained.token).await.expect_err("nothing is acknowledged");
    assert_eq!(silent.code, Code::AcknowledgementRequired);
    let by = (path, test_server.id());
    let token = explained.token.as_str();
    let unexplained = confirm_as(&test_server.owner(), by, token, &["two is off"]).await;
    assert_eq!(unexplained.expect_err("the reason is of another request").code, Code::ConfirmationInvalid);
    let body = ActRequest { reason: "it burnt".into(), acknowledge: Vec::new() };
    let explained = test_server.owner().explain_act(path, test_server.id(), &body).await.expect("explained");
    confirm_as(&test_server.owner(), (path, test_server.id()), &explained.token, &["two is off"])
        .await
        .expect("removed");
    let state = test_server.core.state();
    assert!(!state.nodes.contains_key(&TWO) && state.instances.is_empty());
}

#[tokio::test]
async fn flapping_node_is_disabled_as_explained() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    let explained = explain(&test_server, "/v1/nodes/two/disable").await.expect("explained");
    for health in [
        holdfast_domain::NodeHealth::Offline,
        holdfast_domain::NodeHealth::Reachable,
        holdfast_domain::NodeHealth::Offline,
    ] {
        let changed = test_server
            .core
            .submit(Command::Node(NodeCommand::SetHealth { node: TWO, health }), Actor::System, None)
            .await;
        assert!(matches!(changed, Answer::Executed { .. }), "{changed:?}");
    }
    confirm(&test_server, "/v1/nodes/two/disable", &explained.token)
        .await
        .expect("nobody decided anything since");
    // What has to be said before it is removed depends on whether it is heard.
    let body = ActRequest { reason: "it burnt".into(), acknowledge: Vec::new() };
    let path = "/v1/nodes/two/remove";
    let explained = test_server.owner().explain_act(path, test_server.id(), &body).await.expect("explained");
    let back =
        Command::Node(NodeCommand::SetHealth { node: TWO, health: holdfast_domain::NodeHealth::Reachable });
    assert!(matches!(test_server.core.submit(back, Actor::System, None).await, Answer::Executed { .. }));
    let token = explained.token.as_str();
    let stale = confirm_as(&test_server.owner(), (path, test_server.id()), token, &["two is off"]).await;
    let stale = stale.expect_err("it is heard");
    assert_eq!(stale.code, Code::ConfirmationStale);
    assert!(stale.detail.contains("health was offline and is reachable"), "{stale:?}");
}

#[tokio::test]
async fn oversized_action_is_reported_before_confirmation() {
    let test_server = TestServer::audited(&SimDisk::new(1)).await;
    let routes = limits::ROUTES;
    let envs = limits::COMMAND_EVENTS / routes + 1;
    for env in 0..envs {
        let mut request = crate::http_api::test_server::shop(IMAGE);
        request.env = name(&format!("e{env}"));
        let route = request.manifest.routes[0].clone();
        request.manifest.routes = (0..routes)
            .map(|nth| {
                let mut route = route.clone();
                route.host = Some(format!("r{nth}.e{env}.test").parse().expect("a host"));
                route
            })
            .collect();
        test_server
            .owner()
            .write(routes::APPLY, &[&name("main")], test_server.id(), &request)
            .await
            .expect("applied");
    }
    let large = explain(&test_server, APP).await.expect_err("more than one act may be");
    assert_eq!(large.code, Code::TooMany);
    assert_eq!(
        large.hint.as_deref(),
        Some("delete environments of it first: holdfast envs delete e0 --app shop")
    );
    for env in ["e0", "e1"] {
        done(&test_server, &format!("/v1/orgs/main/apps/shop/envs/{env}/delete")).await;
    }
    done(&test_server, APP).await;
    assert!(test_server.owner().rows(routes::APPS, &[&name("main")]).await.expect("read").is_empty());
}
