//! Webhooks: external receivers of configuration events, and their messages.

use crate::state_label::{StateClass, StateLabel};
use crate::{
    ByWhom,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{ChangeId, Epoch, EventId, Name, NamespacePath, Timestamp, WebhookId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Create a webhook. Its signing key is returned only in the receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookRequest {
    /// The name by which users and commands refer to the webhook.
    pub name: Name,
    /// The `http:` or `https:` URL. It must be a public address unless the server allows others.
    pub url: String,
    /// The event kinds to send, such as `change.published`, or families, such as `change`. Empty means all.
    #[serde(default)]
    pub events: Vec<String>,
    /// Limits the webhook to events in this namespace and below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub below: Option<NamespacePath>,
}

/// A webhook: a URL that gets events of configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookRow {
    /// The id of the webhook, as in `whk_…`.
    pub id: WebhookId,
    /// The name by which users and commands refer to the webhook.
    pub name: Name,
    /// The URL that the webhook's messages are sent to.
    pub url: String,
    /// The event kinds or families that it receives. Empty means all.
    pub events: Vec<String>,
    /// The webhook gets only events in this namespace and below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub below: Option<NamespacePath>,
    /// The number of the webhook's key: 1, 2, 3, …
    pub key: u32,
    /// The number of pending events.
    pub waiting: u64,
    /// The number of events that ran out of attempts and can be retried.
    pub given_up: u64,
    /// The number of events dropped because too many were pending.
    pub forgotten: u64,
    /// The number of delivered events.
    pub delivered: u64,
    /// The time of the last delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Timestamp>,
    /// The reason why the webhook is suspended and only tried occasionally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<String>,
}

/// The delivery state of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryState {
    /// Pending or being sent.
    Waiting,
    /// The receiver has accepted the message.
    Arrived,
    /// The attempt failed and will be retried.
    Failed,
    /// No attempts are left.
    GivenUp,
}

/// An event for a webhook, or one attempt to deliver it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryRow {
    /// The event that the message reports.
    pub event: EventId,
    /// The state of the message's delivery.
    pub state: DeliveryState,
    /// The number of attempts so far.
    pub tries: u32,
    /// The time at which the message was sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// The reason why the delivery failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// A webhook message: the event, its namespace and its actor. It never contains a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookMessage {
    /// The event number. It is the same in retries, and increases within one log.
    pub event: EventId,
    /// The epoch of the event. A log that has lost its tail reuses event numbers in a higher epoch.
    pub epoch: Epoch,
    /// The identity of the log. Another log, as after a restore, has its own event numbers.
    pub log: String,
    /// The event kind, such as `change.approved`.
    pub kind: String,
    /// The time of the event, in milliseconds since 1970.
    pub at: Timestamp,
    /// The name of the org in which the event happened.
    pub org: Name,
    /// The namespace that the event is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespacePath>,
    /// The change, if the event is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeId>,
    /// The title of the change, if the event is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The change's stage after the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
    /// The release, if the event is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The actor; absent for automatic events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<ByWhom>,
    /// The API path with details, on any server. It requires authorization.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

impl Listed for WebhookRow {
    const EMPTY: &'static str = "no webhooks; create one with: holdfast webhooks create NAME URL";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Webhook", |webhook, _| Cell::text(&webhook.name)),
        ("URL", |webhook, _| Cell::text(&webhook.url)),
        ("Events", |webhook, _| {
            if webhook.events.is_empty() { Cell::text("all") } else { Cell::text(webhook.events.join(", ")) }
        }),
        ("Delivered", |webhook, _| Cell::text(webhook.delivered)),
        ("Given up", |webhook, _| Cell::text(webhook.given_up)),
        ("State", |webhook, _| match &webhook.suspended {
            Some(why) => Cell::text(format!("suspended: {why}")),
            None if webhook.waiting > 0 => Cell::text(format!("{} waiting", webhook.waiting)),
            None => Cell::text("up to date"),
        }),
    ];
}

impl From<DeliveryState> for StateLabel {
    fn from(state: DeliveryState) -> Self {
        match state {
            DeliveryState::Waiting => Self { word: "waiting", class: StateClass::Busy },
            DeliveryState::Arrived => Self { word: "arrived", class: StateClass::Good },
            DeliveryState::Failed => Self { word: "failed", class: StateClass::Bad },
            DeliveryState::GivenUp => Self { word: "given up", class: StateClass::Bad },
        }
    }
}

impl Listed for DeliveryRow {
    const EMPTY: &'static str = "no deliveries since this leader started";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Event", |delivery, _| Cell::text(delivery.event)),
        ("State", |delivery, _| Cell::state(delivery.state)),
        ("Tries", |delivery, _| Cell::text(delivery.tries)),
        ("Sent", |delivery, _| delivery.at.map_or(Cell::None, Cell::Time)),
        ("Why", |delivery, _| Cell::maybe(delivery.why.as_ref())),
    ];
}
