//! Lists the addresses of this machine, and keeps the list until the kernel announces a change.
//!
//! Every role asks for the list regularly, and the kernel's answer grows with the number of instances.

use rustix::{
    io::Errno,
    net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink::SocketAddrNetlink},
};
use std::{
    collections::BTreeSet,
    io,
    net::IpAddr,
    os::fd::OwnedFd,
    sync::{Mutex, PoisonError},
};

static LAST: Mutex<Option<Listing>> = Mutex::new(None);

struct Listing {
    /// The inode of the network namespace. Threads may be in different ones.
    namespace: u64,
    /// Gets a message for each change of an address after the listing began.
    changes: OwnedFd,
    addresses: BTreeSet<IpAddr>,
}

/// The routable addresses in the network namespace of this thread, without those of Holdfast's interfaces.
pub(crate) fn routable_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let Ok(namespace) = rustix::fs::stat("/proc/thread-self/ns/net").map(|file| file.st_ino) else {
        return list();
    };

    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let listing = match last.take() {
        Some(listing) if listing.namespace == namespace && !listing.has_changed() => listing,
        _ => Listing::new(namespace)?,
    };
    Ok(last.insert(listing).addresses.clone())
}

impl Listing {
    /// Subscribes to changes first and lists then, so that no change is missed.
    fn new(namespace: u64) -> io::Result<Self> {
        let changes = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        let groups = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        net::bind(&changes, &SocketAddrNetlink::new(0, groups.cast_unsigned()))?;
        Ok(Self { namespace, changes, addresses: list()? })
    }

    fn has_changed(&self) -> bool {
        net::recv(&self.changes, &mut [0u8; 1], RecvFlags::DONTWAIT) != Err(Errno::AGAIN)
    }
}

/// The size of `nlmsghdr`.
const HEADER: usize = 16;
/// The size of `ifaddrmsg`, which comes before the attributes of an address.
const FIXED: usize = 8;
/// The size of the kernel's longest datagram.
const DATAGRAM_BYTES: usize = 32 << 10;

/// Lists the routable IP addresses of this machine with a netlink request, as rtnetlink(7) describes.
///
/// `getifaddrs` is avoided because it also fetches the settings and statistics of every interface. That is slow on a
/// host with many containers.
fn list() -> io::Result<BTreeSet<IpAddr>> {
    let socket = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;

    // The request's header begins with its length, its type and its flags. All other fields stay zero.
    let mut query = [0; HEADER + FIXED];
    let query_length = query.len() as u32;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;
    query[..4].copy_from_slice(&query_length.to_ne_bytes());
    query[4..6].copy_from_slice(&libc::RTM_GETADDR.to_ne_bytes());
    query[6..8].copy_from_slice(&flags.to_ne_bytes());
    net::send(&socket, &query, SendFlags::empty())?;

    let mut addresses = BTreeSet::new();
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        let (received, _) =
            rustix::io::retry_on_intr(|| net::recv(&socket, &mut buffer[..], RecvFlags::empty()))?;

        // A datagram has several messages. Each begins with its length and its type, and is padded to four bytes.
        let mut rest = &buffer[..received];
        while let Some((length_bytes, after_length)) = rest.split_first_chunk()
            && let Some(kind_bytes) = after_length.first_chunk()
        {
            let length = u32::from_ne_bytes(*length_bytes) as usize;
            let kind = u16::from_ne_bytes(*kind_bytes);
            if i32::from(kind) == libc::NLMSG_DONE {
                return Ok(addresses);
            }

            if kind != libc::RTM_NEWADDR {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let message = rest.get(HEADER..length).ok_or(io::ErrorKind::InvalidData)?;
            if let Some(address) = routable_address(&socket, message) {
                addresses.insert(address);
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// The address in an `RTM_NEWADDR` message, if it is routable and not on one of Holdfast's interfaces.
fn routable_address(socket: &OwnedFd, message: &[u8]) -> Option<IpAddr> {
    let (fixed, attributes) = message.split_first_chunk::<FIXED>()?;
    // On a point-to-point interface, `IFA_ADDRESS` is the address of the peer.
    let bytes =
        attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS))?;
    let address = crate::listeners::address(bytes).filter(holdfast_types::network::is_routable)?;

    // Only IPv4 addresses come with the name of their interface.
    let is_holdfast_interface = match attribute(attributes, libc::IFA_LABEL) {
        Some(name) => name.starts_with(b"hf"),
        None => {
            let interface_index = u32::from_ne_bytes(*fixed.last_chunk()?);
            net::netdevice::index_to_name(socket, interface_index).ok()?.starts_with("hf")
        }
    };
    if is_holdfast_interface { None } else { Some(address) }
}

/// The value of the netlink attribute of this type.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
