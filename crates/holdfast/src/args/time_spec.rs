//! Times on the command line: a date, a time of day, or a duration from now.
//!
//! A time without a zone is in UTC, like every time that Holdfast prints. So a printed time can be typed in again.

use crate::{failure::Failure, output};
use holdfast_types::{DurationMs, Timestamp};
use jiff::civil;
use std::str::FromStr;

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
/// What an error says of the forms of a date.
const DATE_FORMS: &str = "2026-11-20 or \"2026-11-20 09:00\" in UTC, or 2026-11-20T09:00+01:00";

/// A time. Durations are relative to the clock of the server, because the local one may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// As in `2026-11-20T09:00:00Z`, with a zone.
    At(Timestamp),
    /// As in `2026-11-20 09:00` or `2026-11-20`, which are taken for UTC.
    WithoutZone(Timestamp),
    /// As in `09:00`: the time since midnight in UTC, of the nearest day in the direction of the option.
    TimeOfDay(DurationMs),
    /// As in `2h`: a duration from now or ago, depending on the option.
    Span(DurationMs),
}

impl FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(span) = text.parse() {
            return Ok(Self::Span(span));
        }
        let when = parse_time_of_day(text).map(Self::TimeOfDay).or_else(|| parse_date(text));
        when.ok_or_else(|| format!("must be a duration, as in 90m, or a time, as in 09:00, {DATE_FORMS}"))
    }
}

impl When {
    /// The time, for an option that looks back from `now`.
    pub fn before(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(time) | Self::WithoutZone(time) => time,
            Self::Span(span) => now.minus(span),
            Self::TimeOfDay(_) => self.after(now).minus(DAY),
        }
    }

    /// The time, for an option that looks ahead from `now`.
    pub fn after(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(time) | Self::WithoutZone(time) => time,
            Self::Span(span) => now.plus(span),
            Self::TimeOfDay(since_midnight) => {
                let today = Timestamp::from_ms(now.as_ms() - now.as_ms() % DAY.as_ms()).plus(since_midnight);
                if today > now { today } else { today.plus(DAY) }
            }
        }
    }

    /// Tells the user which `time` was understood, if the value of `option` has left its zone open.
    pub fn note_zone(self, option: &str, time: Timestamp) {
        if matches!(self, Self::WithoutZone(_) | Self::TimeOfDay(_)) {
            output::note(&format!("note: {option} is taken as {}, in UTC", output::time(time)));
        }
    }
}

/// The time that `--since` and `--until` choose. Either end may be open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Period {
    pub since: Option<Timestamp>,
    /// The first time that is not in the period.
    pub until: Option<Timestamp>,
}

impl Period {
    /// Finds the times that the two options mean, and notes those that were typed without a zone.
    ///
    /// # Errors
    /// The period does not end after it begins.
    pub fn resolve(since: Option<When>, until: Option<When>, now: Timestamp) -> Result<Self, Failure> {
        let period = Self::of(since, until, now);
        for (option, when, time) in [("--since", since, period.since), ("--until", until, period.until)] {
            if let (Some(when), Some(time)) = (when, time) {
                when.note_zone(option, time);
            }
        }

        if let Self { since: Some(since), until: Some(until) } = period
            && until <= since
        {
            let what =
                format!("--until {} is not after --since {}", output::time(until), output::time(since));
            return Err(Failure::usage(what, "the same command with a later --until"));
        }
        Ok(period)
    }

    fn of(since: Option<When>, until: Option<When>, now: Timestamp) -> Self {
        let since = since.map(|since| since.before(now));
        let until = match (until, since) {
            // In `--since 23:50 --until 00:10` the end is the first such time after the start.
            (Some(until @ When::TimeOfDay(_)), Some(since)) => Some(until.after(since)),
            (until, _) => until.map(|until| until.before(now)),
        };
        Self { since, until }
    }

    pub fn contains(self, time: Timestamp) -> bool {
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time < until)
    }
}

/// Parses a date with an optional time. That is in UTC, unless it has an offset, as PostgreSQL prints it.
pub fn time_of(text: &str) -> Result<Timestamp, String> {
    match parse_date(text) {
        Some(When::At(time) | When::WithoutZone(time)) => Ok(time),
        _ => Err(format!("must be a time, as in {DATE_FORMS}")),
    }
}

fn parse_date(text: &str) -> Option<When> {
    if let Ok(time) = text.replace(" UTC", "Z").parse() {
        return timestamp(time).map(When::At);
    }

    // The parser of civil times would ignore a zone in brackets.
    if text.contains('[') {
        return None;
    }
    let time = text.parse::<civil::DateTime>().ok()?;
    timestamp(jiff::tz::Offset::UTC.to_timestamp(time).ok()?).map(When::WithoutZone)
}

fn timestamp(time: jiff::Timestamp) -> Option<Timestamp> {
    u64::try_from(time.as_millisecond()).ok().map(Timestamp::from_ms)
}

/// Parses `3:10`, `03:10` or `03:10:30` to the time since midnight.
fn parse_time_of_day(text: &str) -> Option<DurationMs> {
    let text = text.trim_end_matches(" UTC").trim_end_matches('Z');
    // The parser of civil times would ignore an offset.
    if !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b':') {
        return None;
    }

    let (hour, rest) = text.split_once(':')?;
    let time = format!("{hour:0>2}:{rest}").parse::<civil::Time>().ok()?;
    let seconds = time.duration_since(civil::Time::midnight()).as_secs();
    u64::try_from(seconds).ok().map(DurationMs::from_secs)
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

    #[test]
    fn period_is_read_as_people_type_it() {
        let now = time_of("2027-01-04T03:15:00Z").expect("a time");
        for (since, until, expected) in [
            ("2027-01-04 03:10", "2027-01-04T04:20+01:00", "2027-01-04T03:10:00Z 2027-01-04T03:20:00Z"),
            ("3:10", "03:20", "2027-01-04T03:10:00Z 2027-01-04T03:20:00Z"),
            ("23:50", "00:10:30", "2027-01-03T23:50:00Z 2027-01-04T00:10:30Z"),
            ("2027-01-02", "03:10", "2027-01-02T00:00:00Z 2027-01-02T03:10:00Z"),
            ("2027-01-04 01:00:00 UTC", "1h", "2027-01-04T01:00:00Z 2027-01-04T02:15:00Z"),
        ] {
            let period = Period::of(since.parse().ok(), until.parse().ok(), now);
            let ends = [period.since, period.until].map(|time| output::time(time.expect(expected)));
            assert_eq!(ends.join(" "), expected);
        }
    }

    #[test]
    fn zone_that_would_be_ignored_is_refused() {
        for bad in ["03:10+01:00", "2027-01-04T03:10[Europe/Berlin]", "10", "25:00"] {
            assert!(bad.parse::<When>().is_err(), "{bad}");
        }
    }
}
