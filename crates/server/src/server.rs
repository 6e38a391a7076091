//! Starts and stops a server: the cluster member with its log, the core, the reconcilers and HTTP.

use crate::console_host;
use futures_util::{FutureExt as _, future::BoxFuture};
use holdfast_api::{Fingerprint, ServerAddress};
use holdfast_domain::{Actor, ClusterCommand, Command, NewToken};
use holdfast_egress::Policy;
use holdfast_log::Log;
use holdfast_oci::Registries;
use holdfast_rt::{Clock, Disk, OsRandom, Random, RealDisk, SystemClock};
use holdfast_server_cluster::{
    Cluster, OpenError, RepairProgress, ServeApi, Services, Settings,
    peer::{ApiCertificates, CaError, Identity, host_of},
};
use holdfast_server_core::{
    Answer, Core, Secret, StartError,
    encryption::{Keyring, Source},
    reconciler,
};
use holdfast_server_http::{
    Listener, Options, Pages, can_have_socket, repair_mode,
    serve::{self, Transport},
    sessions::providers,
};
use holdfast_server_services::{
    acme::Acme,
    webhooks::{self, Webhooks},
};
use holdfast_server_storage::{
    audit::Audit,
    backups::{self, Backups},
    graphs::Graphs,
    images::Store,
};
use holdfast_types::{DurationMs, HostName, Name, NodeId, PortRange, Timestamp};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{net::TcpListener, runtime::Handle, task::JoinSet};
use tokio_util::sync::CancellationToken;

/// How long a starting server waits to be elected before it serves its local state.
const ELECTION_WAIT: DurationMs = DurationMs::from_secs(5);

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The address of the HTTP API.
    pub listen: SocketAddr,
    /// Host names by which clients reach servers, besides those in the addresses of members.
    pub server_names: Vec<HostName>,
    /// The console's own host name, which gets a certificate from ACME.
    pub console_host: Option<HostName>,
    /// The first org of a new log.
    pub org: Name,
    /// Automatic backups; none if this server makes none.
    pub backups: Option<backups::Settings>,
    /// Identity providers for logins; none if not configured.
    pub providers: Option<providers::Settings>,
    /// The ports that routes may open.
    pub route_ports: PortRange,
    /// The ranges for prefixes of nodes; by default those that the cluster has recorded.
    pub ranges: holdfast_types::network::Ranges,
    /// Settings of webhook deliveries.
    pub webhooks: webhooks::Settings,
    /// The ACME client; by default off.
    pub acme: Acme,
    /// Which addresses it may connect to for webhooks, images and logins.
    pub egress: Policy,
    /// Image registries.
    pub registries: Registries,
    /// The source of the master key; by default a file in the data directory.
    pub master_key: Option<Source>,
    /// The web console, if enabled.
    pub console: Option<Pages>,
}

impl Config {
    /// [`Self::server_names`], the console's, and the host to which login providers send browsers.
    fn names(&self) -> Vec<HostName> {
        let of_providers =
            self.providers.iter().filter_map(|all| HostName::from_wire(host_of(&all.url)).ok());
        self.server_names.iter().chain(&self.console_host).cloned().chain(of_providers).collect()
    }
}

/// Why a server does not start or has ended.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The log cannot be opened.
    #[error("cannot open the log in {dir}")]
    Log {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: OpenError,
    },
    /// The log cannot be replayed.
    #[error("cannot replay the log in {dir}")]
    Fold {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: StartError,
    },
    /// The address is in use or does not belong to this machine.
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The address can be reached from other machines, and there is no certificate.
    #[error("cannot serve TLS on {address}")]
    Tls {
        address: SocketAddr,
        /// The cause.
        #[source]
        source: CaError,
    },
    /// A new log could not be started, or the first owner token not stored.
    #[error("cannot start a new log: {0}")]
    Begin(String),
    /// A background task has ended unexpectedly. The rest is stopped, because it would only look alive.
    #[error("{part} ended unexpectedly: {why}")]
    Ended {
        /// The task.
        part: &'static str,
        /// The cause.
        why: String,
    },
}

/// A started server.
pub struct Server {
    config: Config,
    core: Core,
    cluster: Cluster,
    address: SocketAddr,
    /// The certificate for clients, and the CA's fingerprint.
    tls: Option<(ApiCertificates, Fingerprint)>,
    owner: Option<Secret>,
    listener: Arc<Listener>,
    writer: Task,
    /// Other members are answered from the start: they may need this one to elect a leader.
    stop_peers: CancellationToken,
}

/// A task that must finish its work before the server ends.
struct Task {
    what: &'static str,
    handle: tokio::task::JoinHandle<()>,
    stop: CancellationToken,
}

impl Task {
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        what: &'static str,
        run: impl FnOnce(CancellationToken) -> F,
    ) -> Self {
        let stop = CancellationToken::new();
        Self { what, handle: tokio::spawn(run(stop.clone())), stop }
    }

    async fn end(mut self) {
        self.stop.cancel();
        if !self.handle.is_finished()
            && let Err(error) = (&mut self.handle).await
        {
            tracing::error!(%error, "{} has failed", self.what);
        }
    }
}

impl Server {
    /// Opens and replays the log, initialises a new one, and listens. Serves nothing yet.
    ///
    /// # Errors
    /// See [`ServerError`].
    pub async fn start(config: Config) -> Result<Self, ServerError> {
        Self::start_unless(config, CancellationToken::new()).await
    }

    /// Starts a server unless `stop` is cancelled: repairing a damaged log may take long. Meanwhile HTTP reports
    /// the progress.
    ///
    /// # Errors
    /// As [`Self::start`]; or it was stopped.
    pub fn start_unless(
        config: Config,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, ServerError>> {
        Box::pin(async move {
            // Bound first, so that no log is initialised by a server that cannot be reached.
            let listen_error = |source| ServerError::Listen { address: config.listen, source };
            let port = TcpListener::bind(config.listen).await.map_err(listen_error)?;
            let address = port.local_addr().map_err(listen_error)?;
            let listener = Arc::new(Listener::with_socket(port).map_err(listen_error)?);
            let cluster = open(&config, address, Arc::clone(&listener), stop).await?;
            let peers = listen_for_members(&cluster).await?;
            let stop_peers = CancellationToken::new();
            if let Some(peers) = peers {
                let cluster = cluster.clone();
                let stop = stop_peers.clone();
                tokio::spawn(async move { cluster.serve(peers, stop).await });
            }
            let begun = match api_tls(&cluster, &config) {
                Ok(tls) => replay_and_bootstrap(&cluster, &config.org, config.master_key.clone())
                    .await
                    .map(|begun| (begun, tls)),
                Err(error) => Err(error),
            };
            match begun {
                Ok(((core, writer, owner), tls)) => {
                    let listens = [Some(address), cluster.settings().listen].into_iter().flatten();
                    let listens = listens.map(|address| address.port()).collect();
                    core.heartbeats().set_ports(listens, config.route_ports);
                    cluster.reserve_names(&core, &config.names());
                    core.heartbeats().set_acme_off(!config.acme.is_on());
                    Ok(Self { config, core, cluster, address, tls, owner, listener, writer, stop_peers })
                }
                Err(error) => {
                    stop_peers.cancel();
                    Err(error)
                }
            }
        })
    }

    /// The address of the HTTP API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The server's URL with its fingerprint, as clients need it.
    pub fn url(&self) -> String {
        url(self.address, self.tls.as_ref().map(|(_, pin)| *pin))
    }

    /// The secret of the first owner token until it was handed over: see [`Server::owner_taken`].
    pub fn first_owner(&self) -> Option<&Secret> {
        self.owner.as_ref()
    }

    /// Deletes the stored secret of the first owner token after it was handed over.
    pub fn owner_taken(data_dir: &Path) -> Result<(), holdfast_rt::DiskError> {
        RealDisk.remove(&data_dir.join(OWNER_FILE))
    }

    /// Whether the log has this token.
    pub fn knows(&self, token: &str) -> bool {
        self.core.state().token_hashes.contains_key(&Secret::from_text(token).hash())
    }

    /// Sets what other servers get from this one: its name, unless its settings have one, and the options that joining
    /// servers take over, as TOML.
    pub fn introduce(&self, name: Name, options: String) {
        self.cluster.introduce(name, self.address, options);
    }

    /// What the server knows about versions of Holdfast, with the link to its host's installer.
    pub fn versions(&self) -> &holdfast_server_cluster::Versions {
        self.cluster.versions()
    }

    /// The core, for programs that embed a server.
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// Serves until shutdown, then finishes the requests in progress.
    ///
    /// # Errors
    /// A background task ended unexpectedly; all others are stopped then.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), ServerError>> {
        Box::pin(async move {
            let stop = shutdown.child_token();
            // The parts are boxed, so that the runtime's code for a task is compiled once for all of them.
            let mut parts = JoinSet::new();
            reconciler::spawn_all(&mut parts, &self.core, &stop);
            let (audit, recording) = record(&self.cluster, &self.core);
            let (certificates, pin) = self.tls.unzip();
            let pin = pin.filter(|_| !can_have_socket(self.address));
            let names = self.config.names();
            let webhooks = Webhooks::new(self.config.webhooks, self.config.egress.clone());
            let images = Store::open(self.cluster.data_dir().join("registry"));
            let graphs = Graphs::new(self.cluster.data_dir().join("graphs"));
            let options = Options {
                graphs: graphs.clone(),
                image_store: Some(images.clone()),
                cluster: Some(self.cluster.clone()),
                audit: audit.clone(),
                pin,
                ranges: self.config.ranges,
                providers: self.config.providers,
                webhooks: webhooks.clone(),
                acme: self.config.acme.clone(),
                egress: self.config.egress,
                registries: self.config.registries,
                console: self.config.console,
                ..Options::default()
            };
            let core = self.core;
            let cluster = self.cluster;
            parts.spawn(webhooks.run(core.clone(), stop.clone()).boxed());
            parts.spawn(self.config.acme.run(core.clone(), stop.clone()).boxed());
            let host = self.config.console_host;
            let tls = certificates.clone();
            parts.spawn(console_host::run(core.clone(), host, tls, stop.clone()).boxed());
            let (router, http) = crate::router::with_state(core.clone(), options);
            parts.spawn(holdfast_resources_apps::git::follow_all(http, stop.clone()).boxed());
            let backups = self.config.backups.map(Backups::new);
            if let Some(backups) = backups.clone() {
                let log = Arc::new(cluster.log().clone());
                let dir = cluster.data_dir().join("log");
                parts.spawn(backups.run(core.clone(), log, dir, images.clone(), stop.clone()).boxed());
            }
            parts.spawn(backups::preview_backups::run(core.clone(), stop.clone()).boxed());
            let pushed = cluster.pushed_images(images.clone());
            parts.spawn(pushed.run(core.clone(), stop.clone()).boxed());
            parts.spawn(graphs.clone().run(core.clone(), Arc::new(cluster.clone()), stop.clone()).boxed());
            let services =
                Services { core: core.clone(), router: router.clone(), audit, backups, images, graphs };
            cluster.spawn_listeners(
                &mut parts,
                certificates.clone().map(|it| serve_api(it, router.clone())),
                &stop,
                &self.stop_peers,
            );
            cluster.start_services(services);
            spawn_member(&mut parts, &cluster, &core, names, &stop);
            parts.spawn(
                cluster.clone().keep_api_addresses(core.clone(), self.address, pin, stop.clone()).boxed(),
            );
            let transport = transport(self.address, certificates);
            parts.spawn(serve::serve_with(self.listener, transport, router, stop.clone()).boxed());
            let ended = tokio::select! {
                biased;
                () = shutdown.cancelled() => None,
                ended = &mut self.writer.handle => Some(("the log writer", ended)),
                Some(ended) = parts.join_next() => Some(("a reconciler or the HTTP server", ended)),
            };
            stop.cancel();
            join_all(parts).await;
            // After HTTP, so that all accepted requests are answered and recorded. Forwarded requests that are refused from
            // here on are recorded by the members that forward them.
            cluster.stop_services().await;
            self.writer.end().await;
            recording.end().await;
            self.stop_peers.cancel();
            // Blocks until queued entries are written and, if possible, the leadership is handed over.
            if let Err(error) = tokio::task::spawn_blocking(move || cluster.log().close()).await {
                tracing::error!(%error, "closing the log failed");
            }
            let Some((part, ended)) = ended else { return Ok(()) };
            let why = ended.err().map_or("no shutdown was requested".to_owned(), |error| error.to_string());
            Err(ServerError::Ended { part, why })
        })
    }
}

async fn join_all(mut parts: JoinSet<()>) {
    while let Some(part) = parts.join_next().await {
        if let Err(error) = part {
            tracing::error!(%error, "a part of the server failed");
        }
    }
}

/// Starts what a server does as a member of its cluster.
fn spawn_member(
    parts: &mut JoinSet<()>,
    cluster: &Cluster,
    core: &Core,
    names: Vec<HostName>,
    stop: &CancellationToken,
) {
    parts.spawn(cluster.clone().keep_members(core.clone(), names, stop.clone()).boxed());
    parts.spawn(cluster.clone().keep_addresses(core.clone(), stop.clone()).boxed());
    parts.spawn(cluster.clone().persist_commit_index(stop.clone()).boxed());
    parts.spawn(cluster.clone().keep_upgrading(core.clone(), stop.clone()).boxed());
    parts.spawn(cluster.clone().scrub_archive(stop.clone()).boxed());
    parts.spawn(cluster.clone().report_fitness(core.clone(), stop.clone()).boxed());
    parts.spawn(cluster.clone().monitor_health(core.clone(), stop.clone()).boxed());
}

/// The certificate of the API. Required on addresses that other machines can reach, because plain HTTP would expose
/// tokens.
fn api_tls(
    cluster: &Cluster,
    config: &Config,
) -> Result<Option<(ApiCertificates, Fingerprint)>, ServerError> {
    let dir = cluster.data_dir();
    let identity = cluster.identity();
    let address = config.listen;
    let clock = Arc::new(MajorityClock(cluster.clone()));
    let of = || {
        Ok((
            ApiCertificates::of(
                dir,
                cluster.name(),
                identity,
                cluster.settings().hosts(&config.names()),
                clock,
            )?,
            Fingerprint(identity.fingerprint()?),
        ))
    };
    match of() {
        Ok(api_tls) => Ok(Some(api_tls)),
        Err(error) if address.ip().is_loopback() => {
            tracing::warn!(%error, "only plain HTTP is served");
            Ok(None)
        }
        Err(source) => Err(ServerError::Tls { address, source }),
    }
}

/// Serves the API with TLS on a port that is opened while the server runs.
fn serve_api(certificates: ApiCertificates, router: axum::Router) -> ServeApi {
    Box::new(move |port, shutdown| {
        let transport = Transport::Tls(certificates.clone());
        Box::pin(serve::serve_with(Arc::new(Listener::from(port)), transport, router.clone(), shutdown))
    })
}

/// The protocols that are accepted at an address.
fn transport(address: SocketAddr, certificates: Option<ApiCertificates>) -> Transport {
    match certificates {
        Some(certificates) if address.ip().is_loopback() => Transport::Either(certificates),
        Some(certificates) => Transport::Tls(certificates),
        None => Transport::Plain,
    }
}

/// The time of a majority of the members: clients refuse certificates that were issued by a wrong clock.
#[derive(Debug)]
struct MajorityClock(Cluster);

impl Clock for MajorityClock {
    fn now(&self) -> Timestamp {
        let time = holdfast_log::Log::clocks(self.0.log()).and_then(|clocks| clocks.time);
        time.unwrap_or_else(|| SystemClock.now())
    }

    fn steady(&self) -> Timestamp {
        SystemClock.steady()
    }
}

/// The certificate for clients before the log is open, if the data directory has one.
fn stored_certificates(config: &Config) -> Option<ApiCertificates> {
    let dir = &config.data_dir;
    let settings = Settings::load(&config.data_dir).ok()?.unwrap_or_default();
    let (name, identity) = stored_identity(dir)?;
    ApiCertificates::of(dir, &name, &identity, settings.hosts(&config.names()), Arc::new(SystemClock)).ok()
}

/// The cluster and the member of a data directory.
fn stored_identity(dir: &Path) -> Option<(String, Identity)> {
    let (name, node) = holdfast_log::wal::owner(&RealDisk, &dir.join("log")).ok()??;
    let identity = Identity::load(dir, &name, node).ok()??;
    Some((name, identity))
}

/// The address of a server with this data directory before it runs: without its fingerprint until it has begun.
pub fn address_of(data_dir: &Path, listen: SocketAddr) -> String {
    let identity = stored_identity(data_dir);
    url(listen, identity.and_then(|(_, identity)| identity.fingerprint().ok()).map(Fingerprint))
}

/// The URL of a server on its own machine.
fn url(listen: SocketAddr, pin: Option<Fingerprint>) -> String {
    if can_have_socket(listen) {
        return format!("http://{listen}");
    }
    // A server on all addresses is reached on loopback.
    let own: IpAddr = if listen.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    let reached = if listen.ip().is_unspecified() { SocketAddr::new(own, listen.port()) } else { listen };
    ServerAddress { url: format!("https://{reached}"), pin }.to_string()
}

/// Opens the log; during a repair `listener` reports the progress.
async fn open(
    config: &Config,
    address: SocketAddr,
    listener: Arc<Listener>,
    stop: CancellationToken,
) -> Result<Cluster, ServerError> {
    // Dropping this future stops the repair.
    let stop = stop.child_token();
    let done = CancellationToken::new();
    let _stops = stop.clone().drop_guard();
    let _ends = done.clone().drop_guard();
    let repairing = RepairProgress::new(stop);
    let transport = transport(config.listen, stored_certificates(config));
    let status_server =
        tokio::spawn(repair_mode::serve_meanwhile(listener, transport, repairing.subscribe(), done.clone()));
    let dir = config.data_dir.clone();
    let runtime = Handle::current();
    let opened = tokio::task::spawn_blocking(move || {
        let settings = Settings::load(&dir)?.map(|settings| settings.announcing(address));
        Cluster::open_as(&dir, runtime, settings, Some(&repairing))
    });
    let opened = opened.await;
    done.cancel();
    if let Err(error) = status_server.await {
        tracing::error!(%error, "the status server of the repair failed");
    }
    let failed = |source| ServerError::Log { dir: config.data_dir.clone(), source };
    opened.expect("opening does not panic").map_err(failed)
}

/// Opens the audit journal and starts the task that writes it.
fn record(cluster: &Cluster, core: &Core) -> (Audit, Task) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let journal = holdfast_server_storage::audit::Journal::open(&disk, cluster.data_dir())
        .inspect_err(|error| tracing::error!(%error, "the audit journal cannot be written; actions that need a confirmation are refused"))
        .map(|(journal, _)| Arc::new(journal));
    let (audit, recorder) = Audit::of(journal, Some(cluster.node_id()), core.clone());
    (audit, Task::spawn("the audit recorder", |stop| recorder.run(stop)))
}

/// An initialised data directory.
pub struct Initialised {
    pub cluster: String,
    /// The member.
    pub node: NodeId,
    /// The fingerprint of the CA.
    pub pin: Option<Fingerprint>,
    /// The secret of the first owner token until it was handed over: see [`Server::owner_taken`].
    pub owner: Option<Secret>,
    /// There was a log already; it is unchanged.
    pub before: bool,
}

/// Makes a data directory the first member of a cluster that others can join. If it has a log already, only the
/// settings are changed.
///
/// # Errors
/// See [`ServerError`]; the same call can be repeated.
pub async fn init(
    data_dir: &Path,
    org: Name,
    settings: &Settings,
    master_key: Option<Source>,
) -> Result<Initialised, ServerError> {
    let failed = |source: OpenError| ServerError::Log { dir: data_dir.to_owned(), source };
    let known = Settings::load(data_dir).map_err(|error| failed(error.into()))?;
    let joined = known.as_ref().is_some_and(|known| known.joined);
    let before = holdfast_log::wal::owner(&RealDisk, &data_dir.join("log"))
        .map_err(|error| failed(holdfast_log::cluster::OpenClusterError::Log(error).into()))?
        .is_some();
    // A member that was never admitted can start its own cluster.
    let settings = Settings { joined: joined && before, ..settings.clone() };
    holdfast_server_cluster::use_database(data_dir, &settings).await.map_err(failed)?;
    let dir = data_dir.to_owned();
    let runtime = Handle::current();
    let opened = tokio::task::spawn_blocking(move || {
        let cluster = Cluster::open_as(&dir, runtime, Some(settings.clone()), None)?;
        // With the lock of the log, so that the settings of a running server are not changed.
        settings.save(&dir).map(|()| cluster).map_err(OpenError::from)
    });
    let cluster = opened.await.expect("opening does not panic").map_err(failed)?;
    let begun = replay_and_bootstrap(&cluster, &org, master_key).await;
    let name = cluster.name().to_owned();
    let node = cluster.node_id();
    let pin = cluster.identity().fingerprint().ok().map(Fingerprint);
    let ended = match begun {
        Ok((core, writer, owner)) => {
            writer.end().await;
            drop(core);
            Ok(Initialised { cluster: name, node, pin, owner, before })
        }
        Err(error) => Err(error),
    };
    let closed = tokio::task::spawn_blocking(move || cluster.log().close()).await;
    closed.expect("closing does not panic");
    ended
}

/// Runs `work` on the log of a stopped server that is its only member. No reconciler runs meanwhile.
pub(crate) async fn with_core<T>(
    data_dir: &Path,
    work: impl AsyncFnOnce(&Core) -> T,
) -> Result<T, ServerError> {
    let dir = data_dir.to_owned();
    let runtime = Handle::current();
    let opened = tokio::task::spawn_blocking(move || Cluster::open(&dir, runtime, None)).await;
    let failed = |source| ServerError::Log { dir: data_dir.to_owned(), source };
    let cluster = opened.expect("opening does not panic").map_err(failed)?;
    // The log has its first org already.
    let ended = match replay_and_bootstrap(&cluster, &"main".parse().expect("a valid name"), None).await {
        Ok((core, writer, _)) => {
            let result = work(&core).await;
            writer.end().await;
            Ok(result)
        }
        Err(error) => Err(error),
    };
    tokio::task::spawn_blocking(move || cluster.log().close()).await.expect("closing does not panic");
    ended
}

/// Opens the port for other members, if one is configured.
async fn listen_for_members(cluster: &Cluster) -> Result<Option<TcpListener>, ServerError> {
    let Some(address) = cluster.settings().listen else { return Ok(None) };
    TcpListener::bind(address).await.map(Some).map_err(|source| ServerError::Listen { address, source })
}

/// Replays the log, starts the writer, and initialises a new log.
async fn replay_and_bootstrap(
    cluster: &Cluster,
    org: &Name,
    master_key: Option<Source>,
) -> Result<(Core, Task, Option<Secret>), ServerError> {
    let dir = cluster.data_dir();
    let status = cluster.log().status();
    let is_alone = status.voters.iter().eq([&status.own]);
    let mut authority = cluster.log().authority();
    let mut elected = true;
    if is_alone {
        // A single member elects itself at once; then its whole log is known to be committed. A full disk may prevent
        // that; it serves what it has nevertheless.
        let election = authority.wait_for(Option::is_some);
        elected = tokio::time::timeout(ELECTION_WAIT.into(), election).await.is_ok();
        if !elected {
            tracing::error!("this node could not become the leader of its own log yet; it serves reads");
        }
    }
    let log: Arc<dyn Log> = Arc::new(cluster.log().clone());
    let replayed = tokio::task::spawn_blocking(move || {
        Core::open(log, Arc::new(SystemClock) as Arc<dyn Clock>, Arc::new(OsRandom) as Arc<dyn Random>)
    });
    let replayed = replayed.await.expect("folding does not panic");
    let (core, driver) = replayed.map_err(|source| ServerError::Fold { dir: dir.to_owned(), source })?;
    core.set_cluster_id(cluster.name());
    let source = master_key.unwrap_or_else(|| Source::of(dir));
    if is_alone && let Err(error) = source.create_if_first(core.random(), &core.state()) {
        tracing::error!(%error, "the master key could not be created; secrets cannot be encrypted");
    }
    core.set_keyring(Keyring::new(source).await);
    // Without the right master key the server runs, and cannot decrypt secrets.
    if let Some(closed) = core.keyring().ok().and_then(|keyring| keyring.error(&core.state())) {
        tracing::error!(why = %closed, "cannot decrypt secrets; see holdfast help secrets_sealed");
    }
    let writer = Task::spawn("the log writer", |stop| driver.run(stop));
    if !elected && core.state().cluster.is_empty() {
        writer.end().await;
        let why = "this node could not become the leader of its own log: is its disk full?";
        return Err(ServerError::Begin(cluster.database_error().unwrap_or_else(|| why.to_owned())));
    }
    if !is_alone || !elected {
        return Ok((core, writer, stored_owner_token(dir)));
    }
    match begin(&core, dir, org, cluster.name().to_owned()).await {
        Ok(owner) => Ok((core, writer, owner)),
        Err(why) => {
            writer.end().await;
            Err(ServerError::Begin(why))
        }
    }
}

/// Stores the secret of the first owner token until it is handed over, so that a crash cannot lock out all users.
pub(crate) const OWNER_FILE: &str = "owner-token";

fn stored_owner_token(dir: &Path) -> Option<Secret> {
    let text = std::fs::read_to_string(dir.join(OWNER_FILE)).ok()?;
    Some(Secret::from_text(text.trim()))
}

async fn begin(core: &Core, dir: &Path, org: &Name, cluster: String) -> Result<Option<Secret>, String> {
    let kept = stored_owner_token(dir);
    if !core.state().cluster.is_empty() {
        return Ok(kept);
    }
    let secret = kept.unwrap_or_else(|| Secret::make(core.random()));
    holdfast_rt::replace_file(&RealDisk, &dir.join(OWNER_FILE), secret.reveal().as_bytes())
        .map_err(|error| error.to_string())?;
    let name = "first-owner".parse().expect("a valid name");
    let owner = NewToken { name, hash: secret.hash(), expires: None };
    match core
        .submit(
            Command::Cluster(ClusterCommand::Bootstrap { cluster, org: org.clone(), owner }),
            Actor::System,
            None,
        )
        .await
    {
        // The existing log has become visible meanwhile.
        Answer::Refused { .. } if !core.state().cluster.is_empty() => Ok(stored_owner_token(dir)),
        answer => answer.failure().map_or(Ok(Some(secret)), Err),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn config(dir: &std::path::Path) -> Config {
        Config {
            data_dir: dir.to_owned(),
            listen: ([127, 0, 0, 1], 0).into(),
            org: "main".parse().expect("a name"),
            backups: None,
            providers: None,
            route_ports: PortRange::default(),
            server_names: Vec::new(),
            console_host: None,
            ranges: Default::default(),
            webhooks: webhooks::Settings::default(),
            egress: Policy::default(),
            registries: Policy::default().into(),
            acme: Acme::default(),
            master_key: None,
            console: None,
        }
    }

    #[tokio::test]
    async fn oidc_redirect_host_is_reserved() {
        let dir = tempfile::tempdir().expect("a directory");
        let providers =
            providers::Settings { url: "https://console.example:7070".into(), providers: Vec::new() };
        let config = Config { providers: Some(providers), ..config(dir.path()) };
        let server = Server::start(config).await.expect("it starts");
        let names = server.core.heartbeats().with_leases(|all| all.server_names.clone());
        assert!(names.iter().any(|name| name.as_str() == "console.example"), "{names:?}");
    }

    #[tokio::test]
    async fn server_stops_when_its_writer_stops() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut server = Server::start(config(dir.path())).await.expect("it starts");
        let failing = Task::spawn("the writer", |_| async { panic!("as a writer might") });
        std::mem::replace(&mut server.writer, failing).end().await;
        let address = server.address();
        let running = server.run(CancellationToken::new());
        let error = tokio::time::timeout(std::time::Duration::from_secs(20), running)
            .await
            .expect("it ends by itself")
            .expect_err("the stop was not requested");
        assert_wording!("writer has ended", error);
        tokio::net::TcpStream::connect(address).await.expect_err("the listener is closed");
    }
}
