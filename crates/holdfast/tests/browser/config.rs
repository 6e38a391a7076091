//! Configuration in the console: two users take a change from draft to release, open pages update, and a third user
//! reads its history; a release is rolled out in stages.

use crate::browser::{
    driver::{Browser, Launcher},
    fixture::Console,
};

/// Creates two namespaces with values of several types. Changes to `shop/prod` need review by ann or bob.
fn create_namespaces(console: &Console) {
    console.run("config namespaces create shop --direct yes --description Everywhere");
    let values = ["db/pool=10", "log/level=info", "limits={\"upload\":\"10Mi\",\"burst\":20}"];
    let about = ["--note", "the first values", "--description", "what every shop has"];
    console.platform.run(&[&["config", "set", "shop"], values.as_slice(), &about].concat());
    console.run("config namespaces create shop/prod --direct yes");
    let motd = "Open from nine to five.\nClosed on Sundays.\nOrders by mail.\n";
    console.platform.run_with_input(
        &["config", "set", "shop/prod", "db/pool=20", "--from-file", "motd=-", "--note", "two machines"],
        motd,
    );
    let review = "--direct no --approvals 1 --four-eyes yes --reviewer ann --reviewer bob";
    console.run(&format!("config namespaces set shop/prod {review}"));
}

#[test]
fn two_users_release_change_and_third_reads_history() {
    let console = Console::start();
    let ann = console.admin("ann");
    let bob = console.admin("bob");
    create_namespaces(&console);
    let url = console.platform.url();
    ann.go(&format!("{url}/config/shop%2Fprod/rules"));
    ann.wait_text("Approvals of a change");
    ann.unfold("set-schema");
    ann.unfold("set-rules");
    ann.assert_accessible("the rules of a namespace");
    drafts(&ann, &url);
    approves(&bob, &url);
    bob.go(&format!("{url}/config/shop%2Fprod"));
    bob.wait_text("20");
    publishes(&ann);
    // Bob's page was not reloaded.
    bob.wait_text("Open from nine to six.");
    bob.wait_text("release 2");
    let reader = Browser::start(&Launcher::local());
    reader.log_in(&url, &console.token("reader", "viewer", "1h"));
    reads(&reader, &url);
}

fn drafts(ann: &Browser, url: &str) {
    ann.go(&format!("{url}/config"));
    ann.wait_text("shop/prod");
    ann.assert_accessible("namespaces");
    ann.type_in("#search", "SUNDAYS");
    ann.click("main form[role=\"search\"] button");
    ann.wait_text("Search results");
    assert!(ann.has("#found a[href=\"/config/shop%2Fprod/values/motd\"]"), "{}", ann.page_text());
    ann.assert_accessible("search results");
    ann.go(&format!("{url}/config/shop%2Fprod"));
    ann.wait_text("after 1 approval");
    ann.wait_text("log/level");
    ann.assert_accessible("a namespace");
    for scheme in ["light", "dark"] {
        ann.set_color_scheme(scheme);
        ann.screenshot(&format!("config-{scheme}.png"));
    }
    ann.set_color_scheme("light");
    ann.go(&format!("{url}/config/shop%2Fprod?search=sundays"));
    ann.wait_text("motd");
    assert!(!ann.has("#values a[href$=\"db%2Fpool\"]"), "only matches are listed");
    ann.go(&format!("{url}/config/shop%2Fprod/values/motd"));
    ann.unfold("draft-change");
    ann.type_in("#draft-change-value", "Open from nine to six.\nClosed on Sundays.\nOrders by mail.\n");
    ann.type_in("#draft-change-title", "Open for longer");
    ann.assert_accessible("a form for a change");
    ann.send("draft-change");
    ann.wait_text("Draft a change: executed");
    ann.click("#done a[href^=\"/changes/\"]");
    ann.unfold("edit-change");
    ann.type_in("#edit-change-key", "db/pool");
    ann.choose("#edit-change-kind", "json");
    ann.type_in("#edit-change-value", "{\"no\": json}");
    ann.send("edit-change");
    ann.wait_text("the value of db/pool is not JSON");
    ann.go(&format!("{url}/changes"));
    ann.click("#changes a[href^=\"/changes/\"]");
    ann.unfold("edit-change");
    ann.type_in("#edit-change-key", "db/pool");
    ann.choose("#edit-change-kind", "number");
    ann.type_in("#edit-change-value", "40");
    ann.send("edit-change");
    ann.wait_text("Add or edit a key: executed");
    ann.send("submit-change");
    ann.wait_text("Submit for review: executed");
    ann.wait_text("authors cannot approve their own changes");
    assert!(!ann.has("form[action$=\"/do/approve-change\"]"), "authors cannot approve");
    ann.assert_accessible("a change of one's own");
}

fn approves(bob: &Browser, url: &str) {
    bob.go(&format!("{url}/changes"));
    bob.wait_text("Waiting for your approval");
    bob.assert_accessible("changes");
    bob.click("#mine a[href^=\"/changes/\"]");
    for expected in ["Base", "Current", "Proposed", "- Open from nine to five.", "+ Open from nine to six."] {
        bob.wait_text(expected);
    }
    for scheme in ["light", "dark"] {
        bob.set_color_scheme(scheme);
        bob.assert_accessible(&format!("a change ({scheme})"));
        bob.screenshot(&format!("change-{scheme}.png"));
    }
    bob.set_color_scheme("light");
    bob.submit("comment-change", &[("text", "Good.")]);
    bob.wait_text("Comment: executed");
    bob.wait_text("Good.");
    bob.send("approve-change");
    bob.wait_text("Approve: executed");
}

/// Ann's page stayed open, and now offers to publish.
fn publishes(ann: &Browser) {
    ann.wait_text("Good.");
    ann.send("publish-change");
    ann.wait_text("Publish: executed");
}

/// Reads the history as a viewer, who gets no forms. The first page is read with JavaScript disabled.
fn reads(reader: &Browser, url: &str) {
    let prefix = reader.script("return localStorage.prefix");
    reader.without_script(true);
    reader.go(&format!("{url}{}/config/shop%2Fprod/values/motd", prefix.as_str().expect("a session")));
    for expected in ["Open from nine to six.", "- Open from nine to five.", "+ Open from nine to six.", "ann"]
    {
        reader.wait_text(expected);
    }
    assert!(!reader.has("form[action*=\"/do/\"]"), "a viewer changes nothing");
    reader.without_script(false);
    reader.go(&format!("{url}/config/shop%2Fprod/values/db%2Fpool"));
    reader.wait_text("overridden");
    reader.assert_accessible("a value");
    reader.screenshot("value-light.png");
    reader.go(&format!("{url}/config/shop%2Fprod/compare?to=2"));
    reader.wait_text("Release 1");
    reader.assert_accessible("what a release changed");
}

#[test]
fn staged_release_rolls_out_and_is_reverted_from_page() {
    let console = Console::start();
    let ann = console.admin("ann");
    console.run("config namespaces create shop --direct yes");
    console.run("config set shop db/pool=10 --note before");
    console.run("config rollout stages shop web-1;50%:10m;100%:1h");
    let url = console.platform.url();
    ann.go(&format!("{url}/config/shop/rollout"));
    ann.wait_text("No rollout in progress");
    console.run("config set shop db/pool=20 --note more");
    ann.wait_text("1 of 3");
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
    ann.wait_text("orders fail");
    ann.assert_accessible("the clients of a rollout");
    ann.screenshot("stages-light.png");
    ann.submit("promote-release", &[]);
    ann.wait_text("Continue to the next stage: executed");
    ann.wait_text("2 of 3");
    ann.submit("abort-release", &[("why", "orders fail")]);
    ann.wait_text("Abort the rollout: executed");
    ann.go(&format!("{url}/config/shop"));
    ann.wait_text("release 2 was aborted: orders fail");
}
