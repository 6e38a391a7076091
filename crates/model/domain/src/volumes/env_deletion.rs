//! The volumes that are deleted with their environment.
//!
//! The deletion has no event for each volume. The state deletes a volume of a deleted environment when its last instance
//! has stopped, so that no disk is removed under a running program. Only a preview takes its backups along.

use super::{Loss, Volume, VolumeRefusal, recovery_points::proven_until};
use crate::{
    confirmation::{Confirmed, Content},
    decide::Rejection,
    state::State,
};
use holdfast_types::{EnvId, VolumeId, volume::DesiredVolume};

/// The invariant that a deletion overrides if a volume has no proven backup.
pub const HAS_PROVEN_COPY: &str = "volume_has_proven_copy";

/// The volumes of one environment that a confirmation names singly. The others are counted.
const CONFIRMED_VOLUMES_MAX: usize = 16;

impl Volume {
    /// Whether its deletion loses data of which no backup was proven. Nothing has written to a restore that is pending,
    /// and the data of a volume that has moved lives on.
    pub fn lacks_proven_copy(&self) -> bool {
        !self.is_pending && !self.has_moved_intact() && self.last_proven().is_none()
    }

    /// The writes that its deletion loses: all since its newest proven backup, or since the WAL that the log knows to follow it.
    pub fn deletion_loss(&self) -> Loss {
        let own = proven_until(self);
        Loss::of(self, own.or(self.last_proven().map(|backup| backup.at)))
    }
}

impl State {
    /// The volumes that the deletion of an environment has to be confirmed for, in order of id. These include detached and
    /// fenced ones. A preview has none, because its data is meant to expire.
    pub fn guarded_volumes(&self, env: EnvId) -> Vec<(VolumeId, &Volume)> {
        if self.is_preview(env) {
            return Vec::new();
        }
        let all = self.volumes.of_env(env).map(|(id, volume)| (id, &**volume));
        all.filter(|(_, volume)| volume.desired != DesiredVolume::Deleted).collect()
    }

    /// Rejects the deletion of an environment that would lose a volume without a proven backup, unless the confirmation
    /// acknowledges that.
    pub(crate) fn check_volume_loss(
        &self,
        env: EnvId,
        confirmed: Option<&Confirmed>,
    ) -> Result<(), Rejection> {
        if confirmed.is_some_and(|given| given.acknowledged.iter().any(|name| name == HAS_PROVEN_COPY)) {
            return Ok(());
        }
        let unproven = self.guarded_volumes(env).into_iter().find(|(_, volume)| volume.lacks_proven_copy());
        let Some((_, volume)) = unproven else { return Ok(()) };
        let instead = "have the deletion explained again, and acknowledge the loss".to_owned();
        Err(VolumeRefusal::Unproven { volume: volume.label.clone(), instead }.into())
    }
}

impl Content {
    /// Binds the deletion of an environment to its volumes and their proven backups. Each name begins with `before`.
    pub(crate) fn add_volumes(&mut self, state: &State, before: &str, env: EnvId) {
        let volumes = state.guarded_volumes(env);
        let (named, counted) = volumes.split_at(volumes.len().min(CONFIRMED_VOLUMES_MAX));
        for (id, volume) in named {
            let copy = if volume.last_proven().is_some() {
                volume.proof_text()
            } else {
                "no proven backup".to_owned()
            };
            self.add(format!("{before}volume {} ({id})", volume.short_name()), format!("there, with {copy}"));
        }
        if let Some((newest, _)) = counted.last() {
            let unproven = counted.iter().filter(|(_, volume)| volume.lacks_proven_copy()).count();
            let text = format!("{} up to {newest}, {unproven} without a proven backup", counted.len());
            self.add(format!("{before}further volumes"), text);
        }
    }
}
