//! A cluster of real servers, in separate network namespaces or all on loopback, with fault injection.

pub mod http_client;
pub mod ledger;
mod wait;

pub use wait::{retry, wait_output, wait_some, wait_until};

use crate::net::{Host, Net};
use crate::{Cli, Outcome, Process, free_ports, kill, wait_for};
use holdfast_os::Failpoint;
use holdfast_types::RequestId;
use http_client::{ApiResponse, Call, TransportError};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::Value;
use std::{
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

/// The timeout for expected results.
pub const TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout of one request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// `cluster init` flags for tests that need a stable leader: a short stall does not trigger an election.
pub const STABLE_LEADER: &[&str] = &["--election-ms", "1000-2000"];
/// `cluster init` flags for all other tests. With the default timeout, a vote must be synced and answered
/// within 60 ms, which unoptimized servers on a busy machine often miss.
const TEST_ELECTION: &[&str] = &["--election-ms", "500-1000"];
/// The peer port of a member in a network namespace.
const PEER_PORT: u16 = 7071;
/// The names of members, in their order.
pub const NAMES: [&str; 5] = ["one", "two", "three", "four", "five"];

/// The path of the multithreaded library of Debian's `faketime`.
fn faketime() -> PathBuf {
    let candidates = std::fs::read_dir("/usr/lib").expect("a folder").flatten();
    let mut candidates = candidates.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
    candidates.find(|path| path.exists()).expect("the package faketime: make setup")
}

/// The machines and their members. Dropping it kills the servers and removes the namespaces and files.
pub struct Cluster {
    members: Vec<Member>,
    token: String,
    /// Additional `server` flags for all members.
    flags: Vec<String>,
    /// Additional environment variables of all servers.
    variables: Vec<(String, String)>,
    /// The flags of `cluster init` that set the election timeout, unless a test passes its own.
    election: &'static [&'static str],
    /// The TLS client configuration, if members listen on their external addresses.
    tls: Option<Arc<ClientConfig>>,
    is_external: bool,
    /// `None` if the members are on loopback ports of this machine.
    net: Option<Net>,
    dir: tempfile::TempDir,
}

/// One member, running or not.
pub struct Member {
    /// The member's data directory.
    pub data: PathBuf,
    /// Where its API listens.
    address: SocketAddr,
    /// Where it listens for other members.
    peer: SocketAddr,
    process: Option<Process>,
}

/// The options of a new cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterOptions<'a> {
    /// The number of members.
    pub members: usize,
    /// The number of additional machines.
    pub spare: usize,
    /// More flags of `cluster init`.
    pub flags: &'a [&'a str],
}

impl Cluster {
    /// Creates `count` machines (network namespaces). Starts no server.
    pub fn machines(count: usize) -> Self {
        let net = Net::new(count).expect("namespaces: this needs root, ip and nft");
        let peer = |index| SocketAddr::from((net.host(index).address(), PEER_PORT));
        let addresses = (0..count).map(|index| [http_client::API, peer(index)]).collect();
        Self::new(Some(net), addresses)
    }

    /// Reserves loopback ports for `count` members. Starts no server. These members have no
    /// [`Cluster::host`].
    pub fn on_loopback(count: usize) -> Self {
        let address = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self::new(None, (0..count).map(|_| free_ports::<2>().expect("ports").map(address)).collect())
    }

    /// Takes the API address and the peer address of each member.
    fn new(net: Option<Net>, addresses: Vec<[SocketAddr; 2]>) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-cluster-").tempdir().expect("a directory");
        let members = addresses.into_iter().enumerate().map(|(index, [address, peer])| Member {
            data: dir.path().join(NAMES[index]),
            address,
            peer,
            process: None,
        });
        let members = members.collect();
        Self {
            members,
            token: String::new(),
            flags: Vec::new(),
            variables: Vec::new(),
            election: TEST_ELECTION,
            tls: None,
            is_external: false,
            net,
            dir,
        }
    }

    /// Starts a cluster in which all members are voters.
    pub fn of(options: ClusterOptions<'_>) -> Self {
        let mut cluster = Self::machines(options.members + options.spare);
        cluster.form(options.members, options.flags);
        cluster
    }

    /// Makes the first `count` machines members, and waits until they all vote. `flags` are for
    /// `cluster init`.
    pub fn form(&mut self, count: usize, flags: &[&str]) {
        self.bootstrap(flags);
        (1..count).for_each(|index| self.join(index));
        self.wait_voters(count);
    }

    /// Three members that elect their leader.
    pub fn of_three() -> Self {
        Self::of(ClusterOptions { members: 3, ..ClusterOptions::default() })
    }

    /// Like [`Self::of_three`], with the election timeout that users get.
    pub fn with_default_timeouts() -> Self {
        let mut cluster = Self::machines(3);
        cluster.use_default_timeouts();
        cluster.form(3, &[]);
        cluster
    }

    /// Makes `cluster init` leave the election timeout as users get it.
    pub fn use_default_timeouts(&mut self) {
        self.election = &[];
    }

    /// Three members with manual failover.
    pub fn with_manual_failover() -> Self {
        Self::of(ClusterOptions {
            members: 3,
            flags: &["--failover", "operator"],
            ..ClusterOptions::default()
        })
    }

    /// Makes servers listen on their machine's external address from their next start.
    pub fn listen_externally(&mut self) {
        self.is_external = true;
        for member in &mut self.members {
            member.address.set_ip(member.peer.ip());
        }
    }

    /// The advertised URL of a member's API.
    pub fn api(&self, index: usize) -> String {
        let Member { address, peer, .. } = &self.members[index];
        match self.net {
            Some(_) => format!("https://{}:{}", peer.ip(), address.port()),
            None => format!("http://{address}"),
        }
    }

    /// Where a member's API listens.
    pub fn address(&self, index: usize) -> SocketAddr {
        self.members[index].address
    }

    /// The indexes of the members that run.
    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|index| self.runs(*index)).collect()
    }

    /// The path of the cluster's CA certificate, in PEM.
    pub fn authority(&self) -> PathBuf {
        self.data(0).join("peer/ca.pem")
    }

    /// The directory with all files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The owner's token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The network namespace of a member.
    pub fn host(&self, index: usize) -> &Host {
        self.net.as_ref().expect("members on loopback have no namespace").host(index)
    }

    /// The data directory of a member.
    pub fn data(&self, index: usize) -> &Path {
        &self.members[index].data
    }

    /// The peer address of a member.
    pub fn peer(&self, index: usize) -> String {
        self.members[index].peer.to_string()
    }

    /// Overrides the data directory of a member before it starts, for example with a small disk.
    pub fn set_data_dir(&mut self, index: usize, data: PathBuf) {
        self.members[index].data = data;
    }

    /// Sets additional flags for all later server starts.
    pub fn serve_with(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(ToString::to_string).collect();
    }

    /// Sets an environment variable for all later server starts.
    pub fn set_server_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Makes machine 0 the first member, and starts it.
    pub fn bootstrap(&mut self, flags: &[&str]) {
        let output = self.init(0, flags).executed().expect("cluster init succeeds");
        let token = output.stdout.split_whitespace().find(|word| word.starts_with("hf_"));
        self.token = token.expect("the owner's token is printed").to_owned();
        self.tls = self.is_external.then(|| tls_config(&self.authority()));
        self.start(0);
        wait_until("the first member to be the leader", || self.leads(0));
    }

    /// Runs `cluster init` on a machine.
    pub fn init(&self, index: usize, flags: &[&str]) -> Cli {
        let peer = self.peer(index);
        let data = self.data(index).display().to_string();
        let api = self.api(index);
        let own = ["cluster", "init", "--data-dir", &data, "--name", NAMES[index], "--peer", &peer];
        let election = if flags.contains(&"--election-ms") { &[] } else { self.election };
        self.cli(index, &[&own, self.api_flag(&api).as_slice(), election, flags].concat())
    }

    /// A server that listens on its external address announces that by itself.
    fn api_flag<'a>(&self, api: &'a str) -> Vec<&'a str> {
        if self.is_external { Vec::new() } else { vec!["--api", api] }
    }

    /// Creates a join token on a member.
    pub fn join_token(&self, index: usize) -> String {
        self.run(index, &["cluster", "join-token"]).stdout.trim().to_owned()
    }

    /// Runs `cluster join` on machine `index` under `name`, through the member `via`.
    pub fn try_join(&self, index: usize, name: &str, via: usize, secret: &str) -> Cli {
        self.try_join_with(index, name, via, secret, &[])
    }

    /// The same, with more flags.
    pub fn try_join_with(&self, index: usize, name: &str, via: usize, secret: &str, flags: &[&str]) -> Cli {
        let peer = self.peer(index);
        let data = self.data(index).display().to_string();
        let api = self.api(index);
        let seed = self.peer(via);
        let own = ["cluster", "join", &seed, "--secret", secret, "--data-dir", &data, "--name", name];
        self.cli(index, &[&own, ["--peer", &peer].as_slice(), self.api_flag(&api).as_slice(), flags].concat())
    }

    /// Joins a machine to the cluster through member 0, and starts its server.
    pub fn join(&mut self, index: usize) {
        let secret = self.join_token(0);
        self.try_join(index, NAMES[index], 0, &secret).executed().expect("cluster join succeeds");
        // Any leader must sign webhooks and decrypt secrets, so each member has the master key.
        let [from, to] = [0, index].map(|index| self.data(index).join("master.key"));
        std::fs::copy(from, to).expect("a master key");
        self.start(index);
    }

    /// Waits until `count` members vote and have a leader, according to all running members.
    pub fn wait_voters(&self, count: usize) {
        self.wait_voters_on(&self.running(), count);
    }

    /// The same, according to these members.
    pub fn wait_voters_on(&self, members: &[usize], count: usize) {
        wait_until("all members to vote", || {
            members.iter().all(|index| self.voter_count(*index) == Some(count))
        });
    }

    /// The number of voters according to a member; `None` unless it responds and knows a leader.
    fn voter_count(&self, index: usize) -> Option<usize> {
        let status = self.status(index)?;
        status["leader"].as_str()?;
        Some(status["members"].as_array()?.iter().filter(|row| row["votes"] == true).count())
    }

    /// Starts a server and waits until its liveness check passes.
    pub fn start(&mut self, index: usize) {
        self.launch(index).expect("a server");
        self.wait_live(index);
    }

    /// Starts several servers at once, and waits until they answer.
    pub fn start_all(&mut self, members: &[usize]) {
        members.iter().for_each(|index| self.launch(*index).expect("a server"));
        members.iter().for_each(|index| self.wait_live(*index));
    }

    /// Kills a server with SIGKILL and starts it again.
    pub fn restart(&mut self, index: usize) {
        self.kill(index);
        self.start(index);
    }

    /// Waits until the liveness check of a launched server passes.
    pub fn wait_live(&mut self, index: usize) {
        let mut process = self.members[index].process.take().expect("it was started");
        let answered = process.wait_until("an answer", TIMEOUT, || {
            let answer = self.send(index, &Call::get("/health/live"), Duration::from_secs(1));
            answer.ok().filter(|answer| answer.status == 200)
        });
        self.members[index].process = Some(process);
        answered.expect("a server that answers");
    }

    /// Starts a server without waiting for it.
    pub fn launch(&mut self, index: usize) -> Outcome {
        let mut command = self.command(index, &["server", "--listen", &self.address(index).to_string()]);
        command.arg("--data-dir").arg(self.data(index)).args(&self.flags).envs(self.variables.clone());
        command.env("HOLDFAST_KILL_AT", self.failpoint_file(index)).env("HOLDFAST_NODE_LEASE", "30s");
        self.members[index].process = Some(Process::start(self.dir(), NAMES[index], &mut command)?);
        Ok(())
    }

    /// Whether a server was started and has not ended.
    pub fn runs(&self, index: usize) -> bool {
        self.members[index].process.as_ref().is_some_and(|process| crate::alive(process.pid()))
    }

    /// The log of a server.
    pub fn log(&self, index: usize) -> String {
        let text = std::fs::read(self.dir().join("logs").join(format!("{}.log", NAMES[index])));
        String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
    }

    /// The last lines of a server's log.
    pub fn log_tail(&self, index: usize) -> String {
        let text = self.log(index);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(25)..].join("\n")
    }

    /// Kills a server with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.members[index].process.take().expect("it runs").kill_hard();
    }

    /// Kills these servers with SIGKILL.
    pub fn kill_all(&mut self, members: &[usize]) {
        members.iter().for_each(|index| self.kill(*index));
    }

    /// The file with the failpoint of a member.
    fn failpoint_file(&self, index: usize) -> PathBuf {
        self.dir().join(format!("{}.kill", NAMES[index]))
    }

    /// Makes a member kill itself when it reaches this failpoint for the `times`-th time from now.
    pub fn arm(&self, index: usize, failpoint: Failpoint, times: u32) {
        write_atomically(&self.failpoint_file(index), &format!("{} {times}", failpoint.name()));
    }

    /// Makes the thread that reaches this failpoint `panic` or `hang`. Returns the file to create to wake it.
    pub fn arm_thread(&self, index: usize, failpoint: Failpoint, action: &str) -> PathBuf {
        write_atomically(&self.failpoint_file(index), &format!("{} {action}", failpoint.name()));
        self.failpoint_file(index).with_extension("wake")
    }

    /// Makes a member stop itself with SIGSTOP at this failpoint.
    pub fn arm_to_stop(&self, index: usize, failpoint: Failpoint) {
        write_atomically(&self.failpoint_file(index), &format!("{} stop", failpoint.name()));
    }

    /// Waits until a member has stopped itself at its failpoint.
    pub fn wait_stopped(&self, index: usize) {
        let process = self.members[index].process.as_ref().expect("the member runs");
        wait_until("a member to stop itself", || process.is_stopped());
    }

    /// Clears a member's failpoint. Returns false if the member has already reached it.
    pub fn disarm(&self, index: usize) -> bool {
        match std::fs::remove_file(self.failpoint_file(index)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => panic!("not disarmed: {error}"),
            removed => removed.is_ok(),
        }
    }

    /// Waits until a member has killed itself at the failpoint for which it was armed.
    pub fn wait_killed(&mut self, index: usize, failpoint: Failpoint) {
        self.wait_any_killed(&[index], failpoint);
    }

    /// Waits until one of these members has killed itself at the armed failpoint. Returns its index.
    pub fn wait_any_killed(&mut self, members: &[usize], failpoint: Failpoint) -> usize {
        let killed = wait_for("a member to reach a failpoint", TIMEOUT, || {
            members.iter().find_map(|index| {
                let status = self.members[*index].process.as_mut()?.ended()?;
                Some((*index, status.signal()))
            })
        });
        let (index, signal) = killed.unwrap_or_else(|error| panic!("{error}: {}", failpoint.name()));
        self.members[index].process.take();
        let reached = !self.failpoint_file(index).exists();
        assert_eq!(
            (signal, reached),
            (Some(libc::SIGKILL), true),
            "{} at {}",
            NAMES[index],
            failpoint.name()
        );
        index
    }

    /// Stops a server with SIGTERM. It must exit with 0.
    pub fn stop(&mut self, index: usize) {
        let process = self.members[index].process.take().expect("it runs");
        let ended = process.terminate(TIMEOUT).expect("the server exits");
        assert_eq!(ended.code(), Some(0), "unclean exit: {}", self.log_tail(index));
    }

    /// Sends a signal. After SIGSTOP it returns only when the member can no longer answer.
    pub fn signal(&self, index: usize, signal: i32) {
        let process = self.members[index].process.as_ref().expect("it runs");
        kill(process.pid(), signal);
        if signal == libc::SIGSTOP {
            wait_some("all threads of a member to stop", || process.is_stopped().then_some(()));
        }
    }

    /// The process id of a running member.
    pub fn pid(&self, index: usize) -> u32 {
        self.members[index].process.as_ref().expect("it runs").pid()
    }

    /// A `holdfast` command for a machine, with its output captured.
    pub fn command(&self, index: usize, arguments: &[&str]) -> Command {
        let mut command = self.program(index, crate::program());
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// A command for any program on a machine, with the environment that points the CLI at the local member.
    pub fn program(&self, index: usize, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = crate::clean_command(program);
        let context = self.dir().join(format!("{}.toml", NAMES[index]));
        command.current_dir(self.dir()).env("HOLDFAST_CONFIG", context).stdin(Stdio::null());
        if !self.token.is_empty() {
            command.env("HOLDFAST_TOKEN", &self.token);
        }
        if self.clock(index).exists() {
            command.envs([("LD_PRELOAD", faketime()), ("FAKETIME_TIMESTAMP_FILE", self.clock(index))]);
            command.envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        }
        if let Some(net) = &self.net {
            net.host(index).run_here(&mut command);
        } else {
            command.env("HOLDFAST_SERVER", self.api(index));
        }
        command
    }

    /// Offsets a machine's wall clock, as in `+2h`, `-90d` or `+0`. Only processes started after the first
    /// call are affected; they see later changes within a second. The monotonic clock is unchanged.
    pub fn set_clock(&self, index: usize, offset: &str) {
        write_atomically(&self.clock(index), offset);
    }

    /// The file with a machine's clock offset. It exists only after [`Cluster::set_clock`].
    fn clock(&self, index: usize) -> PathBuf {
        self.dir().join(format!("{}.clock", NAMES[index]))
    }

    /// Runs the CLI on a machine and waits for it to exit.
    pub fn cli(&self, index: usize, arguments: &[&str]) -> Cli {
        wait_output(self.spawn_cli(index, arguments))
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn run(&self, index: usize, arguments: &[&str]) -> Cli {
        let output = self.cli(index, arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
        output
    }

    /// Runs a command that must succeed, and parses its output.
    #[track_caller]
    pub fn run_json(&self, index: usize, arguments: &[&str]) -> Value {
        self.run(index, arguments).json().expect("JSON")
    }

    /// Starts the CLI on a machine without waiting.
    pub fn spawn_cli(&self, index: usize, arguments: &[&str]) -> Child {
        self.command(index, arguments).spawn().expect("the program runs")
    }

    /// Sends a request to a member with the owner's token.
    pub fn call(
        &self,
        index: usize,
        request: &Call<'_>,
        timeout: Duration,
    ) -> Result<ApiResponse, TransportError> {
        request.with_token(&self.token, |call| self.send(index, call, timeout))
    }

    fn send(&self, index: usize, call: &Call<'_>, timeout: Duration) -> Result<ApiResponse, TransportError> {
        match (&self.net, &self.tls) {
            (Some(net), Some(tls)) => http_client::call_over_tls(net.host(index), tls, call, timeout),
            (Some(net), None) => http_client::call(net.host(index), call, timeout),
            (None, _) => http_client::call_on_loopback(self.address(index), call, timeout),
        }
    }

    /// Sends a GET request to a member.
    pub fn get(&self, index: usize, path: &str) -> Result<ApiResponse, TransportError> {
        self.call(index, &Call::get(path), REQUEST_TIMEOUT)
    }

    /// Sends a GET request to a member. Panics if there is no response; any status is accepted.
    #[track_caller]
    pub fn response(&self, index: usize, path: &str) -> ApiResponse {
        match self.get(index, path) {
            Ok(answer) => answer,
            Err(error) => panic!("{} {path}: {error:?}", NAMES[index]),
        }
    }

    /// Returns the body of a GET request. Panics unless the status is 200.
    #[track_caller]
    pub fn read(&self, index: usize, path: &str) -> Value {
        let answer = self.response(index, path);
        assert_eq!(answer.status, 200, "{} {path}: {answer:?}", NAMES[index]);
        answer.body
    }

    /// Posts to a member that must respond, as the owner.
    #[track_caller]
    pub fn post(&self, index: usize, path: &str, headers: &[(&str, &str)], body: &Value) -> ApiResponse {
        self.call(index, &Call::post(path, headers, body), REQUEST_TIMEOUT).expect("a response")
    }

    /// The cluster as a member sees it.
    pub fn status(&self, index: usize) -> Option<Value> {
        self.get(index, "/v1/cluster").ok().filter(|answer| answer.status == 200).map(|answer| answer.body)
    }

    /// A field of the database in a member's status; empty if it is absent.
    pub fn database_status(&self, index: usize, field: &str) -> String {
        let status = self.status(index).unwrap_or_default();
        status["database"][field].as_str().unwrap_or_default().to_owned()
    }

    /// The row of a member in the status that `observer` reports.
    pub fn member_status(&self, observer: usize, index: usize) -> Option<Value> {
        self.status(observer)?["members"].as_array()?.iter().find(|row| row["name"] == NAMES[index]).cloned()
    }

    /// Whether a member reports itself as the leader.
    pub fn leads(&self, index: usize) -> bool {
        let Some(status) = self.status(index) else { return false };
        let own = |row: &&Value| row["node"] == status["own"];
        status["members"]
            .as_array()
            .and_then(|rows| rows.iter().find(own))
            .is_some_and(|row| row["leads"] == true)
    }

    /// The leader among these members, if any.
    pub fn leader_of(&self, members: &[usize]) -> Option<usize> {
        members.iter().copied().find(|index| self.leads(*index))
    }

    /// Waits until one of these members is the leader, and returns its index.
    pub fn wait_leader(&self, members: &[usize]) -> usize {
        wait_some("a leader", || self.leader_of(members))
    }

    /// The id of the last acknowledged event or a later one, from a linearizable read. Needs a leader.
    fn committed(&self, index: usize) -> u64 {
        let newest = || {
            let answer = self.get(index, "/v1/nodes?consistency=linearizable").ok()?;
            answer.header("holdfast-event").filter(|_| answer.status == 200)?.parse::<u64>().ok()
        };
        wait_some("a linearizable read to succeed", newest)
    }

    /// The state of a request, from a linearizable read. Waits for a leader.
    pub fn request_state(&self, index: usize, request: RequestId) -> Value {
        let path = format!("/v1/requests/{request}?consistency=linearizable");
        retry("a linearizable read to succeed", || match self.get(index, &path) {
            Ok(answer) if answer.status == 200 => Ok(answer.body),
            other => Err(format!("{other:?}")),
        })
    }

    /// Waits until these members have every acknowledged event and the same head. Returns the head.
    pub fn caught_up(&self, members: &[usize]) -> u64 {
        let committed = self.committed(members[0]);
        wait_for("all members to have the same head", TIMEOUT, || {
            let heads: Vec<u64> = members.iter().filter_map(|index| self.head(*index)).collect();
            let are_equal = heads.len() == members.len() && heads.iter().all(|head| *head == heads[0]);
            (are_equal && heads[0] >= committed).then(|| heads[0])
        })
        .unwrap_or_else(|error| {
            panic!("{error}: {:?}", members.iter().map(|index| self.head(*index)).collect::<Vec<_>>())
        })
    }

    /// Waits until all members have all entries, so that any of them may be promoted.
    pub fn wait_replicated(&self) {
        wait_some("all members to have every entry", || {
            let status = self.status(0)?;
            let rows = status["members"].as_array()?;
            let first = rows.first()?["index"].as_u64()?;
            rows.iter().all(|row| row["index"] == first).then_some(())
        });
    }

    /// Waits until a member has this event.
    pub fn caught_up_to(&self, index: usize, event: u64) {
        wait_for("a member to catch up", TIMEOUT, || self.head(index).filter(|head| *head >= event))
            .unwrap_or_else(|error| panic!("{error}: {:?} of {event}", self.head(index)));
    }

    /// The last event that a member has.
    pub fn head(&self, index: usize) -> Option<u64> {
        self.get(index, "/v1/events?after=0&limit=1").ok()?.body["head"].as_u64()
    }

    /// Every event that a member has.
    pub fn events(&self, index: usize) -> Vec<Value> {
        let mut events: Vec<Value> = Vec::new();
        loop {
            let after = events.last().map_or(0, |event| event["id"].as_u64().expect("an id"));
            let page = self.read(index, &format!("/v1/events?after={after}&limit=500"));
            let rows = page["events"].as_array().expect("a page").clone();
            if rows.is_empty() {
                return events;
            }
            events.extend(rows);
        }
    }

    /// Asserts that these members have the same events, gapless from 1, and the same views. Returns the
    /// events.
    pub fn assert_consistent(&self, members: &[usize]) -> Vec<Value> {
        self.caught_up(members);
        // Servers append events of their own, such as for backups, so the log may grow between two reads.
        let events = wait_some("all members to have equally many events", || {
            let events = self.events(members[0]);
            for index in &members[1..] {
                let other = self.events(*index);
                let differ = events.iter().zip(&other).find(|(one, other)| one != other);
                assert_eq!(differ, None, "{} and {} have different events", NAMES[members[0]], NAMES[*index]);
                (events.len() == other.len()).then_some(())?;
            }
            Some(events)
        });
        let ids: Vec<u64> = events.iter().filter_map(|event| event["id"].as_u64()).collect();
        assert_eq!(ids, (1..=events.len() as u64).collect::<Vec<_>>(), "gapless");
        let views = |index: usize| -> Value {
            let page = self.read(index, "/v1/views");
            let rows = page["rows"].as_array().or(page.as_array()).expect("views").clone();
            rows.iter()
                .map(|row| serde_json::json!([row["name"], row["checkpoint"], row["fingerprint"]]))
                .collect()
        };
        for index in &members[1..] {
            let equal =
                wait_for("equal views", TIMEOUT, || (views(*index) == views(members[0])).then_some(()));
            equal.unwrap_or_else(|error| panic!("{error}: {} {}", views(*index), views(members[0])));
        }
        events
    }
}

/// Replaces a file that may be read at any time.
fn write_atomically(path: &Path, text: &str) {
    let unfinished = path.with_extension("unfinished");
    std::fs::write(&unfinished, text).expect("written");
    std::fs::rename(&unfinished, path).expect("renamed");
}

/// A TLS client configuration that trusts one authority and verifies names.
pub fn tls_config(authority: &Path) -> Arc<ClientConfig> {
    let certificate = CertificateDer::from_pem_file(authority).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(certificate).expect("a valid CA certificate");
    let provider = Arc::new(holdfast_tls::provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Arc::new(config.expect("versions").with_root_certificates(roots).with_no_client_auth())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, name) in NAMES.iter().enumerate().take(self.members.len()) {
                eprintln!("--- {name} log ends with:\n{}", self.log_tail(index));
                if let Ok(status) = self.call(index, &Call::get("/v1/cluster"), Duration::from_secs(1)) {
                    eprintln!("--- {name} reports: {}", status.body);
                }
            }
            // Set HOLDFAST_TEST_KEEP=1 to keep the files for inspection.
            if std::env::var_os("HOLDFAST_TEST_KEEP").is_some() {
                eprintln!("--- kept: {}", self.dir.path().display());
                self.dir.disable_cleanup(true);
            }
        }
        // Kill the servers before the namespaces and directories are removed.
        for member in &mut self.members {
            member.process.take();
        }
    }
}
