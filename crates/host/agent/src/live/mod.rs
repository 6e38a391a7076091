//! Tests with the real runtime: they need root, `runc`, `conmon`, `ip`, `nsenter` and a static
//! `busybox`, and fail where one is missing.

/// Waits until this expression, which may contain `.await`, is true.
macro_rules! eventually {
    ($what:expr, $condition:expr) => {
        let start = Instant::now();
        while !$condition {
            assert!(start.elapsed() < TIMEOUT, "never: {}", $what);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
}

mod config;
mod conformance;
mod disk;
mod firewall;
mod instance;
mod logs;
mod microvms;
mod moves;
mod network;
mod probe;
mod processes;
mod recovery;
mod registry;
mod secrets;
mod services;
mod user_namespaces;
mod volume_jobs;
mod volumes;

use crate::{agent::Agent, config::Config, control_link::ControlLink, fixtures};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use holdfast_agent_host::{cleanup::unmount, paths::AgentPaths};
use holdfast_api::{ClientError, LeaseAnswer, LogsAsk, NodeMessage, NodeRegistry, NodeSecrets};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, Generation, InstanceId, Timestamp, VolumeId,
    manifest::{Health, HealthKind},
    plan::{Change, Desired, InstancePlan, InstanceSpec, Lease, NodePlan, PinnedImage, Reason, Transition},
    volume::{BackupStore, RepositoryAccess, VolumePlan, VolumeReport},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

/// The timeout of conditions that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(20);

static NUMBERS: AtomicU64 = AtomicU64::new(1);

/// A number that no other test instance on this machine has.
fn number() -> u128 {
    let own = u128::from(NUMBERS.fetch_add(1, Ordering::Relaxed));
    u128::from(std::process::id()) << 32 | own
}

/// A control plane in memory that can be disconnected.
#[derive(Default)]
struct Control {
    plan: watch::Sender<Option<NodePlan>>,
    log_requests: watch::Sender<Option<LogsAsk>>,
    answers: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// Requests whose response has ended.
    answered: Mutex<BTreeSet<u64>>,
    reports: Mutex<BTreeMap<InstanceId, Vec<Transition>>>,
    leases: Mutex<Vec<Lease>>,
    is_gone: AtomicBool,
    /// By version. Others are unknown.
    secrets: Mutex<BTreeMap<u32, NodeSecrets>>,
    config: Arc<config::FakeConfig>,
    /// The volumes of the next plan.
    planned_volumes: Mutex<BTreeMap<VolumeId, VolumePlan>>,
    /// The newest report of each volume.
    volumes: Mutex<BTreeMap<VolumeId, VolumeReport>>,
    store: Mutex<Option<BackupStore>>,
    /// The announced addresses of its servers.
    servers: Vec<String>,
}

fn unreachable(why: &str) -> ClientError {
    ClientError::not_sent("test", why)
}

impl Control {
    fn check(&self) -> Result<(), ClientError> {
        if self.is_gone.load(Ordering::Relaxed) { Err(unreachable("gone")) } else { Ok(()) }
    }

    /// The generation of the last plan.
    fn generation(&self) -> u64 {
        self.plan.borrow().as_ref().map_or(0, |plan| plan.generation.get())
    }

    /// Publishes the next plan.
    fn declare(&self, instances: &[&Instance]) {
        self.declare_with(instances, BTreeMap::new());
    }

    /// The same, with the environments that may connect to another one, by the latter.
    fn declare_with(&self, instances: &[&Instance], allowed: BTreeMap<EnvId, BTreeSet<EnvId>>) {
        let planned =
            |one: &&Instance| (one.id, InstancePlan { desired: one.desired, spec: one.spec.clone() });
        let instances: BTreeMap<_, _> = instances.iter().map(planned).collect();
        let volumes = self.planned_volumes.lock().clone();
        let services = holdfast_testkit::plans::services(&instances);
        let plan =
            NodePlan { instances, allowed, services, volumes, ..fixtures::plan(self.generation() + 1, &[]) };
        self.plan.send_replace(Some(plan));
    }

    fn seen(&self, id: InstanceId) -> Vec<Change> {
        let reports = self.reports.lock();
        reports.get(&id).into_iter().flatten().map(|report| report.change.clone()).collect()
    }

    fn count(&self, id: InstanceId, wanted: impl Fn(&Change) -> bool) -> usize {
        self.seen(id).iter().filter(|change| wanted(change)).count()
    }

    async fn wait_for(&self, id: InstanceId, what: &str, wanted: impl Fn(&Change) -> bool) -> Change {
        let start = Instant::now();
        loop {
            if let Some(found) = self.seen(id).into_iter().find(&wanted) {
                return found;
            }
            assert!(start.elapsed() < TIMEOUT, "{id} never was {what}; it was {:#?}", self.seen(id));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn wait_crashed(&self, id: InstanceId) -> Change {
        self.wait_for(id, "crashed", |change| matches!(change, Change::Crashed { .. })).await
    }

    /// Waits for a report that the instance is or was waiting for this reason.
    async fn wait_blocked(&self, id: InstanceId, wanted: Reason) -> Change {
        let is_wanted =
            |change: &Change| matches!(change, Change::Waiting { reason, .. } if *reason == wanted);
        self.wait_for(id, &format!("waiting with {wanted}"), is_wanted).await
    }

    /// Waits until the last lease meets a condition.
    async fn wait_lease(&self, what: &str, wanted: impl Fn(&Lease) -> bool) {
        wait_until(what, || self.leases.lock().last().is_some_and(&wanted)).await;
    }

    async fn wait_plan_stored(&self) {
        self.wait_lease("the plan is stored", |lease| lease.generation.get() == self.generation()).await;
    }

    async fn wait_adopted(&self, id: InstanceId) {
        wait_until("it is adopted", || self.leases.lock().iter().any(|lease| lease.running == [id])).await;
    }

    async fn wait_collected(&self, id: InstanceId) {
        self.wait_for(id, "collected", |change| *change == Change::Collected).await;
    }

    async fn wait_ready(&self, id: InstanceId) {
        self.wait_for(id, "ready", |change| *change == Change::Ready).await;
    }
}

#[async_trait]
impl ControlLink for Arc<Control> {
    async fn stream(
        &self,
        held: holdfast_types::plan_lineage::PlanVersion,
    ) -> Result<BoxStream<'static, Result<NodeMessage, ClientError>>, ClientError> {
        self.check()?;
        let plans = tokio_stream(self.plan.subscribe()).filter_map(move |plan| async move {
            plan.filter(|plan| plan.generation > held.generation)
                .map(|plan| Ok(NodeMessage::Plan(Box::new(plan))))
        });
        let log_requests = tokio_stream(self.log_requests.subscribe())
            .filter_map(|request| async move { request.map(|request| Ok(NodeMessage::Logs(request))) });
        Ok(futures_util::stream::select(plans.boxed(), log_requests.boxed()).boxed())
    }

    async fn renew(
        &self,
        lease: &Lease,
        _: Option<holdfast_api::graphs::HostUsage>,
    ) -> Result<LeaseAnswer, ClientError> {
        self.check()?;
        self.leases.lock().push(lease.clone());
        Ok(LeaseAnswer {
            generation: Generation::ZERO,
            server_time: Timestamp::ZERO,
            cluster: "test".into(),
            servers: Vec::new(),
            reserved: None,
            server_names: None,
            console_host: None,
            instance_sources: None,
            instance_sources_digest: None,
            wants_answers: false,
            wants_data: true,
            purged: Default::default(),
            renew_in: None,
            installer: Default::default(),
        })
    }

    async fn report(&self, transitions: &[Transition]) -> Result<BTreeMap<InstanceId, u64>, ClientError> {
        self.check()?;
        let mut reports = self.reports.lock();
        let mut accepted = BTreeMap::new();
        for report in transitions {
            let known = reports.entry(report.instance).or_default();
            let newest = known.last().map_or(0, |last| last.sequence);
            if report.sequence > newest {
                known.push(report.clone());
            }
            accepted.insert(report.instance, newest.max(report.sequence));
        }
        Ok(accepted)
    }

    async fn report_volumes(&self, reports: &BTreeMap<VolumeId, VolumeReport>) -> Result<(), ClientError> {
        self.check()?;
        let mut known = self.volumes.lock();
        for (id, report) in reports {
            if known.get(id).is_none_or(|last| last.sequence < report.sequence) {
                known.insert(*id, report.clone());
            }
        }
        Ok(())
    }

    async fn backup_store(&self, volume: VolumeId) -> Result<Option<RepositoryAccess>, ClientError> {
        self.check()?;
        let backups = self.volumes.lock().get(&volume).map(|it| it.backups.clone()).unwrap_or_default();
        let store = self.store.lock().clone();
        Ok(store.map(|BackupStore { url, password, variables }| RepositoryAccess {
            repository: BackupStore::repository(&url, volume),
            source_passwords: vec!["a former password".into(), password.clone()],
            password,
            variables,
            recorded: backups.into_iter().map(|backup| backup.id).collect(),
            earlier: Vec::new(),
        }))
    }

    async fn secrets(&self, _: EnvId, version: u32) -> Result<NodeSecrets, ClientError> {
        self.check()?;
        let known = self.secrets.lock().get(&version).cloned();
        known.ok_or_else(|| unreachable(&format!("version {version} does not exist")))
    }

    async fn registry_login(&self, _: EnvId, _: &str) -> Result<NodeRegistry, ClientError> {
        self.check()?;
        Ok(NodeRegistry::default())
    }

    async fn answer_logs(
        &self,
        request_id: u64,
        mut text: BoxStream<'static, Bytes>,
    ) -> Result<(), ClientError> {
        while let Some(bytes) = text.next().await {
            self.answers.lock().entry(request_id).or_default().extend_from_slice(&bytes);
        }
        self.answered.lock().insert(request_id);
        Ok(())
    }

    fn servers(&self) -> Vec<String> {
        self.servers.clone()
    }

    fn config(
        &self,
        _: &holdfast_types::Name,
        _: &holdfast_types::NamespacePath,
    ) -> Vec<Arc<dyn holdfast_client::Server>> {
        vec![Arc::new(config::FakeConfigServer(Arc::clone(&self.config)))]
    }
}

/// The current value of a watch and every new one, until its sender is dropped.
fn tokio_stream<T: Clone + Send + Sync + 'static>(receiver: watch::Receiver<T>) -> BoxStream<'static, T> {
    futures_util::stream::unfold((receiver, true), |(mut receiver, first)| async move {
        if !first {
            receiver.changed().await.ok()?;
        }
        let value = receiver.borrow_and_update().clone();
        Some((value, (receiver, false)))
    })
    .boxed()
}

/// A host: a data directory, an image, and an agent. Removes everything when dropped.
struct Host {
    dir: tempfile::TempDir,
    control: Arc<Control>,
    agent: Option<(JoinHandle<()>, CancellationToken)>,
    metrics: Option<std::net::SocketAddr>,
    /// The address on which the agent serves metrics.
    metrics_wanted: std::net::SocketAddr,
    /// Edges on other machines.
    edges: Vec<std::net::Ipv6Addr>,
    /// Services of the host that instances may connect to.
    services: Vec<std::net::SocketAddr>,
    /// The IPv4 addresses of its instances.
    range: Option<ipnet::Ipv4Net>,
    small_disk: Option<SmallDisk>,
    microvms: crate::MicroVmConfig,
    without_user_namespaces: crate::WithoutUserNamespaces,
}

/// A small file system over a host's data directory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: PathBuf) -> Self {
        std::fs::create_dir_all(&at).expect("a directory");
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("tmpfs", &at, "tmpfs", flags, c"size=64m").expect("a tmpfs");
        Self(at)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let bin = dir.path().join("image/bin");
        std::fs::create_dir_all(&bin).expect("the image");
        std::fs::copy("/bin/busybox", bin.join("busybox")).expect("busybox-static is installed");
        let tools = "cat chmod date dd env grep head httpd id ip mkdir mknod mount rm seq sh sleep stat stty tail touch";
        for name in tools.split(' ') {
            std::os::unix::fs::symlink("busybox", bin.join(name)).expect("a link");
        }
        Self {
            dir,
            control: Arc::new(Control::default()),
            agent: None,
            metrics: None,
            metrics_wanted: "127.0.0.1:0".parse().expect("an address"),
            edges: Vec::new(),
            services: Vec::new(),
            range: None,
            small_disk: None,
            microvms: microvms::config(),
            without_user_namespaces: crate::WithoutUserNamespaces::Refuse,
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn paths(&self) -> AgentPaths {
        AgentPaths::new(&self.data())
    }

    async fn make(&self) -> Result<Agent, crate::StartError> {
        let config = Config {
            data_dir: self.data(),
            node: fixtures::NODE,
            cluster: "test".into(),
            metrics: Some(self.metrics_wanted),
            capacity: None,
            job_memory: None,
            edges: self.edges.clone(),
            services: self.services.clone(),
            preview_networks: Vec::new(),
            instance_range: self.range,
            registries: holdfast_egress::Policy::default().into(),
            logs_to: Vec::new(),
            program: None,
            builds: None,
            without_user_namespaces: self.without_user_namespaces,
            microvms: self.microvms.clone(),
        };
        self.add_image();
        Agent::start(config, Arc::new(holdfast_os::RealDisk), Arc::new(Arc::clone(&self.control))).await
    }

    /// Adds the directory `image` to the image cache, as an image with one layer.
    fn add_image(&self) {
        let digest = fixtures::spec(1).image.digest;
        let images = &self.paths().images;
        let layer = images.join("layers").join(digest.hex());
        if !exists(&layer) {
            std::fs::create_dir_all(&layer).expect("made");
            std::os::unix::fs::symlink(self.dir.path().join("image"), layer.join("diff")).expect("a link");
            let size = ByteSize::from_mib(1);
            let marker = serde_json::json!({
                "version": 1, "chain": digest, "unpacked": size, "entries": 0, "disk": size, "is_opaque": true
            });
            std::fs::write(layer.join("complete"), marker.to_string()).expect("written");
        }
        let records = images.join("records");
        if !exists(&records.join(digest.hex())) {
            let record = serde_json::json!({
                "version": 1, "reference": "-", "digest": digest, "layers": [digest], "origins": [],
                "config": holdfast_agent_images::ImageConfig::default()
            });
            std::fs::create_dir_all(&records).expect("made");
            std::fs::write(records.join(digest.hex()), record.to_string()).expect("written");
        }
    }

    async fn start_agent(&mut self) {
        let agent = self.make().await.expect("the agent starts");
        self.metrics = agent.metrics_address();
        let token = CancellationToken::new();
        self.agent = Some((tokio::spawn(agent.run(token.clone())), token));
    }

    /// Starts the agent, and waits until these instances are ready.
    async fn start_instances(&mut self, instances: &[&Instance]) {
        self.start_agent().await;
        self.control.declare(instances);
        for instance in instances {
            self.control.wait_ready(instance.id).await;
        }
    }

    async fn stop_agent(&mut self) {
        let (task, token) = self.agent.take().expect("an agent runs");
        token.cancel();
        task.await.expect("a clean stop");
    }

    /// Ends the agent as if it was killed, without any cleanup.
    async fn kill_agent(&mut self) {
        let (task, _) = self.agent.take().expect("an agent runs");
        task.abort();
        let _ = task.await;
    }

    /// The agent's metrics.
    async fn metrics(&self) -> String {
        let address = self.metrics.expect("an agent was started");
        exchange(address, "GET /metrics HTTP/1.1\r\n\r\n").await.expect("metrics are served")
    }

    /// Waits until the log file of an instance contains a text, and returns the file.
    async fn wait_output(&self, id: InstanceId, wanted: &str) -> String {
        let read = || std::fs::read_to_string(self.paths().instance(id).log).unwrap_or_default();
        wait_until(wanted, || read().contains(wanted)).await;
        read()
    }

    /// The process id of an instance, from the runtime.
    fn pid(&self, id: InstanceId) -> i32 {
        let text = std::fs::read_to_string(self.paths().instance(id).bundle.join("pid")).expect("a pid file");
        text.trim().parse().expect("a pid")
    }

    /// Kills all processes of an instance, the monitor first, as a power failure would.
    fn cut_power(&self, id: InstanceId) {
        processes_with(&id.to_string()).into_iter().for_each(kill);
        kill(self.pid(id));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.agent {
            task.abort();
        }
        let paths = self.paths();
        let names = std::fs::read_dir(&paths.instances)
            .map(|all| all.flatten().collect())
            .unwrap_or_else(|_| Vec::new());
        let cgroups = holdfast_agent_host::cgroup::Cgroups::detect(paths.name.clone()).ok();
        for id in names.iter().filter_map(|name| name.file_name().to_str()?.parse::<InstanceId>().ok()) {
            processes_with(&id.to_string()).into_iter().for_each(kill);
            run("runc", &["--root", &paths.runtime.to_string_lossy(), "delete", "--force", &id.to_string()]);
            run("ip", &["link", "del", &holdfast_agent_network::veth::host_end(id)]);
            let own = paths.instance(id);
            if let Some(cgroups) = &cgroups {
                cgroups.processes(id).into_iter().for_each(kill);
                let start = Instant::now();
                while cgroups.remove(id).is_err() && start.elapsed() < Duration::from_secs(5) {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
            if let Some(spec) = std::fs::read(&own.spec)
                .ok()
                .and_then(|text| serde_json::from_slice::<holdfast_agent_host::started::Started>(&text).ok())
            {
                run("ip", &["-6", "route", "del", "unreachable", &format!("{}/128", spec.spec.address)]);
            }
            let _ = holdfast_agent_host::cleanup::unmount_all_in(&own.staged_mounts);
            let _ = unmount(&paths.exposed_root(id));
            let _ = unmount(&own.secrets);
            let _ = unmount(&own.root);
            let _ = holdfast_volume_pool::Scratch::remove(&own.disk);
        }
        if let Some(cgroups) = cgroups {
            cgroups.remove_parent();
        }
        for entry in std::fs::read_dir(&paths.one_offs).into_iter().flatten().flatten() {
            let state = paths.runtime.with_file_name("one-offs");
            let name = entry.file_name();
            run("runc", &["--root", &state.to_string_lossy(), "delete", "--force", &name.to_string_lossy()]);
            let _ = ["secrets", "root", "disk"].map(|name| unmount(&entry.path().join(name)));
        }
        let _ = holdfast_volume_pool::release(&paths.pool);
        run("nft", &["delete", "table", "inet", &paths.name]);
        if let Some(realm) = paths.runtime.parent() {
            let _ = std::fs::remove_dir_all(realm);
        }
    }
}

fn run(program: &str, args: &[&str]) {
    let _ = std::process::Command::new(program).args(args).output();
}

fn kill(pid: i32) {
    if let Some(pid) = rustix::process::Pid::from_raw(pid) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

/// Processes whose command line contains this text.
fn processes_with(marker: &str) -> Vec<i32> {
    let all = std::fs::read_dir("/proc").expect("proc is mounted").flatten();
    all.filter_map(|entry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        (String::from_utf8_lossy(&line).contains(marker) && pid != std::process::id() as i32).then_some(pid)
    })
    .collect()
}

/// Whether a process is in this instance.
fn is_in(pid: i32, id: InstanceId) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|text| text.contains(&id.to_string()))
}

/// An instance in a plan.
#[derive(Clone)]
struct Instance {
    id: InstanceId,
    desired: Desired,
    spec: InstanceSpec,
}

impl Instance {
    fn stopped(&self) -> Self {
        Self { desired: Desired::Stopped, ..self.clone() }
    }
}

/// A new instance with its own address that runs this command.
fn command(words: &[&str]) -> Instance {
    let number = number();
    let command = words.iter().map(|word| (*word).to_owned()).collect();
    let spec = InstanceSpec { command, ..fixtures::spec(number) };
    Instance { id: InstanceId::from_u128(number), desired: Desired::Running, spec }
}

fn script(text: &str) -> Instance {
    command(&["/bin/sh", "-c", text])
}

/// A web server on port 8080, probed on `/`.
fn web() -> Instance {
    let mut app = script("mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8080 -h /www");
    app.spec.ports = [("http".parse().expect("a name"), 8080)].into();
    app.spec.health = Some(Health {
        path: Some("/".into()),
        interval: DurationMs::from_ms(100),
        timeout: DurationMs::from_ms(500),
        grace: DurationMs::from_secs(10),
        ..Health::new(HealthKind::Http, Some("http".parse().expect("a name")))
    });
    app
}

fn web_in(env: u128) -> Instance {
    let mut app = web();
    app.spec.env_id = EnvId::from_u128(env);
    app
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    eventually!(what, condition());
}

/// Starts an agent with one ready web server.
async fn host_with_web() -> (Host, InstanceId, Instance) {
    let mut host = Host::new();
    let app = web();
    host.start_instances(&[&app]).await;
    (host, app.id, app)
}

async fn fetch(app: &Instance, path: &str) -> std::io::Result<String> {
    exchange((app.spec.address, 8080).into(), &format!("GET {path} HTTP/1.0\r\n\r\n")).await
}

async fn exchange(address: std::net::SocketAddr, request: &str) -> std::io::Result<String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    Ok(text)
}

fn exists(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok()
}
