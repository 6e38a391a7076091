//! The share of rounds of hosts that every test run takes, and the proof that they would notice mistakes.

use holdfast_sim::{
    hosts::{Mistake, Round, Tally, hosts_round},
    invariants::{
        converges, memory_is_never_oversubscribed, one_writer, partial_view_removes_nothing,
        route_is_never_crossed, unique_runs_once,
    },
};

/// `make sim KIND=hosts` runs more.
const SEEDS: u64 = 40;

#[test]
fn every_invariant_of_hosts_holds() {
    let mut sum = Tally::default();
    for seed in 0..SEEDS {
        let Round { violation, story, tally } = hosts_round(seed, None);
        assert!(violation.is_none(), "seed {seed}: {violation:?}\n{}", story.join("\n"));
        sum = sum.plus(&tally);
    }
    assert_eq!(sum.never(), Vec::<&str>::new(), "{sum}");
    assert!(sum.deploys_succeeded > SEEDS && sum.instances_lost > SEEDS / 4, "{sum}");
}

#[test]
fn a_round_of_hosts_is_the_same_each_time() {
    assert_eq!(hosts_round(1, None), hosts_round(1, None));
    assert_ne!(hosts_round(1, None).story, hosts_round(2, None).story);
}

/// This invariant notices the mistake within 200 rounds.
fn noticed(mistake: Mistake, by: &str) {
    let mut violations = (0..200).filter_map(|seed| hosts_round(seed, Some(mistake)).violation);
    assert!(violations.any(|violation| violation.invariant == by), "{by} does not notice {mistake:?}");
}

#[test]
fn a_reused_address_is_noticed() {
    noticed(Mistake::AddressesReused, route_is_never_crossed::NAME);
}

#[test]
fn memory_that_is_freed_too_early_is_noticed() {
    noticed(Mistake::FreedWhenReleased, memory_is_never_oversubscribed::NAME);
}

#[test]
fn a_new_leader_that_takes_ignorance_for_silence_is_noticed() {
    noticed(Mistake::SilenceInherited, partial_view_removes_nothing::NAME);
}

#[test]
fn a_unique_instance_that_is_replaced_without_confirmation_is_noticed() {
    noticed(Mistake::OfflineIsLost, unique_runs_once::NAME);
}

#[test]
fn a_returning_host_that_keeps_its_old_plan_is_noticed() {
    noticed(Mistake::ReturnIgnored, converges::NAME);
}

#[test]
fn a_volume_that_is_restored_without_confirmation_is_noticed() {
    noticed(Mistake::RestoredWhenOffline, one_writer::NAME);
}

#[test]
fn a_volume_that_is_created_empty_again_is_noticed() {
    noticed(Mistake::RecreatedWhenOffline, one_writer::NAME);
}
