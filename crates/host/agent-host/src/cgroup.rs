//! Control groups: which layout this machine has, and what they count.
//!
//! A machine has one of two layouts. *Unified*: `/sys/fs/cgroup` is one version 2 tree. *Split*:
//! version 1 hierarchies, one for each controller, perhaps with a version 2 tree beside them that
//! holds none of the controllers used here (the hybrid layout). The test is the one `runc` makes,
//! so that both always agree. `runc` translates the specification's limits for either.

mod memory_limit;

pub use memory_limit::MemoryNeed;

use crate::{command::AGENT_COMMAND_TIMEOUT, preflight::PreflightError};
use holdfast_guest::shared::counter;
use holdfast_types::{ByteSize, InstanceId};
use rustix::process::{Pid, Signal};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The control groups of this agent's instances.
#[derive(Clone, Debug)]
pub struct Cgroups {
    /// The only one is the version 2 tree.
    is_unified: bool,
    hierarchies: Vec<Hierarchy>,
    /// The group that contains the groups of all instances.
    parent: String,
}

/// One tree of control groups.
#[derive(Clone, Debug)]
struct Hierarchy {
    root: PathBuf,
    controllers: Vec<String>,
}

impl Hierarchy {
    fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|name| name == controller)
    }

    /// Parses a line of `mountinfo`: `… mountpoint … - cgroup source rw,memory`. `None` for other file systems.
    fn parse(line: &str) -> Option<Self> {
        let (before, after) = line.split_once(" - ")?;
        let root = PathBuf::from(before.split(' ').nth(4)?);
        let mut words = after.split(' ');
        let listed = match words.next()? {
            "cgroup" => words.next_back()?,
            // The version 2 tree beside the others: `runc` makes groups in it too.
            "cgroup2" => "",
            _ => return None,
        };
        let controllers = listed.split(',').filter(|word| *word != "rw").map(str::to_owned).collect();
        Some(Self { root, controllers })
    }
}

/// Which limits can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupFeatures {
    /// Swap, together with memory.
    pub swap: bool,
    /// Shares of CPU time.
    pub cpu: bool,
    /// The number of processes.
    pub pids: bool,
    /// Access to devices: by the version 1 controller, or by a BPF program in version 2.
    pub devices: bool,
    /// All group ids exist: this host is not a container with its own user namespace.
    pub groups: bool,
    /// There is only the version 2 tree; an instance gets its own cgroup namespace.
    pub unified: bool,
}

const ROOT: &str = "/sys/fs/cgroup";

impl Cgroups {
    /// Detects the layout.
    ///
    /// # Errors
    /// There is no memory controller.
    pub fn detect(parent: String) -> Result<Self, PreflightError> {
        let is_unified = rustix::fs::statfs(ROOT).is_ok_and(|root| root.f_type as u64 == 0x6367_7270);
        let hierarchies = if is_unified {
            let listed =
                std::fs::read_to_string(Path::new(ROOT).join("cgroup.controllers")).unwrap_or_default();
            let controllers = listed.split_whitespace().map(str::to_owned).collect();
            vec![Hierarchy { root: ROOT.into(), controllers }]
        } else {
            hierarchies(&std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
        };

        let cgroups = Self { is_unified, hierarchies, parent };
        if cgroups.root_of("memory").is_none() {
            return Err(PreflightError::NoMemoryController);
        }
        Ok(cgroups)
    }

    /// The groups of other containers than instances, in a group of this name.
    pub fn below(&self, name: &str) -> Self {
        Self { parent: format!("{}/{name}", self.parent), ..self.clone() }
    }

    fn root_of(&self, controller: &str) -> Option<&Path> {
        let hierarchy = self.hierarchies.iter().find(|hierarchy| hierarchy.has(controller))?;
        Some(&hierarchy.root)
    }

    fn has(&self, controller: &str) -> bool {
        self.root_of(controller).is_some()
    }

    /// Whether the memory controller of version 1 can limit swap.
    fn counts_swap(&self) -> bool {
        self.root_of("memory").is_some_and(|root| root.join("memory.memsw.limit_in_bytes").exists())
    }

    /// Which limits this machine supports besides memory.
    pub fn features(&self) -> CgroupFeatures {
        let mapped = std::fs::read_to_string("/proc/self/gid_map").unwrap_or_default();
        CgroupFeatures {
            swap: self.is_unified || self.counts_swap(),
            cpu: self.has("cpu"),
            pids: self.has("pids"),
            devices: self.is_unified || self.has("devices"),
            groups: mapped.split_whitespace().eq(["0", "0", "4294967295"]),
            unified: self.is_unified,
        }
    }

    /// The directory of the group of all instances in which process ids are counted, if this machine counts them.
    pub fn pids_group(&self) -> Option<PathBuf> {
        self.root_of("pids").map(|root| root.join(&self.parent))
    }

    /// The path of an instance's group, for `runc`.
    pub fn path(&self, id: InstanceId) -> String {
        format!("/{}/{id}", self.parent)
    }

    /// Lets an instance run only while no other wants the processor. Kernels before 5.15 ignore it.
    pub fn set_idle(&self, id: InstanceId) {
        if let Some(root) = self.root_of("cpu") {
            let _keeps_its_weight =
                std::fs::write(root.join(&self.parent).join(format!("{id}/cpu.idle")), "1");
        }
    }

    /// A file of an instance's group; empty if there is none.
    fn read(&self, id: InstanceId, controller: &str, file: &str) -> String {
        let root = if self.is_unified { self.root_of("memory") } else { self.root_of(controller) };
        let path = root.map(|root| root.join(&self.parent).join(id.to_string()).join(file));
        path.map(crate::kernel_file::read).unwrap_or_default()
    }

    /// Processes of this instance that the kernel killed at the memory limit in this run. 0 once the group is removed.
    pub fn oom_kills(&self, id: InstanceId) -> u64 {
        let file = if self.is_unified { "memory.events" } else { "memory.oom_control" };
        counter(&self.read(id, "memory", file), "oom_kill")
    }

    /// The memory of an instance, without inactive cached files.
    pub fn memory(&self, id: InstanceId) -> ByteSize {
        let (file, cached) = if self.is_unified {
            ("memory.current", "inactive_file")
        } else {
            ("memory.usage_in_bytes", "total_inactive_file")
        };
        let all: u64 = self.read(id, "memory", file).trim().parse().unwrap_or(0);
        ByteSize::from_bytes(all.saturating_sub(counter(&self.read(id, "memory", "memory.stat"), cached)))
    }

    /// The processor time of an instance in this run.
    pub fn cpu_time(&self, id: InstanceId) -> Duration {
        if self.is_unified {
            return Duration::from_micros(counter(&self.read(id, "cpu", "cpu.stat"), "usage_usec"));
        }
        Duration::from_nanos(self.read(id, "cpuacct", "cpuacct.usage").trim().parse().unwrap_or(0))
    }

    /// The processes of this instance, from the first hierarchy that has its group.
    pub fn processes(&self, id: InstanceId) -> Vec<i32> {
        for dir in self.groups(id) {
            if let Ok(list) = std::fs::read_to_string(dir.join("cgroup.procs")) {
                return list.lines().filter_map(|line| line.trim().parse().ok()).collect();
            }
        }
        Vec::new()
    }

    /// The directory of a group below that of an instance, and its name for `runc exec --cgroup`. It has no limits of its
    /// own, and only tells which processes belong together.
    ///
    /// # Errors
    /// This machine has no hierarchy for that.
    pub fn subgroup(&self, id: InstanceId, name: &str) -> io::Result<(PathBuf, String)> {
        let controllers: &[&str] = if self.is_unified { &["memory"] } else { &["pids", "freezer"] };
        for controller in controllers {
            if let Some(root) = self.root_of(controller) {
                let argument = if self.is_unified { name.to_owned() } else { format!("{controller}:{name}") };
                return Ok((root.join(&self.parent).join(id.to_string()).join(name), argument));
            }
        }
        Err(io::Error::other("this host has no control group for process ids"))
    }

    /// The directories of the groups below that of an instance.
    pub fn subgroups(&self, id: InstanceId) -> Vec<PathBuf> {
        let Ok((dir, _)) = self.subgroup(id, "") else { return Vec::new() };
        let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
        entries
            .flatten()
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .map(|entry| entry.path())
            .collect()
    }

    /// Whether an instance has no processes. False also if that cannot be found out.
    pub fn is_empty(&self, id: InstanceId) -> bool {
        // A group does not list the processes of those below it.
        self.groups(id).chain(self.subgroups(id)).all(|dir| match std::fs::read(dir.join("cgroup.procs")) {
            Ok(list) => list.is_empty(),
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        })
    }

    /// Whether this process belongs to this instance. Its id may have been reused.
    pub fn holds(&self, id: InstanceId, pid: i32) -> bool {
        let path = self.path(id);
        std::fs::read_to_string(format!("/proc/{pid}/cgroup"))
            .is_ok_and(|text| text.lines().any(|line| line.ends_with(&path)))
    }

    /// The group of all instances in each hierarchy.
    fn parents(&self) -> impl Iterator<Item = PathBuf> {
        self.hierarchies.iter().map(|hierarchy| hierarchy.root.join(&self.parent))
    }

    fn groups(&self, id: InstanceId) -> impl Iterator<Item = PathBuf> {
        self.parents().map(move |parent| parent.join(id.to_string())).filter(|dir| dir.is_dir())
    }

    /// Instances that have processes, independent of the runtime's state.
    pub fn populated(&self) -> Vec<InstanceId> {
        let mut ids: Vec<InstanceId> = Vec::new();
        for parent in self.parents() {
            let Ok(entries) = std::fs::read_dir(parent) else { continue };
            ids.extend(
                entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<InstanceId>().ok()),
            );
        }
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| !self.processes(*id).is_empty());
        ids
    }

    /// Removes the empty groups of an instance. `runc` does it too, unless its state was lost.
    ///
    /// # Errors
    /// A group still has processes.
    pub fn remove(&self, id: InstanceId) -> io::Result<()> {
        self.groups(id).try_for_each(|dir| match std::fs::remove_dir(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
    }

    /// Removes the group of all instances if it is empty.
    pub fn remove_parent(&self) {
        for parent in self.parents() {
            // The group may not exist in this hierarchy, and a group in use stays.
            let _ = std::fs::remove_dir(parent);
        }
    }
}

/// Kills the processes that a group lists.
pub fn kill_all(pids: impl IntoIterator<Item = i32>) {
    // Zero stands for a process of another namespace; kill(0) would signal our own group.
    for pid in pids.into_iter().filter(|pid| *pid > 1).filter_map(Pid::from_raw) {
        let _ = rustix::process::kill_process(pid, Signal::KILL);
    }
}

/// Kills the processes of the group in this directory.
pub fn kill(group: &Path) {
    let list = std::fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    kill_all(list.lines().filter_map(|line| line.parse().ok()));
}

/// Kills the processes of a group until it can be removed, for a limited time. After that none can join it.
pub async fn destroy(group: PathBuf) {
    let destroy = async {
        while std::fs::remove_dir(&group).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            kill(&group);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let _ = tokio::time::timeout(AGENT_COMMAND_TIMEOUT.into(), destroy).await;
}

/// The roots of all hierarchies in which a process can get its own group. A new `cpuset` group accepts no processes.
pub fn roots() -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    hierarchies(&mounts)
        .into_iter()
        .filter(|hierarchy| hierarchy.root.starts_with(ROOT) && !hierarchy.has("cpuset"))
        .map(|hierarchy| hierarchy.root)
        .collect()
}

fn hierarchies(mountinfo: &str) -> Vec<Hierarchy> {
    mountinfo.lines().filter_map(Hierarchy::parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_hierarchies_are_read_from_the_mounts() {
        let text = "30 25 0:26 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
                    31 25 0:27 / /sys/fs/cgroup/cpu,cpuacct rw,nosuid - cgroup cgroup rw,cpu,cpuacct\n\
                    32 25 0:28 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        let cgroups = Cgroups { is_unified: false, hierarchies: hierarchies(text), parent: "p".into() };
        assert_eq!(cgroups.root_of("cpu"), Some(Path::new("/sys/fs/cgroup/cpu,cpuacct")));
        assert_eq!(cgroups.root_of("memory"), Some(Path::new("/sys/fs/cgroup/memory")));
        assert_eq!(cgroups.root_of("pids"), None);
        assert!(
            cgroups.parents().any(|parent| parent == Path::new("/sys/fs/cgroup/unified/p")),
            "cleaned up like the others"
        );
    }

    #[test]
    fn version_2_counts_usage_and_the_processes_of_sessions() {
        let root = tempfile::tempdir().expect("a directory");
        let id = InstanceId::from_u128(1);
        let hierarchy = Hierarchy { root: root.path().to_owned(), controllers: vec!["memory".into()] };
        let cgroups = Cgroups { is_unified: true, hierarchies: vec![hierarchy], parent: "p".into() };
        let (session, argument) = cgroups.subgroup(id, "exec-1").expect("a hierarchy");
        assert_eq!(argument, "exec-1");
        std::fs::create_dir_all(&session).expect("made");
        for (file, text) in [
            ("cgroup.procs", ""),
            ("memory.current", "5000\n"),
            ("memory.stat", "file 3000\ninactive_file 2000\nactive_file 1000\n"),
            ("cpu.stat", "usage_usec 7000\nuser_usec 4000\n"),
        ] {
            std::fs::write(session.with_file_name(file), text).expect("written");
        }
        assert_eq!((cgroups.memory(id).bytes(), cgroups.cpu_time(id)), (3000, Duration::from_millis(7)));
        assert!(cgroups.is_empty(id));
        std::fs::write(session.join("cgroup.procs"), "42\n").expect("written");
        assert!(!cgroups.is_empty(id), "a command may still write to its volumes");
    }

    #[test]
    fn oom_kills_are_read_in_both_versions() {
        assert_eq!(counter("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n", "oom_kill"), 2);
        assert_eq!(counter("low 0\nhigh 0\nmax 3\noom 1\noom_kill 1\noom_group_kill 0\n", "oom_kill"), 1);
        assert_eq!(counter("", "oom_kill"), 0);
    }
}
