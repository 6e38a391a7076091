//! Activity: what users and Holdfast did, in words.

use crate::ResourceRef;
use holdfast_types::{EventId, Name, RequestId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Filters and paging for activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityQuery {
    /// The `next` of the page before: only entries before this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<EventId>,
    /// The maximum number of entries in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Limits the entries to those of this app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// With `app`: of its environments only this one, and the namespaces that it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<Name>,
}

/// One request of a user, or one thing that Holdfast did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActivityRow {
    /// The event that stands for it.
    pub event: EventId,
    /// The time at which the server decided the request or the change.
    pub at: Timestamp,
    /// The kind of that event, as in `deploy.started`.
    pub kind: String,
    /// The name of the user or token, or its id if the caller may not know the name; absent for Holdfast itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The request, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
    /// What the actor did, as in `deployed release 5`. The wording may change.
    pub text: String,
    /// A reason or a note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// A word such as `failed`, if something went wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The resource that the entry is about.
    pub subject: ResourceRef,
}
