//! All volumes of the node: it keeps their list in step with the plan, and measures them.

use super::{
    archive_state,
    attachment::{Attachment, VOLUME_CHECK_INTERVAL},
    record::{RecordError, RecordStore, error_text},
    volume::{Context, Volume},
};
use crate::{metrics::NamedCount, runtime::StartError};
use holdfast_agent_host::blocking::blocking;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, VolumeId,
    plan::{InstanceSpec, NodePlan, Reason},
    volume::{Condition, NodeVolumes, Origin, Usage, VolumePlan, VolumeReport},
};
use holdfast_volume_pool::RemovablePoints;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::Notify;

/// How often the pool gives room that it does not need back to the host.
const POOL_SHRINK_INTERVAL: DurationMs = DurationMs::from_secs(5);

/// All volumes of an agent.
pub(crate) struct Volumes {
    pub(crate) context: Arc<Context>,
    all: Mutex<BTreeMap<VolumeId, Arc<Volume>>>,
    /// Why planned volumes are not in `all`.
    unreadable: Mutex<BTreeMap<VolumeId, String>>,
    /// Locked while a plan is applied.
    applying: Mutex<()>,
    /// Volumes that have no worker yet.
    new: Mutex<Vec<Arc<Volume>>>,
    applied: Notify,
    measured: Mutex<NodeVolumes>,
    /// Notified when a volume has got or given back its room, and when its move is ready for the last round.
    pub(crate) room_changed: Notify,
}

impl Volumes {
    /// Reads the records of the volumes in the stored plan. Blocks on the disk.
    pub(crate) fn open(context: Context) -> Self {
        let volumes = Self {
            context: Arc::new(context),
            all: Mutex::default(),
            unreadable: Mutex::default(),
            applying: Mutex::default(),
            new: Mutex::default(),
            applied: Notify::new(),
            measured: Mutex::default(),
            room_changed: Notify::new(),
        };
        volumes.apply(None);
        volumes.offer_points();
        volumes.measure();
        volumes
    }

    /// Applies `plan` to the volumes, or applies the current plan again if it is `None`. Call this before instances
    /// follow the plan. Blocks on the disk if the plan has new volumes.
    pub(crate) fn apply(&self, plan: Option<&Arc<NodePlan>>) {
        let _turn = self.applying.lock();
        if let Some(plan) = plan {
            self.context.plans.send_replace(Some(Arc::clone(plan)));
        }
        let Some(plan) = self.context.plans.borrow().clone() else { return };

        // Update the known volumes, and wake the watchers of each one whose plan has changed.
        for volume in self.list() {
            let planned = plan.volumes.get(&volume.id);
            let mut is_changed = false;
            if let Some(planned) = planned
                && *volume.plan.borrow() != *planned
            {
                volume.plan.send_replace(planned.clone());
                is_changed = true;
            }
            volume.state.send_if_modified(|state| {
                let was_unplanned = state.is_unplanned;
                state.is_unplanned = planned.is_none();
                is_changed || state.is_unplanned != was_unplanned
            });
        }

        // This comes first, because a new volume may be made from a point, and may need room.
        self.offer_points();

        // Add the volumes that are new in this plan.
        let mut unreadable = BTreeMap::new();
        for (&id, planned) in &plan.volumes {
            let is_known = self.get(id).is_some();
            if is_known {
                continue;
            }
            if let Err(error) = self.add(id, planned) {
                unreadable.insert(id, error.to_string());
            }
        }
        *self.unreadable.lock() = unreadable;

        self.applied.notify_one();
        self.context.reports.notify_one();
    }

    /// Tells the pool which recovery points it may remove to make room: all that are complete, and that no restore reads.
    fn offer_points(&self) {
        let Some(plan) = self.context.plans.borrow().clone() else { return };
        let mut points = RemovablePoints::new();
        for (id, planned) in &plan.volumes {
            let Some(volume) = self.get(*id) else { continue };
            for snapshot in &volume.record().report.snapshots {
                if let Some(at) = snapshot.point {
                    points.entry((at, planned.env)).or_default().push((*id, snapshot.number));
                }
            }
        }

        for planned in plan.volumes.values() {
            if let Some(wanted) = &planned.points.wanted {
                points.remove(&(wanted.at, planned.env));
            }
            if let Some(Origin::Snapshot { volume, number }) = planned.origin {
                points.retain(|_, parts| !parts.contains(&(volume, number)));
            }
        }
        self.context.pool.set_removable_points(points);
    }

    fn add(&self, id: VolumeId, plan: &VolumePlan) -> Result<(), RecordError> {
        let Context { disk, paths, .. } = &*self.context;
        let record = RecordStore::open(Arc::clone(disk), Arc::new(SystemClock), &paths.volumes, id)
            .inspect_err(
                |error| tracing::error!(volume = %id, %error, "skipping the volume until this is fixed"),
            )?;
        let volume = Arc::new(Volume::new(id, Arc::clone(&self.context), plan.clone(), record));
        self.all.lock().insert(id, Arc::clone(&volume));
        self.new.lock().push(volume);
        Ok(())
    }

    /// A volume that is or was in the plan.
    pub(crate) fn get(&self, id: VolumeId) -> Option<Arc<Volume>> {
        self.all.lock().get(&id).cloned()
    }

    fn list(&self) -> Vec<Arc<Volume>> {
        self.all.lock().values().cloned().collect()
    }

    fn planned(&self) -> impl Iterator<Item = Arc<Volume>> {
        self.list().into_iter().filter(|volume| !volume.state.borrow().is_unplanned)
    }

    /// The volumes for a new run of an instance, once they can be used. Until then `report` is told why not.
    ///
    /// # Errors
    /// One of them is unknown.
    pub(crate) async fn attach(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        report: impl Fn(StartError),
    ) -> Result<Attachment, StartError> {
        let mut volumes = Vec::new();
        for mount in &spec.volumes {
            volumes.push(self.find_planned(mount.volume)?);
        }

        Attachment::usable(&volumes, report).await;
        Ok(Attachment::new(id, spec, &volumes))
    }

    fn find_planned(&self, id: VolumeId) -> Result<Arc<Volume>, StartError> {
        if let Some(volume) = self.get(id)
            && !volume.state.borrow().is_unplanned
        {
            return Ok(volume);
        }

        let read_error = self.unreadable.lock().get(&id).cloned();
        let why = read_error.unwrap_or_else(|| "it is not in the plan of this node".into());
        Err(StartError::new(Reason::VolumeUnavailable, &format!("volume {id}: {why}")))
    }

    /// The volumes of an instance that runs already. It is not stopped for one that is unknown.
    pub(crate) fn adopt(&self, id: InstanceId, spec: &InstanceSpec) -> Attachment {
        let volumes: Vec<_> = spec.volumes.iter().filter_map(|mount| self.get(mount.volume)).collect();
        Attachment::new(id, spec, &volumes).adopted()
    }

    /// The durable reports of the planned volumes.
    pub(crate) fn reports(&self) -> BTreeMap<VolumeId, VolumeReport> {
        let all = self.planned().map(|volume| (volume.id, volume.record().report.clone()));
        all.filter(|(_, report)| report.sequence > 0).collect()
    }

    /// Room and usage at the last measurement, and the present state of pairs. Does not block.
    pub(crate) fn measured(&self) -> NodeVolumes {
        let mut measured = self.measured.lock().clone();
        for volume in self.planned() {
            if let Some(status) = *volume.jobs.pair.lock() {
                measured.pairs.insert(volume.id, status);
            }
        }
        measured
    }

    /// The conditions of the planned volumes.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        self.planned().map(|volume| volume.record().report.condition.clone()).collect()
    }

    /// The counters of backups and verifications, with name and help.
    pub(crate) fn job_counters(&self) -> Vec<NamedCount> {
        self.context.jobs.counters()
    }

    /// Takes the volumes that have no worker yet.
    pub(crate) fn take_new(&self) -> Vec<Arc<Volume>> {
        std::mem::take(&mut *self.new.lock())
    }

    /// Waits until a plan is applied.
    pub(crate) async fn plan_applied(&self) {
        self.applied.notified().await;
    }

    /// Whether the record of a planned volume could not be read.
    pub(crate) fn has_unreadable(&self) -> bool {
        !self.unreadable.lock().is_empty()
    }

    /// Forgets a deleted volume that has left the plan.
    pub(crate) fn forget(&self, volume: &Volume) {
        if let Err(error) = volume.record.remove(&*self.context.disk) {
            tracing::warn!(volume = %volume.id, %error, "the record of a deleted volume cannot be removed");
        }
        self.all.lock().remove(&volume.id);
        // A plan may have it again by now.
        self.apply(None);
    }

    /// Measures the volumes regularly and looks for damage, apart from the workers, whose steps can take long.
    pub(crate) async fn watch(self: Arc<Self>) {
        let measure = async {
            loop {
                holdfast_os::next_tick(VOLUME_CHECK_INTERVAL.into()).await;
                let own = Arc::clone(&self);
                blocking(move || own.measure()).await;
            }
        };
        tokio::select! {
            () = measure => {}
            () = self.shrink_pool() => {}
        }
    }

    /// Returns the room of what was deleted to the host, and that of recovery points if the host needs it.
    async fn shrink_pool(&self) {
        loop {
            let context = Arc::clone(&self.context);
            let step = blocking(move || Ok(context.pool.shrink()? || context.pool.yield_to_host()?));
            let has_shrunk = step.await.unwrap_or_else(|error: holdfast_volume_pool::Error| {
                tracing::warn!(%error, "cannot shrink the pool of volumes");
                false
            });
            if !has_shrunk {
                tokio::time::sleep(POOL_SHRINK_INTERVAL.into()).await;
            }
        }
    }

    /// Measures the usage of each volume and the room that is left in the pool.
    fn measure(&self) {
        let pool = &self.context.pool;
        if pool.take_has_removed_points() {
            self.planned().for_each(|volume| volume.jobs.points_removed.notify_one());
        }

        // Measure the volumes before the room. A volume that is created in between is then counted twice, which is safer
        // than missing it.
        let mut usage = BTreeMap::new();
        for volume in self.planned() {
            if let Some(volume_usage) = inspect(&volume) {
                usage.insert(volume.id, volume_usage);
            }
        }

        // Include the volumes that are not in the plan, so that the servers can show them to operators.
        for id in pool.volumes().unwrap_or_default() {
            let is_unplanned = self.get(id).is_none_or(|volume| volume.state.borrow().is_unplanned);
            if is_unplanned {
                let (used, free) = pool.usage(id).map(|usage| (usage.used, usage.free)).unwrap_or_default();
                usage.insert(id, Usage { used, free, ..Usage::default() });
            }
        }

        // If the pool cannot be measured, report no room, and the error as the reason why volumes are unsupported.
        let (room, unsupported) = match pool.room() {
            Ok(room) => (room, pool.unsupported()),
            Err(error) => (ByteSize::default(), pool.unsupported().or_else(|| Some(error_text(&error)))),
        };

        let mut measured = self.measured.lock();
        let has_same_volumes = measured.usage.keys().eq(usage.keys());
        // The log stops an app as soon as the moves of its volumes have estimates.
        if !has_same_volumes || estimated_moves(&measured.usage) != estimated_moves(&usage) {
            self.room_changed.notify_one();
        }
        *measured = NodeVolumes { room, unsupported, usage, pairs: BTreeMap::new() };
    }
}

/// Counts the volumes whose moves know how long their last round would take.
fn estimated_moves(usage: &BTreeMap<VolumeId, Usage>) -> usize {
    let moves = usage.values().filter_map(|usage| usage.move_progress.as_ref());
    moves.filter(|progress| progress.last_round.is_some()).count()
}

/// Checks a volume for errors and measures its usage. Returns `None` if the volume takes no space or cannot be measured.
/// Blocks on the disk.
fn inspect(volume: &Volume) -> Option<Usage> {
    let pool = &volume.context.pool;
    let record = volume.record();
    let now = SystemClock.now();
    let activity = volume.activity.lock().clone();
    let memory_wait = volume.memory_wait.lock().map(|cause| cause.to_string());

    match record.report.condition {
        Condition::Deleted => return None,
        // The image that a move fills has the room of the volume, also while no task works on it.
        Condition::Creating if pool.incoming_path(volume.id).exists() => {
            let free = volume.plan.borrow().size;
            let move_progress = volume.jobs.move_progress.lock().clone();
            return Some(Usage { free, move_progress, ..Usage::default() });
        }
        Condition::Creating | Condition::Failed(_) if activity.is_none() => return None,
        Condition::Creating | Condition::Failed(_) => {
            // A job is still filling the volume, so report its planned size.
            let free = volume.plan.borrow().size;
            return Some(Usage { free, activity, memory_wait, ..Usage::default() });
        }
        Condition::Damaged(_) => {}
        Condition::Ready => check_pool_errors(volume),
    }

    let is_guest_written = pool.is_marked(volume.id);
    let holdfast_volume_pool::Usage { mut used, mut free, size, mut inodes_used, mut inodes_free } =
        pool.usage(volume.id).ok()?;

    // While a microVM has the volume mounted, only the guest's kernel knows the current figures.
    if is_guest_written && let Some(space) = volume.context.runtime.volume_space(volume.id) {
        used = ByteSize::from_bytes(space.used).min(size);
        free = ByteSize::from_bytes(space.free).min(size);
        if let Some(inodes) = space.inodes {
            (inodes_used, inodes_free) = inodes;
        }
        if space.errors > 0 {
            let why = format!("the kernel of its microVM has found errors in it ({})", space.errors);
            volume.mark_damaged(why);
        }
    }

    // Store a sample of the usage from time to time, from which the daily growth is calculated.
    if record.samples.is_due(now)
        && let Err(error) = volume.update_blocking(|record| record.samples.add(now, used))
    {
        tracing::debug!(volume = %volume.id, %error, "its usage cannot be stored");
    }

    Some(Usage {
        used,
        free,
        inodes_used,
        inodes_free,
        growth_per_day: record.samples.per_day(now, used),
        activity,
        memory_wait,
        grows_when_idle: record.grows_when_idle.is_some(),
        database: archive_state::database_usage(volume),
        move_progress: None,
    })
}

/// Damage of the file system stops the volume for good. A fault of the pool counts only while it lasts.
fn check_pool_errors(volume: &Volume) {
    match volume.context.pool.errors(volume.id) {
        Ok(Some(holdfast_volume_pool::Fault::FileSystem(why))) => volume.mark_damaged(why),
        Ok(fault) => {
            let fault = fault.map(|fault| fault.to_string());
            volume.state.send_if_modified(|state| {
                let is_changed = state.pool_fault != fault;
                state.pool_fault = fault;
                is_changed
            });
        }
        Err(error) => tracing::debug!(volume = %volume.id, %error, "its errors cannot be read"),
    }
}
