//! Lost nodes: confirmed losses and raised alerts, as the scheduler remembers them across leaders.
//! Which node gets an instance is in [`crate::placement`].
//!
//! ```text
//!   reachable ── lease over ──▶ offline ── an operator confirms ──▶ lost
//!       ▲                          │                                 │
//!       └──────────── the node renews its lease ◀────────────────────┘
//! ```
//! Invariant `unique_runs_once`: no instance is placed while another one of its process may run, if either is declared
//! `unique`. An instance may run until its agent reports that it stopped, or its node is confirmed lost or removed.

pub(crate) mod move_limits;

use crate::{
    alert_kinds::{Alert, RaisedAlert},
    confirmation::{Confirmed, Content},
    decide::{Decision, Rejection, conflict, done, missing},
    event::{Envelope, Event, Subject},
    nodes::{NodeHealth, decide::PARTIAL_VIEW_REMOVES_NOTHING},
    state::{Instance, Release, State},
};
use holdfast_types::{EnvId, EventId, InstanceId, Name, NodeId, Timestamp, limits};
use imbl::{OrdMap, OrdSet};
use move_limits::LastLoss;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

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
}

impl State {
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
        let releases = &self.envs.get(&env)?.releases;
        if !releases.iter().any(|id| Self::declares_unique(self.releases.get(id), process)) {
            return None;
        }

        let is_unique = Self::declares_unique(Some(release), process);
        let others =
            self.replicas_of(env).filter(|(id, other)| other.process == *process && !self.is_fenced_off(*id));
        let blockers =
            others.filter(|(_, other)| self.may_run(other) && (is_unique || self.is_unique(other)));
        // One on an offline node takes longest.
        blockers.max_by_key(|(_, other)| self.scheduler.offline.contains_key(&other.node)).map(|(id, _)| id)
    }

    /// Updates the scheduler's records of offline nodes, moved replicas and alerts.
    ///
    /// This must run before the event is applied to the rest of the state.
    pub(crate) fn apply_scheduler(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::NodeHealthChanged { node, health: NodeHealth::Offline } => {
                self.scheduler.offline.insert(*node, envelope.id);
            }
            Event::NodeHealthChanged { node, .. } | Event::NodeRemoved { node, .. } => {
                self.scheduler.offline.remove(node);
                self.scheduler.lost.remove(node);
            }
            Event::InstanceAllocated { instance, env, process, .. } => {
                let is_replica = self.runs.get(*instance).is_none();
                if is_replica {
                    self.count_if_moved(*env, process, envelope.at);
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

    /// Counts a new replica as a move if its process has a live replica on an offline node.
    fn count_if_moved(&mut self, env: EnvId, process: &Name, now: Timestamp) {
        if self.scheduler.offline.is_empty() {
            return;
        }

        let last_loss = self
            .replicas_of(env)
            .filter(|(_, replica)| replica.process == *process && replica.is_live())
            .filter_map(|(_, replica)| self.scheduler.offline.get(&replica.node).copied())
            .max();
        if let Some(offline_event) = last_loss {
            self.scheduler.count_move(env, offline_event, now);
        }
    }
}

/// Decides a command of the scheduler.
pub(crate) fn decide(state: &State, command: &SchedulerCommand) -> Result<Decision, Rejection> {
    let alerts = &state.scheduler.alerts;
    let event = match command {
        SchedulerCommand::ConfirmLost { node, shown, confirmed } => {
            return confirm_lost(state, *node, shown, confirmed);
        }
        SchedulerCommand::Raise { alert, text } if !alerts.contains_key(alert) => {
            let text = text.chars().take(limits::DETAIL_CHARS).collect();
            SchedulerEvent::AlertRaised { alert: *alert, text }
        }
        SchedulerCommand::Clear { alert } if alerts.contains_key(alert) => {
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
