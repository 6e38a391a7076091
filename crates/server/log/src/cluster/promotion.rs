//! Promotes a node to leader at the request of an operator.
//!
//! ```text
//!   request ─► validate ──► election ──► succeeded: its epoch is committed
//!                │             │
//!                ▼             ▼
//!              denied       not won: the previous authority is unchanged
//! ```
//!
//! Validation asks every voter for a pre-vote, which changes nothing and does not disturb a leader. Only a majority of
//! positive answers is sufficient, and a single sign that the leader is alive denies the promotion. The change of
//! authority is atomic: it happens when the entry that opens the new epoch is committed.

use super::{
    log::{ClusterLog, lock},
    postgres::DatabaseError,
    transport::{Message, TransportError},
    type_config::{Candidate, from_raft_index},
    wire::{self, LogId},
};
use holdfast_os::Failpoint;
use holdfast_types::{Epoch, Index, NodeId, Term};
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The position of a member, as it reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The member's last entry, committed or not.
    pub last: Option<LogId>,
    /// The member's last committed entry.
    pub committed: Index,
    pub epoch: Epoch,
    pub term: Term,
    /// Whether it leads and is not fenced.
    pub leads: bool,
    /// Whether it is fenced.
    pub fenced: bool,
    /// Whether its disk is nearly full.
    pub short_of_space: bool,
}

/// A voter's answer to the pre-vote of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreVote {
    /// The member would vote for this node.
    Would(Position),
    /// The member would not vote for this node, because it has a leader.
    HearsLeader(Position),
    /// The member would not vote for this node, because it has entries that this node lacks.
    IsAhead(Position),
    /// The member would not vote for this node, because it has voted in another election since it reported its position.
    KnowsLater(Position),
    /// The member is the leader.
    Leads(Position),
    /// No answer.
    Silent(TransportError),
}

/// Why a promotion is denied, with the invariant that it could break.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// `one_authority`: too few voters would vote for this node. A silent voter does not count.
    #[error(
        "no quorum: {promised} of {voters} voters would vote for this node, {needed} required; unreachable \
         voters do not count"
    )]
    MajorityMissing {
        /// How many would.
        promised: usize,
        voters: usize,
        /// The majority.
        needed: usize,
    },
    /// `one_authority`: the leader answered, or a voter has contact to it.
    #[error("the leader is alive, according to {by}; use a handover")]
    PrimaryAlive {
        /// The node that reported it.
        by: NodeId,
    },
    /// `acked_is_durable`: another voter has entries that this node lacks.
    #[error("node {by} has entries up to {its}, and this node only up to {own}: promote that one")]
    Behind {
        /// The other voter.
        by: NodeId,
        /// The other member's last entry.
        its: Index,
        /// This node's last entry.
        own: Index,
    },
    /// `promotion_is_atomic`: another election began during the validation.
    #[error("node {by} knows of a later election: another promotion is running")]
    Later {
        /// The node that knows of it.
        by: NodeId,
    },
    /// `one_authority`: this node is fenced.
    #[error("this node is fenced until another node becomes the leader")]
    Fenced,
    /// Only voters can be elected.
    #[error("this node is not a voter")]
    NotAVoter,
    /// `acked_is_durable`: the database cannot be used.
    #[error(transparent)]
    Database(DatabaseError),
    /// There is nothing to do.
    #[error("this member is already the leader")]
    IsPrimary,
}

/// The evidence for or against a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validation {
    /// This node.
    pub own: Position,
    /// The answer of each other voter.
    pub answers: BTreeMap<NodeId, PreVote>,
    /// Whether the promotion may proceed.
    pub verdict: Result<(), Denied>,
}

/// The outcome of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// This node leads, in this epoch.
    Succeeded(Epoch),
    /// Denied; nothing was changed.
    Denied(Denied),
    /// This node stood for election and lost. The previous leader's authority is unchanged.
    NotWon,
    /// This node may still win. The last epoch in the log shows the outcome.
    Unknown,
}

/// Timeout for the election and its first entry.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

impl ClusterLog {
    /// The position of this member.
    pub fn position(&self) -> Position {
        let metrics = self.0.backend.metrics().borrow_watched().clone();
        let head = self.0.log.head();
        let fenced = self.fenced().is_some();
        Position {
            last: self.last_id().map(Into::into),
            committed: head.index,
            epoch: head.epoch,
            // Right after a start the metrics have no vote yet.
            term: Term::new(metrics.vote.leader_id.term).max(self.0.log.vote().term),
            leads: metrics.state == ServerState::Leader && !fenced,
            fenced,
            short_of_space: self.0.log.is_short_of_space(),
        }
    }

    /// Checks whether this node could be promoted to leader, without changing anything.
    ///
    /// Every other voter is asked whether it would elect this node, and whether the current leader is alive.
    pub async fn validate(&self) -> Validation {
        Failpoint::PromotionAsked.reached();
        let own = self.position();
        let metrics = self.0.backend.metrics().borrow_watched().clone();
        let members = metrics.membership_config.membership().clone();

        let others = members.voter_ids().filter(|id| *id != self.node());
        let requests = others.map(|id| {
            let member = members.get_node(&id).cloned().unwrap_or_default();
            async move {
                let answer = self.ask(id, &member, own).await;
                Failpoint::PromotionAnswered.reached();
                (id, answer)
            }
        });
        let answers: BTreeMap<NodeId, PreVote> =
            futures_util::future::join_all(requests).await.into_iter().collect();

        let voter_sets = members.get_joint_config().clone();
        let verdict = match self.postgres() {
            None => judge(self.node(), own, &answers, &voter_sets),
            // With PostgreSQL, this node's own vote is enough, provided that it can read the database. The database
            // rejects the writes of a former leader that is still running.
            Some(postgres) => {
                let only_this_node = [members.voter_ids().filter(|id| *id == self.node()).collect()];
                judge(self.node(), own, &answers, &only_this_node)
                    .and(postgres.read_error().map_or(Ok(()), |error| Err(Denied::Database(error))))
            }
        };
        if verdict.is_ok() {
            Failpoint::PromotionValidated.reached();
        }
        Validation { own, answers, verdict }
    }

    /// Checks that this member and another one accept each other's messages.
    ///
    /// # Errors
    /// It cannot be reached or does not answer, or one of the two is taken for an older copy by the other.
    pub async fn greet(&self, node: NodeId) -> Result<(), TransportError> {
        let members = self.0.backend.metrics().borrow_watched().membership_config.membership().clone();
        let member = members.get_node(&node).cloned().unwrap_or_default();
        let position: Result<Position, _> = self.call(node, &member, Message::Position, &()).await;
        position.map(drop)
    }

    async fn ask(&self, id: NodeId, member: &super::Member, own: Position) -> PreVote {
        let position: Result<Position, _> = self.call(id, member, Message::Position, &()).await;
        let position = match position {
            Ok(position) if position.leads => return PreVote::Leads(position),
            Ok(position) if self.postgres().is_some() => return PreVote::Would(position),
            Ok(position) => position,
            Err(error) => return PreVote::Silent(error),
        };
        // A failed election leaves some voters in a later term. The election of this promotion adopts
        // that term; without a leader nothing else would.
        let term = own.term.max(position.term).get() + 1;
        let vote = wire::Vote { candidate: Candidate { term, node: self.node() }, has_won: false };
        let request = wire::VoteRequest { vote, last: own.last, is_transfer: false };
        let answer: Result<wire::VoteAnswer, _> = self.call(id, member, Message::PreVote, &request).await;
        match answer {
            Ok(answer) if answer.is_granted => PreVote::Would(position),
            Ok(_) if position.last > own.last => PreVote::IsAhead(position),
            Ok(answer) if !answer.vote.has_won => PreVote::KnowsLater(position),
            Ok(_) => PreVote::HearsLeader(position),
            Err(error) => PreVote::Silent(error),
        }
    }

    /// Makes this node the leader if that is safe. `why` is stored in the entry that opens its epoch.
    pub async fn promote(&self, why: &[u8]) -> Promotion {
        let validation = self.validate().await;
        if let Err(denied) = validation.verdict {
            return Promotion::Denied(denied);
        }

        let epoch_before = self.0.log.head().epoch;
        let mut authority = crate::Log::authority(self);
        let deadline = tokio::time::Instant::now() + ELECTION_TIMEOUT;
        self.set_reason(why, deadline + ELECTION_TIMEOUT);
        let mut guard = ReasonGuard(Some(self));

        // Request an election repeatedly until this node has won or the deadline passes. openraft silently ignores
        // the request while it has recently heard from the old leader.
        let mut was_requested = false;
        let election_result = loop {
            if self.0.backend.elect().await.is_err() {
                // Consensus has stopped, perhaps after the election.
                return if was_requested { Promotion::Unknown } else { Promotion::NotWon };
            }
            was_requested = true;
            let retry_at = deadline.min(tokio::time::Instant::now() + self.0.rpc_timeout);
            let new_authority =
                authority.wait_for(|current| current.is_some_and(|current| current.epoch > epoch_before));
            let result = tokio::time::timeout_at(retry_at, new_authority)
                .await
                .map(|changed| changed.map(|current| *current));
            if result.is_ok() || retry_at == deadline {
                break result;
            }
        };

        let promotion = match election_result {
            Ok(Ok(current)) => match current {
                Some(current) => {
                    Failpoint::PromotionSucceeded.reached();
                    Promotion::Succeeded(current.epoch)
                }
                None => Promotion::Unknown,
            },
            Ok(Err(_consensus_stopped)) => Promotion::Unknown,
            Err(_timed_out) => self.outcome_after_timeout(why),
        };
        if promotion == Promotion::Unknown {
            // This node may still win, and its epoch then needs the reason. Disarm the guard, which would clear it.
            guard.0 = None;
        }
        promotion
    }

    /// The outcome after the timeout. Only the entry that opens an epoch takes the reason. So if the
    /// reason is still there and this node is no longer a candidate, no epoch can follow from this
    /// promotion. An entry that was already proposed may still be committed by the next leader.
    fn outcome_after_timeout(&self, why: &[u8]) -> Promotion {
        // Locked until the end, so that no epoch can take the reason in between.
        let mut reason = lock(&self.0.reason);
        let metrics = self.0.backend.metrics().borrow_watched().clone();
        let stands = metrics.state == ServerState::Leader || metrics.state == ServerState::Candidate;
        let may_win = stands && metrics.vote.leader_id.node == self.node();
        let is_unsent = reason.as_ref().is_some_and(|reason| reason.sender.is_none() && reason.why == why);
        if !is_unsent || may_win {
            return Promotion::Unknown;
        }
        *reason = None;
        Promotion::NotWon
    }
}

/// Removes the reason when the promotion ends, also when its future is dropped.
struct ReasonGuard<'a>(Option<&'a ClusterLog>);

impl Drop for ReasonGuard<'_> {
    fn drop(&mut self) {
        if let Some(log) = self.0 {
            log.forget_reason();
        }
    }
}

/// Decides from the voters' `answers` whether `node`, whose log is at the position `own`, may be elected.
///
/// `configs` holds one set of voters, or two during a membership change. A majority is needed in each set.
fn judge(
    node: NodeId,
    own: Position,
    answers: &BTreeMap<NodeId, PreVote>,
    configs: &[std::collections::BTreeSet<NodeId>],
) -> Result<(), Denied> {
    if own.leads {
        return Err(Denied::IsPrimary);
    }
    if own.fenced {
        return Err(Denied::Fenced);
    }
    if !configs.iter().any(|voters| voters.contains(&node)) {
        return Err(Denied::NotAVoter);
    }

    // The promotion is denied if any voter leads or hears from a leader, even if a majority would vote for this node.
    for (by, answer) in answers {
        if matches!(answer, PreVote::Leads(_) | PreVote::HearsLeader(_)) {
            return Err(Denied::PrimaryAlive { by: *by });
        }
    }

    let index_of = |id: Option<LogId>| id.map_or(Index::ZERO, |id| from_raft_index(id.index));
    let would_vote = |id: &NodeId| *id == node || matches!(answers.get(id), Some(PreVote::Would(_)));
    for voters in configs {
        let promised = voters.iter().filter(|id| would_vote(id)).count();
        let needed = voters.len() / 2 + 1;
        if promised >= needed {
            continue;
        }

        // Without a majority, the most specific reason is reported.
        for (by, answer) in answers {
            match answer {
                PreVote::IsAhead(voter_position) => {
                    return Err(Denied::Behind {
                        by: *by,
                        its: index_of(voter_position.last),
                        own: index_of(own.last),
                    });
                }
                PreVote::KnowsLater(_) => return Err(Denied::Later { by: *by }),
                _ => {}
            }
        }
        return Err(Denied::MajorityMissing { promised, voters: voters.len(), needed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;
    use std::collections::BTreeSet;

    fn at(index: u64) -> Position {
        let last = crate::cluster::type_config::log_id(Index::new(index), Term::new(1), id(1));
        Position {
            last: last.map(Into::into),
            committed: Index::new(index),
            epoch: Epoch::new(1),
            term: Term::new(1),
            leads: false,
            fenced: false,
            short_of_space: false,
        }
    }

    fn silent() -> PreVote {
        PreVote::Silent(TransportError::Unreachable("gone".into()))
    }

    fn verdict(pre_votes: [(u128, PreVote); 2]) -> Result<(), Denied> {
        let voters = BTreeSet::from([id(1), id(2), id(3)]);
        let pre_votes = pre_votes.into_iter().map(|(number, pre_votes)| (id(number), pre_votes)).collect();
        judge(id(2), at(7), &pre_votes, &[voters])
    }

    #[test]
    fn promotion_requires_pre_vote_majority() {
        assert_eq!(verdict([(1, silent()), (3, PreVote::Would(at(7)))]), Ok(()));
        let missing = Denied::MajorityMissing { promised: 1, voters: 3, needed: 2 };
        assert_eq!(verdict([(1, silent()), (3, silent())]), Err(missing));
    }

    #[test]
    fn any_report_of_live_primary_denies_promotion() {
        let alive = |by| Err(Denied::PrimaryAlive { by: id(by) });
        assert_eq!(verdict([(1, PreVote::Leads(at(7))), (3, PreVote::Would(at(7)))]), alive(1));
        assert_eq!(verdict([(1, silent()), (3, PreVote::HearsLeader(at(7)))]), alive(3));
    }

    #[test]
    fn lagging_node_is_referred_to_up_to_date_node() {
        let behind = Denied::Behind { by: id(3), its: Index::new(9), own: Index::new(7) };
        assert_eq!(verdict([(1, silent()), (3, PreVote::IsAhead(at(9)))]), Err(behind));
        assert_eq!(
            verdict([(1, silent()), (3, PreVote::KnowsLater(at(7)))]),
            Err(Denied::Later { by: id(3) })
        );
    }

    #[test]
    fn joint_config_requires_both_majorities() {
        let pre_votes =
            BTreeMap::from([(id(1), silent()), (id(3), PreVote::Would(at(7))), (id(4), silent())]);
        let old = BTreeSet::from([id(1), id(2), id(3)]);
        let new = BTreeSet::from([id(1), id(2), id(4)]);
        assert_eq!(judge(id(2), at(7), &pre_votes, std::slice::from_ref(&old)), Ok(()));
        let missing = Denied::MajorityMissing { promised: 1, voters: 3, needed: 2 };
        assert_eq!(judge(id(2), at(7), &pre_votes, &[old, new]), Err(missing));
        assert_eq!(judge(id(5), at(7), &pre_votes, &[BTreeSet::from([id(1)])]), Err(Denied::NotAVoter));
    }
}
