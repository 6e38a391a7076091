//! Judges a standby by what its primary shows of it from one round to the next. Pure: the time is an argument.

use holdfast_types::database::{Lsn, SEGMENT_BYTES};
use std::time::Duration;
use tokio::time::Instant;

/// A longer time between two rounds counts only as this much. The primary or its agent was held up, not the standby.
const GAP_MAX: Duration = Duration::from_secs(1);
/// A standby that has more WAL to replay is not close, since its promotion would be slow.
const REPLAY_LAG_MAX: u64 = 4 * SEGMENT_BYTES;

/// The WAL of a primary at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Positions {
    pub(super) flushed: Lsn,
    /// Whether a process is waiting for the disk to take WAL.
    pub(super) is_writing: bool,
    /// Present while the standby is connected.
    pub(super) standby: Option<Confirmed>,
}

/// The last answer of a standby.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmed {
    pub(super) flushed: Lsn,
    pub(super) replayed: Lsn,
    /// By the standby's clock, so it is only compared with the one before.
    pub(super) sent_at: u64,
}

/// How a standby has behaved in the last rounds.
#[derive(Debug, Default)]
pub(super) struct LinkHistory {
    last: Option<(Instant, Positions)>,
    /// How long it has given no sign of life, or has not taken the WAL that waits for it.
    pub(super) silent_for: Duration,
    /// How long it has followed closely; `None` if it does not.
    pub(super) close_for: Option<Duration>,
    /// Whether the primary itself is stuck in a write.
    pub(super) is_stalled: bool,
}

impl LinkHistory {
    pub(super) fn record(&mut self, now: Instant, new: Positions) {
        let Some((then, old)) = self.last.replace((now, new)) else { return };
        let gap = (now - then).min(GAP_MAX);
        self.is_stalled = new.is_writing && new.flushed == old.flushed;

        let mut is_alive = false;
        let mut is_close = false;
        if let Some(standby) = new.standby {
            let has_all = standby.flushed >= old.flushed;
            let has_answered = old.standby.is_none_or(|before| before.sent_at != standby.sent_at);
            let has_advanced = old.standby.is_none_or(|before| before.flushed < standby.flushed);
            is_alive = has_answered && (has_all || has_advanced);
            is_close = has_all && new.flushed.0.saturating_sub(standby.replayed.0) <= REPLAY_LAG_MAX;
        }

        if is_alive {
            self.silent_for = Duration::ZERO;
        } else if !self.is_stalled {
            self.silent_for += gap;
        }

        // A standby that runs answers every second.
        if is_close && self.silent_for <= 2 * GAP_MAX {
            self.close_for = Some(self.close_for.map_or(Duration::ZERO, |time| time + gap));
        } else {
            self.close_for = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records rounds that are `gap` seconds apart: the primary's position, the standby's, and the time of its answer.
    fn history(gap: u64, is_writing: bool, rounds: &[(u64, u64, u64)]) -> LinkHistory {
        let mut history = LinkHistory::default();
        let mut now = Instant::now();
        for &(primary, standby, sent_at) in rounds {
            let standby = Some(Confirmed { flushed: Lsn(standby), replayed: Lsn(standby), sent_at });
            history.record(now, Positions { flushed: Lsn(primary), is_writing, standby });
            now += Duration::from_secs(gap);
        }
        history
    }

    #[test]
    fn idle_standby_that_answers_is_close() {
        let idle = history(1, false, &[(5, 5, 1), (5, 5, 2), (5, 5, 3), (5, 5, 4)]);
        assert_eq!((idle.silent_for.as_secs(), idle.close_for), (0, Some(Duration::from_secs(2))));
    }

    #[test]
    fn standby_is_silent_without_answers_or_without_progress() {
        let mute = history(1, false, &[(5, 5, 1); 4]);
        assert_eq!((mute.silent_for.as_secs(), mute.close_for), (3, None));

        // Its answers arrive, and the WAL does not.
        let deaf = history(1, false, &[(9, 5, 1), (9, 5, 2), (9, 5, 3), (9, 5, 4)]);
        assert_eq!((deaf.silent_for.as_secs(), deaf.close_for), (3, None));

        let slow = history(1, false, &[(10, 5, 1), (20, 6, 2), (30, 7, 3), (40, 8, 4)]);
        assert_eq!((slow.silent_for.as_secs(), slow.close_for), (0, None));
    }

    #[test]
    fn trouble_of_the_primary_is_not_silence() {
        let paused = history(60, false, &[(5, 5, 1); 2]);
        assert_eq!(paused.silent_for.as_secs(), 1);

        let hanging_disk = history(1, true, &[(5, 5, 1); 9]);
        assert_eq!((hanging_disk.silent_for.as_secs(), hanging_disk.is_stalled), (0, true));
    }
}
