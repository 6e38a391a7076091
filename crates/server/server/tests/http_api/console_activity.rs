//! Activity in words and search, in the console: what they show, and to whom.

use crate::http_api::{
    config::{create_namespace, set, set_typed, write},
    console::Visitor,
    scopes::secret_on,
    test_server::*,
};
use holdfast_api::{ActivityQuery, Client, SecretsRequest, TokenRole, routes};
use holdfast_domain::NodeHealth;
use holdfast_golden::{assert_wording, element_text};
use holdfast_types::ValueKind;
use serde_json::json;

/// All entries, read in pages of two.
async fn sentences(client: &Client) -> Vec<String> {
    let mut query = ActivityQuery { limit: Some(2), ..ActivityQuery::default() };
    let mut all = Vec::new();
    loop {
        let page = client.read_with(routes::ACTIVITY, MAIN_ORG, &query).await.expect("a page");
        for row in page.rows {
            all.push(format!("{} {}", row.actor.as_deref().unwrap_or("Holdfast"), row.text));
        }
        let Some(next) = page.next else { return all };
        query.cursor = Some(next.parse().expect("an event"));
    }
}

#[tokio::test]
async fn activity_has_one_sentence_per_request_within_scope() {
    let api = TestServer::with_master_key().await;
    let applied = api.apply(IMAGE).await;
    api.place(ONE).await;
    scale(&api.owner(), api.id(), 3).await.expect("scaled");
    let secrets: SecretsRequest =
        serde_json::from_value(json!({ "secrets": { "DSN": "hunter2" } })).expect("a request");
    api.write(routes::SECRETS_SET, SHOP_PROD, &secrets).await.expect("set");
    create_namespace(&api, "shared").await;
    for edit in [set("db/pool", 20), set("db/pool", 40), set_typed("key", ValueKind::Secret, "hunter2")] {
        write(&api, "shared", vec![edit]).await.expect("written");
    }
    api.set_health(TWO, NodeHealth::Offline).await;
    api.apply_to("staging", IMAGE, None).await;
    let staging = secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await;
    let all = sentences(&api.owner()).await;
    assert!(all[0].ends_with(" developer"), "{all:?}");
    assert_wording!("feed", all[1..].join("\n"));
    for (index, values) in [(1, " 1"), (4, "db/pool 20 → 40"), (5, "db/pool = 20"), (8, "2 → 3"), (9, " 1")]
    {
        assert!(all[index].ends_with(values), "{values}: {all:?}");
    }
    assert_eq!(sentences(&api.client(&staging)).await, all[1..2]);

    let owner = Visitor::new(&api, OWNER).await;
    let page = owner.page("/apps/shop/prod/activity").await;
    let deploy =
        format!("href=\"/apps/shop/prod/deploys/{}\">deployed", applied.result.deploy.expect("a deploy"));
    assert!(page.contains(&deploy) && !page.contains("db/pool"), "{page}");
    let audit = format!("/audit?request={}", applied.request_id);
    let event = page.split(&format!("{audit}&amp;event=")).nth(1).and_then(|rest| rest.split('"').next());
    let record = owner.page(&format!("{audit}&event={}", event.expect("a link to the record"))).await;
    assert!(record.contains("deploying release 1") && record.contains(">owner</span>"), "{record}");
    assert!(!record.contains("scaled web"), "{record}");
    assert!(!owner.page("/activity").await.contains("hunter2"));
    for (secret, count) in [(staging.as_str(), 1), (FOREIGN, 0)] {
        let page = Visitor::new(&api, secret).await.page("/activity").await;
        assert_eq!(page.matches("deployed release").count(), count, "{page}");
        assert!(
            ["shop/prod", "db/pool", "host two", "Audit record<"].iter().all(|it| !page.contains(it)),
            "{page}"
        );
    }
}

#[tokio::test]
async fn search_finds_names_urls_and_ids_within_scope() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await.to_string();
    api.apply_to("staging", IMAGE, None).await;
    api.apply_to("tenants", IMAGE, Some("*.tenants.test")).await;
    create_namespace(&api, "shared").await;
    let keys = (0..12).map(|nth| set(&format!("db/pool{nth}"), 1)).collect();
    write(&api, "shared", keys).await.expect("written");
    api.add_user("ann", TokenRole::Viewer).await;
    let staging = secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await;
    let owner = Visitor::new(&api, OWNER).await;
    let others = [Visitor::new(&api, &staging).await, Visitor::new(&api, FOREIGN).await];
    for (text, url) in [
        ("PROD", "/apps/shop/prod".to_owned()),
        ("https%3A%2F%2Fshop.test%2Fcart", "/apps/shop/prod".to_owned()),
        ("acme.tenants.test", "/apps/shop/tenants".to_owned()),
        ("two", "/nodes/two".to_owned()),
        ("pool11", "/config/shared/values/db%2Fpool11".to_owned()),
        ("ann", "/members?cursor=an".to_owned()),
        (&instance[instance.len() - 6..], format!("/apps/shop/prod/instances/{instance}")),
        ("1", "/events?after=0".to_owned()),
    ] {
        let path = format!("/search?q={text}");
        let page = owner.page(&path).await;
        let first = if text == "1" { "" } else { " autofocus" };
        assert!(page.contains(&format!("href=\"{url}\"{first}")), "{text}: {page}");
        for other in &others {
            let page = other.page(&path).await;
            assert!(!page.contains(&format!("href=\"{url}\"")), "{text}: {page}");
        }
    }
    assert!(others[0].page("/search?q=shop").await.contains("href=\"/apps/shop/staging\" autofocus"));
    assert!(owner.page("/search?q=audit+log").await.contains("href=\"/audit\" autofocus"));
    assert!(owner.page("/search?q=pool").await.contains(">4 more<"));
    assert_eq!(owner.page("/search?q=pool&type=key").await.matches("/values/db%2Fpool").count(), 12);
}

#[tokio::test]
async fn request_is_looked_up_and_voided() {
    let api = TestServer::with_shop().await;
    let owner = Visitor::new(&api, OWNER).await;
    let request = api.id();
    let id = request.to_string();
    let path = format!("/requests?id={request}");
    let page = owner.page(&path).await;
    assert_wording!("unknown request", element_text(&page, &["id=\"verdict\"", "badge"]));
    let page = owner.submit(&path, "void", &[("id", id.as_str()), ("from_page", path.as_str())]).await;
    assert!(!page.contains("/do/void"), "{page}");
    assert_wording!("voided request", element_text(&page, &["id=\"verdict\"", "<dt>State", "<dd>"]));
    scale(&api.owner(), request, 3).await.expect_err("it is void");

    let mistyped = owner.get("/requests?id=typo").await;
    assert!(mistyped.status().is_client_error(), "{}", mistyped.status());
    assert!(owner.text(mistyped).await.contains("name=\"id\" value=\"typo\""), "the form stays");
}

#[tokio::test]
async fn quarantined_view_is_reported_instead_of_no_results() {
    let api = TestServer::without_history().await;
    let owner = Visitor::new(&api, OWNER).await;
    for path in ["/activity", "/search?q=shop"] {
        let answer = owner.get(path).await;
        assert_eq!(answer.status(), 503, "{path}");
        assert!(answer.text().await.expect("a page").contains("quarantined"), "{path}");
    }
}
