//! The share of rounds of clusters that every test run takes, and the proof that they would notice
//! mistakes.

use holdfast_sim::cluster::{Mistake, Round, Tally, cluster_round};
use std::ops::Range;

/// So many rounds a test run takes, in two tests. `CLUSTER_SEEDS` says otherwise.
fn seeds(part: u64) -> Range<u64> {
    let all: u64 =
        std::env::var("CLUSTER_SEEDS").map_or(100, |text| text.parse().expect("CLUSTER_SEEDS is a number"));
    part * all / 2..(part + 1) * all / 2
}

fn hold(part: u64) {
    let seeds = seeds(part);
    let count = seeds.end - seeds.start;
    let mut sum = Tally::default();
    for seed in seeds {
        let Round { violation, timeline, tally, .. } = cluster_round(seed, None, &None);
        assert!(violation.is_none(), "seed {seed}: {violation:?}\n{}", timeline.join("\n"));
        sum = sum.plus(&tally);
    }
    // The rounds must have been what they claim to be; a handful of them shows nothing of the kind.
    if count >= 50 {
        // These are rarer than that; `make sim` asks for them as well.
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
}

#[test]
fn every_invariant_of_a_cluster_holds_1() {
    hold(0);
}

#[test]
fn every_invariant_of_a_cluster_holds_2() {
    hold(1);
}

#[test]
fn cluster_round_is_deterministic() {
    for seed in 0..8 {
        let (one, other) = (cluster_round(seed, None, &None), cluster_round(seed, None, &None));
        assert_eq!(one, other, "seed {seed}");
    }
    assert_ne!(cluster_round(1, None, &None).trace, cluster_round(2, None, &None).trace);
}

/// The mistake is noticed within 200 rounds, by this invariant if one is named.
fn noticed(mistake: Mistake, by: Option<&str>) {
    noticed_from(0, mistake, by);
}

/// The same from another first seed: a little before the one that notices a mistake which shows rarely.
fn noticed_from(first: u64, mistake: Mistake, by: Option<&str>) {
    let found = (first..first + 200).find_map(|seed| {
        let violation = cluster_round(seed, Some(mistake), &None).violation?;
        by.is_none_or(|by| by == violation.invariant).then_some((seed, violation))
    });
    let (seed, violation) = found.expect("noticed");
    println!("{mistake:?} is noticed at seed {seed}: {violation}");
}

#[test]
fn detects_ack_before_sync() {
    noticed(Mistake::AckBeforeSync, None);
}

#[test]
fn detects_unpersisted_vote() {
    noticed(Mistake::VoteNotStored, None);
}

#[test]
fn detects_unchecked_epoch() {
    noticed(Mistake::EpochNotChecked, Some("one_authority"));
}

#[test]
fn detects_untruncated_tail() {
    noticed(Mistake::TailKept, None);
}

#[test]
fn detects_wrongly_trusted_lease() {
    noticed(Mistake::LeaseTrusted, Some("linearizable"));
}

#[test]
fn detects_resumed_leader() {
    noticed(Mistake::LeaderResumes, Some("one_authority"));
}

#[test]
fn detects_time_taken_from_one_member() {
    noticed(Mistake::TimeOfOne, Some("time_is_of_a_majority"));
}

#[test]
fn detects_leader_running_without_disk() {
    noticed(Mistake::LiveWithoutDisk, Some("liveness"));
}

#[test]
fn detects_response_timestamped_at_read() {
    noticed_from(30, Mistake::AgedWhenRead, Some("ages_are_true"));
}

fn holds(seed: u64) {
    let round = cluster_round(seed, None, &None);
    assert!(round.violation.is_none(), "{:?}\n{}", round.violation, round.timeline.join("\n"));
}

/// Found by the simulator: commands that came while the lead was lost for a moment kept the writer from
/// ever taking another.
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
