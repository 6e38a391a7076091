//! Finds the instances whose logs may have changed, so that silent instances cost nothing.
//!
//! The directory of each instance has an inotify watch that ends with its first event. So an instance that prints a lot
//! causes one event for each check, and not one for each line. An instance that cannot be watched is always due.

use holdfast_agent_host::paths::AgentPaths;
use holdfast_types::InstanceId;
use rustix::{
    fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    io::Errno,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::MaybeUninit,
    os::fd::OwnedFd,
    path::Path,
};

/// The room for the events of one read.
const EVENTS_BYTES: usize = 4096;

/// The watches of one agent.
pub(crate) struct Changes {
    paths: AgentPaths,
    /// `None` if the host has no inotify instance left.
    inotify: Option<OwnedFd>,
    /// The watch for new instances. While there is none, the instances have to be listed.
    parent: Option<i32>,
    watched: BTreeMap<i32, InstanceId>,
    due: BTreeSet<InstanceId>,
}

impl Changes {
    /// All instances are due at first.
    pub(crate) fn new(paths: AgentPaths) -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        Self { paths, inotify, parent: None, watched: BTreeMap::new(), due: BTreeSet::new() }
    }

    /// Reads the kernel's events, and returns whether any instance may be due. Does not block.
    pub(crate) fn poll(&mut self) -> bool {
        let Some(inotify) = &self.inotify else { return true };
        let mut buffer = [MaybeUninit::uninit(); EVENTS_BYTES];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        loop {
            match events.next() {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    self.parent.take_if(|watch| *watch == event.wd());
                    self.due.extend(self.watched.remove(&event.wd()));
                }
                Err(Errno::AGAIN) => return self.parent.is_none() || !self.due.is_empty(),
                // Events were lost.
                _ => {
                    self.parent = None;
                    self.watched.clear();
                    return true;
                }
            }
        }
    }

    /// Returns the instances that are due, and watches them from now on. Blocks.
    pub(crate) fn take(&mut self) -> BTreeSet<InstanceId> {
        let mut due = std::mem::take(&mut self.due);
        if self.parent.is_none() {
            let parent = self.watch(&self.paths.instances);
            if let Ok(all) = self.paths.on_disk() {
                let watched: BTreeSet<_> = self.watched.values().collect();
                due.extend(all.into_iter().filter(|id| !watched.contains(id)));
                self.parent = parent;
            }
        }
        for id in &due {
            match self.watch(&self.paths.instance(*id).dir) {
                Some(watch) => self.watched.extend([(watch, *id)]),
                // The next listing finds the instance, unless it is deleted.
                None => self.parent = None,
            }
        }
        due
    }

    /// Makes an instance due again, also if it prints nothing.
    pub(crate) fn repeat(&mut self, id: InstanceId) {
        self.due.insert(id);
    }

    fn watch(&self, dir: &Path) -> Option<i32> {
        let events = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_TO;
        inotify::add_watch(self.inotify.as_ref()?, dir, events | WatchFlags::ONESHOT).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn print(paths: &AgentPaths, number: u128) {
        let own = paths.instance(InstanceId::from_u128(number));
        fs::create_dir_all(own.dir).and_then(|()| fs::write(own.log, "line")).expect("written");
    }

    fn due(changes: &mut Changes) -> Vec<u128> {
        assert!(changes.poll());
        changes.take().into_iter().map(InstanceId::as_u128).collect()
    }

    #[test]
    fn only_new_and_printing_instances_are_checked() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = AgentPaths::new(dir.path());
        (0..50).for_each(|number| print(&paths, number));
        let mut changes = Changes::new(paths.clone());
        assert_eq!(due(&mut changes).len(), 50);
        for number in [7, 7, 50, 50] {
            assert!(!changes.poll());
            print(&paths, number);
            assert_eq!(due(&mut changes), [number]);
        }
    }

    #[test]
    fn all_instances_are_checked_without_inotify() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = AgentPaths::new(dir.path());
        print(&paths, 1);
        let mut changes = Changes { inotify: None, ..Changes::new(paths) };
        assert_eq!([due(&mut changes), due(&mut changes)], [[1], [1]]);
    }
}
