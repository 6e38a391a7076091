//! One round: form the cluster, inject faults, heal them, wait for convergence, and check all observations.

use super::{
    client::{self, client},
    faults, hanging_disk, members,
    net::number,
    server::FOUNDER,
    sim_cluster::{SimCluster, dir, lock},
};
use crate::{
    Violation,
    invariants::{
        acked_is_durable, gapless_order, linearizable, no_confirmation_no_act, one_authority,
        promotion_is_atomic, request_runs_once, views_are_folds,
    },
};
use holdfast_log::{Log, cluster::Failover};
use holdfast_rt::SimTasks;
use holdfast_types::{EventId, NodeId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A healthy cluster forms within this time.
pub(crate) const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);
/// After healing, a cluster writes and all its members have caught up within this.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests resent after a correction of the log's time.
const RESENT_REQUESTS: usize = 40;
/// The polling interval.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The invariant that a healthy cluster eventually accepts writes.
pub(crate) const LIVENESS: &str = "liveness";

/// Runs the whole round. Violations are recorded in the cluster.
pub(crate) async fn run(cluster: Arc<SimCluster>) {
    faults::reset_network(&cluster);
    cluster.start(FOUNDER);
    if !members::form(&cluster, FORMATION_TIMEOUT).await {
        return;
    }
    let Some(tasks) = SimTasks::here() else { return };
    let mut clients: Vec<_> = (0..3).map(|_| tasks.spawn(client(Arc::clone(&cluster)))).collect();
    if cluster.plan.readers {
        clients.push(tasks.spawn(client::reader(Arc::clone(&cluster), tasks.random_u64())));
    }
    let nemesis = tasks.spawn(faults::nemesis(Arc::clone(&cluster)));
    tokio::pin!(nemesis);
    loop {
        tokio::select! {
            biased;
            _ended = &mut nemesis => break,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if broken(&cluster, &tasks) {
            return;
        }
    }
    clients.iter().for_each(holdfast_rt::JoinHandle::abort);
    faults::heal(&cluster);
    let has_converged = converge(&cluster, &tasks).await;
    if has_converged
        && (!cluster.plan.stalls
            || hanging_disk::writes_continue(&cluster, &tasks).await && converge(&cluster, &tasks).await)
    {
        check_invariants(&cluster);
    }
}

/// Whether there is a violation already. Panics count as violations.
pub(crate) fn broken(cluster: &SimCluster, tasks: &SimTasks) -> bool {
    cluster.check_time();
    for (process, text) in tasks.panics() {
        cluster.violated(Violation::new("panic", format!("in process {}: {text}", process.0)));
    }
    cluster.violation().is_some()
}

/// Waits until a write succeeds and all members have applied it.
pub(crate) async fn converge(cluster: &Arc<SimCluster>, tasks: &SimTasks) -> bool {
    let healed = Instant::now();
    let mut written = None;
    let mut promoting: Option<holdfast_rt::JoinHandle<()>> = None;
    let mut sent = Vec::new();
    let mut corrected = false;
    while healed.elapsed() < CONVERGENCE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if broken(cluster, tasks) {
            return false;
        }
        let era = cluster.era();
        let nodes = cluster.nodes_of(era);
        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
        let Some(leader) = leader(cluster) else {
            // First allow time for a node that may start an election by itself.
            if cluster.plan.failover == Failover::Operator
                && healed.elapsed() > CONVERGENCE_TIMEOUT / 6
                && promoting.as_mut().is_none_or(is_over)
            {
                promoting = Some(tasks.spawn(faults::promote(Arc::clone(cluster), one_of(cluster, &nodes))));
            }
            continue;
        };
        let Some((_, core)) = cluster.core(leader) else { continue };
        let is_ahead = core.clocks().log_ahead().is_some();
        corrected |= is_ahead;
        if written.is_none() {
            written = write(cluster, leader, &mut sent).await;
            continue;
        }
        // The clocks are correct, so the log's time must be corrected too.
        if is_ahead {
            continue;
        }
        if std::mem::take(&mut corrected) {
            resend_requests(cluster, leader).await;
        }
        let present = members::present(cluster, era);
        members::ensure_machines(cluster, &present, era);
        if members::voters(cluster, era).is_some() && all_are_at(cluster, &present) {
            return true;
        }
    }
    let working = lock(&cluster.operators).working;
    let answer = cluster.observed(cluster.era()).calls.last().map(|call| format!("{:?}", call.answer));
    let members: String =
        cluster.nodes_of(cluster.era()).into_iter().map(|node| describe(cluster, node)).collect();
    let what = format!(
        "no convergence within {CONVERGENCE_TIMEOUT:?}; written: {written:?}; last answer: {}; operators at \
         work: {working}{members}",
        answer.unwrap_or_default()
    );
    cluster.violated(Violation::new(LIVENESS, what));
    false
}

/// One line with the state of a member.
fn describe(cluster: &SimCluster, node: NodeId) -> String {
    let (Some((_, log)), Some((_, core))) = (cluster.running(node), cluster.core(node)) else {
        return format!("\n  {}: not running", number(node));
    };
    let status = log.status();
    let position = log.position();
    let voters: Vec<_> = status.voters.iter().map(|voter| number(*voter)).collect();
    format!(
        "\n  {}: {} of {:?}, voters {voters:?}, applied {}, viewed {}, {position:?}, {:?}",
        number(node),
        status.state,
        status.leader.map(number),
        core.state().head,
        *core.viewed().borrow(),
        core.clocks(),
    )
}

/// Clients resend requests with unknown outcomes, although the log's time has changed since the first
/// attempt.
async fn resend_requests(cluster: &Arc<SimCluster>, leader: NodeId) {
    let calls: Vec<_> =
        cluster.observed(cluster.era()).calls.iter().map(|call| call.proposal.clone()).collect();
    for proposal in calls.iter().rev().step_by(3).take(RESENT_REQUESTS) {
        client::ask(cluster, leader, proposal.clone()).await;
    }
}

fn one_of(cluster: &SimCluster, nodes: &[NodeId]) -> NodeId {
    nodes[cluster.random.below(nodes.len() as u64) as usize]
}

/// The current leader, if there is one.
pub(crate) fn leader(cluster: &SimCluster) -> Option<NodeId> {
    cluster.leader_of(cluster.era())
}

fn is_over(handle: &mut holdfast_rt::JoinHandle<()>) -> bool {
    use futures_util::FutureExt;
    handle.now_or_never().is_some()
}

pub(crate) async fn write(
    cluster: &Arc<SimCluster>,
    leader: NodeId,
    sent: &mut Vec<holdfast_server_core::Proposal>,
) -> Option<EventId> {
    let (_, core) = cluster.core(leader)?;
    let state = core.state();
    let proposals = crate::workload::proposals(&state, &cluster.random, cluster.now(), sent);
    let proposal = proposals.into_iter().find(|proposal| proposal.request.is_some())?;
    match client::ask(cluster, leader, proposal).await? {
        holdfast_server_core::Answer::Executed { event, .. } => Some(event),
        holdfast_server_core::Answer::Refused { event, .. } => event,
        holdfast_server_core::Answer::Unavailable { .. } | holdfast_server_core::Answer::Unknown { .. } => {
            None
        }
    }
}

/// Whether membership is stable, all members have the same head, and their state and views have reached it.
fn all_are_at(cluster: &SimCluster, nodes: &BTreeSet<NodeId>) -> bool {
    if lock(&cluster.operators).working > 0 || nodes.is_empty() {
        return false;
    }
    let ends: Vec<_> = nodes
        .iter()
        .filter_map(|node| {
            let (_, log) = cluster.running(*node)?;
            let (_, core) = cluster.core(*node)?;
            let head = log.head();
            (core.state().head == head.event && *core.viewed().borrow() == head.event).then_some(head)
        })
        .collect();
    let read = cluster.observed(cluster.era()).read.len() as u64;
    ends.len() == nodes.len() && ends.iter().all(|head| *head == ends[0] && head.event.get() == read)
}

/// Checks all invariants.
pub(crate) fn check_invariants(cluster: &Arc<SimCluster>) {
    let era = cluster.era();
    let present = members::present(cluster, era);
    let observed = cluster.observed(era);
    cluster.count(|tally| tally.events = observed.read.len() as u64);
    let mut found: Vec<Violation> = Vec::new();
    let mut check = |result: Result<(), Violation>| found.extend(result.err());
    check(acked_is_durable::check_cluster(&observed));
    check(request_runs_once::check(&observed.read, &observed.calls));
    check(linearizable::check(&observed));
    for node in present {
        let Some((_, log)) = cluster.running(node) else { continue };
        let Some((_, core)) = cluster.core(node) else { continue };
        check(gapless_order::check(log.head(), &observed.read));
        let folds = core.with_views(|views| views_are_folds::check(&observed.read, &core.state(), views));
        check(folds.map_err(|violation| violation.of(number(node))));
        let mut epochs = Vec::new();
        let scanned = cluster.with_machine(node, |machine| {
            holdfast_log::wal::scan(&machine.disk, &dir(), EventId::ZERO, |header, parts| {
                epochs.push(one_authority::Entry::of(header, parts));
            })
        });
        match scanned {
            Some(Ok(())) => {
                check(one_authority::check(&observed, &epochs));
                check(promotion_is_atomic::check(&observed, &epochs));
                check(no_confirmation_no_act::check(&observed, cluster.plan.failover, &epochs));
            }
            None => {}
            Some(Err(error)) => check(Err(Violation::new("verify", format!("{}: {error}", number(node))))),
        }
    }
    drop(observed);
    found.into_iter().for_each(|violation| cluster.violated(violation));
}
