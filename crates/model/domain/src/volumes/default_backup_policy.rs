//! How a volume is backed up where its manifest says nothing about that: by default, and with the history that it has.

use super::Volume;
use crate::{
    event::{DeployKind, Envelope},
    feature_gates::Feature,
    state::State,
};
use holdfast_types::{
    DurationMs, EnvId, Name, VolumeId,
    manifest::{self, BackupPolicy},
    volume::DesiredVolume,
};

/// The least time between two verifications, unless the manifest names one. Each downloads the whole backup.
const DEFAULT_VERIFY_INTERVAL_MIN: DurationMs = DurationMs::from_secs(6 * 3600);

/// The policy of a volume that declares none, once its org has a store. Folded into the state: it must not change.
fn default_policy() -> BackupPolicy {
    let every = DurationMs::from_secs(24 * 3600);
    BackupPolicy { every, keep: 7, keep_weekly: Some(4), keep_monthly: Some(6), ..BackupPolicy::default() }
}

impl Volume {
    /// The policy that its backups have been kept by; `None` if neither it nor an earlier volume of its name has any.
    fn policy_of_history(&self) -> Option<BackupPolicy> {
        if self.report.backups.is_empty() && self.replaces.is_none() && self.source.is_none() {
            return None;
        }
        Some(
            self.backup
                .clone()
                .unwrap_or_else(|| BackupPolicy::implied_by(&self.report.backups, &self.manual)),
        )
    }

    /// Whether its users have made more backups without a policy than any policy would keep. They have a schedule of their own.
    fn is_backed_up_by_hand(&self) -> bool {
        let manual = self.report.backups.iter().filter(|backup| self.manual.contains(&backup.id));
        self.backup.is_none() && manual.count() > BackupPolicy::MANUAL_MAX
    }
}

impl State {
    /// Whether a volume needs no backup: it is declared so, or is that of a preview.
    pub fn is_disposable(&self, env: EnvId, name: &Name) -> bool {
        self.is_preview(env) || self.declared_volume(env, name).is_some_and(|declared| declared.disposable)
    }

    /// The policy that a volume has if it declares none.
    pub fn default_backup(&self, env: EnvId, name: &Name) -> Option<BackupPolicy> {
        let has_store = match self.org_of(env) {
            Some(org) if self.supports(Feature::V1_2) => self.volumes.store_of(org).is_some(),
            _ => self.volumes.cluster_store.is_some(),
        };
        (has_store && !self.is_disposable(env, name)).then(default_policy)
    }

    /// The policy that a volume has after a deploy of this kind has succeeded. Only an apply can make it keep less.
    pub fn backup_policy_after(
        &self,
        volume: &Volume,
        declared: &manifest::Volume,
        kind: DeployKind,
    ) -> Option<BackupPolicy> {
        let Some(policy) = &declared.backup else {
            return self.default_backup_of(volume, &declared.name);
        };
        match volume.policy_of_history().filter(|_| self.supports(Feature::V1_2)) {
            Some(old) if kind == DeployKind::Apply => Some(policy.edited_from(&old)),
            Some(old) => Some(policy.extended_to(&old)),
            None => Some(policy.clone()),
        }
    }

    /// The default policy, extended so that a volume keeps its history.
    fn default_backup_of(&self, volume: &Volume, name: &Name) -> Option<BackupPolicy> {
        let policy = self.default_backup(volume.env, name)?;
        match volume.policy_of_history().filter(|_| self.supports(Feature::V1_2)) {
            Some(_) if volume.is_backed_up_by_hand() => None,
            Some(old) => Some(policy.extended_to(&old)),
            None => Some(policy),
        }
    }

    /// Lets a new volume keep the history of the one that it replaces, or whose backup it is restored from.
    pub(super) fn inherit_backup_policy(&mut self, id: VolumeId) {
        if !self.supports(Feature::V1_2) {
            return;
        }
        let replaced = self.volumes.get(id).and_then(|volume| volume.replaces);
        let earlier = replaced.or_else(|| self.predecessors(id).first().map(|(earlier, _)| *earlier));
        let Some(old) = earlier.and_then(|earlier| self.volumes.get(earlier)?.backup.clone()) else { return };

        if let Some(policy) = self.volumes.edit(id).and_then(|volume| volume.backup.as_mut()) {
            *policy = policy.extended_to(&old);
        }
    }

    /// Gives the default policy to the volumes without one, after a store was set or has begun to count.
    pub(super) fn schedule_default_backups(&mut self, envelope: &Envelope) {
        let all = self.volumes.all.clone();
        for (id, old) in &all {
            if old.desired != DesiredVolume::Active || old.backup.is_some() {
                continue;
            }
            if let Some(policy) = self.default_backup_of(old, &old.name)
                && let Some(volume) = self.volumes.edit(*id)
            {
                volume.backup = Some(policy);
                volume.scheduled = envelope.at;
                self.touch_node_plan(envelope, old.node);
            }
        }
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
