//! How long a draining instance gets for its open connections and requests before it is stopped.

use super::environment_inventory::{Inventory, Replica};
use holdfast_types::{DurationMs, manifest::Strategy};

/// How long open connections may delay the stop signal of a draining instance, or its stop grace if that is longer. The
/// stop grace then starts again.
const DRAIN_CONNECTIONS_TIMEOUT: DurationMs = DurationMs::from_secs(15);
/// How long a draining instance waits for edges that do not answer before it stops all the same.
pub const DRAIN_WAIT: DurationMs = DurationMs::from_secs(60);

impl Inventory<'_> {
    /// How long connections to a draining instance may stay open before it is stopped. A longer stop grace indicates
    /// long-lived connections. With `recreate`, new instances wait for it.
    pub(super) fn open_wait(&self, replica: &Replica<'_>) -> DurationMs {
        let instance = replica.instance;
        let process = self.state.releases.get(&instance.release);
        let process = process.and_then(|release| release.manifest.processes.get(&instance.process));
        match self.strategy {
            Strategy::Recreate => DurationMs::from_ms(0),
            Strategy::Rolling if self.state.is_unique(instance) => DurationMs::from_ms(0),
            Strategy::Rolling => {
                let grace = process.map(|own| own.stop_grace).unwrap_or_default();
                grace.max(DRAIN_CONNECTIONS_TIMEOUT).max(self.request_wait(replica))
            }
        }
    }

    /// How long a draining instance may take for the requests that edges have open to it. Zero if its successor waits
    /// for it to stop, and if it was evicted.
    pub(super) fn request_wait(&self, replica: &Replica<'_>) -> DurationMs {
        let state = self.state;
        let instance = replica.instance;
        let waits = self.edges.has_requests(replica.id)
            && self.strategy == Strategy::Rolling
            && !(state.is_unique(instance) || state.is_awaited(replica.id) || state.is_evicted(instance));
        waits.then(|| state.request_timeout(instance)).flatten().unwrap_or_default()
    }
}
