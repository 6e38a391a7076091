//! The host rounds of every test run, and checks that they detect deliberate bugs.

use holdfast_sim::{
    hosts::{Mistake, Round, Tally, hosts_round},
    invariants::{
        converges, memory_is_never_oversubscribed, move_loses_nothing, one_writer,
        partial_view_removes_nothing, route_is_never_crossed, task_starts_once, unique_runs_once,
    },
};

/// `make sim KIND=hosts` runs more.
const SEEDS: u64 = 40;

#[test]
fn every_invariant_of_hosts_holds() {
    let mut sum = Tally::default();
    let mut rounds_with_finished_move = 0;
    for seed in 0..SEEDS {
        let Round { violation, timeline, tally } = hosts_round(seed, None);
        assert!(violation.is_none(), "seed {seed}: {violation:?}\n{}", timeline.join("\n"));
        sum = sum.plus(&tally);
        rounds_with_finished_move += u64::from(tally.moves_finished > 0);
    }
    assert_eq!(sum.never(), Vec::<&str>::new(), "{sum}");
    assert!(sum.deploys_succeeded > SEEDS && sum.instances_lost > SEEDS / 4, "{sum}");

    // About a third of the rounds have moves.
    assert!(rounds_with_finished_move >= SEEDS / 6, "{rounds_with_finished_move} rounds: {sum}");
    assert!(sum.moves_finished > sum.moves_requested / 4, "{sum}");
}

#[test]
fn hosts_round_is_deterministic() {
    assert_eq!(hosts_round(1, None), hosts_round(1, None));
    assert_ne!(hosts_round(1, None).timeline, hosts_round(2, None).timeline);
}

/// Asserts that the invariant `by` detects the bug within 200 rounds. To save time, `from` is the seed that did so last.
fn noticed(mistake: Mistake, by: &str, from: u64) {
    let notices =
        |seed: &u64| hosts_round(*seed, Some(mistake)).violation.is_some_and(|it| it.invariant == by);
    let seed = (from..from + 200).find(notices).unwrap_or_else(|| panic!("{by} does not notice {mistake:?}"));
    println!("{mistake:?} is noticed with seed {seed}");
}

#[test]
fn detects_reused_address() {
    noticed(Mistake::AddressesReused, route_is_never_crossed::NAME, 4);
}

#[test]
fn detects_memory_freed_too_early() {
    noticed(Mistake::FreedWhenReleased, memory_is_never_oversubscribed::NAME, 10);
}

#[test]
fn detects_new_leader_treating_unknown_nodes_as_down() {
    noticed(Mistake::SilenceInherited, partial_view_removes_nothing::NAME, 0);
}

#[test]
fn detects_unconfirmed_unique_instance_replacement() {
    noticed(Mistake::OfflineIsLost, unique_runs_once::NAME, 0);
}

#[test]
fn detects_unknown_run_being_retried() {
    noticed(Mistake::UnknownIsFailed, task_starts_once::NAME, 34);
}

#[test]
fn detects_returning_host_keeping_stale_plan() {
    noticed(Mistake::ReturnIgnored, converges::NAME, 0);
}

#[test]
fn detects_unconfirmed_volume_restore() {
    noticed(Mistake::RestoredWhenOffline, one_writer::NAME, 39);
}

#[test]
fn detects_volume_recreated_empty() {
    noticed(Mistake::RecreatedWhenOffline, one_writer::NAME, 110);
}

#[test]
fn detects_start_before_sleepers_have_made_room() {
    noticed(Mistake::SmallerPoolIgnored, memory_is_never_oversubscribed::NAME, 108);
}

#[test]
fn detects_last_round_sent_before_the_app_has_stopped() {
    noticed(Mistake::LastRoundSentEarly, move_loses_nothing::NAME, 2);
}
