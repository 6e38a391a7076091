//! The audit log: attempted operations and their outcomes.

use crate::Outcome;
use holdfast_types::{Epoch, EventId, NodeId, RequestId, Timestamp, named_enum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The type of an audit row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditType {
    /// A guarded act was confirmed and is about to run. Its outcome is in the log or in a later row.
    Confirmed,
    /// A rule refused the request, or its confirmation was invalid. Nothing was executed.
    Refused,
    /// Authentication or authorization failed, or an invariant forbids the request.
    Denied,
    /// The request was executed.
    Executed,
    /// The request started, and failed or has an unknown outcome.
    Failed,
    /// The request was explained but never confirmed, or the caller disconnected before there was an outcome.
    Abandoned,
    /// Further attempts from one source that were only counted.
    More,
    /// A count of attempts that could not be recorded when they happened.
    Lost,
}

impl AuditType {
    /// Every type of row in the audit log.
    pub const ALL: [Self; 8] = [
        Self::Confirmed,
        Self::Refused,
        Self::Denied,
        Self::Executed,
        Self::Failed,
        Self::Abandoned,
        Self::More,
        Self::Lost,
    ];

    /// The type's name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Confirmed => "confirmed",
            Self::Refused => "refused",
            Self::Denied => "denied",
            Self::Executed => "executed",
            Self::Failed => "failed",
            Self::Abandoned => "abandoned",
            Self::More => "more",
            Self::Lost => "lost",
        }
    }
}

impl std::str::FromStr for AuditType {
    type Err = UnknownAuditType;
    fn from_str(text: &str) -> Result<Self, UnknownAuditType> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .ok_or_else(|| UnknownAuditType(text.to_owned()))
    }
}

/// An unknown audit row type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} must be one of confirmed, refused, denied, executed, failed, abandoned, more or lost")]
pub struct UnknownAuditType(pub String);

/// The request that a row of the audit log records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditRequest {
    /// The id of the request, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
    /// The HTTP method; empty for a command that ran without a server.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// The path with its query, or the command line; secrets in it are redacted.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// The body, with secrets replaced by `[redacted]`; a string if it was truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<serde_json::Value>,
    /// What was omitted from the body, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<String>,
}

named_enum! {
    /// Who confirmed a guarded act.
    #[derive(JsonSchema)]
    pub enum ConfirmationKind {
        /// A person who was shown the explanation.
        Person = "person",
        /// A program that was given the token.
        Script = "script",
        /// A user of the machine, with access to the data directory.
        Offline = "offline",
        /// A service principal with a scope for the act.
        Service = "service",
    }
}

/// How a guarded act was confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditConfirmation {
    /// Who confirmed it.
    pub kind: ConfirmationKind,
    /// The invariants that it overrides, each acknowledged.
    #[serde(default)]
    pub acknowledged: Vec<String>,
}

/// Attempts that were only counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditMore {
    /// The number of attempts.
    pub count: u64,
    /// The time of the first attempt.
    pub from: Timestamp,
    /// The time of the last attempt.
    pub until: Timestamp,
}

/// One attempt. It comes from the log if it was executed there, otherwise from a member's journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRow {
    /// The time, by the clock of the server that recorded it.
    pub at: Timestamp,
    /// The type of the row, by which a query can filter.
    #[serde(rename = "type")]
    pub kind: AuditType,
    /// The user or token that attempted the operation.
    pub actor: String,
    /// The source address, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The member whose journal holds the row; absent for rows from the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The row's line number in that journal, or its event number.
    pub seq: u64,
    /// The epoch known to that member.
    pub epoch: Epoch,
    /// The last event that this member had seen.
    pub last_event: EventId,
    /// The act and its target, or the kinds of the events that it caused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<String>,
    /// The request that attempted the operation.
    pub request: AuditRequest,
    /// The confirmation of the operation, if it was a guarded action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmation: Option<AuditConfirmation>,
    /// The problem code, if there was a problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The outcome, as known at the time.
    pub outcome: Outcome,
    /// The reason given, or the rule that refused the request.
    pub reason: String,
    /// The attempts that this row stands for, if they were only counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more: Option<AuditMore>,
}

/// Filters and paging for the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditQuery {
    /// Continue after this cursor. By default, start at the beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Without a cursor: start this many rows before the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<usize>,
    /// The maximum number of rows in a page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Limits the rows to those of this actor, as rows name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Limits the rows to those of this type.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<AuditType>,
    /// Limits the rows to those with this outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// Limits the rows to those from this time on, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// Limits the rows to those of the request with this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// With `request`: one of its events, so that it is found however old it is. Alone: only the row of this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventId>,
}

/// The status of one member's journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditJournal {
    /// The member; absent for a standalone server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The name of the server that keeps the journal.
    pub name: String,
    /// Why the journal could not be read; absent if it was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unread: Option<String>,
    /// When its rows were read; absent if none are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<Timestamp>,
    /// The number of the journal's last line at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_line: Option<u64>,
}

/// One page of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// Rows, ordered by last event seen, member and line number.
    pub rows: Vec<AuditRow>,
    /// The cursor to continue from.
    pub cursor: String,
    /// Whether more rows are available now.
    pub more: bool,
    /// With `last`: the scan reached its limit, so earlier rows may match too. Reading from the beginning scans all
    /// rows.
    #[serde(default)]
    pub earlier: bool,
    /// The journals of all members, including unreadable ones.
    pub journals: Vec<AuditJournal>,
    /// The names of the rows' actors, as far as the caller may know them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
}

/// One message of the audit's stream: a row, or the journals when their readability has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditNews {
    /// The next row of the audit log.
    Row(Box<AuditRow>),
    /// The status of the journals from this point on.
    Journals(Vec<AuditJournal>),
}

/// The result of verifying the hash chain of one member's journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditVerified {
    /// The member; absent for a standalone server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The name of the server whose journal was verified.
    pub name: String,
    /// The first retained line; absent if the journal could not be verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<u64>,
    /// The number of the last line of the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
    /// The chain hash after the last line, in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<String>,
    /// The first mismatch with the chain, and its position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differs: Option<String>,
    /// Why it could not be verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unread: Option<String>,
    /// The event that removed this member. Removed members are not queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<EventId>,
}
