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
        let before = |volume: &Volume| {
            let id = volume.replaces.or_else(|| match &volume.origin {
                Origin::Backup { repository, .. } => Some(RepositoryName::of(repository)?.volume),
                _ => None,
            })?;
            let old = &**self.volumes.get(id)?;
            let is_same = (old.env, &old.name, old.replica) == (volume.env, &volume.name, volume.replica);
            (is_same && old.desired != DesiredVolume::Active).then_some((id, old))
        };
        let first = self.volumes.get(id).and_then(|volume| before(volume));
        std::iter::successors(first, |(_, volume)| before(volume)).take(RESTORES_MAX).collect()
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

    /// The earlier backups that its policy does not keep. There are none until it has a proven backup of its own. The
    /// last proven copy of a volume that is not deleted never expires, nor does a backup that is being restored.
    pub fn expired_earlier_backups(&self, id: VolumeId) -> Vec<VolumeBackup<'_>> {
        let is_proven = |it: &Volume| it.report.backups.iter().any(|backup| backup.proof.is_some());
        let predecessors = self.predecessors(id);
        let volume =
            self.volumes.get(id).filter(|it| it.is_current() && is_proven(it) && !predecessors.is_empty());
        // Without a manifest its policy may be the cluster's default, which keeps less than the earlier volumes' did.
        let volume = volume.filter(|it| self.declared_volume(it.env, &it.name).is_some());
        let Some(volume) = volume else { return Vec::new() };
        let mut earlier = backups_of(&predecessors);
        let all: Vec<&Backup> =
            earlier.iter().map(|(_, backup)| *backup).chain(&volume.report.backups).collect();
        let manual: BTreeSet<String> =
            predecessors.iter().flat_map(|(_, it)| &it.manual).chain(&volume.manual).cloned().collect();
        let expired = expired_backups(&all, volume.backup.as_ref(), &manual);
        let mut expired: BTreeSet<&str> = expired.into_iter().map(|backup| backup.id.as_str()).collect();
        // The manual backups of a deleted volume would otherwise stay until users have made many more by hand.
        if has_full_history(volume) {
            let deleted = predecessors.iter().filter(|(_, it)| it.desired == DesiredVolume::Deleted);
            expired.extend(deleted.flat_map(|(_, it)| &it.manual).map(String::as_str));
        }
        for other in self
            .volumes
            .all
            .values()
            .filter(|it| it.org == volume.org && it.desired != DesiredVolume::Deleted)
        {
            if let Some(proven) = other.last_proven() {
                expired.remove(proven.id.as_str());
            }
            if let (Origin::Backup { id: prefix, .. }, None) = (&other.origin, other.ready) {
                expired.retain(|id| !id.starts_with(prefix.as_str()));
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
        let is_meant =
            |it: &VolumeBackup<'_>| prefix == LATEST || (!prefix.is_empty() && it.1.id.starts_with(prefix));
        let mut matching = self.backup_history(id).into_iter().rev().filter(is_meant);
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
        let reader = self.volumes.named(volume.env, &volume.name, volume.replica).map(|(reader, _)| reader);
        let reader = reader.filter(|reader| self.backup_history(*reader).contains(&(owner, backup)));
        reader.map(|reader| (reader, backup)).ok_or_else(|| busy(volume, "is deleted", restore))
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
    let own =
        |&(id, volume): &(VolumeId, &'a Volume)| volume.report.backups.iter().map(move |backup| (id, backup));
    volumes.iter().rev().flat_map(own).collect()
}

/// The events for earlier backups that the agent of a volume has removed. Its word counts only for expired ones.
pub(super) fn forgotten(state: &State, id: VolumeId, ids: &[String]) -> Vec<Event> {
    let mut removed = BTreeMap::<VolumeId, Vec<String>>::new();
    let expired = if ids.is_empty() { Vec::new() } else { state.expired_earlier_backups(id) };
    for (owner, backup) in expired.into_iter().filter(|(_, backup)| ids.contains(&backup.id)) {
        removed.entry(owner).or_default().push(backup.id.clone());
    }
    let event = |(volume, ids)| {
        let report = state.volumes.get(volume).map_or(0, |it| it.report.sequence);
        Event::Volume(VolumeEvent::Changed { volume, report, change: VolumeChange::BackupsRemoved(ids) })
    };
    removed.into_iter().map(event).collect()
}
