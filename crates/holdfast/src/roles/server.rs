//! `holdfast server`: the control plane.

use super::{
    installer, login_providers,
    options::{CommonArgs, ControlPlaneArgs},
    owner_token,
    process::{self, error_chain},
    sd_notify,
};
use crate::{
    context::DEFAULT_ORG,
    failure::Failure,
    output,
    roles::{log_backup_options::BackupsArgs, recovery_plan},
};
use clap::Args;
use holdfast_api::Code;
use holdfast_log::wal::OpenError;
use holdfast_server::{
    Config, Server, ServerError,
    backups::Settings,
    cluster::{JoinError, JoinRefusal, OpenError as LogError, ReleaseSettings},
    webhooks::Settings as WebhookSettings,
};
use std::{io::ErrorKind, net::SocketAddr, path::Path};

#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// The address that the API listens on
    #[arg(long, env = "HOLDFAST_LISTEN", default_value = "127.0.0.1:7070", value_name = "ADDRESS")]
    pub listen: SocketAddr,
    /// The name of this server among others, unless it has one [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<holdfast_types::Name>,
    /// Leave the first owner's token to the process that has started this one
    #[arg(long, hide = true)]
    pub leave_owner_token: bool,
    #[command(flatten)]
    pub control: ControlPlaneArgs,
}

/// Runs the server role until the process is told to stop.
///
/// `shared_options` has the options of this server, as text, that other servers get when they join the cluster.
pub async fn run(args: ServerArgs, shared_options: String) -> Result<(), Failure> {
    process::return_large_buffers();
    installer::note_start("server");
    let shutdown = process::shutdown_signal()?;
    let data_dir = process::data_dir(&args.common.data_dir)?;

    // Complete a recovery that was interrupted, if there is one.
    recovery_plan::finish_interrupted(&data_dir)?;

    let control = args.control;
    let providers = match &control.providers {
        Some(file) => Some(login_providers::load(file, args.listen)?),
        None => None,
    };
    let config = Config {
        data_dir: data_dir.clone(),
        listen: args.listen,
        server_names: control.server_names,
        console_host: control.console_host,
        org: DEFAULT_ORG.parse().expect("a valid name"),
        backups: Some(backups(&control.backups, &data_dir).await?),
        providers,
        master_key: control.master_key.source(),
        route_ports: control.route_ports,
        ranges: holdfast_types::network::Ranges { ipv4: control.ipv4_range, ipv6: control.ipv6_range },
        webhooks: WebhookSettings {
            allow: control.webhook_allow,
            again: control.webhook_again,
            ..WebhookSettings::default()
        },
        acme: control.acme.client()?,
        egress: control.egress.policy(),
        registries: control.egress.registries()?,
        console: Some(holdfast_console::router),
    };

    let server = match Server::start_unless(config, shutdown.clone()).await {
        Ok(server) => server,
        // The shutdown signal arrived while the server was still repairing its log.
        Err(ServerError::Log { source: LogError::Stopped, .. }) => {
            tracing::info!("the server has stopped; the next start continues to repair its log");
            return Ok(());
        }
        Err(error) => return Err(start_failure(&error, &data_dir)),
    };

    server.core().heartbeats().set_lease(control.node_lease);
    installer::connect("server", server.versions().installer.clone());
    if let Some(url) = control.release_url.or(crate::release::URL.map(str::to_owned)) {
        let releases = ReleaseSettings { url, checks_daily: !control.no_release_check };
        server.versions().releases.get_or_init(|| releases);
    }
    server.introduce(args.name.unwrap_or_else(crate::node_names::host_name), shared_options);

    // A new cluster has a token for its first owner. Give it to the user, unless the parent process does that.
    let url = server.url();
    if let Some(secret) = server.first_owner()
        && !args.leave_owner_token
    {
        owner_token::hand_over(&url, secret.reveal(), &data_dir);
    }
    // A saved context with a token of this server may still have the default address. Point it to `url`.
    if url.starts_with("https://") {
        owner_token::update_context(&url, |token| server.knows(token));
    }

    tracing::info!(%url, data_dir = %data_dir.display(), "the server is running");
    sd_notify::ready("serving");
    server.run(shutdown).await.map_err(|error| Failure::local(error_chain(&error)))?;
    tracing::info!("the server has stopped");
    Ok(())
}

/// Builds the settings for scheduled backups from the command-line arguments, and validates them.
async fn backups(args: &BackupsArgs, data_dir: &Path) -> Result<Settings, Failure> {
    let key = args.key();
    if args.backup_to.is_some() && !key.is_given() {
        let what = "backups are encrypted, and --backup-to needs a key";
        let next =
            "openssl rand -base64 32 > backup.key && chmod 600 backup.key; --backup-key-file backup.key";
        return Err(Failure::usage(what, next));
    }

    let destination = match &args.backup_to {
        Some(url) => Some((url.clone(), key.read().await?)),
        None => None,
    };
    let settings = Settings {
        destination,
        every: args.backup_every,
        keep: args.backup_keep,
        archive: args.backup_archive.0,
        drill: args.backup_drill.0,
        scratch: args.backup_scratch.clone().unwrap_or_else(|| data_dir.join("drill")),
        rate: args.backup_rate,
    };
    settings.check().map_err(|error| {
        let next = "holdfast server --help describes the --backup-… options";
        let flag = args.backup_to.as_ref().map(|url| format!("--backup-to {url}: ")).unwrap_or_default();
        Failure::usage(format!("{flag}{}", error_chain(&error)), next)
    })?;
    Ok(settings)
}

/// Why a server, or `cluster init`, cannot start, and what to do.
pub fn start_failure(error: &ServerError, data_dir: &Path) -> Failure {
    let verify = format!("holdfast log verify --data-dir {} (lists all damage)", data_dir.display());
    let next = match error {
        ServerError::Listen { source, .. } if source.kind() == ErrorKind::AddrInUse => Some(
            "another program listens there: name another address with --listen, or find it with: ss -ltnp",
        ),
        ServerError::Listen { .. } => Some("name an address of this machine with --listen"),
        ServerError::Tls { .. } => Some("--listen 127.0.0.1:7070, until it is fixed"),
        ServerError::Log { source: LogError::Repair(_), .. } => {
            Some("start it again when other members run, so that it can repair its log from them")
        }
        ServerError::Log { source, .. } => match source.open_error() {
            Some(OpenError::Locked { .. }) => {
                Some("holdfast cluster status (shows the server that is running here already)")
            }
            Some(open_error) if is_damage(open_error) => Some(verify.as_str()),
            _ => None,
        },
        ServerError::Fold { .. } => Some(verify.as_str()),
        ServerError::Begin(_) | ServerError::Ended { .. } => None,
    };
    Failure::cannot_start(error_chain(error), next)
}

/// Whether `holdfast log verify` can say more about an error. The other errors say themselves what to do.
const fn is_damage(error: &OpenError) -> bool {
    !matches!(
        error,
        OpenError::Locked { .. }
            | OpenError::NewerFormat { .. }
            | OpenError::Refused { .. }
            | OpenError::Create(_)
            | OpenError::Read(_)
            | OpenError::Vote(_)
            | OpenError::Thread(_)
    )
}

/// Warns if the master key is missing beside a log from elsewhere: no log and no backup contains it.
pub fn warn_without_master_key(data_dir: &Path) {
    if !data_dir.join("master.key").exists() {
        let dir = data_dir.display();
        output::note(&format!("secrets need the master key of the cluster: copy that master.key into {dir}"));
    }
}

/// Why a server has not joined, and what to do.
pub fn join_failure(error: &JoinError) -> Failure {
    let (code, hint) = match error {
        JoinError::Refused(JoinRefusal::ClockSkew { .. }) => (
            Code::Conflict,
            "timedatectl (here and on the other servers); once the clocks are right, the same command",
        ),
        JoinError::Refused(JoinRefusal::MasterKey { .. }) => {
            (Code::Conflict, "correct that, then the same command: the token is not used")
        }
        JoinError::Refused(_) => {
            (Code::Conflict, "holdfast cluster join-token, on a server of the cluster, creates a new token")
        }
        JoinError::NoAnswer(_) => {
            (Code::Unavailable, "run the same command again: it repeats the same request")
        }
        JoinError::Unclear(_) => {
            (Code::UnknownOutcome, "run the same command again: it repeats the same request and completes it")
        }
        JoinError::Taken { .. } => (Code::Conflict, "--data-dir DIR with one that is empty"),
        _ => return Failure::cannot_start(process::error_chain(error), None),
    };
    Failure::new(code, process::error_chain(error), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_failure_maps_to_unknown_or_not_executed() {
        let exit = |error| join_failure(&error).exit;
        assert_eq!(exit(JoinError::Unclear("no answer".into())), 7);
        assert_eq!(exit(JoinError::NoAnswer("nobody is there".into())), 6);
        assert_eq!(exit(JoinError::Refused(JoinRefusal::InvalidToken)), 5);
    }
}
