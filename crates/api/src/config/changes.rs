//! Configuration changes: drafted, reviewed, published.

use crate::state_label::{StateClass, StateLabel};
use crate::{ByWhom, EditBody, PutBody, ValueRow};
use holdfast_types::{
    ChangeId, ChangeStepKind, ConfigKey, EventId, Name, NamespacePath, Timestamp, named_enum,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Create a draft change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DraftRequest {
    /// Its title.
    pub title: String,
    /// Its edits.
    pub edits: Vec<EditBody>,
}

/// Edit a change. It returns to draft.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeEdit {
    /// The new title.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Edits to add. They replace earlier edits of the same keys.
    #[serde(default)]
    pub edits: Vec<EditBody>,
    /// Keys to remove from the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drop: Vec<ConfigKey>,
    /// Rebase all edits on the current versions.
    #[serde(default)]
    pub rebase: bool,
}

/// Comment on a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CommentRequest {
    /// The comment.
    pub text: String,
}

/// Approve exactly the revision that was reviewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApproveRequest {
    /// The reviewed revision.
    pub revision: u32,
    /// The hash of that revision.
    pub hash: String,
}

/// Reject a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RejectRequest {
    /// The reviewed revision.
    pub revision: u32,
    /// The reason.
    pub reason: String,
}

/// Withdraw a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WithdrawRequest {
    /// The reason.
    #[serde(default)]
    pub reason: String,
}

/// Schedule the publication of an approved change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleRequest {
    /// The time, in milliseconds since 1970. Omit it to cancel the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
}

/// Filters and paging for the changes of an org.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesQuery {
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// At most this many rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Only those of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespacePath>,
    /// Only those that are neither published nor withdrawn.
    #[serde(default)]
    pub open: bool,
    /// Only those in review that the caller may approve and has not approved yet.
    #[serde(default)]
    pub mine: bool,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// The lifecycle stage of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the words of the life cycle, each told in the domain")]
pub enum ChangeStage {
    Draft,
    InReview,
    Approved,
    Rejected,
    Published,
    Withdrawn,
}

impl From<ChangeStage> for StateLabel {
    fn from(state: ChangeStage) -> Self {
        let class = match state {
            ChangeStage::Draft | ChangeStage::Withdrawn => StateClass::Idle,
            ChangeStage::InReview => StateClass::Busy,
            ChangeStage::Approved | ChangeStage::Published => StateClass::Good,
            ChangeStage::Rejected => StateClass::Bad,
        };
        Self { word: state.as_str(), class }
    }
}

impl ChangeStage {
    /// Its display name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Draft => "draft",
            Self::InReview => "in review",
            Self::Approved => "approved",
            Self::Rejected => "rejected",
            Self::Published => "published",
            Self::Withdrawn => "withdrawn",
        }
    }
}

/// A change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeRow {
    /// Its id.
    pub id: ChangeId,
    /// Its namespace.
    pub namespace: NamespacePath,
    /// Its title.
    pub title: String,
    /// Who drafted it.
    pub author: ByWhom,
    /// Its lifecycle stage.
    pub stage: ChangeStage,
    /// The revision: how many times it was submitted.
    pub revision: u32,
    /// The hash of the last submitted content, which an approval must name. Absent before the first submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// How many keys it touches.
    pub keys: u32,
    /// The number of valid approvals; for a closed change, the number it had.
    pub approvals: u8,
    /// The number of required approvals; zero for a closed change.
    pub needed: u8,
    /// When it will be published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<Timestamp>,
    /// Why the scheduled publication failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<String>,
    /// What delays a publication that is due. It is published automatically afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The release that published it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// When it was drafted.
    pub drafted: Timestamp,
    /// When it was last updated.
    pub changed: Timestamp,
    /// The event of the last update, used in `ETag` and `If-Match`.
    pub event: EventId,
}

impl ChangeRow {
    /// Whether it needs more approvals. A stricter rule also applies to changes that were already approved.
    pub fn awaits_approvals(&self) -> bool {
        self.stage == ChangeStage::InReview
            || self.stage == ChangeStage::Approved && self.approvals < self.needed
    }
}

/// One key of a change, with its base, current and proposed values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ThreeWayRow {
    /// The key.
    pub key: ConfigKey,
    /// The version that the edit is based on; zero for none.
    pub base_version: u32,
    /// The namespace's own value in that version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<ValueRow>,
    /// The current version; zero for none.
    pub now_version: u32,
    /// The current effective value, own or inherited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub now: Option<ValueRow>,
    /// The proposed edit.
    pub proposed: PutBody,
    /// The inherited value that the edit would restore, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<ValueRow>,
}

/// An entry in the history of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeStepRow {
    /// The step.
    pub what: ChangeStepKind,
    /// The event.
    pub event: EventId,
    /// The time.
    pub at: Timestamp,
    /// The actor; absent for automatic steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<ByWhom>,
    /// The comment, reason or scheduled time.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
}

impl ChangeStepRow {
    /// The display name of the step, such as `break-glass`.
    pub fn label(&self) -> String {
        self.what.as_str().replace('_', "-")
    }
}

named_enum! {
    /// A step that a user can take on a change, named as in the last segment of its path.
    #[derive(ToSchema)]
    pub enum ChangeAction {
        /// Ask for a review.
        Submit = "submit",
        /// Approve the present revision.
        Approve = "approve",
        /// Reject the present revision.
        Reject = "reject",
        /// Set the time at which it is published.
        Schedule = "schedule",
        /// Publish it now.
        Publish = "publish",
        /// Give it up.
        Withdraw = "withdraw",
    }
}

/// A possible next step of a change, and whether the caller may take it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OpenStepRow {
    /// The step.
    pub step: ChangeAction,
    /// Why the caller cannot take it; absent if the caller can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_not: Option<String>,
}

/// One change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuery {
    /// The `next` of the previous response, to get more keys of the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<ConfigKey>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// A change with everything needed to review it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChangeView {
    /// The change.
    pub change: ChangeRow,
    /// One page of its keys, in order.
    pub edits: Vec<ThreeWayRow>,
    /// The `cursor` for the next page of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<ConfigKey>,
    /// Its history, oldest first.
    pub steps: Vec<ChangeStepRow>,
    /// Possible next steps; empty if it is published or withdrawn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_steps: Vec<OpenStepRow>,
    /// The environments that read one of its keys, as far as the caller may read them: by name, at most one page. Absent
    /// if it is published or withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affected: Option<Vec<AffectedRow>>,
}

/// An environment whose current or next release reads a key of a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct AffectedRow {
    /// The app's name.
    pub app: Name,
    /// The environment's name.
    pub env: Name,
    /// The namespace in its manifest: that of the change, or one that inherits the key.
    pub namespace: NamespacePath,
}
