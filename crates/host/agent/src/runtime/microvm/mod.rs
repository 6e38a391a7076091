//! The runtime of microVMs: QEMU's `microvm` with our own init. See `docs/internals/isolation.md`.
//!
//! QEMU runs in a container beside a shim, which has the output, signals and exit code of the app. So the monitor, the
//! control group, the network, adoption and removal are those of [`Containers`]. What the host cannot see of a guest
//! comes from the status that the shim stores, or through a request. Instances without `microvm` are passed on as they
//! are.

mod channel;
mod machine;
mod support;

pub(crate) use support::Hypervisor;
pub use support::MicroVmConfig;

use super::{
    Containers, Created, Exec, Execution, Exit, Frozen, InstanceAddresses, Namespace, Parts, Ports, Runtime,
    Runtimes, StartError, Transport, Usage, admission::Reserve, container::Stop, exit_reason,
    one_off::OneOffs,
};
use async_trait::async_trait;
use holdfast_agent_host::{
    cgroup::MemoryNeed,
    command::{ToolError, detail},
    pidfd::Process,
    start_and_reconcile_limits::AGENT_STARTS,
    tenant::{Tenant, TenantPool},
};
use holdfast_agent_images::{ImageStore, UnpackedImage};
use holdfast_api::exec::Size;
use holdfast_guest::{
    protocol::{self, Cause, Failure, Request, Space, Status},
    shared::layer::Finding,
    shim,
};
use holdfast_types::{
    ByteSize, InstanceId, InstanceNote, NoteKind, StopSignal, VolumeId,
    plan::{InstanceSpec, Reason},
};
use machine::Machine;
use rustix::fs::{Mode, OFlags};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};

/// Between looks whether a guest has started its app.
const BOOT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// What the shim's own timeouts get to take effect.
const SHIM_MARGIN: Duration = Duration::from_secs(10);
/// How long a guest may take to write out and freeze a volume.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(300);
/// A guest with less room than this on its scratch disk counts as full.
const SCRATCH_FULL_BYTES: u64 = 4 << 20;

/// Runs instances in microVMs, or in containers if they do not ask for one.
#[derive(Clone)]
pub(crate) struct MicroVms {
    containers: Containers,
    hypervisor: Arc<Hypervisor>,
    images: ImageStore,
    /// Limits concurrent boots, so that each ends in time on a host that starts many.
    boots: TenantPool,
}

impl MicroVms {
    /// Takes over the limits of instances that already run, and removes the one-off commands of an earlier agent.
    pub(crate) async fn open(
        containers: Containers,
        config: MicroVmConfig,
        images: ImageStore,
        reserve: Arc<Reserve>,
    ) -> Runtimes {
        let hypervisor = Arc::new(Hypervisor::new(config));
        let apart = containers.open();
        let boots = TenantPool::new("booting microVMs", AGENT_STARTS);
        let instances = Self { containers, hypervisor: Arc::clone(&hypervisor), images, boots };
        let paths = apart.paths.clone();
        let one_offs = OneOffs {
            runtime: Arc::new(Self { containers: apart, ..instances.clone() }),
            paths,
            hypervisor,
            reserve,
        };
        one_offs.remove_all().await;
        Runtimes { instances: Arc::new(instances), one_offs }
    }

    fn tmpfs_path(&self, id: InstanceId, name: &str) -> PathBuf {
        self.containers.paths.instance(id).secrets.join(name)
    }

    /// The status of a guest; `None` for a container. QEMU can write to its directory, so the file is not trusted.
    fn status(&self, id: InstanceId) -> Option<Status> {
        if let Ok(container) = self.containers.get(id) {
            let has_guest = *container
                .has_guest
                .get_or_init(|| self.tmpfs_path(id, machine::SHIM_DIR).try_exists().unwrap_or(true));
            if !has_guest {
                return None;
            }
        }

        let dir = self.tmpfs_path(id, machine::SHIM_DIR);
        if dir.exists() { Some(read_status(&dir).unwrap_or_default()) } else { None }
    }

    /// The shim and the network namespace of a guest whose app has started. The jobs of volumes ask before it is adopted.
    fn link(&self, id: InstanceId, status: &Status) -> io::Result<(Process, Namespace)> {
        let process = self.containers.hold(id)?;
        let namespace = Namespace::of(process.pid())?;
        // Checked after it is opened: the id of a process that has ended may be that of another.
        if process.has_ended() {
            Err(io::ErrorKind::NotFound.into())
        } else if status.is_started {
            Ok((process, namespace))
        } else {
            Err(io::Error::other("the instance is starting; try again"))
        }
    }

    /// Waits until a guest has started its app, or has ended.
    async fn wait_for_boot(&self, id: InstanceId) -> Result<Status, Failure> {
        let process = self.containers.hold(id).ok();
        let boot = async {
            loop {
                let has_ended = match &process {
                    Some(process) => timeout(BOOT_POLL_INTERVAL, process.ended()).await.is_ok(),
                    None => true,
                };
                match self.status(id).unwrap_or_default() {
                    status @ Status { is_started: true, .. } => return Ok(status),
                    Status { failure: Some(failure), .. } => return Err(failure),
                    _ if has_ended => {
                        return Err(io::Error::other("its microVM has ended while it booted").into());
                    }
                    _ => {}
                }
            }
        };
        timeout(shim::BOOT_TIMEOUT + SHIM_MARGIN, boot).await.map_err(io::Error::from)?
    }

    /// The guest that has a volume.
    fn writer(&self, volume: VolumeId) -> Option<(InstanceId, Status)> {
        let all = self.containers.paths.on_disk().ok()?.into_iter();
        all.filter(|id| self.containers.is_writer(*id, volume)).find_map(|id| Some((id, self.status(id)?)))
    }

    /// Sends a signal to the app of a guest.
    fn signal(&self, id: InstanceId, signal: StopSignal) {
        let kill = shim::KILL.to_string().parse().expect("it is a signal");
        if let Ok(container) = self.containers.get(id) {
            container.process.signal(if signal == StopSignal::KILL { kill } else { signal });
        }
    }
}

fn read_status(shim_dir: &Path) -> Option<Status> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(shim_dir.join(shim::STATUS), flags, Mode::empty()).ok()?;
    let mut bytes = Vec::new();
    File::from(file).take(2 * protocol::FROM_GUEST_BYTES as u64).read_to_end(&mut bytes).ok()?;
    Status::parse(&bytes)
}

const fn reason(cause: Cause) -> Reason {
    match cause {
        Cause::Panic => Reason::GuestPanicked,
        Cause::Hang => Reason::GuestHung,
        Cause::Killed => Reason::Killed,
        Cause::DamagedVolume => Reason::VolumeDamaged,
        Cause::Volume => Reason::VolumeUnavailable,
        Cause::RootDisk | Cause::Other => Reason::RuntimeFailed,
    }
}

#[async_trait]
impl Runtime for MicroVms {
    async fn list(&self) -> Result<BTreeMap<InstanceId, bool>, ToolError> {
        self.containers.list().await
    }

    async fn prepare(&self, spec: &InstanceSpec, image: &Arc<UnpackedImage>) -> Result<(), StartError> {
        let Some(microvm) = spec.microvm else { return Ok(()) };
        self.hypervisor.admit(microvm).await?;
        if image.layers == [self.hypervisor.tools()] {
            return Ok(());
        }
        Ok(self.images.for_tenant(Tenant::of(spec)).ensure_disk(&spec.image, image).await?)
    }

    async fn create(&self, id: InstanceId, parts: Parts) -> Result<Created, StartError> {
        if parts.spec.microvm.is_none() {
            return self.containers.create(id, parts).await;
        }

        // Holdfast's own tools run from a built-in image. One of them is the probe that finds out whether this host
        // supports microVMs. The probe skips `prepare`, which fails until that support is known.
        let is_tool = parts.image.layers == [self.hypervisor.tools()];
        let is_probe = is_tool && id == support::PROBE;
        if !is_probe {
            self.prepare(&parts.spec, &parts.image).await?;
        }

        let machine = Machine {
            hypervisor: Arc::clone(&self.hypervisor),
            paths: self.containers.paths.instance(id),
            spec: Arc::clone(&parts.spec),
            image: Arc::clone(&parts.image),
            keep: parts.keep,
            sources: parts.sources.clone(),
            volumes: parts.volumes.clone(),
            config: parts.config.clone(),
            network: parts.network,
            is_tool,
        };
        let created =
            self.containers.create_wrapped(id, parts, |config, user| machine.wrap(config, user)).await?;

        // Create the guest's tap interfaces in the container's network namespace.
        let namespace = self.namespace(id).map_err(|error| StartError::io("its process", &error))?;
        let taps = self.containers.tools.ip_in_namespace(namespace.pid(), &machine::taps()).await;
        taps.map_err(|error| StartError::new(Reason::NetworkFailed, &error))?;
        Ok(created)
    }

    async fn start(&self, id: InstanceId, spec: &InstanceSpec) -> Result<(), StartError> {
        if spec.microvm.is_none() {
            return self.containers.start(id, spec).await;
        }

        // Load the rules that forward traffic between the container's interface and the guest.
        let rules = self.tmpfs_path(id, machine::RULES);
        let tools = &self.containers.tools;
        if rules.exists() {
            let namespace = self.namespace(id).map_err(|error| StartError::io("its process", &error))?;
            let nft = [&*tools.nft.to_string_lossy(), "-f", &rules.to_string_lossy()];
            let loaded = tools.in_namespace(namespace.pid(), &nft, "").await;
            loaded.map_err(|error| StartError::new(Reason::NetworkFailed, &error))?;

            // Flush the host's neighbor cache, which still maps the guest's addresses to the container's MAC address.
            let flushed =
                tools.ip(&format!("neigh flush dev {}\n", holdfast_agent_network::veth::host_end(id))).await;
            flushed.map_err(|error| StartError::new(Reason::NetworkFailed, &error))?;
        }

        let tenant = Tenant::of(spec);
        let _turn = self.boots.take(tenant.holders()).await;
        self.containers.start(id, spec).await?;

        // The program of an attached run starts only when its client has connected, so there is no boot to wait for.
        if spec.attached().is_some() {
            return Ok(());
        }

        let Err(Failure { cause, text }) = self.wait_for_boot(id).await else { return Ok(()) };
        if cause == Cause::RootDisk
            && let Some(image) = self.images.cached(&spec.image.digest)
        {
            // Delete the damaged root disk, so that the next start rebuilds it.
            let _ = std::fs::remove_file(&image.disk);
        }
        Err(StartError::new(reason(cause), &text))
    }

    fn adopt(&self, id: InstanceId) -> io::Result<()> {
        self.containers.adopt(id)
    }

    async fn wait(&self, id: InstanceId) {
        self.containers.wait(id).await;
    }

    async fn stop(&self, id: InstanceId) -> Option<String> {
        let Some(status) = self.status(id) else { return self.containers.stop(id).await };
        let container = self.containers.get(id).ok()?;
        let Stop { signal, grace, programs } = self.containers.stop_settings(id, status.sample.programs);
        container.is_stopped.store(true, Relaxed);
        self.signal(id, signal);
        if timeout(grace.into(), self.wait(id)).await.is_err() {
            self.kill(id).await;
            // With any other exit code the app had ended in time, and the guest was still writing out its volumes.
            let was_killed =
                container.exit_code().await.is_none_or(|code| code.signal() == Some(libc::SIGKILL));
            return was_killed.then(|| exit_reason::killed_after_grace(&programs, signal, grace));
        }
        exit_reason::cut_off(&programs, &self.status(id)?.sample.survivors, signal).map(|text| detail(&text))
    }

    async fn kill(&self, id: InstanceId) {
        // What a killed app has written is still kept, as in a container.
        if self.status(id).is_some_and(|status| status.is_started) {
            self.signal(id, StopSignal::KILL);
            let _or_it_is_killed_now = timeout(shim::SILENCE_TIMEOUT + SHIM_MARGIN, self.wait(id)).await;
        }
        self.containers.kill(id).await;
    }

    fn has_exit_code(&self, id: InstanceId) -> bool {
        self.containers.has_exit_code(id)
    }

    async fn exit(&self, id: InstanceId, survived: u64) -> Exit {
        let Some(Status { failure, sample, .. }) = self.status(id) else {
            return self.containers.exit(id, survived).await;
        };
        let exit = self.containers.exit_with(id, survived, sample.oom_kills, &sample.survivors).await;
        match failure {
            // Also if the host has killed it for memory: that would be our fault, and not the app's.
            Some(Failure { cause, text }) => Exit { reason: reason(cause), detail: text, ..exit },
            None => Exit { detail: detail(&exit.detail), ..exit },
        }
    }

    async fn remove(&self, id: InstanceId) -> Result<(), ToolError> {
        self.containers.remove(id).await
    }

    async fn remove_layer(&self, id: InstanceId) -> Result<(), ToolError> {
        self.containers.remove_layer(id).await
    }

    fn mark_ready(&self, id: InstanceId) {
        let Some(status) = self.status(id) else { return self.containers.mark_ready(id) };
        let link = self.link(id, &status);
        tokio::spawn(async move {
            let told = async { timeout(SHIM_MARGIN, channel::open(&link?.1, &Request::Ready)).await? };
            if let Err(error) = told.await {
                tracing::debug!(instance = %id, %error, "cannot tell the guest that its app is ready");
            }
        });
    }

    fn find_data(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        image: Option<&UnpackedImage>,
    ) -> Option<Vec<Finding>> {
        match spec.microvm {
            Some(_) => self.status(id)?.sample.data,
            None => self.containers.find_data(id, spec, image),
        }
    }

    async fn exec(&self, id: InstanceId, exec: Exec<'_>) -> io::Result<Box<dyn Execution>> {
        let Some(status) = self.status(id) else { return self.containers.exec(id, exec).await };
        let (process, link) = self.link(id, &status)?;
        Ok(Box::new(channel::GuestExec::start(process, &link, exec).await?))
    }

    async fn attach(&self, id: InstanceId, size: Option<Size>) -> io::Result<Box<dyn Execution>> {
        self.containers.attach(id, size).await
    }

    fn is_exec_running(&self, id: InstanceId, name: &str) -> bool {
        match self.status(id) {
            Some(status) => status.sample.commands.contains(name) && self.has_processes(id),
            None => self.containers.is_exec_running(id, name),
        }
    }

    fn namespace(&self, id: InstanceId) -> io::Result<Namespace> {
        self.containers.namespace(id)
    }

    async fn connect(&self, id: InstanceId, to: SocketAddr) -> io::Result<TcpStream> {
        let Some(status) = self.status(id) else { return self.containers.connect(id, to).await };
        let (_, link) = self.link(id, &status)?;
        channel::open(&link, &Request::Connect(to)).await
    }

    fn listening(&self, id: InstanceId, own: InstanceAddresses, transport: Transport) -> io::Result<Ports> {
        let Some(Status { sample, .. }) = self.status(id) else {
            return self.containers.listening(id, own, transport);
        };
        let tcp = if transport != Transport::Udp { &sample.tcp[..] } else { &[] };
        let udp = if transport != Transport::Tcp { &sample.udp[..] } else { &[] };
        self.containers.get(id).map(|_| Ports::of_rows(tcp, udp, own))
    }

    fn usage(&self, id: InstanceId) -> Usage {
        let of_host = self.containers.usage(id);
        let Some(Status { sample, .. }) = self.status(id) else { return of_host };
        let [memory, scratch] = [sample.memory, sample.scratch.used].map(ByteSize::from_bytes);
        let need = MemoryNeed { needed: ByteSize::from_bytes(sample.needed_memory), ..MemoryNeed::default() };
        Usage { memory, need, scratch, oom_kills: sample.oom_kills, ..of_host }
    }

    fn memory_limit(&self, id: InstanceId) -> Option<ByteSize> {
        self.containers.memory_limit(id)
    }

    fn set_memory_limit(&self, id: InstanceId, limit: ByteSize) -> io::Result<()> {
        self.containers.set_memory_limit(id, limit)
    }

    fn cpu_time(&self, id: InstanceId) -> Duration {
        self.containers.cpu_time(id)
    }

    fn has_processes(&self, id: InstanceId) -> bool {
        self.containers.has_processes(id)
    }

    fn has_writer(&self, volume: VolumeId) -> bool {
        self.containers.has_writer(volume)
    }

    fn has_exclusive_writer(&self, volume: VolumeId) -> bool {
        self.containers.has_exclusive_writer(volume)
    }

    async fn freeze(&self, volume: VolumeId) -> io::Result<Frozen> {
        let Some((id, _)) = self.writer(volume) else { return Ok(None) };
        let request = Request::Freeze(volume.to_string());
        let freeze = async {
            let status = self.wait_for_boot(id).await.map_err(io::Error::other)?;
            let (process, link) = self.link(id, &status)?;
            // A guest that has ended closes nothing, and the next release waits for this snapshot.
            tokio::select! {
                frozen = channel::open(&link, &request) => frozen.map(Some),
                () = process.ended() => Ok::<Frozen, io::Error>(None),
            }
        };
        match timeout(FREEZE_TIMEOUT, freeze).await.unwrap_or_else(|late| Err(late.into())) {
            Err(_) if !self.has_processes(id) => Ok(None),
            frozen => frozen,
        }
    }

    fn volume_space(&self, volume: VolumeId) -> Option<Space> {
        let (_, mut status) = self.writer(volume)?;
        status.sample.volumes.remove(&volume.to_string())
    }

    fn start_notes(&self, id: InstanceId) -> Vec<String> {
        let mut notes = Vec::new();
        if self.tmpfs_path(id, machine::EMULATED).exists() {
            notes.push("its microVM is emulated: that is slow, and promises no isolation".to_owned());
        }
        notes.extend(self.containers.start_notes(id));
        notes
    }

    fn limit_notes(&self, id: InstanceId) -> Vec<InstanceNote> {
        let scratch = self.status(id).map(|status| status.sample.scratch);
        let mut notes = Vec::new();
        if scratch.is_some_and(|space| space.free < SCRATCH_FULL_BYTES.min(space.used)) {
            let text = "its scratch space is full; delete files, or write them to a volume";
            notes.push(InstanceNote::new(NoteKind::ScratchFull, text));
        }
        notes.extend(self.containers.limit_notes(id));
        notes
    }

    fn balance(&self) -> Vec<InstanceId> {
        self.containers.balance()
    }

    fn clean_up(&self) {
        self.containers.clean_up();
    }
}
