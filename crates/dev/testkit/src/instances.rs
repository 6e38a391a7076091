//! Finds running instances in `/proc`, independent of Holdfast.

use crate::{Outcome, Stamp, disk, process::wait_in_cleanup};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// One instance on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Running {
    /// The instance's id, `ins_…`.
    pub instance: String,
    /// The instance's monitor process, `conmon`.
    pub shim: Stamp,
    /// The instance's processes, starting with the first one. Those of a microVM are its shim and QEMU.
    pub processes: Vec<Stamp>,
}

impl Running {
    /// All instances of the agent with this data directory, sorted by id.
    pub fn find(agent: &Path) -> Vec<Self> {
        let parents = parents();
        let mut instances: Vec<Self> = shims(agent)
            .into_iter()
            .map(|(instance, shim)| Self { instance, shim, processes: descendants(&parents, shim.pid) })
            .filter(|running| !running.processes.is_empty())
            .collect();
        instances.sort_by(|a, b| a.instance.cmp(&b.instance));
        instances
    }

    /// The instance's first process.
    pub fn main(&self) -> Stamp {
        self.processes[0]
    }
}

/// The monitors of the instances of an agent.
fn shims(agent: &Path) -> Vec<(String, Stamp)> {
    let prefix = format!("{}/instances/", agent.display());
    let instance_of = |pid: u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).into_owned();
        let mut words = line.split('\0');
        if !words.next()?.ends_with("conmon") {
            return None;
        }
        let rest = words.find_map(|word| word.split_once(&prefix).map(|(_, rest)| rest.to_owned()))?;
        Some(rest.split('/').next()?.to_owned())
    };
    pids().into_iter().filter_map(|pid| Some((instance_of(pid)?, Stamp::of(pid)?))).collect()
}

pub(crate) fn pids() -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let mut all: Vec<u32> =
        entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    all.sort_unstable();
    all
}

/// The parent of every process.
pub(crate) fn parents() -> BTreeMap<u32, u32> {
    let parent = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat[stat.rfind(')')? + 2..].split(' ').nth(1)?.parse().ok()
    };
    pids().into_iter().filter_map(|pid| Some((pid, parent(pid)?))).collect()
}

/// The processes of the instance below `root`.
fn descendants(parents: &BTreeMap<u32, u32>, root: u32) -> Vec<Stamp> {
    let mut own = family(parents, root);
    own.retain(|process| !of_the_runtime(process.pid));
    own
}

/// Every process below `root`.
pub(crate) fn family(parents: &BTreeMap<u32, u32>, root: u32) -> Vec<Stamp> {
    let mut family = vec![root];
    let mut index = 0;
    while index < family.len() {
        let parent = family[index];
        family.extend(parents.iter().filter(|(_, of)| **of == parent).map(|(pid, _)| *pid));
        index += 1;
    }
    family.into_iter().skip(1).filter_map(Stamp::of).collect()
}

/// Whether this process belongs to the container runtime, which starts several short-lived ones before the
/// program of the instance.
fn of_the_runtime(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("runc"))
}

/// Removes everything that the agents below `dir` have left on the host: processes, mounts, loop devices,
/// control groups, firewall rules and the runtime's state.
///
/// # Errors
/// A process still runs after SIGKILL.
pub fn clear_host(dir: &Path) -> Outcome {
    let parents = parents();
    let mut victims: Vec<Stamp> = Vec::new();
    for (_, shim) in shims_below(dir) {
        victims.push(shim);
        victims.extend(family(&parents, shim.pid));
    }
    let mut agents = agent_ids(&victims);
    agents.extend(agents_below(dir).iter().filter(|agent| agent.is_dir()).map(|agent| id_of(agent)));
    // A container that was being created may have lost its monitor, and keeps its volumes mounted. A guest
    // that verifies or copies a volume never had one, and keeps the pool open.
    let is_contained = |process: &Stamp| !agent_ids(&[*process]).is_disjoint(&agents);
    let strays: Vec<Stamp> = pids()
        .into_iter()
        .filter(|pid| of_the_runtime(*pid) || is_qemu(*pid))
        .filter_map(Stamp::of)
        .collect();
    victims.extend(strays.into_iter().filter(is_contained));
    for victim in &victims {
        victim.kill(libc::SIGKILL);
    }
    disk::thaw_below(dir);
    wait_in_cleanup("instances to be gone", Duration::from_secs(10), || {
        victims.iter().all(|victim| !victim.runs()).then_some(())
    })?;
    // Before unmounting, because the agent's helpers have files open.
    agents.iter().for_each(|id| remove_state(id));
    disk::release(|path| path.starts_with(dir) && path != dir)
}

/// The possible data directories of agents below `dir`.
fn agents_below(dir: &Path) -> Vec<PathBuf> {
    let mut agents = vec![dir.to_owned(), dir.join("agent")];
    agents.extend(fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path().join("agent")));
    agents.sort();
    agents.dedup();
    agents
}

/// The monitors of all agents below `dir`.
fn shims_below(dir: &Path) -> Vec<(String, Stamp)> {
    agents_below(dir).iter().flat_map(|agent| shims(agent)).collect()
}

/// The ids of the agents in the control groups of these processes: `holdfast-ID/ins_…`.
fn agent_ids(victims: &[Stamp]) -> BTreeSet<String> {
    let groups =
        victims.iter().filter_map(|victim| fs::read_to_string(format!("/proc/{}/cgroup", victim.pid)).ok());
    let groups: String = groups.collect();
    let ids = groups.lines().filter_map(|line| {
        line.rsplit(':').next()?.split('/').find_map(|part| part.strip_prefix("holdfast-"))
    });
    ids.map(str::to_owned).collect()
}

/// The id in the names that an agent uses: the first six bytes of the SHA-256 of its data directory.
fn id_of(agent: &Path) -> String {
    let digest = Sha256::digest(agent.as_os_str().as_encoded_bytes());
    digest.iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

/// The nftables table with the firewall rules of the agent with this data directory.
pub fn table_of(agent: &Path) -> String {
    format!("holdfast-{}", id_of(agent))
}

fn remove_state(id: &str) {
    // An agent that stopped without instances has removed it already.
    Command::new("nft").args(["delete", "table", "inet", &format!("holdfast-{id}")]).output().ok();
    let runtime = Path::new("/run/holdfast").join(id);
    end_helpers(&runtime);
    // Containers that verify a backup have no monitor.
    let one_offs = runtime.join("one-offs");
    for entry in fs::read_dir(&one_offs).into_iter().flatten().flatten() {
        let mut runc = Command::new("runc");
        runc.arg("--root").arg(&one_offs).args(["delete", "--force"]).arg(entry.file_name()).output().ok();
    }
    // An agent that ends while it creates a container leaves the root of that container mounted here.
    disk::release(|path| path.starts_with(&runtime)).ok();
    fs::remove_dir_all(&runtime).ok();
    let root = Path::new("/sys/fs/cgroup");
    let mut roots = vec![root.to_owned()];
    roots.extend(fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path()));
    for parent in roots.iter().map(|root| root.join(format!("holdfast-{id}"))) {
        let inner: Vec<PathBuf> =
            fs::read_dir(&parent).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        // The group may be in use for a moment longer.
        for group in inner.iter().filter(|path| path.is_dir()).chain([&parent]) {
            wait_in_cleanup("an empty control group", Duration::from_millis(500), || {
                (!group.exists() || fs::remove_dir(group).is_ok()).then_some(())
            })
            .ok();
        }
    }
}

/// Kills an agent's resolver, which outlives it and would block the next agent's ports.
fn end_helpers(runtime: &Path) {
    for helper in fs::read_dir(runtime).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let pid =
            fs::read_to_string(helper.join("pid")).ok().and_then(|text| text.trim().parse::<u32>().ok());
        let Some(pid) = pid else { continue };
        let is_ours = || {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).any(|word| word == helper.as_os_str().as_encoded_bytes())
        };
        if is_ours() {
            crate::kill(pid, libc::SIGKILL);
            wait_in_cleanup("a helper of the agent to end", Duration::from_secs(5), || {
                (!is_ours()).then_some(())
            })
            .ok();
        }
    }
}

/// The kernel keeps 15 bytes of a program's name.
pub(crate) fn is_qemu(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "qemu-system-x86\n")
}
