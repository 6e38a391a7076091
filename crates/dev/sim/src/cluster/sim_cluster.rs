//! Everything outside the simulated processes: machines, their disks, the network, and the recorded
//! observations.

use super::{
    Mistake, Plan, Tally,
    clock::MachineClock,
    disk::LifeDisk,
    net::{NetworkConditions, number},
    server::{self, Running},
};
use crate::{
    Violation,
    invariants::{observations::Observations, one_authority, time_is_of_a_majority},
};
use bytes::Bytes;
use holdfast_domain::{Event, codec};
use holdfast_log::{
    Record,
    cluster::{ClusterLog, Message, TransportError},
};
use holdfast_os::{Process, SimDisk, SimRandom, SimTasks};
use holdfast_types::{DurationMs, NodeId, Timestamp};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;

/// The time at which every clock begins.
pub(crate) const START: Timestamp = Timestamp::from_ms(1_800_000_000_000);
/// The maximum number of lines in a round's timeline.
const MAX_TIMELINE_LINES: usize = 400;

/// A machine: what survives the processes that run on it.
pub(crate) struct Machine {
    pub disk: SimDisk,
    pub clock: Arc<MachineClock>,
    pub life: Option<Life>,
    pub cluster: Membership,
    /// Whether a process started here with an empty disk founds the cluster.
    pub is_founder: bool,
    /// Nothing is ever started on it again.
    pub is_retired: bool,
    /// A copy of its disk taken while it was down, and its last incarnation then.
    pub old_disk_copy: Option<(SimDisk, Process)>,
}

/// The cluster that a machine belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub era: Era,
    /// The last event of the old cluster. Set only on the machine that ran the recovery.
    pub recovered_at: Option<u64>,
}

/// The original cluster, or the one recovered from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Era {
    #[default]
    First,
    Recovered,
}

/// The process that runs on a machine.
#[derive(Clone)]
pub(crate) struct Life {
    pub process: Process,
    pub disk: LifeDisk,
    /// Set once startup has finished.
    pub running: Option<Running>,
}

/// The shared state of a simulated cluster.
pub(crate) struct SimCluster {
    pub plan: Plan,
    pub random: SimRandom,
    pub network: Mutex<NetworkConditions>,
    machines: Mutex<BTreeMap<NodeId, Machine>>,
    observed: [Mutex<Observations>; 2],
    /// How far the clocks of a majority were ever ahead of the true time, in milliseconds.
    ahead: AtomicI64,
    pub operators: Mutex<Operators>,
    lives: AtomicU64,
    troubles: AtomicU64,
    silent: Mutex<Vec<oneshot::Sender<Result<Bytes, TransportError>>>>,
    violation: Mutex<Option<Violation>>,
    timeline: Mutex<Vec<String>>,
    tally: Mutex<Tally>,
}

/// Shared state of the operators who change membership.
#[derive(Debug, Default)]
pub(crate) struct Operators {
    /// The number of operator tasks in progress.
    pub running_tasks: u64,
    /// A member is being removed.
    pub is_removing: bool,
    /// A process that runs from an older copy, and must be refused.
    pub outdated_process: Option<Process>,
    /// The last incarnation that one node has seen of another, by observer and observed node.
    pub seen_incarnations: BTreeMap<(NodeId, NodeId), Process>,
    /// How many members were named so far.
    pub named: u64,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

/// The directory of a member's log.
pub(crate) fn dir() -> PathBuf {
    "/log".into()
}

impl SimCluster {
    pub(crate) fn new(plan: Plan, seed: u64) -> Self {
        let cluster = Self {
            plan,
            random: SimRandom::new(seed),
            machines: Mutex::default(),
            network: Mutex::default(),
            observed: Default::default(),
            ahead: AtomicI64::new(0),
            operators: Mutex::default(),
            lives: AtomicU64::new(0),
            troubles: AtomicU64::new(0),
            silent: Mutex::default(),
            violation: Mutex::default(),
            timeline: Mutex::default(),
            tally: Mutex::default(),
        };
        cluster.add_machine(server::FOUNDER, Membership { era: Era::First, recovered_at: None }, None);
        cluster
    }

    /// Adds a machine for this node, with this disk or an empty one.
    pub(crate) fn add_machine(&self, node: NodeId, cluster: Membership, disk: Option<SimDisk>) {
        let disk = disk.unwrap_or_else(|| SimDisk::new(self.random.u64()));
        let clock = Arc::new(MachineClock::new(self.plan.begun));
        let is_founder = node == server::FOUNDER;
        let machine =
            Machine { disk, clock, life: None, cluster, is_founder, is_retired: false, old_disk_copy: None };
        lock(&self.machines).insert(node, machine);
    }

    /// Removes a machine that runs no process.
    pub(crate) fn take_machine(&self, node: NodeId) -> Option<Machine> {
        lock(&self.machines).remove(&node)
    }

    /// The true time.
    pub(crate) fn now(&self) -> Timestamp {
        START.plus(DurationMs::from_ms(self.plan.begun.elapsed().as_millis() as u64))
    }

    /// Records the median clock offset of the voters, for each member's view of the voters. Returns the
    /// largest so far.
    pub(crate) fn record_clock_skew(&self) -> i64 {
        for (_, log) in self.nodes().into_iter().filter_map(|node| self.running(node)) {
            let mut clocks = Vec::new();
            for voter in log.status().voters {
                clocks.extend(self.with_machine(voter, |machine| machine.clock.furthest()));
            }
            if let Some(ahead) = time_is_of_a_majority::of_majority(clocks) {
                self.ahead.fetch_max(ahead, Ordering::SeqCst);
            }
        }
        self.ahead.load(Ordering::SeqCst)
    }

    /// Checks the time of every leader against the clocks.
    pub(crate) fn check_time(&self) {
        let ahead = self.record_clock_skew();
        for node in self.nodes() {
            let Some((_, core)) = self.core(node) else { continue };
            // A leader decides nothing until it knows the cluster's time.
            let knows_time = core.clocks().all.time.is_some();
            if core.leads() && knows_time {
                let result = time_is_of_a_majority::check("the time there", core.now(), self.now(), ahead);
                self.check(result.map_err(|violation| violation.of(number(node))));
            }
        }
    }

    /// Records events that a member returned to a reader: see [`Observations::saw`].
    pub(crate) fn saw(&self, node: NodeId, records: &[Record]) -> Result<(), Violation> {
        let mut observed = self.observed_by(node);
        let known = observed.events_read.len();
        observed.saw(node, records)?;
        let fresh = observed.events_read.get(known..).unwrap_or_default().to_vec();
        drop(observed);
        let ahead = if fresh.is_empty() { 0 } else { self.record_clock_skew() };
        for record in fresh {
            let envelope = codec::decode(record.id, record.epoch, &record.bytes)
                .map_err(|error| Violation::new("verify", format!("event {}: {error}", record.id)))?;
            self.count(|tally| {
                tally.corrections += u64::from(matches!(envelope.event, Event::ClockCorrected { .. }));
            });
            let what = format!("event {}", record.id);
            time_is_of_a_majority::check(&what, envelope.at, self.now(), ahead)?;
        }
        Ok(())
    }

    /// Whether the next fault is injected in this round.
    pub(crate) fn is_due(&self) -> bool {
        let number = self.troubles.fetch_add(1, Ordering::SeqCst);
        self.count(|tally| tally.troubles += 1);
        self.plan.only.as_ref().is_none_or(|only| only.contains(&number))
    }

    /// How many operations of disks have failed so far.
    pub(crate) fn disk_faults(&self) -> u64 {
        lock(&self.machines).values().map(|machine| machine.disk.faulted()).sum()
    }

    /// How many operations of this node's disk have failed so far; `None` if it has no machine.
    pub(crate) fn disk_faults_of(&self, node: NodeId) -> Option<u64> {
        self.with_machine(node, |machine| machine.disk.faulted())
    }

    /// The recovered cluster if there is one, otherwise the original.
    pub(crate) fn era(&self) -> Era {
        let is_recovered = lock(&self.machines).values().any(|machine| machine.cluster.era == Era::Recovered);
        if is_recovered { Era::Recovered } else { Era::First }
    }

    pub(crate) fn era_of(&self, node: NodeId) -> Era {
        self.with_machine(node, |machine| machine.cluster.era).unwrap_or_default()
    }

    /// All nodes ever admitted to this cluster that have a machine.
    pub(crate) fn nodes_of(&self, era: Era) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|node| self.era_of(*node) == era).collect()
    }

    /// The leader of this cluster.
    pub(crate) fn leader_of(&self, era: Era) -> Option<NodeId> {
        self.nodes_of(era).into_iter().find(|node| self.has_authority(*node))
    }

    /// Whether a node runs and believes that it may sequence events.
    pub(crate) fn has_authority(&self, node: NodeId) -> bool {
        self.running(node).is_some_and(|(_, log)| holdfast_log::Log::authority(&log).borrow().is_some())
    }

    /// Records a response, and checks that a process running from an older copy was refused.
    pub(crate) fn record_response(
        &self,
        from: NodeId,
        sender: Process,
        by: NodeId,
        answer: &Result<Bytes, TransportError>,
    ) {
        let mut operators = lock(&self.operators);
        let is_old = operators.outdated_process == Some(sender);
        let is_refused = answer.as_ref().is_ok_and(|answer| Message::is_refusal(answer));
        let is_heard = answer.is_ok() && !is_refused;
        if is_heard {
            operators.seen_incarnations.insert((by, from), sender);
        }
        drop(operators);
        if is_old && is_heard {
            let what = format!("{} heard the older copy of {}", number(by), number(from));
            self.record_violation(Violation::new(one_authority::NAME, what));
        }
        if is_old && is_refused {
            self.count(|tally| tally.old_identities_refused += 1);
        }
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        lock(&self.machines).keys().copied().collect()
    }

    /// A random node.
    pub(crate) fn any_node(&self) -> NodeId {
        let nodes = self.nodes();
        nodes[self.random.below(nodes.len() as u64) as usize]
    }

    pub(crate) fn mistake(&self) -> Option<Mistake> {
        self.plan.mistake
    }

    /// The observations of this cluster.
    pub(crate) fn observed(&self, era: Era) -> MutexGuard<'_, Observations> {
        lock(&self.observed[era as usize])
    }

    /// The observations of this node's cluster.
    pub(crate) fn observed_by(&self, node: NodeId) -> MutexGuard<'_, Observations> {
        self.observed(self.era_of(node))
    }

    pub(crate) fn network(&self) -> MutexGuard<'_, NetworkConditions> {
        lock(&self.network)
    }

    pub(crate) fn count(&self, count: impl FnOnce(&mut Tally)) {
        count(&mut lock(&self.tally));
    }

    pub(crate) fn tally(&self) -> Tally {
        *lock(&self.tally)
    }

    /// Mixes a value into the trace hash.
    pub(crate) fn add_to_trace(&self, what: u64) {
        if let Some(tasks) = SimTasks::here() {
            tasks.note(what);
        }
    }

    /// Adds a line to the timeline.
    pub(crate) fn log(&self, what: impl FnOnce() -> String) {
        let mut timeline = lock(&self.timeline);
        let what = what();
        // Skip duplicates, such as those of operator retries.
        if timeline.iter().rev().take(8).any(|line| line.ends_with(&what)) {
            return;
        }
        if timeline.len() == MAX_TIMELINE_LINES {
            timeline.remove(0);
        }
        let ms = tokio::time::Instant::now().duration_since(self.plan.begun).as_millis();
        timeline.push(format!("{ms:>6} ms  {what}"));
    }

    pub(crate) fn timeline(&self) -> Vec<String> {
        lock(&self.timeline).clone()
    }

    /// Records a violation. Only the first is kept.
    pub(crate) fn record_violation(&self, violation: Violation) {
        self.log(|| format!("BROKEN {violation}"));
        lock(&self.violation).get_or_insert(violation);
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        lock(&self.violation).clone()
    }

    pub(crate) fn check(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.record_violation(violation);
        }
    }

    /// None if the node has no machine (any more).
    pub(crate) fn with_machine<R>(&self, node: NodeId, look: impl FnOnce(&mut Machine) -> R) -> Option<R> {
        lock(&self.machines).get_mut(&node).map(look)
    }

    pub(crate) fn life(&self, node: NodeId) -> Option<Life> {
        self.with_machine(node, |machine| machine.life.clone()).flatten()
    }

    /// The process of this node, once it has started, and its log.
    pub(crate) fn running(&self, node: NodeId) -> Option<(Process, ClusterLog)> {
        let life = self.life(node)?;
        Some((life.process, life.running?.log))
    }

    pub(crate) fn core(&self, node: NodeId) -> Option<(Process, holdfast_server_core::Core)> {
        let life = self.life(node)?;
        Some((life.process, life.running?.core))
    }

    /// Starts the process of a machine on which none runs.
    pub(crate) fn start(self: &Arc<Self>, node: NodeId) {
        let Some(tasks) = SimTasks::here() else { return };
        let begun = self.with_machine(node, |machine| {
            if machine.life.is_some() || machine.is_retired {
                return None;
            }
            let process = Process(1 + self.lives.fetch_add(1, Ordering::SeqCst));
            let disk = LifeDisk::new(machine.disk.clone(), self.plan.mistake);
            disk.set_lag(self.plan.lag);
            machine.life = Some(Life { process, disk: disk.clone(), running: None });
            Some((process, disk, Arc::clone(&machine.clock)))
        });
        if let Some((process, disk, clock)) = begun.flatten() {
            self.log(|| format!("{} starts", number(node)));
            self.count(|tally| tally.starts += 1);
            tasks.spawn_in(process, server::run_process(Arc::clone(self), node, process, disk, clock));
        }
    }

    /// Starts a process on each machine on which none runs.
    pub(crate) fn start_all(self: &Arc<Self>) {
        for node in self.nodes() {
            self.start(node);
        }
    }

    /// Kills the server process of a machine. If the power is lost too, data that was not synced is lost or torn.
    pub(crate) fn crash(&self, node: NodeId, power: Power) {
        let ended = self.with_machine(node, |machine| {
            let life = machine.life.take()?;
            life.disk.end();
            Some((life, machine.disk.is_powered()))
        });
        let Some((life, is_disk_powered)) = ended.flatten() else { return };

        self.log(|| format!("{} crashes, power {power:?}", number(node)));
        // `Power::On` with a disk that has no power means that an injected fault has cut the power during a write.
        self.count(|tally| match power {
            Power::On if is_disk_powered => tally.kills += 1,
            Power::On => tally.power_losses_in_write += 1,
            Power::Lost => tally.power_losses += 1,
        });
        if let Some(tasks) = SimTasks::here() {
            tasks.kill(life.process);
        }

        // Sometimes copy the disk, so that a later fault can restart the member from outdated data. Only peers can
        // refuse an outdated member, so the disk of a sole voter is never copied.
        let had_peers = life.running.as_ref().is_some_and(|running| running.log.status().voters.len() > 1);
        let should_copy = self.random.percent(50) && had_peers;
        let process = life.process;
        drop(life);

        self.with_machine(node, |machine| {
            // `kill` keeps the data that was not synced. `restart` simulates a power cut, which may lose that data.
            match power {
                Power::On if is_disk_powered => machine.disk.kill(),
                Power::On | Power::Lost => machine.disk.restart(),
            }
            if should_copy {
                machine.old_disk_copy = Some((machine.disk.copy(), process));
            }
        });
    }

    /// Exits the process after a fatal error or a shutdown, then restarts it.
    pub(crate) fn die(self: &Arc<Self>, node: NodeId, process: Process, why: &str) {
        self.log(|| format!("{} cannot go on: {why}", number(node)));
        let Some(tasks) = SimTasks::here() else { return };
        tasks.stop(process);
        let cluster = Arc::clone(self);
        tasks.spawn_in(Process::default(), async move {
            if cluster.life(node).is_some_and(|life| life.process == process) {
                cluster.crash(node, Power::On);
            }
            // The server's supervisor restarts it.
            tokio::time::sleep(Duration::from_millis(50 + cluster.random.below(500))).await;
            cluster.start(node);
        });
    }

    /// After how many milliseconds a message, and its duplicate if it has one, arrive; `None` if none does.
    pub(crate) fn delays(&self, from: NodeId, to: NodeId) -> Option<Vec<u64>> {
        let network = lock(&self.network);
        if network.cut.contains(&(from, to)) || self.random.percent(network.lost) {
            return None;
        }
        let copies = 1 + u64::from(self.random.percent(network.doubled));
        Some((0..copies).map(|_| self.random.below(network.delay_ms + 1)).collect())
    }

    /// A lost message: the sender gets an error or no response.
    pub(crate) async fn lose_message(
        &self,
        sender: oneshot::Sender<Result<Bytes, TransportError>>,
        receiver: oneshot::Receiver<Result<Bytes, TransportError>>,
    ) -> Result<Bytes, TransportError> {
        self.count(|tally| tally.lost += 1);
        if self.random.percent(50) {
            return Err(TransportError::Unreachable("cut".into()));
        }
        self.never_answer(sender);
        receiver.await.unwrap_or_else(|_| Err(TransportError::Lost("the round is over".into())))
    }

    pub(crate) fn never_answer(&self, sender: oneshot::Sender<Result<Bytes, TransportError>>) {
        lock(&self.silent).push(sender);
    }

    /// Fails all further disk operations and drops the unanswered calls.
    pub(crate) fn end(&self) {
        for machine in lock(&self.machines).values_mut() {
            if let Some(life) = &machine.life {
                life.disk.end();
            }
        }
        lock(&self.silent).clear();
    }

    /// Drops the state of all processes. Call it after their tasks are dropped.
    pub(crate) fn drop_processes(&self) {
        let lives: Vec<Option<Life>> =
            lock(&self.machines).values_mut().map(|machine| machine.life.take()).collect();
        drop(lives);
    }
}

/// Whether the machine keeps power in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Power {
    /// Only the process ends.
    On,
    /// The machine loses power too.
    Lost,
}

/// Whether there is a log on this machine's disk.
pub(crate) fn has_log(disk: &LifeDisk) -> Result<bool, holdfast_os::DiskError> {
    holdfast_log::wal::Wal::exists(disk, Path::new(&dir()))
}
