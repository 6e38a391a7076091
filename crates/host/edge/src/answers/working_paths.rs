//! Which paths of a route have worked lately. Only their hashes are kept, in tables of a fixed size.

use std::hash::{DefaultHasher, Hasher};

/// The slots for paths that have worked. A path replaces the one that has its slot.
const WORKING_SLOTS: usize = 512;
/// The slots for paths that have worked and fail now. Other paths that work do not replace these.
const BROKEN_SLOTS: usize = 64;
/// How long a path is remembered after its last success, or after its last failure if it had worked before.
const MEMORY_SECONDS: u32 = 3600;

/// The hash of a request's method and path, without its query.
#[derive(Clone, Copy, Debug)]
pub struct PathHash(u64);

impl PathHash {
    pub fn of(method: &str, path: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(method.as_bytes());
        hasher.write(path.as_bytes());
        Self(hasher.finish())
    }

    const fn index(self, slots: usize) -> usize {
        self.0 as usize % slots
    }

    const fn fingerprint(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

#[derive(Debug, Default)]
pub struct WorkingPaths {
    working: Table<WORKING_SLOTS>,
    broken: Table<BROKEN_SLOTS>,
}

impl WorkingPaths {
    pub fn record_success(&mut self, path: PathHash, now_ms: u64) {
        self.working.insert(path, now_ms);
    }

    /// Returns whether the path has worked lately.
    pub fn record_failure(&mut self, path: PathHash, now_ms: u64) -> bool {
        let has_worked = self.working.contains(path, now_ms) || self.broken.contains(path, now_ms);
        if has_worked {
            self.broken.insert(path, now_ms);
        }
        has_worked
    }
}

/// A direct-mapped cache, which takes no memory until it is used.
#[derive(Debug, Default)]
struct Table<const SLOTS: usize>(Vec<Slot>);

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    fingerprint: u32,
    expiry_seconds: u32,
}

impl<const SLOTS: usize> Table<SLOTS> {
    fn insert(&mut self, path: PathHash, now_ms: u64) {
        self.0.resize(SLOTS, Slot::default());
        let expiry_seconds = (now_ms / 1000) as u32 + MEMORY_SECONDS;
        self.0[path.index(SLOTS)] = Slot { fingerprint: path.fingerprint(), expiry_seconds };
    }

    fn contains(&self, path: PathHash, now_ms: u64) -> bool {
        let Some(slot) = self.0.get(path.index(SLOTS)) else { return false };
        slot.fingerprint == path.fingerprint() && now_ms / 1000 < u64::from(slot.expiry_seconds)
    }
}
