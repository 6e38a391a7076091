//! The firewall rules that lead from the service address of a process to its ready instances.
//!
//! While a process has no ready instance, its own environment reaches the starting ones, so that the members of a
//! cluster can meet.
//!
//! The caller's host chooses an instance and translates the destination. The packet then passes the same checks as one
//! that was sent to that instance. The rules are fixed, and instances are elements of maps, which change one by one.
//! The reasons are in docs/internals/network.md.

use crate::{
    dns::{Entry, Service, Table},
    firewall::{ANTI_SPOOFING, elements::Elements},
    ipam::GROUPS,
    tcp_prompt::PROMPT_MARK,
    veth::Endpoint,
};
use holdfast_types::{EnvId, InstanceId, Name, network::SERVICE_RANGES, plan::NodePlan};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
};

/// The prefix of the names of all sets and maps of this file.
const SETS: &str = "svc_";
/// Chains exist in advance for at least and at most so many ready instances, so that most deploys change no rule.
const CHAINS_MIN: usize = 8;
const CHAINS_MAX: usize = 64;
/// The largest TCP segment that fits every IPv6 path. `nat64.rs` does not translate *packet too big*.
const MSS_MIN: u16 = 1220;

/// Where service addresses lead, and which ports are translated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services {
    pub(crate) elements: Elements,
    /// The numbers of ready instances that occur.
    counts: BTreeSet<usize>,
}

/// An environment with instances on this host, which may call services.
struct Caller<'a> {
    env_id: EnvId,
    env_name: &'a Name,
    /// The interface group of its instances.
    group: u32,
}

impl Services {
    /// Builds the nftables map elements that lead the `local` instances to the services that they may use.
    pub(crate) fn of(
        table: &Table,
        plan: &NodePlan,
        local: &BTreeMap<InstanceId, (EnvId, Endpoint)>,
    ) -> Self {
        let mut instances_by_process = BTreeMap::<_, Vec<&Entry>>::new();
        let mut local_callers = BTreeMap::new();
        for entry in &table.instances {
            instances_by_process.entry(entry.path()).or_default().push(entry);
            if let Some((env_id, endpoint)) = local.get(&entry.id) {
                local_callers
                    .insert(*env_id, Caller { env_id: *env_id, env_name: &entry.env, group: endpoint.group });
            }
        }

        let mut services = Self::default();
        for service in &table.services {
            let instances = instances_by_process.get(&service.path()).map_or(&[][..], Vec::as_slice);
            for caller in callers_of(service, plan, &local_callers) {
                services.add_caller(service, caller, instances);
            }

            // Record the local instances that serve this service. A one-off run carries the name of its process but
            // does not serve, as in `holdfast run db -- psql -h db`.
            for entry in instances {
                let is_replica =
                    plan.instances.get(&entry.id).is_some_and(|planned| planned.spec.run.is_none());
                if is_replica && local.contains_key(&entry.id) {
                    services.add_local_server(service, entry);
                }
            }
        }
        services
    }

    /// Leads the connections of a caller to the ready instances of a service. While none is ready, the service's own
    /// environment reaches the starting ones.
    fn add_caller(&mut self, service: &Service, caller: &Caller<'_>, instances: &[&Entry]) {
        let has_ready = instances.iter().any(|entry| entry.is_ready);
        let uses_starting = caller.env_id == service.env_id && !has_ready;

        for service_address in service.addresses.iter().copied() {
            let targets: Vec<IpAddr> = instances
                .iter()
                .filter(|entry| if uses_starting { entry.is_starting } else { entry.is_ready })
                .filter_map(|entry| address_in_family(entry, service_address))
                .collect();
            self.balance(caller.group, service_address, &targets);
        }
    }

    /// Lets an instance on this host reach itself through its service address. Until it is ready, it reaches only
    /// itself.
    fn add_local_server(&mut self, service: &Service, entry: &Entry) {
        for address in service.addresses.iter().copied() {
            let Some(own) = address_in_family(entry, address) else { continue };
            self.add("hairpin", own, format!("{own} . {own}"));
            if !entry.is_ready {
                self.add("own", own, format!("{own} . {address} : {own}"));
            }
        }
    }

    fn balance(&mut self, group: u32, address: IpAddr, ready: &[IpAddr]) {
        self.counts.insert(ready.len());
        self.add("chains", address, format!("{group} . {address} : goto pick_{}", ready.len()));
        for (index, to) in ready.iter().enumerate() {
            self.add("ready", address, format!("{group} . {address} . {index} : {to}"));
        }
    }

    /// Gives the IPv6 clients of a port the source address that `nat64.rs` translates.
    pub(crate) fn translate(&mut self, address: Ipv6Addr, port: u16, source: Ipv6Addr) {
        self.add("nat", address.into(), format!("{address} . {port} : {source}"));
        // Linux 6.1 cannot use a map as the set of its keys.
        self.add("translated", address.into(), format!("{address} . {port}"));
    }

    /// Gives edges this source address at a TCP port (`edge_address.rs`).
    pub(crate) fn set_edge_source(&mut self, address: Ipv6Addr, port: u16, source: Ipv6Addr) {
        self.add("edge", address.into(), format!("{address} . {port} : {source}"));
    }

    fn add(&mut self, map: &str, family: IpAddr, element: String) {
        self.elements.add(format!("{SETS}{map}{}", if family.is_ipv4() { 4 } else { 6 }), element);
    }

    /// Returns the nftables maps and chains that balance connections to services. The maps are declared empty.
    ///
    /// `ours` is the set of this agent's interface groups. The main chains of the firewall jump to `clamp`,
    /// `set_edge_source` and `set_source`.
    pub(crate) fn rules(&self, ours: &str) -> String {
        let mut text = String::new();
        for (version, ip) in [(4, "ip"), (6, "ip6")] {
            let address = format!("ipv{version}_addr");
            text += &format!(
                "map {SETS}chains{version} {{ type devgroup . {address} : verdict; }}
  map {SETS}ready{version} {{ typeof iifgroup . {ip} daddr . numgen random mod 1 : {ip} daddr; }}
  map {SETS}own{version} {{ type {address} . {address} : {address}; }}
  set {SETS}hairpin{version} {{ type {address} . {address}; }}\n"
            );
        }

        // The chain `pick_N` picks one of N ready instances, and `counts` has the values of N that are in use.
        // Chains are prepared for every N up to the next power of two, so that scaling rarely needs a new chain.
        // Above `CHAINS_MAX`, chains are created only for the values in `counts`.
        let largest_count = self.counts.last().copied().unwrap_or_default();
        let prepared_chains = (largest_count + 1).next_power_of_two().clamp(CHAINS_MIN, CHAINS_MAX);
        let larger_counts = self.counts.range(prepared_chains + 1..).copied();
        for count in (1..=prepared_chains).chain(larger_counts) {
            // A packet that arrives during an update may find no instance. It is dropped, and its sender repeats it.
            text += &format!(
                "chain pick_{count} {{
    dnat ip to iifgroup . ip daddr . numgen random mod {count} map @{SETS}ready4
    dnat ip6 to iifgroup . ip6 daddr . numgen random mod {count} map @{SETS}ready6
    drop
  }}\n"
            );
        }

        let [range4, range6] = SERVICE_RANGES;
        format!(
            "{text}
  map {SETS}nat6 {{ type ipv6_addr . inet_service : ipv6_addr; }}
  map {SETS}edge6 {{ type ipv6_addr . inet_service : ipv6_addr; }}
  set {SETS}translated6 {{ type ipv6_addr . inet_service; }}
  chain pick_0 {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain balanced {{
    type nat hook prerouting priority dstnat; policy accept;
    iifgroup {ours} ip daddr {range4} goto to_service
    iifgroup {ours} ip6 daddr {range6} goto to_service
  }}
  chain prompts {{
    type filter hook output priority raw; policy accept;
    meta mark {PROMPT_MARK} notrack
  }}
  chain to_service {{
    {ANTI_SPOOFING}
    dnat ip to ip saddr . ip daddr map @{SETS}own4
    dnat ip6 to ip6 saddr . ip6 daddr map @{SETS}own6
    iifgroup . ip daddr vmap @{SETS}chains4
    iifgroup . ip6 daddr vmap @{SETS}chains6
    goto denied
  }}
  chain clamp {{
    iifgroup < {GROUPS} ip6 daddr . tcp dport @{SETS}translated6 tcp option maxseg size set {MSS_MIN}
  }}
  chain set_edge_source {{ snat ip6 to ip6 daddr . tcp dport map @{SETS}edge6; }}
  chain set_source {{
    meta l4proto {{ tcp, udp }} snat ip6 to ip6 daddr . th dport map @{SETS}nat6
    ip saddr . ip daddr @{SETS}hairpin4 snat ip to ct original ip daddr
    ip6 saddr . ip6 daddr @{SETS}hairpin6 snat ip6 to ct original ip6 daddr
  }}"
        )
    }
}

/// The environments on this host that get the addresses of a service: its own, and those that it allows. Names lead
/// only to environments of the same name, so the others are left out.
fn callers_of<'a>(
    service: &Service,
    plan: &NodePlan,
    local_callers: &'a BTreeMap<EnvId, Caller<'a>>,
) -> Vec<&'a Caller<'a>> {
    let mut admitted = plan.allowed.get(&service.env_id).cloned().unwrap_or_default();
    admitted.insert(service.env_id);
    admitted
        .iter()
        .filter_map(|env_id| local_callers.get(env_id))
        .filter(|caller| *caller.env_name == service.env)
        .collect()
}

/// The address of an instance that has the same family as `other`.
fn address_in_family(entry: &Entry, other: IpAddr) -> Option<IpAddr> {
    entry.addresses.iter().copied().find(|address| address.is_ipv4() == other.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_testkit::plans;
    use holdfast_types::{DurationMs, plan::InstancePlan, run::RunSpec};
    use std::net::Ipv4Addr;

    /// The services of a plan whose first instances are ready.
    fn services(plan: &NodePlan, ready: u128) -> Services {
        let endpoint = Endpoint { address: Ipv4Addr::LOCALHOST, group: GROUPS };
        let local: BTreeMap<_, _> =
            plan.instances.iter().map(|(id, it)| (*id, (it.spec.env_id, endpoint))).collect();
        let entry =
            |(id, it): (&InstanceId, &InstancePlan)| Entry::of(*id, &it.spec, None, id.as_u128() <= ready);
        Services::of(&Table::of(plan, plan.instances.iter().map(entry)), plan, &local)
    }

    #[test]
    fn run_of_a_process_does_not_call_itself() {
        let calls_itself = |plan: &NodePlan| {
            services(plan, 1).elements.commands("t", &Elements::default()).contains("svc_own6")
        };
        let mut plan = plans::plan(1, &[1, 2]);
        assert!(calls_itself(&plan), "an instance that is not ready");
        let run =
            RunSpec { timeout: DurationMs::from_secs(1), may_start: true, attached: None, builds_for: None };
        plan.instances.get_mut(&InstanceId::from_u128(2)).expect("planned").spec.run = Some(run);
        assert!(!calls_itself(&plan));
    }

    #[test]
    fn starting_instances_get_connections_only_while_none_is_ready() {
        let plan = plans::plan(1, &[1, 2]);
        let endpoint = Endpoint { address: Ipv4Addr::LOCALHOST, group: GROUPS };
        let local: BTreeMap<_, _> =
            plan.instances.iter().map(|(id, it)| (*id, (it.spec.env_id, endpoint))).collect();
        for (ready, targets) in [(0, 2), (1, 1)] {
            let entries = plan.instances.iter().map(|(id, it)| Entry {
                is_starting: id.as_u128() > ready,
                ..Entry::of(*id, &it.spec, None, id.as_u128() <= ready)
            });
            let services = Services::of(&Table::of(&plan, entries), &plan, &local);
            assert_eq!(services.counts.last(), Some(&targets));
        }
    }

    #[test]
    fn rolling_deploy_changes_no_rule() {
        let plan = plans::plan(1, &(1..=100).collect::<Vec<u128>>());
        let rules = |ready: u128| services(&plan, ready).rules("{ 1 }");
        for replicas in [1, 8, 10, 25, 50] {
            assert_eq!(rules(replicas), rules(replicas + 1), "{replicas} replicas");
        }
        assert!(rules(100).contains("chain pick_100 "));
    }
}
