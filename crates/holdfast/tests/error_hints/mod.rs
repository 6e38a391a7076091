//! Checks that the `next:` hint of each error resolves it. For every error code, `steps.txt` has the setup,
//! the failing command, and the expected effect of the hint. All scenarios share one server.
//!
//! Needs `umoci` to build an image; `make setup` installs it.

use crate::support::{CliExt, PROGRAM, new_platform, temp_dir};
use holdfast_testkit::{Cli, Platform, Role};
use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// The minimum number of codes with a scenario.
const MIN_CODES: usize = 30;

/// The section of `steps.txt` with the shared setup.
const FIRST: &str = "first";

/// A script that prints a request ID (UUIDv7) with a timestamp `$1` seconds from now.
const UUID: &str = r"#!/bin/sh
ms=$(($(date +%s%3N) + ${1:-0} * 1000))
printf '%08x-%04x-7000-8000-%012x\n' $((ms >> 16)) $((ms & 65535)) $$
";

/// A section of `steps.txt`: its error code, and its lines as (keyword, rest).
type Case<'a> = (&'a str, Vec<(&'a str, &'a str)>);

fn cases(text: &str) -> Vec<Case<'_>> {
    let mut cases: Vec<Case<'_>> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("  "), cases.last_mut()) {
            (Some(line), Some((_, lines))) => lines.push(line.split_once(' ').unwrap_or((line, ""))),
            _ => cases.push((line, Vec::new())),
        }
    }
    cases
}

/// The command of a next step.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// A command to run before retrying the failed one.
    Before(String),
    /// The failed command, possibly with other flags.
    Again(String),
}

impl Step {
    fn command(&self) -> &str {
        let (Self::Before(command) | Self::Again(command)) = self;
        command
    }

    /// Keeps the kind of this step, with the command of the follow-up hint.
    fn then(&self, next: Self) -> Self {
        let command = next.command().to_owned();
        if matches!(self, Self::Before(_)) { Self::Before(command) } else { Self::Again(command) }
    }
}

/// Extracts the command from a hint. It starts at `holdfast`, or is "the same command" with or without some
/// flags. It ends at a parenthesis, a semicolon, ", or" or the end of the hint.
fn command_of(next: &str, failed: &str) -> Option<Step> {
    const SAME: &str = "the same command";
    let ends = |text: &str| [" (", ";", ", or "].iter().filter_map(|end| text.find(end)).min();
    let whole = |text: &'_ str| text[..ends(text).unwrap_or(text.len())].to_owned();
    match (next.find("holdfast "), next.find(SAME)) {
        (Some(own), same) if same.is_none_or(|same| own < same) => Some(Step::Before(whole(&next[own..]))),
        (_, Some(same)) => {
            let change = whole(&next[same + SAME.len()..]);
            if let Some(more) = change.strip_prefix(" with ") {
                return Some(Step::Again(format!("{failed} {more}")));
            }
            let Some(flag) = change.strip_prefix(" without ") else {
                return Some(Step::Again(failed.to_owned()));
            };
            let (before, after) = failed.split_once(flag)?;
            let (_, after) = after.trim_start().split_once(' ').unwrap_or_default();
            Some(Step::Again(format!("{before}{after}")))
        }
        _ => None,
    }
}

/// One server, and a directory with the files that the lines name.
struct HintFixture {
    platform: Platform,
    path: String,
    work: PathBuf,
    _dir: tempfile::TempDir,
}

impl HintFixture {
    fn new() -> Self {
        let dir = temp_dir();
        let mut platform = new_platform(dir.path());
        platform.start_server().expect("a server");
        let work = dir.path().join("work");
        let programs = dir.path().join("programs");
        for made in [&work, &programs] {
            std::fs::create_dir(made).expect("made");
        }
        std::fs::write(programs.join("uuid"), UUID).expect("written");
        std::fs::set_permissions(programs.join("uuid"), std::fs::Permissions::from_mode(0o755)).expect("set");
        std::os::unix::fs::symlink(PROGRAM, programs.join("holdfast")).expect("linked");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        Self { platform, path, work, _dir: dir }
    }

    /// Runs a line in a shell as this user. Returns both output streams, as an error if it failed.
    fn run(&self, user: &str, line: &str, input: &str) -> Result<String, String> {
        let contexts = self.platform.dir();
        let context =
            if user == "owner" { self.platform.context() } else { contexts.join(format!("{user}.toml")) };
        let mut command = self.platform.program("sh");
        command.args(["-c", line]).current_dir(&self.work).env("PATH", &self.path);
        command.env("HOLDFAST_CONFIG", context).env("HOLDFAST_SERVER", self.platform.url());
        command.env("CONTEXTS", contexts).env("DATA", self.platform.data(Role::Server));
        let output = Cli::run(&mut command, input).expect("a shell runs");
        if output.code == 0 { Ok(output.combined()) } else { Err(format!("$ {line}\n{}", output.combined())) }
    }

    /// Runs a line that must fail with `code`, and returns the command of its hint.
    fn fails(&self, user: &str, line: &str, code: &str) -> Result<Step, String> {
        let result = self.run(user, line, "");
        let output = result.map_or_else(|output| output, |output| format!("it succeeded:\n{output}"));
        let next = output.lines().find_map(|line| line.strip_prefix("  next: "));
        let is_it = output.contains(&format!("\n  see: holdfast help {code}\n"));
        let command = next.filter(|_| is_it).and_then(|next| command_of(next, line));
        command.ok_or_else(|| format!("expected {code} with a command in its hint:\n{output}"))
    }

    /// Runs the scenario of one error code.
    fn try_out(&self, code: &str, lines: &[(&str, &str)]) -> Result<(), String> {
        let mut user = "owner";
        let mut typed = String::new();
        let mut fill = BTreeMap::new();
        let mut failed = ("", "");
        let mut step = Step::Again(String::new());
        for &(word, rest) in lines {
            match word {
                "as" => user = rest,
                "given" | "mends" => drop(self.run(user, rest, "")?),
                "types" => typed = format!("{typed}{rest}\n"),
                "fill" => {
                    fill.extend(rest.split_once('='));
                }
                "fails" => (failed, step) = ((user, rest), self.fails(user, rest, code)?),
                "leads" => step = step.then(self.fails(user, step.command(), "confirmation_required")?),
                "works" | "shows" => {
                    let words = step.command().split(' ').map(|word| fill.get(word).copied().unwrap_or(word));
                    let command = words.collect::<Vec<_>>().join(" ");
                    let output = self.run(user, &command, &typed)?;
                    if !output.contains(rest) {
                        return Err(format!(
                            "{rest:?} is not in the output of the hint:\n$ {command}\n{output}"
                        ));
                    }
                    if word == "works" && matches!(step, Step::Before(_)) {
                        self.run(failed.0, failed.1, "")
                            .map_err(|output| format!("after {command}:\n{output}"))?;
                    }
                }
                other => return Err(format!("unknown keyword {other:?} in steps.txt")),
            }
        }
        Ok(())
    }
}

#[test]
fn each_error_hint_resolves_its_error() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/error_hints/steps.txt");
    let text = std::fs::read_to_string(path).expect("read");
    let cases = cases(&text);
    let has = |code: &str| cases.iter().any(|(known, _)| *known == code);
    let missing: Vec<&str> =
        holdfast_api::Code::ALL.iter().map(|code| code.as_str()).filter(|code| !has(code)).collect();
    assert!(
        missing.is_empty(),
        "crates/holdfast/tests/error_hints/steps.txt has no {}: add a state in which a command meets it and what its next step \
         does there, or `untried` and why not; the top of the file says how",
        missing.join(", no ")
    );
    let tried: Vec<&Case<'_>> =
        cases.iter().filter(|(_, lines)| lines.iter().all(|(word, _)| *word != "untried")).collect();
    let codes = tried.iter().filter(|(code, _)| code.parse::<holdfast_api::Code>().is_ok()).count();
    assert_eq!(codes + 1, tried.len(), "all but {FIRST:?} are codes");
    assert!(codes >= MIN_CODES, "{codes} codes are tried");
    let fixture = HintFixture::new();
    let faults: Vec<String> = tried
        .into_iter()
        .filter_map(|(code, lines)| Some(format!("{code}: {}", fixture.try_out(code, lines).err()?)))
        .collect();
    assert!(faults.is_empty(), "{} next steps do not help:\n\n{}", faults.len(), faults.join("\n"));
}
