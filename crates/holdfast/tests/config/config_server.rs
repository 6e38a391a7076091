//! A server, and people who log in at it.

use holdfast_testkit::{Platform, Process};
use serde_json::Value;
use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The first owner, by the token that a fresh server hands over.
pub const OWNER: &str = "context";
const PASSWORD: &str = "correct horse battery\n";

/// One server and a directory for files. Everything ends and is removed when it is dropped.
pub struct ConfigServer {
    platform: Platform,
    dir: tempfile::TempDir,
}

/// What a run of the command line said.
#[derive(Debug)]
pub struct Said {
    pub code: i32,
    pub bytes: Vec<u8>,
    pub out: String,
    pub err: String,
}

impl Said {
    /// This, if it did what it was to do.
    #[track_caller]
    pub fn done(self) -> Self {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        self
    }

    /// Its standard error, if it said no with this exit code.
    #[track_caller]
    pub fn refused(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}{}", self.out, self.err);
        self.err
    }

    #[track_caller]
    pub fn json(self) -> Value {
        let output = self.done();
        serde_json::from_str(&output.out).unwrap_or_else(|error| panic!("{error}: {}", output.out))
    }
}

impl ConfigServer {
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-config-").tempdir().expect("a directory");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        platform.start_server().expect("a server");
        Self { platform, dir }
    }

    /// A file of the scene.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes one. Its path as an argument.
    pub fn file(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    }

    /// Runs a line of the command line as this user, with words split at blanks.
    pub fn says(&self, who: &str, line: &str) -> Said {
        self.run(who, &line.split(' ').collect::<Vec<_>>(), b"")
    }

    /// The same as the owner.
    pub fn owner(&self, line: &str) -> Said {
        self.says(OWNER, line)
    }

    pub fn run(&self, who: &str, words: &[&str], input: &[u8]) -> Said {
        self.ends(who, words, &[], input)
    }

    /// As the owner, with more in its environment.
    pub fn run_with(&self, environment: &[(&str, &str)], words: &[&str]) -> Said {
        self.ends(OWNER, words, environment, b"")
    }

    /// Begins what goes on until it is dropped.
    pub fn begin(&self, name: &str, words: &[&str]) -> Process {
        self.begin_as(OWNER, name, words)
    }

    /// The same as another user.
    pub fn begin_as(&self, who: &str, name: &str, words: &[&str]) -> Process {
        Process::start(self.platform.dir(), name, &mut self.command(who, words)).expect("the program runs")
    }

    /// A command of the owner as a shell takes it, without its server.
    pub fn line(&self, words: &[&str]) -> String {
        let saved = self.platform.dir().join(format!("{OWNER}.toml"));
        let program = env!("CARGO_BIN_EXE_holdfast");
        format!("HOLDFAST_CONFIG={} {program} {}", saved.display(), words.join(" "))
    }

    /// The flag that names the server.
    pub fn server(&self) -> String {
        format!("--server {}", self.platform.url())
    }

    fn command(&self, who: &str, words: &[&str]) -> Command {
        let mut command = self.platform.program(env!("CARGO_BIN_EXE_holdfast"));
        command.env("HOLDFAST_CONFIG", self.platform.dir().join(format!("{who}.toml"))).args(words);
        command.args(["--server", &self.platform.url()]);
        command
    }

    fn ends(&self, who: &str, words: &[&str], environment: &[(&str, &str)], input: &[u8]) -> Said {
        let mut command = self.command(who, words);
        command.envs(environment.iter().copied());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program runs");
        // The child may have exited without reading it.
        let _unread = child.stdin.take().expect("piped").write_all(input);
        let output = child.wait_with_output().expect("it ends");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        Said { code: output.status.code().unwrap_or(-1), bytes: output.stdout, out, err }
    }

    /// A member who is logged in.
    pub fn member(&self, name: &str, role: &str) {
        let line = ["users", "create", name, "--role", role];
        self.run(OWNER, &line, PASSWORD.as_bytes()).done();
        self.run(name, &["login", name], PASSWORD.as_bytes()).done();
    }
}
