//! The whole command line: the global options, and the commands of users and of roles.

#[cfg(test)]
mod advice_tests;
pub mod global_flags;
pub mod hide_passwords;
#[cfg(test)]
mod tests;

use crate::{
    args::{Global, HELP_COLUMNS},
    commands::Daily,
};
use clap::{Parser, Subcommand};

/// Run container images, route traffic to them, and keep serving when parts of the platform fail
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
