//! A TUN device with generic receive offload (GRO), for a `wireguard-go` that has no offloads of its own.
//!
//! Such a version writes one packet at a time, and each passes firewall, routing and veth alone. With GRO the kernel
//! first merges the segments of a TCP stream. The measurements are in docs/internals/network.md.

use rustix::{
    fs::{Mode, OFlags},
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen},
};
use std::{
    fs::File,
    io::{self, Write as _},
    os::fd::AsRawFd as _,
};

/// How long a full segment waits for the next one. The last segment of a write does not wait.
const GRO_FLUSH_TIMEOUT_NS: u32 = 100_000;

/// Whether the packets of a TUN device begin with the header `tun_pi`. `wireguard-go` dropped that header when it got
/// offloads. Its version does not tell: builds from source print that of the last release.
pub(super) fn has_packet_header(name: &str) -> io::Result<bool> {
    let text = io::read_to_string(attribute(name, "tun_flags", OFlags::RDONLY)?)?;
    let flags = i32::from_str_radix(text.trim().trim_start_matches("0x"), 16).map_err(io::Error::other)?;
    Ok(flags & libc::IFF_NO_PI == 0)
}

/// Creates a device with that header and with GRO. It exists as long as the file is open.
pub(super) fn create(name: &str) -> io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, byte) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
        *to = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NAPI) as libc::c_short;
    // SAFETY: the descriptor is open, and `TUNSETIFF` takes an `ifreq`.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let timeout = GRO_FLUSH_TIMEOUT_NS.to_string();
    attribute(name, "gro_flush_timeout", OFlags::WRONLY)?.write_all(timeout.as_bytes())?;
    Ok(file)
}

/// Opens a file of an interface in a new, detached sysfs: `/sys` may show another network namespace.
fn attribute(name: &str, attribute: &str, access: OFlags) -> io::Result<File> {
    let context = fsopen(c"sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let sysfs = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = format!("class/net/{name}/{attribute}");
    Ok(rustix::fs::openat(sysfs, path, access | OFlags::CLOEXEC, Mode::empty())?.into())
}
