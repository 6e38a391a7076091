//! The content of a message: what happened, where, and who did it; never values, review texts or secrets.

use super::{
    Key, Webhooks, channel_context,
    formats::{self, Origin},
    notification,
    smtp::{Mail, Required},
    targets::{MailTarget, TargetError, Topic},
};
use crate::config_to_api::by_whom;
use holdfast_api::{WebhookMessage, routes};
use holdfast_domain::{
    Envelope, Event, State, author_of,
    config::{Author, ConfigEvent, Stage},
    state::Webhook,
    webhooks::{Channel, ChannelKind, WebhookEvent},
};
use holdfast_server_core::{Core, NotVisible, StartError, encryption::KeyError};
use holdfast_types::{EventId, Name, NamespacePath, OrgId, WebhookId};
use reqwest::header::HeaderMap;

/// A message that is ready to be sent.
pub(crate) enum Prepared {
    /// JSON for a URL.
    Post {
        url: String,
        headers: HeaderMap,
        body: Vec<u8>,
    },
    Mail(Box<Mail>),
}

/// Why the message about an event cannot be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PrepareError {
    /// The views have not reached the event in time.
    #[error(transparent)]
    NotVisible(#[from] NotVisible),
    /// The task that reads the log has panicked, or was cancelled.
    #[error("{0}")]
    Task(tokio::task::JoinError),
    /// The event cannot be read from the log.
    #[error(transparent)]
    Read(#[from] StartError),
    /// The log ends before the event.
    #[error("the event is not in the log")]
    MissingEvent,
    /// The org or the namespace of the event is not known.
    #[error("its subject is unknown")]
    UnknownSubject,
    /// The body cannot be written as JSON.
    #[error("{0}")]
    Json(serde_json::Error),
    /// The key that signs the message, or that decrypts the URL of the channel, is not available.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The stored target of the channel cannot be read.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The mail cannot be composed.
    #[error("{0}")]
    Mail(lettre::error::Error),
    /// An event was queued for a heartbeat channel.
    #[error("a heartbeat channel gets no messages")]
    Heartbeat,
}

/// The message about an event for a webhook or channel.
pub(crate) async fn prepare(
    webhooks: &Webhooks,
    core: &Core,
    id: WebhookId,
    webhook: &Webhook,
    event: EventId,
) -> Result<Prepared, PrepareError> {
    // The view knows the subject of the event, and may be slightly behind.
    core.wait_for(event).await?;

    let reader = core.clone();
    let previous_event = EventId::new(event.get().saturating_sub(1));
    let reading = tokio::task::spawn_blocking(move || reader.events(previous_event, 1));
    let events = reading.await.map_err(PrepareError::Task)??;
    let envelope = events.first().ok_or(PrepareError::MissingEvent)?;

    if let Some(channel) = &webhook.channel {
        return of_channel(webhooks, core, id, webhook, channel, envelope).await;
    }

    let message = message(core, webhook.org, envelope).ok_or(PrepareError::UnknownSubject)?;
    let body = serde_json::to_vec(&message).map_err(PrepareError::Json)?;
    let headers = Key::headers(core, id, webhook.key, &body).await?;
    Ok(Prepared::Post { url: webhook.url.to_string(), headers, body })
}

/// The message for an event; none if webhooks do not get it, or its subject is unknown.
fn message(core: &Core, org: OrgId, envelope: &Envelope) -> Option<WebhookMessage> {
    let state = core.state();
    let org = state.orgs.get(&org)?.name.clone();
    let message = WebhookMessage {
        event: envelope.id,
        epoch: envelope.epoch,
        log: core.cluster_id(),
        kind: envelope.event.kind().to_owned(),
        at: envelope.at,
        org: org.clone(),
        namespace: None,
        change: None,
        title: None,
        stage: None,
        release: None,
        by: by(&state, envelope).map(|who| by_whom(&state, who)),
        link: None,
    };

    match &envelope.event {
        Event::Config(event) => of_config(core, event, message),
        Event::Webhook(_) => Some(message),
        _ => None,
    }
}

/// Deleted namespaces and closed changes are only in the view.
fn of_config(core: &Core, event: &ConfigEvent, message: WebhookMessage) -> Option<WebhookMessage> {
    let (path, title) = core.with_views(|views| {
        let view = views.config();
        let title = event.change().and_then(|id| Some(view.changes.get(&id)?.title.to_string()));
        Some((view.namespaces.get(&event.namespace())?.path.clone(), title))
    })?;
    Some(WebhookMessage {
        link: Some(link(&message.org, &path, event)),
        namespace: Some(path),
        change: event.change(),
        title,
        stage: stage(event).map(|stage| stage.as_str().to_owned()),
        release: release(event),
        ..message
    })
}

/// Who caused the event: its own field, or the envelope's actor. Changes that were reopened or suspended
/// automatically have none.
fn by(state: &State, envelope: &Envelope) -> Option<Author> {
    match &envelope.event {
        Event::Config(event) if event.by().is_some() || event.change().is_some() => event.by(),
        _ => Some(author_of(state, envelope.actor)),
    }
}

fn link(org: &Name, path: &NamespacePath, event: &ConfigEvent) -> String {
    match event.change() {
        Some(change) => routes::CHANGE.filled(&[org.as_str(), &change.to_string()]),
        None => routes::NAMESPACE.filled(&[org.as_str(), path.as_str()]),
    }
}

/// The stage of the change after the event.
fn stage(event: &ConfigEvent) -> Option<Stage> {
    match event {
        ConfigEvent::Submitted { stage, .. } | ConfigEvent::Approved { stage, .. } => Some(*stage),
        ConfigEvent::Drafted { .. } | ConfigEvent::Edited { .. } | ConfigEvent::Reopened { .. } => {
            Some(Stage::Draft)
        }
        ConfigEvent::Rejected { .. } => Some(Stage::Rejected),
        ConfigEvent::Withdrawn { .. } => Some(Stage::Withdrawn),
        ConfigEvent::Published { .. } => Some(Stage::Published),
        _ => None,
    }
}

fn release(event: &ConfigEvent) -> Option<u32> {
    match event {
        ConfigEvent::RolloutStarted { release, .. }
        | ConfigEvent::RolloutAdvanced { release, .. }
        | ConfigEvent::RolloutPaused { release, .. }
        | ConfigEvent::RolloutFinished { release, .. } => Some(*release),
        event => event.release(),
    }
}

/// The message about an event, in the format of a channel.
async fn of_channel(
    webhooks: &Webhooks,
    core: &Core,
    id: WebhookId,
    webhook: &Webhook,
    channel: &Channel,
    envelope: &Envelope,
) -> Result<Prepared, PrepareError> {
    let target = core.decrypt_password(webhook.org, &channel_context(&webhook.name), &channel.target).await?;
    let state = core.state();
    let console_url = webhooks.console_url(core);
    let notification =
        notification::Writer { core, state: &state, channel: webhook, console_url }.of_event(envelope);

    match channel.kind {
        ChannelKind::Webhook => {
            let body =
                serde_json::to_vec(&formats::json(notification, envelope)).map_err(PrepareError::Json)?;
            let headers = Key::headers(core, id, webhook.key, &body).await?;
            Ok(Prepared::Post { url: target, headers, body })
        }
        ChannelKind::Slack => {
            let body = formats::slack(&notification).to_string().into_bytes();
            Ok(Prepared::Post { url: target, headers: HeaderMap::new(), body })
        }
        ChannelKind::Ntfy => {
            let Topic { server_url, headers, name } = Topic::parse(&target)?;
            let body = formats::ntfy(&notification, &name).to_string().into_bytes();
            Ok(Prepared::Post { url: server_url, headers, body })
        }
        ChannelKind::Email => {
            let target = MailTarget::from_stored(&target)?;
            let origin = Origin { channel: id, event: envelope.id, at: envelope.at };
            let message = formats::email(&notification, &target, origin).map_err(PrepareError::Mail)?;

            // A test has to reveal a misspelt address. An alert has to reach the other recipients in spite of one.
            let is_test = matches!(envelope.event, Event::Webhook(WebhookEvent::Tested { .. }));
            let required = if is_test { Required::AllRecipients } else { Required::AnyRecipient };
            Ok(Prepared::Mail(Box::new(Mail { target, message, required })))
        }
        ChannelKind::Heartbeat => Err(PrepareError::Heartbeat),
    }
}
