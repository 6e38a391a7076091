//! Limits how often a node may change its keys and addresses, since each change is a new plan for every agent.

use holdfast_types::{DurationMs, NodeId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Changes of one node's key or endpoint that are recorded without delay.
pub const OVERLAY_ANNOUNCE_BURST: u64 = 10;

/// The interval of further ones. Each is an event, and a new plan for every node.
pub const OVERLAY_ANNOUNCE_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Changes of keys and endpoints in the overlay: by node, when it has its whole burst again.
#[derive(Debug, Default)]
pub struct Announcements(Mutex<BTreeMap<NodeId, Timestamp>>);

impl Announcements {
    /// Whether a change may be recorded now.
    pub fn allows(&self, node: NodeId, now: Timestamp) -> bool {
        let burst = OVERLAY_ANNOUNCE_INTERVAL.as_ms() * (OVERLAY_ANNOUNCE_BURST - 1);
        self.0.lock().get(&node).is_none_or(|full| *full <= now.plus(DurationMs::from_ms(burst)))
    }

    /// Counts a change that was recorded.
    pub fn count(&self, node: NodeId, now: Timestamp) {
        let mut all = self.0.lock();
        all.retain(|_, full| *full > now);
        let full = all.entry(node).or_insert(now);
        *full = full.plus(OVERLAY_ANNOUNCE_INTERVAL);
    }
}
