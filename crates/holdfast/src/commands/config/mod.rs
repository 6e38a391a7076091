//! `holdfast config`: values in namespaces, reviewed changes, rollouts, import and export.
//!
//! - `read`, `write`, `edits`: values, and how they are given on the command line.
//! - `changes`, `change_id`: changes that others review.
//! - `rollout`: releases that reach clients in stages.
//! - `namespaces`, `schema`: the settings of a namespace.
//! - `watch`, `render`, `exec`: clients that keep working without servers, over `subscription`.
//! - `import`, `export`: values in files, in the formats of `files`.

mod change_id;
mod changes;
mod edits;
mod exec;
mod export;
mod file_formats;
mod get_list_history;
mod import;
mod namespaces;
mod parse_value;
mod render;
mod rollout;
mod schema;
mod set_unset_rollback;
mod subscription;
mod template;
mod watch;

use super::confirm::ConfirmArgs;
use crate::{
    args::{OptionalVerb, YesArgs, declarations::Uses},
    context::Context,
    failure::Failure,
};
use clap::Subcommand;
use holdfast_api::ConfigRollbackRequest;
use holdfast_types::{ClientId, ConfigKey, NamespacePath, Stages};

#[derive(Debug, Subcommand)]
pub enum ConfigVerb {
    /// Print a value
    #[command(add = Uses::READ | Uses::ORG)]
    Get(get_list_history::GetArgs),
    /// List the effective values of a namespace, or all namespaces
    #[command(add = Uses::READ | Uses::ORG)]
    List(get_list_history::ListArgs),
    /// Set values atomically
    #[command(add = Uses::WRITE | Uses::ORG)]
    Set(set_unset_rollback::SetArgs),
    /// Delete values, so that inherited ones apply
    #[command(add = Uses::WRITE | Uses::ORG)]
    Unset(set_unset_rollback::UnsetArgs),
    /// Show where a value comes from, and which inherited values it overrides
    #[command(add = Uses::READ | Uses::ORG)]
    Explain {
        /// The namespace
        namespace: NamespacePath,
        /// The key
        key: ConfigKey,
        /// Explain the value that this client has during a rollout
        #[arg(long, value_name = "ID")]
        client: Option<ClientId>,
    },
    /// List the releases of a namespace, or the versions of a key
    #[command(add = Uses::READ | Uses::ORG)]
    History {
        /// The namespace
        namespace: NamespacePath,
        /// The key
        key: Option<ConfigKey>,
    },
    /// Compare two releases of a namespace, or show what a change would do
    #[command(add = Uses::READ | Uses::ORG)]
    Diff(get_list_history::DiffArgs),
    /// Draft a change for review
    #[command(add = Uses::WRITE | Uses::ORG)]
    Draft(changes::DraftArgs),
    /// List open changes
    #[command(add = Uses::READ | Uses::ORG)]
    Changes(changes::ChangesArgs),
    /// Show a change
    #[command(subcommand)]
    Change(changes::ChangeVerb),
    /// Edit a change; it becomes a draft again
    #[command(add = Uses::WRITE | Uses::ORG)]
    Edit(changes::EditArgs),
    /// Submit a change for review
    #[command(add = Uses::WRITE | Uses::ORG)]
    Submit(changes::ChangeArgs),
    /// Comment on a change
    #[command(add = Uses::WRITE | Uses::ORG)]
    Comment {
        /// The id of the change or its last characters
        change: String,
        /// The comment
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Review a change and approve it
    #[command(add = Uses::WRITE | Uses::ORG)]
    Approve(changes::ChangeArgs),
    /// Reject a change
    #[command(add = Uses::WRITE | Uses::ORG)]
    Reject {
        #[command(flatten)]
        target: changes::ChangeArgs,
        /// The reason
        #[arg(long, short = 'm', value_name = "TEXT")]
        reason: String,
    },
    /// Withdraw a change
    #[command(add = Uses::WRITE | Uses::ORG)]
    Withdraw {
        /// The id of the change or its last characters
        change: String,
        /// The reason
        #[arg(long, short = 'm', value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Schedule an approved change for publication
    #[command(add = Uses::WRITE | Uses::ORG)]
    Schedule(changes::ScheduleArgs),
    /// Publish an approved change
    #[command(add = Uses::WRITE | Uses::ORG)]
    Publish(changes::PublishArgs),
    /// Manage the staged rollout of a release
    #[command(subcommand)]
    Rollout(rollout::RolloutVerb),
    /// List the clients of a namespace with their release and health
    #[command(add = Uses::READ | Uses::ORG)]
    Clients {
        /// The namespace. This includes clients of namespaces that inherit from it
        namespace: NamespacePath,
    },
    /// Publish a change without approval; this is logged with the reason
    #[command(add = Uses::WRITE | Uses::ORG)]
    BreakGlass {
        /// The id of the change or its last characters
        change: String,
        /// The reason, for the audit log; on a terminal you are asked for it
        #[arg(long, short = 'm', value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Roll a namespace back to an earlier release
    #[command(add = Uses::WRITE | Uses::ORG)]
    Rollback {
        /// The namespace
        namespace: NamespacePath,
        /// The release, as listed by `holdfast config history`
        release: u32,
        /// A note for the history
        #[arg(long, short = 'm', value_name = "TEXT", default_value = "")]
        note: String,
        /// Publish several releases if the difference is too large for one
        #[arg(long)]
        in_steps: bool,
        /// Roll it out in these stages, as in 'canary-1;10%:10m;50%:30m' [default: all clients at once]
        #[arg(long, value_name = "STAGES", conflicts_with = "in_steps")]
        stages: Option<Stages>,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Show or set the JSON Schema of a namespace
    #[command(add = Uses::READ | Uses::ORG)]
    Schema(schema::SchemaArgs),
    /// Print the values and then each change. This keeps working without servers
    #[command(add = Uses::READ | Uses::ORG)]
    Watch(subscription::FollowArgs),
    /// Keep a file up to date, from a template or in a format, and notify its reader
    #[command(add = Uses::READ | Uses::ORG)]
    Render(render::RenderArgs),
    /// Run a program with the values, and restart it when they change
    #[command(add = Uses::READ | Uses::ORG)]
    Exec(exec::ExecArgs),
    /// Import values from a file, a directory or etcd
    #[command(add = Uses::WRITE | Uses::ORG)]
    Import(import::ImportArgs),
    /// Export values to a file, a directory or standard output
    #[command(add = Uses::READ | Uses::ORG)]
    Export(export::ExportArgs),
    /// Manage namespaces and their settings
    #[command(add = Uses::READ | Uses::ORG)]
    Namespaces(OptionalVerb<namespaces::NamespacesVerb>),
}

/// Runs a subcommand of `config`.
pub async fn run(context: &Context, verb: ConfigVerb) -> Result<(), Failure> {
    match verb {
        ConfigVerb::Get(args) => get_list_history::get(context, args).await,
        ConfigVerb::List(args) => get_list_history::list(context, args).await,
        ConfigVerb::Explain { namespace, key, client } => {
            get_list_history::explain(context, &namespace, &key, client).await
        }
        ConfigVerb::History { namespace, key: Some(key) } => {
            get_list_history::versions(context, &namespace, &key).await
        }
        ConfigVerb::History { namespace, key: None } => get_list_history::releases(context, &namespace).await,
        ConfigVerb::Diff(args) => get_list_history::diff(context, args).await,

        ConfigVerb::Set(args) => set_unset_rollback::set(context, args).await,
        ConfigVerb::Unset(args) => set_unset_rollback::unset(context, args).await,
        ConfigVerb::Rollback { namespace, release, note, in_steps, stages, yes } => {
            let stages = stages.unwrap_or_default();
            let request = ConfigRollbackRequest { release, note, in_steps, stages };
            set_unset_rollback::rollback(context, &namespace, request, yes).await
        }

        ConfigVerb::Draft(args) => changes::draft(context, args).await,
        ConfigVerb::Changes(args) => changes::list(context, args).await,
        ConfigVerb::Change(changes::ChangeVerb::Show { change }) => changes::show(context, change).await,
        ConfigVerb::Edit(args) => changes::edit(context, args).await,
        ConfigVerb::Submit(args) => changes::submit(context, &args).await,
        ConfigVerb::Comment { change, text } => changes::comment(context, &change, text.join(" ")).await,
        ConfigVerb::Approve(args) => changes::approve(context, &args).await,
        ConfigVerb::Reject { target, reason } => changes::reject(context, &target, reason).await,
        ConfigVerb::Withdraw { change, reason } => changes::withdraw(context, &change, reason).await,
        ConfigVerb::Schedule(args) => changes::schedule(context, args).await,
        ConfigVerb::Publish(args) => changes::publish(context, args).await,
        ConfigVerb::Rollout(verb) => rollout::run(context, verb).await,
        ConfigVerb::Clients { namespace } => rollout::clients(context, &namespace).await,
        ConfigVerb::BreakGlass { change, reason, confirm } => {
            changes::break_glass(context, &change, reason, confirm).await
        }

        ConfigVerb::Schema(args) => schema::run(context, args).await,
        ConfigVerb::Watch(args) => watch::run(context, args).await,
        ConfigVerb::Render(args) => render::run(context, args).await,
        ConfigVerb::Exec(args) => exec::run(context, args).await,
        ConfigVerb::Import(args) => import::run(context, args).await,
        ConfigVerb::Export(args) => export::run(context, args).await,
        ConfigVerb::Namespaces(OptionalVerb { verb }) => namespaces::run(context, verb).await,
    }
}

/// A sample of each subcommand, for the tests of the command line.
#[cfg(test)]
pub const SAMPLES: &[&str] = &[
    "config watch shop/prod --prefix db/ --cache-dir d --bootstrap b.toml --client-id web-1 --stale-after 1m",
    "config render shop/prod --template t --to f --signal HUP --pid-file p --spread 1m",
    "config render shop/prod --format env --to f --once --command x",
    "config render shop/prod --format yaml --nested --to f",
    "config exec shop/prod --allow ENV --on-change HUP --template t --to f --no-env --grace 5s -- server --port 1",
    "config publish chg --stages canary-1;10%:10m",
    "config rollout show shop/prod",
    "config rollout promote shop/prod --all",
    "config rollout pause shop/prod --reason look",
    "config rollout resume shop/prod",
    "config rollout abort shop/prod --reason errors",
    "config rollout stages shop/prod 10%:10m",
    "config rollout stages shop/prod --inherit",
    "config clients shop/prod",
    "config get shop/prod db/pool --version 3 --default 10",
    "config list shop/prod db/ --own --tag billing --search pool",
    "config list",
    "config set shop/prod db/pool=20 log/level=debug --note why --if-version db/pool=3",
    "config set shop/prod --from-file tls/key=key.pem --type text --unset db/size",
    "config set shop/prod db/pool=20 --only-if db/size=3 --only-if db/lock=0",
    "config unset shop/prod db/pool --hide -m over --stages 10%:10m",
    "config explain shop/prod db/pool --client web-1",
    "config history shop/prod db/pool",
    "config diff shop/prod 3 5",
    "config draft shop/prod db/pool=20 --title more --submit",
    "config changes shop/prod --mine",
    "config change show chg_01JD0000000000000000000002",
    "config edit 0002 db/pool=30 --drop log/level --rebase --submit",
    "config edit db/pool=30 db/size=2",
    "config submit --yes",
    "config comment 0002 looks good to me",
    "config approve 0002 --yes",
    "config reject 0002 --reason no",
    "config withdraw 0002 --reason over",
    "config schedule 0002 --at 2h",
    "config schedule 0002 --never",
    "config publish 0002",
    "config publish --yes",
    "config break-glass 0002 --reason outage --explain",
    "config rollback shop/prod 3 --note back --in-steps --yes",
    "config rollback shop/prod 3 --stages canary-1;10%:10m",
    "config schema shop/prod --set schema.json --confirm act_1",
    "config import shop/prod values.yaml --dry-run --delete --nested",
    "config import shop/prod --from-etcd http://127.0.0.1:2379 --prefix /shop/ --skip",
    "config export shop/prod out --format dir --own --replace",
    "config namespaces list",
    "config namespaces show shop/prod",
    "config namespaces create shop/prod --direct no --approvals 2 --four-eyes yes --reviewer ann",
    "config namespaces set shop/prod --reviewer-role admin --bytes 1Mi --reset entries --reset inherits",
    "config namespaces set shop/prod --writer ann --writer-role operator --reset writers",
    "config namespaces delete shop/prod --reason over --explain",
];
