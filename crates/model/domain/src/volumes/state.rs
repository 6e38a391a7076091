//! What the log knows of volumes.

use super::{
    EnvPoints, Restored, VolumeEvent,
    moves::{Move, MoveCheck, MoveId},
    replica_name,
    standby::Pair,
};
use crate::{
    alert_kinds::{Alert, RaisedAlert},
    confirmation::Confirmation,
    event::{Actor, DeployKind, Envelope, Event, Subject},
    feature_gates::Feature,
    nodes::NodeHealth,
    sealed::Sealed,
    state::{InstanceState, State},
};
use holdfast_types::{
    ByteSize, EnvId, Generation, InstanceId, Name, NodeId, OrgId, RequestId, Timestamp, VolumeId,
    database::DatabaseServer,
    limits,
    manifest::{self, BackupPolicy, SnapshotPolicy},
    volume::{Backup, Condition, DesiredVolume, NodeVolumes, Origin, Task, VolumeReport},
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A volume. The record of a deleted one stays while it has backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub org: OrgId,
    /// The volume's environment, which may be gone if the volume is deleted.
    pub env: EnvId,
    /// That is a preview, so the volume's backups are deleted with it.
    pub(crate) is_of_preview: bool,
    /// Whether its repositories were removed from the store, after its preview was deleted.
    pub(super) repositories: Repositories,
    /// The name is unique in the environment.
    pub name: Name,
    /// The replica that it is for, from 0.
    pub replica: u32,
    /// For people: `APP/ENV/NAME`, with `.N` for replicas other than the first.
    pub label: String,
    /// The volume's node, which may be gone if the volume is deleted.
    pub node: NodeId,
    /// The size that it is to have.
    pub size: ByteSize,
    /// The content that the volume was first filled with.
    #[serde(with = "crate::codec::as_text")]
    pub origin: Origin,
    /// Whether its data began as a copy of other data. A move does not change that.
    pub(crate) was_filled: bool,
    /// The time of the snapshot or backup that it was filled with, if the log knows it; or the time of its move.
    pub as_of: Option<Timestamp>,
    /// The backup that it comes from; for a snapshot, the last proven one before that.
    pub source: Option<Backup>,
    /// The volumes whose `source` is one of its backups.
    pub(super) heirs: Vec<VolumeId>,
    /// How often another node was given one of its passwords, to restore a volume that is forgotten now.
    pub forgotten_loans: u32,
    /// The time of the newest backup that was ever proven.
    pub(super) best_proven: Option<Timestamp>,
    pub desired: DesiredVolume,
    /// Present if its node keeps it after its deletion: the state that it had before.
    pub(super) kept_as: Option<DesiredVolume>,
    /// The volume has no name yet. It is being restored, and takes the name of `replaces` when it is ready; or it is a standby.
    pub is_pending: bool,
    /// The time at which the volume was first reported ready.
    pub ready: Option<Timestamp>,
    /// The last report of the volume's agent.
    #[serde(with = "crate::codec::as_text")]
    pub report: VolumeReport,
    /// For each of its backups: the number of the last snapshot that was taken before it, or 0.
    pub(super) snapshot_before: BTreeMap<String, u32>,
    pub(super) last_snapshot: LastSnapshot,
    /// For the old volume of a move: the number of the last snapshot from before the move's own.
    pub(super) last_snapshot_in_use: u32,
    /// An instance has been ready with it.
    pub(super) has_served: bool,
    /// It was found damaged before it had ever served, so it was filled with that damage. This outlasts its deletion.
    pub(super) was_born_damaged: bool,
    /// The ids of its backups that users asked for.
    pub(super) manual: BTreeSet<String>,
    /// The time of the newest backup that was removed after it lost its name.
    pub(super) pruned_until: Option<Timestamp>,
    /// Tasks without a result, by their numbers.
    pub tasks: BTreeMap<u64, Task>,
    /// The highest number of a task so far.
    pub last_task: u64,
    /// The requests that asked for the newest tasks.
    pub(super) task_requests: BTreeMap<u64, RequestId>,
    /// The instances that have it and have not stopped, oldest first.
    pub instances: Vec<InstanceId>,
    /// The one of them that may run.
    pub(super) writer: Option<InstanceId>,
    /// Or those of them that share it and may run.
    pub sharers: Vec<InstanceId>,
    /// When a microVM first started with it, by the clock of its node, which also dates its snapshots and backups. Zero
    /// if it was restored from a later copy. None again when a container has it.
    pub guest_since: Option<Timestamp>,
    /// An operator lets a container have it, until another microVM becomes its writer.
    pub is_trusted: bool,
    /// The time at which the last instance of the volume stopped.
    pub detached: Option<Timestamp>,
    /// The time since which the volume's node is offline.
    pub offline: Option<Timestamp>,
    /// The volume whose name it took, or takes when it is ready.
    pub replaces: Option<VolumeId>,
    /// The volume's restore was confirmed with the word that the node of `replaces` is off.
    pub(super) is_declared_off: bool,
    /// The volume that took its name.
    pub replaced_by: Option<VolumeId>,
    /// Present if a move has made that volume: whether all data has arrived there.
    pub move_check: Option<MoveCheck>,
    /// Present if its database has or had a standby, or was promoted.
    pub pair: Option<Box<Pair>>,
    pub created: Timestamp,
    /// The request that created it.
    pub request: Option<RequestId>,
    /// The time at which the volume was first fenced or deleted.
    pub ended: Option<Timestamp>,
    /// How its snapshots are made, by the last serving release that declared it.
    #[serde(with = "crate::codec::as_text")]
    pub snapshot: SnapshotPolicy,
    /// When it is backed up, by that release.
    #[serde(with = "crate::codec::as_text")]
    pub backup: Option<BackupPolicy>,
    /// Whether that release says that its data can be lost.
    pub is_disposable: bool,
    /// Whether it began empty, and every release has said so. Only then a deletion removes it at once.
    pub(super) was_always_disposable: bool,
    /// Present if it holds a database: the server that has last answered with it.
    #[serde(with = "crate::codec::as_text")]
    pub database: Option<Box<DatabaseServer>>,
    /// That database has answered or was restored, so its version is fixed.
    pub has_database_files: bool,
    /// The time since which the volume has a backup policy.
    pub(crate) scheduled: Timestamp,
    pub alerts: BTreeMap<Alert, RaisedAlert>,
    /// The number of events about this volume so far.
    pub sequence: u64,
}

/// The newest snapshot that a volume has had. It may be deleted by now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastSnapshot {
    pub(super) number: u32,
    /// The sequence number of the report that told of it.
    pub(super) report: u64,
}

/// What has become of the repositories of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Repositories {
    /// The store has them, if the volume was ever backed up.
    Present,
    /// They were removed while the volume's node could still write to them.
    Removed,
    /// They were removed after the volume was gone from its node.
    RemovedForGood,
}

impl Volume {
    /// The bytes that its snapshots count against a quota, if it has `size` bytes. Only those of users count.
    pub(crate) fn snapshot_space(&self, size: u64) -> u64 {
        let taken = self.report.snapshots.iter().filter(|snapshot| snapshot.is_manual()).count();
        let waiting = self.tasks.values().filter(|task| **task == Task::Snapshot).count();
        size.saturating_mul((taken + waiting) as u64)
    }

    /// `data` for the first replica, `data.1` for the second.
    pub fn short_name(&self) -> String {
        replica_name(&self.name, self.replica)
    }

    /// Whether it has its name: it is not fenced, deleted, or a restore that waits to replace another.
    pub fn is_current(&self) -> bool {
        self.desired == DesiredVolume::Active && !self.is_pending
    }

    /// Whether it is deleted, and nothing of it is left on its node.
    pub fn is_gone(&self) -> bool {
        self.desired == DesiredVolume::Deleted && self.report.condition == Condition::Deleted
    }

    /// The volume's newest proven backup; without one of its own, the one that it was restored from, if that was
    /// proven.
    pub fn last_proven(&self) -> Option<&Backup> {
        self.report.backups.iter().rev().chain(&self.source).find(|backup| backup.proof.is_some())
    }

    /// The volume's last proven backup, for a confirmation: the text changes when a proof is lost, and not when one is
    /// added.
    pub(super) fn proof_text(&self) -> String {
        match self.last_proven().map(|backup| backup.at) {
            at if at >= self.best_proven => "the newest proven backup".to_owned(),
            Some(at) => format!("an older backup, from {at}"),
            None => "no proven backup".to_owned(),
        }
    }

    /// The number of the task that a recent request asked for.
    pub fn task_of(&self, request: RequestId) -> Option<u64> {
        self.task_requests.iter().find(|(_, request_id)| **request_id == request).map(|(number, _)| *number)
    }
}

/// The backup store of an org, or of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The password and the variables, sealed for the org.
    pub sealed: Sealed,
    pub by: Actor,
    pub at: Timestamp,
}

/// All volumes and backup stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes {
    /// Every volume, also the deleted ones that are not forgotten yet.
    pub all: OrdMap<VolumeId, Arc<Volume>>,
    /// The backup store of each org.
    pub stores: OrdMap<OrgId, StoreRecord>,
    /// The store for the log, for pushed images, and for orgs without one of their own.
    pub cluster_store: Option<StoreRecord>,
    /// The cluster is a copy beside one that runs. It schedules no backups or tasks, sends no webhooks or notifications,
    /// and orders no certificates.
    pub is_rehearsal: bool,
    /// The generation at which the log was last recovered without its other servers. Earlier proofs of standbys do not count.
    pub(super) recovered_at: Generation,
    /// The moves that are under way, and the last ones of each environment.
    pub moves: OrdMap<MoveId, Arc<Move>>,
    pub(super) moves_by_env: OrdSet<(EnvId, MoveId)>,
    /// The recovery points of each environment that has had one.
    pub points: OrdMap<EnvId, Arc<EnvPoints>>,
    pub(super) names: OrdMap<(EnvId, Name, u32), VolumeId>,
    by_env: OrdSet<(EnvId, VolumeId)>,
    /// The volumes of each node, without those that are gone.
    by_node: OrdSet<(NodeId, VolumeId)>,
    by_instance: OrdSet<(InstanceId, VolumeId)>,
}

/// A volume with its id.
type Entry<'a> = (VolumeId, &'a Arc<Volume>);

impl Volumes {
    pub fn get(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.all.get(&id)
    }

    /// The volume that has this name.
    pub fn named(&self, env: EnvId, name: &Name, replica: u32) -> Option<Entry<'_>> {
        let id = *self.names.get(&(env, name.clone(), replica))?;
        Some((id, self.get(id)?))
    }

    /// The volumes of an environment, also fenced and deleted ones, in order of id.
    pub fn of_env(&self, env: EnvId) -> impl Iterator<Item = Entry<'_>> {
        self.listed(&self.by_env, env)
    }

    /// The volumes that take room on a node, in order of id. A deleted one does until its agent has removed it.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = Entry<'_>> {
        self.listed(&self.by_node, node)
    }

    /// The volumes that an instance was allocated with, in order of id.
    pub fn of_instance(&self, instance: InstanceId) -> impl Iterator<Item = Entry<'_>> {
        self.listed(&self.by_instance, instance)
    }

    /// The restore that takes a volume's name when it is ready.
    pub fn replacement(&self, id: VolumeId) -> Option<Entry<'_>> {
        self.of_env(self.get(id)?.env).find(|(_, other)| other.is_pending && other.replaces == Some(id))
    }

    /// The volumes in a node's lease that the log does not know there, as after a restore of the log.
    pub fn unknown(&self, node: NodeId, seen: &NodeVolumes) -> impl Iterator<Item = VolumeId> {
        seen.usage.keys().copied().filter(move |id| self.get(*id).is_none_or(|volume| volume.node != node))
    }

    fn listed<'a, K: Copy + Ord>(
        &'a self,
        index: &'a OrdSet<(K, VolumeId)>,
        key: K,
    ) -> impl Iterator<Item = Entry<'a>> {
        let range = (key, VolumeId::from_u128(0))..=(key, VolumeId::from_u128(u128::MAX));
        index.range(range).filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    /// Notes with the volume that has made a backup that `heir` is restored from that backup.
    pub(super) fn add_heir(&mut self, source: &Backup, heir: VolumeId) {
        let owner = self
            .all
            .iter()
            .find(|(_, volume)| volume.report.backups.iter().any(|backup| backup.id == source.id));
        if let Some((&owner_id, _)) = owner
            && let Some(owner) = self.edit(owner_id)
        {
            owner.heirs.push(heir);
        }
    }

    /// Keeps the `source` of restored volumes true: that backup may be pruned, or found bad.
    fn update_source_backups(&mut self, owner: VolumeId) {
        let Some(owner) = self.get(owner).cloned() else { return };
        for id in &owner.heirs {
            let Some(heir) = self.edit(*id) else { continue };
            if let Some(source) = heir.source.take() {
                heir.source = owner.report.backups.iter().find(|backup| backup.id == source.id).cloned();
            }
        }
    }

    /// The number of volumes of which nothing is left on their node.
    pub(super) fn count_gone(&self) -> usize {
        self.all.len().saturating_sub(self.by_node.len())
    }

    /// Drops the record of a volume that is gone and that no instance has.
    pub(super) fn forget(&mut self, id: VolumeId) {
        let Some(volume) = self.all.remove(&id) else { return };
        self.by_env.remove(&(volume.env, id));
        if self.of_env(volume.env).next().is_none() {
            self.points.remove(&volume.env);
        }
        let owner = self.all.iter().find(|(_, other)| other.heirs.contains(&id)).map(|(owner, _)| *owner);
        if let Some(owner) = owner.and_then(|owner| self.edit(owner)) {
            owner.heirs.retain(|heir| *heir != id);
        }
    }

    /// Lets a volume have its name, which must be free or its own.
    pub(super) fn give_name(&mut self, id: VolumeId) {
        if let Some(volume) = self.all.get(&id) {
            self.names.insert((volume.env, volume.name.clone(), volume.replica), id);
        }
    }

    pub(super) fn edit(&mut self, id: VolumeId) -> Option<&mut Volume> {
        self.all.get_mut(&id).map(Arc::make_mut)
    }
}

fn ids<'a>(volumes: impl Iterator<Item = Entry<'a>>) -> Vec<VolumeId> {
    volumes.map(|(id, _)| id).collect()
}

impl State {
    /// The one instance that may run with a volume. It stays so until it is released, fails or stops; then the
    /// oldest live instance that has the volume follows, with the same event.
    pub fn writer(&self, volume: VolumeId) -> Option<InstanceId> {
        self.volumes.get(volume)?.writer
    }

    /// What the serving release declares of a volume; else what the release that is being deployed does.
    pub fn declared_volume(&self, env: EnvId, name: &Name) -> Option<&manifest::Volume> {
        let env = self.envs.get(&env)?;
        [env.serving, env.rolling]
            .into_iter()
            .find_map(|deploy| self.release_of(deploy)?.declared_volume(name))
    }

    /// The database of this name in the release that an environment runs or is deploying.
    pub(super) fn declared_database(&self, env: EnvId, name: &Name) -> Option<Box<DatabaseServer>> {
        let release = self.release_of(self.envs.get(&env)?.target())?;
        release.database_server(&release.declared_volume(name)?.name).map(Box::new)
    }

    /// Whether an instance cannot be in the way of another, although it has not stopped: it waits for a move that is not
    /// in its last round, or it is on an offline node, and a restore that declared that node off has fenced its volume. Neither
    /// a standby nor a former primary acknowledges a commit.
    pub fn is_fenced_off(&self, instance: InstanceId) -> bool {
        if self.instances.get(&instance).is_some_and(|record| record.is_standby) || self.is_deposed(instance)
        {
            return true;
        }

        // A move in its last round starts the instance with its next event, whatever has been placed in the meantime.
        if self.awaits_move(instance) {
            return !self.volumes.of_instance(instance).any(|(id, volume)| self.is_paused(id, volume));
        }
        self.volumes.of_instance(instance).any(|(_, volume)| {
            let by = volume.replaced_by.and_then(|by| self.volumes.get(by));
            volume.offline.is_some() && by.is_some_and(|by| by.is_declared_off)
        })
    }

    /// Whether an alert is raised, of the cluster or of any volume.
    pub fn is_raised(&self, alert: Alert) -> bool {
        self.scheduler.alerts.contains_key(&alert)
            || self.volumes.all.values().any(|volume| volume.alerts.contains_key(&alert))
            || self.runs.is_raised(alert)
    }

    /// Applies an event about a volume or a backup store.
    pub(crate) fn apply_volume(&mut self, envelope: &Envelope, event: &VolumeEvent) {
        if let VolumeEvent::ClusterStoreSet { url, sealed } = event {
            self.set_cluster_store(envelope, url, sealed);
        }
        if matches!(event, VolumeEvent::RehearsalStarted { .. }) {
            self.start_rehearsal(envelope);
        }
        if let VolumeEvent::StoreSet { org, url, sealed } = event {
            let Some(record) = self.orgs.get_mut(org) else { return };
            record.sequence = envelope.sequence;
            let store =
                StoreRecord { url: url.clone(), sealed: sealed.clone(), by: envelope.actor, at: envelope.at };
            self.volumes.stores.insert(*org, store);
            if self.supports(Feature::V1_2) {
                self.schedule_default_backups(envelope);
            }
        }

        // The remaining steps apply only to events about one volume.
        let (_, Subject::Volume(id)) = event.describe() else { return };
        let old_plan = self.volume_plan(id);
        if self.volumes.get(id).is_some() {
            self.change_volume(envelope, id, event);
        } else {
            self.create_volume(envelope, id, event);
        }

        let Some(volume) = self.volumes.edit(id) else { return };
        volume.sequence = envelope.sequence;
        let env = volume.env;
        let node = volume.node;
        if volume.is_gone() {
            self.volumes.by_node.remove(&(node, id));
        }
        self.choose_writers(id);

        // Send the node a new plan only if its instructions for this volume have changed.
        if self.volume_plan(id) != old_plan {
            self.touch_node_plan(envelope, node);
        }
        self.touch_env(env, envelope);
    }

    /// Adds the volume that an event creates, whether it is empty, a copy or a restore.
    fn create_volume(&mut self, envelope: &Envelope, id: VolumeId, event: &VolumeEvent) {
        let mut is_declared_off = false;
        let new = match event.clone() {
            VolumeEvent::Created { env, name, replica, node, size, .. } => Restored {
                env,
                name,
                replica,
                node,
                size,
                origin: Origin::Empty,
                as_of: None,
                source: None,
                replaces: None,
                database: None,
            },
            VolumeEvent::CopyStarted { restore, .. }
            | VolumeEvent::MoveTargetCreated { restore, .. }
            | VolumeEvent::StandbyCreated { restore, .. } => *restore,
            VolumeEvent::RestoreStarted { restore, confirmed, .. } => {
                // The user may have confirmed that the old volume's node is switched off. Accept that only if the node
                // really is offline.
                let is_confirmed = confirmed.declares_node_off();
                let old = restore.replaces.and_then(|old| self.volumes.get(old));
                is_declared_off = is_confirmed && old.is_some_and(|old| old.offline.is_some());
                *restore
            }
            _ => return,
        };
        self.add_volume(envelope, id, new, is_declared_off);
    }

    /// Applies an event about an existing volume.
    fn change_volume(&mut self, envelope: &Envelope, id: VolumeId, event: &VolumeEvent) {
        let Some(volume) = self.volumes.edit(id) else { return };

        match event.clone() {
            VolumeEvent::Attached { instance, .. } => {
                volume.instances.push(instance);
                volume.detached = None;
                let node = volume.node;
                self.volumes.by_instance.insert((instance, id));
                if self.instances.contains_key(&instance) {
                    self.touch_node_plan(envelope, node);
                }
            }
            VolumeEvent::Queued { instance, predecessors, .. } => {
                self.predecessors.insert(instance, predecessors);
            }
            VolumeEvent::Trusted { .. } => volume.is_trusted = true,
            VolumeEvent::Resized { size, .. } => volume.size = volume.size.max(size),
            VolumeEvent::TaskRequested { number, task, .. } => {
                volume.tasks.insert(number, task);
                volume.last_task = number;

                // Remember which request asked for the task, but only for the most recent tasks.
                if let Some(request) = envelope.request {
                    volume.task_requests.insert(number, request);
                }
                if volume.task_requests.len() > 2 * limits::VOLUME_TASKS {
                    volume.task_requests.pop_first();
                }
            }
            VolumeEvent::Changed { report, change, .. } => {
                volume.apply_change(report, change.clone(), envelope.at);
                // Corruption that is found before the first use must have come from the volume's source.
                if !volume.has_served && volume.report.condition.is_corrupt() {
                    volume.was_born_damaged = true;
                }
                let last_proven = volume.last_proven().map(|backup| backup.at);
                // This time never goes back, even if the backup is pruned later.
                volume.best_proven = volume.best_proven.max(last_proven);
                self.volumes.update_source_backups(id);
                self.compare_move_hashes(id);
                self.follow_points(envelope, id, &change);
            }
            VolumeEvent::Point { change, .. } => {
                let env = volume.env;
                self.apply_point(envelope, env, change);
            }
            VolumeEvent::Fenced { by, .. } => self.fence_volume(envelope, id, by),
            VolumeEvent::Move { change, .. } => self.apply_move(envelope, id, change),
            VolumeEvent::Pair { change, .. } => self.apply_pair(envelope, id, change),
            VolumeEvent::Deleted { .. } | VolumeEvent::MoveSourceDeleted { .. } => {
                self.end_volume(envelope, id, DesiredVolume::Deleted)
            }
            VolumeEvent::RepositoriesRemoved { was_gone, .. } => {
                volume.repositories =
                    if was_gone { Repositories::RemovedForGood } else { Repositories::Removed };
            }
            VolumeEvent::AlertRaised { alert, text, .. } => {
                volume.alerts.insert(alert, RaisedAlert { at: envelope.at, text });
            }
            VolumeEvent::AlertCleared { alert, .. } => {
                volume.alerts.remove(&alert);
            }
            _ => {}
        }
    }

    /// Fences a volume, and gives its name to the pending volume that replaces it.
    pub(super) fn fence_volume(&mut self, envelope: &Envelope, id: VolumeId, successor_id: VolumeId) {
        let Some(volume) = self.volumes.edit(id) else { return };
        volume.replaced_by = Some(successor_id);
        let name_key = (volume.env, volume.name.clone(), volume.replica);
        self.end_volume(envelope, id, DesiredVolume::Fenced);

        let Some(successor) = self.volumes.edit(successor_id) else { return };
        successor.is_pending = false;
        self.volumes.names.insert(name_key, successor_id);
    }

    /// Adds the record of a new volume. `is_declared_off` is set if an operator has confirmed that the replaced
    /// volume's node is off.
    fn add_volume(&mut self, envelope: &Envelope, id: VolumeId, new: Restored, is_declared_off: bool) {
        // `guest_since` is the time from which a microVM guest has had the volume, and could write anything to it.
        // A volume that is made from a guest's data counts as having had a guest from the start.
        let guest_since = if self.is_guest_written(&new) { Some(Timestamp::ZERO) } else { None };
        let Restored { env, name, replica, node, size, origin, as_of, source, replaces, database } = new;
        let Some(org) = self.org_of(env) else { return };

        // Take the snapshot and backup policies from the manifest, or else from the volume that is being replaced.
        let declared = self.declared_volume(env, &name);
        let replaced = replaces.and_then(|old| self.volumes.get(old));
        let (snapshot_policy, backup_policy) = match (declared, replaced) {
            (Some(declared), _) => (declared.snapshot.clone(), declared.backup.clone()),
            (None, Some(replaced)) => (replaced.snapshot.clone(), replaced.backup.clone()),
            (None, None) => (manifest::SnapshotPolicy::default(), None),
        };
        let backup_policy = backup_policy.or_else(|| self.default_backup(env, &name));
        let database = database.or_else(|| self.declared_database(env, &name));
        let is_disposable = declared.is_some_and(|declared| declared.disposable);

        if let Some(source) = &source {
            self.volumes.add_heir(source, id);
        }
        // A volume that replaces another gets the name later, when it is ready.
        let is_pending = replaces.is_some() || matches!(origin, Origin::Standby { .. });
        if !is_pending {
            self.volumes.names.insert((env, name.clone(), replica), id);
        }

        let proven_source = source.as_ref().filter(|backup| backup.proof.is_some());
        let volume = Volume {
            org,
            env,
            is_of_preview: self.is_preview(env),
            repositories: Repositories::Present,
            is_disposable,
            was_always_disposable: is_disposable && origin == Origin::Empty,
            was_filled: !matches!(origin, Origin::Empty | Origin::Move { .. } | Origin::Standby { .. }),
            has_database_files: database.is_some() && origin != Origin::Empty,
            database,
            label: format!("{}/{}", self.env_label(env), replica_name(&name, replica)),
            name,
            replica,
            node,
            size,
            origin,
            as_of,
            best_proven: proven_source.map(|backup| backup.at),
            source,
            heirs: Vec::new(),
            forgotten_loans: 0,
            desired: DesiredVolume::Active,
            kept_as: None,
            is_pending,
            ready: None,
            report: VolumeReport::default(),
            snapshot_before: BTreeMap::new(),
            last_snapshot: LastSnapshot::default(),
            last_snapshot_in_use: 0,
            has_served: false,
            was_born_damaged: false,
            manual: BTreeSet::new(),
            pruned_until: None,
            tasks: BTreeMap::new(),
            last_task: 0,
            task_requests: BTreeMap::new(),
            instances: Vec::new(),
            writer: None,
            sharers: Vec::new(),
            guest_since,
            is_trusted: false,
            detached: None,
            offline: None,
            replaces,
            is_declared_off,
            replaced_by: None,
            move_check: None,
            pair: None,
            created: envelope.at,
            request: envelope.request,
            ended: None,
            snapshot: snapshot_policy,
            backup: backup_policy,
            scheduled: envelope.at,
            alerts: BTreeMap::new(),
            sequence: envelope.sequence,
        };

        self.volumes.all.insert(id, Arc::new(volume));
        self.volumes.by_env.insert((env, id));
        self.volumes.by_node.insert((node, id));
        self.inherit_backup_policy(id);
        self.forget_spent_volumes();
    }

    /// Fences or deletes a volume: its name is free, and its tasks are dropped.
    pub(super) fn end_volume(&mut self, envelope: &Envelope, id: VolumeId, desired: DesiredVolume) {
        let Some(volume) = self.volumes.edit(id) else { return };
        let name_key = volume.is_current().then(|| (volume.env, volume.name.clone(), volume.replica));
        volume.desired = desired;
        volume.is_pending = false;
        volume.ended.get_or_insert(envelope.at);
        volume.tasks.clear();
        if let Some(key) = name_key {
            self.volumes.names.remove(&key);
        }
        if desired == DesiredVolume::Deleted {
            self.give_up_comparison(id);
        }
    }

    /// Deletes a volume of a deleted environment, once no instance has it. On an offline node it does not wait: there the
    /// agent stops the instances first when it is back.
    fn discard_volume(&mut self, envelope: &Envelope, id: VolumeId) {
        let Some(volume) = self.volumes.get(id) else { return };
        let node = volume.node;
        let is_free = volume.instances.is_empty() || volume.offline.is_some();
        if is_free && volume.desired != DesiredVolume::Deleted && self.is_deleted(volume.env) {
            self.end_volume(envelope, id, DesiredVolume::Deleted);
            self.choose_writers(id);
            self.touch_node_plan(envelope, node);
        }
    }

    /// Chooses the instances that may use a volume: either one exclusive writer, or several instances that share it.
    ///
    /// Returns whether the choice has changed.
    pub(super) fn choose_writers(&mut self, id: VolumeId) -> bool {
        let Some(volume) = self.volumes.get(id) else { return false };
        let mut writer = None;
        let mut sharers = Vec::new();
        if volume.is_current() || volume.is_standby() {
            writer = self.next_writer(volume);
            if writer.is_none() {
                for &instance in &volume.instances {
                    let is_active_sharer = self.keeps_volumes(instance) && self.shares(instance, volume);
                    if is_active_sharer && self.may_start(instance) {
                        sharers.push(instance);
                    }
                }
            }
        }
        if writer == volume.writer && sharers == volume.sharers {
            return false;
        }

        let is_microvm =
            writer.and_then(|id| self.instances.get(&id)).is_some_and(|writer| writer.microvm.is_some());
        if let Some(volume) = self.volumes.edit(id) {
            // A microVM guest can write anything to the disk, so the volume's contents are no longer trusted.
            if is_microvm {
                volume.is_trusted = false;
            }
            volume.writer = writer;
            volume.sharers = sharers;
        }
        true
    }

    /// The instance that gets a volume to itself: its writer while that still runs, or else its oldest live instance.
    fn next_writer(&self, volume: &Volume) -> Option<InstanceId> {
        if let Some(writer) = volume.writer
            && self.keeps_volumes(writer)
        {
            return Some(writer);
        }

        let oldest_live = *volume
            .instances
            .iter()
            .find(|id| self.instances.get(*id).is_some_and(|instance| instance.is_live()))?;
        if !self.shares(oldest_live, volume) && self.may_start(oldest_live) {
            Some(oldest_live)
        } else {
            None
        }
    }

    /// Whether an instance is live, or drains and is not released yet.
    fn keeps_volumes(&self, id: InstanceId) -> bool {
        let Some(instance) = self.instances.get(&id) else { return false };
        instance.is_live() || (instance.state == InstanceState::Draining && !instance.released)
    }

    /// Updates volumes after an event about an instance, a deploy, an environment or a node was applied.
    pub(crate) fn follow_volumes(&mut self, envelope: &Envelope) {
        if self.volumes.all.is_empty() {
            return;
        }
        self.record_start_with_volumes(envelope);
        self.record_database_settings(envelope);

        if let Subject::Instance(instance) = envelope.event.subject() {
            self.follow_instance(envelope, instance);
            self.follow_arrivals(envelope, instance);
            return;
        }

        match &envelope.event {
            Event::DeploySucceeded { deploy } => {
                if let Some((env, kind)) = self.deploys.get(deploy).map(|deploy| (deploy.env, deploy.kind)) {
                    self.adopt_serving_policies(envelope, env, kind);
                }
            }
            Event::FormatRaised { .. } if self.supports(Feature::V1_2) => {
                self.schedule_default_backups(envelope)
            }
            Event::EnvironmentDeleted { env, .. } => {
                for id in ids(self.volumes.of_env(*env)) {
                    self.discard_volume(envelope, id);
                }
            }
            Event::NodeHealthChanged { node, health } => {
                for id in ids(self.volumes.on_node(*node)) {
                    self.follow_node_health(envelope, id, *health);
                }
            }
            // Only a recovery removes a server offline.
            Event::MemberRemoved { confirmed, .. } if confirmed.kind == Confirmation::Offline => {
                self.volumes.recovered_at = self.generation_of(envelope.id);
            }
            Event::NodeRemoved { node, .. } => {
                for id in ids(self.volumes.on_node(*node)) {
                    self.end_volume(envelope, id, DesiredVolume::Deleted);
                    self.volumes.by_node.remove(&(*node, id));
                    let Some(volume) = self.volumes.edit(id) else { continue };
                    volume.report.condition = Condition::Deleted;
                    volume.report.snapshots = Vec::new();
                }
            }
            _ => {}
        }
    }

    /// Notes that the node of a volume has gone offline or has returned.
    fn follow_node_health(&mut self, envelope: &Envelope, id: VolumeId, health: NodeHealth) {
        let Some(volume) = self.volumes.edit(id) else { return };
        if health == NodeHealth::Offline {
            volume.offline = Some(envelope.at);
        } else {
            volume.offline = None;

            // A node that has returned is not off, whatever the restore that replaces the volume has declared.
            let successor =
                volume.replaced_by.or_else(|| self.volumes.replacement(id).map(|(successor, _)| successor));
            if let Some(successor) = successor.and_then(|successor| self.volumes.edit(successor)) {
                successor.is_declared_off = false;
            }
        }
        self.discard_volume(envelope, id);
    }

    /// Passes the volumes of an instance on, if it has ended. Also called when it is forgotten.
    pub(crate) fn follow_instance(&mut self, envelope: &Envelope, instance: InstanceId) {
        let has_stopped = self.instances.get(&instance).is_none_or(|record| !record.holds_memory());
        for id in ids(self.volumes.of_instance(instance)) {
            if has_stopped && let Some(volume) = self.volumes.edit(id) {
                volume.instances.retain(|other| *other != instance);
                if volume.instances.is_empty() {
                    volume.detached.get_or_insert(envelope.at);
                } else {
                    volume.detached = None;
                }
            }
            if !self.instances.contains_key(&instance) {
                self.volumes.by_instance.remove(&(instance, id));
            }
            self.discard_volume(envelope, id);

            let has_new_writers = self.choose_writers(id);
            if has_new_writers && let Some(node) = self.volumes.get(id).map(|volume| volume.node) {
                self.touch_node_plan(envelope, node);
                self.touch_partner(envelope, id);
            }
        }
    }

    /// Policies follow the release that serves: a deploy that fails prunes no backup. A volume that it does not declare
    /// keeps what it had.
    fn adopt_serving_policies(&mut self, envelope: &Envelope, env: EnvId, kind: DeployKind) {
        for id in ids(self.volumes.of_env(env).filter(|(_, volume)| volume.desired == DesiredVolume::Active))
        {
            let declared = self.volumes.get(id).and_then(|volume| self.declared_volume(env, &volume.name));
            let Some(mut declared) = declared.cloned() else { continue };
            declared.backup = self.backup_policy_after(&self.volumes.all[&id], &declared, kind);
            let Some(volume) = self.volumes.edit(id) else { continue };

            let has_changed = volume.snapshot != declared.snapshot
                || volume.backup != declared.backup
                || volume.is_disposable != declared.disposable;
            if has_changed {
                volume.is_disposable = declared.disposable;
                volume.was_always_disposable &= declared.disposable;
                if volume.backup.is_none() {
                    volume.scheduled = envelope.at;
                }
                volume.snapshot = declared.snapshot;
                volume.backup = declared.backup;
                let node = volume.node;
                self.touch_node_plan(envelope, node);
            }
        }
    }
}
