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
    /// Why the instance last failed. If it has never failed, why it waits, until it is ready. An old instance has a
    /// reason only if it was killed at the end of its `stop_grace`.
    pub reason: Option<String>,
}

impl Bar {
    fn last_entered(&self, phase: Phase) -> Option<Timestamp> {
        let (_, since) = self.phases.iter().rfind(|(entered, _)| *entered == phase)?;
        Some(*since)
    }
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
        let new_bars = self.bars.iter().filter(|bar| !bar.is_old);
        let suspect = new_bars.max_by_key(|bar| {
            let last_failure = bar.last_entered(Phase::Failed);
            let was_never_ready = bar.last_entered(Phase::Ready).is_none();
            (last_failure, was_never_ready, bar.reason.is_some())
        })?;
        Some(suspect.instance)
    }

    fn advance(&mut self, index: usize, phase: Phase, reason: Option<String>, at: Timestamp) {
        let bar = &mut self.bars[index];
        let last = bar.phases.last().map(|(last, _)| *last);
        // Reports can follow the order to drain, and do not undo it.
        if last == Some(Phase::Ended) || (last == Some(Phase::Draining) && phase != Phase::Ended) {
            return;
        }

        let has_failed = bar.last_entered(Phase::Failed).is_some();
        match phase {
            Phase::Failed => bar.reason = reason,
            Phase::Ready if !has_failed => bar.reason = None,
            _ if reason.is_some() && !has_failed => bar.reason = reason,
            _ => {}
        }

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
    /// Adds an instance's event to the timeline of its environment's active deploy. Each instance has one bar there.
    pub(super) fn follow_instance(&mut self, envelope: &Envelope, instance: InstanceId) {
        let Some(placed) = self.track_placement(&envelope.event, instance) else { return };
        if let Event::InstanceChanged { change, .. } = &envelope.event
            && let Some(detail) = change.kill_after_grace()
        {
            return self.record_kill(placed.env, instance, detail);
        }

        let Some((phase, reason)) = phase_of(&envelope.event) else { return };
        let Some(&newest_id) = self.envs.get(&placed.env).and_then(|deploys| deploys.last()) else { return };
        if !self.deploys.get(&newest_id).is_some_and(|deploy| deploy.state.is_active()) {
            return;
        }
        let deploy = &mut self.deploys[&newest_id];

        if let Some(index) = deploy.timeline.bars.iter().position(|bar| bar.instance == instance) {
            Arc::make_mut(deploy).timeline.advance(index, phase, reason, envelope.at);
            return;
        }

        // The instance has no bar yet. Add one only if this deploy is starting the instance or draining it.
        let is_new = matches!(envelope.event, Event::InstanceAllocated { deploy, .. } if deploy == newest_id);
        let is_old = phase == Phase::Draining;
        if !is_new && !is_old {
            return;
        }

        let timeline = &mut Arc::make_mut(deploy).timeline;
        if timeline.bars.len() == BARS_MAX {
            timeline.is_partial = true;
        } else {
            let phases = vec![(phase, envelope.at)];
            timeline.bars.push(Bar { instance, placed, is_old, phases, reason: None });
        }
    }

    /// Notes a kill in the deploy that has drained the instance. That deploy may have succeeded meanwhile.
    fn record_kill(&mut self, env: EnvId, instance: InstanceId, detail: &str) {
        for id in self.envs.get(&env).into_iter().flatten().rev() {
            let bars = self.deploys.get(id).map(|deploy| &deploy.timeline.bars[..]).unwrap_or_default();
            if let Some(index) = bars.iter().position(|bar| bar.instance == instance && bar.is_old) {
                Arc::make_mut(&mut self.deploys[id]).timeline.bars[index].reason = Some(detail.to_owned());
                return;
            }
        }
    }

    /// Returns the placement of an instance, which is remembered from its allocation until it is collected.
    fn track_placement(&mut self, event: &Event, instance: InstanceId) -> Option<Arc<InstancePlacement>> {
        match event {
            Event::InstanceAllocated { env, process, release, node, .. } => {
                let placed = Arc::new(InstancePlacement {
                    env: *env,
                    process: process.clone(),
                    release: *release,
                    node: *node,
                });
                self.placed.insert(instance, Arc::clone(&placed));
                Some(placed)
            }
            Event::InstanceChanged { change: Change::Collected, .. } => self.placed.remove(&instance),
            _ => self.placed.get(&instance).cloned(),
        }
    }
}

/// Returns the timeline phase that an instance enters with this event, and the reason if it is waiting or has failed.
fn phase_of(event: &Event) -> Option<(Phase, Option<String>)> {
    let phase_and_reason = match event {
        Event::InstanceAllocated { .. } => (Phase::Waiting, None),
        Event::InstanceDraining { .. } => (Phase::Draining, None),
        Event::InstanceLost { .. } => (Phase::Failed, Some(Reason::NodeLost.to_string())),
        Event::InstanceChanged { change: Change::Ended(end), .. }
        | Event::Run(RunEvent::Judged { end, .. }) => match end.outcome {
            Outcome::Succeeded => (Phase::Ended, None),
            Outcome::Unknown => (Phase::Waiting, Some(end.detail.clone())),
            Outcome::Failed | Outcome::Missed => (Phase::Failed, Some(end.detail.clone())),
        },
        Event::InstanceChanged { change, .. } => match change {
            Change::Wrote(_) => return None,
            Change::Preparing => (Phase::Pulling, None),
            Change::Booting | Change::Restarting => (Phase::Starting, None),
            Change::Finished => (Phase::Ended, None),
            Change::Ready => (Phase::Ready, None),
            // In a wait this reason says only that the program is still starting. A real timeout is a crash.
            Change::Waiting { reason: Reason::HealthTimeout, detail } => {
                (Phase::Starting, Some(format!("not ready: {detail}")))
            }
            Change::Waiting { reason, detail } => (Phase::Waiting, Some(reason_text(*reason, detail))),
            Change::Unready { detail } => (Phase::Failed, Some(reason_text(Reason::HealthLost, detail))),
            Change::Crashed { reason, detail, .. } | Change::Failed { reason, detail } => {
                (Phase::Failed, Some(reason_text(*reason, detail)))
            }
            Change::Stopped | Change::Collected | Change::Ended(_) => (Phase::Ended, None),
        },
        _ => return None,
    };
    Some(phase_and_reason)
}

fn reason_text(reason: Reason, detail: &str) -> String {
    if detail.is_empty() { reason.to_string() } else { format!("{reason}: {detail}") }
}
