//! Starts, runs and stops an edge.

use crate::{
    access_log::AccessLog,
    active_table::ActiveTable,
    backend_connect::BACKEND_CONNECT,
    body_buffer::Room,
    certificates::{Certificates, store::CertificateStore},
    compression::{Compression, ENCODERS_MAX},
    config::Config,
    connection_labels::Source,
    console::Console,
    control_link::ControlLink,
    host_health, listener,
    local_instances::LocalInstances,
    meter::Meter,
    metrics,
    plan_follower::{self, Follower},
    plan_store,
    request_shares::{self, Streams},
    reserved_ports::Ports,
    sessions::{Renewals, Sessions},
    signal::{RaiseOnDrop, Signal},
    state::EdgeState,
    udp,
};
use holdfast_os::{
    ConnectionPool, Disk, OsRandom, Random, SimRandom,
    metrics::{Audience, TokenFile},
    plan_store::OpenError,
};
use holdfast_types::{Generation, limits};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock, atomic::AtomicUsize},
    time::Duration,
};
use tokio::{net::TcpListener, sync::Notify, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Open files for everything but connections: listeners, the plan, the control plane, the runtime.
const OTHER_DESCRIPTORS: usize = 256;

/// The edge could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address for TLS connections cannot be listened on.
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        /// The system error.
        source: io::Error,
    },
    /// The stored plan cannot be read.
    #[error("cannot open the stored plan")]
    Plan(#[from] OpenError),
}

/// An edge that is ready to run.
pub struct Edge {
    shared: Arc<EdgeState>,
    follower: Follower,
    tls: Option<TcpListener>,
    link: Option<Arc<dyn ControlLink>>,
    certificates: CertificateStore,
    renewals: Renewals,
    /// `None` for an edge that serves no metrics.
    metrics_token: Option<TokenFile>,
}

/// A view of a running edge.
#[derive(Clone, Debug)]
pub struct Handle(Arc<EdgeState>);

impl Edge {
    /// Loads the stored plan and certificates, and binds the TLS listener. No connection is accepted before
    /// [`Edge::run`]. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`]. A busy port for a TCP route or for the metrics is not an error: binding it is retried later.
    pub fn start(
        config: Config,
        disk: Arc<dyn Disk>,
        link: Option<Arc<dyn ControlLink>>,
    ) -> Result<Self, StartError> {
        let plans = plan_store::open(Arc::clone(&disk), &config.data_dir)?;
        let serves_metrics = config.metrics.is_some();
        let metrics_token = serves_metrics.then(|| TokenFile::open(Arc::clone(&disk), &config.data_dir));
        let certificates = Arc::<Certificates>::default();
        let certificate_store = CertificateStore::open(disk, &config.data_dir, Arc::clone(&certificates));

        raise_open_files(config.max_connections);
        let tls = match config.listen_tls {
            None => None,
            Some(address) => {
                Some(listener::bind(address).map_err(|source| StartError::Listen { address, source })?)
            }
        };
        let tls_address = tls.as_ref().and_then(|listener| listener.local_addr().ok());

        // No route may take a port that Holdfast itself uses.
        let mut own_ports = BTreeSet::from(limits::HOLDFAST_PORTS);
        own_ports.extend(&config.servers);
        own_ports.extend(tls_address.map(|address| address.port()));
        own_ports.extend(config.metrics.map(|address| address.port()));

        let (sessions, renewals) = Sessions::new();
        let shared = Arc::new(EdgeState {
            active: ActiveTable::new(),
            meter: Meter::default(),
            slots: ConnectionPool::new("edge connections", config.max_connections),
            udp_sessions: ConnectionPool::new("UDP sessions", config.max_connections.min(udp::SESSIONS_MAX)),
            streams: Streams::new(config.max_connections),
            buffer_space: Room::new(config.data_dir.clone(), config.buffer_bytes),
            compression: Compression::new(ENCODERS_MAX),
            sessions,
            connections: TaskTracker::new(),
            worker_turn: AtomicUsize::new(0),
            acceptors: TaskTracker::new(),
            abort: Signal::default(),
            ports: Ports::new(own_ports, plans.extra().clone()),
            console: Console::default(),
            tls_address,
            metrics_address: OnceLock::new(),
            stopping: Signal::default(),
            http_listener: Mutex::default(),
            tls: certificates.tls_config(),
            fallback_tls: certificates.fallback_tls_config(),
            local_instances: LocalInstances::default(),
            certificates,
            request_ids: SimRandom::new(OsRandom.u128() as u64),
            access_log: AccessLog::new(),
            config,
        });
        let follower = Follower::new(Arc::clone(&shared), plans);
        Ok(Self { shared, follower, tls, link, certificates: certificate_store, renewals, metrics_token })
    }

    /// A view of this edge that outlives [`Edge::run`].
    pub fn handle(&self) -> Handle {
        Handle(Arc::clone(&self.shared))
    }

    /// Serves connections until `shutdown`. Then stops accepting, and waits up to [`Config::drain_wait`] for the open
    /// connections to end.
    ///
    /// The lease is still renewed during that wait, so that the control plane knows which instances have connections.
    pub async fn run(self, shutdown: CancellationToken) {
        let Self { shared, mut follower, tls, link, certificates, renewals, metrics_token } = self;
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        // These guards end all tasks, even if this future is dropped.
        let _guards = (RaiseOnDrop(&shared.stopping), stop.clone().drop_guard(), RaiseOnDrop(&shared.abort));

        if let Some(listener) = tls {
            let accept =
                listener::accept(Arc::clone(&shared), listener, Source::Tls, shared.stopping.token.clone());
            shared.acceptors.spawn(accept);
        }
        follower.open_ports();

        // Start the background tasks. Every runtime needs its own `tick`.
        for runtime in &shared.config.workers {
            tasks.spawn_on(stop.clone().run_until_cancelled_owned(tick()), runtime);
        }
        tasks.spawn(stop.clone().run_until_cancelled_owned(tick()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(host_health::watch(Arc::clone(&shared))));
        if let Some(address) = shared.config.metrics
            && let Some(token) = metrics_token
        {
            tasks.spawn(metrics::serve(Arc::clone(&shared), address, token, stop.clone()));
        }
        if let Some(link) = link {
            let reopen = Arc::new(Notify::new());
            let renew =
                plan_follower::renew_lease(Arc::clone(&shared), Arc::clone(&link), Arc::clone(&reopen));
            tasks.spawn(stop.clone().run_until_cancelled_owned(renew));
            tasks.spawn(stop.clone().run_until_cancelled_owned(certificates.run(Arc::clone(&link))));
            tasks.spawn(stop.clone().run_until_cancelled_owned(renewals.run(Arc::clone(&link))));
            tasks.spawn(stop.clone().run_until_cancelled_owned(follower.run(link, reopen)));
        }

        shutdown.cancelled().await;
        shared.stopping.raise();

        // Wait for the acceptors, which take the clients in their backlog before they exit.
        shared.acceptors.close();
        shared.acceptors.wait().await;

        // If another edge takes over on this node, that edge renews the lease, so our background tasks stop early.
        if shared.config.successor {
            stop.cancel();
        }
        drain(&shared).await;
        shared.access_log.flush().await;

        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }
}

/// Keeps a timer that ends before any connection's timeout. tokio wakes its own thread with a system call for each timer
/// that is earlier than all others, which that of every new connection would be.
async fn tick() {
    loop {
        tokio::time::sleep(Duration::from(BACKEND_CONNECT) / 2).await;
    }
}

/// Raises the limit of open files, as far as the machine allows: each connection needs two, and each further
/// HTTP/2 stream and UDP session may need one. Each request may have another for its body.
fn raise_open_files(connections: usize) {
    let needed = 2 * connections + OTHER_DESCRIPTORS;
    let streams = request_shares::streams_max(connections);
    let bodies = connections + streams;
    let allowed = holdfast_os::open_files(needed + streams + bodies + udp::SESSIONS_MAX);
    if allowed < needed {
        tracing::warn!(
            needed,
            allowed,
            "the open file limit is too low for the maximum number of connections"
        );
    }
}

async fn drain(shared: &EdgeState) {
    shared.connections.close();
    let open = shared.connections.len();
    tracing::info!(open, "accepting no more connections; waiting until the open ones end");
    if timeout(shared.config.drain_wait, shared.connections.wait()).await.is_err() {
        tracing::warn!(open = shared.connections.len(), "connections did not end in time and are closed");
        shared.abort.raise();
        shared.connections.wait().await;
    }
}

impl Handle {
    /// The address for TLS connections.
    pub fn tls_address(&self) -> Option<SocketAddr> {
        self.0.tls_address
    }

    /// The address for plain HTTP, while it is bound.
    pub fn http_address(&self) -> Option<SocketAddr> {
        let bind_result = self.0.http_listener.lock().clone()?;
        bind_result.ok()
    }

    /// The address of the metrics, once it is bound.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.0.metrics_address.get().copied()
    }

    /// The generation in effect for new connections.
    pub fn generation(&self) -> Generation {
        self.0.active.generation()
    }

    /// The number of open connections.
    pub fn open_connections(&self) -> usize {
        self.0.slots.used()
    }

    /// All metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        metrics::render(&self.0, Audience::Operator)
    }
}
