//! Namespaces and schemas: creation, concurrent updates, and deletion with their contents.

use super::{
    SHOP, call, create_namespace, create_namespace_with, good, key, main_org, namespace_request, path,
    review_fixture::ReviewFixture, server_with, set, text, write, write_request,
};
use crate::http_api::test_server::*;
use holdfast_api::{
    ActDone, ActRequest, Client, Code, ConfirmedBy, NamespaceChange, NamespaceRequest, NamespaceRow,
    NamespaceSettings, Page, ReviewersBody, SchemaRequest, SettingName, TokenRole, ValueQuery, routes,
};
use holdfast_golden::assert_wording;
use holdfast_types::Name;
use serde_json::json;

fn settings() -> NamespaceSettings {
    NamespaceSettings::default()
}

#[tokio::test]
async fn namespace_reports_contents_and_effective_settings() {
    let api = TestServer::start().await;
    let reviewers = ReviewersBody { roles: vec![TokenRole::Owner], people: Vec::new() };
    let own = NamespaceSettings { approvals: Some(1), reviewers: Some(reviewers.clone()), ..settings() };
    let made = create_namespace_with(&api, "shop", own.clone()).await;
    create_namespace_with(
        &api,
        "shop/prod",
        NamespaceSettings { entries: Some(5), direct: Some(true), ..settings() },
    )
    .await;
    write(&api, "shop/prod", vec![set("a", "1"), set("b", 2)]).await.expect("written");
    let owner = api.owner();
    let shop = owner.read(routes::NAMESPACE, SHOP).await.expect("a namespace");
    assert_eq!(
        (Some(shop.id), &shop.settings, shop.effective.direct),
        (made.result.namespace, &own, Some(false))
    );
    let prod = owner.read(routes::NAMESPACE, &[&main_org(), &path("shop/prod")]).await.expect("a namespace");
    assert_eq!((prod.inherits, prod.values, prod.release), (Some(path("shop")), 2, 1));
    assert_eq!((prod.effective.approvals, prod.effective.entries), (Some(1), Some(5)));
    assert_eq!((prod.effective.reviewers, prod.settings.reviewers), (Some(reviewers), None));
    let all = owner.rows(routes::NAMESPACES, MAIN_ORG).await.expect("namespaces");
    assert_eq!(all.iter().map(|row| row.path.to_string()).collect::<Vec<_>>(), ["shop", "shop/prod"]);
    let first: Page<NamespaceRow> =
        serde_json::from_str(&text(call(&api, "GET", "?limit=1")).await).expect("a page");
    assert_eq!((first.rows.len(), first.next.as_deref()), (1, Some("shop")));
}

#[tokio::test]
async fn rejects_invalid_namespace_requests() {
    let api = server_with(&["shop", "shop/prod"]).await;
    let create = |at: &str, inherits: Option<&str>, settings| NamespaceRequest {
        inherits: inherits.map(path),
        settings,
        ..namespace_request(at)
    };
    let unknown = ReviewersBody { roles: Vec::new(), people: vec!["nobody".parse().expect("a name")] };
    for (request, code) in [
        (create("shop", None, settings()), Code::NameTaken),
        (create("other/prod", None, settings()), Code::NotFound),
        (create("other", Some("nowhere"), settings()), Code::NotFound),
        (create("other", None, NamespaceSettings { reviewers: Some(unknown), ..settings() }), Code::NotFound),
        (create("other", None, NamespaceSettings { approvals: Some(99), ..settings() }), Code::TooMany),
    ] {
        let refused = refusal(api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &request).await);
        assert_eq!(refused.code, code, "{refused:?}");
    }
    let circle = NamespaceChange { inherits: Some(path("shop/prod")), ..NamespaceChange::default() };
    let refused = refusal(api.write(routes::NAMESPACE_SET, SHOP, &circle).await);
    assert_eq!(refused.code, Code::InheritanceCycle);
}

#[tokio::test]
async fn inheritance_can_be_reset_to_path_parent_or_none() {
    let api = server_with(&["base", "shop", "shop/prod"]).await;
    let owner = api.owner();
    let org = main_org();
    for (at, front) in [(path("shop"), None), (path("shop/prod"), Some(path("shop")))] {
        let from = async |inherits, inherit| {
            let change = NamespaceChange { inherits, inherit, ..NamespaceChange::default() };
            api.write(routes::NAMESPACE_SET, &[&org, &at], &change).await.expect("set");
            owner.read(routes::NAMESPACE, &[&org, &at]).await.expect("a namespace").inherits
        };
        assert_eq!(from(Some(path("base")), Vec::new()).await, Some(path("base")));
        assert_eq!(from(None, vec![SettingName::Inherits]).await, front);
    }
}

#[tokio::test]
async fn disjoint_updates_both_apply_and_stale_update_conflicts() {
    let api = TestServer::start().await;
    create_namespace_with(&api, "shop", NamespaceSettings { entries: Some(9), ..settings() }).await;
    let seen = good(call(&api, "GET", "/shop")).await.headers()["etag"].clone();
    let owner = api.owner();
    let change = |settings| NamespaceChange { settings, ..NamespaceChange::default() };
    let one = change(NamespaceSettings { approvals: Some(2), ..settings() });
    let two = change(NamespaceSettings { four_eyes: Some(true), ..settings() });
    let both = futures_util::future::join(
        api.write(routes::NAMESPACE_SET, SHOP, &one),
        api.write(routes::NAMESPACE_SET, SHOP, &two),
    );
    assert!(matches!(both.await, (Ok(_), Ok(_))));
    let row = owner.read(routes::NAMESPACE, SHOP).await.expect("a namespace");
    let all = NamespaceSettings { approvals: Some(2), four_eyes: Some(true), entries: Some(9), ..settings() };
    assert_eq!(row.settings, all);
    let late = call(&api, "POST", "/shop").header("if-match", seen).json(&json!({ "description": "x" }));
    let (status, late) = problem(late).await;
    assert_eq!((status, late.code), (412, Code::PreconditionFailed), "{late:?}");
    let back = NamespaceChange { inherit: vec![SettingName::Approvals], ..NamespaceChange::default() };
    let receipt = api.write(routes::NAMESPACE_SET, SHOP, &back).await.expect("set");
    assert_eq!(receipt.events[0].kind, "namespace.set");
    let row = owner.read(routes::NAMESPACE, SHOP).await.expect("a namespace");
    assert_eq!((row.settings.approvals, row.effective.approvals), (None, Some(0)));
}

#[tokio::test]
async fn concurrent_rule_updates_have_one_winner() {
    let api = TestServer::audited().await;
    create_namespace(&api, "shop").await;
    let mut bodies: Vec<_> =
        (1..=8).map(|nth| ("/shop/stages", json!({ "stages": format!("{nth}%:10m") }))).collect();
    bodies.extend((1..=8).map(|nth| ("/shop/schema", json!({ "schema": { "title": nth.to_string() } }))));
    let seen = good(call(&api, "GET", "/shop")).await.headers()["etag"].clone();
    let sent = bodies.into_iter().map(|(at, body)| {
        let request = call(&api, "POST", at).header("if-match", seen.clone()).json(&body);
        async move { request.fetch().await.status().as_u16() }
    });
    let mut statuses = futures_util::future::join_all(sent).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![200_u16], vec![412; 15]].concat());
}

#[tokio::test]
async fn deleting_namespace_needs_confirmation_unless_empty() {
    let api = TestServer::audited().await;
    for at in ["shop", "shop/prod"] {
        create_namespace(&api, at).await;
    }
    write(&api, "shop/prod", vec![set("a", "1")]).await.expect("written");
    let owner = api.owner();
    let [shop, prod] = ["shop", "shop%2Fprod"].map(|at| format!("/v1/orgs/main/config/{at}/delete"));
    let body = ActRequest::default();
    let held = refusal(owner.explain_act(&shop, api.id(), &body).await);
    assert_eq!(held.code, Code::Conflict);
    assert!(held.detail.contains("shop/prod"), "{held:?}");
    assert_wording!("namespace with a child", held.detail);
    assert_eq!(held.hint.as_deref(), Some("holdfast config namespaces delete shop/prod"));
    let bare = refusal(owner.run_act::<ActDone>(&prod, api.id(), None, &body).await);
    assert_eq!(bare.code, Code::ConfirmationRequired);
    let explained = owner.explain_act(&prod, api.id(), &body).await.expect("explained");
    assert_eq!(explained.act, "namespaces delete shop/prod");
    write(&api, "shop/prod", vec![set("a", "2")]).await.expect("written");
    let by = ConfirmedBy::Script;
    let stale = owner.run_act::<ActDone>(&prod, api.id(), Some((&explained.token, by)), &body).await;
    assert_eq!(code(stale), Code::ConfirmationStale);
    let explained = owner.explain_act(&prod, api.id(), &body).await.expect("explained");
    let done = owner.run_act::<ActDone>(&prod, api.id(), Some((&explained.token, by)), &body).await;
    assert!(done.expect("deleted").event.is_some());
    owner
        .run_act::<ActDone>(&shop, api.id(), None, &body)
        .await
        .expect("it is empty and nothing rests on it");
    assert!(owner.rows(routes::NAMESPACES, MAIN_ORG).await.expect("namespaces").is_empty());
}

#[tokio::test]
async fn breaking_schema_lists_violations_and_needs_confirmation() {
    let api = TestServer::audited().await;
    create_namespace(&api, "shop").await;
    write(&api, "shop", vec![set("port", "http")]).await.expect("written");
    let owner = api.owner();
    let at = "/v1/orgs/main/config/shop/schema";
    let request = |schema| SchemaRequest { schema, reason: String::new(), acknowledge: Vec::new() };
    let none = refusal(owner.run_act::<ActDone>(at, api.id(), None, &request(json!({ "type": 7 }))).await);
    assert_eq!((none.code, none.path.as_deref()), (Code::InvalidSchema, Some("#/type")), "{none:?}");
    let ports = request(json!({ "properties": { "port": { "type": "integer" } } }));
    let breaks = refusal(owner.run_act::<ActDone>(at, api.id(), None, &ports).await);
    assert_eq!(breaks.code, Code::SchemaViolated);
    let explained = owner.explain_act(at, api.id(), &ports).await.expect("explained");
    let violation = explained.will.iter().find(|line| line.contains("shop port")).expect("the key is named");
    assert_wording!("violation", violation.split(": ").next().expect("a cause"));
    let by = ConfirmedBy::Script;
    owner.run_act::<ActDone>(at, api.id(), Some((&explained.token, by)), &ports).await.expect("set");
    let held = owner.read(routes::NAMESPACE_SCHEMA, SHOP).await.expect("a schema");
    assert_eq!((held.of, held.schema), (Some(path("shop")), ports.schema));
    let forbidden = refusal(write(&api, "shop", vec![set("port", "https")]).await);
    assert_eq!(forbidden.code, Code::SchemaViolated);
    write(&api, "shop", vec![set("port", 80)]).await.expect("a port");
    owner.run_act::<ActDone>(at, api.id(), None, &request(json!(null))).await.expect("taken away");
    assert_eq!(owner.read(routes::NAMESPACE_SCHEMA, SHOP).await.expect("none").of, None);
}

#[tokio::test]
async fn write_waits_for_descendant_schemas_to_load() {
    let api = TestServer::audited().await;
    create_namespace(&api, "shop").await;
    let schema = json!({ "description": "x".repeat(holdfast_domain::CONFIG_SCHEMA_BYTES - 100) });
    let long = SchemaRequest { schema, reason: String::new(), acknowledge: Vec::new() };
    // One more schema than a single command may compile.
    for nth in 0..=holdfast_domain::CONFIG_SCHEMA_COMPILE_BYTES / holdfast_domain::CONFIG_SCHEMA_BYTES as u64
    {
        create_namespace(&api, &format!("shop/{nth}")).await;
        let at = format!("/v1/orgs/main/config/shop%2F{nth}/schema");
        api.owner().run_act::<ActDone>(&at, api.id(), None, &long).await.expect("set");
    }
    write(&api, "shop", vec![set("a", "1")]).await.expect("the client need not retry");
}

#[tokio::test]
async fn enforces_permissions_and_org_isolation() {
    let api = server_with(&["shop"]).await;
    write(&api, "shop", vec![set("a", "1")]).await.expect("written");
    let developer = api.client_with(TokenRole::Developer).await;
    let edits = write_request(vec![set("a", "2")]);
    let org = main_org();
    let shop = path("shop");
    developer.write(routes::VALUES_WRITE, SHOP, api.id(), &edits).await.expect("a developer writes values");
    let change = NamespaceChange { description: Some("x".into()), ..NamespaceChange::default() };
    let refused = refusal(developer.write(routes::NAMESPACE_SET, SHOP, api.id(), &change).await);
    assert_eq!(refused.code, Code::Forbidden);
    let viewer = api.client(VIEWER);
    assert_eq!(code(viewer.write(routes::VALUES_WRITE, SHOP, api.id(), &edits).await), Code::Forbidden);
    let read = async |client: &Client| {
        client.read_with(routes::VALUE, &[&org, &shop, &key("a")], &ValueQuery::default()).await
    };
    assert_eq!(read(&viewer).await.expect("a value").value, json!("2"));
    let foreign = api.client(FOREIGN);
    let none = refusal(read(&foreign).await);
    assert_eq!(none.code, Code::NotFound);
    assert_wording!("foreign org", none.detail);
    let other: Name = "other".parse().expect("a name");
    assert!(foreign.rows(routes::NAMESPACES, &[&other]).await.expect("its own").is_empty());
    assert_eq!(code(foreign.read(routes::NAMESPACE, &[&other, &shop]).await), Code::NotFound);
}

#[tokio::test]
async fn only_listed_writers_can_write_namespace_and_descendants() {
    let fixture = ReviewFixture::new().await;
    let api = &fixture.api;
    let org = main_org();
    let prod = path("shop/prod");
    let people = vec!["ann".parse().expect("a name")];
    let writers = Some(ReviewersBody { roles: vec![TokenRole::Owner], people });
    let update = async |settings, inherit| {
        let change = NamespaceChange { settings, inherit, ..NamespaceChange::default() };
        api.write(routes::NAMESPACE_SET, SHOP, &change).await.expect("set")
    };
    let own = NamespaceSettings { entries: Some(7), writers: writers.clone(), ..settings() };
    let receipt = update(own, Vec::new()).await;
    let kinds: Vec<&str> = receipt.events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["namespace.set", "namespace.writers_set", "request.decided"]);
    let row = fixture.client("vic").read(routes::NAMESPACE, &[&org, &prod]).await.expect("a namespace");
    assert_eq!((row.effective.writers, row.settings.writers), (writers, None));

    let edits = write_request(vec![set("a", "1")]);
    let refused = refusal(fixture.client("cid").write(routes::VALUES_WRITE, SHOP, api.id(), &edits).await);
    assert_eq!(refused.code, Code::NotAWriter);
    assert!(refused.hint.is_some(), "{refused:?}");
    fixture.client("ann").write(routes::VALUES_WRITE, SHOP, api.id(), &edits).await.expect("ann is named");
    let refused = refusal(fixture.try_draft("cid", "shop/prod", vec![set("a", "2")]).await);
    assert_eq!(refused.code, Code::NotAWriter, "{refused:?}");
    update(settings(), vec![SettingName::Writers]).await;
    fixture.try_draft("cid", "shop/prod", vec![set("a", "2")]).await.expect("a developer, as before");
}
