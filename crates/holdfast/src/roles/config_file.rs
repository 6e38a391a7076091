//! `--config FILE`: the options of a role from a TOML file, one key for each long flag.
//!
//! The file is turned into flags behind the given ones, for each option that is neither on the command line nor in the
//! environment. So an option has one parser and one error text, wherever it comes from.

use crate::{failure::Failure, files};
use clap::{Arg, ArgAction, ArgMatches, Command, parser::ValueSource};
use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};
use toml::Value;

/// The flag that names the file.
const FLAG: &str = "config";
/// Flags that are valid only on a command line.
const COMMAND_LINE_ONLY: [&str; 3] = [FLAG, "help", "version"];
/// The maximum size of a configuration file.
const FILE_BYTES: u64 = 64 << 10;

/// The command line with the options of the file that `--config` names.
///
/// # Errors
/// The file cannot be read, is not TOML, or has an unknown key.
pub fn extend(cli: fn() -> Command, mut line: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    // Errors of the command line are reported when it is parsed again.
    let Ok(matches) = cli().try_get_matches_from(&line) else { return Ok(line) };
    let Some((role, given)) = matches.subcommand() else { return Ok(line) };
    let Ok(Some(path)) = given.try_get_one::<PathBuf>(FLAG) else { return Ok(line) };

    // Building adds the global options to each role. It takes as long as the rest of a start, so it is done only here.
    let mut command = cli();
    command.build();
    let role = command.find_subcommand(role).expect("it was matched");
    for (key, value) in &read(path)? {
        line.extend(to_arguments(role, given, path, key, value)?);
    }
    Ok(line)
}

/// Turns the given flags of a role into the keys of a file. Global flags, such as the token, are left out.
pub fn table(role: &str, given: &ArgMatches) -> toml::Table {
    let command = super::commands();
    let mut table = toml::Table::new();
    for arg in command.find_subcommand(role).expect("a role").get_arguments() {
        let id = arg.get_id().as_str();
        let Some(long) = arg.get_long() else { continue };
        if given.value_source(id).is_none_or(|source| source == ValueSource::DefaultValue) {
            continue;
        }

        let value = if arg.get_action().takes_values() {
            let raw_values = given.get_raw(id).into_iter().flatten();
            let texts: Vec<String> = raw_values.map(|value| value_text(arg, value)).collect();
            Value::String(texts.join(","))
        } else {
            Value::Boolean(true)
        };
        table.insert(long.to_owned(), value);
    }
    table
}

/// The value of a flag as the file has it. A path becomes absolute, because a service has another working directory.
fn value_text(arg: &Arg, value: &OsStr) -> String {
    let value_names = arg.get_value_names().unwrap_or_default();
    let is_path = value_names.iter().any(|name| name == "FILE" || name == "DIR");
    if is_path && let Ok(path) = std::path::absolute(value) {
        return path.to_string_lossy().into_owned();
    }
    value.to_string_lossy().into_owned()
}

fn read(path: &Path) -> Result<toml::Table, Failure> {
    let text = files::read_text(path, FILE_BYTES).map_err(|error| invalid_file(path, &error.to_string()))?;
    text.parse().map_err(|error: toml::de::Error| invalid_file(path, &files::toml_error(&text, &error)))
}

fn invalid_file(path: &Path, why: &str) -> Failure {
    let next = "name a TOML file with one key for each flag, as in: listen = \"127.0.0.1:7070\"";
    Failure::usage(format!("{}: {}", path.display(), why.trim_end()), next)
}

/// The options of a role that a file may set.
fn options_in_file(role: &Command) -> impl Iterator<Item = &Arg> {
    role.get_arguments().filter(|arg| arg.get_long().is_some_and(|long| !COMMAND_LINE_ONLY.contains(&long)))
}

/// Converts one `key` and `value` of the configuration file at `path` into command-line arguments for `role`.
///
/// Returns no arguments if the option is set already in `given`, because the command line and the environment take
/// precedence over the file.
fn to_arguments(
    role: &Command,
    given: &ArgMatches,
    path: &Path,
    key: &str,
    value: &Value,
) -> Result<Vec<OsString>, Failure> {
    let Some(arg) = options_in_file(role).find(|arg| arg.get_long() == Some(key)) else {
        let names: Vec<&str> =
            options_in_file(role).filter(|arg| !arg.is_hide_set()).filter_map(Arg::get_long).collect();
        let what = format!("{}: `{key}` is not a flag of `{}`", path.display(), role.get_name());
        return Err(Failure::usage(what, format!("the keys are: {}", names.join(", "))));
    };

    let source = given.value_source(arg.get_id().as_str());
    if matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
        return Ok(Vec::new());
    }

    let flag = OsString::from(format!("--{key}"));
    let text = match value {
        Value::Boolean(is_set) if matches!(arg.get_action(), ArgAction::SetTrue) => {
            return Ok(if *is_set { vec![flag] } else { Vec::new() });
        }
        Value::String(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        _ => {
            let what =
                format!("{}: `{key}` must be a single value that is valid for the flag", path.display());
            return Err(Failure::usage(what, format!("holdfast {} --help", role.get_name())));
        }
    };
    Ok(vec![flag, OsString::from(text)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cli::{Cli, Command as Parsed},
        roles::{Role, server::ServerArgs},
    };
    use clap::{CommandFactory as _, Parser as _};
    use holdfast_golden::assert_wording;

    fn line(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    fn server(text: &str, more: &[&str]) -> Result<ServerArgs, Failure> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("server.toml");
        std::fs::write(&path, text).expect("written");
        let path = path.display().to_string();
        let words = [&["holdfast", "server", "--config", &path], more].concat();
        let cli = Cli::try_parse_from(extend(Cli::command, line(&words))?)
            .map_err(|error| Failure::usage_of(&error))?;
        match cli.command {
            Parsed::Role(role) => match *role {
                Role::Server(args) => Ok(args),
                other => panic!("{other:?}"),
            },
            Parsed::Daily(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn config_file_supplies_unset_flags() {
        let args = server("data-dir = \"/var/lib/hf\"\nlisten = \"127.0.0.1:1\"\n", &[]).expect("good");
        assert_eq!(args.common.data_dir, Path::new("/var/lib/hf"));
        assert_eq!(args.listen.port(), 1);
        let args = server("listen = \"127.0.0.1:1\"\n", &["--listen", "127.0.0.1:2"]).expect("good");
        assert_eq!(args.listen.port(), 2, "the command line is stronger");
    }

    #[test]
    fn config_errors_include_location() {
        let error = |text: &str| {
            let failure = server(text, &[]).expect_err("refused");
            assert_eq!(failure.exit, 2);
            failure.problem.detail.clone()
        };
        let message = error("listne = \"127.0.0.1:1\"\n");
        assert_wording!("unknown flag", message);
        assert!(message.contains("server.toml"), "{message}");
        assert!(error("listen = \n").contains("line 1"), "{}", error("listen = \n"));
        assert_wording!("list for a single value", error("listen = [1]\n"));
        assert!(error("listen = \"nowhere\"\n").contains("nowhere"));
        assert_wording!("file names another file", error("config = \"other.toml\"\n"));
    }

    #[test]
    fn config_syntax_errors_quote_no_password() {
        for line in ["log = postgres://ann:hunter2@db/log", "log = \"postgres://ann:hunter2@db/log"] {
            let failure = server(&format!("# The log.\n{line}\n"), &[]).expect_err("refused").text();
            assert!(failure.contains("line 2, column ") && !failure.contains("hunter2"), "{failure}");
        }
    }

    #[test]
    fn other_commands_and_invalid_args_pass_unchanged() {
        for words in [&["holdfast", "ps"][..], &["holdfast", "server", "--nonsense"], &["holdfast"]] {
            assert_eq!(extend(Cli::command, line(words)).expect("nothing to do"), line(words));
        }
    }
}
