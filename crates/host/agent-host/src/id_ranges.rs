//! Gives each environment its own range of the host's user and group ids.
//!
//! ```text
//!  id-ranges/<environment> ──link──▶ the first id of its range
//!  instances/<id>/id-range ──link──▶ the same, as long as the instance has a directory
//! ```
//! An environment keeps its range, also without instances, until no range is left that was never given out. Then the
//! oldest range that nothing holds passes to a new environment. The link of an environment is synced, because the
//! files in its layers have ids of its range, and outlast a power cut.

use crate::{
    paths::{AgentPaths, InstancePaths},
    user_namespace::{DIRECT_IDS, RANGE_IDS},
};
use holdfast_types::EnvId;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs, io,
    ops::Range,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
};

/// The ids from which ranges are taken. They begin above those that `useradd` gives out as subordinate ids
/// (`SUB_UID_MAX` in `login.defs`), and end with those that systemd sets aside for containers. That is 4,864 ranges.
const IDS: Range<u32> = 0x2400_0000..0x7000_0000;

/// The ranges of one agent.
#[derive(Debug)]
pub struct IdRanges {
    paths: AgentPaths,
    lock: Mutex<()>,
}

impl IdRanges {
    /// Changes nothing.
    pub fn new(paths: AgentPaths) -> Self {
        Self { paths, lock: Mutex::new(()) }
    }

    /// Returns the first id of an environment's range, and holds the range until the directory of this instance is
    /// deleted. That directory must exist. Blocks.
    ///
    /// # Errors
    /// All ranges are held, or the disk fails.
    pub fn hold(&self, env: EnvId, instance: &InstancePaths) -> io::Result<u32> {
        self.hold_one_of(usable, env, instance)
    }

    fn hold_one_of(&self, usable: fn() -> Vec<u32>, env: EnvId, instance: &InstancePaths) -> io::Result<u32> {
        let _alone = self.lock.lock();
        let record = self.paths.id_ranges.join(env.to_string());
        let first = match read_link(&record) {
            Some(first) => first,
            None => {
                fs::create_dir_all(&self.paths.id_ranges)?;
                let first = self.free_range(usable())?;
                write_link(&record, first)?;
                fs::File::open(&self.paths.id_ranges)?.sync_all()?;
                first
            }
        };
        write_link(&instance.id_range, first)?;
        Ok(first)
    }

    /// Finds a range that no environment has, or takes one away from an environment that does not use it.
    fn free_range(&self, mut usable: Vec<u32>) -> io::Result<u32> {
        // Agents that share a machine begin at different places.
        let start = self.paths.seed as usize % usable.len().max(1);
        usable.rotate_left(start);
        let held = self.held()?;
        usable.retain(|first| !held.contains(first));

        let mut records = Vec::new();
        for entry in entries(&self.paths.id_ranges)? {
            let made = fs::symlink_metadata(&entry)?.modified()?;
            if let Some(first) = read_link(&entry) {
                records.push((made, first, entry));
            }
        }
        let given: BTreeSet<u32> = records.iter().map(|(_, first, _)| *first).collect();
        if let Some(first) = usable.iter().find(|first| !given.contains(first)) {
            return Ok(*first);
        }

        // Every usable range was given out, so the oldest record loses its range.
        let oldest = records.into_iter().filter(|(_, first, _)| usable.contains(first)).min();
        let (_, first, record) =
            oldest.ok_or_else(|| io::Error::other("other environments use all of this host's user ids"))?;
        fs::remove_file(record)?;
        Ok(first)
    }

    /// The ranges of instances and one-off commands, and those in which any process of the machine runs.
    fn held(&self) -> io::Result<BTreeSet<u32>> {
        let dirs = [entries(&self.paths.instances)?, entries(&self.paths.one_offs)?].concat();
        let of_instances = dirs.into_iter().filter_map(|dir| read_link(&InstancePaths::new(dir).id_range));
        let users = entries("/proc".as_ref())?.into_iter().filter_map(|dir| Some(dir.metadata().ok()?.uid()));
        Ok(of_instances.chain(users.map(|id| id - id % RANGE_IDS)).collect())
    }
}

/// The id that a container has seen for the owner of a file in its layer, whichever range it had; `None` for a large id.
pub fn id_inside(on_host: u32) -> Option<u32> {
    if !IDS.contains(&on_host) {
        return Some(on_host);
    }
    Some(on_host % RANGE_IDS).filter(|id| *id < DIRECT_IDS)
}

/// Returns the first ids of the ranges that this machine has and has not given out otherwise, in ascending order.
pub fn usable() -> Vec<u32> {
    let maps = ["/proc/self/uid_map", "/proc/self/gid_map"].map(read_or_empty);
    let accounts = ["/etc/passwd", "/etc/group"].map(read_or_empty).join("\n");
    let subordinate = ["/etc/subuid", "/etc/subgid"].map(read_or_empty).join("\n");
    usable_with(&maps, &accounts, &subordinate)
}

fn read_or_empty(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// `maps` say which ids exist: a machine that is a container itself has only some. The other two have ids that are taken.
fn usable_with(maps: &[String], accounts: &str, subordinate: &str) -> Vec<u32> {
    let maps: Vec<Vec<Range<u64>>> =
        maps.iter().map(|map| map.lines().filter_map(mapped_ids).collect()).collect();
    let mut taken: Vec<Range<u64>> = accounts.lines().filter_map(account_id).collect();
    taken.extend(subordinate.lines().filter_map(subordinate_ids));
    taken.retain(|ids| ids.end > IDS.start.into());

    let mut usable = Vec::new();
    for first in IDS.step_by(RANGE_IDS as usize) {
        let range = span(first.into(), RANGE_IDS.into());
        let exists = maps.iter().all(|map| is_within_one(&range, map));
        if exists && taken.iter().all(|ids| ids.end <= range.start || range.end <= ids.start) {
            usable.push(first);
        }
    }
    usable
}

fn is_within_one(range: &Range<u64>, map: &[Range<u64>]) -> bool {
    map.iter().any(|ids| ids.start <= range.start && range.end <= ids.end)
}

/// Parses a line of `uid_map` or `gid_map`: `FIRST OUTSIDE COUNT`.
fn mapped_ids(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split_whitespace();
    let first = parse_number(fields.next()?)?;
    let count = parse_number(fields.nth(1)?)?;
    Some(span(first, count))
}

/// Parses a line of `passwd` or `group`: `NAME:PASSWORD:ID:…`.
fn account_id(line: &str) -> Option<Range<u64>> {
    let id = parse_number(line.split(':').nth(2)?)?;
    Some(span(id, 1))
}

/// Parses a line of `subuid` or `subgid`: `NAME:FIRST:COUNT`.
fn subordinate_ids(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split(':');
    let first = parse_number(fields.nth(1)?)?;
    let count = parse_number(fields.next()?)?;
    Some(span(first, count))
}

fn parse_number(field: &str) -> Option<u64> {
    field.trim().parse().ok()
}

fn span(first: u64, count: u64) -> Range<u64> {
    first..first.saturating_add(count)
}

/// The paths in a directory; none if it does not exist.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        all => all?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn read_link(path: &Path) -> Option<u32> {
    let first = fs::read_link(path).ok()?.to_str()?.parse().ok()?;
    Some(first).filter(|first| IDS.contains(first) && first % RANGE_IDS == 0)
}

fn write_link(path: &Path, first: u32) -> io::Result<()> {
    if read_link(path) == Some(first) {
        return Ok(());
    }
    let _usually_missing = fs::remove_file(path);
    symlink(first.to_string(), path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::InstanceId;
    use std::{os::unix::process::CommandExt as _, process::Command};

    const TWO: [u32; 2] = [IDS.start, IDS.start + RANGE_IDS];

    /// Starts an instance on a host with two ranges. A new value each time stands for a restart of the host.
    fn hold(paths: &AgentPaths, env: u128, instance: u128) -> io::Result<u32> {
        let own = paths.instance(InstanceId::from_u128(instance));
        fs::create_dir_all(&own.dir)?;
        IdRanges::new(paths.clone()).hold_one_of(|| TWO.to_vec(), EnvId::from_u128(env), &own)
    }

    fn remove(paths: &AgentPaths, instance: u128) {
        fs::remove_dir_all(paths.instance(InstanceId::from_u128(instance)).dir).expect("removed");
    }

    #[test]
    fn range_stays_with_its_environment_and_passes_on_only_when_nothing_holds_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = AgentPaths::new(dir.path());
        let first = hold(&paths, 1, 10).expect("a range is free");
        remove(&paths, 10);
        let second = hold(&paths, 2, 20).expect("a range is free");
        assert_ne!(first, second, "an unused range comes before one that was given out");
        assert_eq!(hold(&paths, 1, 11).expect("it has one"), first);
        hold(&paths, 3, 30).expect_err("instances hold both");

        remove(&paths, 11);
        let mut stray =
            Command::new("sleep").arg("600").uid(first + 70).spawn().expect("the test runs as root");
        let refused = hold(&paths, 3, 30);
        stray.kill().and_then(|()| stray.wait()).expect("it ends");
        refused.expect_err("a process holds it");
        assert_eq!(hold(&paths, 3, 30).expect("nothing holds it"), first);
        hold(&paths, 1, 12).expect_err("its range has passed on");
    }

    #[test]
    fn ranges_avoid_accounts_subordinate_ids_and_ids_that_do_not_exist() {
        let at = |index: u32| IDS.start + index * RANGE_IDS;
        assert_eq!(usable_with(&["0 0 4294967295".into()], "", "").len(), 4864);
        assert!(usable_with(&["0 100000 65536".into()], "", "").is_empty());
        let map = format!("         0     100000 {}\n", at(5) + 9);
        let accounts = format!("root:x:0:0::/root:/bin/sh\nann:x:{}:100::/home/ann:/bin/sh\n", at(1) - 1);
        let subordinate = format!("ann:100000:65536\ncontainers:{}:{RANGE_IDS}\n", at(2) + 1);
        assert_eq!(usable_with(&[map], &accounts, &subordinate), [at(1), at(4)]);
    }
}
