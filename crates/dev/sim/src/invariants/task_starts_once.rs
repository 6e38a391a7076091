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
    required_migrations: BTreeMap<InstanceId, Vec<(EnvId, ReleaseId, Name)>>,
    started: Vec<InstanceId>,
    /// What operators have confirmed.
    pub confirmed_outcomes: BTreeMap<InstanceId, Outcome>,
    /// Instances on hosts that were correctly confirmed as off.
    pub on_lost_hosts: BTreeSet<InstanceId>,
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
    /// Records what later checks need to know about an instance that was just placed.
    pub(crate) fn record_placement(&mut self, state: &State, id: InstanceId) {
        let instance = &state.instances[&id];
        let tasks = state.releases[&instance.release].manifest.tasks.iter();
        let mut migrations = tasks.filter(|(_, task)| task.when == Some(When::Deploy)).map(|(name, _)| name);

        let Some(run) = state.runs.get(id) else {
            // An instance without a run is a replica of a process. It must wait for the release's migrations, unless
            // the process is unchanged: a replica from another deploy already matches what this deploy would place.
            let is_unchanged = state.replicas_of(instance.env).any(|(_, other)| {
                other.process == instance.process
                    && other.deploy != instance.deploy
                    && state.is_as_of(other, instance.deploy)
            });
            if !is_unchanged {
                let needs = migrations.map(|name| (instance.env, instance.release, name.clone())).collect();
                self.required_migrations.insert(id, needs);
            }
            return;
        };

        // This is a run of a task.
        let run = &run.of;
        if migrations.any(|name| *name == run.name) {
            self.migrations.insert(id);
        }

        // Remember a scheduled run that must not be retried. Attempts count from 1, so the last one is `retries + 1`.
        let task = state.releases[&instance.release].manifest.tasks.get(&run.name);
        let is_scheduled = matches!(run.cause, Cause::Schedule(_));
        let is_last_attempt = task.is_some_and(|task| run.attempt > task.retries);
        if is_scheduled && is_last_attempt {
            self.last_attempts.insert(id);
        }
        self.runs.insert(id, run.clone());
    }

    /// Checks that an instance which a machine has just started does not repeat a task, and does not start too early.
    pub(crate) fn check(&mut self, machines: &[Machine], id: InstanceId) -> Result<(), Violation> {
        self.check_migrations_succeeded(machines, id)?;
        let Some(run) = self.runs.get(&id) else { return Ok(()) };

        // A user may confirm the outcome of a run on a lost host. If that run still starts after its replacement, it does
        // not count as a repetition.
        let is_written_off = self.confirmed_outcomes.contains_key(&id) && self.on_lost_hosts.contains(&id);

        // An instance starts only once. Another run for the same cause may start only as a permitted retry.
        for earlier in &self.started {
            let is_same_instance = *earlier == id;
            let is_retry = !is_written_off && is_same_cause(&self.runs[earlier], run);
            let is_forbidden_retry = is_retry && !self.may_retry(machines, *earlier);
            if is_same_instance || is_forbidden_retry {
                return broken(format!(
                    "{id} starts {} for the cause of {earlier}, which has not failed or has no retry left",
                    run.name
                ));
            }
        }

        // An environment runs only one migration at a time.
        if self.is_counted_migration(id) {
            for other in machines.iter().flat_map(|machine| machine.processes.keys()) {
                if *other != id && self.is_counted_migration(*other) && self.runs[other].env == run.env {
                    return broken(format!("the migrations {other} and {id} run at once"));
                }
            }
        }

        self.started.push(id);
        Ok(())
    }

    fn check_migrations_succeeded(&self, machines: &[Machine], id: InstanceId) -> Result<(), Violation> {
        let Some(needs) = self.required_migrations.get(&id) else { return Ok(()) };
        for (env, release, task) in needs {
            let mut attempts = self
                .runs
                .iter()
                .filter(|(_, run)| run.env == *env && run.release == *release && run.name == *task);
            if !attempts.any(|(run, _)| self.has_ended_as(machines, *run, Outcome::Succeeded)) {
                return broken(format!("{id} starts before {task} has succeeded for its release"));
            }
        }
        Ok(())
    }

    /// Whether a run has really had this outcome, or an operator has confirmed that.
    fn has_ended_as(&self, machines: &[Machine], run: InstanceId, outcome: Outcome) -> bool {
        self.confirmed_outcomes.get(&run) == Some(&outcome)
            || machines.iter().any(|machine| machine.runs.get(&run) == Some(&Some(outcome)))
    }

    fn may_retry(&self, machines: &[Machine], run: InstanceId) -> bool {
        self.has_ended_as(machines, run, Outcome::Failed) && !self.last_attempts.contains(&run)
    }

    /// Whether an instance is a migration, on a host that was not confirmed as lost.
    fn is_counted_migration(&self, id: InstanceId) -> bool {
        self.migrations.contains(&id) && !self.on_lost_hosts.contains(&id)
    }
}

fn broken(what: String) -> Result<(), Violation> {
    Err(Violation::new(NAME, what))
}
