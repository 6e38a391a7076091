//! A cluster in one process: messages are passed in memory, and can be blocked, delayed and lost.

use crate::{
    fixtures::{CLUSTER, DIR, TIMEOUT, event, id, wait_for, wait_until},
    hooked_disk::HookedDisk,
};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::{
    Log,
    cluster::{
        ClusterLog, Failover, Member, OpenClusterError, Options, Transport, TransportError,
        postgres::{Target, copy_to},
    },
    wal::Wal,
};
use holdfast_os::{Disk, DiskError, Operation, RealDisk, SimDisk, ThreadSpawner};
use holdfast_testkit::Postgres;
use holdfast_types::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

/// Long, because all tests share two cores.
pub const ELECTION: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_millis(2500));

pub fn options(failover: Failover) -> Options {
    Options { failover, election: ELECTION, heartbeat: Duration::from_millis(150), ..Options::default() }
}

/// The files whose syncs block, by node and file name prefix.
type BlockedFiles = Vec<(NodeId, &'static str)>;

/// Voters with the ids 1, 2, …. The first founds the cluster and adds the others.
pub struct TestCluster {
    pub network: Arc<Network>,
    pub runtime: tokio::runtime::Runtime,
    /// The options for the next member that starts.
    pub options: Options,
    /// A member without one has a directory in `dir`, on the real disk.
    pub disks: BTreeMap<NodeId, SimDisk>,
    pub dir: tempfile::TempDir,
    blocked: Arc<(Mutex<BlockedFiles>, Condvar)>,
    kill_before: Arc<Mutex<Option<Operation>>>,
    fatal_errors: Arc<Mutex<Vec<(NodeId, String)>>>,
}

impl TestCluster {
    pub fn on_real_disk(count: u128, options: Options) -> Self {
        Self::new(count, options, BTreeMap::new())
    }

    pub fn on_sim_disks(count: u128, options: Options) -> Self {
        Self::new(count, options, (1..=count).map(|number| (id(number), SimDisk::new(7))).collect())
    }

    /// The log is in a new schema of the database, and the copies are on the real disk.
    pub fn on_postgres(count: u128, options: Options, database: &Postgres) -> Self {
        database.new_schema().expect("a schema");
        let postgres = Some(Target::parse(&database.url()).expect("a URL"));
        Self::on_real_disk(count, Options { postgres, ..options })
    }

    fn new(count: u128, options: Options, disks: BTreeMap<NodeId, SimDisk>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let cluster = Self {
            network: Arc::default(),
            runtime: runtime.expect("a runtime"),
            options,
            disks,
            dir: tempfile::tempdir().expect("a directory"),
            blocked: Arc::default(),
            kill_before: Arc::default(),
            fatal_errors: Arc::default(),
        };
        Wal::create(&cluster.disk(id(1)), &cluster.path(id(1)), CLUSTER, id(1)).expect("creates");
        if let Some(target) = &cluster.options.postgres {
            let dir = cluster.path(id(1));
            cluster.block_on(copy_to(&dir, Member::default(), None, target, || Ok(()))).expect("copies");
        }
        cluster.start(id(1));
        let first = cluster.leader();
        (2..=count).for_each(|number| cluster.add_learner(id(number)));
        if count > 1 {
            cluster.block_on(first.set_voters((1..=count).map(id).collect(), TIMEOUT)).expect("voters");
        }
        cluster
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub fn path(&self, node: NodeId) -> PathBuf {
        if self.disks.contains_key(&node) { DIR.into() } else { self.dir.path().join(node.to_string()) }
    }

    pub fn disk(&self, node: NodeId) -> Arc<dyn Disk> {
        let Some(disk) = self.disks.get(&node) else { return Arc::new(RealDisk) };
        let blocked = Arc::clone(&self.blocked);
        let kill_before = Arc::clone(&self.kill_before);
        let own = disk.clone();
        Arc::new(HookedDisk::new(disk.clone(), move |operation, path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_due = |next: &mut Operation| *next == operation && name.ends_with(".seg");
            if kill_before.lock().expect("no panics").take_if(is_due).is_some() {
                own.kill();
            }
            let is_blocked = |files: &mut BlockedFiles| {
                files.iter().any(|&(owner, prefix)| owner == node && name.starts_with(prefix))
            };
            if operation == Operation::Sync {
                let files = blocked.0.lock().expect("no panics");
                drop(blocked.1.wait_while(files, is_blocked).expect("no panics"));
            }
        }))
    }

    /// Blocks the syncs of these files on a simulated disk.
    pub fn block_syncs(&self, node: NodeId, prefixes: &[&'static str]) {
        self.blocked.0.lock().expect("no panics").extend(prefixes.iter().map(|prefix| (node, *prefix)));
    }

    pub fn unblock_syncs(&self) {
        self.blocked.0.lock().expect("no panics").clear();
        self.blocked.1.notify_all();
    }

    /// Ends a member's access to its simulated disk before the next write or sync of a segment, as a kill does.
    pub fn kill_before(&self, operation: Operation) {
        *self.kill_before.lock().expect("no panics") = Some(operation);
    }

    /// Starts a node with an empty log, and adds it to the cluster.
    pub fn add_learner(&self, node: NodeId) {
        self.start_new(node);
        self.block_on(self.leader().add_learner(node, Member::default(), TIMEOUT)).expect("added");
    }

    /// Starts a node with an empty log. It is not a member until the leader adds it.
    pub fn start_new(&self, node: NodeId) {
        Wal::create_member(&self.disk(node), &self.path(node), CLUSTER, node).expect("creates");
        self.start(node);
    }

    #[track_caller]
    pub fn start(&self, node: NodeId) {
        self.try_start(node).expect("opens");
    }

    pub fn try_start(&self, node: NodeId) -> Result<(), OpenClusterError> {
        let errors = Arc::clone(&self.fatal_errors);
        let is_simulated = self.disks.contains_key(&node);
        let fatal = Box::new(move |error: &DiskError| {
            // On the real disk, only a stale copy has a reason to exit.
            assert!(is_simulated || error.to_string().contains("copy of its directory"), "{error}");
            errors.lock().expect("no panics").push((node, error.to_string()));
        });
        let transport = Arc::new(Link { network: Arc::clone(&self.network), from: node });
        let disk = self.disk(node);
        let options = self.options.clone();
        let (log, _) = ClusterLog::open(disk, &self.path(node), options, &ThreadSpawner, transport, fatal)?;
        self.network.members.lock().expect("no panics").insert(node, log);
        Ok(())
    }

    /// Stops a member cleanly.
    pub fn stop(&self, node: NodeId) {
        self.network.remove(node).close();
    }

    /// Kills a member: nothing that it does afterwards reaches the network or its simulated disk.
    pub fn kill(&self, node: NodeId) {
        let log = self.network.remove(node);
        self.disks[&node].restart();
        log.close();
    }

    /// The errors that would have ended a member's process.
    pub fn fatal_errors(&self) -> Vec<(NodeId, String)> {
        self.fatal_errors.lock().expect("no panics").clone()
    }

    pub fn member(&self, node: NodeId) -> ClusterLog {
        self.network.members.lock().expect("no panics")[&node].clone()
    }

    /// Waits for a member that may write.
    pub fn leader(&self) -> ClusterLog {
        wait_for("a leader", || {
            let leaders = self.network.running().into_iter().filter(|log| log.authority().borrow().is_some());
            leaders.max_by_key(|log| log.authority().borrow().map(|authority| authority.term))
        })
    }

    /// Waits for a leader other than this one.
    pub fn next_leader(&self, old: &ClusterLog) -> ClusterLog {
        wait_for("another leader", || Some(self.leader()).filter(|leader| leader.node() != old.node()))
    }

    /// Waits until every running member has all events of this one.
    pub fn wait_for_replication(&self, log: &ClusterLog) {
        for member in self.network.running() {
            wait_until("replication", || member.head().event >= log.head().event);
        }
    }

    /// Writes an event and waits until every running member has it. Returns the leader.
    pub fn replicate(&self, text: &str) -> ClusterLog {
        let leader = self.leader();
        write(&leader, text);
        self.wait_for_replication(&leader);
        leader
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.unblock_syncs();
        self.network.pause(None);
        let members = std::mem::take(&mut *self.network.members.lock().expect("no panics"));
        members.into_values().for_each(|log| log.close());
    }
}

/// Appends an event at the head.
#[track_caller]
pub fn write(log: &ClusterLog, text: &str) {
    log.append(log.head().event, event(text)).wait().expect("written");
}

/// A voter other than this one.
pub fn other_than(node: NodeId) -> NodeId {
    if node == id(2) { id(3) } else { id(2) }
}

/// The running members, and the faults of their connections.
#[derive(Default)]
pub struct Network {
    members: Mutex<BTreeMap<NodeId, ClusterLog>>,
    /// Partitioned nodes.
    cut: Mutex<BTreeSet<NodeId>>,
    /// Drops this member's responses once it has the entry with this Raft index.
    mute: Mutex<Option<(NodeId, u64)>>,
    /// How long a message takes.
    delay: Mutex<Duration>,
    paused: Mutex<Option<NodeId>>,
    resumed: Condvar,
}

impl Network {
    fn remove(&self, node: NodeId) -> ClusterLog {
        self.members.lock().expect("no panics").remove(&node).expect("it runs")
    }

    /// The receiver of a message, if it is reachable.
    pub fn reach(&self, from: NodeId, to: NodeId) -> Result<ClusterLog, TransportError> {
        let gone = || TransportError::Unreachable("no route to the member".into());
        if self.is_cut(from, to) {
            return Err(gone());
        }
        self.members.lock().expect("no panics").get(&to).cloned().ok_or_else(gone)
    }

    pub fn running(&self) -> Vec<ClusterLog> {
        self.members.lock().expect("no panics").values().cloned().collect()
    }

    /// Partitions this node in both directions.
    pub fn cut(&self, node: NodeId) {
        self.cut.lock().expect("no panics").insert(node);
    }

    pub fn heal(&self) {
        self.cut.lock().expect("no panics").clear();
    }

    pub fn mute(&self, mute: Option<(NodeId, u64)>) {
        *self.mute.lock().expect("no panics") = mute;
    }

    /// Blocks the consensus thread of this member at its next message, as if its process were stopped.
    pub fn pause(&self, node: Option<NodeId>) {
        *self.paused.lock().expect("no panics") = node;
        self.resumed.notify_all();
    }

    pub fn delay(&self, delay: Duration) {
        *self.delay.lock().expect("no panics") = delay;
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        let cut = self.cut.lock().expect("no panics");
        cut.contains(&from) || cut.contains(&to)
    }

    fn is_mute(&self, peer: &ClusterLog) -> bool {
        let Some((node, index)) = *self.mute.lock().expect("no panics") else { return false };
        node == peer.node() && peer.position().last.is_some_and(|last| last.index >= index)
    }
}

/// The transport of one member.
struct Link {
    network: Arc<Network>,
    from: NodeId,
}

impl Transport for Link {
    fn call(
        &self,
        to: NodeId,
        _member: &Member,
        message: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let network = Arc::clone(&self.network);
        let from = self.from;
        let paused = self.network.paused.lock().expect("no panics");
        drop(self.network.resumed.wait_while(paused, |node| *node == Some(from)).expect("no panics"));
        async move {
            let delay = *network.delay.lock().expect("no panics");
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let peer = network.reach(from, to)?;
            let response = peer.receive(message).await;
            let lost = network.is_mute(&peer) || network.is_cut(to, from);
            if lost { Err(TransportError::Lost("cut".into())) } else { response }
        }
        .boxed()
    }
}
