//! Turns on packet forwarding on the host. Instances need it, and most hosts have it off.
//!
//! For the kernel any number except zero means *on*. Other programs write 1, so 2 means that only Holdfast needs it. Then
//! the firewall drops packets between other networks of the host. When another program (Docker, libvirt, an
//! administrator) writes 1, it does not any more. All agents of a network namespace share the setting, and a reboot resets
//! it.

use std::{fs, io, path::Path};

/// The value that Holdfast writes.
const BY_HOLDFAST: &str = "2";
const SIX: &str = "/proc/sys/net/ipv6/conf";

/// An address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Four,
    Six,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::Four, Self::Six];

    fn setting(self) -> &'static str {
        match self {
            Self::Four => "/proc/sys/net/ipv4/ip_forward",
            Self::Six => "/proc/sys/net/ipv6/conf/all/forwarding",
        }
    }

    fn read(self) -> String {
        fs::read_to_string(self.setting()).unwrap_or_default().trim().to_owned()
    }

    /// Whether only Holdfast needs forwarding on this host.
    pub fn is_only_for_holdfast(self) -> bool {
        ["0", BY_HOLDFAST].contains(&&*self.read())
    }

    /// Turns on forwarding if it is off. Returns whether it was.
    pub fn turn_on(self) -> io::Result<bool> {
        if self.read() != "0" {
            return Ok(false);
        }
        if self == Self::Six {
            keep_router_advertisements()?;
        }
        fs::write(self.setting(), BY_HOLDFAST).map(|()| true)
    }

    /// Turns off forwarding if Holdfast has turned it on.
    pub fn turn_off(self) -> io::Result<()> {
        if self.read() == BY_HOLDFAST { fs::write(self.setting(), "0") } else { Ok(()) }
    }
}

/// When IPv6 forwarding is on, the kernel ignores router advertisements and deletes the default route that it has from
/// them, unless `accept_ra` is 2. While forwarding is off, 2 means the same as 1.
fn keep_router_advertisements() -> io::Result<()> {
    for interface in fs::read_dir(SIX)? {
        let dir = interface?.path();
        if read(&dir.join("accept_ra")) == "1" && read(&dir.join("forwarding")) == "0" {
            fs::write(dir.join("accept_ra"), "2")?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}
