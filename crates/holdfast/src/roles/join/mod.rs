//! `holdfast join`: makes this machine a node, a server ([`member`]) or both, and runs its roles.
//!
//! By default it hands them to systemd ([`service`]), whose unit runs this command again with `--foreground`.
//!
//! Invariants:
//! - it can be killed at any point and run again ([`enrol`]).
//! - the join token is written to no file, and no process that stays has it in its arguments or its environment.

mod enrol;
mod member;
mod ready;
mod service;

pub use member::shared_options;

use super::{
    agent::require_root,
    identity::{Identity, pinned_servers},
    machine::{IDENTITY_FILE, Machine},
    options::{CommonArgs, ControlPlaneArgs, InstancesArgs, RoutingArgs},
    overlay::OverlayArgs,
    process, sd_notify,
    supervised_child::{FirstStart, Supervised},
};
use crate::{
    args::Global,
    context::{servers, with_known_fingerprints},
    failure::Failure,
    files,
    node_names::{MachineRole, node_roles, parse_role, role_name},
    output,
    roles::database::DatabaseArgs,
};
use clap::{ArgMatches, Args};
use holdfast_api::Code;
use holdfast_server::cluster::ServerToken;
use holdfast_types::{DurationMs, LabelValue, Name, limits, plan::NodeRole};
use std::{ffi::OsString, net::SocketAddr, os::unix::process::CommandExt as _, path::Path, process::Command};

/// How long `holdfast join` waits until the node is ready.
const JOIN_READY_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// The variable that can hold the token.
const TOKEN_VARIABLE: &str = "HOLDFAST_TOKEN";
/// The maximum size of a token on standard input.
const TOKEN_BYTES: u64 = 1 << 10;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "--token takes the join token that `holdfast nodes join-token` printed, or - for standard \
    input. Only the first run needs it. Name, roles, labels and capacity are set by that run. The options of a \
    server count only with the role server, which also gets those of the leader that need no files."
)]
pub struct JoinArgs {
    /// The URL of a server, as in https://10.0.0.1:7070 [default: the one that this machine has joined]
    #[arg(value_name = "SERVER")]
    pub url: Option<String>,
    #[command(flatten)]
    pub common: CommonArgs,
    /// The name of this node and server [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Name>,
    /// What this machine runs: server, agent, edge [default: agent,edge, and server if the token is for one]
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = parse_role)]
    pub roles: Vec<MachineRole>,
    /// A label for placement, as in disk=ssd. Can be repeated
    #[arg(long = "label", value_name = "NAME=VALUE", value_delimiter = ',', value_parser = holdfast_types::parse_label)]
    pub labels: Vec<(Name, LabelValue)>,
    /// The zone of this machine: instances are spread over zones
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<LabelValue>,
    #[command(flatten)]
    pub memory: super::host_memory::MemoryArgs,
    /// Run the roles until this command is stopped, instead of as a service of systemd
    #[arg(long)]
    pub foreground: bool,
    /// The address that serves the metrics of the agent
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7073")]
    pub agent_metrics: SocketAddr,
    /// The address that the API of the server listens on; other servers connect to the next port
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:7070")]
    pub listen: SocketAddr,
    #[command(flatten)]
    pub database: DatabaseArgs,
    // A heading applies to all later fields, so flags without one come first.
    #[command(flatten)]
    pub routing: RoutingArgs,
    #[command(flatten)]
    pub instances: InstancesArgs,
    #[command(flatten)]
    pub overlay: OverlayArgs,
    #[command(flatten)]
    pub control: ControlPlaneArgs,
}

/// One run of `join`.
struct Join<'a> {
    args: JoinArgs,
    global: &'a Global,
    machine: Machine,
    /// The join token of its node.
    token: Option<String>,
    server_token: Option<ServerToken>,
    has_server: bool,
    /// The identity of a machine that has joined before.
    stored_identity: Option<Identity>,
}

/// Runs `holdfast join`, which adds this machine to a cluster.
///
/// With `--foreground`, this process then runs the machine's roles until it is stopped. Otherwise a systemd service is
/// started to run them.
pub fn run(args: JoinArgs, global: &Global, command_line: &ArgMatches) -> Result<(), Failure> {
    let join_matches = command_line.subcommand_matches("join").expect("it is this command").clone();
    let data_dir = if args.foreground {
        args.common.data_dir.clone()
    } else {
        service::prepare(&join_matches, &args.common.data_dir)?
    };
    let data_dir = process::data_dir(&data_dir)?;
    let stored_identity = Identity::load(&data_dir.join(IDENTITY_FILE))?;

    // A token for joining as a server also contains a token for enrolling the machine as a node.
    let given_token = read_join_token(global)?;
    let server_token = given_token.as_deref().and_then(ServerToken::parse);
    let token = match &server_token {
        Some(server_token) => Some(server_token.node_token()),
        None => given_token,
    };
    let has_server = has_server(&args.roles, server_token.as_ref(), &data_dir)?;

    // The machine is a node if it has enrolled before, if `--roles` names a node role, or by default if it has a token.
    let given_node_roles = node_roles(&args.roles);
    let wants_default_node = args.roles.is_empty() && token.is_some();
    let has_node = stored_identity.is_some() || !given_node_roles.is_empty() || wants_default_node;

    let is_only_server = has_server && !has_node;
    let roles =
        if is_only_server { Vec::new() } else { roles_to_run(&given_node_roles, stored_identity.as_ref())? };
    if roles.contains(&NodeRole::Agent) {
        require_root()?;
    }

    let machine = Machine {
        data_dir,
        roles,
        routing: args.routing.clone(),
        agent_metrics: args.agent_metrics,
        given: join_matches,
    };
    let join = Join { token, server_token, has_server, args, global, machine, stored_identity };
    if join.args.foreground {
        join.machine.supervise("join", async |children| join.in_foreground(children).await)
    } else {
        holdfast_os::block_on(&process::single_thread()?, service::join(&join))
    }
}

/// Whether this machine runs a server. Fails if `--roles` and the kind of the token disagree.
fn has_server(given: &[MachineRole], token: Option<&ServerToken>, data_dir: &Path) -> Result<bool, Failure> {
    let is_given = given.contains(&MachineRole::Server);
    let has_joined = member::has_joined(data_dir);
    if token.is_some() && !is_given && !given.is_empty() {
        return Err(Failure::usage(
            "this token is for a server",
            "add server to --roles, or use another token",
        ));
    }
    if token.is_none() && is_given && !has_joined {
        let next = "an owner runs: holdfast nodes join-token --roles server,agent,edge";
        return Err(Failure::usage("the role server needs a token for a server", next));
    }
    Ok(token.is_some() || has_joined)
}

/// The roles of the node to run, the edge last.
fn roles_to_run(given: &[NodeRole], identity: Option<&Identity>) -> Result<Vec<NodeRole>, Failure> {
    let enrolled = identity.map(|identity| identity.roles.as_slice()).unwrap_or_default();
    let wanted = if given.is_empty() { enrolled } else { given };
    if !enrolled.is_empty()
        && let Some(new) = wanted.iter().find(|role| !enrolled.contains(role))
    {
        let what = format!("this machine has joined without the role {}", role_name(*new));
        return Err(Failure::usage(what, "the same command without --roles"));
    }

    let all = [NodeRole::Agent, NodeRole::Edge];
    Ok(all.into_iter().filter(|role| wanted.is_empty() || wanted.contains(role)).collect())
}

fn read_join_token(global: &Global) -> Result<Option<String>, Failure> {
    let Some(given) = &global.token else { return Ok(None) };
    if given != "-" {
        return Ok(Some(given.trim().to_owned()));
    }

    let text = files::read_text(Path::new("-"), TOKEN_BYTES)
        .map_err(|error| Failure::local(format!("cannot read the token from standard input: {error}")))?;
    Ok(Some(text.trim().to_owned()))
}

impl Join<'_> {
    /// The servers that the command line names.
    fn named_servers(&self) -> Option<&str> {
        self.args.url.as_deref().or(self.global.server.as_deref())
    }

    /// Returns this machine's stored identity, or `None` if it has not joined before. If the command names servers,
    /// they replace the servers in the returned identity.
    ///
    /// Fails if the join token is from a different cluster than the stored identity.
    fn existing_identity(&self) -> Result<Option<Identity>, Failure> {
        let Some(mut identity) = self.stored_identity.clone() else { return Ok(None) };

        if let Some(token) = &self.token {
            // The cluster's fingerprint follows the last `.` in a token, and the `#` in a server's URL.
            let token_pin = token.rsplit_once('.').map(|(_, pin)| pin);
            let has_stored_pin = identity.server.contains('#');
            let is_token_pin_unknown = token_pin.is_some_and(|pin| !identity.server.contains(pin));
            let is_other_cluster = has_stored_pin && is_token_pin_unknown;
            if is_other_cluster {
                let old = &identity.server;
                let file = self.machine.identity();
                let what =
                    format!("this machine is a node of another cluster, at {old}: see {}", file.display());
                let next = "disable and remove the node there, then the same command with --data-dir NEW";
                return Err(Failure::new(Code::Conflict, what, next));
            }
            let unused = if self.server_token.is_none() { "; the token is not used" } else { "" };
            output::note(&format!("this machine is node {} already{unused}", identity.node));
        }

        if let Some(named) = self.named_servers() {
            // All servers of a cluster have the same fingerprint, so add the stored fingerprint to the named servers.
            let pinned_url = identity.server.split(',').find_map(|server| server.split_once('#'));
            let stored_pin = pinned_url.map_or("", |(_url, pin)| pin);

            // `pinned_servers` reads the fingerprint from a token, so pass it a token with an empty secret.
            let token_with_pin = format!(".{stored_pin}");
            let (_secret, new_servers) = pinned_servers(&token_with_pin, named);

            // A server that still has no fingerprint gets the one that is stored for its address.
            let stored_servers = servers(&identity.server);
            identity.server = with_known_fingerprints(&new_servers.join(","), &stored_servers).join(",");
        }
        Ok(Some(identity))
    }

    /// Whether its node has still to enrol.
    fn is_new_node(&self) -> bool {
        self.stored_identity.is_none() && !self.machine.roles.is_empty()
    }

    /// Finds ports that are taken, before a token is spent.
    fn check_ports(&self) -> Result<(), Failure> {
        if self.has_server && !member::has_joined(&self.machine.data_dir) {
            let listen = self.args.listen;
            self.machine.check_ports(&[("--listen", listen), ("--listen", member::peer_listen(listen))])
        } else if self.is_new_node() {
            self.machine.check_ports(&[])
        } else {
            Ok(())
        }
    }

    /// Does what is missing of the join, and gives the identity of the node, if there is one. The server comes first:
    /// it has more reasons to be refused, and until it runs it harms nothing.
    async fn enrol(&self) -> Result<Option<Identity>, Failure> {
        let identity = self.existing_identity()?;
        if self.is_new_node() {
            self.machine.check_programs()?;
        }
        if let Some(token) = &self.server_token {
            member::admit(self, token).await?;
        }
        if self.is_new_node() { enrol::run(self).await.map(Some) } else { Ok(identity) }
    }

    /// A node uses the server of its machine first, so the loss of another machine does not disturb it.
    fn with_own_server(&self, mut identity: Identity) -> Identity {
        if self.has_server {
            identity.server = format!("{},{}", member::url(self), identity.server);
        }
        identity
    }

    async fn in_foreground(&self, children: &mut Vec<Supervised>) -> Result<(), Failure> {
        self.check_ports()?;
        let identity = self.enrol().await?.map(|identity| self.with_own_server(identity));
        forget_token()?;

        if self.has_server {
            children.push(Supervised::start(member::spec(self), FirstStart::Retried)?);
        }
        if let Some(identity) = &identity {
            for spec in self.machine.node_roles(&identity.server) {
                children.push(Supervised::start(spec, FirstStart::Retried)?);
            }
        }

        // Deployed apps need no server, so the service has started without one.
        sd_notify::ready("running; apps keep running when this service stops");
        let report = async {
            self.report_readiness(identity.as_ref()).await;
            Ok(())
        };
        tokio::try_join!(report, keep_running(children)).map(drop)
    }

    /// Waits for the server and then for the node, and says how each has turned out.
    async fn report_readiness(&self, identity: Option<&Identity>) {
        if self.has_server {
            let server = member::wait(self, JOIN_READY_TIMEOUT).await;
            report(server.map(|server| member::text(&server)));
        }
        if let Some(identity) = identity {
            let node = ready::wait(identity, &self.machine.data_dir, JOIN_READY_TIMEOUT).await;
            report(node.map(|node| ready::text(&node)));
        }
    }
}

fn report(readiness: Result<String, Failure>) {
    match readiness {
        Ok(text) => output::notes(&text),
        Err(failure) => tracing::warn!("{}; deployed apps need no server", failure.problem.detail),
    }
}

async fn keep_running(children: &mut [Supervised]) -> Result<(), Failure> {
    loop {
        children.iter_mut().try_for_each(Supervised::poll)?;
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// Replaces this process by itself without the token and the database's URL, which `ps` would show and children would
/// inherit. Returns if there is none.
fn forget_token() -> Result<(), Failure> {
    let given: Vec<OsString> = std::env::args_os().skip(1).collect();
    let cleaned = without_token(&given);
    if cleaned.len() == given.len() && std::env::var_os(TOKEN_VARIABLE).is_none() {
        return Ok(());
    }

    let error =
        Command::new(process::EXECUTABLE).arg0("holdfast").args(cleaned).env_remove(TOKEN_VARIABLE).exec();
    Err(Failure::cannot_start(format!("cannot restart: {error}"), Some("the same command without --token")))
}

fn without_token(arguments: &[OsString]) -> Vec<OsString> {
    let mut kept = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let bytes = argument.as_encoded_bytes();
        if argument == "--token" || argument == "--log" {
            rest.next();
        } else if !bytes.starts_with(b"--token=") && !bytes.starts_with(b"--log=") {
            kept.push(argument.clone());
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_the_token_are_removed() {
        let line = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        for given in ["--token hf_1 join URL --zone a", "join URL --token=hf_1 --log URL --zone a"] {
            assert_eq!(without_token(&line(given)), line("join URL --zone a"));
        }
    }
}
