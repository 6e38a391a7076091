//! Probes other hosts, to find out whether they answer.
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
//! and so ejects no host. The reasons are in docs/internals/edge.md.

use crate::{
    backend_connect::{BACKEND_CONNECT, dial, is_local},
    state::EdgeState,
    target_ejection::{Host, Locality},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_types::{DurationMs, limits::HOST_PROBE_PORT};
use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

/// Between two probes that an edge sends to another host.
const HOST_PROBE_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// After so many probes in a row without an answer, an edge ejects all backends of a host.
const HOST_PROBES_MISSED: usize = 5;
/// How often an edge looks for the route to a host that has none yet.
const HOST_ROUTE_LOOKUP_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// How the names of overlay interfaces begin.
const OVERLAY: &str = "hfw";
const ROUTES: &str = "/proc/thread-self/net/ipv6_route";

// A host that dies just after it has answered is ejected within two seconds.
const _: () = assert!((HOST_PROBES_MISSED as u64 + 1) * HOST_PROBE_INTERVAL.as_ms() < 2000);

/// Determines for each new host in the plan whether it is local or remote, and starts probing the remote hosts.
pub async fn watch(shared: Arc<EdgeState>) {
    let mut probes = JoinSet::new();
    loop {
        let mut unknown = shared.active.hosts();
        unknown.retain(|host| host.locality.get().is_none());
        if !unknown.is_empty() {
            // If the kernel's routes cannot be read, no host is probed. Failing backends are still ejected one by one.
            let routes = tokio::fs::read_to_string(ROUTES).await.unwrap_or_default();
            for host in std::mem::take(&mut unknown) {
                let Some(locality) = locality_of(host.prefix, &routes) else {
                    unknown.push(host);
                    continue;
                };
                let locality = *host.locality.get_or_init(|| locality);
                if locality == Locality::Remote {
                    probes.spawn(probe(Arc::clone(&shared), Arc::downgrade(&host)));
                }
            }
        }

        // Discard the tasks that have finished.
        while probes.try_join_next().is_some() {}

        // Wait for a new plan, or retry soon if hosts are still unknown. `unknown` is dropped first, so that the wait
        // does not keep its hosts alive.
        let must_retry = !unknown.is_empty();
        drop(unknown);
        tokio::select! {
            () = shared.active.table_replaced.notified() => {}
            () = sleep(HOST_ROUTE_LOOKUP_INTERVAL.into()), if must_retry => {}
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
async fn probe(shared: Arc<EdgeState>, host: Weak<Host>) {
    let mut pending_probes = FuturesUnordered::new();
    let mut missed_probes = 0_usize;
    let mut next_probe = Instant::now();

    loop {
        let result = tokio::select! {
            biased;
            Some(result) = pending_probes.next() => Some(result),
            () = sleep_until(next_probe) => None,
        };
        let Some(host) = host.upgrade() else { return };

        match result {
            Some(ProbeResult::Alive) => {
                missed_probes = 0;
                if host.is_silent() {
                    host.readmit();
                    tracing::info!(host = %host.address(), "host answers again; its backends are re-admitted");
                }
            }
            // A probe that we could not send says nothing about the host.
            Some(ProbeResult::NotSent) => missed_probes = 0,
            // This probe was already counted as missed when it was sent.
            Some(ProbeResult::NoAnswer) => {}
            // The next probe is due.
            None => {
                if missed_probes >= HOST_PROBES_MISSED && !host.is_silent() {
                    host.eject();
                    shared.meter.host_ejections.fetch_add(1, Relaxed);
                    tracing::warn!(host = %host.address(), "host does not answer; its backends are ejected");
                }

                // Probe the host's own address. Its firewall may drop that packet and still forward packets for
                // instances, so after a miss one of its instances is probed too. The instances take turns.
                pending_probes.push(probe_address(host.address().into()));
                if missed_probes > 0 {
                    let targets = host.targets();
                    if !targets.is_empty() {
                        let target = &targets[missed_probes % targets.len()];
                        pending_probes.push(probe_address(target.address.ip()));
                    }
                }

                // A probe counts as missed until it is answered.
                missed_probes += 1;
                next_probe = Instant::now() + Duration::from(HOST_PROBE_INTERVAL);
            }
        }
    }
}

enum ProbeResult {
    Alive,
    NoAnswer,
    /// This machine lacks something for a connection, which says nothing about the other.
    NotSent,
}

async fn probe_address(address: IpAddr) -> ProbeResult {
    match timeout(BACKEND_CONNECT.into(), dial(SocketAddr::new(address, HOST_PROBE_PORT), false)).await {
        Ok(Ok(_)) => ProbeResult::Alive,
        Ok(Err(error)) if is_local(&error) => ProbeResult::NotSent,
        // A firewall that rejects is alive too.
        Ok(Err(error))
            if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied) =>
        {
            ProbeResult::Alive
        }
        Ok(Err(_)) | Err(_) => ProbeResult::NoAnswer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
