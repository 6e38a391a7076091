//! Parses a runbook in `docs/runbooks`, and runs its commands on a machine.
//!
//! ```text
//!   ```console STEP
//!   $ command                  # exits 5        run in a shell; the default exit code is 0
//!   > answer                                    terminal input for the previous command
//!   $ holdfast server …        # runs on        a daemon: the test starts it; only flags are checked
//!   ```
//! ```

use crate::support::{CliExt, PROGRAM, run};
use holdfast_testkit::Cli;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The machine on which an operator runs the commands.
pub trait Machine {
    /// A command for `program`, with this machine's `holdfast` environment.
    fn program(&self, program: &str) -> Command;
}

/// The values of the placeholders in capitals.
pub type Placeholders<'a> = &'a [(&'a str, &'a str)];

/// A runbook and the steps run so far. Panics on drop unless all steps were run.
pub struct Page {
    name: &'static str,
    steps: Vec<Step>,
    executed: BTreeSet<String>,
}

pub struct Step {
    name: String,
    lines: Vec<Line>,
}

struct Line {
    command: String,
    typed: Vec<String>,
    ending: Ending,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Exits(i32),
    RunsOn,
}

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/runbooks")
}

impl Page {
    pub fn read(name: &'static str) -> Self {
        Self::read_in(&folder(), name)
    }

    /// A page of `docs/guides` that is written like a runbook.
    pub fn read_guide(name: &'static str) -> Self {
        Self::read_in(&folder().with_file_name("guides"), name)
    }

    fn read_in(folder: &Path, name: &'static str) -> Self {
        let path = folder.join(format!("{name}.md"));
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Self { name, steps: steps(&text), executed: BTreeSet::new() }
    }

    /// Runs a step on a machine, and asserts each command's documented exit code. Returns the outputs.
    pub fn run(&mut self, step: &str, machine: &dyn Machine, placeholders: Placeholders<'_>) -> Vec<Cli> {
        let block = self.steps.iter().find(|block| block.name == step);
        let block = block.unwrap_or_else(|| panic!("{} has no step {step}", self.name));
        let mut outputs = Vec::new();
        for line in &block.lines {
            let command = substitute(&line.command, placeholders);
            let typed: Vec<String> = line.typed.iter().map(|typed| substitute(typed, placeholders)).collect();
            let (script, code) = match line.ending {
                Ending::Exits(code) => (command.clone(), code),
                // The test starts long-running processes itself; only check the flags here.
                Ending::RunsOn => (format!("{} --help", without_redirects(&command)), 0),
            };
            let output = run_in_shell(machine, &script, &typed);
            assert_eq!(output.code, code, "{}, step {step}: $ {command}\n{}", self.name, output.combined());
            outputs.push(output);
        }
        self.executed.insert(step.to_owned());
        outputs
    }

    /// Like [`Self::run`], with all output as one string.
    pub fn output(&mut self, step: &str, machine: &dyn Machine, placeholders: Placeholders<'_>) -> String {
        self.run(step, machine, placeholders).iter().map(Cli::combined).collect()
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let names = self.steps.iter().map(|step| &*step.name);
            let left: Vec<&str> = names.filter(|name| !self.executed.contains(*name)).collect();
            assert!(left.is_empty(), "{}: these steps were not run: {left:?}", self.name);
        }
    }
}

pub fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut open: Option<Step> = None;
    for line in text.lines().map(str::trim) {
        match (&mut open, line.strip_prefix("```")) {
            (None, Some(kind)) => {
                let name =
                    kind.strip_prefix("console").unwrap_or_else(|| panic!("not a console block: {line}"));
                open = Some(Step { name: name.trim().to_owned(), lines: Vec::new() });
            }
            (Some(_), Some(_)) => steps.extend(open.take()),
            (Some(step), None) => {
                if let Some(command) = line.strip_prefix("$ ") {
                    step.lines.push(read_line(command));
                } else if let Some(typed) = line.strip_prefix("> ") {
                    step.lines.last_mut().expect("a command before").typed.push(typed.to_owned());
                } else {
                    panic!("expected `$ ` or `> `: {line}");
                }
            }
            (None, None) => {}
        }
    }
    steps
}

fn read_line(text: &str) -> Line {
    let (command, word) = text.split_once(" # ").unwrap_or((text, ""));
    let ending = match word.trim().strip_prefix("exits ") {
        Some(code) => Ending::Exits(code.parse().expect("a number")),
        None if word.trim() == "runs on" => Ending::RunsOn,
        None => {
            assert!(word.is_empty(), "not understood: {text}");
            Ending::Exits(0)
        }
    };
    Line { command: command.trim().to_owned(), typed: Vec::new(), ending }
}

/// Cuts a command off at its first redirection, pipe or `&`.
fn without_redirects(command: &str) -> &str {
    command.split(['<', '>', '|', '&']).next().unwrap_or(command).trim()
}

/// The first line that `cluster status` has printed in the output of a step.
#[track_caller]
pub fn status_line(output: &str) -> &str {
    let is_first = |line: &&str| line.starts_with("cluster ") && line.contains(", ");
    output.lines().find(is_first).expect(output)
}

/// Replaces placeholders that are whole words.
pub fn substitute(text: &str, placeholders: Placeholders<'_>) -> String {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_' || letter == '-';
    let mut result = text.to_owned();
    for (word, value) in placeholders {
        let mut from = 0;
        while let Some(at) = result[from..].find(word).map(|at| from + at) {
            let end = at + word.len();
            let alone = !result[..at].ends_with(is_part) && !result[end..].starts_with(is_part);
            if alone {
                result.replace_range(at..end, value);
            }
            from = at + if alone { value.len() } else { word.len() };
        }
    }
    result
}

/// Runs a command in a shell, on a terminal if something is to be typed.
pub fn run_in_shell(machine: &dyn Machine, script: &str, typed: &[String]) -> Cli {
    let mut command = machine.program(if typed.is_empty() { "bash" } else { "script" });
    let own = Path::new(PROGRAM).parent().expect("a folder");
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{}:{path}", own.display())).env("SHELL", "/bin/bash");
    if typed.is_empty() {
        return run(command.args(["-c", script]).stdin(Stdio::null()));
    }
    command.args(["--quiet", "--return", "--command", script, "/dev/null"]);
    Cli::run(&mut command, &(typed.join("\n") + "\n")).expect("a shell")
}
