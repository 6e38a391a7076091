//! What the log knows of data outside of volumes, and what adoptions add to releases.

use super::{AdoptedVolume, DataChange, DataEvent};
use crate::{
    event::{Envelope, Event},
    state::{Instance, State},
};
use holdfast_types::{
    EnvId, InstanceId, Name, NodeId, Timestamp, VolumeId,
    layer::{DataKind, DataPath, LAYER_KEPT},
    limits,
    manifest::{self, Manifest, Process, Runtime},
    plan::Change,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The ended instances, and the undone adoptions, that one environment remembers.
const ENDED_MAX: usize = 32;
/// The earlier names of its process that an adoption remembers for rollbacks.
const EARLIER_NAMES_MAX: usize = 32;

/// The data of one environment that no manifest has given a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvData {
    /// Oldest first.
    #[serde(with = "crate::codec::as_text")]
    pub adopted: Vec<AdoptedVolume>,
    /// The adoptions that were undone, and can be made again with their volumes.
    #[serde(with = "crate::codec::as_text")]
    pub undone: Vec<AdoptedVolume>,
    /// What instances have in their layers, and no volume is going to get.
    pub found: BTreeMap<InstanceId, FoundData>,
    /// The paths whose loss a user has accepted.
    pub disposable: BTreeSet<String>,
}

/// The data in the layer of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundData {
    pub process: Name,
    pub node: NodeId,
    pub is_in_guest: bool,
    pub data: Vec<DataPath>,
    /// When the instance stopped. Its host keeps the layer for [`LAYER_KEPT`] after that.
    pub ended: Option<Timestamp>,
}

impl EnvData {
    /// Adds the adopted volumes and the disposable paths to a manifest. `release` is its number, unless it is a new one.
    pub fn complete(&self, manifest: &mut Manifest, release: Option<u32>) {
        // Beside a declared volume, the manifest has said which tasks get the volumes of a process.
        let with_declared: BTreeSet<Name> =
            manifest.volumes.iter().filter_map(|volume| volume.process.clone()).collect();

        for adopted in &self.adopted {
            let is_own_choice =
                adopted.declared_by.is_some_and(|first| release.is_none_or(|number| number >= first));
            if adopted.is_left_behind || is_own_choice {
                continue;
            }
            let Some(process) = adopted.process_in(manifest) else { continue };
            let Some(volume) = volume_in(manifest, process, adopted) else { continue };
            manifest.volumes.push(volume);

            // A migration would otherwise change an empty database of its own.
            if adopted.data.kind != DataKind::Uploads && !with_declared.contains(process) {
                manifest.lend_to_deploy_tasks(process);
            }
        }
        for process in manifest.processes.values_mut().filter(|process| process.database.is_none()) {
            process.disposable.extend(self.disposable.iter().cloned());
        }
    }

    /// Applies a change to this record alone.
    pub fn change(&mut self, change: &DataChange) {
        match change {
            DataChange::Adopted(adopted) => {
                for undone in self.undone.extract_if(.., |undone| undone.volume.name == adopted.volume.name) {
                    self.disposable.retain(|path| !undone.data.paths().contains(path));
                }
                self.adopted.push(AdoptedVolume::clone(adopted));
                for source in &adopted.sources {
                    if let Some(found) = self.found.get(source).cloned() {
                        self.set_found(*source, found);
                    }
                }
            }
            DataChange::Undone(name) => {
                for undone in self.adopted.extract_if(.., |adopted| adopted.volume.name == *name) {
                    self.disposable.extend(undone.data.paths());
                    self.undone.push(undone);
                }
                self.undone.drain(..self.undone.len().saturating_sub(ENDED_MAX));
            }
            DataChange::Disposable(paths) => self.disposable.extend(paths.iter().cloned()),
            DataChange::LeftBehind(name) | DataChange::Returned(name) => {
                for adopted in self.adopted.iter_mut().filter(|adopted| adopted.volume.name == *name) {
                    adopted.is_left_behind = matches!(change, DataChange::LeftBehind(_));
                }
            }
            DataChange::ProcessRenamed { from, to } => {
                for adopted in self.adopted.iter_mut().filter(|adopted| adopted.is_of(from)) {
                    let earlier = std::mem::replace(&mut adopted.process, to.clone());
                    adopted.earlier_names.insert(0, earlier);
                    adopted.earlier_names.truncate(EARLIER_NAMES_MAX);
                }
            }
        }
    }

    /// The adoption of the volume with this name.
    pub fn of_volume(&self, name: &Name) -> Option<&AdoptedVolume> {
        self.adopted.iter().find(|adopted| adopted.volume.name == *name)
    }

    /// The undone adoption that gave a process this volume for this path.
    pub fn undone_at(&self, name: &Name, process: &Name, path: &str) -> Option<&AdoptedVolume> {
        self.undone.iter().find(|undone| {
            let has_path = undone.data.paths().iter().any(|own| own == path);
            undone.volume.name == *name && undone.is_of(process) && has_path
        })
    }

    /// Follows the volumes of two names when those are exchanged.
    pub(crate) fn exchange_names(&mut self, one: &Name, other: &Name) {
        for name in self.adopted.iter_mut().chain(&mut self.undone).map(|adopted| &mut adopted.volume.name) {
            if name == one {
                *name = other.clone();
            } else if name == other {
                *name = one.clone();
            }
        }
    }

    /// Records what an instance has, without the data that volumes get from it.
    fn set_found(&mut self, id: InstanceId, mut found: FoundData) {
        let of_instance = self.adopted.iter().filter(|adopted| adopted.sources.contains(&id));
        let taken: Vec<String> = of_instance.flat_map(|adopted| adopted.data.paths()).collect();
        found.data =
            found.data.iter().filter_map(|data| data.without(taken.iter().map(String::as_str))).collect();

        if found.data.is_empty() {
            self.found.remove(&id);
        } else {
            self.found.insert(id, found);
        }
    }

    /// Forgets the layers that hosts no longer keep, and the oldest beyond the limit.
    fn forget_ended(&mut self, now: Timestamp) {
        self.found.retain(|_, found| found.ended.is_none_or(|ended| now < ended.plus(LAYER_KEPT)));
        let ended: Vec<InstanceId> =
            self.found.iter().filter(|(_, found)| found.ended.is_some()).map(|(id, _)| *id).collect();
        for id in ended.iter().rev().skip(ENDED_MAX) {
            self.found.remove(id);
        }
    }
}

/// The volume of an adoption as a manifest gets it. There is none if the manifest has another use for its name or its paths.
fn volume_in(manifest: &Manifest, name: &Name, adopted: &AdoptedVolume) -> Option<manifest::Volume> {
    let process = manifest.processes.get(name).filter(|process| process.database.is_none())?;
    adopted.data.without(process.tmpfs.keys().chain(&process.disposable).map(String::as_str))?;

    let mounts: Vec<&str> = manifest.mounts_of(name).map(|(_, path)| path).collect();
    let is_taken = manifest.volumes.iter().any(|volume| volume.name == adopted.volume.name)
        || mounts.iter().any(|path| adopted.data.overlaps(path))
        || mounts.len() >= limits::PROCESS_VOLUMES;
    if is_taken {
        return None;
    }

    let mut volume = adopted.volume.clone();
    if volume.is_shared() && can_share(process) {
        volume.mounts.iter_mut().for_each(|mount| mount.process = name.clone());
    } else {
        volume.mounts.clear();
        volume.process = Some(name.clone());
        volume.path = Some(adopted.mount_path().to_owned());
    }
    Some(volume)
}

/// Whether the instances of a process can all have one volume.
pub(super) fn can_share(process: &Process) -> bool {
    process.runtime == Runtime::Container && !process.placement.one_per_host && !process.placement.spare_host
}

impl State {
    /// A manifest for an environment, with the volumes and the disposable paths that it would get there.
    pub fn with_adopted(&self, env: Option<EnvId>, mut manifest: Manifest) -> Manifest {
        if let Some(env) = env.and_then(|env| self.envs.get(&env)) {
            env.data.complete(&mut manifest, None);
        }
        manifest
    }

    /// Whether an instance runs without an adopted volume that its release has by now.
    pub(crate) fn lacks_adopted_volume(&self, instance: &Instance) -> bool {
        let Some(env) = self.envs.get(&instance.env) else { return false };
        if env.data.adopted.is_empty() || instance.is_run {
            return false;
        }
        let Some(release) = self.releases.get(&instance.release) else { return false };

        // No two instances have one address.
        let mut instances = self.instances_of(instance.env);
        let Some((id, _)) = instances.find(|(_, other)| other.address == instance.address) else {
            return false;
        };

        release.manifest.mounts_of(&instance.process).any(|(declared, _)| {
            let name = release.volume_names.current_name(&declared.name);
            env.data.of_volume(name).is_some()
                && self.volumes.of_instance(id).all(|(_, volume)| volume.name != *name)
        })
    }

    /// Whether a volume of this process waits for the layer of an instance, which therefore has to stop first.
    pub(crate) fn fills_volume_of(&self, id: InstanceId, env: EnvId, process: &Name) -> bool {
        let mut adopted = self.envs.get(&env).into_iter().flat_map(|env| &env.data.adopted);
        adopted.any(|adopted| {
            adopted.is_of(process) && adopted.unfilled.is_some() && adopted.sources.contains(&id)
        })
    }

    /// The instances whose layers a volume is waiting for.
    pub(crate) fn layers_to_fill(&self, env: EnvId, volume: VolumeId) -> Vec<InstanceId> {
        let mut adopted = self.envs.get(&env).into_iter().flat_map(|env| &env.data.adopted);
        adopted
            .find(|adopted| adopted.unfilled == Some(volume))
            .map(|adopted| adopted.sources.clone())
            .unwrap_or_default()
    }

    /// The data that a volume holds for the process of an instance, which mounts it at `path`.
    pub(crate) fn adopted_at(&self, instance: &Instance, name: &Name, path: &str) -> Option<Box<DataPath>> {
        let adopted = self.envs.get(&instance.env)?.data.of_volume(name)?;
        let manifest = &self.releases.get(&instance.release)?.manifest;
        let is_of_process = adopted.is_of(&instance.process)
            || manifest.volume_holder(&instance.process).is_some_and(|holder| adopted.is_of(holder));
        if is_of_process && adopted.mount_path() == path {
            Some(Box::new(adopted.data.clone()))
        } else {
            None
        }
    }

    /// The adopted uploads of a process, if it has no other volumes in this manifest.
    pub(crate) fn only_uploads_of(
        &self,
        env: EnvId,
        manifest: &Manifest,
        process: &Name,
    ) -> Option<Vec<Name>> {
        let data = &self.envs.get(&env)?.data;
        let mut names = Vec::new();
        for (volume, _) in manifest.mounts_of(process) {
            data.of_volume(&volume.name).filter(|adopted| adopted.data.kind == DataKind::Uploads)?;
            names.push(volume.name.clone());
        }
        if names.is_empty() { None } else { Some(names) }
    }

    pub(crate) fn apply_data(&mut self, envelope: &Envelope, id: EnvId, event: &DataEvent) {
        self.with_env(id, envelope, |env| {
            Arc::make_mut(&mut env.data).change(&event.change);
            env.sequence = envelope.sequence;
        });

        for release in self.envs.get(&id).map(|env| env.releases.clone()).unwrap_or_default() {
            self.complete_release(release);
        }

        let nodes: BTreeSet<NodeId> = self.instances_of(id).map(|(_, instance)| instance.node).collect();
        for node in nodes {
            self.touch_node_plan(envelope, node);
        }
        self.touch_volumes_of(envelope, id);
    }

    /// Gives a release the adopted volumes and disposable paths that its environment has now.
    pub(crate) fn complete_release(&mut self, id: holdfast_types::ReleaseId) {
        let Some(release) = self.releases.get(&id) else { return };
        let Some(env) = self.envs.get(&release.env) else { return };
        if env.data.adopted.is_empty() && env.data.disposable.is_empty() && release.declared.is_none() {
            return;
        }

        let declared = release.declared();
        let mut manifest = release.manifest.clone();
        manifest.volumes.clone_from(&declared.volumes);
        for (name, process) in &mut manifest.processes {
            process.disposable.clone_from(&declared.processes[name].disposable);
        }
        for (name, task) in &mut manifest.tasks {
            task.volumes_from.clone_from(&declared.tasks[name].volumes_from);
        }
        env.data.complete(&mut manifest, Some(release.number));

        if manifest != release.manifest {
            let release = Arc::make_mut(&mut self.releases[&id]);
            let before = std::mem::replace(&mut release.manifest, manifest);
            release.declared.get_or_insert(before);
        }
    }

    /// Notes what the report of an instance means for the data of its environment. Called before the instance follows it.
    pub(crate) fn follow_data(&mut self, envelope: &Envelope) {
        let Event::InstanceChanged { instance: id, change, .. } = &envelope.event else { return };
        let Some(instance) = self.instances.get(id).filter(|instance| !instance.is_run).cloned() else {
            return;
        };
        let Some(known) = self.envs.get(&instance.env).map(|env| Arc::clone(&env.data)) else { return };

        let mut data = match change {
            Change::Wrote(_) => EnvData::clone(&known),
            Change::Stopped | Change::Collected if known.found.contains_key(id) => EnvData::clone(&known),
            Change::Booting | Change::Ready if known.adopted.iter().any(|it| it.unfilled.is_some()) => {
                EnvData::clone(&known)
            }
            _ => return,
        };

        match change {
            Change::Wrote(paths) => {
                let found = FoundData {
                    process: instance.process.clone(),
                    node: instance.node,
                    is_in_guest: instance.microvm.is_some(),
                    data: paths.clone(),
                    ended: None,
                };
                data.set_found(*id, found);
            }
            // An agent fills the volumes of an instance before it starts the program.
            Change::Booting | Change::Ready => {
                let mounted: Vec<VolumeId> = self.volumes.of_instance(*id).map(|(id, _)| id).collect();
                for adopted in data.adopted.iter_mut().filter(|adopted| adopted.is_of(&instance.process)) {
                    adopted.unfilled.take_if(|volume| mounted.contains(volume));
                }
            }
            _ if instance.was_ready => {
                data.found.entry(*id).and_modify(|found| found.ended = found.ended.or(Some(envelope.at)));
            }
            // An instance that has never served has only what its start has made.
            _ => drop(data.found.remove(id)),
        }

        data.found.retain(|id, found| found.ended.is_some() || self.instances.contains_key(id));
        data.forget_ended(envelope.at);
        let has_filled = data.adopted != known.adopted;
        self.with_env(instance.env, envelope, |env| env.data = Arc::new(data));
        if has_filled {
            self.touch_volumes_of(envelope, instance.env);
        }
    }
}
