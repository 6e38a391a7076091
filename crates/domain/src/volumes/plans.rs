//! Volumes in the plans of nodes.

use crate::state::State;
use holdfast_types::{
    InstanceId, Name, NodeId, VolumeId,
    manifest::Manifest,
    volume::{DesiredVolume, Mount, Origin, VolumePlan},
};
use std::collections::BTreeMap;

impl State {
    /// A volume in the plan of its node; none once it is gone.
    pub(super) fn volume_plan(&self, id: VolumeId) -> Option<VolumePlan> {
        let volume = self.volumes.get(id).filter(|volume| !volume.is_gone())?;
        let is_active = volume.desired == DesiredVolume::Active;
        let origin: Option<&Origin> = (is_active && volume.ready.is_none()).then_some(&volume.origin);
        Some(VolumePlan {
            env: volume.env,
            label: format!("{}/{}", self.orgs.get(&volume.org)?.name, volume.label),
            desired: volume.desired,
            size: volume.size,
            origin: origin.cloned(),
            writer: volume.writer,
            snapshot: volume.snapshot.clone(),
            backup: volume.backup.clone().filter(|_| is_active),
            tasks: volume.tasks.clone(),
        })
    }
}

/// The volumes in the plan of a node.
pub(crate) fn planned(state: &State, node: NodeId) -> BTreeMap<VolumeId, VolumePlan> {
    state.volumes.on_node(node).filter_map(|(id, _)| Some((id, state.volume_plan(id)?))).collect()
}

/// The volumes of an instance, where its own release mounts them, in order of path.
pub(crate) fn mounts(state: &State, instance: InstanceId, manifest: &Manifest) -> Vec<Mount> {
    let own = state.volumes.of_instance(instance).filter_map(|(id, volume)| {
        let declared = manifest.volumes.iter().find(|declared| declared.name == volume.name)?;
        Some(Mount { volume: id, path: declared.path.clone(), owner: declared.owner.clone() })
    });
    let mut mounts: Vec<Mount> = own.collect();
    mounts.sort_by(|one, other| one.path.cmp(&other.path));
    mounts
}

/// What a running instance of a process depends on: the path and owner of each volume, but no size or policy.
pub(crate) fn mounted<'a>(
    manifest: &'a Manifest,
    process: &Name,
) -> BTreeMap<&'a Name, (&'a str, Option<&'a str>)> {
    let own = manifest.volumes.iter().filter(|volume| volume.process == *process);
    own.map(|volume| (&volume.name, (volume.path.as_str(), volume.owner.as_deref()))).collect()
}
