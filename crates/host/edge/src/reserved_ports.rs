//! Ports and host names that no route may use, and ports that other programs on this machine listen on.
//!
//! A port that Holdfast itself uses is never opened for a route: a server that restarts would find it taken, and its
//! clients would send their tokens to an app. The edge knows some of these ports itself, and servers send the others,
//! and their host names.

use holdfast_os::Transport;
use holdfast_types::{HostName, limits, network::IpPrefix};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tokio::sync::watch;

/// What Holdfast itself uses, and no route gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserved {
    /// Ports, of TCP and UDP.
    pub ports: BTreeSet<u16>,
    /// Host names of servers.
    pub names: BTreeSet<HostName>,
    /// Networks that instances connect from, where no proxy is trusted; `None` until a server has named them.
    pub instance_sources: Option<BTreeSet<IpPrefix>>,
}

/// The reserved and open ports.
#[derive(Debug)]
pub struct Ports {
    /// Ports of Holdfast that the edge knows itself.
    pub own: BTreeSet<u16>,
    pub by_servers: watch::Sender<Reserved>,
    /// Ports that are open for routes, by [`Transport`].
    open: [Mutex<BTreeSet<u16>>; 2],
}

/// An open port of a route. Dropping it notes that the port is closed.
pub struct Open<'a>(&'a Mutex<BTreeSet<u16>>, u16);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Ports {
    /// `own`: ports that the edge knows itself. `by_servers`: what servers have reserved before.
    pub fn new(own: BTreeSet<u16>, by_servers: Reserved) -> Self {
        Self { own, by_servers: watch::Sender::new(by_servers), open: Default::default() }
    }

    /// All that no route may use.
    pub fn reserved(&self) -> Reserved {
        let mut reserved = self.by_servers.borrow().clone();
        reserved.ports.extend(&self.own);
        reserved
    }

    /// Updates what servers reserve. `None` changes nothing: it comes from servers that have just started
    /// and do not know all ports yet.
    pub fn reserve(&self, ports: Option<BTreeSet<u16>>, names: Option<BTreeSet<HostName>>) {
        self.by_servers.send_if_modified(|reserved| {
            let mut has_changed = false;
            if let Some(ports) = ports {
                has_changed |= ports != reserved.ports;
                reserved.ports = ports;
            }
            if let Some(names) = names {
                has_changed |= names != reserved.names;
                reserved.names = names;
            }
            has_changed
        });
    }

    /// Updates the networks that instances connect from. `None` changes nothing.
    pub fn set_instance_sources(&self, sources: Option<BTreeSet<IpPrefix>>) {
        self.by_servers.send_if_modified(|reserved| {
            if sources.is_none() || sources == reserved.instance_sources {
                return false;
            }
            reserved.instance_sources = sources;
            true
        });
    }

    /// Notes that a port is open.
    pub fn mark_open(&self, transport: Transport, port: u16) -> Open<'_> {
        let open = &self.open[transport as usize];
        open.lock().insert(port);
        Open(open, port)
    }

    /// The ports that other programs listen on.
    pub fn others(&self, transport: Transport) -> BTreeSet<u16> {
        // Read before and after, because a listener may close in between.
        let open = &self.open[transport as usize];
        let before = open.lock().clone();
        let mut ports = listening(transport);
        let after = open.lock();

        ports.retain(|port| !before.contains(port) && !after.contains(port) && !self.own.contains(port));
        ports.into_iter().take(limits::LISTENING_PORTS).collect()
    }
}

/// The ports that any program on this machine listens on.
fn listening(transport: Transport) -> BTreeSet<u16> {
    let all = holdfast_os::listeners(None, transport).unwrap_or_default();
    all.iter().map(|listener| listener.local.port()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_listeners_of_other_programs_are_listed() {
        let ports = Ports::new([7070].into(), Reserved::default());
        for any in ["127.0.0.1:0", "[::1]:0"] {
            // A machine need not have both families.
            let Ok(listener) = TcpListener::bind(any) else { continue };
            let address = listener.local_addr().expect("bound");
            let client = TcpStream::connect(address).expect("connected");
            assert!(ports.others(Transport::Tcp).contains(&address.port()));
            assert!(!ports.others(Transport::Tcp).contains(&client.local_addr().expect("connected").port()));
            let open = ports.mark_open(Transport::Tcp, address.port());
            assert!(!ports.others(Transport::Tcp).contains(&address.port()));
            drop(open);
            assert!(ports.others(Transport::Tcp).contains(&address.port()));
            drop(listener);
            assert!(!ports.others(Transport::Tcp).contains(&address.port()));
        }
    }
}
