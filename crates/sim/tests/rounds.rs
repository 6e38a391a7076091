//! The share of rounds that every test run takes, and the proof that they would notice mistakes.

use holdfast_log::wal::Mistake;
use holdfast_sim::{round, rounds};

/// `SEEDS=20000` runs the full number; a test run takes its share of 2,000, in four tests.
fn seeds(part: u64) -> std::ops::Range<u64> {
    let all: u64 = std::env::var("SEEDS").map_or(2000, |text| text.parse().expect("SEEDS is a number"));
    part * all / 4..(part + 1) * all / 4
}

fn hold(part: u64) {
    let seeds = seeds(part);
    let rounds_run = seeds.end - seeds.start;
    let (tally, failures) = rounds(seeds, None);
    assert!(failures.is_empty(), "{failures:#?}");
    // The rounds must have been what they claim to be; a handful of them shows nothing of the kind.
    if rounds_run >= 50 {
        assert!(tally.crashes > rounds_run && tally.crashes_in_recovery > rounds_run / 10, "{tally:?}");
        assert!(tally.tails_cut > rounds_run / 10 && tally.no_space > rounds_run / 10, "{tally:?}");
        assert!(tally.unknown > tally.unknown_kept && tally.unknown_kept > rounds_run / 50, "{tally:?}");
        assert!(tally.sealed > rounds_run / 10 && tally.acked > 20 * rounds_run, "{tally:?}");
    }
}

#[test]
fn append_only_gapless_order_and_acked_is_durable_hold_1() {
    hold(0);
}

#[test]
fn append_only_gapless_order_and_acked_is_durable_hold_2() {
    hold(1);
}

#[test]
fn append_only_gapless_order_and_acked_is_durable_hold_3() {
    hold(2);
}

#[test]
fn append_only_gapless_order_and_acked_is_durable_hold_4() {
    hold(3);
}

#[test]
fn round_is_deterministic() {
    for seed in 0..20 {
        assert_eq!(round(seed, None), round(seed, None));
    }
}

/// In how many of 500 rounds a mistake is noticed.
fn noticed(mistake: Mistake) -> usize {
    rounds(0..500, Some(mistake)).1.len()
}

#[test]
fn detects_ack_before_sync() {
    let noticed = noticed(Mistake::AnswerBeforeSync);
    assert!(noticed > 100, "{noticed} of 500");
}

#[test]
fn detects_ignored_checksum() {
    let noticed = noticed(Mistake::ChecksumIgnored);
    assert!(noticed > 10, "{noticed} of 500");
}

#[test]
fn detects_untruncated_tail() {
    let noticed = noticed(Mistake::TailNotCut);
    assert!(noticed > 3, "{noticed} of 500");
}

/// Found by the 20,000: a failed sync of the archive's directory, a kill, and a start that removed
/// the plain segment before the archived one had its name for good.
#[test]
fn sealed_segment_is_removed_only_after_durable_archive() {
    assert_eq!(round(18457, None).map(|_| ()), Ok(()));
}
