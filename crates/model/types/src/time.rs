//! Timestamps and durations in milliseconds. Clocks are in `holdfast_os::Clock`.

use crate::ParseError;
use jiff::civil::{self, DateTime};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, str::FromStr};

/// Milliseconds since 1970-01-01T00:00:00Z, by the clock of the machine that recorded it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The start of 1970.
    pub const ZERO: Self = Self(0);
    /// Takes milliseconds since 1970.
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }
    /// The time in milliseconds since 1970.
    pub const fn as_ms(self) -> u64 {
        self.0
    }
    /// Later by `span`; saturates.
    pub const fn plus(self, span: DurationMs) -> Self {
        Self(self.0.saturating_add(span.0))
    }
    /// Earlier by `span`; stops at 1970.
    pub const fn minus(self, span: DurationMs) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
    /// How long after `earlier` this is; zero if it is not.
    pub const fn since(self, earlier: Self) -> DurationMs {
        DurationMs(self.0.saturating_sub(earlier.0))
    }
    /// The date and time in UTC; stops at the end of the year 9999.
    pub(crate) fn in_utc(self) -> DateTime {
        // `jiff::Timestamp` ends before the last day of 9999, which certificates without an expiry name.
        civil::date(1970, 1, 1).at(0, 0, 0, 0).saturating_add(std::time::Duration::from_millis(self.0))
    }
}

impl fmt::Display for Timestamp {
    /// RFC 3339 in UTC, with milliseconds. That format has no year after 9999, so later times print as its end.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}Z", self.in_utc())
    }
}

/// A span of time in milliseconds. Text form is a whole number and `ms`, `s`, `m`, `h` or `d`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DurationMs(u64);

const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

impl DurationMs {
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds * 1000)
    }
    pub const fn as_ms(self) -> u64 {
        self.0
    }
    /// Rounded to the largest unit that fits at least twice.
    pub fn roughly(self) -> Self {
        let unit = UNITS.into_iter().map(|(_, unit)| unit).find(|unit| self.0 >= 2 * unit).unwrap_or(1);
        Self(self.0.saturating_add(unit / 2) / unit * unit)
    }
}

impl From<DurationMs> for std::time::Duration {
    fn from(span: DurationMs) -> Self {
        Self::from_millis(span.0)
    }
}

impl FromStr for DurationMs {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_ms(text).map(Self).map_err(|why| ParseError::new("duration", text, why))
    }
}

fn parse_ms(text: &str) -> Result<u64, &'static str> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (count, unit) = text.split_at(digits);
    let Some((_, factor)) = UNITS.iter().find(|(name, _)| *name == unit) else {
        return Err("expected a whole number and a unit: ms, s, m, h or d, as in \"5s\"");
    };

    let count: u64 = count.parse().map_err(|_| "expected a whole number before the unit, as in \"5s\"")?;
    count.checked_mul(*factor).ok_or("is too large")
}

impl fmt::Display for DurationMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, factor) = UNITS
            .iter()
            .find(|(_, factor)| self.0 != 0 && self.0.is_multiple_of(*factor))
            .unwrap_or(&("ms", 1));
        write!(f, "{}{unit}", self.0 / factor)
    }
}

crate::text_values::plain_schema!(DurationMs, "duration", "string");

impl Serialize for DurationMs {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for DurationMs {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
        } else {
            u64::deserialize(from).map(Self)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_print_as_rfc_3339() {
        assert_eq!(Timestamp::from_ms(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(Timestamp::from_ms(951_782_400_000).to_string(), "2000-02-29T00:00:00.000Z");
        assert_eq!(Timestamp::from_ms(1_795_219_199_999).to_string(), "2026-11-20T23:59:59.999Z");
        assert_eq!(Timestamp::from_ms(253_402_300_799_000).to_string(), "9999-12-31T23:59:59.000Z");
        assert_eq!(Timestamp::from_ms(u64::MAX).to_string(), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn durations_print_in_their_largest_whole_unit() {
        assert_eq!("90s".parse::<DurationMs>().map(|d| d.to_string()), Ok("90s".into()));
        assert_eq!("120s".parse::<DurationMs>().map(|d| d.to_string()), Ok("2m".into()));
        let roughly = |ms| DurationMs::from_ms(ms).roughly().to_string();
        assert_eq!(
            [7_205_001, 10_799_100, 7_199_000, 1999, 0].map(roughly),
            ["2h", "3h", "2h", "1999ms", "0ms"]
        );
        assert!("5".parse::<DurationMs>().is_err());
        assert!("5 s".parse::<DurationMs>().is_err());
    }
}
