//! Release history and rollbacks.

use super::{
    SHOP, call, create_namespace, key, main_org, path, rollback_to, server_with, set, staged, text, write,
};
use crate::http_api::test_server::*;
use holdfast_api::{
    ClientError, Code, CompareQuery, ConfigRollbackRequest, EditBody, NamespaceChange, NamespaceSettings,
    PutBody, Receipt, RolloutAct, RolloutRequest, StagesRequest, ValueQuery, ValueRow, ValuesQuery, routes,
};
use holdfast_golden::assert_wording;
use holdfast_types::Stages;
use serde_json::json;

/// Three releases: `a` and `b`; another `a`; no `b`, and `c`.
async fn three_releases() -> TestServer {
    let api = server_with(&["shop"]).await;
    write(&api, "shop", vec![set("a", "1"), set("b", json!([1]))]).await.expect("written");
    write(&api, "shop", vec![set("a", "2")]).await.expect("written");
    let delete = EditBody { key: key("b"), put: PutBody::Delete, expect: Some(1) };
    write(&api, "shop", vec![delete, set("c", true)]).await.expect("written");
    api
}

async fn now(api: &TestServer) -> Vec<(String, serde_json::Value)> {
    at(api, ValuesQuery::default()).await
}

async fn at(api: &TestServer, query: ValuesQuery) -> Vec<(String, serde_json::Value)> {
    let rows = api.owner().values(SHOP, &query).await.expect("values");
    rows.into_iter().map(|row| (row.key.to_string(), row.value)).collect()
}

fn rows(rows: &[(&str, serde_json::Value)]) -> Vec<(String, serde_json::Value)> {
    rows.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect()
}

#[tokio::test]
async fn rejects_unsupported_or_failed_preconditions() {
    let api = three_releases().await;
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
    let api = three_releases().await;
    let owner = api.owner();
    let org = main_org();
    let shop = path("shop");
    let releases = owner.rows(routes::PUBLICATIONS, SHOP).await.expect("releases");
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
    assert_eq!(code(gone), Code::NotFound, "a deletion has no value");
    let (status, none) = problem(call(&api, "GET", "/shop/values?release=9")).await;
    assert!(status == 404 && none.detail.contains(" 9 "), "{none:?}");
    assert_wording!("unknown release", none.detail);
    let query = CompareQuery { from: Some(1), ..CompareQuery::default() };
    let compared = owner.rows_with(routes::COMPARE, SHOP, &query).await.expect("a difference");
    let value = |row: &Option<ValueRow>| row.as_ref().map(|row| row.value.clone());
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

async fn roll_back(api: &TestServer, request: &ConfigRollbackRequest) -> Result<Receipt, ClientError> {
    api.write(routes::CONFIG_ROLLBACK, SHOP, request).await
}

async fn require_review(api: &TestServer) {
    let settings = NamespaceSettings { approvals: Some(1), ..NamespaceSettings::default() };
    let change = NamespaceChange { settings, ..NamespaceChange::default() };
    api.write(routes::NAMESPACE_SET, SHOP, &change).await.expect("set");
}

#[tokio::test]
async fn rollback_creates_release_or_draft_if_review_is_required() {
    let api = three_releases().await;
    let receipt = roll_back(&api, &rollback_to(1)).await.expect("back");
    assert_eq!(receipt.result.config_release, Some(4));
    assert_eq!(now(&api).await, rows(&[("a", json!("1")), ("b", json!([1]))]));
    let again = roll_back(&api, &rollback_to(1)).await.expect("it is there");
    assert!(again.result.unchanged.is_some(), "{again:?}");
    let none = refusal(roll_back(&api, &rollback_to(9)).await);
    assert_eq!(none.code, Code::NotFound);
    require_review(&api).await;
    let receipt = roll_back(&api, &rollback_to(3)).await.expect("a draft");
    assert!(receipt.result.change.is_some() && receipt.result.config_release.is_none(), "{receipt:?}");
    assert_eq!(now(&api).await.len(), 2, "nothing is published yet");
    let change = &api.core.state().config.changes[&receipt.result.change.expect("a change")];
    assert_eq!(change.edits.len(), 3);
    let none = refusal(roll_back(&api, &rollback_to(4)).await);
    assert_eq!(none.code, Code::Conflict, "there is nothing to review");
}

#[tokio::test]
async fn rollback_reaches_all_clients_unless_staged() {
    let api = three_releases().await;
    let owner = api.owner();
    let stages: Stages = "10%:10m;50%:30m".parse().expect("stages");
    let slowly = StagesRequest { stages: Some(stages.clone()) };
    api.write(routes::CONFIG_STAGES, SHOP, &slowly).await.expect("set");
    roll_back(&api, &rollback_to(1)).await.expect("back");
    assert_eq!(now(&api).await, rows(&[("a", json!("1")), ("b", json!([1]))]), "all clients read it");
    let both = ConfigRollbackRequest { in_steps: true, stages: stages.clone(), ..rollback_to(3) };
    let both = refusal(roll_back(&api, &both).await);
    assert_eq!((both.code, both.path.as_deref()), (Code::InvalidRequest, Some("stages")), "{both:?}");
    let staged = ConfigRollbackRequest { stages, ..rollback_to(3) };
    roll_back(&api, &staged).await.expect("begun");
    let rollout = owner.read(routes::CONFIG_ROLLOUT, SHOP).await.expect("an answer").rollout;
    assert_eq!(rollout.map(|row| (row.release, row.stages.len())), Some((5, 2)));
    require_review(&api).await;
    let drafted = refusal(roll_back(&api, &staged).await);
    assert_eq!(drafted.code, Code::InvalidRequest, "a draft is rolled out when it is published: {drafted:?}");
}

#[tokio::test]
async fn historical_read_includes_values_inherited_at_the_time() {
    let api = server_with(&["shop"]).await;
    write(&api, "shop", vec![set("a", "old"), set("b", 1)]).await.expect("written");
    let before = api.head();
    create_namespace(&api, "shop/prod").await;
    write(&api, "shop/prod", vec![set("c", "first")]).await.expect("written");
    let then = api.head();
    write(&api, "shop", vec![set("a", "new")]).await.expect("written");
    write(&api, "shop/prod", vec![set("b", 2), set("c", "second")]).await.expect("written");
    let owner = api.owner();
    let org = main_org();
    let prod = path("shop/prod");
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
    let api = server_with(&["shop"]).await;
    write(&api, "shop", vec![set("a", "old")]).await.expect("written");
    let owner = api.owner();
    let org = main_org();
    let shop = path("shop");
    let request = staged(vec![set("a", "new")], "canary");
    api.write(routes::CONFIG_ROLLOUT_WRITE, SHOP, &request).await.expect("a rollout");
    let then = api.head();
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
    assert_eq!(at(&api, named).await, rows(&[("a", json!("new"))]), "an explicit release wins");
    let (status, invalid) = problem(call(&api, "GET", "/shop/values?client=a%20canary")).await;
    assert_eq!((status, invalid.code), (400, Code::InvalidRequest), "the client id is invalid");
    let finish = RolloutRequest { act: RolloutAct::Finish, release: 2, stage: None, why: String::new() };
    api.write(routes::CONFIG_ROLLOUT_STEP, SHOP, &finish).await.expect("finished");
    assert_eq!(read(Some("web"), None).await, json!("new"));
    assert_eq!(read(Some("web"), Some(then)).await, json!("old"));
}

#[tokio::test]
async fn oversized_rollback_is_rejected_but_works_in_steps() {
    let api = server_with(&["shop"]).await;
    let few = |from: usize, text: &str| {
        (from..from + 200).map(|nth| set(&format!("k{nth:03}"), json!(text))).collect::<Vec<_>>()
    };
    write(&api, "shop", few(0, "old")).await.expect("written");
    write(&api, "shop", few(0, "new")).await.expect("written");
    write(&api, "shop", few(200, "new")).await.expect("written");
    let head = api.head();
    let far = refusal(roll_back(&api, &rollback_to(1)).await);
    assert_eq!(far.code, Code::TooMany, "{far:?}");
    assert!(far.hint.as_ref().is_some_and(|hint| hint.contains("--in-steps")), "{far:?}");
    assert_eq!(api.head(), head, "nothing of it was written");
    // Rollback steps skip the default stages; a staged rollout would block the next step.
    let slowly = StagesRequest { stages: Some("10%:10m".parse().expect("stages")) };
    api.write(routes::CONFIG_STAGES, SHOP, &slowly).await.expect("set");
    let steps = ConfigRollbackRequest { in_steps: true, ..rollback_to(1) };
    let mut releases = Vec::new();
    for _ in 0..3 {
        let receipt = roll_back(&api, &steps).await.expect("a step");
        releases.push((receipt.result.config_release, receipt.result.unchanged.is_some()));
    }
    assert_eq!(releases, [(Some(4), false), (Some(5), false), (None, true)]);
    let wanted: Vec<_> = (0..200).map(|nth| (format!("k{nth:03}"), json!("old"))).collect();
    assert_eq!(now(&api).await, wanted);
    // Each step can be rolled back in one release.
    roll_back(&api, &rollback_to(4)).await.expect("one step");
    assert_eq!(now(&api).await.len(), 344);
}
