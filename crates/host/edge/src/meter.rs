//! The counters of the whole edge, which its metrics show.

use crate::connection_labels::{Outcome, Source};
use holdfast_os::share;
use holdfast_types::RouteId;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Failed requests that an edge writes to its own log in one second.
const HTTP_ERROR_LOGS_PER_SECOND: u64 = 20;
/// The status codes of requests that get no route.
pub(crate) const REFUSALS: [u16; 5] = [400, 403, 404, 421, 501];

/// The counters of the whole edge.
#[derive(Debug, Default)]
pub struct Meter {
    pub accepted_tls: AtomicU64,
    pub accepted_tcp: AtomicU64,
    pub accepted_http: AtomicU64,
    /// Requests that got no route, by the places of their status in [`REFUSALS`].
    pub refused: [AtomicU64; REFUSALS.len()],
    /// The second of the last report of a failed request, and the routes of the reports in that second.
    reports: Mutex<(u64, Vec<RouteId>)>,
    ended: [AtomicU64; Outcome::ALL.len()],
    /// How often a host fell silent.
    pub host_ejections: AtomicU64,
    /// Plans put in effect.
    pub plans: AtomicU64,
    /// Plans refused: older, of another cluster, or not storable.
    pub plans_refused: AtomicU64,
    /// Parts of the plan in effect that were left out.
    pub left_out: AtomicU64,
    /// Ports of the plan that are not listened on (yet).
    pub ports_waiting: AtomicU64,
    /// Whether the control plane answers: 1 or 0.
    pub control_linked: AtomicU64,
    /// When the control plane answered last, in the clock of the active table; 0: never since the start.
    pub answered_ms: AtomicU64,
}

impl Meter {
    /// Counts an accepted connection.
    pub fn count_accepted(&self, source: Source) {
        let counter = match source {
            Source::Tls => &self.accepted_tls,
            Source::Tcp(_) => &self.accepted_tcp,
            Source::Http => &self.accepted_http,
        };
        counter.fetch_add(1, Relaxed);
    }

    /// Counts a request that got no route.
    pub fn count_refused(&self, status: u16) {
        if let Some(index) = REFUSALS.iter().position(|known| *known == status) {
            self.refused[index].fetch_add(1, Relaxed);
        }
    }

    /// Whether one more failed request of a route may be written to the log.
    pub fn may_report(&self, route: RouteId, now_ms: u64) -> bool {
        let mut reports = self.reports.lock();
        let (second, routes) = &mut *reports;
        if std::mem::replace(second, now_ms / 1000) != now_ms / 1000 {
            routes.clear();
        }
        let held = routes.iter().filter(|other| **other == route).count() as u64;
        let may = held < share(held, HTTP_ERROR_LOGS_PER_SECOND - routes.len() as u64);
        routes.extend(may.then_some(route));
        may
    }

    /// Counts a connection that has ended.
    pub fn count_ended(&self, outcome: Outcome) {
        self.ended[outcome as usize].fetch_add(1, Relaxed);
    }

    /// The number of connections with this outcome.
    pub fn count(&self, outcome: Outcome) -> u64 {
        self.ended[outcome as usize].load(Relaxed)
    }
}
