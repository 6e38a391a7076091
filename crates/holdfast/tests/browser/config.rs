//! Configuration in the console: two users take a change from draft to release, open pages update, and a third user
//! reads its history; a release is rolled out in stages.

use crate::browser::{
    driver::{At, Browser},
    navigation::{accessible, made, picture},
};
use holdfast_testkit::Platform;
use std::{io::Write as _, path::Path, process::Stdio};

const PASSWORD: &str = "correct horse battery";

pub struct ConfigConsole {
    pub platform: Platform,
    _dir: tempfile::TempDir,
}

impl ConfigConsole {
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        platform.start_server().expect("a server");
        Self { platform, _dir: dir }
    }

    fn says(&self, words: &[&str], input: &str) {
        let mut command = self.platform.program(env!("CARGO_BIN_EXE_holdfast"));
        command.args(words).args(["--server", &self.platform.url()]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program runs");
        // The child may have exited without reading it.
        let _unread = child.stdin.take().expect("piped").write_all(input.as_bytes());
        let output = child.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn line(&self, line: &str) {
        self.says(&line.split(' ').collect::<Vec<_>>(), "");
    }

    /// A member in a browser of its own.
    pub fn member(&self, name: &str) -> Browser {
        self.says(&["users", "create", name, "--role", "admin"], &format!("{PASSWORD}\n"));
        let browser = Browser::start(&At::here());
        browser.go(&format!("{}/config", self.platform.url()));
        browser.type_in("#name", name);
        browser.type_in("#password", PASSWORD);
        browser.click("form button");
        browser.reads("Log out");
        browser
    }
}

/// Two namespaces with values of several kinds; what is changed in `shop/prod` is reviewed by ann or bob.
fn filled(console: &ConfigConsole) {
    console.line("config namespaces create shop --direct yes --description Everywhere");
    let values = ["db/pool=10", "log/level=info", "limits={\"upload\":\"10Mi\",\"burst\":20}"];
    let about = ["--note", "the first values", "--description", "what every shop has"];
    console.says(&[&["config", "set", "shop"], values.as_slice(), &about].concat(), "");
    console.line("config namespaces create shop/prod --direct yes");
    let motd = "Open from nine to five.\nClosed on Sundays.\nOrders by mail.\n";
    console.says(
        &["config", "set", "shop/prod", "db/pool=20", "--from-file", "motd=-", "--note", "two machines"],
        motd,
    );
    let review = "--direct no --approvals 1 --four-eyes yes --reviewer ann --reviewer bob";
    console.line(&format!("config namespaces set shop/prod {review}"));
}

#[test]
fn two_users_release_change_and_third_reads_history() {
    let console = ConfigConsole::new();
    let (ann, bob) = (console.member("ann"), console.member("bob"));
    filled(&console);
    let url = console.platform.url();
    ann.go(&format!("{url}/config/shop%2Fprod/rules"));
    ann.reads("Approvals of a change");
    ann.unfold("set-rules");
    ann.unfold("set-schema");
    accessible(&ann, "the rules of a namespace");
    drafts(&ann, &url);
    approves(&bob, &url);
    bob.go(&format!("{url}/config/shop%2Fprod"));
    bob.reads("20");
    publishes(&ann);
    // Bob's page was not reloaded.
    bob.reads("Open from nine to six.");
    bob.reads("release 2");
    let reader = Browser::start(&At::here());
    reader.log_in(&url, &made(&console.platform, "reader", "viewer", "1h"));
    reads(&reader, &url);
}

fn drafts(ann: &Browser, url: &str) {
    ann.go(&format!("{url}/config"));
    ann.reads("shop/prod");
    accessible(ann, "namespaces");
    ann.type_in("#search", "SUNDAYS");
    ann.click("form[role=\"search\"] button");
    ann.reads("Search results");
    assert!(ann.has("#found a[href=\"/config/shop%2Fprod/values/motd\"]"), "{}", ann.seen());
    accessible(ann, "what was found in all namespaces");
    ann.go(&format!("{url}/config/shop%2Fprod"));
    ann.reads("after 1 approval");
    ann.reads("log/level");
    accessible(ann, "a namespace");
    for scheme in ["light", "dark"] {
        ann.likes(scheme);
        ann.picture(&picture(&format!("config-{scheme}.png")));
    }
    ann.likes("light");
    ann.go(&format!("{url}/config/shop%2Fprod?search=sundays"));
    ann.reads("motd");
    assert!(!ann.has("#values a[href$=\"db%2Fpool\"]"), "only what was looked for");
    ann.go(&format!("{url}/config/shop%2Fprod/values/motd"));
    ann.unfold("draft-change");
    ann.type_in("#draft-change-value", "Open from nine to six.\nClosed on Sundays.\nOrders by mail.\n");
    ann.type_in("#draft-change-title", "Open for longer");
    accessible(ann, "a form for a change");
    ann.send("draft-change");
    ann.reads("Draft a change: executed");
    ann.click("main a[href^=\"/changes/\"]");
    ann.unfold("edit-change");
    ann.type_in("#edit-change-key", "db/pool");
    ann.choose("#edit-change-kind", "json");
    ann.type_in("#edit-change-value", "{\"no\": json}");
    ann.send("edit-change");
    ann.reads("the value of db/pool is not JSON");
    ann.go(&format!("{url}/changes"));
    ann.click("#changes a[href^=\"/changes/\"]");
    ann.unfold("edit-change");
    ann.type_in("#edit-change-key", "db/pool");
    ann.choose("#edit-change-kind", "number");
    ann.type_in("#edit-change-value", "40");
    ann.send("edit-change");
    ann.reads("executed");
    ann.click("main a[href^=\"/changes/\"]");
    ann.unfold("submit-change");
    ann.send("submit-change");
    ann.reads("Submit for review: executed");
    ann.click("main a[href^=\"/changes/\"]");
    ann.reads("authors cannot approve their own changes");
    assert!(!ann.has("form[action$=\"/do/approve-change\"]"), "it is her own");
    accessible(ann, "a change of one's own");
}

fn approves(bob: &Browser, url: &str) {
    bob.go(&format!("{url}/changes"));
    bob.reads("Waiting for your approval");
    accessible(bob, "changes");
    bob.click("#mine a[href^=\"/changes/\"]");
    for expected in ["Base", "Current", "Proposed", "- Open from nine to five.", "+ Open from nine to six."] {
        bob.reads(expected);
    }
    for scheme in ["light", "dark"] {
        bob.likes(scheme);
        accessible(bob, &format!("a change ({scheme})"));
        bob.picture(&picture(&format!("change-{scheme}.png")));
    }
    bob.likes("light");
    bob.unfold("comment-change");
    bob.type_in("#comment-change-text", "Good.");
    bob.send("comment-change");
    bob.click("main a[href^=\"/changes/\"]");
    bob.reads("Good.");
    bob.unfold("approve-change");
    bob.send("approve-change");
    bob.reads("Approve: executed");
}

/// Ann's page has stood open meanwhile, and lets her publish by now.
fn publishes(ann: &Browser) {
    ann.reads("Good.");
    ann.unfold("publish-change");
    ann.send("publish-change");
    ann.reads("Publish: executed");
}

/// Without scripts, and without a form: a viewer.
fn reads(reader: &Browser, url: &str) {
    let prefix = reader.script("return localStorage.prefix");
    reader.without_script(true);
    reader.go(&format!("{url}{}/config/shop%2Fprod/values/motd", prefix.as_str().expect("a session")));
    for expected in ["Open from nine to six.", "- Open from nine to five.", "+ Open from nine to six.", "ann"]
    {
        reader.reads(expected);
    }
    assert!(!reader.has("form[action*=\"/do/\"]"), "a viewer changes nothing");
    reader.without_script(false);
    reader.go(&format!("{url}/config/shop%2Fprod/values/db%2Fpool"));
    reader.reads("overridden");
    accessible(reader, "a value");
    reader.picture(&picture("value-light.png"));
    reader.go(&format!("{url}/config/shop%2Fprod/compare?to=2"));
    reader.reads("Release 1");
    accessible(reader, "what a release changed");
}

#[test]
fn staged_release_rolls_out_and_is_reverted_from_page() {
    let console = ConfigConsole::new();
    let ann = console.member("ann");
    console.line("config namespaces create shop --direct yes");
    console.line("config set shop db/pool=10 --note before");
    console.line("config rollout stages shop web-1;50%:10m;100%:1h");
    let url = console.platform.url();
    ann.go(&format!("{url}/config/shop/rollout"));
    ann.reads("No rollout in progress");
    console.line("config set shop db/pool=20 --note more");
    ann.reads("1 of 3");
    for (client, release, trouble) in [("web-1", 2, "null"), ("web-2", 1, "\"orders fail\"")] {
        let status = ann.script_async(&format!(
            "const done = arguments[0]; const csrf = localStorage.prefix.slice(3);
             const body = {{ client: '{client}', event: 1, release: {release}, trouble: {trouble} }};
             fetch('/v1/orgs/main/config/shop/clients', {{ method: 'POST', body: JSON.stringify(body),
                 headers: {{ 'content-type': 'application/json', 'holdfast-csrf': csrf }} }})
                 .then(async (answer) => done(answer.ok || await answer.text()), (error) => done(String(error)))"
        ));
        assert_eq!(status, true, "{client}");
    }
    ann.reads("orders fail");
    accessible(&ann, "who has which release");
    ann.picture(&picture("stages-light.png"));
    ann.unfold("promote-release");
    ann.send("promote-release");
    ann.reads("Continue to the next stage: executed");
    ann.go(&format!("{url}/config/shop/rollout"));
    ann.reads("2 of 3");
    ann.unfold("abort-release");
    ann.type_in("#abort-release-why", "orders fail");
    ann.send("abort-release");
    ann.reads("Abort the rollout: executed");
    ann.go(&format!("{url}/config/shop"));
    ann.reads("release 2 was aborted: orders fail");
}
