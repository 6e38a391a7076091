//! The rollout planner: brings one environment to its declared state and keeps it there.
//!
//! ```text
//!  place what is missing (one more than wanted at most) ─▶ ready, every edge knows
//!      ─▶ the first one stable ─▶ drain an old one ─▶ edges and callers let go ─▶ released ─▶ (the agent stops it)
//! ```
//! An instance is stable when it has been ready for the manifest's stable time. No old instance stops before the first
//! new one is stable, and the deploy succeeds only when all are. With the strategy `recreate` nothing is placed until
//! the old ones are gone, also when going back after a failure. A deploy also fails by its [answers](super::answer_trial).
//!
//! Each pass returns what can be done now; what has to wait is seen by a later pass.

use super::{
    Observed, PLACEMENT_RETRY, PLAN_STEPS, Step,
    drain_wait::DRAIN_WAIT,
    edge_acks::Edges,
    environment_inventory::{Available, Group, Inventory, Mode, Replica},
    node_drains::Moves,
    spread::{Crowding, crowding, drain_order},
    volume_placement::VolumePlacer,
    waits::{describe_waits, is_cutover_complete},
};
use crate::{
    DeployCommand, InstanceCommand,
    decide::Command,
    deploys::DeployFailure,
    placement::{Ask, Assignment, Fleet},
    sleep::MemorySource,
    state::{Deploy, DeployState, RouteState, State},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, EventId, InstanceId, Name, Timestamp, manifest::Strategy, plan::Reason,
};
use std::{cmp::Reverse, sync::Arc};

/// What is missing in one environment. Bounded by [`PLAN_STEPS`].
pub fn rollout(state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Vec<Step> {
    Round::default().rollout(state, env, observed, now)
}

/// When time alone will change what [`rollout`] returns, if it will.
pub fn next_wake(state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Option<Timestamp> {
    wake(&Round::default().inventory(state, env, observed, now)?)
}

/// What the planner has found for one environment.
#[derive(Debug, Default)]
pub struct Rollout {
    /// See [`rollout`].
    pub steps: Vec<Step>,
    /// See [`next_wake`].
    pub wake: Option<Timestamp>,
}

/// Plans several environments against one state: every call must pass the same state, leases and time. The nodes are
/// surveyed once, and each environment sees the memory and the drain moves that those before it took.
#[derive(Default)]
pub struct Round {
    edges: Option<Arc<Edges>>,
    /// Made when the first instance is placed.
    pub(super) fleet: Option<Fleet>,
    /// Made when the first instance with volumes is placed.
    pub(super) placer: Option<VolumePlacer>,
    moves: Moves,
}

impl Round {
    /// [`rollout`] for the next environment.
    pub fn rollout(&mut self, state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Vec<Step> {
        let Some(inventory) = self.inventory(state, env, observed, now) else { return Vec::new() };
        self.steps(&inventory)
    }

    /// [`rollout`] and [`next_wake`] for the next environment.
    pub fn plan(&mut self, state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Rollout {
        let Some(inventory) = self.inventory(state, env, observed, now) else { return Rollout::default() };
        Rollout { steps: self.steps(&inventory), wake: wake(&inventory) }
    }

    fn steps(&mut self, inventory: &Inventory<'_>) -> Vec<Step> {
        let mut pass = Pass { inventory, steps: Vec::new(), round: self };

        pass.reconcile_point();
        pass.reconcile_standbys();
        pass.release_drained();
        if pass.reconcile_moves() {
            return pass.bounded();
        }

        if pass.reconcile_data() {
            return pass.bounded();
        }

        pass.activate_routes();
        pass.withdraw_failed();
        pass.end_waiting();
        pass.reconcile_runs();
        if pass.end_failed_deploy() {
            return pass.bounded();
        }

        pass.start_rolling();
        if !inventory.awaits_point() {
            pass.migrate();
        }
        pass.grow_volume();
        pass.create_shared_volume();
        if pass.hand_over_to_sharers() {
            return pass.bounded();
        }

        for (name, group) in &inventory.groups {
            pass.reconcile(name, group);
        }
        pass.finish();
        pass.bounded()
    }

    fn inventory<'a>(
        &mut self,
        state: &'a State,
        env: EnvId,
        observed: &'a Observed,
        now: Timestamp,
    ) -> Option<Inventory<'a>> {
        let edges = self.edges.get_or_insert_with(|| Arc::new(Edges::new(state, observed, now)));
        Inventory::with_edges(state, env, observed, now, Arc::clone(edges))
    }
}

/// The steps of one environment so far.
pub(super) struct Pass<'s, 'a> {
    pub(super) inventory: &'s Inventory<'a>,
    pub(super) steps: Vec<Step>,
    pub(super) round: &'s mut Round,
}

impl Pass<'_, '_> {
    fn bounded(mut self) -> Vec<Step> {
        self.steps.truncate(PLAN_STEPS);
        self.steps
    }

    fn steps_left(&self) -> u32 {
        PLAN_STEPS.saturating_sub(self.steps.len()) as u32
    }

    pub(super) fn push(&mut self, command: Command, cause: EventId, why: impl Into<String>) {
        self.steps.push(Step { command, cause, why: why.into() });
    }

    pub(super) fn drain(&mut self, replica: &Replica<'_>, why: impl Into<String>) {
        self.push(
            Command::Instance(InstanceCommand::Drain { instance: replica.id }),
            replica.instance.changed,
            why,
        );
    }

    /// Lets draining instances stop once they are no longer in use, or once their time to drain is up.
    fn release_drained(&mut self) {
        let inventory = self.inventory;
        for replica in inventory.groups.values().flat_map(|group| &group.draining) {
            let id = replica.id;
            let instance = replica.instance;
            if inventory.is_stopped_by_move(id) {
                continue;
            }

            // Once an instance has been ready, edges may route to it until they acknowledge a plan without it.
            // `callers_behind` lists the agents that call it directly and have not acknowledged the change either.
            let edges_may_route = instance.was_ready && !inventory.edges.have_acknowledged(instance.routed);
            let may_get_traffic = edges_may_route || !inventory.callers_behind(instance).is_empty();
            let is_in_use = may_get_traffic || inventory.is_connected(id);
            if !is_in_use {
                let release = InstanceCommand::Release { instance: id, forced: false };
                self.push(Command::Instance(release), instance.changed, "no edge routes to it any more");
                continue;
            }

            // If most edges seem dead at once, they may only be cut off from this server. They could still be routing
            // to the instance, so do not force it to stop.
            if edges_may_route && inventory.edges.is_suspicious() {
                continue;
            }

            let wait = if may_get_traffic {
                DRAIN_WAIT.max(inventory.request_wait(replica))
            } else if inventory.state.is_awaited(id) {
                // Another instance waits for this one's volumes, so open connections get no time.
                DurationMs::from_ms(0)
            } else {
                inventory.open_wait(replica)
            };
            if inventory.now < drain_end(inventory.observed, instance.since, wait) {
                continue;
            }

            let why = if edges_may_route {
                format!("edges did not release it within {wait}")
            } else if may_get_traffic {
                format!("its callers did not release it within {wait}")
            } else {
                format!("connections to it were still open after {wait}")
            };
            let release = InstanceCommand::Release { instance: id, forced: true };
            self.push(Command::Instance(release), instance.changed, why);
        }
    }

    fn activate_routes(&mut self) {
        let inventory = self.inventory;
        for (id, route) in inventory.state.routes_of(inventory.env_id) {
            let is_pending = matches!(route.state, RouteState::Validated | RouteState::Updating);
            if is_pending && inventory.edges.have_acknowledged(route.routed) {
                self.push(
                    Command::Deploy(DeployCommand::ActivateRoute { route: id }),
                    inventory.env.changed,
                    "every edge has it",
                );
            }
        }
    }

    fn withdraw_failed(&mut self) {
        for replica in self.inventory.groups.values().flat_map(|group| &group.failed) {
            let why = match &replica.instance.reason {
                Some((reason, _)) => format!("it can never run: {reason}"),
                None => "it can never run".to_owned(),
            };
            self.drain(replica, why);
        }
    }

    /// Fails a deploy whose secrets were not set in time.
    fn end_waiting(&mut self) {
        if let Some((id, deploy)) = self.inventory.awaiting_secrets
            && self.inventory.now >= deploy.deadline
        {
            let waiting = super::explain::secrets_wanted(self.inventory.state, deploy);
            let failure = DeployFailure::Deadline { waiting };
            self.push(
                Command::Deploy(DeployCommand::Fail { deploy: id, failure }),
                self.inventory.env.changed,
                "it timed out",
            );
        }
    }

    /// Fails a deploy that had too many failures or took too long. Not after cutover: all its instances serve by then,
    /// and only the edges have to drop the old ones.
    fn end_failed_deploy(&mut self) -> bool {
        let Mode::Rolling(id, deploy) = self.inventory.mode else { return false };
        if deploy.state == DeployState::Cutover {
            return false;
        }
        let Some(failure) = failure_of(self.inventory, deploy) else { return false };

        let why = match &failure {
            DeployFailure::Attempts { reason, .. } => {
                format!("{} of {} attempts failed, the last with {reason}", deploy.failures, deploy.attempts)
            }
            DeployFailure::Deadline { waiting } => format!("it timed out: {waiting}"),
            DeployFailure::Superseded { by } => format!("superseded by deploy {by}"),
            DeployFailure::Deleted => "its environment is deleted".to_owned(),
            DeployFailure::Task { .. } | DeployFailure::Answers(_) | DeployFailure::WrongPort { .. } => {
                failure.description()
            }
        };
        self.push(
            Command::Deploy(DeployCommand::Fail { deploy: id, failure }),
            self.inventory.env.changed,
            why,
        );
        true
    }

    fn start_rolling(&mut self) {
        if let Mode::Rolling(id, deploy) = self.inventory.mode
            && deploy.state == DeployState::Started
            && !self.inventory.awaits_point()
        {
            self.push(
                Command::Deploy(DeployCommand::StartRolling { deploy: id }),
                self.inventory.env.changed,
                "its first instances are placed",
            );
        }
    }

    /// Adds the steps that start and stop instances, to bring one process closer to its desired state.
    fn reconcile(&mut self, name: &Name, group: &Group<'_>) {
        let is_stopped = self.inventory.env.stopped.contains(name);
        for replica in &group.evicted {
            let why = if self.inventory.state.is_deleted(self.inventory.env_id) {
                "its environment is deleted"
            } else if is_stopped {
                "its process is stopped"
            } else {
                "its node is disabled"
            };
            self.drain(replica, why);
        }
        for replica in &group.useless {
            self.drain(replica, "its deploy did not succeed and it does not serve");
        }

        let target = match self.inventory.mode {
            Mode::Idle => return self.give_up_leftovers(group),
            Mode::Rolling(id, _) | Mode::Steady(id) => id,
        };
        if group.awaits_task && !is_stopped {
            return self.keep_serving(name, group);
        }
        if group.has_volumes {
            return self.reconcile_volumes(name, group, target);
        }

        // If the new release no longer declares this process, its instances keep serving until the cutover.
        let is_before_cutover = self.inventory.is_rolling() && !self.inventory.is_cut_over();
        if !group.declared && is_before_cutover && self.inventory.strategy == Strategy::Rolling {
            return;
        }

        let mut available = group.available();
        self.drain_surplus(name, group, target, &mut available);
        self.allocate(name, group, target);
        self.give_up_stranded(group, &mut available);

        let stops_old_first = self.inventory.strategy == Strategy::Recreate || group.unique;
        if stops_old_first {
            self.drain_all_old(group);
        } else if !group.keeps_old_until_cutover {
            self.drain_old(group, &mut available);
        }
    }

    /// Replaces the lost instances of a process while a deploy waits for a task, such as a migration.
    ///
    /// The new release cannot start yet, so the replacements run the release that is still serving.
    fn keep_serving(&mut self, name: &Name, group: &Group<'_>) {
        let inventory = self.inventory;
        let Inventory { state, observed, now, env_id: env, strategy, .. } = *inventory;
        if group.has_volumes {
            return;
        }
        let Some((deploy, release)) = state.serving_meanwhile(env, name) else { return };
        let manifest = &release.manifest;
        let wanted = state.replicas(Some(inventory.env.as_ref()), manifest)[name];

        // `wanted` is the replica count of the serving release, and `group.desired` is that of the new release. Give up
        // an instance on an offline node only if enough others are available for the larger count.
        let mut available = group.available();
        available.minimum = wanted.max(group.desired);
        self.give_up_stranded(group, &mut available);

        // With `recreate`, two releases must not run side by side. Look among the processes that wait for the task for
        // an instance that may still run, but is not a live instance of the serving deploy.
        let would_overlap = state.replicas_of(env).any(|(_, instance)| {
            let may_run = instance.holds_memory() && state.is_reachable(instance.node);
            let is_serving = instance.is_live() && state.is_as_of(instance, deploy);
            may_run
                && !is_serving
                && inventory.groups.get(&instance.process).is_some_and(|group| group.awaits_task)
        });
        let is_blocked = (strategy == Strategy::Recreate && would_overlap)
            || state.blocking_instance(env, release, name).is_some();
        let is_backing_off = inventory.backoff_until().is_some();
        if is_blocked || is_backing_off {
            return;
        }

        let not_yet_replaceable = inventory.unreplaceable_count(group);
        let missing = wanted.saturating_sub(group.live() + not_yet_replaceable);
        let count = missing.min(self.steps_left());
        if count == 0 {
            return;
        }

        let kept = group.staying.iter().chain(&group.old).map(|replica| replica.instance.node).collect();
        let source = MemorySource::of_replica(manifest, name);
        let ask = Ask { kept, source, ..Ask::new(state, env, name, &manifest.processes[name], count) };
        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
        let Assignment { nodes, .. } = fleet.place_without_volumes(state, manifest, &ask);

        for node in nodes {
            let allocate = InstanceCommand::Allocate { env, process: name.clone(), deploy, node };
            let why = format!("{wanted} of {name} serve until the tasks of the deploy have succeeded");
            self.push(Command::Instance(allocate), inventory.env.changed, why);
        }
    }

    /// Gives up instances on offline nodes once they are replaced. A unique one has to go first, when its node is
    /// confirmed as lost.
    fn give_up_stranded(&mut self, group: &Group<'_>, available: &mut Available) {
        for replica in &group.stranded {
            let why = if group.unique && self.inventory.state.scheduler.is_lost(replica.instance.node) {
                "its node is confirmed as lost"
            } else if available.try_remove(replica).is_some() {
                "its node is offline, and enough others are available"
            } else {
                continue;
            };
            let command = Command::Instance(InstanceCommand::Lose { instance: replica.id });
            self.push(command, replica.instance.changed, why);
        }
    }

    /// Gives up what a failed first deploy has left on a node that is confirmed as lost. Nothing replaces it.
    fn give_up_leftovers(&mut self, group: &Group<'_>) {
        let scheduler = &self.inventory.state.scheduler;
        for replica in group.stranded.iter().filter(|replica| scheduler.is_lost(replica.instance.node)) {
            let command = Command::Instance(InstanceCommand::Lose { instance: replica.id });
            self.push(command, replica.instance.changed, "its node is confirmed as lost");
        }
    }

    /// Drains surplus instances, the least useful first.
    fn drain_surplus(&mut self, name: &Name, group: &Group<'_>, target: DeployId, available: &mut Available) {
        let surplus = (group.staying.len() as u32).saturating_sub(group.max);
        if surplus == 0 {
            return;
        }

        let crowding = crowding(self.inventory, name, group);
        let mut order: Vec<&Replica<'_>> = group.staying.iter().collect();
        order.sort_by_key(|replica| Usefulness {
            is_ready: replica.is_ready(),
            is_available: replica.available,
            is_stable: replica.is_stable(self.inventory.now),
            matches_target: self.inventory.state.is_as_of(replica.instance, target),
            crowding: Reverse(crowding[&replica.id]),
            is_of_target_deploy: replica.instance.deploy == target,
            id: Reverse(replica.id),
        });

        for replica in order.into_iter().take(surplus as usize) {
            // A ready instance may serve through an edge that has not reported yet, so it is drained only if enough
            // others are known to be available.
            if replica.is_ready() && available.try_remove(replica).is_none() {
                continue;
            }
            self.drain(replica, format!("{} wanted and {} live", group.desired, group.staying.len()));
        }
    }

    /// Places new instances of the target deploy for a process that has no volumes of its own.
    fn allocate(&mut self, name: &Name, group: &Group<'_>, target: DeployId) {
        let inventory = self.inventory;

        // Any instance beyond the `missing` ones replaces an old one. Replacing an instance on a draining node is a
        // "move", and a node allows only a few moves at a time. At that limit, place only the missing instances.
        let mut count = inventory.placeable_count(group);
        let missing = group.desired.saturating_sub(group.live());
        if count > missing && self.round.moves.node_at_move_limit(inventory, group).is_some() {
            count = missing;
        }
        let is_backing_off = inventory.backoff_until().is_some();
        if count == 0 || is_backing_off {
            return;
        }

        // One pass of the planner takes a limited number of steps. Placing more instances than that would reserve
        // memory in vain, which other environments may need.
        count = count.min(self.steps_left());
        let Some(ask) = placement_request(inventory, name, count) else { return };

        let Inventory { state, observed, now, .. } = *inventory;
        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
        let Assignment { nodes, .. } = inventory.place(fleet, &ask);
        let replaces_old_instance = nodes.len() > missing as usize;
        if replaces_old_instance {
            self.round.moves.count_move(inventory, group);
        }

        for node in nodes {
            let command = Command::Instance(InstanceCommand::Allocate {
                env: inventory.env_id,
                process: name.clone(),
                deploy: target,
                node,
            });
            let why = format!("{} of {name} wanted and {} live", group.desired, group.staying.len());
            self.push(command, inventory.env.changed, why);
        }
    }

    /// Drains all old instances before a new one is placed, unless it could not be placed even then.
    fn drain_all_old(&mut self, group: &Group<'_>) {
        let is_held_back = group.held_back.is_some() && self.inventory.strategy != Strategy::Recreate;
        if is_held_back || self.round.moves.node_at_move_limit(self.inventory, group).is_some() {
            return;
        }
        if group.old.is_empty() {
            return;
        }

        let is_blocked = group.unique && self.inventory.has_unconfirmed(group);
        if is_blocked || self.inventory.unplaced_without_old().is_some() {
            return;
        }

        self.round.moves.count_move(self.inventory, group);
        let why = if group.unique { "unique" } else { "recreate" };
        for replica in &group.old {
            self.drain(replica, format!("old ones stop before new ones start ({why})"));
        }
    }

    /// Drains old instances as new ones replace them.
    fn drain_old(&mut self, group: &Group<'_>, available: &mut Available) {
        // Until a new instance is stable, as many instances must stay available as there were before the deploy.
        let has_stable_new = group.has_stable_instance(self.inventory.now);
        available.minimum = if has_stable_new { group.desired } else { group.max };
        let needs_no_new = group.desired == 0;
        let new_one_serves = has_stable_new && (needs_no_new || group.staying.iter().any(Replica::is_ready));

        // Old instances above `group.max` leave no room for the first new one, so that `excess` is drained. Once a new
        // instance exists, the excess may stay, because the new instance may fail.
        let has_new = !group.staying.is_empty();
        let mut excess = if has_new { 0 } else { group.live().saturating_sub(group.max) };

        // Old instances that are not ready are drained first.
        for replica in group.old.iter().filter(|replica| !replica.is_ready()) {
            if new_one_serves {
                self.drain(replica, "it does not serve and a new one does");
            } else if excess > 0 {
                excess -= 1;
                self.drain(replica, "it does not serve and leaves no room to try a new one");
            }
        }

        // Ready instances follow, as long as enough others stay available. Those of the serving deploy go last.
        let mut ready: Vec<&Replica<'_>> = group.old.iter().filter(|replica| replica.is_ready()).collect();
        ready.sort_by_cached_key(|replica| {
            let is_serving = self.inventory.env.serving == Some(replica.instance.deploy);
            (is_serving, drain_order(self.inventory, group, replica))
        });
        for replica in ready {
            let may_drain = has_stable_new || excess > 0;
            if !may_drain {
                break;
            }
            if let Some(left) = available.try_remove(replica) {
                excess = excess.saturating_sub(1);
                self.drain(replica, format!("{left} others are available and {} wanted", available.minimum));
            }
        }
    }

    fn finish(&mut self) {
        let Mode::Rolling(deploy, record) = self.inventory.mode else { return };
        let inventory = self.inventory;
        match record.state {
            DeployState::Rolling if inventory.is_rolled_out() => {
                self.push(
                    Command::Deploy(DeployCommand::CutOver { deploy }),
                    inventory.env.changed,
                    "all desired instances are stable",
                );
            }
            DeployState::Cutover if is_cutover_complete(inventory) => {
                self.push(
                    Command::Deploy(DeployCommand::Succeed { deploy }),
                    inventory.env.changed,
                    "edges released the remaining instances",
                );
            }
            _ => {}
        }
    }
}

/// How useful an instance is when a process has too many. Fields are compared in order, and the lowest instance goes
/// first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Usefulness {
    is_ready: bool,
    is_available: bool,
    is_stable: bool,
    matches_target: bool,
    crowding: Reverse<Crowding>,
    is_of_target_deploy: bool,
    id: Reverse<InstanceId>,
}

/// Makes the request to place `count` instances of a process of the target.
pub(super) fn placement_request(inventory: &Inventory<'_>, name: &Name, count: u32) -> Option<Ask> {
    let kept = inventory.groups.get(name)?.staying.iter().map(|replica| replica.instance.node).collect();
    let source = MemorySource::of_replica(&inventory.release?.manifest, name);
    let process = inventory.process(name)?;
    Some(Ask { kept, source, ..Ask::new(inventory.state, inventory.env_id, name, process, count) })
}

fn failure_of(inventory: &Inventory<'_>, deploy: &Deploy) -> Option<DeployFailure> {
    if let Some(failure) = inventory.wrong_port() {
        return Some(failure);
    }
    if deploy.failures >= deploy.attempts {
        let (reason, detail) = match &deploy.last_failure {
            Some(failure) => (failure.reason, failure.detail.clone()),
            None => (Reason::RuntimeFailed, String::new()),
        };
        return Some(DeployFailure::Attempts { reason, detail });
    }
    if let Some(failure) = inventory.migration_failure() {
        return Some(failure);
    }
    if let Some(regression) = inventory.answer_regression() {
        return Some(DeployFailure::Answers(regression));
    }
    if inventory.now >= deploy.deadline && !inventory.is_rolled_out() && !inventory.is_deadline_paused() {
        return Some(DeployFailure::Deadline { waiting: describe_waits(inventory) });
    }
    None
}

/// When a draining instance is stopped even if edges still use it.
fn drain_end(observed: &Observed, since: Timestamp, wait: DurationMs) -> Timestamp {
    since.max(observed.since).plus(wait)
}

/// Returns the next time at which an environment must be planned again even if no event arrives, such as a deadline.
fn wake(inventory: &Inventory<'_>) -> Option<Timestamp> {
    let Inventory { observed, now, .. } = *inventory;
    let mut times = Vec::new();

    if let Some((_, deploy)) = inventory.awaiting_secrets {
        times.push(deploy.deadline);
    }
    if let Mode::Rolling(_, deploy) = inventory.mode
        && deploy.state != DeployState::Cutover
    {
        times.push(deploy.deadline);
        times.extend(inventory.dependency_wakes());
        let staying = inventory.groups.values().flat_map(|group| &group.staying);
        times.extend(staying.filter_map(|replica| replica.stable_at));
    }

    // If instances are still to be placed, the end of the backoff after a failure matters.
    if inventory.groups.values().any(|group| inventory.placeable_count(group) > 0) {
        times.extend(inventory.backoff_until());
    }

    // Placement is polled, because this environment gets no event when a node gains room.
    if needs_placement_retry(inventory) {
        times.push(now.plus(PLACEMENT_RETRY));
    }

    for replica in inventory.groups.values().flat_map(|group| &group.draining) {
        for wait in [inventory.open_wait(replica), inventory.request_wait(replica), DRAIN_WAIT] {
            times.push(drain_end(observed, replica.instance.since, wait));
        }
    }
    if inventory.groups.values().any(|group| !group.draining.is_empty()) {
        times.extend(inventory.callers().iter().map(|caller| caller.expiry));
    }

    // Any of the waits above may be for an edge. A wait for an edge ends when the edge's lease expires.
    if !times.is_empty() {
        times.extend(inventory.edges.next_expiry());
    }

    times.extend(inventory.run_wakes());
    times.extend(inventory.point_wakes());
    times.extend(inventory.move_wakes());
    times.into_iter().filter(|time| *time > now).min()
}

/// Whether an instance or a volume waits for room on a node.
fn needs_placement_retry(inventory: &Inventory<'_>) -> bool {
    let may_sleep = inventory.release.is_some_and(|release| release.manifest.sleeps());
    for group in inventory.groups.values() {
        let has_outdated_cap =
            group.old.iter().any(|replica| inventory.state.has_outdated_cap(replica.instance));
        let is_tied_to_node = may_sleep || group.has_volumes || group.shares_volumes;
        if has_outdated_cap || (is_tied_to_node && inventory.placeable_count(group) > 0) {
            return true;
        }
    }

    !inventory.misplaced.is_empty()
        || inventory.has_uploads_on_offline_node()
        || !inventory.undersized().is_empty()
        || inventory.missing_shared_volume().is_some()
}
