//! Keeps the memory limits of containers at the caps of the plan.

use super::AgentState;
use holdfast_agent_host::blocking::blocking;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The wait before a cap that could not be applied is tried again.
const CAP_RETRY: Duration = Duration::from_secs(1);

impl AgentState {
    /// Applies the caps of each new plan, and at first those of the stored plan: the last agent may have died before.
    pub(super) async fn apply_caps(self: Arc<Self>) {
        let mut plans = self.plan.subscribe();
        loop {
            plans.mark_unchanged();
            let own = Arc::clone(&self);
            blocking(move || {
                own.shared.caps.apply(&own.plan, &own.shared.sleepers, |id, cap| {
                    own.shared.runtime.set_memory_limit(id, cap)
                })
            })
            .await;
            let is_behind = !self.shared.caps.unapplied(&self.plan).is_empty();
            tokio::select! {
                changed = plans.changed() => changed.expect("the sender lives in self"),
                () = sleep(CAP_RETRY), if is_behind => {}
            }
        }
    }
}
