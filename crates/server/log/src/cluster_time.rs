//! Compares the clocks of the members, so that no single clock determines the time of the cluster.
//!
//! *Cluster time* is the latest time that the clocks of a majority of the voters have reached: of three
//! clocks the middle one, of a single one its own, and if only two of three are known, the earlier. It is
//! known wherever a leader can lead, and one wrong clock neither advances it nor holds it back.

use holdfast_types::{DurationMs, NodeId, Timestamp, limits};
use std::collections::{BTreeMap, BTreeSet};

/// The clocks of a cluster at one moment, as one member knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The time of this member's own clock.
    pub own: Timestamp,
    /// Cluster time; none until the clocks of a majority of the voters are known.
    pub time: Option<Timestamp>,
    /// How far each known clock is ahead of cluster time, in milliseconds.
    pub members: BTreeMap<NodeId, i64>,
    /// Members whose clock differs by more than [`limits::CLOCK_SKEW_MAX`] while a majority agrees.
    pub off: BTreeSet<NodeId>,
    /// Whether this member is among them.
    pub is_off: bool,
    /// Whether a majority of the voters agrees within that bound.
    pub agree: bool,
}

/// The clock of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The earliest time it can show.
    pub reached: Timestamp,
    pub uncertainty: DurationMs,
}

impl Reading {
    /// Whether this clock may be within `bound` of `time`, given its uncertainty.
    fn is_near(&self, time: Timestamp, bound: DurationMs) -> bool {
        let distance = self.reached.since(time).max(time.since(self.reached));
        distance.as_ms() <= bound.as_ms() + self.uncertainty.as_ms()
    }
}

/// What one member knows of the clocks.
#[derive(Clone, Debug)]
pub(crate) struct ClockReadings<'a> {
    pub node: NodeId,
    /// Including its own.
    pub all: BTreeMap<NodeId, Reading>,
    pub voters: &'a BTreeSet<NodeId>,
    /// Members whose clocks were off before. They must come well within the bound to count as right again.
    pub previously_off: &'a BTreeSet<NodeId>,
}

impl Clocks {
    /// The clocks of a log without other members.
    pub fn of_one(own: Timestamp) -> Self {
        let members = BTreeMap::new();
        let off = BTreeSet::new();
        Self { own, time: Some(own), members, off, is_off: false, agree: true }
    }

    /// Computes cluster time, and finds the clocks that differ too much from it.
    pub(crate) fn of(readings: &ClockReadings<'_>) -> Self {
        let ClockReadings { node, all: all_readings, voters, previously_off } = readings;
        let own = all_readings.get(node).map_or(Timestamp::ZERO, |reading| reading.reached);

        // Cluster time is the latest time that the clocks of a majority have reached.
        let majority = voters.len() / 2 + 1;
        let mut voter_readings: Vec<_> = all_readings.iter().filter(|(id, _)| voters.contains(id)).collect();
        voter_readings.sort_by_key(|(_, reading)| std::cmp::Reverse(reading.reached));
        let Some((_, majority_reading)) = voter_readings.get(majority - 1) else {
            return Self { time: None, agree: false, ..Self::of_one(own) };
        };
        let time = majority_reading.reached;

        let agreeing_voters: Vec<NodeId> = voter_readings
            .iter()
            .filter(|(_, reading)| reading.is_near(time, limits::CLOCK_SKEW_MAX))
            .map(|(id, _)| **id)
            .collect();

        // The answers of the other members may be late. Each clock is judged with at least the largest uncertainty of
        // any voter.
        let voter_uncertainty =
            voter_readings.iter().map(|(_, reading)| reading.uncertainty).max().unwrap_or_default();
        let skew_max_ms = limits::CLOCK_SKEW_MAX.as_ms();

        let mut members = BTreeMap::new();
        let mut off = BTreeSet::new();
        for (id, reading) in all_readings {
            let ahead_ms = reading.reached.as_ms().wrapping_sub(time.as_ms()).cast_signed();
            members.insert(*id, ahead_ms);

            // A clock that was off before must meet a tighter bound, so that its state does not flap.
            let bound_ms = if previously_off.contains(id) { skew_max_ms / 2 } else { skew_max_ms };
            let widened = Reading { uncertainty: voter_uncertainty.max(reading.uncertainty), ..*reading };

            // A clock counts as off only if a majority without it agrees on the time.
            let agreeing_others = agreeing_voters.iter().filter(|other| *other != id).count();
            if agreeing_others >= majority && !widened.is_near(time, DurationMs::from_ms(bound_ms)) {
                off.insert(*id);
            }
        }

        let is_off = off.contains(node);
        let agree = agreeing_voters.len() >= majority;
        Self { own, time: Some(time), members, off, is_off, agree }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: Timestamp = Timestamp::from_ms(1_800_000_000_000);
    const DAY: i64 = 24 * 3600 * 1000;
    const OFF: i64 = limits::CLOCK_SKEW_MAX.as_ms() as i64;

    fn id(number: usize) -> NodeId {
        NodeId::from_u128(number as u128)
    }

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_ms(NOON.as_ms().checked_add_signed(ms).expect("a time"))
    }

    /// The result for member 0 with these clocks, in milliseconds after noon.
    fn evaluate_with(clocks: &[i64], uncertainty: u64, voters: usize, before: &[usize]) -> Clocks {
        let uncertainty = |nth| DurationMs::from_ms(if nth == 0 { 0 } else { uncertainty });
        let reading =
            |(nth, ms): (usize, &i64)| (id(nth), Reading { reached: at(*ms), uncertainty: uncertainty(nth) });
        let all = clocks.iter().enumerate().map(reading).collect();
        let voters = (0..voters).map(id).collect();
        let before = before.iter().copied().map(id).collect();
        Clocks::of(&ClockReadings { node: id(0), all, voters: &voters, previously_off: &before })
    }

    fn evaluate(clocks: &[i64], voters: usize) -> Clocks {
        evaluate_with(clocks, 3, voters, &[])
    }

    #[test]
    fn single_skewed_clock_does_not_move_cluster_time() {
        for wrong in [2 * DAY, 60_000, -60_000, -2 * DAY] {
            for (clocks, off) in [
                ([wrong, 0, 20].as_slice(), vec![0]),
                (&[0, wrong, 20], vec![1]),
                (&[wrong, 0, 10, 20, wrong], vec![0, 4]),
                (&[wrong, 0, -wrong, 20, 10], vec![0, 2]),
            ] {
                let found = evaluate(clocks, clocks.len());
                let time = found.time.expect("all are known");
                assert!(time >= at(0) && time <= at(20) && found.agree, "{clocks:?}: {found:?}");
                assert_eq!(found.is_off, off[0] == 0);
                assert_eq!(found.off, off.into_iter().map(id).collect(), "{clocks:?}");
            }
        }
    }

    #[test]
    fn earlier_of_two_clocks_wins_and_neither_is_flagged() {
        for (clocks, voters) in [([DAY, 0], 3), ([0, DAY], 3), ([0, DAY], 2)] {
            let found = evaluate(&clocks, voters);
            assert_eq!((found.time, found.agree, found.off.len()), (Some(at(0)), false, 0), "{clocks:?}");
        }
        assert!(evaluate(&[0, 3], 3).agree);
    }

    #[test]
    fn sole_member_uses_own_clock_and_minority_has_no_time() {
        let alone = evaluate(&[DAY], 1);
        assert_eq!((alone.time, alone.agree, alone.is_off), (Some(at(DAY)), true, false));
        assert_eq!(evaluate(&[DAY], 3).time, None);
        assert_eq!(evaluate(&[DAY, 0], 5).time, None);
    }

    #[test]
    fn non_voter_clock_is_ignored_but_can_be_flagged() {
        let found = evaluate(&[0, 0, 0, DAY], 3);
        assert_eq!((found.time, found.off), (Some(at(0)), [id(3)].into()));
        assert_eq!(found.members[&id(3)], DAY);
    }

    #[test]
    fn clock_status_does_not_flap_at_threshold() {
        let is_off = |own, before: &[usize]| evaluate_with(&[own, 0, 0], 0, 3, before).is_off;
        assert!(!is_off(OFF, &[]) && is_off(OFF + 1, &[]) && is_off(OFF, &[0]));
        assert!(!is_off(OFF / 2, &[0]));
    }

    /// After a pause of this process, the age of the answers is unknown.
    #[test]
    fn slow_response_does_not_flag_clock_skew() {
        let found = evaluate_with(&[0, -20_000, -20_000], 20_000, 3, &[]);
        assert!(found.off.is_empty() && found.agree, "{found:?}");
    }
}
