//! Lost nodes: confirmed losses, the limits on moves, and raised alerts, as the scheduler remembers them across leaders.
//! Which node gets an instance is in [`crate::placement`].
//!
//! ```text
//!   reachable ── lease over ──▶ offline ── an operator confirms ──▶ lost
//!       ▲                          │                                 │
//!       └──────────── the node renews its lease ◀────────────────────┘
//! ```
//! Invariant `unique_runs_once`: no instance is placed while another one of its process may run, if either is declared
//! `unique`. An instance may run until its agent reports that it stopped, or its node is confirmed lost or removed.

use crate::{
    alert_kinds::{Alert, RaisedAlert},
    confirmation::{Confirmed, Content},
    decide::{Decision, Rejection, conflict, done, missing},
    event::{Envelope, Event, Subject},
    nodes::{NodeHealth, decide::PARTIAL_VIEW_REMOVES_NOTHING},
    state::{Instance, Release, State},
};
use holdfast_types::{Backoff, DurationMs, EnvId, EventId, InstanceId, Name, NodeId, Timestamp, limits};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The wait between the first and the second loss whose instances an environment replaces. It doubles with each loss.
const MOVE_BACKOFF_MIN: DurationMs = DurationMs::from_secs(5);
/// The longest such wait.
const MOVE_BACKOFF_MAX: DurationMs = DurationMs::from_secs(300);
/// How long a move counts, for the backoff and for [`MOVES_PER_HOUR`].
pub const MOVE_WINDOW: DurationMs = DurationMs::from_secs(3600);
/// Instances that are moved off lost nodes in one hour; in a cluster with more instances, as many as it has.
const MOVES_PER_HOUR: usize = 100;
/// Moves are counted in intervals of this length.
const MINUTE_MS: u64 = 60_000;

/// Events of the scheduler. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchedulerEvent {
    /// An operator confirmed that an offline node runs nothing. It holds until the node renews its lease.
    LossConfirmed {
        node: NodeId,
        confirmed: Confirmed,
    },
    AlertRaised {
        alert: Alert,
        text: String,
    },
    /// The condition of the alert ended.
    AlertCleared {
        alert: Alert,
    },
}

impl SchedulerEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::LossConfirmed { node, .. } => ("node.loss_confirmed", Subject::Node(*node)),
            Self::AlertRaised { .. } => ("alert.raised", Subject::Cluster),
            Self::AlertCleared { .. } => ("alert.cleared", Subject::Cluster),
        }
    }
}

/// Commands of the scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchedulerCommand {
    /// From an operator: an offline node is switched off. `shown` is [`Content::of_removal`].
    ConfirmLost { node: NodeId, shown: Content, confirmed: Confirmed },
    /// From a reconciler: raises an alert, unless it is raised.
    Raise { alert: Alert, text: String },
    /// A reconciler clears an alert.
    Clear { alert: Alert },
}

/// The last loss whose instances an environment replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastLoss {
    /// The event by which the node went offline.
    offline: EventId,
    /// The time at which the first replacement was placed.
    at: Timestamp,
    /// Losses with less than [`MOVE_WINDOW`] between them.
    in_a_row: u32,
}

/// The state of the scheduler.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduler {
    /// Offline nodes, with the event by which each went offline.
    offline: OrdMap<NodeId, EventId>,
    /// The ones among them that an operator confirmed as lost.
    lost: OrdSet<NodeId>,
    /// Moves by the minute since 1970, for the last hour.
    moves: OrdMap<u64, usize>,
    last_losses: OrdMap<EnvId, LastLoss>,
    pub alerts: OrdMap<Alert, RaisedAlert>,
    pub(crate) suspicion_ended: Option<Timestamp>,
}

impl Scheduler {
    /// Whether an operator confirmed that this offline node runs nothing.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.lost.contains(&node)
    }

    /// Instances that were placed in the last hour while one of their process was on an offline node.
    pub fn moves(&self, now: Timestamp) -> usize {
        let minutes = minute(now.minus(MOVE_WINDOW)) + 1..;
        let past = self.moves.range(minutes).filter(|(at, _)| **at <= minute(now));
        past.map(|(_, count)| count).sum()
    }

    /// Until when an environment waits before it replaces the instances of an offline node, because it has just
    /// replaced those of an earlier loss.
    pub(crate) fn backoff_until(&self, env: EnvId, node: NodeId, now: Timestamp) -> Option<Timestamp> {
        // A time in the future is of a clock that was corrected since.
        let last = self.last_losses.get(&env).filter(|last| last.at <= now)?;
        let wait = Backoff::new(MOVE_BACKOFF_MIN, MOVE_BACKOFF_MAX).nth_wait(last.in_a_row.saturating_sub(1));
        let until = last.at.plus(wait);
        (*self.offline.get(&node)? > last.offline && now < until).then_some(until)
    }

    fn count_move(&mut self, env: EnvId, offline: EventId, now: Timestamp) {
        let oldest = minute(now.minus(MOVE_WINDOW));
        self.moves = self.moves.range(oldest..=minute(now)).map(|(at, count)| (*at, *count)).collect();
        *self.moves.entry(minute(now)).or_default() += 1;
        let last = self.last_losses.get(&env);
        if last.is_none_or(|last| offline > last.offline) {
            let recent = last.filter(|last| now.since(last.at) < MOVE_WINDOW);
            let in_a_row = recent.map_or(1, |last| last.in_a_row.saturating_add(1));
            self.last_losses.insert(env, LastLoss { offline, at: now, in_a_row });
        }
    }
}

const fn minute(at: Timestamp) -> u64 {
    at.as_ms() / MINUTE_MS
}

impl State {
    /// How many moves are allowed in an hour.
    pub fn move_limit(&self) -> usize {
        self.instances.len().max(MOVES_PER_HOUR)
    }

    /// Whether a release declares this process `unique`.
    pub(crate) fn declares_unique(release: Option<&Arc<Release>>, process: &Name) -> bool {
        release.and_then(|release| release.manifest.processes.get(process)).is_some_and(|own| own.unique)
    }

    /// Whether an instance was declared `unique` by its own release.
    pub fn is_unique(&self, instance: &Instance) -> bool {
        !instance.is_run && Self::declares_unique(self.releases.get(&instance.release), &instance.process)
    }

    /// Whether an instance may run now, or start when its node returns.
    pub(crate) fn may_run(&self, instance: &Instance) -> bool {
        instance.is_live() || (instance.holds_memory() && !self.scheduler.is_lost(instance.node))
    }

    /// The instance beside which none of this process and release may be placed: `unique_runs_once`.
    pub(crate) fn blocking_instance(
        &self,
        env: EnvId,
        release: &Arc<Release>,
        process: &Name,
    ) -> Option<InstanceId> {
        // Instances are many and releases few.
        let mut releases = self.envs.get(&env)?.releases.iter();
        releases.find(|id| Self::declares_unique(self.releases.get(*id), process))?;
        let is_unique = Self::declares_unique(Some(release), process);
        let others =
            self.replicas_of(env).filter(|(id, other)| other.process == *process && !self.is_fenced_off(*id));
        let blockers =
            others.filter(|(_, other)| self.may_run(other) && (is_unique || self.is_unique(other)));
        // One on an offline node takes longest.
        blockers.max_by_key(|(_, other)| self.scheduler.offline.contains_key(&other.node)).map(|(id, _)| id)
    }

    /// Notes what an event means to the scheduler. Called before the event is applied.
    pub(crate) fn apply_scheduler(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::NodeHealthChanged { node, health: NodeHealth::Offline } => {
                self.scheduler.offline.insert(*node, envelope.id);
            }
            Event::NodeHealthChanged { node, .. } | Event::NodeRemoved { node, .. } => {
                self.scheduler.offline.remove(node);
                self.scheduler.lost.remove(node);
            }
            Event::InstanceAllocated { instance, env, process, .. }
                if !self.scheduler.offline.is_empty() && self.runs.get(*instance).is_none() =>
            {
                let own = self.replicas_of(*env).filter(|(_, it)| it.process == *process && it.is_live());
                let loss = own.filter_map(|(_, it)| self.scheduler.offline.get(&it.node).copied()).max();
                if let Some(offline) = loss {
                    self.scheduler.count_move(*env, offline, envelope.at);
                }
            }
            Event::EnvironmentDeleted { env, .. } => {
                self.scheduler.last_losses.remove(env);
            }
            Event::Scheduler(SchedulerEvent::LossConfirmed { node, .. }) => {
                self.scheduler.lost.insert(*node);
            }
            Event::Scheduler(SchedulerEvent::AlertRaised { alert, text }) => {
                self.scheduler.alerts.insert(*alert, RaisedAlert { at: envelope.at, text: text.clone() });
            }
            Event::Scheduler(SchedulerEvent::AlertCleared { alert }) => {
                self.scheduler.alerts.remove(alert);
                if *alert == Alert::Suspicion {
                    self.scheduler.suspicion_ended = Some(envelope.at);
                }
            }
            _ => {}
        }
    }
}

/// Decides a command of the scheduler.
pub(crate) fn decide(state: &State, command: &SchedulerCommand) -> Result<Decision, Rejection> {
    let is_raised = |alert| state.scheduler.alerts.contains_key(alert);
    let event = match command {
        SchedulerCommand::ConfirmLost { node, shown, confirmed } => {
            return confirm_lost(state, *node, shown, confirmed);
        }
        SchedulerCommand::Raise { alert, text } if !is_raised(alert) => {
            let text = text.chars().take(limits::DETAIL_CHARS).collect();
            SchedulerEvent::AlertRaised { alert: *alert, text }
        }
        SchedulerCommand::Clear { alert } if is_raised(alert) => {
            SchedulerEvent::AlertCleared { alert: *alert }
        }
        SchedulerCommand::Raise { .. } | SchedulerCommand::Clear { .. } => return Ok(Decision::default()),
    };
    Ok(done(vec![Event::Scheduler(event)], "noted"))
}

fn confirm_lost(
    state: &State,
    id: NodeId,
    shown: &Content,
    confirmed: &Confirmed,
) -> Result<Decision, Rejection> {
    let node = state.nodes.get(&id).ok_or_else(|| missing(format!("node {id}")))?;
    confirmed.check()?;
    Content::of_removal(state, id).unchanged_since(shown)?;
    let what = format!("node {}", node.name);
    if node.health != NodeHealth::Offline {
        return Err(conflict(what, "not offline", "be confirmed as lost"));
    }
    if !confirmed.acknowledged.iter().any(|name| name == PARTIAL_VIEW_REMOVES_NOTHING) {
        return Err(conflict(what, "offline", "count as lost until you confirm that it is off"));
    }
    let event = SchedulerEvent::LossConfirmed { node: id, confirmed: confirmed.clone() };
    Ok(done(vec![Event::Scheduler(event)], format!("{what} is confirmed as lost")).with_node(id))
}
