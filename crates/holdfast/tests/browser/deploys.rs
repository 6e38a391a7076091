//! Follows a deploy of real instances live in the console, reads logs, and rolls back.

use crate::browser::{driver::Browser, fixture::Console};
use holdfast_testkit::{Manifest, image::build_healthy, wait_for};
use std::time::Duration;

const HOST: &str = "shop.example";

#[test]
fn a_deploy_is_watched_live_and_rolled_back_from_the_page() {
    let mut console = Console::new();
    let layout = console.dir.path().join("image");
    build_healthy(&layout, HOST).expect("the demo's images");
    console.platform.start().expect("server, agent and edge");
    let image = |version: &str| format!("oci:{}:{version}", layout.display());
    let manifest =
        Manifest { image: &image("v1"), host: HOST, tcp: console.platform.tcp_port(), replicas: 2 };
    console.platform.apply(&manifest.text()).expect("holdfast starts").success();
    let (url, browser) = (console.platform.url(), console.owner());
    browser.go(&format!("{url}/apps/demo/prod"));
    let environment = browser.url();
    browser.submit("deploy", &[("image", &image("v2"))]);
    browser.wait_text("Deploy an image: started");
    browser.assert_accessible("a receipt");
    browser.click("main p a");
    watched(&browser, "Succeeded");
    browser.assert_accessible("a deploy");
    browser.screenshot("deploy-light.png");
    browser.go(&environment);
    browser.wait_text("runs and is routed");
    browser.assert_accessible("an environment");
    take_screenshots(&browser, &url, &environment);
    logs(&browser, &environment);
    rolled_back(&browser, &environment);
    drop(browser);
    console.platform.stop().expect("a clean shutdown");
}

/// Waits for text to appear without a page reload.
fn watched(browser: &Browser, sentence: &str) {
    browser.script("window.sameDocument = true");
    wait_for(sentence, Duration::from_secs(60), || browser.page_text().contains(sentence).then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    assert_eq!(browser.script("return window.sameDocument === true"), true, "the page must not reload");
}

fn take_screenshots(browser: &Browser, url: &str, environment: &str) {
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        let all = [
            ("overview", format!("{url}/")),
            ("environment", environment.to_owned()),
            ("nodes", format!("{url}/nodes")),
        ];
        for (name, page) in all {
            browser.go(&page);
            browser.wait_text("Reload");
            browser.assert_accessible(&format!("{name} ({scheme})"));
            browser.screenshot(&format!("{name}-{scheme}.png"));
        }
    }
    browser.set_color_scheme("light");
}

/// Views, follows and downloads the log of an instance.
fn logs(browser: &Browser, environment: &str) {
    browser.go(environment);
    browser.click("#instances tbody th a");
    browser.wait_text("Last 200 lines");
    browser.assert_accessible("an instance");
    browser.click("#follow button");
    browser.wait_text("New lines are added below.");
    browser.click("#follow button");
    browser.wait_text("Stopped.");
    let (file, page) = (browser.download("form[action$=\"/log\"] button"), browser.url());
    assert!(page.ends_with(&format!("/instances/{}", file.trim_end_matches(".log"))), "{file} at {page}");
}

fn rolled_back(browser: &Browser, environment: &str) {
    browser.go(environment);
    browser.submit("rollback", &[]);
    browser.wait_text("Roll back: started");
    // Keep the request ID, to look it up below.
    let request = browser.text("main a.id[href^=\"/requests\"]");
    browser.click("main p a");
    watched(browser, "Succeeded");
    browser.go(environment);
    browser.wait_text("1 (current)");
    browser.click("header a[href=\"/requests\"]");
    browser.type_in("#request", &request);
    browser.click("main form button");
    browser.wait_text("executed");
}
