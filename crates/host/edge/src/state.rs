//! The state that all tasks of an edge share.

use crate::{
    access_log::AccessLog, active_table::ActiveTable, body_buffer::Room, certificates::Certificates,
    compression::Compression, config::Config, console::Console, local_instances::LocalInstances,
    meter::Meter, request_shares::Streams, reserved_ports::Ports, sessions::Sessions, signal::Signal,
};
use holdfast_os::{ConnectionPool, SimRandom};
use parking_lot::Mutex;
use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio_util::task::TaskTracker;

/// Why the edge does not listen for plain HTTP.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum HttpListenError {
    /// A route of the plan needs the same port.
    #[error("cannot listen on {address}: a tcp route has the port. {WITHOUT_HTTP}")]
    TakenByRoute { address: SocketAddr },
    /// The operating system refuses the address.
    #[error("cannot listen on {address}: {detail}. {WITHOUT_HTTP}")]
    Bind { address: SocketAddr, detail: String },
}

const WITHOUT_HTTP: &str = "HTTPS is served, but no redirects and no *.localhost; free the port, or name another \
                            address with --http-listen";

#[derive(Debug)]
pub(crate) struct EdgeState {
    pub config: Config,
    pub active: ActiveTable,
    pub meter: Meter,
    /// The slots of clients' connections.
    pub slots: ConnectionPool,
    pub udp_sessions: ConnectionPool,
    pub streams: Streams,
    pub buffer_space: Arc<Room>,
    pub compression: Compression,
    pub sessions: Sessions,
    pub connections: TaskTracker,
    /// Counts connections, to choose the worker of each.
    pub worker_turn: AtomicUsize,
    /// The tasks that accept connections. Each may add connections until it has ended.
    pub acceptors: TaskTracker,
    /// Raised when the edge begins to stop.
    pub stopping: Signal,
    /// Closes the connections that are still open at the end of the drain.
    pub abort: Signal,
    pub ports: Ports,
    pub console: Console,
    pub tls_address: Option<SocketAddr>,
    pub metrics_address: OnceLock<SocketAddr>,
    /// The address for plain HTTP, or why it is not listened on; `None` while it is not needed.
    pub http_listener: Mutex<Option<Result<SocketAddr, HttpListenError>>>,
    pub certificates: Arc<Certificates>,
    pub tls: Arc<rustls::ServerConfig>,
    /// The same, with a self-signed certificate where that has none.
    pub fallback_tls: Arc<rustls::ServerConfig>,
    pub local_instances: LocalInstances,
    /// Request ids must differ, and need not be secret.
    pub request_ids: SimRandom,
    pub access_log: AccessLog,
}

impl EdgeState {
    /// The runtime for a new connection, if the edge has workers.
    pub fn next_worker(&self) -> Option<&tokio::runtime::Handle> {
        let workers = &self.config.workers;
        let turn = self.worker_turn.fetch_add(1, Relaxed);
        if workers.is_empty() {
            return None;
        }
        Some(&workers[turn % workers.len()])
    }
}
