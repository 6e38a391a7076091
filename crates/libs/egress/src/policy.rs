//! The addresses that are allowed in addition to the internet.

use crate::private_ranges::{Network, is_inside};
use reqwest::{
    Url,
    dns::{Addrs, Name, Resolve, Resolving},
};
use std::{collections::BTreeSet, fmt, net::IpAddr, sync::Arc};

/// The kind of port that a URL names.
///
/// A connection from a machine to its own public address passes no firewall in front of it. So at such an address only
/// the ports of websites count as the internet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    /// 80 or 443.
    Web,
    Other,
}

impl PortKind {
    pub(crate) fn of(url: &Url) -> Self {
        match url.port_or_known_default() {
            Some(80 | 443) => Self::Web,
            _ => Self::Other,
        }
    }
}

/// The allowed destinations. The internet is always allowed.
#[derive(Clone)]
pub struct Policy {
    networks: Vec<Network>,
    named: Vec<Url>,
    lookup: Arc<dyn Resolve>,
    /// Lists the addresses of this machine. Tests replace it.
    pub(crate) host_addresses: fn() -> BTreeSet<IpAddr>,
}

impl Policy {
    /// Allows these networks.
    pub fn new(networks: Vec<Network>) -> Self {
        let host_addresses = holdfast_os::host_addresses;
        Self { networks, named: Vec::new(), lookup: Arc::new(System), host_addresses }
    }

    /// Allows further networks.
    #[must_use]
    pub fn allowing(mut self, networks: impl IntoIterator<Item = Network>) -> Self {
        self.networks.extend(networks);
        self
    }

    /// Allows the host and port of this URL. If the host is a name, redirects to its other ports are allowed too.
    #[must_use]
    pub fn naming(mut self, url: &Url) -> Self {
        self.named.push(url.clone());
        self
    }

    /// Replaces the resolver, for tests.
    #[must_use]
    pub fn looking_up(mut self, lookup: Arc<dyn Resolve>) -> Self {
        self.lookup = lookup;
        self
    }

    pub(crate) fn allows(&self, address: IpAddr, port: PortKind) -> bool {
        if self.networks.iter().any(|network| network.contains(address)) {
            return true;
        }
        if is_inside(address) {
            return false;
        }

        port == PortKind::Web || !(self.host_addresses)().contains(&address.to_canonical())
    }

    /// Whether the host and port of a URL are allowed explicitly.
    pub(crate) fn names(&self, url: &Url) -> bool {
        self.named.iter().any(|named| {
            named.host_str() == url.host_str() && named.port_or_known_default() == url.port_or_known_default()
        })
    }

    pub(crate) fn names_host(&self, host: &str) -> bool {
        self.named.iter().any(|named| named.host_str() == Some(host))
    }

    pub(crate) fn look_up(&self, name: Name) -> Resolving {
        self.lookup.resolve(name)
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policy").field("networks", &self.networks).field("named", &self.named).finish()
    }
}

/// The resolver of the system.
struct System;

impl Resolve for System {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}
