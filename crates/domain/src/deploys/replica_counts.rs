//! How many instances of each process an environment is to have, by its manifest and by manual scaling.

use crate::{
    deploys::DeployFailure,
    placement::spare_host::Demand,
    state::{Deploy, DeployState, Environment, Release, State},
};
use holdfast_types::{DeployId, EnvId, Name, manifest::Manifest};
use std::collections::BTreeMap;

/// The number of instances of a process. Scaling from before it became unique does not count.
fn capped(process: &holdfast_types::manifest::Process, scaled: Option<&u32>) -> u32 {
    let count = scaled.copied().unwrap_or(process.replicas);
    if process.unique { count.min(1) } else { count }
}

impl State {
    /// The instance counts for deploying a manifest. A changed number in the manifest applies; otherwise manual scaling
    /// is kept.
    pub fn replicas(&self, env: Option<&Environment>, manifest: &Manifest) -> BTreeMap<Name, u32> {
        let known = |deploy: Option<DeployId>| {
            let manifest = &self.release_of(deploy)?.manifest;
            Some((manifest, deploy.and_then(|id| self.deploys.get(&id))?))
        };
        let serving = env.and_then(|env| Some((known(env.serving)?.0, &env.scale)));
        // What is under way ends with the deploy that takes its place, in the events before it.
        let replaced = |deploy: &Deploy| {
            deploy.state.is_active() || matches!(deploy.failure, Some(DeployFailure::Superseded { .. }))
        };
        let rolling = env.and_then(|env| known(env.latest)).filter(|(_, deploy)| replaced(deploy));
        let rolling = rolling.map(|(manifest, deploy)| (manifest, &deploy.scale));
        let one = |(name, process): (&Name, &holdfast_types::manifest::Process)| {
            let same = [serving, rolling].into_iter().flatten().find(|(before, _)| {
                before.processes.get(name).is_some_and(|before| before.replicas == process.replicas)
            });
            let kept = same.and_then(|(_, scale)| scale.get(name));
            (name.clone(), capped(process, kept))
        };
        manifest.processes.iter().map(one).collect()
    }

    /// How many instances an environment is to have now, of each process that it is to run. A stopped process has 0.
    pub fn wanted(&self, env: &Environment) -> BTreeMap<Name, u32> {
        env.stopped.limit(self.scale_of(env))
    }

    /// How many instances each process of an environment has whenever it is not stopped.
    pub fn scale_of(&self, env: &Environment) -> BTreeMap<Name, u32> {
        let target = self.placed_for(env);
        let own = target.filter(|id| Some(*id) == env.rolling).and_then(|id| self.deploys.get(&id));
        let scale = own.map_or(&env.scale, |deploy| &deploy.scale);
        let processes = self.release_of(target).map(|release| &release.manifest.processes);
        let number = |(name, process): (&Name, &holdfast_types::manifest::Process)| {
            (name.clone(), capped(process, scale.get(name)))
        };
        processes.into_iter().flatten().map(number).collect()
    }

    /// What an environment may come to run: the deploy under way, and what serves until that has cut over.
    pub(crate) fn demands(&self, env: EnvId) -> Vec<Demand<'_>> {
        self.demands_by_release(env).into_iter().map(|(_, demand)| demand).collect()
    }

    /// The same, each with its release.
    pub(crate) fn demands_by_release(&self, env: EnvId) -> Vec<(&Release, Demand<'_>)> {
        let Some(env) = self.envs.get(&env) else { return Vec::new() };
        let rolling = env.rolling.and_then(|id| self.deploys.get(&id));
        let serving = env.serving.filter(|_| rolling.is_none_or(|it| it.state != DeployState::Cutover));
        let mut demands = Vec::new();
        for (deploy, scale) in
            [(serving, &env.scale), (env.rolling, rolling.map_or(&env.scale, |it| &it.scale))]
        {
            let Some(release) = self.release_of(deploy) else { continue };
            let processes = release.manifest.processes.iter();
            let counts = processes.map(|(name, process)| (name.clone(), capped(process, scale.get(name))));
            let counts = env.stopped.limit(counts.collect());
            demands.push((release.as_ref(), Demand { manifest: &release.manifest, counts }));
        }
        demands
    }
}
