//! Configuration in the console, without a browser: pages, forms, and the reasons shown for steps that a user
//! cannot take.

use super::{
    SHOP, main_org, path,
    review_fixture::{ReviewFixture, drafted, reviewed},
    set, staged,
};
use crate::http_api::{
    console::{Visitor, hidden},
    scopes::secret_on,
    test_server::*,
};
use holdfast_api::{
    ChangeEdit, ChangesQuery, ClientHeartbeat, DraftRequest, EditBody, OpenStepRow, PutBody, TokenRole,
    ValuesQuery, WriteRequest, operation::PathParams, routes,
};
use holdfast_domain::config::Settings;
use holdfast_golden::{assert_wording, element_text};
use holdfast_types::ChangeId;
use reqwest::StatusCode;

/// Why a user cannot take each step of a change.
async fn steps(fixture: &ReviewFixture, called: &str, change: ChangeId) -> Vec<(String, Option<String>)> {
    let view = fixture.client(called).change(&main_org(), change).await.expect("a change");
    view.open_steps.into_iter().map(|OpenStepRow { step, why_not }| (step.to_string(), why_not)).collect()
}

fn names(steps: &[(String, Option<String>)]) -> Vec<&str> {
    steps.iter().map(|(step, _)| step.as_str()).collect()
}

/// The reason for one of the steps.
fn why<'s>(steps: &'s [(String, Option<String>)], step: &str) -> Option<&'s str> {
    steps.iter().find(|(name, _)| name == step).expect("it is open").1.as_deref()
}

async fn written(api: &TestServer, at: &str, value: &str) {
    edited(api, "shop", set(at, value)).await;
}

async fn edited(api: &TestServer, namespace: &str, edit: EditBody) {
    let request = WriteRequest { edits: vec![edit], note: "a <b>test</b>".into(), only_if: Vec::new() };
    let of: PathParams<'_> = &[&main_org(), &path(namespace)];
    api.write(routes::VALUES_WRITE, of, &request).await.expect("written");
}

#[tokio::test]
async fn change_lists_available_actions_and_callers_blockers() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.draft("ann", vec![set("a", "1")]).await;
    let own = steps(&fixture, "ann", change).await;
    assert_eq!(own, [("submit".to_owned(), None), ("withdraw".to_owned(), None)]);
    let looks = steps(&fixture, "vic", change).await;
    assert!(why(&looks, "submit").expect("it only reads").contains("viewer"), "{looks:?}");
    assert!(why(&looks, "withdraw").is_some(), "{looks:?}");

    fixture.submit("ann", change).await.expect("submitted");
    let own = steps(&fixture, "ann", change).await;
    assert_eq!(names(&own), ["approve", "reject", "publish", "schedule", "withdraw"]);
    assert_wording!("own change", why(&own, "approve").expect("four eyes"));
    let other = steps(&fixture, "bob", change).await;
    assert_eq!((why(&other, "approve"), why(&other, "reject")), (None, None));

    fixture.approve("bob", change).await.expect("approved");
    let ready = steps(&fixture, "ann", change).await;
    assert_eq!(names(&ready), ["reject", "publish", "schedule", "withdraw"], "it waits for no approval");
    assert_eq!(why(&ready, "publish"), None);
    fixture.settings("shop/prod", Settings { approvals: Some(2), ..reviewed() }).await;
    let again = steps(&fixture, "bob", change).await;
    assert_wording!("second approval", why(&again, "approve").expect("one approval each"));
    fixture.settings("shop/prod", reviewed()).await;
    fixture.publish("bob", change).await.expect("published");
    assert_eq!(steps(&fixture, "ann", change).await, []);
}

#[tokio::test]
async fn change_names_affected_apps_within_scope() {
    let api = super::server_with(&["shop", "shop/eu", "shop/own", "other"]).await;
    edited(&api, "shop/own", set("a", "overridden")).await;
    for (env, namespace) in [("prod", "shop"), ("eu", "shop/eu"), ("own", "shop/own"), ("other", "other")] {
        let mut request = shop(IMAGE);
        request.env = name(env);
        request.manifest.routes.clear();
        request.manifest.config.namespaces = vec![path(namespace)];
        api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    }
    let draft = DraftRequest { title: "more".into(), edits: vec![set("a", "1")] };
    let change = drafted(&api.write(routes::DRAFT, SHOP, &draft).await.expect("drafted"));
    let limited = secret_on(&api, TokenRole::Viewer, &["namespace:main/shop", "env:main/shop/eu"]).await;
    for (secret, expected) in [(OWNER, &["eu", "prod"][..]), (limited.as_str(), &["eu"][..])] {
        let page = Visitor::new(&api, secret).await.page(&format!("/changes/{change}")).await;
        let links = page.split("href=\"/apps/shop/").skip(1);
        let envs: Vec<&str> = links.filter_map(|rest| rest.split('"').next()).collect();
        assert_eq!(envs, expected, "{page}");
    }
}

#[tokio::test]
async fn listed_value_names_namespace_it_shadows() {
    let fixture = ReviewFixture::new().await;
    written(&fixture.api, "pool", "5").await;
    written(&fixture.api, "level", "info").await;
    let change = fixture.submitted("ann", vec![set("pool", "20")]).await;
    fixture.release(change).await;
    let of: PathParams<'_> = &[&main_org(), &path("shop/prod")];
    let rows = fixture.client("vic").values(of, &ValuesQuery::default()).await.expect("values");
    let actual: Vec<_> = rows.iter().map(|row| (row.key.as_str(), row.from.as_str(), &row.shadows)).collect();
    assert_eq!(actual, [("level", "shop", &None), ("pool", "shop/prod", &Some(path("shop")))]);
    let visitor = Visitor::new(&fixture.api, "hf_vic").await;
    let page = visitor.page("/config/shop%2Fprod").await;
    let origin = element_text(&page, &["/values/pool", "data-label=\"Defined in\""]);
    assert_wording!("overriding value", origin);
    assert!(page.contains("<a href=\"/config/shop\">shop</a>"), "{page}");
    assert!(!page.contains("/do/"), "a viewer changes nothing");
    let value = visitor.page("/config/shop%2Fprod/values/pool").await;
    for expected in ["in effect", "overridden", "version 1", "/events?after="] {
        assert!(value.contains(expected), "{expected}: {value}");
    }
}

#[tokio::test]
async fn value_deleted_by_ancestor_is_not_reported_as_shadowed() {
    let fixture = ReviewFixture::new().await;
    for at in ["shop/dev", "shop/dev/one"] {
        fixture.namespace(at, Settings::default()).await;
    }
    written(&fixture.api, "level", "info").await;
    edited(&fixture.api, "shop/dev", EditBody { put: PutBody::Delete, ..set("level", "") }).await;
    edited(&fixture.api, "shop/dev/one", set("level", "debug")).await;
    let of: PathParams<'_> = &[&main_org(), &path("shop/dev/one")];
    let rows = fixture.client("vic").values(of, &ValuesQuery::default()).await.expect("values");
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].shadows, None, "without it there would be no value: {rows:?}");
}

#[tokio::test]
async fn change_is_drafted_reviewed_and_published_via_forms() {
    let fixture = ReviewFixture::new().await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let bob = Visitor::new(&fixture.api, "hf_bob").await;
    let at = "/config/shop%2Fprod";
    assert!(!ann.page(at).await.contains("/do/write-value"), "values are reviewed here");
    let fields = [("namespace", "shop/prod"), ("key", "pool"), ("kind", "number"), ("value", "20")];
    ann.submit(at, "draft-change", &[&fields[..], &[("title", "<i>more"), ("tags", "db size")]].concat())
        .await;
    let rows = fixture
        .client("ann")
        .rows_with(routes::CHANGES, MAIN_ORG, &ChangesQuery::default())
        .await
        .expect("changes");
    let change = format!("/changes/{}", rows[0].id);
    let id = rows[0].id.to_string();
    let edited = ann.page(&format!("{change}?edit=pool")).await;
    assert!(edited.contains("\n20</textarea>") && edited.contains("value=\"db size\""), "{edited}");
    let one = [("change", id.as_str())];
    let (status, text) = ann
        .send(&change, "edit-change", &[&one[..], &[("key", "gone"), ("becomes", "delete")]].concat())
        .await;
    assert_eq!(status, StatusCode::NOT_FOUND, "what is nowhere cannot be deleted: {text}");
    let more = [&one[..], &[("key", "level"), ("kind", "string"), ("value", "debug")]].concat();
    ann.submit(&change, "edit-change", &more).await;
    ann.submit(&change, "leave-out", &[&one[..], &[("drop", "level")]].concat()).await;
    ann.submit(&change, "submit-change", &one).await;

    let own = ann.page(&change).await;
    let blocked = steps(&fixture, "ann", rows[0].id).await;
    let reason = why(&blocked, "approve").expect("four eyes");
    assert!(element_text(&own, &["<main"]).contains(reason), "{own}");
    assert!(!own.contains("/do/approve-change") && !own.contains("<i>"), "{own}");
    assert!(
        !ann.page("/changes").await.contains("id=\"mine\" data-renewed><div"),
        "her own waits for others"
    );
    let waits = bob.page("/changes").await;
    assert!(waits.contains("id=\"mine\"") && waits.contains("&lt;i&gt;more"), "{waits}");
    assert_wording!("changes to approve", element_text(&waits, &["id=\"mine\"", "<caption>"]));
    let page = bob.page(&change).await;
    assert!(
        page.contains("<title>&lt;i&gt;more · Holdfast</title>"),
        "a tab says which change it has: {page}"
    );
    let [revision, hash] = ["revision", "hash"].map(|name| hidden(&page, "approve-change", name));
    let other = "0".repeat(64);
    let stale = [&one[..], &[("revision", "1"), ("hash", other.as_str())]].concat();
    assert_eq!(bob.send(&change, "approve-change", &stale).await.0, StatusCode::CONFLICT);
    let seen = [&one[..], &[("revision", revision.as_str()), ("hash", hash.as_str())]].concat();
    bob.submit(&change, "approve-change", &seen).await;
    assert!(bob.page(&change).await.contains("<dt>Approved by</dt><dd>bob</dd>"));
    bob.submit(&change, "publish-change", &one).await;
    assert_eq!(fixture.effective("pool").as_deref(), Some("20"));
    let tagged = bob.page(&format!("{at}?tag=size")).await;
    assert!(tagged.contains("/values/pool"), "{tagged}");
    assert_wording!("tag filter", element_text(&tagged, &["<strong>#size", "<a "]));
    let over = bob.page(&change).await;
    assert!(
        over.contains(">published<") && !over.contains("/do/") && !over.contains("changed since"),
        "{over}"
    );
}

#[tokio::test]
async fn open_page_never_gets_the_buttons_of_another_revision() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.submitted("ann", vec![set("a", "1")]).await;
    let bob = Visitor::new(&fixture.api, "hf_bob").await;
    let at = format!("/changes/{change}");
    // What the script of a page that was opened at revision 1 puts into its toolbar.
    let toolbar = async || {
        let page = bob.page(&at).await;
        let (_, rest) = page.split_once("id=\"review-1\" data-renewed").expect("a toolbar");
        rest.split("id=\"review-")
            .next()
            .and_then(|part| part.split("id=\"state\"").next())
            .expect("text")
            .to_owned()
    };
    let first = toolbar().await;
    assert!(first.contains("/do/approve-change") && first.contains("<button disabled>Publish"), "{first}");
    fixture.approve("bob", change).await.expect("approved");
    assert!(toolbar().await.contains("/do/publish-change"));
    let edit = ChangeEdit { edits: vec![set("a", "2")], ..ChangeEdit::default() };
    let of: PathParams<'_> = &[&main_org(), &change];
    fixture.client("ann").write(routes::CHANGE_EDIT, of, fixture.api.id(), &edit).await.expect("edited");
    fixture.submit("ann", change).await.expect("submitted again");
    let second = toolbar().await;
    assert!(!second.contains("/do/"), "{second}");
    let link = element_text(&second, &["<a "]);
    assert!(link.contains('2'), "{link}");
    assert_wording!("link to a new revision", link);
    assert_eq!(hidden(&bob.page(&at).await, "approve-change", "revision"), "2");
}

#[tokio::test]
async fn shows_approvals_voided_by_another_release() {
    let fixture = ReviewFixture::new().await;
    let [first, second] = [
        fixture.submitted("ann", vec![set("a", "1")]).await,
        fixture.submitted("ann", vec![set("a", "2")]).await,
    ];
    for change in [first, second] {
        fixture.approve("bob", change).await.expect("approved");
    }
    fixture.publish("bob", first).await.expect("published");
    let page = Visitor::new(&fixture.api, "hf_ann").await.page(&format!("/changes/{second}")).await;
    for expected in
        ["<dt>Approved by</dt><dd>none</dd>", "changed since</span> now version 1", "/do/rebase-change"]
    {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    let text = element_text(&page, &["<main"]);
    let view = fixture.view(second).await;
    let reopened = &view.steps.last().expect("a step").text;
    assert!(reopened.contains(" 1 ") && text.contains(reopened.as_str()), "{text}");
    assert_wording!("voided approvals", reopened);
    let blocked = steps(&fixture, "ann", second).await;
    let reason = why(&blocked, "submit").expect("its base moved");
    assert!(text.contains(reason), "{text}");
    assert_wording!("moved base", reason);
}

#[tokio::test]
async fn form_does_not_overwrite_concurrent_write() {
    let fixture = ReviewFixture::new().await;
    written(&fixture.api, "motd", "first").await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop/values/motd";
    let version = hidden(&ann.page(at).await, "write-value", "version");
    written(&fixture.api, "motd", "second").await;
    let fields =
        [("namespace", "shop"), ("key", "motd"), ("kind", "string"), ("value", "third"), ("note", "why")];
    let stale = [&fields[..], &[("version", version.as_str())]].concat();
    let (status, text) = ann.send(at, "write-value", &stale).await;
    assert_eq!(status, StatusCode::CONFLICT, "{text}");
    assert!(text.contains("version_conflict") && text.contains("--if-version 1"), "{text}");
    let version = hidden(&ann.page(at).await, "write-value", "version");
    let fresh = [&fields[..], &[("version", version.as_str())]].concat();
    ann.submit(at, "write-value", &fresh).await;
    assert_eq!(fixture.effective("motd").as_deref(), Some("third"));
}

#[tokio::test]
async fn form_never_clears_value_too_long_to_edit() {
    let fixture = ReviewFixture::new().await;
    written(&fixture.api, "rules", &"x".repeat(20 << 10)).await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop/values/rules";
    let page = ann.page(at).await;
    assert!(page.contains("holdfast config set shop --from-file rules=FILE"), "{page}");
    assert!(
        !page.contains("<textarea") && page.contains("holdfast config set shop --note NOTE --unset rules"),
        "{page}"
    );
    let taken = [("namespace", "shop"), ("key", "rules"), ("becomes", "inherit"), ("note", "old")];
    ann.submit(at, "write-value", &taken).await;
    assert_eq!(fixture.effective("rules"), None);
}

#[tokio::test]
async fn form_accepts_large_value() {
    let fixture = ReviewFixture::new().await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop";
    let typed = "é\r\n".repeat(300 << 10);
    let fields = [("namespace", "shop"), ("key", "rules"), ("kind", "text"), ("value", typed.as_str())];
    let text = ann.submit(at, "write-value", &[&fields[..], &[("note", "why")]].concat()).await;
    assert!(text.contains("--from-file rules=FILE") && !text.contains('é'), "{text}");
    assert_eq!(fixture.effective("rules"), Some("é\n".repeat(300 << 10)));
}

#[tokio::test]
async fn rejected_form_is_redisplayed_with_input() {
    let fixture = ReviewFixture::new().await;
    written(&fixture.api, "motd", "first").await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop/values/motd";
    let page = ann.page(at).await;
    let [from, version] = ["from_page", "version"].map(|name| hidden(&page, "write-value", name));
    assert_eq!(from, at);
    written(&fixture.api, "motd", "second").await;
    let target =
        [("namespace", "shop"), ("key", "motd"), ("from_page", at), ("becomes", "set"), ("note", "why")];
    let typed = [("kind", "text"), ("value", "third\r\n<b>"), ("version", version.as_str())];
    let (status, text) = ann.send(at, "write-value", &[&target[..], &typed].concat()).await;
    assert_eq!(status, StatusCode::CONFLICT, "{text}");
    for expected in [
        "<code>version_conflict</code>",
        "<h2>Value</h2><div><code>second</code>",
        "\nthird\r\n&lt;b&gt;</textarea>",
        "<option value=\"text\" selected>",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    let detail = problem_detail(&text);
    assert_eq!(detail.matches(char::is_numeric).collect::<String>(), "21", "{detail}");
    assert_wording!("version conflict", detail);
    assert_wording!("refused form", element_text(&text, &["notice bad problem", "</section>", "<strong>"]));
    assert_eq!(hidden(&text, "write-value", "version"), "2", "the form has the current version");
    let hush = [("kind", "secret"), ("value", "hush hush"), ("version", "1")];
    let (status, text) = ann.send(at, "write-value", &[&target[..], &hush].concat()).await;
    assert!(!status.is_success() && !text.contains("hush"), "{status}: {text}");
    let unfit =
        [("namespace", "shop"), ("key", "bad key!"), ("kind", "text"), ("value", "a"), ("note", "why")];
    let (status, text) = ann.send(at, "write-value", &unfit).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{text}");
    assert_wording!("invalid key", problem_detail(&text));
}

#[tokio::test]
async fn release_is_advanced_and_rolled_back_from_its_page() {
    let fixture = ReviewFixture::new().await;
    let api = &fixture.api;
    written(api, "pool", "5").await;
    let ann = Visitor::new(api, "hf_ann").await;
    let at = "/config/shop/rollout";
    let page = ann.page(at).await;
    assert_wording!("no rollout", element_text(&page, &["id=\"rollout\"", "<p>"]));
    let request = staged(vec![set("pool", "9")], "canary;50%;100%");
    let receipt = fixture
        .client("ann")
        .write(routes::CONFIG_ROLLOUT_WRITE, SHOP, api.id(), &request)
        .await
        .expect("begun");
    let word = ClientHeartbeat {
        client: "canary".parse().expect("an id"),
        event: receipt.event,
        release: 2,
        trouble: Some("<slow>".into()),
        stays: true,
    };
    fixture.client("vic").post(routes::CONFIG_CLIENT_HEARD, SHOP, &word).await.expect("heard");
    let page = ann.page(at).await;
    for expected in
        ["<strong>release 2</strong>", "1 of 3", "canary", "&lt;slow&gt;", "holdfast config rollout promote"]
    {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    let page = ann.page("/config/shop").await;
    let stage = element_text(&page, &["<dt>Rollout", "<dd>"]);
    assert_eq!(stage.matches(char::is_numeric).collect::<String>(), "213", "{stage}");
    assert_wording!("stage of a rollout", stage);
    let seen = [("namespace", "shop"), ("release", "2"), ("stage", "1")];
    ann.submit(at, "promote-release", &seen).await;
    assert_eq!(ann.send(at, "promote-release", &seen).await.0, StatusCode::CONFLICT, "one stage, once");
    let why = [&seen[..], &[("why", "orders fail")]].concat();
    ann.submit(at, "abort-release", &why).await;
    assert_eq!(
        fixture.client("vic").read(routes::CONFIG_ROLLOUT, SHOP).await.expect("an answer").rollout,
        None
    );
    assert_eq!(fixture.effective("pool").as_deref(), Some("5"));
}

#[tokio::test]
async fn config_pages_are_small_and_escape_markup() {
    let fixture = ReviewFixture::new().await;
    for nth in 0..120 {
        written(&fixture.api, &format!("key/{nth}"), "<script>alert(1)</script>").await;
    }
    let change = fixture.submitted("ann", vec![set("a", "<script>")]).await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let pages = [
        "/config",
        "/config?search=script",
        "/config/shop",
        "/config/shop?search=script",
        "/config/shop?older=50",
        "/config/shop/compare?from=1&to=3",
        "/config/shop/rollout",
        "/config/shop/rules",
        "/config/shop/values/key%2F7",
        "/config/shop/values/none",
        "/changes",
        "/changes?all=yes",
        &format!("/changes/{change}"),
    ];
    for path in pages {
        let text = ann.page(path).await;
        assert!(text.len() < 100 << 10, "{path}: {} bytes", text.len());
        assert!(!text.contains("<script>") && !text.contains("<b>"), "{path}: {text}");
        assert!(!text.contains("style=\"") && !text.contains("onclick"), "{path} has nothing inline");
        assert!(text.contains("class=\"command\""), "{path}");
        assert_wording!("freshness", freshness(&text));
    }
    let of_none = ["/config/none", "/config/none/rollout", "/config/none/rules", "/config/none/values/a"];
    for missing in of_none.into_iter().chain(["/changes/none"]) {
        assert_eq!(ann.get(missing).await.status(), StatusCode::NOT_FOUND, "{missing}");
    }
}
