//! Finds out that a starting app listens elsewhere than on the port of its HTTP route, so that its deploy can fail early.
//!
//! Many apps open a side port first, and their real port later. So another port counts only if all of this is true:
//!
//! - Its number is not known as that of metrics, a debugger or a database.
//! - It has been open for a while, in which the instance was idle. An app that is still starting uses the processor.
//! - It answers HTTP. That is tried last, because other servers log a request that they do not understand.
//! - The grace period of the health check is over, or the check has passed.
//!
//! The agent only reports the finding, and the instance runs on.

use super::{FIRST_EPHEMERAL_PORT, Prober};
use crate::probe::protocol;
use holdfast_types::{
    DurationMs,
    manifest::HttpVersion,
    web_port::{self, WrongPort},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The time between two looks at the sockets.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long an idle instance must have listened on a usual port of web apps.
const USUAL_PORT_WAIT: Duration = Duration::from_secs(4);
/// The same for any other port. It is also the time before a port that has not answered is tried again.
const OTHER_PORT_WAIT: Duration = Duration::from_secs(20);
/// An instance is idle while it uses less processor time than this between two looks.
const IDLE_CPU_TIME: Duration = Duration::from_millis(200);
/// How long a port may take to answer.
const ANSWER_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// The sockets of an instance that are watched.
const SOCKETS_MAX: usize = 8;
/// How long after its start an instance is watched.
const WATCH_TIME_MAX: Duration = Duration::from_secs(1800);

/// What the probes and the watch of one run tell each other.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Whether the health check has passed.
    pub(super) was_ready: bool,
    /// The finding, also while the grace period keeps it from being reported.
    pub(super) finding: Option<WrongPort>,
}

/// The sockets that may be the app's real one, each with the time at which it is due to be tried.
#[derive(Debug)]
struct Suspects {
    /// The port of the route.
    expected: u16,
    due: BTreeMap<SocketAddr, Instant>,
}

impl Suspects {
    /// Records the sockets that are open now.
    fn update(&mut self, open: &[SocketAddr], now: Instant) {
        self.due.retain(|address, _| open.contains(address));
        for address in open {
            if self.due.len() < SOCKETS_MAX
                && let Some(wait) = self.wait_for(*address)
            {
                self.due.entry(*address).or_insert(now + wait);
            }
        }
    }

    /// Begins each wait again, because the instance is busy.
    fn postpone(&mut self, now: Instant) {
        for (address, due) in self.due.clone() {
            let wait = self.wait_for(address).unwrap_or_default();
            self.due.insert(address, due.max(now + wait));
        }
    }

    /// How long a socket must stay open before it is tried; none for one that never counts.
    fn wait_for(&self, address: SocketAddr) -> Option<Duration> {
        let port = address.port();
        let is_other_port = port != self.expected;
        if is_other_port && (web_port::is_side_port(port) || port >= FIRST_EPHEMERAL_PORT) {
            return None;
        }

        // A server on localhost may be waiting for a proxy in the same instance.
        let may_be_behind_proxy = is_other_port && address.ip().is_loopback();
        Some(if web_port::is_usual(port) && !may_be_behind_proxy { USUAL_PORT_WAIT } else { OTHER_PORT_WAIT })
    }

    /// Returns the socket whose wait has ended first, and makes it wait again.
    fn take_due(&mut self, now: Instant) -> Option<SocketAddr> {
        let (address, due) = self.due.iter_mut().min_by_key(|(_, due)| **due)?;
        if now < *due {
            return None;
        }
        *due = now + OTHER_PORT_WAIT;
        Some(*address)
    }
}

impl Prober<'_> {
    /// Watches the sockets of an instance until the ports of its HTTP routes are open, and keeps a finding in its status.
    pub(super) async fn watch_for_wrong_port(&self, evidence: &Mutex<Evidence>) {
        for (name, routed) in &self.spec.routed {
            if routed.http.is_some()
                && let Some(port) = self.port(name)
            {
                self.watch_until_open(port, evidence).await;
            }
        }
    }

    async fn watch_until_open(&self, expected: u16, evidence: &Mutex<Evidence>) {
        let mut suspects = Suspects { expected, due: BTreeMap::new() };
        let mut last_cpu_time = self.shared.runtime.cpu_time(self.id);

        while self.started.elapsed() < WATCH_TIME_MAX {
            let Ok(ports) = self.tcp_ports() else { return };
            if ports.address_of(expected).is_ok() {
                evidence.lock().finding = None;
                self.status.lock().wrong_port = None;
                return;
            }

            let now = Instant::now();
            let mut open = ports.addresses();
            open.retain(|address| address.port() == expected || !self.is_known_port(address.port()));
            suspects.update(&open, now);

            let cpu_time = self.shared.runtime.cpu_time(self.id);
            if cpu_time.saturating_sub(last_cpu_time) >= IDLE_CPU_TIME {
                suspects.postpone(now);
            }
            last_cpu_time = cpu_time;

            // A finding ends with its socket.
            evidence
                .lock()
                .finding
                .take_if(|found| open.iter().all(|address| address.port() != found.actual));
            let has_finding = evidence.lock().finding.is_some();
            if !has_finding
                && let Some(address) = suspects.take_due(now)
                && self.answers_http(address).await
            {
                let is_only_local = address.ip().is_loopback();
                evidence.lock().finding = Some(WrongPort { expected, actual: address.port(), is_only_local });
                // Look again first, because the right port may have opened in the meantime.
                continue;
            }

            self.report_after_grace(&evidence.lock());
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Whether the manifest gives this port a purpose of its own.
    fn is_known_port(&self, port: u16) -> bool {
        self.spec.ports.values().any(|declared| *declared == port)
            || self.spec.routed.keys().any(|name| self.port(name) == Some(port))
    }

    async fn answers_http(&self, address: SocketAddr) -> bool {
        let request = async {
            let stream = self.connect(address, None).await.ok()?;
            protocol::speaks_http(stream, HttpVersion::Http1, "localhost").await.ok()
        };
        timeout(ANSWER_TIMEOUT.into(), request).await == Ok(Some(true))
    }

    fn report_after_grace(&self, evidence: &Evidence) {
        let grace = self.spec.health.as_ref().map(|health| Duration::from(health.grace)).unwrap_or_default();
        if evidence.finding.is_some() && (evidence.was_ready || self.started.elapsed() >= grace) {
            self.status.lock().wrong_port = evidence.finding;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a socket is first tried, if the instance is busy for its first seconds.
    fn first_try(socket: &str, busy_seconds: u64) -> Option<u64> {
        let open = [socket.parse().expect("an address")];
        let mut suspects = Suspects { expected: 8080, due: BTreeMap::new() };
        let start = Instant::now();

        for second in 0..120 {
            let now = start + Duration::from_secs(second);
            suspects.update(&open, now);
            if second <= busy_seconds {
                suspects.postpone(now);
            }
            if suspects.take_due(now).is_some() {
                return Some(second);
            }
        }
        None
    }

    #[test]
    fn usual_ports_are_tried_soon_and_side_ports_never() {
        assert_eq!(first_try("10.0.0.2:3000", 0), Some(4));
        assert_eq!(first_try("[::1]:8080", 0), Some(4));
        assert_eq!(first_try("127.0.0.1:3000", 0), Some(20));
        assert_eq!(first_try("10.0.0.2:8081", 0), Some(20));
        for side in ["10.0.0.2:9404", "127.0.0.1:9229", "10.0.0.2:6379", "10.0.0.2:4369", "10.0.0.2:40000"] {
            assert_eq!(first_try(side, 0), None, "{side}");
        }
    }

    #[test]
    fn busy_instance_is_still_starting() {
        assert_eq!(first_try("10.0.0.2:3000", 50), Some(54));
    }

    #[test]
    fn socket_that_has_closed_is_forgotten() {
        let mut suspects = Suspects { expected: 8080, due: BTreeMap::new() };
        let start = Instant::now();
        suspects.update(&["10.0.0.2:3000".parse().expect("an address")], start);
        suspects.update(&[], start + LOOK_INTERVAL);
        assert_eq!(suspects.take_due(start + OTHER_PORT_WAIT), None);
    }
}
