//! Environments that may sleep: the pool in which they wake, their one host, and their part of plans
//! (docs/internals/resources.md).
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
        if source == MemorySource::Node {
            return memory;
        }
        let Some(org) = state.org_of(env) else { return memory };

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
        // The orgs that can use least come first, so that the others share what those leave.
        let mut orgs: Vec<_> = self.0.iter().collect();
        orgs.sort_by_cached_key(|(_, envs)| usable_beyond_reserve(envs));

        let mut free = free.bytes();
        let mut parts = BTreeMap::new();
        for (index, (org, envs)) in orgs.iter().enumerate() {
            let orgs_left = (orgs.len() - index) as u64;
            let share = usable_beyond_reserve(envs).min(free / orgs_left);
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
    let mut largest = 0;
    let mut largest_permanent = 0;
    let mut all_runs = 0;
    let mut preview_runs = 0;
    for need in envs.values() {
        largest = largest.max(need.bytes);
        if !need.is_preview {
            largest_permanent = largest_permanent.max(need.bytes);
        }
        if need.has_run {
            all_runs += need.bytes;
        }
        if need.has_run && need.is_preview {
            preview_runs += need.bytes;
        }
    }
    largest.max(all_runs).max(largest_permanent + preview_runs)
}

/// The bytes that an org needs beyond its reserve to have all its environments awake at once.
fn usable_beyond_reserve(envs: &BTreeMap<EnvId, Need>) -> u64 {
    envs.values().map(|need| need.bytes).sum::<u64>() - reserved_for(envs)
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
        if !instance.may_sleep() {
            return None;
        }
        self.agent(instance.node)?.asleep.get(&instance.env).copied()
    }

    /// Whether the instances of an environment that may sleep are asleep.
    pub fn is_asleep(&self, state: &State, env: EnvId) -> bool {
        state.replicas_of(env).any(|(_, instance)| instance.is_live() && self.sleep_state(instance).is_some())
    }
}

impl State {
    pub(crate) fn pool(&self, node: NodeId) -> Pool {
        let mut pool = Pool::default();
        for (id, instance) in
            self.instances_on(node).filter(|(_, instance)| instance.may_sleep() && instance.holds_memory())
        {
            if let Some(org) = self.org_of(instance.env) {
                pool.add(self, org, instance.env, self.memory_of(id), instance.memory_source());
            }
        }
        pool
    }

    /// Why an environment cannot have so many `more` instances that sleep on a node, in words that follow the node's name.
    pub(crate) fn sleepers_obstacle(&self, node: NodeId, env: EnvId, more: usize) -> Option<String> {
        let org = self.org_of(env);
        let sleepers = self
            .instances_on(node)
            .filter(|(_, instance)| instance.may_sleep() && self.org_of(instance.env) == org)
            .count();
        let is_on_node = self.instances_of(env).any(|(_, instance)| instance.node == node);
        let limit = if is_on_node { SLEEPERS_MAX } else { SLEEPERS_MAX - SLEEPERS_FOR_DEPLOYS };
        if sleepers + more <= limit {
            return None;
        }
        Some(format!("takes at most {limit} instances of your org's apps with sleep_after"))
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
    pub(crate) fn touch_sleep_plans(&mut self, envelope: &Envelope, env: EnvId) {
        let range = (env, InstanceId::from_u128(0))..=(env, InstanceId::from_u128(u128::MAX));
        let sleepers = self.env_sleepers.range(range).filter_map(|(_, id)| self.instances.get(id));
        for node in sleepers.map(|instance| instance.node).collect::<BTreeSet<_>>() {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Returns the node on which all instances of an environment must run if it sleeps when idle.
    ///
    /// Returns `None` if `manifest` does not enable sleeping, if no node has been chosen yet, or if the environment's
    /// volumes are spread over several nodes.
    pub(crate) fn home(&self, env: EnvId, manifest: &Manifest) -> Option<Home> {
        if !manifest.sleeps() {
            return None;
        }
        let counts = self.scale_of(self.envs.get(&env)?);

        let mut volume_nodes = BTreeSet::new();
        for (_, volume) in self.volumes.of_env(env).filter(|(_, volume)| volume.is_current()) {
            // A volume is mounted if its replica is wanted. Count at least one replica, so that a process that is
            // scaled to 0 keeps its node.
            let is_mounted = manifest.volumes.iter().any(|declared| {
                let wanted_replicas = declared.count(&counts).max(1);
                declared.name == volume.name && volume.replica < wanted_replicas
            });
            if is_mounted {
                volume_nodes.insert(volume.node);
            }
        }
        if let Some(node) = volume_nodes.first() {
            return if volume_nodes.len() == 1 { Some(Home::Fixed(*node)) } else { None };
        }

        // Without volumes, use the node of the newest replica. Replicas are listed oldest first, so the last one wins.
        let rules = manifest.common_placement();
        let mut home = None;
        for (_, replica) in self.replicas_of(env).filter(|(_, replica)| replica.is_live()) {
            let Some(node) = self.nodes.get(&replica.node) else { continue };
            if node.takes_instances() && rules.allows(&node.labels) {
                home = Some(Home::Current(replica.node));
            }
        }
        home
    }

    /// Whether the live instances of an environment are on several hosts. It does not sleep then, because an agent wakes only
    /// what is on its own host.
    pub(crate) fn is_split(&self, env: EnvId) -> bool {
        let nodes = self
            .instances_of(env)
            .filter(|(_, instance)| instance.is_live())
            .map(|(_, instance)| instance.node);
        nodes.collect::<BTreeSet<_>>().len() > 1
    }

    /// How long an environment may be idle before it sleeps; none while it must stay awake.
    fn sleep_after(&self, id: EnvId) -> Option<DurationMs> {
        let env = self.envs.get(&id)?;
        if self.is_split(id) {
            return None;
        }

        for (_, instance) in self.instances_of(id).filter(|(_, instance)| instance.is_live()) {
            // Requests for an instance of a release that does not sleep wake nothing, although it may need the others.
            let never_sleeps = instance.when_idle == WhenIdle::NothingSleeps;
            // A deploy that has placed nothing may wait long for room, and must not take the pool meanwhile.
            let is_being_deployed = env.rolling == Some(instance.deploy);
            if instance.is_run || never_sleeps || is_being_deployed {
                return None;
            }
        }

        if let Some(duration) = self.release_of(env.serving).and_then(|release| release.manifest.sleep_after)
        {
            return Some(duration);
        }
        self.instances_of(id)
            .filter_map(|(_, instance)| self.releases.get(&instance.release))
            .find_map(|release| release.manifest.sleep_after)
    }

    /// A deploy keeps instances whose `depends_on` alone has changed, so the newest release gives the order.
    fn wake_order(&self, instance: &Instance) -> WakeOrder {
        let newest =
            self.envs.get(&instance.env).and_then(|env| self.release_of(env.target().or(env.latest)));
        match newest {
            Some(release) if !instance.is_run => release.manifest.wake_order(&instance.process),
            _ => WakeOrder::default(),
        }
    }
}

/// The part of a node's plan about its pool.
pub(crate) fn planned(state: &State, node: NodeId) -> SleepPlan {
    let mut plan = SleepPlan::default();
    let Some(record) = state.nodes.get(&node).filter(|record| record.pool.bytes() > 0) else { return plan };

    let pool = state.pool(node);
    for (org, part) in pool.parts(record.free()) {
        let name = &state.orgs[&org].name;
        plan.parts.insert(name.clone(), part);

        for (env, need) in &pool.0[&org] {
            let sleepers = state.instances_of(*env).filter(|(_, instance)| {
                instance.node == node && instance.may_sleep() && instance.holds_memory()
            });
            let planned = SleepingEnv {
                org: name.clone(),
                after: state.sleep_after(*env),
                memory: ByteSize::from_bytes(need.bytes),
                has_run: need.has_run,
                is_preview: need.is_preview,
                instances: sleepers.map(|(id, instance)| (id, state.wake_order(instance))).collect(),
            };
            plan.envs.insert(*env, planned);
        }
    }
    plan
}
