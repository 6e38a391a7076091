//! How a volume is backed up if its manifest says nothing about that.

use crate::state::State;
use holdfast_types::{DurationMs, EnvId, Name, manifest::BackupPolicy};

/// The policy of a volume that declares none, once the cluster has a store. Folded into the state: it must not change.
fn default_policy() -> BackupPolicy {
    let every = DurationMs::from_secs(24 * 3600);
    BackupPolicy { every, keep: 7, keep_weekly: 4, keep_monthly: 6, ..BackupPolicy::default() }
}

impl State {
    /// Whether a volume needs no backup: it is declared so, or is that of a preview.
    pub fn is_disposable(&self, env: EnvId, name: &Name) -> bool {
        self.is_preview(env) || self.declared_volume(env, name).is_some_and(|declared| declared.disposable)
    }

    /// The policy that a volume has if it declares none.
    pub fn default_backup(&self, env: EnvId, name: &Name) -> Option<BackupPolicy> {
        (self.volumes.cluster_store.is_some() && !self.is_disposable(env, name)).then(default_policy)
    }
}
