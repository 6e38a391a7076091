//! Where instances go.
//!
//! Hard rules exclude a node: memory (`memory_is_never_oversubscribed`), required labels, one per host, and an agent
//! that cannot run its microVM. The other nodes are ordered by:
//!
//! 1. the most preferred labels
//! 2. the fewest instances of the process in the node's zone, then on the node
//! 3. the fewest of the process including those being replaced, then the fewest of the environment
//! 4. the largest free share of processor time, which never excludes a node
//! 5. the lowest id
//!
//! One per host and rule 2 count only instances that stay. Counting outgoing ones would block a rolling deploy with as
//! many replicas as hosts, and leave the spread uneven when they are gone.
//!
//! The nodes of each zone are kept in the order of rules 4 and 5. So an [`Ask`] ranks only the nodes that have instances
//! of its environment, and of each zone the first ones that fit.

mod one_host;
pub(crate) mod spare_host;

use crate::{
    network::new_hosts::unknown_to_edges,
    nodes::NodeHealth,
    observed::{Observed, RoleStatus, container_obstacle, fresh, microvm_obstacle},
    short_list::distinct_obstacles,
    sleep::MemorySource,
    state::{Instance, Node, NodeState, State},
};
use holdfast_types::{
    ByteSize, EnvId, LabelValue, MilliCpu, Name, NodeId, Timestamp, ZONE_LABEL, labels_text,
    manifest::{Placement, Process},
    microvm::{MicroVm, Support},
    plan::NodeRole,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    sync::Arc,
};

/// Instances that want a place.
#[derive(Clone, Debug)]
pub struct Ask {
    pub env: EnvId,
    pub process: Name,
    /// What each runs in, unless that is a container.
    pub microvm: Option<MicroVm>,
    /// The memory that each instance takes of its node.
    pub memory: ByteSize,
    /// Where that memory comes from.
    pub source: MemorySource,
    /// The share of each.
    pub cpu: MilliCpu,
    /// The rules of the process.
    pub rules: Placement,
    /// The node of each instance of the process that stays.
    pub kept: Vec<NodeId>,
    pub count: u32,
}

impl Ask {
    /// Asks for instances of a process that has none.
    pub fn new(state: &State, env: EnvId, name: &Name, process: &Process, count: u32) -> Self {
        let required = state.required_microvm(env);
        Self {
            env,
            process: name.clone(),
            microvm: process.microvm(required),
            memory: state.replica_memory(env, name, process),
            source: MemorySource::Node,
            cpu: process.cpu,
            rules: process.placement.clone(),
            kept: Vec::new(),
            count,
        }
    }
}

/// The nodes that the instances of one [`Ask`] go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// A node for each instance that has found one.
    pub nodes: Vec<NodeId>,
    /// The reason why the other instances have no node.
    pub unplaced: Option<Unplaced>,
}

/// The reasons why no node takes an instance. Every tenant reads them, so they name only a node that the environment is
/// bound to, and never say how much is free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unplaced {
    /// Each reason once, cut at a few.
    pub reasons: Vec<String>,
}

impl Unplaced {
    /// Sums up one obstacle for each node. An obstacle is a sentence without its subject: `has not reported recently`.
    pub(crate) fn of(obstacles: impl IntoIterator<Item = String>) -> Self {
        let mut reasons = distinct_obstacles(obstacles);
        if reasons.is_empty() {
            reasons.push("no node has joined as an agent".to_owned());
        }
        Self { reasons }
    }
}

impl std::fmt::Display for Unplaced {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "no node has room: {}", self.reasons.join("; "))
    }
}

/// A node that takes instances.
pub(crate) struct Slot {
    pub(crate) id: NodeId,
    pub(crate) node: Arc<Node>,
    /// Free memory in bytes.
    pub(crate) free: u64,
    microvms: Option<Arc<Support>>,
    /// Why it cannot start a container.
    container_obstacle: Option<String>,
    zone: usize,
    cpu_used: u64,
    /// The free share of processor time in thousandths, negative when more was promised than there is.
    share: i64,
}

impl Slot {
    fn new(id: NodeId, node: &Arc<Node>, zone: usize) -> Self {
        Self {
            id,
            node: Arc::clone(node),
            free: 0,
            microvms: None,
            container_obstacle: None,
            zone,
            cpu_used: 0,
            share: 0,
        }
    }

    /// Notes what its agent can run.
    fn set_agent(&mut self, agent: Option<&RoleStatus>) {
        self.microvms = agent.and_then(|seen| seen.microvms.clone());
        self.container_obstacle = container_obstacle(agent);
    }

    fn set_load(&mut self, free: u64, cpu_used: u64) {
        let cpu = i64::from(self.node.capacity.cpu.get());
        self.free = free;
        self.cpu_used = cpu_used;
        self.share = (cpu - cpu_used as i64) * 1000 / cpu.max(1);
    }

    /// Takes what one instance needs.
    fn take(&mut self, ask: &Ask) {
        self.set_load(self.free - ask.memory.bytes(), self.cpu_used + u64::from(ask.cpu.get()));
    }

    /// The hard rule that forbids another instance here, beside `kept` of its process.
    pub(crate) fn obstacle(&self, ask: &Ask, kept: u32) -> Option<Obstacle> {
        let of_runtime = match ask.microvm {
            Some(microvm) => microvm_obstacle(self.microvms.as_deref(), microvm),
            None => self.container_obstacle.clone(),
        };
        if let Some(why) = of_runtime {
            Some(Obstacle::Runtime(why))
        } else if !ask.rules.require.is_empty() && !ask.rules.allows(&self.node.labels) {
            Some(Obstacle::Labels)
        } else if ask.rules.one_per_host && kept > 0 {
            Some(Obstacle::OnePerHost)
        } else if self.free < ask.memory.bytes() {
            Some(Obstacle::Memory)
        } else {
            None
        }
    }

    /// The same in words, to follow the node's name.
    fn obstacle_text(&self, ask: &Ask, kept: u32) -> Option<String> {
        Some(match self.obstacle(ask, kept)? {
            Obstacle::Runtime(why) => why,
            Obstacle::Labels => {
                format!("lacks the required {}", labels_text(ask.rules.missing_required(&self.node.labels)))
            }
            Obstacle::OnePerHost => "already has an instance (one_per_host)".to_owned(),
            Obstacle::Memory => format!("has less than {} of memory left", ask.memory),
        })
    }

    /// The same with the node's free memory, for those who may list nodes.
    fn obstacle_with_figures(&self, ask: &Ask, kept: u32) -> Option<String> {
        let Some(Obstacle::Memory) = self.obstacle(ask, kept) else { return self.obstacle_text(ask, kept) };
        Some(format!("has {} of memory left and {} is required", ByteSize::from_bytes(self.free), ask.memory))
    }
}

/// A hard rule that excludes a node.
pub(crate) enum Obstacle {
    Runtime(String),
    Labels,
    OnePerHost,
    Memory,
}

/// Instances on one node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Tally {
    /// The instances of the asking process that stay.
    kept: u32,
    /// All instances of the asking process.
    process: u32,
    /// All instances of its environment.
    env: u32,
}

/// By the index of a slot. Only nodes with instances of the asking environment have an entry.
type Tallies = BTreeMap<usize, Tally>;

impl Tally {
    const fn count_new_instance(&mut self) {
        self.kept += 1;
        self.process += 1;
        self.env += 1;
    }
}

/// The order of nodes within a zone: the least is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Preferred labels that the node lacks.
    misses: u32,
    tally: Tally,
    share: Reverse<i64>,
    index: usize,
}

/// The candidates of one zone, and how many instances of the asking process stay in it.
#[derive(Default)]
struct Zone {
    kept: u32,
    nodes: BinaryHeap<Reverse<Rank>>,
}

/// The best remaining node of a zone. Offers compare field by field, and the least is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// Preferred labels that the node lacks.
    misses: u32,
    /// Instances of the asking process that stay in the node's zone.
    kept_in_zone: u32,
    rank: Rank,
}

impl Zone {
    /// Removes the zone's best node, and returns it in a form that can be compared with the offers of other zones.
    fn offer(&mut self) -> Option<Reverse<Offer>> {
        let Reverse(rank) = self.nodes.pop()?;
        Some(Reverse(Offer { misses: rank.misses, kept_in_zone: self.kept, rank }))
    }
}

/// The nodes that take instances, with what is left on each. Placing takes from what is left.
#[derive(Default)]
pub struct Fleet {
    /// In order of id, so that a place in here orders as the id does.
    pub(crate) slots: Vec<Slot>,
    /// Nodes without a zone form one together.
    zones: BTreeMap<Option<LabelValue>, usize>,
    /// For each zone, the indexes of its slots: those with the largest free share of processor time first.
    by_share: Vec<BTreeSet<(Reverse<i64>, usize)>>,
    /// Agents that take nothing, and why.
    refusals: BTreeMap<NodeId, String>,
    /// Those among them that still take instances whose volumes they have.
    only_for_local_volumes: BTreeMap<NodeId, Slot>,
    /// The hosts that were chosen for environments that may sleep.
    homes: BTreeMap<EnvId, NodeId>,
}

impl Fleet {
    /// Collects the agents that can take new instances now, and records why each of the others cannot.
    pub fn new(state: &State, observed: &Observed, now: Timestamp) -> Self {
        let mut fleet = Self::default();
        let unknown_nodes = unknown_to_edges(state, observed, now);

        for (id, node) in state.nodes.iter().filter(|(_, node)| node.roles.contains(&NodeRole::Agent)) {
            let agent = observed.agent(*id);
            let has_reported = fresh(agent, now);
            let is_known_to_edges = !unknown_nodes.contains(id);

            let refusal = if node.health == NodeHealth::Offline {
                Some("takes no instances (offline)".to_owned())
            } else if !node.takes_instances() {
                Some(format!("takes no instances ({:?})", node.state).to_lowercase())
            } else if !has_reported {
                Some("has not reported recently".to_owned())
            } else if !is_known_to_edges {
                Some("is waiting for the edges to learn its address".to_owned())
            } else {
                let pressure = agent.and_then(|agent| agent.pressure);
                pressure.map(|pressure| format!("is short of resources ({pressure})"))
            };
            let Some(refusal) = refusal else {
                fleet.add(*id, node, node.free().bytes(), u64::from(node.cpu_used.get())).set_agent(agent);
                continue;
            };
            fleet.refusals.insert(*id, refusal);

            // A node that is draining or short of resources still takes instances whose volumes are on it.
            let is_running = node.health == NodeHealth::Reachable && node.state != NodeState::Disabled;
            if is_running && has_reported && is_known_to_edges {
                // Such a node is never compared with others, so its zone does not matter.
                let any_zone = 0;
                let mut slot = Slot::new(*id, node, any_zone);
                slot.set_agent(agent);
                slot.free = node.free().bytes();
                fleet.only_for_local_volumes.insert(*id, slot);
            }
        }
        fleet
    }

    /// The nodes that take instances according to the log, with nothing on them but their pools.
    pub(crate) fn empty(state: &State) -> Self {
        let mut fleet = Self::default();
        for (id, node) in state.nodes.iter().filter(|(_, node)| node.takes_instances()) {
            fleet.add(*id, node, node.capacity.memory.bytes().saturating_sub(node.pool.bytes()), 0);
        }
        fleet
    }

    fn add(&mut self, id: NodeId, node: &Arc<Node>, free: u64, cpu_used: u64) -> &mut Slot {
        let next = self.zones.len();
        let zone = *self.zones.entry(node.labels.get(ZONE_LABEL).cloned()).or_insert(next);
        let mut slot = Slot::new(id, node, zone);
        slot.set_load(free, cpu_used);

        self.by_share.resize_with(self.zones.len(), BTreeSet::new);
        self.by_share[zone].insert((Reverse(slot.share), self.slots.len()));
        self.slots.push(slot);
        self.slots.last_mut().expect("one was just added")
    }

    /// The index of a node's slot.
    pub(crate) fn find(&self, node: NodeId) -> Option<usize> {
        self.slots.binary_search_by_key(&node, |slot| slot.id).ok()
    }

    /// The slot of a node, also if it takes only instances whose volumes it has.
    fn any_slot(&self, node: NodeId) -> Option<&Slot> {
        match self.find(node) {
            Some(index) => Some(&self.slots[index]),
            None => self.only_for_local_volumes.get(&node),
        }
    }

    /// Changes the load of a node, and moves it to its new place in the order of its zone.
    fn change_load(&mut self, node: NodeId, change: impl FnOnce(&mut Slot)) {
        if let Some(index) = self.find(node) {
            let slot = &mut self.slots[index];
            self.by_share[slot.zone].remove(&(Reverse(slot.share), index));
            change(slot);
            self.by_share[slot.zone].insert((Reverse(slot.share), index));
        } else if let Some(slot) = self.only_for_local_volumes.get_mut(&node) {
            change(slot);
        }
    }

    /// Takes what one instance needs from the slot with this index.
    pub(crate) fn take(&mut self, index: usize, ask: &Ask) {
        self.change_load(self.slots[index].id, |slot| slot.take(ask));
    }

    /// Reckons as if an instance were gone.
    pub(crate) fn give_back(&mut self, gone: &Instance) {
        self.change_load(gone.node, |slot| {
            let cpu_used = slot.cpu_used.saturating_sub(u64::from(gone.cpu.get()));
            slot.set_load(slot.free + gone.memory.bytes(), cpu_used);
        });
    }

    /// Chooses a node for each of the `ask.count` new instances, and reserves their resources.
    pub fn place(&mut self, state: &State, ask: &Ask) -> Assignment {
        let mut nodes = Vec::with_capacity(ask.count as usize);
        if ask.count == 0 {
            return Assignment { nodes, unplaced: None };
        }

        let mut tallies = self.tallies(state, ask);
        let mut zones = self.candidates(state, ask, &tallies, ask.count as usize);

        // Each zone offers its best node. Give each instance to the best of those offers.
        let mut offers: BinaryHeap<_> = zones.iter_mut().filter_map(Zone::offer).collect();
        while nodes.len() < ask.count as usize {
            let Some(Reverse(best)) = offers.pop() else { break };
            let index = best.rank.index;
            let tally = tallies.entry(index).or_default();
            tally.count_new_instance();
            self.take(index, ask);
            nodes.push(self.slots[index].id);

            // Only the chosen node and its zone have changed, so rank the node again and renew that zone's offer.
            let zone = &mut zones[self.slots[index].zone];
            zone.kept += 1;
            if let Some(new_rank) = self.rank(index, ask, *tally) {
                zone.nodes.push(new_rank);
            }
            if let Some(new_offer) = zone.offer() {
                offers.push(new_offer);
            }
        }

        let is_complete = nodes.len() == ask.count as usize;
        let unplaced = if is_complete { None } else { Some(self.unplaced(ask, &tallies)) };
        Assignment { nodes, unplaced }
    }

    /// Places instances that can run on one node only, whatever their rules say, also if it drains or is under pressure.
    /// Returns the node for each that fits, and why the others do not.
    pub(crate) fn place_on(
        &mut self,
        state: &State,
        ask: &Ask,
        node: NodeId,
    ) -> (Vec<NodeId>, Option<String>) {
        let (nodes, why) = self.fill(state, ask, node);
        (nodes, why.map(|why| format!("{} {why}", state.node_name(node))))
    }

    /// Places as many of the requested instances on `node` as fit.
    ///
    /// Returns a list with one entry for each placed instance, and the reason why any remaining instances do not fit.
    fn fill(&mut self, state: &State, ask: &Ask, node: NodeId) -> (Vec<NodeId>, Option<String>) {
        if self.any_slot(node).is_none() {
            let why = self.refusals.get(&node).map_or("has no agent", String::as_str);
            return (Vec::new(), Some(why.to_owned()));
        }
        let uses_sleep_pool = ask.source != MemorySource::Node;
        if uses_sleep_pool && let Some(why) = state.sleepers_obstacle(node, ask.env, ask.count as usize) {
            return (Vec::new(), Some(why));
        }

        let mut nodes = Vec::new();
        let mut taken_bytes = 0;
        for count in 1..=u64::from(ask.count) {
            // Instances that can sleep share a memory pool, so their costs do not simply add up. Charge this instance
            // the difference between the new total and the previous one.
            let total_memory = ByteSize::from_bytes(ask.memory.bytes() * count);
            let total_cost = state.memory_cost(node, ask.env, total_memory, ask.source);
            // The node is already chosen, so no placement rules apply.
            let next_instance = Ask {
                rules: Placement::default(),
                memory: ByteSize::from_bytes(total_cost.bytes() - taken_bytes),
                ..ask.clone()
            };
            let kept_on_node = 0;
            if let Some(why) =
                self.any_slot(node).and_then(|slot| slot.obstacle_text(&next_instance, kept_on_node))
            {
                return (nodes, Some(why));
            }

            self.change_load(node, |slot| slot.take(&next_instance));
            taken_bytes = total_cost.bytes();
            nodes.push(node);
        }
        (nodes, None)
    }

    /// None if a hard rule excludes the node.
    fn rank(&self, index: usize, ask: &Ask, tally: Tally) -> Option<Reverse<Rank>> {
        let slot = &self.slots[index];
        if slot.obstacle(ask, tally.kept).is_some() {
            return None;
        }
        let misses = ask.rules.missing_preferred(&slot.node.labels).count() as u32;
        Some(Reverse(Rank { misses, tally, share: Reverse(slot.share), index }))
    }

    /// The nodes of each zone that may be among the best `count`.
    fn candidates(&self, state: &State, ask: &Ask, tallies: &Tallies, count: usize) -> Vec<Zone> {
        let mut zones = Vec::new();
        for by_share in &self.by_share {
            let mut zone = Zone::default();
            let mut perfect_count = 0;
            for (_, index) in by_share.iter().filter(|(_, index)| !tallies.contains_key(index)) {
                let Some(rank) = self.rank(*index, ask, Tally::default()) else { continue };
                zone.nodes.push(rank);

                // A node that has all preferred labels beats each node after it.
                perfect_count += usize::from(rank.0.misses == 0);
                if perfect_count == count {
                    break;
                }
            }
            zones.push(zone);
        }

        for (index, tally) in tallies {
            zones[self.slots[*index].zone].nodes.extend(self.rank(*index, ask, *tally));
        }
        for node in ask.kept.iter().filter_map(|id| state.nodes.get(id)) {
            if let Some(zone) = self.zones.get(&node.labels.get(ZONE_LABEL).cloned()) {
                zones[*zone].kept += 1;
            }
        }
        zones
    }

    fn tallies(&self, state: &State, ask: &Ask) -> Tallies {
        let mut tallies = Tallies::new();
        for (_, instance) in state.instances_of(ask.env).filter(|(_, instance)| instance.is_live()) {
            let Some(index) = self.find(instance.node) else { continue };
            let tally = tallies.entry(index).or_default();
            tally.env += 1;
            tally.process += u32::from(instance.process == ask.process);
        }
        for index in ask.kept.iter().filter_map(|node| self.find(*node)) {
            tallies.entry(index).or_default().kept += 1;
        }
        tallies
    }

    /// Every agent, with why it cannot take another instance, or none if it can: those first, the best one in front.
    /// A lack of memory comes with the node's free memory, which tenants must not see.
    pub(crate) fn verdicts(&self, state: &State, ask: &Ask) -> Vec<(NodeId, Option<String>)> {
        let tallies = self.tallies(state, ask);
        let mut offers = Vec::new();
        for mut zone in self.candidates(state, ask, &tallies, self.slots.len()) {
            while let Some(Reverse(offer)) = zone.offer() {
                offers.push(offer);
            }
        }
        offers.sort_unstable();

        let mut verdicts = Vec::new();
        for Offer { rank, .. } in offers {
            verdicts.push((self.slots[rank.index].id, None));
        }
        for (slot, kept) in self.with_kept_counts(&tallies) {
            if let Some(why) = slot.obstacle_with_figures(ask, kept) {
                verdicts.push((slot.id, Some(why)));
            }
        }
        for (id, why) in &self.refusals {
            verdicts.push((*id, Some(why.clone())));
        }
        verdicts
    }

    fn unplaced(&self, ask: &Ask, tallies: &Tallies) -> Unplaced {
        let full = self.with_kept_counts(tallies).filter_map(|(slot, kept)| slot.obstacle_text(ask, kept));
        Unplaced::of(full.chain(self.refusals.values().cloned()))
    }

    /// Each slot, with the instances of the asking process that stay on its node.
    fn with_kept_counts<'a>(&'a self, tallies: &'a Tallies) -> impl Iterator<Item = (&'a Slot, u32)> {
        let slots = self.slots.iter().enumerate();
        slots.map(|(index, slot)| (slot, tallies.get(&index).map_or(0, |tally| tally.kept)))
    }
}
