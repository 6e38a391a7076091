//! The failed requests that edges have reported, until the leader takes them for its incidents.

use holdfast_api::graphs::Traffic;
use holdfast_domain::State;
use holdfast_types::EnvId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A count for each environment whose requests have failed.
#[derive(Debug, Default)]
pub struct FailedRequests(Mutex<BTreeMap<EnvId, u64>>);

impl FailedRequests {
    /// Adds the errors that an edge has counted since its last lease.
    pub fn record(&self, state: &State, traffic: &Traffic) {
        for (id, counted) in &traffic.routes {
            if counted.errors > 0
                && let Some(route) = state.routes.get(id)
            {
                let mut counts = self.0.lock();
                let count = counts.entry(route.env).or_default();
                *count = count.saturating_add(counted.errors);
            }
        }
    }

    /// Returns the counts since the last call.
    pub fn take(&self) -> BTreeMap<EnvId, u64> {
        std::mem::take(&mut *self.0.lock())
    }
}
