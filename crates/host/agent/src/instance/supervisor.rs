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
//! An instance whose `restart` forbids another start stays down. The journal remembers that, also for the next agent.
//!
//! An instance with volumes is created first, and its program starts when it is their writer: see [`Attachment`].
//!
//! It needs no control plane. It reports to the journal. What it must know after a restart of the agent is in the
//! journal and on the machine.
//!
//! A run of a task shares the start and the collection, and is never started again: see [`task_run`].
//!
//! While its environment sleeps, an instance keeps the goal *run* and waits before its start: see [`sleeping`].

mod healing;
mod lifecycle_lines;
mod sleeping;
mod task_run;

use super::{
    reconciler::{Goal, Presence},
    resources::Inputs,
    status::InstanceStatus,
};
use crate::{
    builds::Cache,
    databases::{Preflight, archiver},
    instance::{
        prober::{Prober, Since},
        subsystems::Subsystems,
    },
    metrics::add_one,
    runtime::{Created, Exit, StartError, bind_mounts::Access, folders::Layers, secrets_file::SecretsFile},
    sleep::Sleeper,
    volumes::Attachment,
};
use futures_util::future::OptionFuture;
use holdfast_agent_host::{blocking::blocking, tenant::Tenant};
use holdfast_agent_images::{Access as ImageAccess, UnpackedImage};
use holdfast_api::{LogEnding, LogEvent};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    Backoff, InstanceId, limits,
    manifest::Restart,
    plan::{Change, InstanceSpec, Reason},
    run::{Outcome, RunEnd},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// A worker that exits with 0 sooner than this after its first start has done no work, as with a wrong command.
const WORK_MIN: Duration = Duration::from_millis(500);
/// As in Docker, a program that exits with 0 after this long is started again after the first wait of the backoff.
const CLEAN_EXIT_BACKOFF_RESET: Duration = Duration::from_secs(10);

/// The supervisor of one instance.
pub(crate) struct Supervisor {
    pub(crate) id: InstanceId,
    pub(crate) shared: Arc<Subsystems>,
    pub(crate) goal: watch::Receiver<Goal>,
    /// Reported with the lease.
    pub(crate) status: Arc<Mutex<InstanceStatus>>,
    /// Present if its memory comes from the pool of environments that sleep.
    pub(crate) sleeper: Option<Sleeper>,
}

/// One run of an instance.
#[derive(Default)]
struct Run {
    /// `None` if it was adopted and what it was started with is lost.
    volumes: Option<Attachment>,
    /// Holding the image keeps it from being evicted.
    _image: Option<Arc<UnpackedImage>>,
    /// The cache of a build that this agent has started.
    cache: Option<Cache>,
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
    /// Keeps the instance running, and restarts it when it exits. When the goal changes to a stop, this stops the
    /// instance, removes it and returns.
    ///
    /// Each step's future is boxed to keep this future small, because a host can have many sleeping instances.
    pub(crate) async fn run(mut self, presence: Presence) {
        if self.is_task_run() {
            Box::pin(self.run_once(presence)).await;
            return Box::pin(self.remove()).await;
        }

        let mut backoff = Backoff::restart();
        let mut run = None;
        let is_already_running = Box::pin(self.adopt(presence, &mut backoff)).await;
        if is_already_running {
            let started = self.shared.started_with(self.id);
            let volumes = started.map(|started| self.shared.volumes.adopt(self.id, &started.spec));
            run = Some(Run { volumes, ..Run::default() });
        }
        run = Box::pin(self.resume_sleeper(run)).await;

        let mut has_worked = false;
        loop {
            let goal = self.goal.borrow_and_update().clone();
            let Goal::Run(spec) = goal else { break };

            if self.must_sleep() {
                Box::pin(self.fall_asleep(&spec, run.take())).await;
                backoff.reset();
            }
            // An instance that has finished, or whose restart policy has given up, waits for a new goal.
            if run.is_none() && stays_down(&spec, self.last_report().as_ref()) {
                if let Some(sleeper) = &self.sleeper {
                    sleeper.stay_down();
                }
                self.goal_changed().await;
                continue;
            }
            if run.is_some() && self.needs_restart_for(&spec) {
                tracing::info!(instance = %self.id, "instance spec changed; restarting it");
                Box::pin(self.stop(run.take())).await;
            }

            let is_adopted = run.is_some();
            let active = if let Some(active) = run.take() {
                active
            } else {
                let has_memory = self.wait_for_memory().await;
                if !has_memory {
                    continue;
                }
                match Box::pin(self.start(&spec)).await {
                    Started::Running(active) => *active,
                    Started::GoalChanged => continue,
                    Started::Failed => {
                        self.goal_changed().await;
                        continue;
                    }
                }
            };

            self.mark_running(self.shared.runtime.start_notes(self.id));
            let adopted_dirs = active.volumes.as_ref().map(Attachment::adopted_dirs);
            self.status.lock().adopted_dirs = adopted_dirs.unwrap_or_default();
            let began = Instant::now();
            match Box::pin(self.watch(&spec, &active, is_adopted)).await {
                // The instance still runs. The next iteration decides whether the new goal stops it.
                Watched::GoalChanged => run = Some(active),
                Watched::Revoked(why) => {
                    Box::pin(self.stop(Some(active))).await;
                    Box::pin(self.shared.discard(self.id)).await;
                    if !self.has_new_goal() {
                        self.report_waiting(why);
                    }
                }
                Watched::Ended(exit) => {
                    self.end_run(active.volumes).await;
                    let lasted = began.elapsed();

                    // The instance has worked if this run was ready. A worker has no ports, and has also worked if
                    // this run lasted `WORK_MIN` or if an earlier run has worked.
                    let is_worker = spec.ports.is_empty() && spec.routed.is_empty();
                    let was_ready = self.last_report() == Some(Change::Ready);
                    let is_proven_worker = is_worker && (has_worked || lasted >= WORK_MIN);
                    has_worked = was_ready || is_proven_worker;

                    // With `Restart::Always`, a clean exit counts as a crash unless the instance has worked.
                    let may_exit = has_worked || spec.restart != Restart::Always;
                    let is_expected = exit.is_clean() && may_exit;
                    let backoff_reset_after = if is_expected {
                        self.forget_failures();
                        self.report_clean_exit(&spec);
                        CLEAN_EXIT_BACKOFF_RESET
                    } else {
                        if was_ready && !self.is_waking() {
                            self.count_crash()
                        } else {
                            self.count_failure()
                        }
                        self.report_crash(exit);
                        Duration::from(limits::RESTART_BACKOFF_RESET)
                    };

                    // A waking app keeps its temporary files. It may have exited only because its database was not up yet.
                    if !self.is_waking() {
                        self.shared.mark_awake(self.id);
                    }
                    Box::pin(self.shared.discard(self.id)).await;

                    if lasted >= backoff_reset_after {
                        backoff.reset();
                    }
                    self.sleep_unless_goal_changes(backoff.next_wait()).await;
                }
            }
        }

        Box::pin(self.stop(run)).await;
        Box::pin(self.remove()).await;
    }

    /// Whether the current run differs from a specification in something that needs a restart.
    fn needs_restart_for(&self, spec: &InstanceSpec) -> bool {
        let Some(started) = self.shared.started_with(self.id) else { return false };
        let comparable =
            InstanceSpec { restricted_pull: spec.restricted_pull, memory: spec.memory, ..started.spec };
        comparable != *spec
    }

    /// Removes an instance that has stopped.
    async fn remove(&self) {
        self.report(Change::Stopped);
        let mut backoff = Backoff::restart();
        while let Err(error) = self.shared.collect(self.id).await {
            tracing::warn!(instance = %self.id, %error, "cannot remove it completely; retrying");
            sleep(backoff.next_wait()).await;
        }
        self.report(Change::Collected);
    }

    fn report(&self, change: Change) {
        self.log_change(&change);
        if !self.note_in_pool(&change) {
            self.shared.report(self.id, change);
        }
    }

    fn report_waiting(&self, StartError { reason, detail }: StartError) {
        let change = Change::Waiting { reason, detail };
        // Callers repeat the same reason at each check, which would fill the agent's log.
        if self.last_report().as_ref() != Some(&change) {
            self.report(change);
        }
    }

    fn has_new_goal(&self) -> bool {
        self.goal.has_changed().unwrap_or(false) || self.must_sleep()
    }

    fn last_report(&self) -> Option<Change> {
        self.shared.journal.last(self.id)
    }

    fn mark_running(&self, notes: Vec<String>) {
        let mut status = self.status.lock();
        status.is_running = true;
        status.notes = notes;
    }

    /// Gives up the volumes of a program that has ended, and reports the data that it leaves in its layer.
    async fn end_run(&self, volumes: Option<Attachment>) {
        if let Some(volumes) = volumes {
            self.shared.end_run(self.id, volumes.adopted_dirs()).await;
        }
        self.mark_ended();

        let shared = Arc::clone(&self.shared);
        let id = self.id;
        blocking(move || shared.report_data(id, &shared.started_with(id)?.spec)).await;
    }

    fn mark_ended(&self) {
        self.status.lock().end_run();
    }

    /// Reports an exit with 0 that is no crash.
    fn report_clean_exit(&self, spec: &InstanceSpec) {
        self.log_reason(Reason::Exited, "exit status 0");
        self.shared.logs.ended(self.id, LogEnding::Succeeded, SystemClock.now());
        self.report(if spec.restart == Restart::Always { Change::Restarting } else { Change::Finished });
    }

    fn report_crash(&self, Exit { reason, detail, .. }: Exit) {
        tracing::warn!(instance = %self.id, %reason, detail, "instance ended");
        add_one(&self.shared.counts.crashes);
        if reason == Reason::OomKilled {
            add_one(&self.shared.counts.oom_kills);
        }
        self.log_reason(reason, &detail);
        self.shared.logs.ended(self.id, LogEnding::Failed(detail.clone()), SystemClock.now());
        self.shared.journal.note_crash(self.id, SystemClock.now(), reason, detail);
        self.shared.instances_changed.notify_one();
        if let Some(crash) = self.last_report() {
            self.note_in_pool(&crash);
        }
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

    /// Takes over an instance after a restart of the agent. If the instance has exited meanwhile, this reports its exit.
    /// Returns whether the instance is running.
    async fn adopt(&self, presence: Presence, backoff: &mut Backoff) -> bool {
        let was_running = self.was_running();
        let is_wanted = matches!(&*self.goal.borrow(), Goal::Run(_));

        match presence {
            Presence::Absent => return false,
            Presence::Running => match self.shared.adopt(self.id).await {
                Ok(()) => {
                    tracing::info!(instance = %self.id, "adopted");
                    add_one(&self.shared.counts.adoptions);

                    // Start from the current counters, so that earlier out-of-memory kills are not reported again.
                    let usage = self.shared.runtime.usage(self.id);
                    self.status.lock().adopt(&usage);
                    self.mark_running(Vec::new());

                    // The previous agent may have died before it reported the start.
                    if !was_running && is_wanted {
                        self.report(Change::Booting);
                    }
                    return true;
                }
                Err(error) => tracing::info!(instance = %self.id, %error, "ended before it was adopted"),
            },
            // The instance has exited, and only its files are left.
            Presence::Remains => {}
        }

        if self.is_waking() {
            // The instance was stopped in order to sleep, so no crash is reported.
            if self.shared.paths.instance(self.id).bundle.exists() {
                self.shared.discard(self.id).await;
            }
        } else if was_running && is_wanted {
            self.report_missed_exit(backoff).await;
        }
        false
    }

    /// Reports the end of an instance that ran when the previous agent last saw it.
    async fn report_missed_exit(&self, backoff: &mut Backoff) {
        let runtime = &self.shared.runtime;
        if !runtime.has_exit_code(self.id) {
            let detail = if self.shared.journal.is_new_boot() {
                "it ended when its host went down"
            } else {
                "it had ended when the agent started"
            };
            self.report_crash(Exit { reason: Reason::Interrupted, detail: detail.into(), code: None });
            return;
        }

        let exit = runtime.exit(self.id, 0).await;
        let goal = self.goal.borrow().clone();
        match goal {
            Goal::Run(spec) if exit.is_clean() => self.report_clean_exit(&spec),
            _ => self.report_crash(exit),
        }
        self.sleep_unless_goal_changes(backoff.next_wait()).await;
    }

    /// Waits, but not longer than until the goal changes.
    async fn sleep_unless_goal_changes(&self, wait: Duration) {
        let _ = tokio::time::timeout(wait, self.goal_changed()).await;
    }

    /// Waits until there is a new goal, or the instance has to sleep.
    async fn goal_changed(&self) {
        // The clone leaves the goal marked as new.
        let mut goal = self.goal.clone();
        tokio::select! {
            Ok(()) = goal.changed() => {}
            Some(()) = OptionFuture::from(self.sleeper.as_ref().map(Sleeper::told_to_sleep)) => {}
            // The agent is ending, and this task with it.
            else => std::future::pending().await,
        }
    }

    /// Starts the instance. Retries until the start succeeds, fails for good, or the goal changes.
    async fn start(&self, spec: &Arc<InstanceSpec>) -> Started {
        let mut backoff = Backoff::restart();
        let last_report = self.last_report();
        match last_report {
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
                Ok(prepared) => self.start_run(spec, prepared).await,
            };

            let shared = &self.shared;
            let error = match started {
                Ok(None) => return Started::GoalChanged,
                Ok(Some(run)) => {
                    add_one(&shared.counts.starts);
                    if matches!(last_report, Some(Change::Crashed { .. })) {
                        add_one(&shared.counts.restarts);
                    }
                    self.report(Change::Booting);
                    return Started::Running(Box::new(run));
                }
                Err(error) => error,
            };

            add_one(&shared.counts.start_failures);

            // Never retry a task whose program may have started, because a task must not run twice.
            if self.has_start_mark() {
                self.end(RunEnd::new(Outcome::Unknown, format!("its start failed: {error}"))).await;
                return Started::Failed;
            }

            if error.reason == Reason::DiskFull {
                self.count_failure();
            }
            let is_final = error.is_final();
            let StartError { reason, detail } = error;
            if is_final {
                self.report(Change::Failed { reason, detail });
                return Started::Failed;
            }
            self.report(Change::Waiting { reason, detail });
            self.sleep_unless_goal_changes(backoff.next_wait()).await;
        }
    }

    /// Fetches the instance's image, secrets and configuration, and then waits until its volumes can be used.
    async fn prepare(&self, spec: &InstanceSpec) -> Result<Prepared, StartError> {
        let shared = &self.shared;
        let has_no_start_report = matches!(
            self.last_report(),
            None | Some(Change::Preparing | Change::Waiting { .. } | Change::Collected)
        );
        let is_new = has_no_start_report && !self.was_running();

        // Refuse new instances while disk space is low. An instance with volumes is exempt, because it can run nowhere
        // else and the space for its volumes is already reserved.
        let may_be_refused = is_new && spec.volumes.is_empty();
        if may_be_refused && let Some(reason) = *shared.pressure.borrow() {
            return Err(StartError::new(reason, &"the host is too low on disk space for new instances"));
        }

        // A build runs in the builder's image, and needs no secrets or configuration.
        if spec.builds_for().is_some() {
            let (image, cache) = shared.builds.prepare(self.id, spec, &shared.images).await?;
            shared.runtime.prepare(spec, &image).await?;
            let volumes = shared.volumes.attach(self.id, spec, |_why_waiting| {}).await?;
            return Ok(Prepared { image, layers: Layers::new(), secrets: None, volumes, cache: Some(cache) });
        }

        let images = shared.images.for_tenant(Tenant::of(spec));
        let login = shared.secrets.login(self.id, spec);
        let pull_and_prepare = async {
            let pulled = images.ensure_as(&spec.image, ImageAccess::of(spec), login).await;
            let image = pulled.inspect_err(|_| add_one(&shared.counts.image_failures))?;
            shared.runtime.prepare(spec, &image).await?;
            Ok::<_, StartError>(image)
        };
        let image = pull_and_prepare.await.inspect_err(|error| {
            if error.reason == Reason::DiskFull {
                shared.image_too_large.notify_one();
            }
        })?;

        let mut layers = Layers::new();
        for folder in &spec.folders {
            let Some(layer) = folder.layer() else { continue };
            // Check the org's access to each layer, even if the layer is cached because another org uses it.
            let access = ImageAccess::restricted(&spec.org, &layer);
            let pulled = images.ensure_as(&layer, access, std::future::ready(None)).await;
            let pulled = pulled.inspect_err(|_| add_one(&shared.counts.image_failures))?;
            layers.insert(folder.path.clone(), pulled);
        }

        let secrets = shared.secrets.ensure(self.id, spec).await?;
        shared.config_files.ready(spec).await?;
        let volumes = shared.volumes.attach(self.id, spec, |why| self.report_waiting(why)).await?;

        // Try a database's changed settings before it replaces the instance that is serving.
        let preflight = Preflight { id: self.id, spec, image: Arc::clone(&image), secrets: secrets.clone() };
        if volumes.predecessor().is_some_and(|previous| preflight.differs_from(&previous)) {
            preflight.run(&shared.volumes.context.one_offs).await?;
        }
        Ok(Prepared { image, layers, secrets, volumes, cache: None })
    }

    /// Creates the container, waits for its volumes and dependencies, and starts its program. Returns `None` if the goal
    /// changes while it waits. The other steps are short and always run to their end.
    async fn start_run(
        &self,
        spec: &Arc<InstanceSpec>,
        mut prepared: Prepared,
    ) -> Result<Option<Run>, StartError> {
        let shared = &self.shared;
        if !spec.volumes.is_empty() {
            // Remove what is left of an earlier run, because its processes still count as writers of the volumes.
            shared.discard(self.id).await;
        }

        // Create the container while the previous instance may still have the volumes. This shortens the downtime.
        let access = prepared.volumes.try_take();
        let mut created = self.create(spec, &mut prepared).await?;
        if access == Access::Waiting {
            match self.wait_for_volumes(&mut prepared.volumes).await {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    shared.discard(self.id).await;
                    return Err(error);
                }
                // The goal has changed during the wait.
                None => {
                    shared.discard(self.id).await;
                    return Ok(None);
                }
            }

            // Create the container again if it lacks a volume, or a volume has changed during the wait.
            if !created.is_complete || prepared.volumes.is_outdated() {
                shared.discard(self.id).await;
                created = self.create(spec, &mut prepared).await?;
            }
        }

        // If the container is still incomplete, it lacks a volume whose files need a new owner. The owner may change
        // only after a snapshot, so take the snapshot and create the container once more.
        if !created.is_complete {
            shared.discard(self.id).await;
            prepared.volumes.snapshot_for_new_owner().await?;
            self.create(spec, &mut prepared).await?;
        }

        let has_goal_changed = !self.wait_for_dependencies().await;
        if has_goal_changed {
            shared.discard(self.id).await;
            return Ok(None);
        }

        let started = async {
            prepared.volumes.begin().await?;
            self.mark_start(spec).await?;
            self.log_reset();
            self.log_start(spec);
            shared.runtime.start(self.id, spec).await
        };
        if let Err(error) = started.await {
            shared.discard(self.id).await;
            return Err(error);
        }
        Ok(Some(Run { volumes: Some(prepared.volumes), _image: Some(prepared.image), cache: prepared.cache }))
    }

    /// Waits until the instance is the writer of its volumes. `None` if the goal changes first.
    async fn wait_for_volumes(&self, volumes: &mut Attachment) -> Option<Result<(), StartError>> {
        if volumes.try_take() == Access::Writer {
            return Some(Ok(()));
        }

        self.report_waiting(Attachment::in_use());
        tokio::select! {
            biased;
            () = self.goal_changed() => None,
            () = self.shared.runtime.wait(self.id) => {
                let detail = "its container ended while it waited for its volumes";
                Some(Err(StartError::new(Reason::RuntimeFailed, &detail)))
            }
            taken = volumes.take() => Some(taken),
        }
    }

    async fn create(&self, spec: &Arc<InstanceSpec>, prepared: &mut Prepared) -> Result<Created, StartError> {
        let Self { shared, id, .. } = self;
        let mut binds = prepared.volumes.mount().await?;
        if let Some(cache) = &prepared.cache {
            binds.push(cache.bind());
        }

        // The instances whose layers fill a volume may write until this one is the writer.
        let access = prepared.volumes.access_to_prepare();
        let mut unfilled = prepared.volumes.unfilled();
        let lacks_files = access == Access::Waiting && !std::mem::take(&mut unfilled).is_empty();
        let (sources, mounted_sources) = shared.mount_sources(unfilled).await?;

        let inputs = Inputs {
            keep: self.files_to_keep(spec),
            sources,
            spec: Arc::clone(spec),
            image: Arc::clone(&prepared.image),
            layers: prepared.layers.clone(),
            secrets: prepared.secrets.clone(),
            volumes: binds,
            access,
            moved_from: prepared.volumes.moved_from(),
        };

        let tenant = Tenant::of(spec);
        let _turn = shared.starts.take(tenant.holders()).await;
        let created = shared.create(*id, inputs).await;
        if !mounted_sources.is_empty() {
            blocking(move || drop(mounted_sources)).await;
        }
        created.map(|created| Created { is_complete: created.is_complete && !lacks_files })
    }

    /// Probes the instance until it ends or the goal changes.
    async fn watch(&self, spec: &InstanceSpec, run: &Run, is_adopted: bool) -> Watched {
        let volumes = &run.volumes;
        let last_report = self.last_report();
        let since = if self.is_waking() {
            Since::Wake { ports_before: self.ports_before_sleep() }
        } else if is_adopted && last_report == Some(Change::Ready) {
            Since::Ready
        } else {
            Since::Start
        };
        let Self { shared, status, id, .. } = self;
        let prober = Prober::of(shared, *id, spec, status);

        // Tell the volumes when the instance is ready: now if it is ready already, or else when a probe succeeds.
        if since == Since::Ready
            && let Some(volumes) = volumes
        {
            volumes.ready();
        }

        let probe_loop = prober.run(&since, |change| {
            if change == Change::Ready {
                shared.runtime.mark_ready(*id);
                shared.mark_awake(*id);
                volumes.iter().for_each(Attachment::ready);
            }
            self.report(change);
        });
        let revoked = OptionFuture::from(volumes.as_ref().map(Attachment::revoked));
        let probe_failure = tokio::select! {
            () = shared.runtime.wait(*id) => return self.exit().await,
            () = self.goal_changed() => return Watched::GoalChanged,
            Some(why) = revoked => return Watched::Revoked(why),
            failure = probe_loop => failure,
            never = self.time_out_waking() => never,
        };

        // The probes have failed, so kill the instance. If its microVM had hung or panicked, report that as the cause.
        shared.runtime.kill(*id).await;
        match self.exit().await {
            hung @ Watched::Ended(Exit { reason: Reason::GuestHung | Reason::GuestPanicked, .. }) => hung,
            _ => Watched::Ended(probe_failure),
        }
    }

    async fn exit(&self) -> Watched {
        let survived = self.status.lock().oom_kills;
        Watched::Ended(self.shared.runtime.exit(self.id, survived).await)
    }

    /// Stops a running instance: sends its stop signal, and kills it after the grace period.
    async fn stop(&self, run: Option<Run>) {
        let Some(Run { volumes, _image, .. }) = run else { return };
        tokio::select! {
            _ = OptionFuture::from(volumes.as_ref().map(archiver::drain_instance)) => {}
            Some(()) = OptionFuture::from(self.sleeper.as_ref().map(Sleeper::overdue)) => {}
        }

        if let Some(volumes) = &volumes {
            volumes.stopping();
        }
        self.log_stop();
        let signalled = Instant::now();
        let problem = self.stop_program().await;
        self.end_run(volumes).await;
        self.forget_failures();

        self.log(LogEvent::Stopped, problem.as_deref().unwrap_or("stopped"));
        if let Some(problem) = &problem {
            tracing::warn!(instance = %self.id, "it {problem}");
        }
        if let Some(started) = self.shared.started_with(self.id) {
            // The deploy that replaces the instance names the kill.
            if let Some(text) = &problem
                && signalled.elapsed() >= Duration::from(started.spec.stop_grace)
                && !matches!(*self.goal.borrow(), Goal::Run(_))
            {
                self.shared.report(self.id, Change::killed_after_grace(text.clone()));
            }
            self.shared.unclean_stops.note(&started.spec, problem);
        }
    }
}

/// Whether an instance whose last report is this one is not started again.
fn stays_down(spec: &InstanceSpec, last: Option<&Change>) -> bool {
    match last {
        Some(Change::Finished) => true,
        Some(Change::Crashed { reason, restarts, .. }) => {
            spec.restart.gives_up(spec.max_restarts, *reason, *restarts)
        }
        _ => false,
    }
}

/// What a start needs besides the specification.
struct Prepared {
    image: Arc<UnpackedImage>,
    layers: Layers,
    secrets: Option<SecretsFile>,
    volumes: Attachment,
    cache: Option<Cache>,
}
