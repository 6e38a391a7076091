//! What a namespace was, and the way back.

use super::{call, key, main_org, make, path, refusal, set, text, write};
use crate::http_api::test_server::{TestServer, problem};
use holdfast_api::{
    Code, CompareQuery, ConfigRollbackRequest, EditBody, NamespaceChange, NamespaceSettings, PutBody,
    RolloutAct, RolloutRequest, StagedWriteRequest, StagesRequest, ValueQuery, ValuesQuery, routes,
};
use holdfast_types::Stages;
use serde_json::json;

/// Three releases: `a` and `b`; another `a`; no `b`, and `c`.
async fn three(api: &TestServer) {
    make(api, "shop", NamespaceSettings::default()).await;
    write(api, "shop", vec![set("a", json!("1")), set("b", json!([1]))]).await.expect("written");
    write(api, "shop", vec![set("a", json!("2"))]).await.expect("written");
    let delete = EditBody { key: key("b"), put: PutBody::Delete, expect: Some(1) };
    write(api, "shop", vec![delete, set("c", json!(true))]).await.expect("written");
}

async fn now(api: &TestServer) -> Vec<(String, serde_json::Value)> {
    at(api, ValuesQuery::default()).await
}

async fn at(api: &TestServer, query: ValuesQuery) -> Vec<(String, serde_json::Value)> {
    let rows = api.owner().values(&[&main_org(), &path("shop")], &query).await.expect("values");
    rows.into_iter().map(|row| (row.key.to_string(), row.value)).collect()
}

fn rows(rows: &[(&str, serde_json::Value)]) -> Vec<(String, serde_json::Value)> {
    rows.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect()
}

#[tokio::test]
async fn rejects_unsupported_or_failed_preconditions() {
    let api = TestServer::start().await;
    three(&api).await;
    let before = api.core.state();
    let edits = json!([{ "key": "a", "put": "delete" }]);
    for (at, body, wanted) in [
        ("rollback", json!({ "release": 0 }), (400, Code::InvalidRequest)),
        ("changes", json!({ "title": "less", "edits": edits }), (400, Code::InvalidRequest)),
        ("values", json!({ "edits": edits }), (400, Code::InvalidRequest)),
        ("stages", json!({ "stages": "10%" }), (412, Code::PreconditionFailed)),
        ("schema", json!({ "schema": {} }), (412, Code::PreconditionFailed)),
        ("delete", json!({}), (412, Code::PreconditionFailed)),
    ] {
        let request = call(&api, "POST", &format!("/shop/{at}")).header("if-match", "\"1\"").json(&body);
        let (status, refused) = problem(request).await;
        assert_eq!((status, refused.code), wanted, "{at}: {refused:?}");
    }
    assert_eq!(api.core.state().config.namespaces, before.config.namespaces);
}

#[tokio::test]
async fn every_release_and_version_can_be_read_and_compared() {
    let api = TestServer::start().await;
    three(&api).await;
    let (owner, org, shop) = (api.owner(), main_org(), path("shop"));
    let releases = owner.rows(routes::PUBLICATIONS, &[&org, &shop]).await.expect("releases");
    assert_eq!(
        releases.iter().map(|row| (row.release, row.keys)).collect::<Vec<_>>(),
        [(3, 2), (2, 1), (1, 2)]
    );
    assert_eq!((releases[0].by.name.as_str(), releases[0].note.as_str()), ("owner", "a test"));
    let history = owner.rows(routes::VALUE_HISTORY, &[&org, &shop, &key("b")]).await.expect("versions");
    assert_eq!(history.iter().map(|row| row.became.as_str()).collect::<Vec<_>>(), ["deleted", "set"]);
    assert_eq!((history[1].bytes, history[1].sha256.as_ref().map(String::len)), (3, Some(64)));
    for (release, wanted) in [
        (0, rows(&[])),
        (1, rows(&[("a", json!("1")), ("b", json!([1]))])),
        (2, rows(&[("a", json!("2")), ("b", json!([1]))])),
        (3, rows(&[("a", json!("2")), ("c", json!(true))])),
    ] {
        let by_release = ValuesQuery { release: Some(release), limit: Some(1), ..ValuesQuery::default() };
        assert_eq!(at(&api, by_release).await, wanted, "release {release}");
        if let Some(row) = releases.iter().find(|row| row.release == release) {
            let by_event = ValuesQuery { event: Some(row.event), ..ValuesQuery::default() };
            assert_eq!(at(&api, by_event).await, wanted, "event {}", row.event);
        }
    }
    let version = |version| ValueQuery { version: Some(version), ..ValueQuery::default() };
    let old = owner.read_with(routes::VALUE, &[&org, &shop, &key("b")], &version(1)).await;
    assert_eq!(old.expect("the first").value, json!([1]));
    let gone = owner.read_with(routes::VALUE, &[&org, &shop, &key("b")], &version(2)).await;
    assert_eq!(refusal(gone).code, Code::NotFound, "a deletion has no value");
    let (status, none) = problem(call(&api, "GET", "/shop/values?release=9")).await;
    assert_eq!((status, none.detail.as_str()), (404, "release 9 of shop does not exist"));
    let query = CompareQuery { from: Some(1), ..CompareQuery::default() };
    let compared = owner.rows_with(routes::COMPARE, &[&org, &shop], &query).await.expect("a difference");
    let value = |row: &Option<holdfast_api::ValueRow>| row.as_ref().map(|row| row.value.clone());
    let compared: Vec<_> =
        compared.iter().map(|row| (row.key.to_string(), value(&row.before), value(&row.after))).collect();
    assert_eq!(
        compared,
        [
            ("a".to_owned(), Some(json!("1")), Some(json!("2"))),
            ("b".to_owned(), Some(json!([1])), None),
            ("c".to_owned(), None, Some(json!(true))),
        ]
    );
    let page = text(call(&api, "GET", "/shop/releases?limit=2")).await;
    assert!(page.contains("\"next\":\"2\""), "{page}");
}

fn back(release: u32) -> ConfigRollbackRequest {
    let stages = Stages::default();
    ConfigRollbackRequest { release, note: String::new(), in_steps: false, stages }
}

#[tokio::test]
async fn rollback_creates_release_or_draft_if_review_is_required() {
    let api = TestServer::start().await;
    three(&api).await;
    let (owner, org, shop) = (api.owner(), main_org(), path("shop"));
    let receipt =
        owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(1)).await.expect("back");
    assert_eq!(receipt.result.config_release, Some(4));
    assert_eq!(now(&api).await, rows(&[("a", json!("1")), ("b", json!([1]))]));
    let again =
        owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(1)).await.expect("it is there");
    assert!(again.result.unchanged.is_some(), "{again:?}");
    let none = refusal(owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(9)).await);
    assert_eq!(none.code, Code::NotFound);
    let settings = NamespaceSettings { approvals: Some(1), ..NamespaceSettings::default() };
    let reviewed = NamespaceChange { settings, ..NamespaceChange::default() };
    owner.write(routes::NAMESPACE_SET, &[&org, &shop], api.id(), &reviewed).await.expect("set");
    let receipt =
        owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(3)).await.expect("a draft");
    assert!(receipt.result.change.is_some() && receipt.result.config_release.is_none(), "{receipt:?}");
    assert_eq!(now(&api).await.len(), 2, "nothing is published yet");
    let change = &api.core.state().config.changes[&receipt.result.change.expect("a change")];
    assert_eq!(change.edits.len(), 3);
    let none = refusal(owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(4)).await);
    assert_eq!(none.code, Code::Conflict, "there is nothing to review");
}

#[tokio::test]
async fn rollback_reaches_all_clients_unless_staged() {
    let api = TestServer::start().await;
    three(&api).await;
    let (owner, org, shop) = (api.owner(), main_org(), path("shop"));
    let stages: Stages = "10%:10m;50%:30m".parse().expect("stages");
    let slowly = StagesRequest { stages: Some(stages.clone()) };
    owner.write(routes::CONFIG_STAGES, &[&org, &shop], api.id(), &slowly).await.expect("set");
    owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(1)).await.expect("back");
    assert_eq!(now(&api).await, rows(&[("a", json!("1")), ("b", json!([1]))]), "everybody reads it");
    let both = ConfigRollbackRequest { in_steps: true, stages: stages.clone(), ..back(3) };
    let both = refusal(owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &both).await);
    assert_eq!((both.code, both.path.as_deref()), (Code::InvalidRequest, Some("stages")), "{both:?}");
    let staged = ConfigRollbackRequest { stages, ..back(3) };
    owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &staged).await.expect("begun");
    let goes_out = owner.read(routes::CONFIG_ROLLOUT, &[&org, &shop]).await.expect("an answer").rollout;
    assert_eq!(goes_out.map(|row| (row.release, row.stages.len())), Some((5, 2)));
    let settings = NamespaceSettings { approvals: Some(1), ..NamespaceSettings::default() };
    let reviewed = NamespaceChange { settings, ..NamespaceChange::default() };
    owner.write(routes::NAMESPACE_SET, &[&org, &shop], api.id(), &reviewed).await.expect("set");
    let drafted = refusal(owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &staged).await);
    assert_eq!(drafted.code, Code::InvalidRequest, "a draft goes out as it is published: {drafted:?}");
}

#[tokio::test]
async fn historical_read_includes_values_inherited_at_the_time() {
    let api = TestServer::start().await;
    make(&api, "shop", NamespaceSettings::default()).await;
    write(&api, "shop", vec![set("a", json!("old")), set("b", json!(1))]).await.expect("written");
    let before = api.core.head().event;
    make(&api, "shop/prod", NamespaceSettings::default()).await;
    write(&api, "shop/prod", vec![set("c", json!("first"))]).await.expect("written");
    let then = api.core.head().event;
    write(&api, "shop", vec![set("a", json!("new"))]).await.expect("written");
    write(&api, "shop/prod", vec![set("b", json!(2)), set("c", json!("second"))]).await.expect("written");
    let (owner, org, prod) = (api.owner(), main_org(), path("shop/prod"));
    let old = rows(&[("a", json!("old")), ("b", json!(1)), ("c", json!("first"))]);
    for query in [
        ValuesQuery { release: Some(1), ..ValuesQuery::default() },
        ValuesQuery { event: Some(then), limit: Some(2), ..ValuesQuery::default() },
    ] {
        let found = owner.values(&[&org, &prod], &query).await.expect("values");
        assert_eq!(found[0].from, path("shop"));
        let found: Vec<_> = found.into_iter().map(|row| (row.key.to_string(), row.value)).collect();
        assert_eq!(found, old, "{query:?}");
    }
    let at = "/shop%2Fprod/values";
    let yaml = text(call(&api, "GET", &format!("{at}?release=1&format=yaml"))).await;
    assert_eq!(yaml, "a: old\nb: 1\nc: first\n");
    let one = text(call(&api, "GET", &format!("{at}/a?event={then}&format=raw"))).await;
    assert_eq!(one, "old");
    let (status, unborn) = problem(call(&api, "GET", &format!("{at}?event={before}"))).await;
    assert_eq!((status, unborn.code), (404, Code::NotFound), "{unborn:?}");
    let (status, both) = problem(call(&api, "GET", &format!("{at}?event={then}&release=1"))).await;
    assert_eq!((status, both.code), (400, Code::InvalidRequest));
}

#[tokio::test]
async fn each_client_reads_its_own_release_in_history_too() {
    let api = TestServer::start().await;
    make(&api, "shop", NamespaceSettings::default()).await;
    write(&api, "shop", vec![set("a", json!("old"))]).await.expect("written");
    let (owner, org, shop) = (api.owner(), main_org(), path("shop"));
    let stages = "canary".parse().expect("stages");
    let staged = StagedWriteRequest {
        edits: vec![set("a", json!("new"))],
        note: String::new(),
        stages,
        only_if: Vec::new(),
    };
    owner.write(routes::CONFIG_ROLLOUT_WRITE, &[&org, &shop], api.id(), &staged).await.expect("it goes out");
    let then = api.core.head().event;
    let read = async |client: Option<&str>, event| {
        let query = ValueQuery {
            client: client.map(|client| client.parse().expect("an id")),
            event,
            ..ValueQuery::default()
        };
        owner.read_with(routes::VALUE, &[&org, &shop, &key("a")], &query).await.expect("a value").value
    };
    for event in [None, Some(then)] {
        assert_eq!(read(Some("canary"), event).await, json!("new"), "{event:?}");
        assert_eq!(read(Some("web"), event).await, json!("old"), "{event:?}");
        assert_eq!(read(None, event).await, json!("old"), "{event:?}");
    }
    let named = ValuesQuery { release: Some(2), ..ValuesQuery::default() };
    assert_eq!(at(&api, named).await, rows(&[("a", json!("new"))]), "whoever names a release means it");
    let (status, nobody) = problem(call(&api, "GET", "/shop/values?client=a%20canary")).await;
    assert_eq!((status, nobody.code), (400, Code::InvalidRequest), "an id that nobody has is no reader");
    let finish = RolloutRequest { act: RolloutAct::Finish, release: 2, stage: None, why: String::new() };
    owner
        .write(routes::CONFIG_ROLLOUT_STEP, &[&org, &shop], api.id(), &finish)
        .await
        .expect("everybody has it");
    assert_eq!(read(Some("web"), None).await, json!("new"));
    assert_eq!(read(Some("web"), Some(then)).await, json!("old"));
}

#[tokio::test]
async fn oversized_rollback_is_rejected_but_works_in_steps() {
    let api = TestServer::start().await;
    make(&api, "shop", NamespaceSettings::default()).await;
    let few = |from: usize, text: &str| {
        (from..from + 200).map(|nth| set(&format!("k{nth:03}"), json!(text))).collect::<Vec<_>>()
    };
    write(&api, "shop", few(0, "old")).await.expect("written");
    write(&api, "shop", few(0, "new")).await.expect("written");
    write(&api, "shop", few(200, "new")).await.expect("written");
    let (owner, org, shop, head) = (api.owner(), main_org(), path("shop"), api.core.head().event);
    let far = refusal(owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(1)).await);
    assert_eq!(far.code, Code::TooMany, "{far:?}");
    assert!(far.hint.as_ref().is_some_and(|hint| hint.contains("--in-steps")), "{far:?}");
    assert_eq!(api.core.head().event, head, "nothing of it was written");
    // Nothing that goes out slowly would be in the way of the next step.
    let slowly = StagesRequest { stages: Some("10%:10m".parse().expect("stages")) };
    owner.write(routes::CONFIG_STAGES, &[&org, &shop], api.id(), &slowly).await.expect("set");
    let steps = ConfigRollbackRequest { in_steps: true, ..back(1) };
    let mut releases = Vec::new();
    for _ in 0..3 {
        let receipt =
            owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &steps).await.expect("a step");
        releases.push((receipt.result.config_release, receipt.result.unchanged.is_some()));
    }
    assert_eq!(releases, [(Some(4), false), (Some(5), false), (None, true)]);
    let wanted: Vec<_> = (0..200).map(|nth| (format!("k{nth:03}"), json!("old"))).collect();
    assert_eq!(now(&api).await, wanted);
    // Each step can be taken back as a whole.
    owner.write(routes::CONFIG_ROLLBACK, &[&org, &shop], api.id(), &back(4)).await.expect("one step");
    assert_eq!(now(&api).await.len(), 344);
}
