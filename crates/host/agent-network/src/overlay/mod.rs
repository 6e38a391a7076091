//! The overlay network: a WireGuard tunnel to every other host (docs/internals/network.md).
//!
//! ```text
//!  server ──plan──▶ disk ──▶ interface, peers, routes ──▶ probes ──links, key, endpoint──▶ server
//! ```
//! Invariants:
//! - the private key never leaves this host.
//! - a plan is stored before it is applied, and never replaced by an older one.
//! - the tunnel outlives this process, and the next one changes only what differs from its plan.
//! - peers reach no service of this host: the tunnel has an nftables table of its own.
//! - without a peer on another machine nothing on the host is changed.

mod keys;
mod link_health;
mod ping;
mod routes;
mod tun;
mod tunnel;
mod underlay_address;
mod wireguard;

use holdfast_api::{ClientError, NodeClient, OverlayReport};
use holdfast_os::RealDisk;
use holdfast_types::{DurationMs, Name, NodeId, limits, overlay::OverlayPlan, plan::NodeRole};
use std::{
    collections::BTreeSet,
    io,
    net::{Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tunnel::Tunnel;

/// The delay before a failed request about the overlay is repeated.
pub const OVERLAY_RETRY: DurationMs = DurationMs::from_secs(1);
/// The file with the plan.
const PLAN: &str = "plan.json";

/// The overlay addresses of the hosts that do not answer probes.
pub type SilentHosts = watch::Sender<BTreeSet<Ipv6Addr>>;

/// The settings of a node's overlay.
#[derive(Clone, Debug)]
pub struct OverlayConfig {
    /// The directory for its key and plan.
    pub directory: PathBuf,
    pub node: NodeId,
    /// The role of this process. An edge leaves the overlay to the agent of its node, if there is one.
    pub role: NodeRole,
    /// The UDP port to listen on.
    pub port: u16,
    /// The endpoint for peers; detected if there is none.
    pub advertise: Option<SocketAddr>,
    /// Where the results of probes go.
    pub silent_hosts: SilentHosts,
}

/// The overlay of one node.
#[derive(Debug)]
pub struct Overlay {
    config: OverlayConfig,
    client: Arc<NodeClient>,
    plan: Option<Arc<OverlayPlan>>,
    tunnel: Tunnel,
}

impl Overlay {
    /// Applies the stored plan, without a server. Failures are logged and repaired by [`Self::run`].
    pub async fn start(config: OverlayConfig, client: Arc<NodeClient>) -> Self {
        let plan = match load(&config.directory) {
            Some(old) if old.node != config.node => {
                // This machine has joined again. Its old interface has the port.
                Tunnel::new(OverlayConfig { node: old.node, ..config.clone() }).remove().await;
                None
            }
            plan => plan.map(Arc::new),
        };
        let mut tunnel = Tunnel::new(config.clone());
        if let Some(plan) = &plan {
            tunnel.reconcile(plan, &[]).await;
        }
        Self { config, client, plan, tunnel }
    }

    /// Follows plans, repairs the tunnel and reports its links until `shutdown`. The tunnel stays up.
    pub async fn run(self, shutdown: CancellationToken) {
        let Self { config, client, plan, tunnel } = self;
        let plans = watch::Sender::new(plan);
        let reports = watch::Sender::new(OverlayReport::default());
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = follow(&config, &client, &plans) => {}
            () = maintain(tunnel, &client, plans.subscribe(), &reports, &config.silent_hosts) => {}
            () = report(&client, plans.subscribe(), reports.subscribe()) => {}
        }
    }
}

type Plans = watch::Receiver<Option<Arc<OverlayPlan>>>;

fn load(directory: &Path) -> Option<OverlayPlan> {
    let path = directory.join(PLAN);
    match std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(plan) => Some(plan),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot read the overlay plan; waiting for a server");
            None
        }
    }
}

/// Replaces a file that only its owner can read. A crash leaves the old or the new content.
async fn store(path: PathBuf, bytes: Vec<u8>) -> io::Result<()> {
    let task = tokio::task::spawn_blocking(move || {
        std::fs::create_dir_all(path.parent().expect("it is in the overlay's directory"))?;
        holdfast_os::replace_file(&RealDisk, &path, &bytes).map_err(|error| error.source)
    });
    task.await?
}

/// The delay after a failed request. A server that refuses is asked less often than one that is restarting.
fn retry_delay(error: &ClientError) -> Duration {
    match error {
        ClientError::Problem(_) => limits::OVERLAY_CHECK_INTERVAL.into(),
        _ => OVERLAY_RETRY.into(),
    }
}

/// Polls the server for overlay plans. Each newer plan is stored on disk and then published to `plans`.
///
/// Returns when a plan assigns the overlay to another role of this node.
async fn follow(
    config: &OverlayConfig,
    client: &NodeClient,
    plans: &watch::Sender<Option<Arc<OverlayPlan>>>,
) {
    loop {
        let current = plans.borrow().clone();
        let plan = match client.overlay_poll(current.as_deref()).await {
            Ok(Some(plan)) => plan,
            Ok(None) => continue,
            Err(error) => {
                tokio::time::sleep(retry_delay(&error)).await;
                continue;
            }
        };
        if plan.role != config.role {
            return;
        }

        // Ignore a plan that is not newer. It comes from a server that lags behind or has a different log.
        let is_newer = current.as_ref().is_none_or(|current| plan.follows(current));
        if plan.node == config.node && is_newer {
            let bytes = serde_json::to_vec(&plan).expect("a plan is plain data");
            match store(config.directory.join(PLAN), bytes).await {
                Ok(()) => {
                    plans.send_replace(Some(Arc::new(plan)));
                    continue;
                }
                Err(error) => tracing::warn!(%error, "cannot store the overlay plan; keeping the old one"),
            }
        }
        tokio::time::sleep(limits::OVERLAY_CHECK_INTERVAL.into()).await;
    }
}

/// Keeps the tunnel in line with the newest plan, probes its links, and publishes the results.
async fn maintain(
    mut tunnel: Tunnel,
    client: &NodeClient,
    mut plans: Plans,
    reports: &watch::Sender<OverlayReport>,
    silent_hosts: &SilentHosts,
) {
    loop {
        let plan = plans.borrow_and_update().clone();
        let Some(plan) = plan else {
            plans.changed().await.expect("the sender outlives this");
            continue;
        };

        tunnel.reconcile(&plan, &client.servers()).await;

        // Look for servers at the new addresses of hosts that have moved. If the only server has moved, the tunnel is
        // the only source of its address.
        let moved = tunnel.moved_hosts(&plan);
        client.search_servers(&moved).await;

        // The links are probed until the next check, a new plan, or a result that calls for a repair.
        let next_check = Instant::now() + limits::OVERLAY_CHECK_INTERVAL.into();
        loop {
            reports.send_replace(tunnel.report(&plan));
            let silent = tunnel.silent_hosts(&plan);
            if *silent_hosts.borrow() != silent {
                silent_hosts.send_replace(silent);
            }
            let must_reconcile = tokio::select! {
                _ = plans.changed() => true,
                needs_repair = tunnel.probe(&plan) => needs_repair,
            };
            if must_reconcile || Instant::now() >= next_check {
                break;
            }
        }
    }
}

/// Sends a report at once if it has news, and at intervals otherwise. A single host sends none.
async fn report(client: &NodeClient, plans: Plans, mut reports: watch::Receiver<OverlayReport>) {
    let mut sent = OverlayReport::default();
    loop {
        let peer_count = plans.borrow().as_ref().map_or(0, |plan| plan.peers.len());
        let news = async { drop(reports.wait_for(|report| has_news(report, &sent)).await) };
        let _news_or_due = tokio::time::timeout(OverlayReport::interval(peer_count), news).await;

        let report = reports.borrow().clone();
        if report == OverlayReport::default() && sent == report {
            continue;
        }
        match client.overlay_report(&report).await {
            Ok(()) => sent = report,
            Err(error) => {
                tracing::debug!(%error, "the state of the overlay was not reported");
                tokio::time::sleep(retry_delay(&error)).await;
            }
        }
    }
}

/// Whether a report differs from the last one in more than the measurements that always vary.
fn has_news(report: &OverlayReport, sent: &OverlayReport) -> bool {
    report.announcement != sent.announcement
        || report.error != sent.error
        || report.links_down != sent.links_down
        || link_mtus(report) != link_mtus(sent)
}

/// The MTU of each link, sorted by peer. Empty if the report is full, because its selection of links then changes all
/// the time.
fn link_mtus(report: &OverlayReport) -> Vec<(&Name, Option<u16>)> {
    if report.links.len() >= limits::OVERLAY_LINKS {
        return Vec::new();
    }
    let mut mtus: Vec<_> = report.links.iter().map(|link| (&link.peer, link.mtu)).collect();
    mtus.sort();
    mtus
}
