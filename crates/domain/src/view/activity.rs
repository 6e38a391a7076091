//! An index of the events that users want to read about: one for each request, and the few of Holdfast's own that matter.
//! With it, the last activity of a quiet app is found without searching the log.

use crate::{
    event::{Actor, Envelope, Event, Subject},
    images::ImageEvent,
    runs::{Cause, RunEvent},
    view::SubjectScopes,
    volumes::{VolumeEvent, replica_name},
    webhooks::WebhookEvent,
};
use holdfast_types::{EventId, RequestId, RoleScope};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The kinds that are listed although no user caused them.
const OF_SYSTEM: [&str; 20] = [
    "deploy.started",
    "deploy.succeeded",
    "deploy.failed",
    "environment.deleted",
    "run.ended",
    "alert.raised",
    "node.health_changed",
    "certificate.issued",
    "certificate.order_failed",
    "certificate.expiring",
    "certificate.expired",
    "backup.failed",
    "backup.recovered",
    "volume.failed",
    "change.published",
    "change.suspended",
    "rollout.paused",
    "rollout.finished",
    "rollout.aborted",
    "webhook.suspended",
];
/// Prefixes of kinds that only ever accompany what a user asked for.
const STEPS: [&str; 7] = [
    "environment.project_set",
    "request.",
    "instance.",
    "release.",
    "app.created",
    "environment.created",
    "secrets.key_",
];
/// Prefixes of kinds that stand for a request only if it caused nothing else.
const MINOR: [&str; 6] =
    ["route.", "scale.set", "deploy.failed", "environment.expiry_set", "rollout.started", "volume.deleted"];

/// The topic of an event decides who may see the event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// An org or a part of one.
    Scope(RoleScope),
    /// The cluster with its nodes and servers, a user, a token or a webhook.
    Subject(Subject),
}

/// The listed events of each topic, and names that the state forgets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityIndex {
    topics: OrdMap<Topic, OrdSet<EventId>>,
    names: OrdMap<Subject, Arc<str>>,
    /// The request of the last listed event, and its first listed event.
    request: Option<(RequestId, EventId)>,
    /// The last listed event of a minor kind.
    minor: EventId,
}

impl ActivityIndex {
    /// The name that a release, deploy, route, requested run, volume, node or webhook has or had.
    pub fn name(&self, subject: Subject) -> Option<&str> {
        self.names.get(&subject).map(Arc::as_ref)
    }

    /// The newest events up to `last`, newest first. Once `is_shown` refuses an event, older ones of its topic are skipped.
    pub fn newest(
        &self,
        last: EventId,
        count: usize,
        is_shown: impl Fn(&Topic, EventId) -> bool,
    ) -> Vec<(EventId, &Topic)> {
        let mut newest = BTreeMap::new();
        for (topic, events) in &self.topics {
            for &event in events.range(..=last).rev().take_while(|event| is_shown(topic, **event)) {
                newest.insert(event, topic);
                if newest.len() > count && newest.pop_first().is_some_and(|(oldest, _)| oldest == event) {
                    break;
                }
            }
        }
        newest.into_iter().rev().collect()
    }

    /// Records an event that `scopes` has applied.
    pub(crate) fn apply(&mut self, envelope: &Envelope, scopes: &SubjectScopes) -> Option<()> {
        let Envelope { id, event, request, .. } = envelope;
        if let Some(name) = self.new_name(event) {
            self.names.insert(event.subject(), name.into());
        }
        let kind = event.kind();
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| kind.starts_with(prefix));
        let is_listed = match (envelope.actor, event) {
            (_, Event::TokenCreated { node: Some(_), .. }) => false,
            (Actor::Token(_) | Actor::Person(_), _) => !is_in(&STEPS),
            // Other runs are reported by their deploy, or by an alert.
            _ if kind == "run.ended" && !self.names.contains_key(&event.subject()) => false,
            _ => OF_SYSTEM.contains(&kind),
        };
        let topic = is_listed.then(|| topic(event, scopes))??;
        let first = self.request.filter(|(open, _)| Some(*open) == *request).map_or(*id, |(_, first)| first);
        self.request = request.map(|request| (request, first));
        let events = self.topics.entry(topic).or_default();
        let is_minor = is_in(&MINOR) && !kind.starts_with("route.grant_");
        if let Some(earlier) = events.get_max().copied().filter(|earlier| *earlier >= first) {
            if earlier != self.minor || is_minor {
                return None;
            }
            events.remove(&earlier);
        }
        events.insert(*id);
        if is_minor {
            self.minor = *id;
        }
        Some(())
    }

    /// The name of what an event creates.
    fn new_name(&self, event: &Event) -> Option<String> {
        Some(match event {
            Event::ReleaseCreated { number, .. } => format!("release {number}"),
            Event::DeployStarted { release, .. } => self.name(Subject::Release(*release))?.to_owned(),
            Event::RouteRequested { matches, .. } => matches.to_string(),
            Event::Run(RunEvent::Created { new, .. }) if new.cause == Cause::Request => new.name.to_string(),
            Event::Volume(VolumeEvent::Created { name, replica, .. }) => replica_name(name, *replica),
            Event::Volume(VolumeEvent::RestoreStarted { restore, .. }) => {
                replica_name(&restore.name, restore.replica)
            }
            Event::NodeEnrolled { name, .. }
            | Event::Webhook(
                WebhookEvent::Created { name, .. } | WebhookEvent::ChannelCreated { name, .. },
            ) => name.to_string(),
            _ => return None,
        })
    }
}

fn topic(event: &Event, scopes: &SubjectScopes) -> Option<Topic> {
    let scope = |subject| scopes.of(subject).cloned().map(Topic::Scope);
    match (event, event.subject()) {
        (Event::Config(event), _) => scope(Subject::Namespace(event.namespace())),
        (Event::Image(ImageEvent::Pushed { app, .. } | ImageEvent::Removed { app, .. }), org) => {
            Some(Topic::Scope(RoleScope::App(scopes.of(org)?.org()?.clone(), app.clone())))
        }
        (_, Subject::Cluster | Subject::Node(_) | Subject::Member(_)) => {
            Some(Topic::Subject(Subject::Cluster))
        }
        (_, subject @ (Subject::Token(_) | Subject::Person(_) | Subject::Webhook(_))) => {
            Some(Topic::Subject(subject))
        }
        (_, Subject::Secrets(env)) => scope(Subject::Environment(env)),
        (_, subject) => scope(subject),
    }
}
