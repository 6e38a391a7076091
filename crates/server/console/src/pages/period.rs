//! The period that the parameters `since` and `until` of a page choose, for logs and graphs.

use crate::page_context::PageContext;
use holdfast_types::Timestamp;

/// The names of the parameters. Their values are milliseconds since 1970.
pub(crate) const PARAMS: [&str; 2] = ["since", "until"];

/// The time from `since` up to but not including `until`. Either end may be open.
#[derive(Clone, Copy, Default)]
pub(crate) struct Period {
    pub(crate) since: Option<Timestamp>,
    pub(crate) until: Option<Timestamp>,
}

impl Period {
    pub(crate) fn of(page: &PageContext) -> Self {
        let [since, until] = PARAMS.map(|name| page.url.time(name));
        Self { since, until }
    }

    /// The ends that are set, each with the name of its parameter.
    pub(crate) fn ends(self) -> impl Iterator<Item = (&'static str, Timestamp)> {
        PARAMS.into_iter().zip([self.since, self.until]).filter_map(|(name, time)| Some((name, time?)))
    }

    /// The period in words; none if both ends are open.
    pub(crate) fn title(self) -> Option<String> {
        Some(match (self.since.map(utc_time_text), self.until.map(utc_time_text)) {
            (Some(since), Some(until)) => format!("{since} to {until} UTC"),
            (Some(since), None) => format!("Since {since} UTC"),
            (None, Some(until)) => format!("Until {until} UTC"),
            (None, None) => return None,
        })
    }
}

/// Month, day and time in UTC.
pub(crate) fn utc_time_text(at: Timestamp) -> String {
    at.to_string().get(5..19).unwrap_or_default().replace('T', " ")
}
