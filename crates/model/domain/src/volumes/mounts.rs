//! Volumes in the plans of nodes.

use crate::{
    event::{Envelope, Event},
    feature_gates::Feature,
    state::{State, Volume},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, VolumeId,
    manifest::Manifest,
    quota::Resource,
    volume::{DesiredVolume, Mount, Sharing, VolumePlan},
};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// A volume in the plan of its node; none once it is gone.
    pub(super) fn volume_plan(&self, id: VolumeId) -> Option<VolumePlan> {
        let volume = self.volumes.get(id).filter(|volume| !volume.is_gone())?;
        let desired = volume.planned();
        let is_active = desired == DesiredVolume::Active;
        let is_being_filled = is_active && volume.ready.is_none();
        let is_only_copy = volume.is_unfinished_move() || volume.is_standby();
        let is_backed_up = is_active && !self.volumes.is_rehearsal && !is_only_copy;
        let backup = if is_backed_up { self.backup_policy(volume) } else { None };
        let keeps_backup_base = backup.is_some() && !volume.is_disposable && self.supports(Feature::V1_1);

        Some(VolumePlan {
            env: volume.env,
            label: format!("{}/{}", self.orgs.get(&volume.org)?.name, volume.label),
            desired,
            size: volume.size,
            origin: if is_being_filled { Some(volume.origin.clone()) } else { None },
            writer: volume.writer,
            sharers: volume.sharers.clone(),
            snapshot: volume.snapshot.clone(),
            backup,
            tasks: volume.tasks.clone(),
            microvm: if desired == DesiredVolume::Deleted { None } else { self.required_microvm(volume.env) },
            is_trusted: volume.is_trusted,
            database: volume.database.clone(),
            is_disposable: volume.is_disposable,
            job_memory: self.job_memory(volume),
            is_of_preview: self.supports(Feature::V1_1) && self.is_preview(volume.env),
            sending: self.sending(id, volume),
            receiving: self.receiving(id, volume),
            keeps_backup_base,
            filled_from: self.layers_to_fill(volume.env, id),
            replication: self.replication(id, volume),
            points: self.points_plan(id, volume),
        })
    }

    /// The most memory that a job on a volume may have: no more than its database has as its cap, and no more than one
    /// instance could get of the quotas. What a release declares says neither, because a stopped process counts for nothing.
    fn job_memory(&self, volume: &Volume) -> Option<ByteSize> {
        if !self.supports(Feature::V1_1) {
            return None;
        }
        let env = self.envs.get(&volume.env)?;
        let app = self.apps.get(&env.app)?;

        let mut bounds = Vec::new();
        for holder in [None, Some(&app.name)] {
            let Some(quota) = self.limits(app.org, holder).get(&Resource::Memory).copied() else { continue };
            let share = if self.is_preview(volume.env) { quota / 2 } else { quota };
            bounds.push(ByteSize::from_bytes(share));
        }
        if volume.database.is_some() {
            bounds.extend(env.caps.get(&volume.name).map(|cap| cap.size));
        }
        bounds.into_iter().min()
    }

    /// Gives new plans to the nodes with the volumes of an environment.
    pub(crate) fn touch_volumes_of(&mut self, envelope: &Envelope, env: EnvId) {
        let nodes: Vec<NodeId> = self.volumes.of_env(env).map(|(_, volume)| volume.node).collect();
        for node in nodes {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Gives new plans to the nodes whose volumes may have another [`VolumePlan::job_memory`] after an event.
    pub(crate) fn follow_job_memory(&mut self, envelope: &Envelope) {
        if !self.supports(Feature::V1_1) {
            return;
        }
        let only_org = match &envelope.event {
            Event::CapSet { env, .. } => return self.touch_volumes_of(envelope, *env),
            Event::QuotaSet { org, .. } => Some(*org),
            Event::FormatRaised { .. } => None,
            _ => return,
        };

        let volumes = self.volumes.all.values().filter(|volume| only_org.is_none_or(|org| volume.org == org));
        let nodes: BTreeSet<NodeId> = volumes.map(|volume| volume.node).collect();
        for node in nodes {
            self.touch_node_plan(envelope, node);
        }
    }
}

/// The volumes in the plan of a node.
pub(crate) fn planned(state: &State, node: NodeId) -> BTreeMap<VolumeId, VolumePlan> {
    state.volumes.on_node(node).filter_map(|(id, _)| Some((id, state.volume_plan(id)?))).collect()
}

/// The volumes of an instance, where its own release mounts them, in order of path.
pub(crate) fn mounts(state: &State, instance: InstanceId, manifest: &Manifest) -> Vec<Mount> {
    let Some(record) = state.instances.get(&instance) else { return Vec::new() };
    let release = state.releases.get(&record.release);

    let mut mounts = Vec::new();
    for (path, MountedVolume { name, owner, sharing }) in mounted(manifest, &record.process) {
        let present_name = release.map_or(name, |release| release.volume_names.current_name(name));
        if let Some((volume, _)) =
            state.volumes.of_instance(instance).find(|(_, volume)| volume.name == *present_name)
        {
            let adopted = state.adopted_at(record, present_name, path);
            mounts.push(Mount {
                volume,
                path: path.to_owned(),
                owner: owner.map(str::to_owned),
                sharing,
                adopted,
            });
        }
    }
    mounts
}

/// A volume as one process mounts it.
#[derive(PartialEq, Eq)]
pub(crate) struct MountedVolume<'a> {
    pub(super) name: &'a Name,
    owner: Option<&'a str>,
    sharing: Option<Sharing>,
}

/// What a running instance of a process or a task depends on: the volume at each path, but no size or policy.
pub(crate) fn mounted<'a>(manifest: &'a Manifest, process: &Name) -> BTreeMap<&'a str, MountedVolume<'a>> {
    let mut all = BTreeMap::new();
    for volume in &manifest.volumes {
        let is_borrowed = manifest.borrows(process, volume);
        for (nth, (_, path)) in
            volume.users().enumerate().filter(|(_, (user, _))| is_borrowed || *user == process)
        {
            let sharing = volume.mounts.get(nth).map(|mount| Sharing {
                read_only: mount.read_only,
                subdir: mount.subdir.clone(),
                is_first: nth == 0,
            });
            all.insert(path, MountedVolume { name: &volume.name, owner: volume.owner.as_deref(), sharing });
        }
    }
    all
}
