//! Other hosts, and whether they answer.
//!
//! A host that has died sends no reset, so connections to it would wait for their timeouts. The backends of one /64 are
//! on one host. If that /64 is routed through the overlay, the edge connects to a closed port there every
//! [`HOST_PROBE_INTERVAL`]. A refusal is an answer.
//!
//! ```text
//!   answering ──HOST_PROBES_MISSED probes in a row without an answer──► silent ──any answer──► answering
//! ```
//!
//! The backends of a silent host are tried last. Probes are counted, not time: an edge that was stalled has sent none,
//! and so ejects no host. The reasons are in docs/decisions/0069-silent-hosts.md.

use crate::{backend::BACKEND_CONNECT, backend::Target, edge::Shared, load_balancer};
use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_types::{DurationMs, limits::HOST_PROBE_PORT};
use parking_lot::Mutex;
use std::{
    future::pending,
    io::ErrorKind,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

/// Between two probes that an edge sends to another host.
const HOST_PROBE_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// After so many probes in a row without an answer, an edge ejects all backends of a host.
const HOST_PROBES_MISSED: usize = 5;
/// Streams older than this stay open for this long after their host was ejected. Younger ones are closed at once.
const HOST_EJECT_GRACE_PERIOD: DurationMs = DurationMs::from_secs(5);
/// How often an edge looks for the route to a host that has none yet.
const HOST_ROUTE_LOOKUP_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// How the names of overlay interfaces begin.
const OVERLAY: &str = "hfw";
const ROUTES: &str = "/proc/thread-self/net/ipv6_route";

// A host that dies just after it has answered is ejected within two seconds.
const _: () = assert!((HOST_PROBES_MISSED as u64 + 1) * HOST_PROBE_INTERVAL.as_ms() < 2000);

/// The machine of some backends.
#[derive(Debug, Default)]
pub struct Host {
    /// The host's /64. 0 for loopback and IPv4 addresses.
    prefix: u64,
    /// Unset until the kernel has a route to it.
    locality: OnceLock<Locality>,
    is_silent: AtomicBool,
    /// When it fell silent, while it is.
    silent_since: Mutex<Option<Instant>>,
    fell_silent: Notify,
    targets: Mutex<Vec<Weak<Target>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Locality {
    Local,
    Remote,
}

/// Ready when a stream to a silent host is to be closed. See [`Host::lost`].
pub struct Lost(Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>);

impl Future for Lost {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Pending, |lost| lost.as_mut().poll(context))
    }
}

/// The prefix of the host that has this address.
pub fn prefix_of(address: IpAddr) -> u64 {
    match address {
        IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
        IpAddr::V4(_) => 0,
    }
}

impl Host {
    /// A host that is assumed to answer.
    pub fn new(prefix: u64) -> Self {
        let locality = if prefix == 0 { Locality::Local.into() } else { OnceLock::new() };
        Self { prefix, locality, ..Self::default() }
    }

    /// The host's own address in the overlay.
    pub fn address(&self) -> Ipv6Addr {
        Ipv6Addr::from_bits((u128::from(self.prefix) << 64) | 1)
    }

    /// Notes that a target is on it.
    pub fn add(&self, target: &Arc<Target>) {
        if !self.is_local() {
            let mut targets = self.targets.lock();
            targets.retain(|target| target.strong_count() > 0);
            targets.push(Arc::downgrade(target));
        }
    }

    /// Whether it is probed.
    pub fn is_remote(&self) -> bool {
        self.locality.get() == Some(&Locality::Remote)
    }

    /// Whether it has stopped answering.
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    /// Waits until it falls silent, and returns when that was. A silence that began before `chosen` does not count: the
    /// caller has chosen this host in spite of it.
    pub async fn falls_silent(&self, chosen: Instant) -> Instant {
        if self.is_local() {
            return pending().await;
        }
        loop {
            let notified = self.fell_silent.notified();
            let since = self.is_silent.load(SeqCst).then(|| *self.silent_since.lock()).flatten();
            if let Some(since) = since.filter(|since| *since > chosen) {
                return since;
            }
            notified.await;
        }
    }

    /// Waits until a stream that began at `opened` is to be closed. The client of a young one probably waits for a
    /// response, and had better try again now. An old one may be hard to replace, and survives a short outage.
    pub fn lost(self: &Arc<Self>, opened: Instant) -> Lost {
        if self.is_local() {
            return Lost(None);
        }
        let host = Arc::clone(self);
        Lost(Some(Box::pin(async move {
            let grace = Duration::from(HOST_EJECT_GRACE_PERIOD);
            loop {
                let since = host.falls_silent(opened).await;
                if since < opened + grace {
                    return;
                }
                sleep_until(since + grace).await;
                if *host.silent_since.lock() == Some(since) {
                    return;
                }
            }
        })))
    }

    fn is_local(&self) -> bool {
        self.locality.get() == Some(&Locality::Local)
    }

    fn targets(&self) -> Vec<Arc<Target>> {
        self.targets.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn eject(&self) {
        *self.silent_since.lock() = Some(Instant::now());
        self.is_silent.store(true, SeqCst);
        self.targets().iter().for_each(|target| target.pool.clear());
        self.fell_silent.notify_waiters();
    }

    fn readmit(&self) {
        self.is_silent.store(false, SeqCst);
        *self.silent_since.lock() = None;
    }
}

/// Finds out which hosts of the plans are remote, and probes those.
pub async fn watch(shared: Arc<Shared>) {
    let mut probes = JoinSet::new();
    loop {
        let mut unknown = shared.active.hosts();
        unknown.retain(|host| host.locality.get().is_none());
        if !unknown.is_empty() {
            // Without the list nothing is probed, and backends are still ejected one by one.
            let routes = tokio::fs::read_to_string(ROUTES).await.unwrap_or_default();
            unknown.retain(|host| {
                let Some(locality) = locality_of(host.prefix, &routes) else { return true };
                if *host.locality.get_or_init(|| locality) == Locality::Remote {
                    probes.spawn(probe(Arc::clone(&shared), Arc::downgrade(host)));
                }
                false
            });
        }
        while probes.try_join_next().is_some() {}
        let is_waiting = !std::mem::take(&mut unknown).is_empty();
        tokio::select! {
            () = shared.active.table_replaced.notified() => {}
            () = sleep(HOST_ROUTE_LOOKUP_INTERVAL.into()), if is_waiting => {}
        }
    }
}

/// Where a prefix is. A line of `routes` begins with a destination and its length, in hexadecimal, and ends with an
/// interface. Only this host's own addresses and instances have routes of their own.
fn locality_of(prefix: u64, routes: &str) -> Option<Locality> {
    let prefix = format!("{prefix:016x}");
    let mut locality = None;
    for line in routes.lines().filter(|line| line.starts_with(&prefix)) {
        let mut fields = line.split_ascii_whitespace();
        match (fields.nth(1), fields.next_back()) {
            (Some("80"), Some(interface)) if interface.starts_with("hf") => return Some(Locality::Local),
            (Some("40"), Some(interface)) if interface.starts_with(OVERLAY) => {
                locality = Some(Locality::Remote)
            }
            _ => {}
        }
    }
    locality
}

/// Probes a host for as long as a plan or a connection refers to it.
async fn probe(shared: Arc<Shared>, host: Weak<Host>) {
    let mut open = FuturesUnordered::new();
    let mut missed = 0_usize;
    let mut next = Instant::now();
    loop {
        let answer = tokio::select! {
            biased;
            Some(answer) = open.next() => Some(answer),
            () = sleep_until(next) => None,
        };
        let Some(host) = host.upgrade() else { return };
        match answer {
            Some(Answer::Alive) => {
                missed = 0;
                if host.is_silent() {
                    host.readmit();
                    tracing::info!(host = %host.address(), "host answers again; its backends are re-admitted");
                }
            }
            Some(Answer::NotSent) => missed = 0,
            Some(Answer::None) => {}
            None => {
                if missed >= HOST_PROBES_MISSED && !host.is_silent() {
                    host.eject();
                    shared.meter.host_ejections.fetch_add(1, Relaxed);
                    tracing::warn!(host = %host.address(), "host does not answer; its backends are ejected");
                }
                open.push(probe_address(host.address().into()));
                // The host's own firewall may drop what is for the host itself, and still forward to instances.
                let targets = if missed > 0 { host.targets() } else { Vec::new() };
                if let Some(target) = targets.get(missed % targets.len().max(1)) {
                    open.push(probe_address(target.address.ip()));
                }
                missed += 1;
                next = Instant::now() + Duration::from(HOST_PROBE_INTERVAL);
            }
        }
    }
}

enum Answer {
    Alive,
    None,
    /// This machine lacks something for a connection, which says nothing about the other.
    NotSent,
}

async fn probe_address(address: IpAddr) -> Answer {
    match timeout(
        BACKEND_CONNECT.into(),
        load_balancer::dial(SocketAddr::new(address, HOST_PROBE_PORT), false),
    )
    .await
    {
        Ok(Ok(_)) => Answer::Alive,
        Ok(Err(error)) if load_balancer::is_local(&error) => Answer::NotSent,
        // A firewall that rejects is alive too.
        Ok(Err(error))
            if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied) =>
        {
            Answer::Alive
        }
        Ok(Err(_)) | Err(_) => Answer::None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn only_old_streams_survive_brief_host_outage() {
        let host = Arc::new(Host::new(1));
        let grace = Duration::from(HOST_EJECT_GRACE_PERIOD);
        let is_lost = |opened| timeout(Duration::from_millis(20), host.lost(opened)).map(|lost| lost.is_ok());
        host.eject();
        let far = Instant::now() + 1000 * grace;
        *host.silent_since.lock() = Some(far);
        assert!(is_lost(far - grace / 2).await);
        assert!(!is_lost(far - 2 * grace).await);
        assert!(!is_lost(far + grace).await, "it was opened in spite of the silence");
        let past = Instant::now() - 2 * grace;
        *host.silent_since.lock() = Some(past);
        timeout(10 * grace, host.lost(past - 2 * grace)).await.expect("the silence has lasted");
    }

    #[test]
    fn only_overlay_routed_prefixes_are_remote() {
        let line = |prefix: u64, low: u64, length: &str, interface: &str| {
            format!(
                "{prefix:016x}{low:016x} {length} {0:032x} 00 {0:032x} 00000400 00000001 0 1 {interface:>8}\n",
                0
            )
        };
        let routes = [
            line(1, 0, "40", "hfw1"),
            line(2, 0, "40", "hfw1"),
            line(2, 1, "80", "hfw1"),
            line(3, 77, "80", "hf0a1b"),
            line(4, 0, "40", "eth0"),
            line(0, 0, "00", "eth0"),
        ];
        let localities = [1, 2, 3, 4, 5].map(|prefix| locality_of(prefix, &routes.concat()));
        assert_eq!(
            localities,
            [Some(Locality::Remote), Some(Locality::Local), Some(Locality::Local), None, None]
        );
    }
}
