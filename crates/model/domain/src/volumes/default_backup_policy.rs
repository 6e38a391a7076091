//! How a volume is backed up if its manifest says nothing about that.

use super::Volume;
use crate::{feature_gates::Feature, state::State};
use holdfast_types::{DurationMs, EnvId, Name, manifest::BackupPolicy};

/// The least time between two verifications, unless the manifest names one. Each downloads the whole backup.
const DEFAULT_VERIFY_INTERVAL_MIN: DurationMs = DurationMs::from_secs(6 * 3600);

/// The policy of a volume that declares none, once the cluster has a store. Folded into the state: it must not change.
fn default_policy() -> BackupPolicy {
    let every = DurationMs::from_secs(24 * 3600);
    BackupPolicy { every, keep: 7, keep_weekly: Some(4), keep_monthly: Some(6), ..BackupPolicy::default() }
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

    /// The policy that the agent of a volume follows: frequent backups are not all verified, unless it asks for that.
    pub fn backup_policy(&self, volume: &Volume) -> Option<BackupPolicy> {
        let mut policy = volume.backup.clone()?;
        if policy.every < DEFAULT_VERIFY_INTERVAL_MIN && self.supports(Feature::V1_1) {
            policy.verify_every.get_or_insert(DEFAULT_VERIFY_INTERVAL_MIN);
        }
        Some(policy)
    }
}
