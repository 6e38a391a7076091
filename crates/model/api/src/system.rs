//! The server itself: health, version, views, and who the caller is.

use crate::{
    Outcome, TokenRole,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{DurationMs, Epoch, EventId, MemberRole, Name, Timestamp, TokenId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long a server may take to verify its views: it reads the whole log.
pub const VIEW_VERIFY_TIMEOUT: DurationMs = DurationMs::from_secs(10 * 60);

/// A read view: a fold over the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ViewRow {
    /// The name by which users and commands refer to the view.
    pub name: String,
    /// The last event that the view has applied.
    pub checkpoint: EventId,
    /// A hash over its whole content: equal content, equal fingerprint. Empty if it cannot be computed.
    pub fingerprint: String,
    /// The reason why the view is quarantined, if it is.
    pub quarantined: Option<String>,
    /// Events in the log that are not in it yet.
    pub behind: u64,
}

/// A view rebuilt from the first event, compared with the live one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebuildAnswer {
    /// The outcome is always *executed*; a failure is answered with a problem.
    pub outcome: Outcome,
    /// The name of the view that was rebuilt.
    pub name: String,
    /// The fingerprint of the live one.
    pub before: String,
    /// The fingerprint of the rebuilt one, at the same event.
    pub after: String,
    /// Whether they are equal, and the rebuilt one is not quarantined.
    pub equal: bool,
    /// The number of events that were replayed.
    pub events: u64,
    /// Why the rebuilt one is quarantined, if it is. Then it has not replaced the live one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<String>,
}

/// One view of one server, compared with a rebuilt one that replaces nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ViewVerified {
    /// The name of the server that verified its view.
    pub server: String,
    /// The name of the view that was verified.
    pub view: String,
    /// The result of comparing the live view with a rebuilt one.
    pub verdict: ViewVerdict,
    /// How many events are in the rebuilt one.
    pub events: Option<u64>,
    /// The fingerprint of the live one.
    pub live: Option<String>,
    /// The fingerprint of the rebuilt one.
    pub rebuilt: Option<String>,
    /// Why it is quarantined or unverified.
    pub reason: Option<String>,
}

/// The result of verifying a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ViewVerdict {
    /// The live and the rebuilt view are equal.
    Equal,
    /// The live view differs from the rebuilt one.
    Different,
    /// At least one of the two views is quarantined.
    Quarantined,
    /// The server did not answer, refused, or cannot read its log.
    Unverified,
}

impl ViewVerdict {
    /// The name of the verdict, as JSON spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Different => "different",
            Self::Quarantined => "quarantined",
            Self::Unverified => "unverified",
        }
    }
}

/// The response to a check of liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Live {
    /// This is always true: a server that is not live does not answer.
    pub live: bool,
}

/// The readiness and role of the server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ready {
    /// Whether the server accepts writes.
    pub ready: bool,
    /// The server's role in the cluster; `leader` for a standalone server.
    pub role: MemberRole,
    /// The epoch that the server is in.
    pub epoch: Epoch,
    /// The last event that is durable.
    pub head: EventId,
    /// The last event that every view has.
    pub applied: EventId,
    /// Whether it cannot decrypt secrets, because it lacks the master key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sealed: bool,
    /// Why it is not ready, or a warning if it is.
    pub reason: Option<String>,
}

/// The versions of the server and of its API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// The version of Holdfast.
    pub version: String,
    /// The version of the API that the server speaks.
    pub api: String,
    /// The identity of the log.
    pub cluster: String,
    /// The server's time, if it reports one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
}

/// The identity and the roles of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Whoami {
    /// The principal, as events name it.
    pub principal: String,
    /// The name of the user, if the caller is one or has a user's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Name>,
    /// The caller's highest role.
    pub role: TokenRole,
    /// The caller's role on each scope.
    #[serde(default)]
    pub roles: Vec<crate::RoleRow>,
    /// The org that the caller belongs to.
    pub org: Option<Name>,
    /// The token used; absent in a session.
    pub token: Option<TokenId>,
    /// When the token expires; absent means never.
    pub expires: Option<Timestamp>,
    /// The identity of the log.
    pub cluster: String,
}

impl Listed for ViewRow {
    const EMPTY: &'static str = "no views";
    const COLUMNS: &'static [Column<Self>] = &[
        ("View", |view, _| Cell::text(&view.name)),
        ("Event", |view, _| Cell::text(view.checkpoint)),
        ("Behind", |view, _| Cell::text(view.behind)),
        ("Fingerprint", |view, _| Cell::id(&view.fingerprint)),
        ("Quarantined", |view, _| Cell::maybe(view.quarantined.as_ref())),
    ];
}

impl Listed for ViewVerified {
    const EMPTY: &'static str = "no views";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Server", |row, _| Cell::text(&row.server)),
        ("View", |row, _| Cell::text(&row.view)),
        ("Events", |row, _| Cell::maybe(row.events)),
        ("Verdict", |row, _| Cell::text(row.verdict.as_str())),
        ("Reason", |row, _| Cell::maybe(row.reason.as_ref())),
    ];
}
