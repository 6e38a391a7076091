//! Staged rollouts through the API: who may start them, which release readers get, and automatic steps.

use crate::http_api::{
    config::{SHOP, path, server_with, set, staged},
    server::{RealServer, id, server_config},
    test_server::*,
};
use holdfast_api::{
    Client, ClientError, ClientHeard, ClientHeartbeat, Code, ExplainQuery, Receipt, RolloutAct,
    RolloutRequest, RolloutRow, StagedWriteRequest, StagesRequest, WatchQuery, routes,
};
use holdfast_golden::assert_wording;
use holdfast_types::EventId;

/// A write of `a` in these stages.
fn write_of(value: &str, stages: &str) -> StagedWriteRequest {
    staged(vec![set("a", value)], stages)
}

async fn roll_out(api: &TestServer, value: &str, stages: &str) -> Result<Receipt, ClientError> {
    api.write(routes::CONFIG_ROLLOUT_WRITE, SHOP, &write_of(value, stages)).await
}

async fn rollout(client: &Client) -> Option<RolloutRow> {
    client.read(routes::CONFIG_ROLLOUT, SHOP).await.expect("an answer").rollout
}

async fn report(client: &Client, word: ClientHeartbeat) -> Result<ClientHeard, ClientError> {
    client.post(routes::CONFIG_CLIENT_HEARD, SHOP, &word).await
}

/// A server where `a` is `old` in the namespace `shop`, which an instance on node one reads.
async fn server_with_instance() -> TestServer {
    let api = server_with(&["shop"]).await;
    roll_out(&api, "old", "").await.expect("written");
    let mut request = shop(IMAGE);
    request.manifest.config.namespaces = vec![path("shop")];
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    api.place(ONE).await;
    api
}

fn word(client: &str, event: EventId, release: u32, trouble: Option<&str>) -> ClientHeartbeat {
    let client = client.parse().expect("an id");
    let trouble = trouble.map(str::to_owned);
    ClientHeartbeat { client, event, release, trouble, stays: false }
}

#[tokio::test]
async fn release_rolls_out_advances_once_and_rolls_back() {
    let api = server_with(&["shop"]).await;
    let owner = api.owner();
    roll_out(&api, "old", "").await.expect("written");
    assert_eq!(rollout(&owner).await, None);
    roll_out(&api, "new", "canary;50%;100%").await.expect("written");
    let active = rollout(&owner).await.expect("a rollout");
    assert_eq!((active.release, active.older, active.stage, active.stages.len()), (2, 1, 1, 3));
    let act = |act, stage| RolloutRequest { act, release: 2, stage, why: "orders fail".into() };
    let promote = act(RolloutAct::Promote, Some(1));
    api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &promote).await.expect("promoted");
    let stages = Some("10%:10m".parse().expect("stages"));
    api.write(routes::CONFIG_STAGES, SHOP, &StagesRequest { stages: stages.clone() }).await.expect("set");
    assert_eq!(Some(owner.read(routes::CONFIG_ROLLOUT, SHOP).await.expect("an answer").stages), stages);
    let late = api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &promote).await.expect_err("already promoted");
    assert_eq!(late.code(), Some(Code::Conflict), "{late}");
    let blind = act(RolloutAct::Promote, None);
    let blind = api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &blind).await.expect_err("no stage given");
    assert_eq!(blind.code(), Some(Code::InvalidRequest), "{blind}");
    let busy = roll_out(&api, "newer", "").await.expect_err("one at a time");
    assert_wording!("second rollout", busy);
    let viewer = api.client(VIEWER);
    let forbidden =
        viewer.write(routes::CONFIG_ROLLOUT_STEP, SHOP, api.id(), &act(RolloutAct::Abort, None)).await;
    assert_eq!(forbidden.expect_err("it only reads").code(), Some(Code::NotAReviewer));
    let receipt =
        api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &act(RolloutAct::Abort, None)).await.expect("aborted");
    assert_eq!(receipt.events[0].kind, "rollout.aborted");
    assert_eq!(rollout(&owner).await, None);
}

#[tokio::test]
async fn rejects_stage_percentage_without_percent_sign() {
    let api = server_with(&["shop"]).await;
    let written = roll_out(&api, "new", "10:10m;50:30m").await;
    let stages = Some("canary;50:30m".parse().expect("stages"));
    let set = api.write(routes::CONFIG_STAGES, SHOP, &StagesRequest { stages }).await;
    for refused in [written.expect_err("10 is no client id"), set.expect_err("50 is no client id")] {
        let refused = into_problem(refused);
        assert_eq!((refused.code, refused.path.as_deref()), (Code::InvalidRequest, Some("stages")));
        assert_wording!("number as client", refused.detail);
    }
    roll_out(&api, "new", "canary-10,10%:10m").await.expect("written");
}

#[tokio::test]
async fn explain_shows_client_view_during_rollout() {
    let api = server_with(&["shop"]).await;
    let owner = api.owner();
    roll_out(&api, "old", "").await.expect("written");
    roll_out(&api, "new", "canary").await.expect("written");
    for (client, value, release) in [(None, "old", 1), (Some("web"), "old", 1), (Some("canary"), "new", 2)] {
        let query = ExplainQuery { client: client.map(|id| id.parse().expect("an id")), at_least: None };
        let layers =
            owner.rows_with(routes::VALUE_EXPLAIN, &[&"main", &"shop", &"a"], &query).await.expect("layers");
        let row = layers[0].value.as_ref().expect("a value");
        assert_eq!((row.value.as_str(), row.release), (Some(value), release), "{client:?}");
    }
}

#[tokio::test]
async fn clients_report_current_release_and_receive_target() {
    let api = server_with(&["shop", "shop/eu"]).await;
    let owner = api.owner();
    let viewer = api.client(VIEWER);
    roll_out(&api, "old", "").await.expect("written");
    let receipt = roll_out(&api, "new", "canary").await.expect("written");
    // Any reader may report its release.
    let heard = report(&viewer, word("canary", EventId::new(1), 1, None)).await.expect("heard");
    assert_eq!(heard.release, 2);
    let heard = report(&viewer, word("web", receipt.event, 1, Some("slow"))).await.expect("heard");
    assert_eq!(heard.release, 1);
    viewer
        .post(routes::CONFIG_CLIENT_HEARD, &[&"main", &"shop/eu"], &word("web", receipt.event, 0, None))
        .await
        .expect("heard");
    let rows = owner.rows(routes::CONFIG_CLIENTS, SHOP).await.expect("rows");
    let actual: Vec<_> = rows.iter().map(|row| (row.client.as_str(), row.release, row.wanted)).collect();
    assert_eq!(actual, [("canary", 1, 2), ("web", 1, 1), ("web", 0, 0)]);
    assert_eq!(rows[1].trouble.as_deref(), Some("slow"));
    assert_eq!(rows[2].namespace, path("shop/eu"));
    let long = report(&viewer, word("web", receipt.event, 1, Some(&"x".repeat(257)))).await;
    assert_eq!(long.expect_err("too long").code(), Some(Code::InvalidRequest));
    let foreign = report(&api.client(FOREIGN), word("web", receipt.event, 1, None)).await;
    assert_eq!(foreign.expect_err("of another org").code(), Some(Code::NotFound));
}

#[tokio::test]
async fn reader_cannot_report_for_other_client_or_node() {
    let api = server_with_instance().await;
    let owner = api.owner();
    let viewer = api.client(VIEWER);
    let node = api.core.state().nodes[&ONE].name.clone();
    let stages = format!("canary,{node}");
    let receipt = roll_out(&api, "new", &stages).await.expect("written");
    let bad = |client: &str| word(client, receipt.event, 2, Some("nothing is well"));
    report(&owner, word("canary", receipt.event, 2, None)).await.expect("heard");
    let refused = report(&viewer, bad("canary")).await.expect_err("it is the owner's client");
    assert_eq!(refused.code(), Some(Code::Conflict), "{refused}");
    report(&viewer, bad(node.as_str())).await.expect("the node has not reported yet");
    let of_node = word("any", receipt.event, 2, None);
    api.node(NODE_ONE).config_heartbeat(SHOP, &of_node).await.expect("it speaks for itself");
    let refused = report(&viewer, bad(node.as_str())).await.expect_err("the node does that");
    assert_eq!(refused.code(), Some(Code::Conflict), "{refused}");
    let rows = owner.rows(routes::CONFIG_CLIENTS, SHOP).await.expect("rows");
    assert_eq!(rows.len(), 2, "{rows:?}");
    assert!(rows.iter().all(|row| row.trouble.is_none()), "{rows:?}");
}

#[tokio::test]
async fn node_is_one_client_identified_by_its_name() {
    let api = server_with_instance().await;
    let owner = api.owner();
    let called = api.core.state().nodes[&ONE].name.clone();
    let receipt = roll_out(&api, "new", called.as_str()).await.expect("written");
    let node = api.node(NODE_ONE);
    let pretends = WatchQuery { client: "another".parse().ok(), ..WatchQuery::default() };
    let page = node.config_news(SHOP, &pretends).await.expect("a page");
    assert_eq!(page.news[0].values[0].value, "new");
    let heard = node.config_heartbeat(SHOP, &word("another", receipt.event, 2, None)).await.expect("heard");
    assert_eq!(heard.release, 2);
    let rows = owner.rows(routes::CONFIG_CLIENTS, SHOP).await.expect("rows");
    let actual: Vec<_> = rows.iter().map(|row| (row.client.as_str(), row.release, row.wanted)).collect();
    assert_eq!(actual, [(called.as_str(), 2, 2)]);
    let refused = api.node(NODE_TWO).config_heartbeat(SHOP, &word("another", receipt.event, 2, None)).await;
    assert_eq!(refused.expect_err("nothing of it runs there").code(), Some(Code::NotFound));
}

/// A watcher of the namespace `shop/eu`.
struct Watcher {
    client: Client,
    client_id: Option<&'static str>,
    after: Option<EventId>,
}

impl Watcher {
    /// The new value of `a`, if there is an update.
    async fn poll(&mut self) -> Option<String> {
        let query = WatchQuery {
            after: self.after,
            client: self.client_id.map(|id| id.parse().expect("an id")),
            ..WatchQuery::default()
        };
        let page = self.client.config_news(&[&"main", &"shop/eu"], &query).await.expect("a page");
        self.after = Some(page.after);
        assert!(page.news.len() < 2, "{:?}", page.news);
        let values = &page.news.first()?.values;
        Some(values.first()?.value.as_str().expect("text").to_owned())
    }
}

#[tokio::test]
async fn stage_notifies_only_watchers_that_it_reaches() {
    let api = server_with(&["shop", "shop/eu"]).await;
    let old = roll_out(&api, "old", "").await.expect("written");
    api.core.wait_for(old.event).await.expect("seen");
    let watcher = |client_id| Watcher { client: api.owner(), client_id, after: None };
    let [mut canary, mut web, mut anonymous] = [Some("canary"), Some("web"), None].map(watcher);
    for each in [&mut canary, &mut web, &mut anonymous] {
        assert_eq!(each.poll().await.as_deref(), Some("old"));
    }
    roll_out(&api, "new", "canary;100%").await.expect("begun");
    assert_eq!(canary.poll().await.as_deref(), Some("new"));
    assert_eq!((web.poll().await, anonymous.poll().await), (None, None));
    let mut late = watcher(Some("canary"));
    assert_eq!(late.poll().await.as_deref(), Some("new"), "a new watcher gets its own release");
    let act = |act, stage| RolloutRequest { act, release: 2, stage, why: String::new() };
    api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &act(RolloutAct::Promote, Some(1))).await.expect("promoted");
    assert_eq!(web.poll().await.as_deref(), Some("new"));
    assert_eq!((canary.poll().await, anonymous.poll().await), (None, None), "nothing is new to them");
    api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &act(RolloutAct::Finish, None)).await.expect("finished");
    assert_eq!(anonymous.poll().await.as_deref(), Some("new"));
    assert_eq!((canary.poll().await, web.poll().await), (None, None));
    roll_out(&api, "newer", "canary").await.expect("begun");
    assert_eq!(canary.poll().await.as_deref(), Some("newer"));
    let abort = RolloutRequest { release: 3, ..act(RolloutAct::Abort, None) };
    api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &abort).await.expect("aborted");
    assert_eq!(canary.poll().await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn server_auto_advances_and_halts_unhealthy_release() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = RealServer::start(server_config(dir.path())).await;
    server.ensure_namespace("shop").await;
    let client = &server.client;
    client
        .write(routes::CONFIG_ROLLOUT_WRITE, SHOP, id(), &write_of("1", "canary:1s;100%:1s"))
        .await
        .expect("written");
    eventually("the end of the rollout", async || rollout(client).await.is_none().then_some(())).await;
    let receipt = client
        .write(routes::CONFIG_ROLLOUT_WRITE, SHOP, id(), &write_of("2", "canary:1d"))
        .await
        .expect("written");
    report(client, word("canary", receipt.event, 2, Some("orders fail"))).await.expect("heard");
    let why = eventually("the rollout to pause", async || rollout(client).await?.paused).await;
    assert_eq!(why.matches('1').count(), 2, "{why}");
    assert_wording!("unhealthy client", why);
    server.stop().await;
}
