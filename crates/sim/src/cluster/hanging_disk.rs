//! The leader's disk hangs for minutes, with no other fault: writes must continue on another member.

use super::{
    client::client,
    faults,
    net::number,
    round::{self, LIVENESS, POLL_INTERVAL},
    sim_cluster::{Power, SimCluster},
};
use crate::Violation;
use holdfast_log::cluster::Failover;
use holdfast_rt::SimTasks;
use holdfast_types::NodeId;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Another member must execute a write within this time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval at which an operator requests a handover from a hanging leader.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the scenario until the disk responds or its process is killed. Returns whether writes continued.
pub(crate) async fn writes_continue(cluster: &Arc<SimCluster>, tasks: &SimTasks) -> bool {
    let Some(old) = round::leader(cluster) else { return true };
    if cluster.observed(cluster.era()).fence.is_some()
        || cluster.running(old).is_none_or(|(_, log)| log.status().voters.len() < 3)
    {
        return true;
    }
    let writes = tasks.spawn(client(Arc::clone(cluster)));
    let stall = Duration::from_secs(60 + cluster.random.below(120));
    let begun = Instant::now();
    faults::stall(cluster, old, stall);
    let moved = wait_for_failover(cluster, tasks, old).await;
    writes.abort();
    if !moved {
        let what = format!(
            "the disk of {} hangs, and no other member writes within {FAILOVER_TIMEOUT:?}",
            number(old)
        );
        cluster.violated(Violation::new(LIVENESS, what));
        return false;
    }
    if cluster.random.percent(70) {
        cluster.crash(old, Power::On);
        return true;
    }
    while begun.elapsed() < stall {
        tokio::time::sleep(POLL_INTERVAL * 20).await;
        if round::broken(cluster, tasks) {
            return false;
        }
    }
    true
}

/// Waits until another node has executed a write.
async fn wait_for_failover(cluster: &Arc<SimCluster>, tasks: &SimTasks, old: NodeId) -> bool {
    let begun = Instant::now();
    let mut last_request = Instant::now();
    let mut sent = Vec::new();
    while begun.elapsed() < FAILOVER_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if round::broken(cluster, tasks) {
            return true;
        }
        let leader = round::leader(cluster);
        if let Some(leader) = leader.filter(|leader| *leader != old) {
            if round::write(cluster, leader, &mut sent).await.is_some() {
                return true;
            }
        } else if cluster.plan.failover == Failover::Operator && last_request.elapsed() > HANDOVER_INTERVAL {
            last_request = Instant::now();
            let others = cluster.running(old).map(|(_, log)| log.status().voters).unwrap_or_default();
            let other = others.into_iter().find(|other| *other != old);
            match (leader, other) {
                (Some(old), Some(to)) => {
                    tasks.spawn(faults::hand_over(Arc::clone(cluster), old, to));
                }
                // The old leader was killed, and other members have entries that it had not persisted.
                (None, Some(other)) => {
                    tasks.spawn(faults::promote(Arc::clone(cluster), other));
                }
                (_, None) => {}
            }
        }
    }
    false
}
