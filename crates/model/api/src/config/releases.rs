//! Releases of a namespace: comparison and rollback.

use crate::{ByWhom, ValueRow};
use holdfast_types::{ChangeId, ConfigKey, EventId, Stages, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A release of a namespace: a consistent set of values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublicationRow {
    /// 1, 2, 3, …
    pub release: u32,
    /// The event that created the release.
    pub event: EventId,
    /// The time at which the release was published.
    pub at: Timestamp,
    /// The user or token that wrote or published the release.
    pub by: ByWhom,
    /// The change that it published; absent for a direct write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeId>,
    /// The release's note.
    pub note: String,
    /// The number of keys that the release changed.
    pub keys: u32,
    /// The reason for bypassing approval, for a break-glass release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub break_glass: Option<String>,
}

/// The two releases of a namespace that are compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareQuery {
    /// The older release; zero is the state before the first. Defaults to the one before `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// The newer release. Defaults to the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A key that differs between two releases of a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ComparedRow {
    /// The key that differs between the releases.
    pub key: ConfigKey,
    /// The value in the older release, if the key had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<ValueRow>,
    /// The value in the newer release, if the key has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<ValueRow>,
}

/// Roll a namespace back to an earlier release. This creates a new release, or a draft if changes need review.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigRollbackRequest {
    /// The release to restore.
    pub release: u32,
    /// A note for the history.
    #[serde(default)]
    pub note: String,
    /// If the difference is too large for one write, roll back as many keys as fit, in key order. Repeat with a new
    /// request id until no difference is left.
    #[serde(default)]
    pub in_steps: bool,
    /// The rollout stages. Without stages all clients get it at once, regardless of the namespace's default. Stages are
    /// refused with `in_steps`, because only one rollout runs at a time, and if the rollback creates a draft.
    #[serde(default, skip_serializing_if = "Stages::is_empty")]
    pub stages: Stages,
}
