//! The change workflow and release rollback in the console. Each result is checked on the page and in the
//! event log.

use crate::browser::{driver::Browser, fixture::Console};
use holdfast_types::Timestamp;
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Creates a change that awaits approval, and opens it in a reviewer's browser.
fn open_pending_change() -> (Console, Browser) {
    let console = Console::start();
    let ann = console.admin("ann");
    console.run("config namespaces create shop --direct yes");
    console.run("config set shop db/pool=10 --note first");
    console.run("config namespaces set shop --direct no --approvals 1 --reviewer ann");
    console.run("config draft shop db/pool=20 --title more --submit");
    ann.go(&format!("{}/changes", console.platform.url()));
    ann.click("#mine a[href^=\"/changes/\"]");
    (console, ann)
}

/// The data of all events of one kind, oldest first.
fn events(console: &Console, kind: &str) -> Vec<Value> {
    let rows = console.run("events --limit 500 --json").stdout;
    let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("an event"));
    rows.filter(|row| row["kind"] == kind).map(|row| row["data"].clone()).collect()
}

/// The value of `db/pool` that this client gets.
fn read(console: &Console, client: &str) -> String {
    console.run(&format!("config get shop db/pool --client {client}")).stdout
}

#[test]
fn change_is_rejected_with_reason_then_abandoned() {
    let (console, ann) = open_pending_change();
    ann.unfold("reject-change");
    ann.type_in("#reject-change-reason", "ask the keepers of the database first");
    ann.assert_accessible("the rejection form");
    ann.send("reject-change");
    ann.wait_text("Reject: executed");
    ann.wait_text("ask the keepers of the database first");
    assert!(ann.text("#state").to_lowercase().contains("rejected"), "{}", ann.page_text());
    assert!(!ann.has("form[action$=\"/do/publish-change\"]"), "it waits for its author");
    let rejected = events(&console, "change.rejected");
    assert_eq!(rejected.len(), 1);
    assert_eq!(rejected[0]["reason"], "ask the keepers of the database first");

    ann.submit("withdraw-change", &[("reason", "ten are enough")]);
    ann.wait_text("Withdraw: executed");
    assert!(ann.text("#state").to_lowercase().contains("withdrawn"), "{}", ann.page_text());
    assert!(!ann.has("form[action*=\"/do/\"]"), "nothing is left to do");
    ann.wait_text("ten are enough");
    ann.assert_accessible("a withdrawn change");
    let withdrawn = events(&console, "change.withdrawn");
    assert_eq!(withdrawn.len(), 1);
    assert_eq!(withdrawn[0]["reason"], "ten are enough");
    assert!(events(&console, "change.published").is_empty());
    assert_eq!(read(&console, "web-1"), "10");
}

#[test]
fn change_is_scheduled_postponed_and_released_in_stages() {
    let (console, ann) = open_pending_change();
    ann.send("approve-change");
    ann.wait_text("Approve: executed");
    schedule(&console, &ann);

    ann.submit("publish-in-stages", &[("stages", "web-1;150%")]);
    ann.wait_text("Publish in stages: not executed");
    ann.assert_accessible("a form with an error");
    let typed = "return document.getElementById('publish-in-stages-stages').value";
    assert_eq!(ann.script(typed), "web-1;150%", "what was typed is still there");
    ann.type_in("#publish-in-stages-stages", "web-1;50%:10m");
    ann.send("publish-in-stages");
    ann.wait_text("Publish in stages: executed");
    ann.click("#state a[href$=\"/rollout\"]");
    ann.wait_text("1 of 2");
    assert_eq!(events(&console, "rollout.started").len(), 1);
    assert_eq!(read(&console, "web-1"), "20");
    assert_eq!(read(&console, "web-2"), "10");
}

/// Checks that a past time is rejected, schedules the change for tomorrow, then clears the schedule.
fn schedule(console: &Console, ann: &Browser) {
    let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    let minutes = tomorrow.duration_since(UNIX_EPOCH).expect("after 1970").as_secs() / 60;
    let at = Timestamp::from_ms(minutes * 60_000);
    let text = at.to_string()[..16].to_owned();
    // Set the value by script: the typed format depends on the browser's locale.
    let choose = |text: &str| {
        ann.script(&format!("document.getElementById('schedule-change-at').value = '{text}'"));
        ann.send("schedule-change");
    };
    ann.unfold("schedule-change");
    ann.assert_accessible("a form with a time");
    choose("2020-01-01T09:00");
    ann.wait_text("is not in the future, or more than a year ahead");
    let typed = "return document.getElementById('schedule-change-at').value";
    assert_eq!(ann.script(typed), "2020-01-01T09:00", "what was chosen is still there");
    choose(&text);
    ann.wait_text("Schedule: executed");
    ann.wait_text(&format!("due {}:00 UTC", text.replace('T', " ")));
    ann.unfold("schedule-change");
    choose("");
    ann.wait_until("the schedule to go", || !ann.text("#state").contains("due"));
    let times: Vec<Value> =
        events(console, "change.scheduled").iter().map(|data| data["at"].clone()).collect();
    assert_eq!(times, [Value::from(at.as_ms()), Value::Null]);
}

#[test]
fn namespace_rolls_back_directly_or_by_reviewed_draft() {
    let console = Console::start();
    let ann = console.admin("ann");
    console.run("config namespaces create shop --direct yes");
    console.run("config set shop db/pool=10 --note first");
    console.run("config set shop db/pool=20 --note second");
    let page = format!("{}/config/shop", console.platform.url());
    ann.go(&page);
    ann.click("#releases a[href$=\"/compare?from=2&to=1\"]");
    ann.wait_text("Release 2 and Release 1");
    ann.go(&page);
    ann.unfold("roll-config-back");
    ann.choose("#roll-config-back-release", "1");
    ann.type_in("#roll-config-back-note", "twenty are too many");
    ann.assert_accessible("the rollback form");
    ann.send("roll-config-back");
    ann.wait_text("Roll back to an earlier release: executed");
    ann.wait_text("twenty are too many");
    assert!(ann.text("#values").contains("10"), "{}", ann.page_text());
    let written = events(&console, "config.written");
    assert_eq!(written.len(), 3);
    assert_eq!(written[2]["release"], 3);
    assert_eq!(written[2]["note"], "twenty are too many");
    assert_eq!(read(&console, "web-1"), "10");

    console.run("config namespaces set shop --direct no --approvals 1");
    ann.go(&page);
    ann.unfold("roll-config-back");
    ann.choose("#roll-config-back-release", "2");
    ann.send("roll-config-back");
    ann.wait_text("Roll back to an earlier release: executed");
    ann.click("#done a[href^=\"/changes/\"]");
    ann.wait_text("Proposed values");
    assert!(ann.text("#state").to_lowercase().contains("draft"), "{}", ann.page_text());
    assert_eq!((events(&console, "change.drafted").len(), events(&console, "config.written").len()), (1, 3));
    assert_eq!(read(&console, "web-1"), "10", "a draft has no effect before review");
}
