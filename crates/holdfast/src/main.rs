//! The `holdfast` program: the command line, and the roles of a machine.
//!
//! This crate wires the others together and prints; it decides nothing. Commands talk to a server through `api`; roles
//! are implemented in `server`, `agent` and `edge`. Without the feature `roles` only the command line is built, which
//! must also compile on macOS (docs/internals/code.md).

#![cfg_attr(not(feature = "roles"), allow(dead_code, reason = "only roles use some shared functions"))]

mod args;
mod cli;
mod commands;
mod consent;
mod context;
mod failure;
mod files;
mod images;
mod interrupt;
mod manifest;
mod node_names;
mod output;
mod password;
#[cfg(feature = "roles")]
mod prerelease_data;
mod prompt;
mod release;
#[cfg(feature = "roles")]
mod roles;

use cli::{Command, global_flags, hide_passwords};
use failure::Failure;
use output::Form;
use std::{env::args_os, process::ExitCode};

/// A request to a server allocates some hundred times, on whichever core it is at: the system's allocator took a
/// fifth of the time of a write (docs/internals/code.md).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // If a shell has started this program for tab completion, this prints the candidates and exits.
    commands::completion::answer_shell(cli::with_help);

    // Errors in the arguments must respect `--json` too, so look for that flag before parsing.
    let error_form = if args_os().any(|arg| arg == "--json") { Form::Json } else { Form::Text };
    let arguments = match arguments() {
        Ok(arguments) => arguments,
        Err(failure) => return failure.report(error_form),
    };
    let (mut cli, matches) = match hide_passwords::parse(&arguments, cli::parse) {
        Ok(parsed) => parsed,
        #[cfg(not(feature = "roles"))]
        Err(error) if let Some(failure) = commands::without_roles::absent_command_failure(&error) => {
            return failure.report(error_form);
        }
        // Clap returns `--help` and `--version` as errors that go to stdout. Those are never printed as JSON.
        Err(error) if error_form.is_text() || !error.use_stderr() => error.exit(),
        Err(error) => return Failure::usage_of(&error).report(Form::Json),
    };

    cli.global.record_typed_flags(&matches);
    let form = cli.global.form();
    output::set_detail(output::Detail { verbose: cli.global.verbose, wide: cli.global.wide });

    let outcome = match cli.command {
        #[cfg(feature = "roles")]
        Command::Role(role) => roles::run(*role, cli.global, &matches),
        Command::Daily(command) => commands::run(command, cli.global, cli::with_help),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(form),
    }
}

/// Returns the program's arguments. For a role, the options from its configuration file are added.
fn arguments() -> Result<Vec<std::ffi::OsString>, Failure> {
    let arguments: Vec<_> = args_os().collect();
    global_flags::check(&arguments)?;

    #[cfg(feature = "roles")]
    let arguments = roles::config_file::extend(<cli::Cli as clap::CommandFactory>::command, arguments)?;
    Ok(arguments)
}
