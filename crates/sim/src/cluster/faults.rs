//! Fault injection: faults are chosen at random from the kinds enabled for a round.

use super::{
    client, members,
    net::number,
    recovery,
    world::{Era, Power, World},
};
use holdfast_log::cluster::{Failover, Promotion};
use holdfast_rt::{Fault, Operation, SimTasks};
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
fn kinds(world: &World) -> Vec<FaultKind> {
    let mut kinds: Vec<FaultKind> = ALL.into_iter().filter(|_| world.random.percent(45)).collect();
    if world.plan.failover == Failover::Operator {
        kinds.push(FaultKind::Promote);
    }
    if world.plan.members == 1
        || kinds.iter().any(|kind| [FaultKind::Remove, FaultKind::LoseDisk].contains(kind))
    {
        // If the last voter were fenced, no member could open the epoch that lifts the fence.
        kinds.retain(|kind| *kind != FaultKind::Fence);
    }
    if kinds.is_empty() {
        kinds.push(FaultKind::Kill);
    }
    kinds
}

/// Injects faults until the safety phase ends.
pub(crate) async fn nemesis(world: Arc<World>) {
    let kinds = kinds(&world);
    world.log(|| format!("{} members, {:?}, trouble: {kinds:?}", world.plan.members, world.plan.failover));
    inject_faults(&world, &kinds, world.plan.trouble).await;
    if world.plan.loses && recovery::lose_majority(&world).await {
        inject_faults(&world, &kinds, world.plan.trouble / 2).await;
    }
}

async fn inject_faults(world: &Arc<World>, kinds: &[FaultKind], during: Duration) {
    let end = tokio::time::Instant::now() + during;
    while tokio::time::Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(world.random.below(2 * world.plan.pause_ms))).await;
        if world.is_due() {
            let kind = kinds[world.random.below(kinds.len() as u64) as usize];
            inject(world, kind);
        }
    }
}

fn inject(world: &Arc<World>, kind: FaultKind) {
    let node = victim(world);
    let wait = world.random.below(1200);
    match kind {
        FaultKind::Kill => crash(world, node, Power::On, wait),
        FaultKind::PowerLoss => crash(world, node, Power::Lost, wait),
        FaultKind::AllPowerLoss => {
            world.count(|tally| tally.power_losses_of_all += 1);
            for node in world.nodes() {
                crash(world, node, Power::Lost, world.random.below(300));
            }
        }
        FaultKind::CutOneWay | FaultKind::CutOff => cut(world, node, kind, wait),
        FaultKind::NetworkConditions => network(world, wait),
        FaultKind::Pause => pause(world, node, wait),
        FaultKind::ClockJump => clock_jump(world, node, wait),
        FaultKind::SlowDisk => slow_disk(world, node, wait),
        FaultKind::StalledDisk => stall(world, node, Duration::from_millis(3 * wait)),
        FaultKind::FullDisk => full_disk(world, node, wait),
        FaultKind::BadDisk => bad_disk(world, node),
        FaultKind::PowerLossInWrite => power_loss_in_write(world, node),
        FaultKind::Promote => promote_at_the_worst_moment(world, node, wait),
        FaultKind::HandOver => {
            // Usually ask the leader, the only node that can hand over.
            let leads = world.leader_of(world.era_of(node)).filter(|_| world.random.percent(70));
            in_world(hand_over(Arc::clone(world), leads.unwrap_or(node), world.any_node()));
        }
        FaultKind::Snapshot => in_world(snapshot(Arc::clone(world), world.any_node())),
        FaultKind::Fence => in_world(fence(Arc::clone(world), node)),
        FaultKind::Stop => {
            let Some(running) = world.life(node).and_then(|life| life.running) else { return };
            world.log(|| format!("{} is told to stop", number(node)));
            world.count(|tally| tally.stops += 1);
            running.stop.cancel();
            start_later(world, node, wait);
        }
        FaultKind::AddVoter => members::add(world, true),
        FaultKind::AddLearner => members::add(world, false),
        FaultKind::Remove => members::remove_running(world, node),
        FaultKind::LoseDisk => members::lose_disk(world, node, wait),
    }
}

/// Clock offsets: seconds, hours, days.
const WRONG_MS: [u64; 3] = [9_000, 3 * 3_600_000, 3 * 24 * 3_600_000];

fn clock_jump(world: &Arc<World>, node: NodeId, wait: u64) {
    let mut nodes = world.nodes();
    let many = nodes.len() > 1 && world.random.percent(40);
    if many {
        // All but one follow a wrong time server.
        nodes.retain(|other| *other != node)
    } else {
        nodes = vec![node]
    }
    let far = world.random.below(WRONG_MS[world.random.below(3) as usize]).cast_signed();
    let ahead = if world.random.percent(40) { -far } else { far };
    // Real clocks drift a thousand times less, but run for longer than a round.
    let gains = world.random.below(41).cast_signed() - 20;
    let numbers: Vec<u64> = nodes.iter().map(|node| number(*node)).collect();
    world.log(|| format!("clocks of {numbers:?} are {ahead} ms ahead, and gain {gains} ms each second"));
    world.count(|tally| {
        tally.clock_jumps += 1;
        tally.clock_jumps_of_many += u64::from(many);
    });
    let set = |world: &World, nodes: &[NodeId], ahead, gains| {
        for node in nodes {
            world.with_machine(*node, |machine| machine.clock.set(ahead, gains));
        }
        world.record_clock_skew();
    };
    set(world, &nodes, ahead, gains);
    if world.random.percent(60) {
        after(world, wait, move |world| set(world, &nodes, 0, 0));
    }
}

/// Stalls the node's disk for this long.
pub(crate) fn stall(world: &World, node: NodeId, long: Duration) {
    let Some(life) = world.life(node) else { return };
    world.log(|| format!("{}: its disk does not answer for {long:?}", number(node)));
    world.count(|tally| tally.stalled_disks += 1);
    life.disk.stall(tokio::time::Instant::now() + long);
}

fn bad_disk(world: &World, node: NodeId) {
    let operation = if world.random.percent(50) { Operation::Sync } else { Operation::Write };
    world.with_machine(node, |machine| machine.disk.fail_next(operation, Fault::Io));
    world.log(|| format!("{}: the next {operation} fails", number(node)));
    world.count(|tally| tally.bad_disks += 1);
}

fn power_loss_in_write(world: &World, node: NodeId) {
    let at = 1 + world.random.below(20);
    world.with_machine(node, |machine| machine.disk.fail_in(at, Fault::Crash));
    world.log(|| format!("{}: the power goes at operation {at} from now", number(node)));
}

/// A random node, often the leader, where faults matter most.
fn victim(world: &Arc<World>) -> NodeId {
    let leader = world.running(world.any_node()).and_then(|(_, log)| log.sequencer());
    leader.filter(|_| world.random.percent(50)).unwrap_or_else(|| world.any_node())
}

/// Starts a task that belongs to no process.
pub(super) fn in_world(future: impl Future<Output = ()> + 'static) {
    if let Some(tasks) = SimTasks::here() {
        tasks.spawn_in(holdfast_rt::Process::default(), future);
    }
}

fn after(world: &Arc<World>, ms: u64, what: impl FnOnce(&Arc<World>) + 'static) {
    let world = Arc::clone(world);
    in_world(async move {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        what(&world);
    });
}

/// An operator believes that a node is gone and promotes another; any fault may occur meanwhile.
fn promote_at_the_worst_moment(world: &Arc<World>, node: NodeId, wait: u64) {
    let node = world.leader_of(world.era_of(node)).filter(|_| world.random.percent(50)).unwrap_or(node);
    let away = 600 + 2 * wait;
    match world.random.below(4) {
        0 => crash(world, node, Power::On, away),
        1 => cut(world, node, FaultKind::CutOff, away),
        2 => pause(world, node, away),
        _ => {}
    }
    for _ in 0..1 + world.random.below(3) {
        let next = world.any_node();
        let at = world.random.below(away);
        after(world, at, move |world| in_world(promote(Arc::clone(world), next)));
    }
    if world.random.percent(30) {
        let next = world.any_node();
        let at = world.random.below(away);
        after(world, at, move |world| crash(world, next, Power::Lost, 200));
    }
}

fn start_later(world: &Arc<World>, node: NodeId, wait: u64) {
    after(world, wait, move |world| world.start(node));
}

fn crash(world: &Arc<World>, node: NodeId, power: Power, wait: u64) {
    world.crash(node, power);
    start_later(world, node, wait);
}

fn cut(world: &Arc<World>, node: NodeId, kind: FaultKind, wait: u64) {
    let others: Vec<NodeId> = world.nodes().into_iter().filter(|other| *other != node).collect();
    if others.is_empty() {
        return;
    }
    let ways: Vec<(NodeId, NodeId)> = match kind {
        FaultKind::CutOff => others.iter().flat_map(|other| [(node, *other), (*other, node)]).collect(),
        _ => {
            let all_of_it = world.random.percent(50);
            let one = others[world.random.below(others.len() as u64) as usize];
            let inwards = world.random.percent(50);
            let way = |other: NodeId| if inwards { (other, node) } else { (node, other) };
            others.iter().filter(|other| all_of_it || **other == one).map(|other| way(*other)).collect()
        }
    };
    let pairs: Vec<_> = ways.iter().map(|(from, to)| (number(*from), number(*to))).collect();
    world.log(|| format!("cut: {pairs:?} for {wait} ms"));
    world.network().cut.extend(ways.iter().copied());
    world.count(|tally| match kind {
        FaultKind::CutOff => tally.cuts_off += 1,
        _ => tally.cuts_one_way += 1,
    });
    after(world, wait, move |world| {
        let mut network = world.network();
        ways.iter().for_each(|way| {
            network.cut.remove(way);
        });
    });
}

fn network(world: &Arc<World>, wait: u64) {
    let delay = world.random.below(80);
    let lost = world.random.below(40);
    let doubled = world.random.below(60);
    world.log(|| format!("network: up to {delay} ms, {lost} % lost, {doubled} % doubled, for {wait} ms"));
    world.count(|tally| tally.storms += 1);
    let mut network = world.network();
    (network.delay_ms, network.lost, network.doubled) = (delay, lost, doubled);
    drop(network);
    after(world, wait, |world| reset_network(world));
}

/// Restores normal network conditions.
pub(crate) fn reset_network(world: &World) {
    let mut network = world.network();
    (network.delay_ms, network.lost, network.doubled) = (2, 0, 5);
}

fn pause(world: &Arc<World>, node: NodeId, wait: u64) {
    let Some(life) = world.life(node) else { return };
    world.log(|| format!("{} is paused for {wait} ms", number(node)));
    world.count(|tally| tally.pauses += 1);
    let Some(tasks) = SimTasks::here() else { return };
    tasks.stop(life.process);
    after(world, wait, move |_| {
        if let Some(tasks) = SimTasks::here() {
            tasks.resume(life.process);
        }
    });
}

fn slow_disk(world: &Arc<World>, node: NodeId, wait: u64) {
    let Some(life) = world.life(node) else { return };
    let lag = 1 + world.random.below(200);
    world.log(|| format!("{}: each write takes {lag} ms, for {wait} ms", number(node)));
    world.count(|tally| tally.slow_disks += 1);
    life.disk.set_lag(Duration::from_millis(lag));
    after(world, wait, move |world| life.disk.set_lag(world.plan.lag));
}

fn full_disk(world: &Arc<World>, node: NodeId, wait: u64) {
    let room = world.random.below(2500);
    world.log(|| format!("{}: {room} bytes left, for {wait} ms", number(node)));
    world.count(|tally| tally.full_disks += 1);
    world.with_machine(node, |machine| machine.disk.set_capacity(Some(machine.disk.used() + room)));
    after(world, wait, move |world| {
        world.with_machine(node, |machine| machine.disk.set_capacity(None));
    });
}

async fn snapshot(world: Arc<World>, node: NodeId) {
    let Some((process, core)) = world.core(node) else { return };
    let saved = client::in_process(process, async move { core.save_snapshot() }).await;
    world.log(|| format!("{} snapshots: {saved:?}", number(node)));
    world.count(|tally| tally.snapshots += u64::from(matches!(saved, Some(Ok(_)))));
}

/// At most one node per round, and none in a recovered cluster, which starts with one voter: if all were
/// fenced, the fence could never be lifted.
async fn fence(world: Arc<World>, node: NodeId) {
    let Some((process, log)) = world.running(node) else { return };
    let era = world.era_of(node);
    if era == Era::Recovered || world.observed(era).fence.is_some() {
        return;
    }
    world.observed(era).fence = Some((node, None));
    let fenced = client::in_process(process, async move { log.fence() }).await;
    world.log(|| format!("{} is fenced: {fenced:?}", number(node)));
    if let Some(Ok(epoch)) = fenced {
        world.observed(era).fence = Some((node, Some(epoch)));
        world.count(|tally| tally.fences += 1);
    }
}

/// An operator transfers leadership from a node to another.
pub(crate) async fn hand_over(world: Arc<World>, node: NodeId, to: NodeId) {
    let Some((process, log)) = world.running(node) else { return };
    let (_, why) = world.observed_by(node).wanted(to);
    let timeout = Duration::from_millis(1000);
    let handing = async move { log.hand_over(to, why.as_bytes(), timeout).await };
    let result = client::in_process(process, handing).await;
    world.log(|| format!("{} hands over to {}: {result:?}", number(node), number(to)));
    world.count(|tally| match result {
        Some(Ok(_)) => tally.handed_over += 1,
        _ => tally.not_handed_over += 1,
    });
}

/// An operator promotes a node; the result is recorded.
pub(crate) async fn promote(world: Arc<World>, node: NodeId) {
    let Some((process, log)) = world.running(node) else { return };
    let era = world.era_of(node);
    let (index, why) = world.observed(era).wanted(node);
    let (sender, answered) = tokio::sync::oneshot::channel();
    let Some(tasks) = SimTasks::here() else { return };
    tasks.spawn_in(process, async move {
        let _gone = sender.send(log.promote(why.as_bytes()).await);
    });
    let Ok(result) = answered.await else { return };
    world.log(|| format!("promotion of {}: {result:?}", number(node)));
    let mut observed = world.observed(era);
    if let Promotion::Succeeded(epoch) = &result {
        observed.promoted = observed.promoted.max(*epoch);
    }
    let won = matches!(result, Promotion::Succeeded(_));
    observed.promotions[index].result = Some(result);
    drop(observed);
    world.count(|tally| if won { tally.promoted += 1 } else { tally.not_promoted += 1 });
}

/// Ends all faults: every machine has power and space, every process runs, every link is up.
pub(crate) fn heal(world: &Arc<World>) {
    world.log(|| "all faults are healed".to_owned());
    world.network().cut.clear();
    reset_network(world);
    for node in world.nodes() {
        world.with_machine(node, |machine| {
            machine.disk.clear_faults();
            machine.disk.set_capacity(None);
            machine.clock.set(0, 0);
        });
        if let Some(life) = world.life(node) {
            life.disk.set_lag(world.plan.lag);
            if let Some(tasks) = SimTasks::here() {
                tasks.resume(life.process);
            }
            if life.disk.is_gone() {
                world.crash(node, Power::Lost);
            }
        }
        world.start(node);
    }
}
