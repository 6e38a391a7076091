//! The addresses of this machine.

use holdfast_types::limits;
use std::{collections::BTreeSet, ffi::CStr, net::IpAddr};

/// The addresses of all interfaces in the network namespace of this thread, at most [`limits::HOST_ADDRESSES`].
/// Loopback and link-local addresses are left out, and so are Holdfast's interfaces. Empty if they cannot be listed.
pub fn host_addresses() -> BTreeSet<IpAddr> {
    let mut first = std::ptr::null_mut();
    // SAFETY: the call writes one pointer.
    if unsafe { libc::getifaddrs(&raw mut first) } != 0 {
        return BTreeSet::new();
    }
    let (mut all, mut next) = (BTreeSet::new(), first);
    // SAFETY: the list is valid until it is freed. Each entry has a name, and no address or one of the family that it
    // names.
    unsafe {
        while let Some(entry) = next.as_ref() {
            next = entry.ifa_next;
            let address = entry.ifa_addr;
            if address.is_null() || CStr::from_ptr(entry.ifa_name).to_bytes().starts_with(b"hf") {
                continue;
            }
            match i32::from((*address).sa_family) {
                libc::AF_INET => {
                    let four = address.cast::<libc::sockaddr_in>().read_unaligned();
                    all.insert(IpAddr::from(four.sin_addr.s_addr.to_ne_bytes()));
                }
                libc::AF_INET6 => {
                    let six = address.cast::<libc::sockaddr_in6>().read_unaligned();
                    all.insert(IpAddr::from(six.sin6_addr.s6_addr));
                }
                _ => {}
            }
        }
        libc::freeifaddrs(first);
    }
    all.into_iter().filter(holdfast_types::network::is_routable).take(limits::HOST_ADDRESSES).collect()
}
