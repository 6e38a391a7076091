//! Server clock jumps: cluster time follows the majority, and a log written under a wrong clock stays usable.

use crate::cluster::{ALL, others};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock, SystemClock};
use holdfast_testkit::cluster::{Cluster, TIMEOUT, wait_until};
use holdfast_testkit::wait_for;
use holdfast_types::{DurationMs, Timestamp, limits};
use serde_json::Value;
use std::time::Duration;

/// An event's timestamp.
fn at(event: &Value) -> Timestamp {
    serde_json::from_value(event["at"].clone()).expect("a time")
}

/// Asserts that no event is dated further ahead of the real clock than the allowed skew.
fn none_is_ahead(events: &[Value]) {
    let now = SystemClock.now();
    let ahead: Vec<_> = events.iter().filter(|event| at(event) > now.plus(limits::CLOCK_SKEW_MAX)).collect();
    assert!(ahead.is_empty(), "{now}: {ahead:?}");
}

#[test]
fn fm_t1_leader_clock_jump_only_moves_leadership() {
    let mut cluster = Cluster::machines(3);
    ALL.iter().for_each(|at| cluster.set_clock(*at, "+0"));
    cluster.form(3, &[]);
    let wrong = cluster.wait_leader(&ALL);
    let rest = others(wrong);
    let right = rest[0];
    cluster.run(right, &["config", "namespaces", "create", "shop"]);
    cluster.run(right, &["config", "set", "shop", "price=1"]);
    cluster.run(right, &["config", "draft", "shop", "price=2", "--title", "tomorrow", "--submit"]);
    // The next command looks the change up at this follower.
    cluster.caught_up(&ALL);
    cluster.run(right, &["config", "schedule", "--at", "10h", "--yes"]);
    let made = cluster.run(right, &["tokens", "create", "ci", "--role", "developer", "--expires-in", "8h"]);
    let token =
        made.stdout.split_whitespace().find(|word| word.starts_with("hf_")).expect("a secret").to_owned();
    let price = |at: usize| cluster.run(at, &["config", "get", "shop", "price", "--token", &token]).stdout;

    cluster.caught_up(&ALL);
    cluster.set_clock(wrong, "+2d");
    let next = cluster.wait_leader(&rest);
    // The client on that machine has the wrong clock too, which does not affect reads.
    ALL.iter()
        .for_each(|at| assert_eq!(price(*at).trim(), "1", "published early, or a token that ended early"));
    cluster.run(next, &["config", "set", "shop", "a=1"]);
    let wait_logged = |text: &str| wait_until(text, || cluster.log(wrong).contains(text));
    wait_logged("this machine's clock differs");

    cluster.set_clock(wrong, "+0");
    wait_logged("this machine's clock is correct again");
    for at in ALL {
        cluster.run(at, &["config", "set", "shop", "a=2"]);
        assert_eq!(price(at).trim(), "1");
    }
    none_is_ahead(&cluster.assert_consistent(&ALL));
}

#[test]
fn fm_t2_log_time_ahead_of_clock_is_tolerated_and_corrected() {
    let mut cluster = Cluster::machines(1);
    cluster.set_clock(0, "+2h");
    cluster.bootstrap(&[]);
    cluster.run(0, &["config", "namespaces", "create", "shop"]);
    cluster.run(0, &["tokens", "create", "ci", "--role", "developer", "--expires-in", "8h"]);
    cluster.stop(0);

    cluster.set_clock(0, "+0");
    cluster.start(0);
    cluster.run(0, &["config", "set", "shop", "a=1"]);
    let ready = cluster.read(0, "/health/ready");
    let reason = ready["reason"].as_str().unwrap_or_default();
    assert!(reason.contains(" 2h "), "{ready}");
    assert_wording!("log ahead of the clocks", reason);
    // The correction waits out a grace period after boot, and the machine may have just booted.
    let timeout = TIMEOUT + Duration::from(holdfast_os::CLOCK_BOOT_GRACE_PERIOD);
    let corrected = wait_for("the correction", timeout, || {
        cluster.events(0).into_iter().find(|event| event["kind"] == "clock.corrected")
    });
    none_is_ahead(&[corrected.expect("the clock is steady")]);
    cluster.run(0, &["config", "set", "shop", "a=2"]);
    none_is_ahead(&cluster.events(0)[cluster.events(0).len() - 1..]);
    let tokens = cluster.run_json(0, &["tokens", "list", "--json"]);
    let rows = tokens["rows"].as_array().or(tokens.as_array()).expect("tokens");
    let ci = rows.iter().find(|row| row["name"] == "ci").expect("listed");
    let ends: Timestamp = serde_json::from_value(ci["expires"].clone()).expect("an end");
    let now = SystemClock.now();
    let hours = |count: u64| DurationMs::from_secs(count * 3600);
    assert!(ends > now.plus(hours(7)) && ends <= now.plus(hours(8)), "{now}: {ci}");
    // The correction survives a restart.
    cluster.stop(0);
    cluster.start(0);
    cluster.run(0, &["config", "set", "shop", "a=3"]);
    none_is_ahead(&cluster.events(0)[cluster.events(0).len() - 1..]);
}
