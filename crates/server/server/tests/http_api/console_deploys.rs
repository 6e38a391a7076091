//! The summary of an app, the timeline of a deploy, and rolling back in the console.

use crate::http_api::{
    console::{Visitor, hidden},
    reads::report,
    scopes::secret_on,
    test_server::*,
};
use holdfast_api::{DeployTimeline, RestartRequest, TokenRole, routes};
use holdfast_domain::{Command, DeployCommand, DeployFailure, InstanceCommand};
use holdfast_golden::{assert_wording, element_text};
use holdfast_types::{
    DeployId, DurationMs, Generation, InstanceId,
    manifest::RouteMode,
    plan::{Change, Lease, NodeRole, Reason},
    sleep::SleepState,
};
use reqwest::StatusCode;

const PROD: &str = "/apps/shop/prod";

fn latest(api: &TestServer) -> DeployId {
    api.core.state().envs[&api.env()].latest.expect("a deploy")
}

async fn succeed(api: &TestServer) {
    let deploy = latest(api);
    api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
    api.core.wait_for(api.head()).await.expect("in the views");
}

/// Places an instance that reports these changes, one each second.
async fn run(api: &TestServer, changes: Vec<Change>) -> InstanceId {
    let instance = api.place(ONE).await;
    for (sequence, change) in (1..).zip(changes) {
        api.clock.advance(DurationMs::from_secs(1));
        report(api, ONE, instance, sequence, change).await;
    }
    instance
}

async fn timeline(api: &TestServer, deploy: DeployId) -> DeployTimeline {
    api.owner()
        .read(routes::DEPLOY_TIMELINE, &[&"main", &"shop", &"prod", &deploy])
        .await
        .expect("a timeline")
}

#[tokio::test]
async fn timeline_outlives_instances_and_newer_deploys() {
    let api = TestServer::with_shop().await;
    let old = run(&api, vec![Change::Booting]).await;
    succeed(&api).await;
    api.apply("registry.test/shop:2").await;
    let deploy = latest(&api);
    let reason = Reason::Exited;
    let detail = "<i>exit status 3".to_owned();
    let crash = Change::Crashed { reason, detail: detail.clone(), restarts: 1 };
    let crashed = run(&api, vec![Change::Preparing, Change::Booting, crash]).await;
    let well = run(&api, vec![Change::Booting, Change::Ready]).await;
    api.submit(Command::Instance(InstanceCommand::Drain { instance: old })).await;
    api.clock.advance(DurationMs::from_secs(12));
    let failure = DeployFailure::Attempts { reason, detail };
    api.submit(Command::Deploy(DeployCommand::Fail { deploy, failure })).await;
    api.core.wait_for(api.head()).await.expect("in the views");
    let owner = Visitor::new(&api, OWNER).await;
    assert!(owner.page(PROD).await.contains(&format!("/deploys/{deploy}\">Show why it failed")));
    let before = timeline(&api, deploy).await;

    for instance in [old, crashed, well] {
        report(&api, ONE, instance, 9, Change::Collected).await;
    }
    api.apply("registry.test/shop:3").await;
    let after = timeline(&api, deploy).await;
    assert_eq!(after, before);
    let bars = after.bars.iter().map(|bar| {
        let phases: Vec<&str> = bar.phases.iter().map(|phase| phase.name.as_str()).collect();
        format!("{} {} {}: {}", bar.process, bar.release, bar.node, phases.join(" "))
    });
    assert_eq!(
        bars.collect::<Vec<_>>(),
        [
            "web 2 one: waiting pulling starting failed",
            "web 2 one: waiting starting ready stable",
            "web 1 one: draining"
        ]
    );
    assert_eq!((after.failed, after.previous_release), (Some(crashed), Some(1)));
    assert!(after.changes.iter().any(|it| it.after.as_deref() == Some("registry.test/shop:2")), "{after:?}");
    let text = owner.page(&format!("{PROD}/deploys/{deploy}")).await;
    let order =
        ["&lt;i&gt;exit status 3", "Last output of", "class=\"deploy-bars\"", "Changes from release 1"];
    let order = order.map(|part| text.find(part).unwrap_or_else(|| panic!("{part}: {text}")));
    assert!(order.is_sorted() && !text.contains("<i>exit"), "{text}");
}

#[tokio::test]
async fn slow_start_is_no_health_timeout() {
    let api = TestServer::with_shop().await;
    let deploy = latest(&api);
    let wait = Change::Waiting { reason: Reason::HealthTimeout, detail: "nothing listens".to_owned() };
    let instance = run(&api, vec![Change::Booting, wait]).await;
    api.core.wait_for(api.head()).await.expect("in the views");

    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert_eq!((status.processes[0].starting, status.processes[0].failing), (1, 0));
    let row = api.owner().rows(routes::INSTANCES, SHOP_PROD).await.expect("instances").remove(0);
    assert_eq!((row.reason, row.detail.as_deref()), (None, Some("not ready: nothing listens")));
    assert_eq!(timeline(&api, deploy).await.bars[0].reason, row.detail);

    report(&api, ONE, instance, 3, Change::Ready).await;
    succeed(&api).await;
    assert_eq!(timeline(&api, deploy).await.bars[0].reason, None);
}

#[tokio::test]
async fn asleep_instance_does_not_show_the_time_of_its_start() {
    let api = TestServer::start().await;
    let mut request = shop(IMAGE);
    request.manifest.sleep_after = Some(DurationMs::from_secs(180));
    request.manifest.routes[0].mode = Some(RouteMode::Http);
    request.manifest.processes.values_mut().for_each(|process| process.replicas = 1);
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let instance = run(&api, vec![Change::Booting, Change::Ready]).await;
    succeed(&api).await;

    let owner = Visitor::new(&api, OWNER).await;
    let path = format!("{PROD}/instances/{instance}");
    assert!(owner.page(&path).await.contains("State changed"));

    let asleep = [(api.env(), SleepState::Asleep)].into();
    api.node(NODE_ONE)
        .renew(&Lease { asleep, ..lease(NodeRole::Agent, Generation::ZERO) })
        .await
        .expect("renewed");
    let page = owner.page(&path).await;
    assert!(page.contains("asleep") && !page.contains("State changed"), "{page}");
    let row = api.owner().rows(routes::INSTANCES, SHOP_PROD).await.expect("instances").remove(0);
    assert_eq!(row.state_since(), None);
}

#[tokio::test]
async fn rollback_pins_its_release_and_names_who_asked() {
    let api = TestServer::with_shop().await;
    succeed(&api).await;
    let token = api.create_token(TokenRole::Developer).await;
    let developer = Visitor::new(&api, &token.secret).await;
    let page = format!("{PROD}/rollback");
    let text = developer.page(&page).await;
    assert!(!text.contains("/do/rollback"), "{text}");
    assert_wording!("no earlier release", element_text(&text, &["id=\"rollback\"", "<h2>"]));
    api.apply("registry.test/shop:2").await;
    succeed(&api).await;
    assert!(!developer.page(&format!("{page}?release=2")).await.contains("/do/rollback"));
    let text = developer.page(&page).await;
    let question = element_text(&text, &["id=\"rollback\"", "<h2>"]);
    assert!(question.contains(" 1") && text.contains("shop:2 → registry.test/shop:1"), "{text}");
    assert_wording!("question", question);

    // The default would be release 2 by now.
    api.apply("registry.test/shop:3").await;
    let names = ["app", "env", "release", "request_id", "to_page"];
    let values = names.map(|name| hidden(&text, "rollback", name));
    let fields: Vec<(&str, &str)> = names.into_iter().zip(values.iter().map(String::as_str)).collect();
    let (status, text) = developer.post("rollback", &fields).await;
    assert_eq!(status, StatusCode::OK, "{text}");
    assert!(text.contains("id=\"rollout\"") && text.contains("Rollback to release 1"), "{text}");
    let serving =
        async || api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status").serving.expect("one");
    assert_eq!(serving().await.release, 2, "the rollback has not succeeded yet");
    succeed(&api).await;
    let rollback = latest(&api);

    api.revoke(token.id).await;
    api.write(routes::RESTART, SHOP_PROD, &RestartRequest::default()).await.expect("restarted");
    succeed(&api).await;
    let serving = serving().await;
    assert_eq!((serving.release, serving.deploy, serving.by.as_str()), (1, rollback, "developer"));
}

#[tokio::test]
async fn deploys_of_another_environment_stay_hidden() {
    let api = TestServer::with_shop().await;
    let deploy = latest(&api);
    api.apply_to("staging", "registry.test/shop:staging", None).await;
    let secret = secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await;
    let visitor = Visitor::new(&api, &secret).await;
    let client = api.client(&secret);
    assert!(visitor.page("/apps/shop/staging/deploys").await.contains("shop:staging"));
    let foreign = ["", "/deploys", "/rollback"].map(|below| format!("{PROD}{below}"));
    for path in foreign.into_iter().chain([format!("/apps/shop/staging/deploys/{deploy}")]) {
        let response = visitor.get(&path).await;
        assert!(response.status().is_client_error(), "{path}");
        assert!(!response.text().await.expect("a page").contains(IMAGE), "{path}");
    }
    let through_own = client.read(routes::DEPLOY_TIMELINE, &[&"main", &"shop", &"staging", &deploy]).await;
    assert_eq!(code(through_own), holdfast_api::Code::NotFound);
}

#[tokio::test]
async fn deploy_names_an_instance_that_was_killed_after_it() {
    let api = TestServer::with_shop().await;
    let old = run(&api, vec![Change::Preparing, Change::Booting]).await;
    succeed(&api).await;
    api.apply("registry.test/shop:2").await;
    api.submit(Command::Instance(InstanceCommand::Drain { instance: old })).await;
    api.submit(Command::Instance(InstanceCommand::Release { instance: old, forced: false })).await;
    succeed(&api).await;

    let deploy = latest(&api);
    let read = async || api.owner().read(routes::DEPLOY_ONE, &[&"main", &"shop", &"prod", &deploy]).await;
    assert_eq!(read().await.expect("a deploy").stopping, 1);

    report(&api, ONE, old, 3, Change::killed_after_grace("outlasted stop_grace".to_owned())).await;
    report(&api, ONE, old, 4, Change::Stopped).await;
    api.core.wait_for(api.head()).await.expect("in the views");
    let row = read().await.expect("a deploy");
    assert_eq!((row.stopping, row.failures), (0, 0));
    assert_eq!(row.killed, ["an old instance of web outlasted stop_grace"]);

    let page = Visitor::new(&api, OWNER).await.page(&format!("{PROD}/deploys/{deploy}")).await;
    assert!(page.contains(&row.killed[0]), "{page}");
}
