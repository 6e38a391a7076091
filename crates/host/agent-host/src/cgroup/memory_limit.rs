//! Changes the memory limit of an instance while it runs.

use super::Cgroups;
use holdfast_guest::shared::counter;
use holdfast_types::{ByteSize, InstanceId, memory_caps::is_near};
use std::{fs, io};

/// How much memory an instance cannot do without.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryNeed {
    /// Its memory without the caches.
    pub needed: ByteSize,
    /// The caches that the kernel can drop. Files in a tmpfs are no such cache.
    pub cached: ByteSize,
    /// The most that it has had of both together; zero if the kernel does not tell, as version 2 before Linux 5.19.
    pub high_water_mark: ByteSize,
}

impl Cgroups {
    /// All zero for an instance without a group.
    pub fn memory_need(&self, id: InstanceId) -> MemoryNeed {
        let (files, caches): (_, &[&str]) = if self.is_unified {
            (["memory.peak", "memory.current"], &["inactive_file", "active_file", "slab_reclaimable"])
        } else {
            (
                ["memory.max_usage_in_bytes", "memory.usage_in_bytes"],
                &["total_inactive_file", "total_active_file"],
            )
        };
        let [mark, all]: [u64; 2] =
            files.map(|file| self.read(id, "memory", file).trim().parse().unwrap_or(0));
        let stat = self.read(id, "memory", "memory.stat");
        let cached = caches.iter().map(|name| counter(&stat, name)).sum();
        MemoryNeed {
            needed: ByteSize::from_bytes(all.saturating_sub(cached)),
            cached: ByteSize::from_bytes(cached),
            high_water_mark: ByteSize::from_bytes(mark),
        }
    }

    const fn limit_file(&self) -> &'static str {
        if self.is_unified { "memory.max" } else { "memory.limit_in_bytes" }
    }

    /// The limit that applies to an instance; none if it has no group.
    pub fn memory_limit(&self, id: InstanceId) -> Option<ByteSize> {
        self.read(id, "memory", self.limit_file()).trim().parse().ok().map(ByteSize::from_bytes)
    }

    /// Sets the limit of an instance, if it has a group. Blocks while the kernel drops its caches.
    ///
    /// # Errors
    /// The instance needs too much for a lower limit, or the kernel refuses. The old limit may still apply then.
    pub fn set_memory_limit(&self, id: InstanceId, limit: ByteSize) -> io::Result<()> {
        let root = self.root_of("memory").ok_or(io::ErrorKind::Unsupported)?;
        let group = root.join(&self.parent).join(id.to_string());
        let mut files = vec![group.join(self.limit_file())];
        let present: u64 = match fs::read_to_string(&files[0]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            text => text?.trim().parse().unwrap_or(u64::MAX),
        };
        // Version 2 would kill processes to get below the new limit.
        if limit.bytes() < present && is_near(self.memory_need(id).needed.bytes(), limit.bytes()) {
            return Err(io::Error::other("the instance needs too much memory for this limit"));
        }
        // Version 1 has a limit of memory and swap together, which must never be the lower of the two.
        files.extend(Some(group.join("memory.memsw.limit_in_bytes")).filter(|file| file.exists()));
        if limit.bytes() > present {
            files.reverse();
        }
        files.iter().try_for_each(|file| fs::write(file, limit.bytes().to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Hierarchy, *};

    #[test]
    fn limit_goes_below_cached_files_but_not_below_the_need() {
        let versions = [
            ("memory.current", "", vec!["memory.max"]),
            ("memory.usage_in_bytes", "total_", vec!["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]),
        ];
        for (usage, prefix, limits) in versions {
            let root = tempfile::tempdir().expect("a directory");
            let hierarchies =
                vec![Hierarchy { root: root.path().to_owned(), controllers: vec!["memory".into()] }];
            let cgroups = Cgroups { is_unified: prefix.is_empty(), hierarchies, parent: "p".into() };
            let id = InstanceId::from_u128(1);
            let set = |bytes| cgroups.set_memory_limit(id, ByteSize::from_bytes(bytes));
            set(1000).expect("an instance that does not run has no limit to change");

            let group = root.path().join(format!("p/{id}"));
            fs::create_dir_all(&group).expect("made");
            let write = |file: &str, text: &str| fs::write(group.join(file), text).expect("written");
            write(usage, "5000\n");
            write("memory.stat", &format!("{prefix}inactive_file 2000\n{prefix}active_file 1000\n"));
            limits.iter().for_each(|file| write(file, "9000\n"));
            set(2500).expect("the caches make way");
            set(2000).expect_err("the instance would be killed");
            assert!(limits.iter().all(|file| cgroups.read(id, "memory", file) == "2500"));
        }
    }
}
