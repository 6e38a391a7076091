//! Webhooks: URLs that get events of configuration.
//!
//! ```text
//!   event of configuration ─▶ waits for each webhook that wants it ─▶ delivered
//!                                  ▲                    └─▶ given up ─┐
//!                                  └────────── sent again ◀───────────┘
//! ```
//! The log is the outbox: the numbers of undelivered events are kept in order, and the leader sends them. An
//! event is sent until the log says that it was delivered, so a receiver may get it twice, with its number.

use crate::{
    config::{Author, ConfigEvent, decide::author_of},
    confirmation::{Confirmed, confirm},
    decide::{Context, Decision, Rejection, at_most, done, missing},
    event::{Actor, Envelope, Event},
    feature_gates::Feature,
    sealed::Sealed,
    state::State,
    undelete::UndeleteEvent,
};
use holdfast_types::{AlertKind, AppId, EventId, Name, NamespacePath, OrgId, Timestamp, WebhookId, limits};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Webhooks of one org.
const WEBHOOKS: usize = 32;
/// The longest URL of a webhook.
const WEBHOOK_URL_BYTES: usize = 2048;
/// Kinds of events that one webhook names.
const WEBHOOK_KINDS: usize = 32;
/// Events that wait for one webhook; past it the oldest is given up.
const WEBHOOK_QUEUE_MAX: usize = 10_000;
/// Events that were given up and are remembered for one webhook, to be sent again.
const WEBHOOK_DEAD_LETTERS_MAX: usize = 1_000;
/// Heartbeat channels of one org. Each costs the leader one request a minute.
const HEARTBEATS_MAX: usize = 4;
/// Events that were given up in a row, after which a webhook is suspended.
pub const WEBHOOK_SUSPEND_AFTER: u32 = 3;

/// A notification channel: a webhook that gets alerts instead of events of configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// The format of its messages.
    pub kind: ChannelKind,
    /// The URL they are sent to, encrypted for the org and the channel's name: it often contains a password.
    pub target: Sealed,
}

/// The format of a channel's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    /// Signed JSON, as webhooks get it.
    Webhook,
    /// An incoming webhook of Slack, or of a program that accepts the same, such as Mattermost.
    Slack,
    /// E-mail, through an SMTP server.
    Email,
    /// A topic of an ntfy server, which notifies phones.
    Ntfy,
    /// A URL that gets no alerts. It is pinged for as long as the log can commit.
    Heartbeat,
}

/// The app that a channel is limited to.
///
/// The limit goes by name, as roles and quotas do. So the channel outlasts the deletion of its app, and hears of the
/// app again when that is undeleted or created anew.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelApp {
    pub name: Name,
    /// The app that has this name, or that had it last.
    pub id: AppId,
}

/// An event that was sent often enough.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    pub event: EventId,
    /// The number of times that the message was sent.
    pub tries: u32,
    /// The error of the last attempt.
    pub why: Arc<str>,
}

/// Events of webhooks. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WebhookEvent {
    /// The webhook receives these kinds or families of events, or all; for this subtree, or everywhere. Its first key
    /// has the number 1.
    Created {
        webhook: WebhookId,
        org: OrgId,
        by: Author,
        name: Name,
        url: Arc<str>,
        kinds: Vec<Arc<str>>,
        below: Option<NamespacePath>,
    },
    /// The webhook's messages are signed with another key from now on.
    KeyChanged { webhook: WebhookId, by: Author, key: u32 },
    /// A test: this event itself is sent.
    Tested { webhook: WebhookId, by: Author },
    /// Sent, or given up; neither waits any more.
    Served { webhook: WebhookId, delivered: Vec<EventId>, given_up: Vec<GivenUp> },
    /// Only the oldest missed event is sent, now and then, until it arrives or a user retries.
    Suspended { webhook: WebhookId, why: Arc<str> },
    /// Failed events are queued again, and the suspension ends. An automatic retry queues only the missed ones.
    Retried { webhook: WebhookId, by: Author },
    /// The webhook gets no more messages.
    Deleted { webhook: WebhookId, by: Author },
    /// `url` is what users see of the target.
    ChannelCreated {
        webhook: WebhookId,
        org: OrgId,
        by: Author,
        name: Name,
        url: Arc<str>,
        alerts: Vec<Arc<str>>,
        channel: Channel,
    },
    /// The channel gets only the alerts of this app. The event directly follows the channel's creation.
    ChannelLimited { webhook: WebhookId, app: ChannelApp },
    /// The leader has written this event to prove that the log can commit, and then pings all heartbeat channels.
    ///
    /// There is one such event for the whole cluster. It names the oldest heartbeat channel, and does not change it.
    CommitProven { webhook: WebhookId },
}

impl WebhookEvent {
    /// Whether version 1.0 cannot read the event.
    pub(crate) const fn is_new_in_1_1(&self) -> bool {
        match self {
            Self::ChannelCreated { channel, .. } => {
                !matches!(channel.kind, ChannelKind::Webhook | ChannelKind::Slack)
            }
            Self::ChannelLimited { .. } | Self::CommitProven { .. } => true,
            _ => false,
        }
    }

    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Created { .. } => "webhook.created",
            Self::KeyChanged { .. } => "webhook.key_changed",
            Self::Tested { .. } => "webhook.tested",
            Self::Served { .. } => "webhook.served",
            Self::Suspended { .. } => "webhook.suspended",
            Self::Retried { .. } => "webhook.retried",
            Self::Deleted { .. } => "webhook.deleted",
            Self::ChannelCreated { .. } => "channel.created",
            Self::ChannelLimited { .. } => "channel.limited",
            Self::CommitProven { .. } => "heartbeat.commit_proven",
        }
    }

    /// The webhook it is about.
    pub const fn webhook(&self) -> WebhookId {
        match self {
            Self::Created { webhook, .. }
            | Self::KeyChanged { webhook, .. }
            | Self::Tested { webhook, .. }
            | Self::Served { webhook, .. }
            | Self::Suspended { webhook, .. }
            | Self::Retried { webhook, .. }
            | Self::Deleted { webhook, .. }
            | Self::ChannelCreated { webhook, .. }
            | Self::ChannelLimited { webhook, .. }
            | Self::CommitProven { webhook } => *webhook,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookCommand {
    Create {
        org: OrgId,
        name: Name,
        url: Arc<str>,
        kinds: Vec<Arc<str>>,
        below: Option<NamespacePath>,
    },
    /// Signs with the next key from now on.
    ChangeKey {
        webhook: WebhookId,
    },
    /// Sends an event to see whether it arrives.
    Test {
        webhook: WebhookId,
    },
    /// From the leader: which events were delivered or given up.
    Serve {
        webhook: WebhookId,
        delivered: Vec<EventId>,
        given_up: Vec<GivenUp>,
    },
    /// Sends what was given up again.
    Retry {
        webhook: WebhookId,
    },
    Delete {
        webhook: WebhookId,
    },
    /// Creates a notification channel.
    CreateChannel {
        org: OrgId,
        name: Name,
        url: Arc<str>,
        alerts: Vec<Arc<str>>,
        channel: Channel,
        /// Limits the channel to the app with this name.
        app: Option<Name>,
    },
    /// Creates a channel of the kind [`ChannelKind::Heartbeat`].
    CreateHeartbeat {
        org: OrgId,
        name: Name,
        url: Arc<str>,
        target: Sealed,
    },
    /// From the leader: writes an event, to see whether the log can commit.
    ProveCommit,
    /// Deletes a notification channel.
    DeleteChannel {
        webhook: WebhookId,
        confirmed: Confirmed,
    },
}

/// A webhook and its undelivered events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub org: OrgId,
    pub name: Name,
    pub url: Arc<str>,
    /// The kinds or families of events that it receives; all if empty.
    pub kinds: Vec<Arc<str>>,
    /// The part of the tree that it hears of.
    pub below: Option<NamespacePath>,
    /// The number of the key that it is signed with.
    pub key: u32,
    /// Events that it is to get, the oldest first.
    pub waiting: OrdSet<EventId>,
    /// The newest of the messages that were given up.
    pub given_up: OrdMap<EventId, GivenUp>,
    /// How many were given up in a row.
    pub in_a_row: u32,
    /// How many were forgotten before they could be sent: too many waited.
    pub forgotten: u64,
    /// The number of messages that were delivered.
    pub delivered: u64,
    /// The last of them, and when it was recorded.
    pub last: Option<(EventId, Timestamp)>,
    /// Why it is only tried now and then.
    pub suspended: Option<Arc<str>>,
    /// The event that last changed it.
    pub changed: EventId,
    /// The number of events about this webhook so far.
    pub sequence: u64,
    /// Set for notification channels.
    pub channel: Option<Channel>,
    /// Set for a channel that gets only the alerts of one app.
    pub only_app: Option<ChannelApp>,
}

/// Whether a name is `parent` itself, or continues it after a separator.
fn is_within(name: &str, parent: &str, separator: char) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(separator))
}

impl Webhook {
    /// A webhook for all namespaces that has had no events yet.
    fn new(org: OrgId, name: Name, url: Arc<str>, kinds: Vec<Arc<str>>, envelope: &Envelope) -> Self {
        Self {
            org,
            name,
            url,
            kinds,
            below: None,
            key: 1,
            waiting: OrdSet::new(),
            given_up: OrdMap::new(),
            in_a_row: 0,
            forgotten: 0,
            delivered: 0,
            last: None,
            suspended: None,
            changed: envelope.id,
            sequence: envelope.sequence,
            channel: None,
            only_app: None,
        }
    }

    /// The app that this channel is limited to. That app may have been deleted.
    pub fn app(&self) -> Option<AppId> {
        self.only_app.as_ref().map(|app| app.id)
    }

    /// Whether this is a channel that is pinged, and gets no alerts.
    pub fn is_heartbeat(&self) -> bool {
        self.channel.as_ref().is_some_and(|channel| channel.kind == ChannelKind::Heartbeat)
    }

    /// Whether its messages carry a signature.
    pub fn is_signed(&self) -> bool {
        self.channel.as_ref().is_none_or(|channel| channel.kind == ChannelKind::Webhook)
    }

    /// Whether it subscribes to this event of its org.
    fn wants(&self, path: &NamespacePath, kind: &str) -> bool {
        let wants_kind =
            self.kinds.is_empty() || self.kinds.iter().any(|wanted| is_within(kind, wanted, '.'));
        wants_kind && self.below.as_ref().is_none_or(|below| is_within(path.as_str(), below.as_str(), '/'))
    }

    /// Applies an event that neither creates nor deletes the webhook.
    fn apply(&mut self, event: &WebhookEvent, envelope: &Envelope) {
        self.sequence = envelope.sequence;
        if !matches!(event, WebhookEvent::CommitProven { .. }) {
            self.changed = envelope.id;
        }

        match event {
            WebhookEvent::KeyChanged { key, .. } => self.key = *key,
            // A queued ping would be retried, also at a time when the log cannot commit. The leader instead pings a
            // heartbeat channel once whenever that has changed.
            WebhookEvent::Tested { .. } if self.is_heartbeat() => {}
            WebhookEvent::Tested { .. } => self.enqueue(envelope.id),
            WebhookEvent::ChannelLimited { app, .. } => self.only_app = Some(app.clone()),
            WebhookEvent::Served { delivered, given_up, .. } => self.serve(delivered, given_up, envelope.at),
            WebhookEvent::Suspended { why, .. } => self.suspended = Some(why.clone()),
            WebhookEvent::Retried { by, .. } => {
                for event in self.events_to_resend(*by) {
                    self.given_up.remove(&event);
                    self.enqueue(event);
                }
                self.suspended = None;
                self.in_a_row = 0;
            }
            WebhookEvent::Created { .. }
            | WebhookEvent::ChannelCreated { .. }
            | WebhookEvent::CommitProven { .. }
            | WebhookEvent::Deleted { .. } => {}
        }
    }

    pub(crate) fn enqueue(&mut self, event: EventId) {
        self.waiting.insert(event);
        if self.waiting.len() > WEBHOOK_QUEUE_MAX {
            self.waiting.remove_min();
            self.forgotten += 1;
        }
    }

    /// The events given up since the last delivery, oldest first.
    pub fn missed(&self) -> impl Iterator<Item = &GivenUp> {
        let before = self.given_up.len().saturating_sub(self.in_a_row as usize);
        self.given_up.values().skip(before)
    }

    /// The events that a retry sends again. The platform's own retry sends only what was missed since the
    /// last delivery: receivers drop older events unless a user asked for them.
    pub fn events_to_resend(&self, by: Author) -> Vec<EventId> {
        match by {
            Author::Platform => self.missed().map(|dead_letter| dead_letter.event).collect(),
            Author::Person(_) | Author::Token(_) => self.given_up.keys().copied().collect(),
        }
    }

    fn serve(&mut self, delivered: &[EventId], given_up: &[GivenUp], at: Timestamp) {
        for event in
            delivered.iter().filter(|event| self.waiting.contains(*event)).copied().collect::<Vec<_>>()
        {
            self.waiting.remove(&event);
            self.delivered += 1;
            self.last = Some((event, at));
            self.in_a_row = 0;
        }
        for dead_letter in given_up {
            self.waiting.remove(&dead_letter.event);
            self.given_up.insert(dead_letter.event, dead_letter.clone());
            self.in_a_row += 1;
            if self.given_up.len() > WEBHOOK_DEAD_LETTERS_MAX {
                if let Some(&(oldest, _)) = self.given_up.get_min() {
                    self.given_up.remove(&oldest);
                }
                self.forgotten += 1;
            }
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhooks {
    /// The webhooks that were not deleted.
    pub all: OrdMap<WebhookId, Arc<Webhook>>,
    /// The webhook of each name in each org.
    pub names: OrdMap<(OrgId, Name), WebhookId>,
    /// The notification channel of each name in each org.
    pub channels: OrdMap<(OrgId, Name), WebhookId>,
    /// The org of each webhook, also of deleted ones.
    pub owners: OrdMap<WebhookId, OrgId>,
}

impl Webhooks {
    /// The webhooks of an org, in order of their names.
    pub fn of(&self, org: OrgId) -> impl Iterator<Item = (WebhookId, &Arc<Webhook>)> {
        let least: Name = "0".parse().expect("a digit is a name, and no name comes before it");
        let of_org = self.names.range((org, least)..).take_while(move |((of, _), _)| *of == org);
        of_org.filter_map(|(_, id)| Some((*id, self.all.get(id)?)))
    }

    /// The heartbeat channels of all orgs, the oldest first.
    pub fn heartbeats(&self) -> impl Iterator<Item = (WebhookId, &Arc<Webhook>)> {
        self.all.iter().filter(|(_, webhook)| webhook.is_heartbeat()).map(|(id, webhook)| (*id, webhook))
    }

    /// The index of names that a webhook belongs in. Notification channels have their own.
    fn name_index(&mut self, webhook: &Webhook) -> &mut OrdMap<(OrgId, Name), WebhookId> {
        if webhook.channel.is_some() { &mut self.channels } else { &mut self.names }
    }

    /// Queues an event of a namespace for each webhook that wants it. Every write calls this, so it looks at
    /// the webhooks of the org only.
    pub(crate) fn enqueue_matching(&mut self, org: OrgId, path: &NamespacePath, kind: &str, event: EventId) {
        if self.all.is_empty() {
            return;
        }
        let want = self.of(org).filter(|(_, webhook)| webhook.wants(path, kind));
        for id in want.map(|(id, _)| id).collect::<Vec<_>>() {
            if let Some(webhook) = self.all.get_mut(&id) {
                Arc::make_mut(webhook).enqueue(event);
            }
        }
    }

    pub(crate) fn apply(&mut self, event: &WebhookEvent, envelope: &Envelope) {
        let id = event.webhook();
        match event {
            WebhookEvent::Created { org, name, url, kinds, below, .. } => {
                let mut webhook = Webhook::new(*org, name.clone(), url.clone(), kinds.clone(), envelope);
                webhook.below = below.clone();
                self.insert(id, webhook);
            }
            WebhookEvent::ChannelCreated { org, name, url, alerts, channel, .. } => {
                let mut webhook = Webhook::new(*org, name.clone(), url.clone(), alerts.clone(), envelope);
                webhook.channel = Some(channel.clone());
                self.insert(id, webhook);
            }
            WebhookEvent::Deleted { .. } => {
                if let Some(webhook) = self.all.remove(&id) {
                    self.name_index(&webhook).remove(&(webhook.org, webhook.name.clone()));
                }
            }
            _ => {
                if let Some(webhook) = self.all.get_mut(&id) {
                    Arc::make_mut(webhook).apply(event, envelope);
                }
            }
        }
    }

    fn insert(&mut self, id: WebhookId, webhook: Webhook) {
        self.name_index(&webhook).insert((webhook.org, webhook.name.clone()), id);
        self.owners.insert(id, webhook.org);
        self.all.insert(id, Arc::new(webhook));
    }
}

impl State {
    /// Points the channels that are limited to a name at the app that has just got that name.
    pub(crate) fn follow_app_names(&mut self, envelope: &Envelope) {
        let (Event::AppCreated { app: id, .. } | Event::Undelete(UndeleteEvent::AppUndeleted { app: id })) =
            &envelope.event
        else {
            return;
        };
        let Some(app) = self.apps.get(id) else { return };

        let mut channels = Vec::new();
        for (channel, webhook) in &self.webhooks.all {
            if webhook.org == app.org && webhook.only_app.as_ref().is_some_and(|only| only.name == app.name) {
                channels.push(*channel);
            }
        }
        for channel in channels {
            if let Some(webhook) = self.webhooks.all.get_mut(&channel) {
                Arc::make_mut(webhook).only_app = Some(ChannelApp { name: app.name.clone(), id: *id });
            }
        }
    }
}

/// Decides a command about webhooks.
pub(crate) fn decide(
    state: &State,
    command: &WebhookCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let by = author_of(state, context.actor);
    match command {
        WebhookCommand::Create { org, name, url, kinds, below } => {
            create(state, NewWebhook { org: *org, name, url }, kinds, below.as_ref(), context)
        }
        WebhookCommand::ChangeKey { webhook: id } => {
            let webhook = find_webhook(state, *id)?;
            if !webhook.is_signed() {
                let what = format!("the channel {}", webhook.name);
                return Err(Rejection::Invalid { what, why: "has no key: only the kind webhook is signed" });
            }

            let event = WebhookEvent::KeyChanged { webhook: *id, by, key: webhook.key + 1 };
            Ok(one_event(event, format!("{} is signed with a new key", webhook.name)))
        }
        WebhookCommand::Test { webhook: id } => {
            let webhook = find_webhook(state, *id)?;
            let summary = match &webhook.suspended {
                Some(_) => format!("{} is suspended: the test is sent at the next retry", webhook.name),
                None => format!("sending a test to {}", webhook.name),
            };
            Ok(one_event(WebhookEvent::Tested { webhook: *id, by }, summary))
        }
        WebhookCommand::Retry { webhook: id } => {
            let webhook = find_webhook(state, *id)?;
            if webhook.suspended.is_none() && webhook.given_up.is_empty() {
                return Ok(done(Vec::new(), "nothing to retry"));
            }

            let event_count = webhook.events_to_resend(by).len();
            let summary = format!("resending {event_count} events to {}", webhook.name);
            Ok(one_event(WebhookEvent::Retried { webhook: *id, by }, summary))
        }
        WebhookCommand::Delete { webhook: id } => {
            let webhook = find_webhook(state, *id)?;
            let summary = format!("deleted webhook {}", webhook.name);
            Ok(one_event(WebhookEvent::Deleted { webhook: *id, by }, summary))
        }
        WebhookCommand::CreateChannel { org, name, url, alerts, channel, app } => {
            create_channel(state, NewWebhook { org: *org, name, url }, alerts, channel, app.as_ref(), context)
        }
        WebhookCommand::CreateHeartbeat { org, name, url, target } => {
            create_heartbeat(state, NewWebhook { org: *org, name, url }, target, context)
        }
        WebhookCommand::ProveCommit => {
            let (webhook, _) =
                state.webhooks.heartbeats().next().ok_or_else(|| missing("a heartbeat channel"))?;
            Ok(one_event(WebhookEvent::CommitProven { webhook }, "the log can commit".to_owned()))
        }
        WebhookCommand::DeleteChannel { webhook: id, confirmed } => {
            let channel = find_webhook(state, *id)?;
            let mut decision = confirm("channels delete", channel.name.as_str(), confirmed)?;
            decision.events.push(Event::Webhook(WebhookEvent::Deleted { webhook: *id, by }));
            decision.done.summary = format!("deleted channel {}", channel.name);
            Ok(decision)
        }
        WebhookCommand::Serve { webhook: id, delivered, given_up } => {
            let webhook = find_webhook(state, *id)?;
            record_deliveries(webhook, *id, delivered, given_up, context)
        }
    }
}

fn one_event(event: WebhookEvent, summary: String) -> Decision {
    done(vec![Event::Webhook(event)], summary)
}

fn find_webhook(state: &State, id: WebhookId) -> Result<&Arc<Webhook>, Rejection> {
    state.webhooks.all.get(&id).ok_or_else(|| missing(format!("webhook {id}")))
}

/// A webhook or a notification channel to create.
#[derive(Clone, Copy)]
struct NewWebhook<'a> {
    org: OrgId,
    name: &'a Name,
    url: &'a Arc<str>,
}

fn create(
    state: &State,
    new: NewWebhook<'_>,
    kinds: &[Arc<str>],
    below: Option<&NamespacePath>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewWebhook { org, name, url } = new;
    let is_taken = state.webhooks.names.contains_key(&(org, name.clone()));
    check_new(state, new, "webhook", is_taken)?;
    at_most("event kinds of a webhook", kinds.len(), WEBHOOK_KINDS)?;
    if let Some(unknown) = kinds.iter().find(|kind| !is_kind_or_family(kind)) {
        let what = format!("the event kind {unknown:?}");
        return Err(Rejection::Invalid {
            what,
            why: "is not a configuration event kind, such as change.published or change",
        });
    }

    let webhook = WebhookId::from_parts(context.now, context.random_bits(0));
    let by = author_of(state, context.actor);
    let name = name.clone();
    let url = url.clone();
    let kinds = kinds.to_vec();
    let below = below.cloned();
    let summary = format!("created webhook {name}");
    Ok(one_event(WebhookEvent::Created { webhook, org, by, name, url, kinds, below }, summary))
}

/// Whether a text names a kind of configuration events, such as `change.published`, or a family, such as `change`.
fn is_kind_or_family(text: &str) -> bool {
    ConfigEvent::KINDS
        .iter()
        .any(|kind| *kind == text || kind.split_once('.').is_some_and(|(family, _)| family == text))
}

/// Checks a new webhook or channel. They share the limits, not the names.
fn check_new(
    state: &State,
    new: NewWebhook<'_>,
    what: &'static str,
    is_taken: bool,
) -> Result<(), Rejection> {
    let NewWebhook { org, name, url } = new;
    state.check_org_exists(org)?;
    if is_taken {
        return Err(Rejection::NameTaken { what, name: name.clone() });
    }
    let count = state.webhooks.all.values().filter(|webhook| webhook.org == org).count();
    at_most("webhooks and channels of an org", count + 1, WEBHOOKS)?;
    at_most("bytes of a webhook's URL", url.len(), WEBHOOK_URL_BYTES)
}

fn create_channel(
    state: &State,
    new: NewWebhook<'_>,
    alerts: &[Arc<str>],
    channel: &Channel,
    app: Option<&Name>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewWebhook { org, name, url } = new;
    let is_taken = state.webhooks.channels.contains_key(&(org, name.clone()));
    check_new(state, new, "notification channel", is_taken)?;
    check_alerts(state, alerts, app)?;

    let webhook = WebhookId::from_parts(context.now, context.random_bits(0));
    let by = author_of(state, context.actor);
    let name = name.clone();
    let url = url.clone();
    let summary = format!("created channel {name}");
    let alerts = alerts.to_vec();
    let channel = channel.clone();
    let mut decision =
        one_event(WebhookEvent::ChannelCreated { webhook, org, by, name, url, alerts, channel }, summary);

    // The app must exist now, so that a misspelt name does not make a channel that stays silent.
    if let Some(app_name) = app {
        let id = state
            .app_names
            .get(&(org, app_name.clone()))
            .ok_or_else(|| missing(format!("app {app_name}")))?;
        let app = ChannelApp { name: app_name.clone(), id: *id };
        decision.events.push(Event::Webhook(WebhookEvent::ChannelLimited { webhook, app }));
    }
    Ok(decision)
}

/// Rejects a list of alerts that a channel could not get.
fn check_alerts(state: &State, alerts: &[Arc<str>], app: Option<&Name>) -> Result<(), Rejection> {
    if alerts.is_empty() {
        return Err(Rejection::Invalid { what: "the channel's list of alerts".to_owned(), why: "is empty" });
    }
    at_most("alerts of a channel", alerts.len(), AlertKind::ALL.len())?;

    for name in alerts {
        let what = format!("the alert {name:?}");
        let Some(kind) = AlertKind::named(name) else {
            return Err(Rejection::Invalid {
                what,
                why: "is unknown; holdfast help channels create lists the alerts",
            });
        };
        if kind.is_new_in_1_1() {
            state.require(Feature::V1_1)?;
        }
        if app.is_some() && !kind.can_be_of_app() {
            return Err(Rejection::Invalid {
                what,
                why: "is about no app, so the channel of an app cannot get it",
            });
        }
    }
    Ok(())
}

fn create_heartbeat(
    state: &State,
    new: NewWebhook<'_>,
    target: &Sealed,
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewWebhook { org, name, url } = new;
    let is_taken = state.webhooks.channels.contains_key(&(org, name.clone()));
    check_new(state, new, "notification channel", is_taken)?;
    let count = state.webhooks.heartbeats().filter(|(_, webhook)| webhook.org == org).count();
    at_most("heartbeat channels of an org", count + 1, HEARTBEATS_MAX)?;

    let created = WebhookEvent::ChannelCreated {
        webhook: WebhookId::from_parts(context.now, context.random_bits(0)),
        org,
        by: author_of(state, context.actor),
        name: name.clone(),
        url: url.clone(),
        alerts: Vec::new(),
        channel: Channel { kind: ChannelKind::Heartbeat, target: target.clone() },
    };
    Ok(one_event(created, format!("created channel {name}")))
}

/// Records which events were delivered to a webhook and which were given up. Suspends a webhook that keeps failing.
fn record_deliveries(
    webhook: &Webhook,
    id: WebhookId,
    delivered: &[EventId],
    given_up: &[GivenUp],
    context: &Context,
) -> Result<Decision, Rejection> {
    at_most("events in one delivery batch", delivered.len() + given_up.len(), limits::WEBHOOK_BATCH)?;

    // Ignore events that are no longer queued, so that a repeated report has no effect.
    let delivered: Vec<EventId> =
        delivered.iter().filter(|event| webhook.waiting.contains(*event)).copied().collect();
    let given_up: Vec<GivenUp> =
        given_up.iter().filter(|dead_letter| webhook.waiting.contains(&dead_letter.event)).cloned().collect();
    let total = delivered.len() + given_up.len();

    // Only the system delivers events, so a report from any other actor is ignored.
    if context.actor != Actor::System || total == 0 {
        return Ok(Decision::default());
    }

    let longest_error = given_up.iter().map(|dead_letter| dead_letter.why.chars().count()).max().unwrap_or(0);
    at_most("characters of a delivery error", longest_error, limits::WEBHOOK_ERROR_CHARS)?;

    // Any successful delivery resets the count of consecutive failures.
    let earlier_failures = if delivered.is_empty() { webhook.in_a_row } else { 0 };
    let failures_in_a_row = earlier_failures + given_up.len() as u32;
    let must_suspend = failures_in_a_row >= WEBHOOK_SUSPEND_AFTER && webhook.suspended.is_none();
    let last_error = given_up.last().map(|dead_letter| dead_letter.why.clone());

    let summary = format!("{} of {} events reached {}", delivered.len(), total, webhook.name);
    let mut events = vec![Event::Webhook(WebhookEvent::Served { webhook: id, delivered, given_up })];
    if must_suspend && let Some(why) = last_error {
        let why =
            format!("{failures_in_a_row} events in a row were not delivered, the last one because {why}")
                .into();
        events.push(Event::Webhook(WebhookEvent::Suspended { webhook: id, why }));
    }
    Ok(done(events, summary))
}
