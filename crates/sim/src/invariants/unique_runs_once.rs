//! `unique_runs_once`: while an instance of a `unique` process runs, no other instance of that process runs anywhere.
//!
//! One exception is the operator's: a host that was confirmed as lost and is switched on again starts what its stored
//! plan says, until it gets a new one. Instances that were given up under that confirmation do not count.

use crate::{Violation, hosts::machine::Machine};
use holdfast_types::InstanceId;
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "unique_runs_once";

/// Checks what really runs, whatever the control plane believes.
pub(crate) fn check(
    machines: &[Machine],
    unique: &BTreeSet<InstanceId>,
    written_off: &BTreeSet<InstanceId>,
) -> Result<(), Violation> {
    let mut seen = BTreeMap::new();
    for machine in machines {
        for (id, process) in machine.processes.iter().filter(|(id, _)| !written_off.contains(id)) {
            let (env, name) = (process.spec.env_id, &process.spec.process);
            if let Some((other, host)) = seen.insert((env, name), (id, &machine.name))
                && (unique.contains(id) || unique.contains(other))
            {
                let what =
                    format!("{name} of {env} runs as {other} on {host} and as {id} on {}", machine.name);
                return Err(Violation::new(NAME, what));
            }
        }
    }
    Ok(())
}
