//! The steps of a change that are taken from its page, one after the other, and the way back to an older release.
//! The page says what came of each, and so does the log.

use crate::browser::{config::ConfigConsole, driver::Browser, navigation::accessible};
use holdfast_testkit::Cli;
use holdfast_types::Timestamp;
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A namespace with one value, and a member who looks at a change of it that waits for an approval.
fn reviewed() -> (ConfigConsole, Browser) {
    let console = ConfigConsole::new();
    let ann = console.member("ann");
    console.line("config namespaces create shop --direct yes");
    console.line("config set shop db/pool=10 --note first");
    console.line("config namespaces set shop --direct no --approvals 1 --reviewer ann");
    console.line("config draft shop db/pool=20 --title more --submit");
    ann.go(&format!("{}/changes", console.platform.url()));
    ann.click("#mine a[href^=\"/changes/\"]");
    (console, ann)
}

/// What the log holds of one kind of event, the oldest first.
fn held(console: &ConfigConsole, kind: &str) -> Vec<Value> {
    let output = console.platform.cli(&["events", "--limit", "500", "--json"]).and_then(Cli::executed);
    let rows = output.expect("events").stdout;
    let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("an event"));
    rows.filter(|row| row["kind"] == kind).map(|row| row["data"].clone()).collect()
}

/// What a client reads.
fn read(console: &ConfigConsole, client: &str) -> String {
    let output = console.platform.cli(&["config", "get", "shop", "db/pool", "--client", client]);
    output.and_then(Cli::executed).expect("a value").stdout
}

/// From the receipt of a step back to its change.
fn to_the_change(ann: &Browser, done: &str) {
    ann.wait_text(done);
    ann.click("main a[href^=\"/changes/\"]");
    ann.wait_text("Proposed values");
}

#[test]
fn change_is_rejected_with_reason_then_abandoned() {
    let (console, ann) = reviewed();
    ann.unfold("reject-change");
    ann.type_in("#reject-change-reason", "ask the keepers of the database first");
    accessible(&ann, "a form that says no");
    ann.send("reject-change");
    to_the_change(&ann, "Reject: executed");
    ann.wait_text("ask the keepers of the database first");
    assert!(ann.text("#state").contains("rejected"), "{}", ann.page_text());
    assert!(!ann.has("form[action$=\"/do/publish-change\"]"), "it waits for its author");
    let rejected = held(&console, "change.rejected");
    assert_eq!(rejected.len(), 1);
    assert_eq!(rejected[0]["reason"], "ask the keepers of the database first");

    ann.unfold("withdraw-change");
    ann.type_in("#withdraw-change-reason", "ten are enough");
    ann.send("withdraw-change");
    to_the_change(&ann, "Withdraw: executed");
    ann.wait_text("None: the change is withdrawn.");
    ann.wait_text("ten are enough");
    accessible(&ann, "a change that was given up");
    let withdrawn = held(&console, "change.withdrawn");
    assert_eq!(withdrawn.len(), 1);
    assert_eq!(withdrawn[0]["reason"], "ten are enough");
    assert!(held(&console, "change.published").is_empty());
    assert_eq!(read(&console, "web-1"), "10");
}

#[test]
fn change_is_scheduled_postponed_and_released_in_stages() {
    let (console, ann) = reviewed();
    ann.unfold("approve-change");
    ann.send("approve-change");
    to_the_change(&ann, "Approve: executed");
    scheduled(&console, &ann);

    ann.unfold("publish-in-stages");
    ann.type_in("#publish-in-stages-stages", "web-1;150%");
    ann.send("publish-in-stages");
    ann.wait_text("Publish in stages: not executed");
    accessible(&ann, "a form that came back");
    let typed = "return document.getElementById('publish-in-stages-stages').value";
    assert_eq!(ann.script(typed), "web-1;150%", "what was typed is there to be mended");
    ann.type_in("#publish-in-stages-stages", "web-1;50%:10m");
    ann.send("publish-in-stages");
    to_the_change(&ann, "Publish in stages: executed");
    ann.click("#state a[href$=\"/rollout\"]");
    ann.wait_text("1 of 2");
    assert_eq!(held(&console, "rollout.begun").len(), 1);
    assert_eq!(read(&console, "web-1"), "20");
    assert_eq!(read(&console, "web-2"), "10");
}

/// For tomorrow, and then for no time; a time that is over is refused.
fn scheduled(console: &ConfigConsole, ann: &Browser) {
    let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    let minutes = tomorrow.duration_since(UNIX_EPOCH).expect("after 1970").as_secs() / 60;
    let at = Timestamp::from_ms(minutes * 60_000);
    let text = at.to_string()[..16].to_owned();
    // How a person types a time depends on the language of the browser; what the field holds does not.
    let choose = |text: &str| {
        ann.script(&format!("document.getElementById('schedule-change-at').value = '{text}'"));
        ann.send("schedule-change");
    };
    ann.unfold("schedule-change");
    accessible(ann, "a form with a time");
    choose("2020-01-01T09:00");
    ann.wait_text("is not in the future, or more than a year ahead");
    let typed = "return document.getElementById('schedule-change-at').value";
    assert_eq!(ann.script(typed), "2020-01-01T09:00", "what was chosen is there to be mended");
    choose(&text);
    to_the_change(ann, "Schedule: executed");
    ann.wait_text(&format!("approved, due {}:00 UTC", text.replace('T', " ")));
    ann.unfold("schedule-change");
    choose("");
    to_the_change(ann, "Schedule: executed");
    assert!(!ann.text("#state").contains("due"), "{}", ann.page_text());
    let times: Vec<Value> = held(console, "change.scheduled").iter().map(|data| data["at"].clone()).collect();
    assert_eq!(times, [Value::from(at.as_ms()), Value::Null]);
}

#[test]
fn namespace_rolls_back_directly_or_by_reviewed_draft() {
    let console = ConfigConsole::new();
    let ann = console.member("ann");
    console.line("config namespaces create shop --direct yes");
    console.line("config set shop db/pool=10 --note first");
    console.line("config set shop db/pool=20 --note second");
    let page = format!("{}/config/shop", console.platform.url());
    ann.go(&page);
    ann.click("#releases a[href$=\"/compare?from=2&to=1\"]");
    ann.wait_text("Release 2 and Release 1");
    ann.go(&page);
    ann.unfold("roll-config-back");
    ann.choose("#roll-config-back-release", "1");
    ann.type_in("#roll-config-back-note", "twenty are too many");
    accessible(&ann, "a form that goes back");
    ann.send("roll-config-back");
    ann.wait_text("Roll back to an earlier release: executed");
    ann.click("main a[href=\"/config/shop\"]");
    ann.wait_text("twenty are too many");
    assert!(ann.text("#values").contains("10"), "{}", ann.page_text());
    let written = held(&console, "config.written");
    assert_eq!(written.len(), 3);
    assert_eq!(written[2]["release"], 3);
    assert_eq!(written[2]["note"], "twenty are too many");
    assert_eq!(read(&console, "web-1"), "10");

    console.line("config namespaces set shop --direct no --approvals 1");
    ann.go(&page);
    ann.unfold("roll-config-back");
    ann.choose("#roll-config-back-release", "2");
    ann.send("roll-config-back");
    to_the_change(&ann, "Roll back to an earlier release: executed");
    assert!(ann.text("#state").contains("draft"), "{}", ann.page_text());
    assert_eq!((held(&console, "change.drafted").len(), held(&console, "config.written").len()), (1, 3));
    assert_eq!(read(&console, "web-1"), "10", "nothing holds before it was reviewed");
}
