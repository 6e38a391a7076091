//! Keeps the members of consensus in step with the log.
//!
//! The log records who was admitted and removed; consensus has its own list of members and voters. The leader adapts
//! it one change at a time: a member is added as a learner, becomes a voter when it has nearly caught up, and is
//! removed when the log says so. A change that was interrupted is continued by the next leader.
//!
//! A learner gets its vote only while it answers, and a standby only when the number of voters becomes odd. So the
//! loss of a standby costs no quorum, at any moment of its join. The exception is the removal of the only voter: one
//! standby then gets a vote, takes over the leadership, and removes that voter.

use crate::{command_result::CommandResult, writer::Core};
use holdfast_domain::{
    Actor, ClusterCommand, Command, Confirmation, Confirmed, NewMember, state::MemberState as Declared,
};
use holdfast_log::cluster::{ClusterLog, Member, Status};
use holdfast_types::{DurationMs, Index, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a membership change may take before it is checked again.
const MEMBERSHIP_CHANGE_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// The reason that is stored in the new epoch when a removed leader hands over.
const REMOVED: &[u8] = b"the one before was removed";

/// A learner becomes a voter when it lacks at most this many entries.
const MAX_LAG: u64 = 1000;

/// A change of the consensus membership.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    /// Add a learner.
    Add(NodeId, Member),
    /// Make them voters.
    Vote(Vec<NodeId>),
    /// Change its address.
    Move(NodeId, Member),
    Remove(NodeId),
    /// Hand over the leadership, because this member is to be removed.
    HandOver(NodeId),
}

/// Why a learner that has caught up gets no vote by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The learner does not answer, has not finished its start, or still copies the images of a leader that leaves.
    Silent,
    /// The learner votes only when that makes the number of voters odd.
    Standby,
}

/// Membership information that is not in the log.
#[derive(Clone, Debug, Default)]
pub struct MembershipInput {
    /// This member's entry, if it founded the cluster and others can join.
    pub founder: Option<NewMember>,
    /// The last event of the cluster from which this one was recovered; members admitted before it do not count.
    pub recovered_at: Option<u64>,
    /// Members that reported a new address.
    pub moved: BTreeMap<NodeId, Member>,
    /// Learners that get no vote by themselves.
    pub held: BTreeMap<NodeId, Hold>,
}

/// Makes the next missing change of the consensus membership; only on the leader. Returns whether one was made. If
/// this is cancelled, the change may still happen.
pub async fn reconcile_members(log: &ClusterLog, core: &Core, input: &MembershipInput) -> bool {
    record_founder(log.node(), core, input).await;
    let status = log.status();
    match next_change(&declared(core, input.recovered_at), &status, input) {
        Some(change) => apply(log, &change, &status).await,
        None => false,
    }
}

/// Records the founding member once others can join, after removing the members of the cluster from which this one
/// was recovered.
async fn record_founder(node: NodeId, core: &Core, input: &MembershipInput) {
    let state = core.state();
    for (node, member) in &state.members {
        if member.is_present() && predates_recovery(member, input.recovered_at) {
            let confirmed = recovery_confirmation(core);
            write(core, Command::Cluster(ClusterCommand::RemoveMember { node: *node, confirmed })).await;
        }
    }

    // Members may have been admitted meanwhile.
    let state = core.state();
    let recovered = input.recovered_at.is_some();
    let is_founded = !recovered && state.members.values().any(Declared::is_present);
    if is_founded || state.members.contains_key(&node) {
        return;
    }

    if let Some(member) = input.founder.clone() {
        write(core, Command::Cluster(ClusterCommand::FoundMember { node, member, recovered })).await;
    }
}

/// Whether a member belongs to the cluster from which this one was recovered.
fn predates_recovery(member: &Declared, recovered_at: Option<u64>) -> bool {
    recovered_at.is_some_and(|event| member.admitted.get() <= event)
}

/// The confirmation for removing the members of a lost cluster: the recovery was confirmed offline and is in the
/// journal and the epoch.
fn recovery_confirmation(core: &Core) -> Confirmed {
    Confirmed {
        actor: Actor::System,
        kind: Confirmation::Offline,
        acknowledged: Vec::new(),
        reason: "the cluster was recovered from one of its members".to_owned(),
        at: core.now(),
    }
}

async fn write(core: &Core, command: Command) {
    match core.submit(command, Actor::System, None).await {
        CommandResult::Executed { .. } => {}
        other => tracing::warn!(?other, "the membership is not written to the log yet"),
    }
}

/// Members of the log, present and removed, without those of the cluster from which this one was recovered.
pub fn declared(core: &Core, recovered_at: Option<u64>) -> BTreeMap<NodeId, Declared> {
    core.state()
        .members
        .iter()
        .filter(|(_, member)| !predates_recovery(member, recovered_at))
        .map(|(node, member)| (*node, member.clone()))
        .collect()
}

/// Returns the next change that moves the consensus membership in `status` towards the `declared` members.
fn next_change(
    declared: &BTreeMap<NodeId, Declared>,
    status: &Status,
    input: &MembershipInput,
) -> Option<Change> {
    // The member that is furthest behind is removed first: it may be dead, and removing a live one first could cost
    // the majority.
    let next_to_remove = status
        .members
        .keys()
        .filter(|node| **node != status.own && is_removed(declared, node))
        .min_by_key(|node| matched_index(status, node));
    if let Some(node) = next_to_remove {
        return Some(Change::Remove(*node));
    }

    // If this leader itself is to be removed, it hands over to the voter that is furthest ahead.
    let is_leaving = status.members.contains_key(&status.own) && is_removed(declared, &status.own);
    let successor = status
        .voters
        .iter()
        .filter(|voter| !is_removed(declared, voter))
        .max_by_key(|voter| matched_index(status, voter));
    if is_leaving && let Some(successor) = successor {
        return Some(Change::HandOver(*successor));
    }

    // Update the addresses of members that have moved.
    for (node, member) in &input.moved {
        if status.members.get(node).is_some_and(|current| current != member) {
            return Some(Change::Move(*node, member.clone()));
        }
    }

    // Add missing members as learners, and give learners their vote once they have caught up.
    let mut standbys = Vec::new();
    for (node, member) in declared {
        if member.removed.is_some() {
            continue;
        }
        if !status.members.contains_key(node) {
            let learner =
                Member { name: member.name.to_string(), peer: member.peer.clone(), api: member.api.clone() };
            return Some(Change::Add(*node, learner));
        }

        // A vote counts only once the member is in `stable_voters`. So a change that an earlier leader has left half
        // done is repeated.
        let lacks_vote = member.votes && !status.stable_voters.contains(node);
        if lacks_vote && has_caught_up(status, node) {
            match input.held.get(node) {
                None => return Some(Change::Vote(vec![*node])),
                Some(Hold::Standby) => standbys.push(*node),
                Some(Hold::Silent) => {}
            }
        }
    }

    // Standbys get votes only if that makes the number of voters odd. An even number of voters needs one standby,
    // and an odd number needs two. A leader that leaves and has found no successor needs one.
    let standbys_needed = if is_leaving || status.voters.len().is_multiple_of(2) { 1 } else { 2 };
    if standbys.len() < standbys_needed {
        return None;
    }
    standbys.truncate(standbys_needed);
    Some(Change::Vote(standbys))
}

fn is_removed(declared: &BTreeMap<NodeId, Declared>, node: &NodeId) -> bool {
    declared.get(node).is_some_and(|member| member.removed.is_some())
}

/// The last entry that a member is known to have.
fn matched_index(status: &Status, node: &NodeId) -> Index {
    status.matched.get(node).copied().unwrap_or(Index::ZERO)
}

/// Whether a learner has reported progress, and lacks at most [`MAX_LAG`] entries.
fn has_caught_up(status: &Status, learner: &NodeId) -> bool {
    let learner_index = matched_index(status, learner).get();
    let leader_index = matched_index(status, &status.own).get();
    learner_index + MAX_LAG >= leader_index && learner_index > 0
}

/// Makes one change; returns whether it worked.
async fn apply(log: &ClusterLog, change: &Change, status: &Status) -> bool {
    match try_apply(log, change, status).await {
        Ok(()) => {
            tracing::info!(?change, "the members of the cluster changed");
            true
        }
        Err(why) => {
            tracing::warn!(?change, why, "the members of the cluster could not be changed yet");
            false
        }
    }
}

/// Makes one change; the error is the reason for the log line.
async fn try_apply(log: &ClusterLog, change: &Change, status: &Status) -> Result<(), String> {
    let timeout = Duration::from(MEMBERSHIP_CHANGE_TIMEOUT);
    let result = match change {
        Change::Add(node, member) => log.add_learner(*node, member.clone(), timeout).await.map(drop),
        Change::Vote(nodes) => {
            let voters: BTreeSet<NodeId> = status.voters.iter().chain(nodes).copied().collect();
            log.set_voters(voters, timeout).await.map(drop)
        }
        Change::Move(node, member) => log.readdress(*node, member.clone(), timeout).await,
        Change::Remove(node) => log.remove(*node, timeout).await,
        Change::HandOver(successor) => {
            let result = log.hand_over(*successor, REMOVED, timeout).await;
            return result.map(drop).map_err(|error| error.to_string());
        }
    };
    result.map_err(|error| error.to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::fixtures::{id, member, status};
    use holdfast_types::EventId;

    fn one(name: &str) -> Declared {
        Declared {
            name: name.parse().expect("a name"),
            peer: format!("{name}:7071"),
            api: String::new(),
            votes: true,
            admitted: EventId::new(1),
            removed: None,
            sequence: 1,
        }
    }

    fn log(entries: &[(u128, Declared)]) -> BTreeMap<NodeId, Declared> {
        entries.iter().map(|(number, member)| (id(*number), member.clone())).collect()
    }

    fn change(declared: &BTreeMap<NodeId, Declared>, status: &Status) -> Option<Change> {
        next_change(declared, status, &MembershipInput::default())
    }

    #[test]
    fn new_member_is_learner_until_nearly_caught_up() {
        let members = log(&[(2, one("m2"))]);
        assert_eq!(change(&members, &status(&[1], &[], &[(1, 9)])), Some(Change::Add(id(2), member("m2"))));
        let far = status(&[1], &[2], &[(1, 5000), (2, 7)]);
        assert_eq!(change(&members, &far), None, "it is far behind");
        let silent = status(&[1], &[2], &[(1, 9)]);
        assert_eq!(change(&members, &silent), None, "it has reported no progress");
        let near = status(&[1], &[2], &[(1, 5000), (2, 4800)]);
        assert_eq!(change(&members, &near), Some(Change::Vote(vec![id(2)])));
        assert_eq!(change(&members, &status(&[1, 2], &[], &[(1, 9), (2, 9)])), None);
    }

    #[test]
    fn partial_voter_promotion_is_completed() {
        let members = log(&[(2, one("m2")), (3, one("m3"))]);
        let mut half = status(&[1, 2, 3], &[], &[(1, 9), (2, 9), (3, 9)]);
        assert_eq!(change(&members, &half), None);
        half.stable_voters.remove(&id(3));
        assert_eq!(change(&members, &half), Some(Change::Vote(vec![id(3)])));
    }

    #[test]
    fn standbys_vote_only_while_they_answer_and_the_voters_become_odd() {
        let promoted = |voters: &[u128], held: &[(u128, Hold)]| {
            let learners: Vec<u128> = held.iter().map(|(number, _)| *number).collect();
            let all = || voters.iter().chain(&learners);
            let members: Vec<(u128, Declared)> = all().map(|number| (*number, one("m"))).collect();
            let matched: Vec<(u128, u64)> = all().map(|number| (*number, 9)).collect();
            let held = held.iter().map(|(number, hold)| (id(*number), *hold)).collect();
            let input = MembershipInput { held, ..MembershipInput::default() };
            next_change(&log(&members), &status(voters, &learners, &matched), &input)
        };
        let standby = Hold::Standby;
        let silent = Hold::Silent;
        assert_eq!(promoted(&[1], &[(2, standby)]), None, "two voters fail with either of them");
        assert_eq!(promoted(&[1], &[(2, silent), (3, standby)]), None, "the second has died since");
        let pair = Some(Change::Vote(vec![id(3), id(4)]));
        assert_eq!(promoted(&[1], &[(2, silent), (3, standby), (4, standby), (5, standby)]), pair);
        assert_eq!(promoted(&[1, 2, 3], &[(4, standby)]), None);
        assert_eq!(promoted(&[1, 2], &[(4, standby)]), Some(Change::Vote(vec![id(4)])), "it replaces one");
    }

    #[test]
    fn read_only_member_is_never_promoted() {
        let members = log(&[(2, Declared { votes: false, ..one("m2") })]);
        assert_eq!(change(&members, &status(&[1], &[2], &[(1, 9), (2, 9)])), None);
    }

    #[test]
    fn removed_member_leaves_and_removed_leader_hands_over() {
        let removed = |name| Declared { removed: Some(EventId::new(5)), ..one(name) };
        let three = status(&[1, 2, 3], &[], &[(1, 9), (2, 8), (3, 9)]);
        assert_eq!(change(&log(&[(2, removed("m2"))]), &three), Some(Change::Remove(id(2))));
        assert_eq!(change(&log(&[(1, removed("m1"))]), &three), Some(Change::HandOver(id(3))));
        assert_eq!(change(&log(&[(4, removed("m4"))]), &three), None, "it is not a member");
        assert_eq!(change(&log(&[(1, removed("m1"))]), &status(&[1], &[], &[(1, 9)])), None);
    }

    #[test]
    fn standby_succeeds_the_only_voter() {
        let removed = Declared { removed: Some(EventId::new(5)), ..one("m1") };
        let members = log(&[(1, removed), (2, one("m2"))]);
        let next = |status: &Status, hold| {
            let held = BTreeMap::from([(id(2), hold)]);
            next_change(&members, status, &MembershipInput { held, ..MembershipInput::default() })
        };

        let alone = status(&[1], &[], &[(1, 9)]);
        assert_eq!(next(&alone, Hold::Silent), Some(Change::Add(id(2), member("m2"))), "it can still join");
        let with_standby = status(&[1], &[2], &[(1, 9), (2, 9)]);
        assert_eq!(next(&with_standby, Hold::Silent), None);
        assert_eq!(next(&with_standby, Hold::Standby), Some(Change::Vote(vec![id(2)])));
        assert_eq!(change(&members, &status(&[1, 2], &[], &[(1, 9), (2, 9)])), Some(Change::HandOver(id(2))));
    }

    #[test]
    fn lagging_member_is_removed_first() {
        let removed = |name| Declared { removed: Some(EventId::new(5)), ..one(name) };
        let both = log(&[(2, removed("m2")), (3, removed("m3"))]);
        let dead = status(&[1, 2, 3], &[], &[(1, 9), (2, 9), (3, 4)]);
        assert_eq!(change(&both, &dead), Some(Change::Remove(id(3))), "its removal needs the vote of 2");
        let own = log(&[(1, removed("m1")), (2, removed("m2"))]);
        assert_eq!(change(&own, &dead), Some(Change::Remove(id(2))), "the leader goes last");
    }

    #[test]
    fn moved_member_is_reached_at_new_address() {
        let two = status(&[1, 2], &[], &[(1, 9), (2, 9)]);
        let moved = BTreeMap::from([(id(2), Member { peer: "other:1".into(), ..member("m2") })]);
        let wanted = Change::Move(id(2), moved[&id(2)].clone());
        let input = |moved| MembershipInput { moved, ..MembershipInput::default() };
        assert_eq!(next_change(&BTreeMap::new(), &two, &input(moved)), Some(wanted));
        let same = BTreeMap::from([(id(2), member("m2"))]);
        assert_eq!(next_change(&BTreeMap::new(), &two, &input(same)), None);
    }
}
