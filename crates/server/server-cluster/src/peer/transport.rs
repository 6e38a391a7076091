//! Sends requests to other members over TLS and records their health.

use super::{
    PEER_REQUESTS,
    ca::Tls,
    connection::{PeerConnection, PeerRequest},
    frame::SendState,
};
use crate::peer::PEER_MESSAGE;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::cluster::{Member, Transport, TransportError};
use holdfast_os::Clock;
use holdfast_types::{NodeId, Timestamp};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The health of a member. Times are those of [`Clock::steady`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether there is a connection.
    pub connected: bool,
    /// Whether it has refused the last attempt to connect, as it does once this member is removed.
    pub refuses: bool,
    /// When it last answered.
    pub last_heard: Option<Timestamp>,
    /// The last failure, with the reason. If `last_heard` is later, it has recovered.
    pub last_failure: Option<(Timestamp, String)>,
}

/// Sends requests to other members.
#[derive(Clone)]
pub struct PeerTransport(Arc<TransportState>);

struct TransportState {
    tls: Tls,
    runtime: Handle,
    clock: Arc<dyn Clock>,
    queues: Mutex<BTreeMap<NodeId, RequestQueue>>,
    /// Current addresses of members, which may be newer than those of the caller.
    addresses: Mutex<BTreeMap<NodeId, String>>,
    health: HealthMap,
}

/// The queue of requests to one member.
struct RequestQueue {
    address: String,
    requests: mpsc::Sender<PeerRequest>,
    /// See [`PeerTransport::peer_connected`].
    peer_connected: Arc<AtomicBool>,
}

type HealthMap = Arc<Mutex<BTreeMap<NodeId, Health>>>;

impl PeerTransport {
    /// Connections run on `runtime`, which must not be that of consensus: encryption would delay it.
    pub fn new(tls: Tls, runtime: Handle, clock: Arc<dyn Clock>) -> Self {
        let queues = Mutex::default();
        let addresses = Mutex::default();
        let health = Arc::default();
        Self(Arc::new(TransportState { tls, runtime, clock, queues, addresses, health }))
    }

    /// Overrides the addresses of these members. A peer must still prove that it is the right member.
    pub fn set_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        *self.0.addresses.lock() = addresses;
    }

    /// A member has connected here: if it could not be reached, the next request tries again without a pause.
    pub fn peer_connected(&self, member: NodeId) {
        if let Some(queue) = self.0.queues.lock().get(&member) {
            queue.peer_connected.store(true, Ordering::Relaxed);
        }
    }

    /// The health of every member that was ever contacted.
    pub fn health(&self) -> BTreeMap<NodeId, Health> {
        self.0.health.lock().clone()
    }
}

impl TransportState {
    /// Queues `request` for the member `to`, and starts a connection task for that member if there is none.
    ///
    /// If the member's address has changed, a new task is started. The old task finishes the requests that it has.
    fn enqueue(&self, to: NodeId, member: &Member, request: PeerRequest) -> Result<(), TransportError> {
        let address = self.addresses.lock().get(&to).cloned().unwrap_or_else(|| member.peer.clone());
        let mut queues = self.queues.lock();

        let has_connection =
            queues.get(&to).is_some_and(|queue| queue.address == address && !queue.requests.is_closed());
        if !has_connection {
            let (sender, receiver) = mpsc::channel(PEER_REQUESTS);
            let health =
                HealthRecorder { member: to, clock: Arc::clone(&self.clock), all: Arc::clone(&self.health) };
            let tls = self.tls.clone();
            let peer_connected = Arc::<AtomicBool>::default();
            let connection = PeerConnection {
                to,
                address: address.clone(),
                tls,
                health,
                requests: receiver,
                peer_connected: Arc::clone(&peer_connected),
            };
            self.runtime.spawn(connection.run());
            queues.insert(to, RequestQueue { address, requests: sender, peer_connected });
        }

        let queued = queues[&to].requests.try_send(request);
        queued.map_err(|_| {
            let why = format!("{} requests to it are waiting to be sent", PEER_REQUESTS);
            TransportError::Unreachable(why)
        })
    }
}

impl Transport for PeerTransport {
    /// Sends `message` to the member `to`, and waits up to `time_limit` for its response.
    fn call(
        &self,
        to: NodeId,
        member: &Member,
        message: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let inner = Arc::clone(&self.0);
        let member = member.clone();
        async move {
            if message.len() > PEER_MESSAGE {
                let length = message.len();
                let max = PEER_MESSAGE;
                let why = format!("message too large: {length} bytes (maximum {max})");
                return Err(TransportError::Refused(why));
            }

            let (response_sender, response) = oneshot::channel();
            let send_state = Arc::new(SendState::default());
            let guard = CancelOnDrop(Arc::clone(&send_state));
            inner.enqueue(to, &member, PeerRequest { message, send_state, response: response_sender })?;
            // A pending call must not keep the transport alive.
            drop(inner);

            let why = match timeout(time_limit, response).await {
                Ok(Ok(result)) => return result,
                Ok(Err(_)) => "this member has closed the connection".to_owned(),
                Err(_) => format!("no answer within {} ms", time_limit.as_millis()),
            };

            // If any part of the request was sent, the member may have acted on it.
            if guard.0.is_sent() {
                Err(TransportError::Lost(why))
            } else {
                Err(TransportError::Unreachable(why))
            }
        }
        .boxed()
    }
}

/// Marks a request as abandoned when its caller is dropped.
struct CancelOnDrop(Arc<SendState>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Records the health of one connection.
pub struct HealthRecorder {
    member: NodeId,
    clock: Arc<dyn Clock>,
    all: HealthMap,
}

impl HealthRecorder {
    fn update(&self, change: impl FnOnce(&mut Health, Timestamp)) {
        let now = self.clock.steady();
        change(self.all.lock().entry(self.member).or_default(), now);
    }

    pub fn connected(&self) {
        tracing::info!(member = %self.member, "connected to a member");
        self.update(|health, now| {
            health.connected = true;
            health.refuses = false;
            health.last_heard = Some(now);
        });
    }

    pub fn not_connected(&self, error: &TransportError) {
        self.update(|health, _| health.refuses = matches!(error, TransportError::Refused(_)));
        self.record_failure(&error.to_string());
    }

    pub fn disconnected(&self) {
        self.update(|health, _| health.connected = false);
    }

    pub fn record_response(&self) {
        self.update(|health, now| health.last_heard = Some(now));
    }

    /// Logs a failure only if it is new: an unreachable member is tried again and again.
    pub fn record_failure(&self, why: &str) {
        let mut is_new = false;
        self.update(|health, now| {
            let previous = health.last_failure.as_ref();
            is_new = previous.is_none_or(|(at, previous)| previous != why || health.last_heard > Some(*at));
            health.last_failure = Some((now, why.to_owned()));
        });
        if is_new {
            tracing::warn!(member = %self.member, why, "a member cannot be reached");
        }
    }
}
