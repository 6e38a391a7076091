//! The open connections and requests of each instance, which a drain waits for.

use holdfast_types::InstanceId;
use std::sync::{
    Arc,
    atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The counters of one instance, for all its addresses.
#[derive(Debug)]
pub struct InstanceCounters {
    pub instance: InstanceId,
    /// Connections open now.
    open: AtomicU64,
    /// The open connections of TCP and TLS routes.
    connections: AtomicU64,
    /// The open requests of HTTP routes, without WebSockets and event streams.
    requests: AtomicU64,
    /// Connections opened.
    pub opened: AtomicU64,
    /// Connections that have ended.
    pub closed: AtomicU64,
    /// Connections that the instance ended or reset while the client's side was still open.
    pub closed_first: AtomicU64,
    /// Connection attempts that failed or timed out.
    pub refused: AtomicU64,
    /// Whether it has left the plan.
    pub is_retired: AtomicBool,
    /// Cancelled when it is a primary whose standby was promoted. It will answer no commit any more.
    pub deposed: CancellationToken,
    /// Notified when a retired instance has drained.
    changed: Arc<Notify>,
}

impl InstanceCounters {
    /// Starts at zero. `changed` is notified when the last open connection ends.
    pub fn new(instance: InstanceId, changed: Arc<Notify>) -> Self {
        let zero = AtomicU64::default;
        Self {
            instance,
            open: zero(),
            connections: zero(),
            requests: zero(),
            opened: zero(),
            closed: zero(),
            closed_first: zero(),
            refused: zero(),
            is_retired: AtomicBool::new(false),
            deposed: CancellationToken::new(),
            changed,
        }
    }

    /// Connections open now.
    pub fn open(&self) -> u64 {
        self.open.load(SeqCst)
    }

    /// How many of the open connections are of this kind.
    const fn awaited(&self, kind: Awaited) -> &AtomicU64 {
        match kind {
            Awaited::Connection => &self.connections,
            Awaited::Request => &self.requests,
        }
    }

    pub fn open_of(&self, kind: Awaited) -> u64 {
        self.awaited(kind).load(SeqCst)
    }

    pub fn has_open(&self, kind: Awaited) -> bool {
        self.open_of(kind) > 0
    }
}

/// What a drain waits for. Each kind has a time limit of its own.
#[derive(Clone, Copy, Debug)]
pub enum Awaited {
    /// A connection of a TCP or TLS route.
    Connection,
    /// A request of an HTTP route.
    Request,
}

/// A connection to an instance, or a request of an HTTP route, counted as open until this is dropped.
#[derive(Debug)]
pub struct OpenConnection {
    counters: Arc<InstanceCounters>,
    /// `None` for a WebSocket or an event stream, which no drain waits for.
    awaited: Option<Awaited>,
}

impl OpenConnection {
    /// Counts one more open connection.
    pub fn new(counters: Arc<InstanceCounters>, kind: Awaited) -> Self {
        counters.open.fetch_add(1, Relaxed);
        counters.opened.fetch_add(1, Relaxed);
        counters.awaited(kind).fetch_add(1, Relaxed);
        Self { counters, awaited: Some(kind) }
    }

    /// Lets the instance drain although this connection is open.
    pub fn stop_awaiting(&mut self) {
        let Some(kind) = self.awaited.take() else { return };
        let was_last = self.counters.awaited(kind).fetch_sub(1, SeqCst) == 1;
        // If this misses the flag, the lease that follows the new plan sees the count.
        if was_last && self.counters.is_retired.load(SeqCst) {
            self.counters.changed.notify_one();
        }
    }

    pub fn instance(&self) -> InstanceId {
        self.counters.instance
    }

    /// Completes when the instance is deposed.
    pub fn deposed(&self) -> impl Future<Output = ()> {
        self.counters.deposed.cancelled()
    }

    /// Counts that the backend ended this connection before the client did.
    pub fn backend_closed_first(&self) {
        self.counters.closed_first.fetch_add(1, Relaxed);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.counters.closed.fetch_add(1, Relaxed);
        self.counters.open.fetch_sub(1, SeqCst);
        self.stop_awaiting();
    }
}
