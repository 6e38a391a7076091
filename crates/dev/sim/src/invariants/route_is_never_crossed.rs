//! `route_is_never_crossed`: an address in a stored plan, however old, never leads to a process of another
//! environment. This covers edge routes and the IPv6 addresses of internal names.

use crate::{Violation, machine::Machine};
use holdfast_types::plan::InstanceSpec;
use std::{collections::BTreeMap, net::IpAddr};

/// The invariant's name.
pub const NAME: &str = "route_is_never_crossed";

/// Checks that no address in a machine's plans leads to a process of another environment.
pub(crate) fn check(machines: &[Machine]) -> Result<(), Violation> {
    let running = machines.iter().flat_map(|machine| machine.processes.values());
    let listeners: BTreeMap<IpAddr, &InstanceSpec> =
        running.map(|process| (process.spec.address.into(), &process.spec)).collect();

    for machine in machines {
        // Collect each address in the edge's and the agent's plan, with the environment that it should belong to.
        let mut addresses = Vec::new();
        for route in machine.edge_plan.routes.values() {
            addresses.extend(route.backends.iter().map(|backend| (route.env, backend.address.ip())));
        }
        if let Some(plan) = &machine.plan {
            for (env, remote) in &plan.remote.envs {
                addresses
                    .extend(remote.instances.iter().map(|instance| (*env, IpAddr::from(instance.address))));
            }
        }

        for (env, address) in addresses {
            if let Some(listener) = listeners.get(&address)
                && listener.env_id != env
            {
                let what = format!(
                    "{} sends what is for {env} to {address}, where {} listens",
                    machine.name, listener.env_id
                );
                return Err(Violation::new(NAME, what));
            }
        }
    }
    Ok(())
}
