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
use holdfast_os::SimTasks;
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

/// Forms a cluster, injects faults while clients use it, heals it, and checks the invariants.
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

    // The clients run for as long as faults are injected. A violation ends the round at once.
    let nemesis = tasks.spawn(faults::nemesis(Arc::clone(&cluster)));
    tokio::pin!(nemesis);
    loop {
        tokio::select! {
            biased;
            _ended = &mut nemesis => break,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if has_violation(&cluster, &tasks) {
            return;
        }
    }

    clients.iter().for_each(holdfast_os::JoinHandle::abort);
    faults::heal(&cluster);
    if !converge(&cluster, &tasks).await {
        return;
    }

    if cluster.plan.stalls_leader_disk {
        if !hanging_disk::writes_continue(&cluster, &tasks).await {
            return;
        }
        if !converge(&cluster, &tasks).await {
            return;
        }
    }
    check_invariants(&cluster);
}

/// Whether there is a violation already. Panics count as violations.
pub(crate) fn has_violation(cluster: &SimCluster, tasks: &SimTasks) -> bool {
    cluster.check_time();
    for (process, text) in tasks.panics() {
        cluster.record_violation(Violation::new("panic", format!("in process {}: {text}", process.0)));
    }
    cluster.violation().is_some()
}

/// Waits until a write succeeds and all members have applied it. Records a violation if that takes too long.
pub(crate) async fn converge(cluster: &Arc<SimCluster>, tasks: &SimTasks) -> bool {
    let healed_at = Instant::now();
    let mut written = None;
    let mut promotion: Option<holdfast_os::JoinHandle<()>> = None;
    let mut sent = Vec::new();
    let mut was_log_ahead = false;

    while healed_at.elapsed() < CONVERGENCE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if has_violation(cluster, tasks) {
            return false;
        }
        let era = cluster.era();
        let nodes = cluster.nodes_of(era);
        cluster.start_all();

        let Some(leader) = leader(cluster) else {
            // Without automatic failover an operator promotes a node, after giving the nodes time to elect one.
            let needs_operator =
                cluster.plan.failover == Failover::Operator && healed_at.elapsed() > CONVERGENCE_TIMEOUT / 6;
            if needs_operator && promotion.as_mut().is_none_or(has_finished) {
                promotion = Some(tasks.spawn(faults::promote(Arc::clone(cluster), one_of(cluster, &nodes))));
            }
            continue;
        };
        let Some((_, core)) = cluster.core(leader) else { continue };

        let is_log_ahead = core.clocks().log_ahead().is_some();
        was_log_ahead |= is_log_ahead;

        // Try to write until one write has succeeded.
        if written.is_none() {
            written = write(cluster, leader, &mut sent).await;
            continue;
        }

        // A wrong clock may have pushed the log's time into the future. Wait until the leader has corrected it.
        if is_log_ahead {
            continue;
        }
        // The log's time has just been corrected. Resend some earlier requests, to test that none of them runs twice.
        if was_log_ahead {
            was_log_ahead = false;
            resend_requests(cluster, leader).await;
        }

        let current_members = members::current_members(cluster, era);
        members::ensure_machines(cluster, &current_members, era);
        // `voters` gives `None` while the voters are still changing.
        let is_membership_stable = members::voters(cluster, era).is_some();
        if is_membership_stable && have_all_caught_up(cluster, &current_members) {
            return true;
        }
    }

    cluster.record_violation(no_convergence(cluster, written));
    false
}

/// The violation of a cluster that has not converged, with the state of each member.
fn no_convergence(cluster: &SimCluster, written: Option<EventId>) -> Violation {
    let working = lock(&cluster.operators).running_tasks;
    let answer = cluster.observed(cluster.era()).calls.last().map(|call| format!("{:?}", call.answer));
    let members: String =
        cluster.nodes_of(cluster.era()).into_iter().map(|node| describe(cluster, node)).collect();
    let what = format!(
        "no convergence within {CONVERGENCE_TIMEOUT:?}; written: {written:?}; last answer: {}; operators at \
         work: {working}{members}",
        answer.unwrap_or_default()
    );
    Violation::new(LIVENESS, what)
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

fn has_finished(handle: &mut holdfast_os::JoinHandle<()>) -> bool {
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
        holdfast_server_core::CommandResult::Executed { event, .. } => Some(event),
        holdfast_server_core::CommandResult::Refused { event, .. } => event,
        holdfast_server_core::CommandResult::Unavailable { .. }
        | holdfast_server_core::CommandResult::Unknown { .. } => None,
    }
}

/// Whether membership is stable, all members have the same head, and their state and views have reached it.
fn have_all_caught_up(cluster: &SimCluster, nodes: &BTreeSet<NodeId>) -> bool {
    if lock(&cluster.operators).running_tasks > 0 || nodes.is_empty() {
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
    let read = cluster.observed(cluster.era()).events_read.len() as u64;
    ends.len() == nodes.len() && ends.iter().all(|head| *head == ends[0] && head.event.get() == read)
}

/// Checks all invariants: those of the whole cluster, then those of each running member and its log.
pub(crate) fn check_invariants(cluster: &Arc<SimCluster>) {
    let era = cluster.era();
    let current_members = members::current_members(cluster, era);
    let observed = cluster.observed(era);
    cluster.count(|tally| tally.events = observed.events_read.len() as u64);

    let mut results = vec![
        acked_is_durable::check_cluster(&observed),
        request_runs_once::check(&observed.events_read, &observed.calls),
        linearizable::check(&observed),
    ];

    for node in current_members {
        let Some((_, log)) = cluster.running(node) else { continue };
        let Some((_, core)) = cluster.core(node) else { continue };
        results.push(gapless_order::check(log.head(), &observed.events_read));
        let views_result =
            core.with_views(|views| views_are_folds::check(&observed.events_read, &core.state(), views));
        results.push(views_result.map_err(|violation| violation.of(number(node))));

        // The other checks need the entries on the member's disk.
        let mut entries = Vec::new();
        let scan_result = cluster.with_machine(node, |machine| {
            holdfast_log::wal::scan(&machine.disk, &dir(), EventId::ZERO, |header, parts| {
                entries.push(one_authority::Entry::of(header, parts));
            })
        });
        match scan_result {
            Some(Ok(())) => {
                results.push(one_authority::check(&observed, &entries));
                results.push(promotion_is_atomic::check(&observed, &entries));
                results.push(no_confirmation_no_act::check(&observed, cluster.plan.failover, &entries));
            }
            Some(Err(error)) => {
                results.push(Err(Violation::new("verify", format!("{}: {error}", number(node)))))
            }
            None => {}
        }
    }
    drop(observed);

    for result in results {
        cluster.check(result);
    }
}
