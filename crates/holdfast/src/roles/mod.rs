//! The roles of a machine, each a process of its own; `up` starts one of each and supervises them.
//!
//! A role that cannot start says why in one sentence and exits with 1. A running role stops in order on SIGTERM or
//! SIGINT and exits with 0.

mod acme;
mod agent;
pub mod config_file;
pub mod database;
mod edge;
mod host_memory;
pub mod identity;
mod installer;
mod join;
mod log_backup_options;
mod login_providers;
pub mod machine;
pub mod offline_log;
pub mod options;
mod overlay;
pub mod owner_token;
mod ports;
pub mod process;
pub mod recovery_plan;
mod sd_notify;
pub mod server;
mod supervised_child;
mod up;

use crate::{
    args::{
        Global,
        declarations::{GlobalFlag, Group, Listing, Uses},
    },
    failure::Failure,
    images::builder,
};
use clap::{ArgMatches, Subcommand};
use std::path::PathBuf;

/// The roles of a machine.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "there is one in a process")]
pub enum Role {
    /// Run all of Holdfast on this machine: the server, the agent and the edge
    #[command(add = Uses::LOCAL | GlobalFlag::Context | GlobalFlag::Token | GlobalFlag::Timeout)]
    #[command(add = Listing::new(Group::Roles, 10))]
    Up(Box<up::UpArgs>),
    /// Add this machine to a cluster, and start Holdfast on it
    #[command(add = Uses::LOCAL | GlobalFlag::Server | GlobalFlag::Token | GlobalFlag::Timeout)]
    #[command(add = Listing::new(Group::Roles, 20))]
    Join(Box<join::JoinArgs>),
    /// Run only the server, which keeps the state and decides what runs where
    #[command(add = Uses::LOCAL)]
    #[command(add = Listing::new(Group::Roles, 30))]
    Server(server::ServerArgs),
    /// Run only the agent, which runs instances on this machine
    #[command(add = Uses::LOCAL | GlobalFlag::Server)]
    #[command(add = Listing::new(Group::Roles, 40))]
    Agent(agent::AgentArgs),
    /// Run only the edge, which routes connections to instances
    #[command(add = Uses::LOCAL | GlobalFlag::Server)]
    #[command(add = Listing::new(Group::Roles, 50))]
    Edge(edge::EdgeArgs),
    /// Resolve names for the instances of an agent; started by the agent
    #[command(hide = true)]
    #[command(add = Uses::LOCAL)]
    Resolver {
        /// The directory that the agent has prepared
        directory: PathBuf,
    },
    /// Build images inside a container; started by the agent
    #[command(hide = true)]
    #[command(add = Uses::LOCAL)]
    Builder {
        /// The part of the work that this process does [default: all]
        part: Option<builder::Part>,
    },
}

/// The roles as subcommands, each with its own options and without the global ones.
fn commands() -> clap::Command {
    Role::augment_subcommands(clap::Command::new("holdfast"))
}

/// Runs a role until it is stopped. `command_line` is the parsed command line with all its subcommands.
pub fn run(role: Role, global: Global, command_line: &ArgMatches) -> Result<(), Failure> {
    if matches!(role, Role::Up(_)) && global.form().is_text() {
        up::quiet_on_terminal();
    }
    crate::output::init_logging(global.form(), process::LOG_FILTER);

    // `up` starts its children as /proc/self/exe, which `ps` shows as `exe`. Set a proper name, if possible.
    let _ = std::fs::write("/proc/self/comm", "holdfast");

    // With transparent huge pages, each page that a role touches would take up 2 MiB of memory. See
    // docs/internals/code.md.
    let _ = rustix::thread::disable_transparent_huge_pages(true);

    match role {
        Role::Up(args) => up::run(*args, global, command_line),
        Role::Join(args) => join::run(*args, &global, command_line),
        Role::Server(args) => {
            let runtime = process::runtime()?;
            let result =
                holdfast_os::block_on(&runtime, server::run(args, join::shared_options(command_line)));

            // Dropping the runtime would wait for all blocking threads, even one that hangs. Limit that wait.
            runtime.shutdown_timeout(holdfast_types::limits::SERVER_DRAIN.into());
            result
        }
        Role::Agent(args) => holdfast_os::block_on(&process::runtime()?, agent::run(args, global)),
        Role::Edge(args) => holdfast_os::block_on(&process::single_thread()?, edge::run(args, global)),
        Role::Builder { part } => builder::run(part),
        Role::Resolver { directory } => holdfast_agent::resolve(&directory)
            .map_err(|error| Failure::cannot_start(error.to_string(), Some("only an agent starts this"))),
    }
}
