//! Volumes in a round: what agents do with them, what manifests declare, and when operators restore them.

use super::{
    sim_hosts::SimHosts,
    workload::{name, pick},
};
use holdfast_domain::{
    Command, Content, Rejection, State,
    volumes::{Restore, Rooms, Source, Volume, VolumeCommand, room},
};
use holdfast_os::SimRandom;
use holdfast_types::{
    ByteSize, NodeId, VolumeId,
    manifest::{self, Manifest},
};
use std::collections::BTreeMap;

/// The maximum memory of an instance, and the maximum total volume size of a replica.
pub(super) const LARGEST: ByteSize = ByteSize::from_mib(256);

/// Adds up to two volumes to a manifest. Their presence, size, process and sharing vary between releases.
pub(super) fn declare(manifest: &mut Manifest, random: &SimRandom) {
    for (text, percent) in [("data", 80), ("wal", 25)] {
        let is_db = manifest.processes.contains_key("db") && random.percent(70);
        let process = name(if is_db { "db" } else { "web" });
        let path = format!("/{text}");
        let size = ByteSize::from_mib(64 * (1 + random.below(2)));
        let mut volume = manifest::Volume::new(name(text), process, path.clone(), size);
        // Only `web` is scaled.
        volume.per_replica = !is_db;
        if random.percent(30) {
            volume.per_replica = false;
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
        if random.percent(percent) {
            manifest.volumes.push(volume);
        }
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
        let current = state.volumes.all.iter().filter(|(_, volume)| volume.is_current());
        let (offline, online): (Vec<_>, Vec<_>) = current.partition(|(_, volume)| volume.offline.is_some());

        // A volume on a machine that is really off comes first. One that is online is restored only sometimes.
        let lost = offline.into_iter().filter(|(_, volume)| self.is_off(volume.node));
        let mut chosen = pick(lost, &self.random);
        if chosen.is_none()
            && let Some(candidate) = pick(online, &self.random)
            && self.random.percent(40)
        {
            chosen = Some(candidate);
        }
        let destination = pick(state.nodes.keys(), &self.random);
        let (Some((id, volume)), Some(destination)) = (chosen, destination) else { return };

        let is_restored = self.control.restore(volume, *destination).is_ok();
        if is_restored && volume.offline.is_some() {
            self.control.volumes_declared_off.insert(*id);
        }
    }

    fn is_off(&self, node: NodeId) -> bool {
        self.machines.iter().any(|machine| machine.id == node && !machine.is_on(self.control.now))
    }

    /// Acts as an operator who restores the volumes of each stuck replica to the last host, which has room for all.
    ///
    /// A replica is stuck if its host is `dead` or full, or if its volumes are on different hosts.
    pub(super) fn restore_if_needed(&mut self, dead: Option<NodeId>) {
        let state = self.control.state.clone();
        let large_host = self.machines[self.machines.len() - 1].id;
        if !self.control.has_leader() {
            return;
        }

        // Group the volumes that must share a host. Unfinished volumes on the dead host are deleted instead.
        let mut replicas = BTreeMap::<_, Vec<_>>::new();
        for (id, volume) in &state.volumes.all {
            if volume.is_pending && Some(volume.node) == dead {
                self.control.delete_volume(*id);
            } else if volume.is_current() {
                // If all replicas must be on one host, they form a single group.
                let replica = if is_tied_to_one_host(&state, volume) { 0 } else { volume.replica };
                replicas.entry((volume.env, replica)).or_default().push((*id, volume));
            }
        }

        for volumes in replicas.into_values() {
            let (_, first) = volumes[0];
            let is_stuck = volumes.iter().any(|(_, volume)| {
                Some(volume.node) == dead || volume.node != first.node || self.lacks_room(&state, volume)
            });
            if !is_stuck {
                continue;
            }

            for (id, volume) in volumes {
                // The operator waits until the control plane knows whether the volume's host is alive.
                let is_host_dead = Some(volume.node) == dead;
                let is_reported_offline = volume.offline.is_some();
                let is_view_accurate = if is_host_dead { is_reported_offline } else { !is_reported_offline };
                if volume.node == large_host || !is_view_accurate {
                    continue;
                }

                let is_restored = self.control.restore(volume, large_host).is_ok();
                if is_restored && is_host_dead {
                    self.control.volumes_declared_off.insert(id);
                }
            }
        }
    }

    /// Whether the host of a volume is too full for the next instance that needs the volume.
    fn lacks_room(&self, state: &State, volume: &Volume) -> bool {
        let machine =
            self.machines.iter().find(|machine| machine.id == volume.node).expect("none is removed");
        let free_memory = state.nodes[&volume.node].free();
        let free_space = room(state, volume.node, &machine.room());
        let is_full = free_memory.min(free_space) < LARGEST;
        is_full && (volume.instances.is_empty() || is_tied_to_one_host(state, volume))
    }
}

/// Whether all volumes of this volume's environment must be on one host, because it sleeps or shares a volume. That
/// host needs memory for a rolling deploy too.
fn is_tied_to_one_host(state: &State, volume: &Volume) -> bool {
    let env = &state.envs[&volume.env];
    let mut releases = [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
    releases.any(|release| {
        release.manifest.sleeps() || release.manifest.volumes.iter().any(manifest::Volume::is_shared)
    })
}
