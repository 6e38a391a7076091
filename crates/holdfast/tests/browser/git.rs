//! From a repository on a real Gitea to a URL, and its pull requests to previews.

use super::{
    driver::{Browser, Launcher},
    fixture::saved_token,
};
use crate::{
    git::Fixture,
    support::{eventually, wait_until},
};
use holdfast_testkit::gitea::URL;
use serde_json::{Value, json};

fn open_pull_request(fixture: &Fixture, head: &str) {
    fixture.gitea.api(
        "POST",
        "/repos/team/shop/pulls",
        &json!({"title": "A change", "base": "main", "head": head}),
    );
}

/// The address that Holdfast has posted to a pull request.
fn preview_url(fixture: &Fixture, number: u32) -> String {
    eventually("a comment", || {
        let comments =
            fixture.gitea.api("GET", &format!("/repos/team/shop/issues/{number}/comments"), &Value::Null);
        Some(comments[0]["body"].as_str()?.rsplit(' ').next()?.to_owned())
    })
}

#[test]
fn pushes_and_pull_requests_become_sites() {
    let fixture = Fixture::new();
    let Fixture { platform, gitea, shop, .. } = &fixture;
    let page = |word: &str| shop.write("web/www/index.html", word);
    let browser = Browser::start(&Launcher::local());
    let shows = |url: &str, word: &str| {
        browser.go(&format!("{url}/?{word}"));
        browser.wait_text(word);
        assert_eq!(browser.text("body"), word);
    };
    let site = format!("http://shop.localhost:{}", platform.http_port());
    page("first");
    let first = shop.push("first");
    browser.log_in(&platform.url(), &saved_token(&platform.context()));
    let console = browser.session_url();
    browser.go(&format!("{console}/new"));
    let url = format!("{URL}/team/shop.git");
    for (field, text) in [("url", &*url), ("token", &gitea.token), ("app", "shop"), ("dir", "web")] {
        browser.type_in(&format!("#git-connect-{field}"), text);
    }
    browser.choose("#git-connect-previews", "true");
    browser.send("git-connect");
    browser.wait_text("Branch main");
    fixture.add_webhook();
    fixture.ends_as(&first, "deployed");
    browser.wait_in("#pushes", "deployed");
    shows(&site, "first");

    shop.git("update-ref -d HEAD");
    page("forced");
    fixture.ends_as(&shop.push("forced"), "deployed");
    shows(&site, "forced");

    fixture.cli("secrets set --env preview --from -", "KEY=swordfish\n").success();
    shop.git("switch --quiet --create change");
    page("proposed");
    let proposed = shop.push("proposed");
    open_pull_request(&fixture, "change");
    fixture.ends_as(&proposed, "deployed");
    shows(&preview_url(&fixture, 1), "proposed");

    gitea.api("POST", "/orgs", &json!({"username": "others"}));
    gitea.api("POST", "/repos/team/shop/forks", &json!({"organization": "others"}));
    shop.git(&format!("remote set-url origin {}", gitea.push_url("others/shop")));
    page("forked");
    let forked = shop.push("forked");
    open_pull_request(&fixture, "others:change");
    assert_eq!(fixture.ends_as(&forked, "waiting")["run"], Value::Null);
    browser.go(&format!("{console}/apps/shop/prod/git"));
    browser.wait_in("#pushes", &forked);
    browser.assert_accessible("the pushes");
    browser.screenshot("git-light.png");
    browser.send("git-approve");
    browser.wait_text("Approve: executed");
    fixture.ends_as(&forked, "deployed");
    page("unread");
    fixture.ends_as(&shop.push("unread"), "waiting");
    shows(&preview_url(&fixture, 2), "forked");
    let has_key = |env| {
        fixture.cli(&format!("exec --env {env} -- sh -c set"), "").success().stdout.contains("swordfish")
    };
    assert_eq!(["pr-1", "pr-2"].map(has_key), [true, false]);

    gitea.api("PATCH", "/repos/team/shop/pulls/1", &json!({"state": "closed"}));
    wait_until("the preview to be deleted", || fixture.cli("status --env pr-1", "").code == 4);
    shows(&site, "forced");
}
