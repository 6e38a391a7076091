//! Deletions from the page: confirmed with the name, gone stale, and abandoned at each step. The log says
//! that each was executed once, or never.

use crate::browser::{
    driver::{Browser, Launcher},
    navigation::{accessible, owner, picture},
};
use holdfast_testkit::{
    Authority, Cli, Manifest, Platform, free_ports,
    image::{Behaviour, Recipe, build},
    wait_for,
};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// How long something that must happen may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server with environments of one app. Nothing runs them: what is declared and routed is enough to lose.
struct DeletionFixture {
    platform: Platform,
    layout: PathBuf,
    dir: tempfile::TempDir,
}

impl DeletionFixture {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
        let authority = Authority::new().expect("an authority");
        let layout = dir.path().join("image");
        let recipe = Recipe { version: "v1", behaviour: Behaviour::Healthy };
        build(&layout, &authority, &["shop.example"], &[recipe]).expect("the demo's image");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        platform.start_server().expect("a server");
        Self { platform, layout, dir }
    }

    fn cli(&self, words: &[&str]) -> Cli {
        self.platform.cli(words).expect("an answer")
    }

    /// Declares an environment.
    fn declare(&self, env: &str) {
        let [port] = free_ports().expect("a port");
        let image = format!("oci:{}:v1", self.layout.display());
        let host = format!("{env}.example");
        let manifest = Manifest { image: &image, host: &host, tcp: port, replicas: 2 };
        let path = self.dir.path().join(format!("{env}.toml"));
        std::fs::write(&path, manifest.text()).expect("written");
        let path = path.display().to_string();
        self.cli(&["apply", "-f", &path, "--env", env, "--yes", "--no-wait"]).executed().expect("declared");
    }

    fn is_there(&self, env: &str) -> bool {
        let output = self.cli(&["status", "--app", "demo", "--env", env]);
        assert!([0, 4].contains(&output.code), "{output:?}");
        output.code == 0
    }

    /// How many deletions of environments the log has.
    fn deletions(&self) -> usize {
        let events = self.cli(&["events", "--limit", "500", "--json"]).executed().expect("events").stdout;
        events.matches("environment.deleted").count()
    }

    fn browser(&self) -> Browser {
        let browser = Browser::start(&Launcher::local());
        browser.log_in(&self.platform.url(), &owner(&self.platform));
        browser
    }

    /// Has the deletion of an environment explained. The id of its request.
    fn explain(&self, browser: &Browser, env: &str) -> String {
        browser.go(&format!("{}/apps/demo/{env}", self.platform.url()));
        browser.unfold("delete-env");
        browser.type_in("#delete-env-reason", "it is over");
        browser.send("delete-env");
        browser.wait_text("Nothing has been done yet.");
        let id = browser.script("return document.querySelector('main [name=request_id]').value");
        id.as_str().expect("an id").to_owned()
    }

    /// What the log says of a request.
    fn verdict(&self, id: &str) -> String {
        let output = self.cli(&["requests", "show", id, "--json"]);
        let first = output.stdout.lines().next().unwrap_or_default().to_owned();
        let state: Value =
            serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {first}"));
        state["state"].as_str().expect("a verdict").to_owned()
    }
}

#[test]
fn deletion_confirms_by_name_goes_stale_and_can_be_cancelled() {
    let mut fixture = DeletionFixture::new();
    for env in ["prod", "beta", "left", "one", "two", "three"] {
        fixture.declare(env);
    }
    let browser = fixture.browser();
    confirmed(&fixture, &browser);
    stale(&fixture, &browser);
    left(&fixture, browser);
    for (env, closes) in [("one", Closes::Sent), ("two", Closes::Answered), ("three", Closes::Killed)] {
        closed(&fixture, env, closes);
    }
    whole(&fixture, &fixture.browser());
    fixture.platform.stop().expect("an orderly end");
}

/// Explained, with the command that does the same; not done with another name; done with its own.
fn confirmed(fixture: &DeletionFixture, browser: &Browser) {
    let first = fixture.explain(browser, "prod");
    for text in ["prod.example", "2 of web", "demo/prod", "holdfast envs delete prod"] {
        browser.wait_text(text);
    }
    accessible(browser, "a deletion that is explained");
    browser.screenshot(&picture("deletion-light.png"));
    browser.type_in("#typed", "demo/beta");
    browser.send("delete-env");
    browser.wait_text("Delete an environment: not executed");
    browser.wait_text("type demo/prod to confirm");
    accessible(browser, "a deletion that was not confirmed");
    assert!(fixture.is_there("prod") && fixture.verdict(&first) == "not_seen");
    browser.send("delete-env");
    browser.wait_text("Nothing has been done yet.");
    browser.type_in("#typed", "demo/prod");
    browser.send("delete-env");
    browser.wait_text("Delete an environment: executed");
    accessible(browser, "a deletion that was executed");
    assert!(!fixture.is_there("prod"));
    assert_eq!(fixture.deletions(), 1);
}

/// A concurrent change is reported, and nothing is executed.
fn stale(fixture: &DeletionFixture, browser: &Browser) {
    let request = fixture.explain(browser, "beta");
    fixture
        .cli(&["scale", "web=3", "--app", "demo", "--env", "beta", "--no-wait"])
        .executed()
        .expect("scaled");
    browser.type_in("#typed", "demo/beta");
    browser.send("delete-env");
    browser.wait_text("The preview is out of date");
    browser.wait_text("instances of web was 2 and is 3");
    browser.wait_text("not executed");
    accessible(browser, "a deletion that went stale");
    assert!(fixture.is_there("beta") && fixture.verdict(&request) == "not_seen");
    assert_eq!(fixture.deletions(), 1);
}

/// Closed with the explanation on the page: never seen, and it never will be.
fn left(fixture: &DeletionFixture, browser: Browser) {
    let request = fixture.explain(&browser, "left");
    browser.type_in("#typed", "demo/left");
    drop(browser);
    assert_eq!(fixture.verdict(&request), "not_seen");
    assert_eq!(fixture.cli(&["requests", "void", &request]).code, 0);
    assert!(fixture.is_there("left"));
    assert_eq!(fixture.deletions(), 1);
}

/// How a browser ends after its person has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closes {
    /// With the form at the server, and no answer yet.
    Sent,
    /// With the answer on the page.
    Answered,
    /// By SIGKILL of everything that it is, with the form at the server.
    Killed,
}

/// The tab is closed after the confirmation reached the server: the act is still executed once.
fn closed(fixture: &DeletionFixture, env: &str, closes: Closes) {
    let (before, browser) = (fixture.deletions(), fixture.browser());
    let request = fixture.explain(&browser, env);
    browser.type_in("#typed", &format!("demo/{env}"));
    if closes == Closes::Answered {
        browser.send("delete-env");
        browser.wait_text("Delete an environment: executed");
        drop(browser);
    } else {
        // The server stands still with the confirmation in its hands until the browser is gone.
        fixture.platform.stop_server_at("act.judged").expect("told");
        // Deferred: the driver waits for requests that a script starts directly, and this one gets no response now.
        browser.script(
            "const form = document.querySelector('form[action$=\"/do/delete-env\"]'); \
             setTimeout(() => form.requestSubmit(), 200)",
        );
        fixture.platform.wait_server_stopped().expect("the form has left");
        match closes {
            Closes::Killed => browser.kill(),
            _ => drop(browser),
        }
        fixture.platform.resume_server().expect("it runs");
    }
    // What was confirmed runs to its end.
    wait_for("the deletion", TIMEOUT, || (fixture.verdict(&request) == "executed").then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {env}, {closes:?}: {}", fixture.verdict(&request)));
    assert!(!fixture.is_there(env) && fixture.deletions() == before + 1, "{env}");
    assert_eq!(fixture.cli(&["requests", "void", &request, "--json"]).code, 5, "too late: {env}");
}

/// An app is deleted with what is left of it; one that is empty needs no name.
fn whole(fixture: &DeletionFixture, browser: &Browser) {
    browser.go(&format!("{}/apps", fixture.platform.url()));
    browser.unfold("delete-app");
    browser.choose("#delete-app-app", "demo");
    browser.type_in("#delete-app-reason", "all of it");
    browser.send("delete-app");
    browser.wait_text("Nothing has been done yet.");
    browser.wait_text("demo/left");
    browser.type_in("#typed", "demo");
    browser.send("delete-app");
    browser.wait_text("Delete an app: executed");
    browser.go(&format!("{}/apps", fixture.platform.url()));
    browser.wait_text("no apps yet");
    accessible(browser, "no apps");
}
