//! What the instances and runs of a deploy went through, from its first event to its last.
//!
//! All times are the log's: an agent's clock may be wrong, so a phase begins when its report was recorded.

use crate::{
    event::{Envelope, Event},
    runs::RunEvent,
    view::deploy_history::DeployHistory,
};
use holdfast_types::{
    EnvId, InstanceId, Name, NodeId, ReleaseId, Timestamp,
    plan::{Change, Reason},
    run::Outcome,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Instances and runs that the timeline of one deploy keeps.
const BARS_MAX: usize = 500;
/// Phases that it keeps of each.
const PHASES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The instance's agent has not begun, or cannot go on yet.
    Waiting,
    /// The instance's agent fetches the image, unless it has it, and makes the root.
    Pulling,
    /// The program runs, and is not ready.
    Starting,
    /// The instance answers its probe.
    Ready,
    /// The instance has crashed, stopped answering, or cannot run.
    Failed,
    /// The instance gets no new connections.
    Draining,
    /// The instance is gone, or its run has succeeded.
    Ended,
}

/// What an instance runs, and where. Only the event that places it tells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstancePlacement {
    pub env: EnvId,
    /// The process or task of the instance.
    pub process: Name,
    pub release: ReleaseId,
    pub node: NodeId,
}

/// One instance or run in a deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bar {
    pub instance: InstanceId,
    pub placed: Arc<InstancePlacement>,
    /// Whether it is of an earlier deploy. Its bar begins when it drains.
    pub is_old: bool,
    /// Each phase with its beginning.
    pub phases: Vec<(Phase, Timestamp)>,
    /// The reason why the instance last failed or waited.
    pub reason: Option<String>,
}

/// The instances and runs that a deploy has placed or drained, in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// Each instance and run has one bar.
    pub bars: Vec<Bar>,
    /// Whether there were more bars or phases than are kept.
    pub is_partial: bool,
}

impl Timeline {
    /// The new instance that failed last; if none did, one that waited or was never ready.
    pub fn suspect(&self) -> Option<InstanceId> {
        let last = |bar: &Bar, phase: Phase| bar.phases.iter().rfind(|it| it.0 == phase).map(|it| it.1);
        let rank =
            |bar: &&Bar| (last(bar, Phase::Failed), last(bar, Phase::Ready).is_none(), bar.reason.is_some());
        self.bars.iter().filter(|bar| !bar.is_old).max_by_key(rank).map(|bar| bar.instance)
    }

    fn advance(&mut self, index: usize, (phase, reason): (Phase, Option<String>), at: Timestamp) {
        let bar = &mut self.bars[index];
        let last = bar.phases.last().map(|(last, _)| *last);
        // Reports can follow the order to drain, and do not undo it.
        if last == Some(Phase::Ended) || (last == Some(Phase::Draining) && phase != Phase::Ended) {
            return;
        }
        bar.reason = reason.or(bar.reason.take());
        if last == Some(phase) {
            return;
        }
        if bar.phases.len() < PHASES_MAX {
            bar.phases.push((phase, at));
        } else {
            self.is_partial = true;
        }
    }
}

impl DeployHistory {
    /// Records an event of an instance in the deploy that is under way in its environment.
    pub(super) fn follow_instance(&mut self, envelope: &Envelope, instance: InstanceId) -> Option<()> {
        let (placed, placed_by) = match &envelope.event {
            Event::InstanceAllocated { env, process, release, deploy, node, .. } => {
                let placed = Arc::new(InstancePlacement {
                    env: *env,
                    process: process.clone(),
                    release: *release,
                    node: *node,
                });
                self.placed.insert(instance, Arc::clone(&placed));
                (placed, Some(*deploy))
            }
            Event::InstanceChanged { change: Change::Collected, .. } => {
                (self.placed.remove(&instance)?, None)
            }
            _ => (Arc::clone(self.placed.get(&instance)?), None),
        };
        let id = *self.envs.get(&placed.env)?.last()?;
        let deploy = self.deploys.get(&id).filter(|deploy| deploy.state.is_active())?;
        let step = phase_of(&envelope.event)?;
        let index = deploy.timeline.bars.iter().position(|bar| bar.instance == instance);
        let is_old = step.0 == Phase::Draining;
        if index.is_none() && !is_old && placed_by != Some(id) {
            return None;
        }
        let timeline = &mut Arc::make_mut(self.deploys.get_mut(&id)?).timeline;
        match index {
            Some(index) => timeline.advance(index, step, envelope.at),
            None if timeline.bars.len() == BARS_MAX => timeline.is_partial = true,
            None => {
                let phases = vec![(step.0, envelope.at)];
                timeline.bars.push(Bar { instance, placed, is_old, phases, reason: None });
            }
        }
        Some(())
    }
}

/// The phase that an event begins, and why.
fn phase_of(event: &Event) -> Option<(Phase, Option<String>)> {
    let because = |reason: &Reason, detail: &str| {
        Some(if detail.is_empty() { reason.to_string() } else { format!("{reason}: {detail}") })
    };
    Some(match event {
        Event::InstanceAllocated { .. } => (Phase::Waiting, None),
        Event::InstanceDraining { .. } => (Phase::Draining, None),
        Event::InstanceLost { .. } => (Phase::Failed, because(&Reason::NodeLost, "")),
        Event::InstanceChanged { change: Change::Ended(end), .. }
        | Event::Run(RunEvent::Judged { end, .. }) => match end.outcome {
            Outcome::Succeeded => (Phase::Ended, None),
            Outcome::Unknown => (Phase::Waiting, Some(end.detail.clone())),
            Outcome::Failed | Outcome::Missed => (Phase::Failed, Some(end.detail.clone())),
        },
        Event::InstanceChanged { change, .. } => match change {
            Change::Preparing => (Phase::Pulling, None),
            Change::Booting | Change::Restarting => (Phase::Starting, None),
            Change::Finished => (Phase::Ended, None),
            Change::Ready => (Phase::Ready, None),
            // The instance's program goes on running.
            Change::Waiting { reason: reason @ Reason::HealthTimeout, detail } => {
                (Phase::Starting, because(reason, detail))
            }
            Change::Waiting { reason, detail } => (Phase::Waiting, because(reason, detail)),
            Change::Unready { detail } => (Phase::Failed, because(&Reason::HealthLost, detail)),
            Change::Crashed { reason, detail, .. } | Change::Failed { reason, detail } => {
                (Phase::Failed, because(reason, detail))
            }
            Change::Stopped | Change::Collected | Change::Ended(_) => (Phase::Ended, None),
        },
        _ => return None,
    })
}
