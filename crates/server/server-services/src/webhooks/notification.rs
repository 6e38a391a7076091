//! What a channel is told about an event, before that is put into the channel's format.

use holdfast_domain::{
    BackupNote, Envelope, Event, SchedulerEvent,
    certificates::{Age, CertificateEvent},
    git::{GitChange, GitEvent},
    state::Webhook,
};
use holdfast_server_core::Core;
use holdfast_types::manifest::EnvLabel;

/// The content of a message to a channel.
pub(crate) struct Notification {
    /// The kind of alert, such as `app.down`; or `test`.
    pub(crate) alert: String,
    /// One line that says what has happened.
    pub(crate) title: String,
    /// Further lines.
    pub(crate) details: Vec<String>,
    /// An absolute URL.
    pub(crate) link: Option<String>,
    pub(crate) urgency: Urgency,
    pub(crate) env: Option<EnvLabel>,
    /// The number of the incident. The message that ends the incident has the same.
    pub(crate) incident: Option<u64>,
}

/// How urgent a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Info,
    Warning,
    Critical,
    Resolved,
}

/// The notification that a channel gets about an event.
pub(crate) fn of_event(core: &Core, _webhook: &Webhook, envelope: &Envelope) -> Notification {
    let Alert { name, text } = alert_for(core, &envelope.event);
    let urgency = if name == "test" { Urgency::Info } else { Urgency::Warning };
    Notification {
        alert: name.to_owned(),
        title: text,
        details: Vec::new(),
        link: None,
        urgency,
        env: None,
        incident: None,
    }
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
