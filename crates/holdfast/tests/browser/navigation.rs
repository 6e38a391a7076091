//! Reading: logging in, every page, without a script, with keys alone, and when the server is gone.

use crate::browser::driver::{Browser, Launcher, TIMEOUT};
use holdfast_testkit::{Platform, Role, wait_for};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

pub const PAGES: [&str; 15] = [
    "/",
    "/apps",
    "/config",
    "/changes",
    "/routes",
    "/certificates",
    "/volumes",
    "/nodes",
    "/cluster",
    "/events",
    "/audit",
    "/requests",
    "/views",
    "/members",
    "/tokens",
];

/// A server, and nothing else.
struct ConsoleServer {
    platform: Platform,
    _dir: tempfile::TempDir,
}

impl ConsoleServer {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        platform.start_server().expect("a server");
        Self { platform, _dir: dir }
    }

    fn token(&self, name: &str, role: &str, life: &str) -> String {
        made(&self.platform, name, role, life)
    }
}

/// The first owner's token.
pub fn owner(platform: &Platform) -> String {
    let text = std::fs::read_to_string(platform.context()).expect("the saved context");
    let at = text.find("hf_").expect("a token in it");
    text[at..].split('"').next().expect("a token").to_owned()
}

/// The secret of a new token.
pub fn made(platform: &Platform, name: &str, role: &str, life: &str) -> String {
    let output = platform.cli(&["tokens", "create", name, "--role", role, "--expires-in", life, "--json"]);
    let output =
        output.and_then(holdfast_testkit::Cli::executed).and_then(|output| output.json()).expect("a token");
    output["result"]["secret"].as_str().expect("a secret").to_owned()
}

/// What axe-core finds against WCAG 2.2 AA and good practice.
pub fn accessible(browser: &Browser, what: &str) {
    let axe = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/axe.min.js");
    let axe = std::fs::read_to_string(&axe)
        .unwrap_or_else(|error| panic!("{}: {error}: make setup fetches it", axe.display()));
    browser.script(&axe);
    let found = browser.script_async(
        "const done = arguments[arguments.length - 1];
         axe.run(document).then(
           (all) => done(all.violations.map((one) => [one.id, one.nodes.map((node) => node.html + ' ' + node.failureSummary)])),
           (error) => done([String(error)]));",
    );
    assert_eq!(found, Value::Array(Vec::new()), "{what} in the eyes of axe-core: {found:#}");
}

/// Where a picture goes: into the documentation if they are to be updated, or beside the build.
pub fn picture(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let folder = if std::env::var_os("UPDATE_IMAGES").is_some() { "docs/images" } else { "target/browser" };
    root.join(folder).join(name)
}

#[test]
fn a_person_logs_in_and_reads_every_page() {
    let server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    browser.go(&format!("{url}/nodes"));
    browser.wait_text("Log in to see this page.");
    accessible(&browser, "the login");
    browser.type_in("#token", "hf_wrong");
    browser.click("#with-token");
    browser.wait_text("the token is unknown");
    accessible(&browser, "a login that failed");
    browser.go(&format!("{url}/nodes"));
    browser.type_in("#token", &owner(&server.platform));
    browser.click("#with-token");
    browser.wait_text("Log out");
    assert_eq!(browser.url(), format!("{url}/nodes"), "back to where one wanted to go");
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        for path in PAGES {
            browser.go(&format!("{url}{path}"));
            accessible(&browser, &format!("{path} ({scheme})"));
            let sent = browser.script(
                "return performance.getEntriesByType('navigation').concat(performance.getEntriesByType('resource'))
                   .reduce((sum, one) => sum + one.encodedBodySize, 0)",
            );
            assert!(sent.as_f64().is_some_and(|sent| sent > 1000.0 && sent < 100e3), "{path}: {sent} bytes");
        }
    }
    only_keys(&browser, &url);
    browser.click("form.who button");
    browser.wait_text("You are logged out.");
    browser.go(&format!("{url}/events"));
    browser.wait_text("Log in to see this page.");
    without_script(&browser, &url, &owner(&server.platform));
}

/// The first stop of the tabulator jumps over the menu; what has the focus can be seen.
fn only_keys(browser: &Browser, url: &str) {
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

/// Everything is there without a script: rows, ages, forms.
fn without_script(browser: &Browser, url: &str, token: &str) {
    browser.without_script(true);
    browser.log_in(url, token);
    for (path, text) in [
        ("/", "Latest events"),
        ("/events", "cluster.created"),
        ("/tokens", "Create a token"),
        ("/views", "Fingerprint"),
    ] {
        browser.click(&format!("nav a[href$=\"{path}\"]"));
        browser.wait_text(text);
        browser.wait_text("Reload");
    }
    browser.click("nav a[href$=\"/tokens\"]");
    browser.unfold_with("token", token);
    browser.type_in("#token-name", "from-a-form");
    browser.send("token");
    browser.wait_text("The secret, shown only once:");
    browser.click(".asof a");
    browser.wait_text("from-a-form");
}

#[test]
fn home_page_loads_quickly() {
    let server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    browser.log_in(&url, &owner(&server.platform));
    let mut times: Vec<f64> = (0..10)
        .map(|_| {
            browser.go(&format!("{url}/"));
            let took = "const [page] = performance.getEntriesByType('navigation');
                        return page.responseEnd - page.requestStart";
            browser.script(took).as_f64().expect("a time")
        })
        .collect();
    times.sort_by(f64::total_cmp);
    eprintln!("the first page, asked to whole, in ms: {times:?}");
    // The best of ten: what others do on the machine is not the page's.
    assert!(times[0] < 50.0, "{times:?}");
}

#[test]
fn shows_server_outage_and_session_expiry() {
    let mut server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    browser.log_in(&url, &owner(&server.platform));
    browser.go(&format!("{url}/events"));
    browser.script(WATCHED);
    server.token("seen-live", "viewer", "1h");
    wait_for("the page to show it by itself", TIMEOUT, || {
        browser.text("#events").contains("token.created").then_some(())
    })
    .expect("a page that follows");
    let reads = wait_for("the page to read by itself", TIMEOUT, || {
        browser.script("return window.read").as_array().filter(|reads| !reads.is_empty()).cloned()
    })
    .expect("a page that reads");
    assert!(reads.iter().all(|result| result == "true"), "not in a visitor's name: {reads:?}");
    // Stopped, not dead: the connection stays and nothing comes.
    let pid = server.platform.process(Role::Server).expect("it runs").pid();
    holdfast_testkit::kill(pid, libc::SIGSTOP);
    let since = Instant::now();
    wait_for("the silence to be said", Duration::from_secs(60), || {
        browser.text("#lost").contains("No answer from the server since").then_some(())
    })
    .expect("a banner");
    eprintln!("silence was said after {:?}", since.elapsed());
    holdfast_testkit::kill(pid, libc::SIGCONT);
    wait_for("the banner to go", TIMEOUT, || browser.text("#lost").is_empty().then_some(()))
        .expect("it goes");
    browser.wait_text("The server is reachable again.");
    // Dead: said at once, and what was there stays readable.
    server.platform.kill_hard(Role::Server);
    wait_for("the loss to be said", TIMEOUT, || {
        browser.text("#lost").contains("The data on this page is old").then_some(())
    })
    .expect("a banner");
    accessible_without_server(&browser);
    assert!(browser.text("#events").contains("token.created"));
    server.platform.start_server().expect("it starts again");
    // Sessions end with the process that keeps them.
    wait_for("the end of the session to be said", TIMEOUT, || {
        browser.text("#lost").contains("Your session has ended").then_some(())
    })
    .expect("a banner");
    browser.click("#lost a");
    browser.type_in("#token", &owner(&server.platform));
    browser.click("#with-token");
    browser.wait_text("token.created");
}

#[test]
fn form_input_survives_server_outage_and_session_expiry() {
    let mut server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    browser.log_in(&url, &owner(&server.platform));
    browser.go(&format!("{url}/config"));
    browser.unfold("create-namespace");
    browser.type_in("#create-namespace-path", "typed-before");
    let said = |what: &str| {
        wait_for(what, TIMEOUT, || browser.text("#lost").contains(what).then_some(())).expect("a banner");
        browser.send("create-namespace");
        browser.wait_text("Your input is still here.");
    };
    server.platform.kill_hard(Role::Server);
    said("No answer from the server");
    server.platform.start_server().expect("it starts again");
    said("Your session has ended");
    let before = browser.open_window();
    browser.log_in(&url, &owner(&server.platform));
    browser.window(&before);
    browser.send("create-namespace");
    browser.wait_text("Create a namespace: executed");
    browser.go(&format!("{url}/config"));
    browser.wait_text("typed-before");
}

/// Keeps what the page says of each of its own reads.
const WATCHED: &str = "const sent = window.fetch; window.read = []; window.fetch = (url, how) => { \
                       window.read.push(how.headers['holdfast-unattended']); return sent(url, how); };";

fn accessible_without_server(browser: &Browser) {
    accessible(browser, "a page whose server is gone");
}

#[test]
fn session_ends_with_token_and_viewer_is_read_only() {
    let server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    browser.log_in(&url, &server.token("looks", "viewer", "1h"));
    browser.wait_text("viewer in main");
    browser.go(&format!("{url}/nodes"));
    browser.wait_text("Not allowed");
    accessible(&browser, "a page that a viewer may not see");
    browser.go(&format!("{url}/views"));
    browser.wait_text("read access only");
    assert!(!browser.has("form[action*=\"/do/\"]"));
    // A page is open while its token is revoked.
    // The browser starts first, which may take longer than the token lives.
    let other = Browser::start(&Launcher::local());
    other.go(&format!("{url}/login"));
    other.log_in(&url, &server.token("short", "owner", "10s"));
    other.wait_text("owner in main");
    wait_for("the end of the session to be said", TIMEOUT, || {
        other.text("#lost").contains("Your session has ended").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {}", other.page_text()));
    other.go(&format!("{url}/tokens"));
    other.wait_text("Log in to see this page.");
}

#[test]
fn filters_audit_log_and_creates_users_who_log_in() {
    let server = ConsoleServer::new();
    let (url, browser) = (server.platform.url(), Browser::start(&Launcher::local()));
    let args = ["tokens", "create", "for-ever", "--role", "viewer", "--expires-in", "36500d"];
    let output = server.platform.cli(&args).expect("an answer");
    assert_ne!(output.code, 0, "{output:?}");
    browser.log_in(&url, &owner(&server.platform));
    browser.go(&format!("{url}/audit"));
    browser.wait_text("invalid_request");
    browser.choose("#type", "refused");
    browser.click("form.choose button");
    browser.wait_text("holdfast audit --limit 30 --type refused");
    browser.click("#attempts details summary");
    browser.wait_text("\"role\": \"viewer\"");
    accessible(&browser, "an attempt, unfolded");
    browser.choose("#type", "executed");
    browser.click("form.choose button");
    browser.wait_text("holdfast audit --limit 30 --type executed");
    assert!(!browser.page_text().contains("invalid_request"), "{}", browser.page_text());
    browser.go(&format!("{url}/members"));
    browser.unfold_with("add-member", &owner(&server.platform));
    browser.type_in("#add-member-name", "ann");
    browser.choose("#add-member-role", "auditor");
    browser.type_in("#add-member-password", "correct horse battery");
    accessible(&browser, "a form for a new member");
    browser.send("add-member");
    browser.wait_text("Add a user: executed");
    let other = Browser::start(&Launcher::local());
    other.go(&format!("{url}/members"));
    other.type_in("#name", "ann");
    other.type_in("#password", "correct horse battery");
    other.click("form button");
    other.wait_text("as ann, with a password");
    other.wait_text("Logs in with");
    assert!(!other.has("#add-member-summary"), "an auditor adds nobody");
    accessible(&other, "the members, for an auditor");
    other.go(&format!("{url}/audit"));
    other.wait_text("invalid_request");
}
