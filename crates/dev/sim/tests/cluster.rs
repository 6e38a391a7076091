//! The cluster rounds of every test run, and checks that they detect deliberate bugs.

use holdfast_sim::cluster::{Mistake, Round, Tally, cluster_round};

#[test]
fn every_invariant_of_a_cluster_holds() {
    let count = 25;
    let mut sum = Tally::default();
    for seed in 0..count {
        let Round { violation, timeline, tally, .. } = cluster_round(seed, None, &None);
        assert!(violation.is_none(), "seed {seed}: {violation:?}\n{}", timeline.join("\n"));
        sum = sum.plus(&tally);
    }
    // Check fault coverage. These counters are too rare for so few rounds; `make sim` checks them.
    let rare = [
        "corrections",
        "fences",
        "majorities_lost",
        "old_identities_refused",
        "recovered",
        "recoveries_cut_short",
        "unknown",
    ];
    let never = sum.never().into_iter().filter(|kind| !rare.contains(kind));
    assert_eq!(never.collect::<Vec<_>>(), Vec::<&str>::new(), "{sum}");
    assert!(sum.kills + sum.power_losses > 2 * count && sum.pauses > count / 2, "{sum}");
    assert!(sum.cuts_one_way + sum.cuts_off > count / 2, "{sum}");
    assert!(sum.authorities > 2 * count && sum.promoted > count / 10, "{sum}");
    assert!(sum.answered > 50 * count && sum.unknown + sum.unheard > count, "{sum}");
    assert!(sum.read > 2 * count && sum.lost > count && sum.doubled > count, "{sum}");
}

#[test]
fn cluster_round_is_deterministic() {
    let [one, again, other] = [1, 1, 2].map(|seed| cluster_round(seed, None, &None));
    assert_eq!(one, again);
    assert_ne!(one.trace, other.trace);
}

/// Asserts that the bug is detected within 200 rounds, by the invariant `by` if given. `first` is a seed that
/// detected it when the test was written; if it no longer does, the test only takes longer.
fn noticed(first: u64, mistake: Mistake, by: Option<&str>) {
    let found = (first..first + 200).find_map(|seed| {
        let violation = cluster_round(seed, Some(mistake), &None).violation?;
        by.is_none_or(|by| by == violation.invariant).then_some((seed, violation))
    });
    let (seed, violation) = found.expect("noticed");
    println!("{mistake:?} is noticed at seed {seed}: {violation}");
}

#[test]
fn detects_ack_before_sync() {
    noticed(2, Mistake::AckBeforeSync, None);
}

#[test]
fn detects_unpersisted_vote() {
    noticed(0, Mistake::VoteNotStored, None);
}

#[test]
fn detects_unchecked_epoch() {
    noticed(0, Mistake::EpochNotChecked, Some("one_authority"));
}

#[test]
fn detects_untruncated_tail() {
    noticed(15, Mistake::TailKept, None);
}

#[test]
fn detects_wrongly_trusted_lease() {
    noticed(54, Mistake::LeaseTrusted, Some("linearizable"));
}

#[test]
fn detects_resumed_leader() {
    noticed(0, Mistake::LeaderResumes, Some("one_authority"));
}

#[test]
fn detects_time_taken_from_one_member() {
    noticed(40, Mistake::TimeOfOne, Some("time_is_of_a_majority"));
}

#[test]
fn detects_leader_running_without_disk() {
    noticed(20, Mistake::LiveWithoutDisk, Some("liveness"));
}

#[test]
fn detects_response_timestamped_at_read() {
    noticed(141, Mistake::AgedWhenRead, Some("ages_are_true"));
}

fn holds(seed: u64) {
    let round = cluster_round(seed, None, &None);
    assert!(round.violation.is_none(), "{:?}\n{}", round.violation, round.timeline.join("\n"));
}

/// Found by the simulator: commands that arrived during a brief loss of leadership blocked the writer
/// forever.
#[test]
fn leader_writes_again_after_brief_partition() {
    holds(594);
    holds(713);
}

/// Found by the simulator: a node repeated the reason of a handover in a later automatic epoch.
#[test]
fn operator_confirmation_is_valid_for_one_epoch() {
    holds(355);
}
