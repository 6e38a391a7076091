//! Notification channels: where alerts about deploys, backups, nodes and certificates are sent.

use crate::{
    DeliveryRow, SecretText,
    pagination::{Cell, Column, Listed},
    rounded_duration,
};
use holdfast_types::{AlertKind, EventId, Name, Timestamp, manifest::EnvLabel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The format of a channel's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    /// The channel gets each alert as JSON, in the shape of `ChannelMessage`, with a signature.
    Webhook,
    /// An incoming webhook of Slack, or of a program that accepts the same, such as Mattermost.
    Slack,
    /// E-mail, through the SMTP server in the URL.
    Email,
    /// A topic of an ntfy server, which notifies phones.
    Ntfy,
    /// A URL that gets no alerts. It is requested once a minute, for as long as the cluster's log can commit.
    Heartbeat,
}

impl ChannelKind {
    /// The name of the kind, as in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Slack => "slack",
            Self::Email => "email",
            Self::Ntfy => "ntfy",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// Create a notification channel. For the kind `webhook`, the receipt has the signing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    /// The name by which users and commands refer to the channel.
    pub name: Name,
    /// The format of the channel's messages.
    pub kind: ChannelKind,
    /// The URL that messages are sent to. It is stored encrypted and never shown again.
    pub secret_url: SecretText,
    /// The alerts that it reports, such as `app.down` and `node.offline`. If it is empty, the channel gets all
    /// alerts that the caller may subscribe to.
    pub alerts: Vec<String>,
    /// Limits the channel to the alerts of this app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// For the kind `email`: the addresses of the recipients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<String>,
    /// For the kind `email`: the address of the sender. The default is the user name in the URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

impl ChannelRequest {
    /// A request that names no alerts, no app and no addresses.
    pub const fn new(name: Name, kind: ChannelKind, secret_url: SecretText) -> Self {
        Self { name, kind, secret_url, alerts: Vec::new(), app: None, to: Vec::new(), from: None }
    }
}

/// A notification channel: a URL that gets the alerts of an org.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChannelRow {
    /// The name by which users and commands refer to the channel.
    pub name: Name,
    /// The format of the channel's messages.
    pub kind: ChannelKind,
    /// The beginning of the channel's URL; the rest is not shown. For e-mail, `mailto:` and the recipients.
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
    /// The app that the channel is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// The last attempt to send a message or a ping. It is absent until the present leader has made one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<DeliveryRow>,
}

impl ChannelRow {
    fn alerts_text(&self) -> String {
        let mut missing = AlertKind::ALL.to_vec();
        missing.retain(|kind| self.alerts.iter().all(|name| name != kind.as_str()));

        let alerts = if self.alerts.is_empty() {
            "none".to_owned()
        } else if missing.is_empty()
            || (self.app.is_some() && !missing.iter().any(|kind| kind.can_be_of_app()))
        {
            "all".to_owned()
        } else if missing.iter().all(|kind| kind.is_of_cluster()) {
            "all of the org".to_owned()
        } else {
            self.alerts.join(", ")
        };
        match &self.app {
            Some(app) => format!("of {app}: {alerts}"),
            None => alerts,
        }
    }

    fn state_text(&self, now: Timestamp) -> String {
        if self.kind == ChannelKind::Heartbeat {
            return self.ping_text(now);
        }
        if let Some(why) = &self.suspended {
            return format!("suspended: {why}");
        }

        let last_error = self.last_attempt.as_ref().and_then(|attempt| attempt.why.as_ref());
        match (self.waiting, last_error) {
            (0, None) => "up to date".to_owned(),
            (0, Some(why)) => format!("failed: {why}"),
            (waiting, None) => format!("{waiting} waiting"),
            (waiting, Some(why)) => format!("{waiting} waiting: {why}"),
        }
    }

    fn ping_text(&self, now: Timestamp) -> String {
        let Some(DeliveryRow { at: Some(at), why, .. }) = &self.last_attempt else {
            return "no ping is known".to_owned();
        };
        let age = rounded_duration(now.since(*at));
        match why {
            None => format!("pinged {age} ago"),
            Some(why) => format!("failed {age} ago: {why}"),
        }
    }
}

/// Whether a message begins or ends an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertState {
    /// The problem exists.
    Firing,
    /// The problem is over.
    Resolved,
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
    /// Further lines about it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// The environment that it is about, as `app/env`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<EnvLabel>,
    /// The number of the incident. The message that ends the incident has the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<u64>,
    /// Whether the incident goes on. An alert about a single event has no state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<AlertState>,
    /// The URL of the console's page about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

impl Listed for ChannelRow {
    const EMPTY: &'static str =
        "no notification channels; create one with: holdfast channels create NAME --kind slack";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Channel", |channel, _| Cell::text(&channel.name)),
        ("Kind", |channel, _| Cell::text(channel.kind.as_str())),
        ("URL", |channel, _| Cell::text(&channel.url)),
        ("Alerts", |channel, _| Cell::text(channel.alerts_text())),
        ("Delivered", |channel, _| match channel.kind {
            ChannelKind::Heartbeat => Cell::None,
            _ => Cell::text(channel.delivered),
        }),
        ("Failed", |channel, _| match channel.kind {
            ChannelKind::Heartbeat => Cell::None,
            _ => Cell::text(channel.given_up),
        }),
        ("State", |channel, now| Cell::text(channel.state_text(now))),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Delivered"]
    }
}
