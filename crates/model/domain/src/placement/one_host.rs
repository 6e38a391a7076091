//! Places all instances of an environment that may sleep on one host, whose agent can then wake it alone.

use super::{Ask, Assignment, Fleet, Unplaced};
use crate::{
    sleep::{Home, MemorySource},
    state::State,
};
use holdfast_types::{ByteSize, EnvId, NodeId, manifest::Manifest};

impl Fleet {
    /// The host of an environment, also if it was only chosen in this round.
    fn home(&self, state: &State, env: EnvId, manifest: &Manifest) -> Option<Home> {
        self.homes.get(&env).copied().map(Home::Fixed).or_else(|| state.home(env, manifest))
    }

    /// Notes that an environment has got an instance or a volume on a node, so that the rest of the round follows.
    pub(crate) fn note_home(&mut self, env: EnvId, manifest: &Manifest, node: NodeId) {
        if manifest.sleeps() {
            self.homes.insert(env, node);
        }
    }

    /// Lists candidate nodes for an instance of `manifest`, best first, each with the reason why it cannot be used.
    ///
    /// This extends [`Fleet::verdicts`] to environments that sleep when idle, whose instances must all share one node.
    pub(crate) fn verdicts_for(
        &self,
        state: &State,
        manifest: &Manifest,
        ask: &Ask,
    ) -> Vec<(NodeId, Option<String>)> {
        if !manifest.sleeps() {
            return self.verdicts(state, ask);
        }

        // Judge the nodes by the requirements of all processes together. Memory is checked separately below.
        let required = state.required_microvm(ask.env);
        let microvm = manifest.workloads().find_map(|(_, workload)| workload.microvm(required));
        let ask =
            Ask { rules: manifest.common_placement(), memory: ByteSize::default(), microvm, ..ask.clone() };
        let mut verdicts = self.verdicts(state, &ask);

        match self.home(state, ask.env, manifest) {
            // The environment's volumes are on this node, so there is no other choice.
            Some(Home::Fixed(home)) => verdicts.retain(|(node, _)| *node == home),
            // Prefer the node that the environment runs on. Any other node needs room for the whole environment.
            Some(Home::Current(home)) => {
                verdicts.retain(|(node, _)| {
                    *node == home || self.has_room_for_all(state, ask.env, manifest, *node)
                });
                verdicts.sort_by_key(|(node, _)| if *node == home { 0 } else { 1 });
            }
            // Sort the nodes that have room for the whole environment to the front.
            None => verdicts
                .sort_by_cached_key(|(node, _)| !self.has_room_for_all(state, ask.env, manifest, *node)),
        }

        // A node that is otherwise usable may still be unable to take another instance that sleeps.
        for (node, why) in verdicts.iter_mut().filter(|(_, why)| why.is_none()) {
            let new_instances = 1;
            *why = state.sleepers_obstacle(*node, ask.env, new_instances);
        }
        verdicts
    }

    fn has_room_for_all(&self, state: &State, env: EnvId, manifest: &Manifest, node: NodeId) -> bool {
        let counts = state.envs.get(&env).map(|env| state.wanted(env)).unwrap_or_default();
        let sleeping = manifest.sleeping_processes();
        let mut asleep = 0;
        let mut awake = 0;
        for (name, process) in &manifest.processes {
            let Ask { memory, count, .. } =
                Ask::new(state, env, name, process, counts.get(name).copied().unwrap_or(0));
            let sum = if sleeping.contains(name) { &mut asleep } else { &mut awake };
            *sum += memory.bytes() * u64::from(count);
        }
        let cost =
            state.memory_cost(node, env, ByteSize::from_bytes(asleep), MemorySource::Pool).bytes() + awake;
        self.find(node).is_some_and(|index| self.slots[index].free >= cost)
    }

    /// [`Fleet::place`] for instances of this manifest. If the environment may sleep, they go to its host, or to another that
    /// can become its host.
    pub(crate) fn place_without_volumes(
        &mut self,
        state: &State,
        manifest: &Manifest,
        ask: &Ask,
    ) -> Assignment {
        if ask.count == 0 || !manifest.sleeps() {
            return self.place(state, ask);
        }
        let hosts = match self.home(state, ask.env, manifest) {
            Some(Home::Fixed(node)) => vec![(node, None)],
            Some(Home::Current(node)) if ask.source == MemorySource::PoolForRun => vec![(node, None)],
            _ => self.verdicts_for(state, manifest, ask),
        };

        let mut reasons = Vec::new();
        for (node, excluded) in hosts {
            if let Some(why) = excluded {
                reasons.push(why);
                continue;
            }

            let (nodes, why) = self.fill(state, ask, node);
            if !nodes.is_empty() {
                self.note_home(ask.env, manifest, node);
                return Assignment { nodes, unplaced: why.map(|why| self.on_one_host(vec![why])) };
            }
            reasons.extend(why);
        }
        Assignment { nodes: Vec::new(), unplaced: Some(self.on_one_host(reasons)) }
    }

    fn on_one_host(&self, reasons: Vec<String>) -> Unplaced {
        let mut unplaced = Unplaced::of(reasons);
        if self.slots.len() > 1 {
            unplaced.reasons.push("an app with sleep_after runs on one host".to_owned());
        }
        unplaced
    }
}
