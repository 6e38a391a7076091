//! `one_authority`: at most one node can commit in an epoch; nothing of a lower epoch can be committed
//! after a higher one.

use crate::{Violation, invariants::observations::Observations};
use bytes::Bytes;
use holdfast_log::{EntryHeader, Kind, wal::read_epoch};
use holdfast_types::{Epoch, EventId, NodeId, Term};

/// The invariant's name.
pub const NAME: &str = "one_authority";

/// The leadership fields of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term it was made in.
    pub term: Term,
    /// The leader of that term.
    pub leader: NodeId,
    pub epoch: Epoch,
    /// The entry's last event, or the last before it.
    pub last: EventId,
    pub events: u32,
    /// The new leader, if the entry opens an epoch.
    pub opens: Option<NodeId>,
    /// The reason, if the entry opens an epoch.
    pub why: String,
}

impl Entry {
    /// Returns the node that becomes the leader with this entry, or `None` if the entry does not open an epoch.
    pub fn new_leader(&self) -> Option<NodeId> {
        self.opens
    }

    /// Parses a stored entry.
    pub fn of(header: &EntryHeader, parts: &[Bytes]) -> Self {
        let opening = if header.kind == Kind::Epoch { parts.first().and_then(read_epoch) } else { None };
        let (opens, why) = opening.unzip();
        Self {
            term: header.term,
            leader: header.leader,
            epoch: header.epoch,
            last: header.last(),
            events: header.count,
            opens,
            why: String::from_utf8_lossy(&why.unwrap_or_default()).into_owned(),
        }
    }
}

/// Checks that each epoch in a member's committed `entries` has exactly one leader, and that it is the node that
/// claimed to lead in that epoch.
///
/// # Errors
/// The violation.
pub fn check(observed: &Observations, entries: &[Entry]) -> Result<(), Violation> {
    let mut epoch = Epoch::ZERO;
    // The leader of the current epoch, and its term.
    let mut holder = None;

    for entry in entries {
        if let Some(node) = entry.new_leader() {
            if entry.epoch != epoch.plus(1) {
                return broken(format!("epoch {} comes after {epoch}", entry.epoch));
            }
            if entry.leader != node {
                return broken(format!(
                    "{} opened epoch {} in the name of {node}",
                    entry.leader, entry.epoch
                ));
            }

            epoch = entry.epoch;
            holder = Some((node, entry.term));
            if let Some(claim) = observed.claims.get(&epoch)
                && (claim.node, claim.term) != (node, entry.term)
            {
                return broken(format!("epoch {epoch} is {entry:?}, and was claimed by {claim:?}"));
            }
        } else if entry.epoch != epoch {
            return broken(format!("an entry of epoch {} is in epoch {epoch}", entry.epoch));
        }

        // Only the leader that opened an epoch adds events to it.
        if entry.events > 0 && holder != Some((entry.leader, entry.term)) {
            return broken(format!("epoch {epoch} of {holder:?} contains events of {entry:?}"));
        }
    }

    // Every epoch that was claimed must be in the log.
    match observed.claims.last_key_value() {
        Some((claimed, claim)) if *claimed > epoch => {
            broken(format!("epoch {claimed} was claimed by {claim:?}, and the log ends in epoch {epoch}"))
        }
        _ => Ok(()),
    }
}

fn broken(what: String) -> Result<(), Violation> {
    Err(Violation::new(NAME, what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::observations::Claim;
    use holdfast_os::Process;

    fn entry(epoch: u64, node: u128, opens: bool) -> Entry {
        let node = NodeId::from_u128(node);
        Entry {
            term: Term::new(epoch),
            leader: node,
            epoch: Epoch::new(epoch),
            last: EventId::ZERO,
            events: u32::from(!opens),
            opens: opens.then_some(node),
            why: String::new(),
        }
    }

    #[test]
    fn detects_second_leader_and_late_entry() {
        let mut observed = Observations::default();
        let good = [entry(1, 1, true), entry(1, 1, false), entry(2, 2, true), entry(2, 2, false)];
        assert_eq!(check(&observed, &good), Ok(()));
        assert!(check(&observed, &[entry(1, 1, true), entry(1, 2, false)]).is_err());
        assert!(check(&observed, &[entry(1, 1, true), entry(2, 2, true), entry(1, 1, false)]).is_err());
        assert!(check(&observed, &[entry(1, 1, true), entry(1, 2, true)]).is_err());
        let claim = Claim { node: NodeId::from_u128(3), process: Process(7), term: Term::new(2) };
        observed.claims.insert(Epoch::new(2), claim);
        assert!(check(&observed, &good).is_err());
    }
}
