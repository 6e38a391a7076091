//! Releases that go out in stages, from outside: who begins them, who has what, and what happens by itself.

use crate::http_api::{
    server::{id, unlocked},
    test_server::{FOREIGN, NODE_ONE, NODE_TWO, ONE, ORG, TestServer, VIEWER, name},
};
use holdfast_api::{
    Client, ClientWord, Code, EditBody, ExplainQuery, PutBody, RolloutAct, RolloutRequest,
    StagedWriteRequest, StagesRequest, ValueBody, WatchQuery, operation::PathParams, routes,
};
use holdfast_domain::{
    Actor, Command,
    config::{ConfigCommand, Inherits},
};
use holdfast_server::{Answer, Config, Core};
use holdfast_types::{EventId, Name, NamespacePath, OrgId};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

pub fn path(text: &str) -> NamespacePath {
    text.parse().expect("a path")
}

/// Makes a namespace, whatever the API makes of it.
pub async fn namespace(core: &Core, org: OrgId, at: &str) -> NamespacePath {
    let command = ConfigCommand::CreateNamespace {
        org,
        path: path(at),
        inherits: Inherits::Front,
        description: "".into(),
        settings: Default::default(),
        writers: None,
    };
    let answer = core.submit(Command::Config(command), Actor::System, None).await;
    assert!(matches!(answer, Answer::Executed { .. }), "{answer:?}");
    path(at)
}

pub fn edit(key: &str, value: &str) -> EditBody {
    let value = ValueBody { kind: None, value: value.into(), description: None, tags: None };
    EditBody { key: key.parse().expect("a key"), put: PutBody::Set(value), expect: None }
}

fn staged(value: &str, stages: &str) -> StagedWriteRequest {
    let stages = stages.parse().expect("stages");
    StagedWriteRequest { edits: vec![edit("a", value)], note: String::new(), stages, only_if: Vec::new() }
}

fn word(client: &str, event: EventId, release: u32, trouble: Option<&str>) -> ClientWord {
    let (client, trouble) = (client.parse().expect("an id"), trouble.map(str::to_owned));
    ClientWord { client, event, release, trouble, stays: false }
}

#[tokio::test]
async fn release_rolls_out_advances_once_and_rolls_back() {
    let api = TestServer::start().await;
    let (owner, main) = (api.owner(), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    assert_eq!(owner.read(routes::CONFIG_ROLLOUT, of).await.expect("an answer").rollout, None);
    owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "canary;50%;100%"))
        .await
        .expect("written");
    let goes_out =
        owner.read(routes::CONFIG_ROLLOUT, of).await.expect("an answer").rollout.expect("it goes out");
    assert_eq!((goes_out.release, goes_out.older, goes_out.stage, goes_out.stages.len()), (2, 1, 1, 3));
    let act = |act, stage| RolloutRequest { act, release: 2, stage, why: "orders fail".into() };
    let promote = act(RolloutAct::Promote, Some(1));
    owner.write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &promote).await.expect("promoted");
    let stages = Some("10%:10m".parse().expect("stages"));
    owner
        .write(routes::CONFIG_STAGES, of, api.id(), &StagesRequest { stages: stages.clone() })
        .await
        .expect("set");
    assert_eq!(Some(owner.read(routes::CONFIG_ROLLOUT, of).await.expect("an answer").stages), stages);
    let late = owner
        .write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &promote)
        .await
        .expect_err("somebody was faster");
    assert_eq!(late.code(), Some(Code::Conflict), "{late}");
    let blind = act(RolloutAct::Promote, None);
    let blind =
        owner.write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &blind).await.expect_err("of which stage?");
    assert_eq!(blind.code(), Some(Code::InvalidRequest), "{blind}");
    let busy = owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("newer", ""))
        .await
        .expect_err("one at a time");
    assert!(busy.to_string().contains("finish or abort it first"), "{busy}");
    let viewer = api.client(VIEWER);
    let forbidden =
        viewer.write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &act(RolloutAct::Abort, None)).await;
    assert_eq!(forbidden.expect_err("it only reads").code(), Some(Code::NotAReviewer));
    let receipt = owner
        .write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &act(RolloutAct::Abort, None))
        .await
        .expect("aborted");
    assert_eq!(receipt.events[0].kind, "rollout.aborted");
    assert_eq!(owner.read(routes::CONFIG_ROLLOUT, of).await.expect("an answer").rollout, None);
}

#[tokio::test]
async fn rejects_stage_percentage_without_percent_sign() {
    let api = TestServer::start().await;
    let (owner, main) = (api.owner(), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    let written =
        owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "10:10m;50:30m")).await;
    let stages = Some("canary;50:30m".parse().expect("stages"));
    let set = owner.write(routes::CONFIG_STAGES, of, api.id(), &StagesRequest { stages }).await;
    for refused in [written.expect_err("nobody is called 10"), set.expect_err("nobody is called 50")] {
        assert_eq!(refused.code(), Some(Code::InvalidRequest), "{refused}");
        assert!(refused.to_string().contains("it must not be a number"), "{refused}");
    }
    owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "canary-10,10%:10m"))
        .await
        .expect("written");
}

#[tokio::test]
async fn explain_shows_client_view_during_rollout() {
    let api = TestServer::start().await;
    let (owner, main) = (api.owner(), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "canary")).await.expect("written");
    for (client, value, release) in [(None, "old", 1), (Some("web"), "old", 1), (Some("canary"), "new", 2)] {
        let query = ExplainQuery { client: client.map(|id| id.parse().expect("an id")), at_least: None };
        let layers =
            owner.rows_with(routes::VALUE_EXPLAIN, &[&main, &shop, &"a"], &query).await.expect("layers");
        let row = layers[0].value.as_ref().expect("a value");
        assert_eq!((row.value.as_str(), row.release), (Some(value), release), "{client:?}");
    }
}

#[tokio::test]
async fn clients_report_current_release_and_receive_target() {
    let api = TestServer::start().await;
    let (owner, viewer, main) = (api.owner(), api.client(VIEWER), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let eu = namespace(&api.core, ORG, "shop/eu").await;
    let of: PathParams<'_> = &[&main, &shop];
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    let receipt = owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "canary"))
        .await
        .expect("written");
    // Any reader may report its release.
    let heard = viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &word("canary", EventId::new(1), 1, None))
        .await
        .expect("heard");
    assert_eq!(heard.release, 2);
    let heard = viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &word("web", receipt.event, 1, Some("slow")))
        .await
        .expect("heard");
    assert_eq!(heard.release, 1);
    viewer
        .post(routes::CONFIG_CLIENT_HEARD, &[&main, &eu], &word("web", receipt.event, 0, None))
        .await
        .expect("heard");
    let rows = owner.rows(routes::CONFIG_CLIENTS, of).await.expect("rows");
    let actual: Vec<_> = rows.iter().map(|row| (row.client.as_str(), row.release, row.wanted)).collect();
    assert_eq!(actual, [("canary", 1, 2), ("web", 1, 1), ("web", 0, 0)]);
    assert_eq!(rows[1].trouble.as_deref(), Some("slow"));
    assert_eq!(rows[2].namespace, eu);
    let long = viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &word("web", receipt.event, 1, Some(&"x".repeat(257))))
        .await;
    assert_eq!(long.expect_err("too long").code(), Some(Code::InvalidRequest));
    let foreign =
        api.client(FOREIGN).post(routes::CONFIG_CLIENT_HEARD, of, &word("web", receipt.event, 1, None)).await;
    assert_eq!(foreign.expect_err("of another org").code(), Some(Code::NotFound));
}

#[tokio::test]
async fn reader_cannot_report_for_other_client_or_node() {
    let api = TestServer::start().await;
    let (owner, viewer, main) = (api.owner(), api.client(VIEWER), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    let mut request = crate::http_api::test_server::shop("registry.test/shop:1");
    request.manifest.config.namespaces = vec![shop.clone()];
    owner.write(routes::APPLY, &[&main], api.id(), &request).await.expect("applied");
    api.place(ONE).await;
    let node = api.core.state().nodes[&ONE].name.clone();
    let stages = format!("canary,{node}");
    let receipt = owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", &stages))
        .await
        .expect("written");
    let bad = |client: &str| word(client, receipt.event, 2, Some("nothing is well"));
    owner
        .post(routes::CONFIG_CLIENT_HEARD, of, &word("canary", receipt.event, 2, None))
        .await
        .expect("heard");
    let refused = viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &bad("canary"))
        .await
        .expect_err("it is the owner's client");
    assert_eq!(refused.code(), Some(Code::Conflict), "{refused}");
    viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &bad(node.as_str()))
        .await
        .expect("nobody has spoken for it so far");
    let of_node = word("any", receipt.event, 2, None);
    api.node(NODE_ONE).config_heartbeat(of, &of_node).await.expect("it speaks for itself");
    let refused = viewer
        .post(routes::CONFIG_CLIENT_HEARD, of, &bad(node.as_str()))
        .await
        .expect_err("the node does that");
    assert_eq!(refused.code(), Some(Code::Conflict), "{refused}");
    let rows = owner.rows(routes::CONFIG_CLIENTS, of).await.expect("rows");
    assert_eq!(rows.len(), 2, "{rows:?}");
    assert!(rows.iter().all(|row| row.trouble.is_none()), "{rows:?}");
}

#[tokio::test]
async fn node_is_one_client_identified_by_its_name() {
    let api = TestServer::start().await;
    let (owner, main) = (api.owner(), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    let mut request = crate::http_api::test_server::shop("registry.test/shop:1");
    request.manifest.config.namespaces = vec![shop.clone()];
    owner.write(routes::APPLY, &[&main], api.id(), &request).await.expect("applied");
    api.place(ONE).await;
    let called = api.core.state().nodes[&ONE].name.clone();
    let receipt = owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", called.as_str()))
        .await
        .expect("written");
    let node = api.node(NODE_ONE);
    let pretends = WatchQuery { client: "another".parse().ok(), ..WatchQuery::default() };
    let page = node.config_news(of, &pretends).await.expect("a page");
    assert_eq!(page.news[0].values[0].value, "new");
    let heard = node.config_heartbeat(of, &word("another", receipt.event, 2, None)).await.expect("heard");
    assert_eq!(heard.release, 2);
    let rows = owner.rows(routes::CONFIG_CLIENTS, of).await.expect("rows");
    let actual: Vec<_> = rows.iter().map(|row| (row.client.as_str(), row.release, row.wanted)).collect();
    assert_eq!(actual, [(called.as_str(), 2, 2)]);
    let refused = api.node(NODE_TWO).config_heartbeat(of, &word("another", receipt.event, 2, None)).await;
    assert_eq!(refused.expect_err("nothing of it runs there").code(), Some(Code::NotFound));
}

/// A watcher of a namespace.
struct Watcher<'w> {
    client: Client,
    of: PathParams<'w>,
    who: Option<&'static str>,
    after: Option<EventId>,
}

impl Watcher<'_> {
    /// What `a` is now, if there are news of it.
    async fn told(&mut self) -> Option<String> {
        let query = WatchQuery {
            after: self.after,
            client: self.who.map(|who| who.parse().expect("an id")),
            ..WatchQuery::default()
        };
        let page = self.client.config_news(self.of, &query).await.expect("a page");
        self.after = Some(page.after);
        assert!(page.news.len() < 2, "{:?}", page.news);
        let values = &page.news.first()?.values;
        Some(values.first()?.value.as_str().expect("text").to_owned())
    }
}

#[tokio::test]
async fn stage_notifies_only_watchers_that_it_reaches() {
    let api = TestServer::start().await;
    let (owner, main) = (api.owner(), name("main"));
    let shop = namespace(&api.core, ORG, "shop").await;
    let heir = namespace(&api.core, ORG, "shop/eu").await;
    let of: PathParams<'_> = &[&main, &shop];
    let old =
        owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("old", "")).await.expect("written");
    api.core.wait_for(old.event).await.expect("seen");
    let below: PathParams<'_> = &[&main, &heir];
    let watcher = |who| Watcher { client: api.owner(), of: below, who, after: None };
    let [mut canary, mut web, mut nobody] = [Some("canary"), Some("web"), None].map(watcher);
    for each in [&mut canary, &mut web, &mut nobody] {
        assert_eq!(each.told().await.as_deref(), Some("old"));
    }
    owner
        .write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("new", "canary;100%"))
        .await
        .expect("begun");
    assert_eq!(canary.told().await.as_deref(), Some("new"));
    assert_eq!((web.told().await, nobody.told().await), (None, None));
    let mut late = watcher(Some("canary"));
    assert_eq!(late.told().await.as_deref(), Some("new"), "whoever begins gets what it is to have");
    let act = |act, stage| RolloutRequest { act, release: 2, stage, why: String::new() };
    owner
        .write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &act(RolloutAct::Promote, Some(1)))
        .await
        .expect("promoted");
    assert_eq!(web.told().await.as_deref(), Some("new"));
    assert_eq!((canary.told().await, nobody.told().await), (None, None), "nothing is new to them");
    owner
        .write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &act(RolloutAct::Finish, None))
        .await
        .expect("finished");
    assert_eq!(nobody.told().await.as_deref(), Some("new"));
    assert_eq!((canary.told().await, web.told().await), (None, None));
    owner.write(routes::CONFIG_ROLLOUT_WRITE, of, api.id(), &staged("newer", "canary")).await.expect("begun");
    assert_eq!(canary.told().await.as_deref(), Some("newer"));
    let abort = RolloutRequest { release: 3, ..act(RolloutAct::Abort, None) };
    owner.write(routes::CONFIG_ROLLOUT_STEP, of, api.id(), &abort).await.expect("aborted");
    assert_eq!(canary.told().await.as_deref(), Some("new"));
}

/// Polls until the condition is true.
async fn until<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = look().await {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_auto_advances_and_halts_unhealthy_release() {
    let dir = tempfile::tempdir().expect("a folder");
    let listen = "127.0.0.1:0".parse().expect("an address");
    let config = Config {
        data_dir: dir.path().to_owned(),
        listen,
        org: name("main"),
        backups: None,
        providers: None,
        route_ports: Default::default(),
        server_names: Vec::new(),
        ranges: Default::default(),
        webhooks: Default::default(),
        egress: Default::default(),
        registries: holdfast_egress::Policy::default().into(),
        console: Some(holdfast_console::router),
        acme: Default::default(),
        master_key: None,
    };
    let server = unlocked(config).await;
    let secret = server.first_owner().expect("kept until it is taken").reveal().to_owned();
    let client = Client::new(&server.url(), Some(secret)).expect("a client");
    let (core, shutdown) = (server.core().clone(), CancellationToken::new());
    let running = tokio::spawn(server.run(shutdown.clone()));
    let main: Name = name("main");
    let org = *core.state().org_names.get(&main).expect("the first org");
    let shop = namespace(&core, org, "shop").await;
    let of: PathParams<'_> = &[&main, &shop];
    client
        .write(routes::CONFIG_ROLLOUT_WRITE, of, id(), &staged("1", "canary:1s;100%:1s"))
        .await
        .expect("written");
    let rollout = async || client.read(routes::CONFIG_ROLLOUT, of).await.expect("an answer").rollout;
    until("it never ends", async || rollout().await.is_none().then_some(())).await;
    let receipt = client
        .write(routes::CONFIG_ROLLOUT_WRITE, of, id(), &staged("2", "canary:1d"))
        .await
        .expect("written");
    client
        .post(routes::CONFIG_CLIENT_HEARD, of, &word("canary", receipt.event, 2, Some("orders fail")))
        .await
        .expect("heard");
    let why = until("it is never paused", async || rollout().await?.paused).await;
    assert_eq!(why, "1 of 1 clients that have it are unhealthy, for example canary: orders fail");
    shutdown.cancel();
    running.await.expect("no panic").expect("ends well");
}
