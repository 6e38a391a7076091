//! `task_starts_once`: a task starts again for one cause (a release, an instant, a request) only after it has really
//! failed for it, and for an instant only as often as `retries` allows. No two migrations of an environment run at
//! once, and no process that a release changes starts before the migration of that release has really succeeded.
//!
//! Exceptions: a run counts as what an operator has confirmed about it, and a migration on a host that was confirmed as
//! lost may start late, or run beside another, if that host is switched on again.

use crate::{Violation, machine::Machine};
use holdfast_domain::{
    State,
    runs::{Cause, NewRun},
};
use holdfast_types::{EnvId, InstanceId, Name, ReleaseId, manifest::When, run::Outcome};
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "task_starts_once";

/// What was placed and started, which the control plane forgets.
#[derive(Default)]
pub(crate) struct Starts {
    runs: BTreeMap<InstanceId, NewRun>,
    migrations: BTreeSet<InstanceId>,
    /// Scheduled runs after which no retry is left.
    last_attempts: BTreeSet<InstanceId>,
    /// The migrations that each instance of a process needs.
    needs: BTreeMap<InstanceId, Vec<(EnvId, ReleaseId, Name)>>,
    started: Vec<InstanceId>,
    /// What operators have confirmed.
    pub confirmed: BTreeMap<InstanceId, Outcome>,
    /// Instances on hosts that were correctly confirmed as off.
    pub written_off: BTreeSet<InstanceId>,
}

fn is_same_cause(one: &NewRun, other: &NewRun) -> bool {
    (one.env, &one.name, one.cause) == (other.env, &other.name, other.cause)
        && match one.cause {
            Cause::Deploy => one.release == other.release,
            Cause::Schedule(_) => true,
            Cause::Request => false,
        }
}

impl Starts {
    /// Notes an instance that was just placed.
    pub(crate) fn place(&mut self, state: &State, id: InstanceId) {
        let instance = &state.instances[&id];
        let tasks = state.releases[&instance.release].manifest.tasks.iter();
        let mut migrations = tasks.filter(|(_, task)| task.when == Some(When::Deploy)).map(|(name, _)| name);
        let Some(run) = state.runs.get(id) else {
            let others = state.replicas_of(instance.env).map(|(_, other)| other);
            let mut earlier =
                others.filter(|it| it.process == instance.process && it.deploy != instance.deploy);
            if earlier.any(|it| state.is_as_of(it, instance.deploy)) {
                return;
            }
            self.needs
                .insert(id, migrations.map(|it| (instance.env, instance.release, it.clone())).collect());
            return;
        };
        if migrations.any(|name| *name == run.of.name) {
            self.migrations.insert(id);
        }
        let task = state.releases[&instance.release].manifest.tasks.get(&run.of.name);
        if matches!(run.of.cause, Cause::Schedule(_))
            && task.is_some_and(|task| run.of.attempt > task.retries)
        {
            self.last_attempts.insert(id);
        }
        self.runs.insert(id, run.of.clone());
    }

    /// Checks an instance that a machine has just started, regardless of the control plane's state.
    pub(crate) fn check(&mut self, machines: &[Machine], id: InstanceId) -> Result<(), Violation> {
        let wrong = |what: String| Err(Violation::new(NAME, what));
        let is = |run: &InstanceId, outcome: Outcome| {
            self.confirmed.get(run) == Some(&outcome)
                || machines.iter().any(|machine| machine.runs.get(run) == Some(&Some(outcome)))
        };
        for (env, release, task) in self.needs.get(&id).into_iter().flatten() {
            let is_for = |of: &NewRun| (of.env, of.release, &of.name) == (*env, *release, task);
            if !self.runs.iter().any(|(run, of)| is_for(of) && is(run, Outcome::Succeeded)) {
                return wrong(format!("{id} starts before {task} has succeeded for its release"));
            }
        }
        let Some(run) = self.runs.get(&id) else { return Ok(()) };
        let is_late = self.confirmed.contains_key(&id) && self.written_off.contains(&id);
        let is_excused =
            |it: &InstanceId| is_late || (is(it, Outcome::Failed) && !self.last_attempts.contains(it));
        let is_repeated =
            |it: &&InstanceId| **it == id || (is_same_cause(&self.runs[*it], run) && !is_excused(it));
        if let Some(earlier) = self.started.iter().find(is_repeated) {
            return wrong(format!(
                "{id} starts {} for the cause of {earlier}, which has not failed or has no retry left",
                run.name
            ));
        }
        let counts = |it: &InstanceId| self.migrations.contains(it) && !self.written_off.contains(it);
        let mut running = machines.iter().flat_map(|machine| machine.processes.keys());
        if counts(&id)
            && let Some(other) = running.find(|it| **it != id && counts(it) && self.runs[*it].env == run.env)
        {
            return wrong(format!("the migrations {other} and {id} run at once"));
        }
        self.started.push(id);
        Ok(())
    }
}
