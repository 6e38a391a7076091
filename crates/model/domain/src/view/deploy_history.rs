//! The history of deploys: the decision state forgets a deploy when another one has replaced it.

use crate::{
    deploys::DeployFailure,
    event::{Actor, DeployKind, Envelope, Event, Subject},
    state::DeployState,
    undelete::{KeptId, UndeleteEvent},
    view::{
        ActivityIndex, Fault, Mark, View,
        deploy_timeline::{InstancePlacement, Timeline},
        missing,
    },
};
use holdfast_types::{DeployId, EnvId, InstanceId, ReleaseId, Timestamp, plan::Change};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The newest deploys of an environment, which keep their rows. The last one that succeeded stays besides them.
pub const DEPLOYS_KEPT: usize = 50;
/// The newest deploys of an environment, which keep their timelines.
pub const TIMELINES_KEPT: usize = 20;

/// One step of a deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployStep {
    /// The state that the deploy entered.
    pub state: DeployState,
    pub mark: Mark,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployRow {
    pub env: EnvId,
    pub release: ReleaseId,
    pub kind: DeployKind,
    pub by: Actor,
    pub state: DeployState,
    /// When it fails if it is not done.
    pub deadline: Timestamp,
    /// The number of failures that end the deploy.
    pub attempts: u32,
    pub failure: Option<DeployFailure>,
    /// The steps are ordered oldest first.
    pub steps: Vec<DeployStep>,
    /// The phases of the instances and runs during the deploy.
    pub timeline: Timeline,
}

/// The recent deploys of every environment that is not deleted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeployHistory {
    /// The deploys of each environment, oldest first.
    pub envs: OrdMap<EnvId, Vec<DeployId>>,
    pub deploys: OrdMap<DeployId, Arc<DeployRow>>,
    /// The deleted environments that keep their deploys, because they can be brought back.
    pub(super) kept: imbl::OrdSet<EnvId>,
    /// The instances that are not collected yet, for the deploy that drains them.
    pub(super) placed: OrdMap<InstanceId, Arc<InstancePlacement>>,
    /// The index of what users and Holdfast did in all apps.
    pub activity: ActivityIndex,
}

impl View for DeployHistory {
    const NAME: &'static str = "apps";

    fn apply(&mut self, envelope: &Envelope) -> Result<(), Fault> {
        if let Subject::Instance(instance) = envelope.event.subject() {
            self.follow_instance(envelope, instance);
        }
        self.activity.apply(envelope);

        match &envelope.event {
            Event::DeployStarted { .. } => self.start(envelope),
            Event::InstanceChanged { instance, change: Change::Crashed { reason, .. }, .. } => {
                if let Some(placed) = self.placed.get(instance) {
                    self.activity.list_crash(envelope, &placed.process, *reason);
                }
            }
            Event::DeployRolling { deploy } => self.add_step(envelope, *deploy, DeployState::Rolling)?,
            Event::DeployCutOver { deploy } => self.add_step(envelope, *deploy, DeployState::Cutover)?,
            Event::DeploySucceeded { deploy } => self.add_step(envelope, *deploy, DeployState::Succeeded)?,
            Event::DeployFailed { deploy, .. } => self.add_step(envelope, *deploy, DeployState::Failed)?,
            Event::Undelete(UndeleteEvent::EnvKept { env, .. }) => {
                self.kept.insert(*env);
            }
            Event::Undelete(UndeleteEvent::EnvUndeleted { env, .. }) => {
                self.kept.remove(env);
            }
            // An environment that can be brought back keeps its deploys until it is purged.
            Event::EnvironmentDeleted { env, .. } if self.kept.contains(env) => {}
            Event::EnvironmentDeleted { env, .. }
            | Event::Undelete(UndeleteEvent::Purged { id: KeptId::Env(env), .. }) => {
                self.kept.remove(env);
                for deploy in self.envs.remove(env).unwrap_or_default() {
                    self.deploys.remove(&deploy);
                }
            }
            // A removed node will never report that its instances have stopped, so drop them here.
            Event::NodeRemoved { node, .. } => {
                let on_other_nodes = self.placed.iter().filter(|(_, placed)| placed.node != *node);
                self.placed = on_other_nodes.map(|(id, placed)| (*id, Arc::clone(placed))).collect();
            }
            _ => {}
        }
        Ok(())
    }
}

impl DeployHistory {
    fn add_step(&mut self, envelope: &Envelope, id: DeployId, state: DeployState) -> Result<(), Fault> {
        let row = self.deploys.get_mut(&id).ok_or_else(|| missing(envelope, id))?;
        let row = Arc::make_mut(row);
        row.state = state;
        row.steps.push(DeployStep { state, mark: Mark::of(envelope) });
        if let Event::DeployFailed { failure, .. } = &envelope.event {
            row.failure = Some(failure.clone());
        }
        Ok(())
    }

    fn start(&mut self, envelope: &Envelope) {
        let Event::DeployStarted { deploy, env, release, kind, deadline, attempts, .. } = envelope.event
        else {
            return;
        };
        let state = DeployState::Started;
        let steps = vec![DeployStep { state, mark: Mark::of(envelope) }];
        let by = envelope.actor;
        let timeline = Timeline::default();
        let row =
            DeployRow { env, release, kind, by, state, deadline, attempts, failure: None, steps, timeline };
        self.deploys.insert(deploy, Arc::new(row));

        let all = self.envs.entry(env).or_default();
        all.push(deploy);
        if let Some(old) = all.iter().rev().nth(TIMELINES_KEPT)
            && let Some(old) = self.deploys.get_mut(old)
            && !old.timeline.bars.is_empty()
        {
            Arc::make_mut(old).timeline = Timeline { bars: Vec::new(), is_partial: true };
        }
        self.forget_old_deploys(env);
    }

    fn forget_old_deploys(&mut self, env: EnvId) {
        let Some(all) = self.envs.get_mut(&env) else { return };
        let has_succeeded =
            |id: &DeployId| self.deploys.get(id).is_some_and(|row| row.state == DeployState::Succeeded);
        let serving = all.iter().copied().rfind(has_succeeded);
        let old = &all[..all.len().saturating_sub(DEPLOYS_KEPT)];
        let forgotten: Vec<DeployId> = old.iter().copied().filter(|id| Some(*id) != serving).collect();
        all.retain(|id| !forgotten.contains(id));
        for id in &forgotten {
            self.deploys.remove(id);
        }
    }
}
