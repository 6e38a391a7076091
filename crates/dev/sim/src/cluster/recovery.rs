//! Quorum is lost permanently, and an operator recovers a new cluster from a surviving member.
//!
//! The new cluster must have, byte for byte, everything that any surviving member knew to be committed. The
//! old members may all return, but they belong to another cluster and stay separate.

use super::{
    members::{admit, spawn_operator_task, voters},
    net::number,
    server::member,
    sim_cluster::{Era, Membership, Power, SimCluster, dir, lock},
};
use crate::{
    Violation,
    invariants::{acked_is_durable, no_confirmation_no_act},
};
use holdfast_log::{Head, cluster::recover, wal};
use holdfast_os::{Disk, Fault, Random, SimDisk};
use holdfast_types::NodeId;
use std::{path::Path, sync::Arc, time::Duration};

/// The name of the cluster that was recovered.
pub(crate) const RECOVERED: &str = "sim-recovered";

/// Destroys a majority of the voters, and recovers a new cluster from the rest. Returns false if this was skipped.
pub(crate) async fn lose_majority(cluster: &Arc<SimCluster>) -> bool {
    let Some(voters) = voters(cluster, Era::First) else { return false };
    if voters.len() < 2 {
        return false;
    }
    // Membership changes in progress would never finish without a majority.
    if lock(&cluster.operators).running_tasks > 0 {
        return false;
    }

    let majority = voters.len() / 2 + 1;
    let mut survivors: Vec<NodeId> = voters.into_iter().collect();
    let mut lost = Vec::new();
    for _ in 0..majority {
        let index = cluster.random.below(survivors.len() as u64) as usize;
        lost.push(survivors.remove(index));
    }
    cluster.log(|| format!("{:?} are lost, {:?} are left", numbers(&lost), numbers(&survivors)));
    if survivors.is_empty() {
        // With two voters the majority is both, so keep one to recover from.
        survivors.extend(lost.pop());
    }

    cluster.count(|tally| tally.majorities_lost += 1);
    for node in &lost {
        cluster.crash(*node, Power::Lost);
        cluster.with_machine(*node, |machine| machine.is_retired = true);
    }
    tokio::time::sleep(Duration::from_millis(cluster.random.below(500))).await;
    recover_from(cluster, &survivors).await;

    // Some of the old members return, so the old cluster may continue as a separate one.
    for node in lost.into_iter().chain(survivors) {
        if cluster.random.percent(60) {
            cluster.with_machine(node, |machine| machine.is_retired = false);
            cluster.start(node);
        }
    }

    // The new cluster gets two more members. The first is a voter, and the second usually is too.
    for votes in [true, cluster.random.percent(70)] {
        let task_cluster = Arc::clone(cluster);
        spawn_operator_task(cluster, async move {
            admit(&task_cluster, Era::Recovered, votes).await;
        });
    }
    true
}

fn numbers(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| number(*node)).collect()
}

/// Recovers a new cluster from the member with the most up-to-date log.
async fn recover_from(cluster: &Arc<SimCluster>, survivors: &[NodeId]) {
    // Stop every survivor, and read how far its log reaches.
    let mut logs = Vec::new();
    for node in survivors {
        let power = if cluster.random.percent(50) { Power::Lost } else { Power::On };
        cluster.crash(*node, power);
        let disk = cluster.with_machine(*node, |machine| {
            machine.is_retired = true;
            machine.disk.restart();
            machine.disk.set_capacity(None);
            machine.disk.clone()
        });
        let Some(disk) = disk else { continue };
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        match wal::position(&shared, Path::new(&dir())) {
            Ok(position) => logs.push((position, *node, disk)),
            Err(error) => return fail(cluster, "position", &error),
        }
    }

    // `last_committed` is the last event that any survivor knows to be committed, so it is certain to survive. The
    // longest log may go beyond it.
    let last_committed = logs.iter().map(|(position, ..)| position.committed).max_by_key(|head| head.event);
    let longest_log =
        logs.into_iter().max_by_key(|(position, ..)| (position.tail.epoch, position.tail.index));
    let Some(last_committed) = last_committed else { return };
    let Some((position, old_node, disk)) = longest_log else { return };

    // The chosen disk becomes the first member of the new cluster, under a new id.
    let node = NodeId::from_u128(cluster.random.u128());
    if !recover_now(cluster, &disk, node) {
        return;
    }

    carry_over_observations(cluster, old_node, node, last_committed, &position);
    let membership = Membership { era: Era::Recovered, recovered_at: Some(position.tail.event.get()) };
    cluster.take_machine(old_node);
    cluster.add_machine(node, membership, Some(disk));
    cluster.start(node);
}

/// Recovers, and repeats the recovery if power is lost meanwhile.
fn recover_now(cluster: &Arc<SimCluster>, disk: &SimDisk, node: NodeId) -> bool {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    if cluster.random.percent(50) {
        disk.fail_in(1 + cluster.random.below(60), Fault::Crash);
    }
    let why = no_confirmation_no_act::RECOVERED.as_bytes();
    loop {
        match recover(&shared, Path::new(&dir()), RECOVERED, node, member(node), why) {
            Ok(_) => {
                disk.clear_faults();
                cluster.count(|tally| tally.recovered += 1);
                return true;
            }
            Err(_) if !disk.is_powered() => {
                cluster.count(|tally| tally.recoveries_cut_short += 1);
                disk.restart();
            }
            Err(error) => {
                fail(cluster, "recover", &error);
                return false;
            }
        }
    }
}

fn fail(cluster: &SimCluster, what: &str, error: &dyn std::error::Error) {
    cluster.record_violation(Violation::new("recovery", format!("{what}: {error}")));
}

/// From here on the new cluster is checked against the observations that remain certain.
fn carry_over_observations(
    cluster: &SimCluster,
    old: NodeId,
    node: NodeId,
    certain: Head,
    position: &wal::Position,
) {
    let observed = cluster.observed(Era::First).after_recovery(node, certain);
    cluster.log(|| {
        let floor = cluster.observed(Era::First).last_known_event;
        format!(
            "{} goes on as {} in a new cluster, at {}; certain up to {}, known up to {floor}",
            number(old),
            number(node),
            position.tail.event,
            certain.event
        )
    });
    if position.tail.event < certain.event {
        let what = format!(
            "the member with the highest position ends at {}, and another knows {} to be committed",
            position.tail.event, certain.event
        );
        cluster.record_violation(Violation::new(acked_is_durable::NAME, what));
    }
    *cluster.observed(Era::Recovered) = observed;
}
