//! The agent: it stores the plan, runs a supervisor per instance, and talks to the control plane.
//!
//! It makes no scheduling decisions. Instances keep running under their monitors when it ends, and the next agent with
//! the same data directory adopts them.

mod control_sync;
mod housekeeping;
mod layers;
mod memory_caps;
mod sleeping_envs;

use crate::runtime::admission;
use crate::{
    builds::Builds,
    config::Config,
    config_files::ConfigFiles,
    control_link::{ControlLink, Servers},
    databases::{self, Imports},
    instance::{
        reconciler::{self, Goal, InstanceState, Observed, Presence, Step},
        status::{InstanceStatus, UncleanStops},
        subsystems::Subsystems,
        supervisor::Supervisor,
    },
    kept_layers::KeptLayers,
    metrics::{self, Counts, Metrics},
    runtime::{Containers, MicroVms, Runtimes, UserNamespaces},
    secrets::Secrets,
    state::{
        journal::{Journal, JournalError},
        plan_store::{OpenError, PlanStore},
    },
    volume_jobs::Copies,
    volume_moves, volume_workers,
    volumes::{self, Volumes},
};
use futures_util::FutureExt as _;
use holdfast_agent_host::{
    blocking::blocking,
    capacity, disk_pressure,
    disk_reserve::Reserve,
    helper::Helper,
    paths::AgentPaths,
    preflight::{self, PreflightError, Tools},
    start_and_reconcile_limits::{AGENT_RECONCILE, AGENT_STARTS},
    started::Started,
    tenant::{Tenant, TenantPool},
};
use holdfast_agent_images::ImageStore;
use holdfast_agent_logs as logs;
use holdfast_agent_logs::Delivery;
use holdfast_agent_network::{
    Network, NetworkConfig, dns::ResolverSupervisor, ipam::RangeError, overlay::SilentHosts,
};
use holdfast_os::{
    Clock, Disk, DiskError, DiskLock, SystemClock,
    metrics::{Audience, TokenFile},
};
use holdfast_types::{
    Backoff, Generation, HostPattern, InstanceId, InstanceNote, InstanceUsage, limits,
    plan::{Change, InstanceSpec, NodePlan, Reason},
    plan_lineage::PlanVersion,
};
use parking_lot::Mutex;
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    fs::Permissions,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, watch},
    task::{Id, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// The agent could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The machine, or the user that starts the agent, does not meet the requirements.
    #[error(transparent)]
    Preflight(#[from] PreflightError),
    /// Another agent uses the data directory.
    #[error("another agent runs on {}; stop it first", .0.display())]
    Locked(PathBuf),
    /// The data directory cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The stored plan cannot be used.
    #[error(transparent)]
    Plan(#[from] OpenError),
    /// The stored reports cannot be read.
    #[error(transparent)]
    Reports(#[from] JournalError),
    /// The image cache cannot be used.
    #[error(transparent)]
    Images(#[from] holdfast_agent_images::OpenError),
    /// There is no range for the IPv4 addresses of instances.
    #[error(transparent)]
    Range(#[from] RangeError),
    /// The metrics address is reachable from the network.
    #[error("metrics on {0}: only loopback addresses are allowed")]
    Metrics(SocketAddr),
    /// The permissions of a directory cannot be set.
    #[error("cannot make {} accessible to root only: {source}", path.display())]
    Private {
        /// The directory.
        path: PathBuf,
        /// The system error.
        source: std::io::Error,
    },
}

/// The agent's side of a supervisor.
struct Supervised {
    goal: watch::Sender<Goal>,
    status: Arc<Mutex<InstanceStatus>>,
}

/// State shared by the tasks of the agent. No lock in it is held across an await.
struct AgentState {
    config: Config,
    shared: Arc<Subsystems>,
    link: Arc<dyn ControlLink>,
    plan_store: Mutex<PlanStore>,
    /// The stored plan.
    plan: watch::Sender<Option<Arc<NodePlan>>>,
    supervised: Mutex<BTreeMap<InstanceId, Supervised>>,
    /// Set after the first reconciliation: from then on the lease lists all running instances.
    is_reconciled: watch::Sender<bool>,
    pressure: watch::Sender<Option<Reason>>,
    reserve: Arc<Reserve>,
    user_namespaces: Arc<UserNamespaces>,
    /// Renews the lease immediately.
    renew_lease: Notify,
    /// Opens a new plan stream immediately.
    reopen_stream: Notify,
    silent_hosts: SilentHosts,
    changed_layers: layers::Changed,
    /// One for each external receiver of output.
    deliveries: Vec<Arc<Delivery>>,
    /// When the control plane answered last; at first the start of the agent.
    last_answer: Mutex<Instant>,
    host_usage: Mutex<Option<holdfast_api::graphs::HostUsage>>,
}

/// A host agent that is ready to run.
pub struct Agent {
    inner: Arc<AgentState>,
    metrics: Option<Metrics>,
    _lock: Box<dyn DiskLock>,
}

impl Agent {
    /// Checks the machine, locks the data directory and reads the stored state.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(
        mut config: Config,
        disk: Arc<dyn Disk>,
        link: Arc<dyn ControlLink>,
    ) -> Result<Self, StartError> {
        config.data_dir = std::path::absolute(&config.data_dir).unwrap_or(config.data_dir);

        // Check the machine before creating any file, so that a user who is not root gets that error first.
        let tools = preflight::check(&config.data_dir)?;

        // Containers and the resolver run as other users, and must be able to read their control groups and files.
        // Private files are created with a stricter mode.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));

        let paths = AgentPaths::new(&config.data_dir);
        let user_namespaces = Arc::new(UserNamespaces::new(&paths, config.without_user_namespaces));
        let containers = Containers::new(
            tools.clone(),
            paths.clone(),
            Arc::clone(&user_namespaces),
            databases::INSTANCE_SETUP,
        )?;

        // Keep some disk space in reserve, so that the agent can write its records even when the disk is full.
        let reserve = Reserve::new(&config.data_dir);
        let disk = reserve.back(disk);
        let lock = lock_data_dir(disk.as_ref(), &config, &paths)?;
        let registries = config.registries.clone().with_cluster(Arc::new(Servers(link.copies())));
        let images = ImageStore::open(&paths.images, registries.clone())?;
        make_dirs(disk.as_ref(), &paths)?;

        let plan_store = PlanStore::open(Arc::clone(&disk), &config.data_dir, config.node, &config.cluster)?;
        let plan = plan_store.current().cloned();
        let secrets = Arc::new(Secrets::open(&disk, &paths, config.node, link.clone())?);
        let journal = Journal::open(Arc::clone(&disk), &config.data_dir, SystemClock.now())?;
        if let Some(plan) = &plan {
            journal.report_to(plan, SystemClock.now());
        }
        let metrics = bind_metrics(&config, Arc::clone(&disk)).await?;

        let network = open_network(&tools, &paths, &config, plan.clone()).await?;
        network.observe(|id| journal.last(id), BTreeSet::new());
        let are_rules_untouched = false;
        network.enforce_firewall(link.servers(), are_rules_untouched).await;
        network.update().await;

        let runtimes =
            MicroVms::open(containers, config.microvms.clone(), images.clone(), job_reserve(&config)).await;
        let deps = VolumeDeps { runtimes: runtimes.clone(), images: &images, secrets: &secrets };
        let volumes = open_volumes(&config, disk, Arc::clone(&link), deps, plan.clone()).await;

        let resolver = config.program.clone().map(|program| Helper {
            role: "resolver",
            directory: paths.helper("resolver"),
            program,
        });
        let pressure = watch::Sender::new(None);
        let plan = watch::Sender::new(plan);
        let shared = Subsystems {
            plans: plan.subscribe(),
            dns: ResolverSupervisor::new(resolver, network.addresses.gateway()),
            builds: Builds::open(&config.data_dir, config.builds.clone(), registries, link.copies()),
            instances_changed: Notify::new(),
            caps: Default::default(),
            runtime: runtimes.instances,
            network,
            logs: Arc::new(logs::LogStore::new(paths.clone())),
            tools,
            volumes,
            copies: Copies::default(),
            kept_layers: KeptLayers::open(paths.clone(), SystemClock.now()),
            imports: Imports::default(),
            images,
            secrets,
            sleepers: Arc::default(),
            journal,
            config_files: ConfigFiles::new(paths.config.clone(), config.node, Arc::clone(&link)),
            paths,
            starts: TenantPool::new("starting instances", AGENT_STARTS),
            image_too_large: Notify::new(),
            pressure: pressure.subscribe(),
            counts: Counts::default(),
            unclean_stops: UncleanStops::default(),
        };

        let inner = AgentState {
            deliveries: config.logs_to.iter().cloned().map(Delivery::new).collect(),
            plan,
            config,
            shared: Arc::new(shared),
            link,
            plan_store: Mutex::new(plan_store),
            supervised: Mutex::default(),
            is_reconciled: watch::Sender::new(false),
            pressure,
            reserve,
            user_namespaces,
            renew_lease: Notify::new(),
            reopen_stream: Notify::new(),
            silent_hosts: SilentHosts::default(),
            changed_layers: layers::Changed::default(),
            last_answer: Mutex::new(Instant::now()),
            host_usage: Mutex::default(),
        };
        Ok(Self { inner: Arc::new(inner), metrics, _lock: lock })
    }

    /// The address of the metrics; `None` also while another program uses it.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics.as_ref().and_then(Metrics::bound)
    }

    /// Resources for instances: as configured, else those of the machine.
    pub fn capacity(&self) -> holdfast_types::plan::Capacity {
        self.inner.config.capacity.unwrap_or_else(capacity::capacity)
    }

    /// The hosts that internal names avoid, for the overlay to keep up to date.
    pub fn silent_hosts(&self) -> SilentHosts {
        self.inner.silent_hosts.clone()
    }

    /// Runs until `shutdown`. Instances keep running after that.
    pub async fn run(self, shutdown: CancellationToken) {
        let inner = self.inner;
        let shared = Arc::clone(&inner.shared);
        let mut tasks = JoinSet::new();

        // These tasks watch the host and what its instances use.
        tasks.spawn(Arc::clone(&inner).watch_disk().boxed());
        tasks.spawn(Arc::clone(&inner).enforce_firewall().boxed());
        tasks.spawn(Arc::clone(&inner).watch_addresses().boxed());
        tasks.spawn(Arc::clone(&inner).apply_caps().boxed());
        tasks.spawn(Arc::clone(&inner).watch_microvms().boxed());
        tasks.spawn(Arc::clone(&inner).watch_user_namespaces().boxed());
        tasks.spawn(Arc::clone(&inner).watch_layers().boxed());
        tasks.spawn(Arc::clone(&inner).measure_usage().boxed());
        tasks.spawn(Arc::clone(&inner).balance_shares().boxed());

        let logs = &shared.logs;
        tasks.spawn(logs::rotate(Arc::clone(logs)).boxed());
        tasks.spawn(logs::compress_and_evict(Arc::clone(logs)).boxed());
        tasks.spawn(logs::receive_access(Arc::clone(logs), inner.plan.subscribe()).boxed());

        // Send the logs to each external receiver. A directory of offsets records how much each receiver has got.
        let offsets_dir = AgentPaths::new(&inner.config.data_dir).deliveries;
        logs::forget_others(&offsets_dir, &inner.config.logs_to);
        for delivery in &inner.deliveries {
            tasks.spawn(logs::deliver(Arc::clone(logs), offsets_dir.clone(), Arc::clone(delivery)).boxed());
        }

        // Write the DNS table before the resolver starts, so that it can answer its first query.
        tasks.spawn(Arc::clone(&inner).update_services().boxed());
        inner.update_dns_table();
        let for_resolver = Arc::clone(&shared);
        tasks.spawn(async move { for_resolver.dns.run().await });

        // These tasks follow the plan and report to the control plane.
        tasks.spawn(Arc::clone(&inner).store_reports().boxed());
        tasks.spawn(Arc::clone(&inner).send_reports().boxed());
        tasks.spawn(volume_workers::run(Arc::clone(&shared.volumes)).boxed());
        tasks.spawn(volume_moves::listen(Arc::clone(&shared.volumes)).boxed());
        tasks.spawn(Arc::clone(&shared.volumes).watch().boxed());
        tasks.spawn(Arc::clone(&inner).send_volume_reports().boxed());
        tasks.spawn(Arc::clone(&inner).renew_leases().boxed());
        tasks.spawn(Arc::clone(&inner).follow_plans().boxed());
        tasks.spawn(Arc::clone(&inner).reconcile().boxed());
        tasks.spawn(Arc::clone(&shared.sleepers).run().boxed());
        tasks.spawn(Arc::clone(&inner).answer_edge_holds().boxed());
        tasks.spawn(Arc::clone(&inner).report_sleep().boxed());

        let plans = inner.plan.subscribe();
        let for_config = Arc::clone(&shared);
        tasks.spawn(async move { for_config.config_files.run(plans, &for_config.paths).await });
        if let Some(metrics) = self.metrics {
            let agent = Arc::clone(&inner);
            tasks.spawn(metrics.serve(move |audience| agent.metrics(audience)).boxed());
        }

        tokio::select! {
            () = shutdown.cancelled() => {}
            // These tasks end only if they panic. The process must not continue without one of them: the service
            // manager restarts it, and instances keep running.
            ended = tasks.join_next() => panic!("a task of the agent ended: {ended:?}"),
        }

        tasks.shutdown().await;
        shared.volumes.context.one_offs.remove_all().await;
        shared.runtime.clean_up();

        // Remove the network and the resolver only if no instance is left that needs them.
        if shared.paths.on_disk().is_ok_and(|instances| instances.is_empty()) {
            shared.network.remove().await;
            shared.dns.stop();
        }

        // Store the unsent reports, so that the agent can send them after its next start.
        if let Err(error) = shared.journal.store() {
            tracing::warn!(%error, "the last reports cannot be stored");
        }
    }
}

/// Creates the data directory, and keeps other agents out of it.
fn lock_data_dir(
    disk: &dyn Disk,
    config: &Config,
    paths: &AgentPaths,
) -> Result<Box<dyn DiskLock>, StartError> {
    disk.create_dir(&config.data_dir)?;
    let holder = format!("agent {} pid {}", config.node, std::process::id());
    disk.lock(&paths.lock, &holder).map_err(|error| {
        if error.is_locked() { StartError::Locked(config.data_dir.clone()) } else { error.into() }
    })
}

async fn bind_metrics(config: &Config, disk: Arc<dyn Disk>) -> Result<Option<Metrics>, StartError> {
    match config.metrics {
        None => Ok(None),
        Some(address) if !address.ip().is_loopback() => Err(StartError::Metrics(address)),
        Some(address) => Ok(Some(Metrics::at(address, TokenFile::open(disk, &config.data_dir)).await)),
    }
}

/// The parts of the agent that volume jobs use.
struct VolumeDeps<'a> {
    runtimes: Runtimes,
    images: &'a ImageStore,
    secrets: &'a Arc<Secrets>,
}

/// Opens the pool and the records of the planned volumes. The runtimes are open already, which has removed the one-offs that
/// held temporary copies in the pool.
async fn open_volumes(
    config: &Config,
    disk: Arc<dyn Disk>,
    link: Arc<dyn ControlLink>,
    deps: VolumeDeps<'_>,
    plan: Option<Arc<NodePlan>>,
) -> Arc<Volumes> {
    let Runtimes { instances: runtime, one_offs } = deps.runtimes;
    let secrets = Arc::clone(deps.secrets);
    let images = deps.images.clone();
    let node = config.node;
    let paths = AgentPaths::new(&config.data_dir);

    let volumes = blocking(move || {
        Volumes::open(volumes::Context {
            pool: holdfast_volume_pool::Pool::open(&paths.pool),
            node,
            disk,
            paths,
            link,
            runtime,
            one_offs,
            images,
            secrets,
            plans: watch::Sender::new(plan),
            reports: Notify::new(),
            jobs: Default::default(),
        })
    });
    Arc::new(volumes.await)
}

/// The memory for the proofs, restores and imports of this host.
fn job_reserve(config: &Config) -> Arc<admission::Reserve> {
    let offered = config.capacity.unwrap_or_else(capacity::capacity).memory;
    let size = config.job_memory.unwrap_or(admission::Reserve::default_size(offered));
    admission::Reserve::new(size, capacity::available_memory)
}

/// Assigns an address range, in which the instances that already exist keep their addresses.
async fn open_network(
    tools: &Tools,
    paths: &AgentPaths,
    config: &Config,
    plan: Option<Arc<NodePlan>>,
) -> Result<Network, RangeError> {
    let mut existing = Vec::new();
    for id in paths.on_disk().unwrap_or_default() {
        if let Some(started) = Started::read(&paths.instance(id)) {
            existing.push((id, started.spec.env_id));
        }
    }

    let config = NetworkConfig {
        instance_range: config.instance_range,
        edges: config.edges.clone(),
        services: config.services.clone(),
        preview_networks: config.preview_networks.clone(),
    };
    Network::open(tools, paths, &config, &existing, plan).await
}

/// Creates the directories of the agent, accessible to their owner only. Instances can
/// create set-user-id programs and device files there, which other users of this machine must not reach, and the
/// directories contain variables of instances.
fn make_dirs(disk: &dyn Disk, paths: &AgentPaths) -> Result<(), StartError> {
    let AgentPaths {
        instances,
        runtime,
        sealed,
        logins,
        config,
        logs,
        deliveries,
        volumes,
        stores,
        layers,
        ..
    } = paths;
    for dir in [instances, runtime, sealed, logins, config, logs, deliveries, volumes, stores, layers] {
        disk.create_dir(dir)?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700))
            .map_err(|source| StartError::Private { path: dir.clone(), source })?;
    }
    Ok(())
}

impl AgentState {
    fn running(&self) -> Vec<InstanceId> {
        let all = self.supervised.lock();
        all.iter().filter(|(_, instance)| instance.status.lock().is_running).map(|(id, _)| *id).collect()
    }

    fn usage(&self) -> BTreeMap<InstanceId, InstanceUsage> {
        let mut by_instance = BTreeMap::new();
        for (id, instance) in self.supervised.lock().iter() {
            if let Some((usage, _measured_at)) = instance.status.lock().usage {
                by_instance.insert(*id, usage);
            }
        }
        by_instance
    }

    /// Other hosts that the certificates of instances are for.
    fn certified(&self) -> BTreeSet<(InstanceId, HostPattern)> {
        let mut names = BTreeSet::new();
        for (id, instance) in self.supervised.lock().iter() {
            let room = limits::NODE_CERTIFICATE_NAMES - names.len();
            let status = instance.status.lock();
            names.extend(status.certified.iter().take(room).map(|name| (*id, name.clone())));
        }
        names
    }

    /// The status of each supervised instance, to be read without the lock of the list.
    fn statuses(&self) -> Vec<(InstanceId, Arc<Mutex<InstanceStatus>>)> {
        self.supervised.lock().iter().map(|(id, instance)| (*id, Arc::clone(&instance.status))).collect()
    }

    /// Collects the notes that users see about each running or starting instance.
    fn notes(&self) -> BTreeMap<InstanceId, Vec<InstanceNote>> {
        let statuses = self.statuses();
        let shared = &self.shared;
        let plan = self.plan.borrow().clone();
        let dns = shared.dns.status();
        // The table of services is built at most once, when the first note needs it.
        let table = OnceCell::new();

        let mut by_instance = BTreeMap::new();
        for (id, status) in statuses {
            let spec = plan.as_ref().and_then(|plan| plan.instances.get(&id)).map(|planned| &planned.spec);

            // A stopped instance gets the network's notes too, because a refused connection may be why it stopped.
            let mut notes = shared.network.notes(id, &table);
            let is_running = status.lock().is_running;
            if is_running {
                notes.extend(shared.runtime.limit_notes(id));
                let unclean_stop = spec.and_then(|spec| shared.unclean_stops.note_for(spec));
                notes.extend(status.lock().notes(unclean_stop));
                if let Some(error) = &dns.error {
                    notes.push(InstanceNote::info(error.clone()));
                } else if let Some(spec) = spec {
                    notes.extend(dns.note(&Tenant::of(spec)).map(InstanceNote::info));
                }
            } else if let Some(spec) = spec {
                notes.extend(self.pull_note(spec));
                notes.extend(self.pool_note(id, spec));
            }

            if !notes.is_empty() {
                by_instance.insert(id, notes);
            }
        }
        by_instance
    }

    /// How far the pull of an instance's image has got, or what that pull waits for.
    fn pull_note(&self, spec: &InstanceSpec) -> Option<InstanceNote> {
        let images = &self.shared.images;
        let digest = &spec.image.digest;
        if let Some(progress) = images.pull_progress(digest) {
            return Some(progress);
        }
        images.pull_wait(digest, &Tenant::of(spec)).map(InstanceNote::info)
    }

    fn generation(&self) -> Generation {
        self.plan.borrow().as_ref().map_or(Generation::ZERO, |plan| plan.generation)
    }

    /// The name of the stored plan.
    fn stored_version(&self) -> PlanVersion {
        match self.plan.borrow().as_ref() {
            Some(plan) => plan.name(),
            None => PlanVersion { cluster: self.config.cluster.clone(), ..PlanVersion::default() },
        }
    }

    /// Renders the page of metrics that `audience` may see.
    fn metrics(&self, audience: Audience) -> String {
        let shared = &self.shared;
        let network = &self.shared.network;
        let plan = self.plan.borrow().clone();

        let mut instances = Vec::new();
        for (id, usage) in self.usage() {
            if let Some(plan) = &plan
                && let Some(planned) = plan.instances.get(&id)
            {
                let spec = &planned.spec;
                let names = [&spec.org, &spec.app, &spec.env, &spec.process].map(Clone::clone);
                instances.push(metrics::RunningInstance { id, names, usage });
            }
        }

        let gauges = metrics::Gauges {
            usage: instances,
            host: *self.host_usage.lock(),
            sleep: self.sleep_gauges(),
            running: self.running().len(),
            supervised: self.supervised.lock().len(),
            generation: self.generation().get(),
            unconfirmed: shared.journal.unconfirmed().len(),
            disk_short: self.pressure.borrow().is_some(),
            firewalled: network.is_firewalled(),
            addresses_valid: network.addresses.are_valid(),
            space: disk_pressure::space(&self.config.data_dir),
            control_silent: self.last_answer.lock().elapsed(),
            pulls: shared.images.pulls(),
            volumes: shared.volumes.conditions(),
            volume_jobs: shared.volumes.job_counters(),
            volume_room: shared.volumes.measured().room,
            resolver: shared.dns.status(),
            resolver_restarts: shared.dns.restarts.load(Ordering::Relaxed),
        };
        metrics::render(&shared.counts, gauges, &self.deliveries, audience)
    }

    /// Brings the instances on this host in line with the plan. Runs again when the plan changes, when a supervisor
    /// ends, and at a regular interval.
    async fn reconcile(self: Arc<Self>) {
        let mut plans = self.plan.subscribe();
        let mut supervisors: JoinSet<()> = JoinSet::new();
        let mut instance_of_task: HashMap<Id, InstanceId> = HashMap::new();

        // If no instance runs, the host may have just booted. The stored plan may then be out of date, so wait for the
        // current one.
        let mut listed = self.list_instances().await;
        let is_any_running = listed.values().any(|is_running| *is_running);
        if !is_any_running {
            self.await_current_plan().await;
        }

        loop {
            let current_plan = plans.borrow_and_update().clone();
            match self.observe(&listed) {
                Err(error) => {
                    tracing::error!(%error, "cannot list instance directories; making no changes")
                }
                Ok(observed) => {
                    // Update DNS before any instance starts, so that a new instance can resolve the other services.
                    self.update_dns_table();
                    if let Some(plan) = &current_plan {
                        self.follow_sleep_plan(plan, &listed);
                    }
                    for step in reconciler::plan(current_plan.as_deref(), &observed) {
                        self.execute(step, &mut supervisors, &mut instance_of_task);
                    }
                    self.is_reconciled.send_replace(true);
                }
            }

            // The listing is now out of date. Each supervisor tracks its own instance from here on.
            listed.clear();
            if let Some(plan) = &current_plan {
                self.forget_unplanned(plan);
            }

            tokio::select! {
                changed = plans.changed() => changed.expect("the sender lives in self"),
                ended = supervisors.join_next_with_id(), if !supervisors.is_empty() => {
                    listed = self.supervisor_ended(ended.expect("there are tasks"), &mut instance_of_task).await;
                }
                () = tokio::time::sleep(Duration::from(AGENT_RECONCILE)) => {}
            }
        }
    }

    /// Drops the reports and the secrets of instances that are gone from the plan.
    fn forget_unplanned(&self, plan: &NodePlan) {
        let mut in_use: BTreeSet<InstanceId> = plan.instances.keys().copied().collect();
        in_use.extend(self.supervised.lock().keys());
        self.shared.journal.retain(|id| in_use.contains(&id));
        self.shared.secrets.retain(plan);
    }

    /// Removes an ended supervisor. If it panicked, its instance may still run: then all instances are listed again.
    async fn supervisor_ended(
        &self,
        ended: Result<(Id, ()), tokio::task::JoinError>,
        owners: &mut HashMap<Id, InstanceId>,
    ) -> BTreeMap<InstanceId, bool> {
        let task = match &ended {
            Ok((task, ())) => *task,
            Err(error) => error.id(),
        };
        if let Some(id) = owners.remove(&task) {
            self.supervised.lock().remove(&id);
            if let Err(error) = ended {
                tracing::error!(instance = %id, %error, "instance supervisor failed; restarting it");
                return self.list_instances().await;
            }
        }
        BTreeMap::new()
    }

    async fn list_instances(&self) -> BTreeMap<InstanceId, bool> {
        let mut backoff = Backoff::restart();
        loop {
            match self.shared.runtime.list().await {
                Ok(instances) => return instances,
                Err(error) => {
                    tracing::error!(%error, "cannot list instances; making no changes")
                }
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    fn observe(&self, listed: &BTreeMap<InstanceId, bool>) -> std::io::Result<Observed> {
        let files = self.shared.paths.on_disk()?;
        let supervised = self.supervised.lock();
        let plan = self.plan.borrow();
        let planned = plan.iter().flat_map(|plan| plan.instances.keys());
        let ids: BTreeSet<InstanceId> =
            supervised.keys().chain(listed.keys()).chain(&files).chain(planned).copied().collect();

        let mut observed = Observed::new();
        for id in ids {
            let presence = match listed.get(&id) {
                Some(true) => Presence::Running,
                Some(false) => Presence::Remains,
                None if files.contains(&id) => Presence::Remains,
                None => Presence::Absent,
            };
            let goal = supervised.get(&id).map(|instance| instance.goal.borrow().clone());
            let collected = self.shared.journal.last(id) == Some(Change::Collected);
            observed.insert(id, InstanceState { presence, goal, collected });
        }
        Ok(observed)
    }

    fn execute(&self, step: Step, tasks: &mut JoinSet<()>, owners: &mut HashMap<Id, InstanceId>) {
        match step {
            Step::Update { id, goal } => {
                if let Some(instance) = self.supervised.lock().get(&id) {
                    instance.goal.send_replace(goal);
                }
            }
            Step::Supervise { id, presence, goal } => {
                tracing::debug!(instance = %id, ?presence, stop = goal == Goal::Stop, "supervise");
                let (sender, receiver) = watch::channel(goal);
                let status = Arc::<Mutex<InstanceStatus>>::default();
                let supervisor = Supervisor {
                    id,
                    shared: Arc::clone(&self.shared),
                    goal: receiver,
                    status: Arc::clone(&status),
                    sleeper: self.shared.sleepers.sleeper(id),
                };
                let task = tasks.spawn(supervisor.run(presence));
                owners.insert(task.id(), id);
                self.supervised.lock().insert(id, Supervised { goal: sender, status });
            }
        }
    }
}
