//! The newest code of an authenticator app that this server has accepted from each user.
//!
//! The log remembers that too. This memory keeps a code from working twice here while the log takes no writes. It has one
//! entry for each user at most.

use holdfast_domain::second_factor::{Seed, TimeStep};
use holdfast_types::PersonId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The codes that one server has accepted.
#[derive(Debug, Default)]
pub(crate) struct UsedCodes(Mutex<BTreeMap<PersonId, Newest>>);

#[derive(Debug)]
struct Newest {
    seed: Seed,
    step: TimeStep,
}

impl UsedCodes {
    /// Notes that a code is used. Returns false if this code or a later one was used before.
    pub(crate) fn claim(&self, person: PersonId, seed: Seed, step: TimeStep) -> bool {
        let mut used = self.0.lock();
        if used.get(&person).is_some_and(|newest| newest.seed == seed && newest.step >= step) {
            return false;
        }

        used.insert(person, Newest { seed, step });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_of_a_factor_is_claimed_once() {
        let used = UsedCodes::default();
        let ann = PersonId::from_u128(1);
        let seed = Seed([1; 16]);

        assert!(used.claim(ann, seed, TimeStep(7)));
        assert!(!used.claim(ann, seed, TimeStep(7)));
        assert!(!used.claim(ann, seed, TimeStep(6)));
        assert!(used.claim(PersonId::from_u128(2), seed, TimeStep(7)));
        assert!(used.claim(ann, Seed([2; 16]), TimeStep(7)));
    }
}
