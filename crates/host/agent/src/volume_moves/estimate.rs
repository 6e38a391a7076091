//! Estimates how long the last round of a move would take. Pure.

use super::pace::time_to_send;
use crate::volumes::millis;
use holdfast_types::{ByteSize, DurationMs, volume_move::Pace};
use std::time::Duration;

/// A round that takes no longer than this is small enough. No round is empty, so the rounds need such a threshold.
const SMALL_ROUND: Duration = Duration::from_millis(500);
/// The speed that is assumed while nothing has been sent: that of a slow disk, or of a link of 200 Mbit/s.
const CAUTIOUS_SPEED: ByteSize = ByteSize::from_mib(24);
/// What the last round takes besides sending: the snapshot, the syncs and the check of the file system.
const LAST_ROUND_OVERHEAD: Duration = Duration::from_millis(500);

/// What the rounds of one connection say about the last one.
#[derive(Default)]
pub(super) struct Estimate {
    previous_bytes: Option<u64>,
    last_round: Option<DurationMs>,
}

impl Estimate {
    /// `None` as long as further rounds make the last one much shorter.
    pub(super) fn last_round(&self) -> Option<DurationMs> {
        self.last_round
    }

    /// Notes a round of so many bytes, and the time from its start until the receiver had synced it.
    pub(super) fn add_round(&mut self, bytes: u64, took: Duration) {
        let has_stopped_shrinking = self.previous_bytes.is_some_and(|previous| bytes >= previous / 4 * 3);
        self.previous_bytes = Some(bytes);
        if took <= SMALL_ROUND || has_stopped_shrinking || self.last_round.is_some() {
            // The app may be stopped when such a round has just begun, and the last one has to follow it.
            self.last_round = Some(millis(took * 2 + LAST_ROUND_OVERHEAD));
        }
    }

    /// Notes that no round can be sent while the app runs, so that the last one has all of these bytes.
    pub(super) fn set_unsent(&mut self, unsent: ByteSize, pace: Pace) {
        let speed = match pace {
            Pace::Limited(rate) => rate.min(CAUTIOUS_SPEED),
            Pace::Gentle | Pace::Unlimited => CAUTIOUS_SPEED,
        };
        self.last_round = Some(millis(time_to_send(unsent.bytes(), speed.bytes()) + LAST_ROUND_OVERHEAD));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimates in milliseconds after rounds of these sizes in MiB, at 100 MiB a second.
    fn estimates<const N: usize>(sizes: [u64; N]) -> [Option<u64>; N] {
        let mut estimate = Estimate::default();
        let mut results = [None; N];
        for (result, mib) in results.iter_mut().zip(sizes) {
            estimate.add_round(mib << 20, Duration::from_millis(mib * 10));
            *result = estimate.last_round().map(DurationMs::as_ms);
        }
        results
    }

    #[test]
    fn rounds_end_when_they_are_small_or_stop_shrinking() {
        assert_eq!(estimates([4000, 400, 40, 1]), [None, None, Some(1300), Some(520)]);
        assert_eq!(estimates([4000, 2000, 1900, 3000]), [None, None, Some(38_500), Some(60_500)]);
    }

    #[test]
    fn volume_without_rounds_is_estimated_by_its_data() {
        let mut estimate = Estimate::default();
        estimate.set_unsent(ByteSize::from_mib(240), Pace::Limited(ByteSize::from_mib(2)));
        assert_eq!(estimate.last_round(), Some(DurationMs::from_ms(120_500)));
    }
}
