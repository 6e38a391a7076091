//! Tasks with `when = "deploy"`: a release serves only after each of them has succeeded for it.
//!
//! The duty belongs to the release, not to one deploy. So a restart or new secrets that supersede a deploy wait for the
//! same run, and only an apply lets a failed one run again.

use super::{Cause, Run, RunRefusal};
use crate::{
    event::DeployKind,
    state::{Release, State},
    volumes::mounts::mounted,
};
use holdfast_types::{
    DeployId, EnvId, InstanceId, Name, ReleaseId,
    manifest::{Manifest, When},
    run::Outcome,
};
use std::sync::Arc;

/// What a deploy does about a task that has not succeeded for its release.
pub(crate) enum Migration<'a> {
    /// The deploy creates a run.
    Due { attempt: u32 },
    /// The deploy waits for this run, which may be of another task or release.
    Waits(InstanceId, &'a Run),
    /// The deploy fails because of this run.
    Failed(InstanceId, &'a Run),
}

impl Run {
    /// Whether a deploy has created it.
    pub(crate) fn is_of_deploy(&self) -> bool {
        self.of.cause == Cause::Deploy
    }

    /// Whether it is the run of a deploy, and no other may follow before its host or a user tells how it ended.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.of.cause == Cause::Deploy && self.outcome() == Some(Outcome::Unknown)
    }
}

impl State {
    /// The tasks that have to succeed before a release of this manifest serves.
    pub fn unmigrated<'a>(&self, env: EnvId, release: ReleaseId, manifest: &'a Manifest) -> Vec<&'a Name> {
        let history = self.runs.envs.get(&env);

        let mut names = Vec::new();
        for (name, _) in manifest.tasks.iter().filter(|(_, task)| task.when == Some(When::Deploy)) {
            let has_succeeded =
                history.is_some_and(|history| history.migrated.contains(&(release, name.clone())));
            if !has_succeeded {
                names.push(name);
            }
        }
        names
    }

    /// The serving deploy and its release, if a process may still get instances of them: the deploy under way waits for
    /// a task, which can take days, and no volume binds the process to a node.
    pub(crate) fn serving_meanwhile(&self, env: EnvId, process: &Name) -> Option<(DeployId, &Arc<Release>)> {
        let rolling = self.deploy_for(env, Cause::Deploy)?;
        let next = self.deploys.get(&rolling)?.release;
        if self.unmigrated(env, next, &self.releases.get(&next)?.manifest).is_empty() {
            return None;
        }

        let serving = self.envs.get(&env)?.serving?;
        let release = self.release_of(Some(serving))?;
        let is_declared = release.manifest.processes.contains_key(process);
        (is_declared && mounted(&release.manifest, process).is_empty()).then_some((serving, release))
    }

    /// The next step for one of [`Self::unmigrated`].
    pub(crate) fn migration(&self, env: EnvId, release: ReleaseId, task: &Name) -> Migration<'_> {
        if let Some((id, run)) =
            self.deploy_runs(env).find(|(_, run)| run.end.is_none() || run.is_unconfirmed())
        {
            return if self.is_open(id, run) {
                Migration::Waits(id, run)
            } else {
                Migration::Failed(id, run)
            };
        }

        let last_run = self
            .deploy_runs(env)
            .rfind(|(_, run)| run.of.release == release && run.of.name == *task && !run.is_replaced);
        match last_run {
            None => Migration::Due { attempt: 1 },
            Some((_, run)) if self.may_retry(run) => Migration::Due { attempt: run.of.attempt + 1 },
            Some((id, run)) => Migration::Failed(id, run),
        }
    }

    fn deploy_runs(&self, env: EnvId) -> impl DoubleEndedIterator<Item = (InstanceId, &Run)> {
        self.runs.of(env).filter(|(_, run)| run.is_of_deploy())
    }
}

/// Rejects a deploy that would need a run which it may not start.
pub(crate) fn check(
    state: &State,
    env: EnvId,
    (release, manifest): (ReleaseId, &Manifest),
    kind: DeployKind,
) -> Result<(), RunRefusal> {
    let Some(task) = state.unmigrated(env, release, manifest).first().copied() else { return Ok(()) };
    match (kind, state.runs.of(env).find(|(_, run)| run.is_unconfirmed())) {
        (DeployKind::Apply, Some((id, run))) => {
            Err(RunRefusal::Unconfirmed { task: run.of.name.clone(), run: id })
        }
        (DeployKind::Rollback, _) => {
            let release = state.releases.get(&release).map_or(0, |release| release.number);
            Err(RunRefusal::Unmigrated { task: task.clone(), release })
        }
        _ => Ok(()),
    }
}
