//! Events as readers see them.

use holdfast_types::{Epoch, EventId, EventKind, Name, RequestId, ResourceKind, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The filter and the page of a read of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsQuery {
    /// The page begins after this event; 0 reads from the first.
    #[serde(default)]
    pub after: EventId,
    /// The page begins no earlier than with the first event of this time or later, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The maximum number of events in a page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Whether a read of a page waits for an event, up to the long-poll timeout.
    #[serde(default)]
    pub wait: bool,
}

/// One page of events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventPage {
    /// The events of the page, in order and without gaps.
    pub events: Vec<EventRow>,
    /// The newest event in the log.
    pub head: EventId,
}

/// One event of the log, with its payload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventRow {
    /// The event's sequence number in the log.
    pub id: EventId,
    /// The time at which the event was decided, by the leader's clock.
    pub at: Timestamp,
    /// The event's kind, as in `deploy.started`.
    pub kind: String,
    /// The resource that the event is about.
    pub subject: Subject,
    /// The app of the event's subject, if it has one and that still exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// The environment of the event's subject, if it has one and that still exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<Name>,
    /// The user, token or node that caused the event, or the system.
    pub actor: String,
    /// The name of that user, token or node, if the caller may know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor_name: Option<String>,
    /// The request that caused it, if a request did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
    /// The epoch in which it was written.
    pub epoch: Epoch,
    /// The event that led to it, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<EventId>,
    /// The payload of the event; its shape depends on `kind`.
    pub data: serde_json::Value,
}

impl EventRow {
    /// Whether the event is of this kind.
    pub fn is(&self, kind: EventKind) -> bool {
        self.kind == kind.as_str()
    }
}

/// The aggregate that an event belongs to, and the event's sequence number within it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    /// The type of aggregate, as in `deploy`.
    #[serde(rename = "type")]
    pub kind: ResourceKind,
    /// The id of the resource that an event is about.
    pub id: String,
    /// 1, 2, 3, … within the aggregate.
    pub sequence: u64,
}
