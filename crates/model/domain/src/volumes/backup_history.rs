//! The backups of a name: a restore makes a new volume, and the history of the old one goes on with it.
//!
//! Each backup stays in the record of the volume that made it. The agent of the volume that has the name now removes
//! those that have expired, and reports that.

use super::{
    Volume, VolumeChange, VolumeEvent,
    decide::{busy, find},
    restore_sources::LATEST,
};
use crate::{
    decide::{Rejection, missing},
    event::Event,
    feature_gates::Feature,
    state::State,
};
use holdfast_types::{
    VolumeId,
    advice::{Advice, VolumeSource},
    backup_retention::expired_backups,
    volume::{Backup, DesiredVolume, Origin, RepositoryName},
};
use std::collections::{BTreeMap, BTreeSet};

/// The restores that a history reaches back through.
const RESTORES_MAX: usize = 32;

/// A backup, and the volume that made it.
type VolumeBackup<'a> = (VolumeId, &'a Backup);

impl State {
    /// The volumes that had the name of this one, newest first.
    pub(super) fn predecessors(&self, id: VolumeId) -> Vec<(VolumeId, &Volume)> {
        let first = self.volumes.get(id).and_then(|volume| self.direct_predecessor(volume));
        std::iter::successors(first, |(_, volume)| self.direct_predecessor(volume))
            .take(RESTORES_MAX)
            .collect()
    }

    /// The volume that had the name of this one before a restore.
    fn direct_predecessor(&self, volume: &Volume) -> Option<(VolumeId, &Volume)> {
        let id = match (volume.replaces, &volume.origin) {
            (Some(id), _) => id,
            (None, Origin::Backup { repository, .. }) => RepositoryName::of(repository)?.volume,
            (None, _) => return None,
        };
        let old = self.volumes.get(id)?.as_ref();
        let has_same_name = old.env == volume.env && old.name == volume.name && old.replica == volume.replica;
        if has_same_name && old.desired != DesiredVolume::Active { Some((id, old)) } else { None }
    }

    /// The backups of the volumes that had the name of this one before restores, oldest first.
    pub fn earlier_backups(&self, id: VolumeId) -> Vec<VolumeBackup<'_>> {
        backups_of(&self.predecessors(id))
    }

    /// The backups of a volume's predecessors, and its own.
    pub fn backup_history(&self, id: VolumeId) -> Vec<VolumeBackup<'_>> {
        let own = self.volumes.get(id).into_iter().flat_map(|volume| &volume.report.backups);
        self.earlier_backups(id).into_iter().chain(own.map(|backup| (id, backup))).collect()
    }

    /// Lists the expired backups of a volume's predecessors, which are the earlier volumes with the same name.
    ///
    /// Nothing expires until the volume has a verified backup of its own.
    pub fn expired_earlier_backups(&self, id: VolumeId) -> Vec<VolumeBackup<'_>> {
        let Some(volume) = self.volumes.get(id) else { return Vec::new() };
        let predecessors = self.predecessors(id);
        let has_proven_backup = volume.report.backups.iter().any(|backup| backup.proof.is_some());
        if !volume.is_current() || !has_proven_backup || predecessors.is_empty() {
            return Vec::new();
        }

        // A volume that is no longer in the manifest may have fallen back to a default policy that keeps fewer backups.
        // Do not apply that policy to its predecessors.
        if self.declared_volume(volume.env, &volume.name).is_none() {
            return Vec::new();
        }

        // Apply the retention policy to the backups of the volume and its predecessors together.
        let mut earlier = backups_of(&predecessors);
        let mut history: Vec<&Backup> = earlier.iter().map(|(_, backup)| *backup).collect();
        history.extend(&volume.report.backups);

        let mut manual_backups = volume.manual.clone();
        for (_, predecessor) in &predecessors {
            manual_backups.extend(predecessor.manual.iter().cloned());
        }

        let retention_policy = volume.backup.as_ref();
        let expired_by_policy = expired_backups(&history, retention_policy, &manual_backups);
        let mut expired: BTreeSet<&str> =
            expired_by_policy.into_iter().map(|backup| backup.id.as_str()).collect();

        // A manual backup expires only when newer manual backups replace it. Version 1.1 also removes those of deleted
        // predecessors, once this volume has a full set of backups.
        if !self.supports(Feature::V1_2) && has_full_history(volume) {
            for (_, predecessor) in &predecessors {
                if predecessor.desired == DesiredVolume::Deleted {
                    expired.extend(predecessor.manual.iter().map(String::as_str));
                }
            }
        }

        // Keep each volume's last verified backup, and any backup that is being restored.
        for other in self.volumes.all.values() {
            if other.org != volume.org || other.desired == DesiredVolume::Deleted {
                continue;
            }
            if let Some(proven) = other.last_proven() {
                expired.remove(proven.id.as_str());
            }
            let is_being_restored = other.ready.is_none();
            if is_being_restored && let Origin::Backup { id: id_prefix, .. } = &other.origin {
                expired.retain(|id| !id.starts_with(id_prefix.as_str()));
            }
        }

        earlier.retain(|(_, backup)| expired.contains(backup.id.as_str()));
        earlier
    }

    /// The backup in a volume's history whose id begins so, or the `latest`; and the volume whose agent can read it.
    ///
    /// # Errors
    /// There is none or several, a revoked node made it, or no volume has the name any more.
    pub fn backup_to_read(&self, id: VolumeId, prefix: &str) -> Result<(VolumeId, &Backup), Rejection> {
        let volume = find(self, id)?;
        let what = format!("backup {prefix:.64} of volume {}", volume.short_name());
        let newest_first = self.backup_history(id).into_iter().rev();
        let mut matching = newest_first
            .filter(|(_, backup)| prefix == LATEST || (!prefix.is_empty() && backup.id.starts_with(prefix)));
        let (owner, backup) = matching.next().ok_or_else(|| missing(&what))?;
        if prefix != LATEST && matching.next().is_some() {
            return Err(Rejection::Invalid { what, why: "matches several; give more digits" });
        }

        let from = VolumeSource::Backup(backup.id.clone());
        let restore =
            format!("restore it with {}", Advice::RestoreVolume { volume: id.to_string(), from, to: None });
        // The host's kernel would mount what that node has crafted.
        if self.is_revoked(find(self, owner)?.node) {
            return Err(busy(volume, "was on a revoked node when that backup was made", restore));
        }

        match self.volumes.named(volume.env, &volume.name, volume.replica) {
            Some((reader, _)) if self.backup_history(reader).contains(&(owner, backup)) => {
                Ok((reader, backup))
            }
            _ => Err(busy(volume, "is deleted", restore)),
        }
    }
}

/// Whether a volume has as many backups of its own as the largest rule of its policy keeps, and one of them has passed
/// every check that the policy asks for.
fn has_full_history(volume: &Volume) -> bool {
    let Some(policy) = &volume.backup else { return false };
    let own = &volume.report.backups;
    let mut proofs = own.iter().filter_map(|backup| backup.proof);
    policy.counts().into_iter().all(|count| own.len() >= count as usize)
        && proofs.any(|proof| proof.with_command || policy.verify.is_empty())
}

/// The backups of volumes that are given newest first, oldest first.
fn backups_of<'a>(volumes: &[(VolumeId, &'a Volume)]) -> Vec<VolumeBackup<'a>> {
    let mut backups = Vec::new();
    for &(id, volume) in volumes.iter().rev() {
        backups.extend(volume.report.backups.iter().map(|backup| (id, backup)));
    }
    backups
}

/// The events for earlier backups that the agent of a volume has removed. Its word counts only for expired ones.
pub(super) fn removal_events(state: &State, id: VolumeId, ids: &[String]) -> Vec<Event> {
    let mut removed = BTreeMap::<VolumeId, Vec<String>>::new();
    let expired = if ids.is_empty() { Vec::new() } else { state.expired_earlier_backups(id) };
    for (owner, backup) in expired.into_iter().filter(|(_, backup)| ids.contains(&backup.id)) {
        removed.entry(owner).or_default().push(backup.id.clone());
    }

    let mut events = Vec::new();
    for (volume, ids) in removed {
        let report = state.volumes.get(volume).map_or(0, |owner| owner.report.sequence);
        events.push(Event::Volume(VolumeEvent::Changed {
            volume,
            report,
            change: VolumeChange::BackupsRemoved(ids),
        }));
    }
    events
}
