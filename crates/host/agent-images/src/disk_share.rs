//! An app's share of the disk for images. A layer counts for the app that has pulled it first, until it is evicted.

use crate::error::PullError;
use holdfast_agent_host::disk_pressure;
use holdfast_os::share;
use holdfast_types::ByteSize;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// How the disk of the image cache is used.
pub trait DiskUsage: Send + Sync {
    /// The size and the free space of the disk, if they can be read.
    fn space(&self) -> Option<disk_pressure::Space>;

    /// The bytes of cached content that count for an app, and the app's running pulls.
    fn usage_of(&self, app: &str) -> (u64, Vec<Arc<Room>>);
}

/// The disk space of one running pull.
pub struct Room {
    disk: Arc<dyn DiskUsage>,
    pub(crate) app: String,
    /// Free space that the pull leaves, so that the host still takes new instances.
    floor: u64,
    /// The size of its downloads. They count as still to come.
    downloads: AtomicU64,
    /// The size of the layer that it unpacks.
    unpacked: AtomicU64,
}

impl Room {
    pub(crate) fn new(disk: Arc<dyn DiskUsage>, app: &str) -> Self {
        // A host that is low on space already still pulls for instances that can run nowhere else.
        let floor = disk.space().filter(|space| space.free >= space.low()).map(disk_pressure::Space::low);
        let (downloads, unpacked) = Default::default();
        Self { disk, app: app.to_owned(), floor: floor.unwrap_or(0), downloads, unpacked }
    }

    /// Counts downloads before they start.
    pub(crate) fn reserve_download(&self, bytes: u64) -> Result<(), PullError> {
        self.downloads.store(bytes, Relaxed);
        self.check()
    }

    /// Counts the layer that is being unpacked; zero after it is installed.
    pub(crate) fn set_unpacked_bytes(&self, bytes: u64) {
        self.unpacked.store(bytes, Relaxed);
    }

    /// Fails if the app's layers and running pulls exceed its share.
    pub(crate) fn check(&self) -> Result<(), PullError> {
        let Some(space) = self.disk.space() else { return Ok(()) };
        let (mut held, rooms) = self.disk.usage_of(&self.app);
        let mut coming = 0_u64;
        for room in rooms {
            held += room.unpacked.load(Relaxed);
            coming = coming.saturating_add(room.downloads.load(Relaxed));
        }
        let limit = share(held, space.free.saturating_sub(self.floor));
        if held.saturating_add(coming) > limit {
            return Err(PullError::OverShare {
                app: self.app.clone(),
                limit: ByteSize::from_mib(limit >> 20),
            });
        }
        Ok(())
    }
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Room").field("app", &self.app).finish_non_exhaustive()
    }
}
