//! `memory_is_never_oversubscribed`: the memory limits of the processes running on a host, including stopping
//! and lost ones, never exceed its memory. Each node's recorded usage is the sum over its instances; the two
//! instances of a handover count once. A microVM counts with its overhead. The limits are those that the host applies,
//! which follow a lower cap late, and none is above what its instance reserves.

use crate::{Violation, machine::Machine};
use holdfast_domain::State;
use holdfast_types::{ByteSize, microvm::host_memory, plan::InstanceSpec};

/// The invariant's name.
pub const NAME: &str = "memory_is_never_oversubscribed";

/// Checks that no machine runs more than fits in its memory, and that the state accounts for that memory correctly.
pub(crate) fn check(state: &State, machines: &[Machine]) -> Result<(), Violation> {
    for Machine { id, name, memory, processes, .. } in machines {
        let running: u64 = processes.values().map(|process| limit(&process.spec).bytes()).sum();
        if running > memory.bytes() {
            return Err(Violation::new(NAME, format!("{name} has {memory} and runs {running} bytes")));
        }

        // No process may use more memory than its instance has reserved.
        for (id, process) in processes {
            let applied = limit(&process.spec);
            if let Some(instance) = state.instances.get(id)
                && instance.memory < applied
            {
                return Err(Violation::new(
                    NAME,
                    format!("{id} reserves {} and may use {applied}", instance.memory),
                ));
            }
        }

        // Instances that may sleep share a pool of memory. The node must be charged for that pool once, and for each of
        // the other instances separately.
        let outside_pool =
            state.instances_on(*id).filter(|(_, instance)| instance.holds_memory() && !instance.may_sleep());
        let placed = outside_pool.map(|(id, _)| state.memory_of(id).bytes()).sum::<u64>();
        let charged = state.nodes[id].used;
        if placed + state.nodes[id].pool.bytes() != charged.bytes() {
            return Err(Violation::new(NAME, format!("{name} is charged {charged} for {placed} bytes")));
        }
    }
    machines.iter().try_for_each(check_pool)
}

/// The memory of the host that an instance may use.
fn limit(spec: &InstanceSpec) -> ByteSize {
    if spec.microvm.is_some() { host_memory(spec.memory) } else { spec.memory }
}

/// Checks that each environment that may sleep fits into its org's part of the pool.
fn check_pool(Machine { name, plan, .. }: &Machine) -> Result<(), Violation> {
    let Some(pool) = plan.as_ref().map(|plan| &plan.sleep) else { return Ok(()) };
    match pool.envs.iter().find(|(_, env)| env.memory > pool.parts[&env.org]) {
        Some((id, env)) => {
            Err(Violation::new(NAME, format!("{id} needs {} on {name}, and can never wake", env.memory)))
        }
        None => Ok(()),
    }
}
