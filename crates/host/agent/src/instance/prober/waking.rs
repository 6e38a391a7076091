//! The first look at an instance that wakes. A request is waiting, and the instance has been ready before, so what it did
//! then tells when it is ready now.

use super::{FIRST_EPHEMERAL_PORT, PROBE_LISTEN_MIN_INTERVAL, Prober, Translated};
use holdfast_types::{DurationMs, manifest::HealthKind};
use std::collections::BTreeSet;
use tokio::time::{sleep, timeout};

/// How long the first `exec` probe waits for the ports. Each probe that comes too early slows the start down.
const EXEC_PROBE_PORT_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long an instance without declared ports may take to open those that its routes lead to.
const ROUTED_PORT_WAIT: DurationMs = DurationMs::from_secs(60);

impl Prober<'_> {
    /// The TCP ports that the app listens on, without those that the kernel has chosen; none if they cannot be read.
    pub(crate) fn listening_ports(&self) -> Option<BTreeSet<u16>> {
        let routed = self.routed_ports();
        let ports = self.tcp_ports().ok()?;
        Some(ports.open().filter(|port| *port < FIRST_EPHEMERAL_PORT || routed.contains(port)).collect())
    }

    fn routed_ports(&self) -> BTreeSet<u16> {
        self.spec.routed.keys().filter_map(|name| self.port(name)).collect()
    }

    /// Translates the ports of the last run while the app starts, and waits for those that no probe looks at. `before` has
    /// the ports on which it listened when it fell asleep, if they are known.
    pub(super) async fn wake(&self, before: Option<&BTreeSet<u16>>, translated: &mut Translated) {
        if let Err(why) = self.set_translated(translated, self.shared.network.translated_ports(self.id)).await
        {
            tracing::debug!(instance = %self.id, "{why}");
        }
        let has_exec_probe = self.spec.health.as_ref().is_some_and(|health| health.kind == HealthKind::Exec);
        match (before, self.spec.stable) {
            (Some(ports), Some(stable)) => self.wait_for_ports(ports, stable).await,
            (None, Some(stable)) => sleep(stable.into()).await,
            (Some(ports), None) if has_exec_probe => self.wait_for_ports(ports, EXEC_PROBE_PORT_WAIT).await,
            (_, None) => {}
        }
        if self.spec.ports.is_empty() {
            self.wait_for_ports(&self.routed_ports(), ROUTED_PORT_WAIT).await;
        }
    }

    async fn wait_for_ports(&self, ports: &BTreeSet<u16>, limit: DurationMs) {
        let opened = async {
            while !self.listening_ports().unwrap_or_default().is_superset(ports) {
                sleep((self.started.elapsed() / 100).max(PROBE_LISTEN_MIN_INTERVAL.into())).await;
            }
        };
        let _opened_or_late = timeout(limit.into(), opened).await;
    }
}
