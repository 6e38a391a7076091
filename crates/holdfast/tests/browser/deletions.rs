//! Deletions in the console: confirmed by name, stale, or abandoned at each step. The event log shows that
//! each ran at most once.

use crate::browser::{
    driver::{Browser, TIMEOUT},
    fixture::Console,
};
use holdfast_testkit::{Cli, Manifest, free_ports, image::build_healthy, wait_for};

impl Console {
    /// Runs a command, which may fail.
    fn cli(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(arguments).expect("holdfast starts")
    }

    /// Declares an environment.
    fn declare(&self, env: &str) {
        let [port] = free_ports().expect("a port");
        let image = format!("oci:{}:v1", self.dir.path().join("image").display());
        let host = format!("{env}.example");
        let manifest = Manifest { image: &image, host: &host, tcp: port, replicas: 2 };
        let applied = self.platform.apply_with(&manifest.text(), &["--env", env, "--no-wait"]);
        applied.expect("holdfast starts").success();
    }

    fn env_exists(&self, env: &str) -> bool {
        let output = self.cli(&["status", "--app", "demo", "--env", env]);
        assert!([0, 4].contains(&output.code), "{output:?}");
        output.code == 0
    }

    /// The number of `environment.deleted` events.
    fn deletions(&self) -> usize {
        self.run("events --limit 500 --json").stdout.matches("environment.deleted").count()
    }

    /// Opens the preview for deleting an environment. Returns the request ID.
    fn explain(&self, browser: &Browser, env: &str) -> String {
        browser.go(&format!("{}/apps/demo/{env}/settings", self.platform.url()));
        browser.submit("delete-env", &[("reason", "it is over")]);
        browser.wait_text("Nothing has been done yet.");
        let id = browser.script("return document.querySelector('main [name=request_id]').value");
        id.as_str().expect("an id").to_owned()
    }

    /// The state of a request according to the log.
    fn verdict(&self, id: &str) -> String {
        let state = self.cli(&["requests", "show", id, "--json"]).json().expect("JSON");
        state["state"].as_str().expect("a verdict").to_owned()
    }
}

#[test]
fn deletion_confirms_by_name_goes_stale_and_can_be_cancelled() {
    let mut console = Console::start();
    build_healthy(&console.dir.path().join("image"), "shop.example").expect("the demo's images");
    // No agent is needed: declared instances and routes already require confirmation.
    for env in ["prod", "beta", "left", "one", "two"] {
        console.declare(env);
    }
    let browser = console.owner();
    confirmed(&console, &browser);
    stale(&console, &browser);
    left(&console, browser);
    for (env, closes) in [("one", Closes::Sent), ("two", Closes::Killed)] {
        closed(&console, env, closes);
    }
    delete_app(&console, &console.owner());
    console.platform.stop().expect("a clean shutdown");
}

/// The preview shows the equivalent command. A wrong name is rejected; the right one confirms.
fn confirmed(console: &Console, browser: &Browser) {
    let first = console.explain(browser, "prod");
    for text in ["prod.example", "with 2 instances", "demo/prod", "holdfast envs delete prod"] {
        browser.wait_text(text);
    }
    browser.assert_accessible("a deletion that is explained");
    browser.screenshot("deletion-light.png");
    browser.type_in("#typed", "demo/beta");
    browser.send("delete-env");
    browser.wait_text("Delete an environment: not executed");
    browser.wait_text("type demo/prod to confirm");
    browser.assert_accessible("a deletion that was not confirmed");
    assert!(console.env_exists("prod") && console.verdict(&first) == "not_seen");
    browser.send("delete-env");
    browser.wait_text("Nothing has been done yet.");
    browser.type_in("#typed", "demo/prod");
    browser.send("delete-env");
    browser.wait_text("Delete an environment: executed");
    browser.assert_accessible("a deletion that was executed");
    assert!(!console.env_exists("prod"));
    assert_eq!(console.deletions(), 1);
}

/// A concurrent change is reported, and nothing is executed.
fn stale(console: &Console, browser: &Browser) {
    let request = console.explain(browser, "beta");
    console.run("scale web=3 --app demo --env beta --no-wait");
    browser.type_in("#typed", "demo/beta");
    browser.send("delete-env");
    browser.wait_text("The preview is out of date");
    browser.wait_text("instances of web was 2 and is 3");
    browser.wait_text("not executed");
    browser.assert_accessible("a deletion that went stale");
    assert!(console.env_exists("beta") && console.verdict(&request) == "not_seen");
    assert_eq!(console.deletions(), 1);
}

/// The browser is closed at the preview: the server never sees the request, so it can be voided.
fn left(console: &Console, browser: Browser) {
    let request = console.explain(&browser, "left");
    browser.type_in("#typed", "demo/left");
    drop(browser);
    assert_eq!(console.verdict(&request), "not_seen");
    assert_eq!(console.cli(&["requests", "void", &request]).code, 0);
    assert!(console.env_exists("left"));
    assert_eq!(console.deletions(), 1);
}

/// How the browser exits after the user has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closes {
    /// Closed after the server received the form, before the response.
    Sent,
    /// Killed with SIGKILL after the server received the form.
    Killed,
}

/// The browser exits after the confirmation reached the server: the deletion still runs exactly once.
fn closed(console: &Console, env: &str, closes: Closes) {
    let before = console.deletions();
    let browser = console.owner();
    let request = console.explain(&browser, env);
    browser.type_in("#typed", &format!("demo/{env}"));
    // Pause the server at a failpoint, with the confirmation received, until the browser has exited.
    console.platform.stop_server_at("act.judged").expect("a failpoint");
    // Deferred: the driver waits for requests that a script starts directly, and this one gets no response now.
    browser.script(
        "const form = document.querySelector('form[action$=\"/do/delete-env\"]'); \
             setTimeout(() => form.requestSubmit(), 200)",
    );
    console.platform.wait_server_stopped().expect("the server received the form");
    match closes {
        Closes::Killed => browser.kill(),
        Closes::Sent => drop(browser),
    }
    console.platform.resume_server().expect("it runs");
    // A confirmed action runs to completion.
    wait_for("the deletion", TIMEOUT, || (console.verdict(&request) == "executed").then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {env}, {closes:?}: {}", console.verdict(&request)));
    assert!(!console.env_exists(env) && console.deletions() == before + 1, "{env}");
    assert_eq!(console.cli(&["requests", "void", &request, "--json"]).code, 5, "too late: {env}");
}

/// Deletes an app together with its remaining environments.
fn delete_app(console: &Console, browser: &Browser) {
    browser.go(&format!("{}/apps", console.platform.url()));
    browser.unfold("delete-app");
    browser.choose("#delete-app-app", "demo");
    browser.type_in("#delete-app-reason", "all of it");
    browser.send("delete-app");
    browser.wait_text("Nothing has been done yet.");
    browser.wait_text("demo/left");
    browser.type_in("#typed", "demo");
    browser.send("delete-app");
    browser.wait_text("Delete an app: executed");
    browser.go(&format!("{}/apps", console.platform.url()));
    browser.wait_text("no apps yet");
    browser.assert_accessible("no apps");
}
