//! The cluster: its members, their replication progress, and operations on it.

use crate::{BackupStatus, Outcome};
use holdfast_types::{
    ByteSize, DurationMs, Epoch, EventId, Index, InstanceId, Name, NodeId, Term, Timestamp, plan::NodeRole,
    plan_lineage::PlanVersion,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The failover mode: which members may become leader without an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Failover {
    /// Any voter that loses contact with the leader.
    #[default]
    Automatic,
    /// Only the member named by the last epoch; others wait for an operator.
    Operator,
}

/// The cluster status, as known to the responding member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The identity of the log.
    pub cluster: String,
    /// The fingerprint of the cluster's certificate authority. It follows `#` in the URL of a member that serves TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The member that wrote this response.
    pub own: NodeId,
    /// The way in which the cluster gets a new leader when the old one fails.
    pub failover: Failover,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The last epoch that is committed here.
    pub epoch: Epoch,
    /// The newest term seen here.
    pub term: Term,
    /// Whether the leader was recently in contact with a majority, or the database can be used.
    pub quorum: bool,
    /// The last event that is committed here.
    pub head: EventId,
    /// The members, ordered by name.
    pub members: Vec<MemberRow>,
    /// The last peer connection that this member refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<PeerRefused>,
    /// The backup status; absent if there has never been a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// Nodes that hold a plan which this log did not produce. They get no new plans until they are adopted. Reported by
    /// the leader only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<ApartRow>,
    /// The PostgreSQL database of the log; absent for the embedded log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseRow>,
}

/// The PostgreSQL database of the log, as the responding member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseRow {
    /// The URL of the database, without password and parameters.
    pub url: String,
    /// Whether an acknowledged write would survive its failover.
    pub durability: Durability,
    /// Whether the responding member accepts any certificate of a database on another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// Why the responding member cannot use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether an acknowledged write would survive a failover of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Commits wait for a standby that `synchronous_standby_names` names.
    Synchronous,
    /// An operator has declared that the provider replicates.
    Provider,
    /// An operator has declared that there is no standby.
    NoStandby,
    /// Commits wait for no named standby.
    Unprotected,
    /// The database has not answered since this member started.
    Unknown,
}

impl Durability {
    /// Explains this level of durability to a user.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Synchronous => "acknowledged writes survive a failover to its synchronous standby",
            Self::Provider => {
                "acknowledged writes survive a failover if the provider replicates, as declared"
            }
            Self::NoStandby => {
                "it has no standby, as declared: acknowledged writes would not survive a failover"
            }
            Self::Unprotected => {
                "acknowledged writes may not survive a failover: no synchronous standby is named"
            }
            Self::Unknown => "unknown whether acknowledged writes would survive a failover",
        }
    }
}

/// A node that holds a plan which this log did not produce, and the effect of adopting it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApartRow {
    /// The node that holds a plan of another log.
    pub node: NodeId,
    /// The name of that node.
    pub name: Name,
    /// The role that holds the plan: agent or edge.
    pub role: NodeRole,
    /// The plan that the node holds.
    pub holds: PlanVersion,
    /// The newest plan that this log has for it.
    pub here: PlanVersion,
    /// Why the node's plan does not belong to this log.
    pub why: String,
    /// Running instances that this log does not know or wants stopped; adoption stops them. Only for agents that have
    /// reported their instances.
    pub stops: Vec<InstanceId>,
    /// Desired instances that are not running; adoption starts them.
    pub starts: Vec<InstanceId>,
    /// Running instances that adoption leaves alone.
    pub keeps: Vec<InstanceId>,
}

/// A member, as last seen by the responding member. Unknown fields are absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberRow {
    /// The id of the member, which is never reused.
    pub node: NodeId,
    /// The name by which users and commands refer to the member.
    pub name: Name,
    /// Where other members reach it: `host:port`.
    pub peer: String,
    /// The URL of the member's API; empty if clients cannot reach it.
    pub api: String,
    /// Whether the member is a voter rather than a learner.
    pub votes: bool,
    /// Whether the member is the leader of the cluster.
    pub leads: bool,
    /// The last epoch committed there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The last event that its readers see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_event: Option<EventId>,
    /// The last entry that is durable there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<Index>,
    /// How many events it is behind the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_events: Option<u64>,
    /// Milliseconds since the last contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard_ms: Option<u64>,
    /// Free bytes on the disk of its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free: Option<ByteSize>,
    /// The event of the member's newest snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_event: Option<EventId>,
    /// The age of the member's newest snapshot in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_age_ms: Option<u64>,
    /// The offset of the member's clock from that of the majority, in milliseconds; negative if it is behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// Whether the member is fenced: it sequences no writes until it learns of a higher epoch.
    #[serde(default)]
    pub fenced: bool,
    /// Whether the member refuses writes for lack of space.
    #[serde(default)]
    pub short_of_space: bool,
    /// Files with its truncated entries, which were never committed.
    #[serde(default)]
    pub aside: Vec<String>,
    /// A description of its problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether the member is a learner that votes when another server has joined.
    #[serde(default)]
    pub standby: bool,
}

impl MemberRow {
    /// Why a standby has no vote, for users.
    pub const STANDBY: &str = "standby: it votes when another server has joined";
}

/// A refused peer connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerRefused {
    /// The source address of the peer, and the identity that it claimed.
    pub from: String,
    /// The reason why the peer was refused.
    pub why: String,
    /// The time, by the clock of the refusing member.
    pub at: Timestamp,
}

/// Create a join token for one cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberJoinRequest {
    /// The time for which the join token stays valid.
    pub expires_in: DurationMs,
}

/// A single-use join token for a cluster member. It is returned only once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberJoinSecret {
    /// The outcome is always *executed*; a failure is answered with a problem.
    pub outcome: Outcome,
    /// The secret to pass to the joining server.
    pub secret: String,
    /// The time at which the join token expires.
    pub expires: Timestamp,
}

impl std::fmt::Debug for MemberJoinSecret {
    /// Never shows the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberJoinSecret").field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// A guarded act on the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClusterActRequest {
    /// The target member, by name or id. Defaults to the contacted member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// The result of a guarded act.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActDone {
    /// The outcome is always *executed*; a failure is answered with a problem.
    pub outcome: Outcome,
    /// A description of what was done.
    pub done: String,
    /// The epoch that the action started, if it changed the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// The event that records the action in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventId>,
    /// How long writes were unavailable, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_ms: Option<u64>,
}

impl ActDone {
    /// An executed act with only its description set.
    pub fn executed(done: impl Into<String>) -> Self {
        Self { outcome: Outcome::Executed, done: done.into(), epoch: None, event: None, gap_ms: None }
    }
}

/// A snapshot taken on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotDone {
    /// The outcome is always *executed*; a failure is answered with a problem.
    pub outcome: Outcome,
    /// The last event that the snapshot includes.
    pub event: EventId,
}
