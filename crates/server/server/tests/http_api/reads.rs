//! Reads: their content, the event they reflect, and waiting for an event.

use crate::http_api::test_server::*;
use holdfast_api::{Code, DeployState, Page, ReleaseRow, routes};
use holdfast_domain::{Actor, Command, InstanceCommand};
use holdfast_types::{
    EventId, InstanceId, NodeId, Timestamp,
    plan::{Change, Transition},
};

pub async fn report(api: &TestServer, node: NodeId, instance: InstanceId, sequence: u64, change: Change) {
    let transition = Transition { instance, sequence, at: Timestamp::from_ms(1), change };
    let command = Command::Instance(InstanceCommand::Report { node, transitions: vec![transition] });
    api.core.submit(command, Actor::Node(node), None).await;
}

#[tokio::test]
async fn read_after_write_is_consistent_and_reports_event_id() {
    let api = TestServer::start().await;
    for round in 1..20_u64 {
        let receipt = api.apply(&format!("registry.test/shop:{round}")).await;
        let reader = api.owner().at_least(receipt.event);
        let status = reader.read(routes::ENV, SHOP_PROD).await.expect("a status");
        assert!(status.event >= receipt.event);
        assert_eq!(status.release.expect("a release").number, round);
        let views = api.owner().rows(routes::VIEWS, &[]).await.expect("views");
        assert!(views.iter().all(|view| view.checkpoint >= receipt.event), "{views:?}");
    }
}

#[tokio::test]
async fn read_at_unwritten_event_fails_with_event_ahead() {
    let api = TestServer::start().await;
    let nowhere = api.owner().at_least(EventId::new(1_000_000));
    let error = nowhere.rows(routes::APPS, MAIN_ORG).await.expect_err("not there");
    assert_eq!(error.code(), Some(Code::EventAhead));
}

#[tokio::test]
async fn status_counts_desired_placed_and_ready() {
    let api = TestServer::with_shop().await;
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert!(!status.converged && !status.why.is_empty());
    let instance = api.place(ONE).await;
    report(&api, ONE, instance, 1, Change::Booting).await;
    report(&api, ONE, instance, 2, Change::Ready).await;
    let failing = api.place(TWO).await;
    let reason = holdfast_types::plan::Reason::ImageNotFound;
    report(&api, TWO, failing, 1, Change::Failed { reason, detail: "no such image".into() }).await;
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    let web = &status.processes[0];
    assert_eq!((web.desired, web.placed, web.ready, web.current, web.failing), (2, 2, 1, 1, 1), "{web:?}");
    assert_eq!(status.routes[0].backends.len(), 1);
    let rows = api.owner().rows(routes::INSTANCES, SHOP_PROD).await.expect("instances");
    let failed = rows.iter().find(|row| row.id == failing).expect("listed");
    assert_eq!((failed.state.as_str(), failed.reason, failed.node.as_str()), ("failed", Some(reason), "two"));
    let explained = api.owner().read(routes::EXPLAIN, SHOP_PROD).await.expect("an explanation");
    assert!(explained.health >= holdfast_types::EnvHealth::Degraded, "{explained:?}");
    assert_eq!((explained.health, explained.summary), (status.verdict.health, status.verdict.summary));
    let routes = api.owner().rows(routes::ROUTES, MAIN_ORG).await.expect("routes");
    assert_eq!(routes[0].backends[0].instance, instance);
}

#[tokio::test]
async fn deploy_list_includes_outcomes() {
    let api = TestServer::start().await;
    for image in ["registry.test/shop:1", "registry.test/shop:2", "registry.test/shop:3"] {
        api.apply(image).await;
    }
    let deploys = api.owner().rows(routes::DEPLOYS, SHOP_PROD).await.expect("deploys");
    let shown: Vec<_> =
        deploys.iter().map(|deploy| (deploy.release, deploy.state, deploy.ended.is_some())).collect();
    let expected =
        [(3, DeployState::Started, false), (2, DeployState::Failed, true), (1, DeployState::Failed, true)];
    assert_eq!(shown, expected);
    let oldest = &deploys[2];
    assert!(oldest.superseded_by.is_some(), "{oldest:?}");
    let one = api
        .owner()
        .read(routes::DEPLOY_ONE, &[&"main", &"shop", &"prod", &oldest.id])
        .await
        .expect("the same");
    assert_eq!(one, *oldest);
}

#[tokio::test]
async fn lists_are_paginated() {
    let api = TestServer::start().await;
    for image in 1..=7 {
        api.apply(&format!("registry.test/shop:{image}")).await;
    }
    let mut numbers = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/v1/orgs/main/apps/shop/envs/prod/releases?limit=3{cursor}");
        let page: Page<ReleaseRow> = api.bare("GET", &path).bearer_auth(VIEWER).fetch_json().await;
        assert!(page.rows.len() <= 3);
        numbers.extend(page.rows.iter().map(|row| row.number));
        match page.next {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    assert_eq!(numbers, [7, 6, 5, 4, 3, 2, 1]);
    assert_eq!(api.owner().rows(routes::APPS, MAIN_ORG).await.expect("apps")[0].envs, [name("prod")]);
    assert_eq!(
        api.owner().rows(routes::ENVS, &[&name("main"), &name("shop")]).await.expect("envs")[0].release,
        Some(7)
    );
}
