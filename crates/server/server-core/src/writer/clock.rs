//! The clock of a server.
//!
//! ```text
//!   clocks of a majority ──▶ cluster time ──┬─▶ now ──▶ what is decided: tokens, leases, schedules, deadlines
//!   time of the newest event (log time) ────┘            └──▶ the next event's time
//! ```
//! The log's time never goes back. While it is ahead of the clocks it advances by itself; slower if it is only a
//! little ahead, until the clocks catch up. If it is far ahead, a clock was wrong when the newest event was written:
//! the leader corrects the log's time once the clocks agree and run steadily.

use super::{Core, StartError, replay};
use holdfast_domain::{Actor, ClusterCommand, Command, Event, SpentRequests};
use holdfast_types::{DurationMs, EventId, Timestamp, limits};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// How long a write waits for a leader while there is none.
pub const LEADER_WAIT: DurationMs = DurationMs::from_secs(2);
/// How long clocks must run without a jump before the log's time is set back to them.
pub const CLOCK_STABLE_PERIOD: DurationMs = DurationMs::from_secs(10);
/// Request ids with evicted verdicts that a time correction lists; the request horizon rejects any others.
const EVICTED_REQUEST_IDS_MAX: usize = 50_000;
/// Interval between checks of the clocks.
const INTERVAL: Duration = Duration::from_millis(500);

/// The clocks of the members and the time of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The clocks of all members.
    pub all: holdfast_log::Clocks,
    /// The time of the newest event.
    pub log: Timestamp,
}

impl Clocks {
    /// The time of a majority; this member's own clock while too few are known.
    pub fn time(&self) -> Timestamp {
        self.all.time.unwrap_or(self.all.own)
    }

    /// How far the log's time is ahead of the clocks, if by more than [`limits::CLOCK_SKEW_MAX`]. It is corrected when a
    /// majority agrees.
    pub fn log_ahead(&self) -> Option<DurationMs> {
        let lead = self.log.since(self.all.time?);
        if lead > limits::CLOCK_SKEW_MAX { Some(lead) } else { None }
    }
}

/// Advances time from the newest event while the clocks are behind it.
#[derive(Debug, Default)]
pub(crate) struct LogClock(Option<Anchor>);

/// A starting point from which time advances.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    from: Timestamp,
    since: Instant,
    /// The lead is small enough for the clocks to catch up.
    is_slow: bool,
}

impl Anchor {
    fn time_at(&self, now: Instant) -> Timestamp {
        let elapsed_ms = now.saturating_duration_since(self.since).as_millis() as u64;
        let advance_ms = if self.is_slow { elapsed_ms / 2 } else { elapsed_ms };
        self.from.plus(DurationMs::from_ms(advance_ms))
    }
}

impl LogClock {
    /// The current time for clocks that show `clock` and a newest event at `newest`.
    pub(crate) fn now(&mut self, clock: Timestamp, newest: Timestamp, now: Instant) -> Timestamp {
        // An anchor is valid only while the newest event lies in the time that has passed since it was set.
        let anchor = self.0.filter(|anchor| (anchor.from..=anchor.time_at(now)).contains(&newest));

        let is_waiting_for_clocks =
            anchor.is_some_and(|anchor| anchor.is_slow && anchor.time_at(now) > clock);
        if clock >= newest && !is_waiting_for_clocks {
            self.0 = None;
            return clock;
        }

        let is_slow = newest.since(clock) <= limits::CLOCK_SKEW_MAX;
        let anchor = anchor.unwrap_or(Anchor { from: newest, since: now, is_slow });
        self.0 = Some(anchor);
        anchor.time_at(now)
    }
}

impl Core {
    /// The current time: that of a majority of the clocks, and never before the newest event.
    pub fn now(&self) -> Timestamp {
        self.now_after(self.state().at)
    }

    pub(super) fn now_after(&self, newest: Timestamp) -> Timestamp {
        let clocks = self.read_clocks();
        let mut log_clock = self.0.log_clock.lock();
        log_clock.now(clocks.time.unwrap_or(clocks.own), newest, Instant::now())
    }

    /// The clocks of the members and the time of the log.
    pub fn clocks(&self) -> Clocks {
        Clocks { all: self.read_clocks(), log: self.state().at }
    }

    fn read_clocks(&self) -> holdfast_log::Clocks {
        self.0.log.clocks().unwrap_or_else(|| holdfast_log::Clocks::of_one(self.0.clock.now()))
    }

    /// Waits, with a timeout, until a majority's clocks are known: after a start a member knows only its own. Returns
    /// whether they are. After a timeout it does not wait again in that epoch: on PostgreSQL a member leads without a
    /// majority.
    pub async fn wait_for_clocks(&self) -> bool {
        let authority = *self.authority().borrow();
        let has_waited = authority.is_some() && *self.0.clock_wait_timed_out_for.lock() == authority;
        let wait = if has_waited { Duration::ZERO } else { LEADER_WAIT.into() };

        let clocks_known = async {
            while self.read_clocks().time.is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let are_known = tokio::time::timeout(wait, clocks_known).await.is_ok();
        if !are_known {
            *self.0.clock_wait_timed_out_for.lock() = authority;
        }
        are_known
    }
}

/// Since when the clocks run without a jump.
#[derive(Debug, Default)]
struct Stability(Option<StableSince>);

/// The clocks and the monotonic time at the start of a period without a jump.
#[derive(Clone, Copy, Debug)]
struct StableSince {
    clock: Timestamp,
    steady: Timestamp,
}

impl Stability {
    /// For how long the clocks, which show `clock` now, have advanced like the monotonic time.
    fn update(&mut self, clock: Timestamp, steady: Timestamp) -> DurationMs {
        let start = self.0.get_or_insert(StableSince { clock, steady });
        let expected = start.clock.plus(steady.since(start.steady));
        let drift = expected.since(clock).max(clock.since(expected));
        if drift > limits::CLOCK_SKEW_MAX {
            *start = StableSince { clock, steady };
        }
        steady.since(start.steady)
    }
}

/// The last logged condition of the clocks.
#[derive(Debug, Default, PartialEq, Eq)]
struct Logged {
    is_off: bool,
    is_ahead: bool,
}

/// Watches the clocks and corrects the log's time when it is ahead of them.
pub(crate) async fn watch(core: Core) {
    let mut stability = Stability::default();
    let mut logged = Logged::default();
    loop {
        let clocks = core.clocks();
        log_changes(&clocks, &mut logged);

        let is_stable = stability.update(clocks.time(), core.steady()) >= CLOCK_STABLE_PERIOD;
        let may_correct = clocks.all.agree && !clocks.all.is_off && core.0.clock.is_set();
        if clocks.log_ahead().is_some() && may_correct && is_stable && core.leads() {
            correct_log_time(&core).await;
            // Retried later if the log does not accept it now.
            stability = Stability::default();
        }

        tokio::time::sleep(INTERVAL).await;
    }
}

fn log_changes(clocks: &Clocks, logged: &mut Logged) {
    let current = Logged { is_off: clocks.all.is_off, is_ahead: clocks.log_ahead().is_some() };
    let own = clocks.all.own;
    let cluster = clocks.time();
    let log = clocks.log;

    match (logged.is_off, current.is_off) {
        (false, true) => {
            tracing::error!(%own, %cluster, "this machine's clock differs from the other members'; this member cannot lead until it is corrected")
        }
        (true, false) => tracing::info!(%own, "this machine's clock is correct again"),
        _ => {}
    }

    match (logged.is_ahead, current.is_ahead) {
        (false, true) => {
            tracing::warn!(%log, clocks = %cluster, "the log's time is ahead of the clocks; it is corrected once the clocks agree")
        }
        (true, false) => tracing::info!(%log, "the log's time matches the clocks again"),
        _ => {}
    }

    *logged = current;
}

async fn correct_log_time(core: &Core) {
    let from = core.state().at;
    let to = core.clocks().time();

    let reader = core.clone();
    let spent = match holdfast_os::blocking(move || forgotten_requests(&reader, to)).await {
        Ok(Ok(spent)) => spent,
        Ok(Err(error)) => {
            tracing::error!(%error, "the log's time cannot be corrected");
            return;
        }
        // Shutdown.
        Err(_) => return,
    };

    let command = Command::Cluster(ClusterCommand::CorrectClock { to, spent });
    match core.submit(command, Actor::System, None).await.failure() {
        None => tracing::warn!(%from, %to, "the log's time was ahead of the clocks, and is corrected"),
        Some(why) => tracing::warn!(why, "the log's time could not be corrected yet"),
    }
}

/// The newest forgotten requests that were created after `since`. There are none unless a clock was wrong for more
/// than a day; only then the whole log is read.
fn forgotten_requests(core: &Core, mut since: Timestamp) -> Result<SpentRequests, StartError> {
    let state = core.state();
    if state.requests.forgotten() < since {
        return Ok(SpentRequests::default());
    }

    let mut ids = BTreeSet::new();
    replay(core.0.log.as_ref(), EventId::ZERO, state.head, |page| {
        for envelope in page {
            let Event::RequestDecided { request, .. } = &envelope.event else { continue };
            if request.time() < since || state.requests.get(*request).is_some() {
                continue;
            }
            ids.insert(*request);

            // A list that is too long starts later, so that it still has every request after `since`.
            if ids.len() > EVICTED_REQUEST_IDS_MAX
                && let Some(oldest) = ids.pop_first()
            {
                since = oldest.time().plus(DurationMs::from_ms(1));
                ids.retain(|id| id.time() >= since);
            }
        }
    })?;

    Ok(SpentRequests { ids: ids.into_iter().collect(), since, horizon: state.requests.horizon() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: Timestamp = Timestamp::from_ms(1_800_000_000_000);

    fn after(ms: u64) -> Timestamp {
        NOON.plus(DurationMs::from_ms(ms))
    }

    /// Times after noon that a pace tells: at each (milliseconds passed, what clocks say, the newest event).
    fn log_times(samples: &[(u64, u64, u64)]) -> Vec<u64> {
        let mut log_clock = LogClock::default();
        let started = Instant::now();
        let check = |(passed, clock, newest): &(u64, u64, u64)| {
            let now = started + Duration::from_millis(*passed);
            log_clock.now(after(*clock), after(*newest), now).since(NOON).as_ms()
        };
        samples.iter().map(check).collect()
    }

    #[test]
    fn time_follows_clocks_and_advances_while_they_lag() {
        let day = 24 * 3600 * 1000;
        assert_eq!(log_times(&[(0, 0, 0), (5, 5, 0), (6, 3, 0)]), [0, 5, 3], "clocks lead");
        let ahead = [(0, 0, day), (100, 100, day), (200, 200, day + 100), (300, 300, day + 100)];
        assert_eq!(log_times(&ahead), [day, day + 100, day + 200, day + 300]);
        let corrected = [(0, 0, day), (100, 100, day), (200, 200, 150), (300, 300, 150)];
        assert_eq!(log_times(&corrected), [day, day + 100, 200, 300]);
    }

    #[test]
    fn log_slightly_ahead_waits_for_clocks_monotonically() {
        let samples: Vec<_> = (0..6).map(|nth| (nth * 1000, nth * 1000, 2000)).collect();
        assert_eq!(log_times(&samples), [2000, 2500, 3000, 3500, 4000, 5000]);
        // Writing all the time changes nothing.
        let busy =
            [(0, 0, 2000), (1000, 1000, 2000), (2000, 2000, 2500), (3000, 3000, 3000), (5000, 5000, 3500)];
        assert_eq!(log_times(&busy), [2000, 2500, 3000, 3500, 5000]);
    }

    #[test]
    fn clocks_are_stable_since_their_last_jump() {
        let mut steady = Stability::default();
        let mut check = |clock: u64, passed: u64| steady.update(after(clock), after(passed)).as_ms();
        assert_eq!((check(90_000, 0), check(97_000, 7_000), check(98_100, 8_000)), (0, 7_000, 8_000));
        assert_eq!((check(9_000, 9_000), check(19_000, 19_000)), (0, 10_000), "it was set back");
        assert_eq!(check(40_000, 20_000), 0, "it was set ahead");
    }
}
