//! Deleted volumes that stay on their node, so that they can be [brought back](crate::undelete).
//!
//! For every decision such a volume is deleted: it has no name, no writer, and no part in a quota. Only the plan of its
//! node still has it as it was, so its agent treats it as a volume that no process mounts.

use super::{Volume, Volumes, replica_name};
use crate::{event::Envelope, state::State};
use holdfast_types::{EnvId, Name, VolumeId, volume::DesiredVolume};
use std::collections::BTreeMap;

impl Volume {
    /// Whether its node keeps it although it is deleted, or is about to be deleted with its environment.
    pub fn is_kept(&self) -> bool {
        self.kept_as.is_some() && !self.is_gone()
    }

    /// Whether it is deleted, and nothing of it is left on its node except for an undelete.
    pub fn is_gone_or_kept(&self) -> bool {
        self.is_gone() || (self.desired == DesiredVolume::Deleted && self.is_kept())
    }

    /// The state that the plan of its node asks for.
    pub fn planned(&self) -> DesiredVolume {
        match self.kept_as {
            Some(kept_as) if self.desired == DesiredVolume::Deleted => kept_as,
            _ => self.desired,
        }
    }

    /// Whether a deletion keeps it. Nothing has written to a restore that is pending.
    pub fn is_worth_keeping(&self) -> bool {
        self.desired != DesiredVolume::Deleted
            && !self.is_pending
            && !self.was_always_disposable
            && !self.is_of_preview
    }
}

impl Volumes {
    /// Counts an event about a volume that is no event of volumes.
    pub(crate) fn set_sequence(&mut self, id: VolumeId, sequence: u64) {
        if let Some(volume) = self.edit(id) {
            volume.sequence = sequence;
        }
    }
}

impl State {
    /// Has the node of a volume keep it when it is deleted.
    pub(crate) fn keep_volume(&mut self, id: VolumeId) {
        if let Some(volume) = self.volumes.edit(id) {
            volume.kept_as = Some(volume.desired);
        }
    }

    /// The same for the volumes of an environment. Returns those of them that have a name, with that name.
    pub(crate) fn keep_volumes_of(&mut self, env: EnvId) -> BTreeMap<VolumeId, String> {
        let mut named = BTreeMap::new();
        let volumes = self.volumes.clone();
        for (id, volume) in volumes.of_env(env).filter(|(_, volume)| volume.is_worth_keeping()) {
            self.keep_volume(id);
            if volume.is_current() {
                named.insert(id, volume.short_name());
            }
        }
        named
    }

    /// Has the node of a kept volume remove it.
    pub(crate) fn release_kept_volume(&mut self, envelope: &Envelope, id: VolumeId) {
        let Some(volume) = self.volumes.edit(id) else { return };
        let node = volume.node;
        if volume.kept_as.take().is_some() {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Makes a kept volume what it was before its deletion, with this name. Any other volume only gets its label anew.
    pub(crate) fn restore_volume(&mut self, envelope: &Envelope, id: VolumeId, name: &Name) {
        let Some(volume) = self.volumes.edit(id) else { return };
        let desired = if volume.is_kept() { volume.planned() } else { volume.desired };
        volume.kept_as = None;
        volume.desired = desired;

        if volume.is_current() {
            volume.ended = None;
            volume.name = name.clone();
            self.volumes.give_name(id);
            self.choose_writers(id);
        }
        self.relabel_volume(envelope, id);
    }

    /// Gives a volume the label that follows from its name and that of its environment.
    pub(crate) fn relabel_volume(&mut self, envelope: &Envelope, id: VolumeId) {
        let Some(volume) = self.volumes.get(id).cloned() else { return };
        let label = format!("{}/{}", self.env_label(volume.env), replica_name(&volume.name, volume.replica));
        if let Some(volume) = self.volumes.edit(id) {
            volume.label = label;
        }

        if !volume.is_gone() {
            self.touch_node_plan(envelope, volume.node);
        }
        self.touch_env(volume.env, envelope);
    }
}
