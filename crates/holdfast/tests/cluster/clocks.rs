//! Clocks of servers that jump: the time of a cluster is that of a majority, and a log that was written under a wrong
//! clock goes on.

use holdfast_rt::{Clock, SystemClock};
use holdfast_testkit::cluster::{Cluster, TIMEOUT};
use holdfast_testkit::wait_for;
use holdfast_types::{DurationMs, Timestamp, limits};
use serde_json::Value;
use std::time::Duration;

const ALL: [usize; 3] = [0, 1, 2];

fn run(cluster: &Cluster, at: usize, line: &[&str]) -> String {
    cluster.cli(at, line).executed().unwrap_or_else(|error| panic!("{line:?}: {error}")).stdout
}

/// When an event was written, by the log.
fn at(event: &Value) -> Timestamp {
    serde_json::from_value(event["at"].clone()).expect("a time")
}

/// Nothing is dated ahead of the clock that is right.
fn none_is_ahead(events: &[Value]) {
    let now = SystemClock.now();
    let ahead: Vec<_> = events.iter().filter(|event| at(event) > now.plus(limits::CLOCK_SKEW_MAX)).collect();
    assert!(ahead.is_empty(), "{now}: {ahead:?}");
}

#[test]
fn fm_t1_leader_clock_jump_only_moves_leadership() {
    let mut cluster = Cluster::machines(3);
    ALL.iter().for_each(|at| cluster.set_clock(*at, "+0"));
    cluster.bootstrap(&[]);
    ALL[1..].iter().for_each(|at| cluster.join(*at));
    cluster.wait_voters(3);
    let wrong = cluster.wait_leader(&ALL);
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != wrong).collect();
    let right = others[0];
    run(&cluster, right, &["config", "namespaces", "create", "shop"]);
    run(&cluster, right, &["config", "set", "shop", "price=1"]);
    run(&cluster, right, &["config", "draft", "shop", "price=2", "--title", "tomorrow", "--submit"]);
    // The next command looks the change up at this follower.
    cluster.caught_up(&ALL);
    run(&cluster, right, &["config", "schedule", "--at", "10h", "--yes"]);
    let made = run(&cluster, right, &["tokens", "create", "ci", "--role", "developer", "--expires-in", "8h"]);
    let token = made.split_whitespace().find(|word| word.starts_with("hf_")).expect("a secret").to_owned();
    let price = |at: usize| run(&cluster, at, &["config", "get", "shop", "price", "--token", &token]);

    cluster.caught_up(&ALL);
    cluster.set_clock(wrong, "+2d");
    let next = cluster.wait_leader(&others);
    // A client there has the wrong clock too, and reads need no clock.
    ALL.iter()
        .for_each(|at| assert_eq!(price(*at).trim(), "1", "published early, or a token that ended early"));
    run(&cluster, next, &["config", "set", "shop", "a=1"]);
    let tells = |cluster: &Cluster, what: &str| {
        wait_for(what, TIMEOUT, || cluster.log(wrong).contains(what).then_some(()))
            .unwrap_or_else(|error| panic!("{error}: {}", cluster.log(wrong)));
    };
    tells(&cluster, "this machine's clock differs");

    cluster.set_clock(wrong, "+0");
    tells(&cluster, "this machine's clock is correct again");
    for at in ALL {
        run(&cluster, at, &["config", "set", "shop", "a=2"]);
        assert_eq!(price(at).trim(), "1");
    }
    none_is_ahead(&cluster.assert_consistent(&ALL));
}

#[test]
fn fm_t2_log_time_ahead_of_clock_is_tolerated_and_corrected() {
    let mut cluster = Cluster::machines(1);
    cluster.set_clock(0, "+2h");
    cluster.bootstrap(&[]);
    run(&cluster, 0, &["config", "namespaces", "create", "shop"]);
    run(&cluster, 0, &["tokens", "create", "ci", "--role", "developer", "--expires-in", "8h"]);
    cluster.stop(0);

    cluster.set_clock(0, "+0");
    cluster.start(0);
    run(&cluster, 0, &["config", "set", "shop", "a=1"]);
    let ready = cluster.read(0, "/health/ready");
    let reason = ready["reason"].as_str().unwrap_or_default();
    assert!(reason.starts_with("the log's time is 2h ahead of the clocks"), "{ready}");
    // Not within some minutes of the machine's boot, which may have been just now.
    let timeout = TIMEOUT + Duration::from(holdfast_rt::CLOCK_BOOT_GRACE_PERIOD);
    let corrected = wait_for("the correction", timeout, || {
        cluster.events(0).into_iter().find(|event| event["kind"] == "clock.corrected")
    });
    none_is_ahead(&[corrected.expect("the clock is steady")]);
    run(&cluster, 0, &["config", "set", "shop", "a=2"]);
    none_is_ahead(&cluster.events(0)[cluster.events(0).len() - 1..]);
    let tokens: Value = serde_json::from_str(&run(&cluster, 0, &["tokens", "list", "--json"])).expect("JSON");
    let rows = tokens["rows"].as_array().or(tokens.as_array()).expect("tokens");
    let ci = rows.iter().find(|row| row["name"] == "ci").expect("listed");
    let ends: Timestamp = serde_json::from_value(ci["expires"].clone()).expect("an end");
    let now = SystemClock.now();
    let hours = |count: u64| DurationMs::from_secs(count * 3600);
    assert!(ends > now.plus(hours(7)) && ends <= now.plus(hours(8)), "{now}: {ci}");
    // And it is over for good.
    cluster.stop(0);
    cluster.start(0);
    run(&cluster, 0, &["config", "set", "shop", "a=3"]);
    none_is_ahead(&cluster.events(0)[cluster.events(0).len() - 1..]);
}
