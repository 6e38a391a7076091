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
    alert_kinds::Alert,
    certificate_expiry::Age,
    certificates::{CertificateEvent, NO_ORG},
    config::{Author, ConfigEvent, decide::author_of},
    confirmation::{Confirmed, confirm},
    decide::{Context, Decision, Rejection, at_most, done, missing},
    deploys::DeployFailure,
    event::{Actor, Envelope, Event},
    git::{GitChange, GitEvent},
    log_backups::BackupNote,
    node_loss::SchedulerEvent,
    nodes::NodeHealth,
    runs::RunEvent,
    sealed::Sealed,
    state::State,
    volumes::VolumeEvent,
};
use holdfast_types::{EventId, Name, NamespacePath, OrgId, Timestamp, WebhookId, git::PushState, limits};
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
}

/// The alerts that a notification channel can report.
pub const ALERTS: [&str; 22] = [
    "deploy.failed",
    "backup.failed",
    "node.offline",
    "certificate.expiring",
    Alert::EdgeDown.name(),
    Alert::Partition.name(),
    Alert::DrainStuck.name(),
    Alert::Suspicion.name(),
    Alert::MoveLimit.name(),
    Alert::Restarted.name(),
    Alert::DiskPressure.name(),
    Alert::VolumeBackupFailed.name(),
    Alert::VolumeUnproven.name(),
    Alert::VolumeFull.name(),
    Alert::DatabaseArchive.name(),
    Alert::VolumeDamaged.name(),
    Alert::VolumeNodeLost.name(),
    Alert::TaskFailed.name(),
    Alert::TaskMissed.name(),
    Alert::TaskUnknown.name(),
    crate::memory_caps::CAP_REACHED,
    crate::memory_caps::CAP_RESTORED,
];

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
}

impl WebhookEvent {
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
            | Self::ChannelCreated { webhook, .. } => *webhook,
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
    },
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
        }
    }

    /// Whether it subscribes to this event of its org.
    fn wants(&self, path: &NamespacePath, kind: &str) -> bool {
        let wants_kind =
            self.kinds.is_empty() || self.kinds.iter().any(|wanted| is_within(kind, wanted, '.'));
        wants_kind && self.below.as_ref().is_none_or(|below| is_within(path.as_str(), below.as_str(), '/'))
    }

    /// Applies an event that neither creates nor deletes the webhook.
    fn apply(&mut self, event: &WebhookEvent, envelope: &Envelope) {
        self.changed = envelope.id;
        self.sequence = envelope.sequence;

        match event {
            WebhookEvent::KeyChanged { key, .. } => self.key = *key,
            WebhookEvent::Tested { .. } => self.enqueue(envelope.id),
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
            | WebhookEvent::Deleted { .. } => {}
        }
    }

    fn enqueue(&mut self, event: EventId) {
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
    /// If the event is an alert, queues it for the notification channels that subscribe to that kind of alert.
    ///
    /// This must run before the event is applied to the rest of the state.
    pub(crate) fn queue_alert(&mut self, envelope: &Envelope) {
        // An alert without an org goes to the channels of all orgs.
        let (alert, org) = match &envelope.event {
            Event::DeployFailed {
                deploy,
                failure:
                    DeployFailure::Attempts { .. }
                    | DeployFailure::Deadline { .. }
                    | DeployFailure::Task { .. }
                    | DeployFailure::Answers(_),
            } => ("deploy.failed", self.deploys.get(deploy).and_then(|deploy| self.org_of(deploy.env))),
            // An old certificate matters only while it serves a host.
            Event::Certificate(CertificateEvent::Aged { org, age, serves: Some(_), .. })
                if *age != Age::Valid =>
            {
                let is_of_console = *org == NO_ORG;
                ("certificate.expiring", if is_of_console { None } else { Some(*org) })
            }
            Event::Volume(VolumeEvent::AlertRaised { volume, alert, .. }) => {
                (alert.name(), self.volumes.get(*volume).map(|volume| volume.org))
            }
            Event::Run(RunEvent::AlertRaised { env, alert, .. }) => (alert.name(), self.org_of(*env)),
            // A Git push ends with this event only if it was skipped or could not be deployed.
            Event::Git(GitEvent { env, change: GitChange::Ended { state, .. } })
                if *state != PushState::Skipped =>
            {
                ("deploy.failed", self.org_of(*env))
            }
            Event::CapSet { env, cap: Some(cap), .. } => {
                let Some(alert) = cap.alert() else { return };
                (alert, self.org_of(*env))
            }
            // Alerts about nodes and about backups of the log concern all orgs.
            Event::NodeHealthChanged { health: NodeHealth::Offline, .. } => ("node.offline", None),
            Event::Scheduler(SchedulerEvent::AlertRaised { alert, .. }) => (alert.name(), None),
            Event::BackupStepRecorded { note: BackupNote::Failed { .. } } => ("backup.failed", None),
            _ => return,
        };

        let mut recipients = Vec::new();
        for (id, webhook) in self.webhooks.all.iter().filter(|(_, webhook)| webhook.channel.is_some()) {
            let is_in_org = org.is_none_or(|org| org == webhook.org);
            if is_in_org && webhook.kinds.iter().any(|kind| kind.as_ref() == alert) {
                recipients.push(*id);
            }
        }
        for id in recipients {
            if let Some(webhook) = self.webhooks.all.get_mut(&id) {
                Arc::make_mut(webhook).enqueue(envelope.id);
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
        WebhookCommand::CreateChannel { org, name, url, alerts, channel } => {
            create_channel(state, NewWebhook { org: *org, name, url }, alerts, channel, context)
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
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewWebhook { org, name, url } = new;
    let is_taken = state.webhooks.channels.contains_key(&(org, name.clone()));
    check_new(state, new, "notification channel", is_taken)?;
    if alerts.is_empty()
        || alerts.len() > ALERTS.len()
        || alerts.iter().any(|alert| !ALERTS.contains(&&**alert))
    {
        let why = "must be some of deploy.failed, backup.failed, node.offline, certificate.expiring, edge.down, \
                   overlay.partition, drain.stuck, scheduler.suspicion, scheduler.move_limit, scheduler.restarted, \
                   disk.pressure, volume.backup_failed, volume.unproven, volume.nearly_full, volume.wal_gap, volume.damaged, \
                   volume.node_lost, task.failed, task.missed, task.unknown, memory.cap_reached, memory.cap_restored";
        return Err(Rejection::Invalid { what: "the channel's event list".to_owned(), why });
    }

    let webhook = WebhookId::from_parts(context.now, context.random_bits(0));
    let by = author_of(state, context.actor);
    let name = name.clone();
    let url = url.clone();
    let summary = format!("created channel {name}");
    let alerts = alerts.to_vec();
    let channel = channel.clone();
    Ok(one_event(WebhookEvent::ChannelCreated { webhook, org, by, name, url, alerts, channel }, summary))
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
