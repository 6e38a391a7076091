//! The `holdfast` program: the command line, and the roles of a machine.
//!
//! This crate wires the others together and prints; it decides nothing. Commands talk to a server through `api`; roles
//! are implemented in `server`, `agent` and `edge`.

mod args;
mod commands;
mod context;
mod failure;
mod files;
mod interrupt;
mod manifest;
mod output;
mod password;
mod roles;

use clap::{FromArgMatches as _, parser::ValueSource};
use failure::Failure;
use output::Form;
use std::{env::args_os, process::ExitCode};

/// A request to a server allocates some hundred times, on whichever core it is at: the system's allocator took a
/// fifth of the time of a write (docs/decisions/0032-allocator.md).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let form = if args_os().any(|arg| arg == "--json") { Form::Json } else { Form::Text };
    let line = match roles::config_file::extend(args_os().collect()) {
        Ok(line) => line,
        Err(failure) => return failure.report(form),
    };
    let parsed = commands::help::grouped()
        .try_get_matches_from(line)
        .and_then(|matches| Ok((args::Cli::from_arg_matches(&matches)?, matches)));
    let (mut cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) if form.is_text() || !error.use_stderr() => error.exit(),
        Err(error) => return Failure::usage_of(&error).report(Form::Json),
    };
    let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    cli.global.prefer_flags(["context", "server", "token"].map(is_flag));
    cli.global.typed_app = cli.global.app.clone().filter(|_| is_flag("app"));
    let form = cli.global.form();
    let outcome = match cli.command {
        args::Command::Role(role) => roles::run(*role, cli.global, &matches),
        args::Command::Daily(command) => commands::run(command, cli.global),
    };
    outcome.map_or_else(|failure| failure.report(form), |()| ExitCode::SUCCESS)
}
