//! The runs of each environment, and what events do to them.

use super::{Cause, NewRun, RunEvent, schedule::Cursor};
use crate::{
    alert_kinds::Alert,
    event::{Actor, DeployKind, Envelope, Event, Subject},
    state::State,
};
use holdfast_types::{
    EnvId, EventId, InstanceId, Name, NodeId, ReleaseId, Timestamp,
    manifest::{Process, Task, When},
    plan::{Change, InstanceSpec},
    run::{Outcome, RunEnd, RunSpec},
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
    sync::Arc,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    #[serde(with = "crate::codec::as_text")]
    pub of: NewRun,
    /// Who has asked for it. That is the system for the runs of deploys and schedules.
    pub by: Actor,
    pub created: Timestamp,
    pub node: Option<NodeId>,
    /// The time at which the agent reported the start.
    pub started: Option<Timestamp>,
    /// The reason why the run must not start any more.
    pub withdrawn: Option<String>,
    pub end: Option<RunEnd>,
    /// When it got that verdict, and by which event.
    pub ended: Option<(Timestamp, EventId)>,
    /// A later run or a new apply has taken its place: it is not retried, and fails no deploy.
    pub(super) is_replaced: bool,
    /// For a build that has its host: the authors whose variables and secrets it may get.
    pub value_authors: BTreeSet<Actor>,
    /// The number of events about this run so far.
    pub sequence: u64,
}

impl Run {
    /// The verdict on the run, if it has one.
    pub fn outcome(&self) -> Option<Outcome> {
        self.end.as_ref().map(|end| end.outcome)
    }

    /// Whether it waits for a node.
    pub const fn is_pending(&self) -> bool {
        self.node.is_none() && self.end.is_none()
    }

    /// Whether its program may still be started.
    pub const fn may_start(&self) -> bool {
        self.started.is_none() && self.withdrawn.is_none() && self.end.is_none()
    }

    /// The environment that it runs in.
    pub(crate) const fn env(&self) -> EnvId {
        self.of.env
    }

    /// Whether it builds images, instead of running a task or a command.
    pub(crate) const fn is_build(&self) -> bool {
        self.of.build.is_some()
    }

    /// Whether it is a build that has neither ended nor been told to.
    pub(crate) const fn is_open_build(&self) -> bool {
        self.of.build.is_some() && self.withdrawn.is_none() && self.end.is_none()
    }

    /// Whether both are of one name, and have the same kind of cause.
    pub(super) fn has_same_name_and_cause(&self, other: &NewRun) -> bool {
        self.of.name == other.name && discriminant(&self.of.cause) == discriminant(&other.cause)
    }

    /// Adapts the instance specification of a task or process for this one-off run.
    pub(crate) fn adapt_spec(&self, spec: &mut InstanceSpec) {
        let settings = &self.of;
        spec.run = Some(RunSpec {
            timeout: settings.timeout,
            may_start: self.may_start(),
            attached: settings.attached,
            builds_for: if self.is_build() { Some(self.env()) } else { None },
        });

        // A run serves no traffic, so it has no ports and no health check.
        spec.ports.clear();
        spec.routed.clear();
        spec.health = None;
        spec.stable = None;

        if settings.command.is_empty() {
            return;
        }

        // In an instance with secrets, references to them are expanded in its command. Escape the user's command, so
        // that no part of it is taken for such a reference.
        let mut words = settings.command.clone();
        if !spec.secret_names.is_empty() {
            for word in &mut words {
                *word = holdfast_types::secret_reference::escape(word);
            }
        }

        // Pass the words as arguments to the image's entry point, unless the user skips it. If the manifest overrides the
        // entry point, replace that override instead.
        if spec.command.is_empty() && !settings.skips_entrypoint {
            spec.args = words;
        } else {
            spec.command = words;
            spec.args = Vec::new();
        }
    }
}

/// What is remembered of the tasks of one environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The runs are ordered oldest first.
    pub(super) runs: Vec<InstanceId>,
    /// The tasks with `when = "deploy"` that have succeeded, by release.
    pub(super) migrated: OrdSet<(ReleaseId, Name)>,
    /// How far each schedule of the serving release is recorded.
    pub(super) cursors: BTreeMap<Name, Cursor>,
    /// The raised alert of each task.
    pub(super) alerts: BTreeMap<Name, Alert>,
}

/// All runs that have not ended, and the latest that have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    pub(super) all: OrdMap<InstanceId, Arc<Run>>,
    pub(super) envs: OrdMap<EnvId, Arc<History>>,
}

impl Runs {
    /// A run by its id, which is that of its instance.
    pub fn get(&self, id: InstanceId) -> Option<&Run> {
        self.all.get(&id).map(Arc::as_ref)
    }

    /// The runs of an environment, oldest first.
    pub fn of(&self, env: EnvId) -> impl DoubleEndedIterator<Item = (InstanceId, &Run)> {
        let ids = self.envs.get(&env).into_iter().flat_map(|history| &history.runs);
        ids.filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// The tasks and commands that an actor has started, and that still run.
    pub(crate) fn running_for(&self, actor: Actor) -> Vec<InstanceId> {
        let mut running = Vec::new();
        for (id, run) in &self.all {
            if run.by == actor && run.of.build.is_none() && run.started.is_some() && run.end.is_none() {
                running.push(*id);
            }
        }
        running
    }

    /// The raised alert of a task.
    pub fn alert(&self, env: EnvId, task: &Name) -> Option<Alert> {
        self.envs.get(&env)?.alerts.get(task).copied()
    }

    /// Whether a task of any environment has this alert.
    pub(crate) fn is_raised(&self, alert: Alert) -> bool {
        self.envs.values().any(|history| history.alerts.values().any(|raised| *raised == alert))
    }

    pub(crate) fn forget_env(&mut self, env: EnvId) {
        for id in self.envs.remove(&env).iter().flat_map(|history| &history.runs) {
            self.all.remove(id);
        }
    }

    /// Forgets the results of the migrations of all other releases of an environment.
    pub(crate) fn keep_migrations_of(&mut self, env: EnvId, releases: &BTreeSet<ReleaseId>) {
        let Some(history) = self.envs.get_mut(&env).map(Arc::make_mut) else { return };
        let kept = history.migrated.iter().filter(|(release, _)| releases.contains(release));
        history.migrated = kept.cloned().collect();
    }

    fn edit(&mut self, id: InstanceId) -> Option<&mut Run> {
        self.all.get_mut(&id).map(Arc::make_mut)
    }

    pub(super) fn history(&mut self, env: EnvId) -> &mut History {
        Arc::make_mut(self.envs.entry(env).or_default())
    }

    fn mark_replaced(&mut self, env: EnvId, is_replaced: impl Fn(&Run) -> bool) {
        let ids = self.of(env).filter(|(_, run)| !run.is_replaced && is_replaced(run));
        for id in ids.map(|(id, _)| id).collect::<Vec<_>>() {
            self.edit(id).expect("it was just found").is_replaced = true;
        }
    }
}

impl State {
    /// What a run's release declares under its name, or what stands for that in a build.
    pub fn workload_of(&self, run: &Run) -> Option<Cow<'_, Process>> {
        match &run.of.build {
            Some(build) => Some(Cow::Owned(build.workload())),
            None => self.releases.get(&run.of.release)?.manifest.workload(&run.of.name).map(Cow::Borrowed),
        }
    }

    /// The task of a run; none if it runs another command.
    pub(crate) fn task_of(&self, run: &Run) -> Option<&Task> {
        if !run.of.command.is_empty() {
            return None;
        }
        self.releases.get(&run.of.release)?.manifest.tasks.get(&run.of.name)
    }

    /// Whether a run is of a task with `when = "deploy"`, whatever its cause.
    pub(crate) fn is_migration(&self, run: &Run) -> bool {
        self.task_of(run).is_some_and(|task| task.when == Some(When::Deploy))
    }

    /// Whether the program of a run may be running now, or start later.
    pub fn is_open(&self, id: InstanceId, run: &Run) -> bool {
        run.is_pending() || self.instances.get(&id).is_some_and(|instance| self.may_run(instance))
    }

    /// Whether a run has failed, and its task asks for another attempt.
    pub(crate) fn may_retry(&self, run: &Run) -> bool {
        run.outcome() == Some(Outcome::Failed)
            && run.of.cause != Cause::Request
            && run.withdrawn.is_none()
            && !run.is_replaced
            && self.task_of(run).is_some_and(|task| run.of.attempt <= task.retries)
    }

    /// Applies an event about a one-off run, or about the alert of a scheduled task.
    pub(crate) fn apply_run(&mut self, envelope: &Envelope, event: &RunEvent) {
        match event {
            RunEvent::Created { run, new } => {
                // The new run supersedes earlier runs of the same kind, so those are no longer retried.
                self.runs.mark_replaced(new.env, |earlier| earlier.has_same_name_and_cause(new));
                self.add_run(envelope, *run, new);

                // Move the task's schedule past this time, unless the run is only a retry.
                if let Cause::Schedule(instant) = new.cause
                    && new.attempt == 1
                {
                    self.runs.advance_schedule(new.env, &new.name, instant);
                }
            }
            RunEvent::Missed { run, new, through, why } => {
                self.add_run(envelope, *run, new);
                self.runs.advance_schedule(new.env, &new.name, *through);
                self.end_run(envelope, *run, RunEnd::new(Outcome::Missed, why));
            }
            RunEvent::Withdrawn { run: id, why } => {
                let Some(run) = self.runs.edit(*id) else { return };
                run.withdrawn = Some(why.clone());
                if run.is_pending() {
                    self.end_run(envelope, *id, RunEnd::new(Outcome::Failed, format!("not started: {why}")));
                }
                self.touch_run(envelope, *id);
            }
            RunEvent::Limited { run: id, limits } => {
                let value_authors = self.authors_for_build(*id);
                let Some(run) = self.runs.edit(*id) else { return };
                run.value_authors = value_authors;
                let settings = &mut run.of;
                settings.timeout = limits.timeout;
                if let Some(build) = &mut settings.build {
                    build.memory = limits.memory;
                }
            }
            RunEvent::Judged { run, end } => self.end_run(envelope, *run, end.clone()),
            RunEvent::AlertRaised { env, task, alert, .. } => {
                self.runs.history(*env).alerts.insert(task.clone(), *alert);
                self.with_env(*env, envelope, |env| env.sequence = envelope.sequence);
            }
            RunEvent::AlertCleared { env, task } => {
                self.runs.history(*env).alerts.remove(task);
                self.with_env(*env, envelope, |env| env.sequence = envelope.sequence);
            }
        }
    }

    /// Notes what another event means to runs. Called after the event is applied.
    pub(crate) fn follow_runs(&mut self, envelope: &Envelope) {
        if let Subject::Instance(id) = envelope.event.subject()
            && let Some(run) = self.runs.edit(id)
        {
            run.sequence = envelope.sequence;
            if let Event::InstanceAllocated { node, release, .. } = envelope.event {
                run.node = Some(node);
                run.of.release = release;
            }
        }

        match envelope.event {
            Event::DeployStarted { env, kind: DeployKind::Apply, .. } => {
                // An apply lets the failed tasks of earlier deploys run again.
                self.runs
                    .mark_replaced(env, |run| run.is_of_deploy() && run.outcome() == Some(Outcome::Failed));
            }
            Event::DeploySucceeded { deploy } => self.take_schedules(deploy, envelope.at),
            Event::ClockCorrected { to, .. } => self.correct_runs(to),
            Event::ClusterAdopted { .. } => self.doubt_runs(envelope),
            _ => {}
        }
    }

    /// Applies an agent's report to a run. Returns whether the report is also to be applied to the run's instance.
    pub(crate) fn apply_run_change(&mut self, envelope: &Envelope, id: InstanceId, change: &Change) -> bool {
        // Once the instance has stopped, ignore all reports except `Collected`, which says that it was cleaned up.
        let is_collected = *change == Change::Collected;
        let has_stopped = self.instances.get(&id).is_none_or(|instance| !instance.holds_memory());
        if has_stopped {
            return is_collected;
        }
        let Some(run) = self.runs.edit(id) else { return is_collected };

        let end = match change {
            Change::Preparing | Change::Waiting { .. } => return true,
            // A run never becomes ready, and is never restarted.
            Change::Ready
            | Change::Unready { .. }
            | Change::Crashed { .. }
            | Change::Restarting
            | Change::Finished
            | Change::Wrote(_) => return false,
            Change::Booting => {
                run.started.get_or_insert(envelope.at);
                self.touch_run(envelope, id);
                return true;
            }
            Change::Ended(end) => end.clone(),
            Change::Failed { reason, detail } => {
                RunEnd::new(Outcome::Failed, format!("not started: {reason}: {detail}"))
            }
            Change::Stopped | Change::Collected if run.started.is_some() => {
                RunEnd::new(Outcome::Unknown, "its node does not know how it ended")
            }
            Change::Stopped | Change::Collected => {
                let why = run.withdrawn.as_deref().unwrap_or("its node was silent");
                RunEnd::new(Outcome::Failed, format!("not started: {why}"))
            }
        };

        self.end_run(envelope, id, end);
        self.stop_instance(envelope, id);

        // The instance is now stopped, so the report has nothing to add unless the instance was also cleaned up.
        is_collected
    }

    /// Notes that the instance of a run is forgotten. If its node was removed, nothing will tell how it ended.
    pub(crate) fn lose_run(&mut self, envelope: &Envelope, id: InstanceId) {
        if self.runs.get(id).is_some_and(|run| run.end.is_none()) {
            self.end_run(envelope, id, RunEnd::new(Outcome::Unknown, "its node was removed"));
        }
    }

    fn add_run(&mut self, envelope: &Envelope, id: InstanceId, new: &NewRun) {
        let run = Run {
            of: new.clone(),
            by: envelope.actor,
            created: envelope.at,
            node: None,
            started: None,
            withdrawn: None,
            end: None,
            ended: None,
            is_replaced: false,
            value_authors: BTreeSet::new(),
            sequence: envelope.sequence,
        };
        self.prune_runs(new);
        self.runs.all.insert(id, Arc::new(run));
        self.runs.history(new.env).runs.push(id);
        self.touch_env(new.env, envelope);
    }

    /// Records how a run has ended. An unknown outcome never replaces a known one.
    fn end_run(&mut self, envelope: &Envelope, id: InstanceId, end: RunEnd) {
        let Some(before) = self.runs.all.get(&id).cloned() else { return };
        let was_known = before.outcome().is_some_and(|outcome| outcome != Outcome::Unknown);
        if end.outcome == Outcome::Unknown && was_known {
            return;
        }

        let NewRun { env, name, release, cause, .. } = &before.of;
        if *cause == Cause::Deploy && end.outcome == Outcome::Succeeded {
            self.runs.history(*env).migrated.insert((*release, name.clone()));
        }

        if !was_known && self.is_migration(&before) {
            self.extend_deadline_by_run(&before, envelope.at);
        }

        let run = self.runs.edit(id).expect("it was just found");
        run.end = Some(end);
        run.ended = Some((envelope.at, envelope.id));
        self.touch_run(envelope, id);
    }

    /// Gives the deploy under way the time back that a migration has taken. A migration has its own timeout.
    fn extend_deadline_by_run(&mut self, run: &Run, now: Timestamp) {
        let Some(started) = run.started else { return };
        let Some(rolling) = self.envs.get(&run.of.env).and_then(|env| env.rolling) else { return };
        let Some(deploy) = self.deploys.get_mut(&rolling).map(Arc::make_mut) else { return };

        // If the run has ended once with an unknown outcome, the time until then was given back already.
        let mut since = started.max(deploy.started);
        if let Some((earlier_end, _)) = run.ended {
            since = since.max(earlier_end);
        }
        deploy.deadline = deploy.deadline.plus(now.since(since));
    }

    fn touch_run(&mut self, envelope: &Envelope, id: InstanceId) {
        let Some((env, node)) = self.runs.get(id).map(|run| (run.of.env, run.node)) else { return };
        self.touch_env(env, envelope);
        if let Some(node) = node
            && self.instances.contains_key(&id)
        {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Measures waits that began after the corrected time from that time.
    fn correct_runs(&mut self, to: Timestamp) {
        let late = self.runs.all.iter().filter(|(_, run)| run.created.max(run.started.unwrap_or(to)) > to);
        for id in late.filter(|(_, run)| run.end.is_none()).map(|(id, _)| *id).collect::<Vec<_>>() {
            let run = self.runs.edit(id).expect("it was just found");
            run.created = run.created.min(to);
            run.started = run.started.min(Some(to));
        }
        self.runs.set_back(to);
    }

    /// After a restore, the log that was lost may have started every open run, and any instant until now.
    fn doubt_runs(&mut self, envelope: &Envelope) {
        let open = self.runs.all.iter().filter(|(id, run)| run.end.is_none() || self.is_open(**id, run));
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            let why = "the log was restored, and it may have run before that";
            self.end_run(envelope, id, RunEnd::new(Outcome::Unknown, why));
            self.runs.edit(id).expect("it was just found").started.get_or_insert(envelope.at);
        }
        self.runs.skip_to(envelope.at);
    }
}
