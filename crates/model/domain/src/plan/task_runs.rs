//! Runs in the rollout planner: it creates those of deploys and schedules, places each once, and notices silent hosts.
//! It never moves one: a drain waits for it, which its timeout bounds.

use super::{
    Observed, PLACEMENT_RETRY, backoff,
    builds::{BuildWait, choose_host, displacement},
    environment_inventory::{Inventory, Mode},
    node_liveness::is_offline,
    rollout::Pass,
    volume_placement::VolumePlacer,
};
use crate::{
    InstanceCommand,
    decide::Command,
    deploys::DeployFailure,
    git::{GitCommand, GitStep},
    instances::volume_handover::obstacle,
    placement::{Ask, Fleet},
    runs::{Cause, Run, RunCommand, deploy_tasks::Migration, lent_volumes::Loan},
    sleep::MemorySource,
    state::State,
};
use holdfast_types::{
    DurationMs, InstanceId, Name, NodeId, Timestamp,
    git::PushState,
    limits,
    manifest::Blocks,
    run::Outcome,
    wait::{DeployWait, TaskWait},
};

/// How long a run that a user asked for waits for a node.
const REQUEST_PLACEMENT_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long after its timeout and its stop grace the end of a run must have been reported.
const END_REPORT_WAIT: DurationMs = DurationMs::from_secs(60);
/// Why the run of a revoked credential does not start.
const DISOWNED: &str = "the token or user that started it is no longer valid";

impl<'a> Inventory<'a> {
    /// The tasks that the deploy under way waits for.
    pub(super) fn migrations(&self) -> Vec<(&'a Name, Migration<'a>)> {
        let (Mode::Rolling(_, deploy), Some(release)) = (self.mode, self.release) else { return Vec::new() };
        let tasks = self.state.unmigrated(self.env_id, deploy.release, &release.manifest).into_iter();
        tasks.map(|task| (task, self.state.migration(self.env_id, deploy.release, task))).collect()
    }

    /// The task that a process waits for. All do, but those that a task of the deploy needs and that do not need it.
    /// A task may also block only its dependents.
    pub(super) fn awaited_task(&self, process: &Name) -> Option<&'a Name> {
        let pending: Vec<&Name> = self.migrations().into_iter().map(|(task, _)| task).collect();
        let manifest = &self.release?.manifest;

        let is_needed_by_task = pending.iter().any(|task| manifest.dependencies(task).contains(&process));
        if is_needed_by_task {
            return pending.into_iter().find(|task| manifest.dependencies(process).contains(task));
        }
        pending.into_iter().find(|task| {
            manifest.tasks[*task].blocks == Blocks::All || manifest.dependencies(process).contains(task)
        })
    }

    /// Why the deploy under way fails, if a task is the reason.
    pub(super) fn migration_failure(&self) -> Option<DeployFailure> {
        self.migrations().into_iter().find_map(|(_, migration)| match migration {
            Migration::Failed(id, run) => {
                Some(DeployFailure::Task { task: run.of.name.clone(), run: id, end: run.end.clone()? })
            }
            Migration::Due { .. } | Migration::Waits(..) => None,
        })
    }

    /// Whether a migration runs, also on a host that was silent for a while. The deadline of a deploy does not pass
    /// meanwhile.
    pub(super) fn is_migrating(&self) -> bool {
        let state = self.state;
        let mut started = state.runs.of(self.env_id).filter(|(_, run)| run.started.is_some());
        started.any(|(id, run)| {
            let is_back = run.outcome() == Some(Outcome::Unknown)
                && state.is_open(id, run)
                && self.why_lost(run).is_none();
            state.is_migration(run) && (run.end.is_none() || is_back)
        })
    }

    /// The task that the deploy under way waits for.
    pub(super) fn migration_wait(&self) -> Option<DeployWait> {
        let (task, migration) = self.next_migration().or_else(|| self.migrations().into_iter().next())?;
        let (Migration::Waits(id, run) | Migration::Failed(id, run)) = migration else {
            let wait = match self.pending_dependency(task) {
                Some(dependency) => TaskWait::Dependency { on: dependency.clone() },
                None => TaskWait::Due,
            };
            return Some(DeployWait::Task { task: task.clone(), wait });
        };

        let wait = match (&run.end, run_wait(self.state, self.observed, self.now, id)) {
            (Some(end), _) if end.outcome == Outcome::Unknown => {
                TaskWait::Unknown { run: id, detail: end.detail.clone() }
            }
            (Some(end), _) => TaskWait::Failed { run: id, detail: end.detail.clone() },
            (None, Some(detail)) => TaskWait::Blocked { run: id, detail },
            (None, None) if run.started.is_some() => TaskWait::Running { run: id },
            (None, None) => TaskWait::Starting { run: id },
        };
        Some(DeployWait::Task { task: run.of.name.clone(), wait })
    }

    /// The first task of the deploy whose dependencies are ready.
    fn next_migration(&self) -> Option<(&'a Name, Migration<'a>)> {
        self.migrations().into_iter().find(|(task, _)| self.pending_dependency(task).is_none())
    }

    /// The times at which runs change without an event.
    pub(super) fn run_wakes(&self) -> Vec<Timestamp> {
        let Self { state, env_id, now, .. } = *self;
        let mut times: Vec<Timestamp> =
            state.scheduled(env_id).filter_map(|(task, _)| state.next_instant(env_id, task)).collect();
        if state.runs.of(env_id).any(|(_, run)| run.end.is_none()) {
            times.push(now.plus(PLACEMENT_RETRY));
        }
        times
    }

    /// Why a run that is placed has to stop at once.
    fn why_evicted(&self, id: InstanceId) -> Option<&'static str> {
        let instance = self.state.instances.get(&id).filter(|instance| instance.is_live())?;
        if self.state.is_deleted(self.env_id) {
            Some("its environment is deleted")
        } else if self.state.is_disabled(instance.node) {
            Some("its node is disabled")
        } else if self.state.scheduler.is_lost(instance.node) {
            Some("its node is confirmed as lost")
        } else {
            None
        }
    }

    /// Why the end of a run that is placed cannot be known for now.
    fn why_lost(&self, run: &Run) -> Option<String> {
        let Self { state, observed, now, .. } = *self;
        let id = run.node?;
        let node = state.nodes.get(&id)?;
        let agent = observed.agent(id);
        let grace = state.workload_of(run)?.stop_grace;
        let agent_expiry = observed.expiry(agent).max(observed.last(agent).plus(limits::LEASE_OFFLINE));
        let latest_end =
            run.started.map(|started| started.plus(run.of.timeout).plus(grace).max(observed.since));

        let what = if is_offline(observed, id, node, now) {
            "is offline"
        } else if now >= agent_expiry {
            "has a silent agent"
        } else if latest_end.is_some_and(|end| now >= end.plus(END_REPORT_WAIT)) {
            "has not reported its end"
        } else {
            return None;
        };
        Some(format!("node {} {what}", node.name))
    }

    /// Says why a run that has not started yet must be withdrawn. Returns `None` if it may still start.
    fn why_expired(&self, id: InstanceId, run: &Run) -> Option<String> {
        if run.of.build.is_some() {
            return self.build_expiry(id, run);
        }
        if self.has_lost_authorization(run) {
            return Some(DISOWNED.to_owned());
        }

        let Some((_, release)) = self.state.target_of(run) else {
            let is_declared_task = run.of.command.is_empty();
            let why = match run.of.cause {
                Cause::Deploy => "no deploy waits for it",
                _ if is_declared_task => "it is not declared",
                _ => "another release serves now",
            };
            return Some(why.to_owned());
        };

        // No process stops to hand a volume over to a run of an earlier release, so that run would wait forever.
        let is_outdated = self.state.instances.get(&id).is_some_and(|instance| instance.release != release);
        if self.state.is_queued(id) && is_outdated {
            return Some(
                "another release serves now, and no longer shares its volume with this run".to_owned(),
            );
        }

        // A run that a user has requested gives up sooner if it finds no node.
        let wait = match run.of.cause {
            Cause::Request if run.is_pending() => run.of.start_within.min(REQUEST_PLACEMENT_WAIT),
            _ => run.of.start_within,
        };
        self.timeout_reason(id, run, wait)
    }

    /// Whether the credential behind a run has been revoked, or the connection behind a build has lost its rights.
    fn has_lost_authorization(&self, run: &Run) -> bool {
        let Self { state, now, .. } = *self;
        let connection = run.of.build.and_then(|build| build.push).map(|(env, _)| env);
        state.is_credential_revoked(run.by, now)
            || connection.is_some_and(|env| state.lost_push_rights(env, now).is_some())
    }

    /// A build waits long for its turn, but not for a host.
    fn build_expiry(&self, id: InstanceId, run: &Run) -> Option<String> {
        let Self { state, observed, now, .. } = *self;
        if state.is_deleted(self.env_id) {
            return Some("its environment is deleted".to_owned());
        }

        let mut wait = run.of.start_within;
        if run.is_pending() && now >= observed.since.max(run.created).plus(REQUEST_PLACEMENT_WAIT) {
            let fleet = Fleet::new(state, observed, now);
            if let Err(BuildWait::NoHost(_)) = choose_host(state, observed, &fleet, now, (id, run)) {
                wait = REQUEST_PLACEMENT_WAIT;
            }
        }
        self.timeout_reason(id, run, wait)
    }

    /// What a run has waited for, once it has waited this long.
    fn timeout_reason(&self, id: InstanceId, run: &Run, wait: DurationMs) -> Option<String> {
        if self.now < run.created.plus(wait) {
            return None;
        }

        let mut text = format!("gave up after {}", wait.roughly());
        if let Some(why) = run_wait(self.state, self.observed, self.now, id) {
            text.push_str(&format!(": {why}"));
        }
        Some(text)
    }
}

impl Pass<'_, '_> {
    /// Adds the next step for each run of a task or build, and starts the scheduled tasks that are due.
    pub(super) fn reconcile_runs(&mut self) {
        let inventory = self.inventory;
        let Inventory { state, env_id: env, now, .. } = *inventory;
        for task in state.stale_alerts(env) {
            self.push_run(RunCommand::Alert { env, task: task.clone() }, "its last verdict has changed");
        }

        for (id, run) in state.runs.of(env) {
            let is_build = run.of.build.is_some();
            let has_ended = run.end.is_some();

            if let Some(why) = inventory.why_evicted(id) {
                self.push_run(RunCommand::Stop { run: id, why: why.to_owned() }, why);
            } else if !has_ended && let Some(why) = inventory.why_lost(run) {
                self.push_run(RunCommand::Lose { run: id, why: why.clone() }, why);
            } else if run.is_open_build() && inventory.has_lost_authorization(run) {
                self.stop_build(id, run, DISOWNED);
            } else if run.may_start()
                && let Some(why) = inventory.why_expired(id, run)
            {
                self.push_run(RunCommand::Withdraw { run: id, why: why.clone() }, why);
            } else if run.is_pending() {
                self.place_run(id, run);
            } else if is_build && !has_ended {
                self.stop_build_if_displaced(id, run);
            } else if is_due_for_hand_over(state, id) {
                let command = Command::Instance(InstanceCommand::HandOver { instance: id });
                let why = "it is prepared, and waits for the volumes of its process";
                self.push(command, inventory.env.changed, why);
            }
        }

        for (task, _) in state.scheduled(env) {
            if state.retry_due(env, task).is_some() || state.due(env, task, now).is_some() {
                self.push_run(RunCommand::Schedule { env, task: task.clone() }, "it is due");
            }
        }
    }

    /// Places a pending run, if a node takes it now.
    fn place_run(&mut self, id: InstanceId, run: &Run) {
        let Inventory { state, observed, now, .. } = *self.inventory;
        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));

        if run.of.build.is_some() {
            if let Ok((node, limits)) = choose_host(state, observed, fleet, now, (id, run)) {
                self.push_run(RunCommand::PlaceBuild { run: id, node, limits }, "an image is to be built");
            }
        } else if let Ok(node) = choose_node(state, observed, fleet, now, id, run) {
            self.push_run(RunCommand::Place { run: id, node }, format!("{} is to run", run.of.name));
        }
    }

    /// Creates the next run of the deploy under way.
    pub(super) fn migrate(&mut self) {
        if let Mode::Rolling(deploy, _) = self.inventory.mode
            && let Some((task, Migration::Due { .. })) = self.inventory.next_migration()
        {
            self.push_run(RunCommand::Migrate { deploy, task: task.clone() }, "its dependencies are ready");
        }
    }

    /// Stops a build that holds up a deploy or a more urgent build.
    fn stop_build_if_displaced(&mut self, id: InstanceId, run: &Run) {
        let Inventory { state, observed, now, .. } = *self.inventory;
        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
        if let Some(why) = displacement(state, observed, fleet, now, id) {
            self.stop_build(id, run, why);
        }
    }

    /// Stops a build that is not at fault itself. The commit of a push is queued again.
    fn stop_build(&mut self, id: InstanceId, run: &Run, why: &'static str) {
        let state = self.inventory.state;
        let Some((env, number)) = run.of.build.and_then(|build| build.push) else {
            let advice = format!("{why}; run the same command again");
            return self.push_run(RunCommand::Stop { run: id, why: advice }, why);
        };

        // Otherwise the build has done its work, and is about to end.
        let push = state.git.get(&env).and_then(|connection| connection.pushes.get(&number));
        if push.is_some_and(|push| push.state == PushState::Building) {
            let step = GitStep::Requeue { push: number, why: format!("{why}, so the commit is built again") };
            self.push(Command::Git(GitCommand::Step(env, step)), self.inventory.env.changed, why);
        }
    }

    fn push_run(&mut self, command: RunCommand, why: impl Into<String>) {
        self.push(Command::Run(command), self.inventory.env.changed, why);
    }
}

/// Whether a run that borrows volumes is prepared, so that the process which has them can stop.
fn is_due_for_hand_over(state: &State, id: InstanceId) -> bool {
    state.is_queued(id)
        && state.replica_of(id).is_some()
        && state.instances.get(&id).is_some_and(|instance| obstacle(state, id, instance).is_none())
}

/// Returns the wait before this attempt of a run. It skips the two shortest waits that a crashed instance would get.
fn retry_backoff(attempt: u32) -> DurationMs {
    backoff(attempt + 1)
}

/// Chooses the node for a pending run. The error tells the user what the run waits for.
fn choose_node(
    state: &State,
    observed: &Observed,
    fleet: &mut Fleet,
    now: Timestamp,
    id: InstanceId,
    run: &Run,
) -> Result<NodeId, String> {
    // The first attempt starts at once. The second waits for one second, and the wait doubles from there.
    let is_retry = run.of.attempt > 1;
    let earliest = run.created.plus(retry_backoff(run.of.attempt));
    if is_retry && now < earliest {
        return Err(format!("attempt {} starts at {earliest}", run.of.attempt));
    }

    if let Some((other, blocker)) = state.blocking_run(id, run) {
        let mut why = format!("run {other} of {} has not ended", blocker.of.name);
        if let Some(node_id) = blocker.node
            && !state.is_reachable(node_id)
        {
            let node = state.node_name(node_id);
            why.push_str(&format!("; if {node} is off: holdfast nodes confirm-lost {node}"));
        }
        return Err(why);
    }

    let release = state.target_of(run).and_then(|(_, release)| state.releases.get(&release));
    let manifest = &release.ok_or("it is not declared")?.manifest;
    let workload = manifest.workload(&run.of.name).ok_or("it is not declared")?;

    if let Some(loan) = Loan::of(&run.of, manifest) {
        // This run borrows the volumes of a process, so it goes to the node that the process would be placed on.
        let inventory = Inventory::new(state, run.of.env, observed, now).ok_or("it is not declared")?;
        let mut placer = VolumePlacer::new(observed);
        let already_placed = [];
        let node = placer
            .place_replica(&inventory, fleet, loan.lender, &already_placed)
            .map_err(|error| error.to_string())?;

        // Check that the run can take the volumes over from the instances that have them now.
        if let Err(rejection) = loan.predecessors(state, node) {
            return Err(rejection.to_string());
        }
        return Ok(node);
    }

    let ask = Ask {
        memory: workload.host_memory(state.required_microvm(run.of.env)),
        source: MemorySource::of_run(manifest),
        ..Ask::new(state, run.of.env, &run.of.name, workload, 1)
    };
    let assignment = fleet.place_workload(state, manifest, &ask);
    match assignment.nodes.first() {
        Some(node) => Ok(*node),
        None => Err(assignment.unplaced.map(|unplaced| unplaced.to_string()).unwrap_or_default()),
    }
}

/// What keeps a run from starting; none if nothing does, or it has started.
pub fn run_wait(state: &State, observed: &Observed, now: Timestamp, id: InstanceId) -> Option<String> {
    let run = state.runs.get(id).filter(|run| run.started.is_none() && run.end.is_none())?;
    if let Some(instance) = state.instances.get(&id) {
        return instance.reason.as_ref().map(|(reason, detail)| format!("{reason}: {detail}"));
    }

    let mut fleet = Fleet::new(state, observed, now);
    if run.of.build.is_some() {
        let wait = choose_host(state, observed, &fleet, now, (id, run)).err()?;
        return Some(wait.to_string());
    }
    choose_node(state, observed, &mut fleet, now, id, run).err()
}
