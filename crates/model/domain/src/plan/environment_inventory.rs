//! An environment as the rollout planner sees it: desired and existing instances of each process, and which stay or go.
//! Planning and explaining both use it, so explanations match the planner's decisions.

use super::{
    Observed, backoff,
    edge_acks::Edges,
    node_liveness::{is_offline, why_not_replaced},
    rollout::placement_request,
    service_address_acks::Caller,
};
use crate::{
    deploys::DeployFailure,
    nodes::NodeHealth,
    placement::{Ask, Assignment, Fleet, Unplaced},
    routes::backends::served_routes,
    sleep::Home,
    state::{Deploy, DeployState, Environment, Instance, InstanceState, NodeState, Release, State},
    volumes::mounts::mounted,
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, HostPattern, InstanceId, Name, ReleaseId, RouteId, Timestamp,
    manifest::{Process, RouteMode, Strategy},
    plan::RouteMatch,
    wait::ProcessWait,
};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    /// Nothing has ever served and nothing is under way.
    Idle,
    /// A deploy has succeeded and is kept running.
    Steady(DeployId),
    /// A deploy is under way.
    Rolling(DeployId, &'a Deploy),
}

/// One instance and what the planner makes of it.
#[derive(Clone)]
pub(super) struct Replica<'a> {
    pub(super) id: InstanceId,
    pub(super) instance: &'a Arc<Instance>,
    /// The replica whose volumes it has.
    pub(super) index: Option<u32>,
    /// Ready, and every edge knows.
    pub(super) available: bool,
    /// When it will have been ready for as long as is relied on; `None` while it is not ready.
    pub(super) stable_at: Option<Timestamp>,
    /// The routes that reach it when it is ready.
    pub(super) routes: BTreeSet<RouteId>,
}

impl Replica<'_> {
    pub(super) fn is_ready(&self) -> bool {
        self.instance.state == InstanceState::Ready
    }

    /// Whether a deploy relies on it.
    pub(super) fn is_stable(&self, now: Timestamp) -> bool {
        self.stable_at.is_some_and(|at| now >= at)
    }

    /// Where it is counted: among all, and by each route.
    fn counted(&self) -> impl Iterator<Item = Option<RouteId>> {
        std::iter::once(None).chain(self.routes.iter().copied().map(Some))
    }
}

/// How many of a process are available, in all and by each route that leads to it: during a rollout
/// one release may answer a route that the other does not.
pub(super) struct Available {
    /// The number of instances that must stay available.
    pub(super) minimum: u32,
    /// The available instances of each route; `None` counts all.
    routes: BTreeMap<Option<RouteId>, u32>,
}

impl Available {
    /// Stops counting a replica, provided that enough others stay available on each of its routes, and returns how many
    /// do. Otherwise changes nothing, and returns `None`.
    pub(super) fn try_remove(&mut self, replica: &Replica<'_>) -> Option<u32> {
        let own_share = u32::from(replica.available);
        let scarcest = replica.counted().map(|route| self.routes.get(&route).copied().unwrap_or(0)).min()?;
        let left = scarcest.saturating_sub(own_share);
        if left < self.minimum {
            return None;
        }

        if replica.available {
            for route in replica.counted() {
                *self.routes.entry(route).or_default() -= 1;
            }
        }
        Some(left)
    }
}

/// One process: its desired and existing instances.
#[derive(Default)]
pub(super) struct Group<'a> {
    pub(super) desired: u32,
    /// How many may stay: until a deploy cuts over, also as many as there were before.
    pub(super) max: u32,
    /// The target's manifest has this process.
    pub(super) declared: bool,
    /// The target gives each replica volumes of its own.
    pub(super) has_volumes: bool,
    /// The target gives it shared volumes.
    pub(super) shares_volumes: bool,
    /// The routes through which the target's instances are reached.
    pub(super) routes: BTreeSet<RouteId>,
    /// A route leads to old ones that the target's do not answer: it moves, or goes, at cutover, and
    /// until then only the old ones serve it.
    pub(super) keeps_old_until_cutover: bool,
    /// What it waits for before the deploy gives it new instances; see [`Inventory::held_back`].
    pub(super) held_back: Option<ProcessWait>,
    /// The group is held back by a task or a recovery point. Whatever the strategy, the release that serves keeps its instances.
    pub(super) awaits_task: bool,
    /// Live and to stay.
    pub(super) staying: Vec<Replica<'a>>,
    /// Live, serving or able to, and to be replaced.
    pub(super) old: Vec<Replica<'a>>,
    /// Live, of a failed deploy, and not serving.
    pub(super) useless: Vec<Replica<'a>>,
    /// Live, and has to stop: its node is disabled, or its environment deleted.
    pub(super) evicted: Vec<Replica<'a>>,
    /// Live on an offline node. They count as missing, and stay in the plans of edges until they are replaced.
    pub(super) stranded: Vec<Replica<'a>>,
    /// The target, or an instance that may run, declares the process `unique`.
    pub(super) unique: bool,
    /// The instance that has to stop before another is placed, because one of the two is unique.
    pub(super) blocker: Option<InstanceId>,
    /// These instances can never run.
    pub(super) failed: Vec<Replica<'a>>,
    /// Take no new connection; not released yet.
    pub(super) draining: Vec<Replica<'a>>,
    /// How many draining or doomed instances may still be running.
    pub(super) lingering: u32,
}

impl<'a> Group<'a> {
    /// The instances that get connections, without those on offline nodes.
    pub(super) fn ready(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.staying.iter().chain(&self.old).filter(|replica| replica.is_ready())
    }

    pub(super) fn kept_available(&self) -> u32 {
        self.staying.iter().filter(|replica| replica.available).count() as u32
    }

    pub(super) fn live(&self) -> u32 {
        (self.staying.len() + self.old.len()) as u32
    }

    /// Whether instances that are to go may still be running.
    pub(super) fn has_outgoing(&self) -> bool {
        self.lingering > 0 || !self.old.is_empty()
    }

    pub(super) fn available(&self) -> Available {
        let mut routes = BTreeMap::<Option<RouteId>, u32>::new();
        for replica in self.staying.iter().chain(&self.old).filter(|replica| replica.available) {
            for route in replica.counted() {
                *routes.entry(route).or_default() += 1;
            }
        }
        Available { minimum: self.desired, routes }
    }

    /// Whether one of the instances to keep is stable.
    pub(super) fn has_stable_instance(&self, now: Timestamp) -> bool {
        self.desired == 0 || self.staying.iter().any(|replica| replica.is_stable(now))
    }

    /// All that is wanted is available and stable, and nothing is left to be replaced before cutover.
    pub(super) fn is_rolled_out(&self, now: Timestamp) -> bool {
        let wanted =
            self.staying.iter().filter(|replica| replica.index.is_none_or(|index| index < self.desired));
        let relied_on = wanted.filter(|replica| replica.available && replica.is_stable(now)).count() as u32;
        (self.desired..=self.max).contains(&(self.staying.len() as u32))
            && relied_on >= self.desired
            && (self.old.is_empty() || self.keeps_old_until_cutover)
            && self.useless.is_empty()
            && self.evicted.is_empty()
    }
}

/// Everything about one environment that a pass decides on.
pub(super) struct Inventory<'a> {
    pub(super) state: &'a State,
    pub(super) env_id: EnvId,
    pub(super) env: &'a Arc<Environment>,
    pub(super) observed: &'a Observed,
    pub(super) now: Timestamp,
    pub(super) mode: Mode<'a>,
    /// A deploy that nothing is placed for yet, since its secrets are not all there. What serves is kept
    /// running meanwhile.
    pub(super) awaiting_secrets: Option<(DeployId, &'a Deploy)>,
    /// The release of the target deploy.
    pub(super) release: Option<&'a Arc<Release>>,
    pub(super) strategy: Strategy,
    pub(super) edges: Arc<Edges>,
    /// Found when an instance drains.
    pub(super) callers: OnceCell<Vec<Caller>>,
    /// Instances that break a placement rule of the target.
    pub(super) misplaced: BTreeSet<InstanceId>,
    pub(super) groups: BTreeMap<Name, Group<'a>>,
    /// The routes through which a process of a release is reached. Instances are many, releases few.
    routes: BTreeMap<(ReleaseId, Name), BTreeSet<RouteId>>,
}

impl<'a> Inventory<'a> {
    pub(super) fn new(
        state: &'a State,
        env_id: EnvId,
        observed: &'a Observed,
        now: Timestamp,
    ) -> Option<Self> {
        Self::with_edges(state, env_id, observed, now, Arc::new(Edges::new(state, observed, now)))
    }

    /// Takes the inventory of an environment: picks the deploy to work towards, and groups the instances by process.
    ///
    /// `edges` is passed in so that the inventories of many environments can share it.
    pub(super) fn with_edges(
        state: &'a State,
        env_id: EnvId,
        observed: &'a Observed,
        now: Timestamp,
        edges: Arc<Edges>,
    ) -> Option<Self> {
        let env = state.envs.get(&env_id)?;
        let rolling = deploy_with_id(state, env.rolling);
        let serving = deploy_with_id(state, env.serving);

        // While a deploy waits for secrets, it is not rolled out, and the serving deploy stays the target.
        let (rolling, awaiting_secrets) = match rolling {
            Some((_, deploy)) if state.awaits_secrets(deploy) => (None, rolling),
            _ => (rolling, None),
        };
        let (mode, target) = if let Some((id, deploy)) = rolling {
            (Mode::Rolling(id, deploy), Some(deploy))
        } else if let Some((id, deploy)) = serving {
            (Mode::Steady(id), Some(deploy))
        } else {
            (Mode::Idle, None)
        };

        let mut inventory = Self {
            state,
            env_id,
            env,
            observed,
            now,
            mode,
            awaiting_secrets,
            release: target.and_then(|deploy| state.releases.get(&deploy.release)),
            strategy: state.strategy(env),
            edges,
            callers: OnceCell::new(),
            misplaced: state.misplaced(env_id),
            groups: BTreeMap::new(),
            routes: BTreeMap::new(),
        };
        inventory.add_declared_groups();
        for (id, instance) in state.replicas_of(env_id) {
            // An instance that waits on the target of a move counts only when its volumes have arrived.
            if !(instance.is_live() && state.awaits_move(id)) {
                inventory.add_replica(id, instance);
            }
        }
        inventory.hold_back();
        inventory.await_answers();
        Some(inventory)
    }

    /// Adds a group, still without instances, for each process that the target release declares.
    fn add_declared_groups(&mut self) {
        let Self { state, env, env_id, .. } = *self;
        let Some(release) = self.release else { return };
        let replica_counts = state.wanted(env);
        let is_before_cutover = self.is_rolling() && !self.is_cut_over();

        for (name, process) in &release.manifest.processes {
            let desired = replica_counts.get(name).copied().unwrap_or(process.replicas);
            let max = if env.stopped.contains(name) {
                0
            } else if is_before_cutover && env.serving.is_some() {
                // A deploy that scales down may still fail, so allow the previous count until its cutover.
                let previous_count = env.scale.get(name).copied().unwrap_or(0);
                desired.max(previous_count)
            } else {
                desired
            };

            // A `unique` process must never run twice, so an instance that may still run blocks new ones.
            let blocker = state.blocking_instance(env_id, release, name);
            let group = Group {
                desired,
                max,
                declared: true,
                has_volumes: release.manifest.volumes_of(name).next().is_some(),
                shares_volumes: release.manifest.shared_volumes_of(name).next().is_some(),
                routes: served_routes(state, env_id, release, name),
                unique: process.unique || blocker.is_some(),
                blocker,
                ..Group::default()
            };
            self.groups.insert(name.clone(), group);
        }
    }

    /// Adds an instance to the group of its process, in the list that says what the planner will do with it.
    fn add_replica(&mut self, id: InstanceId, instance: &'a Arc<Instance>) {
        let replica = self.describe_replica(id, instance);

        // A process that the target no longer declares has no group yet.
        self.groups.entry(instance.process.clone()).or_default();

        let is_evicted = self.state.is_evicted(instance);
        let is_useless = self.is_useless(instance);
        let is_stranded = self.is_stranded(instance);
        let may_stay = self.may_stay(&replica);
        let is_rolling = self.is_rolling();
        let may_still_run = self.is_on_reachable_node(instance);

        let group = self.groups.get_mut(&instance.process).expect("the group was added above");
        match instance.state {
            InstanceState::Stopped => return,
            InstanceState::Failed => group.failed.push(replica),
            // A released instance has finished draining, and only has to stop.
            InstanceState::Draining if instance.released => {}
            InstanceState::Draining => group.draining.push(replica),
            _ if is_evicted => group.evicted.push(replica),
            _ if is_useless => group.useless.push(replica),
            _ if is_stranded => group.stranded.push(replica),
            _ if may_stay => {
                group.staying.push(replica);
                return;
            }
            _ => {
                // If the new instances do not answer all routes of this one, the old ones are held until the cutover.
                let has_other_routes = !replica.routes.is_subset(&group.routes);
                if is_rolling && group.declared && has_other_routes {
                    group.keeps_old_until_cutover = true;
                }
                group.old.push(replica);
            }
        }

        // Every instance that gets here is on its way out.
        if may_still_run {
            group.lingering += 1;
        }
    }

    fn describe_replica(&mut self, id: InstanceId, instance: &'a Arc<Instance>) -> Replica<'a> {
        let Self { state, env_id, .. } = *self;
        let release = state.releases.get(&instance.release);
        let process = &instance.process;

        let is_ready = instance.state == InstanceState::Ready;
        let available =
            is_ready && !self.is_stranded(instance) && self.edges.have_acknowledged(instance.routed);

        let declares_volumes = release.is_some_and(|release| !release.manifest.volumes.is_empty());
        let index = if declares_volumes { state.replica_of(id) } else { None };

        // Until its cutover, a deploy counts an instance as stable only after it has been ready for the `settling`
        // time. Otherwise an instance is stable as soon as it is ready.
        let is_on_trial = self.is_rolling() && !self.is_cut_over();
        let settling = match release {
            Some(release) if is_on_trial => release.settling(process),
            _ => DurationMs::default(),
        };
        let stable_at = if is_ready { Some(instance.since.plus(settling)) } else { None };

        let routes =
            self.routes.entry((instance.release, process.clone())).or_insert_with(|| match release {
                Some(release) => served_routes(state, env_id, release, process),
                None => BTreeSet::new(),
            });

        Replica { id, instance, index, available, stable_at, routes: routes.clone() }
    }

    /// Returns whether a live instance can stay, or has to be replaced.
    fn may_stay(&self, replica: &Replica<'_>) -> bool {
        let Replica { id, instance, .. } = *replica;
        let target = match self.mode {
            Mode::Idle => None,
            Mode::Steady(deploy) | Mode::Rolling(deploy, _) => Some(deploy),
        };

        let is_on_wrong_node = self.is_leaving(instance) || self.misplaced.contains(&id);
        // Volumes move only when a user says so, so only an instance without them is replaced because of its node.
        if is_on_wrong_node && !self.state.has_volumes(id) {
            return false;
        }

        // An instance with an outdated memory cap, or without an adopted volume, is replaced, provided that there is a
        // deploy to replace it from.
        let is_outdated = self.state.has_outdated_cap(instance) || self.state.lacks_adopted_volume(instance);
        if target.is_some() && is_outdated {
            return false;
        }

        // An instance whose answers have failed its deploy is ready, but must not stand in for one that works.
        if let Some(deploy) = self.state.deploys.get(&instance.deploy)
            && let Some(DeployFailure::Answers(regression)) = &deploy.failure
            && regression.process == instance.process
        {
            return false;
        }

        // An instance that matches the target stays if it is ready. An instance of the serving or the rolling deploy
        // need not be ready, because it may recover.
        let is_viable = replica.is_ready() || self.is_wanted(instance);
        if is_viable && target.is_some_and(|deploy| self.state.is_as_of(instance, deploy)) {
            return true;
        }

        // Any other instance is replaced while a deploy is under way.
        if self.is_rolling() {
            return false;
        }

        // No deploy is under way, so this instance is left over from a failed one. It may stand in for an instance of
        // the target, unless it has to stop before the target's instance can start.
        let group = &self.groups[&instance.process];
        let has_replica_volumes = replica.index.is_some();
        let stops_before_target = self.strategy == Strategy::Recreate || has_replica_volumes;
        let blocks_target = target.is_some() && stops_before_target;
        if group.unique || group.has_volumes || blocks_target {
            return false;
        }
        let answers_all_routes = group.routes.is_subset(&replica.routes);
        replica.is_ready() && answers_all_routes && self.has_mounts_of_target(instance)
    }

    /// Whether an instance mounts what it would mount under the target; true if either release is unknown.
    fn has_mounts_of_target(&self, instance: &Instance) -> bool {
        let Some(release) = self.state.releases.get(&instance.release) else { return true };
        let Some(target) = self.release else { return true };
        mounted(&release.manifest, &instance.process) == mounted(&target.manifest, &instance.process)
    }

    /// Whether an instance is on an offline node.
    fn is_stranded(&self, instance: &Instance) -> bool {
        let node = self.state.nodes.get(&instance.node);
        node.is_some_and(|node| is_offline(self.observed, instance.node, node, self.now))
    }

    /// A process as the target declares it.
    pub(super) fn process(&self, name: &Name) -> Option<&'a Process> {
        self.release?.manifest.processes.get(name)
    }

    /// Places instances of a process of the target that has no volumes of its own.
    pub(super) fn place(&self, fleet: &mut Fleet, ask: &Ask) -> Assignment {
        fleet.place_workload(
            self.state,
            &self.release.expect("the target declares the process").manifest,
            ask,
        )
    }

    /// The instance may still run while it goes. What was on a lost node cannot be waited for.
    fn is_on_reachable_node(&self, instance: &Instance) -> bool {
        let node = self.state.nodes.get(&instance.node);
        node.is_some_and(|node| node.health == NodeHealth::Reachable)
    }

    /// Whether the node of an instance is being drained. An environment that may sleep stays with its volumes.
    fn is_leaving(&self, instance: &Instance) -> bool {
        let node = self.state.nodes.get(&instance.node);
        if node.is_some_and(|node| node.state != NodeState::Draining) {
            return false;
        }
        let home = self.release.and_then(|release| self.state.home(self.env_id, &release.manifest));
        home != Some(Home::Fixed(instance.node))
    }

    /// The instance belongs to the deploy under way, or to the release that serves.
    fn is_wanted(&self, instance: &Instance) -> bool {
        if Some(instance.deploy) == self.env.rolling || Some(instance.deploy) == self.env.serving {
            return true;
        }
        instance.was_ready && self.env.serving.is_some_and(|serving| self.state.is_as_of(instance, serving))
    }

    /// The instance belongs to a failed deploy and does not serve. During another deploy, an instance that has served
    /// before may still recover.
    fn is_useless(&self, instance: &Instance) -> bool {
        let wanted = self.is_wanted(instance);
        let cannot_recover = match self.mode {
            Mode::Rolling(..) => !instance.was_ready,
            Mode::Steady(_) | Mode::Idle => true,
        };
        !wanted && cannot_recover && instance.state != InstanceState::Ready
    }

    /// A host that changes from a `tls` route to an HTTP route and has no certificate yet. Its old instances have one.
    pub(super) fn uncertified(&self) -> Option<HostPattern> {
        let org = self.state.org_of(self.env_id)?;
        if self.strategy != Strategy::Rolling
            || !self.groups.values().any(|group| group.keeps_old_until_cutover)
        {
            return None;
        }

        for route in &self.release?.manifest.routes {
            let Some(host) = &route.host else { continue };
            if route.mode != Some(RouteMode::Http) || host.is_local() {
                continue;
            }

            let Some(exact_host) = host.exact() else { continue };
            let has_tls_route = self.state.route_keys.contains_key(&RouteMatch::Tls { host: exact_host });
            if has_tls_route && self.state.certificates.chosen(org, host).is_none() {
                return Some(host.clone());
            }
        }
        None
    }

    /// Until when nothing is placed, because too much failed just before.
    pub(super) fn backoff_until(&self) -> Option<Timestamp> {
        let until = self.env.last_failed.plus(backoff(self.env.failed_in_a_row));
        (self.env.failed_in_a_row > 0 && until > self.now).then_some(until)
    }

    /// How many may be placed now: the missing ones, with a surge of at most one. If old ones must stay until cutover,
    /// all are placed at once. With `recreate` the old ones must be gone first.
    pub(super) fn placeable_count(&self, group: &Group<'_>) -> u32 {
        if group.held_back.is_some() {
            return 0;
        }
        if group.has_volumes {
            return self.vacancies(group).len() as u32;
        }
        if group.blocker.is_some() {
            return 0;
        }

        let missing =
            group.desired.saturating_sub(group.staying.len() as u32 + self.unreplaceable_count(group));
        if self.strategy == Strategy::Recreate {
            return if self.is_clear(group) { missing } else { 0 };
        }
        if group.keeps_old_until_cutover {
            return missing;
        }
        missing.min((group.max + 1).saturating_sub(group.live()))
    }

    /// Whether an instance of the same process as the old ones may run on an offline node.
    pub(super) fn has_unconfirmed(&self, group: &Group<'_>) -> bool {
        let process = group.old.first().map(|replica| &replica.instance.process);
        self.state.replicas_of(self.env_id).any(|(_, instance)| {
            Some(&instance.process) == process
                && self.state.may_run(instance)
                && !self.is_on_reachable_node(instance)
        })
    }

    /// How many instances on offline nodes may not be replaced now.
    pub(super) fn unreplaceable_count(&self, group: &Group<'_>) -> u32 {
        let mut held_nodes: BTreeSet<_> =
            group.stranded.iter().map(|replica| replica.instance.node).collect();
        held_nodes.retain(|node| {
            why_not_replaced(self.state, self.observed, self.env_id, *node, self.now).is_some()
        });
        group.stranded.iter().filter(|replica| held_nodes.contains(&replica.instance.node)).count() as u32
    }

    /// Whether nothing runs that a recreated instance must not overlap with: any outgoing instance during a change of
    /// release, otherwise those of its own process.
    fn is_clear(&self, group: &Group<'_>) -> bool {
        if group.has_outgoing() {
            return false;
        }
        let is_changing_release = self.is_rolling() || self.env.is_unsettled();
        if !is_changing_release {
            return true;
        }

        for other in self.groups.values() {
            // After a failure a hand-over may wait for long, such as for a lost node. One that is held back may wait
            // for this process.
            let hand_over_may_wait = other.has_volumes && (!self.is_rolling() || other.held_back.is_some());
            if other.has_outgoing() && !other.awaits_task && !hand_over_may_wait {
                return false;
            }
        }
        true
    }

    /// Everything that a deploy waits for before its cutover is there.
    pub(super) fn is_rolled_out(&self) -> bool {
        self.groups.values().filter(|group| group.declared).all(|group| group.is_rolled_out(self.now))
            && self.uncertified().is_none()
            && self.migrations().is_empty()
    }

    /// Why what is missing would find no place even if what it replaces were gone; `None` if it would.
    pub(super) fn unplaced_without_old(&self) -> Option<Unplaced> {
        let staying: BTreeSet<InstanceId> =
            self.groups.values().flat_map(|group| &group.staying).map(|replica| replica.id).collect();
        let mut fleet = Fleet::new(self.state, self.observed, self.now);

        // Processes with volumes take over their own memory.
        for (id, instance) in self.state.replicas_of(self.env_id) {
            let Some(group) = self.groups.get(&instance.process) else { continue };
            let is_outgoing = !staying.contains(&id) && !group.has_volumes && !group.awaits_task;
            if is_outgoing && instance.holds_memory() {
                fleet.give_back(instance);
            }
        }

        for (name, group) in &self.groups {
            if group.has_volumes || group.awaits_task {
                continue;
            }
            let missing = group.desired.saturating_sub(group.staying.len() as u32);
            let Some(ask) = placement_request(self, name, missing) else { continue };
            if let Some(unplaced) = self.place(&mut fleet, &ask).unplaced {
                return Some(unplaced);
            }
        }
        None
    }

    /// Whether the deadline of the deploy stands still. While most edges seem dead, a drain may have no end.
    pub(super) fn is_deadline_paused(&self) -> bool {
        self.is_migrating()
            || self.awaits_point()
            || (!self.edges.is_suspicious() && self.state.is_draining_requests(self.env_id))
    }

    /// The deploy is past the point where its instances replace others one by one.
    pub(super) fn is_cut_over(&self) -> bool {
        matches!(self.mode, Mode::Rolling(_, deploy) if deploy.state == DeployState::Cutover)
    }

    /// Whether the target is a deploy that is under way.
    pub(super) const fn is_rolling(&self) -> bool {
        matches!(self.mode, Mode::Rolling(..))
    }
}

fn deploy_with_id(state: &State, id: Option<DeployId>) -> Option<(DeployId, &Deploy)> {
    let id = id?;
    let deploy = state.deploys.get(&id)?;
    Some((id, deploy.as_ref()))
}
