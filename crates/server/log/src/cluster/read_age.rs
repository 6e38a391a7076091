//! Determines the maximum age of reads on this member.
//!
//! ```text
//!   request ─► leader, confirmed by a majority: event 7 is the last committed one ─► event 7 is readable here
//!      └───────────────────── reads are at most as old as the request ◄──────────────────────┘
//! ```
//!
//! All times are those of the requests, not of the answers: this process may have been stopped in between. A suspend of the
//! machine stops the monotonic clock. It is detected with a clock that continues, and discards what was known. If a
//! hypervisor pauses the machine, both clocks may stop; then the age is too small until the next health check
//! ([`holdfast_types::limits::MEMBER_HEALTH_CHECK_INTERVAL`]).

use super::log::{ClusterLog, lock};
use holdfast_types::{EventId, Timestamp};
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

/// How many leader answers are remembered while their events are not readable here yet.
const MAX_AWAITED: usize = 64;
/// Tolerated difference between the two clocks without a suspend.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// Contacts with leaders.
#[derive(Debug, Default)]
pub(super) struct LeaderContacts {
    /// When the last request was sent to a leader that a majority has confirmed since.
    last: Option<Instant>,
    /// The time as of which reads here are complete.
    current: Option<Instant>,
    /// Committed events reported by leaders that are not readable here yet, with the time of the
    /// request.
    awaited: VecDeque<(EventId, Instant)>,
    /// Both clocks at the last comparison.
    clocks: Option<(Timestamp, Instant)>,
    /// When a suspend of this machine was last detected.
    woke: Option<Instant>,
}

impl LeaderContacts {
    /// Notes that a leader, confirmed by a majority, had committed at most up to `event` when it was
    /// asked.
    fn record(&mut self, requested_at: Instant, event: EventId) {
        if self.woke.is_some_and(|woke| requested_at <= woke) {
            return;
        }
        self.last = self.last.max(Some(requested_at));
        match self.awaited.back_mut() {
            Some((last, at)) if *last >= event => *at = requested_at.max(*at),
            _ => self.awaited.push_back((event, requested_at)),
        }
        // Under continuous writes a follower never has all of the latest answer, so the oldest one
        // is kept.
        if self.awaited.len() > MAX_AWAITED {
            self.awaited.remove(1);
        }
    }

    /// The time as of which reads up to this event are complete.
    fn current(&mut self, readable: EventId) -> Option<Instant> {
        while let Some((_, at)) = self.awaited.pop_front_if(|(event, _)| *event <= readable) {
            self.current = self.current.max(Some(at));
        }
        self.current
    }

    /// Discards everything known from before a suspend.
    fn compare(&mut self, steady: Timestamp, now: Instant) {
        let (before, at) = *self.clocks.get_or_insert((steady, now));
        if Duration::from(steady.since(before)) > now.saturating_duration_since(at) + CLOCK_TOLERANCE {
            *self = Self { clocks: Some((steady, now)), woke: Some(now), ..Self::default() };
        }
    }
}

impl ClusterLog {
    /// The time as of which reads up to this event contain everything acknowledged. `None` if
    /// unknown, as after a start or a suspend. Call it before reading. Cheap enough for every read.
    pub fn current(&self, readable: EventId) -> Option<Instant> {
        let now = Instant::now();
        let last_contact = self.with_contacts(|contacts| contacts.current(readable));
        let head = self.0.log.head();
        let metrics = self.0.backend.metrics();
        let metrics = metrics.borrow_watched();
        // A single voter is always current once it has committed an entry of its term; before
        // that, its log may contain more.
        let is_alone = metrics.state == ServerState::Leader
            && metrics.vote.leader_id.term == head.term.get()
            && metrics.membership_config.membership().voter_ids().eq([self.node()]);
        if is_alone && readable >= head.event { Some(now) } else { last_contact }
    }

    /// The time since then; `None` if the machine was suspended in between.
    pub fn elapsed(&self, since: Instant) -> Option<Duration> {
        let woke = self.with_contacts(|contacts| contacts.woke);
        woke.is_none_or(|woke| since > woke).then(|| since.elapsed())
    }

    /// The maximum age of reads up to this event; `None` if unknown.
    pub fn age(&self, readable: EventId) -> Option<Duration> {
        self.elapsed(self.current(readable)?)
    }

    /// Time since the last request to a leader that a majority has confirmed.
    pub(super) fn since_leader_contact(&self) -> Option<Duration> {
        self.with_contacts(|contacts| contacts.last).map(|at| at.elapsed())
    }

    /// See [`LeaderContacts::record`].
    pub(super) fn record_contact(&self, requested_at: Instant, event: EventId) {
        self.with_contacts(|contacts| contacts.record(requested_at, event));
    }

    fn with_contacts<T>(&self, f: impl FnOnce(&mut LeaderContacts) -> T) -> T {
        let mut contacts = lock(&self.0.leader_contacts);
        contacts.compare(self.0.clock.steady(), Instant::now());
        f(&mut contacts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const fn event(event: u64) -> EventId {
        EventId::new(event)
    }

    #[test]
    fn read_age_is_measured_from_request_time() {
        let mut contacts = LeaderContacts::default();
        let begun = Instant::now();
        assert_eq!(contacts.current(event(100)), None, "no contact yet");
        contacts.record(begun, event(7));
        assert_eq!(contacts.current(event(6)), None, "event 7 cannot be read yet");
        // More is committed before it has caught up: continuous writes.
        contacts.record(begun + ms(250), event(9));
        contacts.record(begun + ms(500), event(12));
        assert_eq!(contacts.current(event(8)), Some(begun));
        assert_eq!(contacts.current(event(12)), Some(begun + ms(500)));
        assert_eq!(contacts.current(event(13)), Some(begun + ms(500)), "no newer contact");
        // An answer that waited in a buffer is not newer than its request.
        contacts.record(begun + ms(100), event(13));
        assert_eq!(
            (contacts.current(event(13)), contacts.last),
            (Some(begun + ms(500)), Some(begun + ms(500)))
        );
    }

    #[test]
    fn lagging_member_keeps_oldest_awaited_commit() {
        let mut contacts = LeaderContacts::default();
        let begun = Instant::now();
        for step in 0..1000 {
            contacts.record(begun + ms(step), event(10 + step));
        }
        assert_eq!(contacts.awaited.len(), MAX_AWAITED);
        assert_eq!(contacts.current(event(10)), Some(begun));
        assert_eq!(contacts.current(event(1009)), Some(begun + ms(999)));
    }

    #[test]
    fn suspend_invalidates_read_age() {
        let mut contacts = LeaderContacts::default();
        let begun = Instant::now();
        let steady = Timestamp::from_ms(1_000_000);
        contacts.compare(steady, begun);
        contacts.record(begun, event(7));
        contacts.compare(Timestamp::from_ms(1_000_260), begun + ms(200));
        assert_eq!(contacts.current(event(7)), Some(begun), "both clocks went on");
        contacts.compare(Timestamp::from_ms(4_600_000), begun + ms(300));
        assert_eq!(contacts.current(event(7)), None);
        contacts.record(begun + ms(250), event(7));
        assert_eq!(contacts.current(event(7)), None, "requested before the suspend");
        contacts.record(begun + ms(310), event(7));
        assert_eq!(contacts.current(event(7)), Some(begun + ms(310)));
    }
}
