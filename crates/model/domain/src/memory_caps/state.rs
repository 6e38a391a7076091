//! Which cap an instance gets, and what it reserves while that changes.

use super::Cap;
use crate::{
    event::Envelope,
    nodes::state::Charge,
    state::{Environment, Instance, Release, State},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, MilliCpu, Name,
    manifest::Process,
    memory_caps::{Resize, is_self_sizing_program, is_self_sizing_variable},
    microvm::{MicroVm, with_overhead},
};
use std::sync::Arc;

impl Environment {
    /// The cap that was set for a process, if it holds for this declaration of the process.
    pub fn own_cap(&self, name: &Name, process: &Process) -> Option<&Cap> {
        self.caps.get(name).filter(|cap| cap.applies_to(process))
    }

    /// The cap of the replicas of a process. Runs do other work, so they always get the cap of the manifest.
    pub fn cap_of(&self, name: &Name, process: &Process) -> ByteSize {
        self.own_cap(name, process).map_or_else(|| process.cap(), |cap| cap.size)
    }
}

impl Release {
    /// How the instances of a process get another cap.
    pub fn resize(&self, name: &Name, microvm: Option<MicroVm>) -> Resize {
        let image = self.images.get(Some(name));
        let sizes_itself = microvm.is_some()
            || image.defaults.sizes_itself
            || is_self_sizing_program(&image.pinned.reference)
            || self.manifest.processes.get(name).is_some_and(is_self_sizing_process);
        if sizes_itself { Resize::Replace } else { Resize::Live }
    }
}

/// Whether the command or a variable of a process suggests a program that sizes itself by its cap.
fn is_self_sizing_process(process: &Process) -> bool {
    let program = process.command.first().or(process.args.first());
    program.is_some_and(|program| is_self_sizing_program(program))
        || process.env.keys().any(|name| is_self_sizing_variable(name))
}

impl Instance {
    /// Whether it still reserves a higher cap, because its host has not acknowledged the present one.
    pub fn awaits_cap(&self) -> bool {
        self.holds_memory() && self.memory > with_overhead(self.cap, self.microvm)
    }
}

impl State {
    /// The cap of a new replica of a process, also in an environment that does not exist yet.
    pub fn replica_cap(&self, env: EnvId, name: &Name, process: &Process) -> ByteSize {
        self.envs.get(&env).map_or_else(|| process.cap(), |env| env.cap_of(name, process))
    }

    /// What a new replica of a process takes of its node's memory.
    pub fn replica_memory(&self, env: EnvId, name: &Name, process: &Process) -> ByteSize {
        with_overhead(self.replica_cap(env, name, process), process.microvm(self.required_microvm(env)))
    }

    /// The cap of an instance that is being placed, which is a run or a replica.
    pub(crate) fn first_cap(&self, id: InstanceId, env: EnvId, name: &Name, process: &Process) -> ByteSize {
        if self.runs.get(id).is_some() { process.cap() } else { self.replica_cap(env, name, process) }
    }

    /// Whether a replica lacks the cap of its process. The rollout planner replaces such an instance.
    pub fn has_outdated_cap(&self, instance: &Instance) -> bool {
        self.due_cap(instance).is_some()
    }

    /// What an instance, or its replacement, reserves once it has the cap of its process.
    pub fn settled_memory(&self, instance: &Instance) -> ByteSize {
        with_overhead(self.due_cap(instance).unwrap_or(instance.cap), instance.microvm)
    }

    /// The cap that a live replica should have in place of its own.
    fn due_cap(&self, instance: &Instance) -> Option<ByteSize> {
        let process = self.releases.get(&instance.release)?.manifest.processes.get(&instance.process)?;
        let cap = self.replica_cap(instance.env, &instance.process, process);
        (cap != instance.cap && instance.is_live() && !instance.is_run).then_some(cap)
    }

    pub(crate) fn apply_cap(&mut self, envelope: &Envelope, env: EnvId, process: &Name, cap: Option<Cap>) {
        self.with_env(env, envelope, |env| {
            match cap {
                Some(cap) => env.caps.insert(process.clone(), cap),
                None => env.caps.remove(process),
            };
            env.sequence = envelope.sequence;
        });

        let replicas: Vec<InstanceId> = self
            .replicas_of(env)
            .filter(|(_, replica)| replica.process == *process)
            .map(|(id, _)| id)
            .collect();
        for id in replicas {
            self.resize_live(envelope, id);
        }
    }

    /// Gives an instance the cap of its process, unless it sizes itself or its node has no room for that.
    fn resize_live(&mut self, envelope: &Envelope, id: InstanceId) {
        let instance = Arc::clone(&self.instances[&id]);
        let Some(cap) = self.due_cap(&instance) else { return };
        let resize = self.releases[&instance.release].resize(&instance.process, instance.microvm);

        let reserved = match self.sharer(id) {
            Some(other) => instance.memory.max(self.instances[&other].memory),
            None => instance.memory,
        };
        let increase = ByteSize::from_bytes(cap.bytes().saturating_sub(reserved.bytes()));
        let cost = self.memory_cost(instance.node, instance.env, increase, instance.memory_source());
        let free = self.nodes.get(&instance.node).map_or(0, |node| node.free().bytes());
        if resize == Resize::Replace || cost.bytes() > free {
            return;
        }

        self.reserve(id, cap.max(instance.memory));
        let generation = self.generation_of(envelope.id);
        if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
            instance.cap = cap;
            instance.cap_planned = generation;
        }
        self.touch_node_plan(envelope, instance.node);
    }

    pub(crate) fn apply_cap_acknowledged(&mut self, envelope: &Envelope, id: InstanceId) {
        let Some(instance) = self.instances.get(&id).filter(|instance| instance.awaits_cap()).cloned() else {
            return;
        };
        self.reserve(id, with_overhead(instance.cap, instance.microvm));
        self.touch_env(instance.env, envelope);
    }

    /// Changes what a placed instance reserves. The two instances of a hand-over still count once.
    fn reserve(&mut self, id: InstanceId, memory: ByteSize) {
        let before = Arc::clone(&self.instances[&id]);
        let after = Arc::new(Instance { memory, ..Instance::clone(&before) });
        let change =
            self.memory_freed_by(id, &before).bytes().abs_diff(self.memory_freed_by(id, &after).bytes());
        let charge = if memory > before.memory { Charge::Take } else { Charge::Give };
        self.instances.insert(id, Arc::clone(&after));
        self.charge_for(&after, ByteSize::from_bytes(change), MilliCpu::new(0), charge);
    }
}
