//! The instances and services that the resolver and the firewall know.

use holdfast_agent_host::tenant::Tenant;
use holdfast_types::{
    EnvId, InstanceId, Name,
    network::{EnvServices, IpPrefix, RemoteEnv, instance_name},
    plan::{InstanceSpec, NodePlan},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Where service addresses are: in reserved IPv4 space (RFC 1112), and in a unique local network.
pub const SERVICE_RANGES: [IpPrefix; 2] = [IpPrefix::v4(SERVICES_IPV4, 6), IpPrefix::v6(SERVICES_IPV6, 48)];
const SERVICES_IPV4: Ipv4Addr = Ipv4Addr::new(244, 0, 0, 0);
const SERVICES_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd68, 0x6f6c, 0x6466, 0, 0, 0, 0, 0);

/// The content of `table.json`, which the agent writes for the resolver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// All instances of this host, also those that have not started yet; then those of other hosts that its plan names.
    pub instances: Vec<Entry>,
    /// The processes of their environments, and of those that admit the instances of this host.
    #[serde(default)]
    pub services: Vec<Service>,
}

/// A process, as its callers know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub env_id: EnvId,
    pub org: Name,
    pub app: Name,
    pub env: Name,
    pub process: Name,
    /// The service's name and aliases.
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

impl Service {
    /// The services of a plan, older environments first.
    fn of(plan: &NodePlan) -> Vec<Self> {
        let local = plan.instances.values().map(|planned| &planned.spec);
        let local = local.map(|spec| (spec.env_id, [&spec.org, &spec.app, &spec.env, &spec.process]));
        let remote = plan.remote.envs.iter().flat_map(|(id, env)| {
            env.instances.iter().map(|instance| (*id, [&env.org, &env.app, &env.env, &instance.process]))
        });
        let mut envs = plan.services.envs.clone();
        for (id, path) in local.chain(remote).filter(|(id, _)| !plan.services.envs.contains_key(id)) {
            let [org, app, env, process] = path.map(Name::clone);
            let found = envs.entry(id).or_insert(EnvServices { org, app, env, names: BTreeMap::new() });
            found.names.insert(process.to_string(), process);
        }
        let mut services = Vec::new();
        let mut taken = BTreeSet::new();
        for (env_id, EnvServices { org, app, env, names }) in envs {
            let mut processes = BTreeMap::<Name, Vec<String>>::new();
            names.into_iter().for_each(|(name, process)| processes.entry(process).or_default().push(name));
            for (process, names) in processes {
                let mut addresses = service_addresses(env_id, &process).to_vec();
                // Of two with the same IPv4 address, the second has only IPv6.
                addresses.retain(|address| taken.insert((org.clone(), env.clone(), *address)));
                let [org, app, env] = [&org, &app, &env].map(Name::clone);
                services.push(Self { env_id, org, app, env, process, names, addresses });
            }
        }
        services
    }

    /// The service's org, app, environment and process.
    pub fn path(&self) -> [&Name; 4] {
        [&self.org, &self.app, &self.env, &self.process]
    }
}

/// The addresses of a process: the same on every host and in every release of Holdfast, since running apps keep them.
fn service_addresses(env: EnvId, process: &Name) -> [IpAddr; 2] {
    let digest =
        Sha256::new().chain_update(env.as_u128().to_be_bytes()).chain_update(process.as_str()).finalize();
    let bits = u128::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes"));
    let ipv6 = Ipv6Addr::from_bits(SERVICES_IPV6.to_bits() | bits >> SERVICE_RANGES[1].length());
    let ipv4 = Ipv4Addr::from_bits(SERVICES_IPV4.to_bits() | bits as u32 >> SERVICE_RANGES[0].length());
    [ipv6.into(), ipv4.into()]
}

/// One instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub id: InstanceId,
    pub org: Name,
    pub app: Name,
    pub env: Name,
    pub process: Name,
    /// The instance's own addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether the service address of its process leads to it.
    pub is_ready: bool,
}

impl Entry {
    /// The entry of an instance with these addresses.
    pub fn of(id: InstanceId, spec: &InstanceSpec, ipv4: Option<Ipv4Addr>, is_ready: bool) -> Self {
        Self {
            id,
            org: spec.org.clone(),
            app: spec.app.clone(),
            env: spec.env.clone(),
            process: spec.process.clone(),
            addresses: [IpAddr::V6(spec.address)].into_iter().chain(ipv4.map(IpAddr::V4)).collect(),
            is_ready,
        }
    }

    /// The instance's org, app, environment and process.
    pub fn path(&self) -> [&Name; 4] {
        [&self.org, &self.app, &self.env, &self.process]
    }

    pub(super) fn name(&self) -> String {
        instance_name(self.id, &self.process)
    }

    pub(super) fn tenant(&self) -> Tenant {
        Tenant::new(&self.org, &self.app, &self.env)
    }

    /// The entries of an environment's instances on other hosts.
    fn of_remote(env: &RemoteEnv) -> impl Iterator<Item = Self> {
        env.instances.iter().map(|instance| Self {
            id: instance.id,
            org: env.org.clone(),
            app: env.app.clone(),
            env: env.env.clone(),
            process: instance.process.clone(),
            addresses: instance.addresses().collect(),
            is_ready: instance.ready,
        })
    }
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The name exists.
    Addresses(Vec<IpAddr>),
    /// There is no such name.
    Nothing,
    /// The name is not an internal one.
    Foreign,
}

/// The domain of internal names, reserved for private use.
pub(super) const TOP: &str = "internal";
/// Before the internal name of a process: all of its ready instances.
const ALL: &str = "all.";

impl Table {
    /// The table of a plan. `local`: the entries of its own instances.
    pub fn of(plan: &NodePlan, local: impl Iterator<Item = Entry>) -> Self {
        let remote = plan.remote.envs.values().flat_map(Entry::of_remote);
        Self { instances: local.chain(remote).collect(), services: Service::of(plan) }
    }

    /// Takes the instances on `silent` hosts out of their services, unless their process has no other that is ready. A host
    /// is given by its own address, the first of its /64.
    pub fn avoiding(mut self, silent: &BTreeSet<Ipv6Addr>) -> Self {
        if silent.is_empty() {
            return self;
        }
        let is_silent = |entry: &Entry| match entry.addresses.first() {
            Some(IpAddr::V6(own)) => silent.contains(&Ipv6Addr::from_bits(own.to_bits() >> 64 << 64 | 1)),
            _ => false,
        };
        let process = |entry: &Entry| entry.path().map(Name::clone);
        let answering = self.instances.iter().filter(|entry| entry.is_ready && !is_silent(entry));
        let answering: BTreeSet<_> = answering.map(process).collect();
        for entry in &mut self.instances {
            entry.is_ready &= !(is_silent(entry) && answering.contains(&process(entry)));
        }
        self
    }

    /// The instance with this address.
    pub fn at(&self, address: IpAddr) -> Option<&Entry> {
        self.instances.iter().find(|entry| entry.addresses.contains(&address))
    }

    /// Looks up a name in lower case for an instance: `NAME` and `NAME.internal` are in its own environment, and
    /// `NAME.APP.internal` in the environment with the same name of another app of its org.
    pub fn find(&self, client: &Entry, name: &str) -> Lookup {
        let name = name.trim_end_matches('.');
        let own = client.app.as_str();
        if let Some(addresses) = self.named(client, own, name).or((name == TOP).then(Vec::new)) {
            return Lookup::Addresses(addresses);
        }
        // gRPC and others ask for records below a name, as in `_grpclb._tcp.db`.
        let owner = name.split('.').skip_while(|label| label.starts_with('_')).collect::<Vec<_>>().join(".");
        if owner != name && owner != TOP && self.find(client, &owner) != Lookup::Foreign {
            return Lookup::Nothing;
        }
        let Some((name, TOP)) = name.rsplit_once('.') else { return Lookup::Foreign };
        let of_other = name.rsplit_once('.');
        let found = of_other.into_iter().chain([(name, own)]).find_map(|(name, app)| {
            let all = || Some(self.ready(self.service(client, app, name.strip_prefix(ALL)?)?).collect());
            self.named(client, app, name).or_else(all)
        });
        let is_app =
            |app: &str| self.services.iter().any(|one| one.org == client.org && one.app.as_str() == app);
        match (found, of_other) {
            (Some(addresses), _) => Lookup::Addresses(addresses),
            (None, Some((name, app))) if !name.contains('.') && is_app(app) => Lookup::Nothing,
            // Offices and cloud providers use this domain too, as in `metadata.google.internal`.
            (None, _) => Lookup::Foreign,
        }
    }

    /// The addresses of a process or of a single instance.
    fn named(&self, client: &Entry, app: &str, name: &str) -> Option<Vec<IpAddr>> {
        if let Some(service) = self.service(client, app, name) {
            // Hosts without an IPv4 prefix reach each other by IPv6 only.
            let has_ipv4 = self.ready(service).next().is_none() || self.ready(service).any(|to| to.is_ipv4());
            return Some(service.addresses.iter().copied().filter(|own| own.is_ipv6() || has_ipv4).collect());
        }
        let mut near =
            self.instances.iter().filter(|entry| !name.contains('.') && is_in(client, app, entry.path()));
        near.find(|entry| entry.name() == name).map(|entry| entry.addresses.clone())
    }

    /// From the end, because instances of a deleted environment may run beside a new one of its name.
    fn service(&self, client: &Entry, app: &str, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .rfind(|one| is_in(client, app, one.path()) && one.names.iter().any(|own| own == name))
    }

    /// The addresses of the ready instances of a process.
    fn ready(&self, service: &Service) -> impl Iterator<Item = IpAddr> {
        let ready = self.instances.iter().filter(|entry| entry.is_ready && entry.path() == service.path());
        ready.flat_map(|entry| entry.addresses.iter().copied())
    }

    /// The name of an instance's or a service's address, if this instance can look it up.
    pub fn name_of(&self, client: &Entry, address: IpAddr) -> Option<String> {
        let is_near = |[org, _, env, _]: [&Name; 4]| *org == client.org && *env == client.env;
        let instance = self.at(address).filter(|entry| is_near(entry.path()));
        let instance = instance.map(|entry| (entry.name(), &entry.app));
        let service =
            self.services.iter().find(|one| one.addresses.contains(&address) && is_near(one.path()));
        let (name, app) = instance.or(service.map(|one| (one.process.to_string(), &one.app)))?;
        Some(if *app == client.app { format!("{name}.{TOP}") } else { format!("{name}.{app}.{TOP}") })
    }
}

/// Whether something is in an app of the client's org, in the environment with the name of the client's.
fn is_in(client: &Entry, app: &str, [org, its_app, env, _]: [&Name; 4]) -> bool {
    its_app.as_str() == app && *org == client.org && *env == client.env
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_testkit::plans;

    pub(in crate::dns) fn entry(path: &str, addresses: &[&str], is_ready: bool) -> Entry {
        let mut names = path.split('/').map(|name| name.parse::<Name>().expect("a name"));
        let mut next = || names.next().expect("four names");
        Entry {
            id: InstanceId::from_u128(0),
            org: next(),
            app: next(),
            env: next(),
            process: next(),
            addresses: addresses.iter().map(|text| text.parse().expect("an address")).collect(),
            is_ready,
        }
    }

    #[test]
    fn skips_unresponsive_host_only_if_another_is_ready() {
        let instances = vec![
            entry("acme/shop/prod/web", &["fd00:0:0:1::7"], true),
            entry("acme/shop/prod/web", &["fd00:0:0:2::7", "10.0.2.7"], true),
            entry("acme/shop/prod/db", &["fd00:0:0:1::8"], false),
            entry("acme/shop/prod/db", &["fd00:0:0:2::8"], true),
            entry("acme/shop/test/web", &["fd00:0:0:2::9"], true),
        ];
        let table = Table { instances, services: Vec::new() }
            .avoiding(&["fd00:0:0:2::1".parse().expect("an address")].into());
        let ready: Vec<bool> = table.instances.iter().map(|entry| entry.is_ready).collect();
        assert_eq!(ready, [true, false, false, true, true]);
    }

    /// A table with a service for each process.
    pub(in crate::dns) fn table_of(instances: Vec<Entry>) -> Table {
        let mut plan = plans::plan(1, &[]);
        let mut ids = BTreeMap::new();
        for entry in &instances {
            let [org, app, env, process] = entry.path().map(Name::clone);
            let next = EnvId::from_u128(ids.len() as u128);
            let id = *ids.entry([&entry.org, &entry.app, &entry.env]).or_insert(next);
            let found =
                plan.services.envs.entry(id).or_insert(EnvServices { org, app, env, names: [].into() });
            found.names.extend(
                [process.to_string(), format!("my_{process}.lan")].map(|name| (name, process.clone())),
            );
        }
        Table::of(&plan, instances.into_iter())
    }

    #[test]
    fn names_lead_to_services_and_instances_of_the_same_environment() {
        let id = InstanceId::from_u128(3);
        let table = table_of(vec![
            entry("acme/shop/prod/web", &["fd00::1", "10.0.0.1"], true),
            entry("acme/shop/prod/db", &["fd00::2", "10.0.0.2"], true),
            Entry { id, ..entry("acme/shop/prod/db", &["fd00::3"], false) },
            entry("acme/shop/test/db", &["fd00::4"], true),
            entry("acme/orders/prod/db", &["fd00::5"], true),
            entry("acme/orders/test/api", &["fd00::6"], true),
            entry("other/orders/prod/db", &["fd00::7"], true),
            entry("acme/shop/prod/slow", &["fd00::8"], false),
        ]);
        let at = |text: &str| text.parse::<IpAddr>().expect("an address");
        let client = table.at(at("10.0.0.1")).expect("it is known");
        let found = |name: &str| table.find(client, name);
        let these = |texts: &[&str]| Lookup::Addresses(texts.iter().map(|text| at(text)).collect());
        let service =
            |env, name: &str| service_addresses(EnvId::from_u128(env), &name.parse().expect("a name"));
        for name in ["db", "db.internal.", "db.shop.internal", "my_db.lan", "my_db.lan.internal"] {
            assert_eq!(found(name), Lookup::Addresses(service(0, "db").into()), "{name}");
        }
        assert_eq!(found("slow"), Lookup::Addresses(service(0, "slow").into()), "before it is ready");
        assert_eq!(
            found("db.orders.internal"),
            Lookup::Addresses(vec![service(2, "db")[0]]),
            "it has no IPv4"
        );
        assert_eq!(found("all.db.internal"), these(&["fd00::2", "10.0.0.2"]));
        assert_eq!(found("all.db.orders.internal"), these(&["fd00::5"]));
        assert_eq!(found("all.slow.internal"), these(&[]));
        let single = table.name_of(client, at("fd00::3")).expect("a name");
        assert_eq!(
            [found(&single), found(single.trim_end_matches(".internal"))],
            [(); 2].map(|()| these(&["fd00::3"]))
        );
        assert_eq!(found("_grpclb._tcp.db.internal"), Lookup::Nothing);
        assert_eq!(found("api.orders.internal"), Lookup::Nothing, "it is in another environment");
        for name in [
            "metadata.google.internal",
            "ip-10-0-0-1.eu-west-1.compute.internal",
            "nope",
            "vault.internal",
            "_ldap._tcp.internal",
            "all.db",
            "example.org",
        ] {
            assert_eq!(found(name), Lookup::Foreign, "{name}");
        }
        assert_eq!(table.name_of(client, service(2, "db")[1]).as_deref(), Some("db.orders.internal"));
        for hidden in [at("fd00::4"), at("fd00::7"), service(4, "db")[0]] {
            assert_eq!(table.name_of(client, hidden), None);
        }
    }

    #[test]
    fn service_addresses_never_change() {
        let addresses = service_addresses(EnvId::from_u128(1), &"db".parse().expect("a name"));
        assert_eq!(
            addresses.map(|address| address.to_string()),
            ["fd68:6f6c:6466:14b8:fe7d:d478:aadf:ef87", "246.197.92.61"]
        );
    }
}
