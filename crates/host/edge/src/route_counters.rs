//! What an edge counts and learns about a route, across plans.

use crate::{answers::RouteAnswers, password_guesses::Guesses, relay::Side, robots::RobotsAnswers};
use holdfast_os::metrics::Histogram;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};

/// Who has sent the first bytes on the connections of a route.
#[derive(Debug, Default)]
pub struct FirstSpeakers(AtomicU8);

impl FirstSpeakers {
    /// Notes it for one connection.
    pub fn record(&self, side: Side) {
        self.0.fetch_or(1 << side as u8, Relaxed);
    }

    /// Whether it was always the client. Once a backend has spoken first this stays false, so only the connections
    /// until then can wait for a delayed handshake ([`crate::backend_connect::dial`]).
    pub fn is_client(&self) -> bool {
        self.0.load(Relaxed) == 1 << Side::Client as u8
    }
}

/// The counters of one route.
#[derive(Debug, Default)]
pub struct RouteCounters {
    /// The index of the backend that is tried first by the next connection.
    pub next: AtomicUsize,
    /// Connections carried to a backend.
    pub carried: AtomicU64,
    /// Connections closed because no backend accepted them.
    pub closed: AtomicU64,
    /// Requests whose client has left without a response while the app hung.
    pub unanswered: AtomicU64,
    /// Who speaks first.
    pub first_speakers: FirstSpeakers,
    /// Requests in progress.
    pub in_progress: AtomicU32,
    /// Responses with a status of 1xx to 5xx.
    pub responses: [AtomicU64; 5],
    /// Requests that got the maintenance page. They are not among the responses.
    pub maintenance_pages: AtomicU64,
    /// Requests that the edge has answered for a sleeping app. They are not among the responses.
    pub sleep_answers: AtomicU64,
    /// The time from the head of a request to that of its response.
    pub latency: Histogram,
    /// What its instances have answered lately.
    pub answers: Mutex<RouteAnswers>,
    /// The recent guesses at its password.
    pub guesses: Mutex<Guesses>,
    /// What its app has last answered for `/robots.txt`.
    pub robots: Mutex<RobotsAnswers>,
}

impl RouteCounters {
    /// Counts a response. A status above 599 counts as a server error (RFC 9110, 15).
    pub fn count_response(&self, status: u16) {
        self.responses[usize::from(status / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assumes_client_first_until_a_backend_sends_first() {
        let speakers = FirstSpeakers::default();
        assert!(!speakers.is_client());
        speakers.record(Side::Client);
        assert!(speakers.is_client());
        speakers.record(Side::Backend);
        speakers.record(Side::Client);
        assert!(!speakers.is_client());
    }
}
