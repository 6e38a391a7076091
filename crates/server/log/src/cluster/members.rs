//! Membership: status, adding, removing and promoting members.
//!
//! Every wait has a timeout given by the caller. After a timeout the change may still complete; repeating
//! the request is safe.

use super::{
    backend::Change,
    log::ClusterLog,
    type_config::{Member, encode_members, from_raft_index},
};
use crate::wal::{NewCluster, Position, RecoverError, TruncatedEntries};
use holdfast_os::Disk;
use holdfast_types::{Epoch, EventId, Index, MemberRole, NodeId, Term};
use openraft::{Membership, ServerState, async_runtime::watch::WatchReceiver as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

/// The state of a cluster as this member knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub own: NodeId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: Term,
    pub voters: BTreeSet<NodeId>,
    /// The voters of both configurations while a membership change is in progress.
    pub stable_voters: BTreeSet<NodeId>,
    /// All members with their addresses.
    pub members: BTreeMap<NodeId, Member>,
    /// The last entry that each member has, as known by the leader; empty on followers.
    pub matched: BTreeMap<NodeId, Index>,
    /// On the leader: time since a majority last answered.
    pub quorum_silent: Option<Duration>,
    /// Time since the last contact with the cluster. On the leader: since a majority last answered.
    /// On a follower: since the last request to a leader that a majority has confirmed. `None` if
    /// there was no contact since this start.
    pub last_contact: Option<Duration>,
    /// The current epoch.
    pub epoch: Epoch,
    /// The last committed entry known here.
    pub committed: Index,
    /// The last committed event known here.
    pub event: EventId,
    /// The epoch in which this member is fenced.
    pub fenced: Option<Epoch>,
    /// The disk is nearly full, so new writes are refused.
    pub short_of_space: bool,
    /// Saved entries that were truncated here because they were never committed, oldest first.
    pub aside: Vec<TruncatedEntries>,
    /// The Raft role of this member.
    pub state: MemberRole,
}

/// A completed membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The entry that contains it.
    pub index: Index,
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Removing the last voter would stop the cluster for good.
    #[error("node {node} is the last voter; a cluster needs at least one")]
    LastVoter {
        /// The voter.
        node: NodeId,
    },
    /// The change may still complete.
    #[error("timed out after {timeout:?}; it may still complete, and can be repeated safely")]
    NotInTime { timeout: Duration },
    /// Consensus refused it, for example because this node does not lead or another change is in
    /// progress.
    #[error("{why}")]
    Refused { why: String },
}

/// Turns the log of a member whose cluster has lost its majority into the log of a new cluster, with this
/// node as its only voter. All entries count as committed, and `why` is stored in the next epoch. The
/// node must be stopped. After a crash the directory belongs wholly to the old cluster, or the next start
/// completes the change. Members of the old cluster cannot connect to the new one.
///
/// Entries that the old cluster had committed and this member lacks are lost: choose the member with the
/// highest (epoch, index), see [`crate::wal::position`].
///
/// # Errors
/// See [`RecoverError`].
pub fn recover(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    cluster: &str,
    node: NodeId,
    own: Member,
    why: &[u8],
) -> Result<Position, RecoverError> {
    let members = encode_members(&alone(node, own));
    crate::wal::recover(disk, dir, &NewCluster { cluster, node, members: &members, why })
}

/// The membership of a cluster with one voter.
pub(super) fn alone(node: NodeId, own: Member) -> Membership<NodeId, Member> {
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, own)]));
    members.expect("its only voter is a member")
}

impl ClusterLog {
    /// Returns the state of the cluster, as far as this member knows it.
    pub fn status(&self) -> Status {
        let metrics = self.0.backend.metrics().borrow_watched().clone();
        let members = match metrics.membership_config.membership() {
            // openraft reports no members until its start is complete. The members that were committed when the log
            // was opened are used instead.
            stored if stored.nodes().next().is_none() => &self.0.members,
            stored => stored,
        };

        // Only a leader knows how far each member has replicated the log, and when a quorum last answered.
        let replicated_log_ids = metrics.replication.iter().flatten();
        let since_quorum_ack =
            metrics.last_quorum_acked.map(|acked_at| openraft::Instant::elapsed(&*acked_at));
        let log = &self.0.log;
        let head = log.head();
        let is_leader = metrics.state == ServerState::Leader;

        Status {
            own: self.node(),
            leader: metrics.current_leader,
            term: Term::new(metrics.vote.leader_id.term),
            voters: members.voter_ids().collect(),
            stable_voters: intersection(members.get_joint_config()),
            members: members.nodes().map(|(id, member)| (*id, member.clone())).collect(),
            matched: replicated_log_ids
                .filter_map(|(id, log_id)| Some((*id, from_raft_index((*log_id)?.index))))
                .collect(),
            quorum_silent: since_quorum_ack,
            last_contact: if is_leader { since_quorum_ack } else { self.since_leader_contact() },
            epoch: head.epoch,
            committed: head.index,
            event: head.event,
            fenced: self.fenced(),
            short_of_space: log.is_short_of_space(),
            aside: log.aside(),
            state: match metrics.state {
                ServerState::Leader => MemberRole::Leader,
                ServerState::Candidate => MemberRole::Candidate,
                ServerState::Follower => MemberRole::Follower,
                ServerState::Learner => MemberRole::Learner,
                ServerState::Shutdown => MemberRole::Stopped,
            },
        }
    }

    /// Adds a learner, which receives entries but does not vote. Returns within `timeout`; with
    /// Raft, when it has nearly caught up.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn add_learner(
        &self,
        id: NodeId,
        member: Member,
        timeout: Duration,
    ) -> Result<Joined, ChangeError> {
        self.change(Change::AddLearner(id, member), timeout).await
    }

    /// Sets the voters, within `timeout`. All must be members; other voters are removed from the
    /// cluster.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn set_voters(
        &self,
        voters: BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Result<Joined, ChangeError> {
        self.change(Change::SetVoters(voters), timeout).await
    }

    /// Changes the address of a member, within `timeout`.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn readdress(&self, id: NodeId, member: Member, timeout: Duration) -> Result<(), ChangeError> {
        self.change(Change::Readdress(id, member), timeout).await.map(drop)
    }

    /// Removes a voter or learner, within `timeout`. Removing a node that is no member changes
    /// nothing.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn remove(&self, node: NodeId, timeout: Duration) -> Result<(), ChangeError> {
        let Status { voters, members, .. } = self.status();
        let change = match (voters.contains(&node), members.contains_key(&node)) {
            (true, _) if voters.len() == 1 => return Err(ChangeError::LastVoter { node }),
            (true, _) => Change::RemoveVoter(node),
            (false, true) => Change::RemoveLearner(node),
            (false, false) => return Ok(()),
        };
        self.change(change, timeout).await.map(drop)
    }

    async fn change(&self, change: Change, timeout: Duration) -> Result<Joined, ChangeError> {
        match tokio::time::timeout(timeout, self.0.backend.change_members(change)).await {
            Ok(changed) => changed.map(|index| Joined { index }).map_err(|why| ChangeError::Refused { why }),
            Err(_) => Err(ChangeError::NotInTime { timeout }),
        }
    }
}

/// The nodes that are in all of these sets.
fn intersection(configs: &[BTreeSet<NodeId>]) -> BTreeSet<NodeId> {
    let mut configs = configs.iter();
    let first = configs.next().cloned().unwrap_or_default();
    configs.fold(first, |left, config| &left & config)
}
