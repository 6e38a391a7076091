//! Membership, and operators who change it at any moment.
//!
//! ```text
//!   operator ─► the log records admissions and removals ─► the leader updates consensus
//! ```
//!
//! This is what servers do, without the peer protocol. An operator who gets no response repeats the same
//! request until the outcome is known.

use super::{
    client,
    net::number,
    sim_cluster::{Era, Membership, Power, START, SimCluster, lock},
};
use crate::{Violation, workload};
use holdfast_domain::{
    Actor, ClusterCommand, Command, Confirmation, Confirmed, NewMember, NewToken, state::MemberState,
};
use holdfast_log::cluster::ClusterLog;
use holdfast_os::{Process, Random, SimDisk, SimRandom, SimTasks};
use holdfast_server_core::{
    CommandResult, Core, Proposal,
    membership::{MembershipInput, reconcile_members},
};
use holdfast_types::{NodeId, RequestId, Timestamp, TokenId};
use std::{collections::BTreeSet, future::Future, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The maximum interval between membership reconciliations.
const TICK: Duration = Duration::from_millis(100);
/// Attempts before an operator gives up.
const TRIES: u32 = 400;

/// Syncs the consensus membership with the log's while this member leads.
pub(crate) async fn sync_membership(node: NodeId, log: ClusterLog, core: Core, recovered_at: Option<u64>) {
    let is_founder = node == super::server::FOUNDER || recovered_at.is_some();
    let founder = if is_founder { Some(new_member(number(node), true)) } else { None };
    let input = MembershipInput { founder, recovered_at, ..MembershipInput::default() };
    let mut applied = core.applied();
    loop {
        if core.leads() && reconcile_members(&log, &core, &input).await {
            continue;
        }
        tokio::select! {
            biased;
            changed = applied.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

fn new_member(number: u64, votes: bool) -> NewMember {
    let name = format!("m{number}").parse().expect("a letter and a number are a name");
    NewMember { name, peer: format!("m{number}:1"), api: String::new(), votes }
}

/// Starts an operator's task, which runs to completion despite faults.
pub(crate) fn spawn_operator_task(cluster: &Arc<SimCluster>, work: impl Future<Output = ()> + 'static) {
    let Some(tasks) = SimTasks::here() else { return };
    lock(&cluster.operators).running_tasks += 1;
    let cluster = Arc::clone(cluster);
    tasks.spawn_in(Process::default(), async move {
        work.await;
        lock(&cluster.operators).running_tasks -= 1;
    });
}

/// Submits a command to the leader, and repeats it until the outcome is final.
async fn submit_until_final(cluster: &Arc<SimCluster>, era: Era, command: Command) -> Option<CommandResult> {
    let random = SimRandom::new(cluster.random.u64());
    let mut body_hash = [0; 32];
    body_hash[..16].copy_from_slice(&random.u128().to_le_bytes());
    let request_id = RequestId::from_parts(cluster.now(), random.u128());

    // The creator of a join token must have a role. The simulated operator has none, so the system creates the token.
    let creates_join = matches!(command, Command::Cluster(ClusterCommand::CreateJoin { .. }));
    let actor = if creates_join { Actor::System } else { operator() };
    let mut proposal =
        Proposal { command, actor, judged: None, request: Some((request_id, body_hash)), cause: None };

    for _ in 0..TRIES {
        tokio::time::sleep(Duration::from_millis(20 + random.below(80))).await;
        let Some(leader) = cluster.leader_of(era) else { continue };
        let answer = client::ask(cluster, leader, proposal.clone()).await;
        match &answer {
            // A request id contains a time. The cluster has refused that time, so try again with a new id.
            Some(CommandResult::Refused { code, .. }) if is_about_time(code) => {
                let new_id = RequestId::from_parts(cluster.now(), random.u128());
                proposal.request = Some((new_id, body_hash));
            }
            Some(CommandResult::Executed { .. } | CommandResult::Refused { .. }) => return answer,
            _ => {}
        }
    }
    None
}

fn is_about_time(refusal_code: &str) -> bool {
    ["request_expired", "request_ahead"].contains(&refusal_code)
}

fn operator() -> Actor {
    Actor::Token(TokenId::from_u128(9))
}

/// Admits and starts a new machine. Returns the id that the log assigned.
pub(crate) async fn admit(cluster: &Arc<SimCluster>, era: Era, votes: bool) -> Option<NodeId> {
    let name = {
        let mut operators = lock(&cluster.operators);
        operators.named += 1;
        // Distinct from the names of the founding members.
        1000 + operators.named
    };
    let token = workload::token(&cluster.random);
    let secret = token.hash;
    let token = NewToken { hash: secret, ..token };
    let Some(CommandResult::Executed { .. }) =
        submit_until_final(cluster, era, Command::Cluster(ClusterCommand::CreateJoin { token })).await
    else {
        return None;
    };
    let admitting = Command::Cluster(ClusterCommand::AdmitMember { secret, member: new_member(name, votes) });
    let Some(CommandResult::Executed { done, .. }) = submit_until_final(cluster, era, admitting).await else {
        return None;
    };
    let node = done.node?;
    cluster.log(|| format!("{} is added, votes: {votes}", number(node)));
    cluster.count(|tally| if votes { tally.voters_added += 1 } else { tally.learners_added += 1 });
    cluster.add_machine(node, Membership { era, recovered_at: None }, None);
    cluster.start(node);
    Some(node)
}

/// Removes a member permanently, and waits until consensus has dropped it.
async fn remove(cluster: &Arc<SimCluster>, node: NodeId) {
    let era = cluster.era_of(node);
    let was_leader = cluster.leader_of(era) == Some(node);
    let confirmed = {
        let mut observed = cluster.observed(era);
        // The number makes the reason unique, so that the invariants can match the removal with its confirmation.
        let reason = format!("an operator removes it, number {}", observed.removals.len());
        observed.removals.insert(reason.clone(), node);
        let at = Timestamp::from_ms(START.as_ms());
        Confirmed { actor: operator(), kind: Confirmation::Person, acknowledged: Vec::new(), reason, at }
    };
    cluster.log(|| format!("{} is to be removed, leads: {was_leader}", number(node)));

    match submit_until_final(cluster, era, Command::Cluster(ClusterCommand::RemoveMember { node, confirmed }))
        .await
    {
        Some(CommandResult::Executed { .. }) => {}
        other => return cluster.log(|| format!("{} is not removed: {other:?}", number(node))),
    }
    cluster.count(|tally| {
        tally.removed += 1;
        tally.leaders_removed += u64::from(was_leader);
    });

    for _ in 0..TRIES {
        let leader = cluster.leader_of(era).and_then(|leader| cluster.running(leader));
        if leader.is_some_and(|(_, log)| !log.status().members.contains_key(&node)) {
            return cluster.log(|| format!("{} is no longer a member", number(node)));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The voters, if the log and consensus agree on them and there is a leader.
pub(crate) fn voters(cluster: &SimCluster, era: Era) -> Option<BTreeSet<NodeId>> {
    let leader = cluster.leader_of(era)?;
    let (_, log) = cluster.running(leader)?;
    let (_, core) = cluster.core(leader)?;
    let holdfast_log::cluster::Status { voters, stable_voters, .. } = log.status();
    let state = core.state();
    let recovered = cluster.with_machine(leader, |machine| machine.cluster.recovered_at).flatten();
    let declared = state.members.iter().filter(|(_, member)| member.votes && is_current(member, recovered));
    let declared: BTreeSet<NodeId> = declared.map(|(node, _)| *node).collect();
    // During joint consensus, a majority of each configuration is needed.
    (declared == voters && stable_voters == voters).then_some(voters)
}

/// Whether a member is present and, in a cluster that was recovered at this event, was admitted since then.
fn is_current(member: &MemberState, recovered_at: Option<u64>) -> bool {
    member.is_present() && recovered_at.is_none_or(|event| member.admitted.get() > event)
}

/// The maximum number of members admitted in one round.
const MAX_ADMITTED: u64 = 8;

pub(crate) fn add(cluster: &Arc<SimCluster>, votes: bool) {
    let operators = lock(&cluster.operators);
    // A member admitted now has never seen the original of the old copy, and might accept the copy.
    if operators.outdated_process.is_some() || operators.named >= MAX_ADMITTED {
        return;
    }
    drop(operators);
    let era = cluster.era();
    let adding = Arc::clone(cluster);
    spawn_operator_task(cluster, async move {
        admit(&adding, era, votes).await;
    });
}

/// An operator removes a running member.
pub(crate) fn remove_running(cluster: &Arc<SimCluster>, node: NodeId) {
    let has_other_voters = voters(cluster, cluster.era_of(node)).is_some_and(|voters| voters.len() >= 2);
    if !has_other_voters || !begin_removal(cluster) {
        return;
    }
    let removing = Arc::clone(cluster);
    spawn_operator_task(cluster, async move {
        remove(&removing, node).await;
        lock(&removing.operators).is_removing = false;
    });
}

/// One at a time: with three members, two removals and one failure would leave no quorum.
fn begin_removal(cluster: &SimCluster) -> bool {
    let mut operators = lock(&cluster.operators);
    let free = !operators.is_removing;
    operators.is_removing = true;
    free
}

/// Destroys a machine's disk. An operator then removes the member, and admits a new one in its place.
///
/// Before that, the machine may run for a while under its old id, with an empty disk or an older copy of its disk.
pub(crate) fn lose_disk(cluster: &Arc<SimCluster>, node: NodeId, wait: u64) {
    let era = cluster.era_of(node);
    let is_dispensable_voter =
        voters(cluster, era).is_some_and(|voters| voters.len() >= 3 && voters.contains(&node));
    if !is_dispensable_voter || !begin_removal(cluster) {
        return;
    }

    cluster.log(|| format!("{} loses its disk", number(node)));
    cluster.count(|tally| tally.disks_lost += 1);
    cluster.crash(node, Power::Lost);
    let stored_copy = cluster.with_machine(node, |machine| {
        machine.disk = SimDisk::new(cluster.random.u64());
        machine.is_retired = true;
        machine.is_founder = false;
        machine.old_disk_copy.take()
    });

    // If an older copy of the disk exists, the machine usually comes back with it.
    let copy = match stored_copy.flatten() {
        Some(copy) if cluster.random.percent(80) => Some(copy),
        _ => None,
    };

    let own_cluster = Arc::clone(cluster);
    spawn_operator_task(cluster, async move {
        let cluster = own_cluster;
        tokio::time::sleep(Duration::from_millis(wait)).await;
        if cluster.random.percent(70) {
            run_old_identity(&cluster, node, copy, wait).await;
        }
        remove(&cluster, node).await;
        lock(&cluster.operators).is_removing = false;
        let votes = true;
        admit(&cluster, era, votes).await;
    });
}

/// Runs a member that has lost its disk under its old id for `wait` ms. The other members must refuse it.
async fn run_old_identity(
    cluster: &Arc<SimCluster>,
    node: NodeId,
    copy: Option<(SimDisk, Process)>,
    wait: u64,
) {
    // Each start of a member is a new incarnation, and an empty disk counts as the first one. Go on only if all peers
    // have seen a later incarnation than the disk has, because only then can they refuse the member.
    let copied_incarnation = copy.as_ref().map_or(Process::default(), |(_, process)| *process);
    if !is_outdated_for_all(cluster, node, copied_incarnation) {
        return;
    }

    cluster.with_machine(node, |machine| {
        if let Some((disk, _)) = copy {
            machine.disk = disk;
        }
        machine.is_retired = false;
    });
    cluster.start(node);
    // A retired machine is not restarted. Each restart would raise the incarnation, until it is no longer outdated.
    cluster.with_machine(node, |machine| machine.is_retired = true);
    let Some(life) = cluster.life(node) else { return };
    lock(&cluster.operators).outdated_process = Some(life.process);
    cluster.count(|tally| tally.old_identities += 1);
    cluster.log(|| format!("{} runs under its old id", number(node)));

    let since = Instant::now();
    while since.elapsed() < Duration::from_millis(wait) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.crash(node, Power::Lost);
    lock(&cluster.operators).outdated_process = None;
}

/// Whether every other member has seen a later incarnation of a node, and so is able to refuse this one.
fn is_outdated_for_all(cluster: &SimCluster, node: NodeId, incarnation: Process) -> bool {
    let mut others = cluster.nodes_of(cluster.era_of(node));
    others.retain(|other| *other != node);

    // Another operator may be admitting a member, which has seen no incarnation yet.
    let operators = lock(&cluster.operators);
    if operators.running_tasks != 1 {
        return false;
    }
    others
        .into_iter()
        .all(|other| operators.seen_incarnations.get(&(other, node)).is_some_and(|seen| *seen > incarnation))
}

/// Ensures that each admitted member has a machine: its operator may never have learned its id.
pub(crate) fn ensure_machines(cluster: &Arc<SimCluster>, present: &BTreeSet<NodeId>, era: Era) {
    let known: BTreeSet<NodeId> = cluster.nodes().into_iter().collect();
    if lock(&cluster.operators).running_tasks > 0 {
        return;
    }
    for node in present.difference(&known) {
        cluster.log(|| format!("{} was added without any member knowing", number(*node)));
        cluster.add_machine(*node, Membership { era, recovered_at: None }, None);
        cluster.start(*node);
    }
}

/// The members, as the leader knows them.
pub(crate) fn current_members(cluster: &SimCluster, era: Era) -> BTreeSet<NodeId> {
    let Some(leader) = cluster.leader_of(era) else { return BTreeSet::new() };
    let Some((_, core)) = cluster.core(leader) else { return BTreeSet::new() };
    let recovered = cluster.with_machine(leader, |machine| machine.cluster.recovered_at).flatten();
    let state = core.state();
    state.members.iter().filter(|(_, member)| is_current(member, recovered)).map(|(node, _)| *node).collect()
}

/// Initializes the cluster and admits all planned members as voters. Returns false if that exceeds `timeout`.
pub(crate) async fn form(cluster: &Arc<SimCluster>, timeout: Duration) -> bool {
    let begun = Instant::now();
    while cluster.leader_of(Era::First).is_none() {
        if begun.elapsed() > timeout {
            let what = format!("the first member did not lead within {timeout:?}");
            cluster.record_violation(Violation::new(super::round::LIVENESS, what));
            return false;
        }
        tokio::time::sleep(TICK).await;
    }

    if let Some((process, core)) = cluster.core(super::server::FOUNDER) {
        let command = workload::begin(&cluster.random);
        client::in_process(process, async move { core.submit(command, Actor::System, None).await }).await;
    }

    let votes = true;
    for _ in 1..cluster.plan.members {
        admit(cluster, Era::First, votes).await;
    }

    let wanted = usize::from(cluster.plan.members);
    loop {
        if voters(cluster, Era::First).is_some_and(|voters| voters.len() == wanted) {
            return true;
        }
        if begun.elapsed() > timeout {
            let what = format!("not formed within {timeout:?}");
            cluster.record_violation(Violation::new(super::round::LIVENESS, what));
            return false;
        }
        tokio::time::sleep(TICK).await;
    }
}
