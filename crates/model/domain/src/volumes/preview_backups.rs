//! The backups of a preview expire with it.
//!
//! ```text
//!   Present ──▶ Removed ──▶ RemovedForGood
//!      └───────────────────────▲
//! ```
//! The leader removes the repositories of a volume as soon as the volume is deleted with its preview, without waiting
//! for its node. That node may still be writing a backup, so the leader removes them once more when the volume is gone
//! from it. Each time, the log forgets the backups first, so that no restore starts from one that is being removed.

use super::{Volume, VolumeChange, VolumeEvent, decide::find, state::Repositories};
use crate::{
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Event},
    state::State,
};
use holdfast_types::{
    OrgId, VolumeId,
    volume::{DesiredVolume, Origin, RepositoryName},
};
use std::collections::BTreeSet;

impl Volume {
    /// Whether the log has forgotten backups of it, and its repositories were never removed. Then its store is not empty.
    pub fn has_unremoved_backups(&self) -> bool {
        self.repositories == Repositories::Present && self.pruned_until.is_some()
    }

    /// The volumes whose backups it was restored from, if it is still being filled or has no proven backup of its own.
    fn needed_sources(&self) -> Vec<VolumeId> {
        let has_own_copy = self.report.backups.iter().any(|backup| backup.proof.is_some());
        // A volume may have been deleted without force only because its source is a proven copy of it.
        let is_kept_as_copy = self.ready.is_some() && self.last_proven().is_some();
        if has_own_copy || (self.desired == DesiredVolume::Deleted && !is_kept_as_copy) {
            return Vec::new();
        }
        let origin = match &self.origin {
            Origin::Backup { repository, .. } => Some(repository),
            Origin::Empty
            | Origin::Snapshot { .. }
            | Origin::Copy { .. }
            | Origin::Upgrade { .. }
            | Origin::Move { .. }
            | Origin::Standby { .. } => None,
        };
        let urls = origin.into_iter().chain(self.source.as_ref().map(|backup| &backup.repository));
        urls.filter_map(|url| Some(RepositoryName::of(url)?.volume)).collect()
    }
}

impl State {
    /// The volumes of deleted previews whose repositories are to be removed now, in order of id.
    ///
    /// It leaves out those that a volume of another environment was restored from and still needs. A rehearsal removes
    /// nothing, because the backups belong to the cluster that it is a copy of.
    pub fn volumes_with_expired_backups(&self) -> Vec<(VolumeId, &Volume)> {
        if self.volumes.is_rehearsal {
            return Vec::new();
        }

        let mut due: Vec<(VolumeId, &Volume)> = Vec::new();
        for (id, volume) in &self.volumes.all {
            let is_due = match volume.repositories {
                Repositories::Present => volume.desired == DesiredVolume::Deleted,
                Repositories::Removed => volume.is_gone(),
                Repositories::RemovedForGood => false,
            };
            if is_due && self.is_of_deleted_preview(volume) && self.volumes.store_of(volume.org).is_some() {
                due.push((*id, volume));
            }
        }
        if due.is_empty() {
            return due;
        }

        let mut needed = BTreeSet::<(OrgId, VolumeId)>::new();
        for other in self.volumes.all.values().filter(|other| !self.is_of_deleted_preview(other)) {
            needed.extend(other.needed_sources().into_iter().map(|source| (other.org, source)));
        }
        due.retain(|(id, volume)| !needed.contains(&(volume.org, *id)));
        due
    }

    fn is_of_deleted_preview(&self, volume: &Volume) -> bool {
        volume.is_of_preview && self.is_deleted(volume.env)
    }
}

/// Forgets the backups of a volume whose repositories the leader is about to remove.
///
/// # Errors
/// They have not expired, or a restore has come to need them.
pub(super) fn expire(state: &State, id: VolumeId, context: &Context) -> Result<Decision, Rejection> {
    let volume = find(state, id)?;
    let is_due = state.volumes_with_expired_backups().iter().any(|(due, _)| *due == id);
    if context.actor != Actor::System || !is_due {
        return Err(conflict(format!("volume {}", volume.label), "still needed", "lose its backups"));
    }
    let ids: Vec<String> = volume.report.backups.iter().map(|backup| backup.id.clone()).collect();
    if ids.is_empty() {
        return Ok(Decision::default());
    }
    let change = VolumeChange::BackupsRemoved(ids);
    let event = VolumeEvent::Changed { volume: id, report: volume.report.sequence, change };
    Ok(done(vec![Event::Volume(event)], format!("the backups of volume {} expired", volume.label)))
}
