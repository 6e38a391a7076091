//! Commands of the client, one file for each: its arguments, and what it does.
//!
//! Writes go through [`write`](mod@write), which sends once and reports the outcome; [`write_progress`] waits for what
//! a write starts.

pub mod apply_deploy_rollback;
mod apps;
mod audit;
mod backups;
mod certificates;
mod channels;
mod cluster;
pub mod completion;
mod compose_notes;
mod config;
pub mod confirm;
mod confirm_text;
mod consent;
mod contexts;
mod data_questions;
mod db;
mod delete;
mod deploy_progress;
mod deploy_result;
mod dns;
mod doctor;
mod domain;
mod envs_status;
mod events;
mod exec;
mod explain;
mod git;
pub mod help;
mod images;
mod incidents;
mod init_from_compose;
mod join_token;
mod layers;
mod login;
mod logs;
mod maintenance;
mod memory_caps;
mod microvms;
mod moves;
mod next_step;
mod node_label_drain;
mod node_links;
mod nodes;
#[cfg(feature = "roles")]
mod offline;
mod open_browser;
mod orgs;
mod preview_manifest;
mod process_name;
mod project_questions;
mod ps_top;
mod quotas;
mod registries;
mod requests;
mod role_scopes;
mod routes_and_grants;
mod scale_restart;
mod second_factor;
mod secrets;
mod setup;
mod short_ids;
mod stop_start;
mod tasks;
mod tokens_whoami;
mod undelete;
mod upgrade;
mod urls;
mod users;
mod vars;
mod version;
mod views;
mod volumes;
mod wait;
mod webhooks;
#[cfg(not(feature = "roles"))]
pub mod without_roles;
mod write;
mod write_progress;

#[cfg(test)]
pub use config::SAMPLES as CONFIG_SAMPLES;

use crate::{
    args::{
        Global, OptionalVerb,
        declarations::{GlobalFlag, Group, Listing, Mode, Uses, ValueMode},
    },
    context::Context,
    failure::Failure,
    output,
};
use clap::Subcommand;
use holdfast_api::routes;
use holdfast_types::{DurationMs, Name};
use std::path::PathBuf;

/// Commands of users and scripts.
#[derive(Debug, Subcommand)]
pub enum Daily {
    /// Write a holdfast.toml from a Compose file, a Dockerfile or a Procfile
    #[command(add = Uses::LOCAL | GlobalFlag::App)]
    #[command(add = Listing::daily(Group::Deploy, 10))]
    Init(init_from_compose::InitArgs),
    /// Show what would change, then build and deploy the app in this folder
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Deploy, 20))]
    Apply(Box<apply_deploy_rollback::ApplyArgs>),
    /// Deploy a container image, as a new app or as a new release of an app
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Deploy, 40))]
    Deploy(apply_deploy_rollback::DeployArgs),
    /// Update databases and other images with data to the newest image of their tag
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::new(Group::Deploy, 65))]
    Pull(apply_deploy_rollback::PullArgs),
    /// Deploy each push to a branch of a Git repository
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Deploy, 30))]
    Git(OptionalVerb<git::GitVerb>),
    /// Show how your app is doing, or all apps if this folder has none
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 10))]
    Status,
    /// Print the address of an app, and open it in a browser
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 70))]
    Open {
        /// The process [default: web, else the first with an HTTP route]
        #[arg(value_parser = process_name::parse)]
        process: Option<Name>,
    },
    /// Explain why a process, an instance or a route is in its current state
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Look, 20))]
    Explain {
        /// A process, an instance or a route [default: everything]
        what: Option<String>,
    },
    /// List the running instances of your app
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 40))]
    Ps {
        /// Also list stopped instances
        #[arg(long, short)]
        all: bool,
    },
    /// Show what instances use: CPU, memory, network and scratch space
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Look, 50))]
    Top,
    /// Print the logs of your app
    #[command(after_help = "On a terminal, control sequences other than colours are escaped.")]
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 30))]
    Logs(Box<logs::LogsArgs>),
    /// Run a command in a running instance
    #[command(after_help = "Holdfast exits with the exit code of that command.")]
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 80))]
    Exec(exec::ExecArgs),
    /// Open a shell in a running instance
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    #[command(add = Listing::new(Group::Look, 90))]
    Shell(exec::ShellArgs),
    /// Run a one-off command in a new instance
    #[command(after_help = "Holdfast exits with the exit code of that command.")]
    #[command(add = Uses::WRITE | Uses::ENV)]
    #[command(add = Listing::daily(Group::Look, 100))]
    Run(exec::RunArgs),
    /// Forward a port of this machine to an instance
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    #[command(add = Listing::new(Group::Look, 110))]
    PortForward(exec::port_forward::PortForwardArgs),
    /// Set how many instances of a process run, or how much memory each gets
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Change, 40))]
    Scale {
        /// Each process and its number, as in web=3; with --memory the number may be left out
        #[arg(value_name = "PROCESS=N", required_unless_present = "memory", value_parser = scale_restart::scale_of)]
        to: Vec<(Name, Option<u32>)>,
        /// The memory cap of each instance, as in 256Mi, or `default` for that of the manifest
        #[arg(long, value_name = "SIZE", value_parser = memory_caps::cap_of)]
        memory: Option<memory_caps::CapArg>,
        /// Nothing is asked, but scripts for earlier versions pass this
        #[arg(long, short, hide = true)]
        yes: bool,
    },
    /// Show what processes reserve and use of memory, and make room for more apps
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Change, 50))]
    Memory(OptionalVerb<memory_caps::MemoryVerb>),
    /// Stop your app or some of its processes, and keep its data
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Change, 70))]
    Stop {
        /// The processes [default: the whole environment, with its schedules]
        #[arg(value_name = "PROCESS", value_parser = process_name::parse)]
        processes: Vec<Name>,
    },
    /// Start a stopped app or process again, with as many instances as before
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Change, 80))]
    Start {
        /// The processes [default: the whole environment, with its schedules]
        #[arg(value_name = "PROCESS", value_parser = process_name::parse)]
        processes: Vec<Name>,
    },
    /// Close your site to visitors for a while, and still see it yourself
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Change, 85))]
    Maintenance(OptionalVerb<maintenance::MaintenanceVerb>),
    /// Restart your app or one process, one instance at a time
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Change, 60))]
    Restart {
        /// The process [default: all]
        #[arg(value_parser = process_name::parse)]
        process: Option<Name>,
    },
    /// Go back to an earlier release
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::daily(Group::Deploy, 60))]
    Rollback(apply_deploy_rollback::RollbackArgs),
    /// List, run and pause tasks, such as scheduled jobs and migrations
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Change, 90))]
    Tasks(OptionalVerb<tasks::TasksVerb>),
    /// List the releases of your app
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Deploy, 50))]
    Releases,
    /// List what has happened, in the whole cluster or to one app
    #[command(add = Uses::READ | GlobalFlag::App | GlobalFlag::Env)]
    #[command(add = Listing::new(Group::Look, 60))]
    Events(events::EventsArgs),
    /// Show what was broken, from when to when, and what changed just before
    #[command(add = Uses::READ | Uses::ORG | GlobalFlag::App | GlobalFlag::Env)]
    #[command(add = Listing::new(Group::Look, 55))]
    Incidents(incidents::IncidentsArgs),
    /// Show the audit log
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Operate, 110))]
    Audit(audit::AuditArgs),
    /// Wait until a deploy has ended, an app is healthy or the server is ready
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::Deploy, 70))]
    Wait {
        /// What to wait for: `converged` (no change of the app is under way), `healthy` (the app is healthy), `ready`
        /// (the server is ready), the id of a deploy, or the number of an event
        #[arg(default_value = "converged")]
        #[arg(add = ValueMode { label: wait::cluster_wide_label, uses: Uses::READ })]
        what: String,
    },
    /// List, show and delete apps
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Deploy, 80))]
    Apps(OptionalVerb<apps::AppsVerb>),
    /// List and delete the environments of an app, such as staging and previews
    #[command(add = Uses::READ | Uses::APP)]
    #[command(add = Listing::new(Group::Deploy, 90))]
    Envs(OptionalVerb<envs_status::EnvsVerb>),
    /// Bring back an app, an environment or a volume that was deleted in the last 48 hours
    #[command(add = Uses::READ | Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::new(Group::Deploy, 100))]
    Undelete(undelete::UndeleteArgs),
    /// List routes, and share host names with other environments
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::AddressesAndData, 10))]
    Routes(OptionalVerb<routes_and_grants::RoutesVerb>),
    /// Show or set the domain below which apps get their generated names
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::AddressesAndData, 20))]
    Domain(OptionalVerb<domain::DomainVerb>),
    /// Print the DNS records that your apps need
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::AddressesAndData, 30))]
    Dns,
    /// List, upload and renew TLS certificates
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::AddressesAndData, 40))]
    Certs(OptionalVerb<certificates::CertsVerb>),
    /// List, add, drain and remove the machines that run apps
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Operate, 40))]
    Nodes(OptionalVerb<nodes::NodesVerb>),
    /// Show how much disk space images use, and remove pushed images
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Operate, 100))]
    Images {
        /// List the images that were pushed for an app instead
        #[arg(long, conflicts_with = "node")]
        #[arg(add = Mode(Uses::READ | Uses::APP))]
        pushed: bool,
        /// Remove the pushed image with this digest or tag; its releases can no longer be rolled back to
        #[arg(long, value_name = "IMAGE", conflicts_with_all = ["node", "pushed"])]
        #[arg(add = Mode(Uses::WRITE | Uses::APP))]
        remove: Option<String>,
        /// Only show this node
        #[arg(long)]
        node: Option<String>,
    },
    /// List and set environment variables
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Change, 10))]
    Vars(OptionalVerb<vars::VarsVerb>),
    /// List and set secrets, such as passwords and API keys
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::daily(Group::Change, 20))]
    Secrets(OptionalVerb<secrets::SecretsVerb>),
    /// Open, export, restore and upgrade your PostgreSQL databases
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::AddressesAndData, 50))]
    Db(OptionalVerb<db::DbVerb>),
    /// Manage volumes, their snapshots and their backups
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::AddressesAndData, 60))]
    Volumes(OptionalVerb<volumes::VolumesVerb>),
    /// Get back files that an earlier instance has written outside of volumes
    ///
    /// The layer of an instance that was replaced or stopped is kept for 48 hours, unless its machine is short of room.
    #[command(add = Uses::READ | Uses::ENV)]
    #[command(add = Listing::new(Group::AddressesAndData, 62))]
    Layers(OptionalVerb<layers::LayersVerb>),
    /// Move your app to another machine with its data, or show its moves
    ///
    /// The volumes are copied while the app runs. Then it stops for a moment, in which HTTP requests wait, and starts on
    /// the new machine. Nothing is lost, and no backup store is needed. Without --to, this lists the moves, or with
    /// --wait follows the one that is under way.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    #[command(add = Listing::new(Group::AddressesAndData, 65))]
    Move(moves::MoveArgs),
    /// Back up the whole cluster, and recover it on a new machine
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::AddressesAndData, 70))]
    Backups(OptionalVerb<backups::BackupsVerb>),
    /// List and create orgs, which keep the apps of different teams apart
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Access, 60))]
    Orgs(OptionalVerb<orgs::OrgsVerb>),
    /// Create and revoke API tokens, for example for CI
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Access, 80))]
    Tokens(OptionalVerb<tokens_whoami::TokensVerb>),
    /// Create users, and give them roles
    #[command(alias = "members")]
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Access, 70))]
    Users(OptionalVerb<users::UsersVerb>),
    /// Log in to image registries, so that apps can use private images
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Access, 90))]
    Registries(OptionalVerb<registries::RegistriesVerb>),
    /// Limit the memory, disk space and instances of an org or an app
    #[command(add = Uses::READ | Uses::APP)]
    #[command(add = Listing::new(Group::Operate, 80))]
    Quotas(OptionalVerb<quotas::QuotasVerb>),
    /// Make the apps of an org, or one environment, run in microVMs
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Operate, 90))]
    Microvms(OptionalVerb<microvms::MicrovmsVerb>),
    /// Send events to other services with webhooks
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Operate, 70))]
    Webhooks(OptionalVerb<webhooks::WebhooksVerb>),
    /// Choose where alerts are sent, such as e-mail, a phone or a chat
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Operate, 60))]
    Channels(OptionalVerb<channels::ChannelsVerb>),
    /// Switch between the servers that you have logged in to
    #[command(add = Uses::LOCAL | GlobalFlag::Wide)]
    #[command(add = Listing::new(Group::Access, 40))]
    Contexts(OptionalVerb<contexts::ContextsVerb>),
    /// Choose what a project may read outside its folder
    #[command(add = Uses::LOCAL | GlobalFlag::Wide)]
    #[command(add = Listing::new(Group::Access, 50))]
    Consent(OptionalVerb<consent::ConsentVerb>),
    /// Log in to a server with your name and password
    #[command(add = Uses::LOCAL | GlobalFlag::Server | GlobalFlag::Context | GlobalFlag::Timeout
        | GlobalFlag::RequestId)]
    #[command(add = Listing::new(Group::Access, 10))]
    Login(login::LoginArgs),
    /// Log out, which revokes and deletes the saved token
    #[command(add = Uses::WRITE)]
    #[command(add = Listing::new(Group::Access, 20))]
    Logout,
    /// Find out whether a command whose answer was lost has taken effect
    #[command(subcommand)]
    #[command(add = Listing::new(Group::Operate, 120))]
    Requests(requests::RequestsVerb),
    /// Manage the servers of the cluster, and the backups of their log
    #[command(subcommand)]
    #[command(add = Listing::new(Group::Operate, 50))]
    Cluster(cluster::ClusterVerb),
    /// Manage configuration values that apps can read while they run
    #[command(subcommand)]
    #[command(add = Listing::new(Group::Change, 30))]
    Config(Box<config::ConfigVerb>),
    /// Read and verify the event log on a server's disk
    #[cfg(feature = "roles")]
    #[command(subcommand)]
    #[command(add = Listing::new(Group::Operate, 130))]
    Log(offline::log_inspect::LogVerb),
    /// Verify or rebuild the views that a server derives from its event log
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Operate, 140))]
    Views(OptionalVerb<views::ViewsVerb>),
    /// Install Holdfast on a server over SSH, or add a server to your cluster
    #[command(add = Uses::LOCAL)]
    #[command(add = Listing::new(Group::Operate, 10))]
    Setup(Box<setup::SetupArgs>),
    /// Upgrade Holdfast on all hosts, one after the other, while apps keep running
    #[command(add = Uses::WRITE | Uses::WAIT)]
    #[command(add = Listing::new(Group::Operate, 20))]
    Upgrade(Box<upgrade::UpgradeArgs>),
    /// Check this machine and the server for problems
    #[command(add = Uses::READ | Uses::ORG)]
    #[command(add = Listing::new(Group::Operate, 30))]
    Doctor {
        /// The data directory of a role [default: .holdfast, or that of the package]
        #[arg(long, env = "HOLDFAST_DATA_DIR", value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// The DNS server that is asked for the hosts of routes, as in 192.0.2.53:53 [default: the resolver of the
        /// system]
        #[arg(long, value_name = "ADDRESS")]
        resolver: Option<std::net::SocketAddr>,
    },
    /// Print the script that sets up completion with Tab in your shell
    #[command(add = Uses::NONE)]
    #[command(add = Listing::new(Group::Program, 20))]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the JSON Schema of holdfast.toml, for editors
    #[command(add = Uses::NONE)]
    #[command(add = Listing::new(Group::Program, 30))]
    Schema,
    /// Write manual pages to a directory
    #[command(hide = true)]
    #[command(add = Uses::NONE)]
    Manual { dir: PathBuf },
    /// Show who you are, and what you may do where
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Access, 30))]
    Whoami,
    /// Show the versions of this program and of the server
    #[command(add = Uses::READ)]
    #[command(add = Listing::new(Group::Program, 10))]
    Version,
    /// Show the help of a command, or explain an error code
    #[command(add = Uses::NONE)]
    #[command(add = Listing::new(Group::Program, 40))]
    Help {
        /// A command, as in `config set`, or an error code [default: list the daily commands]
        topic: Vec<String>,
        /// List all commands, and the options that they share
        #[arg(long, short, conflicts_with = "topic")]
        all: bool,
    },
}

/// Runs one command. `cli` builds the definition of the whole command line, which help, completion and the manual need.
pub fn run(command: Daily, global: Global, cli: fn() -> clap::Command) -> Result<(), Failure> {
    // These commands need no server, and so neither a context nor an async runtime.
    let command = match command {
        Daily::Contexts(OptionalVerb { verb }) => return contexts::run(verb, &global),
        Daily::Consent(OptionalVerb { verb }) => return consent::run(verb, &global),
        Daily::Init(args) => return init_from_compose::init(&args, &global),
        // `print_all` exits the process.
        Daily::Help { all: true, .. } => help::print_all(cli()),
        Daily::Help { topic, .. } => return help::run(cli(), &topic),
        Daily::Completion { shell } => return completion::print_script(shell),
        Daily::Schema => {
            output::raw(format!("{:#}\n", crate::manifest::file_schema()).as_bytes());
            return Ok(());
        }
        Daily::Manual { dir } => {
            return clap_mangen::generate_to(cli(), &dir)
                .map_err(|error| Failure::local(format!("{}: {error}", dir.display())));
        }
        command => command,
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::local(format!("cannot start the async runtime: {error}")))?;
    let is_attached =
        matches!(command, Daily::Exec(_) | Daily::Shell(_) | Daily::Run(exec::RunArgs { detach: false, .. }));
    let reads_input = is_attached || matches!(command, Daily::Db(_));

    let result = holdfast_os::block_on(&runtime, async {
        // `offline::run` runs a command that works without a server, and returns any other command unchanged.
        #[cfg(feature = "roles")]
        let Some(command) = offline::run(command, global.form()).await? else { return Ok(()) };
        #[cfg(not(feature = "roles"))]
        without_roles::check(&command)?;
        with_context(command, &global).await
    });

    // Dropping a runtime waits for a pending read of standard input, which cannot be cancelled. Skip that wait.
    if reads_input {
        runtime.shutdown_background();
    }

    // An attached command passes on the exit code of the remote program. Failures of Holdfast itself get a distinct
    // code, so that a script can tell the two apart.
    result.map_err(|failure| if is_attached { failure.with_exit(exec::FAILED) } else { failure })
}

/// Runs a command that needs a server. If the command fails, adds advice on what to do next.
async fn with_context(command: Daily, global: &Global) -> Result<(), Failure> {
    let mut context = Context::new(global)?;
    context.is_live =
        may_follow_deploy(&command) && context.form.is_text() && !global.verbose && output::is_interactive();
    context.builds_remotely = matches!(&command, Daily::Apply(args) if args.remote);
    if is_about_one_server(&command) {
        context.client = context.client.without_failover();
    }
    let is_login = matches!(command, Daily::Login(_));
    let list_command = next_step::list_command(&command);

    let result = dispatch(command, &context, global).await;
    context.finish();

    // Warn if the server has answered from data that may be stale.
    if let Some(age_ms_text) = context.client.age() {
        let staleness = match age_ms_text.parse().map(DurationMs::from_ms) {
            Ok(age) => format!("may be up to {age} old"),
            Err(_) => "is of unknown age".to_owned(),
        };
        output::note(&format!("this server's data {staleness}; other servers may have newer data"));
    }

    let Err(failure) = result else { return Ok(()) };
    let failure = next_step::with_step(failure, &context, list_command);
    let app = None;
    let failure = context.with_advice(app, failure);

    // A refused login means a wrong password, so the explanation about tokens does not apply.
    if is_login { Err(failure) } else { Err(context.with_login_explanation(failure)) }
}

/// Whether a command may wait for a deploy, and so can show its progress live.
fn may_follow_deploy(command: &Daily) -> bool {
    matches!(
        command,
        Daily::Apply(_)
            | Daily::Deploy(_)
            | Daily::Pull(_)
            | Daily::Db(_)
            | Daily::Git(_)
            | Daily::Rollback(_)
            | Daily::Maintenance(_)
            | Daily::Move(_)
            | Daily::Restart { .. }
            | Daily::Scale { .. }
            | Daily::Stop { .. }
            | Daily::Start { .. }
            | Daily::Secrets(_)
            | Daily::Undelete(_)
            | Daily::Vars(_)
            | Daily::Wait { .. }
    )
}

/// Whether a command is about the very server that it is sent to, and so must not fail over to another.
fn is_about_one_server(command: &Daily) -> bool {
    match command {
        Daily::Wait { what } => what == "ready",
        Daily::Cluster(cluster::ClusterVerb::Fence(args)) => args.node.is_none(),
        Daily::Cluster(cluster::ClusterVerb::Snapshot) | Daily::Views(_) => true,
        _ => false,
    }
}

/// Calls the function that implements a command.
async fn dispatch(command: Daily, context: &Context, global: &Global) -> Result<(), Failure> {
    match command {
        Daily::Apply(args) => apply_deploy_rollback::apply(context, global, *args).await,
        Daily::Deploy(args) => apply_deploy_rollback::deploy(context, args).await,
        Daily::Pull(args) => apply_deploy_rollback::pull(context, args).await,
        Daily::Git(OptionalVerb { verb }) => git::run(context, verb).await,

        Daily::Status => envs_status::status(context).await,
        Daily::Open { process } => open_browser::open(context, process).await,
        Daily::Explain { what } => explain::run(context, what.as_deref()).await,
        Daily::Ps { all } => ps_top::ps(context, all).await,
        Daily::Top => ps_top::top(context).await,
        Daily::Logs(args) => logs::run(context, *args).await,
        Daily::Exec(args) => exec::exec(context, args).await,
        Daily::Run(args) => exec::run(context, args).await,
        Daily::Shell(args) => exec::shell(context, args).await,
        Daily::PortForward(args) => exec::port_forward::run(context, args).await,

        Daily::Scale { to, memory, .. } => scale_restart::scale(context, to, memory).await,
        Daily::Memory(OptionalVerb { verb }) => memory_caps::run(context, verb).await,
        Daily::Stop { processes } => stop_start::stop(context, processes).await,
        Daily::Start { processes } => stop_start::start(context, processes).await,
        Daily::Maintenance(OptionalVerb { verb }) => maintenance::run(context, verb).await,
        Daily::Restart { process } => scale_restart::restart(context, process).await,
        Daily::Rollback(args) => apply_deploy_rollback::rollback(context, args).await,
        Daily::Releases => context.list(routes::RELEASES, &context.environment()?.names()).await,
        Daily::Tasks(OptionalVerb { verb }) => tasks::run(context, verb).await,

        Daily::Events(args) => events::run(context, args).await,
        Daily::Incidents(args) => {
            incidents::run(context, global.typed.app.as_ref(), global.typed.env.as_ref(), args).await
        }
        Daily::Audit(args) => audit::run(context, args).await,
        Daily::Wait { what } => wait::run(context, &what).await,
        Daily::Undelete(args) => undelete::run(context, global, args).await,
        Daily::Apps(OptionalVerb { verb }) => apps::run(context, verb).await,
        Daily::Envs(OptionalVerb { verb }) => envs_status::run(context, verb).await,
        Daily::Routes(OptionalVerb { verb }) => routes_and_grants::run(context, verb).await,
        Daily::Images { remove: Some(image), .. } => images::remove(context, &image).await,
        Daily::Images { pushed: true, .. } => images::pushed(context).await,
        Daily::Images { node, .. } => images::run(context, node.as_deref()).await,
        Daily::Nodes(OptionalVerb { verb }) => nodes::run(context, verb).await,

        Daily::Vars(OptionalVerb { verb }) => vars::run(context, verb).await,
        Daily::Secrets(OptionalVerb { verb }) => secrets::run(context, verb).await,
        Daily::Db(OptionalVerb { verb }) => db::run(context, verb).await,
        Daily::Volumes(OptionalVerb { verb }) => volumes::run(context, verb).await,
        Daily::Layers(OptionalVerb { verb }) => layers::run(context, verb).await,
        Daily::Move(args) => moves::run(context, args).await,
        Daily::Backups(OptionalVerb { verb }) => backups::run(context, verb).await,

        Daily::Tokens(OptionalVerb { verb }) => tokens_whoami::run(context, global, verb).await,
        Daily::Users(OptionalVerb { verb }) => users::run(context, global, verb).await,
        Daily::Orgs(OptionalVerb { verb }) => orgs::run(context, verb).await,
        Daily::Registries(OptionalVerb { verb }) => registries::run(context, verb).await,
        Daily::Quotas(OptionalVerb { verb }) => quotas::run(context, global.typed.app.as_ref(), verb).await,
        Daily::Microvms(OptionalVerb { verb }) => microvms::run(context, verb).await,
        Daily::Webhooks(OptionalVerb { verb }) => webhooks::run(context, verb).await,
        Daily::Certs(OptionalVerb { verb }) => certificates::run(context, verb).await,
        Daily::Channels(OptionalVerb { verb }) => channels::run(context, verb).await,
        Daily::Login(args) => login::login(context, global, args).await,
        Daily::Logout => login::logout(context, global).await,

        Daily::Requests(verb) => requests::run(context, verb).await,
        Daily::Cluster(verb) => cluster::run(context, verb).await,
        Daily::Config(verb) => config::run(context, *verb).await,
        Daily::Views(OptionalVerb { verb }) => views::run(context, verb).await,
        Daily::Setup(args) => setup::run(context, global, &args.with_sorted_positionals()?).await,
        Daily::Upgrade(args) => upgrade::run(context, *args).await,
        Daily::Whoami => tokens_whoami::whoami(context).await,
        Daily::Version => version::run(context).await,
        Daily::Domain(OptionalVerb { verb }) => domain::run(context, verb).await,
        Daily::Dns => dns::run(context).await,
        Daily::Doctor { data_dir, resolver } => {
            let data_dir = data_dir.unwrap_or_else(|| doctor::default_data_dir().to_owned());
            doctor::run(context, &data_dir, resolver).await;
            Ok(())
        }

        #[cfg(feature = "roles")]
        Daily::Log(_) => unreachable!("it was run offline"),
        Daily::Init(_)
        | Daily::Completion { .. }
        | Daily::Consent(_)
        | Daily::Contexts(_)
        | Daily::Manual { .. }
        | Daily::Schema
        | Daily::Help { .. } => {
            unreachable!("they need no server and were run before")
        }
    }
}
