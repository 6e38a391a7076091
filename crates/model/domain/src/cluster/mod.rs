//! The cluster itself: its first event, its members, its clock, and what it adopted from other logs.

pub(crate) mod adoption;
mod clock_correction;
pub(crate) mod decide;
pub(crate) mod state;

use crate::{confirmation::Confirmed, state::AdoptedLog, tokens::NewToken};
use holdfast_types::{InstanceId, Name, NodeId, RequestId, Timestamp};

/// A member to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    pub name: Name,
    /// Other members reach the new one at this `host:port`.
    pub peer: String,
    /// The URL where people reach its API; empty if they cannot.
    pub api: String,
    /// Whether it is to be a voter rather than a learner.
    pub votes: bool,
}

/// Request ids whose verdicts were forgotten, although they are newer than the corrected time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpentRequests {
    /// All that were born at `since` or later.
    pub ids: Vec<RequestId>,
    /// The earliest time of birth that `ids` covers.
    pub since: Timestamp,
    /// The request horizon when they were collected.
    pub horizon: Timestamp,
}

/// Commands about the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// The first command of a log: names it, creates the first org and its owner token.
    Bootstrap { cluster: String, org: Name, owner: NewToken },
    /// Makes a secret that admits one member.
    CreateJoin { token: NewToken },
    /// The first member. `recovered` says that the cluster continues one that was lost.
    FoundMember { node: NodeId, member: NewMember, recovered: bool },
    /// `secret` is the hash of the join secret that a machine presents.
    AdmitMember { secret: [u8; 32], member: NewMember },
    /// Removes a member for ever.
    RemoveMember { node: NodeId, confirmed: Confirmed },
    /// Records a guarded act that changes nothing else in the log.
    ConfirmAct { act: String, target: String, confirmed: Confirmed },
    /// The log of this identity continues the plans that nodes have of other logs. `absent` are instances that
    /// are ready in this log and do not run.
    Adopt { cluster: String, taken: Vec<AdoptedLog>, absent: Vec<InstanceId>, confirmed: Confirmed },
    /// From the leader: records the addresses of nodes and servers.
    RecordAddresses { hosts: Vec<(NodeId, Option<crate::hosts::Host>)> },
    /// Sets the log's time back to `to`, because it is ahead of the clocks.
    CorrectClock { to: Timestamp, spent: SpentRequests },
}
