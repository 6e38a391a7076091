//! `unique_runs_once`: while an instance of a `unique` process runs, no other instance of that process runs
//! anywhere.
//!
//! Exception: a host that was confirmed as lost and is switched on again runs its stored plan until it gets a
//! new one. Instances marked lost under that confirmation do not count.

use crate::{Violation, machine::Machine};
use holdfast_types::InstanceId;
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "unique_runs_once";

/// Checks the running processes, regardless of the control plane's state.
pub(crate) fn check(
    machines: &[Machine],
    unique: &BTreeSet<InstanceId>,
    written_off: &BTreeSet<InstanceId>,
) -> Result<(), Violation> {
    let mut seen = BTreeMap::new();
    for machine in machines {
        let replicas = machine.processes.iter().filter(|(_, process)| process.spec.run.is_none());
        for (id, process) in replicas.filter(|(id, _)| !written_off.contains(id)) {
            let env = process.spec.env_id;
            let name = &process.spec.process;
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
