//! The instances that the resolver knows.

use crate::tenant::Tenant;
use holdfast_types::{Name, network::RemoteEnv, plan::InstanceSpec};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The content of `table.json`, which the agent writes for the resolver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    /// All instances of this host, also those that have not started yet; then those of other hosts that its plan names.
    pub(crate) instances: Vec<Entry>,
}

/// One instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) org: Name,
    pub(crate) app: Name,
    pub(crate) env: Name,
    pub(crate) process: Name,
    /// Its own addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether its name resolves to it.
    pub(crate) is_ready: bool,
}

impl Entry {
    /// The entry of an instance with these addresses.
    pub(crate) fn of(spec: &InstanceSpec, ipv4: Option<Ipv4Addr>, is_ready: bool) -> Self {
        Self {
            org: spec.org.clone(),
            app: spec.app.clone(),
            env: spec.env.clone(),
            process: spec.process.clone(),
            addresses: [IpAddr::V6(spec.address)].into_iter().chain(ipv4.map(IpAddr::V4)).collect(),
            is_ready,
        }
    }

    pub(super) fn tenant(&self) -> Tenant {
        Tenant::new(&self.org, &self.app, &self.env)
    }

    /// The entries of an environment's instances on other hosts.
    pub(crate) fn of_remote(env: &RemoteEnv) -> impl Iterator<Item = Self> {
        env.instances.iter().map(|instance| Self {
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
pub(crate) enum Lookup {
    /// The process exists. The addresses are those of its ready instances.
    Addresses(Vec<IpAddr>),
    /// There is no such name.
    Nothing,
    /// It is not an internal name.
    Foreign,
}

/// The domain of internal names, reserved for private use.
const TOP: &str = "internal";

impl Table {
    /// Takes the instances on `silent` hosts out of their names, unless their process has no other that is ready. A host
    /// is given by its own address, the first of its /64.
    pub(crate) fn avoiding(mut self, silent: &BTreeSet<Ipv6Addr>) -> Self {
        if silent.is_empty() {
            return self;
        }
        let is_silent = |entry: &Entry| match entry.addresses.first() {
            Some(IpAddr::V6(own)) => silent.contains(&Ipv6Addr::from_bits(own.to_bits() >> 64 << 64 | 1)),
            _ => false,
        };
        let process = |entry: &Entry| [&entry.org, &entry.app, &entry.env, &entry.process].map(Name::clone);
        let answering = self.instances.iter().filter(|entry| entry.is_ready && !is_silent(entry));
        let answering: BTreeSet<_> = answering.map(process).collect();
        for entry in &mut self.instances {
            entry.is_ready &= !(is_silent(entry) && answering.contains(&process(entry)));
        }
        self
    }

    /// The instance with this address.
    pub(crate) fn at(&self, address: IpAddr) -> Option<&Entry> {
        self.instances.iter().find(|entry| entry.addresses.contains(&address))
    }

    /// Looks up a name in lower case for an instance: `PROCESS.internal` is in its own environment, and
    /// `PROCESS.APP.internal` in the environment with the same name of another app of its org.
    pub(crate) fn find(&self, client: &Entry, name: &str) -> Lookup {
        let labels: Vec<&str> = name.trim_end_matches('.').split('.').collect();
        let (process, app) = match labels[..] {
            [TOP] => return Lookup::Addresses(Vec::new()),
            [process, TOP] => (process, client.app.as_str()),
            [process, app, TOP] => (process, app),
            // Cloud providers use names with more labels in this domain.
            _ => return Lookup::Foreign,
        };
        let is_near = |entry: &&Entry| entry.org == client.org && entry.app.as_str() == app;
        let mut near = self.instances.iter().filter(is_near).peekable();
        if near.peek().is_none() {
            // For example `metadata.google.internal`.
            return if labels.len() == 2 { Lookup::Nothing } else { Lookup::Foreign };
        }
        let mut all =
            near.filter(|entry| entry.env == client.env && entry.process.as_str() == process).peekable();
        if all.peek().is_none() {
            return Lookup::Nothing;
        }
        Lookup::Addresses(
            all.filter(|entry| entry.is_ready).flat_map(|entry| &entry.addresses).copied().collect(),
        )
    }

    /// The name of an address for this instance, if it belongs to an instance of the same environment.
    pub(crate) fn name_of(&self, client: &Entry, address: IpAddr) -> Option<String> {
        let entry = self.at(address).filter(|entry| entry.org == client.org && entry.env == client.env)?;
        Some(if entry.app == client.app {
            format!("{}.{TOP}", entry.process)
        } else {
            format!("{}.{}.{TOP}", entry.process, entry.app)
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::dns) fn entry(path: &str, addresses: &[&str], is_ready: bool) -> Entry {
        let mut names = path.split('/').map(|name| name.parse::<Name>().expect("a name"));
        let mut next = || names.next().expect("four names");
        Entry {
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
        let table = Table { instances }.avoiding(&["fd00:0:0:2::1".parse().expect("an address")].into());
        let ready: Vec<bool> = table.instances.iter().map(|entry| entry.is_ready).collect();
        assert_eq!(ready, [true, false, false, true, true]);
    }

    #[test]
    fn names_resolve_to_ready_instances_of_the_same_environment() {
        let table = Table {
            instances: vec![
                entry("acme/shop/prod/web", &["fd00::1", "10.0.0.1"], true),
                entry("acme/shop/prod/db", &["fd00::2"], true),
                entry("acme/shop/prod/db", &["fd00::3"], false),
                entry("acme/shop/test/db", &["fd00::4"], true),
                entry("acme/orders/prod/db", &["fd00::5"], true),
                entry("acme/orders/test/api", &["fd00::6"], true),
                entry("other/orders/prod/db", &["fd00::7"], true),
                entry("acme/shop/prod/slow", &["fd00::8"], false),
            ],
        };
        let at = |text: &str| text.parse::<IpAddr>().expect("an address");
        let client = table.at(at("10.0.0.1")).expect("it is known");
        let found = |name: &str| table.find(client, name);
        let one = |text: &str| Lookup::Addresses(vec![at(text)]);
        assert_eq!(found("db.internal."), one("fd00::2"));
        assert_eq!(found("db.shop.internal"), one("fd00::2"));
        assert_eq!(found("db.orders.internal"), one("fd00::5"));
        assert_eq!(found("slow.internal"), Lookup::Addresses(vec![]));
        assert_eq!(found("nope.internal"), Lookup::Nothing);
        assert_eq!(found("api.orders.internal"), Lookup::Nothing, "it is in another environment");
        for name in
            ["metadata.google.internal", "ip-10-0-0-1.eu-west-1.compute.internal", "db", "example.org"]
        {
            assert_eq!(found(name), Lookup::Foreign, "{name}");
        }
        assert_eq!(table.name_of(client, at("fd00::2")).as_deref(), Some("db.internal"));
        assert_eq!(table.name_of(client, at("fd00::5")).as_deref(), Some("db.orders.internal"));
        assert_eq!(table.name_of(client, at("fd00::7")), None);
    }
}
