//! Stops and starts environments and processes, and pauses schedules (docs/internals/deploys.md).
//!
//! A stop is recorded beside the scale and never changes it, so a start brings back the earlier number of instances.
//!
//! Invariant: only a start ends a stop. A deploy of a stopped process changes its release and places no instance.

use crate::{
    decide::{Context, Decision, Rejection, applied, conflict, done, missing},
    environments::find_env,
    event::{Envelope, Event, Subject},
    placement::spare_host::{self, Demand},
    runs::RunRefusal,
    state::{Environment, State},
};
use holdfast_types::{EnvId, Name, ReleaseId, manifest::Manifest};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What users have stopped of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stopped {
    /// These processes are stopped. Schedules fire.
    Processes(BTreeSet<Name>),
    /// The environment was stopped, also with processes that later releases add, and no schedule fires.
    Environment {
        /// The processes that were started by name since then.
        started: BTreeSet<Name>,
    },
}

impl Default for Stopped {
    /// Nothing is stopped.
    fn default() -> Self {
        Self::Processes(BTreeSet::new())
    }
}

impl Stopped {
    /// Whether a process is stopped.
    pub fn contains(&self, process: &Name) -> bool {
        match self {
            Self::Processes(stopped) => stopped.contains(process),
            Self::Environment { started } => !started.contains(process),
        }
    }

    /// Whether the environment is stopped, and none of its processes was started since.
    pub fn is_everything(&self) -> bool {
        matches!(self, Self::Environment { started } if started.is_empty())
    }

    /// Numbers of instances by process, with 0 for each process that is stopped.
    pub fn limit(&self, mut counts: BTreeMap<Name, u32>) -> BTreeMap<Name, u32> {
        for (process, count) in &mut counts {
            if self.contains(process) {
                *count = 0;
            }
        }
        counts
    }

    /// Stops these processes, or the environment if there are none.
    fn stop(&mut self, processes: &BTreeSet<Name>) {
        if processes.is_empty() {
            *self = Self::Environment { started: BTreeSet::new() };
            return;
        }
        match self {
            Self::Processes(stopped) => stopped.extend(processes.iter().cloned()),
            Self::Environment { started } => started.retain(|name| !processes.contains(name)),
        }
    }

    /// Starts these processes, or everything if there are none.
    fn start(&mut self, processes: &BTreeSet<Name>) {
        if processes.is_empty() {
            *self = Self::default();
            return;
        }
        match self {
            Self::Processes(stopped) => stopped.retain(|name| !processes.contains(name)),
            Self::Environment { started } => started.extend(processes.iter().cloned()),
        }
    }
}

/// Events of stops. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopEvent {
    /// These processes were stopped, or the whole environment if there are none.
    Stopped { env: EnvId, processes: BTreeSet<Name> },
    /// These processes were started, or the whole environment if there are none.
    Started { env: EnvId, processes: BTreeSet<Name> },
    /// The schedule of a task does not fire until it is resumed.
    SchedulePaused { env: EnvId, task: Name },
    /// The schedule of a task goes on with its next instant.
    ScheduleResumed { env: EnvId, task: Name },
}

impl StopEvent {
    /// Whether the event leads to new instances.
    pub(crate) const fn is_start(&self) -> bool {
        matches!(self, Self::Started { .. })
    }

    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Stopped { env, .. } => ("environment.stopped", Subject::Environment(*env)),
            Self::Started { env, .. } => ("environment.started", Subject::Environment(*env)),
            Self::SchedulePaused { env, .. } => ("schedule.paused", Subject::Environment(*env)),
            Self::ScheduleResumed { env, .. } => ("schedule.resumed", Subject::Environment(*env)),
        }
    }
}

impl Environment {
    /// Whether the schedule of a task does not fire, because it is paused or the environment is stopped.
    pub fn holds_schedule(&self, task: &Name) -> bool {
        matches!(self.stopped, Stopped::Environment { .. }) || self.paused_schedules.contains(task)
    }

    /// Forgets the stops and pauses of what a manifest does not declare, so that the manifest bounds their number.
    pub(super) fn forget_undeclared(&mut self, manifest: &Manifest) {
        let (Stopped::Processes(names) | Stopped::Environment { started: names }) = &mut self.stopped;
        names.retain(|name| manifest.processes.contains_key(name));
        self.paused_schedules.retain(|name| has_schedule(manifest, name));
    }
}

impl State {
    /// The command that starts an environment, or only these processes of it.
    pub fn start_command(&self, env: EnvId, processes: &[&Name]) -> String {
        let label = self.env_label(env);
        let (app, env) = label.split_once('/').unwrap_or((&label, ""));
        let mut words = vec!["holdfast", "start"];
        words.extend(processes.iter().map(|name| name.as_str()));
        words.extend(["--app", app, "--env", env]);
        words.join(" ")
    }

    /// Notes that other processes of an environment are stopped. Edges know that of each route.
    pub(super) fn touch_stopped_routes(&mut self, envelope: &Envelope, env: EnvId) {
        if self.routes_of(env).next().is_some() {
            self.edge_generation = self.generation_of(envelope.id);
        }
    }

    pub(super) fn apply_stop(&mut self, envelope: &Envelope, id: EnvId, event: &StopEvent) {
        let mut serving = None;
        self.with_env(id, envelope, |env| {
            match event {
                StopEvent::Stopped { processes, .. } => env.stopped.stop(processes),
                StopEvent::Started { processes, .. } => env.stopped.start(processes),
                StopEvent::SchedulePaused { task, .. } => {
                    env.paused_schedules.insert(task.clone());
                }
                StopEvent::ScheduleResumed { task, .. } => {
                    env.paused_schedules.remove(task);
                }
            }
            env.sequence = envelope.sequence;
            serving = env.serving;
        });
        if matches!(event, StopEvent::Stopped { .. } | StopEvent::Started { .. }) {
            self.touch_stopped_routes(envelope, id);
        }
        // A schedule that is held loses its cursor and later begins anew, so it has missed nothing in between.
        if let Some(deploy) = serving {
            self.take_schedules(deploy, envelope.at);
        }
    }
}

/// Stops processes, or the whole environment if none is named.
pub(super) fn stop(state: &State, id: EnvId, processes: &BTreeSet<Name>) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    check_processes(manifest_of(state, id, env, "stop")?, processes)?;
    let mut after = env.stopped.clone();
    after.stop(processes);
    let subject = subject_text(state, id, processes);
    let decision = if after == env.stopped {
        done(Vec::new(), format!("already stopped: {subject}"))
    } else {
        let event = StopEvent::Stopped { env: id, processes: processes.clone() };
        done(vec![Event::Stop(event)], format!("stopped {subject}"))
    };
    Ok(decision.with_env(env.app, id))
}

/// Starts the given stopped processes, or the whole environment if `processes` is empty.
pub(super) fn start(
    state: &State,
    id: EnvId,
    processes: &BTreeSet<Name>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let manifest = manifest_of(state, id, env, "start")?;
    check_processes(manifest, processes)?;

    let mut stopped_after = env.stopped.clone();
    stopped_after.start(processes);

    // If the environment was stopped as a whole and no process remains stopped, the whole environment starts, so that
    // its scheduled tasks run again. The event expresses that with an empty list of processes.
    let mut names_in_event = processes.clone();
    let are_all_started = manifest.processes.keys().all(|name| !stopped_after.contains(name));
    if are_all_started {
        stopped_after = Stopped::default();
        if matches!(env.stopped, Stopped::Environment { .. }) {
            names_in_event.clear();
        }
    }

    let mut events = Vec::new();
    if stopped_after != env.stopped {
        events.push(Event::Stop(StopEvent::Started { env: id, processes: names_in_event }));
    }

    // Restore the manifest's replica count for selected processes that are scaled to 0. If no process was named, do
    // this only when all of them are at 0.
    let scale = state.scale_of(env);
    let has_no_instances = scale.values().all(|count| *count == 0);
    for (name, process) in &manifest.processes {
        let is_selected = processes.contains(name) || (processes.is_empty() && has_no_instances);
        if is_selected && scale.get(name) == Some(&0) {
            events.push(Event::ScaleSet { env: id, process: name.clone(), replicas: process.replicas });
        }
    }

    let subject = subject_text(state, id, processes);
    if events.is_empty() {
        return Ok(done(events, format!("already started: {subject}")).with_env(env.app, id));
    }

    // The instances that start must leave enough room for the processes that ask for a spare host.
    let new_state = applied(state, &events, context);
    if let Some(new_demand) = new_state.newest_demand(id) {
        spare_host::check(state, id, Demand { manifest, counts: new_demand.counts })?;
    }
    Ok(done(events, format!("started {subject}")).with_env(env.app, id))
}

/// Pauses the schedule of a task.
pub(super) fn pause_schedule(state: &State, id: EnvId, task: &Name) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    check_schedule(state, id, env, task)?;
    let decision = if env.paused_schedules.contains(task) {
        done(Vec::new(), format!("the schedule of {task} is already paused"))
    } else {
        let event = StopEvent::SchedulePaused { env: id, task: task.clone() };
        done(vec![Event::Stop(event)], format!("paused the schedule of {task}"))
    };
    Ok(decision.with_env(env.app, id))
}

/// Resumes the schedule of a task.
pub(super) fn resume_schedule(state: &State, id: EnvId, task: &Name) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let decision = if env.paused_schedules.contains(task) {
        let event = StopEvent::ScheduleResumed { env: id, task: task.clone() };
        done(vec![Event::Stop(event)], format!("resumed the schedule of {task}"))
    } else {
        check_schedule(state, id, env, task)?;
        check_not_stopped(state, id, "fire its schedules")?;
        done(Vec::new(), format!("the schedule of {task} is not paused"))
    };
    Ok(decision.with_env(env.app, id))
}

/// Rejects an action if the whole environment is stopped. `cannot` names the action.
pub(super) fn check_not_stopped(state: &State, id: EnvId, cannot: &str) -> Result<(), RunRefusal> {
    if !state.envs.get(&id).is_some_and(|env| env.stopped.is_everything()) {
        return Ok(());
    }
    Err(RunRefusal::Stopped {
        what: state.env_label(id),
        cannot: cannot.to_owned(),
        start: state.start_command(id, &[]),
    })
}

/// Rejects a deploy whose tasks would run in a stopped environment, or without a process that they depend on.
pub(super) fn check_tasks(
    state: &State,
    id: EnvId,
    release: ReleaseId,
    manifest: &Manifest,
) -> Result<(), RunRefusal> {
    let Some(env) = state.envs.get(&id) else { return Ok(()) };
    for task in state.unmigrated(id, release, manifest) {
        check_not_stopped(state, id, &format!("run the task {task}, which this release needs"))?;

        let stopped_dependency = manifest
            .dependencies(task)
            .into_iter()
            .find(|name| manifest.processes.contains_key(*name) && env.stopped.contains(name));
        if let Some(process) = stopped_dependency {
            // A process that only the new release declares cannot be started by its name yet.
            let named = if state.scale_of(env).contains_key(process) { vec![process] } else { Vec::new() };
            return Err(RunRefusal::Stopped {
                what: format!("process {process}"),
                cannot: format!("serve the task {task}, which this release needs"),
                start: state.start_command(id, &named),
            });
        }
    }
    Ok(())
}

/// The manifest that an environment is to run or, if its first deploy has failed, the manifest of that deploy.
fn manifest_of<'a>(
    state: &'a State,
    id: EnvId,
    env: &Environment,
    cannot: &'static str,
) -> Result<&'a Manifest, Rejection> {
    let Some(release) = state.release_of(env.target().or(env.latest)) else {
        return Err(conflict(format!("environment {}", state.env_label(id)), "not deployed yet", cannot));
    };
    Ok(&release.manifest)
}

fn check_processes(manifest: &Manifest, processes: &BTreeSet<Name>) -> Result<(), Rejection> {
    let Some(unknown) = processes.iter().find(|name| !manifest.processes.contains_key(*name)) else {
        return Ok(());
    };
    let known: Vec<&str> = manifest.processes.keys().map(Name::as_str).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Err(Rejection::NoSuchProcess { process: unknown.clone(), known })
}

fn check_schedule(state: &State, id: EnvId, env: &Environment, task: &Name) -> Result<(), Rejection> {
    let mut releases = [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
    if releases.any(|release| has_schedule(&release.manifest, task)) {
        return Ok(());
    }
    Err(missing(format!("scheduled task {task} in {}", state.env_label(id))))
}

fn has_schedule(manifest: &Manifest, task: &Name) -> bool {
    manifest.tasks.get(task).is_some_and(|task| task.schedule.is_some())
}

/// The processes by name, or the environment if there are none.
fn subject_text(state: &State, id: EnvId, processes: &BTreeSet<Name>) -> String {
    let names: Vec<&str> = processes.iter().map(Name::as_str).collect();
    if names.is_empty() { state.env_label(id) } else { names.join(", ") }
}
