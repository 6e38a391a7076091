//! Schedules: which instants have come, and the alerts about them.
//!
//! Every instant is recorded in the log, as a run or as missed, and the next one is searched from that record. Of
//! several that have come, only the latest runs, and only within the task's `start_within`.

use super::{Cause, Run, Runs};
use crate::{alert_kinds::Alert, state::State};
use holdfast_types::{
    DeployId, EnvId, InstanceId, Name, Timestamp,
    manifest::{Schedule, Task},
    run::Outcome,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

/// The point up to which the instants of one schedule are recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The expression and the time zone.
    declared: (Option<String>, Option<String>),
    /// No instant up to this one gets another run.
    through: Timestamp,
    /// Later instants that ran while the log's time was ahead.
    ahead: BTreeSet<Timestamp>,
}

impl Cursor {
    /// The instants after a time that have no run.
    fn instants(&self, schedule: &Schedule, after: Timestamp) -> impl Iterator<Item = Timestamp> {
        let all = iter::successors(schedule.next(after), |instant| schedule.next(*instant));
        all.filter(|instant| !self.ahead.contains(instant))
    }
}

/// The instants of a task that have come and are not recorded.
pub(crate) struct Due {
    /// The first one that is too late, and the time until which all are.
    pub(crate) missed: Option<(Timestamp, Timestamp)>,
    /// The one to run.
    pub(crate) instant: Option<Timestamp>,
}

impl Runs {
    pub(super) fn advance_schedule(&mut self, env: EnvId, task: &Name, through: Timestamp) {
        if let Some(cursor) = self.history(env).cursors.get_mut(task) {
            cursor.through = cursor.through.max(through);
            cursor.ahead.retain(|instant| *instant > through);
        }
    }

    fn schedules(&self) -> Vec<(EnvId, Name)> {
        self.envs
            .iter()
            .flat_map(|(env, history)| history.cursors.keys().map(|task| (*env, task.clone())))
            .collect()
    }

    /// Lets no instant until this time run.
    pub(super) fn skip_to(&mut self, time: Timestamp) {
        for (env, task) in self.schedules() {
            self.advance_schedule(env, &task, time);
        }
    }

    /// The same for the schedules of one environment.
    pub(crate) fn skip_env_to(&mut self, env: EnvId, time: Timestamp) {
        for (_, task) in self.schedules().iter().filter(|(other, _)| *other == env) {
            self.advance_schedule(env, task, time);
        }
    }

    /// Continues schedules from a corrected time. Instants that ran too early do not run again.
    pub(super) fn set_back(&mut self, to: Timestamp) {
        for (env, task) in self.schedules() {
            let early = self.of(env).filter_map(|(_, run)| match run.of.cause {
                Cause::Schedule(_) if run.outcome() == Some(Outcome::Missed) => None,
                Cause::Schedule(instant) if run.of.name == task => Some(instant),
                _ => None,
            });
            let early: Vec<Timestamp> = early.filter(|instant| *instant > to).collect();
            let cursor = self.history(env).cursors.get_mut(&task).expect("it was just found");
            cursor.through = cursor.through.min(to);
            cursor.ahead.extend(early);
        }
    }
}

impl State {
    /// The tasks of the serving release whose schedule fires. A rehearsal and a stopped environment have none.
    pub(crate) fn scheduled(&self, env: EnvId) -> impl Iterator<Item = (&Name, &Task)> {
        let env = if self.volumes.is_rehearsal { None } else { self.envs.get(&env) };
        let release = env.and_then(|env| self.release_of(env.serving));
        let tasks = release.into_iter().flat_map(|release| &release.manifest.tasks);
        tasks.filter(move |(name, task)| {
            task.schedule.is_some() && env.is_some_and(|env| !env.holds_schedule(name))
        })
    }

    fn cursor(&self, env: EnvId, name: &Name) -> Option<(&Task, Schedule, &Cursor)> {
        let (_, task) = self.scheduled(env).find(|(other, _)| *other == name)?;
        Some((task, task.parsed_schedule()?, self.runs.envs.get(&env)?.cursors.get(name)?))
    }

    /// The first instant of a task that is not recorded.
    pub fn next_instant(&self, env: EnvId, task: &Name) -> Option<Timestamp> {
        let (_, schedule, cursor) = self.cursor(env, task)?;
        cursor.instants(&schedule, cursor.through).next()
    }

    /// What has to be recorded of a schedule; none if nothing.
    pub(crate) fn due(&self, env: EnvId, task: &Name, now: Timestamp) -> Option<Due> {
        let (task, schedule, cursor) = self.cursor(env, task)?;
        let first = cursor.instants(&schedule, cursor.through).next().filter(|first| *first <= now)?;
        // The search is bounded by `start_within`, however long the pause was.
        let mut through = cursor.through.max(now.minus(task.start_within()));
        let mut instant = None;
        for next in cursor.instants(&schedule, through).take_while(|next| *next <= now) {
            // Only the latest instant runs. The one before it is missed.
            if let Some(previous) = instant {
                through = previous;
            }
            instant = Some(next);
        }
        Some(Due { missed: (first <= through).then_some((first, through)), instant })
    }

    /// The scheduled run of a task that gets another attempt now.
    pub(crate) fn retry_due(&self, env: EnvId, task: &Name) -> Option<&Run> {
        let mut runs = self.runs.of(env).map(|(_, run)| run).filter(|run| run.of.name == *task);
        runs.rfind(|run| matches!(run.of.cause, Cause::Schedule(_)) && self.may_retry(run))
    }

    /// Begins the schedules of a deploy that has succeeded. One that is unchanged goes on where it was.
    pub(crate) fn take_schedules(&mut self, deploy: DeployId, now: Timestamp) {
        let Some(env) = self.deploys.get(&deploy).map(|deploy| deploy.env) else { return };
        let old = self.runs.envs.get(&env).map(|history| &history.cursors);

        let mut cursors = BTreeMap::new();
        for (name, task) in self.scheduled(env) {
            let mut cursor = old.and_then(|old| old.get(name)).cloned().unwrap_or_default();
            let declared = (task.schedule.clone(), task.timezone.clone());
            if cursor.declared != declared {
                cursor.declared = declared;
                cursor.through = cursor.through.max(now);
            }
            cursors.insert(name.clone(), cursor);
        }

        if old.is_some() || !cursors.is_empty() {
            self.runs.history(env).cursors = cursors;
        }
    }

    /// The tasks whose alert differs from [`Self::finding`].
    pub(crate) fn stale_alerts(&self, env: EnvId) -> BTreeSet<&Name> {
        let Some(history) = self.runs.envs.get(&env) else { return BTreeSet::new() };
        let tasks = history.cursors.keys().chain(history.alerts.keys());
        tasks
            .filter(|task| self.finding(env, task).map(|(alert, ..)| alert) != self.runs.alert(env, task))
            .collect()
    }

    /// The alert that a task deserves, with its run: for the last verdict on an instant, unless the task has succeeded since.
    pub(crate) fn finding(&self, env: EnvId, task: &Name) -> Option<(Alert, String, InstanceId)> {
        if !self.scheduled(env).any(|(name, _)| name == task) {
            return None;
        }

        let (id, run) = self
            .task_runs(env, task)
            .filter(|(_, run)| {
                run.outcome() == Some(Outcome::Succeeded) || self.is_last_scheduled_attempt(run)
            })
            .max_by_key(|(_, run)| run.ended.map(|(_, event)| event))?;
        let end = run.end.as_ref()?;

        let (alert, what) = match end.outcome {
            Outcome::Succeeded => return None,
            Outcome::Failed => (Alert::TaskFailed, "failed"),
            Outcome::Unknown => (Alert::TaskUnknown, "has an unknown outcome"),
            Outcome::Missed => (Alert::TaskMissed, "was missed"),
        };
        let run = if end.outcome == Outcome::Unknown { id.to_string() } else { id.short() };
        let text = format!("task {task} of {} {what}: {} (run {run})", self.env_label(env), end.detail);
        Some((alert, text, id))
    }

    /// The runs of a task, without those that have a command of their own.
    fn task_runs(&self, env: EnvId, task: &Name) -> impl Iterator<Item = (InstanceId, &Run)> {
        self.runs.of(env).filter(move |(_, run)| run.of.name == *task && run.of.command.is_empty())
    }

    /// Whether a run is of a schedule, and its instant neither has nor gets a further attempt.
    fn is_last_scheduled_attempt(&self, run: &Run) -> bool {
        if !matches!(run.of.cause, Cause::Schedule(_)) || self.may_retry(run) {
            return false;
        }
        let mut runs = self.task_runs(run.of.env, &run.of.name);
        !runs.any(|(_, other)| other.of.cause == run.of.cause && other.of.attempt > run.of.attempt)
    }
}
