//! A leader change that is interrupted by a power loss at one chosen disk operation.
//!
//! ```text
//!   form, write ─► partition the primary with an unreplicated write
//!       ─► promote another member ─► cut power at the n-th disk operation ─► heal ─► check invariants
//! ```
//!
//! Unsynced data is lost, kept or torn at random. Run it for each operation number until there is no such
//! operation.

use super::{
    Plan, Round, client, faults, members, plan, play,
    round::{self, POLL_INTERVAL},
    server::FOUNDER,
    sim_cluster::{Power, SimCluster, lock},
};
use crate::Violation;
use holdfast_log::cluster::{Failover, Promotion};
use holdfast_os::{Fault, SimRandom, SimTasks};
use holdfast_types::NodeId;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;

/// Which machine loses power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The node that is to lead.
    Candidate,
    /// The node whose vote it needs.
    Voter,
}

/// When power is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// At this operation, counted from the start of the leader change.
    During(u64),
    /// At this operation after a promotion was reported as done; immediately for 0. Then all machines lose
    /// power.
    After(u64),
}

/// The scenario.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// The failover mode.
    pub failover: Failover,
    /// Which machine loses power.
    pub victim: Victim,
    /// When power is lost.
    pub when: When,
}

/// The result of the scenario.
#[derive(Clone, Debug)]
pub struct CutShort {
    /// The round, with the result of the invariant checks.
    pub round: Round,
    /// Whether the chosen disk operation was reached.
    pub happened: bool,
    /// The result of the promotion; none if there was no response.
    pub promotion_result: Option<Promotion>,
    /// Whether the candidate was the leader after recovery.
    pub moved: bool,
}

#[derive(Clone, Debug, Default)]
struct PowerCutOutcome {
    happened: bool,
    promotion_result: Option<Promotion>,
    moved: bool,
}

/// The time limit for a promotion and the write that follows it.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(7);
/// The maximum wait for the old primary's lease to expire.
const PROMOTABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the scenario with one seed.
pub fn cut_short(seed: u64, cut: Cut) -> CutShort {
    let outcome = Arc::new(Mutex::new(PowerCutOutcome::default()));
    let shared = Arc::clone(&outcome);
    let of_three = |random: &SimRandom| Plan {
        members: 3,
        loses_majority: false,
        failover: cut.failover,
        ..plan(random)
    };
    let round = play(seed, of_three, move |cluster| run(cluster, cut, shared));
    let PowerCutOutcome { happened, promotion_result, moved } =
        outcome.lock().expect("no code panics while it holds this").clone();
    CutShort { round, happened, promotion_result, moved }
}

/// Forms a cluster, isolates its leader, and changes the leader with a power cut in between. Then checks the
/// invariants.
async fn run(cluster: Arc<SimCluster>, cut: Cut, outcome: Arc<Mutex<PowerCutOutcome>>) {
    faults::reset_network(&cluster);
    cluster.start_all();
    let Some(tasks) = SimTasks::here() else { return };
    if !members::form(&cluster, round::FORMATION_TIMEOUT).await || !round::converge(&cluster, &tasks).await {
        return;
    }

    let old_leader = round::leader(&cluster).unwrap_or(FOUNDER);
    let [candidate, voter] = others(&cluster, old_leader);
    let victim = if cut.victim == Victim::Candidate { candidate } else { voter };
    cut_off(&cluster, &tasks, old_leader);
    let faults_before = cluster.disk_faults_of(victim);
    if cut.failover == Failover::Operator && !may_be_promoted(&cluster, candidate).await {
        return;
    }

    if let When::During(operation) = cut.when {
        cluster.with_machine(victim, |machine| machine.disk.fail_in(operation, Fault::Crash));
    }
    change_leader(&cluster, &tasks, candidate, victim, cut).await;

    // Record whether the power cut took place. `After(0)` always does. Every other cut waits for a disk operation,
    // which the victim may never have reached.
    let has_disk_failed = cluster.disk_faults_of(victim) > faults_before;
    let is_directly_after_promotion = cut.when == When::After(0);
    lock(&outcome).happened = has_disk_failed || is_directly_after_promotion;

    faults::heal(&cluster);
    if round::converge(&cluster, &tasks).await {
        round::check_invariants(&cluster);
    }

    let promotion_result = cluster
        .observed(cluster.era())
        .promotions
        .iter()
        .find(|request| request.node == candidate)
        .and_then(|request| request.result.clone());
    let has_leader_moved = round::leader(&cluster) == Some(candidate);
    let mut outcome = lock(&outcome);
    outcome.promotion_result = promotion_result;
    outcome.moved = has_leader_moved;
}

/// The other two members of a three-member cluster.
pub(super) fn others(cluster: &SimCluster, node: NodeId) -> [NodeId; 2] {
    let others: Vec<_> = cluster.nodes_of(cluster.era()).into_iter().filter(|other| *other != node).collect();
    others.try_into().expect("a cluster of three was formed")
}

/// Partitions a node, then starts a write on it that cannot replicate.
pub(super) fn cut_off(cluster: &Arc<SimCluster>, tasks: &SimTasks, node: NodeId) {
    let others = cluster.nodes().into_iter().filter(|other| *other != node);
    cluster.network().cut.extend(others.flat_map(|other| [(node, other), (other, node)]));
    let cluster = Arc::clone(cluster);
    tasks.spawn(async move { round::write(&cluster, node, &mut Vec::new()).await });
}

/// Waits until the old primary's lease has expired, so that the candidate can be promoted.
pub(super) async fn may_be_promoted(cluster: &Arc<SimCluster>, candidate: NodeId) -> bool {
    let deadline = Instant::now() + PROMOTABLE_TIMEOUT;
    while Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some((process, log)) = cluster.running(candidate) else { continue };
        let validation = client::in_process(process, async move { log.validate().await }).await;
        if validation.is_some_and(|validation| validation.verdict.is_ok()) {
            return true;
        }
    }
    cluster.record_violation(Violation::new(
        "liveness",
        format!("no member can be promoted within {PROMOTABLE_TIMEOUT:?}"),
    ));
    false
}

/// Lets the candidate take over and write, and restarts the victim whenever it has lost power.
async fn change_leader(
    cluster: &Arc<SimCluster>,
    tasks: &SimTasks,
    candidate: NodeId,
    victim: NodeId,
    cut: Cut,
) {
    if cut.failover == Failover::Operator {
        tasks.spawn(faults::promote(Arc::clone(cluster), candidate));
    }

    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    let mut sent = Vec::new();
    let mut written = None;
    let mut is_promoted = false;
    while Instant::now() < deadline && written.is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let has_lost_power =
            cluster.with_machine(victim, |machine| !machine.disk.is_powered()).unwrap_or_default();
        if has_lost_power {
            cluster.crash(victim, Power::Lost);
            cluster.start(victim);
        }

        // `After(operation)` cuts the victim's power that many disk operations after the promotion has succeeded.
        // `After(0)` leaves the loop at once, and the code after the loop cuts the power.
        if let When::After(operation) = cut.when
            && !is_promoted
            && has_promotion_succeeded(cluster)
        {
            is_promoted = true;
            if operation == 0 {
                break;
            }
            cluster.with_machine(victim, |machine| machine.disk.fail_in(operation, Fault::Crash));
        }

        // Writes make the victim use its disk, and so trigger the armed cut.
        let is_cut_armed = is_promoted || matches!(cut.when, When::During(_));
        if is_cut_armed && cluster.has_authority(candidate) {
            written = round::write(cluster, candidate, &mut sent).await;
        } else if has_promotion_ended(cluster) && !has_lost_power {
            break;
        }
    }

    // Every `After` cut ends with a power loss on all nodes.
    if let When::After(_) = cut.when {
        for node in cluster.nodes() {
            cluster.crash(node, Power::Lost);
        }
    }
}

fn has_promotion_succeeded(cluster: &SimCluster) -> bool {
    let observed = cluster.observed(cluster.era());
    observed.promotions.iter().any(|request| matches!(request.result, Some(Promotion::Succeeded(_))))
}

fn has_promotion_ended(cluster: &SimCluster) -> bool {
    cluster.observed(cluster.era()).promotions.iter().any(|request| request.result.is_some())
}
