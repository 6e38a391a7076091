//! `holdfast apply` with builds on the cluster, and what a build cannot do.

use super::{DOCKERFILE, MANIFEST, get, write_project};
use crate::support::{CliExt as _, PROGRAM, new_platform, run, temp_dir, wait_until};
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, Platform, Role};
use std::{fs, process::Command};

pub(super) struct Project {
    pub(super) platform: Platform,
    pub(super) dir: tempfile::TempDir,
}

impl Project {
    pub(super) fn new(agent_flags: &[&str]) -> Self {
        let dir = temp_dir();
        let mut platform = new_platform(dir.path());
        platform.run_agent_with(&[agent_flags, &["--build-cache=128Mi"]].concat());
        platform.allow_builds();
        platform.start().expect("it starts");
        write_project(&dir.path().join("shop"));
        Self { platform, dir }
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join("shop").join(name), text).expect("written");
    }

    /// Applies the project with one more step, on a machine without a builder.
    pub(super) fn apply(&self, step: &str, flag: &str) -> Cli {
        self.apply_dockerfile(&format!("{DOCKERFILE}RUN {step}\n"), flag)
    }

    pub(super) fn apply_dockerfile(&self, dockerfile: &str, flag: &str) -> Cli {
        self.write("Dockerfile", dockerfile);
        let mut command = self.platform.program(PROGRAM);
        run(command.current_dir(self.dir.path().join("shop")).env("PATH", "/nowhere").args([
            "apply",
            "--verbose",
            flag,
        ]))
    }

    pub(super) fn get(&self, path: &str) -> String {
        get(&self.platform, "shop.localhost", path)
    }
}

#[test]
fn build_gets_changed_files_and_its_secrets_and_nothing_else() {
    let project = Project::new(&["--build-memory=256Mi"]);
    let platform = &project.platform;
    project.write(".dockerignore", "**/*.[ol]og\n");
    project.write("www/debug.log", "ignored");
    project.write("holdfast.toml", &format!("{MANIFEST}image.build.secrets.key.env = 'KEY'"));
    let step = "--mount=type=secret,id=key cat /run/secrets/key; sync; wc -c </run/secrets/key >/www/length";
    assert_wording!("missing secret", project.apply(step, "--yes").exits(1).error());
    platform.run_with_input(&["secrets", "set", "--app", "shop", "--from", "-"], "KEY=swordfish\n");
    project.write("www/page", "two");
    let applied = project.apply(step, "--yes").success();
    applied.stderr_has(&["Sent 1 of 5 files", "[secret]"]);
    assert_eq!([project.get("/page"), project.get("/length")], ["two", "9\n"]);
    project.apply(step, "--yes").success().stdout_has(&["no changes"]);
    let [idle, logs] = ["builds/idle", "logs"].map(|dir| platform.data(Role::Agent).join(dir));
    wait_until("the cache to be idle", || idle.read_dir().expect("a folder").count() == 1);
    let is_stored = |text| run(Command::new("grep").args(["-rqzF", text]).args([&idle, &logs])).code == 0;
    assert!(is_stored("/www/length") && !is_stored("swordfish"));

    let instances = platform.json(&["ps", "--app", "shop"]);
    let address = instances[0]["address"].as_str().expect("an address");
    let probes =
        format!("nc -w 1 {address} 8080 </dev/null; app=$?; unshare -n true; echo probes: $app $?; false");
    project.apply(&probes, "--yes").fails(1, &["probes: 1 1"]);
    assert_wording!(
        "memory",
        project.apply("dd if=/dev/zero of=/dev/null bs=400M count=1", "--yes").exits(1).error()
    );
    assert_wording!("disk", project.apply("fallocate -l 200M /large", "--yes").exits(1).error());
    assert_eq!(project.get("/page"), "two");
}

#[test]
fn build_that_never_ends_is_stopped() {
    let project = Project::new(&["--build-timeout=4s"]);
    assert_wording!("timeout", project.apply("sleep 1000", "--yes").exits(1).error());
    wait_until("the build to end", || project.platform.running().is_empty());
}

/// It takes minutes in an emulated guest.
#[test]
#[ignore = "a long run"]
fn build_of_an_org_that_must_use_microvms_runs_in_one() {
    let flags = holdfast_testkit::microvm::flags();
    let project = Project::new(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    project.platform.run(&["microvms", "require", "--allow-emulation"]);
    project.apply("uname -r", "--plan").success().stderr_has(&["-cloud-amd64"]);
    project.apply("uname -r", "--plan").success().stderr_has(&["Sent 0 of", "Using cache"]);
}

#[test]
fn build_that_its_host_cannot_start_does_not_blame_the_project() {
    let project = Project::new(&[]);
    let builds = project.platform.data(Role::Agent).join("builds");
    if builds.exists() {
        fs::remove_dir_all(&builds).expect("the folder is removed");
    }
    fs::write(&builds, "").expect("a file takes its place");
    project.apply("true", "--yes").exits(1).stderr_has(&["the builder did not start", "holdfast doctor"]);
}
