//! Servers of one cluster on loopback, a command line against them, and what their log says.

use holdfast_api::{Client, EventRow, EventsQuery, RequestState, RequestVerdict, routes};
use holdfast_rt::{Clock as _, Failpoint, Random as _};
use holdfast_testkit::{Cli, Process, free_ports, wait_for};
use holdfast_types::{EventId, RequestId};
use std::{
    collections::BTreeMap,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

/// The timeout for expected results.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const NAMES: [&str; 3] = ["one", "two", "three"];

/// One server, running or not.
struct Member {
    api: String,
    peer: String,
    process: Option<Process>,
}

/// A cluster. Everything ends and is removed when it is dropped.
pub struct LoopbackCluster {
    members: Vec<Member>,
    token: String,
    /// The lease of nodes, for servers that are started from now on.
    pub lease: &'static str,
    dir: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
}

/// A fresh request id.
pub fn new_request_id() -> RequestId {
    RequestId::from_parts(holdfast_rt::SystemClock.now(), holdfast_rt::OsRandom.u128())
}

/// The exit code and output of a command.
pub fn to_cli(output: &Output) -> Cli {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Cli {
        code: output.status.code().unwrap_or(-1),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    }
}

impl LoopbackCluster {
    /// So many servers that elect their leader. The first one leads at first.
    pub fn of(count: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-operators-").tempdir().expect("a directory");
        let members = (0..count).map(|_| {
            let [api, peer] = free_ports().expect("ports");
            Member { api: format!("127.0.0.1:{api}"), peer: format!("127.0.0.1:{peer}"), process: None }
        });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("an event loop");
        let mut cluster =
            Self { members: members.collect(), token: String::new(), lease: "30s", dir, runtime };
        let output = cluster.enroll(0, &["cluster", "init"]).executed().expect("a founder");
        let token = output.stdout.split_whitespace().find(|word| word.starts_with("hf_"));
        cluster.token = token.expect("the owner's token is printed").to_owned();
        cluster.start(0);
        for (index, name) in NAMES.into_iter().enumerate().take(count).skip(1) {
            cluster.join(name, index).executed().expect("let in");
            cluster.start(index);
        }
        cluster.wait_voters(count);
        cluster
    }

    /// Waits until so many vote, as every server that runs knows.
    fn wait_voters(&self, count: usize) {
        let votes = |client: &Client| {
            let status = self.block(client.read(routes::CLUSTER, &[])).ok()?;
            status.leader?;
            Some(status.members.iter().filter(|row| row.votes).count())
        };
        wait_for("all members to vote", TIMEOUT, || {
            let all = (0..count).all(|index| votes(&self.client(index)) == Some(count));
            all.then_some(())
        })
        .expect("voters");
    }

    /// `cluster init` or `join` for a member.
    fn enroll(&self, index: usize, verb: &[&str]) -> Cli {
        self.enroll_as(NAMES[index], index, verb)
    }

    fn enroll_as(&self, name: &str, index: usize, verb: &[&str]) -> Cli {
        let (data, api) = (self.data_of(name).display().to_string(), self.url(index));
        let own = ["--data-dir", &data, "--name", name, "--peer", &self.members[index].peer, "--api", &api];
        to_cli(&self.command(&[verb, own.as_slice()].concat()).output().expect("the program runs"))
    }

    /// Makes a directory a member by this name.
    fn join(&self, name: &str, index: usize) -> Cli {
        let url = self.url(0);
        let secret = self.cli(&["cluster", "join-token", "--server", &url]).executed().expect("a secret");
        self.enroll_as(
            name,
            index,
            &["cluster", "join", &self.members[0].peer, "--secret", secret.stdout.trim()],
        )
    }

    /// Adds a member that is never started, for tests that remove one.
    pub fn add_offline_member(&self, name: &str) {
        let [peer] = free_ports().expect("a port");
        let (peer, data) = (format!("127.0.0.1:{peer}"), self.data_of(name).display().to_string());
        let url = self.url(0);
        let secret = self.cli(&["cluster", "join-token", "--server", &url]).executed().expect("a secret");
        let own = ["cluster", "join", &self.members[0].peer, "--secret", secret.stdout.trim()];
        let flags = ["--data-dir", &data, "--name", name, "--peer", &peer, "--read-only"];
        let output = self.command(&[own.as_slice(), flags.as_slice()].concat()).output();
        to_cli(&output.expect("the program runs")).executed().expect("let in");
    }

    /// Whether a member of this name is in the cluster.
    pub fn has_member(&self, index: usize, name: &str) -> bool {
        let status = self.block(self.client(index).read(routes::CLUSTER, &[])).expect("a status");
        status.members.iter().any(|row| row.name.as_str() == name)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn data_of(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// The data directory of a server.
    pub fn data(&self, index: usize) -> PathBuf {
        self.data_of(NAMES[index])
    }

    pub fn token(&self) -> &str {
        &self.token
    }

    /// Where a server's API listens.
    pub fn address(&self, index: usize) -> &str {
        &self.members[index].api
    }

    pub fn url(&self, index: usize) -> String {
        format!("http://{}", self.members[index].api)
    }

    /// All of them, this one first, as the command line takes them.
    pub fn urls(&self, first: usize) -> String {
        let others = (0..self.members.len()).filter(|index| *index != first);
        std::iter::once(first).chain(others).map(|index| self.url(index)).collect::<Vec<_>>().join(",")
    }

    pub fn client(&self, index: usize) -> Client {
        let client = Client::new(&self.url(index), Some(self.token.clone())).expect("a client");
        client.with_timeout(Duration::from_secs(10))
    }

    /// Runs a future to its end.
    pub fn block<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Starts a server and waits until it knows who leads.
    pub fn start(&mut self, index: usize) {
        self.launch(index);
        let client = self.client(index);
        wait_for("a server that knows a leader", TIMEOUT, || {
            self.block(client.read(routes::CLUSTER, &[])).ok()?.leader?;
            // Unlike the status and the events, this is answered by a leader only once it has applied its log.
            self.block(client.rows(routes::NODES, &[])).ok()
        })
        .unwrap_or_else(|error| panic!("{error}: {}", self.log_tail(index)));
    }

    /// Starts a server and waits for nothing.
    pub fn launch(&mut self, index: usize) {
        let (api, data) = (self.members[index].api.clone(), self.data(index).display().to_string());
        let mut command = self.command(&["server", "--listen", &api, "--data-dir", &data]);
        command.args(["--node-lease", self.lease]);
        command
            .env("HOLDFAST_KILL_AT", self.failpoint_file(index))
            .env("HOLDFAST_LOG", "info,openraft=error");
        let process = Process::start(self.dir(), NAMES[index], &mut command).expect("a server");
        self.members[index].process = Some(process);
    }

    fn log_tail(&self, index: usize) -> String {
        self.members[index].process.as_ref().map(Process::log_tail).unwrap_or_default()
    }

    /// SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.members[index].process.take().expect("it runs").kill_hard();
    }

    /// SIGTERM, and an orderly end.
    pub fn stop(&mut self, index: usize) {
        let ended = self.members[index].process.take().expect("it runs").terminate(TIMEOUT).expect("an end");
        assert_eq!(ended.code(), Some(0), "{ended:?}");
    }

    /// SIGKILL, and the same server again.
    pub fn restart(&mut self, index: usize) {
        if let Some(process) = self.members[index].process.take() {
            process.kill_hard();
        }
        self.start(index);
    }

    /// The server that leads, as it says itself.
    pub fn leader(&self) -> usize {
        let leads = |index: usize| {
            let status = self.block(self.client(index).read(routes::CLUSTER, &[])).ok()?;
            (status.leader == Some(status.own)).then_some(index)
        };
        let running = || (0..self.members.len()).filter(|index| self.members[*index].process.is_some());
        wait_for("a leader", TIMEOUT, || running().find_map(leads)).expect("a leader")
    }

    fn failpoint_file(&self, index: usize) -> PathBuf {
        self.dir().join(format!("{}.kill", NAMES[index]))
    }

    /// A server kills itself when it comes to this failpoint.
    pub fn arm(&self, index: usize, failpoint: Failpoint) {
        arm(&self.failpoint_file(index), failpoint.name());
    }

    /// It stands still there instead.
    pub fn arm_to_stop(&self, index: usize, failpoint: Failpoint) {
        arm(&self.failpoint_file(index), &format!("{} stop", failpoint.name()));
    }

    /// Only the thread that gets there does `panic` or `hang`. Returns the file that wakes it.
    pub fn arm_thread(&self, index: usize, failpoint: Failpoint, action: &str) -> PathBuf {
        arm(&self.failpoint_file(index), &format!("{} {action}", failpoint.name()));
        self.failpoint_file(index).with_extension("wake")
    }

    /// Waits until it has.
    pub fn wait_stopped(&self, index: usize) {
        // It removes its file before it stops, and a SIGCONT in between would be lost.
        let stat = format!("/proc/{}/stat", self.members[index].process.as_ref().expect("it runs").pid());
        let stopped = || std::fs::read_to_string(&stat).ok()?.contains(") T ").then_some(());
        wait_for("a server to stand still", TIMEOUT, stopped).expect("it comes there");
    }

    /// Sends SIGCONT.
    pub fn resume(&self, index: usize) {
        holdfast_testkit::kill(self.members[index].process.as_ref().expect("it runs").pid(), libc::SIGCONT);
    }

    /// Waits until a server has killed itself where it was armed to.
    pub fn wait_killed(&mut self, index: usize) {
        let process = self.members[index].process.as_mut().expect("it was started");
        let ended = wait_for("a server to kill itself", TIMEOUT, || process.ended()).expect("it comes there");
        assert_eq!(ended.signal(), Some(libc::SIGKILL), "{ended:?}");
        assert!(!self.failpoint_file(index).exists());
        self.members[index].process.take();
    }

    /// The program, with nothing of the caller's own Holdfast and no terminal.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("HOLDFAST_")) {
            command.env_remove(name);
        }
        command.current_dir(self.dir()).env("HOLDFAST_CONFIG", self.dir().join("context.toml"));
        if !self.token.is_empty() {
            command.env("HOLDFAST_TOKEN", &self.token);
        }
        command.args(arguments).stdin(Stdio::null());
        command
    }

    /// Runs the command line to its end.
    pub fn cli(&self, arguments: &[&str]) -> Cli {
        to_cli(&self.command(arguments).output().expect("the program runs"))
    }

    /// Starts it. It kills itself at the failpoint, if there is one.
    pub fn spawn_cli(&self, arguments: &[&str], failpoint: Option<Failpoint>) -> Child {
        let mut command = self.command(arguments);
        if let Some(failpoint) = failpoint {
            let file = self.dir().join(format!("client-{}.kill", new_request_id()));
            arm(&file, failpoint.name());
            command.env("HOLDFAST_KILL_AT", file);
        }
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("the program runs")
    }

    /// Runs the command line until it kills itself there.
    pub fn run_until_killed(&self, arguments: &[&str], failpoint: Failpoint) {
        let output = self.spawn_cli(arguments, Some(failpoint)).wait_with_output().expect("it ends");
        assert_eq!(output.status.signal(), Some(libc::SIGKILL), "{arguments:?}: {:?}", to_cli(&output));
    }

    /// What a server says of a request, as the log tells.
    pub fn state(&self, index: usize, id: RequestId) -> RequestState {
        wait_for("an answer about a request", TIMEOUT, || {
            self.block(self.client(index).read(routes::REQUEST, &[&id])).ok()
        })
        .expect("a state")
    }

    /// The same, of a request whose verdict must be there.
    pub fn verdict(&self, index: usize, id: RequestId) -> RequestVerdict {
        let state = self.state(index, id);
        assert!(state.is_final, "{state:?}");
        state.state
    }

    /// Every event that a server has.
    pub fn events(&self, index: usize) -> Vec<EventRow> {
        let mut events: Vec<EventRow> = Vec::new();
        loop {
            let after = events.last().map_or(EventId::ZERO, |event| event.id);
            let query = EventsQuery { after, limit: Some(500), wait: false };
            let page = self.block(self.client(index).read_with(routes::EVENTS, &[], &query)).expect("a page");
            if page.events.is_empty() {
                return events;
            }
            events.extend(page.events);
        }
    }

    /// The kinds of the events of each request, which must stand together and end with its verdict.
    pub fn events_by_request(&self, index: usize) -> BTreeMap<RequestId, Vec<String>> {
        let mut caused: BTreeMap<RequestId, Vec<(u64, String)>> = BTreeMap::new();
        for event in self.events(index) {
            if let Some(id) = event.request_id {
                caused.entry(id).or_default().push((event.id.get(), event.kind));
            }
        }
        let whole = caused.into_iter().map(|(id, events)| {
            let (first, last) = (events[0].0, events[events.len() - 1].0);
            assert_eq!(last - first + 1, events.len() as u64, "{id} is written in parts: {events:?}");
            let kinds: Vec<String> = events.into_iter().map(|(_, kind)| kind).collect();
            let verdicts = kinds.iter().filter(|kind| *kind == DECIDED).count();
            assert_eq!((verdicts, kinds.last().map(String::as_str)), (1, Some(DECIDED)), "{id}: {kinds:?}");
            (id, kinds)
        });
        whole.collect()
    }

    /// The effects of one request: its events but the verdict.
    pub fn effects(&self, index: usize, id: RequestId) -> Vec<String> {
        let mut kinds = self.events_by_request(index).remove(&id).unwrap_or_default();
        kinds.retain(|kind| kind != DECIDED);
        kinds
    }

    /// Voids an unseen request, which settles its outcome. Returns whether it was unseen.
    pub fn void(&self, index: usize, id: RequestId) -> bool {
        let output = self.cli(&["requests", "void", &id.to_string(), "--server", &self.url(index)]);
        let state = self.state(index, id);
        assert!(state.is_final, "{output:?}: {state:?}");
        assert_eq!(output.code == 0, state.state == RequestVerdict::Voided, "{output:?}: {state:?}");
        output.code == 0
    }
}

/// The event that every request leaves.
const DECIDED: &str = "request.decided";

fn arm(file: &Path, text: &str) {
    // Whole or not at all: it may be read at any time.
    let unfinished = file.with_extension("unfinished");
    std::fs::write(&unfinished, text).expect("written");
    std::fs::rename(&unfinished, file).expect("renamed");
}

impl Drop for LoopbackCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, name) in NAMES.iter().enumerate().take(self.members.len()) {
                eprintln!("--- {name} log ends with:\n{}", self.log_tail(index));
            }
        }
    }
}
