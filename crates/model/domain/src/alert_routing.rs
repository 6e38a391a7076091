//! Which notification channel gets which event (docs/internals/incidents.md).
//!
//! A condition that lasts reaches channels through its incident, and a single event through itself. Until an upgrade from
//! version 1.0 is finalised there are no incidents, and the event that begins a condition is its alert.

use crate::{
    alert_kinds::Alert,
    certificate_expiry::Age,
    certificates::{CertificateEvent, NO_ORG},
    deploys::DeployFailure,
    event::{Envelope, Event},
    feature_gates::Feature,
    git::{GitChange, GitEvent},
    incidents::{Incident, IncidentChange, IncidentEvent, Problem, Seen, visible_problems},
    log_backups::BackupNote,
    node_loss::SchedulerEvent,
    nodes::NodeHealth,
    runs::RunEvent,
    state::State,
    volumes::{
        VolumeEvent,
        standby::{PairChange, PromotionKind},
    },
    webhooks::Webhook,
};
use holdfast_types::{
    AlertKind, DurationMs, EnvId, EventId, OrgId, RoleScope, WebhookId, git::PushState, memory_caps::CapState,
};
use std::{collections::BTreeSet, sync::Arc};

/// The end of a silence repeats what channels know only if they have not heard of the incident for this long. Otherwise a
/// user could fill their queues by turning a silence on and off.
const REMINDER_AFTER: DurationMs = DurationMs::from_secs(15 * 60);

/// An event that is an alert by itself.
struct EventAlert {
    kind: AlertKind,
    /// Without an org the alert goes to the channels of all orgs.
    org: Option<OrgId>,
    env: Option<EnvId>,
}

impl Webhook {
    /// Whether a channel gets alerts of a kind.
    pub fn hears(&self, kind: AlertKind) -> bool {
        if self.names(kind) {
            return true;
        }

        // Version 1.0 stored "all alerts" as the list of those that it knew. It let only operators name those of memory.
        let mut known_to_1_0 = AlertKind::ALL.into_iter().filter(|other| {
            let is_of_memory = matches!(other, AlertKind::MemoryCapReached | AlertKind::MemoryCapRestored);
            !other.is_new_in_1_1() && !is_of_memory && other.is_of_cluster() == kind.is_of_cluster()
        });
        kind.is_new_in_1_1() && known_to_1_0.all(|other| self.names(other))
    }

    fn names(&self, kind: AlertKind) -> bool {
        self.kinds.iter().any(|name| name.as_ref() == kind.as_str())
    }
}

impl State {
    /// What a channel is told of these problems, with the first of them that it has asked for in front. The list is empty
    /// if the channel has asked for none of them.
    pub fn problems_for_channel<'a>(
        &self,
        channel: &Webhook,
        problems: impl IntoIterator<Item = &'a Problem>,
    ) -> Vec<Seen> {
        let problems: Vec<&Problem> = problems.into_iter().collect();
        let Some(own_scope) = self.channel_scope(channel) else { return Vec::new() };

        // Only an operator can make a channel that hears of hosts and servers.
        let of_cluster = problems.iter().filter(|problem| problem.scope == RoleScope::Cluster);
        let mut cluster_kinds = of_cluster.flat_map(|problem| &problem.alerts);
        let hears_cluster = channel.app().is_none() && cluster_kinds.any(|kind| channel.hears(*kind));

        let mut visible = visible_problems(self, problems, |scope| match scope {
            RoleScope::Cluster => hears_cluster,
            _ => own_scope.contains(scope),
        });
        let first_heard = visible.iter().position(|seen| seen.alerts.iter().any(|kind| channel.hears(*kind)));
        let Some(first_heard) = first_heard else { return Vec::new() };

        visible[..=first_heard].rotate_right(1);
        visible
    }

    /// The org or the app whose alerts a channel gets.
    fn channel_scope(&self, channel: &Webhook) -> Option<RoleScope> {
        let org = self.orgs.get(&channel.org)?.name.clone();
        match channel.app() {
            Some(app) => Some(RoleScope::App(org, self.apps.get(&app)?.name.clone())),
            None => Some(RoleScope::Org(org)),
        }
    }

    /// If the event is an alert by itself, queues it for the channels that hear of its kind.
    ///
    /// This must run before the event is applied to the rest of the state.
    pub(crate) fn queue_alert(&mut self, envelope: &Envelope) {
        let alert = if self.supports(Feature::V1_1) {
            self.single_event_alert(&envelope.event)
        } else {
            self.single_event_alert(&envelope.event).or_else(|| self.condition_alert(&envelope.event))
        };
        let Some(EventAlert { kind, org, env }) = alert else { return };
        let app = env.and_then(|env| self.envs.get(&env)).map(|env| env.app);

        let mut recipients = BTreeSet::new();
        for (id, channel) in self.channels() {
            let is_in_org = org.is_none_or(|org| org == channel.org);
            let is_in_app = channel.app().is_none() || channel.app() == app;
            if is_in_org && is_in_app && channel.hears(kind) {
                recipients.insert(id);
            }
        }
        self.enqueue_for(&recipients, envelope.id);
    }

    /// Queues an event of an incident for the channels to which it is news. This runs after the event is applied.
    pub(crate) fn queue_incident(&mut self, envelope: &Envelope, event: &IncidentEvent) {
        let Some(incident) = self.incidents.all.get(&event.number) else { return };
        if incident.silenced_until.is_some() {
            if let IncidentChange::Updated { is_worse: true, .. } = event.change
                && let Some(incident) = self.incidents.all.get_mut(&event.number)
            {
                Arc::make_mut(incident).notified_at = None;
            }
            return;
        }

        let is_reminder_due = incident.notified_at.is_none_or(|at| envelope.at.since(at) >= REMINDER_AFTER);
        let mut notified = incident.notified.clone();
        let recipients = match &event.change {
            IncidentChange::Closed { .. } | IncidentChange::SilenceEnded { is_open: false } => {
                std::mem::take(&mut notified)
            }
            IncidentChange::Opened(_)
            | IncidentChange::Reopened(_)
            | IncidentChange::Updated { is_worse: true, .. } => self.audience(incident),
            IncidentChange::SilenceEnded { .. } if is_reminder_due => self.audience(incident),
            IncidentChange::Updated { .. } | IncidentChange::SilenceEnded { .. } => {
                &self.audience(incident) - &notified
            }
            IncidentChange::Silenced { .. } => BTreeSet::new(),
        };
        if incident.ended.is_none() {
            notified.extend(&recipients);
        }

        if let Some(incident) = self.incidents.all.get_mut(&event.number).map(Arc::make_mut) {
            incident.notified = notified;
            if !recipients.is_empty() {
                incident.notified_at = Some(envelope.at);
            }
        }
        self.enqueue_for(&recipients, envelope.id);
    }

    /// The channels that have asked for one of the present problems of an incident.
    fn audience(&self, incident: &Incident) -> BTreeSet<WebhookId> {
        let mut audience = BTreeSet::new();
        for (id, channel) in self.channels() {
            if !self.problems_for_channel(channel, incident.active_problems()).is_empty() {
                audience.insert(id);
            }
        }
        audience
    }

    fn channels(&self) -> impl Iterator<Item = (WebhookId, &Webhook)> {
        let channels = self.webhooks.all.iter().filter(|(_, webhook)| webhook.channel.is_some());
        channels.map(|(id, webhook)| (*id, webhook.as_ref()))
    }

    fn enqueue_for(&mut self, recipients: &BTreeSet<WebhookId>, event: EventId) {
        for id in recipients {
            if let Some(webhook) = self.webhooks.all.get_mut(id) {
                Arc::make_mut(webhook).enqueue(event);
            }
        }
    }

    fn alert_about_env(&self, kind: AlertKind, env: EnvId) -> Option<EventAlert> {
        Some(EventAlert { kind, org: Some(self.org_of(env)?), env: Some(env) })
    }

    /// The alert about an event that no incident stands for.
    fn single_event_alert(&self, event: &Event) -> Option<EventAlert> {
        match event {
            Event::DeployFailed {
                failure: DeployFailure::Superseded { .. } | DeployFailure::Deleted,
                ..
            } => None,
            Event::DeployFailed { deploy, .. } => {
                self.alert_about_env(AlertKind::DeployFailed, self.deploys.get(deploy)?.env)
            }
            // A Git push ends with this event only if it was skipped or could not be deployed.
            Event::Git(GitEvent { env, change: GitChange::Ended { state, .. } })
                if *state != PushState::Skipped =>
            {
                self.alert_about_env(AlertKind::DeployFailed, *env)
            }
            Event::CapSet { env, cap: Some(cap), .. } if cap.state == CapState::Restored => {
                self.alert_about_env(AlertKind::MemoryCapRestored, *env)
            }
            Event::Scheduler(SchedulerEvent::AlertRaised { alert: Alert::Restarted, .. }) => {
                Some(EventAlert { kind: AlertKind::SchedulerRestarted, org: None, env: None })
            }
            // A failover is over before any problem has lasted long enough for an incident.
            Event::Volume(VolumeEvent::Pair { volume, change: PairChange::Promoted { .. } }) => {
                let primary = self.volumes.get(*volume)?;
                match primary.standby()?.phase.attempt()?.kind {
                    PromotionKind::Failover => self.alert_about_env(AlertKind::VolumeFailedOver, primary.env),
                    PromotionKind::Switchover => None,
                }
            }
            // A volume that no release declares is in no verdict, and so in no incident.
            Event::Volume(VolumeEvent::AlertRaised { volume, .. }) => {
                let volume = self.volumes.get(*volume)?;
                let is_declared = self.declared_volume(volume.env, &volume.name).is_some();
                if is_declared { None } else { self.condition_alert(event) }
            }
            _ => None,
        }
    }

    /// The alert that version 1.0 sends when a condition begins.
    fn condition_alert(&self, event: &Event) -> Option<EventAlert> {
        let (kind, org) = match event {
            Event::Volume(VolumeEvent::AlertRaised { volume, alert, .. }) => {
                let volume = self.volumes.get(*volume)?;
                return Some(EventAlert { kind: alert.kind(), org: Some(volume.org), env: Some(volume.env) });
            }
            Event::Run(RunEvent::AlertRaised { env, alert, .. }) => {
                return self.alert_about_env(alert.kind(), *env);
            }
            Event::CapSet { env, cap: Some(cap), .. } if cap.state == CapState::Reached => {
                return self.alert_about_env(AlertKind::MemoryCapReached, *env);
            }
            // An old certificate matters only while it serves a host. That of the console has no org.
            Event::Certificate(CertificateEvent::Aged { org, age, serves: Some(_), .. })
                if *age != Age::Valid =>
            {
                (AlertKind::CertificateExpiring, if *org == NO_ORG { None } else { Some(*org) })
            }
            Event::NodeHealthChanged { health: NodeHealth::Offline, .. } => (AlertKind::NodeOffline, None),
            Event::Scheduler(SchedulerEvent::AlertRaised { alert, .. }) => (alert.kind(), None),
            Event::BackupStepRecorded { note: BackupNote::Failed { .. } } => (AlertKind::BackupFailed, None),
            _ => return None,
        };
        Some(EventAlert { kind, org, env: None })
    }
}
