//! Instances in microVMs, through the command line. `exec.rs` has their streams, terminals and forwarded ports.
//!
//! An emulated boot takes seconds of CPU, so each test is one story with many steps, and the app is BusyBox.

mod failures;
mod long_runs;
mod serving;
mod volumes;

use crate::support::{eventually, get_page, new_platform, temp_dir, wait_until};
use holdfast_testkit::{Cli, Platform, Stamp, build_busybox, microvm::first_qemu};
use serde_json::Value;
use std::fs;

/// The same manifest with its first process in a microVM.
pub fn in_microvm(manifest: &str) -> String {
    manifest.replacen("\nmemory = ", "\nruntime = \"microvm\"\nmemory = ", 1)
}

/// A shell command that succeeds only under another kernel than the host's.
fn is_guest() -> String {
    let path = "/proc/sys/kernel/random/boot_id";
    format!("grep -qv {} {path}", fs::read_to_string(path).expect("Linux").trim())
}

/// A process whose web server has all of its files, on `address`.
fn httpd(process: &str, address: &str) -> String {
    format!(
        "[processes.{process}]\nmemory = '32Mi'\nports = [8080]\n\
         command = ['httpd', '-f', '-p', '{address}:8080', '-h', '/']\n"
    )
}

/// Server, agent and edge. Its methods are about the process `web` of the app `shop`, unless they take another.
struct Fixture {
    platform: Platform,
    image: String,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn start(configure: fn(&mut Platform)) -> Self {
        let dir = temp_dir();
        let image = build_busybox(&dir.path().join("image")).expect("an image");
        let mut platform = new_platform(dir.path());
        configure(&mut platform);
        platform.start().expect("server, agent and edge");
        Self { platform, image, _dir: dir }
    }

    /// A route and `web`, which listens on IPv4 only. More of its keys can be appended.
    fn web(&self) -> String {
        let port = self.platform.tcp_port();
        format!("routes = [{{ listen = {port}, process = 'web' }}]\n{}", httpd("web", "0.0.0.0"))
    }

    fn apply(&self, app: &str, rest: &str) -> Cli {
        let manifest = format!("app = '{app}'\nimage = '{}'\ndeploy.stable = '200ms'\n{rest}", self.image);
        self.platform.apply(&manifest).expect("holdfast starts")
    }

    fn exec(&self, app: &str, process: &str, script: &str) -> Cli {
        self.platform
            .cli(&["exec", "--app", app, process, "--", "sh", "-c", script])
            .expect("holdfast starts")
    }

    fn sh(&self, script: &str) -> Cli {
        self.exec("shop", "web", script)
    }

    /// The row of a process's only instance in `ps`.
    fn row(&self, app: &str, process: &str) -> Value {
        let rows = self.platform.json(&["ps", "--app", app]);
        let row = rows.as_array().into_iter().flatten().find(|row| row["process"] == process);
        row.cloned().unwrap_or_default()
    }

    #[track_caller]
    fn qemu(&self) -> Stamp {
        eventually("QEMU to run", || first_qemu(&self.platform.running()))
    }

    /// Reads a file of the instance through the route.
    fn get(&self, path: &str) -> Option<String> {
        get_page(&format!("127.0.0.1:{}", self.platform.tcp_port()), path)
    }

    #[track_caller]
    fn wait_file(&self, path: &str, content: &str) {
        wait_until(&format!("{path} to be {content:?}"), || self.get(path).as_deref() == Some(content));
    }

    /// For a health check that needs `/index.html`.
    fn assert_health_is_checked(&self) {
        self.sh("mv /index.html /away").success();
        wait_until("the check to fail", || self.row("shop", "web")["state"] != "ready");
        self.sh("mv /away /index.html").success();
        wait_until("the check to succeed", || self.row("shop", "web")["state"] == "ready");
        self.wait_file("/index.html", "hello\n");
    }
}
