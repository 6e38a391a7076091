//! Deleting apps and environments, disabling and removing nodes: previewed, confirmed, executed once.

use crate::http_api::test_server::*;
use holdfast_api::{ActDone, ActRequest, Client, Code, ConfirmedBy, Explained, Problem, TokenRole, routes};
use holdfast_domain::{Actor, Event, NodeHealth, state::NodeState};
use holdfast_golden::assert_wording;
use holdfast_server::{Options, router};
use holdfast_types::{
    DurationMs, EventId, Generation, RequestId, Timestamp, limits,
    plan::{Change, Lease, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use tokio::net::TcpListener;

const ENV: &str = "/v1/orgs/main/apps/shop/envs/prod/delete";
const APP: &str = "/v1/orgs/main/apps/shop/delete";

async fn explain(api: &TestServer, path: &str) -> Result<Explained, Problem> {
    api.owner().explain_act(path, api.id(), &ActRequest::default()).await.map_err(into_problem)
}

async fn confirm_as(
    client: &Client,
    path: &str,
    id: RequestId,
    token: &str,
    acknowledge: &[&str],
) -> Result<ActDone, Problem> {
    let reason = if acknowledge.is_empty() { "" } else { "it burnt" }.to_owned();
    let body = ActRequest {
        purge: false,
        reason,
        acknowledge: acknowledge.iter().map(|text| (*text).to_owned()).collect(),
    };
    client.run_act::<ActDone>(path, id, Some((token, ConfirmedBy::Script)), &body).await.map_err(into_problem)
}

async fn confirm(api: &TestServer, path: &str, token: &str) -> Result<ActDone, Problem> {
    confirm_as(&api.owner(), path, api.id(), token, &[]).await
}

async fn done(api: &TestServer, path: &str) -> ActDone {
    let explained = explain(api, path).await.expect("explained");
    confirm(api, path, &explained.token).await.expect("confirmed")
}

fn events_of(api: &TestServer, after: EventId) -> Vec<Event> {
    api.core.events(after, 100).expect("read").into_iter().map(|envelope| envelope.event).collect()
}

#[tokio::test]
async fn environment_is_deleted_once_as_explained() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    api.place(ONE).await;
    let head = api.head();
    let explained = explain(&api, ENV).await.expect("explained");
    assert_eq!(explained.act, "envs delete shop/prod");
    let text = explained.will.join("\n");
    for part in ["shop.test", "shop/prod with 2 instances"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert_wording!(
        "deleting an environment",
        [&explained.will[..], &explained.irreversible[..]].concat().join("\n")
    );
    let bare = api.bare("POST", ENV).bearer_auth(OWNER).json(&ActRequest::default()).request_id(api.id());
    let (status, refused) = problem(bare).await;
    assert_eq!((status, refused.code), (428, Code::ConfirmationRequired));
    assert_eq!(api.head(), head, "explaining and asking in vain change nothing");

    let id = api.id();
    let first = confirm_as(&api.owner(), ENV, id, &explained.token, &[]).await.expect("done");
    let kinds: Vec<&str> = events_of(&api, head).iter().map(Event::kind).collect();
    assert_eq!(
        kinds,
        ["environment.kept", "deploy.failed", "route.removed", "environment.deleted", "request.decided"]
    );
    let confirmed = events_of(&api, head).into_iter().find_map(|event| match event {
        Event::EnvironmentDeleted { confirmed, .. } => confirmed,
        _ => None,
    });
    assert!(
        confirmed.is_some_and(|by| matches!(by.actor, Actor::Token(_))),
        "who confirmed stands in the event"
    );
    // A retry gets the original outcome and has no effect.
    let again = confirm_as(&api.owner(), ENV, id, &explained.token, &[]).await.expect("as before");
    assert_eq!(again.event, first.event);
    assert_eq!(Some(api.head()), first.event);
    let gone = explain(&api, ENV).await.expect_err("it is gone");
    assert_eq!(gone.code, Code::NotFound);
    assert_eq!(api.core.state().routes.len(), 0);
    assert_eq!(
        api.owner().read(routes::APP, &[&name("main"), &name("shop")]).await.expect("the app stays").envs,
        []
    );

    // The name can be reused, but a spent confirmation token cannot, even for the same call.
    api.apply("registry.test/shop:2").await;
    let used = confirm(&api, ENV, &explained.token).await.expect_err("used");
    assert_eq!(used.code, Code::ConfirmationInvalid);
}

#[tokio::test]
async fn deploy_after_explanation_makes_it_stale() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    for (path, label) in [(ENV, "newer deploy of an environment"), (APP, "newer deploy of an app")] {
        let explained = explain(&api, path).await.expect("explained");
        api.apply(&format!("registry.test/shop:{}", path.len())).await;
        let head = api.head();
        let stale = confirm(&api, path, &explained.token).await.expect_err("stale");
        assert_eq!((stale.code, stale.code.exit_code()), (Code::ConfirmationStale, 5));
        assert!(stale.detail.contains("dep_"), "{stale:?}");
        assert_wording!(label, stale.detail);
        assert_eq!(api.head(), head, "nothing was done");
    }
    // Instances placed meanwhile by the planner do not invalidate the confirmation.
    let explained = explain(&api, ENV).await.expect("explained");
    api.place(ONE).await;
    confirm(&api, ENV, &explained.token).await.expect("nothing that was shown has changed");
}

#[tokio::test]
async fn confirmation_token_is_bound_to_actor_ttl_and_server() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    let other = api.create_token(TokenRole::Owner).await.secret;
    let head = api.head();
    let token = explain(&api, ENV).await.expect("explained").token;
    let second = confirm_as(&api.client(&other), ENV, api.id(), &token, &[]).await.expect_err("not theirs");
    assert_eq!(second.code, Code::ConfirmationInvalid);
    let viewer = confirm_as(&api.client(VIEWER), ENV, api.id(), &token, &[]).await.expect_err("may not");
    assert_eq!(viewer.code, Code::Forbidden);
    let foreign = confirm_as(&api.client(FOREIGN), ENV, api.id(), &token, &[]).await.expect_err("not seen");
    assert_eq!(foreign.code, Code::NotFound);
    let elsewhere = confirm(&api, APP, &token).await.expect_err("for another action");
    assert_eq!(elsewhere.code, Code::ConfirmationInvalid);

    let token = explain(&api, ENV).await.expect("explained").token;
    api.clock.advance(DurationMs::from_secs(121));
    assert_eq!(confirm(&api, ENV, &token).await.expect_err("late").code, Code::ConfirmationInvalid);

    // Another server over the same log, as after a restart.
    let token = explain(&api, ENV).await.expect("explained").token;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = pinned_url(listener.local_addr().expect("bound"));
    tokio::spawn(serve_pinned(listener, router(api.core.clone(), Options::default()), api.shutdown.clone()));
    let restarted = Client::new(&url, Some(OWNER.to_owned())).expect("a client");
    let unknown = confirm_as(&restarted, ENV, api.id(), &token, &[]).await.expect_err("not known there");
    assert_eq!(unknown.code, Code::ConfirmationInvalid);
    assert_eq!(api.head(), head, "nothing was done by any of them");
    confirm(&api, ENV, &token).await.expect("valid on the issuing server");
}

#[tokio::test]
async fn empty_resource_is_deleted_without_confirmation() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    api.place(ONE).await;
    let token = explain(&api, APP).await.expect("explained").token;
    done(&api, ENV).await;
    let stale = confirm(&api, APP, &token).await.expect_err("there was something to lose");
    assert_eq!(stale.code, Code::ConfirmationStale);
    let explained = explain(&api, APP).await.expect("explained");
    assert_eq!(explained.token, "");
    assert_wording!("empty app", explained.touches[0]);
    let deleted: ActDone =
        api.owner().run_act::<ActDone>(APP, api.id(), None, &ActRequest::default()).await.expect("done");
    let last = events_of(&api, EventId::new(deleted.event.expect("an event").get() - 2));
    assert!(matches!(last[0], Event::AppDeleted { confirmed: None, .. }), "{last:?}");
    assert!(api.owner().rows(routes::APPS, MAIN_ORG).await.expect("read").is_empty());
    api.apply(IMAGE).await;
    assert_eq!(api.owner().rows(routes::APPS, MAIN_ORG).await.expect("read").len(), 1, "the name is free");
}

async fn stopped(api: &TestServer, secret: &str) {
    let state = api.core.state();
    let node = if secret == NODE_ONE { ONE } else { TWO };
    let changes = state.instances_on(node).flat_map(|(instance, found)| {
        let at = |nth, change| Transition {
            instance,
            sequence: found.report + nth,
            at: Timestamp::from_ms(1),
            change,
        };
        [at(1, Change::Stopped), at(2, Change::Collected)]
    });
    api.renew(secret, NodeRole::Agent, Generation::ZERO).await;
    api.node(secret).report(changes.collect()).await.expect("reported");
}

#[tokio::test]
async fn node_is_disabled_immediately_and_removed_when_empty() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    api.place(ONE).await;
    let path = |verb: &str| format!("/v1/nodes/one/{verb}");
    let early = explain(&api, &path("remove")).await.expect_err("in use");
    assert_eq!((early.code, early.hint.as_deref()), (Code::Conflict, Some("holdfast nodes disable one")));
    let explained = explain(&api, &path("disable")).await.expect("explained");
    let text = [&explained.will[..], &explained.touches[..]].concat().join("\n");
    assert!(text.contains(" 1 ") && text.contains("shop/prod/web: 1 of 1"), "{text}");
    assert_wording!("disabling a node", text);
    api.place(ONE).await;
    let stale = confirm(&api, &path("disable"), &explained.token).await.expect_err("one more is there");
    assert!(stale.detail.contains(" 1 (") && stale.detail.contains(" 2 ("), "{stale:?}");
    assert!(stale.detail.contains("instances"), "the fact that has changed is named: {stale:?}");
    done(&api, &path("disable")).await;
    assert_eq!(api.core.state().nodes[&ONE].state, NodeState::Disabled);
    let rows = api.owner().rows(routes::NODES, &[]).await.expect("rows");
    assert_eq!(
        rows.iter().find(|row| row.id == ONE).expect("listed").state,
        holdfast_api::NodeState::Disabled
    );
    let plan = api.node(NODE_ONE).edge_poll(PlanVersion::default()).await.expect("answered").expect("a plan");
    assert!(plan.routes.is_empty(), "its edge routes nothing");

    let denied = explain(&api, &path("remove")).await.expect_err("it still has instances");
    assert_eq!(denied.code, Code::Denied);
    assert!(denied.detail.contains(" 2 "), "{denied:?}");
    assert_wording!("instances are stopping", denied.detail);
    stopped(&api, NODE_ONE).await;
    let denied = explain(&api, &path("remove")).await.expect_err("its edge has not reported");
    assert_wording!("edge is behind", denied.detail);
    let lease = Lease { held: Some(plan.name()), ..lease(NodeRole::Edge, plan.generation) };
    api.node(NODE_ONE).renew(&lease).await.expect("renewed");
    done(&api, &path("remove")).await;
    assert!(!api.core.state().nodes.contains_key(&ONE));
    let refused = api.node(NODE_ONE).renew(&lease).await.expect_err("its credential is dead");
    assert_eq!(refused.code(), Some(Code::Unauthenticated));
    api.renew(NODE_TWO, NodeRole::Agent, Generation::ZERO).await;
}

#[tokio::test]
async fn unreachable_node_is_removed_with_override() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    api.place(TWO).await;
    api.set_health(TWO, NodeHealth::Offline).await;
    done(&api, "/v1/nodes/two/disable").await;
    let path = "/v1/nodes/two/remove";
    let explained = explain(&api, path).await.expect("explained");
    assert_eq!(explained.overrides[0].invariant, "partial_view_removes_nothing");
    let silent = confirm(&api, path, &explained.token).await.expect_err("nothing is acknowledged");
    assert_eq!(silent.code, Code::AcknowledgementRequired);
    let token = explained.token.as_str();
    let unexplained = confirm_as(&api.owner(), path, api.id(), token, &["two is off"]).await;
    assert_eq!(unexplained.expect_err("the reason is of another request").code, Code::ConfirmationInvalid);
    let body = ActRequest { reason: "it burnt".into(), ..ActRequest::default() };
    let explained = api.owner().explain_act(path, api.id(), &body).await.expect("explained");
    confirm_as(&api.owner(), path, api.id(), &explained.token, &["two is off"]).await.expect("removed");
    let state = api.core.state();
    assert!(!state.nodes.contains_key(&TWO) && state.instances.is_empty());
}

#[tokio::test]
async fn flapping_node_is_disabled_as_explained() {
    let api = TestServer::audited().await;
    let explained = explain(&api, "/v1/nodes/two/disable").await.expect("explained");
    for health in [NodeHealth::Offline, NodeHealth::Reachable, NodeHealth::Offline] {
        api.set_health(TWO, health).await;
    }
    confirm(&api, "/v1/nodes/two/disable", &explained.token).await.expect("it is not stale");
    // The acknowledgements required for removal depend on whether the node is reachable.
    let body = ActRequest { reason: "it burnt".into(), ..ActRequest::default() };
    let path = "/v1/nodes/two/remove";
    let explained = api.owner().explain_act(path, api.id(), &body).await.expect("explained");
    api.set_health(TWO, NodeHealth::Reachable).await;
    let token = explained.token.as_str();
    let stale = confirm_as(&api.owner(), path, api.id(), token, &["two is off"]).await;
    let stale = stale.expect_err("the node is reachable");
    assert_eq!(stale.code, Code::ConfirmationStale);
    assert_wording!("node is back", stale.detail);
}

#[tokio::test]
async fn oversized_action_is_reported_before_confirmation() {
    let api = TestServer::audited().await;
    let routes = limits::ROUTES;
    let envs = limits::COMMAND_EVENTS / routes + 1;
    for env in 0..envs {
        let mut request = shop(IMAGE);
        request.env = name(&format!("e{env}"));
        let route = request.manifest.routes[0].clone();
        request.manifest.routes = (0..routes)
            .map(|nth| {
                let mut route = route.clone();
                route.host = Some(format!("r{nth}.e{env}.test").parse().expect("a host"));
                route
            })
            .collect();
        api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    }
    let large = explain(&api, APP).await.expect_err("too large for one action");
    assert_eq!(large.code, Code::TooMany);
    assert_eq!(
        large.hint.as_deref(),
        Some("delete some of its environments first: holdfast envs delete e0 --app shop")
    );
    for env in ["e0", "e1"] {
        done(&api, &format!("/v1/orgs/main/apps/shop/envs/{env}/delete")).await;
    }
    done(&api, APP).await;
    assert!(api.owner().rows(routes::APPS, MAIN_ORG).await.expect("read").is_empty());
}
