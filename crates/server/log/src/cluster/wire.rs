//! The contents of Raft's messages between members, and their conversion to and from openraft's types.
//!
//! openraft changes its structs between versions, and members of different releases must understand each other. So
//! only types of our own are encoded. postcard writes no names: the order of fields and of variants is the format.
//! `compat/1.0/member-messages.txt` has the bytes of version 1.0. See `docs/internals/consensus.md`.

use super::type_config::{Candidate, Data, Leader, LogEntry, StoredMembers, TypeConfig};
use holdfast_types::NodeId;
use openraft::{EntryPayload, errors::NodeNotFound, raft};
use serde::{Deserialize, Serialize};

/// Identifies an entry. Of two logs, the one whose last id is greater is more up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The leader that made the entry.
    pub leader: Leader,
    /// The entry's place, counted from 0. Our log counts from 1.
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vote {
    pub candidate: Candidate,
    /// Whether a majority has granted the vote, so that the candidate leads.
    pub has_won: bool,
}

/// Entries for a follower. A heartbeat has no entries.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AppendRequest {
    vote: Vote,
    /// The entry that the follower must already have; `None` at the start of the log.
    previous: Option<LogId>,
    entries: Vec<Entry>,
    committed: Option<LogId>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    id: LogId,
    payload: Payload,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Payload {
    Blank,
    Data(Data),
    Members(StoredMembers),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AppendAnswer {
    /// All entries of the request are durable.
    Success,
    /// The entries up to this one are durable. Every release reads this answer, but none sends it.
    Partial(Option<LogId>),
    /// The follower does not have the previous entry.
    Conflict,
    /// The follower knows of a later election.
    HigherVote(Vote),
}

/// Asks for a vote or a pre-vote.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VoteRequest {
    pub vote: Vote,
    /// The candidate's last entry.
    pub last: Option<LogId>,
    /// Whether the leader asked for this election. Voters then do not wait for the end of its lease.
    pub is_transfer: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VoteAnswer {
    /// The voter's vote after the request.
    pub vote: Vote,
    pub is_granted: bool,
    /// The voter's last entry.
    pub last: Option<LogId>,
}

/// Asks the member `to` to stand for election as soon as the entry `last` is durable there.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TransferRequest {
    pub from: Vote,
    pub to: NodeId,
    pub last: Option<LogId>,
}

pub(super) type TransferAnswer = Result<(), TransferRejection>;

/// Why the target of a leadership transfer does not stand for election.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum TransferRejection {
    #[error("its vote is for {}, not for {}", .actual.candidate, .expected.candidate)]
    VoteChanged { expected: Vote, actual: Vote },
    #[error("the leader's last entry is not on its disk yet")]
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

/// A message that can be decoded, but that no correct member sends.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Malformed {
    #[error("a membership names a voter that is no member")]
    UnknownVoter(#[from] NodeNotFound<NodeId>),
    #[error("the follower reports a conflict before the first entry")]
    ConflictAtStart,
}

impl From<openraft::LogId<Leader>> for LogId {
    fn from(id: openraft::LogId<Leader>) -> Self {
        Self { leader: id.leader_id, index: id.index }
    }
}

impl From<LogId> for openraft::LogId<Leader> {
    fn from(id: LogId) -> Self {
        Self { leader_id: id.leader, index: id.index }
    }
}

impl From<openraft::Vote<Candidate>> for Vote {
    fn from(vote: openraft::Vote<Candidate>) -> Self {
        Self { candidate: vote.leader_id, has_won: vote.committed }
    }
}

impl From<Vote> for openraft::Vote<Candidate> {
    fn from(vote: Vote) -> Self {
        Self { leader_id: vote.candidate, committed: vote.has_won }
    }
}

impl AppendRequest {
    pub(super) fn from_raft(request: raft::AppendEntriesRequest<TypeConfig>) -> Self {
        let mut entries = Vec::with_capacity(request.entries.len());
        for entry in request.entries {
            let payload = match entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Normal(data) => Payload::Data(data),
                EntryPayload::Membership(members) => Payload::Members(StoredMembers::from_raft(&members)),
            };
            entries.push(Entry { id: entry.id.into(), payload });
        }

        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            entries,
            committed: request.leader_commit.map(Into::into),
        }
    }

    /// # Errors
    /// A membership names a voter that is no member.
    pub(super) fn into_raft(self) -> Result<raft::AppendEntriesRequest<TypeConfig>, Malformed> {
        let mut entries = Vec::with_capacity(self.entries.len());
        for entry in self.entries {
            let payload = match entry.payload {
                Payload::Blank => EntryPayload::Blank,
                Payload::Data(data) => EntryPayload::Normal(data),
                Payload::Members(members) => EntryPayload::Membership(members.into_raft()?),
            };
            entries.push(LogEntry { id: entry.id.into(), payload });
        }

        Ok(raft::AppendEntriesRequest {
            vote: self.vote.into(),
            prev_log_id: self.previous.map(Into::into),
            entries,
            leader_commit: self.committed.map(Into::into),
        })
    }
}

impl AppendAnswer {
    /// A follower accepts a request as a whole or not at all. The format has no place for the hint of a conflict, so
    /// the leader finds the last common entry by bisection.
    pub(super) fn from_raft(result: &raft::AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(raft::AppendError::Conflict { .. }) => Self::Conflict,
            Err(raft::AppendError::HigherVote(vote)) => Self::HigherVote((*vote).into()),
        }
    }

    /// Takes the ids that the answer leaves out from its request.
    ///
    /// # Errors
    /// The answer is a conflict, although the request named no previous entry.
    pub(super) fn into_raft(
        self,
        request: &AppendRequest,
    ) -> Result<raft::AppendResult<TypeConfig>, Malformed> {
        let result = match self {
            Self::Success => {
                let last = request.entries.last().map(|entry| entry.id).or(request.previous);
                Ok(last.map(Into::into))
            }
            Self::Partial(last) => Ok(last.map(Into::into)),
            Self::Conflict => {
                let Some(previous) = request.previous else {
                    return Err(Malformed::ConflictAtStart);
                };
                Err(raft::AppendError::Conflict { log_id: previous.into(), hint: None })
            }
            Self::HigherVote(vote) => Err(raft::AppendError::HigherVote(vote.into())),
        };
        Ok(result)
    }
}

impl VoteRequest {
    pub(super) fn from_raft(request: &raft::VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    pub(super) fn into_raft(self) -> raft::VoteRequest<TypeConfig> {
        raft::VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last.map(Into::into),
            leadership_transfer_from: self.transferring_leader().map(Into::into),
        }
    }

    /// The vote of the leader that asked for this election. openraft overrides the lease of only that leader.
    ///
    /// The message does not name the leader. But every leader begins its term with an entry, and the target of a
    /// transfer stands only when it has the leader's last entry. So that leader made the candidate's last entry.
    fn transferring_leader(&self) -> Option<Vote> {
        if !self.is_transfer {
            return None;
        }

        let Leader { term, node } = self.last?.leader;
        Some(Vote { candidate: Candidate { term, node }, has_won: true })
    }
}

impl VoteAnswer {
    pub(super) fn from_raft(answer: &raft::VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: answer.vote.into(),
            is_granted: answer.vote_granted,
            last: answer.last_log_id.map(Into::into),
        }
    }

    pub(super) fn into_raft(self) -> raft::VoteResponse<TypeConfig> {
        raft::VoteResponse {
            vote: self.vote.into(),
            vote_granted: self.is_granted,
            last_log_id: self.last.map(Into::into),
        }
    }
}

impl TransferRequest {
    pub(super) fn from_raft(request: &raft::TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        }
    }

    pub(super) fn into_raft(self) -> raft::TransferLeaderRequest<TypeConfig> {
        raft::TransferLeaderRequest::new(self.from.into(), self.to, self.last.map(Into::into))
    }
}

impl TransferRejection {
    pub(super) fn from_raft(error: &raft::TransferLeaderError<TypeConfig>) -> Self {
        match *error {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }

    pub(super) fn into_raft(self) -> raft::TransferLeaderError<TypeConfig> {
        match self {
            Self::VoteChanged { expected, actual } => {
                raft::TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Self::LogNotFlushed { expected, actual } => raft::TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }
    }
}
