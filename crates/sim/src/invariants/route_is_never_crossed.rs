//! `route_is_never_crossed`: an address in a stored plan, however old, never leads to a process of another
//! environment. This covers edge routes and the IPv6 addresses of internal names.

use crate::{Violation, machine::Machine};
use holdfast_types::plan::InstanceSpec;
use std::{collections::BTreeMap, net::IpAddr};

/// The invariant's name.
pub const NAME: &str = "route_is_never_crossed";

/// Follows every address in every stored plan to the process that has it.
pub(crate) fn check(machines: &[Machine]) -> Result<(), Violation> {
    let running = machines.iter().flat_map(|machine| machine.processes.values());
    let listeners: BTreeMap<IpAddr, &InstanceSpec> =
        running.map(|process| (process.spec.address.into(), &process.spec)).collect();

    for machine in machines {
        let routed = machine
            .routes
            .routes
            .values()
            .flat_map(|route| route.backends.iter().map(|backend| (route.env, backend.address.ip())));
        let named = machine.plan.iter().flat_map(|plan| &plan.remote.envs).flat_map(|(env, remote)| {
            remote.instances.iter().map(|instance| (*env, IpAddr::from(instance.address)))
        });

        for (env, address) in routed.chain(named) {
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
