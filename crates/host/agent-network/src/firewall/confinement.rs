//! The firewall rules for instances that reach less than others: previews, internal processes, and processes that share
//! no network.
//!
//! They refer to the host's interface of each instance, which has its name before the instance starts.

use crate::{
    firewall::{REFUSE, elements::Elements},
    veth::{self, Endpoint},
};
use holdfast_types::{EnvId, InstanceId, Name, plan::NodePlan};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::IpAddr,
};

/// The IPv4 networks that are not on the internet, and that a host can have a route to.
pub(super) const PRIVATE_FOUR: &str =
    "10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16, 198.18.0.0/15, 240.0.0.0/4";
/// The same of IPv6.
pub(super) const PRIVATE_SIX: &str = "fc00::/7";

/// The elements of the sets, by the names of interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confined {
    /// The instances that reach no private network.
    public_only: BTreeSet<String>,
    /// The instances that reach only other instances.
    internal: BTreeSet<String>,
    /// Instances, each with an address in its environment that it exchanges no packets with.
    separated: BTreeSet<(String, IpAddr)>,
}

impl Confined {
    /// Finds the restrictions of the `local` instances.
    pub(crate) fn of(plan: &NodePlan, local: &BTreeMap<InstanceId, (EnvId, Endpoint)>) -> Self {
        let mut confined = Self::default();
        for (id, planned) in &plan.instances {
            let spec = &planned.spec;
            let interface = veth::host_end(*id);
            if plan.confinement.public_only.contains(&spec.env_id) {
                confined.public_only.insert(interface.clone());
            }
            if spec.sandbox.internal {
                confined.internal.insert(interface.clone());
            }

            let pairs = plan.confinement.separated.get(&spec.env_id).into_iter().flatten();
            for other in pairs.filter_map(|pair| counterpart(pair, &spec.process)) {
                let addresses = addresses_of(plan, local, spec.env_id, other);
                confined.separated.extend(addresses.into_iter().map(|address| (interface.clone(), address)));
            }
        }
        confined
    }

    /// Returns the sets and the chains that the table of `mod.rs` jumps to, and adds the sets' elements to `elements`.
    /// `allowed` has the private networks that an operator has opened to previews.
    pub(super) fn rules(&self, allowed: &[IpNet], elements: &mut Elements) -> String {
        let mut text = String::new();
        for (name, interfaces) in [("public_only", &self.public_only), ("internal", &self.internal)] {
            text += &elements.declare(name, "ifname", interfaces.iter().map(|name| format!("\"{name}\"")));
        }
        for version in [4, 6] {
            let pairs = self.separated.iter().filter(|(_, address)| address.is_ipv4() == (version == 4));
            let pairs = pairs.map(|(interface, address)| format!("\"{interface}\" . {address}"));
            text += &elements.declare(
                &format!("separated{version}"),
                &format!("ifname . ipv{version}_addr"),
                pairs,
            );
        }

        let mut opened = String::new();
        for network in allowed {
            let ip = if network.addr().is_ipv4() { "ip" } else { "ip6" };
            let _ = writeln!(opened, "{ip} daddr {network} return");
        }

        format!(
            "{text}
  chain to_separated {{
    iifname . ip daddr @separated4 {REFUSE}
    iifname . ip6 daddr @separated6 {REFUSE}
  }}
  chain to_private {{
    {opened}
    ip daddr {{ {PRIVATE_FOUR} }} goto closed
    ip6 daddr {PRIVATE_SIX} goto closed
  }}"
        )
    }
}

/// The other process of a pair that has this one.
fn counterpart<'a>((first, second): &'a (Name, Name), process: &Name) -> Option<&'a Name> {
    if first == process { Some(second) } else { (second == process).then_some(first) }
}

/// The addresses of the instances of a process, on this host and on others.
fn addresses_of(
    plan: &NodePlan,
    local: &BTreeMap<InstanceId, (EnvId, Endpoint)>,
    env: EnvId,
    process: &Name,
) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for (id, planned) in &plan.instances {
        if planned.spec.env_id == env && planned.spec.process == *process {
            addresses.push(IpAddr::V6(planned.spec.address));
            addresses.extend(local.get(id).map(|(_, endpoint)| IpAddr::V4(endpoint.address)));
        }
    }

    let remote = plan.remote.envs.get(&env).into_iter().flat_map(|env| &env.instances);
    addresses.extend(remote.filter(|it| it.process == *process).flat_map(|it| it.addresses()));
    addresses
}
