//! Notification channels: where alerts about deploys, backups, nodes and certificates are sent.

use crate::{
    SecretText,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{EventId, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The format of a channel's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    /// The channel gets each alert as JSON, in the shape of `ChannelMessage`.
    Webhook,
    /// An incoming webhook of Slack, or of a program that accepts the same, such as Mattermost.
    Slack,
}

/// Create a notification channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    /// The name by which users and commands refer to the channel.
    pub name: Name,
    /// The format of the channel's messages.
    pub kind: ChannelKind,
    /// The URL that messages are sent to. It is stored encrypted and never shown again.
    pub secret_url: SecretText,
    /// The alerts that it reports, such as `deploy.failed` and `node.offline`.
    pub alerts: Vec<String>,
}

/// A notification channel: a URL that gets the alerts of an org.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelRow {
    /// The name by which users and commands refer to the channel.
    pub name: Name,
    /// The format of the channel's messages.
    pub kind: ChannelKind,
    /// The beginning of the channel's URL; the rest is not shown.
    pub url: String,
    /// The kinds of alerts that the channel gets.
    pub alerts: Vec<String>,
    /// Messages that are not delivered yet.
    pub waiting: u64,
    /// Messages that were delivered.
    pub delivered: u64,
    /// Messages that could not be delivered.
    pub given_up: u64,
    /// Why the channel gets nothing at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<String>,
}

/// What a channel of the kind `webhook` is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelMessage {
    /// The number of the event. A repeated message has the same.
    pub event: EventId,
    /// The alert, such as `deploy.failed` or `node.offline`; or `test`.
    pub alert: String,
    /// When it happened, in milliseconds since 1970.
    pub at: Timestamp,
    /// One sentence that says what happened.
    pub text: String,
}

impl Listed for ChannelRow {
    const EMPTY: &'static str =
        "no notification channels; create one with: holdfast channels create NAME --kind slack";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Channel", |channel, _| Cell::text(&channel.name)),
        ("URL", |channel, _| Cell::text(&channel.url)),
        ("Alerts", |channel, _| Cell::text(channel.alerts.join(", "))),
        ("Delivered", |channel, _| Cell::text(channel.delivered)),
        ("Failed", |channel, _| Cell::text(channel.given_up)),
        ("State", |channel, _| match &channel.suspended {
            Some(why) => Cell::text(format!("suspended: {why}")),
            None if channel.waiting > 0 => Cell::text(format!("{} waiting", channel.waiting)),
            None => Cell::text("up to date"),
        }),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Delivered"]
    }
}
