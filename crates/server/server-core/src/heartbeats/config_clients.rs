//! Heartbeats of configuration clients: their release and condition. Kept in the leader's memory.
//!
//! Invariant: the first reporter of a client owns it until the client is silent for too long. Only a node with the
//! client's name may take it over.

use super::{CONFIG_CLIENTS, CONFIG_CLIENTS_PER_CALLER_MAX, ClockJump};
use holdfast_domain::{
    Actor,
    plan::{ClientReport, ClientReports},
};
use holdfast_types::{ClientId, DurationMs, NamespaceId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A heartbeat expires after this time.
const CONFIG_HEARTBEAT_TTL: DurationMs = DurationMs::from_secs(120);

/// The newest heartbeat of every client.
#[derive(Debug)]
pub struct ConfigClients(Mutex<Reported>);

#[derive(Debug)]
struct Reported {
    fleet: ClientReports,
    /// The number of clients.
    count: usize,
    /// The number of clients by reporter.
    by_reporter: BTreeMap<Actor, usize>,
}

/// Why a heartbeat is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportError {
    /// Another reporter owns the client.
    OtherReporter,
    /// The reporter has too many clients.
    TooManyForReporter,
    /// There are too many clients.
    TooMany,
}

impl Reported {
    fn since(now: Timestamp) -> Self {
        Self {
            fleet: ClientReports { since: now, ..ClientReports::default() },
            count: 0,
            by_reporter: BTreeMap::new(),
        }
    }

    /// Drops clients that were silent for too long.
    fn forget(&mut self, now: Timestamp) {
        let cutoff = now.minus(CONFIG_HEARTBEAT_TTL);
        self.fleet.reports.retain(|_, clients| {
            clients.retain(|_, report| report.at >= cutoff);
            !clients.is_empty()
        });

        self.count = self.fleet.reports.values().map(|clients| clients.len()).sum();
        self.by_reporter.clear();
        for report in self.fleet.reports.values().flat_map(|clients| clients.values()) {
            *self.by_reporter.entry(report.by).or_default() += 1;
        }
    }

    /// Subtracts a removed client.
    fn subtract(&mut self, report: &ClientReport) {
        self.count -= 1;
        if let Some(count) = self.by_reporter.get_mut(&report.by) {
            *count -= 1;
        }
    }

    fn has_too_many_clients(&self, reporter: Actor) -> bool {
        self.by_reporter.get(&reporter).is_some_and(|count| *count >= CONFIG_CLIENTS_PER_CALLER_MAX)
    }

    /// Makes room for a client that is new to its reporter, within the reporter's limit and the server's.
    fn make_room(&mut self, namespace: NamespaceId, report: &ClientReport) -> Result<(), ReportError> {
        if self.count >= CONFIG_CLIENTS || self.has_too_many_clients(report.by) {
            self.forget(report.at);
        }

        if self.has_too_many_clients(report.by) {
            return Err(ReportError::TooManyForReporter);
        }
        if self.count >= CONFIG_CLIENTS && !self.evict_for(namespace) {
            return Err(ReportError::TooMany);
        }
        Ok(())
    }

    /// Removes a client of the largest namespace for one of a smaller namespace, so that one namespace cannot use up
    /// the limit.
    fn evict_for(&mut self, namespace: NamespaceId) -> bool {
        let own_count = self.fleet.reports.get(&namespace).map_or(0, |clients| clients.len());
        let Some(largest) = self.fleet.reports.values_mut().max_by_key(|clients| clients.len()) else {
            return false;
        };
        if largest.len() <= own_count + 1 {
            return false;
        }

        if let Some((_, report)) = largest.pop_last() {
            self.subtract(&report);
        }
        true
    }
}

impl ConfigClients {
    /// No heartbeats yet; listening since `now`.
    pub fn new(now: Timestamp) -> Self {
        Self(Mutex::new(Reported::since(now)))
    }

    /// Forgets everything: clients reported to another leader meanwhile.
    pub fn reset(&self, now: Timestamp) {
        *self.0.lock() = Reported::since(now);
    }

    /// Keeps the ages of all heartbeats when the clock was set.
    pub(super) fn keep_ages(&self, jump: ClockJump) {
        let mut reported = self.0.lock();
        jump.shift(&mut reported.fleet.since);
        for report in reported.fleet.reports.values_mut().flat_map(|clients| clients.values_mut()) {
            jump.shift(&mut report.since);
            jump.shift(&mut report.at);
        }
    }

    /// Records a heartbeat.
    ///
    /// # Errors
    /// The client is owned by another reporter, or there are too many.
    pub fn record(
        &self,
        namespace: NamespaceId,
        client: ClientId,
        report: ClientReport,
    ) -> Result<(), ReportError> {
        let mut reported = self.0.lock();
        let previous = reported.fleet.reports.get(&namespace).and_then(|clients| clients.get(&client));

        let since = if let Some(previous) = previous
            && previous.by == report.by
        {
            previous.since
        } else {
            // Only a node may take over a client whose owner still reports.
            let has_owner =
                previous.is_some_and(|previous| previous.at >= report.at.minus(CONFIG_HEARTBEAT_TTL));
            if has_owner && !matches!(report.by, Actor::Node(_)) {
                return Err(ReportError::OtherReporter);
            }
            reported.make_room(namespace, &report)?;
            report.at
        };

        reported.count += 1;
        *reported.by_reporter.entry(report.by).or_default() += 1;
        let clients = reported.fleet.reports.entry(namespace).or_default();
        if let Some(replaced) = clients.insert(client, ClientReport { since, ..report }) {
            reported.subtract(&replaced);
        }
        Ok(())
    }

    /// Calls `read` with all clients that are recent enough.
    pub fn with_recent<T>(&self, now: Timestamp, read: impl FnOnce(&ClientReports) -> T) -> T {
        let mut reported = self.0.lock();
        reported.forget(now);
        read(&reported.fleet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::TokenId;

    fn heartbeat(
        clients: &ConfigClients,
        by: u128,
        namespace: u128,
        nth: usize,
        at: Timestamp,
    ) -> Result<(), ReportError> {
        let client = format!("c{nth}").parse().expect("an id");
        let by = Actor::Token(TokenId::from_u128(by));
        let event = holdfast_types::EventId::ZERO;
        let report = ClientReport { by, since: at, at, event, release: 1, trouble: None, stays: false };
        clients.record(NamespaceId::from_u128(namespace), client, report)
    }

    fn count(clients: &ConfigClients, now: Timestamp) -> usize {
        clients.with_recent(now, |fleet| fleet.reports.values().map(|all| all.len()).sum())
    }

    #[test]
    fn stale_clients_expire_and_count_is_bounded() {
        let clients = ConfigClients::new(Timestamp::ZERO);
        let late = Timestamp::ZERO.plus(CONFIG_HEARTBEAT_TTL);
        let token_of = |nth: usize| 1 + (nth / CONFIG_CLIENTS_PER_CALLER_MAX) as u128;
        for nth in 0..CONFIG_CLIENTS {
            assert_eq!(heartbeat(&clients, token_of(nth), 1, nth, Timestamp::ZERO), Ok(()), "{nth}");
        }
        let next = CONFIG_CLIENTS;
        assert_eq!(heartbeat(&clients, 3, 1, next, late), Err(ReportError::TooMany), "none expired");
        assert_eq!(heartbeat(&clients, 1, 1, 0, late), Ok(()), "a known client is accepted");
        assert_eq!(heartbeat(&clients, 3, 2, 0, late), Ok(()), "another namespace is not starved");
        assert_eq!(count(&clients, late), CONFIG_CLIENTS);
        let later = late.plus(holdfast_types::DurationMs::from_ms(1));
        assert_eq!(heartbeat(&clients, 3, 1, next, later), Ok(()));
        assert_eq!(count(&clients, later), 3);
    }

    #[test]
    fn token_cannot_report_for_others_or_exceed_client_quota() {
        let clients = ConfigClients::new(Timestamp::ZERO);
        let late = Timestamp::ZERO.plus(CONFIG_HEARTBEAT_TTL);
        let later = late.plus(holdfast_types::DurationMs::from_ms(1));
        assert_eq!(heartbeat(&clients, 1, 1, 0, Timestamp::ZERO), Ok(()));
        assert_eq!(heartbeat(&clients, 2, 1, 0, late), Err(ReportError::OtherReporter));
        assert_eq!(heartbeat(&clients, 2, 2, 0, late), Ok(()), "in another namespace it is another client");
        assert_eq!(heartbeat(&clients, 2, 1, 0, later), Ok(()), "an expired client can be taken over");
        assert_eq!(heartbeat(&clients, 1, 1, 0, later), Err(ReportError::OtherReporter));
        for nth in 2..CONFIG_CLIENTS_PER_CALLER_MAX {
            assert_eq!(heartbeat(&clients, 2, 1, nth, later), Ok(()), "{nth}");
        }
        let more = CONFIG_CLIENTS_PER_CALLER_MAX;
        assert_eq!(heartbeat(&clients, 2, 1, more, later), Err(ReportError::TooManyForReporter));
        assert_eq!(heartbeat(&clients, 1, 1, more, later), Ok(()), "others are heard");
        assert_eq!(heartbeat(&clients, 2, 1, 0, later), Ok(()), "its existing clients are accepted");
    }
}
