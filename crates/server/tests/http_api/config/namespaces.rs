//! Namespaces and schemas: made, set by several at once, deleted with what they have.

use super::{call, desk::Desk, key, main_org, make, path, refusal, set, text, token, write};
use crate::http_api::world::{FOREIGN, VIEWER, World, problem};
use holdfast_api::{
    ActDone, ActRequest, Code, ConfirmedBy, NamespaceChange, NamespaceRequest, NamespaceSettings,
    ReviewersBody, SchemaRequest, SettingName, TokenRole, operation::PathParams, routes,
};
use holdfast_rt::SimDisk;
use serde_json::json;

fn settings() -> NamespaceSettings {
    NamespaceSettings::default()
}

#[tokio::test]
async fn a_namespace_says_what_it_has_and_what_holds_in_it() {
    let world = World::start().await;
    let reviewers = ReviewersBody { roles: vec![TokenRole::Owner], people: Vec::new() };
    let own = NamespaceSettings { approvals: Some(1), reviewers: Some(reviewers.clone()), ..settings() };
    let made = make(&world, "shop", own.clone()).await;
    make(&world, "shop/prod", NamespaceSettings { entries: Some(5), direct: Some(true), ..settings() }).await;
    write(&world, "shop/prod", vec![set("a", json!("1")), set("b", json!(2))]).await.expect("written");
    let owner = world.owner();
    let shop = owner.read(routes::NAMESPACE, &[&main_org(), &path("shop")]).await.expect("a namespace");
    assert_eq!(
        (Some(shop.id), &shop.settings, shop.effective.direct),
        (made.result.namespace, &own, Some(false))
    );
    let prod = owner.read(routes::NAMESPACE, &[&main_org(), &path("shop/prod")]).await.expect("a namespace");
    assert_eq!((prod.inherits, prod.values, prod.release), (Some(path("shop")), 2, 1));
    assert_eq!((prod.effective.approvals, prod.effective.entries), (Some(1), Some(5)));
    assert_eq!((prod.effective.reviewers, prod.settings.reviewers), (Some(reviewers), None));
    let all = owner.rows(routes::NAMESPACES, &[&main_org()]).await.expect("namespaces");
    assert_eq!(all.iter().map(|row| row.path.to_string()).collect::<Vec<_>>(), ["shop", "shop/prod"]);
    let first: holdfast_api::Page<holdfast_api::NamespaceRow> =
        serde_json::from_str(&text(call(&world, "GET", "?limit=1")).await).expect("a page");
    assert_eq!((first.rows.len(), first.next.as_deref()), (1, Some("shop")));
}

#[tokio::test]
async fn what_cannot_be_is_refused_with_its_reason() {
    let world = World::start().await;
    make(&world, "shop", settings()).await;
    make(&world, "shop/prod", settings()).await;
    let owner = world.owner();
    let create = |at: &str, inherits: Option<&str>, settings| NamespaceRequest {
        path: path(at),
        inherits: inherits.map(path),
        description: String::new(),
        settings,
    };
    let nobody = ReviewersBody { roles: Vec::new(), people: vec!["nobody".parse().expect("a name")] };
    for (request, code, told) in [
        (create("shop", None, settings()), Code::NameTaken, "shop exists already"),
        (create("other/prod", None, settings()), Code::NotFound, "create other first"),
        (create("other", Some("nowhere"), settings()), Code::NotFound, "namespace nowhere does not exist"),
        (
            create("other", None, NamespaceSettings { reviewers: Some(nobody), ..settings() }),
            Code::NotFound,
            "member nobody does not exist",
        ),
        (
            create("other", None, NamespaceSettings { approvals: Some(99), ..settings() }),
            Code::TooMany,
            "approvals of one change: at most 16",
        ),
    ] {
        let refused =
            refusal(owner.write(routes::NAMESPACE_CREATE, &[&main_org()], world.id(), &request).await);
        assert_eq!(refused.code, code, "{refused:?}");
        assert!(refused.detail.contains(told), "{refused:?}");
    }
    let circle = NamespaceChange { inherits: Some(path("shop/prod")), ..NamespaceChange::default() };
    let refused =
        refusal(owner.write(routes::NAMESPACE_SET, &[&main_org(), &path("shop")], world.id(), &circle).await);
    assert_eq!(refused.code, Code::InheritanceCycle);
    assert!(refused.detail.contains("shop → shop/prod → shop"), "{refused:?}");
}

#[tokio::test]
async fn a_namespace_inherits_again_from_what_is_in_front_of_its_name_or_from_nothing() {
    let world = World::start().await;
    for at in ["base", "shop", "shop/prod"] {
        make(&world, at, settings()).await;
    }
    let (owner, org) = (world.owner(), main_org());
    for (at, front) in [(path("shop"), None), (path("shop/prod"), Some(path("shop")))] {
        let from = async |inherits, inherit| {
            let change = NamespaceChange { inherits, inherit, ..NamespaceChange::default() };
            owner.write(routes::NAMESPACE_SET, &[&org, &at], world.id(), &change).await.expect("set");
            owner.read(routes::NAMESPACE, &[&org, &at]).await.expect("a namespace").inherits
        };
        assert_eq!(from(Some(path("base")), Vec::new()).await, Some(path("base")));
        assert_eq!(from(None, vec![SettingName::Inherits]).await, front);
    }
}

#[tokio::test]
async fn of_two_who_set_different_things_both_hold_and_who_looked_at_another_state_is_told() {
    let world = World::start().await;
    make(&world, "shop", NamespaceSettings { entries: Some(9), ..settings() }).await;
    let seen = super::good(call(&world, "GET", "/shop")).await.headers()["etag"].clone();
    let (owner, shop) = (world.owner(), path("shop"));
    let change = |settings| NamespaceChange { settings, ..NamespaceChange::default() };
    let (org, one, two) = (
        main_org(),
        change(NamespaceSettings { approvals: Some(2), ..settings() }),
        change(NamespaceSettings { four_eyes: Some(true), ..settings() }),
    );
    let of: PathParams<'_> = &[&org, &shop];
    let both = futures_util::future::join(
        owner.write(routes::NAMESPACE_SET, of, world.id(), &one),
        owner.write(routes::NAMESPACE_SET, of, world.id(), &two),
    );
    assert!(matches!(both.await, (Ok(_), Ok(_))));
    let row = owner.read(routes::NAMESPACE, &[&org, &shop]).await.expect("a namespace");
    let all = NamespaceSettings { approvals: Some(2), four_eyes: Some(true), entries: Some(9), ..settings() };
    assert_eq!(row.settings, all);
    let late = call(&world, "POST", "/shop").header("if-match", seen).json(&json!({ "description": "x" }));
    let (status, late) = problem(late).await;
    assert_eq!((status, late.code), (412, Code::PreconditionFailed), "{late:?}");
    let back = NamespaceChange { inherit: vec![SettingName::Approvals], ..NamespaceChange::default() };
    let receipt = owner.write(routes::NAMESPACE_SET, &[&org, &shop], world.id(), &back).await.expect("set");
    assert_eq!(receipt.events[0].kind, "namespace.set");
    let row = owner.read(routes::NAMESPACE, &[&org, &shop]).await.expect("a namespace");
    assert_eq!((row.settings.approvals, row.effective.approvals), (None, Some(0)));
}

#[tokio::test]
async fn of_many_who_looked_at_the_same_rules_one_sets_them_and_the_others_are_told() {
    let world = World::audited(&SimDisk::new(1)).await;
    make(&world, "shop", settings()).await;
    let mut bodies: Vec<_> =
        (1..=8).map(|nth| ("/shop/stages", json!({ "stages": format!("{nth}%:10m") }))).collect();
    bodies.extend((1..=8).map(|nth| ("/shop/schema", json!({ "schema": { "title": nth.to_string() } }))));
    let seen = super::good(call(&world, "GET", "/shop")).await.headers()["etag"].clone();
    let sent = bodies.into_iter().map(|(at, body)| {
        let request = call(&world, "POST", at).header("if-match", seen.clone()).json(&body);
        async move { request.send().await.expect("an answer").status().as_u16() }
    });
    let mut statuses = futures_util::future::join_all(sent).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![200_u16], vec![412; 15]].concat());
}

#[tokio::test]
async fn an_empty_namespace_is_deleted_at_once_and_a_full_one_when_that_is_confirmed() {
    let world = World::audited(&SimDisk::new(1)).await;
    for at in ["shop", "shop/prod"] {
        make(&world, at, settings()).await;
    }
    write(&world, "shop/prod", vec![set("a", json!("1"))]).await.expect("written");
    let owner = world.owner();
    let [shop, prod] = ["shop", "shop%2Fprod"].map(|at| format!("/v1/orgs/main/config/{at}/delete"));
    let body = ActRequest::default();
    let held = refusal(owner.explain_act(&shop, world.id(), &body).await);
    assert_eq!((held.code, &*held.detail), (Code::Conflict, "shop/prod would be left without shop"));
    assert_eq!(held.hint.as_deref(), Some("holdfast config namespaces delete shop/prod"));
    let bare = refusal(owner.run_act::<ActDone>(&prod, world.id(), None, &body).await);
    assert_eq!(bare.code, Code::ConfirmationRequired);
    let explained = owner.explain_act(&prod, world.id(), &body).await.expect("explained");
    assert_eq!(explained.act, "namespaces delete shop/prod");
    write(&world, "shop/prod", vec![set("a", json!("2"))]).await.expect("written");
    let by = ConfirmedBy::Script;
    let stale = owner.run_act::<ActDone>(&prod, world.id(), Some((&explained.token, by)), &body).await;
    assert_eq!(refusal(stale).code, Code::ConfirmationStale);
    let explained = owner.explain_act(&prod, world.id(), &body).await.expect("explained");
    let done = owner.run_act::<ActDone>(&prod, world.id(), Some((&explained.token, by)), &body).await;
    assert!(done.expect("deleted").event.is_some());
    owner
        .run_act::<ActDone>(&shop, world.id(), None, &body)
        .await
        .expect("it is empty and nothing rests on it");
    assert!(owner.rows(routes::NAMESPACES, &[&main_org()]).await.expect("namespaces").is_empty());
}

#[tokio::test]
async fn a_schema_that_breaks_values_lists_them_and_is_set_only_when_that_is_confirmed() {
    let world = World::audited(&SimDisk::new(1)).await;
    make(&world, "shop", settings()).await;
    write(&world, "shop", vec![set("port", json!("http"))]).await.expect("written");
    let (owner, at) = (world.owner(), "/v1/orgs/main/config/shop/schema");
    let ask = |schema| SchemaRequest { schema, reason: String::new(), acknowledge: Vec::new() };
    let none = refusal(owner.run_act::<ActDone>(at, world.id(), None, &ask(json!({ "type": 7 }))).await);
    assert_eq!((none.code, none.path.as_deref()), (Code::InvalidSchema, Some("#/type")), "{none:?}");
    let ports = ask(json!({ "properties": { "port": { "type": "integer" } } }));
    let breaks = refusal(owner.run_act::<ActDone>(at, world.id(), None, &ports).await);
    assert_eq!(breaks.code, Code::SchemaViolated);
    assert!(breaks.detail.contains("shop port: "), "{breaks:?}");
    let explained = owner.explain_act(at, world.id(), &ports).await.expect("explained");
    assert!(explained.will.iter().any(|line| line.contains("shop port breaks it")), "{explained:?}");
    let by = ConfirmedBy::Script;
    owner.run_act::<ActDone>(at, world.id(), Some((&explained.token, by)), &ports).await.expect("set");
    let held = owner.read(routes::NAMESPACE_SCHEMA, &[&main_org(), &path("shop")]).await.expect("a schema");
    assert_eq!((held.of, held.schema), (Some(path("shop")), ports.schema));
    let forbidden = refusal(write(&world, "shop", vec![set("port", json!("https"))]).await);
    assert_eq!(forbidden.code, Code::SchemaViolated);
    write(&world, "shop", vec![set("port", json!(80))]).await.expect("a port");
    owner.run_act::<ActDone>(at, world.id(), None, &ask(json!(null))).await.expect("taken away");
    assert_eq!(
        owner.read(routes::NAMESPACE_SCHEMA, &[&main_org(), &path("shop")]).await.expect("none").of,
        None
    );
}

#[tokio::test]
async fn a_write_waits_until_all_schemas_below_are_read() {
    let world = World::audited(&SimDisk::new(1)).await;
    make(&world, "shop", settings()).await;
    let schema = json!({ "description": "x".repeat(holdfast_domain::CONFIG_SCHEMA - 100) });
    let long = SchemaRequest { schema, reason: String::new(), acknowledge: Vec::new() };
    // One more than are read for one command.
    for nth in 0..=holdfast_domain::CONFIG_SCHEMAS_READ / holdfast_domain::CONFIG_SCHEMA as u64 {
        make(&world, &format!("shop/{nth}"), settings()).await;
        let at = format!("/v1/orgs/main/config/shop%2F{nth}/schema");
        world.owner().run_act::<ActDone>(&at, world.id(), None, &long).await.expect("set");
    }
    write(&world, "shop", vec![set("a", json!("1"))])
        .await
        .expect("it is not for whoever writes to ask again");
}

#[tokio::test]
async fn who_may_not_does_nothing_and_other_orgs_see_nothing() {
    let world = World::start().await;
    make(&world, "shop", settings()).await;
    write(&world, "shop", vec![set("a", json!("1"))]).await.expect("written");
    let developer = world.client(&token(&world, TokenRole::Developer).await);
    let edits = holdfast_api::WriteRequest {
        edits: vec![set("a", json!("2"))],
        note: String::new(),
        only_if: Vec::new(),
    };
    let (org, shop) = (main_org(), path("shop"));
    developer
        .write(routes::VALUES_WRITE, &[&org, &shop], world.id(), &edits)
        .await
        .expect("a developer writes values");
    let change = NamespaceChange { description: Some("x".into()), ..NamespaceChange::default() };
    let refused = refusal(developer.write(routes::NAMESPACE_SET, &[&org, &shop], world.id(), &change).await);
    assert_eq!(refused.code, Code::Forbidden);
    let viewer = world.client(VIEWER);
    assert_eq!(
        refusal(viewer.write(routes::VALUES_WRITE, &[&org, &shop], world.id(), &edits).await).code,
        Code::Forbidden
    );
    let seen = viewer
        .read_with(routes::VALUE, &[&org, &shop, &key("a")], &holdfast_api::ValueQuery::default())
        .await
        .expect("a value");
    assert_eq!(seen.value, json!("2"));
    let foreign = world.client(FOREIGN);
    let none = refusal(
        foreign
            .read_with(routes::VALUE, &[&org, &shop, &key("a")], &holdfast_api::ValueQuery::default())
            .await,
    );
    assert_eq!((none.code, none.detail.as_str()), (Code::NotFound, "org main does not exist"));
    let other: holdfast_types::Name = "other".parse().expect("a name");
    assert!(foreign.rows(routes::NAMESPACES, &[&other]).await.expect("its own").is_empty());
    assert_eq!(refusal(foreign.read(routes::NAMESPACE, &[&other, &shop]).await).code, Code::NotFound);
}

#[tokio::test]
async fn only_those_whom_a_namespace_names_write_in_it_and_below() {
    let desk = Desk::new().await;
    let (world, org, shop, prod) = (&desk.world, main_org(), path("shop"), path("shop/prod"));
    let people = vec!["ann".parse().expect("a name")];
    let writers = Some(ReviewersBody { roles: vec![TokenRole::Owner], people });
    let say = async |settings, inherit| {
        let change = NamespaceChange { settings, inherit, ..NamespaceChange::default() };
        world.owner().write(routes::NAMESPACE_SET, &[&org, &shop], world.id(), &change).await.expect("set")
    };
    let own = NamespaceSettings { entries: Some(7), writers: writers.clone(), ..settings() };
    let receipt = say(own, Vec::new()).await;
    let kinds: Vec<&str> = receipt.events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["namespace.set", "namespace.writers_set", "request.decided"]);
    let row = desk.as_("vic").read(routes::NAMESPACE, &[&org, &prod]).await.expect("a namespace");
    assert_eq!((row.effective.writers, row.settings.writers), (writers, None));

    let edits = holdfast_api::WriteRequest {
        edits: vec![set("a", json!("1"))],
        note: String::new(),
        only_if: Vec::new(),
    };
    let refused =
        refusal(desk.as_("cid").write(routes::VALUES_WRITE, &[&org, &shop], world.id(), &edits).await);
    assert_eq!(refused.code, Code::NotAWriter);
    assert!(
        refused.detail.ends_with("only writers of shop may write values: the role owner, ann"),
        "{refused:?}"
    );
    assert!(refused.hint.is_some(), "{refused:?}");
    desk.as_("ann")
        .write(routes::VALUES_WRITE, &[&org, &shop], world.id(), &edits)
        .await
        .expect("ann is named");
    let draft = holdfast_api::DraftRequest { title: "mine".into(), edits: vec![set("a", json!("2"))] };
    let refused = refusal(desk.as_("cid").write(routes::DRAFT, &[&org, &prod], world.id(), &draft).await);
    assert_eq!(refused.code, Code::NotAWriter, "{refused:?}");
    say(settings(), vec![SettingName::Writers]).await;
    desk.as_("cid")
        .write(routes::DRAFT, &[&org, &prod], world.id(), &draft)
        .await
        .expect("a developer, as before");
}
