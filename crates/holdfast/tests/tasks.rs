//! Runs of tasks with a real server, agent and containers.
//!
//! `HOLDFAST_MIGRATION_KILLS` sets the number of deploys in which a process is killed; the default is a sample.

use crate::runbooks::page::{Machine, Page};
use crate::support::{CliExt as _, PROGRAM, eventually, new_platform, temp_dir, wait_until};
use holdfast_os::{OsRandom, Random as _};
use holdfast_testkit::{Debian, Platform, Process, Role, Running, Stamp};
use serde_json::Value;
use std::{fs, path::Path, process::Command, time::Duration};

/// A migration that goes on when its `sleep` is killed.
const BLOCKS: &str = "echo started; sleep 1000; echo done";

impl Machine for Platform {
    fn program(&self, program: &str) -> Command {
        let mut command = Platform::program(self, program);
        command.env("HOLDFAST_SERVER", self.url());
        command
    }
}

fn start(dir: &Path) -> Platform {
    let mut platform = new_platform(dir);
    Debian::default().build(&platform.dir().join("image"), "shell").expect("an image");
    platform.start_server().expect("a server");
    platform.start_agent().expect("an agent");
    platform
}

/// Each version replaces the instance of `web`, which has to be killed.
fn manifest(version: u64, migration: &str) -> String {
    format!(
        r#"schema = 1
app = "shop"
image = {{ ref = "oci:./image:shell" }}
deploy = {{ stable = "0s" }}

[processes.web]
command = ["sh", "-c", "trap '' TERM; exec sleep 10000{version}"]
stop_grace = "100ms"
memory = "32Mi"

[tasks.migrate]
command = ["sh", "-c", "{migration}"]
memory = "32Mi"
when = "deploy"

[tasks.slow]
command = ["sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait"]
memory = "32Mi"
schedule = "0 0 29 2 *"
timezone = "Europe/Berlin"
timeout = "1s"
"#
    )
}

/// The runs of `migrate` for a release, newest first.
fn runs(platform: &Platform, release: u64) -> Vec<Value> {
    let Value::Array(mut rows) = platform.json(&["tasks", "runs", "migrate"]) else { panic!("a list") };
    rows.retain(|row| row["release"] == release);
    rows
}

/// The id of the newest run for a release, once it is in this state.
fn reaches(platform: &Platform, release: u64, state: &str) -> String {
    eventually(&format!("the migration of release {release} to be {state}"), || {
        let run = runs(platform, release).into_iter().next().filter(|run| run["state"] == state)?;
        Some(run["id"].as_str()?.to_owned())
    })
}

/// Asserts that a release had one run, whose program started once and succeeded.
#[track_caller]
fn assert_migrated_once(platform: &Platform, release: u64) {
    let run = reaches(platform, release, "succeeded");
    let output = eventually("its output", || {
        platform.cli(&["tasks", "logs", &run]).ok().filter(|output| output.stdout.contains("done"))
    });
    assert_eq!(output.stdout.matches("started").count(), 1, "{output:?}");
    assert_eq!(runs(platform, release).len(), 1);
}

/// The instance of a run of [`BLOCKS`], and its `sleep`.
fn blocked(platform: &Platform, run: &str) -> (Running, Stamp) {
    let is_sleep =
        |it: &Stamp| fs::read(format!("/proc/{}/comm", it.pid)).is_ok_and(|name| name == b"sleep\n");
    eventually("the migration to block", || {
        let running = platform.running().into_iter().find(|running| running.instance == run)?;
        let sleep = running.processes.iter().copied().find(is_sleep)?;
        Some((running, sleep))
    })
}

/// The instance of `web`, once nothing else runs.
fn web(platform: &Platform) -> Running {
    eventually("one instance", || Some(platform.running()).filter(|all| all.len() == 1)?.pop())
}

#[test]
fn migrations_succeed_fail_and_outlive_their_agent() {
    let dir = temp_dir();
    let mut platform = start(dir.path());
    let applied = platform.apply(&manifest(1, "echo started; echo done")).unwrap().success();
    assert!(applied.combined().contains("task migrate"), "{applied:?}");
    // The command waits only a few seconds for the old instance, which a busy host can exceed.
    let restart = || platform.cli(&["restart"]).unwrap().success();
    eventually("a restart that names the kill", || {
        Some(restart()).filter(|output| !output.stderr.is_empty())
    })
    .stderr_has(&["old instance of web", "stop_grace"]);
    assert_migrated_once(&platform, 1);
    let mut page = Page::read("task-failed");
    let words = [("TASK", "migrate"), ("APP", "shop")];
    assert!(page.output("look", &platform, &words).contains("started"));
    page.run("again", &platform, &words);
    page.run("over", &platform, &words)[0].stdout_has(&["migrate", "succeeded", "Europe/Berlin"]);

    // The task exits with 0 when it is told to stop.
    platform.cli(&["tasks", "start", "slow"]).unwrap().fails(1, &["timeout of 1s"]);

    let before = web(&platform);
    let broken = manifest(2, "echo no such column; exit 3");
    for count in [1, 2] {
        platform
            .apply(&broken)
            .unwrap()
            .fails(1, &["task migrate failed", "exit status 3", "no such column"]);
        assert_eq!(runs(&platform, 2).len(), count);
    }
    assert_eq!(web(&platform), before);

    // One agent starts it, the next adopts it, and it ends while none runs.
    platform.apply_with(&manifest(3, BLOCKS), &["--no-wait"]).unwrap().success();
    let (running, sleep) = blocked(&platform, &reaches(&platform, 3, "running"));
    platform.kill_hard(Role::Agent);
    platform.start_agent().unwrap();
    platform.cli(&["tasks", "start", "slow"]).unwrap().fails(1, &["timeout of 1s"]);
    assert!(platform.running().contains(&before) && sleep.runs());
    platform.kill_hard(Role::Agent);
    sleep.kill(libc::SIGKILL);
    wait_until("its end", || !running.shim.runs());
    platform.start_agent().unwrap();
    assert_migrated_once(&platform, 3);
    wait_until("the old instance to stop", || !before.shim.runs());

    // The task's exit status is lost with the power.
    let lost = manifest(4, BLOCKS);
    platform.apply_with(&lost, &["--no-wait"]).unwrap().success();
    let run = reaches(&platform, 4, "running");
    blocked(&platform, &run);
    platform.cut_power().unwrap();
    platform.start_server().unwrap();
    platform.start_agent().unwrap();
    assert_eq!(reaches(&platform, 4, "unknown"), run);
    let refused = platform.apply(&lost).unwrap();
    assert!(refused.code != 0 && refused.stderr.contains(&format!("tasks confirm {run}")), "{refused:?}");
    page.run("confirm", &platform, &[("RUN", run.as_str()), ("OUTCOME", "succeeded"), ("APP", "shop")]);
    platform.apply(&lost).unwrap().success();
    assert_eq!(runs(&platform, 4).len(), 1);
}

#[test]
fn migration_runs_once_whatever_is_killed() {
    let count = std::env::var("HOLDFAST_MIGRATION_KILLS").ok().and_then(|count| count.parse().ok());
    let dir = temp_dir();
    let mut platform = start(dir.path());
    let manifest = |release| manifest(release, "echo started; sleep 0.2; echo done");
    platform.apply(&manifest(1)).unwrap().success();
    for release in 2..2 + count.unwrap_or(3_u64) {
        fs::write(platform.dir().join("holdfast.toml"), manifest(release)).unwrap();
        let mut apply = platform.program(PROGRAM);
        let client = Process::start(platform.dir(), "client", apply.args(["apply", "--yes"])).unwrap();
        let moment = Duration::from_millis((OsRandom.u128() % 1200) as u64);
        println!("release {release}: a kill after {moment:?}");
        std::thread::sleep(moment);
        match release % 3 {
            0 => platform.restart_server().unwrap(),
            1 => {
                platform.kill_hard(Role::Agent);
                platform.start_agent().unwrap();
            }
            _ => {}
        }
        client.kill_hard();
        platform.apply(&manifest(release)).unwrap().success();
        assert_migrated_once(&platform, release);
    }
}
