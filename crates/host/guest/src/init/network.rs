//! The two interfaces of a guest: the link to the shim, which stays with the init, and that of the app.

use crate::{
    context,
    protocol::{self, Network},
    shared::netlink::{attribute, request},
};
use rustix::{
    net::{AddressFamily, SocketType, netdevice::name_to_index},
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space},
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Seek},
    net::{IpAddr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd},
};

const LOOPBACK: u32 = 1;
const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// From `rtnetlink.h`: the gateway is on the link, whatever its address.
const ON_LINK: u32 = 4;
const NEW: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;

/// Brings up the link to the shim.
pub(super) fn open_control() -> io::Result<()> {
    let (name, index) = find(protocol::CONTROL_MAC)?;
    fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1")?;
    add_address(index, (*protocol::GUEST.ip()).into(), 30)?;
    set_link(index, libc::IFF_UP, &[])
}

/// Moves this thread into a new network namespace, which is set up like that of a container.
pub(super) fn enter(network: Option<Network>, sysctl: &BTreeMap<String, String>) -> io::Result<()> {
    let init_namespace = current_namespace()?;
    super::unshare(UnshareFlags::NEWNET)?;
    for (name, value) in sysctl {
        context(name, fs::write(format!("/proc/sys/{}", name.replace('.', "/")), value))?;
    }
    set_link(LOOPBACK, libc::IFF_UP, &[])?;

    let Some(Network { ipv6, ipv4, gateway }) = network else { return Ok(()) };

    // Turn off generated IPv6 addresses, because the host forwards only the addresses that it has assigned.
    fs::write("/proc/sys/net/ipv6/conf/default/addr_gen_mode", "1")?;

    // The app's interface is in the init's namespace, and can be moved only from there.
    let app_namespace = current_namespace()?;
    enter_namespace(&init_namespace)?;
    let move_and_rename = [
        attribute(libc::IFLA_NET_NS_FD, &app_namespace.as_raw_fd().to_ne_bytes()),
        attribute(libc::IFLA_IFNAME, b"eth0\0"),
    ];
    let (_, index_before_move) = find(protocol::APP_MAC)?;
    let no_flags = 0;
    set_link(index_before_move, no_flags, &move_and_rename.concat())?;
    enter_namespace(&app_namespace)?;

    let index = index_of("eth0")?;
    set_link(index, libc::IFF_UP, &[])?;
    add_address(index, ipv6.into(), 128)?;
    add_address(index, ipv4.into(), 32)?;
    add_default_route(index, ROUTER.into())?;
    add_default_route(index, gateway.into())
}

fn current_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

fn enter_namespace(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Opens the tables of TCP sockets in this thread's network namespace. They can be read after its processes have ended.
pub(super) fn open_tables() -> io::Result<[File; 2]> {
    Ok([File::open("/proc/thread-self/net/tcp")?, File::open("/proc/thread-self/net/tcp6")?])
}

/// Whether such a table has a closed connection whose peer lacks data or its end: `FIN_WAIT1`, `LAST_ACK` or `CLOSING`.
pub(super) fn is_sending(mut table: &File) -> bool {
    table.rewind().is_ok() && io::read_to_string(table).is_ok_and(|rows| rows.lines().any(is_closing))
}

fn is_closing(row: &str) -> bool {
    let state = row.split_ascii_whitespace().nth(3);
    matches!(state, Some("04" | "09" | "0B"))
}

/// Returns the name and the index of the interface with this hardware address.
fn find(mac: &str) -> io::Result<(String, u32)> {
    for link in fs::read_dir("/sys/class/net")?.flatten() {
        if fs::read_to_string(link.path().join("address")).is_ok_and(|address| address.trim() == mac) {
            let name = link.file_name().to_string_lossy().into_owned();
            let index = index_of(&name)?;
            return Ok((name, index));
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn index_of(name: &str) -> io::Result<u32> {
    Ok(name_to_index(rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?, name)?)
}

fn family_and_bytes(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (libc::AF_INET as u8, address.octets().into()),
        IpAddr::V6(address) => (libc::AF_INET6 as u8, address.octets().into()),
    }
}

fn set_link(index: u32, flags: i32, attributes: &[u8]) -> io::Result<()> {
    // An `ifinfomsg`: no family and type, the interface, flags, and which of them change.
    let header = [0, index, flags as u32, flags as u32].map(u32::to_ne_bytes).concat();
    context("setting up a link", request(None, libc::RTM_SETLINK, 0, &[&header, attributes].concat(), |_| {}))
}

fn add_address(index: u32, address: IpAddr, prefix: u8) -> io::Result<()> {
    let (family, bytes) = family_and_bytes(address);
    // An `ifaddrmsg`. Duplicate detection would take a second.
    let header = [family, prefix, libc::IFA_F_NODAD as u8, libc::RT_SCOPE_UNIVERSE];
    let body = [&header[..], &index.to_ne_bytes(), &attribute(libc::IFA_LOCAL, &bytes)].concat();
    context("adding an address", request(None, libc::RTM_NEWADDR, NEW, &body, |_| {}))
}

fn add_default_route(index: u32, gateway: IpAddr) -> io::Result<()> {
    let (family, bytes) = family_and_bytes(gateway);
    // An `rtmsg`.
    let header =
        [family, 0, 0, 0, libc::RT_TABLE_MAIN, libc::RTPROT_BOOT, libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST];
    let flags = if gateway.is_ipv4() { ON_LINK } else { 0 };
    let via = [attribute(libc::RTA_GATEWAY, &bytes), attribute(libc::RTA_OIF, &index.to_ne_bytes())].concat();
    let body = [&header[..], &flags.to_ne_bytes(), &via].concat();
    context("adding a route", request(None, libc::RTM_NEWROUTE, NEW, &body, |_| {}))
}
