//! A [`Cluster`] on loopback ports, with typed clients and queries about requests.

use crate::loopback::proxy::{Cut, Proxy};
use holdfast_api::{Client, EventRow, RequestState, RequestVerdict, routes};
use holdfast_os::Failpoint;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, wait_some};
use holdfast_testkit::free_ports;
use holdfast_types::RequestId;
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    os::unix::process::ExitStatusExt as _,
    time::Duration,
};
use tokio::{runtime::Runtime, task::JoinHandle};

/// A cluster, and a runtime for its clients.
pub struct LoopbackCluster {
    cluster: Cluster,
    size: usize,
    runtime: Runtime,
}

impl Deref for LoopbackCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for LoopbackCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl LoopbackCluster {
    /// Starts `size` servers with automatic failover. The first is the initial leader.
    pub fn of(size: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let mut cluster =
            Self { cluster: Cluster::on_loopback(size), size, runtime: runtime.expect("a runtime") };
        cluster.form(size, &[]);
        (0..size).for_each(|index| cluster.wait_ready(index));
        cluster
    }

    /// Starts a server and waits until it knows the leader.
    pub fn start_and_wait(&mut self, index: usize) {
        self.start(index);
        self.wait_ready(index);
    }

    /// Kills a server with SIGKILL, restarts it and waits until it knows the leader.
    pub fn restart_and_wait(&mut self, index: usize) {
        self.restart(index);
        self.wait_ready(index);
    }

    fn wait_ready(&self, index: usize) {
        let client = self.client(index);
        wait_some("a server that knows a leader", || {
            self.block(client.read(routes::CLUSTER, &[])).ok()?.leader?;
            // Unlike status and events, a leader serves this only after it has applied its log.
            self.block(client.rows(routes::NODES, &[])).ok()
        });
    }

    /// Waits until a running server leads.
    pub fn leader(&self) -> usize {
        self.wait_leader(&self.running())
    }

    /// Adds a member that is never started, for tests that remove one.
    pub fn add_offline_member(&self, name: &str) {
        let [port] = free_ports().expect("a port");
        let peer = format!("127.0.0.1:{port}");
        let data = self.dir().join(name).display().to_string();
        let seed = self.peer(0);
        let secret = self.join_token(0);
        let join = ["cluster", "join", &seed, "--secret", &secret, "--read-only"];
        self.run(0, &[join, ["--data-dir", &data, "--name", name, "--peer", &peer]].concat());
    }

    /// Whether a member of this name is in the cluster.
    pub fn has_member(&self, index: usize, name: &str) -> bool {
        let status = self.block(self.client(index).read(routes::CLUSTER, &[])).expect("a status");
        status.members.iter().any(|row| row.name.as_str() == name)
    }

    /// The URLs of all servers for `--server`, starting with `first`.
    pub fn urls(&self, first: usize) -> String {
        let others = (0..self.size).filter(|index| *index != first);
        std::iter::once(first).chain(others).map(|index| self.api(index)).collect::<Vec<_>>().join(",")
    }

    pub fn client(&self, index: usize) -> Client {
        let client = Client::new(&self.api(index), Some(self.token().to_owned())).expect("a client");
        client.with_timeout(Duration::from_secs(10))
    }

    /// A proxy for the first server that records requests and cuts nothing.
    pub fn proxy(&self) -> Proxy {
        self.block(Proxy::start(self.address(0), Cut::NONE))
    }

    /// Runs a future to completion.
    pub fn block<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Runs a future in the background, at most until this is dropped.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.runtime.spawn(future)
    }

    /// Runs the command line until it kills itself at the failpoint.
    pub fn run_until_killed(&self, arguments: &[&str], failpoint: Failpoint) {
        let file = self.dir().join(format!("client-{}.kill", new_request_id()));
        std::fs::write(&file, failpoint.name()).expect("written");
        let output = self.command(0, arguments).env("HOLDFAST_KILL_AT", file).output().expect("it runs");
        assert_eq!(output.status.signal(), Some(libc::SIGKILL), "{arguments:?}: {output:?}");
    }

    /// The state of a request in a server's log.
    pub fn state(&self, index: usize, id: RequestId) -> RequestState {
        wait_some("the state of a request", || {
            self.block(self.client(index).read(routes::REQUEST, &[&id])).ok()
        })
    }

    /// The verdict of a request, which must be final.
    pub fn verdict(&self, index: usize, id: RequestId) -> RequestVerdict {
        let state = self.state(index, id);
        assert!(state.is_final, "{state:?}");
        state.state
    }

    /// The event kinds of each request. Asserts that its events are contiguous and end with its verdict.
    pub fn events_by_request(&self, index: usize) -> BTreeMap<RequestId, Vec<String>> {
        let mut caused: BTreeMap<RequestId, Vec<(u64, String)>> = BTreeMap::new();
        for event in self.events(index) {
            let event: EventRow = serde_json::from_value(event).expect("an event");
            if let Some(id) = event.request_id {
                caused.entry(id).or_default().push((event.id.get(), event.kind));
            }
        }
        let whole = caused.into_iter().map(|(id, events)| {
            let first = events[0].0;
            let last = events[events.len() - 1].0;
            assert_eq!(last - first + 1, events.len() as u64, "{id} is written in parts: {events:?}");
            let kinds: Vec<String> = events.into_iter().map(|(_, kind)| kind).collect();
            let verdicts = kinds.iter().filter(|kind| *kind == DECIDED).count();
            assert_eq!((verdicts, kinds.last().map(String::as_str)), (1, Some(DECIDED)), "{id}: {kinds:?}");
            (id, kinds)
        });
        whole.collect()
    }

    /// The event kinds of one request, without the verdict.
    pub fn effects(&self, index: usize, id: RequestId) -> Vec<String> {
        let mut kinds = self.events_by_request(index).remove(&id).unwrap_or_default();
        kinds.retain(|kind| kind != DECIDED);
        kinds
    }

    /// Tries to void a request, which makes its outcome final. Returns whether it was voided.
    pub fn void(&self, index: usize, id: RequestId) -> bool {
        let output = self.cli(index, &["requests", "void", &id.to_string()]);
        let state = self.state(index, id);
        assert!(state.is_final, "{output:?}: {state:?}");
        assert_eq!(output.code == 0, state.state == RequestVerdict::Voided, "{output:?}: {state:?}");
        output.code == 0
    }
}

/// The event that records a request's verdict.
const DECIDED: &str = "request.decided";
