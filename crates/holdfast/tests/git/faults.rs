//! A burst of pushes while the server, the agent and the builder are killed.

use super::{Fixture, MANIFEST};
use holdfast_os::SimRandom;
use holdfast_testkit::{Role, gitea::Checkout};
use std::{collections::BTreeSet, thread, time::Duration};

/// Kills a process of a build, if one runs.
fn kill_builder(fixture: &Fixture) {
    let mut processes = fixture.platform.running().into_iter().flat_map(|it| it.processes);
    let is_builder =
        |pid| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.starts_with(b"/holdfast"));
    if let Some(builder) = processes.find(|process| is_builder(process.pid)) {
        builder.kill(libc::SIGKILL);
    }
}

/// `HOLDFAST_ROUNDS=12` is the long run.
#[test]
fn last_of_ten_pushes_serves_or_says_why_not_and_no_migration_runs_twice() {
    let mut fixture = Fixture::new();
    let migration =
        "tasks.migrate = { when = 'deploy', memory = '32Mi', command = ['sh', '-c', 'cat /www/page'] }";
    fixture.shop.write("web/holdfast.toml", format!("{MANIFEST}{migration}"));
    fixture.shop.push("first");
    fixture.connect("--dir web").success();
    fixture.add_webhook();
    for round in 0..std::env::var("HOLDFAST_ROUNDS").map_or(1, |it| it.parse().expect("a number")) {
        let random = SimRandom::new(round);
        let shop = Checkout { dir: fixture.shop.dir.clone() };
        let pusher = thread::spawn(move || {
            for number in 0..10 {
                shop.write("web/www/page", format!("{round}-{number}"));
                shop.push("next");
            }
        });
        let mut kills_after = random.below(3);
        while !pusher.is_finished() || kills_after > 0 {
            kills_after -= u64::from(pusher.is_finished() && kills_after > 0);
            thread::sleep(Duration::from_millis(random.below(2500)));
            match random.below(3) {
                0 => kill_builder(&fixture),
                1 => {
                    fixture.platform.kill_hard(Role::Server);
                    fixture.platform.start_server().expect("a server");
                }
                _ => {
                    fixture.platform.kill_hard(Role::Agent);
                    fixture.platform.start_agent().expect("an agent");
                }
            }
        }
        pusher.join().expect("all pushes succeed");
        let last = fixture.settled(&fixture.shop.git("rev-parse HEAD"));
        println!("round {round}: {} {}", last["state"], last["why"]);
        if last["state"] == "deployed" {
            assert_eq!(fixture.page(), format!("{round}-9"));
        } else {
            assert!(
                ["failed", "unknown"].iter().any(|it| last["state"] == *it) && last["why"].is_string(),
                "{last}"
            );
        }
        let releases = fixture.json("releases");
        let commit_of =
            |number| releases.as_array()?.iter().find(|it| it["number"] == number)?["commit"]["id"].as_str();
        let runs = fixture.json("tasks runs migrate");
        let started = runs.as_array().expect("a list").iter().filter(|run| !run["started"].is_null());
        let migrated: Vec<&str> =
            started.map(|run| commit_of(run["release"].clone()).expect("a commit")).collect();
        assert!(!migrated.is_empty() && BTreeSet::from_iter(&migrated).len() == migrated.len(), "{runs}");
    }
}
