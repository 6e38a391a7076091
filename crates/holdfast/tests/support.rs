//! Set-up and assertions for tests that run the command line.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{Code, Problem};
use holdfast_testkit::{Cli, Platform, clean_command, cluster::TIMEOUT, free_ports, get_plain, wait_for};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_holdfast");

pub fn temp_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("holdfast-").tempdir().expect("a directory")
}

/// A platform below `dir`, with no role started.
pub fn new_platform(dir: &Path) -> Platform {
    Platform::new(Path::new(PROGRAM), &dir.join("run")).expect("a platform")
}

/// A program that runs in `dir` with the context `dir/context.toml`, without the caller's `HOLDFAST_` variables.
pub fn isolated(program: impl AsRef<std::ffi::OsStr>, dir: &Path) -> Command {
    let mut command = clean_command(program);
    command.current_dir(dir).env("HOLDFAST_CONFIG", dir.join("context.toml")).stdin(Stdio::null());
    command
}

/// Runs a command to its end. Unlike [`Cli::run`], it keeps the streams that the command has set.
pub fn run(command: &mut Command) -> Cli {
    let output = command.output().expect("the program runs");
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    Cli { code: output.status.code().unwrap_or(-1), stdout, stderr }
}

/// Assertions on the result of a command. Each shows the command's output if it fails.
pub trait CliExt: Sized {
    fn exits(self, code: i32) -> Self;
    /// Asserts the exit code, and that stderr contains all of `texts`.
    fn fails(self, code: i32, texts: &[&str]) -> Self;
    fn stdout_has(&self, texts: &[&str]) -> &Self;
    fn stderr_has(&self, texts: &[&str]) -> &Self;
    /// Asserts that the command has failed with this code.
    fn has_code(&self, code: Code) -> &Self;
    /// The message of the failure, without its hint, in text or in JSON.
    fn error(&self) -> String;
    /// The next step that stderr suggests.
    fn hint(&self) -> &str;
    /// Asserts success, and parses stdout.
    fn expect_json(self) -> Value;
    /// Parses stderr, which must be one JSON value.
    fn problem(&self) -> Value;
    /// Stdout followed by stderr.
    fn combined(&self) -> String;
}

impl CliExt for Cli {
    #[track_caller]
    fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}", self.combined());
        self
    }

    #[track_caller]
    fn fails(self, code: i32, texts: &[&str]) -> Self {
        self.stderr_has(texts);
        self.exits(code)
    }

    #[track_caller]
    fn stdout_has(&self, texts: &[&str]) -> &Self {
        for text in texts {
            assert!(self.stdout.contains(text), "{text:?} is not in stdout: {self:#?}");
        }
        self
    }

    #[track_caller]
    fn stderr_has(&self, texts: &[&str]) -> &Self {
        for text in texts {
            assert!(self.stderr.contains(text), "{text:?} is not in stderr: {self:#?}");
        }
        self
    }

    #[track_caller]
    fn has_code(&self, code: Code) -> &Self {
        let has_code = match json_problem(&self.stderr) {
            Some(problem) => problem.code == code,
            None => self.stderr.lines().any(|line| line == format!("  see: holdfast help {code}")),
        };
        assert!(self.code != 0 && has_code, "it has not failed with {code}: {self:#?}");
        self
    }

    #[track_caller]
    fn error(&self) -> String {
        match json_problem(&self.stderr) {
            Some(problem) => problem.detail,
            None => error_line(&self.stderr).to_owned(),
        }
    }

    #[track_caller]
    fn hint(&self) -> &str {
        self.stderr.lines().find_map(|line| line.trim().strip_prefix("next: ")).expect(&self.stderr)
    }

    #[track_caller]
    fn expect_json(self) -> Value {
        self.success().json().expect("JSON on stdout")
    }

    #[track_caller]
    fn problem(&self) -> Value {
        serde_json::from_str(&self.stderr).expect(&self.stderr)
    }

    fn combined(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// The problem that a command with `--json` prints last.
fn json_problem(stderr: &str) -> Option<Problem> {
    serde_json::from_str(stderr.lines().last()?).ok()
}

/// The first line of the failure that a command has printed as text.
#[track_caller]
pub fn error_line(output: &str) -> &str {
    output.lines().find_map(|line| line.strip_prefix("error: ")).expect(output)
}

/// The first line that has a value, such as a path or a flag. It picks one message out of several for a snapshot.
#[track_caller]
pub fn line_with<'a>(output: &'a str, value: &str) -> &'a str {
    output.lines().find(|line| line.contains(value)).expect(output)
}

/// A message up to its first colon. The cause after it may come from a disk or the network, and vary between runs.
pub fn without_cause(message: &str) -> &str {
    message.split_once(": ").map_or(message, |(what, _)| what)
}

/// The first word with this prefix, such as a token (`hf_`) or the ID of a change (`chg_`).
#[track_caller]
pub fn find_word(text: &str, prefix: &str) -> String {
    let word = text.split_whitespace().find(|word| word.starts_with(prefix)).expect(text);
    word.trim_end_matches([':', ',', '.']).to_owned()
}

/// The arguments of the `holdfast` command that an error suggests as the next step.
#[track_caller]
pub fn next_step(stderr: &str) -> &str {
    stderr.lines().find_map(|line| line.trim().strip_prefix("next: holdfast ")).expect(stderr)
}

/// Polls until `poll` returns a value.
#[track_caller]
pub fn eventually<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_for(what, TIMEOUT, poll).expect("no timeout")
}

/// Polls until `condition` is true.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, || condition().then_some(()));
}

pub fn free_addresses<const N: usize>() -> [String; N] {
    free_ports::<N>().expect("ports").map(|port| format!("127.0.0.1:{port}"))
}

/// The body of a page, if its status is 200.
pub fn get_page(address: &str, path: &str) -> Option<String> {
    let response = get_plain(address, path, Duration::from_secs(3)).ok()?;
    (response.status == 200).then(|| String::from_utf8_lossy(&response.body).into_owned())
}

/// Writes a backup key of 32 equal bytes.
pub fn write_key(path: &Path, byte: u8) {
    fs::write(path, STANDARD.encode([byte; 32])).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("private");
}

pub fn copy_dir(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to])).success();
}

/// The log segments of a data directory, oldest first.
pub fn log_segments(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("log")).expect("a log").flatten().map(|entry| entry.path());
    let mut segments: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|end| end == "seg")).collect();
    segments.sort();
    segments
}

pub fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).expect("read");
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("written");
}

/// A small file system that is unmounted when dropped. Needs root.
pub struct Tmpfs(pub PathBuf);

impl Tmpfs {
    pub fn mount(dir: PathBuf, mebibytes: u32) -> Self {
        fs::create_dir_all(&dir).expect("created");
        let size = format!("size={mebibytes}m");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "holdfast-test"]).arg(&dir)).success();
        Self(dir)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Lazily, because processes may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).stderr(Stdio::null()).status();
    }
}
