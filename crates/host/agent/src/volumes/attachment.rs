//! The volumes of one run of an instance, and their hand-over.
//!
//! ```text
//!  old:  runs ─────────────────────────────── stop signal ── ended
//!  new:  mount ── create container ── waits (volume_in_use) ────────── snapshot ── start ── ready
//!                                             └───────────────────── gap ─────────────────────┘
//! ```
//! `one_writer`: the program of an instance starts only with the exclusive claim of each of its volumes. It gets that
//! when the plan names it, no task of this agent has the claim, and no earlier writer has a process on the machine. The
//! last condition needs no memory, so it also holds for instances that an earlier agent started. Instances that share a
//! volume count as one writer together.

use super::{
    lifecycle::Load,
    record::{Writer, error_text, millis},
    snapshots::snapshot_before_release,
    volume::{Claim, Holder, Volume, inode},
};
use crate::runtime::{
    StartError,
    bind_mounts::{Access, Bind},
};
use futures_util::{FutureExt, future::select_all};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    DurationMs, InstanceId, VolumeId,
    database::WAL_DIR,
    plan::{Desired, InstanceSpec, Reason},
    volume::{Condition, Handover, Mount, Storage},
};
use holdfast_volume_pool::Image;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// How often an agent measures its volumes and looks for errors of their file systems.
pub(crate) const VOLUME_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// How often an instance that is next looks whether the last processes of the previous one have ended.
const VOLUME_WRITER_POLL_INTERVAL: DurationMs = DurationMs::from_ms(5);

/// The volumes of an instance. Dropping it releases them.
pub(crate) struct Attachment {
    writer: Writer,
    /// In the order of the specification.
    claims: Vec<Claim>,
    /// The directories that its container has.
    bound_inodes: Vec<Option<u64>>,
    /// The instance's volumes have a snapshot from before their files pass to a new owner.
    has_snapshot: bool,
}

impl Attachment {
    pub(super) fn new(id: InstanceId, spec: &InstanceSpec, volumes: &[Arc<Volume>]) -> Self {
        let writer = Writer { id, spec: spec.clone() };
        let mut claims: Vec<Claim> = volumes.iter().map(Volume::claim).collect();
        for claim in &mut claims {
            claim.is_shared =
                spec.volumes.iter().any(|mount| mount.volume == claim.volume.id && mount.sharing.is_some());
        }
        Self { writer, claims, bound_inodes: Vec::new(), has_snapshot: false }
    }

    /// The instance that has the volumes.
    pub(crate) fn instance(&self) -> InstanceId {
        self.writer.id
    }

    /// The volumes, in the order of the specification.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.claims.iter().map(|claim| &claim.volume)
    }

    /// Takes the volumes of an instance that runs already.
    pub(super) fn adopted(mut self) -> Self {
        self.claims.iter_mut().for_each(Claim::adopt);
        self
    }

    /// Waits until all volumes can be used, without keeping them mounted. `report` is told why they cannot, unless one
    /// is created within a moment.
    pub(super) async fn usable(volumes: &[Arc<Volume>], report: impl Fn(StartError)) {
        let began = Instant::now();
        loop {
            let mut changes = Changes::of(volumes.iter());
            let Some((volume, blocker)) = volumes.iter().find_map(|volume| Some((volume, volume.blocker()?)))
            else {
                return;
            };
            let is_new = volume.record().report.condition == Condition::Creating;
            if is_new && volume.is_arriving() {
                // The instance has all that it can get without the volume, so the move may stop the app.
                report(Self::in_use());
            } else if !is_new || began.elapsed() >= Duration::from(VOLUME_CHECK_INTERVAL) {
                report(blocker);
            }
            changes.next(VOLUME_CHECK_INTERVAL).await;
        }
    }

    /// The specification of the other instance that has last started with its first volume.
    pub(crate) fn predecessor(&self) -> Option<InstanceSpec> {
        let last = self.volumes().next()?.record().writer.clone()?;
        if last.id == self.writer.id { None } else { Some(last.spec) }
    }

    /// The volume whose data a move has brought into its first volume.
    pub(crate) fn moved_from(&self) -> Option<VolumeId> {
        self.volumes().next()?.record().moved_from
    }

    /// The volumes that wait for their first files, each with the instances whose layers have those.
    pub(crate) fn unfilled(&self) -> BTreeMap<VolumeId, Vec<InstanceId>> {
        let sources = self.volumes().map(|volume| (volume.id, volume.plan.borrow().filled_from.clone()));
        sources.filter(|(_, instances)| !instances.is_empty()).collect()
    }

    /// The adopted volumes that its container has, and may still write.
    pub(crate) fn adopted_dirs(&self) -> Vec<Bind> {
        let spec = &self.writer.spec;
        let mut binds = Vec::new();
        for (claim, mount) in self.claims.iter().zip(&spec.volumes) {
            if mount.adopted.is_some()
                && spec.microvm.is_none()
                && claim.is_held()
                && claim.volume.blocker().is_none()
            {
                binds.push(Bind { source: claim.data(), mount: mount.clone() });
            }
        }
        binds
    }

    /// Whether the instance is the writer of all its volumes.
    pub(crate) fn access(&self) -> Access {
        if self.claims.iter().all(Claim::is_held) { Access::Writer } else { Access::Waiting }
    }

    /// What its container may change while it is created.
    pub(crate) fn access_to_prepare(&self) -> Access {
        match self.access() {
            Access::Writer if !self.has_snapshot => Access::WriterWithoutSnapshot,
            access => access,
        }
    }

    /// Takes the snapshots that let files pass to a new owner.
    ///
    /// # Errors
    /// One cannot be taken. Then no file changes.
    pub(crate) async fn snapshot_for_new_owner(&mut self) -> Result<(), StartError> {
        for Claim { volume, .. } in &self.claims {
            let taken = snapshot_before_release(volume, self.writer.spec.release.unwrap_or(0)).await;
            taken.map_err(|error| {
                let why = error_text(&error);
                volume.error(
                    Reason::VolumeUnavailable,
                    &format!("needs a snapshot before its owner changes: {why}"),
                )
            })?;
        }
        self.has_snapshot = true;
        Ok(())
    }

    /// Makes the instance the writer of all its volumes, or of none.
    pub(crate) fn try_take(&mut self) -> Access {
        let id = self.writer.id;
        // Looked at first: giving back a part wakes all that wait, this instance too.
        let are_all_free = self
            .claims
            .iter()
            .all(|claim| claim.is_offered_to(id) && !claim.has_rivals() && !awaits_layers(&claim.volume));
        if are_all_free && !self.claims.iter_mut().all(Claim::hold) {
            self.claims.iter_mut().for_each(Claim::release);
        }
        self.access()
    }

    /// Waits until the instance is the writer.
    ///
    /// # Errors
    /// A volume cannot be used any more.
    pub(crate) async fn take(&mut self) -> Result<(), StartError> {
        loop {
            let mut changes = Changes::of(self.volumes());
            if let Some(blocker) = self.volumes().find_map(|volume| volume.blocker()) {
                return Err(blocker);
            }
            if self.try_take() == Access::Writer {
                return Ok(());
            }
            // Nothing announces the end of processes that no supervisor holds.
            let is_next = self.claims.iter().all(|claim| claim.is_offered_to(self.writer.id));
            changes.next(if is_next { VOLUME_WRITER_POLL_INTERVAL } else { VOLUME_CHECK_INTERVAL }).await;
        }
    }

    /// What an instance that is prepared reports while it is not the writer.
    pub(crate) fn in_use() -> StartError {
        StartError::new(Reason::VolumeInUse, &"waiting for its volumes to be released")
    }

    /// Returns the binds for the instance's volumes. A container gets the volumes mounted, and a microVM gets their disk
    /// images. A volume that is too small is grown first, if no other instance uses it.
    ///
    /// # Errors
    /// A volume cannot be mounted.
    pub(crate) async fn mount(&mut self) -> Result<Vec<Bind>, StartError> {
        let mut binds = Vec::new();
        for (claim, mount) in self.claims.iter().zip(&self.writer.spec.volumes) {
            if claim.is_exclusive() && is_too_small(&claim.volume) {
                let grown = claim
                    .volume
                    .run_blocking(|volume| volume.with_lifecycle(|lifecycle| lifecycle.grow(Load::Idle)))
                    .await;
                if let Err(error) = grown {
                    tracing::warn!(volume = %mount.volume, %error, "cannot grow the volume; size unchanged");
                }
            }

            let is_guest = self.writer.spec.microvm.is_some();
            if let Err(error) = claim.move_to_storage(self.storage(&claim.volume)).await {
                tracing::warn!(volume = %mount.volume, %error, "cannot move the volume; its commits may be slower");
            }

            // A guest mounts its disk itself. For a container the host mounts the volume, if that is possible yet.
            let is_available = is_guest || claim.mount_for_container().await?;
            if is_available {
                binds.push(Bind { source: self.source(claim), mount: mount.clone() });
            }

            // A database may keep its WAL in a separate image, which is mounted inside the volume.
            let pool = &claim.volume.context.pool;
            let wal = Image::Wal(mount.volume);
            if !is_guest && pool.is_plain(wal) {
                let mount = Mount { path: format!("{}/{WAL_DIR}", mount.path), ..mount.clone() };
                binds.push(Bind { source: pool.data_dir(wal), mount });
            }
        }

        // Remember which directories were bound, so that `is_outdated` can tell if one is replaced.
        self.bound_inodes = self.inodes();
        Ok(binds)
    }

    /// Whether a container that was created while another instance had the volumes has to be created again: a volume
    /// has to be unmounted to grow or to move, or its directory was replaced.
    pub(crate) fn is_outdated(&self) -> bool {
        self.volumes().any(|volume| self.waits_for_unmount(volume)) || self.bound_inodes != self.inodes()
    }

    fn waits_for_unmount(&self, volume: &Volume) -> bool {
        let size = volume.plan.borrow().size;
        volume.record().grows_when_idle == Some(size)
            || !volume.context.pool.is_arranged(volume.id, self.storage(volume))
    }

    /// Where a volume is best kept for this instance. The host cannot copy the WAL out of a guest's file system.
    fn storage(&self, volume: &Volume) -> Storage {
        let plan = volume.plan.borrow();
        match plan.database {
            Some(_) if self.writer.spec.microvm.is_none() => Storage::PlainWal,
            None if plan.is_disposable => Storage::Plain,
            _ => Storage::Pooled,
        }
    }

    fn inodes(&self) -> Vec<Option<u64>> {
        self.claims.iter().map(|claim| inode(&self.source(claim))).collect()
    }

    fn source(&self, claim: &Claim) -> std::path::PathBuf {
        let Volume { context, id, .. } = &*claim.volume;
        if self.writer.spec.microvm.is_some() { context.pool.image_path(*id) } else { claim.data() }
    }

    /// Records this instance as the writer of its volumes, right before its program starts. Takes a snapshot first if
    /// a user may want to undo what the instance writes, as with a new release.
    ///
    /// # Errors
    /// A volume can no longer be used. A failure to take the snapshot or to store the record is only logged.
    pub(crate) async fn begin(&self) -> Result<(), StartError> {
        assert_eq!(self.access(), Access::Writer, "one_writer");
        let spec = &self.writer.spec;

        for claim in &self.claims {
            let volume = &claim.volume;
            if self.needs_snapshot(claim)
                && let Some(release) = spec.release
                && !volume.context.pool.is_plain(volume.id)
                && let Err(error) = snapshot_before_release(volume, release).await
            {
                let error = error_text(&error);
                tracing::warn!(volume = %volume.id, release, error, "the release starts without a snapshot");
            }

            // A shared volume has several writers. The recorded one is the instance that runs the snapshot commands.
            let new_writer = runs_commands(spec, volume.id).then(|| self.writer.clone());
            let stored = volume.update(|record| {
                if let Some(new_writer) = new_writer {
                    record.writer = Some(new_writer);
                }
                record.jobs.mark_used(SystemClock.now());
            });
            if let Err(error) = stored.await {
                tracing::warn!(volume = %volume.id, %error, "cannot record the volume's writer");
            }

            // Hand the volume to the guest only after the snapshot, so that a container can still use that snapshot.
            if spec.microvm.is_some() {
                claim.give_to_guest().await?;
            }
        }

        match self.volumes().find_map(|volume| volume.blocker()) {
            Some(blocker) => Err(blocker),
            None => Ok(()),
        }
    }

    /// Whether this instance is new to a volume in a way that a user may want to undo.
    fn needs_snapshot(&self, claim: &Claim) -> bool {
        // Others may be writing to a shared volume, so a snapshot would not be from before this release.
        if claim.is_shared || self.has_snapshot || claim.volume.is_standby() {
            return false;
        }

        let spec = &self.writer.spec;
        let volume = &claim.volume;
        let record = volume.record();
        let Some(last) = &record.writer else {
            // The host cannot see whether a guest will give files that were copied in to their owner.
            return spec.microvm.is_some()
                && record.jobs.is_used()
                && !volume.context.pool.is_marked(volume.id);
        };

        // Migrations that follow one another share a snapshot, so that it undoes them all.
        let is_separate_run = spec.run.is_some_and(|run| run.attached.is_some() || last.spec.run.is_none());
        // An operator's requirement brings the first guest without a new release.
        let is_first_guest = spec.microvm.is_some() && last.spec.microvm.is_none();
        is_separate_run || spec.release > last.spec.release || is_first_guest
    }

    /// Marks the instance as ready on each of its volumes. If it took a volume over from another instance, this records
    /// how long the handover lasted.
    pub(crate) fn ready(&self) {
        // Mark the shared volumes as ready. The closure returns `false`, so that the volume's watchers are not woken.
        for volume in self.volumes().filter(|volume| runs_commands(&self.writer.spec, volume.id)) {
            volume.state.send_if_modified(|state| {
                if let Some(Holder::Shared { is_ready, .. }) = &mut state.holder {
                    *is_ready = true;
                }
                false
            });
        }

        // Mark the exclusive volumes as ready, again without waking the watchers.
        for Claim { volume, .. } in self.claims.iter().filter(|claim| claim.is_exclusive()) {
            let mut handover_start = None;
            volume.state.send_if_modified(|state| {
                state.holder = Some(Holder::Ready);
                handover_start = state.handover_began.take();
                false
            });
            volume.jobs.upload_wanted.notify_one();

            let Some(handover_start) = handover_start else { continue };
            let gap = millis(handover_start.elapsed());
            let volume = Arc::clone(volume);
            let handover = Handover { to: self.writer.id, at: SystemClock.now(), gap };
            tracing::info!(volume = %volume.id, instance = %handover.to, %gap, "handed over");
            tokio::task::spawn_blocking(move || {
                if let Err(error) = volume.update_blocking(|record| record.report.handover = Some(handover)) {
                    tracing::warn!(volume = %volume.id, %error, "its hand-over cannot be stored");
                }
            });
        }
    }

    /// The instance gets its stop signal now. If another one is to follow, the gap begins, unless it has begun: a
    /// release that never became ready is part of it.
    pub(crate) fn stopping(&self) {
        for volume in self.volumes() {
            if volume.plan.borrow().writer.is_some_and(|next| next != self.writer.id) {
                volume.state.send_if_modified(|state| {
                    state.handover_began.get_or_insert_with(Instant::now);
                    false
                });
            }
        }
    }

    /// Waits until one of the volumes must not be written any more.
    pub(crate) async fn revoked(&self) -> StartError {
        if self.claims.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.volumes().map(|volume| volume.revoked().boxed())).await.0
    }
}

/// Whether the snapshot commands and `backup.verify` of a volume run in the process of an instance.
pub(crate) fn runs_commands(spec: &InstanceSpec, volume: VolumeId) -> bool {
    spec.volumes
        .iter()
        .any(|mount| mount.volume == volume && mount.sharing.as_ref().is_none_or(|sharing| sharing.is_first))
}

/// Whether an instance whose layer fills a volume may still write to that layer.
fn awaits_layers(volume: &Volume) -> bool {
    let sources = volume.plan.borrow().filled_from.clone();
    let context = &volume.context;
    sources.iter().any(|id| {
        let desired = context.plans.borrow().as_ref().and_then(|plan| Some(plan.instances.get(id)?.desired));
        desired == Some(Desired::Running) || context.runtime.has_processes(*id)
    })
}

fn is_too_small(volume: &Volume) -> bool {
    volume.record().report.size < volume.plan.borrow().size
}

/// Changes of at least one volume from now on.
struct Changes(Vec<watch::Receiver<super::volume::State>>);

impl Changes {
    fn of<'a>(volumes: impl Iterator<Item = &'a Arc<Volume>>) -> Self {
        Self(volumes.map(|volume| volume.state.subscribe()).collect())
    }

    async fn next(&mut self, at_most: DurationMs) {
        let any = select_all(self.0.iter_mut().map(|changes| changes.changed().boxed()));
        let _ = timeout(at_most.into(), any).await;
    }
}
