//! Free loopback ports.

use crate::{Failure, Outcome};
use parking_lot::Mutex;
use std::{
    io::ErrorKind,
    net::TcpListener,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::atomic::{AtomicU16, Ordering},
};

/// Below the kernel's ephemeral port range, so that no outgoing connection takes one.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// The number of ports that this process has tried.
static TRIED: AtomicU16 = AtomicU16::new(0);

/// One lock for each port that this process has returned.
static TAKEN: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Reserves a port until this process ends, with an abstract socket name, which only one process can have.
fn take(port: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("holdfast-test-port-{port}"));
    let Ok(socket) = name.and_then(|name| UnixDatagram::bind_addr(&name)) else { return false };
    TAKEN.lock().push(socket);
    true
}

/// Whether nothing listens on the port. A machine without IPv6 has free ports too.
fn is_free(port: u16) -> bool {
    let is_used_with_ipv6 = TcpListener::bind(("::", port)).is_err_and(|e| e.kind() == ErrorKind::AddrInUse);
    !is_used_with_ipv6 && TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns different free ports on loopback. A port is never returned twice while this process runs,
/// because its listener may start later.
///
/// # Errors
/// There are no free ports.
pub fn free_ports<const N: usize>() -> Outcome<[u16; N]> {
    // Processes start at different ports, so that they rarely try the same one.
    let start = std::process::id() % u32::from(COUNT);
    let mut ports = Vec::new();
    while ports.len() < N {
        let step = TRIED.fetch_add(1, Ordering::Relaxed);
        if step >= COUNT {
            return Err(Failure("no free loopback port".into()));
        }
        let offset = (start + u32::from(step)) % u32::from(COUNT);
        let port = FIRST + u16::try_from(offset).expect("below the count");
        if take(port) && is_free(port) {
            ports.push(port);
        }
    }
    Ok(ports.try_into().expect("N ports"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let first: [u16; 3] = free_ports().expect("ports");
        let second: [u16; 3] = free_ports().expect("ports");
        assert!(first.iter().all(|port| !second.contains(port)));
    }
}
