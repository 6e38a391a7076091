//! `no_confirmation_no_act`: each guarded operation in the log has its own fresh, single-use confirmation.
//!
//! Tokens are tested in the server. This checks that consensus follows the confirmations under any fault: a
//! promotion moves authority only to the named node, at most once, and no member is removed without a
//! confirmation.

use super::one_authority::Entry;
use crate::{
    Violation,
    invariants::observations::{Observations, PromotionRequest},
};
use holdfast_domain::{Confirmation, Event, codec};
use holdfast_log::cluster::{Failover, Promotion};
use holdfast_types::NodeId;
use std::collections::BTreeSet;

/// The invariant's name.
pub const NAME: &str = "no_confirmation_no_act";
/// The reason of an epoch opened by a recovery.
pub const RECOVERED: &str = "an operator has recovered it";
/// The reason of an epoch that follows the removal of the leader.
const REMOVED: &str = "the one before was removed";
/// The reason of an epoch opened by an automatic election.
const ELECTED: &str = "elected";
/// The reason of an epoch whose leader was promoted but has lost the operator's reason.
const PROMOTION_INTERRUPTED: &str = "elected on an operator's word, and cut short before its epoch was open";

/// Checks that every removal of a member, and every change of leader that needs a confirmation, was confirmed.
///
/// # Errors
/// The violation.
pub fn check(observed: &Observations, failover: Failover, entries: &[Entry]) -> Result<(), Violation> {
    let removed = removals(observed)?;
    let mut leader = None::<NodeId>;
    let mut used_requests = BTreeSet::new();

    for entry in entries {
        let Some(node) = entry.new_leader() else { continue };
        let previous_leader = leader.replace(node);

        // An entry that quotes the reason of a promotion request must make the requested node the leader.
        let named_request = observed.promotions.iter().position(|request| request.why == entry.why);
        if let Some(index) = named_request {
            let request = &observed.promotions[index];
            if request.node != node {
                return broken(format!("{} was named in {:?}, and {entry:?}", request.node, request.why));
            }
        }

        // Only a move of authority to another node needs a confirmation.
        let Some(old_leader) = previous_leader else { continue };
        if old_leader == node {
            continue;
        }
        let is_automatic = failover == Failover::Automatic && named_request.is_none();

        // If the old leader was removed, the confirmation of that removal also covers its successor. The successor's
        // entry normally has the reason `REMOVED`, and after a second election `ELECTED` or `PROMOTION_INTERRUPTED`.
        let has_successor_reason = matches!(entry.why.as_str(), REMOVED | ELECTED | PROMOTION_INTERRUPTED);
        let is_after_removal = has_successor_reason && removed.contains(&old_leader);
        let is_recovery = entry.why == RECOVERED && observed.recovering_node == Some(node);
        if is_automatic || is_after_removal || is_recovery {
            continue;
        }

        // A promoted node that crashed before writing its entry campaigns again, but no longer knows the request's
        // reason. So any unused request for that node counts as its confirmation.
        let mut confirmation = named_request;
        if confirmation.is_none() && entry.why == PROMOTION_INTERRUPTED {
            confirmation = unused_request(observed, node, &used_requests);
        }
        let Some(index) = confirmation else {
            return broken(format!("authority moves from {old_leader} without confirmation: {entry:?}"));
        };
        let is_first_use = used_requests.insert(index);
        if !is_first_use {
            return broken(format!(
                "authority moves from {old_leader} with a reused confirmation: {entry:?}"
            ));
        }
    }
    Ok(())
}

fn broken(what: String) -> Result<(), Violation> {
    Err(Violation::new(NAME, what))
}

/// The index of the first request that may have started a node's election and has not moved authority yet.
fn unused_request(observed: &Observations, node: NodeId, used: &BTreeSet<usize>) -> Option<usize> {
    (0..observed.promotions.len())
        .find(|index| is_open(&observed.promotions[*index], node) && !used.contains(index))
}

/// Whether this request may have started the node's election, whatever its response was.
fn is_open(request: &PromotionRequest, node: NodeId) -> bool {
    let over = matches!(request.result, Some(Promotion::Denied(_) | Promotion::NotWon));
    request.node == node && !over
}

/// Checks that each removal has its own confirmation, except for members of a lost cluster.
fn removals(observed: &Observations) -> Result<BTreeSet<NodeId>, Violation> {
    let mut removed = BTreeSet::new();
    for record in &observed.events_read {
        let envelope = codec::decode(record.id, record.epoch, &record.bytes)
            .map_err(|error| Violation::new(NAME, format!("event {}: {error}", record.id)))?;
        let Event::MemberRemoved { node, confirmed } = &envelope.event else { continue };
        let by_recovery = confirmed.kind == Confirmation::Offline && observed.recovering_node.is_some();
        if !removed.insert(*node) || (observed.removals.get(&confirmed.reason) != Some(node) && !by_recovery)
        {
            return Err(Violation::new(NAME, format!("{node} was removed by {confirmed:?}")));
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{Epoch, EventId, Term};

    const AUTOMATIC: &str = "elected";

    fn opened(epoch: u64, node: u128, why: &str) -> Entry {
        let node = NodeId::from_u128(node);
        let term = Term::new(epoch);
        let epoch = Epoch::new(epoch);
        let why = why.to_owned();
        Entry { term, leader: node, epoch, last: EventId::ZERO, events: 0, opens: Some(node), why }
    }

    #[test]
    fn detects_missing_reused_or_foreign_failover_confirmation() {
        let mut observed = Observations::default();
        let (_, why) = observed.wanted(NodeId::from_u128(2));
        let operator = |entries: &[Entry]| check(&observed, Failover::Operator, entries);
        let begin = opened(1, 1, AUTOMATIC);
        assert_eq!(operator(&[begin.clone(), opened(2, 2, &why)]), Ok(()));
        assert_eq!(
            operator(&[begin.clone(), opened(2, 2, PROMOTION_INTERRUPTED)]),
            Ok(()),
            "the reason was lost"
        );
        assert!(operator(&[begin.clone(), opened(2, 2, AUTOMATIC)]).is_err(), "automatic election");
        assert!(operator(&[begin.clone(), opened(2, 3, PROMOTION_INTERRUPTED)]).is_err());
        assert!(operator(&[begin.clone(), opened(2, 3, &why)]).is_err());
        assert!(operator(&[begin.clone(), opened(2, 3, REMOVED)]).is_err());
        let (_, back) = observed.wanted(NodeId::from_u128(1));
        let twice = [begin, opened(2, 2, &why), opened(3, 1, &back), opened(4, 2, &why)];
        assert!(check(&observed, Failover::Operator, &twice).is_err());
        assert_eq!(check(&observed, Failover::Operator, &twice[..3]), Ok(()));
    }
}
