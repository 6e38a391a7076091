//! The command line as its help shows it: each command has examples, and lists only the global flags that it uses.
//!
//! Preparing every command takes as long as the rest of a start, so only help, completion and the manual do it.

use super::global_flags;
use crate::commands::help;
use clap::{Arg, Command};

/// One command on each line, without the name of the program. A command shows the first lines that begin with its words.
const EXAMPLES: &str = include_str!("examples.txt");
/// The number of examples in the help of one command.
const EXAMPLES_MAX: usize = 3;

/// Prepares the help of the program and of all its commands.
pub fn prepare(cli: Command) -> Command {
    let mut cli = help::with_daily_commands(cli.bin_name("holdfast"));
    // This copies the global flags into every command.
    cli.build();
    prepare_below(cli.mut_args(without_env_value), "")
}

/// Prepares the subcommands of the command at `path`, and theirs.
fn prepare_below(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let path = path.trim_start();
        let uses = global_flags::used_by_any_mode(&command);
        let command = command.mut_args(|arg| {
            let is_unused = uses.excludes(&arg);
            without_env_value(if is_unused { arg.hide(true) } else { arg })
        });
        prepare_below(with_examples(command, path), path)
    })
}

/// Help names the variable of an option, but not the value that it has in this shell.
fn without_env_value(arg: Arg) -> Arg {
    arg.hide_env_values(true)
}

/// The examples of the command at `path`, without the name of the program.
fn examples(path: &str) -> Vec<&'static str> {
    let is_of_command =
        |line: &&str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    EXAMPLES.lines().filter(is_of_command).take(EXAMPLES_MAX).collect()
}

/// Ends the help of a command with its examples.
fn with_examples(command: Command, path: &str) -> Command {
    let lines: Vec<String> = examples(path).iter().map(|words| format!("  holdfast {words}")).collect();
    let heading = match lines.len() {
        0 => return command,
        1 => "Example",
        _ => "Examples",
    };
    let header = *command.get_styles().get_header();
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    command.after_help(format!("{notes}{header}{heading}:{header:#}\n{}", lines.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        args::HELP_COLUMNS,
        cli::{Cli, reference_tests::visible_commands},
    };
    use clap::CommandFactory as _;
    use holdfast_golden::assert_transcript;
    use std::ffi::OsString;

    /// The width does not depend on the terminal of the test.
    fn cli() -> Command {
        prepare(Cli::command().term_width(HELP_COLUMNS))
    }

    fn help_of(cli: &mut Command, path: &str) -> String {
        let line = format!("holdfast {path} --help");
        cli.try_get_matches_from_mut(line.split_whitespace()).expect_err("help").to_string()
    }

    /// The words that a shell passes on for an example, which may have double quotes and a redirection.
    fn shell_words(example: &str) -> Vec<OsString> {
        let command = example.split(" > ").next().unwrap_or_default();
        let mut words = vec![OsString::from("holdfast")];
        for (index, part) in command.split('"').enumerate() {
            match index % 2 {
                0 => words.extend(part.split_whitespace().map(OsString::from)),
                _ => words.push(part.into()),
            }
        }
        words
    }

    #[test]
    fn every_command_has_an_example() {
        let cli = cli();
        let has_none = |command: &Command| {
            command.get_after_help().is_none_or(|text| !text.to_string().contains("Example"))
        };
        let all = visible_commands(&cli, "");
        let missing: Vec<&String> = all.iter().filter(|(_, it)| has_none(it)).map(|(path, _)| path).collect();
        assert!(missing.is_empty(), "add a line to examples.txt for: {missing:?}");
    }

    #[test]
    fn every_example_parses_and_fits_on_a_line() {
        let mut cli = Cli::command();
        let mut faults = Vec::new();
        for example in EXAMPLES.lines() {
            let words = shell_words(example);
            if let Err(error) = cli.try_get_matches_from_mut(&words) {
                faults.push(format!("{example}: {error}"));
            }
            // The check builds the command line anew, which is slow.
            if example.contains(" --") && global_flags::check(&words).is_err() {
                faults.push(format!("{example}: the command does not use one of these flags"));
            }
            if format!("  holdfast {example}").len() > HELP_COLUMNS {
                faults.push(format!("{example}: help would wrap it"));
            }
        }
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }

    #[test]
    fn help_lists_only_the_global_flags_that_a_command_uses() {
        let mut cli = cli();
        for (path, used, unused) in [
            ("ps", "--stale", "--no-wait"),
            ("scale", "--no-wait", "--stale"),
            ("nodes list", "--server", "--app"),
            ("images", "--app", "--env"),
            ("contexts list", "--json", "--server"),
            ("config", "--help", "--server"),
        ] {
            let text = help_of(&mut cli, path);
            assert!(text.contains(used) && !text.contains(unused), "{text}");
        }
    }

    #[test]
    fn top_level_help_fits_on_one_screen() {
        let text = help_of(&mut cli(), "");
        assert!(text.lines().count() <= 30, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= HELP_COLUMNS), "{text}");
        assert_transcript!("help", text);
    }

    #[test]
    fn help_of_daily_commands_matches_its_snapshot() {
        let mut cli = cli();
        let sections = help::daily_sections(&cli);
        let names = sections.iter().flat_map(|section| &section.commands).map(|command| command.get_name());
        let names: Vec<String> = names.map(str::to_owned).collect();
        let pages: Vec<String> = names
            .iter()
            .map(|name| format!("$ holdfast {name} --help\n{}", help_of(&mut cli, name)))
            .collect();
        assert_transcript!("help_of_daily_commands", pages.join("\n"));
    }
}
