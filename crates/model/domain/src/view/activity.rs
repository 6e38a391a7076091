//! An index of the events that users want to read about: one for each request, and the few of Holdfast's own that matter.
//! With it, the last activity of a quiet app is found without searching the log.
//!
//! It has only the recent entries of each topic, and only the recently deleted topics of each org. The log has the rest.
//!
//! Crashes are folded into series, which have a limit of their own. So a crash loop pushes no other entry out.

use super::Mark;
use crate::{
    event::{Actor, Envelope, Event, Subject},
    event_class::{Lifecycle, Rank},
    runs::{Cause, RunEvent},
    volumes::{VolumeEvent, replica_name},
    webhooks::WebhookEvent,
};
use holdfast_types::{DurationMs, EventId, Name, RequestId, RoleScope, Timestamp, TokenId, plan::Reason};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Entries of one topic. It keeps as many names of each kind of resource that comes and goes.
pub const ACTIVITY_KEPT: usize = 100;
/// Deleted apps, environments and namespaces of one org that keep their entries.
pub const DELETED_TOPICS_KEPT: usize = 50;
/// Tokens of one org that keep their entries. No event says that a token has expired.
const TOKEN_TOPICS_KEPT: usize = 200;

/// Series of crashes that one environment keeps.
pub const CRASH_SERIES_KEPT: usize = 20;
/// A crash that follows the last one of its kind by more than this begins a new series.
const CRASH_SERIES_GAP: DurationMs = DurationMs::from_secs(3600);

/// Crashes of one process for one reason, which are listed as one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashSeries {
    pub process: Name,
    pub reason: Reason,
    /// The number of crashes, in all instances of the process.
    pub count: u32,
    /// The time of the first crash.
    pub began: Timestamp,
    /// The last crash, whose event stands for the series.
    last: Mark,
}

/// The topic of an event decides who may see the event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// An org or a part of one.
    Scope(RoleScope),
    /// The cluster with its nodes and servers, a user, a token or a webhook.
    Subject(Subject),
}

/// What the index keeps of one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Feed {
    /// The listed events.
    events: OrdSet<EventId>,
    /// The series of crashes, ordered by their last events.
    crashes: Vec<CrashSeries>,
    /// Routes, volumes, nodes and webhooks that exist. Their names stay, because their removal will be listed.
    lasting: BTreeSet<Subject>,
    /// The other subjects with names, least recently used first.
    expiring: Vec<Subject>,
}

/// The listed events of each topic, and names that the state forgets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityIndex {
    topics: OrdMap<Topic, Arc<Feed>>,
    names: OrdMap<Subject, Arc<str>>,
    /// By the name of their org, the topics of what was deleted, oldest first.
    deleted: OrdMap<Name, Vec<RoleScope>>,
    /// By the scope of their events, the tokens that have a topic, least recently listed first.
    tokens: OrdMap<Option<RoleScope>, Vec<TokenId>>,
    /// The request of the last listed event, and its first listed event.
    request: Option<(RequestId, EventId)>,
    /// The last listed event of a minor kind.
    minor: EventId,
}

impl ActivityIndex {
    /// The name that a release, deploy, route, requested run, volume, node or webhook has or recently had.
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
        for (topic, feed) in &self.topics {
            for &event in feed.events.range(..=last).rev().take_while(|event| is_shown(topic, **event)) {
                newest.insert(event, topic);
                if newest.len() > count && newest.pop_first().is_some_and(|(oldest, _)| oldest == event) {
                    break;
                }
            }

            for series in &feed.crashes {
                let event = series.last.event;
                if event <= last && is_shown(topic, event) {
                    newest.insert(event, topic);
                }
            }
            while newest.len() > count {
                newest.pop_first();
            }
        }
        newest.into_iter().rev().collect()
    }

    /// The series of crashes that a listed event stands for, if it is a crash.
    pub fn crash_series(&self, topic: &Topic, event: EventId) -> Option<&CrashSeries> {
        self.topics.get(topic)?.crashes.iter().find(|series| series.last.event == event)
    }

    /// Adds the crash of an instance of `process` to its series.
    pub(crate) fn list_crash(&mut self, envelope: &Envelope, process: &Name, reason: Reason) {
        let Some(topic) = topic(envelope) else { return };
        let crashes = &mut Arc::make_mut(self.topics.entry(topic).or_default()).crashes;

        let last = Mark::of(envelope);
        let mut series = CrashSeries { process: process.clone(), reason, count: 1, began: last.at, last };
        if let Some(index) =
            crashes.iter().rposition(|other| other.process == *process && other.reason == reason)
            && last.at.since(crashes[index].last.at) <= CRASH_SERIES_GAP
        {
            let earlier = crashes.remove(index);
            series.count = earlier.count.saturating_add(1);
            series.began = earlier.began;
        }

        crashes.push(series);
        if crashes.len() > CRASH_SERIES_KEPT {
            crashes.remove(0);
        }
    }

    /// Records an event.
    pub(crate) fn apply(&mut self, envelope: &Envelope) {
        self.follow_names(envelope);
        let is_listed = self.list(envelope);
        if is_listed && let Subject::Token(token) = envelope.event.subject() {
            self.follow_token(envelope, token);
        }
        self.follow_deletions(envelope);
    }

    /// Adds an event to the feed of its topic, if it is worth listing. Returns whether it was added.
    fn list(&mut self, envelope: &Envelope) -> bool {
        let Envelope { id, event, request, .. } = envelope;
        let class = event.class();
        let is_listed = match (envelope.actor, event) {
            (Actor::Token(_) | Actor::Person(_), _) => class.rank != Rank::Step,
            // List a change of an instance only if it is a run that a user started. `names` has only such instances.
            (_, Event::InstanceChanged { .. }) => {
                let is_run_of_user = self.names.contains_key(&event.subject());
                class.is_notable && is_run_of_user
            }
            _ => class.is_notable,
        };
        if !is_listed {
            return false;
        }
        let Some(topic) = topic(envelope) else { return false };

        // The events of a request are consecutive, so remember where the current request began.
        let first_of_request = match self.request {
            Some((last_request, first)) if Some(last_request) == *request => first,
            _ => *id,
        };
        self.request = request.map(|request| (request, first_of_request));

        // List only one event per request and topic. The first one wins, but a major event replaces a minor one.
        let events = &mut Arc::make_mut(self.topics.entry(topic).or_default()).events;
        let is_minor = class.rank == Rank::Minor;
        if let Some(earlier) = events.get_max().copied()
            && earlier >= first_of_request
        {
            let last_minor_event = self.minor;
            let replaces_minor_event = earlier == last_minor_event && !is_minor;
            if !replaces_minor_event {
                return false;
            }
            events.remove(&earlier);
        }

        events.insert(*id);
        if events.len() > ACTIVITY_KEPT {
            events.remove_min();
        }
        if is_minor {
            self.minor = *id;
        }
        true
    }

    /// Remembers the name of what an event creates, and lets the name of what it removes expire.
    fn follow_names(&mut self, envelope: &Envelope) -> Option<()> {
        let event = &envelope.event;
        let subject = event.subject();
        if matches!(
            event,
            Event::RouteRemoved { .. }
                | Event::NodeRemoved { .. }
                | Event::Volume(VolumeEvent::Deleted { .. })
        ) {
            self.expire_name(topic(envelope)?, subject);
            return Some(());
        }
        let name = self.new_name(event)?;
        let topic = topic(envelope)?;
        self.names.insert(subject, name.into());
        if let Event::DeployStarted { release, .. } = event {
            self.expire_name(topic.clone(), Subject::Release(*release));
        }
        if matches!(subject, Subject::Release(_) | Subject::Deploy(_) | Subject::Instance(_)) {
            self.expire_name(topic, subject);
        } else {
            Arc::make_mut(self.topics.entry(topic).or_default()).lasting.insert(subject);
        }
        Some(())
    }

    /// Keeps a name until [`ACTIVITY_KEPT`] others of its kind and topic have followed it.
    fn expire_name(&mut self, topic: Topic, subject: Subject) {
        let feed = Arc::make_mut(self.topics.entry(topic).or_default());
        feed.lasting.remove(&subject);
        feed.expiring.retain(|other| *other != subject);
        feed.expiring.push(subject);
        let mut of_kind = feed.expiring.iter().rev().filter(|other| other.kind() == subject.kind());
        if let Some(oldest) = of_kind.nth(ACTIVITY_KEPT).copied() {
            feed.expiring.retain(|other| *other != oldest);
            self.names.remove(&oldest);
        }
    }

    /// Drops the topic of the token that was listed longest ago when its org has too many.
    fn follow_token(&mut self, envelope: &Envelope, token: TokenId) {
        let tokens = self.tokens.entry(envelope.scope.clone()).or_default();
        tokens.retain(|other| *other != token);
        tokens.push(token);
        if tokens.len() > TOKEN_TOPICS_KEPT {
            self.topics.remove(&Topic::Subject(Subject::Token(tokens.remove(0))));
        }
    }

    /// Drops the topic that an org deleted longest ago when it has too many. A name that is used again is not deleted.
    fn follow_deletions(&mut self, envelope: &Envelope) -> Option<()> {
        let lifecycle = envelope.event.class().lifecycle?;
        let scope = envelope.scope.as_ref()?;
        let deleted = self.deleted.entry(scope.org()?.clone()).or_default();
        deleted.retain(|other| other != scope);
        if lifecycle == Lifecycle::Deleted {
            deleted.push(scope.clone());
        }
        if deleted.len() > DELETED_TOPICS_KEPT {
            let feed = self.topics.remove(&Topic::Scope(deleted.remove(0)))?;
            for subject in feed.lasting.iter().chain(&feed.expiring) {
                self.names.remove(subject);
            }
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
            Event::Volume(
                VolumeEvent::RestoreStarted { restore, .. }
                | VolumeEvent::CopyStarted { restore, .. }
                | VolumeEvent::MoveTargetCreated { restore, .. }
                | VolumeEvent::StandbyCreated { restore, .. },
            ) => replica_name(&restore.name, restore.replica),
            Event::NodeEnrolled { name, .. }
            | Event::Webhook(
                WebhookEvent::Created { name, .. } | WebhookEvent::ChannelCreated { name, .. },
            ) => name.to_string(),
            _ => return None,
        })
    }
}

fn topic(envelope: &Envelope) -> Option<Topic> {
    match envelope.event.subject() {
        Subject::Cluster | Subject::Node(_) | Subject::Member(_) => Some(Topic::Subject(Subject::Cluster)),
        subject @ (Subject::Token(_) | Subject::Person(_) | Subject::Webhook(_)) => {
            Some(Topic::Subject(subject))
        }
        _ => envelope.scope.clone().map(Topic::Scope),
    }
}
