//! The supervisor of one instance: a task that pursues its current goal, run or stop.
//!
//! ```text
//!            ┌───────────── wait, longer each time ◀──────────┐
//!            ▼                                                │
//!  adopt ─ start ───────▶ watch (probes, end of process) ─ crashed
//!            │  │               │
//!            │  └─ final error ─┼──▶ failed, until the goal changes
//!            └── goal is stop ──┴──▶ stop ──▶ collect ──▶ done
//! ```
//!
//! An instance with volumes is created first, and its program starts when it is their writer: see [`Attachment`].
//!
//! It needs no control plane. It reports to the journal. What it must know after a restart of the agent is in the
//! journal and on the machine.

use super::{
    reconciler::{Goal, Presence},
    status::{InstanceStatus, UncleanStops},
};
use crate::{
    config_files::ConfigFiles,
    dns::{Entry, ResolverSupervisor},
    image::{Access as ImageAccess, ImageStore, UnpackedImage},
    network::relay::RelaySupervisor,
    probe::Prober,
    runtime::{
        bind_mounts::Access,
        conmon::Process,
        container::{Containers, Created, Parts, StartError, Stop},
        exit_reason::{self, Exit},
    },
    secrets::{Secrets, SecretsFile},
    state::journal::Journal,
    tenant::{Tenant, TenantPool},
    volumes::{Attachment, Volumes},
};
use futures_util::future::OptionFuture;
use holdfast_rt::{Backoff, Clock, SystemClock};
use holdfast_types::{
    InstanceId, StopSignal, limits,
    plan::{Change, InstanceSpec, Reason},
};
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};

/// Shared by all supervisors of an agent.
pub(crate) struct Shared {
    pub(crate) containers: Arc<Containers>,
    pub(crate) images: ImageStore,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) journal: Journal,
    pub(crate) config_files: ConfigFiles,
    /// Limits concurrent starts.
    pub(crate) starts: TenantPool,
    /// Notified when an image did not fit on the disk: unused images are then evicted.
    pub(crate) image_too_large: Notify,
    /// Why the host takes no new instances.
    pub(crate) pressure: watch::Receiver<Option<Reason>>,
    pub(crate) counts: Counts,
    pub(crate) unclean_stops: UncleanStops,
    pub(crate) dns: ResolverSupervisor,
    pub(crate) relay: RelaySupervisor,
    /// Notified when the state of an instance has changed.
    pub(crate) changed: Notify,
}

impl Shared {
    fn report(&self, id: InstanceId, change: Change) {
        tracing::info!(instance = %id, ?change, "instance");
        self.journal.note(id, SystemClock.now(), change);
        self.changed.notify_one();
    }
}

/// Counters of the metrics.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) starts: AtomicU64,
    pub(crate) start_failures: AtomicU64,
    pub(crate) crashes: AtomicU64,
    pub(crate) oom_kills: AtomicU64,
    pub(crate) worker_oom_kills: AtomicU64,
    pub(crate) adoptions: AtomicU64,
    pub(crate) reports: AtomicU64,
    pub(crate) link_errors: AtomicU64,
    pub(crate) plans_refused: AtomicU64,
    pub(crate) restarts: AtomicU64,
    pub(crate) probe_failures: AtomicU64,
    pub(crate) image_failures: AtomicU64,
}

pub(crate) fn add_one(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The supervisor of one instance.
pub(crate) struct Supervisor {
    pub(crate) id: InstanceId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) goal: watch::Receiver<Goal>,
    /// Reported with the lease.
    pub(crate) status: Arc<Mutex<InstanceStatus>>,
}

/// One run of an instance.
struct Run {
    process: Process,
    /// `None` if it was adopted and what it was started with is lost.
    volumes: Option<Attachment>,
    /// Holding the image keeps it from being evicted.
    _image: Option<Arc<UnpackedImage>>,
}

/// The result of starting an instance.
enum Started {
    Running(Box<Run>),
    GoalChanged,
    Failed,
}

/// Why watching an instance ended.
enum Watched {
    Ended(Exit),
    /// One of its volumes must not be written any more.
    Revoked(StartError),
    GoalChanged,
}

impl Supervisor {
    /// Pursues the goal until that is *stop* and the instance is removed.
    pub(crate) async fn run(mut self, presence: Presence) {
        let mut backoff = Backoff::restart();
        let mut run = self.adopt(presence, &mut backoff).await.map(|process| {
            let started = self.shared.containers.started_with(self.id);
            let volumes = started.map(|started| self.shared.volumes.adopt(self.id, &started.spec));
            Run { process, volumes, _image: None }
        });
        loop {
            let goal = self.goal.borrow_and_update().clone();
            let Goal::Run(spec) = goal else { break };
            if let (Some(_), Some(started)) = (&run, self.shared.containers.started_with(self.id))
                && (InstanceSpec { restricted_pull: spec.restricted_pull, ..started.spec }) != *spec
            {
                tracing::info!(instance = %self.id, "instance spec changed; restarting it");
                self.stop(run.take()).await;
            }
            let is_adopted = run.is_some();
            let active = match run.take() {
                Some(active) => active,
                None => match self.start(&spec).await {
                    Started::Running(active) => *active,
                    Started::GoalChanged => continue,
                    Started::Failed => {
                        self.goal_changed().await;
                        continue;
                    }
                },
            };
            self.running(self.shared.containers.notes(self.id));
            let began = Instant::now();
            match self.watch(&spec, &active, is_adopted).await {
                Watched::GoalChanged => run = Some(active),
                Watched::Revoked(why) => {
                    self.stop(Some(active)).await;
                    self.shared.containers.discard(self.id).await;
                    if !self.has_new_goal() {
                        self.waits(why);
                    }
                }
                Watched::Ended(exit) => {
                    drop(active.volumes);
                    self.ended();
                    self.crashed(exit);
                    self.shared.containers.discard(self.id).await;
                    if began.elapsed() >= Duration::from(limits::RESTART_BACKOFF_RESET) {
                        backoff.reset();
                    }
                    self.pause(backoff.next_wait()).await;
                }
            }
        }
        self.stop(run).await;
        self.report(Change::Stopped);
        let mut backoff = Backoff::restart();
        while let Err(error) = self.shared.containers.collect(self.id).await {
            tracing::warn!(instance = %self.id, %error, "cannot remove it completely; retrying");
            sleep(backoff.next_wait()).await;
        }
        self.report(Change::Collected);
    }

    fn report(&self, change: Change) {
        self.shared.report(self.id, change);
    }

    fn waits(&self, StartError { reason, detail }: StartError) {
        let change = Change::Waiting { reason, detail };
        // It is told again at each look, which would fill the agent's log.
        if self.last_report().as_ref() != Some(&change) {
            self.report(change);
        }
    }

    fn has_new_goal(&self) -> bool {
        self.goal.has_changed().unwrap_or(false)
    }

    fn last_report(&self) -> Option<Change> {
        self.shared.journal.last(self.id)
    }

    fn running(&self, notes: Vec<String>) {
        let mut status = self.status.lock();
        (status.is_running, status.notes) = (true, notes);
    }

    fn ended(&self) {
        *self.status.lock() = InstanceStatus::default();
        self.shared.relay.forget(self.id);
    }

    fn crashed(&self, Exit { reason, detail }: Exit) {
        tracing::warn!(instance = %self.id, %reason, detail, "instance ended");
        add_one(&self.shared.counts.crashes);
        if reason == Reason::OomKilled {
            add_one(&self.shared.counts.oom_kills);
        }
        self.shared.containers.logs.ended(self.id, &detail, SystemClock.now());
        self.shared.journal.note_crash(self.id, SystemClock.now(), reason, detail);
        self.shared.changed.notify_one();
    }

    /// Whether it ran according to its last report.
    fn was_running(&self) -> bool {
        matches!(
            self.last_report(),
            Some(
                Change::Booting
                    | Change::Ready
                    | Change::Unready { .. }
                    | Change::Waiting { reason: Reason::HealthTimeout, .. }
            )
        )
    }

    /// Takes over a running instance, or reports how it ended while no agent ran.
    async fn adopt(&self, presence: Presence, backoff: &mut Backoff) -> Option<Process> {
        let containers = &self.shared.containers;
        let was_running = self.was_running();
        let is_wanted = matches!(&*self.goal.borrow(), Goal::Run(_));
        match presence {
            Presence::Absent => return None,
            Presence::Running { pid } => match containers.adopt(self.id, pid).await {
                Ok(process) => {
                    tracing::info!(instance = %self.id, pid, "adopted");
                    add_one(&self.shared.counts.adoptions);
                    // The previous agent has counted these.
                    self.status.lock().update_oom_kills(containers.oom_kills(self.id));
                    self.running(Vec::new());
                    // The previous agent may have died before it reported the start.
                    if !was_running && is_wanted {
                        self.report(Change::Booting);
                    }
                    return Some(process);
                }
                Err(error) => tracing::info!(instance = %self.id, pid, %error, "ended before it was adopted"),
            },
            Presence::Remains => {}
        }
        if was_running && is_wanted {
            if containers.has_exit_status(self.id) {
                let exit = containers.exit(self.id, None, 0).await;
                self.crashed(exit);
                self.pause(backoff.next_wait()).await;
            } else {
                let detail = if self.shared.journal.is_new_boot() {
                    "it ended when its host went down"
                } else {
                    "it had ended when the agent started"
                };
                self.crashed(Exit { reason: Reason::Killed, detail: detail.into() });
            }
        }
        None
    }

    /// Waits, but not longer than until the goal changes.
    async fn pause(&self, wait: Duration) {
        let _ = tokio::time::timeout(wait, self.goal_changed()).await;
    }

    /// Waits until there is a new goal.
    async fn goal_changed(&self) {
        // The clone leaves the goal marked as new.
        if self.goal.clone().changed().await.is_err() {
            // The agent is ending, and this task with it.
            std::future::pending::<()>().await;
        }
    }

    /// Starts the instance, and retries until that works, cannot work, or the goal changes.
    async fn start(&self, spec: &Arc<InstanceSpec>) -> Started {
        let mut backoff = Backoff::restart();
        let last = self.last_report();
        match last {
            Some(Change::Failed { .. }) => return Started::Failed,
            None => self.report(Change::Preparing),
            _ => {}
        }
        loop {
            if self.has_new_goal() {
                return Started::GoalChanged;
            }
            let prepared = tokio::select! {
                prepared = self.prepare(spec) => prepared,
                () = self.goal_changed() => return Started::GoalChanged,
            };
            let started = match prepared {
                Err(error) => Err(error),
                Ok(prepared) => self.start_container(spec, prepared).await,
            };
            let shared = &self.shared;
            let error = match started {
                Ok(None) => return Started::GoalChanged,
                Ok(Some(run)) => {
                    add_one(&shared.counts.starts);
                    if matches!(last, Some(Change::Crashed { .. })) {
                        add_one(&shared.counts.restarts);
                    }
                    self.report(Change::Booting);
                    return Started::Running(Box::new(run));
                }
                Err(error) => error,
            };
            add_one(&shared.counts.start_failures);
            let is_final = error.is_final();
            let StartError { reason, detail } = error;
            if is_final {
                self.report(Change::Failed { reason, detail });
                return Started::Failed;
            }
            self.report(Change::Waiting { reason, detail });
            self.pause(backoff.next_wait()).await;
        }
    }

    /// Fetches what a start needs: image, secrets and configuration. Then waits until its volumes can be used.
    async fn prepare(&self, spec: &InstanceSpec) -> Result<Prepared, StartError> {
        let shared = &self.shared;
        let is_new = matches!(
            self.last_report(),
            None | Some(Change::Preparing | Change::Waiting { .. } | Change::Collected)
        ) && !self.was_running();
        // One with volumes can run nowhere else, and their room is reserved.
        let is_new = is_new && spec.volumes.is_empty();
        if let (true, Some(reason)) = (is_new, *shared.pressure.borrow()) {
            return Err(StartError::new(reason, &"the host is too low on disk space for new instances"));
        }
        let images = shared.images.for_tenant(Tenant::of(spec));
        let login = shared.secrets.login(self.id, spec);
        let image = images.ensure_as(&spec.image, ImageAccess::of(spec), login).await;
        let image = image.map_err(|error| {
            add_one(&shared.counts.image_failures);
            if error.reason() == Reason::DiskFull {
                shared.image_too_large.notify_one();
            }
            StartError::from(error)
        })?;
        let secrets = shared.secrets.ensure(self.id, spec).await?;
        shared.config_files.ready(spec).await?;
        let volumes = shared.volumes.attach(self.id, spec, |why| self.waits(why)).await?;
        Ok(Prepared { image, secrets, volumes })
    }

    /// Creates the container, and starts its program when the instance is the writer of its volumes. `None` if the goal
    /// has changed during that wait. The other steps are not cancelled: they are short, and half a start is of no use.
    async fn start_container(
        &self,
        spec: &Arc<InstanceSpec>,
        mut prepared: Prepared,
    ) -> Result<Option<Run>, StartError> {
        let containers = &self.shared.containers;
        if !spec.volumes.is_empty() {
            // Processes of an earlier run count as writers.
            containers.discard(self.id).await;
        }
        let access = prepared.volumes.try_take();
        let mut created = self.create(spec, &mut prepared).await?;
        if access == Access::Waiting {
            match self.wait_for_volumes(&created, &mut prepared.volumes).await {
                Some(Ok(())) => {}
                ended => {
                    containers.discard(self.id).await;
                    return ended.transpose().map(|_| None);
                }
            }
            if !created.is_complete || prepared.volumes.is_outdated() {
                containers.discard(self.id).await;
                created = self.create(spec, &mut prepared).await?;
            }
        }
        if let Err(error) = prepared.volumes.begin().await {
            containers.discard(self.id).await;
            return Err(error);
        }
        let process = containers.run(self.id, spec, created.process).await?;
        Ok(Some(Run { process, volumes: Some(prepared.volumes), _image: Some(prepared.image) }))
    }

    /// Waits until the instance is the writer of its volumes. `None` if the goal changes first.
    async fn wait_for_volumes(
        &self,
        created: &Created,
        volumes: &mut Attachment,
    ) -> Option<Result<(), StartError>> {
        if volumes.try_take() == Access::Writer {
            return Some(Ok(()));
        }
        self.waits(Attachment::in_use());
        let ended =
            || StartError::new(Reason::RuntimeFailed, &"its container ended while it waited for its volumes");
        tokio::select! {
            biased;
            () = self.goal_changed() => None,
            () = created.process.ended() => Some(Err(ended())),
            taken = volumes.take() => Some(taken),
        }
    }

    async fn create(&self, spec: &Arc<InstanceSpec>, prepared: &mut Prepared) -> Result<Created, StartError> {
        let Self { shared, id, .. } = self;
        let parts = Parts {
            spec: Arc::clone(spec),
            image: Arc::clone(&prepared.image),
            secrets: prepared.secrets.clone(),
            volumes: prepared.volumes.mount().await?,
            access: prepared.volumes.access(),
        };
        let tenant = Tenant::of(spec);
        let _turn = shared.starts.take(tenant.holders()).await;
        let endpoint = shared.containers.network.addresses.assign(*id, spec.env_id);
        let address = endpoint.map_err(|error| StartError::new(Reason::NetworkFailed, &error))?.address;
        if let Err(error) = shared.dns.add(Entry::of(spec, Some(address), false)).await {
            tracing::error!(instance = %id, %error, "names may not resolve for this instance at first");
        }
        shared.containers.create(*id, parts).await
    }

    /// Probes the instance until it ends or the goal changes.
    async fn watch(&self, spec: &InstanceSpec, run: &Run, is_adopted: bool) -> Watched {
        let Run { process, volumes, .. } = run;
        let was_ready = is_adopted && self.last_report() == Some(Change::Ready);
        let Self { shared, status, id, .. } = self;
        let Ok(prober) = Prober::of(shared, *id, spec, status, process.pid()) else {
            process.ended().await;
            return self.exit(process).await;
        };
        let ready = || volumes.iter().for_each(Attachment::ready);
        if was_ready {
            ready();
        }
        let report = |change: Change| {
            if change == Change::Ready {
                ready();
            }
            shared.report(*id, change);
        };
        let revoked = OptionFuture::from(volumes.as_ref().map(Attachment::revoked));
        let exit = tokio::select! {
            () = process.ended() => return self.exit(process).await,
            () = self.goal_changed() => return Watched::GoalChanged,
            Some(why) = revoked => return Watched::Revoked(why),
            exit = prober.run(was_ready, report) => exit,
        };
        process.signal(StopSignal::KILL);
        process.ended().await;
        Watched::Ended(exit)
    }

    async fn exit(&self, process: &Process) -> Watched {
        let survived = self.status.lock().oom_kills;
        Watched::Ended(self.shared.containers.exit(self.id, Some(process), survived).await)
    }

    /// Stops a running instance: sends its stop signal, and kills it after the grace period.
    async fn stop(&self, run: Option<Run>) {
        let Some(Run { process, volumes, _image }) = run else { return };
        let containers = &self.shared.containers;
        let Stop { signal, grace, programs } = containers.stop_settings(self.id, process.pid());
        let survivors = containers.survivors(self.id, process.pid());
        volumes.iter().for_each(Attachment::stopping);
        process.signal(signal);
        let stopped_in_time = tokio::time::timeout(Duration::from(grace), process.ended()).await.is_ok();
        if !stopped_in_time {
            process.signal(StopSignal::KILL);
            process.ended().await;
        }
        drop(volumes);
        self.ended();
        let survivors = survivors.get().map_or_else(|| process.survivors(), Vec::as_slice);
        let problem = if stopped_in_time {
            exit_reason::cut_off(&programs, survivors, signal)
        } else {
            Some(exit_reason::killed_after_grace(&programs, signal, grace))
        };
        if let Some(problem) = &problem {
            tracing::warn!(instance = %self.id, "it {problem}");
        }
        if let Some(started) = containers.started_with(self.id) {
            self.shared.unclean_stops.note(&started.spec, problem);
        }
    }
}

/// What a start needs besides the specification.
struct Prepared {
    image: Arc<UnpackedImage>,
    secrets: Option<SecretsFile>,
    volumes: Attachment,
}
