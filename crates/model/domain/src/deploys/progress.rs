//! Progress of deploys: what their events change, and which instances stay.

use super::DeployFailure;
use crate::{
    deploys::releases::has_same_spec,
    event::{DeployKind, Envelope, Event},
    secret_versions::SecretEvent,
    state::{Deploy, DeployState, Environment, Instance, Release, ReleaseState, State},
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

        if let Some(rolling) = env.rolling.and_then(|id| self.deploys.get(&id))
            && rolling.kind == DeployKind::Rollback
        {
            return Some(rolling.release);
        }
        let serving = self.deploys.get(&env.serving?)?;
        Some(serving.release)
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
        if self.lacks_adopted_volume(instance) {
            return false;
        }
        if instance.deploy == id {
            return true;
        }

        let covers_process = deploy.only.as_ref().is_none_or(|only| *only == instance.process);
        let is_restarted = deploy.kind == DeployKind::Restart && deploy.state.is_active() && covers_process;
        if is_restarted || !self.has_secrets_of(instance, deploy.release, deploy.secrets) {
            return false;
        }
        if instance.release == deploy.release {
            return true;
        }

        let Some(old) = self.releases.get(&instance.release) else { return false };
        let Some(new) = self.releases.get(&deploy.release) else { return false };
        has_same_spec(self, old.spec(), new.spec(), &instance.process)
            && old.means_same_volumes(new, &instance.process)
    }

    /// The previous serving release that was not rolled back.
    pub fn release_before(&self, env: &Environment) -> Option<ReleaseId> {
        let serving = env.serving.and_then(|id| self.deploys.get(&id)).map(|deploy| deploy.release);
        env.promoted
            .iter()
            .rev()
            .copied()
            .filter(|id| Some(*id) != serving)
            .find(|id| self.releases.get(id).is_some_and(|release| release.state != ReleaseState::RolledBack))
    }

    /// The numbers that a deploy begins with.
    fn initial_scale(&self, env: EnvId, release: ReleaseId) -> BTreeMap<Name, u32> {
        let env = self.envs.get(&env).map(Arc::as_ref);
        match self.releases.get(&release) {
            Some(release) => self.replicas(env, &release.manifest),
            None => env.map(|env| env.scale.clone()).unwrap_or_default(),
        }
    }

    /// Which environments may connect to this one: those that the release which serves allows, and those that the one
    /// which is being deployed allows.
    pub fn allows(&self, env: EnvId) -> BTreeSet<&EnvLabel> {
        let Some(env) = self.envs.get(&env) else { return BTreeSet::new() };
        let releases = [env.serving, env.rolling].into_iter().filter_map(|deploy| self.release_of(deploy));
        releases.flat_map(|release| &release.manifest.network.allow_from).collect()
    }

    /// Applies a deploy event, and updates the service names and network permissions of the deploy's environment.
    pub(crate) fn apply_deploy(&mut self, envelope: &Envelope) {
        // Names and permissions come from the environment's releases, which change only when a deploy starts or ends.
        let changed_env = match &envelope.event {
            Event::DeployStarted { env, .. } => Some(*env),
            Event::DeploySucceeded { deploy } | Event::DeployFailed { deploy, .. } => {
                self.deploys.get(deploy).map(|deploy| deploy.env)
            }
            _ => None,
        };
        let Some(env) = changed_env else {
            self.update_deploy_records(envelope);
            self.record_volumes_of_deploy(envelope);
            return;
        };

        let old_allowed: BTreeSet<EnvLabel> = self.allows(env).into_iter().cloned().collect();
        let old_names = self.service_names(env);
        let old_separated = self.separated_processes(env);

        self.update_deploy_records(envelope);
        self.touch_sleep_plans(envelope, env);
        if self.service_names(env) != old_names {
            self.assign_service_addresses(env);
            self.touch_service_plans(envelope, &self.callers(env));
        }
        if self.separated_processes(env) != old_separated {
            self.touch_service_plans(envelope, &[env]);
        }
        self.record_volumes_of_deploy(envelope);

        // A node's plan lists which environments may connect to each other. If that changed, update the plan of every
        // node that runs this environment.
        let new_allowed: BTreeSet<EnvLabel> = self.allows(env).into_iter().cloned().collect();
        if new_allowed != old_allowed {
            self.change_grants(envelope, env, &old_allowed, &new_allowed);
            let nodes: BTreeSet<NodeId> = self.instances_of(env).map(|(_, instance)| instance.node).collect();
            for node in nodes {
                self.touch_node_plan(envelope, node);
            }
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
            self.touch_node_plan(envelope, node);
        }
    }

    /// Updates the record of a deploy, and the `serving` and `rolling` deploys of its environment.
    fn update_deploy_records(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::DeployStarted { deploy, env, release, kind, deadline, attempts, only } => {
                let record = Deploy {
                    env: *env,
                    release: *release,
                    kind: *kind,
                    only: only.clone(),
                    reopens: false,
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
                    scale: self.initial_scale(*env, *release),
                    sequence: envelope.sequence,
                };
                self.deploys.insert(*deploy, Arc::new(record));

                // When an operator deploys a release, its registries are allowed to be on a private network. A Git
                // push does not count, even if it runs under an operator's identity.
                let is_git_push = self.is_push_under_user_identity(envelope, *env);
                if self.operates_cluster(envelope.actor) && !is_git_push {
                    self.allow_private_registries_of(*release);
                }

                self.begin_rolling(envelope, *env, *deploy);
            }
            Event::DeployReopens { deploy } => {
                if let Some(record) = self.deploys.get_mut(deploy).map(Arc::make_mut) {
                    record.reopens = true;
                    record.sequence = envelope.sequence;
                }
            }
            Event::DeployRolling { deploy } => {
                self.step_deploy(envelope, *deploy, DeployState::Rolling);
            }
            Event::DeployCutOver { deploy } => {
                if let Some(env) = self.step_deploy(envelope, *deploy, DeployState::Cutover)
                    && let Some(record) = self.deploys.get(deploy)
                {
                    // From the cutover on, the deploy's replica counts are those of the environment.
                    let scale = record.scale.clone();
                    self.with_env(env, envelope, |env| env.scale = scale);
                }
            }
            Event::DeploySucceeded { deploy } => {
                if let Some(env) = self.step_deploy(envelope, *deploy, DeployState::Succeeded) {
                    self.set_serving_deploy(envelope, env, *deploy);
                }
            }
            Event::DeployFailed { deploy, failure } => {
                if let Some(env) = self.step_deploy(envelope, *deploy, DeployState::Failed) {
                    self.with_env(env, envelope, |env| {
                        if env.rolling == Some(*deploy) {
                            env.rolling = None;
                            // Reset the backoff, so that this deploy's failures do not delay the serving release.
                            env.failed_in_a_row = 0;
                        }
                    });
                }
                self.record_deploy_failure(*deploy, failure);
            }
            _ => {}
        }
    }

    /// A deploy has started: it is the one under way, and the latest one before it is forgotten if that has failed.
    fn begin_rolling(&mut self, envelope: &Envelope, env: EnvId, deploy: DeployId) {
        let mut failed_deploy = None;
        self.with_env(env, envelope, |env| {
            if env.latest != env.serving && env.latest != env.rolling {
                failed_deploy = env.latest;
            }
            env.rolling = Some(deploy);
            env.latest = Some(deploy);
            // Earlier failures do not count against the new deploy.
            env.failed_in_a_row = 0;
        });

        if let Some(id) = failed_deploy {
            self.deploys.remove(&id);
        }
    }

    /// A deploy has succeeded: it is what its environment serves, and the one before is forgotten.
    fn set_serving_deploy(&mut self, envelope: &Envelope, env: EnvId, deploy: DeployId) {
        let mut replaced = None;
        let release = self.release_of(Some(deploy)).cloned();
        let mut forgets_stop = false;
        self.with_env(env, envelope, |env| {
            if let Some(release) = &release {
                let before = env.stopped.clone();
                env.forget_undeclared(&release.manifest);
                forgets_stop = env.stopped != before;
                let processes = &release.manifest.processes;
                env.caps
                    .retain(|name, cap| processes.get(name).is_some_and(|process| cap.applies_to(process)));
            }
            replaced = env.serving.replace(deploy).filter(|old| *old != deploy);
            env.rolling = None;
            env.failed_in_a_row = 0;
        });

        if forgets_stop {
            self.touch_stopped_routes(envelope, env);
        }
        if let Some(old) = replaced {
            self.deploys.remove(&old);
        }
    }

    fn step_deploy(&mut self, envelope: &Envelope, id: DeployId, to: DeployState) -> Option<EnvId> {
        let deploy = Arc::make_mut(self.deploys.get_mut(&id)?);
        deploy.transition_to(to);
        deploy.sequence = envelope.sequence;
        deploy.ended = if to.is_active() { None } else { Some(envelope.at) };
        let env = deploy.env;
        self.with_env(env, envelope, |_| {});
        Some(env)
    }

    fn record_deploy_failure(&mut self, id: DeployId, failure: &DeployFailure) {
        let Some(deploy) = self.deploys.get_mut(&id) else { return };
        Arc::make_mut(deploy).failure = Some(failure.clone());

        let is_fault_of_release =
            !matches!(failure, DeployFailure::Superseded { .. } | DeployFailure::Deleted);
        if is_fault_of_release
            && let Some(release) = self.releases.get_mut(&deploy.release)
            && release.state != ReleaseState::Promoted
        {
            Arc::make_mut(release).failure = Some(failure.clone());
        }
    }
}
