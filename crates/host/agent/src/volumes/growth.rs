//! How fast a volume fills, from samples of its usage.

use holdfast_types::{ByteSize, DurationMs, Timestamp};
use serde::{Deserialize, Serialize};

/// The time between two stored samples of a volume's usage.
const VOLUME_SAMPLE_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// The shortest and the longest time that the growth of a volume is averaged over.
const VOLUME_GROWTH_SPAN: (DurationMs, DurationMs) =
    (DurationMs::from_secs(6 * 3600), DurationMs::from_secs(7 * 24 * 3600));
const DAY_MS: u128 = 24 * 3600 * 1000;

/// The usage of a volume at earlier times, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Samples(Vec<(Timestamp, ByteSize)>);

impl Samples {
    /// Whether it is time for the next one. Also true after the clock was set back.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.0.last().is_none_or(|(at, _)| *at > now || now.since(*at) >= VOLUME_SAMPLE_INTERVAL)
    }

    /// Adds one, and drops those that are too old.
    pub(super) fn add(&mut self, now: Timestamp, used: ByteSize) {
        self.0.retain(|(at, _)| *at < now && now.since(*at) <= VOLUME_GROWTH_SPAN.1);
        self.0.push((now, used));
    }

    /// The average growth in a day. The first sample is left out: a new database fills its volume at once.
    pub(super) fn per_day(&self, now: Timestamp, used: ByteSize) -> Option<ByteSize> {
        let (at, then) = self.0.get(1)?;
        let span = now.since(*at);
        let grown = used.bytes().saturating_sub(then.bytes());
        if span < VOLUME_GROWTH_SPAN.0 {
            return None;
        }
        u64::try_from(u128::from(grown) * DAY_MS / u128::from(span.as_ms())).ok().map(ByteSize::from_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: u64) -> Timestamp {
        Timestamp::from_ms(number * 3_600_000)
    }

    #[test]
    fn growth_is_weekly_average_excluding_initial_fill() {
        let mut samples = Samples::default();
        let used = |at: u64| ByteSize::from_mib(if at == 0 { 0 } else { 500 + at.min(200) });
        let mut seen = Vec::new();
        for at in 0..400 {
            assert!(samples.is_due(hour(at)));
            samples.add(hour(at), used(at));
            assert!(!samples.is_due(hour(at)));
            seen.push(samples.per_day(hour(at), used(at)));
        }
        assert_eq!((seen[6], seen[7]), (None, Some(ByteSize::from_mib(24))));
        assert_eq!(seen[399], Some(ByteSize::from_mib(0)), "it stopped growing more than a week ago");
        assert_eq!(samples.0.len(), 7 * 24 + 1);
        assert!(samples.is_due(hour(5)), "the clock was set back");
        samples.add(hour(5), used(5));
        assert_eq!(samples.per_day(hour(5), used(5)), None);
    }
}
