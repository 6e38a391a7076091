//! A server with users who are logged in.

use crate::support::{CliExt, PROGRAM, new_platform, run, temp_dir};
use holdfast_testkit::{Cli, Platform, Process};
use serde_json::Value;
use std::{path::PathBuf, process::Command};

/// The first owner, with the token that a new server saves.
pub const OWNER: &str = "context";
const PASSWORD: &str = "correct horse battery\n";

/// One server and a directory for files. Both are removed when it is dropped.
pub struct ConfigServer {
    platform: Platform,
    dir: tempfile::TempDir,
}

impl ConfigServer {
    pub fn new() -> Self {
        let dir = temp_dir();
        let mut platform = new_platform(dir.path());
        platform.start_server().expect("a server");
        Self { platform, dir }
    }

    /// A server with namespaces that can be written without review.
    pub fn with_namespaces(namespaces: &[&str]) -> Self {
        let server = Self::new();
        for namespace in namespaces {
            server.owner(&format!("config namespaces create {namespace} --direct yes")).success();
        }
        server
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file, and returns its path.
    pub fn file(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    }

    /// The command line of a user, with arguments split at spaces.
    pub fn command(&self, user: &str, line: &str) -> Command {
        let mut command = self.platform.program(PROGRAM);
        command.env("HOLDFAST_CONFIG", self.platform.dir().join(format!("{user}.toml")));
        command.args(line.split(' ')).env("HOLDFAST_SERVER", self.platform.url());
        command
    }

    pub fn run_as(&self, user: &str, line: &str) -> Cli {
        Cli::run(&mut self.command(user, line), "").expect("the program runs")
    }

    pub fn owner(&self, line: &str) -> Cli {
        self.run_as(OWNER, line)
    }

    /// The output of a command of the owner that must succeed.
    #[track_caller]
    pub fn stdout(&self, line: &str) -> String {
        self.owner(line).success().stdout
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        self.owner(line).expect_json()
    }

    /// Like [`Self::stdout`], for output that is not UTF-8.
    #[track_caller]
    pub fn bytes(&self, line: &str) -> Vec<u8> {
        let output = self.command(OWNER, line).output().expect("the program runs");
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }

    /// Runs a command with arguments that may contain spaces.
    pub fn run(&self, user: &str, args: &[&str], input: &str) -> Cli {
        self.platform.cli_as(user, args, input).expect("the program runs")
    }

    /// Runs a command as the owner, with additional environment variables.
    pub fn run_with(&self, env: &[(&str, &str)], line: &str) -> Cli {
        run(self.command(OWNER, line).envs(env.iter().copied()))
    }

    /// Starts a command that runs until it is dropped.
    pub fn spawn(&self, user: &str, name: &str, line: &str) -> Process {
        Process::start(self.platform.dir(), name, &mut self.command(user, line)).expect("the program runs")
    }

    /// A command of the owner, for a shell.
    pub fn shell_line(&self, line: &str) -> String {
        let context = self.platform.context();
        let url = self.platform.url();
        format!("HOLDFAST_CONFIG={} {PROGRAM} {line} --server {url}", context.display())
    }

    /// Creates a user who is logged in.
    pub fn add_user(&self, name: &str, role: &str) {
        self.run(OWNER, &["users", "create", name, "--role", role], PASSWORD).success();
        self.run(name, &["login", name], PASSWORD).success();
    }
}
