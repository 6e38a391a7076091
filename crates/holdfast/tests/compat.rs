//! This build reads what each release has written. `scripts/freeze-formats.sh` has made the files in `compat`.

#![cfg(target_arch = "x86_64")]

use crate::support::{CliExt as _, PROGRAM, eventually, isolated, run, temp_dir, wait_until};
use holdfast_testkit::{Cli, Process, clear_host, cluster::TIMEOUT};
use std::{fs, path::Path, process::Command};

/// Where the machine had its files. Each test has a `/run` of its own.
const HOME: &str = "/run/compat";

/// The files of a release's machine, at their old path.
struct Machine(tempfile::TempDir);

impl Machine {
    fn unpack(release: &Path) -> Self {
        let dir = temp_dir();
        fs::create_dir_all(HOME).expect("created");
        run(Command::new("mount").arg("--bind").arg(dir.path()).arg(HOME)).success();
        run(Command::new("tar")
            .args(["-C", HOME, "--numeric-owner", "--xattrs", "-xf"])
            .arg(release.join("machine.tar.xz")))
        .success();
        Self(dir)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = isolated(PROGRAM, Path::new(HOME));
        command.args(line.split(' '));
        command
    }

    fn cli(&self, line: &str) -> Cli {
        run(&mut self.command(line))
    }

    fn start(&self, data_dir: &str) -> Process {
        let mut command = self.command(&format!("up --acme-directory off --data-dir {data_dir}"));
        let mut up = Process::start(self.0.path(), data_dir, &mut command).expect("it starts");
        let log = up.log().to_owned();
        let is_up = || fs::read_to_string(&log).ok().filter(|text| text.contains("holdfast is up"));
        up.wait_until("its roles", TIMEOUT, is_up).expect("it comes up");
        up
    }

    /// The second line of the log's file `format`, by which an older program decides whether it may open the log.
    fn log_version(&self, data_dir: &str) -> String {
        let format = fs::read_to_string(self.0.path().join(data_dir).join("log/format")).expect("a log");
        format.lines().nth(1).expect("a version").to_owned()
    }

    /// Starts Holdfast on a data directory, and looks for all that the release had stored.
    fn assert_complete(&self, data_dir: &str) {
        let up = self.start(data_dir);
        // The log alone would say that the instance is ready.
        let pid = eventually("the app's process", || {
            run(Command::new("pgrep").args(["-x", "pause"])).stdout.trim().parse::<u32>().ok()
        });
        let variables = fs::read_to_string(format!("/proc/{pid}/environ")).expect("its variables");
        assert!(variables.contains("WORD=swordfish"), "{variables}");
        self.cli("wait converged --app shop").success();
        self.cli("config get shop db/pool").success().stdout_has(&["20"]);
        self.cli("users").success().stdout_has(&["ann"]);
        self.cli("volumes copy-out data:note.txt copy --app shop").success();
        assert_eq!(fs::read_to_string(format!("{HOME}/copy/note.txt")).expect("copied"), "Buy milk\n");
        let redirect = || {
            run(Command::new("curl").args([
                "-sI",
                "--noproxy",
                "*",
                "-H",
                "Host: shop.localhost",
                "127.0.0.1",
            ]))
        };
        wait_until("the route", || redirect().stdout.contains("https://shop.example"));
        for check in ["audit verify", "views verify", "stop --app shop"] {
            self.cli(check).success();
        }
        up.terminate(TIMEOUT).expect("it ends");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        clear_host(Path::new(HOME)).ok();
        run(Command::new("umount").args(["--lazy", HOME]));
    }
}

fn machines() -> impl Iterator<Item = Machine> {
    let releases = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../compat")).expect("the releases");
    releases.map(|release| Machine::unpack(&release.expect("listed").path()))
}

#[test]
fn data_directory_of_each_release_starts() {
    for machine in machines() {
        machine.cli("log verify --data-dir data").success();
        machine.assert_complete("data");
    }
}

#[test]
fn backups_of_each_release_are_recovered() {
    for machine in machines() {
        fs::remove_dir_all(format!("{HOME}/data")).expect("removed");
        machine.cli(&format!("backups recover {HOME}/store --key-file key --data-dir recovered")).success();
        machine.assert_complete("recovered");
    }
}

#[test]
fn recovery_of_a_backup_of_1_0_says_that_it_is_not_finalised() {
    let machine = Machine::unpack(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../compat/1.0")));
    let output =
        machine.cli(&format!("backups recover {HOME}/store --key-file key --data-dir recovered --json"));

    let warning = "this is a backup of Holdfast 1.0.0, so newer features are off until you run: holdfast upgrade finalise";
    assert_eq!(output.success().expect_json()["warnings"], serde_json::json!([warning]));
}

#[test]
fn log_of_1_0_is_marked_as_newer_only_by_finalising() {
    let machine = Machine::unpack(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../compat/1.0")));
    let up = machine.start("data");
    let explained = eventually("the versions of all roles", || {
        let output = machine.cli("upgrade finalise --explain --json");
        (output.code == 0).then_some(output)
    });
    machine.cli("upgrade status").success().stdout_has(&["holdfast upgrade finalise", "installing 1.0.0"]);
    assert_eq!(machine.log_version("data"), "version 1");

    let explained = explained.expect_json();
    let token = explained["token"].as_str().expect("a token");
    machine.cli(&format!("upgrade finalise --confirm {token}")).success();
    up.terminate(TIMEOUT).expect("it ends");

    assert_eq!(machine.log_version("data"), "version 3");
    machine.cli("log verify --data-dir data").success();
}
