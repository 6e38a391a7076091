//! The whole command line: the global options, and the commands of users and of roles.

#[cfg(test)]
mod advice_tests;
pub mod global_flags;
mod habits;
mod help_pages;
pub mod hide_passwords;
#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod tests;

use crate::{
    args::{Global, HELP_COLUMNS},
    commands::Daily,
};
use clap::{ArgMatches, Parser, Subcommand, error::ErrorKind};
use std::ffi::OsString;

/// Holdfast runs your apps on your own servers
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, max_term_width = HELP_COLUMNS, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    #[cfg(feature = "roles")]
    #[command(flatten)]
    Role(Box<crate::roles::Role>),
    #[command(flatten)]
    Daily(Daily),
}

/// The command line with the pages of its help.
pub fn with_help() -> clap::Command {
    help_pages::prepare(<Cli as clap::CommandFactory>::command())
}

/// Parses a command line.
///
/// # Errors
/// The line is invalid, or it asks for help, which clap returns as an error.
pub fn parse(line: &[OsString]) -> Result<(Cli, ArgMatches), clap::Error> {
    let help = [ErrorKind::DisplayHelp, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
    let matches = match <Cli as clap::CommandFactory>::command().try_get_matches_from(line) {
        Err(error) if help.contains(&error.kind()) => with_help().try_get_matches_from(line)?,
        parsed => parsed.map_err(|error| habits::with_tip(error, line))?,
    };
    Ok((<Cli as clap::FromArgMatches>::from_arg_matches(&matches)?, matches))
}
