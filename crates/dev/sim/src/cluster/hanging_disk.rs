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
use holdfast_os::SimTasks;
use holdfast_types::NodeId;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Another member must execute a write within this time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval at which an operator requests a handover from a hanging leader.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(2);

/// Makes the leader's disk hang, and checks that another member takes over. Returns false after a violation.
pub(crate) async fn writes_continue(cluster: &Arc<SimCluster>, tasks: &SimTasks) -> bool {
    // Skip the scenario unless there is a leader, no fence, and enough voters for a majority without that leader.
    let Some(old_leader) = round::leader(cluster) else { return true };
    if cluster.observed(cluster.era()).fence.is_some() {
        return true;
    }
    let Some((_, log)) = cluster.running(old_leader) else { return true };
    let voter_count = log.status().voters.len();
    drop(log);
    if voter_count < 3 {
        return true;
    }

    let writes = tasks.spawn(client(Arc::clone(cluster)));
    let stall = Duration::from_secs(60 + cluster.random.below(120));
    let stalled_at = Instant::now();
    faults::stall(cluster, old_leader, stall);
    let has_failed_over = wait_for_failover(cluster, tasks, old_leader).await;
    writes.abort();
    if !has_failed_over {
        let what = format!(
            "the disk of {} hangs, and no other member writes within {FAILOVER_TIMEOUT:?}",
            number(old_leader)
        );
        cluster.record_violation(Violation::new(LIVENESS, what));
        return false;
    }

    // Usually the hanging process is killed. Otherwise the round waits until its disk responds again.
    if cluster.random.percent(70) {
        cluster.crash(old_leader, Power::On);
        return true;
    }
    while stalled_at.elapsed() < stall {
        tokio::time::sleep(POLL_INTERVAL * 20).await;
        if round::has_violation(cluster, tasks) {
            return false;
        }
    }
    true
}

/// Waits until a node other than `old_leader` has executed a write. Returns false only if that times out.
async fn wait_for_failover(cluster: &Arc<SimCluster>, tasks: &SimTasks, old_leader: NodeId) -> bool {
    let begun = Instant::now();
    let mut last_request = Instant::now();
    let mut sent = Vec::new();

    while begun.elapsed() < FAILOVER_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if round::has_violation(cluster, tasks) {
            // Stop waiting. Returning true keeps the caller from recording a timeout as a second violation.
            return true;
        }

        let leader = round::leader(cluster);
        if let Some(new_leader) = leader
            && new_leader != old_leader
        {
            if round::write(cluster, new_leader, &mut sent).await.is_some() {
                return true;
            }
            continue;
        }

        // Without automatic failover, an operator asks for another leader at intervals.
        if cluster.plan.failover == Failover::Operator && last_request.elapsed() > HANDOVER_INTERVAL {
            last_request = Instant::now();
            let voters = cluster.running(old_leader).map(|(_, log)| log.status().voters).unwrap_or_default();
            let Some(successor) = voters.into_iter().find(|voter| *voter != old_leader) else { continue };
            if leader.is_some() {
                tasks.spawn(faults::hand_over(Arc::clone(cluster), old_leader, successor));
            } else {
                // No leader is left to hand over, so promote the successor.
                tasks.spawn(faults::promote(Arc::clone(cluster), successor));
            }
        }
    }
    false
}
