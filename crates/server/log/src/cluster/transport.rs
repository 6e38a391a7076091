//! Messages between members: their encoding, and the transport trait.
//!
//! ```text
//! version u8, kind u8, sender [u8;16], its start: count u64, nonce [u8;16],
//! what it had then: term of its vote u64, last entry u64; content in postcard
//! ```
//!
//! An answer begins likewise, with kind 0. What comes from an earlier life of a member, or from a copy of
//! it, is refused before consensus sees it ([`crate::wal::Incarnations`]), with an answer of kind 255: a
//! member that gets one marks its directory and ends. What carries messages is not known here: TLS between
//! real members, memory in tests.

use super::{
    type_config::{LogEntry, Member, TypeConfig, from_raft_index},
    wire,
};
use crate::wal::{DurableState, Incarnation, MemberLog, Stale};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_types::{ByteSize, Index, NodeId, Term, limits};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    alias::{SnapshotOf, VoteOf},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, RPCTypes},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use std::{io, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The version of the message format. Messages of other versions are refused.
const VERSION: u8 = 1;
/// The kind of a response.
const ANSWER: u8 = 0;
/// The kind of a final refusal: the start of the member that is refused, and the reason.
const REFUSAL: u8 = 255;
const HEADER: usize = 2 + 16 + 8 + 16 + 8 + 8;

/// The kinds of messages between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// Append entries.
    Append,
    /// Request a vote.
    Vote,
    /// Ask whether a vote would be granted.
    PreVote,
    /// Take over leadership.
    Transfer,
    /// Ask for the receiver's position.
    Position,
    /// Announce a leadership transfer, with its reason.
    Expect,
    HealthCheck,
    /// Ask which event format the receiver reads.
    Format,
    /// Announce the last entry that is proven in PostgreSQL.
    Proven,
}

impl Message {
    const fn code(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::Vote => 2,
            Self::PreVote => 3,
            Self::Transfer => 4,
            Self::Position => 5,
            Self::Expect => 6,
            Self::HealthCheck => 7,
            Self::Format => 8,
            Self::Proven => 9,
        }
    }

    /// The sender that a message names; the caller compares it with the authenticated peer.
    pub fn sender(bytes: &[u8]) -> Option<NodeId> {
        let node = bytes.get(2..18)?.try_into().expect("a range of sixteen bytes");
        Some(NodeId::from_u128(u128::from_le_bytes(node)))
    }

    /// Whether a response is a final refusal of the requesting member.
    pub fn is_refusal(answer: &[u8]) -> bool {
        answer.starts_with(&[VERSION, REFUSAL])
    }

    /// Decodes the kind, sender and content of a message.
    ///
    /// # Errors
    /// Another version, no kind that is known, or a life of its sender that is not heard.
    pub(super) async fn read(
        log: &Arc<MemberLog>,
        bytes: &Bytes,
    ) -> Result<(Self, NodeId, Bytes), ReceiveError> {
        let (code, sender, content) = open(log, bytes).await?;
        let all = [
            Self::Append,
            Self::Vote,
            Self::PreVote,
            Self::Transfer,
            Self::Position,
            Self::Expect,
            Self::HealthCheck,
            Self::Format,
            Self::Proven,
        ];
        let kind = all.into_iter().find(|kind| kind.code() == code);
        let kind = kind.ok_or_else(|| TransportError::Refused(format!("unknown message kind {code}")))?;
        Ok((kind, sender, content))
    }

    pub(super) fn write(self, log: &MemberLog, content: &impl Serialize) -> Bytes {
        sealed(log, self.code(), content)
    }
}

/// Encodes a message: the header with this member's start, then the content.
fn sealed(log: &MemberLog, code: u8, content: &impl Serialize) -> Bytes {
    let incarnation = log.incarnations().own();
    let has = log.incarnations().began();
    let mut start = vec![VERSION, code];
    start.extend_from_slice(&log.node().as_u128().to_le_bytes());
    start.extend_from_slice(&incarnation.count.to_le_bytes());
    start.extend_from_slice(&incarnation.nonce.to_le_bytes());
    start.extend_from_slice(&has.vote.get().to_le_bytes());
    start.extend_from_slice(&has.entry.get().to_le_bytes());
    postcard::serialize_with_flavor(content, start).expect("messages are plain data").into()
}

/// Why a message or response was rejected.
pub(super) enum ReceiveError {
    /// The message comes from an older copy or an earlier start of its sender.
    Stale(Incarnation, Stale),
    /// The other member has finally refused this start.
    Refused(String),
    /// Any other error.
    Other(TransportError),
}

impl From<TransportError> for ReceiveError {
    fn from(error: TransportError) -> Self {
        Self::Other(error)
    }
}

impl From<ReceiveError> for TransportError {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Stale(_, stale) => Self::Refused(stale.to_string()),
            ReceiveError::Refused(why) => Self::Refused(why),
            ReceiveError::Other(error) => error,
        }
    }
}

/// Decodes the header of a message from another member. Returns the message's kind code, its sender and its body.
///
/// The message is rejected if its sender runs from an outdated copy of its data directory.
async fn open(log: &Arc<MemberLog>, bytes: &Bytes) -> Result<(u8, NodeId, Bytes), ReceiveError> {
    let refused = |why: String| Err(ReceiveError::Other(TransportError::Refused(why)));
    match bytes.first() {
        Some(&VERSION) => {}
        Some(version) => {
            return refused(format!(
                "unsupported message version {version}: this member uses version {VERSION}"
            ));
        }
        None => return refused("empty message".into()),
    }

    let Some(header) = bytes.get(..HEADER) else {
        return refused("truncated message header".into());
    };

    // The fields of the header begin at these bytes:
    // 0: the version
    // 1: the kind
    // 2: the sender
    // 18, 26: the count and the nonce of the sender's start
    // 42, 50: the term and the last index that the sender had when it started
    let sender = Message::sender(header).expect("it has a header");
    let number_at = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
    let nonce = u128::from_le_bytes(header[26..42].try_into().expect("a range of sixteen bytes"));
    let incarnation = Incarnation { count: number_at(18), nonce };

    // Each start of a member is checked once, on its first message. The result is written to disk, which blocks.
    let admission = match log.incarnations().earlier_admission(sender, incarnation) {
        Some(earlier_admission) => earlier_admission,
        None => {
            let sender_state =
                DurableState { vote: Term::new(number_at(42)), entry: Index::new(number_at(50)) };
            let log = Arc::clone(log);
            let admitted =
                holdfast_os::blocking(move || log.incarnations().admit(sender, incarnation, sender_state))
                    .await;
            admitted.map_err(|error| TransportError::Lost(error.to_string()))?
        }
    };

    match admission {
        Ok(()) => Ok((header[1], sender, bytes.slice(HEADER..))),
        Err(stale) => Err(ReceiveError::Stale(incarnation, stale)),
    }
}

/// The response to a message from a rejected sender.
///
/// # Errors
/// It may be heard later.
pub(super) fn refusal(log: &MemberLog, error: ReceiveError) -> Result<Bytes, TransportError> {
    match error {
        ReceiveError::Stale(incarnation, stale) if stale.is_final() => {
            Ok(sealed(log, REFUSAL, &(incarnation.count, incarnation.nonce, stale.to_string())))
        }
        error => Err(error.into()),
    }
}

/// Handles a final refusal. If it means the current start, marks the directory and ends the process.
async fn handle_refusal(log: &Arc<MemberLog>, by: NodeId, body: &[u8]) -> ReceiveError {
    let (count, nonce, why): (u64, u128, String) = match content(body) {
        Ok(refusal) => refusal,
        Err(error) => return error.into(),
    };
    if log.incarnations().own() != (Incarnation { count, nonce }) {
        return TransportError::Refused(why).into();
    }
    tracing::error!(%by, why, "rejected by another member");
    let log = Arc::clone(log);
    let reason = why.clone();
    let _ends_anyway = holdfast_os::blocking(move || log.refused(&reason)).await;
    ReceiveError::Refused(why)
}

/// Encodes a response.
pub(super) fn answer(log: &MemberLog, content: &impl Serialize) -> Bytes {
    sealed(log, ANSWER, content)
}

/// Decodes the response of a member.
pub(super) async fn answer_of<T: DeserializeOwned>(
    log: &Arc<MemberLog>,
    from: NodeId,
    bytes: &Bytes,
) -> Result<T, TransportError> {
    Ok(decode_response(log, from, bytes).await?)
}

/// Decodes the response of a member; the error tells whether this start was refused.
pub(super) async fn decode_response<T: DeserializeOwned>(
    log: &Arc<MemberLog>,
    from: NodeId,
    bytes: &Bytes,
) -> Result<T, ReceiveError> {
    match open(log, bytes).await? {
        (ANSWER, sender, body) if sender == from => Ok(content(&body)?),
        (REFUSAL, sender, body) if sender == from => Err(handle_refusal(log, from, &body).await),
        (_, sender, _) => Err(TransportError::Refused(format!(
            "expected a response from node {from}, got one from node {sender}"
        ))
        .into()),
    }
}

/// Decodes the content of a message or response.
pub(super) fn content<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, TransportError> {
    postcard::from_bytes(bytes)
        .map_err(|error| TransportError::Refused(format!("it cannot be decoded: {error}")))
}

/// Why a request to another member failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// No connection.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// No response. The request may have been received.
    #[error("did not answer: {0}")]
    Lost(String),
    /// The other member refused it, with this reason.
    #[error("refused: {0}")]
    Refused(String),
}

/// Sends messages to other members.
pub trait Transport: Send + Sync + 'static {
    /// Sends a message to a member and waits for its response, at most `timeout`.
    fn call(
        &self,
        to: NodeId,
        member: &Member,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

/// A transport for a cluster of one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Alone;

impl Transport for Alone {
    fn call(
        &self,
        _to: NodeId,
        _member: &Member,
        _message: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let why = "this node was started without a peer transport";
        Box::pin(std::future::ready(Err(TransportError::Unreachable(why.into()))))
    }
}

/// openraft's network over a [`Transport`].
#[derive(Clone)]
pub(super) struct Network {
    pub transport: Arc<dyn Transport>,
    pub log: Arc<MemberLog>,
    /// The rate at which a lagging member is sent entries, in bytes per second.
    pub catch_up: ByteSize,
}

/// The connection to one member.
pub(super) struct Connection {
    network: Network,
    to: NodeId,
    member: Member,
    /// When the next entries may be sent to a lagging member.
    next: Instant,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, to: NodeId, member: &Member) -> Connection {
        Connection { network: self.clone(), to, member: member.clone(), next: Instant::now() }
    }
}

/// The minimum timeout for appended entries, for members with a high latency.
const MIN_APPEND_TIMEOUT: Duration = Duration::from_millis(300);
/// The timeout grows by [`MIN_APPEND_TIMEOUT`] for each of these many bytes.
const BYTES_PER_TIMEOUT_STEP: usize = 1 << 20;

/// The timeout for appending this many bytes. openraft allows only one heartbeat interval, so a larger
/// append would be sent again and again without ever succeeding.
fn append_timeout(min: Duration, bytes: usize) -> Duration {
    min.max(MIN_APPEND_TIMEOUT)
        + MIN_APPEND_TIMEOUT * u32::try_from(bytes / BYTES_PER_TIMEOUT_STEP).unwrap_or(0)
}

impl Connection {
    /// Limits the rate of a lagging member, so that current entries reach the others in time.
    async fn pace(&mut self, request: &AppendEntriesRequest<TypeConfig>) {
        let Some(last) = request.entries.last() else { return };
        let lacks = self.network.log.newest().get().saturating_sub(from_raft_index(last.id.index).get());
        if lacks <= limits::BATCHES_IN_FLIGHT as u64 {
            return;
        }
        tokio::time::sleep_until(self.next).await;
        let bytes: usize = request.entries.iter().map(LogEntry::bytes).sum();
        let takes = Duration::from_secs_f64(bytes as f64 / self.network.catch_up.bytes().max(1) as f64);
        self.next = Instant::now() + takes;
    }

    /// Remembers what a member has acknowledged, to detect an older copy of its directory later.
    fn remember(&self, has: DurableState) {
        self.network.log.incarnations().promised(self.to, has);
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        kind: Message,
        action: RPCTypes,
        content_: &impl Serialize,
        option: &RPCOption,
        carries: bool,
    ) -> Result<T, RPCError<TypeConfig>> {
        let log = &self.network.log;
        let message = kind.write(log, content_);
        let timeout =
            if carries { append_timeout(option.hard_ttl(), message.len()) } else { option.hard_ttl() };
        let call = self.network.transport.call(self.to, &self.member, message, timeout);
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(bytes)) => {
                let answer = answer_of(log, self.to, &bytes).await;
                answer.map_err(|error| RPCError::Network(NetworkError::new(&error)))
            }
            Ok(Err(error @ TransportError::Unreachable(_))) => {
                Err(RPCError::Unreachable(Unreachable::new(&error)))
            }
            Ok(Err(error)) => Err(RPCError::Network(NetworkError::new(&error))),
            Err(_) => Err(RPCError::Timeout(Timeout { action, id: log.node(), target: self.to, timeout })),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = io::Cursor<Vec<u8>>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.pace(&request).await;
        let carries = !request.entries.is_empty();
        let vote = Term::new(request.vote.leader_id.term);

        let request = wire::AppendRequest::from_raft(request);
        let answer: wire::AppendAnswer =
            self.ask(Message::Append, RPCTypes::AppendEntries, &request, &option, carries).await?;
        let result =
            answer.into_raft(&request).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;

        if let Ok(matched) = &result {
            let entry = matched.map_or(Index::ZERO, |id| from_raft_index(id.index));
            self.remember(DurableState { vote, entry });
        }
        Ok(result)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::VoteRequest::from_raft(&request);
        let answer: wire::VoteAnswer =
            self.ask(Message::Vote, RPCTypes::Vote, &request, &option, false).await?;
        if answer.is_granted {
            self.remember(DurableState { vote: Term::new(request.vote.candidate.term), entry: Index::ZERO });
        }
        Ok(answer.into_raft())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::VoteRequest::from_raft(&request);
        let answer: wire::VoteAnswer =
            self.ask(Message::PreVote, RPCTypes::PreVote, &request, &option, false).await?;
        Ok(answer.into_raft())
    }

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<TypeConfig>,
        _snapshot: SnapshotOf<TypeConfig, Self::SnapshotData>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let error = io::Error::other("snapshot transfer is not supported; members replicate entries");
        Err(StreamingError::Unreachable(Unreachable::new(&error)))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::TransferRequest::from_raft(&request);
        let answer: wire::TransferAnswer =
            self.ask(Message::Transfer, RPCTypes::TransferLeader, &request, &option, false).await?;
        Ok(answer.map_err(wire::TransferRejection::into_raft))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_timeout_allows_for_slow_links() {
        let ms = Duration::from_millis;
        assert_eq!(append_timeout(ms(20), 100), ms(300), "a far member is no lost one");
        assert_eq!(append_timeout(ms(500), 100), ms(500));
        assert_eq!(append_timeout(ms(20), 16 << 20), ms(300 * 17), "and for each MiB as long again");
    }
}
