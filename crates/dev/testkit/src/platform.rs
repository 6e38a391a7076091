//! A complete Holdfast on this machine: server, agent and edge as separate processes, and the command line.

use crate::{Failure, Metrics, Outcome, Process, Routes, Running, Target, Waiting, clear_host, free_ports};
use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

/// The timeout for the start of a role.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the end of a role after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The name of the owner's context, the default of the command line here.
pub const OWNER: &str = "context";

/// One of the three processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The control plane.
    Server,
    /// The host agent.
    Agent,
    Edge,
}

impl Role {
    /// The role's subcommand, also the name of its data directory.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::Edge => "edge",
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Cli {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Cli {
    /// Runs a command with `input` as its standard input.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn run(command: &mut Command, input: &str) -> Outcome<Self> {
        let _waiting = Waiting::for_command(command);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let ran = command.spawn().and_then(|mut child| {
            if let Some(mut stdin) = child.stdin.take() {
                // This fails if the command does not read its input.
                stdin.write_all(input.as_bytes()).ok();
            }
            child.wait_with_output()
        });
        let output = ran.map_err(|error| Failure::new(format!("run {command:?}"), error))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Self {
            code: output.status.code().unwrap_or(-1),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        })
    }

    /// Parses the output as JSON.
    ///
    /// # Errors
    /// It is not JSON.
    pub fn json(&self) -> Outcome<serde_json::Value> {
        serde_json::from_str(&self.stdout).map_err(|error| {
            Failure::new(format!("read as JSON: {}{}", self.stdout.trim(), self.stderr.trim()), error)
        })
    }

    /// Returns itself if the exit code is 0.
    ///
    /// # Errors
    /// The command has failed. The message has its output.
    pub fn executed(self) -> Outcome<Self> {
        if self.code == 0 {
            return Ok(self);
        }
        let output = format!("{}{}", self.stdout, self.stderr);
        Err(Failure::new(format!("holdfast exited with {}", self.code), output.trim()))
    }

    /// As [`Cli::executed`], but panics if the command has failed.
    #[track_caller]
    pub fn success(self) -> Self {
        self.executed().expect("exit code 0")
    }
}

/// The three processes, their ports and their directory.
pub struct Platform {
    binary: PathBuf,
    dir: PathBuf,
    api: u16,
    tls: u16,
    http: u16,
    tcp: u16,
    agent_metrics: u16,
    edge_metrics: u16,
    /// Additional flags of the server.
    server_flags: Vec<String>,
    /// Additional flags of the agent.
    agent_flags: Vec<String>,
    processes: BTreeMap<Role, Process>,
}

impl Platform {
    /// Prepares the directory and the ports. Starts no process.
    ///
    /// # Errors
    /// The user is not root, there are no free ports, or the directory cannot be created.
    pub fn new(binary: &Path, dir: &Path) -> Outcome<Self> {
        // SAFETY: plain system call without arguments.
        if unsafe { libc::geteuid() } != 0 {
            return Err(Failure("containers need root; run this as root or with sudo".into()));
        }
        fs::create_dir_all(dir).map_err(|error| Failure::new(format!("make {}", dir.display()), error))?;
        let [api, tls, http, tcp, agent_metrics, edge_metrics] = free_ports()?;
        let dir =
            dir.canonicalize().map_err(|error| Failure::new(format!("find {}", dir.display()), error))?;
        let binary = binary.to_owned();
        Ok(Self {
            binary,
            dir,
            api,
            tls,
            http,
            tcp,
            agent_metrics,
            edge_metrics,
            server_flags: Vec::new(),
            agent_flags: Vec::new(),
            processes: BTreeMap::new(),
        })
    }

    /// The directory with all files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The data directory of one role.
    pub fn data(&self, role: Role) -> PathBuf {
        self.dir.join(role.as_str())
    }

    /// The edge's port for TLS.
    pub fn tls_port(&self) -> u16 {
        self.tls
    }

    /// The edge's port for plain HTTP.
    pub fn http_port(&self) -> u16 {
        self.http
    }

    /// The port of the TCP route.
    pub fn tcp_port(&self) -> u16 {
        self.tcp
    }

    /// The TLS route for a host name, and the TCP route.
    ///
    /// # Errors
    /// The authority's certificate is invalid.
    pub fn routes(&self, host: &str, authority: &[u8]) -> Outcome<Routes> {
        Ok(Routes { tls: Target::tls(self.tls, host, authority)?, tcp: Target::plain(self.tcp) })
    }

    /// Sets additional flags for the next start of the server.
    pub fn serve_with(&mut self, flags: &[&str]) {
        self.server_flags = flags.iter().map(ToString::to_string).collect();
    }

    /// Sets additional flags for the next start of the agent.
    pub fn run_agent_with(&mut self, flags: &[&str]) {
        self.agent_flags = flags.iter().map(ToString::to_string).collect();
    }

    /// Adds the flags that let the agent build images, with what `scripts/builder.sh` has made.
    pub fn allow_builds(&mut self) {
        self.agent_flags.push(crate::builder::image_flag());
    }

    /// Adds the flags for microVMs to those of the next start of the agent.
    pub fn allow_microvms(&mut self) {
        self.agent_flags.extend(crate::microvm::flags());
    }

    /// The file that makes the server stop at a failpoint. The server deletes it when it gets there.
    fn failpoint_file(&self) -> PathBuf {
        self.dir.join("stops-at")
    }

    /// Makes the server stop itself with SIGSTOP at this failpoint.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn stop_server_at(&self, failpoint: &str) -> Outcome {
        self.set_failpoint(&format!("{failpoint} stop"))
    }

    /// Makes the server kill itself at this failpoint.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn kill_server_at(&self, failpoint: &str) -> Outcome {
        self.set_failpoint(failpoint)
    }

    fn set_failpoint(&self, action: &str) -> Outcome {
        // Write and rename, because the server may read the file at any time.
        let unfinished = self.dir.join("stops-at.unfinished");
        let written = fs::write(&unfinished, action);
        let written = written.and_then(|()| fs::rename(&unfinished, self.failpoint_file()));
        written.map_err(|error| Failure::new("set the failpoint of the server", error))
    }

    /// Waits until the server has stopped at the failpoint.
    ///
    /// # Errors
    /// It does not get there in time.
    pub fn wait_server_stopped(&self) -> Outcome {
        crate::wait_for("the server to stop at the failpoint", START_TIMEOUT, || {
            self.processes.get(&Role::Server)?.is_stopped().then_some(())
        })
    }

    /// Continues a stopped server.
    ///
    /// # Errors
    /// No server was started.
    pub fn resume_server(&self) -> Outcome {
        let server =
            self.processes.get(&Role::Server).ok_or_else(|| Failure("no server was started".into()))?;
        crate::kill(server.pid(), libc::SIGCONT);
        Ok(())
    }

    /// Starts the server and waits until it is ready.
    ///
    /// # Errors
    /// It does not come up.
    pub fn start_server(&mut self) -> Outcome {
        let mut command = self.command();
        command
            .args(["server", "--listen", &format!("127.0.0.1:{}", self.api), "--data-dir"])
            .arg(self.data(Role::Server))
            .args(&self.server_flags)
            // A long lease: tests stop the only host on purpose, often on a busy machine.
            .env("HOLDFAST_NODE_LEASE", "30s")
            .env("HOLDFAST_KILL_AT", self.failpoint_file());
        if !self.server_flags.iter().any(|flag| flag.starts_with("--acme-directory")) {
            command.args(["--acme-directory", "off"]);
        }
        let mut process = Process::start(&self.dir, "server", &mut command)?;
        let address = format!("127.0.0.1:{}", self.api);
        process.wait_until("its readiness", START_TIMEOUT, || {
            let answer = crate::get_plain(&address, "/health/ready", Duration::from_secs(1)).ok()?;
            // The first start also saves the context with the owner's token.
            (answer.status == 200 && self.context().exists()).then_some(())
        })?;
        self.processes.insert(Role::Server, process);
        Ok(())
    }

    /// Kills the server and starts it again.
    ///
    /// # Errors
    /// It does not come up.
    pub fn restart_server(&mut self) -> Outcome {
        self.kill_hard(Role::Server);
        self.start_server()
    }

    /// Starts the agent. The first start needs a server for the enrolment.
    ///
    /// # Errors
    /// It does not come up.
    pub fn start_agent(&mut self) -> Outcome {
        let metrics = format!("127.0.0.1:{}", self.agent_metrics);
        let mut command = self.role(Role::Agent)?;
        command.args(["--metrics", &metrics]).args(&self.agent_flags);
        let agent = self.enrolled(Role::Agent, &mut command)?;
        self.processes.insert(Role::Agent, agent);
        Ok(())
    }

    /// Starts the edge. As [`Platform::start_agent`].
    ///
    /// # Errors
    /// It does not come up.
    pub fn start_edge(&mut self) -> Outcome {
        let mut command = self.role(Role::Edge)?;
        let tls = format!("127.0.0.1:{}", self.tls);
        let metrics = format!("127.0.0.1:{}", self.edge_metrics);
        command.args(["--tls-listen", &tls, "--tcp-address", "127.0.0.1", "--edge-metrics", &metrics]);
        command.args(["--http-listen", &format!("127.0.0.1:{}", self.http)]);
        let mut edge = self.enrolled(Role::Edge, &mut command)?;
        edge.wait_until("its listeners", START_TIMEOUT, || {
            TcpStream::connect(self.metrics_address(Role::Edge)).ok()
        })?;
        self.processes.insert(Role::Edge, edge);
        Ok(())
    }

    /// Starts all three, and waits until both nodes are enrolled.
    ///
    /// # Errors
    /// One does not come up.
    pub fn start(&mut self) -> Outcome {
        self.start_server()?;
        self.start_agent()?;
        self.start_edge()
    }

    /// Starts a role and waits until it is enrolled.
    fn enrolled(&self, role: Role, command: &mut Command) -> Outcome<Process> {
        let mut process = Process::start(&self.dir, role.as_str(), command)?;
        let identity = self.data(role).join("node.toml");
        process.wait_until("its enrolment", START_TIMEOUT, || identity.exists().then_some(()))?;
        Ok(process)
    }

    fn command(&self) -> Command {
        self.program(&self.binary)
    }

    /// A command with the context of this platform, without `HOLDFAST_` variables of the caller.
    pub fn program(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = crate::clean_command(program);
        command.current_dir(&self.dir).env("HOLDFAST_CONFIG", self.context());
        command
    }

    fn role(&self, role: Role) -> Outcome<Command> {
        let data = self.data(role);
        let first = !data.join("node.toml").exists();
        let mut command = self.command();
        command.args([role.as_str(), "--server", &self.url(), "--data-dir"]).arg(&data);
        if first {
            let output = self.cli(&["nodes", "join-token", "--json"])?.executed()?.json()?;
            let token = ["/result/secret", "/secret"].iter().find_map(|at| output.pointer(at)?.as_str());
            let token = token.ok_or_else(|| Failure(format!("no join token in {output}")))?;
            command.args(["--join-token", token, "--name", role.as_str()]);
        }
        Ok(command)
    }

    /// The saved context of the command line, with the owner's token.
    pub fn context(&self) -> PathBuf {
        self.context_of(OWNER)
    }

    fn context_of(&self, user: &str) -> PathBuf {
        self.dir.join(format!("{user}.toml"))
    }

    /// The URL of the API.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.api)
    }

    /// Runs a command as the owner.
    ///
    /// # Errors
    /// It cannot be started. For its exit code see [`Cli::executed`].
    pub fn cli(&self, arguments: &[&str]) -> Outcome<Cli> {
        self.cli_as(OWNER, arguments, "")
    }

    /// Runs a command with the saved context of another user, and with `input` as its standard input.
    ///
    /// # Errors
    /// As [`Platform::cli`].
    pub fn cli_as(&self, user: &str, arguments: &[&str], input: &str) -> Outcome<Cli> {
        let mut command = self.command();
        command
            .env("HOLDFAST_CONFIG", self.context_of(user))
            .env("HOLDFAST_SERVER", self.url())
            .args(arguments);
        Cli::run(&mut command, input)
    }

    /// Runs a command as the owner. Panics unless it exits with 0.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Cli {
        self.run_with_input(arguments, "")
    }

    /// [`Platform::run`] with `input` as the standard input.
    #[track_caller]
    pub fn run_with_input(&self, arguments: &[&str], input: &str) -> Cli {
        let output = self.cli_as(OWNER, arguments, input).expect("holdfast starts");
        assert_eq!(output.code, 0, "{arguments:?}: {}{}", output.stdout, output.stderr);
        output
    }

    /// [`Platform::run`] with `--json`. Returns the parsed output.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        self.run(&[arguments, &["--json"]].concat()).json().expect("JSON")
    }

    /// Creates a token and returns its secret. Panics if that fails.
    #[track_caller]
    pub fn create_token(&self, name: &str, role: &str, flags: &[&str]) -> String {
        let output = self.json(&[&["tokens", "create", name, "--role", role][..], flags].concat());
        output["result"]["secret"].as_str().expect("a secret").to_owned()
    }

    /// Writes a manifest and applies it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn apply(&self, manifest: &str) -> Outcome<Cli> {
        self.apply_with(manifest, &[])
    }

    /// [`Platform::apply`] with additional flags.
    ///
    /// # Errors
    /// As [`Platform::apply`].
    pub fn apply_with(&self, manifest: &str, flags: &[&str]) -> Outcome<Cli> {
        let path = self.dir.join("holdfast.toml");
        fs::write(&path, manifest).map_err(|error| Failure::new("write the manifest", error))?;
        let path = path.display().to_string();
        self.cli(&[&["apply", "-f", &path, "--yes"][..], flags].concat())
    }

    /// The process of a role.
    ///
    /// # Errors
    /// It does not run.
    pub fn process(&mut self, role: Role) -> Outcome<&mut Process> {
        self.processes.get_mut(&role).ok_or_else(|| Failure(format!("the {} does not run", role.as_str())))
    }

    pub fn kill_hard(&mut self, role: Role) {
        if let Some(process) = self.processes.remove(&role) {
            process.kill_hard();
        }
    }

    /// Simulates a power failure: kills server, agent, edge, monitors and instances. Their files stay.
    ///
    /// # Errors
    /// A process still runs after SIGKILL.
    pub fn cut_power(&mut self) -> Outcome {
        // Kill all roles first and together, so that none reacts to another's exit.
        for process in self.processes.values() {
            crate::kill(process.pid(), libc::SIGKILL);
        }
        self.kill_all();
        // Like a reboot, this also removes mounts, control groups and the runtime's state.
        clear_host(&self.dir)
    }

    /// The running instances, found in `/proc`.
    pub fn running(&self) -> Vec<Running> {
        Running::find(&self.data(Role::Agent))
    }

    /// The address of a role's metrics.
    pub fn metrics_address(&self, role: Role) -> String {
        let port = match role {
            Role::Server => self.api,
            Role::Agent => self.agent_metrics,
            Role::Edge => self.edge_metrics,
        };
        format!("127.0.0.1:{port}")
    }

    /// The text of the agent's metrics, with the series that only the holder of its token sees.
    ///
    /// # Errors
    /// The agent does not answer.
    pub fn agent_metrics_page(&self) -> Outcome<String> {
        crate::metrics::read_page(self.agent_metrics, &self.data(Role::Agent))
    }

    /// The edge's counters.
    ///
    /// # Errors
    /// The edge does not answer.
    pub fn metrics(&self) -> Outcome<Metrics> {
        Metrics::read(self.edge_metrics, &self.data(Role::Edge))
    }

    /// Stops everything, with SIGKILL if necessary, and cleans up the host.
    ///
    /// # Errors
    /// A process still runs after SIGKILL.
    pub fn stop(&mut self) -> Outcome {
        // The edge first, the server last.
        while let Some((_, process)) = self.processes.pop_last() {
            process.terminate(STOP_TIMEOUT)?;
        }
        clear_host(&self.dir)
    }

    fn kill_all(&mut self) {
        while let Some((_, process)) = self.processes.pop_last() {
            process.kill_hard();
        }
    }
}

impl Drop for Platform {
    fn drop(&mut self) {
        self.kill_all();
        // If this fails, the next run cleans up.
        clear_host(&self.dir).ok();
    }
}
