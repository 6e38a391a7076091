//! The container driver: carries out what supervisors decide.
//!
//! Every operation can be repeated and cleans up after an interrupted one: a start first removes everything that is
//! left of the previous run.

use super::{
    bind_mounts::{self, Access, Bind},
    cgroup::Cgroups,
    conmon::{self, CreateError, Process},
    daemon_hints,
    exit_reason::{self, Exit, Run},
    orphans, program_check, rootfs,
    shares::Shares,
    spec::{self, SpecInput},
    user,
};
use crate::{
    config::{AgentPaths, Config, InstancePaths},
    config_files,
    host::preflight::Tools,
    image::{ImageError, UnpackedImage},
    logs::Store,
    network::{
        Network, Policy,
        ipam::{Endpoint, RangeError},
        veth,
    },
    process::command::AGENT_COMMAND_TIMEOUT,
    process::{
        command::{self, ToolError, detail},
        detached,
    },
    secrets::SecretsFile,
};
use holdfast_rt::{Clock, SystemClock};
use holdfast_types::{
    DurationMs, InstanceId, StopSignal, VolumeId, limits,
    plan::{Defaults, InstanceSpec, Reason},
};
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// An instance could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {detail}")]
pub(crate) struct StartError {
    /// The reported reason.
    pub(crate) reason: Reason,
    /// More for users.
    pub(crate) detail: String,
}

impl StartError {
    pub(crate) fn new(reason: Reason, text: &dyn std::fmt::Display) -> Self {
        Self { reason, detail: detail(&text.to_string()) }
    }

    fn io(what: &str, error: &io::Error) -> Self {
        let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let reason = if full { Reason::DiskFull } else { Reason::RuntimeFailed };
        Self::new(reason, &format!("{what}: {error}"))
    }

    /// Whether a retry cannot help.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.reason, Reason::CommandInvalid | Reason::ImageInvalid | Reason::ImageNotFound)
    }
}

impl From<ImageError> for StartError {
    fn from(error: ImageError) -> Self {
        Self::new(error.reason(), &error)
    }
}

/// What a run was started with, stored beside it: a later agent needs it to stop the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Started {
    pub(crate) spec: InstanceSpec,
    pub(crate) stop_signal: Option<String>,
    /// The entry point of the image, if the manifest's command replaced it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<String>,
}

impl Started {
    /// Reads it; `None` if there is none.
    pub(crate) fn read(paths: &InstancePaths) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(&paths.spec).ok()?).ok()
    }
}

/// How to stop a running instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    pub(crate) signal: StopSignal,
    pub(crate) grace: DurationMs,
    /// Names of its program: the executable, and the script if that is an interpreter.
    pub(crate) programs: Vec<String>,
}

/// What a container is made of.
pub(crate) struct Parts {
    pub(crate) spec: Arc<InstanceSpec>,
    pub(crate) image: Arc<UnpackedImage>,
    pub(crate) secrets: Option<SecretsFile>,
    pub(crate) volumes: Vec<Bind>,
    pub(crate) access: Access,
}

/// A container whose program is not started yet.
pub(crate) struct Created {
    pub(crate) process: Process,
    /// False if it lacks a volume that only the writer may prepare. It only proves that the instance can be created.
    pub(crate) is_complete: bool,
}

/// The driver.
#[derive(Debug)]
pub(crate) struct Containers {
    pub(super) tools: Tools,
    pub(super) paths: AgentPaths,
    pub(super) cgroups: Cgroups,
    pub(crate) network: Network,
    /// The limits of scratch space and process ids.
    pub(crate) shares: Shares,
    /// Output of the instances.
    pub(crate) logs: Arc<Store>,
    /// The highest limit of open files that a process of an instance can get.
    pub(super) max_open_files: u64,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    pid: i32,
    status: String,
}

impl Containers {
    /// Assigns an address range, and loads the firewall for instances that already run.
    ///
    /// # Errors
    /// There is no address range for instances.
    pub(crate) async fn open(
        tools: Tools,
        paths: AgentPaths,
        cgroups: Cgroups,
        config: &Config,
        policy: Policy,
        servers: Vec<String>,
    ) -> Result<Self, RangeError> {
        let env = |id| Some((id, Started::read(&paths.instance(id))?.spec.env_id));
        let known: Vec<_> = paths.on_disk().unwrap_or_default().into_iter().filter_map(env).collect();
        let network = Network::open(&tools, &paths, config, &known, policy).await?;
        network.enforce_firewall(servers).await;
        let logs = Arc::new(Store::new(paths.clone()));
        let shares = Shares::new(paths.instances.clone(), &cgroups);
        for (id, _) in &known {
            let own = paths.instance(*id);
            if let Some(started) = Started::read(&own) {
                shares.adopt(*id, &started.spec, &own, &cgroups);
            }
        }
        let containers =
            Self { tools, paths, cgroups, network, shares, logs, max_open_files: max_open_files() };
        containers.remove_one_offs().await;
        Ok(containers)
    }

    pub(crate) fn paths(&self, id: InstanceId) -> InstancePaths {
        self.paths.instance(id)
    }

    async fn runc(&self, args: &[&str]) -> Result<String, ToolError> {
        let root = self.paths.runtime.to_string_lossy();
        command::run(&self.tools.runc, &[&["--root", &*root][..], args].concat(), "").await
    }

    /// A command that runs a program in an instance and waits for it, and the file that gets the program's process id.
    /// Programs that run at the same time have different names.
    pub(crate) fn exec(
        &self,
        id: InstanceId,
        name: &str,
        program: &[String],
    ) -> (tokio::process::Command, PathBuf) {
        let pid_file = self.exec_pid_file(id, name);
        let mut command = tokio::process::Command::new(&self.tools.runc);
        command.arg("--root").arg(&self.paths.runtime).args(["exec", "--pid-file"]).arg(&pid_file);
        command.arg(id.to_string()).args(program);
        (command, pid_file)
    }

    fn exec_pid_file(&self, id: InstanceId, name: &str) -> PathBuf {
        self.paths(id).bundle.join(format!("{name}.pid"))
    }

    /// Whether the program that was last run under this name still runs, whichever agent started it.
    pub(crate) fn is_exec_running(&self, id: InstanceId, name: &str) -> bool {
        let text = std::fs::read_to_string(self.exec_pid_file(id, name)).unwrap_or_default();
        text.trim().parse().is_ok_and(|pid| self.cgroups.processes(id).contains(&pid))
    }

    /// Whether an instance has processes, also before it is adopted.
    pub(crate) fn has_processes(&self, id: InstanceId) -> bool {
        !self.cgroups.processes(id).is_empty()
    }

    /// All containers, with the process id of those that run.
    ///
    /// # Errors
    /// `runc` did not list them. The caller must not assume that there are none.
    pub(crate) async fn list(&self) -> Result<BTreeMap<InstanceId, Option<i32>>, ToolError> {
        let text = self.runc(&["list", "--format", "json"]).await?;
        let listed: Option<Vec<Listed>> =
            serde_json::from_str(&text).map_err(|error| ToolError::new("runc list", &error))?;
        let mut found = BTreeMap::new();
        for row in listed.unwrap_or_default() {
            let Ok(id) = row.id.parse() else { continue };
            // A container in state "created" was never started. It counts as ended and is removed.
            let runs = row.status == "running" || row.status == "paused";
            found.insert(id, (runs && self.cgroups.holds(id, row.pid)).then_some(row.pid));
        }
        // The control group finds processes whose runtime state was lost.
        for id in self.cgroups.populated() {
            found.entry(id).or_insert(None);
        }
        Ok(found)
    }

    /// Instances that have a directory.
    pub(crate) fn on_disk(&self) -> io::Result<Vec<InstanceId>> {
        self.paths.on_disk()
    }

    /// What the last run of an instance was started with.
    pub(crate) fn started_with(&self, id: InstanceId) -> Option<Started> {
        Started::read(&self.paths(id))
    }

    /// Creates the container of an instance and connects it to the network. [`Containers::run`] starts its program.
    ///
    /// # Errors
    /// It was not created. Only its log is left.
    pub(crate) async fn create(
        self: &Arc<Self>,
        id: InstanceId,
        parts: Parts,
    ) -> Result<Created, StartError> {
        self.remove(id).await.map_err(|error| StartError::new(Reason::RuntimeFailed, &error))?;
        let created = self.try_create(id, parts).await;
        if created.is_err() {
            self.discard(id).await;
        }
        created
    }

    /// Starts the program of a created container. From now on it counts as a writer of its volumes.
    ///
    /// # Errors
    /// It was not started. Only its log is left.
    pub(crate) async fn run(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        process: Process,
    ) -> Result<Process, StartError> {
        let run = async {
            for mount in &spec.volumes {
                let marked = std::fs::write(self.writer_mark(id, mount.volume), "");
                marked.map_err(|error| StartError::io("its files", &error))?;
            }
            let survivors = self.survivors(id, process.pid());
            let started = self.runc(&["start", &id.to_string()]).await;
            started.map_err(|error| StartError::new(Reason::RuntimeFailed, &error.output))?;
            Ok(process.watched(survivors))
        };
        let started = run.await;
        if started.is_err() {
            self.discard(id).await;
        }
        started
    }

    /// Removes a container that is of no use. If that fails, the next start or the collection does it.
    pub(crate) async fn discard(&self, id: InstanceId) {
        if let Err(error) = self.remove(id).await {
            tracing::warn!(instance = %id, %error, "cannot clean up after its last run; retried later");
        }
    }

    /// A file that exists from before the program of an instance starts with a volume until its processes are gone.
    fn writer_mark(&self, id: InstanceId, volume: VolumeId) -> PathBuf {
        self.paths(id).bundle.join(format!("writes-{volume}"))
    }

    /// Whether an instance that was started with this volume has processes, whichever agent started it and whatever
    /// the runtime knows of it. True also if that cannot be found out.
    pub(crate) fn has_writer(&self, volume: VolumeId) -> bool {
        let is_writer = |id: InstanceId| {
            self.writer_mark(id, volume).try_exists().unwrap_or(true) && !self.cgroups.is_empty(id)
        };
        self.on_disk().map_or(true, |all| all.into_iter().any(is_writer))
    }

    async fn try_create(self: &Arc<Self>, id: InstanceId, parts: Parts) -> Result<Created, StartError> {
        let no_network = |error: &dyn std::fmt::Display| StartError::new(Reason::NetworkFailed, error);
        let (own, spec) = (Arc::clone(self), Arc::clone(&parts.spec));
        let endpoint = self.network.addresses.assign(id, spec.env_id).map_err(|error| no_network(&error))?;
        let prepared = tokio::task::spawn_blocking(move || own.prepare(id, parts, endpoint)).await;
        let is_complete =
            prepared.unwrap_or_else(|error| Err(StartError::new(Reason::RuntimeFailed, &error)))?;
        let pid = conmon::create(&self.tools, &self.paths, id).await.map_err(|error| {
            let reason = match &error {
                CreateError::Refused(text) if text.contains("exec: ") || text.contains("executable file") => {
                    Reason::CommandInvalid
                }
                _ => Reason::RuntimeFailed,
            };
            StartError::new(reason, &error)
        })?;
        let process = Process::hold(pid).map_err(|error| StartError::io("its process", &error))?;
        // The container has its own mount of them now.
        rootfs::unmount(&self.paths(id).secrets).map_err(|error| secrets_failed(&error))?;
        self.network.connect(id, pid, spec.address, endpoint).await.map_err(|error| no_network(&error))?;
        Ok(Created { process, is_complete })
    }

    /// Writes the files of a run and mounts its root file system. Returns [`Created::is_complete`]. Blocks on the disk.
    fn prepare(&self, id: InstanceId, parts: Parts, endpoint: Endpoint) -> Result<bool, StartError> {
        let Parts { spec, image, secrets, volumes, access } = parts;
        let (spec, image) = (&*spec, &*image);
        let own = self.paths(id);
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&own.dir);
        let limited = made
            .and_then(|()| self.shares.admit(id, spec, &own, &self.cgroups))
            .map_err(|error| StartError::io("its root", &error))?;
        rootfs::mount(&own, &image.layers).map_err(|error| StartError::io("its root", &error))?;
        let identity = user::resolve(&own.root, &image.config.user)
            .map_err(|error| StartError::new(Reason::ImageInvalid, &error))?;
        let volumes = bind_mounts::prepare(volumes, access, &own.root, &identity)?;
        let input = SpecInput {
            id,
            spec: &limited,
            image: &image.config,
            identity: &identity,
            root: &own.root,
            files: &own.bundle,
            secrets: secrets.is_some().then_some(&own.secrets),
            volumes: &volumes,
            cgroup: self.cgroups.path(id),
            features: self.cgroups.features(),
            config: config_files::mount_source(&self.paths.config, spec),
            init: self.needs_init(id, spec, image)?.then_some(&self.tools.init),
            max_open_files: self.max_open_files,
        };
        let config = spec::render(&input).map_err(|error| StartError::new(Reason::CommandInvalid, &error))?;
        let name = spec::host_name(id, spec);
        let hosts = format!(
            "127.0.0.1 localhost\n::1 localhost ip6-localhost\n{} {name}\n{} {name}\n",
            spec.address, endpoint.address
        );
        let written = || -> io::Result<()> {
            let bundle = &own.bundle;
            rootfs::remove_tree(bundle)?;
            std::fs::DirBuilder::new().mode(0o700).create(bundle)?;
            std::fs::write(bundle.join("hosts"), hosts)?;
            // One nameserver: the C library waits 5 s for a first one that does not answer. No search domains: they
            // differ from host to host.
            let resolver = format!("nameserver {}\n", self.network.addresses.gateway());
            std::fs::write(bundle.join("resolv.conf"), resolver)?;
            std::fs::write(bundle.join("hostname"), format!("{name}\n"))?;
            std::fs::write(bundle.join("config.json"), config.to_string())?;
            let started = Started {
                spec: spec.clone(),
                stop_signal: image.config.stop_signal.clone(),
                replaced: replaced(spec, image).to_vec(),
            };
            std::fs::write(&own.spec, serde_json::to_vec(&started)?)?;
            std::fs::write(&own.endpoint, serde_json::to_vec(&endpoint)?)?;
            self.logs.begin(id, spec, SystemClock.now())
        };
        written().map_err(|error| StartError::io("its files", &error))?;
        let written = secrets.map_or(Ok(()), |secrets| secrets.write(&own, &identity));
        written.map_err(|error| secrets_failed(&error))?;
        Ok(volumes.len() == spec.volumes.len())
    }

    /// Whether process 1 of an instance is an init. Then its program is checked here: an init reports a program that
    /// cannot run only in the log.
    fn needs_init(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        image: &UnpackedImage,
    ) -> Result<bool, StartError> {
        let invalid = |error: &dyn std::fmt::Display| StartError::new(Reason::CommandInvalid, error);
        let command = spec::command(spec, &image.config).map_err(|error| invalid(&error))?;
        // A host may have no init after an upgrade. Its instances then run without one and have a note about it.
        if !spec.init || spec::is_init(&command[0]) || !self.tools.init.exists() {
            return Ok(false);
        }
        let env = spec::environment(id, spec, &image.config);
        let path = env.get("PATH").map_or("", String::as_str);
        let cwd = Path::new(spec::working_dir(&image.config));
        program_check::check(&self.paths(id).root, &command[0], cwd, path).map_err(|error| {
            let hint = exit_reason::replaces(replaced(spec, image)).unwrap_or_default();
            invalid(&format!("{error}{hint}"))
        })?;
        Ok(true)
    }

    /// Takes over an instance that already runs.
    ///
    /// # Errors
    /// It has ended.
    pub(crate) async fn adopt(&self, id: InstanceId, pid: i32) -> io::Result<Process> {
        let process = Process::hold(pid)?;
        // Checked after the process is held: from then on its id cannot be reused.
        if !self.cgroups.holds(id, pid) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if let Some(monitor) = conmon::of(pid) {
            detached::release(monitor);
        }
        if !self.paths(id).endpoint.exists()
            && let Err(error) = self.connect_ipv4(id, pid).await
        {
            tracing::warn!(instance = %id, %error, "started by an earlier version; it has no IPv4 address");
        }
        Ok(process)
    }

    /// Adds IPv4 to a running instance that an earlier version started without it.
    async fn connect_ipv4(&self, id: InstanceId, pid: i32) -> Result<(), ToolError> {
        let (Some(started), Some(endpoint)) = (self.started_with(id), self.network.addresses.of(id)) else {
            return Ok(());
        };
        self.network.connect_ipv4(id, pid, started.spec.address, endpoint).await?;
        let text = serde_json::to_vec(&endpoint).expect("it is plain data");
        std::fs::write(self.paths(id).endpoint, text).map_err(|error| ToolError::new("its address", &error))
    }

    /// How an instance ended, once its process has. Call it before [`Containers::remove`].
    /// `survived`: the number of out-of-memory kills that were counted while it ran.
    pub(crate) async fn exit(&self, id: InstanceId, process: Option<&Process>, survived: u64) -> Exit {
        let status = conmon::exit_status(&self.paths(id)).await;
        let oom_kills = self.cgroups.oom_kills(id);
        let started = self.started_with(id).filter(|_| process.is_some_and(Process::is_young));
        let replaced = started.as_ref().map(|run| run.replaced.as_slice()).unwrap_or_default();
        let survivors = process.map(Process::survivors).unwrap_or_default();
        exit_reason::classify(Run { status, oom_kills, survived, survivors, replaced })
    }

    /// Records for a while which processes still run when the first process ends.
    pub(crate) fn survivors(&self, id: InstanceId, pid: i32) -> orphans::Survivors {
        let cgroups = self.cgroups.clone();
        orphans::watch(pid, move || cgroups.processes(id))
    }

    /// Processes of this instance that the kernel killed at the memory limit in this run.
    pub(crate) fn oom_kills(&self, id: InstanceId) -> u64 {
        self.cgroups.oom_kills(id)
    }

    /// Notes for users about a running instance, from what it was started with.
    pub(crate) fn notes(&self, id: InstanceId) -> Vec<String> {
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

    /// How to stop a running instance: with the signal of its manifest, of its image, or of its program, in this order.
    pub(crate) fn stop_settings(&self, id: InstanceId, pid: i32) -> Stop {
        let Some(Started { spec, stop_signal, .. }) = self.started_with(id) else {
            return Stop { signal: StopSignal::TERM, grace: limits::STOP_GRACE, programs: Vec::new() };
        };
        let programs = programs(pid);
        // Instances with earlier defaults are stopped as before.
        let known = (spec.defaults != Defaults::First).then(|| programs.first()).flatten();
        let signal = spec
            .stop_signal
            .or_else(|| stop_signal?.parse().ok())
            .or_else(|| daemon_hints::stop_signal(known?))
            .unwrap_or(StopSignal::TERM);
        Stop { signal, grace: spec.stop_grace, programs }
    }

    /// Whether the monitor has written an exit status.
    pub(crate) fn has_exit_status(&self, id: InstanceId) -> bool {
        self.paths(id).exit.exists()
    }

    /// Ends an instance and removes everything of its last run except the log.
    ///
    /// # Errors
    /// Something could not be removed. Retry.
    pub(crate) async fn remove(&self, id: InstanceId) -> Result<(), ToolError> {
        let name = id.to_string();
        let state = self.paths.runtime.join(&name);
        if state.exists()
            && let Err(error) = self.runc(&["delete", "--force", &name]).await
        {
            tracing::debug!(instance = %id, %error, "runc delete");
        }
        kill_processes(&self.cgroups, id).await;
        // runc cannot remove a damaged state, for example after a power cut.
        rootfs::remove_tree(&state).map_err(|error| ToolError::new("runtime state", &error))?;
        self.cgroups.remove(id).map_err(|error| ToolError::new("control group", &error))?;
        veth::disconnect(&self.tools, id).await?;
        let own = self.paths(id);
        rootfs::unmount(&own.secrets).map_err(|error| ToolError::new("secrets", &error))?;
        rootfs::unmount(&own.root).map_err(|error| ToolError::new("unmount", &error))?;
        self.shares.release(&own).await.map_err(|error| ToolError::new("scratch space", &error))?;
        let left = own.scratch_before.into_iter().chain([own.root, own.bundle]).collect();
        rootfs::remove_trees(left).await.map_err(|error| ToolError::new("scratch layer", &error))
    }

    /// Removes the control group and the network of this agent if it has no instances. Returns whether it has none.
    pub(crate) async fn clean_up(&self) -> bool {
        self.remove_one_offs().await;
        self.cgroups.remove_parent();
        let is_empty = self.on_disk().is_ok_and(|instances| instances.is_empty());
        if is_empty {
            self.network.remove().await;
        }
        is_empty
    }

    /// Removes an instance completely. Its output is archived.
    ///
    /// # Errors
    /// Something could not be removed. Retry.
    pub(crate) async fn collect(&self, id: InstanceId) -> Result<(), ToolError> {
        self.remove(id).await?;
        if let Some(started) = self.started_with(id) {
            veth::remove_route(&self.tools, started.spec.address).await;
        }
        let logs = Arc::clone(&self.logs);
        let archived = tokio::task::spawn_blocking(move || logs.archive(id, SystemClock.now())).await;
        if let Ok(Err(error)) = archived {
            tracing::warn!(instance = %id, %error, "its output cannot be archived");
        }
        let removed = rootfs::remove_trees(vec![self.paths(id).dir]).await;
        removed.map_err(|error| ToolError::new("instance directory", &error))?;
        self.network.addresses.release(id);
        Ok(())
    }
}

/// Kills all processes of the control group and waits until it is empty, for a limited time.
pub(super) async fn kill_processes(cgroups: &Cgroups, id: InstanceId) {
    let kill = async {
        loop {
            let left = cgroups.processes(id);
            if left.is_empty() {
                return;
            }
            // Zero stands for a process of another namespace; kill(0) would signal our own group.
            for pid in left.into_iter().filter(|pid| *pid > 1).filter_map(Pid::from_raw) {
                let _ = rustix::process::kill_process(pid, Signal::KILL);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let _ = tokio::time::timeout(AGENT_COMMAND_TIMEOUT.into(), kill).await;
}

fn secrets_failed(error: &io::Error) -> StartError {
    StartError::new(Reason::SecretsInjectionFailed, &format!("the secrets file cannot be provided: {error}"))
}

/// The entry point of the image, if the command of the manifest replaces it.
fn replaced<'a>(spec: &InstanceSpec, image: &'a UnpackedImage) -> &'a [String] {
    if spec.command.is_empty() { &[] } else { &image.config.entrypoint }
}

/// Names of the main program of an instance: process 1 or, if that is an init, its first child.
fn programs(pid: i32) -> Vec<String> {
    let file_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let program = |pid: i32| {
        let path = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        path.to_string_lossy().into_owned()
    };
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let first_child = children.split_whitespace().next().and_then(|child| child.parse().ok());
    let own = program(pid);
    let main = first_child.filter(|_| spec::is_init(&own) || own == spec::INIT).unwrap_or(pid);
    let line = std::fs::read(format!("/proc/{main}/cmdline")).unwrap_or_default();
    let words = line.split(|byte| *byte == 0).take(2).map(|word| String::from_utf8_lossy(word).into_owned());
    // Some programs write a title over their arguments: "gunicorn: master [shop]".
    let words = words.map(|word| file_name(word.split([':', ' ']).next().unwrap_or_default()));
    std::iter::once(file_name(&program(main))).chain(words).collect()
}

/// The highest possible limit of open files: the kernel's maximum if the agent may raise limits, else its own limit.
fn max_open_files() -> u64 {
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let can_raise = rustix::thread::capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(rustix::thread::CapabilitySet::SYS_RESOURCE));
    let all = std::fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
    if can_raise { all.unwrap_or(own) } else { own }
}
