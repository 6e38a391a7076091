//! Changes of a namespace after an event.

use crate::ValueRow;
use holdfast_types::{ClientId, ConfigKey, DurationMs, Epoch, EventId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The position that a watch resumes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchQuery {
    /// The event of the client's last update. If absent, the watch starts with all current values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<EventId>,
    /// The `log` of that update. If the server's log differs, as after a restore, the watch restarts with all values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The `epoch` of that update, to detect a log that has lost its tail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// Limits the changes to keys that begin with this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The client id. During a staged rollout it selects the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientId>,
    /// For a page instead of a stream: wait until there is an update.
    #[serde(default)]
    pub wait: bool,
}

/// An update of a namespace's own or inherited values. Updates arrive once each and in order; applying them yields the
/// effective values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigNews {
    /// The event that the update reflects. Resume from it.
    pub event: EventId,
    /// The epoch of that event.
    #[serde(default)]
    pub epoch: Epoch,
    /// The identity of the log.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub log: String,
    /// The namespace's newest release at that event.
    pub release: u32,
    /// Whether `values` is a full snapshot: keys that it omits no longer exist.
    #[serde(default)]
    pub whole: bool,
    /// Whether the update continues in the next message. Resume from its event only after the last part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The namespace was deleted and no updates follow. Its keys are not listed in `gone`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Keys with their current values.
    pub values: Vec<ValueRow>,
    /// Keys that no longer have a value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<ConfigKey>,
}

/// The [`ConfigNewsPage::age_ms`] of a member that does not know how old its data is: the largest whole number that
/// every JSON parser reads exactly.
pub const AGE_UNKNOWN: DurationMs = DurationMs::from_ms((1 << 53) - 1);

/// A page of updates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigNewsPage {
    /// Updates in order; empty if nothing has changed.
    pub news: Vec<ConfigNews>,
    /// The `after` for the next request.
    pub after: EventId,
    /// The `epoch` for the next request.
    #[serde(default)]
    pub epoch: Epoch,
    /// The identity of the log. Event numbers are not comparable between logs, so a client starts over if it changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub log: String,
    /// The maximum staleness in milliseconds, if the responding member is partitioned. 9007199254740991 if the member
    /// does not know the age of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}
