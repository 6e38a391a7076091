//! Sleeping and waking while servers and agents are killed, and an app that fails to wake.

use super::{Fixture, STACK_MIB, add, count, get};
use crate::support::{eventually, wait_until};
use holdfast_os::SimRandom;
use holdfast_testkit::{Programs, Role};
use std::{thread, time::Duration};

/// The requests that one client of a stack sends between two pauses, at most.
const BURST_MAX: u64 = 20;

/// Sends requests in bursts. The pauses end before, while and after the stack falls asleep. Returns the texts, sorted.
fn send_at_random(port: u16, app: &str, requests: usize, random: &SimRandom) -> Vec<String> {
    let mut texts: Vec<String> = (0..requests).map(|number| number.to_string()).collect();
    let mut left = texts.as_slice();
    while !left.is_empty() {
        thread::sleep(Duration::from_millis(1100 + random.below(900)));
        let (burst, rest) = left.split_at(left.len().min(1 + random.below(BURST_MAX) as usize));
        thread::scope(|scope| {
            for texts in burst.chunks(5) {
                thread::sleep(Duration::from_millis(random.below(30)));
                scope.spawn(move || texts.iter().for_each(|text| add(port, app, text)));
            }
        });
        left = rest;
    }
    texts.sort();
    texts
}

/// `HOLDFAST_REQUESTS=10000 HOLDFAST_SLEEPERS=5` is the long run.
#[test]
fn requests_at_random_moments_are_answered_once_while_servers_die() {
    let stacks = count("HOLDFAST_SLEEPERS", 1);
    let each = count("HOLDFAST_REQUESTS", 60) / stacks;
    let mut fixture = Fixture::new(STACK_MIB * stacks);
    let apps: Vec<String> = (0..stacks).map(|number| format!("app{number}")).collect();
    apps.iter().for_each(|app| fixture.deploy(&fixture.stack(app, "1s")));
    let port = fixture.platform.http_port();
    let sent: Vec<Vec<String>> = thread::scope(|scope| {
        let clients = apps
            .iter()
            .zip(1..)
            .map(|(app, seed)| scope.spawn(move || send_at_random(port, app, each, &SimRandom::new(seed))));
        let clients: Vec<_> = clients.collect();
        let random = SimRandom::new(0);
        while !clients.iter().all(|client| client.is_finished()) {
            fixture.platform.kill_hard(Role::Server);
            thread::sleep(Duration::from_millis(random.below(3000)));
            fixture.platform.start_server().expect("a server");
            thread::sleep(Duration::from_millis(random.below(3000)));
        }
        clients.into_iter().map(|client| client.join().expect("every request is answered")).collect()
    });
    let metrics = fixture.platform.agent_metrics_page().expect("metrics");
    println!("{:?}", metrics.lines().find(|line| line.starts_with("holdfast_agent_wakes_total")));
    for (app, sent) in apps.iter().zip(sent) {
        fixture.wait_health(app, "asleep");
        assert_eq!(fixture.rows(app), sent);
    }
}

fn wait_until_one_stops(fixture: &Fixture) {
    let instances = fixture.platform.data(Role::Agent).join("instances");
    wait_until("the stop to begin", || {
        instances.read_dir().expect("a directory").flatten().any(|it| it.path().join("run/stopping").exists())
    });
}

/// `HOLDFAST_KILLS=30` is the long run.
#[test]
fn stack_recovers_when_its_agent_dies_while_it_wakes_or_stops() {
    let mut fixture = Fixture::new(STACK_MIB);
    // The web server takes a moment to stop, and exits with 0 then. Its `restart` would keep it down after such an exit.
    let slow = "{ trap 'kill $!; sleep 1; exit 0' TERM; busybox httpd -f -p 0.0.0.0:8000 -h /www & wait; }";
    fixture
        .deploy(&fixture.stack("shop", "1s").replace("exec busybox httpd -f -p 0.0.0.0:8000 -h /www", slow));
    let port = fixture.platform.http_port();
    let random = SimRandom::new(1);
    let mut sent = Vec::new();
    for round in 0..count("HOLDFAST_KILLS", 1) {
        let texts = ["waking", "no-agent", "stopping"].map(|moment| format!("{moment}-{round}"));
        fixture.wait_until_nothing_runs();
        thread::scope(|scope| {
            scope.spawn(|| add(port, "shop", &texts[0]));
            wait_until("the wake to begin", || !fixture.platform.running().is_empty());
            thread::sleep(Duration::from_millis(random.below(300)));
            fixture.platform.kill_hard(Role::Agent);
            fixture.platform.start_agent().expect("an agent");
        });
        fixture.platform.kill_hard(Role::Agent);
        fixture.add("shop", &texts[1]);
        fixture.platform.start_agent().expect("an agent");

        wait_until_one_stops(&fixture);
        thread::sleep(Duration::from_millis(100 + random.below(1200)));
        fixture.platform.kill_hard(Role::Agent);
        fixture.platform.start_agent().expect("an agent");
        fixture.add("shop", &texts[2]);
        sent.extend(texts);
    }
    fixture.wait_health("shop", "asleep");
    sent.sort();
    assert_eq!(fixture.rows("shop"), sent);
}

#[test]
fn stack_that_fails_to_wake_is_down_and_says_why() {
    let fixture = Fixture::new(STACK_MIB);
    fixture.deploy(&fixture.stack("shop", "1s"));
    let forbid = "alter role postgres set default_transaction_read_only = on";
    fixture.platform.run(&["exec", "db", "--app", "shop", "--", "psql", "-c", forbid]);
    fixture.wait_until_nothing_runs();
    assert_eq!(get(fixture.platform.http_port(), "shop", "lost").status, 503);
    let status = fixture.wait_health("shop", "down");
    assert!(status.contains("status 1"), "{status}");
}

#[test]
fn slow_stop_delays_a_higher_cap_but_is_killed_in_borrowed_memory() {
    let mut fixture = Fixture::new(256);
    let layout = fixture.dir.path().join("shell");
    Programs { programs: &["/usr/bin/sleep"], data: &[], files: &[], config: &[] }
        .build(&layout, "1")
        .expect("an image");
    let layout = layout.display();
    let manifest = |app: &str, sleep_after: &str, memory: &str, stop_grace: &str| {
        format!(
            r#"app = "{app}"
            image = "oci:{layout}:1"
            sleep_after = {sleep_after}
            deploy.stable = "200ms"
            [processes.web]
            memory = "{memory}"
            command = ["sh", "-c", "trap '' INT TERM; sleep 1d"]
            stop_grace = "{stop_grace}"
            "#
        )
    };
    fixture.deploy(&manifest("slow", "'1h'", "128Mi", "1h"));
    fixture.deploy(&manifest("growing", "'1h'", "96Mi", "1s"));
    fixture.platform.run(&["scale", "--app", "growing", "--memory", "192Mi", "--no-wait"]);
    wait_until_one_stops(&fixture);
    fixture.platform.kill_hard(Role::Agent);
    fixture.platform.start_agent().expect("an agent");
    // The agent tries to apply caps once a second.
    let script = "sleep 2; cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";
    let limit_mib = || {
        let output = fixture.platform.cli(&["exec", "--app", "growing", "--", "sh", "-c", script]).ok()?;
        Some(output.stdout.trim().parse::<u64>().ok()? >> 20)
    };
    assert_eq!(eventually("its limit", limit_mib), 96);
    fixture.deploy(&manifest("always", "false", "64Mi", "1s"));
    assert_eq!(fixture.platform.running().len(), 2);
    wait_until("the higher limit", || limit_mib() == Some(192));
}
