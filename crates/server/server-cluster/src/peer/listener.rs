//! Accepts connections of other members and answers their requests.
//!
//! ```text
//!   accept ─► TLS: of our authority? ─► greeting: this cluster? the member of the certificate?
//!                    │ no                      │ no                       │ still a member?
//!                    ▼                         ▼                          ▼
//!                an alert                  the reason               requests, answered as they end
//! ```

use super::{
    PEER_HELLO_BYTES, PEER_JOIN_TIMEOUT, PEER_REQUESTS,
    ca::{Tls, names},
    frame::{Frame, FrameError, Kind, Outbox, Reader, outbox, write, write_one},
    handshake::Handshake,
    join_request::JoinRefusal,
};
use crate::peer::{
    MEMBER_LIST_TTL, PEER_MESSAGE, connection::PEER_PING, join_request::PEER_HANDSHAKE_TIMEOUT,
};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::cluster::{ClusterLog, TransportError};
use holdfast_os::{Clock, ConnectionPermit, ConnectionPool};
use holdfast_types::{MemberRole, NodeId, Timestamp};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Connections of other members that one member holds open. Those of strangers count as silent, and make room.
const PEER_CONNECTIONS: usize = 256;
/// Pause after a failed accept, when the system has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Handles requests of other members.
pub trait RequestHandler: Send + Sync + 'static {
    /// Answers a message of a verified member.
    fn receive(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// What this member knows of the membership.
    fn membership(&self) -> Membership;

    /// The sender that a message names, if it names one.
    fn sender(&self, _message: &Bytes) -> Option<NodeId> {
        None
    }

    fn on_connect(&self, _member: NodeId) {}

    /// Admits a new member: its join request, to what it needs.
    fn admit(&self, _join: Bytes) -> BoxFuture<'static, Result<Bytes, AdmissionError>> {
        let why = JoinRefusal::Other { detail: "this member cannot admit others".to_owned() };
        Box::pin(std::future::ready(Err(AdmissionError::Refused(why))))
    }
}

/// Why a join request was not accepted. It is sent to the new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionError {
    /// Certainly not admitted.
    Refused(JoinRefusal),
    /// Possibly admitted. The same request finds out.
    Unclear(String),
}

/// What a member knows of the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// This member.
    pub own: Option<NodeId>,
    /// The leader, as far as known.
    pub leader: Option<NodeId>,
    /// All members; empty on a new member.
    pub members: BTreeSet<NodeId>,
    /// Whether this member leads, confirmed by a majority lately.
    pub leads: bool,
}

impl RequestHandler for ClusterLog {
    fn receive(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let log = self.clone();
        async move { Self::receive(&log, message).await }.boxed()
    }

    fn sender(&self, message: &Bytes) -> Option<NodeId> {
        holdfast_log::cluster::Message::sender(message)
    }

    fn membership(&self) -> Membership {
        let status = self.status();
        let is_alone = status.voters.iter().eq([&status.own]);
        let has_quorum =
            status.quorum_silent.is_some_and(|silence| silence < Duration::from(MEMBER_LIST_TTL));
        let leads = status.state == MemberRole::Leader && (is_alone || has_quorum);
        Membership {
            own: Some(status.own),
            leader: status.leader,
            members: status.members.into_keys().collect(),
            leads,
        }
    }
}

impl Membership {
    /// Whether `peer` is certainly not a member.
    ///
    /// That it is missing here is not enough: a member that was away during a membership change would refuse exactly
    /// those that could tell it. So only the leader, or a member that heard the leader lately, is certain. Without a
    /// leader, removed members may connect; their logs are behind, so they are never elected (Ongaro 2014, 4.2.3).
    fn excludes(&self, peer: NodeId, has_recent_contact: impl Fn(NodeId) -> bool) -> bool {
        if self.members.is_empty() || self.members.contains(&peer) {
            return false;
        }
        if self.leads {
            return true;
        }

        let Some(leader) = self.leader else { return false };
        self.members.contains(&leader) && Some(leader) != self.own && has_recent_contact(leader)
    }
}

/// The last contact with a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// The time of the member's last request or ping, by [`Clock::steady`].
    pub last_heard: Timestamp,
    /// The number of connections that the member has open.
    pub connections: usize,
}

/// The last refused connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub at: Timestamp,
    /// The peer's address.
    pub from: SocketAddr,
    /// The reason.
    pub why: String,
}

/// Connections of other members.
#[derive(Clone)]
pub struct Contacts {
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<ContactState>>,
}

#[derive(Default)]
struct ContactState {
    contacts: BTreeMap<NodeId, Contact>,
    /// The last request of each member, in monotonic time.
    last_requests: BTreeMap<NodeId, Instant>,
    refused: Option<Refusal>,
}

impl Contacts {
    /// No contacts yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Arc::default() }
    }

    /// All members that connected since the start.
    pub fn all(&self) -> BTreeMap<NodeId, Contact> {
        self.state.lock().contacts.clone()
    }

    /// The last refused connection.
    pub fn refused(&self) -> Option<Refusal> {
        self.state.lock().refused.clone()
    }

    fn record_contact(&self, peer: NodeId) {
        let now = self.clock.steady();
        self.state.lock().contacts.entry(peer).or_default().last_heard = now;
    }

    fn record_request(&self, peer: NodeId) {
        self.state.lock().last_requests.insert(peer, Instant::now());
    }

    fn has_recent_request(&self, peer: NodeId) -> bool {
        self.state
            .lock()
            .last_requests
            .get(&peer)
            .is_some_and(|requested_at| requested_at.elapsed() < Duration::from(MEMBER_LIST_TTL))
    }

    fn record_refusal(&self, from: SocketAddr, why: &str) {
        let at = self.clock.now();
        let mut state = self.state.lock();
        let is_new = state.refused.as_ref().is_none_or(|last| last.why != why || last.from.ip() != from.ip());
        state.refused = Some(Refusal { at, from, why: why.to_owned() });
        drop(state);
        // A refused peer tries again and again; the same reason is logged once.
        if is_new {
            tracing::warn!(%from, why, "refused a peer connection");
        }
    }

    fn open_connection(&self, peer: NodeId) -> OpenConnection {
        self.state.lock().contacts.entry(peer).or_default().connections += 1;
        self.record_contact(peer);
        OpenConnection { contacts: self.clone(), peer }
    }
}

/// Counts a connection while it exists.
struct OpenConnection {
    contacts: Contacts,
    peer: NodeId,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.contacts.state.lock().contacts.entry(self.peer).or_default().connections -= 1;
    }
}

/// Accepts and serves connections from other members until shutdown, and then waits for those connections to close.
pub async fn serve(
    listener: TcpListener,
    tls: Tls,
    handler: Arc<dyn RequestHandler>,
    contacts: Contacts,
    shutdown: CancellationToken,
) {
    let slots = ConnectionPool::new("peer connections", PEER_CONNECTIONS);
    let connections = TaskTracker::new();
    let server = PeerServer { tls, handler, contacts };

    loop {
        slots.let_evicted_close().await;
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => break,
        };
        let (stream, from) = match accepted {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a peer connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // A full pool evicts another connection, or refuses this one. Peer connections belong to no environment.
        let env = None;
        let may_replace_silent = || true;
        let Some(permit) = slots.admit(from.ip().into(), env, may_replace_silent) else { continue };
        let server = server.clone();
        let connection = async move {
            tokio::select! {
                () = server.handle(stream, from, &permit) => {}
                () = permit.evicted() => {}
            }
        };
        connections.spawn(shutdown.clone().run_until_cancelled_owned(connection));
    }

    drop(listener);
    connections.close();
    connections.wait().await;
}

#[derive(Clone)]
struct PeerServer {
    tls: Tls,
    handler: Arc<dyn RequestHandler>,
    contacts: Contacts,
}

impl PeerServer {
    /// Handles one incoming connection: performs the TLS handshake, reads the peer's first frame, and serves the peer.
    ///
    /// The first frame is either the introduction of a member, or the join request of a new server.
    async fn handle(self, stream: TcpStream, from: SocketAddr, permit: &ConnectionPermit) {
        // Short responses must not wait for more data.
        let _best_effort = stream.set_nodelay(true);
        let handshake_timeout: Duration = PEER_HANDSHAKE_TIMEOUT.into();

        let accept = TlsAcceptor::from(Arc::clone(&self.tls.server)).accept(stream).into_fallible();
        let mut stream = match timeout(handshake_timeout, accept).await {
            Ok(Ok(stream)) => stream,
            // TLS failures have the kind `InvalidData`. Any other error means that the peer hung up, as port scans do.
            Ok(Err((error, _))) if error.kind() != ErrorKind::InvalidData => {
                return tracing::debug!(%from, %error, "a peer closed the connection during the handshake");
            }
            Ok(Err((error, stream))) => {
                self.contacts.record_refusal(from, &format!("its certificate was refused: {error}"));
                return close(stream).await;
            }
            Err(_) => return self.contacts.record_refusal(from, "it did not finish the handshake"),
        };

        let mut reader = Reader::new(PEER_HELLO_BYTES);
        let verified = match timeout(handshake_timeout, reader.read(&mut stream)).await {
            Err(_) => return self.contacts.record_refusal(from, "it did not finish the handshake"),
            Ok(Err(error)) => Err(error.to_string()),
            Ok(Ok(hello)) if hello.kind == Kind::Join => return self.admit(hello, from, stream).await,
            Ok(Ok(hello)) => self.verify(&hello, &stream),
        };

        let reply = match &verified {
            Ok(_) => Frame::new(0, Kind::Welcome, Bytes::new()),
            Err(why) => Frame::new(0, Kind::Parting, why.clone().into_bytes()),
        };
        let written = write_one(&mut stream, &reply).await;
        match (verified, written) {
            (Ok(peer), Ok(())) => {
                // Mark the connection as busy, so that a full pool evicts others first.
                permit.usage().begin_request();
                self.serve_member(peer, from, stream).await
            }
            (Ok(_), Err(error)) => {
                tracing::debug!(%from, %error, "a member closed the connection during the handshake")
            }
            (Err(why), _) => {
                self.contacts.record_refusal(from, &why);
                close(stream).await;
            }
        }
    }

    /// Answers a join request, which needs no certificate.
    async fn admit(self, join: Frame, from: SocketAddr, mut stream: TlsStream<TcpStream>) {
        let result = match timeout(PEER_JOIN_TIMEOUT.into(), self.handler.admit(join.bytes)).await {
            Ok(result) => result,
            Err(_) => Err(AdmissionError::Unclear(format!(
                "the cluster did not answer within {}",
                PEER_JOIN_TIMEOUT
            ))),
        };
        let answer = match result {
            Ok(admission) => Frame::new(0, Kind::Admitted, admission),
            Err(AdmissionError::Refused(why)) => {
                self.contacts.record_refusal(from, &format!("join request failed: {why}"));
                Frame::new(0, Kind::Refusal, postcard::to_vec(&why).expect("it is plain data"))
            }
            Err(AdmissionError::Unclear(why)) => Frame::new(0, Kind::Unclear, why.into_bytes()),
        };
        match write_one(&mut stream, &answer).await {
            Ok(()) => close(stream).await,
            Err(error) => tracing::debug!(%from, %error, "a joining machine closed the connection"),
        }
    }

    /// Checks that the handshake `hello` comes from a compatible member of this cluster. Returns that member's id.
    fn verify(&self, hello: &Frame, stream: &TlsStream<TcpStream>) -> Result<NodeId, String> {
        if hello.kind != Kind::Hello {
            return Err(format!("it starts with {:?} instead of a handshake", hello.kind));
        }
        let Handshake { cluster, node, mode } =
            Handshake::decode(&hello.bytes).map_err(|error| error.to_string())?;
        if cluster != self.tls.cluster {
            return Err(format!("another cluster ({cluster}, not {})", self.tls.cluster));
        }

        // A mode is the kind of failover, followed by "+postgres" if the log is on PostgreSQL.
        let peer_uses_postgres = mode.ends_with("+postgres");
        let uses_postgres = self.tls.mode.ends_with("+postgres");
        if peer_uses_postgres != uses_postgres {
            return Err(format!(
                "only one of {node} and {} has its log on PostgreSQL: finish the move with holdfast log copy --to URL",
                self.tls.node
            ));
        }
        if mode != self.tls.mode {
            return Err(format!(
                "{node} runs with failover = {mode:?} and {} with {:?}: set the same value in member.toml on \
                 both and restart them",
                self.tls.node, self.tls.mode
            ));
        }

        // The member must be the one that its certificate names.
        let (_, tls_session) = stream.get_ref();
        let certificate = tls_session.peer_certificates().and_then(|chain| chain.first());
        let is_authentic = certificate.is_some_and(|certificate| names(certificate, node));
        if !is_authentic {
            return Err(format!("it claims to be member {node}: its certificate names another"));
        }
        self.check_membership(node)
    }

    fn check_membership(&self, peer: NodeId) -> Result<NodeId, String> {
        let is_excluded =
            self.handler.membership().excludes(peer, |leader| self.contacts.has_recent_request(leader));
        if is_excluded { Err(format!("not a member: {peer}")) } else { Ok(peer) }
    }

    /// Answers the requests of a member until the connection ends or the member is removed.
    async fn serve_member(self, peer: NodeId, from: SocketAddr, stream: TlsStream<TcpStream>) {
        let _connection_guard = self.contacts.open_connection(peer);
        self.handler.on_connect(peer);
        let (mut reading, mut writing) = tokio::io::split(stream);
        let (outbox, queue) = outbox();

        // Reading a frame is not cancel-safe, so the frames are read by a separate future and passed through a channel.
        let (sender, received) = mpsc::channel(1);
        let ended = tokio::select! {
            error = receive_requests(&mut reading, sender) => error,
            sent = write(queue, &mut writing) => {
                return tracing::debug!(%peer, ?sent, "a member closed the connection");
            }
            why = self.answer(peer, received, &outbox) => Err(why),
        };

        // If `ended` is `Ok`, it holds the error that has ended the reading. If it is `Err`, it holds the reason why
        // this member refuses the peer.
        let has_timed_out = matches!(ended, Ok(FrameError::Timeout));
        let why = match ended {
            Ok(FrameError::Broken(error)) => {
                return tracing::debug!(%peer, %error, "a member closed the connection");
            }
            Ok(error) => error.to_string(),
            Err(why) => why,
        };

        // A connection that has only gone silent is closed too, but does not count as refused.
        if !has_timed_out {
            self.contacts.record_refusal(from, &why);
        }

        // Tell the peer why the connection is closed.
        let close_frame = Frame::new(0, Kind::Parting, why.into_bytes());
        if write_one(&mut writing, &close_frame).await.is_ok() {
            close(reading.unsplit(writing)).await;
        }
    }

    /// Handles requests; returns why the connection must be closed.
    async fn answer(&self, peer: NodeId, mut received: mpsc::Receiver<Frame>, outbox: &Outbox) -> String {
        let mut membership_check = interval(PEER_PING.into());
        membership_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut in_flight = JoinSet::new();
        loop {
            tokio::select! {
                Some(frame) = received.recv() => {
                    self.contacts.record_contact(peer);
                    match frame.kind {
                        Kind::Request => self.take(peer, frame, &mut in_flight, outbox),
                        // If the queue is full, a response on its way serves as a heartbeat.
                        Kind::Ping => drop(outbox.try_send(Frame::new(frame.id, Kind::Pong, Bytes::new()))),
                        kind => return format!("unexpected request {kind:?}"),
                    }
                }
                Some(ended) = in_flight.join_next() => if let Err(error) = ended {
                    tracing::error!(%peer, %error, "cannot answer a peer message");
                },
                _ = membership_check.tick() => if let Err(why) = self.check_membership(peer) {
                    return why;
                },
            }
        }
    }

    fn take(&self, peer: NodeId, request: Frame, in_flight: &mut JoinSet<()>, outbox: &Outbox) {
        self.contacts.record_request(peer);
        if in_flight.len() >= PEER_REQUESTS {
            let why = format!("{} requests are in progress", PEER_REQUESTS);
            // If the queue is full, earlier responses are not being read either.
            let _sent = outbox.try_send(Frame::new(request.id, Kind::Refusal, why.into_bytes()));
            return;
        }

        if let Some(sender) = self.handler.sender(&request.bytes).filter(|sender| *sender != peer) {
            let why = format!("{peer} claims to be {sender}");
            let _sent = outbox.try_send(Frame::new(request.id, Kind::Refusal, why.into_bytes()));
            return;
        }

        let handler = Arc::clone(&self.handler);
        let outbox = outbox.clone();
        in_flight.spawn(async move {
            let response = match handler.receive(request.bytes).await {
                Ok(bytes) if bytes.len() <= PEER_MESSAGE => Frame::new(request.id, Kind::Answer, bytes),
                Ok(bytes) => refusal(request.id, format!("response too large: {} bytes", bytes.len())),
                Err(TransportError::Refused(why)) => refusal(request.id, why),
                Err(error) => refusal(request.id, error.to_string()),
            };
            outbox.send(response).await;
        });
    }
}

fn refusal(id: u64, why: String) -> Frame {
    Frame::new(id, Kind::Refusal, why.into_bytes())
}

/// Reads frames until the connection ends.
async fn receive_requests(
    from: &mut ReadHalf<TlsStream<TcpStream>>,
    to: mpsc::Sender<Frame>,
) -> Result<FrameError, String> {
    let mut reader = Reader::new(PEER_MESSAGE);
    loop {
        match reader.read(from).await {
            Ok(frame) => {
                if to.send(frame).await.is_err() {
                    return Err("this member no longer accepts requests".into());
                }
            }
            Err(error) => return Ok(error),
        }
    }
}

/// Lets the peer read the last message: closing with unread data would discard it.
async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let close = async {
        stream.shutdown().await?;
        let mut unread = [0; 1024];
        while stream.read(&mut unread).await? > 0 {}
        std::io::Result::Ok(())
    };
    let _best_effort = timeout(PEER_HANDSHAKE_TIMEOUT.into(), close).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_server_core::fixtures::id;

    #[test]
    fn excludes_peer_only_with_current_membership() {
        let members = BTreeSet::from([id(1), id(2)]);
        let follower =
            Membership { own: Some(id(2)), leader: Some(id(1)), members: members.clone(), leads: false };
        let leader = Membership { own: Some(id(1)), leader: Some(id(1)), members, leads: true };
        let lost = Membership { leads: false, ..leader.clone() };
        let unknown_leader = Membership { leader: Some(id(3)), ..follower.clone() };
        let newcomer = Membership::default();
        let heard = |_| true;
        let silent = |_| false;
        assert!(leader.excludes(id(3), silent), "one that leads knows");
        assert!(follower.excludes(id(3), heard), "one that has just heard the leader knows");
        assert!(!follower.excludes(id(3), silent), "one that was away may be behind");
        assert!(!lost.excludes(id(3), heard), "a deposed leader may be behind");
        assert!(!unknown_leader.excludes(id(3), heard), "its leader is one it has not heard of yet");
        assert!(!newcomer.excludes(id(3), heard), "a joining member accepts any peer");
        for membership in [leader, follower, lost, unknown_leader, newcomer] {
            assert!(!membership.excludes(id(2), heard), "a member is one: {membership:?}");
        }
    }
}
