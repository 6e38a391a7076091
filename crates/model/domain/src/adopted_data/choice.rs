//! Which data of a process is adopted, from which instances, and into which volumes.

use super::{AdoptedVolume, DataChange, DataEvent, DataRefusal, FoundData, Obstacle, state::can_share};
use crate::{
    decide::{Context, Rejection, check_quotas},
    event::Event,
    state::{Release, State},
    volumes::{Rooms, VolumeEvent, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, Timestamp, VolumeId,
    layer::{DataKind, DataPath, LAYER_KEPT},
    limits,
    manifest::{self, Manifest, VolumeMount},
};
use std::collections::BTreeSet;

/// An adopted volume starts with this size, or with twice that of its data. It grows by itself.
const START_SIZE: ByteSize = ByteSize::from_mib(1024);
/// The adoptions that one environment may have.
const ADOPTED_MAX: usize = 128;
/// The directory in which an instance has the volumes of single files.
const HIDDEN_MOUNTS: &str = "/.holdfast";
/// The characters of each of the two parts of a volume's name.
const NAME_PART_CHARS: usize = 24;
/// Keeps the ids of adopted volumes apart from the other ids of the same command.
const FIRST_RANDOM_BITS: u64 = 1 << 16;

/// An instance with data that no volume has.
#[derive(Clone, Debug)]
pub(crate) struct Holder<'a> {
    pub(crate) id: InstanceId,
    pub(crate) found: &'a FoundData,
    /// Its data, without what is disposable.
    pub(crate) data: Vec<DataPath>,
    /// Whether it runs, or is going to stop. Otherwise only its layer is left.
    pub(crate) is_present: bool,
}

/// The layers that fill a new volume.
struct Sources {
    node: NodeId,
    instances: Vec<InstanceId>,
}

/// A process of the release that an environment is to run.
#[derive(Clone, Copy)]
pub(crate) struct Adopter<'a> {
    pub(crate) state: &'a State,
    pub(crate) release: &'a Release,
    pub(crate) process: &'a Name,
}

impl State {
    /// The instances of a process that have data outside of volumes, oldest first. `manifest` says what is disposable.
    pub(crate) fn data_holders(
        &self,
        env: EnvId,
        manifest: &Manifest,
        process: &Name,
        now: Timestamp,
    ) -> Vec<Holder<'_>> {
        let Some(record) = self.envs.get(&env) else { return Vec::new() };
        let Some(declared) = manifest.processes.get(process) else { return Vec::new() };

        let mut holders = Vec::new();
        for (id, found) in record.data.found.iter().filter(|(_, found)| found.process == *process) {
            let is_present = found.ended.is_none();
            let is_relevant = match found.ended {
                Some(ended) => now < ended.plus(LAYER_KEPT),
                None => self.instances.get(id).is_some_and(|instance| instance.was_ready),
            };

            let disposable = declared.disposable.iter().chain(declared.tmpfs.keys()).map(String::as_str);
            let data: Vec<DataPath> =
                found.data.iter().filter_map(|data| data.without(disposable.clone())).collect();
            if is_relevant && !data.is_empty() {
                holders.push(Holder { id: *id, found, data, is_present });
            }
        }
        holders
    }
}

impl<'a> Adopter<'a> {
    fn env(self) -> EnvId {
        self.release.env
    }

    fn manifest(self) -> &'a Manifest {
        &self.release.manifest
    }

    /// The number of instances that the process has whenever it is not stopped.
    fn scale(self) -> u32 {
        let env = &self.state.envs[&self.env()];
        let rolling = env.rolling.and_then(|id| self.state.deploys.get(&id));
        let scale = rolling.map_or(&env.scale, |deploy| &deploy.scale);
        scale.get(self.process).copied().unwrap_or(1)
    }

    fn runs_in_guest(self) -> bool {
        self.manifest().processes[self.process].microvm(self.state.required_microvm(self.env())).is_some()
    }

    /// The instances whose data a new volume could get: those on a host that answers, and without the data for whose path
    /// the process has a volume already.
    pub(crate) fn holders(self, now: Timestamp) -> Vec<Holder<'a>> {
        let state = self.state;
        let mut taken = Vec::new();
        for (volume, path) in self.manifest().mounts_of(self.process) {
            match state.envs[&self.env()].data.of_volume(&volume.name) {
                Some(adopted) => taken.extend(adopted.data.paths()),
                None if state.has_volume(self.env(), &volume.name) => taken.push(path.to_owned()),
                None => {}
            }
        }

        let mut holders = state.data_holders(self.env(), self.manifest(), self.process, now);
        for holder in &mut holders {
            holder.data = holder
                .data
                .iter()
                .filter_map(|data| data.without(taken.iter().map(String::as_str)))
                .collect();
        }
        holders.retain(|holder| !holder.data.is_empty() && state.is_reachable(holder.found.node));
        holders
    }

    /// The events that adopt the data of the process. There are none if it has no data.
    ///
    /// # Errors
    /// The data cannot be adopted.
    pub(crate) fn adopt_found(self, rooms: &Rooms, context: &Context) -> Result<Vec<Event>, DataRefusal> {
        let holders = self.holders(context.now);
        // What an instance is serving now counts before what an earlier one has left.
        let Some(first) = holders.iter().find(|holder| holder.is_present).or(holders.last()) else {
            return Ok(Vec::new());
        };

        let events = self.choose(first, &holders).and_then(|chosen| self.events(chosen, rooms, context));
        events.map_err(|obstacle| DataRefusal::cannot_adopt(self.process, &first.data, obstacle))
    }

    /// The events that give a volume to each `VOLUME` of the image, if the process has one instance.
    ///
    /// # Errors
    /// The host of its instance has no room for the volumes.
    pub(crate) fn adopt_image_volumes(
        self,
        rooms: &Rooms,
        context: &Context,
    ) -> Result<Vec<Event>, DataRefusal> {
        let paths = self.manifest().image_volume_paths(&self.release.images, self.process);
        let data: Vec<DataPath> =
            paths.iter().map(|path| DataPath::whole(path, DataKind::ImageVolume)).collect();
        let serving = self.serving_instances();
        if data.is_empty() || self.scale() > 1 || serving.len() > 1 {
            return Ok(Vec::new());
        }

        // The instance that runs now has the files of these paths in its layer.
        let source = serving.first().filter(|(id, node)| {
            self.state.is_reachable(*node)
                && self.state.instances[id].microvm.is_some() == self.runs_in_guest()
        });
        let found = source.and_then(|(id, _)| self.state.envs[&self.env()].data.found.get(id));

        let mut chosen = Vec::new();
        for whole in &data {
            let below = found.iter().flat_map(|found| &found.data).filter(|data| data.overlaps(&whole.dir));
            let size = ByteSize::from_bytes(below.map(|data| data.size.bytes()).sum());
            let sources = source.map(|(id, node)| Sources { node: *node, instances: vec![*id] });
            chosen.push((DataPath { size, ..whole.clone() }, sources));
        }
        self.events(chosen, rooms, context)
            .map_err(|obstacle| DataRefusal::cannot_adopt(self.process, &data, obstacle))
    }

    /// The live instances of the process that have served, with their nodes.
    fn serving_instances(self) -> Vec<(InstanceId, NodeId)> {
        let mut serving = Vec::new();
        for (id, instance) in self.state.replicas_of(self.env()) {
            if instance.process == *self.process && instance.is_live() && instance.was_ready {
                serving.push((id, instance.node));
            }
        }
        serving
    }

    /// Decides for each piece of the data of `first` what one volume holds, and which layers fill that.
    fn choose(
        self,
        first: &Holder<'_>,
        holders: &[Holder<'_>],
    ) -> Result<Vec<(DataPath, Option<Sources>)>, Obstacle> {
        let node = first.found.node;
        if first.found.is_in_guest != self.runs_in_guest() {
            return Err(Obstacle::OtherRuntime);
        }
        let serving = self.serving_instances();
        if self.scale() > 1 && serving.iter().any(|(_, other)| *other != node) {
            return Err(Obstacle::SeveralHosts);
        }

        // The uploads of several instances can be joined. A guest has a disk for only one other layer.
        let mut sharers: BTreeSet<InstanceId> = BTreeSet::from([first.id]);
        let mut all_data: Vec<&DataPath> = first.data.iter().collect();
        if !first.found.is_in_guest {
            for holder in
                holders.iter().filter(|holder| holder.found.node == node && !holder.found.is_in_guest)
            {
                sharers.insert(holder.id);
                all_data.extend(holder.data.iter().filter(|data| data.kind == DataKind::Uploads));
            }
            sharers.extend(serving.iter().filter(|(_, other)| *other == node).map(|(id, _)| *id));
        }

        let mut chosen: Vec<(DataPath, Option<Sources>)> = Vec::new();
        for data in all_data {
            let instances = match data.kind {
                DataKind::Uploads => sharers.iter().copied().collect(),
                _ => vec![first.id],
            };
            let data = self.fit_to_manifest(data)?;
            if chosen.iter().all(|(earlier, _)| data.paths().iter().all(|path| !earlier.overlaps(path))) {
                chosen.push((data, Some(Sources { node, instances })));
            }
        }
        Ok(chosen)
    }

    /// The data itself, or the whole directory of a new volume that the manifest declares around it.
    fn fit_to_manifest(self, data: &DataPath) -> Result<DataPath, Obstacle> {
        let mut mounts = self.manifest().mounts_of(self.process).map(|(_, path)| path);
        match mounts.find(|path| data.overlaps(path)) {
            None => Ok(data.clone()),
            Some(path) if data.without([path]).is_none() => {
                Ok(DataPath { size: data.size, ..DataPath::whole(path, DataKind::Declared) })
            }
            Some(path) => Err(Obstacle::MountInside(path.to_owned())),
        }
    }

    /// Adopts each piece of data, and creates its volume beside its layers.
    fn events(
        self,
        chosen: Vec<(DataPath, Option<Sources>)>,
        rooms: &Rooms,
        context: &Context,
    ) -> Result<Vec<Event>, Obstacle> {
        let state = self.state;
        let env = self.env();
        let earlier_count = state.envs[&env].data.adopted.len();
        let new_count = chosen.iter().filter(|(data, _)| data.kind != DataKind::Declared).count();
        if self.manifest().mounts_of(self.process).count() + new_count > limits::PROCESS_VOLUMES
            || earlier_count + chosen.len() > ADOPTED_MAX
        {
            return Err(Obstacle::TooManyVolumes);
        }

        let mut events = Vec::new();
        let mut names = BTreeSet::new();
        let mut total_bytes = 0;
        for (nth, (data, sources)) in (earlier_count as u64..).zip(chosen) {
            let volume = self.volume_for(&data, &names);
            if !volume.is_shared() && !volume.per_replica && self.scale() > 1 {
                return Err(Obstacle::SeveralInstances);
            }
            names.insert(volume.name.clone());

            let mut creation = None;
            let id = VolumeId::from_parts(context.now, context.random_bits(FIRST_RANDOM_BITS + nth));
            if let Some(Sources { node, .. }) = sources {
                total_bytes += volume.size.bytes();
                may_create(state, env, volume.size).map_err(no_volume)?;
                rooms.fits(state, node, ByteSize::from_bytes(total_bytes)).map_err(no_volume)?;
                let name = volume.name.clone();
                creation =
                    Some(VolumeEvent::Created { volume: id, env, name, replica: 0, node, size: volume.size });
            }

            let adopted = AdoptedVolume {
                process: self.process.clone(),
                earlier_names: Vec::new(),
                volume,
                declared_by: (data.kind == DataKind::Declared).then_some(self.release.number),
                data,
                unfilled: creation.is_some().then_some(id),
                sources: sources.map(|sources| sources.instances).unwrap_or_default(),
                is_left_behind: false,
            };
            events.push(Event::Data(DataEvent { env, change: DataChange::Adopted(Box::new(adopted)) }));
            events.extend(creation.map(Event::Volume));
        }

        check_quotas(state, &events, context).map_err(no_volume)?;
        Ok(events)
    }

    /// The declaration of the volume for some data. `taken` has the names of the others of the same command.
    fn volume_for(self, data: &DataPath, taken: &BTreeSet<Name>) -> manifest::Volume {
        let process = self.process.clone();
        if let Some((declared, _)) =
            self.manifest().mounts_of(self.process).find(|(_, path)| *path == data.dir)
            && data.kind == DataKind::Declared
        {
            let mut volume = declared.clone();
            volume.mounts.retain(|mount| mount.process == process && mount.path == data.dir);
            return volume;
        }

        let name = self.free_name(data, taken);
        let path = if data.files.is_empty() { data.dir.clone() } else { format!("{HIDDEN_MOUNTS}/{name}") };
        let size =
            ByteSize::from_bytes(data.size.bytes().saturating_mul(2)).clamp(START_SIZE, limits::VOLUME_MAX);
        let own = manifest::Volume {
            grows: true,
            ..manifest::Volume::new(name, process.clone(), path.clone(), size)
        };

        let is_shared = data.kind == DataKind::Uploads
            && can_share(&self.manifest().processes[&process])
            && !self.runs_in_guest();
        if !is_shared {
            return own;
        }
        let mounts = vec![VolumeMount { process, path, read_only: false, subdir: None }];
        manifest::Volume { process: None, path: None, mounts, ..own }
    }

    /// A name such as `web-uploads` that no volume or release of the environment has.
    fn free_name(self, data: &DataPath, taken: &BTreeSet<Name>) -> Name {
        let state = self.state;
        let env = &state.envs[&self.env()];
        let paths = data.paths();
        let file_name = paths[0].rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
        let word = file_name.split(|c: char| !c.is_ascii_alphanumeric()).find(|word| !word.is_empty());
        let base = format!(
            "{:.NAME_PART_CHARS$}-{:.NAME_PART_CHARS$}",
            self.process.as_str(),
            word.unwrap_or("data")
        );

        let mut used: BTreeSet<&Name> = taken.iter().collect();
        used.extend(state.volumes.of_env(self.env()).map(|(_, volume)| &volume.name));
        used.extend(env.data.adopted.iter().map(|adopted| &adopted.volume.name));
        for release in env.releases.iter().filter_map(|id| state.releases.get(id)) {
            used.extend(release.manifest.volumes.iter().map(|volume| &volume.name));
        }

        let numbered = (2..).map(|number| format!("{base}-{number}"));
        let mut names = std::iter::once(base.clone())
            .chain(numbered)
            .map(|text| text.parse::<Name>().expect("a name with letters and digits after it is a name"));
        names.find(|name| !used.contains(name)).expect("only so many are used")
    }
}

fn no_volume(rejection: Rejection) -> Obstacle {
    Obstacle::NoVolume(rejection.to_string())
}
