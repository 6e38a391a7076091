//! Detects that the host's disk is almost full. The limits for the start and the end of this state differ, so that it does
//! not change all the time.

use holdfast_types::{limits, plan::Reason};
use rustix::fs::StatVfs;
use std::path::Path;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

impl Space {
    /// With less free space than this, the host takes no new instances.
    pub fn low(self) -> u64 {
        limits::DISK_LOW_FREE_BYTES.bytes().min(self.total / 20)
    }
}

/// The space of the file system with this directory; `None` if it is unknown.
pub fn space(dir: &Path) -> Option<Space> {
    let StatVfs { f_bavail, f_blocks, f_frsize, .. } = rustix::fs::statvfs(dir).ok()?;
    Some(Space { free: f_bavail.saturating_mul(f_frsize), total: f_blocks.saturating_mul(f_frsize) })
}

/// The new state. On small file systems the limit is a twentieth of the size.
pub fn evaluate(before: Option<Reason>, space: Option<Space>) -> Option<Reason> {
    let space = space?;
    let limit = match before {
        None => space.low(),
        Some(_) => limits::DISK_RESUME_FREE_BYTES.bytes().min(space.total * 3 / 40),
    };
    (space.free < limit).then_some(Reason::DiskFull)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_starts_and_ends_at_different_limits() {
        let with = |free_mib: u64| Some(Space { free: free_mib << 20, total: 100 << 30 });
        assert_eq!(evaluate(None, with(600)), None);
        assert_eq!(evaluate(None, with(500)), Some(Reason::DiskFull));
        assert_eq!(evaluate(Some(Reason::DiskFull), with(600)), Some(Reason::DiskFull));
        assert_eq!(evaluate(Some(Reason::DiskFull), with(800)), None);
        let small = Some(Space { free: 4 << 20, total: 64 << 20 });
        assert_eq!(evaluate(None, small), None, "a small disk is not short for being small");
        assert_eq!(evaluate(None, None), None);
    }
}
