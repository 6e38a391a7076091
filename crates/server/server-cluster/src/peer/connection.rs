//! The connection to one member: opened for the first request, and again after a failure.
//!
//! ```text
//!            asked                     greeted
//!   waiting ───────► connecting ─────────────────► open ──┐ idle: closed until the next question
//!      ▲                 │ cannot, or refused       │     │
//!      └── after a wait ─┴──────────────────────────┴─────┘ broke: what waits fails
//! ```

use super::{
    PEER_HELLO_BYTES, PEER_REQUESTS,
    ca::{Tls, server_name},
    frame::{Frame, FrameError, Kind, Outbox, Queue, Reader, SendState, outbox, write, write_one},
    handshake::Handshake,
    transport::HealthRecorder,
};
use crate::peer::{PEER_MESSAGE, join_request::PEER_CONNECT};
use bytes::Bytes;
use holdfast_log::cluster::TransportError;
use holdfast_types::{Backoff, DurationMs, NodeId, limits};
use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{ReadHalf, WriteHalf},
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The ping interval between members.
pub(super) const PEER_PING: DurationMs = DurationMs::from_secs(1);
/// An unused connection to a member is closed after this time.
const PEER_IDLE: DurationMs = DurationMs::from_secs(60);

type Stream = TlsStream<TcpStream>;

/// A request to a member.
#[derive(Debug)]
pub struct PeerRequest {
    pub message: Bytes,
    pub send_state: Arc<SendState>,
    pub response: ResponseSender,
}

pub type ResponseSender = oneshot::Sender<Result<Bytes, TransportError>>;

impl PeerRequest {
    fn fail(self, error: TransportError) {
        // The caller may be gone.
        let _closed = self.response.send(Err(error));
    }
}

/// The task that sends requests to one member.
pub(super) struct PeerConnection {
    pub to: NodeId,
    pub address: String,
    pub tls: Tls,
    pub health: HealthRecorder,
    pub requests: mpsc::Receiver<PeerRequest>,
    /// The member has connected to this one since the last request.
    pub peer_connected: Arc<AtomicBool>,
}

/// How a connection ended.
enum CloseReason {
    /// Closed after a long time without requests.
    Idle,
    /// No more requests can come.
    Unused,
    Broken {
        why: String,
        was_useful: bool,
    },
}

impl PeerConnection {
    /// Sends the queued requests to the peer, connecting on demand. Returns when the queue is closed.
    ///
    /// After a connection failure there is a pause, during which requests fail immediately. The pause grows with each
    /// consecutive failure.
    pub async fn run(mut self) {
        let mut pause = RetryPause::default();
        while let Some(request) = self.requests.recv().await {
            // The caller has given up on this request.
            if request.response.is_closed() {
                continue;
            }

            // If the peer has connected to this member in the meantime, it is up again, so the pause ends.
            let has_peer_connected = self.peer_connected.swap(false, Ordering::Relaxed);
            if has_peer_connected {
                pause = RetryPause::default();
            }
            if let Some(why) = pause.reason_if_active() {
                request.fail(TransportError::Unreachable(why));
                continue;
            }

            let stream = match self.connect_in_time().await {
                Ok(stream) => stream,
                Err(error) => {
                    self.health.not_connected(&error);
                    pause.begin(without_prefix(&error));

                    // The requests that were queued during the attempt fail with it.
                    request.fail(error.clone());
                    while let Ok(waiting) = self.requests.try_recv() {
                        waiting.fail(error.clone());
                    }
                    continue;
                }
            };

            self.health.connected();
            let close_reason = self.exchange(stream, request).await;
            self.health.disconnected();
            match close_reason {
                CloseReason::Idle => pause = RetryPause::default(),
                CloseReason::Unused => return,
                CloseReason::Broken { why, was_useful } => {
                    self.health.record_failure(&why);
                    if was_useful {
                        pause = RetryPause::default();
                    }
                    pause.begin(why);
                }
            }
        }
    }

    async fn connect_in_time(&self) -> Result<Stream, TransportError> {
        match timeout(PEER_CONNECT.into(), self.connect()).await {
            Ok(result) => result,
            Err(_) => {
                let why = format!("no connection to {} within {}", self.address, PEER_CONNECT);
                Err(TransportError::Unreachable(why))
            }
        }
    }

    /// Opens a TLS connection to the peer, verifies its identity, and performs the handshake.
    async fn connect(&self) -> Result<Stream, TransportError> {
        if self.address.is_empty() {
            return Err(TransportError::Unreachable("no known address".into()));
        }

        let stream = TcpStream::connect(&self.address).await.map_err(|error| self.unreachable(&error))?;
        // Small messages must not wait for more data.
        let _best_effort = stream.set_nodelay(true);

        let connector = TlsConnector::from(Arc::clone(&self.tls.client));
        let connected = connector.connect(server_name(self.to), stream).await;
        let mut stream = connected.map_err(|error| self.explain(&error))?;

        let Tls { cluster, node, mode, .. } = self.tls.clone();
        let handshake = Handshake { cluster, node, mode };
        let written = write_one(&mut stream, &Frame::new(0, Kind::Hello, handshake.encode())).await;

        // The response is read even if the write has failed. A peer that refuses the connection may close it early,
        // but sends its reason first.
        let received = Reader::new(PEER_HELLO_BYTES).read(&mut stream).await;
        match received {
            Ok(Frame { kind: Kind::Welcome, .. }) => {
                written.map_err(|error| self.unreachable(&error))?;
                Ok(stream)
            }
            Ok(Frame { kind: Kind::Parting, bytes, .. }) => Err(TransportError::Refused(text(&bytes))),
            Ok(Frame { kind, .. }) => {
                Err(TransportError::Refused(format!("unexpected handshake response {kind:?}")))
            }
            Err(FrameError::Broken(error)) => Err(self.explain(&error)),
            Err(error) => Err(self.unreachable(&error)),
        }
    }

    fn unreachable(&self, error: &impl std::fmt::Display) -> TransportError {
        TransportError::Unreachable(format!("{}: {error}", self.address))
    }

    /// Converts an I/O error of the connection into a `TransportError`, with a readable explanation for TLS failures.
    fn explain(&self, error: &io::Error) -> TransportError {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let Some(tls_error) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
            return self.unreachable(error);
        };

        let to = self.to;
        let address = &self.address;
        let why = match tls_error {
            rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
                format!("the server at {address} is not member {to}: its certificate names another")
            }
            rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => {
                format!(
                    "the server at {address} belongs to another cluster: its certificate is from another CA"
                )
            }
            rustls::Error::AlertReceived(
                AlertDescription::UnknownCA
                | AlertDescription::DecryptError
                | AlertDescription::BadCertificate,
            ) => {
                format!("{to} at {address} belongs to another cluster: it refuses this member's certificate")
            }
            other => format!("{to} at {address}: {other}"),
        };
        TransportError::Refused(why)
    }

    /// Sends requests over an open connection until it ends; then the remaining ones fail.
    async fn exchange(&mut self, stream: Stream, first: PeerRequest) -> CloseReason {
        let (reading, writing) = tokio::io::split(stream);
        let (outbox, queue) = outbox();
        let waiting = PendingRequests::default();
        waiting.add(&outbox, first);
        let ended = tokio::select! {
            // Reading first: the peer's reason is better than "connection closed".
            biased;
            why = receive(reading, &waiting, &self.health) => Err(why),
            error = send(queue, writing) => Err(error),
            ended = enqueue(&mut self.requests, &waiting, &outbox) => Ok(ended),
        };
        let why = match &ended {
            Err(why) => why.clone(),
            Ok(_) => "this member has closed the connection".to_owned(),
        };
        waiting.fail(&why);
        ended.unwrap_or_else(|why| CloseReason::Broken { why, was_useful: waiting.was_useful() })
    }
}

/// Queues requests for sending, and pings.
async fn enqueue(
    requests: &mut mpsc::Receiver<PeerRequest>,
    waiting: &PendingRequests,
    outbox: &Outbox,
) -> CloseReason {
    let mut ping = interval(PEER_PING.into());
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_request = Instant::now();

    loop {
        tokio::select! {
            next = requests.recv() => match next {
                Some(request) => {
                    last_request = Instant::now();
                    waiting.add(outbox, request);
                }
                None => return CloseReason::Unused,
            },
            _ = ping.tick() => {
                if waiting.drop_abandoned() == 0 && last_request.elapsed() >= Duration::from(PEER_IDLE) {
                    return CloseReason::Idle;
                }
                // If the queue is full, other traffic serves as a heartbeat.
                let _sent = outbox.try_send(Frame::new(0, Kind::Ping, Bytes::new()));
            }
        }
    }
}

async fn send(queue: Queue, to: WriteHalf<Stream>) -> String {
    match write(queue, to).await {
        Err(error) => format!("the connection broke: {error}"),
        // The outbox outlives this task.
        Ok(()) => "this member has closed the connection".to_owned(),
    }
}

/// Delivers responses until the connection ends; returns the reason.
async fn receive(mut from: ReadHalf<Stream>, waiting: &PendingRequests, health: &HealthRecorder) -> String {
    let mut reader = Reader::new(PEER_MESSAGE);
    loop {
        let frame = match reader.read(&mut from).await {
            Ok(frame) => frame,
            Err(error) => return error.to_string(),
        };
        match frame.kind {
            Kind::Answer => waiting.answer(frame.id, Ok(frame.bytes)),
            Kind::Refusal => waiting.answer(frame.id, Err(TransportError::Refused(text(&frame.bytes)))),
            Kind::Pong => {}
            Kind::Parting => return format!("refused: {}", text(&frame.bytes)),
            kind => return format!("unexpected response {kind:?}"),
        }
        health.record_response();
    }
}

/// Text from another member, without control characters and of bounded length.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes)
        .chars()
        .filter(|each| !each.is_control())
        .take(limits::DETAIL_CHARS)
        .collect()
}

/// Requests without a response.
#[derive(Default)]
struct PendingRequests(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    last_id: u64,
    open: BTreeMap<u64, (Arc<SendState>, ResponseSender)>,
    answered: bool,
}

impl PendingRequests {
    fn add(&self, outbox: &Outbox, request: PeerRequest) {
        if self.0.lock().open.len() >= PEER_REQUESTS && self.drop_abandoned() >= PEER_REQUESTS {
            let why = format!("{} requests to it are waiting for a response", PEER_REQUESTS);
            return request.fail(TransportError::Unreachable(why));
        }
        let mut pending = self.0.lock();
        pending.last_id += 1;
        let id = pending.last_id;
        let send_state = Some(Arc::clone(&request.send_state));
        pending.open.insert(id, (request.send_state, request.response));
        drop(pending);
        let frame = Frame { send_state, ..Frame::new(id, Kind::Request, request.message) };
        if !outbox.try_send(frame) {
            let why = format!("{} messages to it are waiting to be sent", PEER_REQUESTS);
            self.respond(id, Err(TransportError::Unreachable(why)));
        }
    }

    fn answer(&self, id: u64, answer: Result<Bytes, TransportError>) {
        self.0.lock().answered = true;
        self.respond(id, answer);
    }

    /// Responds to a request; a late response is dropped.
    fn respond(&self, id: u64, answer: Result<Bytes, TransportError>) {
        let entry = self.0.lock().open.remove(&id);
        if let Some((_, to)) = entry {
            let _closed = to.send(answer);
        }
    }

    /// Drops requests whose callers are gone; returns how many are left.
    fn drop_abandoned(&self) -> usize {
        let mut pending = self.0.lock();
        pending.open.retain(|_, (_, answer)| !answer.is_closed());
        pending.open.len()
    }

    fn was_useful(&self) -> bool {
        self.0.lock().answered
    }

    fn fail(&self, why: &str) {
        let open = std::mem::take(&mut self.0.lock().open);
        for (send_state, answer) in open.into_values() {
            let error = if send_state.is_sent() {
                TransportError::Lost(why.to_owned())
            } else {
                TransportError::Unreachable(why.to_owned())
            };
            let _closed = answer.send(Err(error));
        }
    }
}

/// The reason without the prefix that is added again while the connection is paused.
fn without_prefix(error: &TransportError) -> String {
    match error {
        TransportError::Unreachable(why) => why.clone(),
        other => other.to_string(),
    }
}

/// The pause after a failure, in which no connection is tried.
#[derive(Default)]
struct RetryPause {
    failures: u32,
    until: Option<Instant>,
    why: String,
}

impl RetryPause {
    fn begin(&mut self, why: String) {
        let length = Duration::from(Backoff::peer().nth_wait(self.failures));
        self.failures = self.failures.saturating_add(1);
        self.until = Some(Instant::now() + length);
        self.why = why;
    }

    fn reason_if_active(&self) -> Option<String> {
        let left = self.until?.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())?;
        Some(format!("{} (retrying in {} ms)", self.why, left.as_millis().max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use tokio::io::duplex;

    /// Queues a request and returns the receiver of its response.
    fn send(
        pending: &PendingRequests,
        outbox: &Outbox,
        message: &'static [u8],
    ) -> oneshot::Receiver<Result<Bytes, TransportError>> {
        let (response, receiver) = oneshot::channel();
        let message = Bytes::from_static(message);
        pending.add(outbox, PeerRequest { message, send_state: Arc::default(), response });
        receiver
    }

    #[tokio::test]
    async fn distinguishes_unsent_from_possibly_delivered() {
        let (near, mut far) = duplex(4096);
        let (outbox, queue) = outbox();
        let waiting = PendingRequests::default();
        let first_response = send(&waiting, &outbox, b"sent");
        let writing = tokio::spawn(write(queue, near));
        Reader::new(100).read(&mut far).await.expect("it was sent");
        // The writer is gone, as when the connection broke a moment ago; the request comes too late.
        writing.abort();
        let _aborted = writing.await;
        let second_response = send(&waiting, &outbox, b"left");
        waiting.fail("broke");
        assert_eq!(first_response.await.expect("a response"), Err(TransportError::Lost("broke".into())));
        assert!(matches!(second_response.await.expect("a response"), Err(TransportError::Unreachable(_))));
    }

    #[test]
    fn connection_in_backoff_reports_unreachable_once() {
        let result = |error: TransportError| {
            let mut pause = RetryPause::default();
            pause.begin(without_prefix(&error));
            TransportError::Unreachable(pause.reason_if_active().expect("it rests")).to_string()
        };
        let silent = result(TransportError::Unreachable("10.0.0.1:7071: refused".into()));
        assert_wording!("unreachable peer", silent);
        assert!(silent.contains("10.0.0.1:7071"), "{silent}");
        let other = result(TransportError::Refused("another cluster".into()));
        assert!(other.contains("another cluster") && other != silent, "{other}");
    }

    #[tokio::test]
    async fn queued_requests_count_as_unsent() {
        let (outbox, _queue) = outbox();
        let waiting = PendingRequests::default();
        let reply = send(&waiting, &outbox, b"left");
        waiting.fail("broke");
        assert_eq!(reply.await.expect("a response"), Err(TransportError::Unreachable("broke".into())));
    }

    #[tokio::test]
    async fn cancelled_requests_free_their_slots() {
        let (outbox, _queue) = outbox();
        let waiting = PendingRequests::default();
        for _ in 0..PEER_REQUESTS {
            drop(send(&waiting, &outbox, b"cancelled"));
        }
        let mut reply = send(&waiting, &outbox, b"awaited");
        assert_eq!(waiting.0.lock().open.len(), 0, "the queue itself is full");
        assert!(matches!(reply.try_recv().expect("a response"), Err(TransportError::Unreachable(_))));
    }
}
