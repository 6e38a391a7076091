//! The addresses that are allowed in addition to the internet.

use crate::private_ranges::{Network, is_inside};
use reqwest::{
    Url,
    dns::{Addrs, Name, Resolve, Resolving},
};
use std::{fmt, net::IpAddr, sync::Arc};

/// The allowed destinations. The internet is always allowed.
#[derive(Clone)]
pub struct Policy {
    networks: Vec<Network>,
    named: Vec<Url>,
    lookup: Arc<dyn Resolve>,
}

impl Policy {
    /// Allows these networks.
    pub fn new(networks: Vec<Network>) -> Self {
        Self { networks, named: Vec::new(), lookup: Arc::new(System) }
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

    pub(crate) fn allows(&self, address: IpAddr) -> bool {
        !is_inside(address) || self.networks.iter().any(|network| network.contains(address))
    }

    /// Whether the host and port of a URL are allowed explicitly.
    pub(crate) fn names(&self, url: &Url) -> bool {
        let host_and_port = |url: &Url| (url.host_str().map(str::to_owned), url.port_or_known_default());
        self.named.iter().any(|named| host_and_port(named) == host_and_port(url))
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
