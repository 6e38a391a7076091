//! `memory_is_never_oversubscribed`: the limits of the processes that really run on a host, also of those that are
//! stopping or were given up, never exceed its memory. And the log's account of each node is the sum of its instances,
//! with the two of a hand-over counted once.

use crate::{Violation, hosts::machine::Machine};
use holdfast_domain::State;

/// The invariant's name.
pub const NAME: &str = "memory_is_never_oversubscribed";

/// Checks every machine, and its account in the state.
pub(crate) fn check(state: &State, machines: &[Machine]) -> Result<(), Violation> {
    for Machine { id, name, memory, processes, .. } in machines {
        let running: u64 = processes.values().map(|process| process.spec.memory.bytes()).sum();
        if running > memory.bytes() {
            return Err(Violation::new(NAME, format!("{name} has {memory} and runs {running} bytes")));
        }
        let held = state.instances_on(*id).filter(|(_, instance)| instance.holds_memory());
        let (placed, used) =
            (held.map(|(id, _)| state.memory_of(id).bytes()).sum::<u64>(), state.nodes[id].used);
        if placed != used.bytes() {
            return Err(Violation::new(NAME, format!("{name} is charged {used} for {placed} bytes")));
        }
    }
    Ok(())
}
