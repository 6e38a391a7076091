//! The addresses of instances, the hosts that they are on, and the ejection of both.
//!
//! Ejection of a target:
//!
//! ```text
//!   healthy ──a connect fails──► ejected for BACKEND_EJECT ──time passes──► on trial
//!    ▲                               ▲                                        │
//!    └────────── its connect succeeds ─┼──────────────────────────────────────┤
//!                                      └──────────── its connect fails ───────┘
//! ```
//!
//! A target on trial gets exactly one connection while the others avoid it. So a backend that drops packets costs one
//! client a connect timeout, not all of them.

use crate::{backend_connect::BACKEND_CONNECT, instance_counters::InstanceCounters};
use holdfast_types::DurationMs;
use parking_lot::Mutex;
use std::{
    any::Any,
    fmt::Debug,
    future::pending,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// Streams older than this stay open for this long after their host was ejected. Younger ones are closed at once.
const HOST_EJECT_GRACE_PERIOD: DurationMs = DurationMs::from_secs(5);
/// How long a backend that refused a connection is ejected.
const BACKEND_EJECT: DurationMs = DurationMs::from_secs(1);

/// One address of one instance.
#[derive(Debug)]
pub struct Target {
    pub address: SocketAddr,
    pub counters: Arc<InstanceCounters>,
    pub host: Arc<Host>,
    /// Connections that HTTP routes keep to it, from its first request on.
    pub pool: OnceLock<Box<dyn KeptConnections>>,
    /// The end of its ejection, in the clock of [`crate::active_table::ActiveTable::now_ms`]. 0: it is healthy.
    ejected_until: AtomicU64,
}

impl Target {
    /// A healthy target.
    pub fn new(address: SocketAddr, counters: Arc<InstanceCounters>, host: Arc<Host>) -> Self {
        Self { address, counters, host, pool: OnceLock::new(), ejected_until: AtomicU64::new(0) }
    }

    /// Whether to try it now. Only one caller gets `Trial`, and it must try the target.
    pub fn admit(&self, now_ms: u64) -> Admission {
        let until = self.ejected_until.load(Relaxed);
        if until == 0 {
            return Admission::Healthy;
        }
        let trial_ends = now_ms + BACKEND_CONNECT.as_ms() + 1;
        let is_trial = now_ms >= until
            && self.ejected_until.compare_exchange(until, trial_ends, Relaxed, Relaxed).is_ok();
        if is_trial { Admission::Trial } else { Admission::Ejected }
    }

    /// Notes that it accepted a connection. Returns whether it was ejected until now.
    pub fn record_accepted(&self) -> bool {
        self.ejected_until.load(Relaxed) != 0 && self.ejected_until.swap(0, Relaxed) != 0
    }

    /// Notes that it refused a connection. Returns whether it was healthy until now.
    pub fn record_refused(&self, now_ms: u64) -> bool {
        self.counters.refused.fetch_add(1, Relaxed);
        self.ejected_until.swap(now_ms + BACKEND_EJECT.as_ms(), Relaxed) == 0
    }

    /// Whether it is ejected or on trial.
    pub fn is_ejected(&self) -> bool {
        self.ejected_until.load(Relaxed) != 0
    }
}

/// Connections to a target that are kept for further requests. `http/backend_pool.rs` has them, because their type depends on
/// all that a request refers to.
pub trait KeptConnections: Any + Debug + Send + Sync {
    /// Gives no further request to any of the connections.
    fn clear(&self);
}

/// Whether a connection should try a target now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Healthy,
    /// The target's ejection is over, and this connection tests it.
    Trial,
    /// The target is avoided while there are others.
    Ejected,
}

/// The machine of some backends.
#[derive(Debug, Default)]
pub struct Host {
    /// The host's /64. 0 for loopback and IPv4 addresses.
    pub prefix: u64,
    /// Unset until the kernel has a route to it.
    pub locality: OnceLock<Locality>,
    is_silent: AtomicBool,
    /// When it fell silent, while it is.
    silent_since: Mutex<Option<Instant>>,
    fell_silent: Notify,
    targets: Mutex<Vec<Weak<Target>>>,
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
    pub fn wait_until_lost(self: &Arc<Self>, opened: Instant) -> Lost {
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

    pub fn targets(&self) -> Vec<Arc<Target>> {
        self.targets.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub fn eject(&self) {
        *self.silent_since.lock() = Some(Instant::now());
        self.is_silent.store(true, SeqCst);
        self.targets().iter().filter_map(|target| target.pool.get()).for_each(|pool| pool.clear());
        self.fell_silent.notify_waiters();
    }

    pub fn readmit(&self) {
        self.is_silent.store(false, SeqCst);
        *self.silent_since.lock() = None;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Locality {
    Local,
    Remote,
}

/// Ready when a stream to a silent host is to be closed. See [`Host::wait_until_lost`].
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use holdfast_types::InstanceId;
    use tokio::time::timeout;

    #[test]
    fn ejects_refusing_backend_and_probes_with_one_connection() {
        let counters = Arc::new(InstanceCounters::new(InstanceId::from_u128(1), Arc::default()));
        let target = Target::new("[::1]:1".parse().expect("an address"), counters, Arc::default());
        let eject = BACKEND_EJECT.as_ms();
        assert_eq!(target.admit(10), Admission::Healthy);
        assert!(target.record_refused(10));
        assert_eq!(target.admit(10 + eject - 1), Admission::Ejected);
        assert_eq!(target.admit(10 + eject), Admission::Trial);
        assert_eq!(target.admit(10 + eject), Admission::Ejected, "one trial at a time");
        assert!(!target.record_refused(20 + eject), "it was ejected already");
        assert_eq!(target.admit(20 + 2 * eject), Admission::Trial);
        assert!(target.record_accepted());
        assert_eq!(target.admit(20 + 2 * eject), Admission::Healthy);
    }

    #[test]
    fn an_unfinished_trial_connection_is_repeated() {
        let counters = Arc::new(InstanceCounters::new(InstanceId::from_u128(1), Arc::default()));
        let target = Target::new("[::1]:1".parse().expect("an address"), counters, Arc::default());
        target.record_refused(0);
        let now = BACKEND_EJECT.as_ms();
        assert_eq!(target.admit(now), Admission::Trial);
        assert_eq!(target.admit(now + BACKEND_CONNECT.as_ms() + 1), Admission::Trial);
    }

    #[tokio::test]
    async fn only_old_streams_survive_brief_host_outage() {
        let host = Arc::new(Host::new(1));
        let grace = Duration::from(HOST_EJECT_GRACE_PERIOD);
        let is_lost = |opened| {
            timeout(Duration::from_millis(20), host.wait_until_lost(opened)).map(|lost| lost.is_ok())
        };
        host.eject();
        let far = Instant::now() + 1000 * grace;
        *host.silent_since.lock() = Some(far);
        assert!(is_lost(far - grace / 2).await);
        assert!(!is_lost(far - 2 * grace).await);
        assert!(!is_lost(far + grace).await, "it was opened in spite of the silence");
        let past = Instant::now() - 2 * grace;
        *host.silent_since.lock() = Some(past);
        timeout(10 * grace, host.wait_until_lost(past - 2 * grace)).await.expect("the silence has lasted");
    }
}
