//! What a channel is told about an event, before that is put into the channel's format.
//!
//! A title begins with the app or the host, and then says what is wrong. No message quotes the output of an app.

use holdfast_api::{incident_figures, rounded_duration};
use holdfast_domain::{
    BackupNote, DeployFailure, Envelope, Event, SchedulerEvent, State,
    certificates::{Age, CertificateEvent},
    git::{GitChange, GitEvent},
    incidents::{Allowance, Ending, Incident, IncidentChange, IncidentEvent, Problem, Seen},
    runs::RunEvent,
    state::{DeployState, Webhook},
    view::DeployRow,
    volumes::VolumeEvent,
};
use holdfast_server_core::Core;
use holdfast_types::{AlertKind, DeployId, EnvId, RoleScope, Timestamp, VolumeId, manifest::EnvLabel};
use std::collections::BTreeSet;

/// The further lines of one message. The incident's page has all of them.
const DETAILS_MAX: usize = 8;
/// The affected environments that a title names.
const NAMED_ENVS_MAX: usize = 3;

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

impl Notification {
    fn warning(alert: AlertKind, title: String) -> Self {
        Self {
            alert: alert.as_str().to_owned(),
            title,
            details: Vec::new(),
            link: None,
            urgency: Urgency::Warning,
            env: None,
            incident: None,
        }
    }
}

/// Writes the notifications of one channel.
pub(crate) struct Writer<'a> {
    pub(crate) core: &'a Core,
    pub(crate) state: &'a State,
    pub(crate) channel: &'a Webhook,
    /// The URL of the console, if there is one.
    pub(crate) console_url: Option<String>,
}

impl Writer<'_> {
    /// The notification about an event that was queued for the channel.
    pub(crate) fn of_event(&self, envelope: &Envelope) -> Notification {
        let state = self.state;
        let cluster = &state.cluster;

        match &envelope.event {
            Event::Incident(event) => self.of_incident(event, envelope.at),
            Event::DeployFailed { deploy, failure } => self.of_failed_deploy(envelope, *deploy, failure),
            Event::Git(GitEvent { change: GitChange::Ended { why, .. }, .. }) => {
                let reason = format!("a push to its repository was not deployed: {why}");
                self.about_env(envelope, AlertKind::DeployFailed, &reason, "/git")
            }
            Event::CapSet { process, cap: Some(cap), .. } => {
                let reason =
                    format!("Holdfast {}", holdfast_domain::memory_caps::summary(process, Some(cap)));
                self.about_env(envelope, cap.alert().unwrap_or(AlertKind::MemoryCapRestored), &reason, "")
            }
            Event::Run(RunEvent::AlertRaised { alert, text, .. })
            | Event::Volume(VolumeEvent::AlertRaised { alert, text, .. }) => {
                self.about_env(envelope, alert.kind(), text, "")
            }
            Event::Volume(VolumeEvent::Pair { volume, .. }) => self.of_failover(envelope, *volume),
            Event::Scheduler(SchedulerEvent::AlertRaised { alert, text }) => {
                Notification::warning(alert.kind(), format!("Cluster {cluster}: {text}"))
            }
            Event::BackupStepRecorded { note: BackupNote::Failed { step, why } } => {
                let title = format!("Backups of cluster {cluster} fail ({}): {why}", step.as_str());
                Notification::warning(AlertKind::BackupFailed, title)
            }
            Event::NodeHealthChanged { node, .. } => {
                let name =
                    state.nodes.get(node).map_or_else(|| node.to_string(), |node| node.name.to_string());
                let title = format!("Node {name} is offline: it does not renew its lease");
                Notification::warning(AlertKind::NodeOffline, title)
            }
            Event::Certificate(CertificateEvent::Aged { serves: Some(host), not_after, age, .. }) => {
                let verb = if *age == Age::Expired { "has expired" } else { "expires" };
                let title = format!("The certificate of {host} {verb} at {not_after}; see holdfast certs");
                Notification::warning(AlertKind::CertificateExpiring, title)
            }
            // The only other event that is queued for a channel is a request for a test.
            _ => Notification {
                alert: "test".to_owned(),
                title: format!("Test notification from Holdfast, cluster {cluster}"),
                details: Vec::new(),
                link: None,
                urgency: Urgency::Info,
                env: None,
                incident: None,
            },
        }
    }

    /// The notification about an event of one environment. `page` is a path below the environment's in the console.
    fn about_env(&self, envelope: &Envelope, alert: AlertKind, reason: &str, page: &str) -> Notification {
        let Some(env) = envelope.scope.as_ref().and_then(EnvLabel::of_scope) else {
            return Notification::warning(alert, format!("Cluster {}: {reason}", self.state.cluster));
        };

        let notification = Notification::warning(alert, format!("{env}: {reason}"));
        Notification { link: self.link(&format!("/apps/{env}{page}")), env: Some(env), ..notification }
    }

    fn of_failed_deploy(&self, envelope: &Envelope, id: DeployId, failure: &DeployFailure) -> Notification {
        let deploy = self.core.with_views(|views| views.deploys().deploys.get(&id).cloned());
        let reason = format!("the deploy has failed: {}", without_output(failure, deploy.as_deref()));
        self.about_env(envelope, AlertKind::DeployFailed, &reason, &format!("/deploys/{id}"))
    }

    fn of_failover(&self, envelope: &Envelope, former_primary: VolumeId) -> Notification {
        let state = self.state;
        let successor = state.volumes.get(former_primary).and_then(|old| state.volumes.get(old.replaced_by?));
        let reason = successor.and_then(|new| state.failover_text(new));
        let reason = reason.unwrap_or_else(|| "a database has failed over to its standby".to_owned());

        let mut notification = self.about_env(envelope, AlertKind::VolumeFailedOver, &reason, "");
        notification.details = vec![
            "The standby had every acknowledged commit. Unlogged tables are empty, and replication slots are gone.".to_owned(),
            "The database is not protected until it has a new standby.".to_owned(),
        ];
        notification
    }

    fn of_incident(&self, event: &IncidentEvent, at: Timestamp) -> Notification {
        let number = event.number;
        let incident = self.state.incidents.all.get(&number).map(AsRef::as_ref);
        let is_over = matches!(
            event.change,
            IncidentChange::Closed { .. } | IncidentChange::SilenceEnded { is_open: false }
        );

        // A message may be sent long after its event. If the event has the problems of that time, it says those.
        let problems: Vec<&Problem> = match (&event.change, incident) {
            (IncidentChange::Opened(report) | IncidentChange::Reopened(report), _) => {
                report.problems.iter().collect()
            }
            (_, Some(incident)) if is_over || incident.ended.is_some() => incident.problems.iter().collect(),
            (_, Some(incident)) => incident.active_problems().collect(),
            (_, None) => Vec::new(),
        };
        let seen = self.state.problems_for_channel(self.channel, problems);

        // The incident may have been forgotten since, or the app of the channel deleted.
        let mut notification = match seen.first() {
            Some(_) if is_over => self.of_end(event, incident, &seen),
            Some(_) => self.of_problems(event, incident, &seen, at),
            None => {
                let verb = if is_over { "is over" } else { "was open" };
                Notification::warning(AlertKind::AppDegraded, format!("Incident {number} {verb}"))
            }
        };

        if is_over {
            notification.urgency = Urgency::Resolved;
        }
        notification.details.push(format!("More: holdfast incidents show {number}{}", self.org_flag()));
        Notification {
            link: self.link(&format!("/incidents/{number}")),
            incident: Some(number),
            ..notification
        }
    }

    /// The notification about an incident that is open. `seen` is not empty.
    fn of_problems(
        &self,
        event: &IncidentEvent,
        incident: Option<&Incident>,
        seen: &[Seen],
        at: Timestamp,
    ) -> Notification {
        let first = &seen[0];
        let mut lines = seen.iter().flat_map(|problem| &problem.lines).cloned();
        let mut title = lines.next().unwrap_or_default();
        if EnvLabel::of_scope(&first.scope).is_none() {
            title.push_str(&affected_envs(seen));
        }

        let mut details: Vec<String> = lines.by_ref().take(DETAILS_MAX).collect();
        let further_count = lines.count();
        if further_count > 0 {
            details.push(format!("The incident has {further_count} more problems."));
        }
        details.extend(history(&event.change, incident, at));
        if let Some(incident) = incident
            && matches!(event.change, IncidentChange::Opened(_))
            && !Allowance::of(self.state, self.core.now()).permits(incident.root())
        {
            details.push("So many incidents have opened that further ones may be reported late.".to_owned());
        }
        if let Some(next) = seen.iter().find_map(|problem| problem.next.as_ref()) {
            details.push(format!("Next: {next}"));
        }

        // A preview has no visitors for whom a phone should ring at night.
        let is_critical = seen
            .iter()
            .any(|problem| problem.is_critical && !matches!(problem.scope, RoleScope::Preview(..)));
        let urgency = if is_critical { Urgency::Critical } else { Urgency::Warning };
        Notification { details, urgency, ..self.about(first, title) }
    }

    /// The notification about an incident that is over. `seen` is not empty.
    fn of_end(&self, event: &IncidentEvent, incident: Option<&Incident>, seen: &[Seen]) -> Notification {
        let first = &seen[0];
        let subject = &first.subject;
        let end = match event.change {
            IncidentChange::Closed { ended, ending, .. } => Some((ended, ending)),
            _ => incident.and_then(|incident| incident.ended),
        };
        let (Some(incident), Some((ended, ending))) = (incident, end) else {
            return self.about(first, format!("{subject}: the problem is over"));
        };

        // The ending is that of the root. An app that only suffered from it was neither stopped nor deleted.
        let is_root = incident.root().subject == *subject;
        let duration = rounded_duration(ended.since(incident.began));
        let mut title = match ending {
            Ending::Stopped if is_root => format!("{subject} was stopped, after {duration} with a problem"),
            Ending::Deleted if is_root => format!("{subject} was removed, after {duration} with a problem"),
            Ending::Asleep if is_root => format!(
                "{subject} has fallen asleep, after {duration} with a problem. Its next request shows whether it works"
            ),
            _ => format!("{subject}: the problem is over, after {duration}"),
        };

        if let Some(number) = self.open_incident_of(&first.scope).filter(|number| *number != event.number) {
            title += &format!(". Its incident {number} is still open");
        }

        let mut details = Vec::from_iter(first.lines.first().map(|line| format!("It was: {line}")));
        let envs: BTreeSet<EnvId> =
            seen.iter().flat_map(|problem| &problem.envs).map(|(id, _)| *id).collect();
        let figures = incident.figures_of(envs);
        let figures = incident_figures(figures.failed_requests, figures.exits, figures.memory_kills);
        if !figures.is_empty() {
            details.push(format!("In that time: {figures}"));
        }
        Notification { details, ..self.about(first, title) }
    }

    /// The newest open incident with a critical problem of an environment.
    fn open_incident_of(&self, scope: &RoleScope) -> Option<u64> {
        EnvLabel::of_scope(scope)?;
        let mut newest = None;
        for (number, incident) in self.state.incidents.open_incidents() {
            if incident.active_problems().any(|problem| problem.is_critical && problem.scope == *scope) {
                newest = Some(number);
            }
        }
        newest
    }

    /// A notification with the environment of a problem, and the first of its kinds that the channel hears.
    fn about(&self, problem: &Seen, title: String) -> Notification {
        let alert = problem.alerts.iter().find(|kind| self.channel.hears(**kind));
        let notification = Notification::warning(alert.copied().unwrap_or(AlertKind::AppDegraded), title);
        Notification { env: EnvLabel::of_scope(&problem.scope), ..notification }
    }

    fn link(&self, path: &str) -> Option<String> {
        self.console_url.as_ref().map(|url| format!("{url}{path}"))
    }

    /// The flag that names the channel's org, if the cluster has several.
    fn org_flag(&self) -> String {
        match self.state.orgs.get(&self.channel.org) {
            Some(org) if self.state.orgs.len() > 1 => format!(" --org {}", org.name),
            _ => String::new(),
        }
    }
}

/// The sentence that says why a channel hears of an incident that is not new.
fn history(change: &IncidentChange, incident: Option<&Incident>, at: Timestamp) -> Option<String> {
    let age = rounded_duration(at.since(incident?.began));
    match change {
        IncidentChange::Reopened(_) => Some(format!(
            "The problem has come back. It began {age} ago, and must now stay away longer to be over."
        )),
        IncidentChange::Updated { is_worse: true, .. } => {
            Some(format!("The problem has got worse. It began {age} ago."))
        }
        IncidentChange::SilenceEnded { .. } => {
            Some(format!("The silence has ended. The problem began {age} ago."))
        }
        _ => None,
    }
}

/// The end of a title that names the environments which suffer from the problem of a host or a certificate.
fn affected_envs(seen: &[Seen]) -> String {
    let scopes = seen.iter().flat_map(|problem| &problem.envs).map(|(_, scope)| scope);
    let labels: BTreeSet<EnvLabel> = scopes.filter_map(EnvLabel::of_scope).collect();
    let names: Vec<String> = labels.iter().take(NAMED_ENVS_MAX).map(ToString::to_string).collect();

    match labels.len() {
        0 => String::new(),
        1..=NAMED_ENVS_MAX => format!(". It affects {}", names.join(", ")),
        count => format!(". It affects {} and {} more", names.join(", "), count - NAMED_ENVS_MAX),
    }
}

/// Why a deploy has failed, without what its instances have answered to their health checks.
fn without_output(failure: &DeployFailure, deploy: Option<&DeployRow>) -> String {
    // A deploy that has placed no instance has waited for something else, such as secrets or room.
    let has_placed_nothing =
        deploy.is_some_and(|deploy| deploy.steps.iter().all(|step| step.state != DeployState::Rolling));

    match failure {
        DeployFailure::Attempts { reason, .. } if reason.may_quote_app() => {
            format!("an instance {}", reason.predicate(""))
        }
        DeployFailure::Deadline { .. } if !has_placed_nothing => "it timed out".to_owned(),
        _ => failure.description(),
    }
}
