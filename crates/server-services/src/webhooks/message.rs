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
use holdfast_server_core::Core;
use holdfast_types::{EventId, Name, NamespacePath, OrgId, WebhookId};
use reqwest::header::HeaderMap;

/// A message that is ready to be sent.
pub(crate) struct Prepared {
    pub(crate) url: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

/// The message about an event for a webhook or channel.
pub(crate) async fn prepare(
    core: &Core,
    id: WebhookId,
    webhook: &Webhook,
    event: EventId,
) -> Result<Prepared, String> {
    // The view knows the subject of the event, and may be slightly behind.
    core.wait_for(event).await.map_err(|late| late.to_string())?;
    let log = core.clone();
    let before = EventId::new(event.get().saturating_sub(1));
    let read = tokio::task::spawn_blocking(move || log.events(before, 1)).await;
    let read = read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let envelope = read.first().ok_or("the event is not in the log")?;
    if let Some(channel) = &webhook.channel {
        let (url, body) = of_channel(core, webhook, channel, envelope).await?;
        return Ok(Prepared { url, headers: HeaderMap::new(), body });
    }
    let message = message(core, webhook.org, envelope).ok_or("its subject is unknown")?;
    let body = serde_json::to_vec(&message).map_err(|error| error.to_string())?;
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
) -> Result<(String, Vec<u8>), String> {
    let url = core.decrypt_password(webhook.org, &channel_context(&webhook.name), &channel.target).await;
    let (alert, text) = text(core, &envelope.event);
    let body = match channel.kind {
        webhooks::ChannelKind::Slack => serde_json::to_vec(&serde_json::json!({ "text": text })),
        webhooks::ChannelKind::Webhook => serde_json::to_vec(&ChannelMessage {
            event: envelope.id,
            alert: alert.to_owned(),
            at: envelope.at,
            text,
        }),
    };
    Ok((url.map_err(|error| error.to_string())?, body.map_err(|error| error.to_string())?))
}

fn text(core: &Core, event: &Event) -> (&'static str, String) {
    let state = core.state();
    match event {
        Event::DeployFailed { deploy, failure } => {
            let env = core.with_views(|views| Some(views.deploys().deploys.get(deploy)?.env));
            let label = env.map_or_else(|| deploy.to_string(), |env| state.env_label(env));
            ("deploy.failed", format!("Deploy of {label} failed: {}", failure.description()))
        }
        Event::BackupStepRecorded { note: BackupNote::Failed { step, why } } => {
            ("backup.failed", format!("Backups of cluster {} fail ({}): {why}", state.cluster, step.as_str()))
        }
        Event::NodeHealthChanged { node, .. } => {
            let name = state.nodes.get(node).map_or_else(|| node.to_string(), |node| node.name.to_string());
            ("node.offline", format!("Node {name} is offline: it does not renew its lease"))
        }
        Event::Scheduler(SchedulerEvent::AlertRaised { alert, text })
        | Event::Run(holdfast_domain::runs::RunEvent::AlertRaised { alert, text, .. })
        | Event::Volume(holdfast_domain::volumes::VolumeEvent::AlertRaised { alert, text, .. }) => {
            (alert.name(), format!("Cluster {}: {text}", state.cluster))
        }
        Event::Git(GitEvent { env, change: GitChange::Ended { why, .. } }) => (
            "deploy.failed",
            format!("A push to the repository of {} was not deployed: {why}", state.env_label(*env)),
        ),
        Event::CapSet { env, process, cap: Some(cap) } => {
            let summary = holdfast_domain::memory_caps::summary(process, Some(cap));
            (cap.alert().unwrap_or_default(), format!("{}: Holdfast {summary}", state.env_label(*env)))
        }
        Event::Certificate(CertificateEvent::Aged { serves: Some(host), not_after, age, .. }) => {
            let ends = if *age == Age::Expired { "has expired" } else { "expires" };
            (
                "certificate.expiring",
                format!("The certificate of {host} {ends} at {not_after}; see holdfast certs"),
            )
        }
        _ => ("test", format!("Test notification from Holdfast, cluster {}", state.cluster)),
    }
}
