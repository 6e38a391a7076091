//! Cron schedules in a time zone.
//!
//! A time of day that a clock change skips fires when the gap ends, and one that it repeats fires the first time. A
//! schedule with `*` or a step in its minute or hour follows real time through both.

use crate::Timestamp;
use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Seconds, Year},
};
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// A cron expression with its time zone.
#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

/// Parses five fields, or a nickname such as `@daily`.
pub(super) fn cron(text: &str) -> Result<Cron, croner::CronError> {
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(text)
}

/// An IANA time zone, or UTC for none. The rules are those built into the program, so no host's files matter.
pub(super) fn zone(name: Option<&str>) -> Option<TimeZone> {
    name.map_or(Some(TimeZone::UTC), |name| TimeZoneDatabase::bundled().get(name).ok())
}

impl Schedule {
    pub(super) const fn new(cron: Cron, zone: TimeZone) -> Self {
        Self { cron, zone }
    }

    /// The first instant after a time; none if there is none.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let start = jiff::Timestamp::from_second((after.as_ms() / 1000).cast_signed()).ok()?;
        let next = self.cron.find_next_occurrence(&start.to_zoned_datetime(self.zone.clone()), false).ok()?;
        Some(Timestamp::from_ms(u64::try_from(next.timestamp().as_millisecond()).ok()?))
    }
}
