//! `holdfast up`: server, agent and edge on one machine, as three processes of this program.
//!
//! They are processes and not tasks, so that a crash of one does not affect the others. A child that exits is
//! restarted with a growing delay.
//!
//! On a machine that is a node already all three start at once: after a power cut agent and edge restore everything
//! from their stored plans, whether the server can start or not. On a new machine the server starts first, because it
//! enrols the node; there a child that cannot start ends `up` with its exit code, because that is a configuration
//! error.
//!
//! The data directory holds the server's log, the data of agent and edge in `agent/` and `edge/`, and the identity of
//! the node in `node.toml`.

use super::{
    agent::require_root,
    host_memory::MemoryArgs,
    identity::{Identity, NewNode},
    machine::Machine,
    options::{CommonArgs, ControlPlaneArgs, InstancesArgs, RoutingArgs},
    overlay::OverlayArgs,
    owner_token, process, sd_notify,
    supervised_child::{FirstStart, Spec, Supervised},
};
use crate::{
    args::Global,
    context::{Context, WAIT_DEFAULT, fresh_request_id},
    failure::Failure,
    output,
    roles::database::{self, DatabaseArgs, StandbyArgs},
};
use clap::{ArgMatches, Args};
use holdfast_api::{Client, JoinTokenRequest, routes};
use holdfast_types::{
    DurationMs, Name, limits,
    plan::{Capacity, NodeRole},
};
use std::{
    io::{IsTerminal as _, stderr},
    net::SocketAddr,
    time::Duration,
};
use tokio::time::Instant;

/// The file in which the server keeps the first owner's token until it was handed over.
const OWNER_FILE: &str = "owner-token";
/// After this time a service manager is notified that everything has started, even if the server does not answer.
const NOTIFY_WAIT: Duration = Duration::from_secs(10);
/// The timeout of a readiness check.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// The address that the API listens on
    #[arg(long, default_value = "127.0.0.1:7070", value_name = "ADDRESS")]
    pub listen: SocketAddr,
    /// The address that serves the metrics of the agent
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7073")]
    pub agent_metrics: SocketAddr,
    /// The name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Name>,
    /// Run only the server and the edge, and instances on other machines
    #[arg(long)]
    pub without_agent: bool,
    #[command(flatten)]
    pub memory: MemoryArgs,
    #[command(flatten)]
    pub database: DatabaseArgs,
    #[command(flatten)]
    pub standby: StandbyArgs,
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

/// On a terminal, makes `up` and its children log only warnings and errors, so that a new user finds the token and the next
/// step. A level that the user has set stays. This must be called before any thread starts.
pub fn quiet_on_terminal() {
    if stderr().is_terminal() && std::env::var_os("HOLDFAST_LOG").is_none() {
        // SAFETY: the program has only one thread so far.
        unsafe { std::env::set_var("HOLDFAST_LOG", "warn,openraft=error") };
    }
}

/// Runs everything until it is stopped. Instances keep running.
pub fn run(args: UpArgs, global: Global, command_line: &ArgMatches) -> Result<(), Failure> {
    if args.listen.port() == 0 {
        let what = "agent and edge must know the port of the API, and port 0 is any free port";
        return Err(Failure::usage(what, "--listen 127.0.0.1:7070"));
    }
    if !args.without_agent {
        require_root()?;
    }

    let given = command_line.subcommand_matches("up").expect("it is this command").clone();
    let machine = Machine {
        data_dir: process::data_dir(&args.common.data_dir)?,
        roles: if args.without_agent { vec![NodeRole::Edge] } else { vec![NodeRole::Agent, NodeRole::Edge] },
        routing: args.routing.clone(),
        agent_metrics: args.agent_metrics,
        given,
    };
    database::prepare(&machine.data_dir, &args.database, &args.standby)?;
    let up = Up { args, global, machine };
    up.machine.supervise("up", async |children| up.run(children).await)
}

/// One run of `up`.
struct Up {
    args: UpArgs,
    global: Global,
    machine: Machine,
}

impl Up {
    /// The URL of the server, with its fingerprint if it speaks TLS and has one already.
    fn url(&self) -> String {
        holdfast_server::address_of(&self.machine.data_dir, self.args.listen)
    }

    /// Starts the server and the node's roles as child processes, and supervises them. The server is `children[0]`.
    async fn run(&self, children: &mut Vec<Supervised>) -> Result<(), Failure> {
        // `first_start` says whether a role that fails to start is retried, or ends this command with an error.
        let first_start = match Identity::load(&self.machine.identity())? {
            // This machine has run before.
            Some(identity) => {
                tracing::info!(node = %identity.node, "starting all roles; deployed apps need no server");
                let memory_args = &self.args.memory;
                if memory_args.memory.is_some() || memory_args.reserve_memory.is_some() {
                    output::note(
                        "note: the memory for instances was set at this machine's first start. To change it, run: \
                         holdfast nodes set NODE --memory SIZE",
                    );
                }
                children.push(Supervised::start(self.server(), FirstStart::Retried)?);
                FirstStart::Retried
            }
            // This is the machine's first run, so create the cluster and enrol the machine in it.
            None => {
                self.check_not_joined()?;
                self.machine.check_programs()?;
                self.machine.check_ports(&[("--listen", self.args.listen)])?;
                let capacity = self.args.memory.capacity("reserve less")?;
                self.start_first_server(children).await?;
                self.enrol(capacity).await?;
                FirstStart::Required
            }
        };

        for spec in self.machine.node_roles(&self.url()) {
            children.push(Supervised::start(spec, first_start)?);
        }
        self.watch(children).await
    }

    /// Refuses a directory that has joined a cluster. Its server would become a voter, and stop if the enrolment fails.
    fn check_not_joined(&self) -> Result<(), Failure> {
        let settings = holdfast_server::cluster::Settings::load(&self.machine.data_dir);
        let has_joined = matches!(settings, Ok(Some(settings)) if settings.joined);
        if !has_joined {
            return Ok(());
        }

        let dir = self.machine.data_dir.display();
        let what = format!(
            "{dir} has joined a cluster as a server, and `up` is for the first machine; nothing was started"
        );
        let next = format!(
            "run the command that `holdfast nodes join-token --roles server,agent,edge` prints, with --data-dir {dir}"
        );
        Err(Failure::cannot_start(what, Some(&next)))
    }

    /// Starts the server of a machine that is no node yet, and waits until it answers.
    async fn start_first_server(&self, children: &mut Vec<Supervised>) -> Result<(), Failure> {
        children.push(Supervised::start(self.server(), FirstStart::Required)?);
        let deadline = Instant::now() + WAIT_DEFAULT.into();
        while !self.is_ready(&children[0]).await {
            children[0].poll()?;
            if Instant::now() > deadline {
                let what = format!("the server has started, but is not ready after {}", WAIT_DEFAULT);
                let next = format!("holdfast wait ready --server {}", self.url());
                return Err(Failure::cannot_start(what, Some(&next)));
            }
            tokio::time::sleep(limits::WAIT_POLL.into()).await;
        }
        children[0].has_started();
        Ok(())
    }

    /// Whether this child is ready. Another server on the same port would enrol this machine as its own node.
    async fn is_ready(&self, server: &Supervised) -> bool {
        let url = self.url();
        // A new server listens before it has stored its certificate. Asking it then would log a TLS error.
        if url.starts_with("https://") && !url.contains('#') {
            return false;
        }
        let Ok(client) = Client::new(&url, None) else { return false };
        server.listens_on(self.args.listen)
            && client.with_timeout(READY_TIMEOUT).read(routes::HEALTH_READY, &[]).await.is_ok()
    }

    /// Supervises the `children`, and restarts any that exit. When all of them are running for the first time, this
    /// gives the owner's token to the user and prints the greeting.
    async fn watch(&self, children: &mut [Supervised]) -> Result<(), Failure> {
        let mut is_up = false;
        let mut has_notified_systemd = false;
        let mut child_exits = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::child()).ok();
        let started = Instant::now();

        loop {
            for child in children.iter_mut() {
                child.poll()?;
            }

            let server = &children[0];
            let has_just_come_up = !is_up && all_settled(children) && self.is_ready(server).await;
            if has_just_come_up {
                // Hand over the token only now, because that deletes the copy on the server that `enrol` reads.
                if let Some(token) = self.owner_token() {
                    owner_token::hand_over(&self.url(), &token, &self.machine.data_dir);
                }
                output::notes(&self.greeting());
                is_up = true;
            }

            // Deployed apps keep working without a server. If the server is slow to start, tell systemd that the
            // service is ready anyway.
            if !has_notified_systemd && (is_up || started.elapsed() > NOTIFY_WAIT) {
                sd_notify::ready("running; apps keep running when this service stops");
                has_notified_systemd = true;
            }

            // While all children are running, sleep until one of them exits. Otherwise keep polling.
            let are_all_running = is_up && all_settled(children);
            if are_all_running && let Some(child_exits) = &mut child_exits {
                child_exits.recv().await;
            } else {
                tokio::time::sleep(limits::WAIT_POLL.into()).await;
            }
        }
    }

    /// The last lines of a start.
    fn greeting(&self) -> String {
        let url = self.url();
        // The fingerprint is for the command line.
        let console = url.split('#').next().unwrap_or_default();
        let next = if self.args.without_agent {
            "To add a machine that runs apps, run: holdfast nodes join-token"
        } else {
            "To deploy an app, run `holdfast apply` in a folder with a Dockerfile, compose.yaml or holdfast.toml."
        };
        let mut text = format!("holdfast is up: {url}\nThe web console is at {console}/\n");
        if console.starts_with("https://") {
            text.push_str("Your browser will warn about the console's certificate, because Holdfast has made it itself.\n");
        }
        text.push_str(next);
        if stderr().is_terminal() {
            text.push_str("\nLeave this running, and use another terminal. Ctrl-C stops Holdfast.");
        }
        text
    }

    /// The first owner's token, until it was handed over.
    fn owner_token(&self) -> Option<String> {
        let token = std::fs::read_to_string(self.machine.data_dir.join(OWNER_FILE)).ok()?;
        Some(token.trim().to_owned())
    }

    fn server(&self) -> Spec {
        let listen = self.args.listen.to_string().into();
        self.machine.role(
            "server",
            self.machine.data_dir.clone(),
            ["--listen".into(), listen, "--leave-owner-token".into()],
        )
    }

    /// Enrols this machine as a node of the server that has just been started on it.
    async fn enrol(&self, capacity: Capacity) -> Result<(), Failure> {
        // Prefer the owner's token that this server has created. A token from the environment or from the saved context
        // may belong to another server.
        let client = match self.owner_token() {
            Some(token) => Client::new(&self.url(), Some(token)).map_err(Failure::of_read)?,
            None => {
                let local_flags = Global { server: Some(self.url()), ..self.global.clone() };
                Context::new(&local_flags)?.client
            }
        };

        let token_lifetime = DurationMs::from_secs(600);
        let request = JoinTokenRequest::new(token_lifetime);
        let receipt = client.write(routes::JOIN_TOKENS, &[], fresh_request_id(), &request).await;
        let Some(secret) = receipt.map_err(Failure::of_read)?.result.secret else {
            return Err(Failure::cannot_start("the server gave no join token", Some("holdfast up")));
        };

        let new_node = if self.args.without_agent {
            NewNode { instance_range: None, roles: vec![NodeRole::Edge], capacity: Capacity::default() }
        } else {
            NewNode {
                instance_range: self.args.instances.instance_range,
                roles: vec![NodeRole::Agent, NodeRole::Edge],
                capacity,
            }
        };
        Identity::enrol(&self.url(), &secret, self.args.name.clone(), new_node, &self.machine.identity())
            .await?;
        Ok(())
    }
}

fn all_settled(children: &[Supervised]) -> bool {
    children.iter().all(Supervised::is_settled)
}
