//! Fault injection: faults are chosen at random from the kinds enabled for a round.

use super::{
    client, members,
    net::number,
    recovery,
    sim_cluster::{Era, Power, SimCluster},
};
use holdfast_log::cluster::{Failover, Promotion};
use holdfast_os::{Fault, Operation, SimTasks};
use holdfast_types::NodeId;
use std::{sync::Arc, time::Duration};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// A process ends and starts again.
    Kill,
    /// A machine loses power.
    PowerLoss,
    /// All machines lose power at once.
    AllPowerLoss,
    /// A link is cut in one direction.
    CutOneWay,
    /// A node is cut off.
    CutOff,
    /// Messages are delayed, lost or duplicated.
    NetworkConditions,
    /// A process is paused for a while.
    Pause,
    /// One clock, or those of all other nodes, jumps and drifts.
    ClockJump,
    SlowDisk,
    /// A disk hangs for seconds.
    StalledDisk,
    /// A disk is full for a while.
    FullDisk,
    /// A disk fails.
    BadDisk,
    /// Power is lost during a disk operation.
    PowerLossInWrite,
    /// An operator promotes a member.
    Promote,
    /// An operator hands over.
    HandOver,
    /// A process shuts down cleanly.
    Stop,
    /// A member snapshots its state.
    Snapshot,
    /// An operator fences a node.
    Fence,
    /// An operator adds a voter.
    AddVoter,
    /// An operator adds a learner.
    AddLearner,
    /// An operator removes a member.
    Remove,
    /// A machine loses its disk for good.
    LoseDisk,
}

const ALL: [FaultKind; 22] = [
    FaultKind::Kill,
    FaultKind::PowerLoss,
    FaultKind::AllPowerLoss,
    FaultKind::CutOneWay,
    FaultKind::CutOff,
    FaultKind::NetworkConditions,
    FaultKind::Pause,
    FaultKind::ClockJump,
    FaultKind::SlowDisk,
    FaultKind::StalledDisk,
    FaultKind::FullDisk,
    FaultKind::BadDisk,
    FaultKind::PowerLossInWrite,
    FaultKind::Promote,
    FaultKind::HandOver,
    FaultKind::Stop,
    FaultKind::Snapshot,
    FaultKind::Fence,
    FaultKind::AddVoter,
    FaultKind::AddLearner,
    FaultKind::Remove,
    FaultKind::LoseDisk,
];

/// The fault kinds of a round: about half of all, so that each occurs with and without the others.
fn kinds(cluster: &SimCluster) -> Vec<FaultKind> {
    let mut kinds = Vec::new();
    for kind in ALL {
        if cluster.random.percent(45) {
            kinds.push(kind);
        }
    }
    if cluster.plan.failover == Failover::Operator {
        kinds.push(FaultKind::Promote);
    }

    let may_lose_members = kinds.contains(&FaultKind::Remove) || kinds.contains(&FaultKind::LoseDisk);
    if cluster.plan.members == 1 || may_lose_members {
        // If the last voter were fenced, no member could open the epoch that lifts the fence.
        kinds.retain(|kind| *kind != FaultKind::Fence);
    }
    if kinds.is_empty() {
        kinds.push(FaultKind::Kill);
    }
    kinds
}

/// Injects faults until the safety phase ends.
pub(crate) async fn nemesis(cluster: Arc<SimCluster>) {
    let kinds = kinds(&cluster);
    cluster
        .log(|| format!("{} members, {:?}, trouble: {kinds:?}", cluster.plan.members, cluster.plan.failover));
    inject_faults(&cluster, &kinds, cluster.plan.trouble).await;
    if cluster.plan.loses_majority && recovery::lose_majority(&cluster).await {
        inject_faults(&cluster, &kinds, cluster.plan.trouble / 2).await;
    }
}

async fn inject_faults(cluster: &Arc<SimCluster>, kinds: &[FaultKind], during: Duration) {
    let end = tokio::time::Instant::now() + during;
    while tokio::time::Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(cluster.random.below(2 * cluster.plan.pause_ms))).await;
        if cluster.is_due() {
            let kind = kinds[cluster.random.below(kinds.len() as u64) as usize];
            inject(cluster, kind);
        }
    }
}

/// Injects one fault of this kind at a random node. Most faults end by themselves after a random time.
fn inject(cluster: &Arc<SimCluster>, kind: FaultKind) {
    let node = victim(cluster);
    let wait = cluster.random.below(1200);

    match kind {
        FaultKind::Kill => crash(cluster, node, Power::On, wait),
        FaultKind::PowerLoss => crash(cluster, node, Power::Lost, wait),
        FaultKind::AllPowerLoss => {
            cluster.count(|tally| tally.power_losses_of_all += 1);
            for node in cluster.nodes() {
                crash(cluster, node, Power::Lost, cluster.random.below(300));
            }
        }
        FaultKind::CutOneWay | FaultKind::CutOff => cut(cluster, node, kind, wait),
        FaultKind::NetworkConditions => network(cluster, wait),
        FaultKind::Pause => pause(cluster, node, wait),
        FaultKind::ClockJump => clock_jump(cluster, node, wait),
        FaultKind::SlowDisk => slow_disk(cluster, node, wait),
        FaultKind::StalledDisk => stall(cluster, node, Duration::from_millis(3 * wait)),
        FaultKind::FullDisk => full_disk(cluster, node, wait),
        FaultKind::BadDisk => bad_disk(cluster, node),
        FaultKind::PowerLossInWrite => power_loss_in_write(cluster, node),
        FaultKind::Promote => promote_at_the_worst_moment(cluster, node, wait),
        FaultKind::HandOver => {
            // Usually ask the leader, the only node that can hand over.
            let leader_percent = 70;
            let from = leader_by_chance(cluster, node, leader_percent);
            spawn_detached(hand_over(Arc::clone(cluster), from, cluster.any_node()));
        }
        FaultKind::Snapshot => spawn_detached(snapshot(Arc::clone(cluster), cluster.any_node())),
        FaultKind::Fence => spawn_detached(fence(Arc::clone(cluster), node)),
        FaultKind::Stop => stop(cluster, node, wait),
        FaultKind::AddVoter | FaultKind::AddLearner => {
            let votes = kind == FaultKind::AddVoter;
            members::add(cluster, votes)
        }
        FaultKind::Remove => members::remove_running(cluster, node),
        FaultKind::LoseDisk => members::lose_disk(cluster, node, wait),
    }
}

/// With a chance of `percent`, the leader of a node's cluster. Otherwise, or if there is no leader, the node itself.
fn leader_by_chance(cluster: &SimCluster, node: NodeId, percent: u64) -> NodeId {
    match cluster.leader_of(cluster.era_of(node)) {
        Some(leader) if cluster.random.percent(percent) => leader,
        _ => node,
    }
}

fn stop(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let Some(running) = cluster.life(node).and_then(|life| life.running) else { return };
    cluster.log(|| format!("{} is told to stop", number(node)));
    cluster.count(|tally| tally.stops += 1);
    running.stop.cancel();
    start_later(cluster, node, wait);
}

/// Clock offsets: seconds, hours, days.
const WRONG_MS: [u64; 3] = [9_000, 3 * 3_600_000, 3 * 24 * 3_600_000];

/// Makes the clock of `node`, or the clocks of all other nodes, jump and drift. They are usually reset after `wait` ms.
fn clock_jump(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let mut nodes = cluster.nodes();
    let affects_many = nodes.len() > 1 && cluster.random.percent(40);
    if affects_many {
        // All nodes except `node` follow a wrong time server.
        nodes.retain(|other| *other != node)
    } else {
        nodes = vec![node]
    }

    let max_offset = WRONG_MS[cluster.random.below(3) as usize];
    let offset = cluster.random.below(max_offset).cast_signed();
    let ahead_ms = if cluster.random.percent(40) { -offset } else { offset };
    // The drift is up to 20 ms per second in either direction. That is far more than in reality, as rounds are short.
    let drift_ms = cluster.random.below(41).cast_signed() - 20;

    let numbers: Vec<u64> = nodes.iter().map(|node| number(*node)).collect();
    cluster
        .log(|| format!("clocks of {numbers:?} are {ahead_ms} ms ahead, and gain {drift_ms} ms each second"));
    cluster.count(|tally| {
        tally.clock_jumps += 1;
        tally.clock_jumps_of_many += u64::from(affects_many);
    });

    set_clocks(cluster, &nodes, ahead_ms, drift_ms);
    if cluster.random.percent(60) {
        schedule_after(cluster, wait, move |cluster| set_clocks(cluster, &nodes, 0, 0));
    }
}

fn set_clocks(cluster: &SimCluster, nodes: &[NodeId], ahead_ms: i64, gain_ms_per_second: i64) {
    for node in nodes {
        cluster.with_machine(*node, |machine| machine.clock.set(ahead_ms, gain_ms_per_second));
    }
    cluster.record_clock_skew();
}

/// Stalls the node's disk for this long.
pub(crate) fn stall(cluster: &SimCluster, node: NodeId, long: Duration) {
    let Some(life) = cluster.life(node) else { return };
    cluster.log(|| format!("{}: its disk does not answer for {long:?}", number(node)));
    cluster.count(|tally| tally.stalled_disks += 1);
    life.disk.stall(tokio::time::Instant::now() + long);
}

fn bad_disk(cluster: &SimCluster, node: NodeId) {
    let operation = if cluster.random.percent(50) { Operation::Sync } else { Operation::Write };
    cluster.with_machine(node, |machine| machine.disk.fail_next(operation, Fault::Io));
    cluster.log(|| format!("{}: the next {operation} fails", number(node)));
    cluster.count(|tally| tally.bad_disks += 1);
}

fn power_loss_in_write(cluster: &SimCluster, node: NodeId) {
    let at = 1 + cluster.random.below(20);
    cluster.with_machine(node, |machine| machine.disk.fail_in(at, Fault::Crash));
    cluster.log(|| format!("{}: the power goes at operation {at} from now", number(node)));
}

/// A random node, often the leader, where faults matter most.
fn victim(cluster: &Arc<SimCluster>) -> NodeId {
    let leader = cluster.running(cluster.any_node()).and_then(|(_, log)| log.sequencer());
    match leader {
        Some(leader) if cluster.random.percent(50) => leader,
        _ => cluster.any_node(),
    }
}

/// Starts a task that belongs to no process.
pub(super) fn spawn_detached(future: impl Future<Output = ()> + 'static) {
    if let Some(tasks) = SimTasks::here() {
        tasks.spawn_in(holdfast_os::Process::default(), future);
    }
}

fn schedule_after(cluster: &Arc<SimCluster>, ms: u64, what: impl FnOnce(&Arc<SimCluster>) + 'static) {
    let cluster = Arc::clone(cluster);
    spawn_detached(async move {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        what(&cluster);
    });
}

/// An operator believes that a node is gone and promotes another; any fault may occur meanwhile.
fn promote_at_the_worst_moment(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let node = leader_by_chance(cluster, node, 50);
    let away = 600 + 2 * wait;
    match cluster.random.below(4) {
        0 => crash(cluster, node, Power::On, away),
        1 => cut(cluster, node, FaultKind::CutOff, away),
        2 => pause(cluster, node, away),
        _ => {}
    }
    for _ in 0..1 + cluster.random.below(3) {
        let next = cluster.any_node();
        let at = cluster.random.below(away);
        schedule_after(cluster, at, move |cluster| spawn_detached(promote(Arc::clone(cluster), next)));
    }
    if cluster.random.percent(30) {
        let next = cluster.any_node();
        let at = cluster.random.below(away);
        schedule_after(cluster, at, move |cluster| crash(cluster, next, Power::Lost, 200));
    }
}

fn start_later(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    schedule_after(cluster, wait, move |cluster| cluster.start(node));
}

fn crash(cluster: &Arc<SimCluster>, node: NodeId, power: Power, wait: u64) {
    cluster.crash(node, power);
    start_later(cluster, node, wait);
}

/// Cuts network links of `node` for `wait` ms: all links both ways, or one or all links in a single direction.
fn cut(cluster: &Arc<SimCluster>, node: NodeId, kind: FaultKind, wait: u64) {
    let others: Vec<NodeId> = cluster.nodes().into_iter().filter(|other| *other != node).collect();
    if others.is_empty() {
        return;
    }

    // A way is one direction of a link, written as `(sender, receiver)`.
    let mut ways = Vec::new();
    if kind == FaultKind::CutOff {
        for other in others {
            ways.extend([(node, other), (other, node)]);
        }
    } else {
        let affects_all = cluster.random.percent(50);
        let chosen = others[cluster.random.below(others.len() as u64) as usize];
        let is_inwards = cluster.random.percent(50);
        let affected = if affects_all { others } else { vec![chosen] };
        for other in affected {
            ways.push(if is_inwards { (other, node) } else { (node, other) });
        }
    }

    let pairs: Vec<_> = ways.iter().map(|(from, to)| (number(*from), number(*to))).collect();
    cluster.log(|| format!("cut: {pairs:?} for {wait} ms"));
    cluster.network().cut.extend(ways.iter().copied());
    cluster.count(|tally| match kind {
        FaultKind::CutOff => tally.cuts_off += 1,
        _ => tally.cuts_one_way += 1,
    });

    schedule_after(cluster, wait, move |cluster| {
        let mut network = cluster.network();
        for way in &ways {
            network.cut.remove(way);
        }
    });
}

fn network(cluster: &Arc<SimCluster>, wait: u64) {
    let delay = cluster.random.below(80);
    let lost = cluster.random.below(40);
    let doubled = cluster.random.below(60);
    cluster.log(|| format!("network: up to {delay} ms, {lost} % lost, {doubled} % doubled, for {wait} ms"));
    cluster.count(|tally| tally.storms += 1);
    let mut network = cluster.network();
    network.delay_ms = delay;
    network.lost = lost;
    network.doubled = doubled;
    drop(network);
    schedule_after(cluster, wait, |cluster| reset_network(cluster));
}

/// Restores normal network conditions.
pub(crate) fn reset_network(cluster: &SimCluster) {
    let mut network = cluster.network();
    network.delay_ms = 2;
    network.lost = 0;
    network.doubled = 5;
}

fn pause(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let Some(life) = cluster.life(node) else { return };
    cluster.log(|| format!("{} is paused for {wait} ms", number(node)));
    cluster.count(|tally| tally.pauses += 1);
    let Some(tasks) = SimTasks::here() else { return };
    tasks.stop(life.process);
    schedule_after(cluster, wait, move |_| {
        if let Some(tasks) = SimTasks::here() {
            tasks.resume(life.process);
        }
    });
}

fn slow_disk(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let Some(life) = cluster.life(node) else { return };
    let lag = 1 + cluster.random.below(200);
    cluster.log(|| format!("{}: each write takes {lag} ms, for {wait} ms", number(node)));
    cluster.count(|tally| tally.slow_disks += 1);
    life.disk.set_lag(Duration::from_millis(lag));
    schedule_after(cluster, wait, move |cluster| life.disk.set_lag(cluster.plan.lag));
}

fn full_disk(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let room = cluster.random.below(2500);
    cluster.log(|| format!("{}: {room} bytes left, for {wait} ms", number(node)));
    cluster.count(|tally| tally.full_disks += 1);
    cluster.with_machine(node, |machine| machine.disk.set_capacity(Some(machine.disk.used() + room)));
    schedule_after(cluster, wait, move |cluster| {
        cluster.with_machine(node, |machine| machine.disk.set_capacity(None));
    });
}

async fn snapshot(cluster: Arc<SimCluster>, node: NodeId) {
    let Some((process, core)) = cluster.core(node) else { return };
    let saving = async move { core.save_snapshot().map_err(|error| error.to_string()) };
    let saved = client::in_process(process, saving).await;
    cluster.log(|| format!("{} snapshots: {saved:?}", number(node)));
    cluster.count(|tally| tally.snapshots += u64::from(matches!(saved, Some(Ok(_)))));
}

/// At most one node per round, and none in a recovered cluster, which starts with one voter: if all were
/// fenced, the fence could never be lifted.
async fn fence(cluster: Arc<SimCluster>, node: NodeId) {
    let Some((process, log)) = cluster.running(node) else { return };
    let era = cluster.era_of(node);
    if era == Era::Recovered || cluster.observed(era).fence.is_some() {
        return;
    }
    cluster.observed(era).fence = Some((node, None));
    let fenced = client::in_process(process, async move { log.fence() }).await;
    cluster.log(|| format!("{} is fenced: {fenced:?}", number(node)));
    if let Some(Ok(epoch)) = fenced {
        cluster.observed(era).fence = Some((node, Some(epoch)));
        cluster.count(|tally| tally.fences += 1);
    }
}

/// An operator transfers leadership from a node to another.
pub(crate) async fn hand_over(cluster: Arc<SimCluster>, node: NodeId, to: NodeId) {
    let Some((process, log)) = cluster.running(node) else { return };
    let (_, why) = cluster.observed_by(node).wanted(to);
    let timeout = Duration::from_millis(1000);
    let handing = async move { log.hand_over(to, why.as_bytes(), timeout).await };
    let result = client::in_process(process, handing).await;
    cluster.log(|| format!("{} hands over to {}: {result:?}", number(node), number(to)));
    cluster.count(|tally| match result {
        Some(Ok(_)) => tally.handed_over += 1,
        _ => tally.not_handed_over += 1,
    });
}

/// An operator promotes a node; the result is recorded.
pub(crate) async fn promote(cluster: Arc<SimCluster>, node: NodeId) {
    let Some((process, log)) = cluster.running(node) else { return };
    let era = cluster.era_of(node);
    let (index, why) = cluster.observed(era).wanted(node);
    let (sender, answered) = tokio::sync::oneshot::channel();
    let Some(tasks) = SimTasks::here() else { return };
    tasks.spawn_in(process, async move {
        let _gone = sender.send(log.promote(why.as_bytes()).await);
    });
    let Ok(result) = answered.await else { return };
    cluster.log(|| format!("promotion of {}: {result:?}", number(node)));
    let mut observed = cluster.observed(era);
    if let Promotion::Succeeded(epoch) = &result {
        observed.last_promoted_epoch = observed.last_promoted_epoch.max(*epoch);
    }
    let won = matches!(result, Promotion::Succeeded(_));
    observed.promotions[index].result = Some(result);
    drop(observed);
    cluster.count(|tally| if won { tally.promoted += 1 } else { tally.not_promoted += 1 });
}

/// Ends all faults: every machine has power and space, every process runs, every link is up.
pub(crate) fn heal(cluster: &Arc<SimCluster>) {
    cluster.log(|| "all faults are healed".to_owned());
    cluster.network().cut.clear();
    reset_network(cluster);
    for node in cluster.nodes() {
        cluster.with_machine(node, |machine| {
            machine.disk.clear_faults();
            machine.disk.set_capacity(None);
            machine.clock.set(0, 0);
        });
        if let Some(life) = cluster.life(node) {
            life.disk.set_lag(cluster.plan.lag);
            if let Some(tasks) = SimTasks::here() {
                tasks.resume(life.process);
            }
            if life.disk.is_gone() {
                cluster.crash(node, Power::Lost);
            }
        }
        cluster.start(node);
    }
}
