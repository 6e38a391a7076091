//! Refuses a flag that its command would ignore, before the command does anything.
//!
//! Each command declares the flags that it uses beside its definition; see [`crate::args::declarations`]. Only the
//! command line counts: variables, the saved context, the manifest and `--config` files apply to many commands.

use crate::{
    args::{
        declarations::{Enables, Mode, Uses, ValueMode},
        is_typed,
    },
    cli::Cli,
    failure::Failure,
};
use clap::{Arg, ArgMatches, Command, CommandFactory as _};
use std::ffi::OsString;

/// The command that a command line runs.
struct Invocation<'a> {
    /// The words of the command, as in `cluster fence`.
    path: String,
    command: &'a Command,
    matches: &'a ArgMatches,
}

/// A command in the mode that its arguments select.
struct SelectedMode {
    /// What an error calls it, as in `cluster fence --data-dir`.
    name: String,
    uses: Uses,
}

/// Refuses a command line with a flag that its command would ignore.
///
/// # Errors
/// It has such a flag. Other errors of the command line are reported when it is parsed again.
pub fn check(line: &[OsString]) -> Result<(), Failure> {
    let mut cli = Cli::command();
    let Ok(matches) = cli.try_get_matches_from_mut(line) else { return Ok(()) };

    let invocation = Invocation::new(&cli, &matches);
    invocation.check_own_flags()?;

    let mode = invocation.mode();
    let unused_flags = cli.get_arguments().filter(|arg| mode.uses.excludes(arg));
    for flag in unused_flags.filter_map(Arg::get_long) {
        if is_typed(&matches, flag) {
            let message = format!("`holdfast {}` does not use --{flag}; nothing was done", mode.name);
            let hint = format!("the same command without --{flag} (see {})", invocation.help_command());
            return Err(Failure::usage(message, hint));
        }
    }
    Ok(())
}

/// The global flags that a command uses outside its modes. One that declares none takes [`Uses::SERVER`], and
/// fails a test.
pub(super) fn used_by(command: &Command) -> Uses {
    command.get::<Uses>().copied().unwrap_or(Uses::SERVER)
}

/// The global flags that a command uses by itself or in one of its modes. A mere group of commands uses none.
pub(super) fn used_by_any_mode(command: &Command) -> Uses {
    let mut uses = command.get::<Uses>().copied().unwrap_or(Uses::NONE);
    for arg in command.get_arguments() {
        if let Some(Mode(mode_uses)) = arg.get::<Mode>() {
            uses = uses | *mode_uses;
        }
        if let Some(mode) = arg.get::<ValueMode>() {
            uses = uses | mode.uses;
        }
    }
    uses
}

impl<'a> Invocation<'a> {
    /// Follows the subcommands of a parsed command line to the last one.
    fn new(mut command: &'a Command, mut matches: &'a ArgMatches) -> Self {
        let mut words = Vec::new();
        while let Some((word, subcommand_matches)) = matches.subcommand() {
            words.push(word);
            command = command.find_subcommand(word).expect("clap has matched this subcommand");
            matches = subcommand_matches;
        }
        Self { path: words.join(" "), command, matches }
    }

    /// Refuses a flag of the command itself that has no effect without another one.
    fn check_own_flags(&self) -> Result<(), Failure> {
        for enables in self.command.get_arguments().filter_map(Arg::get::<Enables>) {
            let Some(flag) = enables.flags().iter().find(|flag| is_typed(self.matches, flag)) else {
                continue;
            };

            let enabling_flags = self.flags_marked(*enables);
            if !enabling_flags.iter().any(|flag| is_typed(self.matches, flag)) {
                let path = &self.path;
                let others = enabling_flags.join(" or --");
                let message =
                    format!("`holdfast {path}` uses --{flag} only with --{others}; nothing was done");
                return Err(Failure::usage(message, self.help_command()));
            }
        }
        Ok(())
    }

    fn flags_marked(&self, enables: Enables) -> Vec<&'a str> {
        let marked = self.command.get_arguments().filter(|arg| arg.get::<Enables>() == Some(&enables));
        marked.filter_map(Arg::get_long).collect()
    }

    /// The mode of the first argument that selects one, or else the plain command.
    fn mode(&self) -> SelectedMode {
        let path = &self.path;
        for arg in self.command.get_arguments() {
            if let Some(Mode(uses)) = arg.get::<Mode>()
                && let Some(flag) = arg.get_long()
                && is_typed(self.matches, flag)
            {
                return SelectedMode { name: format!("{path} --{flag}"), uses: *uses };
            }

            if let Some(mode) = arg.get::<ValueMode>()
                && let Some(value) = self.matches.get_one::<String>(arg.get_id().as_str())
                && let Some(label) = (mode.label)(value)
            {
                return SelectedMode { name: format!("{path} {label}"), uses: mode.uses };
            }
        }
        SelectedMode { name: path.clone(), uses: used_by(self.command) }
    }

    fn help_command(&self) -> String {
        format!("holdfast help {}", self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{args::declarations::GlobalFlag, cli::tests::samples};

    /// The message for a refused line.
    fn refusal(line: &str) -> Option<String> {
        let line: Vec<OsString> = ["holdfast"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        let failure = check(&line).err()?;
        assert_eq!(failure.exit, 2);
        Some(failure.problem.detail.clone())
    }

    /// A command and all below it, also the hidden ones, each with its words.
    fn all_commands<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
        let mut commands = vec![(path.to_owned(), command)];
        for subcommand in command.get_subcommands() {
            commands.extend(all_commands(subcommand, &format!("{path} {}", subcommand.get_name())));
        }
        commands
    }

    #[test]
    fn every_command_declares_its_global_flags() {
        for (path, command) in all_commands(&Cli::command(), "holdfast") {
            let is_runnable = !command.is_subcommand_required_set();
            assert_eq!(command.get::<Uses>().is_some(), is_runnable, "the `Uses` of `{path}`");
        }
    }

    #[test]
    fn every_global_flag_is_marked_with_its_own_variant() {
        for arg in Cli::command().get_arguments().filter(|arg| arg.is_global_set()) {
            let long = arg.get_long().expect("a long name");
            let variant = arg.get::<GlobalFlag>().expect(long);
            assert_eq!(format!("{variant:?}").to_lowercase(), long.replace('-', ""));
        }
    }

    #[test]
    fn commands_have_the_flags_that_their_flags_enable() {
        for (path, command) in all_commands(&Cli::command(), "holdfast") {
            let longs: Vec<&str> = command.get_arguments().filter_map(Arg::get_long).collect();
            for enables in command.get_arguments().filter_map(Arg::get::<Enables>) {
                assert!(enables.flags().iter().all(|flag| longs.contains(flag)), "{path}: {enables:?}");
            }
        }
    }

    #[test]
    fn every_command_refuses_a_scope_that_it_does_not_use() {
        let mut refused = 0;
        for line in samples() {
            assert_eq!(refusal(line), None, "{line}");
            let Some(message) = refusal(&format!("--env staging {line}")) else { continue };
            let command = line.split(' ').next().unwrap_or_default();
            assert!(message.starts_with(&format!("`holdfast {command}")), "{line}: {message}");
            assert!(message.contains("--env"), "{line}: {message}");
            refused += 1;
        }
        assert!(refused > 100, "only {refused} samples refuse --env");
    }

    #[test]
    fn refusal_names_flag_and_command() {
        for (line, expected) in [
            ("nodes drain one --app shop", "`holdfast nodes drain` does not use --app"),
            ("--env staging apps delete shop", "`holdfast apps delete` does not use --env"),
            ("members --app shop list", "`holdfast users list` does not use --app"),
            ("config set shop a=1 --no-wait", "`holdfast config set` does not use --no-wait"),
            ("scale web=1 --stale", "`holdfast scale` does not use --stale"),
            ("ps --request-id 01JD0000000000000000000001", "`holdfast ps` does not use --request-id"),
            ("wait ready --app shop", "`holdfast wait ready` does not use --app"),
            ("server --token x", "`holdfast server` does not use --token"),
            (
                "cluster fence --data-dir d --server x",
                "`holdfast cluster fence --data-dir` does not use --server",
            ),
            (
                "volumes store set /b --explain",
                "`holdfast volumes store set` uses --explain only with --replace",
            ),
            (
                "config schema shop --reason x",
                "`holdfast config schema` uses --reason only with --set or --inherit",
            ),
        ] {
            assert_eq!(refusal(line), Some(format!("{expected}; nothing was done")));
        }
        for line in [
            "cluster fence --server x",
            "wait converged --app shop --timeout 5s",
            "config get shop a --reveal --request-id 01JD0000000000000000000001",
            "config exec shop -- program --app other",
            "volumes store set /b --replace --explain",
        ] {
            assert_eq!(refusal(line), None, "{line}");
        }
    }
}
