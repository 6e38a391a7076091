//! What a user's request moves, and whether the target can take it.

use super::{MoveOptions, check_time, successor_memory};
use crate::{
    decide::{Rejection, at_most, conflict, missing},
    environments::check_env_exists,
    feature_gates::Feature,
    sleep::MemorySource,
    state::{Release, State},
    volumes::{
        Rooms, Volume, VolumeRefusal,
        decide::{busy, may_create, restore_in_progress},
        mounts::mounted,
    },
};
use holdfast_types::{
    ByteSize, EnvId, Name, NodeId, VolumeId, limits::MOVE_PORT, volume::Condition, volume_move::Pace,
};
use std::collections::{BTreeMap, BTreeSet};

/// The volumes that one request moves. Each needs an event of the same command.
const MOVED_VOLUMES_MAX: usize = 120;
/// The lowest limit of a move's rate, in bytes for each second.
const RATE_MIN: ByteSize = ByteSize::from_bytes(64 << 10);

/// A move, as a user asks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    pub env: EnvId,
    pub selection: Selection,
    /// If present, only the volumes on this node move.
    pub from: Option<NodeId>,
    pub to: NodeId,
    pub options: MoveOptions,
    pub is_of_drain: bool,
}

/// The volumes that a user means. Those that have to be on the same node move with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All volumes of the environment, also those that no process mounts.
    Environment,
    /// The volumes of all replicas of a process.
    Process(Name),
    /// One volume.
    Volume(VolumeId),
}

/// What a request would move from one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub from: NodeId,
    /// The volumes, in order of id.
    pub volumes: Vec<VolumeId>,
    /// The processes that mount them.
    pub processes: BTreeSet<Name>,
}

impl MoveRequest {
    /// Works out what this request would move, without changing anything. The list is empty if all is on the target already.
    ///
    /// # Errors
    /// Fails with the reason why a volume cannot move now, or why the target cannot take it.
    pub fn plan(&self, state: &State, rooms: &Rooms) -> Result<Vec<PlannedMove>, Rejection> {
        state.require(Feature::V1_1)?;
        check_env_exists(state, self.env)?;
        self.check_options()?;
        if state.route_keys.keys().any(|key| key.listen() == Some(MOVE_PORT)) {
            let is = "taken by a route, and hosts need it to send volumes";
            return Err(conflict(format!("port {MOVE_PORT}"), is, "be used until that route has another"));
        }

        let mut by_node = BTreeMap::<NodeId, BTreeSet<VolumeId>>::new();
        for (id, volume) in self.selected_volumes(state)? {
            // A drain leaves such a database to its standby.
            if self.is_of_drain && state.can_switch_over(id, volume, rooms) {
                continue;
            }
            if volume.node != self.to && self.from.is_none_or(|from| from == volume.node) {
                by_node.entry(volume.node).or_default().insert(id);
            }
        }

        let mut moves = Vec::new();
        for (from, selected) in by_node {
            let volumes = state.with_tied_volumes(self.env, from, selected);
            let processes = state.processes_with(self.env, &volumes);
            moves.push(PlannedMove { from, volumes: volumes.into_iter().collect(), processes });
        }
        if !moves.is_empty() {
            self.check_sources(state, &moves)?;
            self.check_target(state, rooms, &moves)?;
        }
        Ok(moves)
    }

    fn check_options(&self) -> Result<(), Rejection> {
        check_time("the longest pause", self.options.max_pause)?;
        check_time("the deadline", self.options.deadline)?;
        if matches!(self.options.pace, Pace::Limited(rate) if rate < RATE_MIN) {
            return Err(Rejection::Invalid { what: "the rate".to_owned(), why: "must be at least 64Ki" });
        }
        Ok(())
    }

    /// The volumes that the user has named, wherever they are. An environment that may sleep has one host, so it moves whole.
    fn selected_volumes<'a>(&self, state: &'a State) -> Result<Vec<(VolumeId, &'a Volume)>, Rejection> {
        let mut current = Vec::new();
        for (id, volume) in state.volumes.of_env(self.env).filter(|(_, volume)| volume.is_current()) {
            current.push((id, volume.as_ref()));
        }

        let releases = state.releases_in_use(self.env);
        let mut selected = current.clone();
        let owner = match &self.selection {
            Selection::Environment => state.env_label(self.env),
            Selection::Process(process) => {
                if releases.iter().all(|release| release.manifest.workload(process).is_none()) {
                    return Err(missing(format!("process {process}")));
                }
                selected
                    .retain(|(_, volume)| releases.iter().any(|release| mounts(release, process, volume)));
                format!("process {process}")
            }
            Selection::Volume(wanted) => {
                selected.retain(|(id, _)| id == wanted);
                if selected.is_empty() {
                    return Err(conflict(format!("volume {wanted}"), "replaced or deleted", "be moved"));
                }
                String::new()
            }
        };

        let sleeps = releases.iter().any(|release| release.manifest.sleeps());
        if sleeps && !current.is_empty() {
            return Ok(current);
        }
        if selected.is_empty() {
            return Err(VolumeRefusal::NothingToMove { owner }.into());
        }
        Ok(selected)
    }

    fn check_sources(&self, state: &State, moves: &[PlannedMove]) -> Result<(), Rejection> {
        let ids: Vec<VolumeId> = moves.iter().flat_map(|planned| planned.volumes.clone()).collect();
        at_most("volumes that move at once", ids.len(), MOVED_VOLUMES_MAX)?;

        for id in ids {
            let volume = &state.volumes.all[&id];
            may_create(state, self.env, volume.size)?;
            if let Some((other, _)) = state.volumes.replacement(id) {
                return Err(restore_in_progress(state, volume, other));
            }

            if state.is_disabled(volume.node) && !state.is_revoked(volume.node) {
                let node = state.node_name(volume.node);
                let is = format!("is on node {node}, which is disabled and so cut off from the others");
                return Err(busy(volume, is, format!("first run holdfast nodes activate {node}")));
            }

            let is = if !state.is_reachable(volume.node) || state.is_revoked(volume.node) {
                format!("is on node {}, which is offline", state.node_name(volume.node))
            } else if volume.ready.is_none() {
                return Err(busy(volume, "is still being created", "try again when it is ready"));
            } else if volume.report.condition != Condition::Ready {
                "is damaged".to_owned()
            } else {
                continue;
            };
            let advice = state.recovery_advice(id, volume, &Rooms::default());
            return Err(busy(volume, is, format!("a move needs its data. If that is lost, {advice}")));
        }
        Ok(())
    }

    /// Rejects a target that lacks a label, the room for the volumes, or the memory for their instances.
    fn check_target(&self, state: &State, rooms: &Rooms, moves: &[PlannedMove]) -> Result<(), Rejection> {
        let ids: Vec<VolumeId> = moves.iter().flat_map(|planned| planned.volumes.clone()).collect();

        // The target also keeps the data of the last round, until it has hashed that.
        let mut room = 0;
        for id in &ids {
            let volume = &state.volumes.all[id];
            let used = rooms.usage(volume.node, *id).map(|usage| usage.used).unwrap_or_default();
            room += volume.size.bytes() + used.min(volume.size).bytes().next_multiple_of(1 << 20);
        }
        rooms.takes(state, self.to, ByteSize::from_bytes(room))?;

        let target = &state.nodes[&self.to];
        if let Some(why) = state.placement_obstacle(self.env, &ids.iter().copied().collect(), self.to) {
            return Err(VolumeRefusal::Node { node: target.name.clone(), why }.into());
        }

        // Moves that are under way will take their memory later.
        let mut pool = state.pool(self.to);
        let mut wanted = 0;
        let mut arriving: BTreeSet<VolumeId> = ids.into_iter().collect();
        for other in state.volumes.moves.values() {
            if other.to == self.to && other.phase.is_undecided() {
                arriving.extend(other.volumes.iter().map(|volume| volume.source));
            }
        }
        for (id, instance) in state.live_instances_with(arriving) {
            if !instance.is_run && state.successor_in_move(id).is_none() {
                let source = if instance.may_sleep() { MemorySource::Pool } else { MemorySource::Node };
                wanted += pool.take(state, instance.env, successor_memory(state, instance), source).bytes();
            }
        }

        let wanted = ByteSize::from_bytes(wanted);
        if target.free() < wanted {
            return Err(Rejection::NoMemory { node: target.name.to_string(), free: target.free(), wanted });
        }
        Ok(())
    }
}

/// Whether a process or a task of a release mounts a volume of this name.
fn mounts(release: &Release, workload: &Name, volume: &Volume) -> bool {
    let declared = mounted(&release.manifest, workload);
    declared.values().any(|mount| *release.volume_names.current_name(mount.name) == volume.name)
}

impl State {
    /// The release that serves in an environment, and the one that is being deployed.
    pub(crate) fn releases_in_use(&self, env: EnvId) -> Vec<&Release> {
        let Some(env) = self.envs.get(&env) else { return Vec::new() };
        let deploys = [env.serving, env.rolling].into_iter();
        deploys.filter_map(|deploy| self.release_of(deploy)).map(AsRef::as_ref).collect()
    }

    /// Which rule of a process's `placement` forbids these volumes to go to a node, as a clause about that node.
    pub(super) fn placement_obstacle(
        &self,
        env: EnvId,
        volumes: &BTreeSet<VolumeId>,
        to: NodeId,
    ) -> Option<String> {
        let labels = &self.nodes.get(&to)?.labels;
        let moved_processes = self.processes_with(env, volumes);
        for release in self.releases_in_use(env) {
            for (name, process) in &release.manifest.processes {
                if !moved_processes.contains(name) && !release.manifest.sleeps() {
                    continue;
                }
                if !process.placement.allows(labels) {
                    return Some(format!("it lacks a label that the placement of {name} requires"));
                }

                let mut replicas_there = BTreeSet::new();
                for (id, volume) in self.volumes.of_env(env) {
                    let is_there = volume.node == to || volumes.contains(&id);
                    if is_there && volume.is_current() && mounts(release, name, volume) {
                        replicas_there.insert(volume.replica);
                    }
                }
                if process.placement.one_per_host && replicas_there.len() > 1 {
                    return Some(format!("it would have two replicas of {name}, which has one_per_host"));
                }
            }
        }
        None
    }

    /// The processes that mount one of these volumes.
    pub fn processes_with(&self, env: EnvId, volumes: &BTreeSet<VolumeId>) -> BTreeSet<Name> {
        let mut processes = BTreeSet::new();
        for release in self.releases_in_use(env) {
            for name in release.manifest.processes.keys() {
                let mut records = volumes.iter().filter_map(|id| self.volumes.get(*id));
                if records.any(|volume| mounts(release, name, volume)) {
                    processes.insert(name.clone());
                }
            }
        }
        processes
    }

    /// Adds the volumes on a node that must not be parted from the given ones, directly or through others.
    pub(super) fn with_tied_volumes(
        &self,
        env: EnvId,
        node: NodeId,
        mut volumes: BTreeSet<VolumeId>,
    ) -> BTreeSet<VolumeId> {
        let mut ties = self.ties(env, node);
        while let Some(index) = ties.iter().position(|tie| !tie.is_disjoint(&volumes)) {
            volumes.extend(ties.swap_remove(index));
        }
        volumes
    }

    /// The sets of volumes on a node that one instance has together, or would have.
    fn ties(&self, env: EnvId, node: NodeId) -> Vec<BTreeSet<VolumeId>> {
        let on_node: Vec<_> = self
            .volumes
            .of_env(env)
            .filter(|(_, volume)| volume.is_current() && volume.node == node)
            .collect();

        let mut ties = Vec::new();
        for release in self.releases_in_use(env) {
            for (name, _) in release.manifest.workloads() {
                // A shared volume ties all replicas of its processes to its node.
                let shares = release.manifest.shared_volumes_of(name).next().is_some();
                let mut by_replica = BTreeMap::<u32, BTreeSet<VolumeId>>::new();
                for (id, volume) in on_node.iter().filter(|(_, volume)| mounts(release, name, volume)) {
                    by_replica.entry(if shares { 0 } else { volume.replica }).or_default().insert(*id);
                }
                ties.extend(by_replica.into_values());
            }
        }

        // An instance of an older release may have other volumes than those releases declare.
        for (instance, _) in self.instances_of(env).filter(|(_, instance)| instance.is_live()) {
            let own = on_node.iter().filter(|(_, volume)| volume.instances.contains(&instance));
            ties.push(own.map(|(id, _)| *id).collect());
        }
        ties
    }
}
