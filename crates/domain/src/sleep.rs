//! Environments that may sleep: the pool in which they wake, their one host, and their part of plans
//! (docs/decisions/0159-sleep.md).
//!
//! The log does not know whether an environment is asleep. Its instances stay ready, so every rule that keeps two instances
//! apart treats a sleeping one as running.

use crate::{
    event::Envelope,
    nodes::state::Charge,
    observed::Observed,
    state::{Instance, State},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, MilliCpu, Name, NodeId, OrgId,
    manifest::Manifest,
    sleep::{SleepPlan, SleepState, SleepingEnv, WakeOrder, WhenIdle},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The instances that may sleep which one org can have on a host. They reserve next to no memory, but each is in the host's
/// plan, and each of their environments holds one of its 4,864 ranges of user ids.
const SLEEPERS_MAX: usize = 1500;
/// So many of those are left to the deploys and runs of environments that are on the host already.
const SLEEPERS_FOR_DEPLOYS: usize = 250;

/// Where the memory of an instance comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemorySource {
    /// The node reserves it for this instance.
    Node,
    /// The pool of the node.
    Pool,
    /// The pool, which must then have room for the environment beside all others that have runs.
    PoolForRun,
}

impl MemorySource {
    pub(crate) fn of_replica(manifest: &Manifest, process: &Name) -> Self {
        if manifest.when_idle(process) == WhenIdle::Sleeps { Self::Pool } else { Self::Node }
    }

    pub(crate) fn of_run(manifest: &Manifest) -> Self {
        if manifest.sleeps() { Self::PoolForRun } else { Self::Node }
    }

    /// Whether a new instance can take over the memory of this one in a hand-over.
    pub(crate) fn is_shared_with(self, other: &Instance) -> bool {
        (self != Self::Node) == other.may_sleep()
    }
}

/// The host of an environment that may sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// The host has the volumes, so the environment runs nowhere else.
    Fixed(NodeId),
    /// The host has the newest replica. If a replica is placed on another host, the others follow it.
    Current(NodeId),
}

/// What one environment needs of a pool.
#[derive(Clone, Copy, Default)]
struct Need {
    bytes: u64,
    has_run: bool,
    is_preview: bool,
}

/// The environments in the pool of one node, by org.
#[derive(Clone, Default)]
pub(crate) struct Pool(BTreeMap<OrgId, BTreeMap<EnvId, Need>>);

impl Pool {
    /// Adds memory to an environment.
    fn add(&mut self, state: &State, org: OrgId, env: EnvId, memory: ByteSize, source: MemorySource) {
        let need = self.0.entry(org).or_default().entry(env).or_default();
        need.is_preview = state.is_preview(env);
        need.bytes += memory.bytes();
        need.has_run |= source == MemorySource::PoolForRun;
    }

    /// Gives an environment more memory, and returns how much of the node's free memory that takes.
    pub(crate) fn take(
        &mut self,
        state: &State,
        env: EnvId,
        memory: ByteSize,
        source: MemorySource,
    ) -> ByteSize {
        let Some(org) = state.org_of(env).filter(|_| source != MemorySource::Node) else { return memory };
        let before = self.reserved();
        self.add(state, org, env, memory, source);
        ByteSize::from_bytes(self.reserved().bytes() - before.bytes())
    }

    /// Takes memory from an environment in the pool, and returns how much of the node's memory that frees.
    pub(crate) fn give_back(&mut self, env: EnvId, memory: ByteSize) -> ByteSize {
        let before = self.reserved();
        if let Some(need) = self.0.values_mut().find_map(|envs| envs.get_mut(&env)) {
            need.bytes = need.bytes.saturating_sub(memory.bytes());
        }
        ByteSize::from_bytes(before.bytes() - self.reserved().bytes())
    }

    /// What the node reserves for the pool.
    pub(crate) fn reserved(&self) -> ByteSize {
        ByteSize::from_bytes(self.0.values().map(reserved_for).sum())
    }

    /// The part of each org: what is reserved for it, and an equal share of the node's `free` memory. What one org cannot
    /// use goes to the others.
    fn parts(&self, free: ByteSize) -> BTreeMap<OrgId, ByteSize> {
        let usable =
            |envs: &BTreeMap<EnvId, Need>| envs.values().map(|it| it.bytes).sum::<u64>() - reserved_for(envs);
        let mut orgs: Vec<_> = self.0.iter().collect();
        orgs.sort_by_cached_key(|(_, envs)| usable(envs));
        let mut free = free.bytes();
        let mut parts = BTreeMap::new();
        for (index, (org, envs)) in orgs.iter().enumerate() {
            let share = usable(envs).min(free / (orgs.len() - index) as u64);
            free -= share;
            parts.insert(**org, ByteSize::from_bytes(reserved_for(envs) + share));
        }
        parts
    }
}

/// The bytes that are reserved for an org: for its largest environment, or for all that have runs if that is more. An agent
/// can stop any other environment when the pool becomes smaller. The runs of previews come on top of any environment that
/// is no preview, so that they cannot keep production from waking.
fn reserved_for(envs: &BTreeMap<EnvId, Need>) -> u64 {
    let bytes = |counts: fn(&&Need) -> bool| envs.values().filter(counts).map(|need| need.bytes);
    let largest = bytes(|_| true).max().unwrap_or(0);
    let largest_permanent = bytes(|it| !it.is_preview).max().unwrap_or(0);
    let preview_runs: u64 = bytes(|it| it.has_run && it.is_preview).sum();
    largest.max(bytes(|it| it.has_run).sum()).max(largest_permanent + preview_runs)
}

impl Instance {
    /// Whether its memory comes from the pool of its node.
    pub fn may_sleep(&self) -> bool {
        self.when_idle == WhenIdle::Sleeps
    }

    pub(crate) fn memory_source(&self) -> MemorySource {
        match (self.may_sleep(), self.is_run) {
            (false, _) => MemorySource::Node,
            (true, false) => MemorySource::Pool,
            (true, true) => MemorySource::PoolForRun,
        }
    }

    /// Whether edges wake its environment before they send it a request.
    pub(crate) fn is_woken_by_edges(&self) -> bool {
        self.when_idle != WhenIdle::NothingSleeps && !self.is_run && self.is_live()
    }
}

impl Observed {
    /// Whether an instance is asleep, by the last lease of its node.
    pub fn sleep_state(&self, instance: &Instance) -> Option<SleepState> {
        let agent = self.agent(instance.node).filter(|_| instance.may_sleep())?;
        agent.asleep.get(&instance.env).copied()
    }

    /// Whether the instances of an environment that may sleep are asleep.
    pub fn is_asleep(&self, state: &State, env: EnvId) -> bool {
        state.replicas_of(env).any(|(_, it)| it.is_live() && self.sleep_state(it).is_some())
    }
}

impl State {
    pub(crate) fn pool(&self, node: NodeId) -> Pool {
        let mut pool = Pool::default();
        for (id, instance) in self.instances_on(node).filter(|(_, it)| it.may_sleep() && it.holds_memory()) {
            if let Some(org) = self.org_of(instance.env) {
                pool.add(self, org, instance.env, self.memory_of(id), instance.memory_source());
            }
        }
        pool
    }

    /// Why an environment cannot have so many `more` instances that sleep on a node, in words that follow the node's name.
    pub(crate) fn sleepers_obstacle(&self, node: NodeId, env: EnvId, more: usize) -> Option<String> {
        let org = self.org_of(env);
        let own =
            self.instances_on(node).filter(|(_, it)| it.may_sleep() && self.org_of(it.env) == org).count();
        let is_there = self.instances_of(env).any(|(_, it)| it.node == node);
        let limit = if is_there { SLEEPERS_MAX } else { SLEEPERS_MAX - SLEEPERS_FOR_DEPLOYS };
        (own + more > limit)
            .then(|| format!("takes at most {limit} instances of your org's apps with sleep_after"))
    }

    /// How much of a node's free memory it takes to give an environment more `memory` there.
    pub(crate) fn memory_cost(
        &self,
        node: NodeId,
        env: EnvId,
        memory: ByteSize,
        source: MemorySource,
    ) -> ByteSize {
        if source == MemorySource::Node { memory } else { self.pool(node).take(self, env, memory, source) }
    }

    /// Charges a node for a change of an instance that is already in the state. For one that may sleep, the node is charged
    /// what that changes about the pool.
    pub(crate) fn charge_for(
        &mut self,
        instance: &Instance,
        mut memory: ByteSize,
        cpu: MilliCpu,
        charge: Charge,
    ) {
        let generation = self.generation_of(self.head);
        let reserved = instance.may_sleep().then(|| self.pool(instance.node).reserved());
        let Some(node) = self.nodes.get_mut(&instance.node).map(Arc::make_mut) else { return };
        // The parts in its plan follow the free memory.
        if node.pool.bytes() > 0 {
            node.generation = generation;
        }
        if let Some(reserved) = reserved {
            memory = ByteSize::from_bytes(reserved.bytes().abs_diff(node.pool.bytes()));
            node.pool = reserved;
        }
        self.charge(instance.node, memory, cpu, charge);
    }

    /// Notes that an environment may have to stay awake now, or no longer.
    pub(crate) fn touch_sleepers(&mut self, envelope: &Envelope, env: EnvId) {
        let range = (env, InstanceId::from_u128(0))..=(env, InstanceId::from_u128(u128::MAX));
        let sleepers = self.env_sleepers.range(range).filter_map(|(_, id)| self.instances.get(id));
        for node in sleepers.map(|it| it.node).collect::<BTreeSet<_>>() {
            self.touch_node(envelope, node);
        }
    }

    /// The host of an environment with this manifest. None if nothing of it sleeps, if no host is chosen yet, or if its
    /// volumes are on several hosts.
    pub(crate) fn home(&self, env: EnvId, manifest: &Manifest) -> Option<Home> {
        if !manifest.sleeps() {
            return None;
        }
        let counts = self.scale_of(self.envs.get(&env)?);
        let is_mounted = |name: &Name, replica: u32| {
            manifest.volumes.iter().any(|it| it.name == *name && replica < it.count(&counts).max(1))
        };
        let volumes =
            self.volumes.of_env(env).filter(|(_, it)| it.is_current() && is_mounted(&it.name, it.replica));
        let nodes: BTreeSet<NodeId> = volumes.map(|(_, volume)| volume.node).collect();
        if let Some(node) = nodes.first() {
            return (nodes.len() == 1).then_some(Home::Fixed(*node));
        }
        let rules = manifest.common_placement();
        let is_open = |id: NodeId| {
            self.nodes.get(&id).is_some_and(|it| it.takes_instances() && rules.allows(&it.labels))
        };
        let (_, newest) = self.replicas_of(env).filter(|(_, it)| it.is_live() && is_open(it.node)).last()?;
        Some(Home::Current(newest.node))
    }

    /// Whether the live instances of an environment are on several hosts. It does not sleep then, because an agent wakes only
    /// what is on its own host.
    pub(crate) fn is_split(&self, env: EnvId) -> bool {
        let nodes = self.instances_of(env).filter(|(_, it)| it.is_live()).map(|(_, it)| it.node);
        nodes.collect::<BTreeSet<_>>().len() > 1
    }

    /// How long an environment may be idle before it sleeps; none while it must stay awake.
    fn sleep_after(&self, id: EnvId) -> Option<DurationMs> {
        let env = self.envs.get(&id)?;
        // Requests for an instance of a release that does not sleep wake nothing, although it may need the others.
        // A deploy that has placed nothing may wait long for room, and must not take the pool meanwhile.
        let keeps_awake = |it: &Instance| {
            it.is_live()
                && (it.is_run || it.when_idle == WhenIdle::NothingSleeps || env.rolling == Some(it.deploy))
        };
        if self.is_split(id) || self.instances_of(id).any(|(_, it)| keeps_awake(it)) {
            return None;
        }
        let of_instances = self.instances_of(id).filter_map(|(_, it)| self.releases.get(&it.release));
        self.release_of(env.serving)
            .into_iter()
            .chain(of_instances)
            .find_map(|release| release.manifest.sleep_after)
    }

    /// A deploy keeps instances whose `depends_on` alone has changed, so the newest release gives the order.
    fn wake_order(&self, instance: &Instance) -> WakeOrder {
        let target =
            self.envs.get(&instance.env).and_then(|env| self.release_of(env.target().or(env.latest)));
        target
            .filter(|_| !instance.is_run)
            .map(|it| it.manifest.wake_order(&instance.process))
            .unwrap_or_default()
    }
}

/// The part of a node's plan about its pool.
pub(crate) fn planned(state: &State, node: NodeId) -> SleepPlan {
    let mut plan = SleepPlan::default();
    let Some(found) = state.nodes.get(&node).filter(|found| found.pool.bytes() > 0) else { return plan };
    let pool = state.pool(node);
    for (org, part) in pool.parts(found.free()) {
        let name = &state.orgs[&org].name;
        plan.parts.insert(name.clone(), part);
        for (env, need) in &pool.0[&org] {
            let own = state
                .instances_of(*env)
                .filter(|(_, it)| it.node == node && it.may_sleep() && it.holds_memory());
            let planned = SleepingEnv {
                org: name.clone(),
                after: state.sleep_after(*env),
                memory: ByteSize::from_bytes(need.bytes),
                has_run: need.has_run,
                is_preview: need.is_preview,
                instances: own.map(|(id, instance)| (id, state.wake_order(instance))).collect(),
            };
            plan.envs.insert(*env, planned);
        }
    }
    plan
}
