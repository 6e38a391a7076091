//! A deploy of real instances, watched while it goes on, and what can be done about it.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    navigation::{accessible, owner, picture},
};
use holdfast_testkit::{
    Authority, Manifest, Platform,
    image::{Behaviour, Recipe, build},
    wait_for,
};
use std::{path::Path, time::Duration};

const HOST: &str = "shop.example";

#[test]
fn a_deploy_is_watched_live_and_rolled_back_from_the_page() {
    let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
    let authority = Authority::new().expect("an authority");
    let recipes = ["v1", "v2"].map(|version| Recipe { version, behaviour: Behaviour::Healthy });
    let layout = dir.path().join("image");
    build(&layout, &authority, &[HOST], &recipes).expect("the demo's image");
    let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
    let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
    platform.start().expect("server, agent and edge");
    let image = |version: &str| format!("oci:{}:{version}", layout.display());
    let manifest = Manifest { image: &image("v1"), host: HOST, tcp: platform.tcp_port(), replicas: 2 };
    platform.apply(&manifest.text()).and_then(holdfast_testkit::Cli::executed).expect("version 1");
    let (url, browser) = (platform.url(), Browser::start(&Launcher::local()));
    browser.log_in(&url, &owner(&platform));
    browser.go(&format!("{url}/apps/demo/prod"));
    let environment = browser.url();
    browser.unfold("deploy");
    browser.type_in("#deploy-image", &image("v2"));
    browser.send("deploy");
    browser.wait_text("Deploy an image: executed");
    accessible(&browser, "a receipt");
    browser.click("main p a");
    watched(&browser, "Succeeded");
    accessible(&browser, "a deploy");
    browser.screenshot(&picture("deploy-light.png"));
    browser.go(&environment);
    browser.wait_text("runs and is routed");
    accessible(&browser, "an environment");
    pictures(&browser, &url, &environment);
    logs(&browser, &environment);
    rolled_back(&browser, &environment);
    drop(browser);
    platform.stop().expect("an end");
}

/// Waits for a sentence on a page that is not loaded again.
fn watched(browser: &Browser, sentence: &str) {
    browser.script("window.sameDocument = true");
    wait_for(sentence, Duration::from_secs(60), || browser.page_text().contains(sentence).then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    assert_eq!(browser.script("return window.sameDocument === true"), true, "it was watched, not reloaded");
}

fn pictures(browser: &Browser, url: &str, environment: &str) {
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        let all = [
            ("overview", format!("{url}/")),
            ("environment", environment.to_owned()),
            ("nodes", format!("{url}/nodes")),
        ];
        for (name, at) in all {
            browser.go(&at);
            browser.wait_text("Reload");
            accessible(browser, &format!("{name} ({scheme})"));
            browser.screenshot(&picture(&format!("{name}-{scheme}.png")));
        }
    }
    browser.set_color_scheme("light");
}

/// What an instance prints is there, and what it prints from then on is added.
fn logs(browser: &Browser, environment: &str) {
    browser.go(environment);
    browser.click("#instances tbody th a");
    browser.wait_text("Last 200 lines");
    accessible(browser, "an instance");
    browser.click("#follow button");
    browser.wait_text("New lines are added below.");
    browser.click("#follow button");
    browser.wait_text("Stopped.");
    let (file, page) = (browser.download("form[action$=\"/log\"] button"), browser.url());
    assert!(page.ends_with(&format!("/instances/{}", file.trim_end_matches(".log"))), "{file} at {page}");
}

fn rolled_back(browser: &Browser, environment: &str) {
    browser.go(environment);
    browser.unfold("rollback");
    browser.send("rollback");
    browser.wait_text("Roll back: executed");
    // A reload is the same request.
    let request = browser.text("main a.id[href^=\"/requests\"]");
    browser.click("main p a");
    watched(browser, "Succeeded");
    browser.go(environment);
    wait_for("the older release", TIMEOUT, || browser.page_text().contains("1 (current)").then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    browser.click("header a[href=\"/requests\"]");
    browser.type_in("#request", &request);
    browser.click("main form button");
    browser.wait_text("executed");
}
