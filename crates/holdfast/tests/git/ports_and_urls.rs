//! The port of a project without a manifest, and the URL that its build gets.

use super::{Fixture, get, write_project};
use crate::support::{CliExt as _, PROGRAM, new_platform, run, temp_dir};
use holdfast_testkit::{Cli, Platform};
use std::{fs, path::PathBuf};

/// A Dockerfile whose app runs this script, and has the URL of its build in the page `/url`.
fn dockerfile(script: &str) -> String {
    format!(
        "FROM scratch\nCOPY busybox /bin/sh\nCOPY www /www\nARG HOLDFAST_APP_URL\n\
         RUN printf %s $HOLDFAST_APP_URL >/www/url\nCMD [\"sh\", \"-c\", \"{script}\"]\n"
    )
}

/// The script of an app that listens at this address.
fn listen(address: &str) -> String {
    format!("exec httpd -f -p {address} -h /www")
}

struct Project {
    platform: Platform,
    dir: PathBuf,
    _temp: tempfile::TempDir,
}

impl Project {
    fn new() -> Self {
        let temp = temp_dir();
        let mut platform = new_platform(temp.path());
        platform.run_agent_with(&["--build-cache=128Mi"]);
        platform.allow_builds();
        platform.start().expect("it starts");

        let dir = temp.path().join("shop");
        write_project(&dir);
        fs::remove_file(dir.join("holdfast.toml")).expect("removed");
        Self { platform, dir, _temp: temp }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.join(name), text).expect("written");
    }

    /// Runs a command on a machine without a builder. The line is split at spaces.
    fn run(&self, line: &str) -> Cli {
        let mut command = self.platform.program(PROGRAM);
        run(command.current_dir(&self.dir).env("PATH", "/nowhere").args(line.split(' ')))
    }

    fn get(&self, path: &str) -> String {
        get(&self.platform, "shop.localhost", path)
    }
}

#[test]
fn app_on_another_port_is_mended_by_the_advised_command() {
    let project = Project::new();
    project.write("Dockerfile", &dockerfile(&listen("3000")));
    project.run("apply --yes").exits(1).stderr_has(&["listens on port 3000", "holdfast apply --port 3000"]);

    project.run("apply --yes --port 3000").success();
    assert_eq!(project.get("/url"), format!("http://shop.localhost:{}", project.platform.http_port()));
    project.run("apply --yes").success().stdout_has(&["no changes"]);

    project.write("Dockerfile", &dockerfile(&listen("127.0.0.1:3000")));
    project.run("apply --yes").exits(1).stderr_has(&["only on localhost", "0.0.0.0"]);
    assert_eq!(project.get("/page"), "one");

    project.run("init").success();
    let manifest = fs::read_to_string(project.dir.join("holdfast.toml")).expect("written");
    assert!(manifest.contains("ports = [3000]"), "{manifest}");
}

#[test]
fn app_that_opens_side_ports_first_is_deployed() {
    let project = Project::new();
    let script = format!("httpd -p 9100 -h /www; nc -ll -p 3000 -e true & sleep 8; {}", listen("$PORT"));
    project.write("Dockerfile", &dockerfile(&script));
    project.run("apply --yes").success();
    assert_eq!(project.get("/page"), "one");
}

#[test]
fn commit_on_another_port_is_mended_by_the_advised_command() {
    let fixture = Fixture::new();
    fs::remove_file(fixture.shop.dir.join("web/holdfast.toml")).expect("removed");
    fixture.shop.write("web/Dockerfile", dockerfile(&listen("3000")));
    fixture.push_page("one");
    fixture.connect("--dir web").exits(1).stderr_has(&["holdfast git connect --port 3000"]);

    fixture.cli("git connect --port 3000", "").success();
    let url = get(&fixture.platform, "shop.localhost", "/url");
    assert_eq!(url, format!("http://shop.localhost:{}", fixture.platform.http_port()));
}
