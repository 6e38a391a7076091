//! Power loss at every disk operation of a promotion or election. Unsynced writes are lost or torn, and
//! leadership must move either completely or not at all.

use holdfast_log::cluster::{Failover, Promotion};
use holdfast_sim::cluster::{Cut, CutShort, Victim, When, cut_short, slow_epoch};

/// An upper bound on the disk operations of a scenario.
const MAX_OPERATIONS: u64 = 200;

/// Seeds per operation: which unsynced writes survive is random.
fn seeds() -> u64 {
    std::env::var("HOLDFAST_POWER_SEEDS").map_or(1, |count| count.parse().expect("a number"))
}

/// Cuts the power at each operation in turn, and checks the invariants and `expected`. Returns the number of
/// operations and how often leadership moved.
fn at_each(cut: impl Fn(u64) -> Cut, first: u64, expected: impl Fn(&CutShort) -> bool) -> (u64, u64) {
    let mut moved = 0;
    for operation in first..MAX_OPERATIONS {
        let mut happened = false;
        for seed in 0..seeds() {
            let run = cut_short(seed * MAX_OPERATIONS + operation, cut(operation));
            let story = || run.round.timeline.join("\n");
            assert!(
                run.round.violation.is_none(),
                "{operation}, {seed}: {:?}\n{}",
                run.round.violation,
                story()
            );
            assert!(
                expected(&run),
                "{operation}, {seed}: {:?}, moved: {}\n{}",
                run.promotion_result,
                run.moved,
                story()
            );
            happened |= run.happened;
            moved += u64::from(run.moved);
        }
        if !happened {
            let operations = operation - first;
            println!("{operations} operations; moved {moved} times of {}", seeds() * (operations + 1));
            return (operations, moved);
        }
    }
    panic!("too many disk operations");
}

/// A promotion that was reported as successful must have taken effect.
fn success_took_effect(run: &CutShort) -> bool {
    !matches!(run.promotion_result, Some(Promotion::Succeeded(_))) || run.moved
}

fn during(victim: Victim, failover: Failover) -> (u64, u64) {
    let cut = |operation| Cut { failover, victim, when: When::During(operation) };
    at_each(cut, 1, success_took_effect)
}

#[test]
fn fm_p2_candidate_power_loss_leaves_old_or_new_leader() {
    let (operations, moved) = during(Victim::Candidate, Failover::Operator);
    assert!(operations >= 10, "a promotion writes a vote, an epoch and a commit index: {operations}");
    assert!(moved > 0 && moved < seeds() * (operations + 1), "both outcomes must occur: {moved}");
}

#[test]
fn fm_p2_voter_power_loss_leaves_old_or_new_leader() {
    let (operations, moved) = during(Victim::Voter, Failover::Operator);
    assert!(operations >= 10 && moved > 0, "{operations} operations, moved {moved} times");
}

#[test]
fn fm_p2_power_loss_during_election_leaves_one_leader() {
    let (operations, _) = during(Victim::Candidate, Failover::Automatic);
    assert!(operations >= 10, "{operations}");
}

#[test]
fn fm_p3_full_power_loss_after_promotion_keeps_new_leader() {
    for victim in [Victim::Candidate, Victim::Voter] {
        let cut = |operation| Cut { failover: Failover::Operator, victim, when: When::After(operation) };
        let stays =
            |run: &CutShort| run.moved && matches!(run.promotion_result, Some(Promotion::Succeeded(_)));
        let (operations, _) = at_each(cut, 0, stays);
        assert!(operations >= 1, "{operations}");
    }
}

#[test]
fn slow_to_commit_epoch_is_opened_once() {
    let mut slow = 0;
    for seed in 0..12 {
        let run = slow_epoch(seed, false);
        let story = run.round.timeline.join("\n");
        assert!(run.round.violation.is_none(), "{seed}: {:?}\n{story}", run.round.violation);
        assert!(!run.happened || run.opened == 1, "{seed}: {} epochs of one promotion\n{story}", run.opened);
        slow += u64::from(run.happened);
    }
    assert!(slow >= 3, "{slow}");
}

#[test]
fn leader_can_lead_again_after_failed_epoch() {
    let mut lost = 0;
    for seed in 0..12 {
        let run = slow_epoch(seed, true);
        let story = run.round.timeline.join("\n");
        assert!(run.round.violation.is_none(), "{seed}: {:?}\n{story}", run.round.violation);
        assert!(run.leads_again, "{seed}\n{story}");
        lost += u64::from(run.happened);
    }
    assert!(lost >= 3, "{lost}");
}
