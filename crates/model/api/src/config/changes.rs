//! Configuration changes: drafted, reviewed, published.

use crate::state_label::{StateClass, StateLabel};
use crate::{ByWhom, EditBody, PutBody, ValueRow};
use holdfast_types::{
    ChangeId, ChangeStepKind, ConfigKey, EventId, Name, NamespacePath, Timestamp, named_enum,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Create a draft change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DraftRequest {
    /// The title under which reviewers see the change.
    pub title: String,
    /// The edits of the change, which are published together.
    pub edits: Vec<EditBody>,
}

/// Edit a change. It returns to draft.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeEdit {
    /// The new title of the change; unchanged if absent.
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommentRequest {
    /// The text of the comment, which is added to the history of the change.
    pub text: String,
}

/// Approve exactly the revision that was reviewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApproveRequest {
    /// The revision of the change that the reviewer saw and approves.
    pub revision: u32,
    /// The hash of that revision.
    pub hash: String,
}

/// The request to reject a revision of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RejectRequest {
    /// The revision of the change that the reviewer saw and rejects.
    pub revision: u32,
    /// The reason for the rejection, for the author.
    pub reason: String,
}

/// The request to withdraw a change that is still open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WithdrawRequest {
    /// The reason for the withdrawal, for the history of the change.
    #[serde(default)]
    pub reason: String,
}

/// Schedule the publication of an approved change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Limits the list to the changes of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespacePath>,
    /// Limits the list to changes that are neither published nor withdrawn.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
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
    /// The name of the stage, as lists show it.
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

/// A configuration change: edits that are reviewed and published together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeRow {
    /// The id of the change, as in `chg_…`.
    pub id: ChangeId,
    /// The namespace whose values the change edits.
    pub namespace: NamespacePath,
    /// The change's title.
    pub title: String,
    /// The user or token that drafted the change.
    pub author: ByWhom,
    /// The point that the change has reached in its lifecycle.
    pub stage: ChangeStage,
    /// The revision: how many times it was submitted.
    pub revision: u32,
    /// The hash of the last submitted content, which an approval must name. Absent before the first submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The number of keys that the change edits.
    pub keys: u32,
    /// The number of valid approvals; for a closed change, the number it had.
    pub approvals: u8,
    /// The number of required approvals; zero for a closed change.
    pub needed: u8,
    /// The time for which the publication of the change is scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<Timestamp>,
    /// The reason why the scheduled publication failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<String>,
    /// What delays a publication that is due. It is published automatically afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The number of the release that published the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The time at which the change was drafted.
    pub drafted: Timestamp,
    /// The time at which the change was last updated.
    pub changed: Timestamp,
    /// The event of the last update, used in `ETag` and `If-Match`.
    pub event: EventId,
}

impl ChangeRow {
    /// Whether the change needs more approvals. A stricter rule also applies to changes that were already approved.
    pub fn awaits_approvals(&self) -> bool {
        self.stage == ChangeStage::InReview
            || self.stage == ChangeStage::Approved && self.approvals < self.needed
    }
}

/// One key of a change, with its base, current and proposed values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ThreeWayRow {
    /// The key that the change edits.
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
    /// The edit that the change proposes for the key.
    pub proposed: PutBody,
    /// The inherited value that the edit would restore, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<ValueRow>,
}

/// An entry in the history of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeStepRow {
    /// The step.
    pub what: ChangeStepKind,
    /// The event that records the step.
    pub event: EventId,
    /// The time at which the step was taken.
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
    #[derive(JsonSchema)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenStepRow {
    /// The step.
    pub step: ChangeAction,
    /// Why the caller cannot take it; absent if the caller can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_not: Option<String>,
}

/// The parameters for reading one change.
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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeView {
    /// The change, as lists show it.
    pub change: ChangeRow,
    /// One page of its keys, in order.
    pub edits: Vec<ThreeWayRow>,
    /// The `cursor` for the next page of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<ConfigKey>,
    /// The steps that the change has gone through, oldest first.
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct AffectedRow {
    /// The name of the app that the affected instances belong to.
    pub app: Name,
    /// The name of the environment that the affected instances belong to.
    pub env: Name,
    /// The namespace in its manifest: that of the change, or one that inherits the key.
    pub namespace: NamespacePath,
}
