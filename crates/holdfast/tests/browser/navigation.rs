//! Navigation: login, every page, use without JavaScript or mouse, and server outages.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    fixture::{Console, PASSWORD},
};
use holdfast_testkit::{Role, wait_for};
use std::time::{Duration, Instant};

/// The pages of the menu.
pub const PAGES: [&str; 17] = [
    "/",
    "/apps",
    "/config",
    "/changes",
    "/routes",
    "/certificates",
    "/volumes",
    "/nodes",
    "/cluster",
    "/activity",
    "/events",
    "/audit",
    "/requests",
    "/views",
    "/members",
    "/tokens",
    "/channels",
];

#[test]
fn a_person_logs_in_and_reads_every_page() {
    let console = Console::start();
    let url = console.platform.url();
    let browser = Browser::start(&Launcher::local());
    browser.go(&format!("{url}/nodes"));
    browser.wait_text("Log in to see this page.");
    browser.assert_accessible("the login");
    browser.enter_token("hf_wrong");
    browser.wait_text("the token is unknown");
    browser.assert_accessible("a login that failed");
    browser.go(&format!("{url}/nodes"));
    browser.enter_token(&console.owner_token());
    browser.wait_text("Log out");
    assert_eq!(browser.url(), format!("{url}/nodes"), "redirects to the requested page");
    // All pages have the same colours, so a few show the dark ones. `make pictures` checks all.
    for (scheme, step) in [("light", 1), ("dark", 4)] {
        browser.set_color_scheme(scheme);
        for path in PAGES.into_iter().step_by(step) {
            browser.go(&format!("{url}{path}"));
            browser.assert_accessible(&format!("{path} ({scheme})"));
            let sent = browser.script(
                "return performance.getEntriesByType('navigation').concat(performance.getEntriesByType('resource'))
                   .reduce((sum, one) => sum + one.encodedBodySize, 0)",
            );
            assert!(sent.as_f64().is_some_and(|sent| sent > 1000.0 && sent < 100e3), "{path}: {sent} bytes");
        }
    }
    keyboard_only(&browser, &url);
    browser.click("form.who button");
    browser.wait_text("You are logged out.");
    browser.go(&format!("{url}/events"));
    browser.wait_text("Log in to see this page.");
    without_script(&browser, &url, &console.owner_token());
}

/// The first tab stop is a link that skips the menu, and the focus is visible.
fn keyboard_only(browser: &Browser, url: &str) {
    browser.go(&format!("{url}/events"));
    browser.press("\u{E004}");
    let focus = "const at = document.activeElement; const style = getComputedStyle(at);
                 return [at.className || at.id, at.getBoundingClientRect().left >= 0, style.outlineStyle]";
    assert_eq!(browser.script(focus), serde_json::json!(["skip", true, "solid"]));
    browser.press("\u{E007}");
    assert_eq!(browser.script("return document.activeElement.id"), "main");
    browser.press("\u{E004}");
    let inside = browser.script("return document.getElementById('main').contains(document.activeElement)");
    assert_eq!(inside, true);
}

/// Pages and forms work without JavaScript.
fn without_script(browser: &Browser, url: &str, token: &str) {
    browser.without_script(true);
    browser.log_in(url, token);
    for (entry, tab, text) in [
        ("/", None, "No apps yet"),
        ("/activity", Some("/events"), "cluster.created"),
        ("/nodes", Some("/views"), "Fingerprint"),
        ("/members", Some("/tokens"), "Create a token"),
    ] {
        browser.click(&format!("#menu a[href$=\"{entry}\"]"));
        if let Some(tab) = tab {
            browser.click(&format!(".tabs a[href$=\"{tab}\"]"));
        }
        browser.wait_text(text);
        browser.wait_text("Reload");
    }
    browser.unfold_with("token", token);
    browser.type_in("#token-name", "from-a-form");
    browser.send("token");
    browser.wait_text("The secret, shown only once:");
    browser.click(".asof a");
    browser.wait_text("from-a-form");
}

#[test]
fn shows_server_outage_and_session_expiry() {
    let mut console = Console::start();
    let url = console.platform.url();
    let browser = console.owner();
    browser.go(&format!("{url}/events"));
    browser.script(RECORD_FETCHES);
    console.token("seen-live", "viewer", "1h");
    browser.wait_until("the event to appear", || browser.text("#events").contains("token.created"));
    let reads = wait_for("a background request", TIMEOUT, || {
        browser.script("return window.read").as_array().filter(|reads| !reads.is_empty()).cloned()
    })
    .expect("the page polls");
    assert!(reads.iter().all(|result| result == "true"), "not marked as unattended: {reads:?}");
    // A paused server: the connection stays open, but no response comes.
    let pid = console.platform.process(Role::Server).expect("it runs").pid();
    holdfast_testkit::kill(pid, libc::SIGSTOP);
    let since = Instant::now();
    wait_for("the banner", Duration::from_secs(60), || {
        browser.text("#lost").contains("No answer from the server since").then_some(())
    })
    .expect("a banner");
    eprintln!("the banner appeared after {:?}", since.elapsed());
    holdfast_testkit::kill(pid, libc::SIGCONT);
    browser.wait_until("the banner to go", || browser.text("#lost").is_empty());
    browser.wait_text("The server is reachable again.");
    // A killed server: the page reports it and stays readable.
    console.platform.kill_hard(Role::Server);
    browser.wait_banner("The data on this page is old");
    browser.assert_accessible("a page whose server is gone");
    assert!(browser.text("#events").contains("token.created"));
    console.platform.start_server().expect("it starts again");
    // Sessions do not survive a server restart.
    browser.wait_banner("Your session has ended");
    browser.click("#lost a");
    browser.enter_token(&console.owner_token());
    browser.wait_text("token.created");
}

#[test]
fn form_input_survives_server_outage_and_session_expiry() {
    let mut console = Console::start();
    let url = console.platform.url();
    let browser = console.owner();
    browser.go(&format!("{url}/config"));
    browser.unfold("create-namespace");
    browser.type_in("#create-namespace-path", "typed-before");
    let send_after_banner = |text: &str| {
        browser.wait_banner(text);
        browser.send("create-namespace");
        browser.wait_text("Your input is still here.");
    };
    console.platform.kill_hard(Role::Server);
    send_after_banner("No answer from the server");
    console.platform.start_server().expect("it starts again");
    send_after_banner("Your session has ended");
    let before = browser.open_window();
    browser.log_in(&url, &console.owner_token());
    browser.window(&before);
    browser.send("create-namespace");
    browser.wait_text("Create a namespace: executed");
    assert!(browser.text("#namespaces").contains("typed-before"), "{}", browser.page_text());
    filter_survives_renewal(&console, &browser);
    page_follows_org_of_other_tab(&console, &browser);
}

/// The page is loaded again whole, also if the other org does not have it.
fn page_follows_org_of_other_tab(console: &Console, browser: &Browser) {
    console.run("orgs create acme");
    let before = browser.open_window();
    browser.go(&format!("{}/", console.platform.url()));
    browser.click(".orgs button[value='acme']");
    browser.wait_text("owner in acme");
    browser.window(&before);
    console.token("an-event", "viewer", "1h");
    browser.wait_text("owner in acme");
    assert!(!browser.has("#values"), "{}", browser.page_text());
}

/// The filter of a long list keeps its text and focus, and tells that there are other pages.
fn filter_survives_renewal(console: &Console, browser: &Browser) {
    console.run("config namespaces create long --direct yes");
    let keys: Vec<String> = (0..101).map(|nth| format!("key{nth:03}=1")).collect();
    console.run(&format!("config set long {}", keys.join(" ")));
    browser.go(&format!("{}/config/long", console.platform.url()));
    browser.type_in("#values-filter", "KEY100");
    browser.wait_in(".filter", "0 of 100 on this page. Other pages may have more.");
    console.run("config set long a/key100=1");
    browser.wait_in(".filter", "1 of 100");
    let rows = browser.text("#values tbody");
    assert!(rows.contains("a/key100") && !rows.contains("key000"), "{rows}");
    assert_eq!(browser.script("return document.activeElement.id"), "values-filter");
    browser.assert_accessible("a filtered list");
    browser.click("main a[href*='cursor=']");
    browser.wait_in(".filter", "1 of 1 on this page");
}

/// Records the `holdfast-unattended` header of each background request of the page.
const RECORD_FETCHES: &str = "const sent = window.fetch; window.read = []; window.fetch = (url, how) => { \
                       window.read.push(how.headers['holdfast-unattended']); return sent(url, how); };";

#[test]
fn filters_audit_log_and_creates_users_who_log_in() {
    let console = Console::start();
    let args = ["tokens", "create", "for-ever", "--role", "viewer", "--expires-in", "36500d"];
    let output = console.platform.cli(&args).expect("holdfast starts");
    assert_ne!(output.code, 0, "{output:?}");
    let url = console.platform.url();
    let browser = console.owner();
    browser.go(&format!("{url}/audit"));
    browser.wait_text("invalid_request");
    browser.choose("#type", "refused");
    browser.click("form.choose button");
    browser.wait_text("holdfast audit --limit 30 --type refused");
    browser.click("#attempts details summary");
    browser.wait_text("\"role\": \"viewer\"");
    browser.assert_accessible("an attempt, unfolded");
    browser.choose("#type", "executed");
    browser.click("form.choose button");
    browser.wait_text("holdfast audit --limit 30 --type executed");
    assert!(!browser.page_text().contains("invalid_request"), "{}", browser.page_text());
    browser.go(&format!("{url}/members"));
    browser.unfold_with("add-member", &console.owner_token());
    browser.type_in("#add-member-name", "ann");
    browser.choose("#add-member-role", "auditor");
    browser.type_in("#add-member-password", PASSWORD);
    browser.assert_accessible("a form for a new member");
    browser.send("add-member");
    browser.wait_text("Add a user: executed");
    browser.click("#members a[href*='open=set-role']");
    browser.wait_in("#row", "holdfast users set ann");
    browser.assert_accessible("the forms of a user");
    let other = Browser::start(&Launcher::local());
    other.go(&format!("{url}/members"));
    other.enter_password("ann", PASSWORD);
    other.wait_text("as ann, with a password");
    other.wait_text("Logs in with");
    assert!(!other.has("#add-member-summary"), "an auditor adds no user");
    other.assert_accessible("the members, for an auditor");
    other.go(&format!("{url}/audit"));
    other.wait_text("invalid_request");
}
