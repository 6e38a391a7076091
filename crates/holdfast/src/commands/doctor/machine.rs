//! Checks of this machine: programs, control groups, ports, disk space.

use super::Finding;
use holdfast_agent::{OutboundStatus, PreflightError};
use holdfast_types::limits;
use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    time::Duration,
};

/// The timeout for a local port.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
/// At least this part of a file system must be free: one fifth.
const FREE_PART: u64 = 5;

pub(super) fn check(data_dir: &Path) -> Vec<Finding> {
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let mut findings =
        vec![programs(&data_dir), firewall(&data_dir), cgroups(Path::new("/sys/fs/cgroup")), disk(&data_dir)];
    findings.push(user_namespaces(&data_dir));
    findings.extend(network(&data_dir));
    findings.extend(ports());
    findings
}

fn programs(data_dir: &Path) -> Finding {
    match holdfast_agent::preflight(data_dir) {
        Ok(()) => Finding::ok("programs", "all programs that an agent needs are installed"),
        Err(error) => {
            let next = match &error {
                PreflightError::NotRoot => "sudo holdfast doctor".to_owned(),
                PreflightError::ToolMissing { package, .. } => format!("apt-get install -y {package}"),
                PreflightError::NoSeccomp | PreflightError::ToolBroken { .. } => {
                    "apt-get install -y --reinstall runc".to_owned()
                }
                PreflightError::DataDir { .. } => "holdfast doctor --data-dir DIR".to_owned(),
                PreflightError::NoFirewall { .. } => "modprobe nf_tables".to_owned(),
                PreflightError::NoMemoryController => "mount | grep cgroup".to_owned(),
            };
            Finding::attention("programs", format!("no agent can run here: {error}"), next)
        }
    }
}

/// The possible data directories of the agent: that of `up` is one level below.
fn agents(data_dir: &Path) -> [PathBuf; 2] {
    [data_dir.to_owned(), data_dir.join("agent")]
}

/// Whether instances are isolated from the network and from other environments.
fn firewall(data_dir: &Path) -> Finding {
    if !rustix::process::geteuid().is_root() {
        return Finding::skipped("firewall", "only root can read the rules: sudo holdfast doctor");
    }
    match agents(data_dir).iter().find_map(|dir| holdfast_agent::is_firewalled(dir)) {
        None => Finding::skipped("firewall", "no instance is connected here"),
        Some(true) => {
            Finding::ok("firewall", "instances are isolated from other environments and from the network")
        }
        Some(false) => Finding::attention(
            "firewall",
            "the firewall rules are missing, so instances may not be isolated; a running agent loads them within seconds, or logs why not",
            format!("holdfast agent --data-dir {}", data_dir.display()),
        ),
    }
}

/// Whether root in a container can be kept from being root on this machine.
fn user_namespaces(data_dir: &Path) -> Finding {
    const CHECK: &str = "user ids";
    if !rustix::process::geteuid().is_root() {
        return Finding::skipped(CHECK, "only root can try user namespaces: sudo holdfast doctor");
    }
    let images = agents(data_dir).map(|dir| dir.join("images")).into_iter().rfind(|dir| dir.exists());
    match holdfast_agent::check_user_namespaces(images.as_deref().unwrap_or(data_dir)) {
        Ok(()) => {
            Finding::ok(CHECK, "containers get user namespaces, so their root is not this machine's root")
        }
        Err(why) => Finding::attention(
            CHECK,
            format!("this machine has no user namespaces for containers: {why}"),
            "mend that; or, if all apps are trusted, start Holdfast with --allow-without-user-namespaces",
        ),
    }
}

/// Whether instances have the same connectivity as this machine.
fn network(data_dir: &Path) -> Vec<Finding> {
    let agents = agents(data_dir);
    let mut findings = Vec::new();
    if let Some(overlap) = agents.iter().find_map(|dir| holdfast_agent::address_overlap(dir)) {
        findings.push(Finding::attention("network", overlap, "holdfast nodes list"));
    }
    if let Some(status) = agents.iter().find_map(|dir| holdfast_agent::check_outbound(dir)) {
        findings.push(outbound(status));
    }
    findings
}

fn outbound(status: OutboundStatus) -> Finding {
    match status {
        OutboundStatus::Open => Finding::ok("network", "instances have outside connectivity"),
        OutboundStatus::Blocked { at, next } => {
            let what = format!(
                "this machine reaches {at} and its instances do not: another firewall here drops forwarded packets"
            );
            Finding::attention("network", what, next)
        }
        OutboundStatus::Unknown => {
            Finding::skipped("network", "no machine nearby answers, so outside connectivity is unknown")
        }
    }
}

/// Whether memory can be limited, with cgroups version 1 or 2.
fn cgroups(root: &Path) -> Finding {
    let controllers = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    let has_memory = controllers.split_whitespace().any(|controller| controller == "memory");
    if has_memory || root.join("memory/memory.limit_in_bytes").exists() {
        return Finding::ok("cgroups", "memory can be limited");
    }
    let what = "control groups cannot limit memory, so no agent can run here; boot with cgroup_enable=memory";
    Finding::attention("cgroups", what, "cat /proc/cmdline")
}

/// The file system of the data directory.
fn disk(data_dir: &Path) -> Finding {
    let there: PathBuf = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/")).to_owned();
    let next = format!("df -h {}", there.display());
    let Ok(stat) = rustix::fs::statvfs(&there) else {
        return Finding::attention("disk", format!("the free space at {} is unknown", there.display()), next);
    };
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    let usable = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail);
    judge_space(free, usable.saturating_mul(stat.f_frsize), &there, next)
}

fn judge_space(free: u64, usable: u64, there: &Path, next: String) -> Finding {
    let what = format!("{:.1} of {:.1} GiB free at {}", gibibytes(free), gibibytes(usable), there.display());
    let is_short = free < usable / FREE_PART || free < limits::DISK_LOW_FREE_BYTES.bytes();
    Finding::judge("disk", is_short, what, &next)
}

fn gibibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 30)
}

/// Who listens on a port of Holdfast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    Free,
    Ours,
    Foreign,
}

fn ports() -> Vec<Finding> {
    [(7070, "the API"), (7072, "metrics of an edge"), (7073, "metrics of an agent")]
        .map(|(port, what)| describe_port(port, what, probe(port)))
        .to_vec()
}

fn describe_port(port: u16, what: &str, listener: Port) -> Finding {
    match listener {
        Port::Free => Finding::ok("ports", format!("{port} for {what} is free")),
        Port::Ours => Finding::ok("ports", format!("{port}: Holdfast serves {what} here")),
        Port::Foreign => Finding::attention(
            "ports",
            format!("{port} for {what} is used by another program"),
            format!("ss -ltnp 'sport = :{port}'"),
        ),
    }
}

fn probe(port: u16) -> Port {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if TcpListener::bind(address).is_ok() {
        return Port::Free;
    }
    let Ok(response) = read_metrics(address) else { return Port::Foreign };

    // A server that speaks only TLS answers with a hint that names this option.
    let is_ours = response.contains("# HELP holdfast_") || response.contains("--server https://");
    if is_ours { Port::Ours } else { Port::Foreign }
}

fn read_metrics(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, PORT_TIMEOUT)?;
    stream.set_read_timeout(Some(PORT_TIMEOUT))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;

    let mut response = Vec::new();
    stream.take(limits::METRICS_REQUEST_BYTES as u64).read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

#[cfg(test)]
mod tests {
    use super::super::CheckStatus;
    use super::*;

    #[test]
    fn a_fifth_of_the_disk_must_be_free() {
        let gib = 1u64 << 30;
        let judge = |free, usable| judge_space(free, usable, Path::new("/d"), "df -h /d".into()).verdict;
        assert_eq!(judge(21 * gib, 100 * gib), CheckStatus::Ok);
        assert_eq!(judge(19 * gib, 100 * gib), CheckStatus::Attention);
        assert_eq!(judge(1 << 20, 2 << 20), CheckStatus::Attention, "a disk too small for anything");
    }

    #[test]
    fn detects_missing_cgroups() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(cgroups(dir.path()).verdict, CheckStatus::Attention);
        std::fs::write(dir.path().join("cgroup.controllers"), "cpu io memory pids\n").expect("written");
        assert_eq!(cgroups(dir.path()).verdict, CheckStatus::Ok);
    }

    #[test]
    fn warns_about_port_used_by_another_program() {
        let other = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = other.local_addr().expect("bound").port();
        let answering = std::thread::spawn(move || drop(other.accept()));
        assert_eq!(probe(port), Port::Foreign);
        answering.join().expect("the thread ends");
        assert_eq!(probe(port), Port::Free);
        assert!(
            describe_port(port, "x", Port::Foreign).next.is_some_and(|next| next.contains(&port.to_string()))
        );
    }
}
