//! The rounds of pairs in every test run, and checks that they detect a deliberate bug in each step of the protocol.

use holdfast_sim::{
    hosts::pairs::{Mistake, Round, Tally, pairs_round},
    invariants::{no_commit_is_lost, one_primary_acknowledges},
};

/// `make sim KIND=pairs` runs more.
const SEEDS: u64 = 40;

#[test]
fn every_invariant_of_pairs_holds() {
    let mut sum = Tally::default();
    for seed in 0..SEEDS {
        let Round { violation, timeline, tally } = pairs_round(seed, None);
        assert!(violation.is_none(), "seed {seed}: {violation:?}\n{}", timeline.join("\n"));
        sum = sum.plus(&tally);
    }
    assert_eq!(sum.never(), Vec::<&str>::new(), "{sum}");
    assert!(sum.failovers > SEEDS / 4 && sum.switchovers > SEEDS / 4, "{sum}");
}

/// Asserts that the invariant `by` detects the bug within 2,000 rounds. To save time, `from` is the seed that did so last.
fn noticed(mistake: Mistake, by: &str, from: u64) {
    let notices =
        |seed: &u64| pairs_round(*seed, Some(mistake)).violation.is_some_and(|it| it.invariant == by);
    let seed =
        (from..from + 2000).find(notices).unwrap_or_else(|| panic!("{by} does not notice {mistake:?}"));
    println!("{mistake:?} is noticed with seed {seed}");
}

#[test]
fn detects_mistakes_in_the_proof() {
    noticed(Mistake::ProofWithoutCheckpoint, no_commit_is_lost::NAME, 31);
    noticed(Mistake::ProofWithoutEarlierCommits, no_commit_is_lost::NAME, 10);
    noticed(Mistake::ProofAssumed, no_commit_is_lost::NAME, 4);
}

#[test]
fn detects_primary_going_on_alone_without_the_log() {
    noticed(Mistake::AloneAfterTimeout, no_commit_is_lost::NAME, 34);
}

#[test]
fn detects_mistakes_in_the_seal() {
    noticed(Mistake::SealOnlyReported, one_primary_acknowledges::NAME, 38);
    noticed(Mistake::SealLiftedByItself, one_primary_acknowledges::NAME, 38);
}
