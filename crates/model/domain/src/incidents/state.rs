//! The events of incidents, and what the state keeps of them.

use super::cause::{IncidentCause, Problem};
use crate::{
    event::{Envelope, Event, Subject},
    feature_gates::Feature,
    state::State,
};
use holdfast_types::{
    DurationMs, EnvId, EventId, Name, RoleScope, Timestamp, WebhookId,
    plan::{Change, Reason},
};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Closed incidents that the state keeps for each [`Budget`]. The log has the older ones.
pub const CLOSED_KEPT: usize = 200;
/// How long before a problem was first seen its exits and failed requests may have begun.
pub(super) const LOOK_BACK: DurationMs = DurationMs::from_secs(30);
/// The last exits that are remembered for an environment, to be counted if an incident opens.
const EXITS_KEPT: usize = 64;

/// An event of an incident. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentEvent {
    /// The number of the incident, counted from 1 for the whole cluster.
    pub number: u64,
    /// The environment, org or cluster of the incident's root.
    pub subject: Subject,
    pub change: IncidentChange,
}

/// What has happened to an incident. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentChange {
    /// The first problem of the report is the root.
    Opened(Report),
    /// Problems have joined, changed or gone. Channels hear of it again if the incident `is_worse`.
    Updated { report: Report, is_worse: bool },
    /// The problem was last seen at `ended`. The figures are those since the last event.
    Closed { ended: Timestamp, ending: Ending, failed_requests: Vec<(EnvId, u64)> },
    /// The problem has come back soon after its end.
    Reopened(Report),
    /// No message about the incident is sent until this time.
    Silenced { until: Timestamp },
    /// Channels hear how the incident stands.
    SilenceEnded { is_open: bool },
}

/// What the leader has seen of an incident since its last event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Problems that are new, or that replace the record of their cause.
    pub problems: Vec<Problem>,
    /// Causes that are over, while the incident is not.
    pub gone: Vec<IncidentCause>,
    /// Further requests that have failed, by environment.
    pub failed_requests: Vec<(EnvId, u64)>,
}

/// Why the problem of an incident is no longer there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    Recovered,
    /// A user has stopped the environment.
    Stopped,
    /// A user has deleted the environment, or removed the machine.
    Deleted,
    /// The environment is asleep, so its answers cannot show whether it has recovered.
    Asleep,
}

/// What happened to one environment during an incident.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Requests with a status of 5xx, and connections that no instance accepted, as the edges have counted them.
    pub failed_requests: u64,
    /// How often a process has ended unexpectedly, kills included.
    pub exits: u64,
    /// How many of those exits were kills at the memory cap.
    pub memory_kills: u64,
}

/// One incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// All problems that it has had, the root first.
    pub problems: Vec<Problem>,
    /// The causes that are not over.
    pub active: BTreeSet<IncidentCause>,
    /// When its first problem was first seen.
    pub began: Timestamp,
    /// When its problem was last seen, and why no longer. None while it is open.
    pub ended: Option<(Timestamp, Ending)>,
    /// The event that first opened it.
    pub opened_by: EventId,
    /// The last event about it.
    pub changed_by: EventId,
    /// When it was last opened, reopened or closed.
    pub(crate) turned: Timestamp,
    /// When the leader last reported on it.
    pub(crate) reported: Timestamp,
    /// How often it has come back.
    pub reopenings: u32,
    pub figures: BTreeMap<EnvId, Figures>,
    pub silenced_until: Option<Timestamp>,
    /// The channels whose last news is that it is open.
    pub(crate) notified: BTreeSet<WebhookId>,
    /// When they last heard of it. None if a silence has held back news since.
    pub(crate) notified_at: Option<Timestamp>,
}

/// Incidents are bounded for each org apart, and within an org the outages of apps apart from all else. One app gets only
/// a share of a budget. So neither another tenant, nor another app, nor a flood of previews can use up what the outage of an
/// app needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Budget {
    /// None for the cluster.
    org: Option<Name>,
    is_outage: bool,
}

/// An incident was opened or reopened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opening {
    pub(super) at: Timestamp,
    pub(super) app: Option<Name>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Exit {
    at: Timestamp,
    is_memory_kill: bool,
}

/// The open incidents, and the recent ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incidents {
    /// By number.
    pub all: OrdMap<u64, Arc<Incident>>,
    pub open: OrdSet<u64>,
    pub(crate) silenced: OrdSet<u64>,
    pub(crate) last_number: u64,
    /// The last openings, oldest first.
    pub(crate) openings: OrdMap<Budget, Vector<Opening>>,
    recent_exits: OrdMap<EnvId, Vector<Exit>>,
}

/// How many openings of a [`Budget`] are remembered. The limit on their rate must not be higher.
pub(super) const OPENINGS_KEPT: usize = 30;

impl IncidentEvent {
    /// What was seen of the root, if the event opens the incident.
    pub fn summary(&self) -> Option<&str> {
        let (IncidentChange::Opened(report) | IncidentChange::Reopened(report)) = &self.change else {
            return None;
        };
        Some(report.problems.first()?.lines.first()?)
    }

    /// The event with only the problems of the cluster itself, and without the figures of any environment.
    #[must_use]
    pub fn without_apps(&self) -> Self {
        let mut event = self.clone();
        match &mut event.change {
            IncidentChange::Opened(report)
            | IncidentChange::Reopened(report)
            | IncidentChange::Updated { report, .. } => {
                report.problems.retain(|problem| problem.scope == RoleScope::Cluster);
                for problem in &mut report.problems {
                    problem.affects.clear();
                }
                report.gone.retain(|cause| cause.subject() == Subject::Cluster);
                report.failed_requests.clear();
            }
            IncidentChange::Closed { failed_requests, .. } => failed_requests.clear(),
            IncidentChange::Silenced { .. } | IncidentChange::SilenceEnded { .. } => {}
        }
        event
    }

    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        let kind = match self.change {
            IncidentChange::Opened(_) => "incident.opened",
            IncidentChange::Updated { .. } => "incident.updated",
            IncidentChange::Closed { .. } => "incident.closed",
            IncidentChange::Reopened(_) => "incident.reopened",
            IncidentChange::Silenced { .. } => "incident.silenced",
            IncidentChange::SilenceEnded { .. } => "incident.silence_ended",
        };
        (kind, self.subject)
    }
}

impl Budget {
    pub(crate) fn of(root: &Problem) -> Self {
        let is_preview = matches!(root.scope, RoleScope::Preview(..));
        let is_outage = matches!(root.cause, IncidentCause::Machine(_)) || root.cause.is_about_service();
        Self { org: root.scope.org().cloned(), is_outage: is_outage && !is_preview }
    }
}

impl Incident {
    /// The problem that explains the others.
    pub fn root(&self) -> &Problem {
        &self.problems[0]
    }

    /// What is recorded of a cause.
    pub(crate) fn problem(&self, cause: &IncidentCause) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.cause == *cause)
    }

    /// The problems that are not over.
    pub fn active_problems(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(|problem| self.active.contains(&problem.cause))
    }

    /// The sum of the figures of these environments.
    pub fn figures_of(&self, envs: impl IntoIterator<Item = EnvId>) -> Figures {
        let mut total = Figures::default();
        for figures in envs.into_iter().filter_map(|env| self.figures.get(&env)) {
            total.failed_requests = total.failed_requests.saturating_add(figures.failed_requests);
            total.exits += figures.exits;
            total.memory_kills += figures.memory_kills;
        }
        total
    }

    fn add_failed_requests(&mut self, failed_requests: &[(EnvId, u64)]) {
        for (env, count) in failed_requests {
            let figures = self.figures.entry(*env).or_default();
            figures.failed_requests = figures.failed_requests.saturating_add(*count);
        }
    }

    fn record(&mut self, report: &Report, now: Timestamp) {
        for problem in &report.problems {
            self.active.insert(problem.cause.clone());
            self.began = self.began.min(problem.since);
            match self.problems.iter_mut().find(|recorded| recorded.cause == problem.cause) {
                Some(recorded) => {
                    let earlier = std::mem::replace(recorded, problem.clone());

                    // What comes back may fail in another way, and the history must keep both.
                    if self.ended.is_some()
                        && let Some(line) = earlier.lines.first()
                        && !recorded.lines.contains(line)
                    {
                        recorded.lines.push(format!("The time before: {line}"));
                    }
                }
                None => self.problems.push(problem.clone()),
            }
        }

        for cause in &report.gone {
            self.active.remove(cause);
        }
        self.add_failed_requests(&report.failed_requests);
        self.reported = now;
    }

    /// The environments whose exits and failed requests count now.
    pub(crate) fn watched_envs(&self) -> BTreeSet<EnvId> {
        self.active_problems().flat_map(Problem::envs).collect()
    }
}

impl Figures {
    const fn count_exit(&mut self, exit: Exit) {
        self.exits += 1;
        if exit.is_memory_kill {
            self.memory_kills += 1;
        }
    }
}

impl Incidents {
    /// The open incidents with their numbers, oldest first.
    pub fn open_incidents(&self) -> impl Iterator<Item = (u64, &Incident)> {
        self.open.iter().filter_map(|number| Some((*number, self.all.get(number)?.as_ref())))
    }

    /// Sets the times that limits and waits are counted from back to a corrected clock. History stays as it was.
    pub(crate) fn correct(&mut self, to: Timestamp) {
        self.openings.clear();
        self.recent_exits.clear();

        let late: Vec<u64> = self
            .all
            .iter()
            .filter(|(_, incident)| incident.reported > to)
            .map(|(number, _)| *number)
            .collect();
        for number in late {
            let Some(incident) = self.all.get_mut(&number).map(Arc::make_mut) else { continue };
            incident.turned = incident.turned.min(to);
            incident.reported = to;
        }

        // A silence must not last longer than its user has asked for, so it ends.
        for number in self.silenced.clone() {
            if let Some(incident) = self.all.get_mut(&number) {
                Arc::make_mut(incident).silenced_until = Some(to);
            }
        }
    }

    fn apply(&mut self, envelope: &Envelope, event: &IncidentEvent) {
        let number = event.number;
        if let IncidentChange::Opened(report) = &event.change
            && !report.problems.is_empty()
        {
            self.last_number = number;
            self.all.insert(number, Arc::new(empty_incident(envelope)));
        }

        let Some(mut incident) = self.all.get(&number).map(|incident| incident.as_ref().clone()) else {
            return;
        };
        incident.changed_by = envelope.id;

        match &event.change {
            IncidentChange::Opened(report) => self.open(number, &mut incident, report, envelope.at),
            IncidentChange::Reopened(report) => {
                incident.reopenings += 1;
                self.open(number, &mut incident, report, envelope.at);
            }
            IncidentChange::Updated { report, .. } => self.record(&mut incident, report, envelope.at),
            IncidentChange::Closed { ended, ending, failed_requests } => {
                incident.add_failed_requests(failed_requests);
                incident.active.clear();
                incident.ended = Some((*ended, *ending));
                incident.turned = envelope.at;
                incident.reported = envelope.at;
                self.open.remove(&number);
            }
            IncidentChange::Silenced { until } => {
                incident.silenced_until = Some(*until);
                self.silenced.insert(number);
            }
            IncidentChange::SilenceEnded { .. } => {
                incident.silenced_until = None;
                self.silenced.remove(&number);
            }
        }

        let budget = Budget::of(incident.root());
        self.all.insert(number, Arc::new(incident));
        if matches!(event.change, IncidentChange::Closed { .. }) {
            self.forget_oldest(&budget);
        }
    }

    fn open(&mut self, number: u64, incident: &mut Incident, report: &Report, now: Timestamp) {
        self.record(incident, report, now);
        incident.ended = None;
        incident.turned = now;
        self.open.insert(number);

        let openings = self.openings.entry(Budget::of(incident.root())).or_default();
        openings.push_back(Opening { at: now, app: incident.root().app().cloned() });
        if openings.len() > OPENINGS_KEPT {
            openings.pop_front();
        }
    }

    /// Records a report, and counts the exits that its new environments had before the incident knew of them.
    fn record(&self, incident: &mut Incident, report: &Report, now: Timestamp) {
        let mut counted_envs = incident.watched_envs();
        let counted_until = if incident.ended.is_some() { incident.turned } else { Timestamp::ZERO };
        incident.record(report, now);

        for problem in &report.problems {
            let start = problem.since.minus(LOOK_BACK).max(counted_until);
            for env in problem.envs() {
                if !counted_envs.insert(env) {
                    continue;
                }
                for exit in self.recent_exits.get(&env).into_iter().flatten() {
                    if exit.at >= start {
                        incident.figures.entry(env).or_default().count_exit(*exit);
                    }
                }
            }
        }
    }

    /// If a budget has too many closed incidents, forgets the oldest one of the app that has the most.
    fn forget_oldest(&mut self, budget: &Budget) {
        let mut closed_by_app = BTreeMap::<Option<&Name>, Vec<(EventId, u64)>>::new();
        for (number, incident) in &self.all {
            if incident.ended.is_some() && Budget::of(incident.root()) == *budget {
                closed_by_app.entry(incident.root().app()).or_default().push((incident.changed_by, *number));
            }
        }
        if closed_by_app.values().map(Vec::len).sum::<usize>() <= CLOSED_KEPT {
            return;
        }

        let largest = closed_by_app.into_values().max_by_key(|closed| (closed.len(), Reverse(closed[0])));
        if let Some((_, oldest)) = largest.into_iter().flatten().min() {
            self.all.remove(&oldest);
            self.silenced.remove(&oldest);
        }
    }

    fn count_exit(&mut self, env: EnvId, exit: Exit) {
        let exits = self.recent_exits.entry(env).or_default();
        exits.push_back(exit);
        if exits.len() > EXITS_KEPT {
            exits.pop_front();
        }

        let mut concerned = Vec::new();
        for (number, incident) in self.open_incidents() {
            let mut problems = incident.active_problems();
            if problems.any(|problem| problem.own_env() == Some(env) || problem.affects.contains(&env)) {
                concerned.push(number);
            }
        }
        for number in concerned {
            if let Some(incident) = self.all.get_mut(&number) {
                Arc::make_mut(incident).figures.entry(env).or_default().count_exit(exit);
            }
        }
    }
}

/// An incident before its first report is recorded.
fn empty_incident(envelope: &Envelope) -> Incident {
    Incident {
        problems: Vec::new(),
        active: BTreeSet::new(),
        began: envelope.at,
        ended: None,
        opened_by: envelope.id,
        changed_by: envelope.id,
        turned: envelope.at,
        reported: envelope.at,
        reopenings: 0,
        figures: BTreeMap::new(),
        silenced_until: None,
        notified: BTreeSet::new(),
        notified_at: None,
    }
}

impl State {
    pub(crate) fn apply_incident(&mut self, envelope: &Envelope, event: &IncidentEvent) {
        self.incidents.apply(envelope, event);

        match event.subject {
            Subject::Environment(id) => {
                if let Some(env) = self.envs.get_mut(&id) {
                    Arc::make_mut(env).sequence = envelope.sequence;
                }
            }
            Subject::Org(id) => {
                if let Some(org) = self.orgs.get_mut(&id) {
                    org.sequence = envelope.sequence;
                }
            }
            _ => self.cluster_sequence = envelope.sequence,
        }
    }

    /// Counts the unexpected exits of processes for the incidents of their environment.
    pub(crate) fn follow_exits(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::InstanceChanged { instance, change: Change::Crashed { reason, .. }, .. } => {
                if self.supports(Feature::V1_1)
                    && let Some(instance) = self.instances.get(instance)
                    && !self.is_deleted(instance.env)
                {
                    let exit = Exit { at: envelope.at, is_memory_kill: *reason == Reason::OomKilled };
                    self.incidents.count_exit(instance.env, exit);
                }
            }
            Event::EnvironmentDeleted { env, .. } => {
                self.incidents.recent_exits.remove(env);
            }
            _ => {}
        }
    }
}
