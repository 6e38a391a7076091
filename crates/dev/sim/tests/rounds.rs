//! The disk rounds of every test run, and checks that they detect deliberate bugs.

use holdfast_log::wal::Mistake;
use holdfast_sim::{round, rounds};

#[test]
fn append_only_gapless_order_and_acked_is_durable_hold() {
    let rounds_run = 200;
    let (tally, failures) = rounds(0..rounds_run, None);
    assert!(failures.is_empty(), "{failures:#?}");
    // Check fault coverage.
    assert!(tally.crashes > rounds_run && tally.crashes_in_recovery > rounds_run / 10, "{tally:?}");
    assert!(tally.tails_cut > rounds_run / 10 && tally.no_space > rounds_run / 10, "{tally:?}");
    assert!(tally.unknown > tally.unknown_kept && tally.unknown_kept > rounds_run / 50, "{tally:?}");
    assert!(tally.sealed > rounds_run / 10 && tally.acked > 20 * rounds_run, "{tally:?}");
}

#[test]
fn round_is_deterministic() {
    for seed in 0..20 {
        assert_eq!(round(seed, None), round(seed, None));
    }
}

/// Asserts that a mistake is noticed in more than `count` of 500 rounds.
fn assert_noticed(mistake: Mistake, count: usize) {
    let mut noticed = (0..500).filter(|seed| round(*seed, Some(mistake)).is_err());
    assert!(noticed.nth(count).is_some(), "{mistake:?} is noticed in at most {count} rounds");
}

#[test]
fn detects_ack_before_sync() {
    assert_noticed(Mistake::AnswerBeforeSync, 100);
}

#[test]
fn detects_ignored_checksum() {
    assert_noticed(Mistake::ChecksumIgnored, 10);
}

#[test]
fn detects_untruncated_tail() {
    assert_noticed(Mistake::TailNotCut, 3);
}

/// Found in a run of 20,000 seeds: after a failed sync of the archive directory and a kill, startup removed a
/// segment before the rename of its archived copy was durable.
#[test]
fn sealed_segment_is_removed_only_after_durable_archive() {
    assert_eq!(round(18457, None).map(|_| ()), Ok(()));
}
