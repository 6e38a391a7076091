//! Instances that mount shared volumes. They run on the node of those volumes, and beside one another.
//!
//! Whether an instance shares a volume is declared by its own release, so a volume can change its kind in a deploy.
//! `one_writer` holds as for a hand-over: a new instance has as predecessors all that it must not run beside.

use super::volume_handover::{self, Predecessors, VolumeAffinity};
use crate::{
    decide::{Rejection, conflict},
    event::Event,
    microvms,
    state::State,
    volumes::{Volume, VolumeEvent},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, VolumeId,
    manifest::{Manifest, Placement},
    volume::Condition,
};
use std::sync::Arc;

/// Instances that have one shared volume. A restore stops them all with the events of one command.
const VOLUME_INSTANCES: usize = 100;

/// A process or a task, as a user of the shared volumes that a release gives it. It may have none.
#[derive(Clone, Copy)]
pub(crate) struct Sharer<'a> {
    pub(crate) env: EnvId,
    pub(crate) manifest: &'a Manifest,
    pub(crate) name: &'a Name,
}

impl Sharer<'_> {
    /// The shared volumes of the process that exist.
    pub(crate) fn volumes(self, state: &State) -> Vec<(VolumeId, &Arc<Volume>)> {
        let declared = self.manifest.shared_volumes_of(self.name);
        declared.filter_map(|it| state.volumes.named(self.env, &it.name, 0)).collect()
    }

    /// The node for one more instance; none without shared volumes. Rejects volumes that cannot be used.
    pub(crate) fn node(self, state: &State) -> Result<Option<NodeId>, Rejection> {
        for declared in self.manifest.shared_volumes_of(self.name) {
            let is = match state.volumes.named(self.env, &declared.name, 0).map(|(_, it)| it) {
                None => "not created yet".to_owned(),
                Some(it) if matches!(it.report.condition, Condition::Damaged(_) | Condition::Deleted) => {
                    "damaged".to_owned()
                }
                Some(it) if it.instances.len() >= VOLUME_INSTANCES => {
                    format!("at its limit of {VOLUME_INSTANCES} instances")
                }
                Some(it) => {
                    microvms::check_mount(state, self.manifest, self.name, it)?;
                    continue;
                }
            };
            return Err(conflict(format!("volume {}", declared.name), is, "be mounted"));
        }
        for (id, volume) in self.volumes(state) {
            state.check_not_paused(id, volume)?;
        }
        volume_handover::common_node(state, self.name.as_str(), &self.volumes(state))
    }

    /// Whether another instance has one of its volumes to itself, has one that a restore replaced, or has the
    /// data of one in its layer.
    pub(crate) fn conflicts_with(self, state: &State, other: InstanceId) -> bool {
        if state.fills_volume_of(other, self.env, self.name) {
            return true;
        }
        state.volumes.of_instance(other).any(|(_, volume)| {
            volume.replica == 0
                && self.manifest.shared_volumes_of(self.name).any(|it| it.name == volume.name)
                && !(volume.is_current() && state.shares(other, volume))
        })
    }

    /// The instances that have to stop before one of it starts. Rejects one that may run on an offline node.
    pub(crate) fn blockers(self, state: &State) -> Result<Vec<InstanceId>, Rejection> {
        volume_handover::blockers(state, self.env, |id, _| self.conflicts_with(state, id))
    }

    /// The events that give a new instance its shared volumes, to be written before its allocation. If it has any,
    /// they outweigh its placement rules and a drain, and another node than theirs is rejected.
    pub(crate) fn attach(
        self,
        state: &State,
        instance: InstanceId,
        node: NodeId,
    ) -> Result<Vec<Event>, Rejection> {
        let affinity = VolumeAffinity { node: self.node(state)?, missing: ByteSize::default() };
        if affinity.node.is_none() {
            return Ok(Vec::new());
        }
        volume_handover::check_node(state, &Placement::default(), &affinity, node)?;
        let volumes = self.volumes(state);
        let mut events: Vec<_> =
            volumes.iter().map(|&(volume, _)| VolumeEvent::Attached { volume, instance }).collect();
        let predecessors = Predecessors { awaited: self.blockers(state)?, memory_of: None };
        if !predecessors.awaited.is_empty() {
            events.push(VolumeEvent::Queued { volume: volumes[0].0, instance, predecessors });
        }
        Ok(events.into_iter().map(Event::Volume).collect())
    }
}

impl State {
    /// Whether the release of an instance declares one of its volumes as shared.
    pub(crate) fn shares(&self, instance: InstanceId, volume: &Volume) -> bool {
        let release = self.instances.get(&instance).and_then(|it| self.releases.get(&it.release));
        release.and_then(|release| release.declared_volume(&volume.name)).is_some_and(|it| it.is_shared())
    }

    /// Whether an instance was allocated with any volume, its own or shared. Only a move of those takes it to another node.
    pub fn has_volumes(&self, instance: InstanceId) -> bool {
        self.volumes.of_instance(instance).next().is_some()
    }
}
