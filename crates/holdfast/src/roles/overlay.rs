//! The overlay network as a part of the roles `agent` and `edge`.

use clap::Args;
use holdfast_agent::{Overlay, OverlayConfig, SilentHosts};
use holdfast_api::{NodeClient, OverlayReport};
use holdfast_types::{NodeId, limits, plan::NodeRole};
use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// Options of the overlay network.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Network options")]
pub struct OverlayArgs {
    /// The address at which other hosts reach this one [default: the address from which it reaches them]
    #[arg(long, env = "HOLDFAST_ADVERTISE", value_name = "IP[:PORT]", value_parser = endpoint)]
    pub advertise: Option<(IpAddr, Option<u16>)>,
    /// The UDP port of the WireGuard tunnel between hosts
    #[arg(long, value_name = "PORT", default_value_t = limits::OVERLAY_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub overlay_port: u16,
}

fn endpoint(text: &str) -> Result<(IpAddr, Option<u16>), &'static str> {
    const EXPECTED: &str =
        "expected an address that other hosts can reach, as in 192.0.2.7 or 192.0.2.7:51820";

    let (ip, port) = match text.parse::<SocketAddr>() {
        Ok(address) => (address.ip(), Some(address.port())),
        Err(_) => (text.parse::<IpAddr>().map_err(|_| EXPECTED)?, None),
    };
    if ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() || port == Some(0) {
        return Err(EXPECTED);
    }
    Ok((ip, port))
}

/// The directory of the overlay in the data directory of a role.
const DIRECTORY: &str = "overlay";

/// Reports that this agent is outside the overlay. Never returns: a new leader knows no earlier report.
pub async fn report_outside(client: Arc<NodeClient>) {
    tracing::warn!("this host is outside the overlay: {}", OverlayReport::OUTSIDE);
    let report = OverlayReport {
        error: Some(OverlayReport::OUTSIDE.to_owned()),
        is_outside: true,
        ..OverlayReport::default()
    };
    loop {
        if let Err(error) = client.overlay_report(&report).await {
            tracing::debug!(%error, "the state of the overlay was not reported");
        }
        tokio::time::sleep(limits::OVERLAY_CHECK_INTERVAL.into()).await;
    }
}

impl OverlayArgs {
    /// Whether an agent runs the overlay. One with `--edge` is reached by routes of its operator, which a tunnel would
    /// replace, perhaps with a blocked port. It enters the overlay only with `--advertise`, and then stays.
    pub fn is_wanted(&self, edges: &[Ipv6Addr], data_dir: &Path) -> bool {
        edges.is_empty() || self.advertise.is_some() || data_dir.join(DIRECTORY).exists()
    }

    /// The overlay configuration of this node.
    pub fn config(
        &self,
        node: NodeId,
        role: NodeRole,
        data_dir: &Path,
        silent_hosts: SilentHosts,
    ) -> OverlayConfig {
        let port = self.overlay_port;
        let advertise = self.advertise.map(|(ip, named)| SocketAddr::new(ip, named.unwrap_or(port)));
        let directory = data_dir.join(DIRECTORY);
        OverlayConfig { directory, node, role, port, advertise, silent_hosts }
    }
}

/// Restores the tunnel from its stored plan, and maintains it in the background until `shutdown`.
pub async fn start(config: OverlayConfig, client: Arc<NodeClient>, shutdown: CancellationToken) {
    holdfast_os::spawn(Overlay::start(config, client).await.run(shutdown));
}
