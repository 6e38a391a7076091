//! Volumes in a round: what agents do with them, what manifests declare, and when operators restore them.

use super::{
    sim_hosts::SimHosts,
    workload::{name, pick},
};
use holdfast_domain::{
    Command, Content, Rejection,
    volumes::{Restore, Rooms, Source, Volume, VolumeCommand, room},
};
use holdfast_rt::SimRandom;
use holdfast_types::{
    ByteSize, NodeId, VolumeId,
    manifest::{self, Manifest},
};
use std::collections::BTreeMap;

/// The maximum memory of an instance, and the maximum total volume size of a replica.
const LARGEST: ByteSize = ByteSize::from_mib(256);

/// Adds up to two volumes to a manifest. Their presence, size, process and sharing vary between releases.
pub(super) fn declare(manifest: &mut Manifest, random: &SimRandom) {
    for (text, percent) in [("data", 80), ("wal", 25)] {
        let is_db = manifest.processes.contains_key("db") && random.percent(70);
        let process = name(if is_db { "db" } else { "web" });
        let path = format!("/{text}");
        let size = ByteSize::from_mib(64 * (1 + random.below(2)));
        let mut volume = manifest::Volume::new(name(text), process, path.clone(), size);
        if random.percent(30) {
            volume.process = None;
            volume.path = None;
            for (name, process) in
                manifest.processes.iter_mut().filter(|(name, _)| is_db || name.as_str() == "web")
            {
                process.placement.one_per_host = false;
                process.placement.spare_host = false;
                let process = name.clone();
                let path = path.clone();
                volume.mounts.push(manifest::VolumeMount { process, path, read_only: false, subdir: None });
            }
        }
        manifest.volumes.extend(random.percent(percent).then_some(volume));
    }
}

impl super::control::Control {
    /// Restores a volume on a node, and declares its own node off if that is offline.
    pub fn restore(&mut self, volume: &Volume, to: NodeId) -> Result<(), Rejection> {
        let from = Source::Repository { url: "/store/repository".to_owned(), id: None, cluster: None };
        let env = volume.env;
        let name = volume.name.clone();
        let replica = volume.replica;
        let restore = Restore { env, name, replica, of: None, from, to: Some(to), size: None };
        let rooms = Rooms::of(&self.observed);
        let mut confirmed = self.confirmation();
        let planned = restore.plan(&self.state, &rooms)?;
        confirmed.acknowledged.retain(|_| planned.must_declare_off);
        self.submit(&Command::Volume(VolumeCommand::Restore {
            restore,
            rooms,
            shown: planned.content,
            confirmed,
        }))?;
        let to = self.state.nodes[&to].name.clone();
        self.log(format_args!("restore {} --to {to}", volume.label));
        Ok(())
    }

    /// Deletes a volume or abandons a restore, if that is allowed.
    pub fn delete_volume(&mut self, volume: VolumeId) {
        let shown = Content::of_volume(&self.state, volume);
        let confirmed = self.confirmation();
        if self
            .submit(&Command::Volume(VolumeCommand::Delete { volume, force: true, shown, confirmed }))
            .is_ok()
        {
            self.log(format_args!("delete {volume}"));
        }
    }
}

impl SimHosts {
    /// Restores a random volume to a random node. Declares the old node off only if it really is.
    pub(super) fn restore_any(&mut self) {
        let state = self.control.state.clone();
        let is_off = |node| self.machines.iter().any(|it| it.id == node && !it.is_on(self.control.now));
        let current = state.volumes.all.iter().filter(|(_, it)| it.is_current());
        let (lost, others): (Vec<_>, Vec<_>) = current.partition(|(_, it)| it.offline.is_some());
        let lost = pick(lost.into_iter().filter(|(_, it)| is_off(it.node)), &self.random);
        let chosen = lost.or_else(|| pick(others, &self.random).filter(|_| self.random.percent(40)));
        let Some(((id, volume), to)) = chosen.zip(pick(state.nodes.keys(), &self.random)) else { return };
        if self.control.restore(volume, *to).is_ok() && volume.offline.is_some() {
            self.control.declared_off.insert(*id);
        }
    }

    /// After the repair, restores the volumes of each stuck replica to the last host, which is large. A
    /// replica is stuck if its host is dead or full, or its volumes are on different hosts.
    pub(super) fn restore_if_needed(&mut self, dead: Option<NodeId>) {
        let state = self.control.state.clone();
        let to = self.machines[self.machines.len() - 1].id;
        if !self.control.has_leader() {
            return;
        }
        // Sleep and shared volumes tie all volumes of an environment to one host, which needs memory for a rolling deploy too.
        let is_shared = |volume: &Volume| {
            let env = &state.envs[&volume.env];
            let releases =
                [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
            releases
                .map(|release| &release.manifest)
                .any(|it| it.sleeps() || it.volumes.iter().any(manifest::Volume::is_shared))
        };
        let mut replicas = BTreeMap::<_, Vec<_>>::new();
        for (id, volume) in &state.volumes.all {
            if volume.is_pending && Some(volume.node) == dead {
                self.control.delete_volume(*id);
            } else if volume.is_current() {
                let replica = if is_shared(volume) { 0 } else { volume.replica };
                replicas.entry((volume.env, replica)).or_default().push((*id, volume));
            }
        }
        for volumes in replicas.into_values() {
            let is_stuck = |(_, it): &(VolumeId, &std::sync::Arc<Volume>)| {
                let machine =
                    self.machines.iter().find(|machine| machine.id == it.node).expect("none is removed");
                let is_full =
                    state.nodes[&it.node].free().min(room(&state, it.node, &machine.room())) < LARGEST;
                Some(it.node) == dead
                    || it.node != volumes[0].1.node
                    || (is_full && (it.instances.is_empty() || is_shared(it)))
            };
            if !volumes.iter().any(is_stuck) {
                continue;
            }
            for (id, volume) in volumes.iter().filter(|(_, it)| it.node != to) {
                let is_dead = Some(volume.node) == dead;
                if volume.offline.is_some() == is_dead && self.control.restore(volume, to).is_ok() && is_dead
                {
                    self.control.declared_off.insert(*id);
                }
            }
        }
    }
}
