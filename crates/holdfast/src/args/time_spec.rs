//! Times on the command line: a date, or a duration from now.

use holdfast_types::{DurationMs, Timestamp};
use std::str::FromStr;

/// A time. Durations are relative to the clock of the server, because the local one may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// As in `2026-11-20T09:00:00Z`.
    At(Timestamp),
    /// As in `2h`: a duration from now or ago, depending on the option.
    Span(DurationMs),
}

impl FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(span) = text.parse() {
            return Ok(Self::Span(span));
        }
        time_of(text).map(Self::At).map_err(|why| format!("{why}, or a duration, as in 90m"))
    }
}

/// Parses a time in UTC, or one with an offset, as PostgreSQL prints it.
pub fn time_of(text: &str) -> Result<Timestamp, String> {
    parse_time(text).ok_or_else(|| "must be a time in UTC, as in 2026-11-20T09:00:00Z".to_owned())
}

fn parse_time(text: &str) -> Option<Timestamp> {
    let time = match humantime::parse_rfc3339_weak(text.trim_end_matches(" UTC")) {
        Ok(time) => time,
        Err(_) => text.parse::<jiff::Timestamp>().ok()?.into(),
    };
    let since_epoch = time.duration_since(std::time::UNIX_EPOCH).ok()?;
    let ms = u64::try_from(since_epoch.as_millis()).ok()?;
    Some(Timestamp::from_ms(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_to_the_millisecond() {
        assert_eq!(time_of("1970-01-01T00:00:01Z"), Ok(Timestamp::from_ms(1000)));
        assert_eq!(time_of("1970-01-01T00:00:01.250Z"), Ok(Timestamp::from_ms(1250)));
        assert_eq!(time_of("1970-01-01 00:00:02"), Ok(Timestamp::from_ms(2000)));
        for bad in ["", "yesterday", "09:00", "1969-12-31T00:00:00Z"] {
            assert!(time_of(bad).is_err(), "{bad}");
        }
    }
}
