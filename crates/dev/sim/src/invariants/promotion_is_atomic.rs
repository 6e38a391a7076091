//! `promotion_is_atomic`: after any crash, a promotion has taken effect fully or not at all: one reported as
//! succeeded is in the log, and one reported as denied or lost is not. [`super::no_confirmation_no_act`]
//! checks that nothing else moves authority.

use super::one_authority::Entry;
use crate::{Violation, invariants::observations::Observations};
use holdfast_log::cluster::Promotion;

/// The invariant's name.
pub const NAME: &str = "promotion_is_atomic";

/// Checks the epochs of the committed entries against the promotions that were asked for.
///
/// # Errors
/// The violation.
pub fn check(observed: &Observations, entries: &[Entry]) -> Result<(), Violation> {
    for request in &observed.promotions {
        let moved = entries.iter().find(|entry| entry.opens.is_some() && entry.why == request.why);
        if let (Some(Promotion::Denied(_) | Promotion::NotWon), Some(moved)) = (&request.result, moved) {
            return Err(Violation::new(NAME, format!("{request:?} was observed, and the log has {moved:?}")));
        }
        if let Some(Promotion::Succeeded(epoch)) = request.result {
            let opened = entries.iter().find(|entry| entry.opens.is_some() && entry.epoch == epoch);
            if opened.and_then(|entry| entry.opens) != Some(request.node) {
                let what =
                    format!("{} was promoted in epoch {epoch}, and the log has {opened:?}", request.node);
                return Err(Violation::new(NAME, what));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_log::cluster::Denied;
    use holdfast_types::{Epoch, EventId, NodeId, Term};

    fn opened(epoch: u64, node: u128, why: &str) -> Entry {
        let node = NodeId::from_u128(node);
        let term = Term::new(epoch);
        let epoch = Epoch::new(epoch);
        let why = why.to_owned();
        Entry { term, leader: node, epoch, last: EventId::ZERO, events: 0, opens: Some(node), why }
    }

    #[test]
    fn detects_promotion_missing_from_log() {
        let mut observed = Observations::default();
        let (_, why) = observed.wanted(NodeId::from_u128(2));
        observed.promotions[0].result = Some(Promotion::Succeeded(Epoch::new(3)));
        let begin = [opened(1, 1, ""), opened(2, 1, "")];
        assert_eq!(check(&observed, &[&begin[..], &[opened(3, 2, &why)]].concat()), Ok(()));
        assert!(check(&observed, &[&begin[..], &[opened(3, 1, "")]].concat()).is_err());
        assert!(check(&observed, &begin).is_err());
    }

    #[test]
    fn detects_denied_promotion_taking_effect() {
        let mut observed = Observations::default();
        let (_, why) = observed.wanted(NodeId::from_u128(2));
        observed.promotions[0].result = Some(Promotion::Denied(Denied::IsPrimary));
        assert_eq!(check(&observed, &[opened(1, 1, "")]), Ok(()));
        assert!(check(&observed, &[opened(1, 1, ""), opened(2, 2, &why)]).is_err());
    }
}
