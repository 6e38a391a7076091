//! Checks whether another firewall of the host blocks connections of its instances. Packets must pass the rules of all
//! programs, so only a real connection shows whether it works.

use crate::{
    ipam::routes_now,
    veth::{exists, host_end},
};
use holdfast_agent_host::{command, paths::AgentPaths};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    fs::File,
    io,
    net::{IpAddr, SocketAddr, TcpStream},
    os::fd::AsFd,
    path::Path,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Files with the nameservers of the host. With systemd-resolved only the second one has their real addresses.
const RESOLV_CONF: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboundStatus {
    /// Instances can connect to other machines.
    Open,
    /// Instances cannot connect, but the host can.
    Blocked {
        /// The address that was tried.
        at: SocketAddr,
        /// The command that allows it.
        next: String,
    },
    /// The host found no machine to connect to.
    Unknown,
}

/// Connects from an instance of the agent with this data directory to another machine. `None` if no instance is connected.
/// Takes at most a few seconds.
pub fn check_outbound(data_dir: &Path) -> Option<OutboundStatus> {
    let paths = AgentPaths::new(&data_dir.canonicalize().ok()?);
    let id = paths.on_disk().ok()?.into_iter().find(|id| exists(&host_end(*id)))?;
    let pid = std::fs::read_to_string(paths.instance(id).bundle.join("pid")).ok()?;
    let namespace = File::open(format!("/proc/{}/ns/net", pid.trim())).ok()?;

    let Some(target) = nearby().into_iter().find(|to| answers(*to)) else {
        return Some(OutboundStatus::Unknown);
    };
    let is_open =
        std::thread::scope(|scope| scope.spawn(|| answers_in(&namespace, target)).join()).unwrap_or(true);
    Some(if is_open { OutboundStatus::Open } else { OutboundStatus::Blocked { at: target, next: remedy() } })
}

/// Moves this thread into a network namespace and connects from there. If it cannot move, the machine counts as
/// answering.
fn answers_in(namespace: &File, to: SocketAddr) -> bool {
    let moved = move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
    moved.is_err() || answers(to)
}

/// Machines that probably answer: nameservers and routers.
fn nearby() -> Vec<SocketAddr> {
    let text: String = RESOLV_CONF.iter().filter_map(|file| std::fs::read_to_string(file).ok()).collect();
    let named =
        text.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok());
    let resolvers = named.filter(|at| !at.is_loopback()).map(|at| (at, 53).into());
    let routers = routes_now().into_iter().filter_map(|route| Some((route.gateway?, 80).into()));
    resolvers.chain(routers).take(4).collect()
}

/// Whether a machine answers, also by refusing the connection.
fn answers(to: SocketAddr) -> bool {
    match TcpStream::connect_timeout(&to, TIMEOUT) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
    }
}

/// The command that lets instances through the firewall in use, or that shows an unknown firewall.
fn remedy() -> String {
    let rules = command::run_blocking(Path::new("nft"), &["list", "ruleset"]).unwrap_or_default();
    let known = ["chain ufw-before-forward", "table inet firewalld", "chain DOCKER-USER"];
    let command = if known.iter().any(|name| rules.contains(name)) {
        "sudo /usr/lib/holdfast/installer/firewall.sh add"
    } else {
        "nft list ruleset | grep -B1 -A20 'hook forward'"
    };
    command.to_owned()
}
