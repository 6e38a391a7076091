//! An isolated network for each test: one namespace per machine, joined by a bridge in its own namespace.
//!
//! The host's network is not touched. Names include the creator's pid, so that tests do not collide and
//! leftovers of killed tests can be identified and removed.

use crate::{Failure, Outcome, Stamp, image::run, instances};
use std::{
    fs::File,
    net::Ipv4Addr,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// The name prefix of all test namespaces.
const PREFIX: &str = "hfc";
/// The nftables table for partition rules.
const TABLE: &str = "add table inet cut
    add chain inet cut in { type filter hook input priority 0; }
    add chain inet cut out { type filter hook output priority 0; }";

/// The direction in which packets are dropped, seen from the machine with the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Inbound.
    In,
    /// Outbound.
    Out,
    /// Inbound and outbound.
    Both,
}

/// Machines on an isolated network. Removed when dropped.
pub struct Net {
    own: String,
    bridge: String,
    hosts: Vec<Host>,
}

/// One machine: a network namespace with an address.
#[derive(Clone)]
pub struct Host {
    name: String,
    address: Ipv4Addr,
    entry: Arc<File>,
}

fn ip(arguments: &str) -> Outcome {
    run(Command::new("ip").args(arguments.split(' '))).map(drop)
}

impl Net {
    /// Creates `count` machines with the addresses 10.77.0.1, 10.77.0.2, …
    pub fn new(count: usize) -> Outcome<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        sweep();
        let own = format!("{PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let mut net = Self { bridge: format!("{own}b"), own, hosts: Vec::new() };
        let bridge = net.bridge.clone();
        ip(&format!("netns add {bridge}"))?;
        ip(&format!("-n {bridge} link add br0 type bridge"))?;
        ip(&format!("-n {bridge} link set br0 up"))?;
        for index in 0..count {
            net.add(index)?;
        }
        Ok(net)
    }

    fn add(&mut self, index: usize) -> Outcome {
        let number = u8::try_from(index + 1).expect("a few machines");
        let bridge = &self.bridge;
        let name = format!("{}-{number}", self.own);
        let address = Ipv4Addr::new(10, 77, 0, number);
        ip(&format!("netns add {name}"))?;
        let entry = File::open(format!("/run/netns/{name}"));
        let entry = entry.map_err(|error| Failure::new(format!("open {name}"), error))?;
        self.hosts.insert(index, Host { name: name.clone(), address, entry: Arc::new(entry) });
        // The same hardware address after a reboot, so that the neighbours' caches stay valid.
        let mac = format!("02:77:00:00:00:{number:02x}");
        ip(&format!("-n {name} link add eth0 address {mac} type veth peer name m{number} netns {bridge}"))?;
        ip(&format!("-n {bridge} link set m{number} master br0 up"))?;
        ip(&format!("-n {name} addr add {address}/24 dev eth0"))?;
        ip(&format!("-n {name} link set eth0 up"))?;
        ip(&format!("-n {name} link set lo up"))?;
        run(Command::new("ip").args(["netns", "exec", &name, "nft", TABLE])).map(drop)
    }

    /// Gives a machine a new namespace: interfaces, routes, rules and connections are gone, as after a
    /// reboot.
    pub fn reboot(&mut self, index: usize) -> Outcome {
        ip(&format!("-n {} link del m{}", self.bridge, index + 1))?;
        ip(&format!("netns del {}", self.hosts.remove(index).name))?;
        self.add(index)
    }

    /// The machine with this index.
    pub fn host(&self, index: usize) -> &Host {
        &self.hosts[index]
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for name in self.hosts.iter().map(|host| &host.name).chain([&self.bridge]) {
            ip(&format!("netns del {name}")).ok();
        }
    }
}

/// Removes the namespaces and processes left behind by killed tests.
fn sweep() {
    for entry in std::fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if pid.is_some_and(|pid| !crate::alive(pid)) {
            let parents = instances::parents();
            for process in processes_in(&name) {
                // Containers are in other namespaces, below their monitors.
                let family = instances::family(&parents, process.pid);
                family.into_iter().chain([process]).for_each(|process| process.kill(libc::SIGKILL));
            }
            ip(&format!("netns del {name}")).ok();
        }
    }
}

/// The processes in a namespace, except this one.
fn processes_in(name: &str) -> Vec<Stamp> {
    let id = |path: String| std::fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let Some(wanted) = id(format!("/run/netns/{name}")) else { return Vec::new() };
    let others = instances::pids().into_iter().filter(|pid| *pid != std::process::id());
    others.filter(|pid| id(format!("/proc/{pid}/ns/net")) == Some(wanted)).filter_map(Stamp::of).collect()
}

impl Host {
    /// The host's address on the bridge.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The processes on this machine. Containers have namespaces of their own.
    pub fn processes(&self) -> Vec<Stamp> {
        processes_in(&self.name)
    }

    /// Runs a shell script on this machine and returns its output.
    pub fn shell(&self, script: &str) -> Outcome<String> {
        let mut command = Command::new("sh");
        self.run_here(command.args(["-ec", script]));
        run(&mut command)
    }

    /// Runs an nftables command. [`Host::heal`] empties the chains `in` and `out` of the table `inet cut`.
    pub fn nft(&self, rule: &str) {
        run(Command::new("ip").args(["netns", "exec", &self.name, "nft", rule])).expect("a valid rule");
    }

    /// Drops packets from or to one other machine.
    pub fn cut_from(&self, other: &Self, direction: Direction) {
        let address = other.address;
        if direction != Direction::Out {
            self.nft(&format!("add rule inet cut in ip saddr {address} drop"));
        }
        if direction != Direction::In {
            self.nft(&format!("add rule inet cut out ip daddr {address} drop"));
        }
    }

    /// Drops packets from or to all other machines. Loopback traffic is unaffected.
    pub fn cut(&self, direction: Direction) {
        if direction != Direction::Out {
            self.nft("add rule inet cut in iifname eth0 drop");
        }
        if direction != Direction::In {
            self.nft("add rule inet cut out oifname eth0 drop");
        }
    }

    /// Removes this machine's drop rules.
    pub fn heal(&self) {
        self.nft("flush table inet cut");
    }

    /// Runs a closure in this machine's network namespace. Sockets created by it stay in that namespace.
    pub fn inside<T>(&self, action: impl FnOnce() -> T) -> T {
        let home = File::open("/proc/thread-self/ns/net").expect("the namespace of this thread");
        enter(&self.entry).expect("enter the namespace");
        let done = action();
        enter(&home).expect("restore the previous namespace");
        done
    }

    /// Makes a command run in this machine's network namespace, and die when the spawning thread exits.
    pub fn run_here(&self, command: &mut Command) {
        use std::os::unix::process::CommandExt;
        let entry = self.entry.as_raw_fd();
        // SAFETY: only two system calls, with plain numbers, between fork and exec.
        unsafe {
            command.pre_exec(move || {
                if libc::setns(entry, libc::CLONE_NEWNET) != 0
                    || libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0
                {
                    return Err(std::io::Error::last_os_error());
                }
                Ok(())
            });
        }
    }
}

fn enter(namespace: &File) -> std::io::Result<()> {
    // SAFETY: a plain system call with an open descriptor.
    match unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
