//! The content of a message: what happened, where, and who did it; never values, review texts or secrets.

use super::{Key, channel_context};
use crate::config_to_api::by_whom;
use holdfast_api::{ChannelMessage, WebhookMessage, routes};
use holdfast_domain::{
    BackupNote, Envelope, Event, SchedulerEvent, State, author_of,
    certificates::{Age, CertificateEvent},
    config::{Author, ConfigEvent, Stage},
    git::{GitChange, GitEvent},
    state::Webhook,
    webhooks::{self, Channel},
};
use holdfast_server_core::{Core, NotVisible, StartError, encryption::KeyError};
use holdfast_types::{EventId, Name, NamespacePath, OrgId, WebhookId};
use reqwest::header::HeaderMap;

/// A message that is ready to be sent.
pub(crate) struct Prepared {
    pub(crate) url: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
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
}

/// The message about an event for a webhook or channel.
pub(crate) async fn prepare(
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
        let (url, body) = of_channel(core, webhook, channel, envelope).await?;
        return Ok(Prepared { url, headers: HeaderMap::new(), body });
    }

    let message = message(core, webhook.org, envelope).ok_or(PrepareError::UnknownSubject)?;
    let body = serde_json::to_vec(&message).map_err(PrepareError::Json)?;
    let headers = Key::headers(core, id, webhook.key, &body).await?;
    Ok(Prepared { url: webhook.url.to_string(), headers, body })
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

/// The URL of a channel, and what is sent there about an event.
async fn of_channel(
    core: &Core,
    webhook: &Webhook,
    channel: &Channel,
    envelope: &Envelope,
) -> Result<(String, Vec<u8>), PrepareError> {
    let url = core.decrypt_password(webhook.org, &channel_context(&webhook.name), &channel.target).await?;
    let Alert { name, text } = alert_for(core, &envelope.event);
    let body = match channel.kind {
        webhooks::ChannelKind::Slack => serde_json::to_vec(&serde_json::json!({ "text": text })),
        webhooks::ChannelKind::Webhook => serde_json::to_vec(&ChannelMessage {
            event: envelope.id,
            alert: name.to_owned(),
            at: envelope.at,
            text,
        }),
    };

    let body = body.map_err(PrepareError::Json)?;
    Ok((url, body))
}

/// What a channel is told about an event.
struct Alert {
    name: &'static str,
    text: String,
}

/// Returns the name and the text of the alert that a webhook sends for `event`.
fn alert_for(core: &Core, event: &Event) -> Alert {
    let state = core.state();
    let cluster = &state.cluster;

    match event {
        Event::DeployFailed { deploy, failure } => {
            let env = core.with_views(|views| views.deploys().deploys.get(deploy).map(|row| row.env));
            let label = match env {
                Some(env) => state.env_label(env),
                None => deploy.to_string(),
            };
            Alert {
                name: "deploy.failed",
                text: format!("Deploy of {label} failed: {}", failure.description()),
            }
        }
        Event::BackupStepRecorded { note: BackupNote::Failed { step, why } } => {
            let text = format!("Backups of cluster {cluster} fail ({}): {why}", step.as_str());
            Alert { name: "backup.failed", text }
        }
        Event::NodeHealthChanged { node: id, .. } => {
            let node_name = match state.nodes.get(id) {
                Some(node) => node.name.to_string(),
                None => id.to_string(),
            };
            let text = format!("Node {node_name} is offline: it does not renew its lease");
            Alert { name: "node.offline", text }
        }
        Event::Scheduler(SchedulerEvent::AlertRaised { alert, text })
        | Event::Run(holdfast_domain::runs::RunEvent::AlertRaised { alert, text, .. })
        | Event::Volume(holdfast_domain::volumes::VolumeEvent::AlertRaised { alert, text, .. }) => {
            Alert { name: alert.name(), text: format!("Cluster {cluster}: {text}") }
        }
        Event::Git(GitEvent { env, change: GitChange::Ended { why, .. } }) => {
            let text =
                format!("A push to the repository of {} was not deployed: {why}", state.env_label(*env));
            Alert { name: "deploy.failed", text }
        }
        Event::CapSet { env, process, cap: Some(cap) } => {
            let summary = holdfast_domain::memory_caps::summary(process, Some(cap));
            let text = format!("{}: Holdfast {summary}", state.env_label(*env));
            Alert { name: cap.alert().unwrap_or_default(), text }
        }
        Event::Certificate(CertificateEvent::Aged { serves: Some(host), not_after, age, .. }) => {
            let verb = if *age == Age::Expired { "has expired" } else { "expires" };
            let text = format!("The certificate of {host} {verb} at {not_after}; see holdfast certs");
            Alert { name: "certificate.expiring", text }
        }
        // The only other event that is sent to webhooks is a request for a test notification.
        _ => Alert { name: "test", text: format!("Test notification from Holdfast, cluster {cluster}") },
    }
}
