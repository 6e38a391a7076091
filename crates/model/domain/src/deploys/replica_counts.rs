//! How many instances of each process an environment is to have, by its manifest and by manual scaling.

use crate::{
    deploys::DeployFailure,
    placement::spare_host::Demand,
    state::{DeployState, Environment, Release, State},
};
use holdfast_types::{
    EnvId, Name,
    manifest::{Manifest, Process},
};
use std::collections::BTreeMap;

/// A deploy whose manual scaling the next one may take over.
struct EarlierDeploy<'a> {
    manifest: &'a Manifest,
    scale: &'a BTreeMap<Name, u32>,
}

impl EarlierDeploy<'_> {
    fn declared_replicas(&self, name: &Name) -> Option<u32> {
        self.manifest.processes.get(name).map(|process| process.replicas)
    }
}

/// The number of instances of each process of a manifest, at a scale.
fn scaled_counts(manifest: &Manifest, scale: &BTreeMap<Name, u32>) -> BTreeMap<Name, u32> {
    manifest
        .processes
        .iter()
        .map(|(name, process)| (name.clone(), capped(process, scale.get(name))))
        .collect()
}

/// The number of instances of a process. Scaling from before it became unique does not count.
fn capped(process: &Process, scaled: Option<&u32>) -> u32 {
    let count = scaled.copied().unwrap_or(process.replicas);
    if process.unique { count.min(1) } else { count }
}

impl State {
    /// The instance counts for deploying a manifest. A changed number in the manifest applies; otherwise manual scaling
    /// is kept.
    pub fn replicas(&self, env: Option<&Environment>, manifest: &Manifest) -> BTreeMap<Name, u32> {
        let earlier_deploys = env.map(|env| self.earlier_deploys(env)).unwrap_or_default();

        let mut counts = BTreeMap::new();
        for (name, process) in &manifest.processes {
            // Manual scaling stays until the manifest changes the number of replicas.
            let manual_count = earlier_deploys
                .iter()
                .find(|deploy| deploy.declared_replicas(name) == Some(process.replicas))
                .and_then(|deploy| deploy.scale.get(name));
            counts.insert(name.clone(), capped(process, manual_count));
        }
        counts
    }

    /// The deploy that serves, and then the unfinished one.
    fn earlier_deploys<'a>(&'a self, env: &'a Environment) -> Vec<EarlierDeploy<'a>> {
        let mut deploys = Vec::new();
        if let Some(release) = self.release_of(env.serving) {
            deploys.push(EarlierDeploy { manifest: &release.manifest, scale: &env.scale });
        }

        if let Some(latest) = env.latest.and_then(|id| self.deploys.get(&id))
            && let Some(release) = self.releases.get(&latest.release)
        {
            // What is under way ends with the deploy that takes its place, in the events before it.
            let is_superseded = matches!(latest.failure, Some(DeployFailure::Superseded { .. }));
            if latest.state.is_active() || is_superseded {
                deploys.push(EarlierDeploy { manifest: &release.manifest, scale: &latest.scale });
            }
        }
        deploys
    }

    /// How many instances an environment is to have now, of each process that it is to run. A stopped process has 0.
    pub fn wanted(&self, env: &Environment) -> BTreeMap<Name, u32> {
        env.stopped.limit(self.scale_of(env))
    }

    /// How many instances each process of an environment has whenever it is not stopped.
    pub fn scale_of(&self, env: &Environment) -> BTreeMap<Name, u32> {
        let target = self.placed_for(env);
        let Some(release) = self.release_of(target) else { return BTreeMap::new() };

        // A deploy under way has its own numbers.
        let scale = match env.rolling.and_then(|id| self.deploys.get(&id)) {
            Some(rolling) if target == env.rolling => &rolling.scale,
            _ => &env.scale,
        };
        scaled_counts(&release.manifest, scale)
    }

    /// What an environment may come to run: the deploy under way, and what serves until that has cut over.
    pub(crate) fn demands(&self, env: EnvId) -> Vec<Demand<'_>> {
        self.demands_by_release(env).into_iter().map(|(_, demand)| demand).collect()
    }

    /// The demand of the deploy under way or, without one, of the deploy that serves.
    pub(crate) fn newest_demand(&self, env: EnvId) -> Option<Demand<'_>> {
        self.demands(env).pop()
    }

    /// The [`Self::demands`] of an environment, each with its release.
    pub(crate) fn demands_by_release(&self, env: EnvId) -> Vec<(&Release, Demand<'_>)> {
        let Some(env) = self.envs.get(&env) else { return Vec::new() };
        let rolling = env.rolling.and_then(|id| self.deploys.get(&id));
        let has_cut_over = rolling.is_some_and(|deploy| deploy.state == DeployState::Cutover);

        let mut demands = Vec::new();
        if !has_cut_over && let Some(release) = self.release_of(env.serving) {
            let counts = env.stopped.limit(scaled_counts(&release.manifest, &env.scale));
            demands.push((release.as_ref(), Demand { manifest: &release.manifest, counts }));
        }
        if let Some(deploy) = rolling
            && let Some(release) = self.releases.get(&deploy.release)
        {
            let counts = env.stopped.limit(scaled_counts(&release.manifest, &deploy.scale));
            demands.push((release.as_ref(), Demand { manifest: &release.manifest, counts }));
        }
        demands
    }
}
