//! What the log knows of guests in volumes, and an operator's trust. The rules that follow are in [`crate::microvms`].

use super::{
    Restored, Volume, VolumeEvent,
    decide::{decision_for_env, find},
};
use crate::{
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, conflict},
    event::{Envelope, Event},
    microvms::check_operator,
    state::State,
};
use holdfast_types::{
    InstanceId, VolumeId,
    plan::Change,
    volume::{DesiredVolume, Origin},
};

/// Trusts any active volume, since a backup that the log does not know may carry the mark of a guest.
pub(super) fn trust(
    state: &State,
    id: VolumeId,
    shown: &Content,
    confirmed: &Confirmed,
    context: &Context,
) -> Result<Decision, Rejection> {
    check_operator(state, context.actor, "trust a volume")?;
    confirmed.check()?;
    let volume = find(state, id)?;
    Content::of_trust(state, id)?.unchanged_since(shown)?;
    let summary = format!("a container may get volume {}", volume.short_name());
    let trusted = VolumeEvent::Trusted { volume: id, confirmed: confirmed.clone() };
    Ok(decision_for_env(state, volume.env, vec![trusted], summary))
}

impl Content {
    /// What trust in a volume is bound to.
    ///
    /// # Errors
    /// It is fenced or deleted.
    pub fn of_trust(state: &State, id: VolumeId) -> Result<Self, Rejection> {
        let volume = find(state, id)?;
        if volume.desired != DesiredVolume::Active {
            return Err(conflict(format!("volume {id}"), "fenced or deleted", "be trusted"));
        }
        let mut content = Self::default();
        content.add("volume", id.to_string());
        content.add("its microVM", state.guest_of(id).map_or_else(|| "none".to_owned(), |it| it.to_string()));
        Ok(content)
    }
}

impl Volume {
    /// Whether it is known that no container can have it.
    pub const fn needs_trust(&self) -> bool {
        self.guest_since.is_some() && !self.is_trusted
    }
}

impl State {
    /// The writer of a volume, if that is a microVM.
    pub fn guest_of(&self, volume: VolumeId) -> Option<InstanceId> {
        self.writer(volume).filter(|id| self.instances.get(id).is_some_and(|it| it.microvm.is_some()))
    }

    /// Whether a guest is known to have written what a restore reads.
    pub fn is_guest_written(&self, new: &Restored) -> bool {
        let original = match (&new.origin, &new.source) {
            (
                Origin::Copy { volume }
                | Origin::Upgrade { volume }
                | Origin::Move { volume }
                | Origin::Standby { volume },
                _,
            ) => {
                return self.volumes.get(*volume).is_some_and(|it| it.guest_since.is_some());
            }
            (Origin::Snapshot { volume, .. }, _) => self.volumes.get(*volume),
            (_, Some(source)) => {
                self.volumes.all.values().find(|it| it.report.backups.iter().any(|own| own.id == source.id))
            }
            (_, None) => None,
        };
        original.and_then(|it| it.guest_since).is_some_and(|since| new.as_of > Some(since))
    }

    /// Notes that an instance has started with its volumes. One that was only placed has not touched them.
    pub(super) fn record_start_with_volumes(&mut self, envelope: &Envelope) {
        let Event::InstanceChanged {
            instance, seen, change: change @ (Change::Booting | Change::Ready), ..
        } = &envelope.event
        else {
            return;
        };
        let instance = *instance;
        let is_guest = self.instances.get(&instance).is_some_and(|it| it.microvm.is_some());
        for id in self.volumes.of_instance(instance).map(|(id, _)| id).collect::<Vec<_>>() {
            let Some(volume) = self.volumes.edit(id) else { continue };
            volume.has_served |= matches!(change, Change::Ready);
            if is_guest {
                volume.guest_since.get_or_insert(*seen);
            } else if volume.is_trusted
                && (volume.writer == Some(instance) || volume.sharers.contains(&instance))
            {
                // The volume's agent has removed the mark.
                volume.guest_since = None;
            }
        }
    }
}
