//! The addresses at which nodes and command lines reach the servers (docs/internals/network.md).
//!
//! Consensus stores one for each member. Each member also finds all of its own, and the others ask it for them. Those are
//! kept in memory only: they matter while that member runs.

use super::{
    Cluster, PEER_HEALTH_REPORT_TIMEOUT,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::{peer::host_of, settings::Settings};
use holdfast_api::{Fingerprint, ServerAddress};
use holdfast_domain::hosts::Host;
use holdfast_server_core::Core;
use holdfast_types::{NodeId, limits};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_secs(2);

impl Settings {
    /// Without a configured URL, the API is announced where it listens; on all addresses, at the host that members use.
    pub fn announcing(mut self, listen: SocketAddr) -> Self {
        if self.api.is_empty()
            && !listen.ip().is_loopback()
            && let Some((host, _)) = self.peer.rsplit_once(':')
        {
            self.api = if listen.ip().is_unspecified() {
                format!("https://{host}:{}", listen.port())
            } else {
                format!("https://{listen}")
            };
        }
        self
    }
}

impl Cluster {
    /// The URLs of all members: the first of each, then the second, and so on. `pin` is for those that
    /// have not answered.
    pub fn api_addresses(&self, pin: Option<Fingerprint>) -> Vec<String> {
        let members = self.log().status().members;
        let of_each = members.iter().map(|(node, member)| self.urls(*node, &member.api, pin));
        let mut all: Vec<(usize, String)> = of_each.flat_map(|urls| urls.into_iter().enumerate()).collect();
        all.sort_by_key(|(rank, _)| *rank);
        all.into_iter().map(|(_, url)| url).take(limits::SERVER_ADDRESSES).collect()
    }

    /// The URLs of one member.
    pub fn api_addresses_of(&self, node: NodeId, pin: Option<Fingerprint>) -> Vec<String> {
        self.log()
            .status()
            .members
            .get(&node)
            .map(|member| self.urls(node, &member.api, pin))
            .unwrap_or_default()
    }

    fn urls(&self, node: NodeId, api: &str, pin: Option<Fingerprint>) -> Vec<String> {
        let pin = pin.or_else(|| self.opened_pin());
        let announced = self.0.api_addresses.lock().get(&node).filter(|urls| !urls.is_empty()).cloned();
        announced.unwrap_or_else(|| pinned(api, pin).into_iter().collect())
    }

    /// Keeps the addresses up to date until shutdown. `listen` and `pin` are those of this member's API.
    pub async fn keep_api_addresses(
        self,
        core: Core,
        listen: SocketAddr,
        pin: Option<Fingerprint>,
        shutdown: CancellationToken,
    ) {
        let keep = async {
            loop {
                let pin = pin.or_else(|| self.opened_pin());
                let listen = match self.settings().api_listen {
                    Some(opened) if listen.ip().is_loopback() => opened,
                    _ => listen,
                };
                let machine = if listen.ip().is_loopback() { Host::default() } else { self.machine(&core) };

                let urls = own_urls(&self.settings().api, listen, &machine);
                let pinned_urls = urls.iter().filter_map(|url| pinned(url, pin)).collect();
                self.0.api_addresses.lock().insert(self.node_id(), pinned_urls);

                self.ask_for_api_addresses().await;
                holdfast_os::next_tick(INTERVAL).await;
            }
        };
        let _: Option<()> = shutdown.run_until_cancelled(keep).await;
    }

    /// The addresses of this machine. Its public ones are those of the node with the same interfaces.
    fn machine(&self, core: &Core) -> Host {
        let own = holdfast_os::host_addresses();
        let state = core.state();

        let mut public = Vec::new();
        for id in state.nodes.keys() {
            if let Some(host) = state.host(*id)
                && host.own == own
            {
                public.extend(&host.public);
                public.extend(&host.endpoint);
            }
        }
        if let Ok(peer) = host_of(&self.settings().peer).parse::<IpAddr>() {
            public.push(peer);
        }

        Host { public: public.into_iter().collect(), own, ..Host::default() }
    }

    async fn ask_for_api_addresses(&self) {
        let members = self.log().status().members;
        let own = self.node_id();
        self.0.api_addresses.lock().retain(|node, _| *node == own || members.contains_key(node));
        let mut requests = Vec::new();
        for (node, member) in members.iter().filter(|(node, _)| **node != own) {
            requests.push(async move {
                let timeout = PEER_HEALTH_REPORT_TIMEOUT.into();
                if let Ok(RpcResponse::ApiAddresses(urls)) =
                    self.call(*node, member, &RpcRequest::ApiAddresses, timeout).await
                {
                    self.0.api_addresses.lock().insert(*node, urls);
                }
            });
        }
        futures_util::future::join_all(requests).await;
    }
}

/// The URLs of a server that is configured with `api`, which may be empty.
fn own_urls(api: &str, listen: SocketAddr, machine: &Host) -> Vec<String> {
    let is_bound_to_one = !listen.ip().is_unspecified() && !listen.ip().is_loopback();
    let mut addresses = Vec::new();
    if is_bound_to_one {
        addresses.push(listen.ip());
    }
    for ip in machine.others(None) {
        // `[::]` includes IPv4, and NAT may lead to any address.
        let is_family_served = listen.is_ipv6() || ip.is_ipv4();
        let is_other_interface = is_bound_to_one && machine.own.contains(&ip);
        if is_family_served && !is_other_interface {
            addresses.push(ip);
        }
    }

    let mut urls = Vec::new();
    if !api.is_empty() {
        urls.push(api.to_owned());
    }
    for ip in addresses {
        let url = format!("https://{}", SocketAddr::new(ip, listen.port()));
        if url != api {
            urls.push(url);
        }
    }
    urls
}

/// A URL with the fingerprint that its server is known by.
fn pinned(url: &str, pin: Option<Fingerprint>) -> Option<String> {
    let address = url.parse::<ServerAddress>().ok()?;
    let pin = if address.url.starts_with("https://") { address.pin.or(pin) } else { None };
    Some(ServerAddress { pin, ..address }.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_announces_the_addresses_that_lead_to_its_listener() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let own = ["10.0.0.1", "10.1.0.1", "2001:db8::1"].map(ip).into();
        let machine = Host { own, public: [ip("192.0.2.1")].into(), ..Host::default() };
        let announced = |api: &str, listen: &str, machine: &Host| {
            let settings = Settings { peer: "10.1.0.1:7071".into(), api: api.into(), ..Settings::default() };
            let listen: SocketAddr = listen.parse().expect("an address");
            own_urls(&settings.announcing(listen).api, listen, machine).join(" ").replace("https://", "")
        };
        assert_eq!(announced("", "0.0.0.0:70", &machine), "10.1.0.1:70 192.0.2.1:70 10.0.0.1:70");
        assert_eq!(announced("", "10.0.0.1:70", &machine), "10.0.0.1:70 192.0.2.1:70");
        assert_eq!(
            announced("https://one.test", "[::]:70", &machine),
            "one.test 192.0.2.1:70 [2001:db8::1]:70 10.0.0.1:70 10.1.0.1:70"
        );
        assert_eq!(announced("", "127.0.0.1:70", &Host::default()), "");
    }
}
