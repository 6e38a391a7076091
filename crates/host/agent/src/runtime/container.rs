//! The runtime of containers: made by `runc` under a `conmon` monitor.
//!
//! ```text
//!  images ──▶ rootfs ─┐
//!  spec, seccomp ─────┼──▶ bundle ──▶ container ──▶ monitor (conmon) ──▶ runc
//!  user namespace ────┤
//!  cgroup ────────────┘
//! ```

use super::{
    Created, Exec, Execution, Exit, ExitCode, InstanceAddresses, Namespace, Parts, Ports, Runtime,
    StartError, Streams, Transport, Usage,
    attach::Attachment,
    bundle::{self, Bundle, DatabaseSetup, Wrap},
    conmon::{self, CreateError},
    daemon_hints,
    exec::RuncExec,
    exit_reason::{self, Run},
    files, layer,
    orphans::{self, DAEMONIZE_DETECTION_WINDOW, Survivors},
    session::{self, Session},
    user_namespaces::{self, UserNamespaces},
};
use crate::runtime::disk_and_pid_shares::Shares;
use async_trait::async_trait;
use holdfast_agent_host::{
    cgroup::{self, Cgroups},
    cleanup::{remove_tree, remove_trees, unmount, unmount_all_in},
    command::{self, AGENT_COMMAND_TIMEOUT, ToolError},
    kernel_file,
    paths::{AgentPaths, InstancePaths},
    pidfd::Process,
    preflight::{PreflightError, Tools},
    started::Started,
};
use holdfast_agent_images::UnpackedImage;
use holdfast_api::exec::Size;
use holdfast_guest::shared::{
    layer::{Finding, Layer},
    programs,
};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, InstanceNote, StopSignal, VolumeId, limits,
    plan::{InstanceSpec, Reason},
};
use holdfast_volume_pool::Scratch;
use parking_lot::Mutex;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpStream, unix::pipe},
    sync::OnceCell,
};

/// The size at which the monitor rotates a log file without being told by an agent.
const LOG_FORCE_ROTATE_BYTES: ByteSize = ByteSize::from_mib(256);
/// The size of the log of a one-off command, of which only the last lines are used.
const ONE_OFF_LOG_BYTES: ByteSize = ByteSize::from_mib(4);
/// The name of the control group of one-off commands, and of the directory with their state of `runc`.
const ONE_OFFS: &str = "one-offs";
/// The pipe in the state of `runc` at which the first process of a created container waits.
const START_FIFO: &str = "exec.fifo";
/// How long the container of an attached run waits for its client.
const ATTACH_TIMEOUT: DurationMs = DurationMs::from_secs(30);

/// Runs instances as containers.
#[derive(Clone, Debug)]
pub(crate) struct Containers {
    pub(super) tools: Tools,
    pub(super) paths: AgentPaths,
    cgroups: Cgroups,
    /// The limits of scratch space and process ids.
    shares: Arc<Shares>,
    user_namespaces: Arc<UserNamespaces>,
    /// The containers that were created or adopted, until they are removed.
    containers: Arc<Mutex<BTreeMap<InstanceId, Arc<Container>>>>,
    /// The highest limit of open files that a process of an instance can get.
    max_open_files: u64,
    log_limit: ByteSize,
    database_setup: DatabaseSetup,
}

/// A container that was created or adopted.
#[derive(Debug)]
pub(super) struct Container {
    /// The container's first process.
    pub(super) process: Process,
    id: InstanceId,
    paths: InstancePaths,
    cgroups: Cgroups,
    /// When its program was started, and what outlived that. Not set if it was adopted.
    started: OnceLock<(Instant, Survivors)>,
    /// The container is an attached run, and no client has come yet.
    awaits_client: AtomicBool,
    /// The container was killed because it had no client.
    is_abandoned: AtomicBool,
    /// The container was told to stop.
    pub(super) is_stopped: AtomicBool,
    /// Whether it holds a microVM. Set when that is first asked.
    pub(super) has_guest: OnceLock<bool>,
    exit_code: OnceCell<Option<ExitCode>>,
}

impl Container {
    /// The exit code, once it has ended. It is kept for a session that asks after the container is removed.
    pub(super) async fn exit_code(&self) -> Option<ExitCode> {
        *self.exit_code.get_or_init(|| conmon::exit_code(&self.paths)).await
    }

    /// Kills an attached run whose client has left: all processes at once, before one can see its input end.
    pub(super) fn abandon(&self) {
        if !self.process.has_ended() {
            self.is_abandoned.store(true, Relaxed);
            self.process.signal(StopSignal::KILL);
            cgroup::kill_all(self.cgroups.processes(self.id));
        }
    }

    /// Leaves the start to a client that comes in time.
    fn await_client(self: Arc<Self>) {
        self.awaits_client.store(true, Relaxed);
        tokio::spawn(async move {
            let _ended_or_late = tokio::time::timeout(ATTACH_TIMEOUT.into(), self.process.ended()).await;
            if self.awaits_client.swap(false, Relaxed) {
                self.abandon();
            }
        });
    }

    /// Whether it was started recently. Then its configuration may be the reason if it ends.
    fn is_young(&self) -> bool {
        self.started.get().is_some_and(|(at, _)| at.elapsed() < Duration::from(DAEMONIZE_DETECTION_WINDOW))
    }

    /// The names of processes that still ran when the first one ended, if that was shortly after its start.
    fn survivors(&self) -> &[String] {
        self.started.get().and_then(|(_, survivors)| survivors.get()).map(Vec::as_slice).unwrap_or_default()
    }
}

/// How to stop a running instance.
pub(super) struct Stop {
    pub(super) signal: StopSignal,
    pub(super) grace: DurationMs,
    /// Names of its program: the executable, and the script if that is an interpreter.
    pub(super) programs: Vec<String>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    pid: i32,
    status: String,
}

impl Containers {
    /// Detects and logs which limits this machine supports. Changes nothing.
    ///
    /// # Errors
    /// It cannot limit memory.
    pub(crate) fn new(
        tools: Tools,
        paths: AgentPaths,
        user_namespaces: Arc<UserNamespaces>,
        database_setup: DatabaseSetup,
    ) -> Result<Self, PreflightError> {
        let cgroups = Cgroups::detect(paths.name.clone())?;
        let features = cgroups.features();
        tracing::info!(abilities = ?features, "control groups");
        if !features.swap {
            tracing::warn!(
                "this kernel cannot limit swap (boot with swapaccount=1); instances may swap beyond their memory limit"
            );
        }
        Ok(Self {
            shares: Arc::new(Shares::new(paths.instances.clone(), &cgroups)),
            tools,
            paths,
            cgroups,
            user_namespaces,
            containers: Arc::default(),
            max_open_files: max_open_files(),
            log_limit: LOG_FORCE_ROTATE_BYTES,
            database_setup,
        })
    }

    /// Takes over the limits of instances that already run. Returns the runtime of one-off commands.
    pub(super) fn open(&self) -> Self {
        for id in self.paths.on_disk().unwrap_or_default() {
            if let Some(started) = self.started_with(id) {
                self.shares.adopt(id, &started.spec, &self.paths.instance(id), &self.cgroups);
            }
        }
        let paths = AgentPaths {
            instances: self.paths.one_offs.clone(),
            runtime: self.paths.runtime.with_file_name(ONE_OFFS),
            ..self.paths.clone()
        };
        let cgroups = self.cgroups.below(ONE_OFFS);
        Self { paths, cgroups, containers: Arc::default(), log_limit: ONE_OFF_LOG_BYTES, ..self.clone() }
    }

    fn host(&self) -> bundle::Host<'_> {
        bundle::Host {
            tools: &self.tools,
            paths: &self.paths,
            cgroups: &self.cgroups,
            shares: &self.shares,
            user_namespaces: &self.user_namespaces,
            max_open_files: self.max_open_files,
            database_setup: self.database_setup,
        }
    }

    async fn runc(&self, args: &[&str]) -> Result<String, ToolError> {
        let root = self.paths.runtime.to_string_lossy();
        command::run(&self.tools.runc, &[&["--root", &*root][..], args].concat(), "").await
    }

    pub(super) fn get(&self, id: InstanceId) -> io::Result<Arc<Container>> {
        let container = self.containers.lock().get(&id).cloned();
        container.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the instance is not running"))
    }

    /// The first process of an instance, also of one that is not adopted yet.
    pub(super) fn hold(&self, id: InstanceId) -> io::Result<Process> {
        if let Some(pid) = read_pid(&self.pid_file(id, None)) {
            let process = Process::hold(pid)?;
            // The group is checked after the process is held, because its id may have been reused before.
            if self.cgroups.holds(id, process.pid()) {
                return Ok(process);
            }
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "the instance is not running"))
    }

    fn insert(&self, id: InstanceId, process: Process) -> Arc<Container> {
        let paths = self.paths.instance(id);
        let cgroups = self.cgroups.clone();
        let container = Arc::new(Container {
            process,
            id,
            paths,
            cgroups,
            started: OnceLock::new(),
            awaits_client: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            has_guest: OnceLock::new(),
            exit_code: OnceCell::new(),
        });
        self.containers.lock().insert(id, Arc::clone(&container));
        container
    }

    pub(super) fn started_with(&self, id: InstanceId) -> Option<Started> {
        Started::read(&self.paths.instance(id))
    }

    /// Fails until a container is started. Before that, its first process is `runc`, which is privileged.
    fn check_started(&self, id: InstanceId) -> io::Result<()> {
        if self.paths.runtime.join(id.to_string()).join(START_FIFO).try_exists()? {
            return Err(io::Error::other("the instance is starting; try again"));
        }
        Ok(())
    }

    /// Lets a created container run its program. `runc start` does the same: it reads the pipe to its end, and deletes
    /// it. But it first reads the host's table of mounts, which grows with every instance.
    async fn run_program(&self, container: &Container) -> io::Result<()> {
        let name = container.id.to_string();
        let path = self.paths.runtime.join(&name).join(START_FIFO);
        let Ok(mut fifo) = pipe::OpenOptions::new().open_receiver(&path) else {
            return self.runc(&["start", &name]).await.map(drop).map_err(io::Error::other);
        };
        let mut greeting = Vec::new();
        tokio::select! {
            read = tokio::time::timeout(AGENT_COMMAND_TIMEOUT.into(), fifo.read_to_end(&mut greeting)) => {
                read??;
            }
            () = container.process.ended() => {}
        }
        // A short program may have ended before the pipe was read.
        if greeting.is_empty() && rustix::io::ioctl_fionread(&fifo)? == 0 {
            return Err(io::Error::other("the container ended before its program started"));
        }
        std::fs::remove_file(path)
    }

    /// The file with the process id of its first process, or of a command with this name.
    fn pid_file(&self, id: InstanceId, command: Option<&str>) -> PathBuf {
        self.paths.instance(id).bundle.join(command.map_or("pid".into(), |name| format!("{name}.pid")))
    }

    /// A file that exists from before the program of an instance starts with a volume until its processes are gone.
    fn writer_mark(&self, id: InstanceId, volume: VolumeId) -> PathBuf {
        self.paths.instance(id).bundle.join(format!("writes-{volume}"))
    }

    /// A file beside that one if the instance shares the volume.
    fn sharer_mark(&self, id: InstanceId, volume: VolumeId) -> PathBuf {
        self.paths.instance(id).bundle.join(format!("shares-{volume}"))
    }

    /// Whether an instance was started with this volume and has processes, or that is not known.
    pub(super) fn is_writer(&self, id: InstanceId, volume: VolumeId) -> bool {
        self.writer_mark(id, volume).try_exists().unwrap_or(true) && !self.cgroups.is_empty(id)
    }

    /// Whether an instance that `counts` is such a writer.
    fn has_writer_that(&self, volume: VolumeId, counts: impl Fn(InstanceId) -> bool) -> bool {
        // Without a list of the instances, any of them may be writing.
        let Ok(instances) = self.paths.on_disk() else { return true };
        instances.into_iter().any(|id| self.is_writer(id, volume) && counts(id))
    }

    /// Creates a container like [`Runtime::create`], but lets `wrap` change its `config.json` first.
    pub(super) async fn create_wrapped(
        &self,
        id: InstanceId,
        parts: Parts,
        wrap: impl Wrap,
    ) -> Result<Created, StartError> {
        // Remove what an earlier run of this instance has left.
        self.remove(id).await.map_err(|error| StartError::new(Reason::RuntimeFailed, &error))?;

        // The tmpfs for secrets must stay mounted in two cases: `runc exec` reads the secrets from it later, and the
        // shim of a microVM writes its status there.
        let keeps_secrets_mount = !parts.spec.secret_names.is_empty() || parts.spec.microvm.is_some();
        let attached = parts.spec.attached();

        let runtime = self.clone();
        let prepared =
            tokio::task::spawn_blocking(move || runtime.host().write_bundle(id, parts, wrap)).await;
        let Bundle { is_complete, namespace, ids } =
            prepared.unwrap_or_else(|error| Err(StartError::new(Reason::RuntimeFailed, &error)))?;

        let created = conmon::create(&self.tools, &self.paths, id, self.log_limit, attached).await;
        let pid = created.map_err(|error| {
            let reason = match &error {
                CreateError::Refused(text) if text.contains("exec: ") || text.contains("executable file") => {
                    Reason::CommandInvalid
                }
                _ => Reason::RuntimeFailed,
            };
            StartError::new(reason, &error)
        })?;
        let process = Process::hold(pid).map_err(|error| StartError::io("its process", &error))?;
        self.insert(id, process);

        // The container now has its own copy of each mount. Unmount them on the host, where they would slow down every
        // later start.
        let has_user_namespace = namespace.is_some();
        if has_user_namespace {
            // In a user namespace, the app can reopen its standard streams only if its user owns them.
            user_namespaces::give_streams(pid, ids.uid)
                .map_err(|error| StartError::io("its output", &error))?;
            for root in [self.paths.exposed_root(id), self.paths.instance(id).root] {
                unmount(&root).map_err(|error| StartError::io("its root", &error))?;
            }
        }
        if !keeps_secrets_mount {
            unmount(&self.paths.instance(id).secrets).map_err(|error| files::failed(&error))?;
        }
        let unmounted = unmount_all_in(&self.paths.instance(id).staged_mounts);
        unmounted.map_err(|error| StartError::io("its volumes", &error))?;
        Ok(Created { is_complete })
    }

    /// [`Runtime::exit`], with these facts about the processes of the instance.
    pub(super) async fn exit_with(
        &self,
        id: InstanceId,
        survived: u64,
        oom_kills: u64,
        survivors: &[String],
    ) -> Exit {
        let container = self.get(id).ok();
        let code = match &container {
            Some(container) => container.exit_code().await,
            None => conmon::exit_code(&self.paths.instance(id)).await,
        };

        let is_abandoned = container.as_ref().is_some_and(|container| container.is_abandoned.load(Relaxed));
        if is_abandoned && code != Some(ExitCode(0)) {
            return Exit { reason: Reason::Killed, detail: "its client has left".into(), code };
        }

        // Hints about the command and about daemons apply only to an exit soon after the start.
        let started = self.started_with(id);
        let is_young = container.as_deref().is_some_and(Container::is_young);
        let (survivors, replaced) = match &started {
            Some(started) if is_young => (survivors, started.replaced.as_slice()),
            _ => (&[][..], &[][..]),
        };
        exit_reason::classify(Run { code, oom_kills, survived, survivors, replaced })
    }

    /// Records for a while which processes still run when the first process ends.
    async fn watch_survivors(&self, id: InstanceId, pid: i32) -> Survivors {
        let cgroups = self.cgroups.clone();
        orphans::watch(pid, move || cgroups.processes(id)).await
    }

    /// How to stop a running instance: with the signal of its manifest, of its image, or of its program, in this order.
    pub(super) fn stop_settings(&self, id: InstanceId, programs: Vec<String>) -> Stop {
        let Some(Started { spec, stop_signal, .. }) = self.started_with(id) else {
            return Stop { signal: StopSignal::TERM, grace: limits::STOP_GRACE, programs: Vec::new() };
        };
        let signal = spec
            .stop_signal
            .or_else(|| stop_signal?.parse().ok())
            .or_else(|| daemon_hints::stop_signal(programs.first()?))
            .unwrap_or(StopSignal::TERM);
        Stop { signal, grace: spec.stop_grace, programs }
    }
}

#[async_trait]
impl Runtime for Containers {
    async fn list(&self) -> Result<BTreeMap<InstanceId, bool>, ToolError> {
        let text = self.runc(&["list", "--format", "json"]).await?;
        let listed: Option<Vec<Listed>> =
            serde_json::from_str(&text).map_err(|error| ToolError::new("runc list", &error))?;

        let mut instances = BTreeMap::new();
        for row in listed.unwrap_or_default() {
            let Ok(id) = row.id.parse() else { continue };
            // A container in state "created" was never started. It counts as ended and is removed.
            let is_running = row.status == "running" || row.status == "paused";
            instances.insert(id, is_running && self.cgroups.holds(id, row.pid));
        }

        // The control group finds processes whose runtime state was lost.
        for id in self.cgroups.populated() {
            instances.entry(id).or_insert(false);
        }
        Ok(instances)
    }

    async fn create(&self, id: InstanceId, parts: Parts) -> Result<Created, StartError> {
        self.create_wrapped(id, parts, |config, _| Ok(config)).await
    }

    async fn start(&self, id: InstanceId, spec: &InstanceSpec) -> Result<(), StartError> {
        let container = self.get(id).map_err(|error| StartError::io("its process", &error))?;

        // A database gets its own firewall rules inside its network namespace.
        if let Some(rules) = (self.database_setup.isolation_rules)(spec) {
            let nft = [&*self.tools.nft.to_string_lossy(), "-f", "-"];
            let isolated = self.tools.in_namespace(container.process.pid(), &nft, &rules).await;
            isolated.map_err(|error| StartError::new(Reason::NetworkFailed, &error))?;
        }

        // Record on disk that this instance uses its volumes before its program can write to them.
        for mount in &spec.volumes {
            if mount.sharing.is_some() {
                write_mark(&self.sharer_mark(id, mount.volume))?;
            }
            write_mark(&self.writer_mark(id, mount.volume))?;
        }

        // The program of an attached run starts when its client has connected.
        if spec.attached().is_some() {
            container.await_client();
            return Ok(());
        }

        if spec.builds_for().is_some() {
            self.cgroups.set_idle(id);
        }

        // Track the processes that outlive the first one, to detect a program that goes into the background. A microVM
        // does this inside the guest.
        let survivors = match spec.microvm {
            None => self.watch_survivors(id, container.process.pid()).await,
            Some(_) => Survivors::default(),
        };
        let started = self.run_program(&container).await;
        started.map_err(|error| StartError::new(Reason::RuntimeFailed, &error))?;

        // Record the start, together with the tracker of surviving processes.
        container.started.get_or_init(|| (Instant::now(), survivors));
        Ok(())
    }

    fn adopt(&self, id: InstanceId) -> io::Result<()> {
        let process = self.hold(id)?;
        // The clients of an earlier agent are gone.
        for group in self.cgroups.subgroups(id) {
            tokio::spawn(cgroup::destroy(group));
        }
        let container = self.insert(id, process);
        if self.check_started(id).is_err()
            && self.started_with(id).is_some_and(|run| run.spec.attached().is_some())
        {
            container.await_client();
        }
        Ok(())
    }

    async fn wait(&self, id: InstanceId) {
        if let Ok(container) = self.get(id) {
            container.process.ended().await;
        }
    }

    async fn stop(&self, id: InstanceId) -> Option<String> {
        let container = self.get(id).ok()?;
        let process = &container.process;
        let Stop { signal, grace, programs } = self.stop_settings(id, programs::of(process.pid()));
        let survivors = self.watch_survivors(id, process.pid()).await;

        container.is_stopped.store(true, Relaxed);
        process.signal(signal);
        if tokio::time::timeout(Duration::from(grace), process.ended()).await.is_err() {
            self.kill(id).await;
            return Some(exit_reason::killed_after_grace(&programs, signal, grace));
        }

        let survivors = survivors.get().map_or_else(|| container.survivors(), Vec::as_slice);
        exit_reason::cut_off(&programs, survivors, signal)
    }

    async fn kill(&self, id: InstanceId) {
        if let Ok(container) = self.get(id) {
            container.process.signal(StopSignal::KILL);
            container.process.ended().await;
        }
    }

    fn has_exit_code(&self, id: InstanceId) -> bool {
        self.paths.instance(id).exit.exists()
    }

    async fn exit(&self, id: InstanceId, survived: u64) -> Exit {
        let container = self.get(id).ok();
        let survivors = container.as_deref().map(Container::survivors).unwrap_or_default();
        self.exit_with(id, survived, self.cgroups.oom_kills(id), survivors).await
    }

    async fn remove(&self, id: InstanceId) -> Result<(), ToolError> {
        self.containers.lock().remove(&id);
        let name = id.to_string();
        let state = self.paths.runtime.join(&name);
        if state.exists()
            && let Err(error) = self.runc(&["delete", "--force", &name]).await
        {
            tracing::debug!(instance = %id, %error, "runc delete");
        }

        futures_util::future::join_all(self.cgroups.subgroups(id).into_iter().map(cgroup::destroy)).await;
        kill_processes(&self.cgroups, id).await;
        // runc cannot remove a damaged state, for example after a power cut.
        remove_tree(&state).map_err(|error| ToolError::new("runtime state", &error))?;
        self.cgroups.remove(id).map_err(|error| ToolError::new("control group", &error))?;

        let own = self.paths.instance(id);
        unmount(&own.secrets).map_err(|error| ToolError::new("secrets", &error))?;
        unmount_all_in(&own.staged_mounts).map_err(|error| ToolError::new("volumes", &error))?;
        let exposed = user_namespaces::remove_exposed_root(&self.paths.exposed_root(id));
        exposed.map_err(|error| ToolError::new("unmount", &error))?;
        unmount(&own.root).map_err(|error| ToolError::new("unmount", &error))?;

        self.shares.pause(&own);
        remove_trees(vec![own.root, own.bundle]).await.map_err(|error| ToolError::new("its bundle", &error))
    }

    async fn remove_layer(&self, id: InstanceId) -> Result<(), ToolError> {
        self.shares
            .release(&self.paths.instance(id))
            .await
            .map_err(|error| ToolError::new("scratch space", &error))
    }

    fn mark_ready(&self, id: InstanceId) {
        if let Err(error) = Layer::open(&self.paths.instance(id).disk).and_then(|layer| layer.mark_ready()) {
            tracing::warn!(instance = %id, %error, "cannot note in its layer that it is ready");
        }
    }

    fn find_data(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        image: Option<&UnpackedImage>,
    ) -> Option<Vec<Finding>> {
        layer::find_data(&self.paths.instance(id), spec, image)
    }

    async fn exec(&self, id: InstanceId, exec: Exec<'_>) -> io::Result<Box<dyn Execution>> {
        let Exec { name, command, streams } = exec;
        let mut runc = tokio::process::Command::new(&self.tools.runc);
        runc.arg("--root").arg(&self.paths.runtime).arg("exec");
        user_namespaces::allow_setting_limits(&mut runc, &self.paths.exposed_root(id));
        match streams {
            Streams::Pipes { stdin, stdout, stderr } => {
                self.check_started(id)?;
                let pid_file = self.pid_file(id, Some(name));
                runc.arg("--pid-file").arg(&pid_file).arg(id.to_string()).args(command);
                runc.stdin(stdin.map_or_else(Stdio::null, Stdio::from)).stdout(stdout).stderr(stderr);
                Ok(Box::new(RuncExec::start(runc, pid_file).await?))
            }
            Streams::Session(terminal) => {
                let container = self.get(id)?;
                let bundle = self.paths.instance(id).bundle;
                let root = PathBuf::from(format!("/proc/{}/root", container.process.pid()));
                let bundle_dir = bundle.clone();
                let args = command.to_vec();
                let process = tokio::task::spawn_blocking(move || {
                    session::process(&bundle_dir, &root, &args, terminal.as_ref())
                })
                .await?;

                // Check only now, right before the control group is created, because the container may have been
                // replaced during the wait above.
                self.check_started(id)?;
                let (group, cgroup_argument) = self.cgroups.subgroup(id, name)?;
                runc.args(["--cgroup", &cgroup_argument]);
                let process = process?;
                let session = Session::start(runc, &id.to_string(), &bundle, &process, group).await?;
                Ok(Box::new(session))
            }
        }
    }

    async fn attach(&self, id: InstanceId, size: Option<Size>) -> io::Result<Box<dyn Execution>> {
        let container = self.get(id)?;
        if !container.awaits_client.swap(false, Relaxed) {
            return Err(io::Error::other("the run has another client, or has ended"));
        }
        let attachment = Attachment::new(Arc::clone(&container), &container.paths.bundle, size);
        let attachment = attachment.inspect_err(|_| container.abandon())?;
        self.run_program(&container).await?;
        Ok(Box::new(attachment))
    }

    fn is_exec_running(&self, id: InstanceId, name: &str) -> bool {
        read_pid(&self.pid_file(id, Some(name))).is_some_and(|pid| self.cgroups.processes(id).contains(&pid))
    }

    fn namespace(&self, id: InstanceId) -> io::Result<Namespace> {
        let container = self.get(id)?;
        let namespace = Namespace::of(container.process.pid())?;
        // Checked after it is opened: the id of a process that has ended may be that of another.
        if container.process.has_ended() { Err(io::ErrorKind::NotFound.into()) } else { Ok(namespace) }
    }

    async fn connect(&self, id: InstanceId, to: SocketAddr) -> io::Result<TcpStream> {
        self.namespace(id)?.connect(to).await
    }

    fn listening(&self, id: InstanceId, own: InstanceAddresses, transport: Transport) -> io::Result<Ports> {
        let pid = self.get(id)?.process.pid();
        match transport {
            Transport::Tcp => Ports::of_tcp(pid, own),
            Transport::Udp => Ports::of_udp(pid, own),
            Transport::TcpAndUdp => Ports::of_all(pid, own),
        }
    }

    fn usage(&self, id: InstanceId) -> Usage {
        let (received, sent) =
            self.get(id).map(|container| traffic(container.process.pid())).unwrap_or_default();
        Usage {
            memory: self.cgroups.memory(id),
            need: self.cgroups.memory_need(id),
            cpu_time: self.cgroups.cpu_time(id),
            received,
            sent,
            scratch: Scratch::used_at(&self.paths.instance(id).disk),
            oom_kills: self.cgroups.oom_kills(id),
        }
    }

    fn cpu_time(&self, id: InstanceId) -> Duration {
        self.cgroups.cpu_time(id)
    }

    fn memory_limit(&self, id: InstanceId) -> Option<ByteSize> {
        self.cgroups.memory_limit(id)
    }

    fn set_memory_limit(&self, id: InstanceId, limit: ByteSize) -> io::Result<()> {
        self.cgroups.set_memory_limit(id, limit)
    }

    fn has_processes(&self, id: InstanceId) -> bool {
        !self.cgroups.processes(id).is_empty()
    }

    fn has_writer(&self, volume: VolumeId) -> bool {
        self.has_writer_that(volume, |_| true)
    }

    fn has_exclusive_writer(&self, volume: VolumeId) -> bool {
        self.has_writer_that(volume, |id| !self.sharer_mark(id, volume).exists())
    }

    fn start_notes(&self, id: InstanceId) -> Vec<String> {
        let Some(run) = self.started_with(id) else { return Vec::new() };
        let mut notes = exit_reason::notes(&run.spec, run.stop_signal.as_deref(), self.max_open_files);
        if run.spec.init && !self.tools.init.exists() {
            notes.push(
                "no init process to reap zombies: run apt-get install -y tini and restart the \
                 instance"
                    .into(),
            );
        }
        notes
    }

    fn limit_notes(&self, id: InstanceId) -> Vec<InstanceNote> {
        self.get(id).map(|container| self.shares.notes(&container.paths)).unwrap_or_default()
    }

    fn balance(&self) -> Vec<InstanceId> {
        self.shares.balance()
    }

    fn clean_up(&self) {
        self.cgroups.remove_parent();
    }
}

fn write_mark(path: &Path) -> Result<(), StartError> {
    std::fs::write(path, "").map_err(|error| StartError::io("its files", &error))
}

fn read_pid(file: &Path) -> Option<i32> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// What the network namespace of a process has received and sent, without loopback and the interfaces of a guest.
fn traffic(pid: i32) -> (ByteSize, ByteSize) {
    const RECEIVED_BYTES: usize = 0;
    const SENT_BYTES: usize = 8;

    let table = kernel_file::read(format!("/proc/{pid}/net/dev"));
    (sum_of_column(&table, RECEIVED_BYTES), sum_of_column(&table, SENT_BYTES))
}

/// Adds up one column of `/proc/net/dev` over the Ethernet interfaces.
fn sum_of_column(table: &str, column: usize) -> ByteSize {
    let mut sum = 0;
    for line in table.lines() {
        if let Some((interface, counters)) = line.split_once(':')
            && interface.trim().starts_with("eth")
            && let Some(counter) = counters.split_whitespace().nth(column)
        {
            sum += counter.parse::<u64>().unwrap_or(0);
        }
    }
    ByteSize::from_bytes(sum)
}

/// Kills all processes of the control group and waits until it is empty, for a limited time.
async fn kill_processes(cgroups: &Cgroups, id: InstanceId) {
    let kill = async {
        loop {
            let left = cgroups.processes(id);
            if left.is_empty() {
                return;
            }
            cgroup::kill_all(left);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let _ = tokio::time::timeout(AGENT_COMMAND_TIMEOUT.into(), kill).await;
}

/// The highest possible limit of open files: the kernel's maximum if the agent may raise limits, else its own limit.
fn max_open_files() -> u64 {
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let all = std::fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
    if user_namespaces::can_raise_limits() { all.unwrap_or(own) } else { own }
}
