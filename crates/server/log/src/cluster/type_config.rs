//! openraft's type configuration.
//!
//! A term has one leader, as in the Raft paper, and every log id names it. openraft counts entries from 0
//! and our log from 1; only [`from_raft_index`] and [`to_raft_index`] convert between them.

use crate::{Kind, wal::RawEntry};
use bytes::Bytes;
use holdfast_types::{EventId, Index, NodeId, Term};
use openraft::{
    AsyncRuntime, EntryPayload, LogId, Membership, OptionalSend, RaftTypeConfig,
    entry::RaftEntry,
    errors::NodeNotFound,
    raft::responder::Responder,
    vote::{LeaderIdCompare, RaftLeaderId},
};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Ordering, collections::BTreeMap, convert::Infallible, fmt, future::Future, pin::Pin, time::Duration,
};

/// The addresses of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's display name.
    pub name: String,
    /// Host and port for other members.
    pub peer: String,
    /// The URL of its API; empty if it has none.
    pub api: String,
}

/// openraft's type configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Data;
    type R = Applied;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = Candidate;
    type Vote = openraft::Vote<Candidate>;
    type Membership = Membership<NodeId, Member>;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = EntryPayload<Data, Membership<NodeId, Member>>;
    type Entry = LogEntry;
    type Responder<T>
        = Callback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = Runtime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The content of a proposed entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The code of its [`Kind`]: a batch, a proposal or an epoch.
    pub code: u8,
    /// The payload, encoded for its kind.
    pub payload: Bytes,
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kind {}, {} bytes", self.code, self.payload.len())
    }
}

/// The result of a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The last event after it.
    pub last: EventId,
    /// How many events it added.
    pub events: u64,
}

/// A candidate or leader of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub term: u64,
    pub node: NodeId,
}

/// The leader of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Leader {
    pub term: u64,
    pub node: NodeId,
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {} of {}", self.term, self.node)
    }
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {} of {}", self.term, self.node)
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        // Two candidates of the same term are not comparable: a voter never changes its vote
        // within a term.
        LeaderIdCompare::std(self, other)
    }
}

impl PartialEq<Leader> for Candidate {
    fn eq(&self, _: &Leader) -> bool {
        false
    }
}

impl PartialOrd<Leader> for Candidate {
    fn partial_cmp(&self, other: &Leader) -> Option<Ordering> {
        Some(self.term.cmp(&other.term).then(Ordering::Less))
    }
}

impl RaftLeaderId for Candidate {
    type Term = u64;
    type NodeId = NodeId;
    type Committed = Leader;

    fn new(term: u64, node: NodeId) -> Self {
        Self { term, node }
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn node_id(&self) -> &NodeId {
        &self.node
    }

    fn to_committed(&self) -> Leader {
        Leader { term: self.term, node: self.node }
    }
}

/// An entry with its log id.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    pub id: LogId<Leader>,
    pub payload: EntryPayload<Data, Membership<NodeId, Member>>,
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.id, self.payload)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = Leader;
    type Payload = EntryPayload<Data, Membership<NodeId, Member>>;

    fn new(id: LogId<Leader>, payload: Self::Payload) -> Self {
        Self { id, payload }
    }

    fn log_id_parts(&self) -> (&Leader, u64) {
        (&self.id.leader_id, self.id.index)
    }

    fn get_membership(&self) -> Option<Membership<NodeId, Member>> {
        match &self.payload {
            EntryPayload::Membership(membership) => Some(membership.clone()),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        }
    }
}

/// Converts an index of openraft.
pub fn from_raft_index(index: u64) -> Index {
    Index::new(index + 1)
}

/// Converts an index to openraft's.
///
/// # Panics
/// For index 0, at which nothing stands.
pub fn to_raft_index(index: Index) -> u64 {
    index.get().checked_sub(1).expect("entries are counted from 1")
}

/// The log id of an entry; `None` for index 0.
pub fn log_id(index: Index, term: Term, leader: NodeId) -> Option<LogId<Leader>> {
    (index > Index::ZERO)
        .then(|| LogId { leader_id: Leader { term: term.get(), node: leader }, index: to_raft_index(index) })
}

/// The version of the membership encoding.
const MEMBERSHIP: u8 = 1;

/// A membership as it is stored and sent: voter configurations and the addresses of all members.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMembers {
    voters: Vec<std::collections::BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, Member>,
}

impl StoredMembers {
    pub(super) fn from_raft(members: &Membership<NodeId, Member>) -> Self {
        let nodes = members.nodes().map(|(id, member)| (*id, member.clone())).collect();
        Self { voters: members.get_joint_config().clone(), nodes }
    }

    /// # Errors
    /// A voter is no member.
    pub(super) fn into_raft(self) -> Result<Membership<NodeId, Member>, NodeNotFound<NodeId>> {
        Membership::new(self.voters, self.nodes)
    }
}

/// Encodes a membership.
pub fn encode_members(members: &Membership<NodeId, Member>) -> Bytes {
    let stored = StoredMembers::from_raft(members);
    let mut bytes = vec![MEMBERSHIP];
    bytes.extend(postcard::to_vec(&stored).expect("members are plain data"));
    bytes.into()
}

/// Decodes a membership.
///
/// # Errors
/// It is of a later version, or not one at all.
pub fn decode_members(bytes: &[u8]) -> Result<Membership<NodeId, Member>, String> {
    let Some((&MEMBERSHIP, body)) = bytes.split_first() else {
        return Err("unsupported membership format".into());
    };
    let stored: StoredMembers = postcard::from_bytes(body).map_err(|error| error.to_string())?;
    stored.into_raft().map_err(|error| error.to_string())
}

impl LogEntry {
    /// Converts the entry to its stored form.
    ///
    /// # Errors
    /// It is of a kind that this program does not know: a newer one must have sent it.
    pub fn to_raw(&self) -> Result<RawEntry, String> {
        let (kind, payload) = match &self.payload {
            EntryPayload::Blank => (Kind::Blank, Bytes::new()),
            EntryPayload::Membership(members) => (Kind::Membership, encode_members(members)),
            EntryPayload::Normal(data) => {
                let kind = Kind::from_code(data.code).filter(|kind| kind.is_data());
                let unknown = || format!("unknown entry kind {}", data.code);
                (kind.ok_or_else(unknown)?, data.payload.clone())
            }
        };
        let leader = self.id.leader_id;
        Ok(RawEntry { kind, term: Term::new(leader.term), leader: leader.node, payload })
    }

    /// The entry's approximate size in memory.
    pub fn bytes(&self) -> usize {
        match &self.payload {
            EntryPayload::Normal(data) => size_of::<Self>() + data.payload.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => size_of::<Self>(),
        }
    }

    /// Whether the entry is valid. Checked before consensus accepts entries from another member.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check(&self) -> Result<(), String> {
        crate::wal::check_entry(&self.to_raw()?)
    }

    /// Converts an entry from its stored form.
    ///
    /// # Errors
    /// Members that cannot be read.
    pub fn from_raw(index: Index, raw: RawEntry) -> Result<Self, String> {
        let leader_id = Leader { term: raw.term.get(), node: raw.leader };
        let payload = match raw.kind {
            Kind::Blank => EntryPayload::Blank,
            Kind::Membership => EntryPayload::Membership(decode_members(&raw.payload)?),
            kind @ (Kind::Batch | Kind::Proposal | Kind::Epoch) => {
                EntryPayload::Normal(Data { code: kind.code(), payload: raw.payload })
            }
        };
        Ok(Self { id: LogId { leader_id, index: to_raft_index(index) }, payload })
    }
}

/// Called with the result. If it is dropped without a call, the outcome is unknown.
pub struct Callback<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Tokio's runtime, except for very short waits: tokio's timers take at least a millisecond, but openraft
/// waits for one microsecond to batch its messages.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// Shorter waits only yield to other tasks.
const NO_WAIT: Duration = Duration::from_micros(50);

impl AsyncRuntime for Runtime {
    type JoinError = holdfast_os::TaskGone;
    type JoinHandle<T: OptionalSend + 'static> = holdfast_os::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = Rng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        holdfast_os::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(tokio::time::sleep(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let now = <TokioInstant as openraft::Instant>::now();
        // Simulated time advances only while all tasks wait.
        let no_wait = if holdfast_os::SimTasks::here().is_some() { Duration::ZERO } else { NO_WAIT };
        if deadline <= now + no_wait {
            return Box::pin(holdfast_os::yield_now());
        }
        Box::pin(TokioRuntime::sleep_until(deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        match holdfast_os::SimTasks::here() {
            Some(tasks) => Rng::Sim(tasks),
            None => Rng::Thread(TokioRuntime::thread_rng()),
        }
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// Random numbers for consensus: of the thread, or of the simulation.
#[derive(Debug)]
pub enum Rng {
    /// The thread's generator.
    Thread(<TokioRuntime as AsyncRuntime>::ThreadLocalRng),
    /// The simulation's generator.
    Sim(holdfast_os::SimTasks),
}

impl rand_core::TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        match self {
            Self::Thread(rng) => rng.try_next_u32(),
            Self::Sim(tasks) => Ok((tasks.random_u64() >> 32) as u32),
        }
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        match self {
            Self::Thread(rng) => rng.try_next_u64(),
            Self::Sim(tasks) => Ok(tasks.random_u64()),
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        match self {
            Self::Thread(rng) => rng.try_fill_bytes(bytes)?,
            Self::Sim(tasks) => {
                for piece in bytes.chunks_mut(8) {
                    piece.copy_from_slice(&tasks.random_u64().to_le_bytes()[..piece.len()]);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unknown_entry_kind() {
        let leader_id = Leader { term: 1, node: NodeId::from_u128(1) };
        let placed = |code| {
            let payload = crate::wal::epoch_payload(leader_id.node, b"why");
            let payload = EntryPayload::Normal(Data { code, payload });
            LogEntry { id: LogId { leader_id, index: 0 }, payload }
        };
        assert_eq!(placed(Kind::Epoch.code()).check(), Ok(()));
        for code in [0, Kind::Blank.code(), Kind::Membership.code(), 6, 255] {
            let refused = placed(code).check().expect_err("not what a leader is asked for");
            assert!(refused.contains(&format!("kind {code}")), "{refused}");
        }
        assert!(placed(Kind::Batch.code()).check().is_err(), "not in the form of its kind");
    }
}
