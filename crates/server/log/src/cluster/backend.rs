//! What a member needs from the system that orders its entries, and openraft as that system.

use super::{
    log::ClusterLog,
    proposal_queue::{self, ProposalQueue},
    raft_storage::StateMachine,
    transport::{self, Message, TransportError},
    type_config::{LogEntry, Member, TypeConfig, from_raft_index},
    wire,
};
use crate::wal::DurableState;
use async_trait::async_trait;
use bytes::Bytes;
use holdfast_os::Failpoint;
use holdfast_types::{Index, NodeId, Term};
use openraft::{
    ChangeMembers, Raft, RaftMetrics, alias::WatchReceiverOf, async_runtime::watch::WatchReceiver as _,
    raft::ReadPolicy,
};
use std::{
    any::Any,
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex},
};

/// The role, leader, members and progress of a member, in the shape in which openraft reports them.
pub(super) type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// A change of the members.
#[derive(Clone, Debug)]
pub(super) enum Change {
    AddLearner(NodeId, Member),
    /// Other voters leave the cluster.
    SetVoters(BTreeSet<NodeId>),
    Readdress(NodeId, Member),
    RemoveVoter(NodeId),
    RemoveLearner(NodeId),
}

/// Decides the order of entries and who leads: Raft, or [`super::postgres`]. It commits entries to the member's log.
#[async_trait]
pub(super) trait Backend: Any + Send + Sync {
    fn metrics(&self) -> Metrics;

    /// Writes the queued appends. Never blocks.
    fn propose(&self, queue: &Arc<Mutex<ProposalQueue>>);

    /// Returns when this member has led at a moment after the call, and all that was committed then is readable.
    async fn confirm(&self) -> Result<(), String>;

    /// Asks for one attempt to become the leader, without waiting for it.
    async fn elect(&self) -> Result<(), String>;

    /// Returns the entry that contains the change.
    async fn change_members(&self, change: Change) -> Result<Index, String>;

    /// Answers a message that only this backend knows.
    async fn receive(
        &self,
        member: &ClusterLog,
        kind: Message,
        sender: NodeId,
        body: &[u8],
    ) -> Result<Bytes, TransportError>;
}

fn refused(error: impl fmt::Display) -> TransportError {
    TransportError::Refused(error.to_string())
}

#[async_trait]
impl Backend for Raft<TypeConfig, StateMachine> {
    fn metrics(&self) -> Metrics {
        Self::metrics(self)
    }

    fn propose(&self, queue: &Arc<Mutex<ProposalQueue>>) {
        proposal_queue::hand_over(queue, self);
    }

    async fn confirm(&self) -> Result<(), String> {
        self.ensure_linearizable(ReadPolicy::ReadIndex).await.map(drop).map_err(|error| error.to_string())
    }

    async fn elect(&self) -> Result<(), String> {
        self.trigger().elect(true).await.map_err(|error| error.to_string())
    }

    async fn change_members(&self, change: Change) -> Result<Index, String> {
        let apply = |change: ChangeMembers<NodeId, Member>| self.change_membership(change, false);
        let changed = match change {
            Change::AddLearner(id, member) => self.add_learner(id, member, true).await,
            Change::SetVoters(voters) => apply(ChangeMembers::ReplaceAllVoters(voters)).await,
            Change::Readdress(id, member) => apply(ChangeMembers::SetNodes([(id, member)].into())).await,
            Change::RemoveVoter(id) => apply(ChangeMembers::RemoveVoters([id].into())).await,
            Change::RemoveLearner(id) => apply(ChangeMembers::RemoveNodes([id].into())).await,
        };
        changed.map(|changed| from_raft_index(changed.log_id.index)).map_err(|error| error.to_string())
    }

    async fn receive(
        &self,
        member: &ClusterLog,
        kind: Message,
        sender: NodeId,
        body: &[u8],
    ) -> Result<Bytes, TransportError> {
        let log = &member.0.log;
        match kind {
            Message::Append => receive_append(self, member, sender, body).await,
            Message::Vote => {
                member.can_store()?;
                let request: wire::VoteRequest = transport::content(body)?;
                let answer = self.vote(request.into_raft()).await.map_err(refused)?;
                log.promised().await.map_err(refused)?;
                Ok(transport::answer(log, &wire::VoteAnswer::from_raft(&answer)))
            }
            Message::PreVote => {
                Failpoint::PromiseAsked.reached();
                let request: wire::VoteRequest = transport::content(body)?;
                let answer = self.pre_vote(request.into_raft()).await.map_err(refused)?;
                Ok(transport::answer(log, &wire::VoteAnswer::from_raft(&answer)))
            }
            Message::Transfer => {
                let request: wire::TransferRequest = transport::content(body)?;
                let result = self.handle_transfer_leader(request.into_raft()).await.map_err(refused)?;
                let answer: wire::TransferAnswer =
                    result.map_err(|error| wire::TransferRejection::from_raft(&error));
                Ok(transport::answer(log, &answer))
            }
            _ => Err(refused("this member uses the embedded log")),
        }
    }
}

async fn receive_append(
    raft: &Raft<TypeConfig, StateMachine>,
    member: &ClusterLog,
    sender: NodeId,
    body: &[u8],
) -> Result<Bytes, TransportError> {
    let log = &member.0.log;
    let request: wire::AppendRequest = transport::content(body)?;
    let request = request.into_raft().map_err(refused)?;
    request.entries.iter().try_for_each(LogEntry::check).map_err(TransportError::Refused)?;
    let leader = request.vote.leader_id;
    // The first message of a new leader is always accepted. After that, entries that cannot be
    // stored would only pile up.
    if raft.metrics().borrow_watched().current_leader == Some(leader.node) {
        member.can_store()?;
    }
    let result = raft.append_entries(request).await.map_err(refused)?;
    let answer = wire::AppendAnswer::from_raft(&result);
    log.promised().await.map_err(refused)?;
    if !matches!(answer, wire::AppendAnswer::HigherVote(_)) && leader.node == sender {
        // The leader of a term has voted for itself in it.
        let voted = DurableState { vote: Term::new(leader.term), entry: Index::ZERO };
        log.incarnations().promised(sender, voted);
    }
    Ok(transport::answer(log, &answer))
}
