//! Starts and stops a server: the cluster member with its log, the core, the reconcilers and HTTP.

use crate::console_host;
use futures_util::{FutureExt as _, future::BoxFuture};
use holdfast_api::{Fingerprint, ServerAddress};
use holdfast_domain::{Actor, ClusterCommand, Command, NewToken};
use holdfast_egress::Policy;
use holdfast_log::Log;
use holdfast_oci::Registries;
use holdfast_os::{Clock, Disk, OsRandom, Random, RealDisk, SystemClock};
use holdfast_server_cluster::{
    Cluster, OpenError, RepairProgress, ServeApi, Services, Settings,
    peer::{ApiCertificates, CaError, Identity, host_of},
};
use holdfast_server_core::{
    CommandResult, Core, Secret, StartError,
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
    images::ImageStore,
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
        let mut names = self.server_names.clone();
        names.extend(self.console_host.clone());
        if let Some(providers) = &self.providers
            && let Ok(host) = HostName::from_wire(host_of(&providers.url))
        {
            names.push(host);
        }
        names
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
        Box::pin(Self::bind_and_open(config, stop))
    }

    /// Binds the server's ports, opens its log and replays it. Clients are not served yet.
    async fn bind_and_open(config: Config, stop: CancellationToken) -> Result<Self, ServerError> {
        // Bind first, so that a server whose port is taken fails before it creates a log.
        let (listener, address) = bind(config.listen)
            .await
            .map_err(|source| ServerError::Listen { address: config.listen, source })?;
        let listener = Arc::new(listener);
        let cluster = open_cluster(&config, address, Arc::clone(&listener), stop).await?;

        let stop_peers = CancellationToken::new();
        if let Some(peer_listener) = listen_for_members(&cluster).await? {
            let cluster = cluster.clone();
            let stop = stop_peers.clone();
            tokio::spawn(async move { cluster.serve(peer_listener, stop).await });
        }

        let tls = api_tls(&cluster, &config).inspect_err(|_| stop_peers.cancel())?;
        let replayed = replay_and_bootstrap(&cluster, &config.org, config.master_key.clone()).await;
        let Replayed { core, writer, owner } = replayed.inspect_err(|_| stop_peers.cancel())?;

        // Routes must not take the ports and the names of the server itself.
        let mut own_ports = vec![address.port()];
        if let Some(peer_address) = cluster.settings().listen {
            own_ports.push(peer_address.port());
        }
        core.heartbeats().set_ports(own_ports.into_iter().collect(), config.route_ports);
        cluster.reserve_names(&core, &config.names());
        core.heartbeats().set_acme_off(!config.acme.is_on());

        Ok(Self { config, core, cluster, address, tls, owner, listener, writer, stop_peers })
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
    pub fn owner_taken(data_dir: &Path) -> Result<(), holdfast_os::DiskError> {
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
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), ServerError>> {
        Box::pin(self.serve_until(shutdown))
    }

    /// Runs the server until `shutdown` is cancelled or one of its tasks ends, and then stops all tasks in order.
    async fn serve_until(self, shutdown: CancellationToken) -> Result<(), ServerError> {
        let Self { config, core, cluster, address, tls, listener, mut writer, stop_peers, owner: _ } = self;
        let stop = shutdown.child_token();

        // `parts` holds the server's background tasks.
        let mut parts = JoinSet::new();
        reconciler::spawn_all(&mut parts, &core, &stop);
        let (audit, audit_recorder) = start_audit(&cluster, &core);

        let (certificates, fingerprint) = tls.unzip();
        // Clients of a server with a local socket do not need the certificate's fingerprint.
        let pin = if can_have_socket(address) { None } else { fingerprint };
        let names = config.names();
        let webhooks = Webhooks::new(config.webhooks, config.egress.clone());
        if config.console.is_some() {
            let login_url = config.providers.as_ref().map(|providers| providers.url.clone());
            let cluster = cluster.clone();
            webhooks.link_to_console(Box::new(move || browser_url(&cluster, login_url.as_deref(), address)));
        }
        let images = ImageStore::open(cluster.data_dir().join("registry"));
        let graphs = Graphs::new(cluster.data_dir().join("graphs"));
        let options = Options {
            graphs: graphs.clone(),
            image_store: Some(images.clone()),
            cluster: Some(cluster.clone()),
            audit: audit.clone(),
            pin,
            ranges: config.ranges,
            providers: config.providers,
            webhooks: webhooks.clone(),
            acme: config.acme.clone(),
            egress: config.egress,
            registries: config.registries,
            console: config.console,
            ..Options::default()
        };

        // Start the tasks that talk to external systems. Every future is boxed, so that Tokio's task code is compiled
        // once instead of once for each of them.
        parts.spawn(webhooks.run(core.clone(), stop.clone()).boxed());
        parts.spawn(config.acme.run(core.clone(), stop.clone()).boxed());
        parts.spawn(
            console_host::run(core.clone(), config.console_host, certificates.clone(), stop.clone()).boxed(),
        );
        let (router, handler_state) = crate::router::with_state(core.clone(), options);
        parts
            .spawn(holdfast_resources_cluster::incidents::watch(handler_state.clone(), stop.clone()).boxed());
        parts.spawn(holdfast_resources_apps::git::follow_all(handler_state, stop.clone()).boxed());

        // Start the tasks that maintain backups, images and graphs.
        let backups = config.backups.map(Backups::new);
        if let Some(backups) = backups.clone() {
            let log = Arc::new(cluster.log().clone());
            let log_dir = cluster.data_dir().join("log");
            parts.spawn(backups.run(core.clone(), log, log_dir, images.clone(), stop.clone()).boxed());
        }
        parts.spawn(backups::preview_backups::run(core.clone(), stop.clone()).boxed());
        parts.spawn(cluster.pushed_images(images.clone()).run(core.clone(), stop.clone()).boxed());
        parts.spawn(graphs.clone().run(core.clone(), Arc::new(cluster.clone()), stop.clone()).boxed());

        // Listeners for other machines may be added while the server runs. The API needs TLS to be served on one.
        let external_api_server =
            certificates.clone().map(|certificates| serve_api(certificates, router.clone()));
        cluster.spawn_listeners(&mut parts, external_api_server, &stop, &stop_peers);

        // Start serving other members and clients.
        let services =
            Services { core: core.clone(), router: router.clone(), audit, backups, images, graphs };
        cluster.start_services(services);
        spawn_member(&mut parts, &cluster, &core, names, &stop);
        parts.spawn(cluster.clone().keep_api_addresses(core.clone(), address, pin, stop.clone()).boxed());
        let transport = transport(address, certificates);
        parts.spawn(serve::serve_with(listener, transport, router, stop.clone()).boxed());

        // Wait for the shutdown. A task that ends before it is a failure, and stops the server too.
        let early_end = tokio::select! {
            biased;
            () = shutdown.cancelled() => None,
            result = &mut writer.handle => Some(("the log writer", result)),
            Some(result) = parts.join_next() => Some(("a reconciler or the HTTP server", result)),
        };
        stop.cancel();
        join_all(parts).await;

        // The log writer and the audit journal stop after the HTTP server, so that every accepted request is answered
        // and recorded.
        cluster.stop_services().await;
        writer.end().await;
        audit_recorder.end().await;
        stop_peers.cancel();

        // Closing blocks until queued entries are written and, if possible, the leadership is handed over.
        if let Err(error) = tokio::task::spawn_blocking(move || cluster.log().close()).await {
            tracing::error!(%error, "closing the log failed");
        }

        match early_end {
            None => Ok(()),
            Some((part, Ok(()))) => {
                Err(ServerError::Ended { part, why: "no shutdown was requested".to_owned() })
            }
            Some((part, Err(error))) => Err(ServerError::Ended { part, why: error.to_string() }),
        }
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

async fn bind(listen: SocketAddr) -> std::io::Result<(Listener, SocketAddr)> {
    let socket = TcpListener::bind(listen).await?;
    let address = socket.local_addr()?;
    Ok((Listener::with_socket(socket)?, address))
}

/// The certificate of the API. Required on addresses that other machines can reach, because plain HTTP would expose
/// tokens.
fn api_tls(
    cluster: &Cluster,
    config: &Config,
) -> Result<Option<(ApiCertificates, Fingerprint)>, ServerError> {
    let address = config.listen;
    match load_api_certificates(cluster, config) {
        Ok(api_tls) => Ok(Some(api_tls)),
        Err(error) if address.ip().is_loopback() => {
            tracing::warn!(%error, "only plain HTTP is served");
            Ok(None)
        }
        Err(source) => Err(ServerError::Tls { address, source }),
    }
}

fn load_api_certificates(
    cluster: &Cluster,
    config: &Config,
) -> Result<(ApiCertificates, Fingerprint), CaError> {
    let identity = cluster.identity();
    let hosts = cluster.settings().hosts(&config.names());
    let clock = Arc::new(MajorityClock(cluster.clone()));
    let certificates = ApiCertificates::of(cluster.data_dir(), cluster.name(), identity, hosts, clock)?;
    Ok((certificates, Fingerprint(identity.fingerprint()?)))
}

fn log_error(dir: &Path, source: impl Into<OpenError>) -> ServerError {
    ServerError::Log { dir: dir.to_owned(), source: source.into() }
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

/// The URL at which a browser most likely reaches this server. `login_url` is where login providers send browsers.
fn browser_url(cluster: &Cluster, login_url: Option<&str>, listen: SocketAddr) -> String {
    if let Some(login_url) = login_url {
        return login_url.trim_end_matches('/').to_owned();
    }

    let announced = cluster.api_addresses_of(cluster.node_id(), None);
    match announced.first().and_then(|text| text.parse::<ServerAddress>().ok()) {
        Some(address) => address.url,
        None => url(listen, None),
    }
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

/// Opens the cluster's log. If the log must be repaired first, a status server on `listener` reports the progress.
async fn open_cluster(
    config: &Config,
    address: SocketAddr,
    listener: Arc<Listener>,
    stop: CancellationToken,
) -> Result<Cluster, ServerError> {
    // Dropping this future stops the repair and the status server.
    let stop_repair = stop.child_token();
    let stop_status_server = CancellationToken::new();
    let _repair_guard = stop_repair.clone().drop_guard();
    let _status_server_guard = stop_status_server.clone().drop_guard();

    let repairing = RepairProgress::new(stop_repair);
    let transport = transport(config.listen, stored_certificates(config));
    let status_server = tokio::spawn(repair_mode::serve_meanwhile(
        listener,
        transport,
        repairing.subscribe(),
        stop_status_server.clone(),
    ));

    let dir = config.data_dir.clone();
    let runtime = Handle::current();
    let opening = tokio::task::spawn_blocking(move || {
        let settings = Settings::load(&dir)?.map(|settings| settings.announcing(address));
        Cluster::open_as(&dir, runtime, settings, Some(&repairing))
    });
    let opened = opening.await;

    stop_status_server.cancel();
    if let Err(error) = status_server.await {
        tracing::error!(%error, "the status server of the repair failed");
    }
    opened.expect("opening does not panic").map_err(|error| log_error(&config.data_dir, error))
}

/// Opens the audit journal and starts the task that writes it.
fn start_audit(cluster: &Cluster, core: &Core) -> (Audit, Task) {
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
    pub was_initialised_already: bool,
}

/// Initialises `data_dir` as the first member of a new cluster that other servers can join.
///
/// If the directory already has a log, only its settings are updated.
///
/// # Errors
/// See [`ServerError`]; the same call can be repeated.
pub async fn init(
    data_dir: &Path,
    org: Name,
    settings: &Settings,
    master_key: Option<Source>,
) -> Result<Initialised, ServerError> {
    let stored_settings = Settings::load(data_dir).map_err(|error| log_error(data_dir, error))?;
    let log_owner = holdfast_log::wal::owner(&RealDisk, &data_dir.join("log"))
        .map_err(|error| log_error(data_dir, holdfast_log::cluster::OpenClusterError::Log(error)))?;
    let had_log = log_owner.is_some();

    // A server that began to join but was never admitted has the `joined` flag and no log. The flag is cleared in
    // that case, so that the server can found its own cluster.
    let joined = had_log && stored_settings.is_some_and(|stored| stored.joined);
    let settings = Settings { joined, ..settings.clone() };
    holdfast_server_cluster::use_database(data_dir, &settings)
        .await
        .map_err(|error| log_error(data_dir, error))?;

    let dir = data_dir.to_owned();
    let runtime = Handle::current();
    let opening = tokio::task::spawn_blocking(move || -> Result<Cluster, OpenError> {
        let repair_progress = None;
        let cluster = Cluster::open_as(&dir, runtime, Some(settings.clone()), repair_progress)?;
        // Save the settings only now. Opening the log has locked it, which proves that no server is running.
        settings.save(&dir)?;
        Ok(cluster)
    });
    let cluster =
        opening.await.expect("opening does not panic").map_err(|error| log_error(data_dir, error))?;

    let result = match replay_and_bootstrap(&cluster, &org, master_key).await {
        Ok(Replayed { core, writer, owner }) => {
            writer.end().await;
            drop(core);
            let pin = cluster.identity().fingerprint().ok().map(Fingerprint);
            Ok(Initialised {
                cluster: cluster.name().to_owned(),
                node: cluster.node_id(),
                pin,
                owner,
                was_initialised_already: had_log,
            })
        }
        Err(error) => Err(error),
    };

    close_log(cluster).await;
    result
}

async fn close_log(cluster: Cluster) {
    tokio::task::spawn_blocking(move || cluster.log().close()).await.expect("closing does not panic");
}

/// Runs `work` on the log of a stopped server that is its only member. No reconciler runs meanwhile.
pub(crate) async fn with_core<T>(
    data_dir: &Path,
    work: impl AsyncFnOnce(&Core) -> T,
) -> Result<T, ServerError> {
    let dir = data_dir.to_owned();
    let runtime = Handle::current();
    let opened = tokio::task::spawn_blocking(move || Cluster::open(&dir, runtime, None)).await;
    let cluster = opened.expect("opening does not panic").map_err(|error| log_error(data_dir, error))?;

    // The name is not used: the log has its first org already.
    let first_org = "main".parse().expect("a valid name");
    let result = match replay_and_bootstrap(&cluster, &first_org, None).await {
        Ok(Replayed { core, writer, .. }) => {
            let output = work(&core).await;
            writer.end().await;
            Ok(output)
        }
        Err(error) => Err(error),
    };

    close_log(cluster).await;
    result
}

/// Opens the port for other members, if one is configured.
async fn listen_for_members(cluster: &Cluster) -> Result<Option<TcpListener>, ServerError> {
    let Some(address) = cluster.settings().listen else { return Ok(None) };
    TcpListener::bind(address).await.map(Some).map_err(|source| ServerError::Listen { address, source })
}

/// A core that has replayed its log, and whose writer runs.
struct Replayed {
    core: Core,
    writer: Task,
    /// The token of the first owner, while the data directory has it.
    owner: Option<Secret>,
}

/// Rebuilds the state by replaying the log, loads the master keys, and starts the log writer.
///
/// If the log is new and this server is its only voter, the cluster is also bootstrapped with the org `org`.
async fn replay_and_bootstrap(
    cluster: &Cluster,
    org: &Name,
    master_key: Option<Source>,
) -> Result<Replayed, ServerError> {
    let dir = cluster.data_dir();
    let status = cluster.log().status();
    let is_alone = status.voters.len() == 1 && status.voters.contains(&status.own);

    // Wait until a sole voter has elected itself, because only then is its whole log known to be committed. If the
    // election fails, for example on a full disk, the server still starts and serves reads.
    let mut has_lost_own_election = false;
    if is_alone {
        let mut authority = cluster.log().authority();
        let election = authority.wait_for(Option::is_some);
        has_lost_own_election = tokio::time::timeout(ELECTION_WAIT.into(), election).await.is_err();
        if has_lost_own_election {
            tracing::error!("this node could not become the leader of its own log yet; it serves reads");
        }
    }

    let log: Arc<dyn Log> = Arc::new(cluster.log().clone());
    let replaying = tokio::task::spawn_blocking(move || {
        Core::open(log, Arc::new(SystemClock) as Arc<dyn Clock>, Arc::new(OsRandom) as Arc<dyn Random>)
    });
    let opened = replaying.await.expect("folding does not panic");
    let (core, driver) = opened.map_err(|source| ServerError::Fold { dir: dir.to_owned(), source })?;
    core.set_cluster_id(cluster.name());

    // Without the right master key the server runs, but cannot decrypt secrets.
    let key_source = master_key.unwrap_or_else(|| Source::of(dir));
    if is_alone {
        let created = key_source.create_if_first(core.random(), &core.state());
        if let Err(error) = created {
            tracing::error!(%error, "the master key could not be created; secrets cannot be encrypted");
        }
    }
    core.set_keyring(Keyring::new(key_source).await);
    if let Ok(keyring) = core.keyring()
        && let Some(error) = keyring.error(&core.state())
    {
        tracing::error!(why = %error, "cannot decrypt secrets; see holdfast help secrets_sealed");
    }

    let writer = Task::spawn("the log writer", |stop| driver.run(stop));
    let is_new_log = core.state().cluster.is_empty();
    if has_lost_own_election && is_new_log {
        writer.end().await;
        let why = "this node could not become the leader of its own log: is its disk full?";
        return Err(ServerError::Begin(cluster.database_error().unwrap_or_else(|| why.to_owned())));
    }

    let can_bootstrap = is_alone && !has_lost_own_election;
    if !can_bootstrap {
        return Ok(Replayed { core, writer, owner: stored_owner_token(dir) });
    }
    match bootstrap(&core, dir, org, cluster.name().to_owned()).await {
        Ok(owner) => Ok(Replayed { core, writer, owner }),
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

async fn bootstrap(core: &Core, dir: &Path, org: &Name, cluster: String) -> Result<Option<Secret>, String> {
    let stored_token = stored_owner_token(dir);
    if !core.state().cluster.is_empty() {
        return Ok(stored_token);
    }

    let secret = stored_token.unwrap_or_else(|| Secret::make(core.random()));
    holdfast_os::replace_file(&RealDisk, &dir.join(OWNER_FILE), secret.reveal().as_bytes())
        .map_err(|error| error.to_string())?;

    let name = "first-owner".parse().expect("a valid name");
    let owner = NewToken { name, hash: secret.hash(), expires: None };
    let bootstrap = Command::Cluster(ClusterCommand::Bootstrap { cluster, org: org.clone(), owner });
    let answer = core.submit(bootstrap, Actor::System, None).await;

    // The log was not new after all: its events have become visible meanwhile.
    if matches!(answer, CommandResult::Refused { .. }) && !core.state().cluster.is_empty() {
        return Ok(stored_owner_token(dir));
    }
    match answer.failure() {
        Some(why) => Err(why),
        None => Ok(Some(secret)),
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
