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
use crate::Head;
use holdfast_types::{EventId, Index, Timestamp};
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

/// How many leader answers are remembered while their events are not readable here yet.
const AWAITED: usize = 64;
/// Tolerated difference between the two clocks without a suspend.
const ASIDE: Duration = Duration::from_millis(100);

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
    /// The same for a leader whose release does not know health checks, taken from its appends.
    appended: Option<(Index, Instant)>,
    /// Both clocks at the last comparison.
    clocks: Option<(Timestamp, Instant)>,
    /// When a suspend of this machine was last detected.
    woke: Option<Instant>,
}

impl LeaderContacts {
    /// Notes that a leader, confirmed by a majority, had committed at most up to `event` when it was
    /// asked.
    fn tell(&mut self, requested_at: Instant, event: EventId) {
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
        if self.awaited.len() > AWAITED {
            self.awaited.remove(1);
        }
    }

    /// Notes the commit index in an append of a leader that does not know health checks.
    fn append(&mut self, at: Instant, committed: Index, head: Head) {
        self.last = Some(at);
        let appended = *self.appended.get_or_insert((committed, at));
        if committed <= head.index {
            self.appended = None;
            self.tell(at, head.event);
        } else if appended.0 <= head.index {
            self.appended = Some((committed, at));
            self.tell(appended.1, head.event);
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
        if Duration::from(steady.since(before)) > now.saturating_duration_since(at) + ASIDE {
            *self = Self { clocks: Some((steady, now)), woke: Some(now), ..Self::default() };
        }
    }
}

impl ClusterLog {
    /// The time as of which reads up to this event contain everything acknowledged. `None` if
    /// unknown, as after a start or a suspend. Call it before reading. Cheap enough for every read.
    pub fn current(&self, readable: EventId) -> Option<Instant> {
        let now = Instant::now();
        let known = self.heard(|heard| heard.current(readable));
        let head = self.0.log.head();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A single voter is always current once it has committed an entry of its term; before
        // that, its log may contain more.
        let is_alone = metrics.state == ServerState::Leader
            && metrics.vote.leader_id.term == head.term.get()
            && metrics.membership_config.membership().voter_ids().eq([self.node()]);
        if is_alone && readable >= head.event { Some(now) } else { known }
    }

    /// The time since then; `None` if the machine was suspended in between.
    pub fn elapsed(&self, since: Instant) -> Option<Duration> {
        let woke = self.heard(|heard| heard.woke);
        woke.is_none_or(|woke| since > woke).then(|| since.elapsed())
    }

    /// The maximum age of reads up to this event; `None` if unknown.
    pub fn age(&self, readable: EventId) -> Option<Duration> {
        self.elapsed(self.current(readable)?)
    }

    /// Time since the last request to a leader that a majority has confirmed.
    pub(super) fn heard_leader(&self) -> Option<Duration> {
        self.heard(|heard| heard.last).map(|at| at.elapsed())
    }

    /// See [`LeaderContacts::tell`].
    pub(super) fn hear(&self, requested_at: Instant, event: EventId) {
        self.heard(|heard| heard.tell(requested_at, event));
    }

    /// See [`LeaderContacts::append`].
    pub(super) fn hear_append(&self, at: Instant, committed: Index) {
        let head = self.0.log.head();
        self.heard(|heard| heard.append(at, committed, head));
    }

    fn heard<T>(&self, look: impl FnOnce(&mut LeaderContacts) -> T) -> T {
        let mut heard = lock(&self.0.heard);
        heard.compare(self.0.clock.steady(), Instant::now());
        look(&mut heard)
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
        let (mut heard, begun) = (LeaderContacts::default(), Instant::now());
        assert_eq!(heard.current(event(100)), None, "nobody was asked");
        heard.tell(begun, event(7));
        assert_eq!(heard.current(event(6)), None, "event 7 cannot be read yet");
        // More is committed before it has caught up: continuous writes.
        heard.tell(begun + ms(250), event(9));
        heard.tell(begun + ms(500), event(12));
        assert_eq!(heard.current(event(8)), Some(begun));
        assert_eq!(heard.current(event(12)), Some(begun + ms(500)));
        assert_eq!(heard.current(event(13)), Some(begun + ms(500)), "nothing newer was told");
        // An answer that waited in a buffer is not newer than its request.
        heard.tell(begun + ms(100), event(13));
        assert_eq!((heard.current(event(13)), heard.last), (Some(begun + ms(500)), Some(begun + ms(500))));
    }

    #[test]
    fn lagging_member_keeps_oldest_awaited_commit() {
        let (mut heard, begun) = (LeaderContacts::default(), Instant::now());
        for step in 0..1000 {
            heard.tell(begun + ms(step), event(10 + step));
        }
        assert_eq!(heard.awaited.len(), AWAITED);
        assert_eq!(heard.current(event(10)), Some(begun));
        assert_eq!(heard.current(event(1009)), Some(begun + ms(999)));
    }

    #[test]
    fn suspend_invalidates_read_age() {
        let (mut heard, begun, steady) =
            (LeaderContacts::default(), Instant::now(), Timestamp::from_ms(1_000_000));
        heard.compare(steady, begun);
        heard.tell(begun, event(7));
        heard.compare(Timestamp::from_ms(1_000_260), begun + ms(200));
        assert_eq!(heard.current(event(7)), Some(begun), "both clocks went on");
        heard.compare(Timestamp::from_ms(4_600_000), begun + ms(300));
        assert_eq!(heard.current(event(7)), None);
        heard.tell(begun + ms(250), event(7));
        assert_eq!(heard.current(event(7)), None, "asked before");
        heard.tell(begun + ms(310), event(7));
        assert_eq!(heard.current(event(7)), Some(begun + ms(310)));
    }

    #[test]
    fn read_age_uses_appends_without_health_checks() {
        let (mut heard, begun) = (LeaderContacts::default(), Instant::now());
        let log = crate::MemoryLog::new();
        let head =
            |index, last| Head { index: Index::new(index), event: event(last), ..crate::Log::head(&log) };
        heard.append(begun, Index::new(5), head(3, 2));
        heard.append(begun + ms(20), Index::new(8), head(4, 3));
        assert_eq!(heard.current(event(3)), None);
        heard.append(begun + ms(40), Index::new(9), head(6, 5));
        assert_eq!(heard.current(event(5)), Some(begun));
        heard.append(begun + ms(60), Index::new(9), head(9, 8));
        assert_eq!(heard.current(event(8)), Some(begun + ms(60)));
    }
}
