//! An environment as the rollout planner sees it: desired and existing instances of each process, and which stay or go.
//! Planning and explaining both use it, so explanations match the planner's decisions.

use super::{
    Observed, backoff,
    edge_acks::Edges,
    node_liveness::{is_offline, move_hold},
    rollout::ask,
    service_address_acks::Caller,
};
use crate::{
    nodes::NodeHealth,
    placement::{Ask, Assignment, Fleet, Unplaced},
    routes::backends::served_routes,
    sleep::Home,
    state::{Deploy, DeployState, Environment, Instance, InstanceState, NodeState, Release, State},
    volumes::mounts::mounted,
};
use holdfast_types::{
    DeployId, EnvId, HostPattern, InstanceId, Name, ReleaseId, RouteId, Timestamp,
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
    pub(super) stable: Option<Timestamp>,
    /// The routes that reach it when it is ready.
    pub(super) routes: BTreeSet<RouteId>,
}

impl Replica<'_> {
    pub(super) fn ready(&self) -> bool {
        self.instance.state == InstanceState::Ready
    }

    /// Whether a deploy relies on it.
    pub(super) fn is_stable(&self, now: Timestamp) -> bool {
        self.stable.is_some_and(|at| now >= at)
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
    pub(super) least: u32,
    /// The available instances of each route; `None` counts all.
    routes: BTreeMap<Option<RouteId>, u32>,
}

impl Available {
    /// Removes a seat and returns the remaining count, if enough remain on each of its routes.
    pub(super) fn spare(&mut self, replica: &Replica<'_>) -> Option<u32> {
        let count = |route: &Option<RouteId>| self.routes.get(route).copied().unwrap_or(0);
        let left = replica
            .counted()
            .map(|route| count(&route).saturating_sub(u32::from(replica.available)))
            .min()?;
        if left < self.least {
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
    pub(super) held: bool,
    /// What it waits for before the deploy gives it new instances; see [`Inventory::held_back`].
    pub(super) held_back: Option<ProcessWait>,
    /// The group is held back by a task. Whatever the strategy, the release that serves keeps its instances.
    pub(super) awaits_task: bool,
    /// Live and to stay.
    pub(super) keep: Vec<Replica<'a>>,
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
        self.keep.iter().chain(&self.old).filter(|replica| replica.ready())
    }

    pub(super) fn kept_available(&self) -> u32 {
        self.keep.iter().filter(|replica| replica.available).count() as u32
    }

    pub(super) fn live(&self) -> u32 {
        (self.keep.len() + self.old.len()) as u32
    }

    pub(super) fn available(&self) -> Available {
        let mut routes = BTreeMap::<Option<RouteId>, u32>::new();
        for replica in self.keep.iter().chain(&self.old).filter(|replica| replica.available) {
            replica.counted().for_each(|route| *routes.entry(route).or_default() += 1);
        }
        Available { least: self.desired, routes }
    }

    /// Whether one of the instances to keep is stable.
    pub(super) fn is_proven(&self, now: Timestamp) -> bool {
        self.desired == 0 || self.keep.iter().any(|replica| replica.is_stable(now))
    }

    /// All that is wanted is available and stable, and nothing is left to be replaced before cutover.
    pub(super) fn is_rolled(&self, now: Timestamp) -> bool {
        let wanted =
            self.keep.iter().filter(|replica| replica.index.is_none_or(|index| index < self.desired));
        let relied_on = wanted.filter(|replica| replica.available && replica.is_stable(now)).count() as u32;
        (self.desired..=self.max).contains(&(self.keep.len() as u32))
            && relied_on >= self.desired
            && (self.old.is_empty() || self.held)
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
    pub(super) waiting: Option<(DeployId, &'a Deploy)>,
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

    /// The same with edges that were surveyed before.
    pub(super) fn with_edges(
        state: &'a State,
        env_id: EnvId,
        observed: &'a Observed,
        now: Timestamp,
        edges: Arc<Edges>,
    ) -> Option<Self> {
        let env = state.envs.get(&env_id)?;
        let find = |id: Option<DeployId>| id.and_then(|id| Some((id, state.deploys.get(&id)?)));
        let rolling: Option<(DeployId, &'a Arc<Deploy>)> = find(env.rolling);
        let waiting = rolling.filter(|(_, deploy)| state.awaits_secrets(deploy));
        let (mode, target) = match (rolling.filter(|_| waiting.is_none()), find(env.serving)) {
            (Some((id, deploy)), _) => (Mode::Rolling(id, deploy), Some(deploy)),
            (None, Some((id, deploy))) => (Mode::Steady(id), Some(deploy)),
            (None, None) => (Mode::Idle, None),
        };
        let release = target.and_then(|deploy| state.releases.get(&deploy.release));
        let wanted = state.wanted(env);
        let mut groups = BTreeMap::<Name, Group<'a>>::new();
        for (name, process) in release.iter().flat_map(|release| &release.manifest.processes) {
            let group = groups.entry(name.clone()).or_default();
            group.declared = true;
            group.has_volumes =
                release.is_some_and(|release| release.manifest.volumes_of(name).next().is_some());
            group.shares_volumes =
                release.is_some_and(|release| release.manifest.shared_volumes_of(name).next().is_some());
            group.blocker = release.and_then(|release| state.blocking_instance(env_id, release, name));
            group.unique = process.unique || group.blocker.is_some();
            group.desired = wanted.get(name).copied().unwrap_or(process.replicas);
            group.max = match mode {
                _ if env.stopped.contains(name) => 0,
                Mode::Rolling(_, deploy) if deploy.state != DeployState::Cutover && env.serving.is_some() => {
                    group.desired.max(env.scale.get(name).copied().unwrap_or(0))
                }
                _ => group.desired,
            };
            group.routes =
                release.map_or_else(BTreeSet::new, |release| served_routes(state, env_id, release, name));
        }
        let misplaced = state.misplaced(env_id);
        let routes = BTreeMap::new();
        let waiting = waiting.map(|(id, deploy)| (id, deploy.as_ref()));
        let strategy = state.strategy(env);
        let mut inventory = Self {
            state,
            env_id,
            env,
            observed,
            now,
            mode,
            waiting,
            release,
            strategy,
            edges,
            callers: OnceCell::new(),
            misplaced,
            groups,
            routes,
        };
        for (id, instance) in state.replicas_of(env_id) {
            inventory.replica(id, instance);
        }
        inventory.hold_back();
        Some(inventory)
    }

    fn replica(&mut self, id: InstanceId, instance: &'a Arc<Instance>) {
        let release = self.state.releases.get(&instance.release);
        let process = &instance.process;
        let node = self.state.nodes.get(&instance.node);
        let stranded = node.is_some_and(|node| is_offline(self.observed, instance.node, node, self.now));
        let available =
            instance.state == InstanceState::Ready && !stranded && self.edges.acknowledged(instance.routed);
        let index = release
            .filter(|release| !release.manifest.volumes.is_empty())
            .and_then(|_| self.state.replica_of(id));
        // Until a deploy has succeeded, only the next one can give an instance another cap.
        let needs_other_cap = self.state.has_outdated_cap(instance) && !matches!(self.mode, Mode::Idle);
        let leaving = ((self.is_leaving(instance) || self.misplaced.contains(&id))
            && !self.state.has_volumes(id))
            || needs_other_cap;
        let useless = self.is_useless(instance);
        let target = match self.mode {
            Mode::Idle => None,
            Mode::Steady(id) | Mode::Rolling(id, _) => Some(id),
        };
        let rolling = matches!(self.mode, Mode::Rolling(..));
        let reached = || Some(served_routes(self.state, self.env_id, release?, process));
        let known = self.routes.entry((instance.release, process.clone()));
        let routes = known.or_insert_with(|| reached().unwrap_or_default()).clone();
        // What serves is relied on as soon as it is ready, a deploy's instances only when they have stayed so.
        let tried = release.filter(|_| rolling && !self.is_cut_over());
        let settling = tried.map_or_else(Default::default, |release| release.settling(process));
        let stable = (instance.state == InstanceState::Ready).then(|| instance.since.plus(settling));
        let lingers = self.lingers(instance);
        let recreate = self.strategy == Strategy::Recreate && target.is_some();
        // An unresponsive instance stays only if it belongs to the serving release, since it may recover.
        let is_viable = instance.state == InstanceState::Ready || self.is_wanted(instance);
        let fits = is_viable && target.is_some_and(|id| self.state.is_as_of(instance, id));
        let manifests = release.zip(self.release).map(|(own, target)| (&own.manifest, &target.manifest));
        let has_same_mounts =
            || manifests.is_none_or(|(own, target)| mounted(own, process) == mounted(target, process));
        let group = self.groups.entry(instance.process.clone()).or_default();
        let recreate = recreate || group.unique || group.has_volumes || (index.is_some() && target.is_some());
        // An instance of a failed deploy that serves is kept until the next deploy.
        let serves_on = !rolling
            && !recreate
            && instance.state == InstanceState::Ready
            && group.routes.is_subset(&routes)
            && (fits || has_same_mounts());
        let is_held = rolling && group.declared && !routes.is_subset(&group.routes);
        let replica = Replica { id, instance, index, available, stable, routes };
        let list = match instance.state {
            InstanceState::Stopped => return,
            InstanceState::Failed => &mut group.failed,
            InstanceState::Draining if instance.released => {
                group.lingering += u32::from(lingers);
                return;
            }
            InstanceState::Draining => &mut group.draining,
            _ if self.state.is_evicted(instance) => &mut group.evicted,
            _ if useless => &mut group.useless,
            _ if stranded => &mut group.stranded,
            _ if !leaving && (fits || serves_on) => {
                group.keep.push(replica);
                return;
            }
            _ => {
                group.held |= is_held;
                &mut group.old
            }
        };
        list.push(replica);
        group.lingering += u32::from(lingers);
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
    fn lingers(&self, instance: &Instance) -> bool {
        let node = self.state.nodes.get(&instance.node);
        node.is_some_and(|node| node.health == NodeHealth::Reachable)
    }

    /// Whether the node of an instance is being drained. An environment that may sleep stays with its volumes.
    fn is_leaving(&self, instance: &Instance) -> bool {
        self.state.nodes.get(&instance.node).is_none_or(|node| node.state == NodeState::Draining)
            && self.release.and_then(|it| self.state.home(self.env_id, &it.manifest))
                != Some(Home::Fixed(instance.node))
    }

    /// The instance belongs to the deploy under way, or to the release that serves.
    fn is_wanted(&self, instance: &Instance) -> bool {
        let is_as_serving = |id| instance.was_ready && self.state.is_as_of(instance, id);
        Some(instance.deploy) == self.env.rolling
            || Some(instance.deploy) == self.env.serving
            || self.env.serving.is_some_and(is_as_serving)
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
        let org = self.state.org_of(self.env_id).filter(|_| self.strategy == Strategy::Rolling)?;
        let routes = self.release?.manifest.routes.iter().filter(|route| route.mode == Some(RouteMode::Http));
        let is_served_by_app = |host| {
            let route = self.state.route_keys.get(&RouteMatch::Tls { host });
            route.is_some() && self.groups.values().any(|group| group.held)
        };
        let mut hosts = routes.filter_map(|route| route.host.clone()).filter(|host| !host.is_local());
        hosts.find(|host| {
            host.exact().is_some_and(is_served_by_app) && self.state.certificates.chosen(org, host).is_none()
        })
    }

    /// Until when nothing is placed, because too much failed just before.
    pub(super) fn held_until(&self) -> Option<Timestamp> {
        let until = self.env.last_failed.plus(backoff(self.env.failed_in_a_row));
        (self.env.failed_in_a_row > 0 && until > self.now).then_some(until)
    }

    /// How many may be placed now: the missing ones, with a surge of at most one. If old ones must stay until cutover,
    /// all are placed at once. With `recreate` the old ones must be gone first.
    pub(super) fn room(&self, group: &Group<'_>) -> u32 {
        if group.held_back.is_some() {
            return 0;
        }
        if group.has_volumes {
            return self.vacancies(group).len() as u32;
        }
        if group.blocker.is_some() {
            return 0;
        }
        let missing = group.desired.saturating_sub(group.keep.len() as u32 + self.unmoved(group));
        if self.strategy == Strategy::Recreate {
            return if self.is_clear(group) { missing } else { 0 };
        }
        if group.held {
            return missing;
        }
        missing.min((group.max + 1).saturating_sub(group.live()))
    }

    /// Whether an instance of the same process as the old ones may run on an offline node.
    pub(super) fn has_unconfirmed(&self, group: &Group<'_>) -> bool {
        let process = group.old.first().map(|replica| &replica.instance.process);
        let mut own = self.state.replicas_of(self.env_id).filter(|(_, it)| Some(&it.process) == process);
        own.any(|(_, instance)| self.state.may_run(instance) && !self.lingers(instance))
    }

    /// How many instances on offline nodes may not be replaced now.
    pub(super) fn unmoved(&self, group: &Group<'_>) -> u32 {
        let nodes: BTreeSet<_> = group.stranded.iter().map(|replica| replica.instance.node).collect();
        let is_held = |node: &_| move_hold(self.state, self.observed, self.env_id, *node, self.now).is_some();
        let held: BTreeSet<_> = nodes.into_iter().filter(is_held).collect();
        group.stranded.iter().filter(|replica| held.contains(&replica.instance.node)).count() as u32
    }

    /// Whether nothing runs that a recreated instance must not overlap with: any outgoing instance during a change of
    /// release, otherwise those of its own process.
    fn is_clear(&self, group: &Group<'_>) -> bool {
        let moves = matches!(self.mode, Mode::Rolling(..)) || self.env.is_unsettled();
        let lingers = |group: &Group<'_>| group.lingering > 0 || !group.old.is_empty();
        // After a failure a hand-over may wait for long, such as for a lost node. One that is held back may wait for
        // this process.
        let is_rolling = matches!(self.mode, Mode::Rolling(..));
        let counts = |group: &&Group<'_>| {
            !group.awaits_task && (!group.has_volumes || (is_rolling && group.held_back.is_none()))
        };
        !(lingers(group) || moves && self.groups.values().filter(counts).any(lingers))
    }

    /// Everything that a deploy waits for before its cutover is there.
    pub(super) fn is_rolled(&self) -> bool {
        self.groups.values().filter(|group| group.declared).all(|group| group.is_rolled(self.now))
            && self.uncertified().is_none()
            && self.migrations().is_empty()
    }

    /// Why what is missing would find no place even if what it replaces were gone; `None` if it would.
    pub(super) fn unplaced_without_old(&self) -> Option<Unplaced> {
        let kept: BTreeSet<InstanceId> =
            self.groups.values().flat_map(|group| &group.keep).map(|replica| replica.id).collect();
        let mut fleet = Fleet::new(self.state, self.observed, self.now);
        // Processes with volumes take over their own memory.
        let is_plain = |process: &Name| self.groups.get(process).is_none_or(|group| !group.has_volumes);
        let going = self.state.replicas_of(self.env_id).filter(|(id, it)| {
            !kept.contains(id) && is_plain(&it.process) && !self.groups[&it.process].awaits_task
        });
        going.filter(|(_, found)| found.holds_memory()).for_each(|(_, found)| fleet.give_back(found));
        let missing = |group: &Group<'_>| group.desired.saturating_sub(group.keep.len() as u32);
        let mut asks = self
            .groups
            .iter()
            .filter(|(name, group)| is_plain(name) && !group.awaits_task)
            .filter_map(|(name, group)| ask(self, name, missing(group)));
        asks.find_map(|ask| self.place(&mut fleet, &ask).unplaced)
    }

    /// Whether the deadline of the deploy stands still. While most edges seem dead, a drain may have no end.
    pub(super) fn is_deadline_paused(&self) -> bool {
        self.is_migrating() || (!self.edges.is_suspicious() && self.state.is_draining_requests(self.env_id))
    }

    /// The deploy is past the point where its instances replace others one by one.
    pub(super) fn is_cut_over(&self) -> bool {
        matches!(self.mode, Mode::Rolling(_, deploy) if deploy.state == DeployState::Cutover)
    }
}
