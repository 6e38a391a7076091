//! A new leader whose first entry commits only after its timeout, or never.

use super::{
    Plan, Round, client, faults,
    interrupted_promotion::{cut_off, may_be_promoted, others},
    members, plan, play, round,
    server::FOUNDER,
    sim_cluster::{SimCluster, dir, lock},
};
use crate::invariants::one_authority;
use holdfast_log::cluster::Failover;
use holdfast_os::{SimRandom, SimTasks};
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

/// What the scenario has observed; see [`SlowEpoch`].
#[derive(Clone, Copy, Default)]
struct Outcome {
    happened: bool,
    opened: usize,
    leads_again: bool,
}

/// Runs the scenario with one seed. With `lost`, the entry reaches no other member, and another one leads
/// meanwhile.
pub fn slow_epoch(seed: u64, lost: bool) -> SlowEpoch {
    let outcome = Arc::new(Mutex::new(Outcome::default()));
    let shared = Arc::clone(&outcome);
    let of_three = |random: &SimRandom| Plan {
        members: 3,
        loses_majority: false,
        failover: Failover::Operator,
        ..plan(random)
    };
    let round = play(seed, of_three, move |cluster| run(cluster, lost, shared));
    let Outcome { happened, opened, leads_again } = *lock(&outcome);
    SlowEpoch { round, happened, opened, leads_again }
}

/// Promotes a member and withholds the acknowledgements of its first entry. Then heals the cluster, and checks that the
/// member can lead again.
async fn run(cluster: Arc<SimCluster>, is_entry_lost: bool, outcome: Arc<Mutex<Outcome>>) {
    faults::reset_network(&cluster);
    cluster.start_all();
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
    let deadline = Instant::now() + Duration::from_secs(4);
    while Instant::now() < deadline && !is_elected(&cluster, candidate) {
        tokio::time::sleep(Duration::from_micros(200)).await;
    }

    // As soon as the candidate is elected, block the voter's acknowledgements for longer than an election timeout.
    cluster.network().cut.insert((voter, candidate));
    // To lose the entry itself too, also block the direction from the candidate to the voter.
    if is_entry_lost {
        cluster.network().cut.insert((candidate, voter));
    }
    let (_, longest_election) = cluster.plan.election;
    tokio::time::sleep(longest_election * 4).await;
    let is_stuck = is_elected(&cluster, candidate) && !cluster.has_authority(candidate);

    // Remove all cuts except those between candidate and voter. Then wait for the previous leader to take over.
    if is_entry_lost {
        cluster.network().cut.retain(|way| *way == (voter, candidate) || *way == (candidate, voter));
        let takeover_deadline = Instant::now() + Duration::from_secs(10);
        while Instant::now() < takeover_deadline && round::leader(&cluster) != Some(FOUNDER) {
            tokio::time::sleep(round::POLL_INTERVAL).await;
        }
    }

    faults::heal(&cluster);
    if !round::converge(&cluster, &tasks).await {
        return;
    }
    let opened_epochs = count_opened_epochs(&cluster, candidate);
    hand_over_to(&cluster, candidate).await;
    let leads_again = cluster.has_authority(candidate);

    if round::converge(&cluster, &tasks).await {
        round::check_invariants(&cluster);
    }
    *lock(&outcome) = Outcome { happened: is_stuck, opened: opened_epochs, leads_again };
}

/// Whether a node has won an election. It has authority only once its first entry is committed.
fn is_elected(cluster: &SimCluster, node: NodeId) -> bool {
    cluster.running(node).is_some_and(|(_, log)| log.status().state == MemberRole::Leader)
}

/// Asks the leader to hand over to the candidate, unless that leads already.
async fn hand_over_to(cluster: &SimCluster, candidate: NodeId) {
    let Some(leader) = round::leader(cluster) else { return };
    if leader == candidate {
        return;
    }
    let Some((process, log)) = cluster.running(leader) else { return };

    let (_, why) = cluster.observed(cluster.era()).wanted(candidate);
    let timeout = Duration::from_millis(1400);
    let handing = async move { log.hand_over(candidate, why.as_bytes(), timeout).await };
    let _either = client::in_process(process, handing).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
}

/// How many epochs a node has opened, according to its own log.
fn count_opened_epochs(cluster: &SimCluster, node: NodeId) -> usize {
    let mut opened = 0;
    let scanned = cluster.with_machine(node, |machine| {
        holdfast_log::wal::scan(&machine.disk, &dir(), EventId::ZERO, |header, parts| {
            opened += usize::from(one_authority::Entry::of(header, parts).opens == Some(node));
        })
    });
    scanned.and_then(Result::ok).map_or(usize::MAX, |()| opened)
}
