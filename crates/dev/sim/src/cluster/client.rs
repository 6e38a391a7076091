//! Simulated clients: they send requests, retry them elsewhere after a timeout, and do linearizable reads.

use super::{Mistake, net::number, sim_cluster::SimCluster};
use crate::{
    Violation,
    invariants::{ages_are_true, linearizable},
    workload,
};
use holdfast_domain::State;
use holdfast_log::Log;
use holdfast_os::{Process, SimTasks};
use holdfast_server_core::{CommandResult, Proposal};
use holdfast_types::NodeId;
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::Instant};

/// How long a client waits for an answer.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Recent requests that a client remembers and may resend.
const REMEMBERED: usize = 12;

/// Sends requests until the round ends.
pub(crate) async fn client(cluster: Arc<SimCluster>) {
    let mut sent: Vec<Proposal> = Vec::new();
    let mut preferred = cluster.any_node();
    loop {
        tokio::time::sleep(Duration::from_millis(cluster.random.below(cluster.plan.pace_ms))).await;
        if cluster.random.percent(10) {
            read(&cluster, preferred).await;
            let node = cluster.any_node();
            read_aged(&cluster, node).await;
        }

        let state = match cluster.core(preferred) {
            Some((_, core)) => core.state(),
            None => Arc::new(State::default()),
        };
        // Clients use the true time, `cluster.now()`, even if the clocks of the nodes are wrong.
        let mut proposals = workload::proposals(&state, &cluster.random, cluster.now(), &mut sent);

        // Clients send only requests, and leave the system's own commands to the leader. The exception is the command
        // that initializes a new cluster.
        let is_cluster_new = state.cluster.is_empty();
        proposals.retain(|proposal| proposal.request.is_some() || is_cluster_new);
        let excess = sent.len().saturating_sub(REMEMBERED);
        sent.drain(..excess);

        for proposal in proposals {
            let answer = ask(&cluster, preferred, proposal).await;
            if matches!(answer, Some(CommandResult::Executed { .. } | CommandResult::Refused { .. })) {
                continue;
            }

            // Without a final answer the client chooses a node again, usually the leader, and backs off.
            cluster.count(|tally| tally.unheard += u64::from(answer.is_none()));
            preferred = match leader(&cluster) {
                Some(leader) if cluster.random.percent(70) => leader,
                _ => cluster.any_node(),
            };
            let wait = cluster.random.below(2 * cluster.plan.pace_ms);
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
    }
}

/// Reads from any member, without waiting for the previous response.
pub(crate) async fn reader(cluster: Arc<SimCluster>, seed: u64) {
    let random = holdfast_os::SimRandom::new(seed);
    loop {
        tokio::time::sleep(Duration::from_millis(1 + random.below(20))).await;
        let nodes = cluster.nodes();
        let node = nodes[random.below(nodes.len() as u64) as usize];
        let cluster = Arc::clone(&cluster);
        if let Some(tasks) = SimTasks::here() {
            tasks.spawn(async move {
                read(&cluster, node).await;
                read_aged(&cluster, node).await;
            });
        }
    }
}

/// The leader, according to some member.
fn leader(cluster: &Arc<SimCluster>) -> Option<NodeId> {
    let (_, log) = cluster.running(cluster.any_node())?;
    log.sequencer()
}

/// Makes one call and records it with its response.
pub(crate) async fn ask(
    cluster: &Arc<SimCluster>,
    node: NodeId,
    proposal: Proposal,
) -> Option<CommandResult> {
    let (process, core) = cluster.core(node)?;
    let era = cluster.era_of(node);
    let call = cluster.observed(era).called(proposal.clone());
    let answer = in_process(process, async move { core.propose(proposal).await }).await?;
    cluster.count(|tally| match &answer {
        CommandResult::Executed { .. } | CommandResult::Refused { .. } => tally.answered += 1,
        CommandResult::Unavailable { storage_full, .. } => {
            tally.unavailable += 1;
            tally.no_space += u64::from(*storage_full);
        }
        CommandResult::Unknown { .. } => tally.unknown += 1,
    });
    cluster.observed(era).answered(call, answer.clone());
    Some(answer)
}

/// Runs this in a process and waits for the result, at most [`TIMEOUT`].
pub(crate) async fn in_process<T: 'static>(
    process: Process,
    what: impl Future<Output = T> + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    SimTasks::here()?.spawn_in(process, async move {
        let _gave_up = sender.send(what.await);
    });
    tokio::time::timeout(TIMEOUT, receiver).await.ok()?.ok()
}

/// A linearizable read.
async fn read(cluster: &Arc<SimCluster>, node: NodeId) {
    let Some((process, log)) = cluster.running(node) else { return };
    let era = cluster.era_of(node);
    let floor = cluster.observed(era).last_known_event;
    let trusts_lease = cluster.mistake() == Some(Mistake::LeaseTrusted);
    let read = in_process(process, async move {
        if trusts_lease {
            let is_leader = log.authority().borrow().is_some();
            return if is_leader { Some(log.head().event) } else { None };
        }
        log.linearizable().await.ok()
    });
    let Some(Some(event)) = read.await else { return };
    cluster.count(|tally| tally.read += 1);
    if event < floor {
        let what = format!("{} read event {event} as the latest, after {floor} was known", number(node));
        cluster.record_violation(Violation::new(linearizable::NAME, what));
    }
    cluster.observed(era).knows(event);
}

/// A stale read, with its age.
async fn read_aged(cluster: &Arc<SimCluster>, node: NodeId) {
    let (Some((process, log)), Some((_, core))) = (cluster.running(node), cluster.core(node)) else { return };
    let era = cluster.era_of(node);
    let read = in_process(process, async move {
        let current = log.current(core.readable());
        holdfast_os::yield_now().await;
        let event = core.readable();
        holdfast_os::yield_now().await;
        Some((event, Instant::now() - log.elapsed(current?)?))
    });
    let Some(read) = read.await else { return };
    cluster.count(|tally| match read {
        Some(_) => tally.aged += 1,
        None => tally.of_unknown_age += 1,
    });
    if let Some((event, since)) = read {
        let result = ages_are_true::check(&cluster.observed(era).acknowledgement_times, event, since);
        cluster.check(result.map_err(|violation| violation.of(number(node))));
    }
}
