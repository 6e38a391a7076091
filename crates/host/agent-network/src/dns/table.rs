//! The instances and services that the resolver and the firewall know.

use holdfast_agent_host::tenant::Tenant;
use holdfast_types::{
    EnvId, InstanceId, Name,
    network::{EnvServices, RemoteEnv, instance_name},
    plan::{InstanceSpec, NodePlan},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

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
        let mut services = Vec::new();
        for (env_id, EnvServices { org, app, env, names, addresses }) in &plan.services.envs {
            let mut processes = BTreeMap::<&Name, Vec<String>>::new();
            for (name, process) in names {
                processes.entry(process).or_default().push(name.clone());
            }
            for (process, names) in processes {
                let Some(address) = addresses.get(process) else { continue };
                let addresses = address.addresses().to_vec();
                let [org, app, env, process] = [org, app, env, process].map(Name::clone);
                services.push(Self { env_id: *env_id, org, app, env, process, names, addresses });
            }
        }
        services
    }

    /// The service's org, app, environment and process.
    pub fn path(&self) -> [&Name; 4] {
        [&self.org, &self.app, &self.env, &self.process]
    }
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
    /// Whether it runs and is not ready. While its process has no ready instance, its own environment reaches it.
    #[serde(default)]
    pub is_starting: bool,
    /// The instance's host name, if that outlives the instance.
    #[serde(default)]
    pub host_name: Option<String>,
    /// Whether it may reach only other instances. A forwarded query would carry its data out.
    #[serde(default)]
    pub is_internal: bool,
}

impl Entry {
    /// The entry of an instance with these addresses.
    pub fn of(id: InstanceId, spec: &InstanceSpec, ipv4: Option<Ipv4Addr>, is_ready: bool) -> Self {
        let mut addresses = vec![IpAddr::V6(spec.address)];
        addresses.extend(ipv4.map(IpAddr::V4));
        Self {
            id,
            org: spec.org.clone(),
            app: spec.app.clone(),
            // A build is in no environment, so the names of that environment's processes mean nothing to it.
            env: if spec.builds_for().is_some() { spec.process.clone() } else { spec.env.clone() },
            process: spec.process.clone(),
            addresses,
            is_ready,
            is_starting: false,
            host_name: if spec.run.is_none() { spec.hostname.clone() } else { None },
            is_internal: spec.sandbox.internal,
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

    /// Whether it runs on one of these hosts. A host is given by its own address, the first of its /64.
    pub(crate) fn is_on_any(&self, hosts: &BTreeSet<Ipv6Addr>) -> bool {
        let Some(IpAddr::V6(address)) = self.addresses.first() else { return false };
        let prefix = address.to_bits() >> 64 << 64;
        hosts.contains(&Ipv6Addr::from_bits(prefix | 1))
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
            is_starting: instance.starting,
            host_name: instance.host_name.clone(),
            is_internal: false,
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
    /// The name is not one of the client's environment.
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

        let mut served_elsewhere = BTreeSet::new();
        for entry in &self.instances {
            if entry.is_ready && !entry.is_on_any(silent) {
                served_elsewhere.insert(entry.path().map(Name::clone));
            }
        }

        for entry in &mut self.instances {
            if entry.is_on_any(silent) && served_elsewhere.contains(&entry.path().map(Name::clone)) {
                entry.is_ready = false;
            }
        }
        self
    }

    /// Takes all instances on `lost` hosts out of their services, so that their clients are refused and do not wait.
    pub(crate) fn without(mut self, lost: &BTreeSet<Ipv6Addr>) -> Self {
        for entry in self.instances.iter_mut().filter(|entry| entry.is_on_any(lost)) {
            entry.is_ready = false;
            entry.is_starting = false;
        }
        self
    }

    /// The instance with this address.
    pub fn instance_at(&self, address: IpAddr) -> Option<&Entry> {
        self.instances.iter().find(|entry| entry.addresses.contains(&address))
    }

    /// Looks up a lower-case name in the client's own environment. Other environments do not affect the result.
    ///
    /// The name may have the form `NAME`, `NAME.internal` or `NAME.APP.internal`, where `APP` is the client's app.
    pub fn find(&self, client: &Entry, name: &str) -> Lookup {
        let name = name.trim_end_matches('.');
        let own_app = client.app.as_str();
        if let Some(addresses) = self.resolve_short_name(client, own_app, name) {
            return Lookup::Addresses(addresses);
        }
        // The bare name `internal` exists, but has no addresses.
        if name == TOP {
            return Lookup::Addresses(Vec::new());
        }

        // A name such as `_grpclb._tcp.db` asks for special records of its owner `db`. Our own names have no special
        // records, so the answer is `Nothing` unless the owner is a foreign name.
        let owner = owner_of(name);
        let asks_for_special_records = owner != name && owner != TOP;
        if asks_for_special_records && self.find(client, owner) != Lookup::Foreign {
            return Lookup::Nothing;
        }

        // Try `NAME.APP.internal` first, and then `NAME.internal`.
        let Some((below_top, TOP)) = name.rsplit_once('.') else { return Lookup::Foreign };
        let below_own_app = match below_top.rsplit_once('.') {
            Some((rest, app)) if app == own_app => Some(rest),
            _ => None,
        };
        if let Some(rest) = below_own_app
            && let Some(addresses) = self.resolve_internal_name(client, own_app, rest)
        {
            return Lookup::Addresses(addresses);
        }
        if let Some(addresses) = self.resolve_internal_name(client, own_app, below_top) {
            return Lookup::Addresses(addresses);
        }

        // Offices and cloud providers use `.internal` too, as in `metadata.google.internal`. So an unknown name is
        // `Nothing` only if it has the form `NAME.APP.internal`. Any other name is `Foreign`.
        match below_own_app {
            Some(rest) if !rest.contains('.') => Lookup::Nothing,
            _ => Lookup::Foreign,
        }
    }

    /// Looks up `NAME.APP.internal`, in lower case, in another app of the client's org, in the environment with the name
    /// of the client's; or `NAME.ENV.APP.internal` in another environment of its own app. Other tenants choose these names,
    /// so the result counts only if neither [`Table::find`] nor the host has the name.
    pub(super) fn find_in_other_app(&self, client: &Entry, name: &str) -> Option<Lookup> {
        if let Some(addresses) = self.addresses_in_other_app(client, name) {
            return Some(Lookup::Addresses(addresses));
        }
        let has_owner = self.addresses_in_other_app(client, owner_of(name)).is_some();
        has_owner.then_some(Lookup::Nothing)
    }

    fn addresses_in_other_app(&self, client: &Entry, name: &str) -> Option<Vec<IpAddr>> {
        let below_top = name.strip_suffix(TOP)?.strip_suffix('.')?;
        let (below_app, app) = below_top.rsplit_once('.')?;
        if app != client.app.as_str() {
            return self.resolve_internal_name(client, app, below_app);
        }

        // A service address works only between environments of the same name, so these names lead to instances.
        let (process, env) = below_app.rsplit_once('.')?;
        let client_in_env = Entry { env: env.parse().ok()?, ..client.clone() };
        let service = self.service(&client_in_env, app, process)?;
        Some(self.ready(service).collect())
    }

    /// The addresses of a process, of a single instance, or of all ready instances of a process.
    fn resolve_internal_name(&self, client: &Entry, app: &str, name: &str) -> Option<Vec<IpAddr>> {
        if let Some(addresses) = self.resolve_short_name(client, app, name) {
            return Some(addresses);
        }

        let service = self.service(client, app, name.strip_prefix(ALL)?)?;
        let ready: Vec<IpAddr> = self.ready(service).collect();
        if app != client.app.as_str() || !ready.is_empty() {
            return Some(ready);
        }

        // While none is ready, the client's own environment gets the starting instances.
        let starting =
            self.instances.iter().filter(|entry| entry.is_starting && entry.path() == service.path());
        Some(starting.flat_map(|entry| entry.addresses.iter().copied()).collect())
    }

    /// The addresses of a process or of a single instance.
    fn resolve_short_name(&self, client: &Entry, app: &str, name: &str) -> Option<Vec<IpAddr>> {
        if let Some(service) = self.service(client, app, name) {
            // Hosts without an IPv4 prefix reach each other by IPv6 only.
            let has_ipv4 =
                self.ready(service).next().is_none() || self.ready(service).any(|address| address.is_ipv4());
            return Some(
                service.addresses.iter().copied().filter(|address| address.is_ipv6() || has_ipv4).collect(),
            );
        }
        if name.contains('.') {
            return None;
        }

        // During a hand-over two instances have the same host name. A ready one wins, then a starting one.
        let instance = self
            .instances
            .iter()
            .filter(|entry| is_in(client, app, entry.path()))
            .filter(|entry| entry.name() == name || entry.host_name.as_deref() == Some(name))
            .max_by_key(|entry| (entry.is_ready, entry.is_starting, entry.id))?;
        Some(instance.addresses.clone())
    }

    /// Finds the service with a name. The newest one wins, because instances of a deleted environment may run beside a
    /// new environment of the same name.
    fn service(&self, client: &Entry, app: &str, name: &str) -> Option<&Service> {
        self.services.iter().rfind(|service| {
            is_in(client, app, service.path()) && service.names.iter().any(|alias| alias == name)
        })
    }

    /// The addresses of the ready instances of a process.
    fn ready(&self, service: &Service) -> impl Iterator<Item = IpAddr> {
        let ready = self.instances.iter().filter(|entry| entry.is_ready && entry.path() == service.path());
        ready.flat_map(|entry| entry.addresses.iter().copied())
    }

    /// The name of an instance's or a service's address, if this instance can look it up.
    pub fn name_of(&self, client: &Entry, address: IpAddr) -> Option<String> {
        let (name, app) = match self.instance_at(address) {
            Some(entry) if is_visible_to(client, entry.path()) => (entry.name(), &entry.app),
            _ => {
                let service = self.services.iter().find(|service| {
                    service.addresses.contains(&address) && is_visible_to(client, service.path())
                })?;
                (service.process.to_string(), &service.app)
            }
        };
        if *app == client.app {
            return Some(format!("{name}.{TOP}"));
        }

        // Another app's address must not appear under a name of the client's own environment.
        let full_name = format!("{name}.{app}.{TOP}");
        if self.find(client, &full_name) == Lookup::Foreign { Some(full_name) } else { None }
    }
}

/// A name without the labels that gRPC and others put before it to ask for its records, as in `_grpclb._tcp.db`.
fn owner_of(mut name: &str) -> &str {
    while name.starts_with('_') {
        name = name.split_once('.').map_or("", |(_, rest)| rest);
    }
    name
}

/// Whether a process is in the client's org, in an environment with the name of the client's.
fn is_visible_to(client: &Entry, [org, _, env, _]: [&Name; 4]) -> bool {
    *org == client.org && *env == client.env
}

/// Whether something is in an app of the client's org, in the environment with the name of the client's.
fn is_in(client: &Entry, app: &str, [org, its_app, env, _]: [&Name; 4]) -> bool {
    its_app.as_str() == app && *org == client.org && *env == client.env
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_testkit::plans;
    use holdfast_types::network::ServiceAddress;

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
            is_starting: false,
            host_name: None,
            is_internal: false,
        }
    }

    #[test]
    fn starting_members_find_each_other_only_in_their_environment() {
        let member = |address: &str, host_name: &str| Entry {
            is_starting: true,
            host_name: Some(host_name.to_owned()),
            ..entry("acme/shop/prod/etcd", &[address], false)
        };
        let stranger = entry("acme/blog/prod/web", &["fd00::9"], true);
        let first = member("fd00::1", "etcd-0");
        let second = member("fd00::2", "etcd-1");
        let table = table_of(vec![first.clone(), second.clone(), stranger.clone()]);
        let both = [first.addresses.clone(), second.addresses.clone()].concat();
        assert_eq!(lookup(&table, &first, "all.etcd.internal"), Lookup::Addresses(both));
        assert_eq!(lookup(&table, &first, "etcd-1"), Lookup::Addresses(second.addresses));
        assert_eq!(lookup(&table, &stranger, "all.etcd.shop.internal"), Lookup::Addresses(Vec::new()));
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
            let empty = EnvServices { org, app, env, names: BTreeMap::new(), addresses: BTreeMap::new() };
            let found = plan.services.envs.entry(id).or_insert(empty);
            let address =
                ServiceAddress { block: id.as_u128() as u16, host: found.addresses.len() as u8 + 1 };
            found.addresses.entry(process.clone()).or_insert(address);
            found.names.extend(
                [process.to_string(), format!("my_{process}.lan")].map(|name| (name, process.clone())),
            );
        }
        Table::of(&plan, instances.into_iter())
    }

    /// The result of a lookup on a host that has no names of its own.
    fn lookup(table: &Table, client: &Entry, name: &str) -> Lookup {
        match table.find(client, name) {
            Lookup::Foreign => table.find_in_other_app(client, name).unwrap_or(Lookup::Foreign),
            found => found,
        }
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
        let client = table.instance_at(at("10.0.0.1")).expect("it is known");
        let found = |name: &str| lookup(&table, client, name);
        let these = |texts: &[&str]| Lookup::Addresses(texts.iter().map(|text| at(text)).collect());
        let service = |env: u128, process: &str| {
            let mut of_env = table.services.iter().filter(|one| one.env_id.as_u128() == env);
            of_env.find(|one| one.process.as_str() == process).expect("a service").addresses.clone()
        };
        for name in ["db", "db.internal.", "db.shop.internal", "my_db.lan", "my_db.lan.internal"] {
            assert_eq!(found(name), Lookup::Addresses(service(0, "db")), "{name}");
        }
        assert_eq!(found("slow"), Lookup::Addresses(service(0, "slow")), "before it is ready");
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
        assert_eq!(found("_grpclb._tcp.db.orders.internal"), Lookup::Nothing);
        assert_eq!(found("api.orders.internal"), Lookup::Foreign, "it is in another environment");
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
    fn no_app_changes_what_the_names_of_another_mean() {
        let own = vec![
            entry("acme/shop/prod/web", &["fd00::1"], true),
            entry("acme/shop/prod/db", &["fd00::2"], true),
            entry("acme/orders/prod/api", &["fd00::3"], true),
        ];
        let alone = table_of(own.clone());
        let paths = ["db/prod/all", "lan/prod/web", "com/prod/github", "blog/prod/localhost", "blog/prod/db"];
        let others = paths.map(|path| entry(&format!("acme/{path}"), &["fd00::9"], true));
        let mut crowded = table_of([own.as_slice(), others.as_slice()].concat());
        for service in
            crowded.services.iter_mut().filter(|one| !["shop", "orders"].contains(&one.app.as_str()))
        {
            service.names.extend(["my_db", "all.my_db", "api.orders", "db.shop"].map(str::to_owned));
        }
        let client = &own[0];
        for name in [
            "db",
            "db.internal",
            "db.shop.internal",
            "all.db.internal",
            "my_db.lan.internal",
            "all.my_db.lan.internal",
            "api.orders.internal",
            "github.com",
            "localhost",
            "office.lan.internal",
        ] {
            assert_eq!(lookup(&crowded, client, name), lookup(&alone, client, name), "{name}");
        }
        let all = crowded.services.iter().find(|one| one.process.as_str() == "all").expect("a service");
        assert_eq!(crowded.name_of(client, all.addresses[0]), None);
    }
}
