//! Progress of deploys: what their events change, and which instances stay.

use super::DeployFailure;
use crate::{
    deploys::releases::has_same_spec,
    event::{DeployKind, Envelope, Event},
    secret_versions::SecretEvent,
    state::{Deploy, DeployState, Environment, Instance, Release, State},
};
use holdfast_types::{
    DeployId, EnvId, Name, NodeId, ReleaseId,
    manifest::{EnvLabel, Strategy},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl State {
    pub fn release_of(&self, deploy: Option<DeployId>) -> Option<&Arc<Release>> {
        self.releases.get(&self.deploys.get(&deploy?)?.release)
    }

    /// The release of a rollback that names none. A repeated rollback means the one under way, not a rollback of that.
    pub fn rollback_target(&self, env: &Environment) -> Option<ReleaseId> {
        if !env.is_unsettled() {
            return self.release_before(env);
        }
        let [rolling, serving] = [env.rolling, env.serving].map(|id| self.deploys.get(&id?));
        rolling.filter(|deploy| deploy.kind == DeployKind::Rollback).or(serving).map(|deploy| deploy.release)
    }

    /// In which order instances are replaced: as the newest release says that serves, is under way or was tried last.
    pub fn strategy(&self, env: &Environment) -> Strategy {
        let releases = [env.serving, env.rolling, env.latest].into_iter();
        let newest = releases.filter_map(|id| self.release_of(id)).max_by_key(|release| release.number);
        newest.map_or_else(Strategy::default, |release| release.manifest.deploy.strategy)
    }

    /// Whether an instance is as a deploy would place it now, so that it need not be replaced. A restart replaces all,
    /// or all of one process.
    pub fn is_as_of(&self, instance: &Instance, id: DeployId) -> bool {
        let Some(deploy) = self.deploys.get(&id) else { return false };
        let is_meant = deploy.only.as_ref().is_none_or(|only| *only == instance.process);
        let restarts = deploy.kind == DeployKind::Restart && deploy.state.is_active() && is_meant;
        let alike = || {
            let releases = [instance.release, deploy.release].map(|release| self.releases.get(&release));
            let [Some(one), Some(other)] = releases else { return false };
            has_same_spec(self, one.spec(), other.spec(), &instance.process)
                && one.means_same_volumes(other, &instance.process)
        };
        instance.deploy == id
            || (!restarts
                && self.has_secrets_of(instance, deploy.release, deploy.secrets)
                && (instance.release == deploy.release || alike()))
    }

    /// The previous serving release that was not rolled back.
    pub fn release_before(&self, env: &Environment) -> Option<ReleaseId> {
        let serving = env.serving.and_then(|id| self.deploys.get(&id)).map(|deploy| deploy.release);
        let worked = |id: &ReleaseId| {
            self.releases
                .get(id)
                .is_some_and(|release| release.state != crate::state::ReleaseState::RolledBack)
        };
        env.promoted.iter().rev().copied().find(|release| Some(*release) != serving && worked(release))
    }

    /// The numbers that a deploy begins with.
    fn first_scale(&self, env: EnvId, release: ReleaseId) -> BTreeMap<Name, u32> {
        let env = self.envs.get(&env).map(Arc::as_ref);
        match self.releases.get(&release) {
            Some(release) => self.replicas(env, &release.manifest),
            None => env.map(|env| env.scale.clone()).unwrap_or_default(),
        }
    }

    /// Which environments may connect to this one: those that the release which serves allows, and those that the one
    /// which is being deployed allows.
    pub fn allows(&self, env: EnvId) -> BTreeSet<&EnvLabel> {
        let deploys = self.envs.get(&env).map(|env| [env.serving, env.rolling]);
        let releases = deploys.into_iter().flatten().filter_map(|deploy| self.release_of(deploy));
        releases.flat_map(|release| &release.manifest.network.allow_from).collect()
    }

    pub(crate) fn apply_deploy(&mut self, envelope: &Envelope) {
        let env = match &envelope.event {
            Event::DeployStarted { env, .. } => Some(*env),
            Event::DeploySucceeded { deploy } | Event::DeployFailed { deploy, .. } => {
                self.deploys.get(deploy).map(|deploy| deploy.env)
            }
            _ => None,
        };
        let allowed = |state: &Self| -> Option<BTreeSet<EnvLabel>> {
            Some(state.allows(env?).into_iter().cloned().collect())
        };
        let before = allowed(self);
        let names = env.map(|env| self.service_names(env));
        self.step_environment(envelope);
        if let Some(env) = env {
            self.touch_sleepers(envelope, env);
        }
        if let Some(env) = env.filter(|env| Some(self.service_names(*env)) != names) {
            self.assign_service_addresses(env);
            self.touch_services(envelope, &self.callers(env));
        }
        self.note_volumes_of_deploy(envelope);
        // Nodes get new plans even if no instance changes.
        let after = allowed(self);
        if let Some(env) = env.filter(|_| after != before) {
            self.change_grants(envelope, env, &before.unwrap_or_default(), &after.unwrap_or_default());
            let nodes: BTreeSet<NodeId> = self.instances_of(env).map(|(_, found)| found.node).collect();
            nodes.into_iter().for_each(|node| self.touch_node(envelope, node));
        }
    }

    /// Renames volumes if an event has changed the release for which instances are placed.
    pub(crate) fn follow_renames(&mut self, envelope: &Envelope) {
        let deploy = match &envelope.event {
            // The deploy that takes over follows in the same write, and was decided with the present names.
            Event::DeployFailed { failure: DeployFailure::Superseded { .. }, .. } => return,
            Event::DeployStarted { deploy, .. }
            | Event::DeployFailed { deploy, .. }
            | Event::Secrets(SecretEvent::RolloutScheduled { deploy, .. }) => deploy,
            _ => return,
        };
        let Some(env) = self.deploys.get(deploy).map(|deploy| deploy.env) else { return };
        let placed = self.envs.get(&env).and_then(|env| self.placed_for(env));
        let Some(release) = placed.and_then(|id| self.deploys.get(&id)).map(|deploy| deploy.release) else {
            return;
        };

        // The plan of a node has the labels of its volumes.
        for node in self.name_volumes_as(release) {
            self.touch_node(envelope, node);
        }
    }

    fn step_environment(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::DeployStarted { deploy, env, release, kind, deadline, attempts, only } => {
                let made = Deploy {
                    env: *env,
                    release: *release,
                    kind: *kind,
                    only: only.clone(),
                    state: DeployState::Started,
                    started: envelope.at,
                    deadline: *deadline,
                    attempts: *attempts,
                    failures: 0,
                    crashes: 0,
                    last_failure: None,
                    failure: None,
                    ended: None,
                    secrets: None,
                    scale: self.first_scale(*env, *release),
                    sequence: envelope.sequence,
                };
                self.deploys.insert(*deploy, Arc::new(made));
                let is_push = envelope.request.is_none() && self.has_push_of_maker(*env);
                if self.operates_cluster(envelope.actor) && !is_push {
                    self.name_registries(*release);
                }
                let mut forgotten = None;
                self.with_env(*env, envelope, |env| {
                    forgotten = env
                        .latest
                        .filter(|latest| env.serving != Some(*latest) && env.rolling != Some(*latest));
                    env.rolling = Some(*deploy);
                    env.latest = Some(*deploy);
                    // Earlier failures do not count against the new deploy.
                    env.failed_in_a_row = 0;
                });
                forgotten.map(|old| self.deploys.remove(&old));
            }
            Event::DeployRolling { deploy } => {
                self.step_deploy(envelope, *deploy, DeployState::Rolling);
            }
            Event::DeployCutOver { deploy } => {
                let env = self.step_deploy(envelope, *deploy, DeployState::Cutover);
                let scale = self.deploys.get(deploy).map(|deploy| deploy.scale.clone());
                if let Some((env, scale)) = env.zip(scale) {
                    self.with_env(env, envelope, |env| env.scale = scale);
                }
            }
            Event::DeploySucceeded { deploy } => {
                if let Some(env) = self.step_deploy(envelope, *deploy, DeployState::Succeeded) {
                    self.serve(envelope, env, *deploy);
                }
            }
            Event::DeployFailed { deploy, failure } => {
                if let Some(env) = self.step_deploy(envelope, *deploy, DeployState::Failed) {
                    self.with_env(env, envelope, |env| {
                        if env.rolling == Some(*deploy) {
                            env.rolling = None;
                            // The failures do not count against the release that serves, which may have to
                            // start again.
                            env.failed_in_a_row = 0;
                        }
                    });
                }
                self.note_failure(*deploy, failure);
            }
            _ => {}
        }
    }

    /// A deploy has succeeded: it is what its environment serves, and the one before is forgotten.
    fn serve(&mut self, envelope: &Envelope, env: EnvId, deploy: DeployId) {
        let mut replaced = None;
        let release = self.release_of(Some(deploy)).cloned();
        let mut forgets_stop = false;
        self.with_env(env, envelope, |env| {
            if let Some(release) = &release {
                let before = env.stopped.clone();
                env.forget_undeclared(&release.manifest);
                forgets_stop = env.stopped != before;
                let processes = &release.manifest.processes;
                env.caps.retain(|name, cap| processes.get(name).is_some_and(|it| cap.applies_to(it)));
            }
            replaced = env.serving.replace(deploy).filter(|old| *old != deploy);
            env.rolling = None;
            env.failed_in_a_row = 0;
        });
        if forgets_stop {
            self.touch_stopped_routes(envelope, env);
        }
        replaced.map(|old| self.deploys.remove(&old));
    }

    fn step_deploy(&mut self, envelope: &Envelope, id: DeployId, to: DeployState) -> Option<EnvId> {
        let deploy = Arc::make_mut(self.deploys.get_mut(&id)?);
        deploy.go(to);
        deploy.sequence = envelope.sequence;
        deploy.ended = (!to.is_active()).then_some(envelope.at);
        let env = deploy.env;
        self.with_env(env, envelope, |_| {});
        Some(env)
    }

    fn note_failure(&mut self, id: DeployId, failure: &DeployFailure) {
        if let Some(deploy) = self.deploys.get_mut(&id) {
            Arc::make_mut(deploy).failure = Some(failure.clone());
            let release = self.releases.get_mut(&deploy.release);
            let is_own = !matches!(failure, DeployFailure::Superseded { .. } | DeployFailure::Deleted);
            if let Some(release) =
                release.filter(|it| is_own && it.state != crate::state::ReleaseState::Promoted)
            {
                Arc::make_mut(release).failure = Some(failure.clone());
            }
        }
    }
}
