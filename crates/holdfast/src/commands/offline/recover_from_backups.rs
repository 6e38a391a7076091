//! `holdfast backups list` and `recover`: the cluster's backup store, without a server.
//!
//! A recovery is made in a folder of the data directory, and moved into place with its log last. So an interrupted one
//! is simply run again. It deletes nothing else: the cluster that a new package has started is moved aside.

use super::log_inspect::each_event;
use crate::{
    args::{
        KeyArgs,
        declarations::{GlobalFlag, Uses},
    },
    commands::{backups::volume_table, volumes::backup_store},
    context::DEFAULT_SERVER,
    failure::Failure,
    files,
    node_names::host_name,
    output::{self, Form},
    roles::{
        identity::{Identity, host_networks},
        machine::{IDENTITY_FILE, LOCK_FILE},
        process::{self, error_chain},
    },
};
use clap::{Args, Subcommand};
use holdfast_api::{Code, Enrolled};
use holdfast_domain::{State, codec};
use holdfast_os::{Clock as _, Disk as _, RealDisk, SystemClock};
use holdfast_server::recovery::{Host, Recovered, Recovery};
use holdfast_types::{EventId, Name, plan::NodeRole};
use serde_json::json;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The folder of the data directory in which a recovery is made.
const STAGE: &str = "recovering";
/// Begins the name of the folder that gets what the data directory had before.
const ASIDE: &str = "unused-";

// Subcommands of `backups`. A doc comment here would replace the help of that command.
#[derive(Debug, Subcommand)]
pub enum RecoveryVerb {
    /// List the clusters and volumes in a store. This needs no server
    #[command(add = Uses::LOCAL | GlobalFlag::Wide)]
    List(StoreArgs),
    /// Bring a lost cluster back on this machine, with its secrets, pushed images and volumes
    #[command(add = Uses::LOCAL)]
    Recover(RecoverArgs),
}

#[derive(Debug, Args)]
pub struct StoreArgs {
    /// The store: s3://BUCKET/PREFIX with the usual AWS_… variables, or a directory
    url: String,
    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// The data directory for `holdfast up`; empty, or with a cluster that was never used
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    data_dir: PathBuf,
    /// The id of the cluster, if the store has several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// The name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<Name>,
    /// Start apps whose volumes have no usable backup on empty ones
    #[arg(long)]
    allow_empty: bool,
    /// Try it beside a cluster that runs: this copy has no backups, scheduled tasks, webhooks, notifications or ACME
    #[arg(long)]
    rehearse: bool,
    /// Only the servers are lost: keep nodes and volumes as they are, for `holdfast cluster adopt`
    #[arg(long, conflicts_with_all = ["name", "allow_empty", "rehearse"])]
    keep_nodes: bool,
}

/// Runs such a command.
pub async fn run(verb: RecoveryVerb, form: Form) -> Result<(), Failure> {
    match verb {
        RecoveryVerb::List(args) => list(&args, form).await,
        RecoveryVerb::Recover(args) => recover(args, form).await,
    }
}

impl StoreArgs {
    async fn open(&self) -> Result<Recovery, Failure> {
        use holdfast_backup::key::{text_of_command, text_of_file};
        let hint = "--key-file FILE with the key that holdfast backups enable printed";
        let text = match (&self.key.key_file, &self.key.key_command) {
            (Some(file), _) => text_of_file(file),
            (None, Some(command)) => text_of_command("sh", &["-c".to_owned(), command.clone()]).await,
            (None, None) => return Err(Failure::usage("the recovery key is needed", hint)),
        };
        let text = text.map_err(|error| Failure::usage(error_chain(&error), hint))?;
        // The cluster goes on with this URL, from another working directory.
        let url = if self.url.contains("://") {
            self.url.clone()
        } else {
            fs::canonicalize(&self.url).map_err(io_failure(Path::new(&self.url)))?.display().to_string()
        };
        let opened = Recovery::new(&url, &String::from_utf8_lossy(&text), backup_store::variables(&url));
        opened.map_err(|problem| Failure::usage(problem.detail.clone(), hint))
    }
}

async fn list(args: &StoreArgs, form: Form) -> Result<(), Failure> {
    let recovery = args.open().await?;
    let clusters = recovery.clusters().await.map_err(|problem| Failure::from(*problem))?;
    let mut volumes = recovery.volumes().await.map_err(|problem| Failure::from(*problem))?;
    let rows: Vec<Vec<String>> =
        clusters.iter().map(|row| vec![row.cluster.clone(), output::time(row.newest)]).collect();
    let text = output::columns(&["CLUSTER", "LAST FULL BACKUP"], &rows) + "\n" + &volume_table(&mut volumes);
    form.print(&json!({ "clusters": clusters, "volumes": volumes }), || output::raw(text.as_bytes()));
    Ok(())
}

/// Restores a cluster from its backups into the data directory.
///
/// The files are restored into a staging directory, and are moved into place only when they are complete.
async fn recover(args: RecoverArgs, form: Form) -> Result<(), Failure> {
    let recovery = args.store.open().await?;
    let dir = process::data_dir(&args.data_dir)?;

    // Take the locks of `holdfast up` and of a server, so that neither can start here during the recovery.
    let _up_lock = RealDisk
        .lock(&dir.join(LOCK_FILE), "holdfast backups recover")
        .map_err(|error| in_use_failure(&dir, &error))?;
    let log = dir.join("log");
    let _log_lock = if log.is_dir() {
        Some(holdfast_log::wal::lock(&RealDisk, &log).map_err(|error| in_use_failure(&dir, &error))?)
    } else {
        None
    };
    check_unused(&dir)?;

    // An interrupted attempt may have left its staging directory behind.
    let stage = dir.join(STAGE);
    if stage.exists() {
        fs::remove_dir_all(&stage).map_err(io_failure(&stage))?;
    }
    fs::create_dir(&stage).map_err(io_failure(&stage))?;

    let host = if args.keep_nodes { None } else { Some(this_host(&args)) };
    form.note("restoring the log and the pushed images");
    let recovered = match recovery.run(args.cluster.as_deref(), host, &stage).await {
        Ok(recovered) => recovered,
        Err(problem) => {
            let _best_effort = fs::remove_dir_all(&stage);
            return Err(Failure::from(*problem));
        }
    };
    if let Some(enrolled) = recovered.node.clone() {
        write_identity(&stage, enrolled)?;
    }
    install(&dir).map_err(io_failure(&dir))?;

    form.result(&recovered, || text(&recovered));
    let role = if args.keep_nodes { "server" } else { "up" };
    form.note(&format!(
        "start it: holdfast {role} --data-dir {} (with the package: systemctl start holdfast)",
        dir.display()
    ));
    Ok(())
}

fn in_use_failure(dir: &Path, error: &dyn std::error::Error) -> Failure {
    let what = format!("{} is in use: {}", dir.display(), error_chain(error));
    let next = "stop it (with the package: systemctl stop holdfast), then the same command";
    Failure::new(Code::Conflict, what, next)
}

/// This machine, as the host that takes over the apps of the recovered cluster.
fn this_host(args: &RecoverArgs) -> Host {
    Host {
        name: args.name.clone().unwrap_or_else(host_name),
        capacity: holdfast_agent::capacity(),
        networks: host_networks(None),
        allow_empty: args.allow_empty,
        is_rehearsal: args.rehearse,
    }
}

/// Saves the credential with which the agent and the edge of this machine reach the recovered server.
fn write_identity(stage: &Path, enrolled: Enrolled) -> Result<(), Failure> {
    let Enrolled { node, credential, cluster, prefix } = enrolled;
    let identity = Identity {
        format: crate::roles::identity::IDENTITY_FORMAT,
        server: DEFAULT_SERVER.to_owned(),
        node,
        cluster,
        prefix,
        credential,
        roles: vec![NodeRole::Agent, NodeRole::Edge],
    };
    let text = toml::to_string(&identity).expect("an identity is plain data");
    files::replace_private(&stage.join(IDENTITY_FILE), &text).map_err(io_failure(stage))
}

/// Refuses a directory that has anything but an interrupted recovery or a cluster that was never used.
fn check_unused(dir: &Path) -> Result<(), Failure> {
    let is_unused = if dir.join("log").is_dir() {
        let mut state = State::default();
        let mut is_read = true;
        each_event(&dir.join("log"), EventId::ZERO, |id, epoch, bytes| {
            match codec::decode(id, epoch, bytes) {
                Ok(envelope) if is_read => state.apply(&envelope),
                _ => is_read = false,
            }
        })?;
        let is_alone = state.nodes.len() <= 1 && state.members.len() <= 1;
        is_read && is_alone && state.apps.is_empty() && state.config.owners.is_empty()
    } else {
        dir.join(STAGE).exists() || entries(dir).map_err(io_failure(dir))?.is_empty()
    };
    if is_unused {
        return Ok(());
    }
    let what = format!("{} has a cluster that is in use, or other files; nothing was changed", dir.display());
    Err(Failure::new(Code::Conflict, what, "--data-dir DIR with one that is empty"))
}

/// The names in a directory that a recovery moves, `log` last.
fn entries(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let stays = [STAGE, LOCK_FILE, "lost+found"].contains(&name.as_str()) || name.starts_with(ASIDE);
        if !stays {
            names.push(name);
        }
    }
    names.sort_by_key(|name| name == "log");
    Ok(names)
}

fn install(dir: &Path) -> io::Result<()> {
    let stage = dir.join(STAGE);
    let aside = dir.join(format!("{ASIDE}{}", SystemClock.now().as_ms()));
    for (from, to) in [(dir, aside.as_path()), (stage.as_path(), dir)] {
        for name in entries(from)? {
            fs::create_dir_all(to)?;
            fs::rename(from.join(&name), to.join(&name))?;
            fs::File::open(to)?.sync_all()?;
        }
    }
    fs::remove_dir(stage)
}

fn text(recovered: &Recovered) -> String {
    let Recovered { cluster, event, at, copies, warnings, .. } = recovered;
    let mut lines = vec![format!(
        "recovered the log up to event {event} of {}; the new cluster is {cluster}",
        output::time(*at)
    )];
    for (label, copy) in copies {
        lines.push(format!("volume {label} is restored from {copy}, before its app starts"));
    }
    lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

fn io_failure(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::local(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_recovery_runs_again_and_other_files_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        check_unused(dir.path()).expect("it is empty");
        fs::write(path("master.key"), "first").expect("written");
        check_unused(dir.path()).expect_err("it has files of a user");
        fs::create_dir_all(path("recovering/log")).expect("created");
        check_unused(dir.path()).expect("a recovery was interrupted while it moved its files");
        fs::write(path("recovering/master.key"), "second").expect("written");
        install(dir.path()).expect("installed");
        assert_eq!(entries(dir.path()).expect("listed"), ["master.key", "log"]);
        assert_eq!(fs::read_to_string(path("master.key")).expect("read"), "second");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 3, "the first is kept aside");
    }
}
