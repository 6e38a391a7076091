//! Parses every command that a string in the code of any crate advises, with its placeholders filled.
//!
//! `tests/error_hints` runs one step for each problem code. This test reaches all other messages, but only parses them.

use super::{Cli, global_flags};
use clap::CommandFactory as _;
use holdfast_api::advised_commands;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

/// Crates and directories whose strings no user reads.
const TEST_CODE: [&str; 8] = ["testkit", "demo", "sim", "tidy", "golden", "tests", "benches", "live"];

/// Texts that begin like a command and advise none. One that ends with a line break is a whole string.
const NOT_ADVICE: &[&str] = &[
    // These are parts of formats.
    "holdfast backup:",
    "holdfast backup\n",
    "holdfast edge certificate 1",
    "holdfast log\n",
    "holdfast log backup\n",
    "holdfast master key:",
    "holdfast node of ",
    "holdfast overlay\n",
    "holdfast sealed box 1",
    "holdfast write-ahead log",
    // These speak of the program, or of a command that was run before.
    "holdfast \n",
    "holdfast wrote it",
    "holdfast is up:",
    "holdfast that wrote it",
    "holdfast sends the layout",
    "holdfast backups enable printed",
    "holdfast backups enable was given",
    "holdfast backups recover\n",
    "holdfast cluster join` again",
    // The subcommand or a required option of these is added at run time.
    "holdfast --server http://127.0.0.1:7070 …",
    "holdfast audit {rows}",
    "holdfast config {verb} ",
    "holdfast users {verb} ",
    "holdfast config schedule {change}\n",
    "holdfast config schema {namespace} --reason {reason}\n",
];

/// What is tried in place of a placeholder that is no name, in this order.
const SAMPLES: &[&str] = &[
    "1",
    "1Gi",
    "10m",
    "viewer",
    "failed",
    "slack",
    "yes",
    "KEY",
    "A=1",
    "web=1",
    "1:1",
    "web/prod",
    "secrets:reveal",
    "192.0.2.1",
    "1.2.0",
    "192.0.2.1:80",
    "https://web.test",
    "01JD0000000000000000000001",
    "ins_01JD0000000000000000000001",
    "chg_01JD0000000000000000000001",
    "tok_01JD0000000000000000000001",
    "sha256:0000000000000000000000000000000000000000000000000000000000000000",
];

/// Adds the files of Rust below a directory, except for those of tests.
fn add_sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if TEST_CODE.contains(&name.as_str()) || name.ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            add_sources(&path, found);
        } else if name.ends_with(".rs") {
            found.push(path);
        }
    }
}

/// The string literals of a file. The command of a form of the console gets the name of the program.
fn literals(source: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut rest = source;
    while let Some(index) = rest.find(['/', '\'', '"']) {
        let (before, token) = rest.split_at(index);
        if token.starts_with("//") {
            rest = token.split_once('\n').map_or("", |(_, after)| after);
        } else if let Some(inner) = token.strip_prefix('"') {
            let (text, after) = literal(before, inner);
            let program = if before.trim_end().ends_with(" .command(") { "holdfast " } else { "" };
            all.push(format!("{program}{text}\n"));
            rest = after;
        } else {
            let after_quote = token.strip_prefix("'\"'").or_else(|| token.strip_prefix("'\\\"'"));
            rest = after_quote.unwrap_or(&token[1..]);
        }
    }
    all
}

/// The text of the literal that begins between `before` and `inner`, and the code after it.
fn literal<'a>(before: &str, inner: &'a str) -> (String, &'a str) {
    let stem = before.trim_end_matches('#');
    if stem.ends_with('r') {
        let end = format!("\"{}", &before[stem.len()..]);
        let (text, after) = inner.split_once(end.as_str()).expect("the literal ends");
        return (text.to_owned(), after);
    }
    let mut text = String::new();
    let mut chars = inner.chars();
    loop {
        match chars.next().expect("the literal ends") {
            '"' => return (text, chars.as_str()),
            '\\' => match chars.next().expect("the escape ends") {
                'n' => text.push('\n'),
                '"' => text.push('"'),
                '\n' => chars = chars.as_str().trim_start().chars(),
                other => text.extend(['\\', other]),
            },
            other => text.push(other),
        }
    }
}

/// Each advised command, with a file that has it.
fn advised_commands() -> BTreeMap<String, PathBuf> {
    let mut paths = Vec::new();
    add_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &mut paths);
    let mut all = BTreeMap::new();
    for path in paths {
        let source = fs::read_to_string(&path).expect("a file of text");
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // A text with a zero byte separates the uses of a key.
        for text in literals(code).iter().filter(|text| !text.contains("\\0")) {
            for range in advised_commands::commands(text) {
                let rest = &text[range.start..];
                if !rest.starts_with("holdfast {") && !NOT_ADVICE.iter().any(|it| rest.starts_with(*it)) {
                    all.insert(text[range].to_owned(), path.clone());
                }
            }
        }
    }
    all
}

/// A word without the optional flags that a format string appends to it, as in `runs{flags}`.
fn without_appended(word: &str) -> &str {
    let stem = word.split('{').next().unwrap_or_default();
    let is_word = !stem.is_empty() && stem.chars().all(|it| it.is_ascii_lowercase() || it == '-');
    if is_word { stem } else { word }
}

fn is_placeholder(word: &str) -> bool {
    let is_upper_case = word.contains(char::is_uppercase) && !word.contains(char::is_lowercase);
    !word.starts_with('-') && (is_upper_case || word.contains(['{', '…', '|', '\'']) || word.contains("://"))
}

/// The words of a command with values that the parser takes, or the error of the parser.
fn filled(cli: &mut clap::Command, command: &str) -> Result<Vec<String>, String> {
    let mut words: Vec<String> = command.split(' ').map(|word| without_appended(word).to_owned()).collect();
    let mut untried = BTreeMap::new();
    for (index, word) in words.iter_mut().enumerate().filter(|(_, word)| is_placeholder(word)) {
        *word = format!("x{index}");
        untried.insert(index, SAMPLES.iter());
    }
    loop {
        let error = match cli.try_get_matches_from_mut(&words) {
            Err(error) if error.use_stderr() => error.to_string(),
            _ => return Ok(words),
        };
        let is_refused = |index: usize| error.contains(&format!("invalid value '{}' for", words[index]));
        let refused = untried.iter_mut().rfind(|(index, _)| is_refused(**index));
        let Some((index, sample)) = refused.and_then(|(index, samples)| Some((*index, *samples.next()?)))
        else {
            return Err(error);
        };
        words[index] = sample.to_owned();
    }
}

/// Parses a command. It must also use its global flags, and those that [`advised_commands::with_flags`] adds.
fn check(cli: &mut clap::Command, command: &str) -> Result<(), String> {
    let line = filled(cli, command)?.join(" ");
    let line = advised_commands::with_flags(
        &line,
        &[("--org", "o"), ("--app", "a"), ("--env", "e"), ("--context", "c")],
    );
    if !line.contains(" --") {
        return Ok(());
    }
    let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    global_flags::check(&words).map_err(|failure| failure.problem.detail.clone())
}

#[test]
fn every_advised_command_is_parsed() {
    let mut cli = Cli::command();
    let commands = advised_commands();
    let mut faults = Vec::new();
    for (command, path) in &commands {
        faults.extend(
            check(&mut cli, command).err().map(|why| format!("{}: {command}\n{why}", path.display())),
        );
    }
    assert!(commands.len() > 300, "{} commands were found", commands.len());
    assert!(
        faults.is_empty(),
        "complete these commands, or end them with a sign or word that `advice` knows:\n{}",
        faults.join("\n")
    );
    for wrong in ["holdfast volumes grow NAME", "holdfast nodes explode", "holdfast nodes list --app APP"] {
        assert!(check(&mut cli, wrong).is_err(), "{wrong}");
    }
}
