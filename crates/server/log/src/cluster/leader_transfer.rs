//! Transfers leadership to another voter without losing a write.
//!
//! ```text
//!   request ─► target is up to date ─► target knows the reason ─► pause new writes ─► pending writes finish
//!                   │ no                     │ no                                          │ not in time
//!                   ▼                        ▼                                             ▼
//!              this node remains the leader ◄──────────────────────────────────────────────
//!                                                                                          │
//!              this node remains the leader ◄── target does not win ◄── ask it to stand for election
//!                                                                                          │
//!                                                                 its epoch is committed: done
//! ```
//!
//! An unfit leader starts a transfer itself, see [`ClusterLog::yield_lead`]. If its disk is full or hangs, it does not
//! wait for pending writes.
//!
//! The request goes to the target directly. Our own openraft would refuse all writes after a transfer request, even if
//! the target never wins.

use super::{
    health::Unfit,
    log::{ClusterLog, POLL_INTERVAL, lock},
    promotion::Position,
    transport::{Message, TransportError},
    type_config::{Member, from_raft_index},
    wire,
};
use crate::{Authority, entry::EPOCH_REASON_BYTES};
use holdfast_os::Failpoint;
use holdfast_types::{Epoch, Index, NodeId};
use openraft::async_runtime::watch::WatchReceiver as _;
use std::time::Duration;
use tokio::time::Instant;

/// How many entries the next leader may lack when writes are paused.
const MAX_LAG_ENTRIES: u64 = 1024;
/// Interval between two checks whether the next leader's epoch is open.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A completed leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandedOver {
    /// The epoch of the new leader.
    pub epoch: Epoch,
    /// How long writes were paused, as seen from here.
    pub gap: Duration,
}

/// Why leadership was not transferred. Except for [`Self::Unknown`], this node remains the leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandOverError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotPrimary,
    /// The target is not another voter.
    #[error("node {to} is not another voter of this cluster")]
    NotAVoter {
        /// The target.
        to: NodeId,
    },
    /// Another transfer is running.
    #[error("another leadership transfer is running")]
    Running,
    /// The reason is longer than [`EPOCH_REASON_BYTES`].
    #[error("reason too long: {bytes} bytes (maximum {})", EPOCH_REASON_BYTES)]
    Reason {
        /// The size of the reason.
        bytes: usize,
    },
    /// The target does not answer, or refuses to lead.
    #[error("node {to} refused to lead: {source}")]
    NotTaken {
        /// The target.
        to: NodeId,
        /// The answer of the other member.
        source: TransportError,
    },
    /// The target lacks entries.
    #[error("node {to} has entries up to {its}, and needs them up to {needed}")]
    Behind {
        /// The target.
        to: NodeId,
        /// The other member's last entry.
        its: Index,
        /// The entry it needs.
        needed: Index,
    },
    /// Pending writes did not finish in time.
    #[error("{in_flight} pending writes did not finish in time")]
    Undrained {
        /// How many are pending.
        in_flight: usize,
    },
    /// The target was asked, but did not win the election in time.
    #[error("node {to} did not win the election in time")]
    NotWon {
        /// The target.
        to: NodeId,
    },
    /// This node is no longer the leader, and the new one is not known yet. The next epoch will name
    /// it.
    #[error("this node is no longer the leader; no new leader yet")]
    Unknown,
}

impl HandOverError {
    /// Whether the outcome is unknown. Otherwise this node remains the leader, or never was.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }
}

/// New writes are refused while this exists.
struct Pause<'a>(&'a ClusterLog);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        lock(&self.0.0.gate).transfer_target = None;
    }
}

/// What happens to pending writes before the transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InFlight {
    /// Wait until they are answered.
    Finish,
    /// Leave them: this node cannot write them to disk, but the other voters can.
    Abandon,
}

impl ClusterLog {
    /// Transfers leadership to another voter within `timeout`, and returns when its epoch is
    /// committed here. New writes are refused meanwhile; pending writes finish first. `why` is stored
    /// in the entry that opens the new epoch. If the disk of this node hangs, the outcome of pending
    /// writes is *unknown*, and the new leader reports when its epoch is committed.
    ///
    /// # Errors
    /// See [`HandOverError`].
    pub async fn hand_over(
        &self,
        to: NodeId,
        why: &[u8],
        timeout: Duration,
    ) -> Result<HandedOver, HandOverError> {
        let in_flight = if self.0.log.hangs() { InFlight::Abandon } else { InFlight::Finish };
        self.transfer(to, why, timeout, in_flight).await
    }

    /// Transfers the leadership to the voter `to`, and waits until that voter has opened its epoch.
    ///
    /// `why` is the reason that the new epoch records. `in_flight` decides whether pending appends finish first.
    async fn transfer(
        &self,
        to: NodeId,
        why: &[u8],
        timeout: Duration,
        in_flight: InFlight,
    ) -> Result<HandedOver, HandOverError> {
        let deadline = Instant::now() + timeout;
        let authority = self.authority_to_transfer(in_flight).ok_or(HandOverError::NotPrimary)?;
        if why.len() > EPOCH_REASON_BYTES {
            return Err(HandOverError::Reason { bytes: why.len() });
        }

        let status = self.status();
        let is_other_voter = to != status.own && status.voters.contains(&to);
        let voter = status.members.get(&to).filter(|_| is_other_voter);
        let member = voter.ok_or(HandOverError::NotAVoter { to })?;

        // Wait until the successor has nearly caught up, and then announce the transfer to it. Appends continue.
        self.wait_until_caught_up(to, MAX_LAG_ENTRIES, deadline).await?;
        let announced: Result<(), _> = self.call(to, member, Message::Expect, &why.to_vec()).await;
        announced.map_err(|source| HandOverError::NotTaken { to, source })?;
        Failpoint::HandoverAnnounced.reached();

        // New appends are refused from here on, so that the successor can catch up completely.
        let _pause = self.pause(to)?;
        let paused_at = Instant::now();
        if in_flight == InFlight::Finish {
            self.wait_until_drained(deadline).await?;
        }
        Failpoint::HandoverDrained.reached();
        let no_lag = 0;
        self.wait_until_caught_up(to, no_lag, deadline).await?;
        Failpoint::HandoverCaughtUp.reached();

        self.ask_to_lead(to, member).await?;
        Failpoint::HandoverAsked.reached();

        // The new epoch may show up in this node's log, or the successor may report it first.
        let new_epoch = async {
            tokio::select! {
                epoch = self.wait_for_epoch(to, authority) => epoch,
                epoch = self.wait_for_remote_epoch(to, member, authority) => epoch,
            }
        };
        if let Ok(epoch) = tokio::time::timeout_at(deadline, new_epoch).await {
            Failpoint::HandoverTaken.reached();
            return Ok(HandedOver { epoch, gap: paused_at.elapsed() });
        }

        let is_still_leader = self.0.backend.metrics().borrow_watched().current_leader == Some(self.node());
        Err(if is_still_leader { HandOverError::NotWon { to } } else { HandOverError::Unknown })
    }

    /// The authority to hand over. A leader that cannot write may never have opened its epoch.
    fn authority_to_transfer(&self, in_flight: InFlight) -> Option<Authority> {
        if let Some((held, _)) = lock(&self.0.gate).authority {
            return Some(held);
        }
        let at = self.position();
        (in_flight == InFlight::Abandon && at.leads).then_some(Authority { epoch: at.epoch, term: at.term })
    }

    /// Waits until the epoch of the next leader is committed here.
    async fn wait_for_epoch(&self, to: NodeId, held: Authority) -> Epoch {
        let mut epochs = self.0.epochs.clone();
        let taken = epochs.wait_for(|opened| {
            opened.is_some_and(|opened| opened.node == to && opened.id.leader_id.term > held.term.get())
        });
        if taken.await.is_err() {
            // Consensus has stopped.
            std::future::pending::<()>().await;
        }
        self.0.log.head().epoch
    }

    /// The same, asked from the next leader while the disk of this node hangs.
    async fn wait_for_remote_epoch(&self, to: NodeId, member: &Member, held: Authority) -> Epoch {
        loop {
            tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
            if !self.0.log.hangs() {
                continue;
            }
            let at: Result<Position, _> = self.call(to, member, Message::Position, &()).await;
            if let Ok(at) = at
                && at.leads
                && at.term > held.term
                && at.epoch > held.epoch
            {
                return at.epoch;
            }
        }
    }

    fn pause(&self, to: NodeId) -> Result<Pause<'_>, HandOverError> {
        let mut gate = lock(&self.0.gate);
        if gate.transfer_target.is_some() {
            return Err(HandOverError::Running);
        }
        gate.transfer_target = Some(to);
        Ok(Pause(self))
    }

    /// Waits until pending writes are answered.
    async fn wait_until_drained(&self, deadline: Instant) -> Result<(), HandOverError> {
        loop {
            let in_flight = lock(&self.0.gate).in_flight;
            if in_flight == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(HandOverError::Undrained { in_flight });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a member lacks at most `lacks` entries.
    async fn wait_until_caught_up(
        &self,
        to: NodeId,
        lacks: u64,
        deadline: Instant,
    ) -> Result<(), HandOverError> {
        loop {
            let needed = Index::new(self.0.log.newest().get().saturating_sub(lacks));
            let metrics = self.0.backend.metrics().borrow_watched().clone();
            let Some(matched) = metrics.replication else { return Err(HandOverError::NotPrimary) };
            let its = matched.get(&to).copied().flatten().map_or(Index::ZERO, |at| from_raft_index(at.index));
            if its >= needed {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(HandOverError::Behind { to, its, needed });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask_to_lead(&self, to: NodeId, member: &Member) -> Result<(), HandOverError> {
        let vote = self.0.backend.metrics().borrow_watched().vote;
        let request = wire::TransferRequest { from: vote.into(), to, last: self.last_id().map(Into::into) };
        let answer: Result<wire::TransferAnswer, _> =
            self.call(to, member, Message::Transfer, &request).await;
        match answer {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => {
                let source = TransportError::Refused(error.to_string());
                Err(HandOverError::NotTaken { to, source })
            }
            // The request may have arrived, so wait for the result.
            Err(TransportError::Lost(_)) => Ok(()),
            Err(source) => Err(HandOverError::NotTaken { to, source }),
        }
    }

    /// Transfers leadership to the best fit voter because of `why`. Returns false if no voter took
    /// over; then this node remains the leader.
    pub(super) async fn yield_lead(&self, why: Unfit) -> bool {
        let in_flight =
            if why.has(Unfit::SPACE) || why.has(Unfit::DISK) { InFlight::Abandon } else { InFlight::Finish };
        let reason = format!("given away by its leader: {why}");
        for to in self.successors() {
            let timeout = 4 * self.0.rpc_timeout;
            match self.transfer(to, reason.as_bytes(), timeout, in_flight).await {
                Ok(_) => {
                    tracing::warn!(%to, %why, "leadership transferred");
                    return true;
                }
                Err(error) => tracing::warn!(%to, %error, "cannot transfer leadership"),
            }
        }
        false
    }

    /// The voters that have reported recently that they are fit, the most up to date first.
    fn successors(&self) -> Vec<NodeId> {
        let status = self.status();
        let others = status.voters.iter().filter(|node| **node != status.own);
        let fit = others.filter(|node| self.unfit_of(**node).is_some_and(Unfit::is_none));
        let mut ranked: Vec<_> =
            fit.map(|node| (status.matched.get(node).copied().unwrap_or_default(), *node)).collect();
        ranked.sort_by(|one, other| other.cmp(one));
        ranked.into_iter().map(|(_, node)| node).collect()
    }
}
