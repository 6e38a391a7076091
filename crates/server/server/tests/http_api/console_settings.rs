//! The settings of an app in the console, and new apps from pasted text.

use crate::http_api::{
    console::{Visitor, encoded},
    scopes::secret_on,
    test_server::*,
};
use holdfast_api::TokenRole;
use holdfast_golden::{assert_wording, element_text};
use reqwest::StatusCode;

const SETTINGS: &str = "/apps/shop/prod/settings";
const COMPOSE: &str = "name: blog\r\nservices:\r\n  web:\r\n    image: registry.test/blog:1\r\n    \
                       ports: ['8080:80']\r\n    environment:\r\n      DB_PASSWORD: ${DB_PASSWORD}\r\n      \
                       SEARCH: ${PATH}\r\n";
const CANARY: &str = "Canary$\"1234";

/// `POST /new` from a page of this site.
async fn post_new(visitor: &Visitor<'_>, site: &str, fields: &[(&str, &str)]) -> (StatusCode, String) {
    let request = visitor.request("POST", "/new").header("sec-fetch-site", site);
    let response = request.body(encoded(fields)).fetch().await;
    (response.status(), visitor.text(response).await)
}

async fn plan(visitor: &Visitor<'_>, fields: &[(&str, &str)]) -> String {
    let (status, page) = post_new(visitor, "same-origin", fields).await;
    assert_eq!(status, StatusCode::OK, "{page}");
    page
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let rest = text.split_once(start).unwrap_or_else(|| panic!("no {start} in {text}")).1;
    rest.split(end).next().unwrap_or(rest)
}

fn unescaped(text: &str) -> String {
    text.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

/// The names and values of all inputs and buttons of the form that has this attribute.
fn form_fields<'a>(page: &'a str, attribute: &str) -> Vec<(&'a str, String)> {
    let tags = between(page, attribute, "</form>").split(" name=\"").skip(1);
    tags.map(|tag| (between(tag, "", "\""), unescaped(between(tag, "value=\"", "\"")))).collect()
}

fn borrowed<'a>(fields: &'a [(&str, String)]) -> Vec<(&'a str, &'a str)> {
    fields.iter().map(|(name, value)| (*name, value.as_str())).collect()
}

/// Presses Deploy on the page of a plan.
async fn deploy(visitor: &Visitor<'_>, plan: &str) -> (StatusCode, String) {
    visitor.post("new-app", &borrowed(&form_fields(plan, "action=\"/do/new-app\""))).await
}

#[tokio::test]
async fn pasted_compose_file_asks_for_variables_and_deploys() {
    let api = TestServer::with_master_key().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let head = api.head();
    let pasted = [("text", COMPOSE), ("env", "prod")];
    let (status, page) = post_new(&visitor, "same-origin", &pasted).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{page}");
    // The server has a `PATH`, and does not use it.
    for part in ["name=\"var.PATH\"", "name=\"var.DB_PASSWORD\"", "Line 8, column 7", "registry.test/blog:1"]
    {
        assert!(page.contains(part), "{part}: {page}");
    }
    let page =
        plan(&visitor, &[&pasted[..], &[("var.PATH", "on"), ("var.DB_PASSWORD", CANARY)]].concat()).await;
    assert!(page.contains(">private<") && page.contains("<button name=\"publish\""), "{page}");
    let page = plan(&visitor, &borrowed(&form_fields(&page, "id=\"ports\""))).await;
    assert!(page.contains(">public<") && !page.contains("<button name=\"publish\""), "{page}");
    let changes = between(&page, "id=\"changes\"", "<details");
    assert!(changes.contains("secrets.DB_PASSWORD") && !changes.contains("Canary"), "{changes}");
    assert!(unescaped(&page).contains(r#""DB_PASSWORD":"Canary$\"1234""#), "{page}");
    assert_eq!(api.head(), head, "a plan writes nothing");

    let (status, summary) = deploy(&visitor, &page).await;
    assert_eq!(status, StatusCode::OK, "{summary}");
    assert!(summary.contains("data-url=\"/apps/blog/prod\"") && !summary.contains("Canary"), "{summary}");
    let head = api.head();
    assert_eq!((deploy(&visitor, &page).await.0, api.head()), (StatusCode::OK, head), "it runs once");
    let settings = visitor.page("/apps/blog/prod/settings").await;
    for part in ["${secrets.DB_PASSWORD}", "SEARCH", ".localhost", "[processes.web]"] {
        assert!(settings.contains(part), "{part}: {settings}");
    }
    assert!(!format!("{settings}{:?}", api.audit_rows().await).contains("Canary"));
}

#[tokio::test]
async fn pasted_text_reads_no_file_of_the_server() {
    let api = TestServer::start().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let file = api.images.path().join("canary.env");
    std::fs::write(&file, "LEAK=Canary").expect("written");
    let path = file.display();
    let compose = |keys: String| format!("name: blog\nservices:\n  web:\n    image: blog:1\n    {keys}\n");
    let manifest = |keys: String| format!("app = 'blog'\nimage = 'blog:1'\n\n[processes.web]\n{keys}\n");
    for text in [
        compose(format!("env_file: {path}")),
        compose(format!("volumes: ['{path}:/a:ro']")),
        manifest(format!("files = [{{ path = '/a', source = '{path}' }}]")),
        manifest(format!("image = 'oci:{path}'")),
    ] {
        let (status, page) =
            post_new(&visitor, "same-origin", &[("text", text.as_str()), ("env", "prod")]).await;
        assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{page}");
        let errors = between(&page, "id=\"input-errors\"", "</ul>");
        assert!(errors.contains(" 5, ") && errors.contains("holdfast apply"), "{errors}");
        assert!(page.contains(&text) && !page.contains("Canary"), "{page}");
    }
}

#[tokio::test]
async fn edited_manifest_is_refused_after_another_deploy() {
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let editor = visitor.page("/new?app=shop&env=prod").await;
    let text = unescaped(between(between(&editor, "id=\"paste-text\"", "</textarea>"), ">", "<"));
    let env = [("app", "shop"), ("env", "prod"), ("edit", "yes")];
    let page = plan(&visitor, &[&env[..], &[("text", text.as_str())]].concat()).await;
    assert!(!page.contains("id=\"exists\""), "{page}");
    assert_wording!("no changes", element_text(&page, &["<p><strong>"]));

    let edited = format!("{text}\n[processes.web.env]\nMODE = 'edited'\n");
    let page = plan(&visitor, &[&env[..], &[("text", edited.as_str())]].concat()).await;
    assert!(page.contains("id=\"exists\"") && page.contains("env.MODE = edited"), "{page}");
    api.apply("registry.test/shop:2").await;
    let head = api.head();
    let (status, page) = deploy(&visitor, &page).await;
    assert_eq!((status, api.head()), (StatusCode::PRECONDITION_FAILED, head), "{page}");
    assert!(page.contains("MODE = 'edited'"), "the text is kept: {page}");
}

#[tokio::test]
async fn plan_asks_before_it_opens_a_route_that_another_user_removed() {
    let api = TestServer::start().await;
    api.apply_to("prod", IMAGE, Some("shop.test")).await;
    api.apply_to("prod", IMAGE, None).await;

    let visitor = Visitor::new(&api, &api.create_token(TokenRole::Operator).await.secret).await;
    let text = format!(
        "app = 'shop'\nimage = '{IMAGE}'\nroutes = [{{ host = 'shop.test', process = 'web' }}]\n\
         [processes.web]\nports = [8080]"
    );
    let page = plan(&visitor, &[("env", "prod"), ("text", text.as_str())]).await;
    assert!(page.contains("this opens the route shop.test, which owner closed at"), "{page}");

    let head = api.head();
    let mut unticked = form_fields(&page, "action=\"/do/new-app\"");
    unticked.retain(|(name, _)| *name != "reopen");
    visitor.post("new-app", &borrowed(&unticked)).await;
    assert_eq!(api.head(), head);

    deploy(&visitor, &page).await;
    assert_eq!(api.core.state().last_release_number(&api.core.state().envs[&api.env()]), 3);
}

#[tokio::test]
async fn secret_is_set_and_removed_and_never_shown() {
    let api = TestServer::with_master_key().await;
    // Without a route the page waits for no DNS, which would use up the time that the answer to a form has.
    api.apply_to("prod", IMAGE, None).await;
    let visitor = Visitor::new(&api, OWNER).await;
    let fields = |name, value| {
        [("app", "shop"), ("env", "prod"), ("from_page", SETTINGS), ("name", name), ("value", value)]
    };
    for (name, value, is_set) in
        [("no-name", CANARY, false), ("KEY", "Canary\0", false), ("KEY", "Canary\r\nkey\r\n", true)]
    {
        let (status, page) = visitor.send(SETTINGS, "set-secret", &fields(name, value)).await;
        assert_eq!(status.is_success(), is_set, "{page}");
        assert!(page.contains("id=\"set-secret-value\"") && !page.contains("Canary"), "{page}");
    }
    assert!(between(&visitor.page(SETTINGS).await, "id=\"secret-list\"", "<form").contains(">KEY<"));
    assert!(!format!("{:?}", api.audit_rows().await).contains("Canary"));
    assert!(visitor.page(SETTINGS).await.contains("name=\"from_org\" value=\"main\""));
    let switched = [&[("from_org", "other")][..], &fields("KEY", CANARY)].concat();
    assert_eq!(visitor.send(SETTINGS, "set-secret", &switched).await.0, StatusCode::PRECONDITION_FAILED);
    let page = visitor.submit(SETTINGS, "unset-secret", &fields("KEY", "")).await;
    assert!(page.contains("${secrets.NAME}"), "{page}");
}

#[tokio::test]
async fn settings_and_plans_need_a_role_on_the_environment() {
    let api = TestServer::with_shop().await;
    let other =
        Visitor::new(&api, &secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await).await;
    let image = |env| [("image", "registry.test/own:1"), ("app", "shop"), ("env", env), ("port", "80")];
    assert_eq!(other.get(SETTINGS).await.status(), StatusCode::FORBIDDEN);
    assert!(!other.page("/new?app=shop&env=prod").await.contains(IMAGE));
    let (status, page) = post_new(&other, "same-origin", &image("prod")).await;
    assert!(status == StatusCode::FORBIDDEN && !page.contains(IMAGE), "{page}");
    assert_eq!(post_new(&other, "cross-site", &image("staging")).await.0, StatusCode::FORBIDDEN);
    let page = plan(&other, &image("staging")).await;
    assert_eq!(deploy(&other, &page).await.0, StatusCode::OK);

    let viewer = Visitor::new(&api, VIEWER).await;
    assert_eq!(post_new(&viewer, "same-origin", &[("text", "[")]).await.0, StatusCode::FORBIDDEN);
    let page = viewer.page(SETTINGS).await;
    assert!(
        page.contains(IMAGE) && page.contains("<code>holdfast doctor</code>"),
        "DNS is not checked: {page}"
    );
    assert!(!page.contains("/do/set-secret") && !page.contains("/do/delete-env"), "{page}");
}
