//! Namespace rules in the console: their origin, editing by form, and the preview of a schema change.

use super::{main_org, path, review_fixture::ReviewFixture, set, write};
use crate::http_api::{
    console::{Visitor, hidden},
    test_server::problem_detail,
};
use holdfast_api::{operation::PathParams, routes};
use holdfast_domain::config::Settings;
use holdfast_golden::{assert_wording, element_text};
use reqwest::StatusCode;

const APPROVALS: &str = "Approvals of a change</th><td data-label=\"Value\">";

#[tokio::test]
async fn rules_form_saves_without_overwriting_concurrent_update() {
    let fixture = ReviewFixture::new().await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop%2Fprod/rules";
    let page = ann.page(at).await;
    assert!(page.contains(&format!("{APPROVALS}1</td><td data-label=\"Set in\">this namespace")), "{page}");
    let target = [("namespace", "shop/prod"), ("from_page", at), ("direct", "no"), ("people", "bob")];
    let (status, text) = ann.send(at, "set-rules", &[&target[..], &[("approvals", "many")]].concat()).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{text}");
    assert!(text.contains("value=\"many\""), "{text}");
    assert_wording!("not a number", problem_detail(&text));
    let seen = hidden(&page, "set-rules", "seen");
    let fields = [&target[..], &[("approvals", "2"), ("seen", seen.as_str())]].concat();
    ann.submit(at, "set-rules", &fields).await;
    let of: PathParams<'_> = &[&main_org(), &path("shop/prod")];
    let own = fixture.client("vic").read(routes::NAMESPACE, of).await.expect("a namespace").settings;
    assert_eq!((own.approvals, own.direct, own.four_eyes), (Some(2), Some(false), None));
    assert_eq!(own.reviewers.expect("bob").people, ["bob".parse().expect("a name")]);
    let (status, text) = ann.send(at, "set-rules", &fields).await;
    assert_eq!(status, StatusCode::PRECONDITION_FAILED, "{text}");
    let detail = problem_detail(&text);
    assert!(detail.contains("shop/prod"), "{detail}");
    assert_wording!("concurrent update", detail);
    let looks = Visitor::new(&fixture.api, "hf_vic").await.page(at).await;
    assert!(looks.contains(&format!("{APPROVALS}2</td>")) && !looks.contains("/do/"), "{looks}");
}

/// The form fields as rendered on the page, with `approvals` and `four_eyes` overridden.
fn fields(page: &str, approvals: &str, four_eyes: &str) -> Vec<(String, String)> {
    let texts = [
        "inherits",
        "description",
        "approvals",
        "roles",
        "people",
        "writer_roles",
        "writers",
        "entries",
        "bytes",
    ];
    let shown = texts.iter().chain(&["direct", "four_eyes"]).map(|name| format!("shown_{name}"));
    let names = ["namespace", "from_page", "seen"].iter().chain(&texts).map(|name| (*name).to_owned());
    let form_fields = names.chain(shown).map(|name| {
        let value = if name == "approvals" { approvals.to_owned() } else { hidden(page, "set-rules", &name) };
        (name, value)
    });
    let chosen = [("direct", "no"), ("four_eyes", four_eyes)];
    form_fields.chain(chosen.map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
}

#[tokio::test]
async fn resubmitted_form_does_not_revert_concurrent_update() {
    let fixture = ReviewFixture::new().await;
    let ann = Visitor::new(&fixture.api, "hf_ann").await;
    let at = "/config/shop%2Fprod/rules";
    let send = async |fields: Vec<(String, String)>| {
        let pairs: Vec<_> = fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        ann.send(at, "set-rules", &pairs).await
    };
    let typed = fields(&ann.page(at).await, "2", "yes");
    let meanwhile = Settings { entries: Some(9), four_eyes: Some(false), ..Settings::default() };
    fixture.settings("shop/prod", meanwhile).await;
    let (status, text) = send(typed).await;
    assert_eq!(status, StatusCode::PRECONDITION_FAILED, "{text}");
    let [approvals, entries] = ["approvals", "entries"].map(|name| hidden(&text, "set-rules", name));
    assert_eq!((approvals.as_str(), entries.as_str()), ("2", "9"), "the input, and the current value");
    assert!(text.contains("value=\"yes\">yes</option><option value=\"no\" selected>"), "{text}");
    let (status, text) = send(fields(&text, &approvals, "no")).await;
    assert_eq!(status, StatusCode::OK, "{text}");
    let row = fixture
        .client("vic")
        .read(routes::NAMESPACE, &[&main_org(), &path("shop/prod")])
        .await
        .expect("a namespace");
    let own = row.settings;
    assert_eq!((own.approvals, own.entries, own.four_eyes), (Some(2), Some(9), Some(false)));
}

#[tokio::test]
async fn schema_form_previews_violations_and_redisplays_invalid() {
    let fixture = ReviewFixture::new().await;
    let api = &fixture.api;
    write(api, "shop", vec![set("port", "http")]).await.expect("written");
    let ann = Visitor::new(api, "hf_ann").await;
    let at = "/config/shop/rules";
    let target = [("namespace", "shop"), ("from_page", at)];
    for (schema, cause) in [("{ \"type\": }", "invalid JSON"), ("{ \"type\": 7 }", "invalid schema")] {
        let (status, text) = ann.send(at, "set-schema", &[&target[..], &[("schema", schema)]].concat()).await;
        assert!(status.is_client_error(), "{status}: {text}");
        // The words of the parser or validator follow the colon.
        assert_wording!(cause, problem_detail(&text).split(": ").next().expect("a cause"));
        let typed = format!("\n{}</textarea>", schema.replace('"', "&quot;"));
        assert!(text.contains(&typed), "it is there to be mended: {text}");
    }
    let ports =
        [&target[..], &[("schema", "{ \"properties\": { \"port\": { \"type\": \"integer\" } } }")]].concat();
    let (status, text) = ann.send(at, "set-schema", &ports).await;
    assert!(status == StatusCode::OK && text.contains("name=\"explained\""), "{status}: {text}");
    let violation = element_text(&text, &["shop port"]);
    assert_wording!("violation", violation.split(": ").next().expect("a cause"));
    assert!(!ann.page(at).await.contains("integer"), "it is not confirmed yet");
    let token = hidden(&text, "set-schema", "confirm");
    let confirmed = [&ports[..], &[("explained", "yes"), ("confirm", token.as_str())]].concat();
    let (status, text) = ann.send(at, "set-schema", &confirmed).await;
    assert!(status == StatusCode::OK && text.contains("<p><a href=\"/config/shop\">"), "{status}: {text}");
    assert!(ann.page(at).await.contains("integer"), "it is in effect");
}
