//! One volume, as the tasks of the agent share it.

use super::{
    job_state::{self, JobState},
    lifecycle::{Lifecycle, Load},
    record::{LastRound, Record, RecordError, RecordStore},
};
use crate::{
    control_link::ControlLink,
    runtime::{
        Frozen, Runtime, StartError,
        admission::NoRoom,
        bind_mounts::Bind,
        one_off::{OneOff, OneOffs},
    },
    secrets::Secrets,
};
use holdfast_agent_host::{blocking::blocking, paths::AgentPaths};
use holdfast_agent_images::ImageStore;
use holdfast_os::{Clock, Disk, SystemClock};
use holdfast_types::{
    InstanceId, NodeId, VolumeId,
    microvm::MicroVm,
    plan::{Desired, NodePlan, Reason},
    volume::{Condition, DesiredVolume, Mount, Origin, Sharing, Storage, VolumePlan},
    volume_move::MoveStage,
};
use holdfast_volume_pool::Image;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};
use tokio::sync::{Notify, watch};

/// What all volumes of an agent use.
pub(crate) struct Context {
    pub(crate) pool: holdfast_volume_pool::Pool,
    pub(crate) node: NodeId,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) paths: AgentPaths,
    pub(crate) link: Arc<dyn ControlLink>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) one_offs: OneOffs,
    pub(crate) images: ImageStore,
    pub(crate) secrets: Arc<Secrets>,
    /// The stored plan of the node.
    pub(crate) plans: watch::Sender<Option<Arc<NodePlan>>>,
    /// Notified when a report may have to be sent.
    pub(crate) reports: Notify,
    pub(crate) jobs: job_state::Node,
}

/// A volume that is or was in the plan.
pub(crate) struct Volume {
    pub(crate) id: VolumeId,
    pub(crate) context: Arc<Context>,
    /// The volume's part of the last plan that had it.
    pub(crate) plan: watch::Sender<VolumePlan>,
    pub(crate) jobs: JobState,
    pub(super) record: RecordStore,
    pub(super) activity: Mutex<Option<String>>,
    /// Why a container that is to work on it has no memory, if that is worth telling.
    pub(super) memory_wait: Mutex<Option<NoRoom>>,
    /// Also marked as changed when the plan or the record has changed.
    pub(crate) state: watch::Sender<State>,
    /// Held during an import into its database.
    pub(crate) importing: Arc<tokio::sync::Mutex<()>>,
    /// Locked while it is mounted, unmounted, created, grown or deleted.
    operation: Mutex<()>,
}

/// What is known of a volume in memory only.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The volume is not in the plan any more, and is left alone.
    pub(crate) is_unplanned: bool,
    /// The number of its [`Claim`]s, held or not. It is not unmounted while there are any.
    claims: usize,
    /// The one that may write.
    pub(crate) holder: Option<Holder>,
    /// Damage that was noticed. It has effect also while the record cannot be stored.
    pub(crate) damage: Option<String>,
    /// Why the pool cannot be written now.
    pub(super) pool_fault: Option<String>,
    /// When an instance got its stop signal to make way for another, until another is ready.
    pub(super) handover_began: Option<Instant>,
}

/// Who may write to a volume.
#[derive(Clone, Debug)]
pub(crate) enum Holder {
    /// Files are copied into or out of it.
    Copy,
    /// A move stores that nothing may write any more.
    Move,
    /// An instance that has not become ready yet.
    Starting,
    /// An instance that has become ready.
    Ready,
    /// Instances that share it.
    Shared {
        /// How many of their claims are held.
        claims: usize,
        /// An instance of the process that runs its snapshot commands has become ready.
        is_ready: bool,
    },
}

/// A claim of a volume: it stays mounted until this is dropped. While the claim is held, nothing else starts to write,
/// unless both claims are shared.
pub(crate) struct Claim {
    pub(super) volume: Arc<Volume>,
    pub(super) is_shared: bool,
    is_held: bool,
}

/// The guest that has a volume has not frozen it.
#[derive(Debug, thiserror::Error)]
#[error("its microVM has not frozen the volume: {0}")]
pub(crate) struct FreezeError(std::io::Error);

/// Why a copy cannot have a volume now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClaimError {
    #[error(
        "the volume is in use by an instance or another copy; stop its process with `holdfast stop PROCESS`, \
         or detach it first"
    )]
    InUse,
    #[error(transparent)]
    Pool(#[from] holdfast_volume_pool::Error),
    #[error("{}", .0.detail)]
    Unusable(StartError),
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Volume {
    pub(super) fn new(id: VolumeId, context: Arc<Context>, plan: VolumePlan, record: RecordStore) -> Self {
        Self {
            id,
            context,
            plan: watch::Sender::new(plan),
            jobs: JobState::default(),
            record,
            activity: Mutex::default(),
            memory_wait: Mutex::default(),
            state: watch::Sender::default(),
            importing: Arc::default(),
            operation: Mutex::default(),
        }
    }

    /// The id of the cluster.
    pub(crate) fn cluster(&self) -> String {
        self.context.plans.borrow().as_ref().map(|plan| plan.cluster.clone()).unwrap_or_default()
    }

    /// The stored record. Does not block.
    pub(crate) fn record(&self) -> Arc<Record> {
        self.record.get()
    }

    /// Changes the record. It is reported once it is durable. Is completed also if the caller is cancelled.
    pub(crate) async fn update<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Record) -> T + Send + 'static,
    ) -> Result<T, RecordError> {
        self.run_blocking(|volume| volume.update_blocking(change)).await
    }

    /// The same, for threads that may block.
    pub(crate) fn update_blocking<T>(&self, change: impl FnOnce(&mut Record) -> T) -> Result<T, RecordError> {
        self.announcing(|| self.record.update(change))
    }

    /// Whether the instance that runs with it has become ready.
    pub(crate) fn is_writer_ready(&self) -> bool {
        matches!(self.state.borrow().holder, Some(Holder::Ready | Holder::Shared { is_ready: true, .. }))
    }

    /// Shows what is done with it, until the next call.
    pub(crate) fn set_activity(&self, text: Option<String>) {
        *self.activity.lock() = text;
    }

    /// Whether a planned volume is still to be made from this snapshot. Then it must be kept.
    pub(crate) fn is_snapshot_needed(&self, number: u32) -> bool {
        let origin = Some(Origin::Snapshot { volume: self.id, number });
        let plan = self.context.plans.borrow();
        plan.iter().flat_map(|plan| plan.volumes.values()).any(|planned| planned.origin == origin)
    }

    /// The microVMs that work on it and on its copies.
    pub(crate) fn microvm(&self) -> MicroVm {
        self.plan.borrow().microvm.unwrap_or(MicroVm { allow_emulation: true })
    }

    /// A command of our own in a microVM, on one of its images that has the mark of guests.
    pub(crate) fn tool(&self, image: Image, name: &'static str, command: &[&str]) -> OneOff {
        // The pool has no room for writes to the snapshot of a copy.
        let sharing =
            (image == Image::Copy(self.id)).then(|| Sharing { read_only: true, ..Sharing::default() });
        let mount = Mount { sharing, ..Mount::new(self.id, "/volume") };
        let bind = Bind { source: self.context.pool.image_path(image), mount };
        let plan = self.plan.borrow().clone();
        self.context.one_offs.tool(self.tool_id(image), Some((&plan, bind)), self.microvm(), name, command)
    }

    /// The id of the instance that works on one of its images. A verification, an import and a copy may run side by side.
    pub(crate) fn tool_id(&self, image: Image) -> InstanceId {
        let id = self.id.as_u128();
        InstanceId::from_u128(match image {
            Image::Aside(_) => id,
            Image::Import(_) => id.rotate_left(64),
            Image::Volume(_) | Image::Copy(_) | Image::Wal(_) => !id,
        })
    }

    /// Freezes it if a guest has it.
    pub(crate) async fn freeze_in_guest(&self) -> Result<Frozen, FreezeError> {
        self.context.runtime.freeze(self.id).await.map_err(FreezeError)
    }

    /// Claims it for a copy, and mounts it unless it has the mark of guests.
    pub(crate) async fn claim_for_copy(self: &Arc<Self>) -> Result<Claim, ClaimError> {
        let mut claim = self.claim();
        if !claim.take_if(Holder::Copy, |claim| !claim.has_rivals()) {
            return Err(ClaimError::InUse);
        }
        if let Some(revocation) = self.revocation() {
            return Err(ClaimError::Unusable(revocation));
        }

        if self.context.pool.is_plain(Image::Wal(self.id)) {
            claim.move_to_storage(Storage::Pooled).await?;
        }
        if self.context.pool.is_marked(self.id) {
            claim.give_to_guest().await.map_err(ClaimError::Unusable)?;
        } else {
            claim.mount().await.map_err(ClaimError::Unusable)?;
        }

        self.update(|record| record.jobs.mark_used(SystemClock.now())).await?;
        Ok(claim)
    }

    /// Durably keeps all writers from it while the plan has the move of this round. Returns false, and does nothing, if a
    /// claim or a process has the volume: an app that is still stopping is not disturbed. Blocks.
    pub(crate) fn bar_writers(&self, last: LastRound) -> Result<bool, RecordError> {
        let mut is_free = false;
        self.state.send_if_modified(|state| {
            is_free = state.holder.is_none() && !self.has_processes();
            if is_free {
                state.holder = Some(Holder::Move);
            }
            false
        });
        if !is_free {
            return Ok(false);
        }

        // The next holder finds the bar before it mounts the volume or starts its program.
        let stored = self.update_blocking(|record| record.last_round = Some(last));
        self.state.send_modify(|state| state.holder = None);
        stored.map(|()| true)
    }

    /// Whether a move has barred its writers, and the plan still has that move.
    fn is_barred(&self) -> bool {
        let planned = self.plan.borrow().sending.map(|sending| sending.to);
        self.record().last_round.is_some_and(|last| Some(last.to) == planned)
    }

    /// Whether a move makes it, and the old volume is still the one that counts.
    pub(crate) fn is_arriving(&self) -> bool {
        let plan = self.plan.borrow();
        match plan.receiving {
            Some(receiving) => receiving.stage != MoveStage::Moved,
            None => matches!(plan.origin, Some(Origin::Move { .. })),
        }
    }

    /// Whether its database is a standby, or is being promoted. A snapshot of it could not be restored.
    pub(crate) fn is_standby(&self) -> bool {
        self.record().is_standby || self.plan.borrow().is_standby()
    }

    /// A claim that is not held.
    pub(super) fn claim(self: &Arc<Self>) -> Claim {
        self.state.send_if_modified(|state| {
            state.claims += 1;
            false
        });
        Claim { volume: Arc::clone(self), is_shared: false, is_held: false }
    }

    /// Why nothing may start to write to it now, with or without a claim.
    pub(crate) fn blocker(&self) -> Option<StartError> {
        if let Some(revocation) = self.revocation() {
            return Some(revocation);
        }

        let why = match &self.record().report.condition {
            Condition::Ready => return None,
            Condition::Failed(why) => format!("cannot be created: {why}"),
            Condition::Creating => "is being created or restored".to_owned(),
            Condition::Damaged(_) | Condition::Deleted => return self.revocation(),
        };
        Some(self.error(Reason::VolumeUnavailable, &why))
    }

    /// Returns the reason why the instance that writes to this volume must stop, or `None` if it may continue.
    fn revocation(&self) -> Option<StartError> {
        let record = self.record();
        let desired = self.plan.borrow().desired;
        let (damage, pool_fault) = {
            let state = self.state.borrow();
            (state.damage.clone(), state.pool_fault.clone())
        };

        let condition = &record.report.condition;
        if desired == DesiredVolume::Deleted || *condition == Condition::Deleted {
            return Some(self.error(Reason::VolumeUnavailable, "was deleted"));
        }
        if self.is_barred() {
            return Some(self.error(Reason::VolumeUnavailable, "is being moved to another node"));
        }
        if desired == DesiredVolume::Fenced || record.is_fenced {
            return Some(
                self.error(Reason::VolumeUnavailable, "was replaced by a restore, a move or a promotion"),
            );
        }

        // The damage is either in the record already, or was found so recently that it is only in memory.
        let damage = match condition {
            Condition::Damaged(why) => Some(why),
            _ => damage.as_ref(),
        };
        if let Some(why) = damage {
            let text =
                format!("is damaged and kept as it is; `holdfast volumes restore NAME` replaces it: {why}");
            return Some(self.error(Reason::VolumeDamaged, &text));
        }

        // `held_for` names the new volume that an upgrade makes from this one. Writing stops while that one is active.
        if record.held_for.is_some_and(|new_volume| self.is_active(new_volume)) {
            return Some(self.error(Reason::VolumeUnavailable, "is being upgraded"));
        }
        let fault = pool_fault?;
        Some(self.error(Reason::VolumeUnavailable, &format!("cannot be written: {fault}")))
    }

    fn is_active(&self, other: VolumeId) -> bool {
        let plan = self.context.plans.borrow();
        plan.as_ref()
            .and_then(|plan| plan.volumes.get(&other))
            .is_some_and(|planned| planned.desired == DesiredVolume::Active)
    }

    /// Waits until its writer has to stop.
    pub(super) async fn revoked(&self) -> StartError {
        let mut changes = self.state.subscribe();
        loop {
            if let Some(why) = self.revocation() {
                return why;
            }
            changes.changed().await.expect("the sender lives in self");
        }
    }

    pub(super) fn error(&self, reason: Reason, text: &str) -> StartError {
        StartError::new(reason, &format!("volume {} {text}", self.plan.borrow().label))
    }

    /// Whether a process has it on this machine, also one that no task of this agent knows.
    pub(crate) fn has_processes(&self) -> bool {
        self.context.runtime.has_writer(self.id)
    }

    /// Whether its environment may sleep, and no instance has it now.
    pub(crate) fn is_asleep(&self) -> bool {
        let env = self.plan.borrow().env;
        let may_sleep =
            self.context.plans.borrow().as_ref().is_some_and(|plan| plan.sleep.envs.contains_key(&env));
        may_sleep && self.state.borrow().claims == 0
    }

    pub(crate) fn load(&self) -> Load {
        let is_claimed = self.state.borrow().claims > 0;
        if is_claimed || self.has_processes() { Load::InUse } else { Load::Idle }
    }

    /// Runs a step of its life, one at a time. Blocks.
    pub(crate) fn with_lifecycle<T>(&self, step: impl FnOnce(&Lifecycle<'_>) -> T) -> T {
        let _turn = self.operation.lock();
        let plan = self.plan.borrow().clone();
        let storage = &self.context.pool;
        let now = SystemClock.now();
        self.announcing(|| step(&Lifecycle { id: self.id, plan: &plan, storage, record: &self.record, now }))
    }

    /// Unmounts it if no instance needs it. One that is between two runs does: mounting takes time. Blocks.
    pub(crate) fn unmount_if_unused(&self) -> Result<(), holdfast_volume_pool::Error> {
        let _turn = self.operation.lock();
        // Unmounting frees the cache of all its files, and the last round of a move would have to wait for that.
        if self.plan.borrow().sending.is_some_and(|sending| sending.stage == MoveStage::Finishing) {
            return Ok(());
        }

        let plan = self.context.plans.borrow().clone();
        let mut instances = plan.iter().flat_map(|plan| plan.instances.values());
        let is_wanted = instances.any(|planned| {
            planned.desired == Desired::Running
                && planned.spec.volumes.iter().any(|mount| mount.volume == self.id)
        });

        let pool = &self.context.pool;
        if (is_wanted && self.blocker().is_none()) || !pool.is_mounted(self.id) || self.load() == Load::InUse
        {
            return Ok(());
        }

        self.state.send_if_modified(|state| state.handover_began.take().is_some());
        pool.unmount(self.id)
    }

    /// Stops its use for ever. The worker reports that.
    pub(super) fn mark_damaged(&self, why: String) {
        self.state.send_if_modified(|state| {
            let is_new = state.damage.is_none();
            state.damage.get_or_insert(why);
            is_new
        });
    }

    /// Runs something that blocks. It is completed also if the caller is cancelled.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let own = Arc::clone(self);
        blocking(move || work(&own)).await
    }

    /// Wakes those who wait for the record if `work` changes it.
    fn announcing<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = self.record();
        let result = work();
        let after = self.record();
        if before.report.sequence != after.report.sequence {
            self.context.reports.notify_one();
        }
        if before.report.condition != after.report.condition {
            tracing::info!(volume = %self.id, condition = ?after.report.condition, "volume");
            self.state.send_modify(|_| ());
        }
        result
    }

    /// Mounts it, or makes it usable in another way. Blocks.
    fn attach(
        &self,
        how: impl FnOnce(&holdfast_volume_pool::Pool) -> Result<(), holdfast_volume_pool::Error>,
    ) -> Result<(), StartError> {
        let _turn = self.operation.lock();
        if let Some(blocker) = self.blocker() {
            return Err(blocker);
        }

        let Err(error) = how(&self.context.pool) else { return Ok(()) };
        if let holdfast_volume_pool::Error::Damaged(why) = &error {
            self.mark_damaged(why.clone());
        }

        let label = self.plan.borrow().label.clone();
        let why = match error {
            holdfast_volume_pool::Error::WrittenByGuest => format!(
                "was written by a microVM, so no container gets it; an operator can run `holdfast volumes trust {}`",
                label.rsplit('/').next().unwrap_or_default()
            ),
            error => format!("cannot be mounted: {error}"),
        };
        Err(self.blocker().unwrap_or_else(|| self.error(Reason::VolumeUnavailable, &why)))
    }
}

impl Claim {
    /// The directory that instances get.
    pub(crate) fn data(&self) -> PathBuf {
        self.volume.context.pool.data_dir(self.volume.id)
    }

    /// Completes when the volume is fenced, deleted or damaged. The claim must be dropped then.
    pub(crate) async fn revoked(&self) {
        self.volume.revoked().await;
    }

    /// Whether it may write: alone, or with the others that share the volume.
    pub(super) fn is_held(&self) -> bool {
        self.is_held
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.is_held && !self.is_shared
    }

    /// Mounts the volume, unless it is mounted.
    pub(super) async fn mount(&self) -> Result<(), StartError> {
        self.volume.run_blocking(|volume| volume.attach(|pool| pool.mount(volume.id).map(drop))).await
    }

    /// Moves the volume into the pool or out of it, unless another instance may have it.
    pub(super) async fn move_to_storage(&self, storage: Storage) -> Result<(), holdfast_volume_pool::Error> {
        if !self.is_held || self.volume.context.pool.is_arranged(self.volume.id, storage) {
            return Ok(());
        }
        let is_shared = self.is_shared;
        let arranged = self.volume.run_blocking(move |volume| {
            let _turn = volume.operation.lock();
            let pool = &volume.context.pool;
            if is_shared && pool.is_mounted(volume.id) { Ok(()) } else { pool.arrange(volume.id, storage) }
        });
        arranged.await
    }

    /// Mounts the volume for a container. Returns false if an operator allows that, but a guest may still have it.
    pub(super) async fn mount_for_container(&self) -> Result<bool, StartError> {
        let is_trusted = self.volume.plan.borrow().is_trusted;
        if is_trusted && self.volume.context.pool.is_marked(self.volume.id) {
            if !self.is_held {
                return Ok(false);
            }
            self.volume.run_blocking(|volume| volume.attach(|pool| pool.trust(volume.id))).await?;
        }
        self.mount().await.map(|()| true)
    }

    /// Takes the volume from the host, and lets QEMU open it.
    pub(super) async fn give_to_guest(&self) -> Result<(), StartError> {
        self.volume.run_blocking(|volume| volume.attach(|pool| pool.give_to_guest(volume.id))).await
    }

    /// Whether the plan names this instance for this kind of claim, and no other claim is in its way.
    pub(super) fn is_offered_to(&self, id: InstanceId) -> bool {
        let is_named = {
            let plan = self.volume.plan.borrow();
            plan.admits(id) && plan.writer.is_none() == self.is_shared
        };
        let state = self.volume.state.borrow();
        let is_free = state
            .holder
            .as_ref()
            .is_none_or(|holder| self.is_shared && matches!(holder, Holder::Shared { .. }));
        is_named && is_free && !state.is_unplanned
    }

    /// Whether a process on this machine has the volume, beside which this claim must not write.
    pub(super) fn has_rivals(&self) -> bool {
        let Volume { id, context, .. } = &*self.volume;
        if self.is_shared { context.runtime.has_exclusive_writer(*id) } else { self.volume.has_processes() }
    }

    /// Lets an instance write, if no other claim and no process is in its way.
    pub(super) fn hold(&mut self) -> bool {
        self.take_if(Holder::Starting, |claim| !claim.has_rivals())
    }

    /// Holds the claim for an instance that runs with the volume already.
    pub(super) fn adopt(&mut self) {
        self.take_if(Holder::Starting, |_| true);
    }

    fn take_if(&mut self, exclusive: Holder, is_free: impl FnOnce(&Self) -> bool) -> bool {
        let mut is_held = self.is_held;
        self.volume.state.send_if_modified(|state| {
            if is_held {
                return false;
            }
            if self.is_shared
                && let Some(Holder::Shared { claims, .. }) = &mut state.holder
            {
                *claims += 1;
                is_held = true;
            } else if state.holder.is_none() && is_free(self) {
                let shared = Holder::Shared { claims: 1, is_ready: false };
                state.holder = Some(if self.is_shared { shared } else { exclusive });
                is_held = true;
            }
            false
        });
        self.is_held = is_held;
        is_held
    }

    /// Lets another one write.
    pub(super) fn release(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.volume.state.send_modify(|state| match &mut state.holder {
                Some(Holder::Shared { claims, .. }) if *claims > 1 => *claims -= 1,
                holder => *holder = None,
            });
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.release();
        self.volume.state.send_if_modified(|state| {
            state.claims -= 1;
            state.claims == 0
        });
    }
}

/// Identifies a directory while it is mounted somewhere.
pub(super) fn inode(dir: &Path) -> Option<u64> {
    std::fs::symlink_metadata(dir).ok().map(|metadata| std::os::unix::fs::MetadataExt::ino(&metadata))
}
