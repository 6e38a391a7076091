//! A new leader whose first entry commits only after its timeout, or never.

use super::{
    Plan, Round, client, faults,
    interrupted_promotion::{cut_off, may_be_promoted, others},
    members, plan, play, round,
    server::FOUNDER,
    sim_cluster::{SimCluster, dir},
};
use crate::invariants::one_authority;
use holdfast_log::{Log, cluster::Failover};
use holdfast_rt::{SimRandom, SimTasks};
use holdfast_types::{EventId, MemberRole, NodeId};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;

/// The result of the scenario.
#[derive(Clone, Debug)]
pub struct SlowEpoch {
    /// The round, with the result of the invariant checks.
    pub round: Round,
    /// Whether the commit was slow; by chance it may have been in time.
    pub happened: bool,
    /// The number of epochs that the promotion opened.
    pub opened: usize,
    /// Whether the node could lead again after its failed term.
    pub leads_again: bool,
}

/// Runs the scenario with one seed. With `lost`, the entry reaches no other member, and another one leads
/// meanwhile.
pub fn slow_epoch(seed: u64, lost: bool) -> SlowEpoch {
    let outcome = Arc::new(Mutex::new((false, 0, false)));
    let shared = Arc::clone(&outcome);
    let of_three =
        |random: &SimRandom| Plan { members: 3, loses: false, failover: Failover::Operator, ..plan(random) };
    let round = play(seed, of_three, move |cluster| run(cluster, lost, shared));
    let (happened, opened, leads_again) = *outcome.lock().expect("no code panics while it holds this");
    SlowEpoch { round, happened, opened, leads_again }
}

async fn run(cluster: Arc<SimCluster>, lost: bool, outcome: Arc<Mutex<(bool, usize, bool)>>) {
    faults::reset_network(&cluster);
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let Some(tasks) = SimTasks::here() else { return };
    if !members::form(&cluster, round::FORMATION_TIMEOUT).await || !round::converge(&cluster, &tasks).await {
        return;
    }
    let [candidate, voter] = others(&cluster, FOUNDER);
    cut_off(&cluster, &tasks, FOUNDER);
    if !may_be_promoted(&cluster, candidate).await {
        return;
    }
    tasks.spawn(faults::promote(Arc::clone(&cluster), candidate));
    let sequences = || cluster.running(candidate).is_some_and(|(_, log)| log.authority().borrow().is_some());
    let leads =
        || cluster.running(candidate).is_some_and(|(_, log)| log.status().state == MemberRole::Leader);
    let deadline = Instant::now() + Duration::from_secs(4);
    while Instant::now() < deadline && !leads() {
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
    // No member acknowledges anything from the moment it leads.
    cluster.network().cut.insert((voter, candidate));
    if lost {
        cluster.network().cut.insert((candidate, voter));
    }
    // Longer than the leader's timeout for that entry.
    tokio::time::sleep(cluster.plan.election.1 * 4).await;
    let happened = leads() && !sequences();
    if lost {
        // Meanwhile the previous leader takes over again.
        cluster.network().cut.retain(|way| *way == (voter, candidate) || *way == (candidate, voter));
        let back = Instant::now() + Duration::from_secs(10);
        while Instant::now() < back && round::leader(&cluster) != Some(FOUNDER) {
            tokio::time::sleep(round::POLL_INTERVAL).await;
        }
    }
    faults::heal(&cluster);
    if !round::converge(&cluster, &tasks).await {
        return;
    }
    let opened = epochs(&cluster, candidate);
    let leader = round::leader(&cluster);
    if let Some((process, log)) =
        leader.filter(|leader| *leader != candidate).and_then(|leader| cluster.running(leader))
    {
        let (_, why) = cluster.observed(cluster.era()).wanted(candidate);
        let timeout = Duration::from_millis(1400);
        let handing = async move { log.hand_over(candidate, why.as_bytes(), timeout).await };
        let _either = client::in_process(process, handing).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let again = sequences();
    if round::converge(&cluster, &tasks).await {
        round::check_invariants(&cluster);
    }
    *outcome.lock().expect("no code panics while it holds this") = (happened, opened, again);
}

/// How many epochs a node has opened, according to its own log.
fn epochs(cluster: &SimCluster, node: NodeId) -> usize {
    let mut opened = 0;
    let scanned = cluster.with_machine(node, |machine| {
        holdfast_log::wal::scan(&machine.disk, &dir(), EventId::ZERO, |header, parts| {
            opened += usize::from(one_authority::Entry::of(header, parts).opens == Some(node));
        })
    });
    scanned.and_then(Result::ok).map_or(usize::MAX, |()| opened)
}
