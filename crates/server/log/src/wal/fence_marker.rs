//! The fence marker: a fenced node does not lead until another node has opened a later epoch.
//!
//! The marker is stored in the log directory, so it survives restarts and can be set while the node is
//! stopped. A fenced node still follows and votes.
//!
//! The fence ends with an epoch of another node in a term later than any this node knew when it was fenced.
//! The epoch number alone is not enough, because a lagging node may learn of an older epoch afterwards.

use super::preallocated_file::{Content, PreallocatedFile};
use holdfast_os::{Disk, DiskError};
use holdfast_types::{Epoch, NodeId, Term};
use std::path::Path;

pub(super) const FENCE: &str = "fence";
const MAGIC: &[u8; 8] = b"HFFENC\0\x01";
/// Whether the node is fenced, the epoch, and the term.
const BYTES: usize = 1 + 8 + 8;

/// The fence of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fence {
    /// The epoch that was current when the node was fenced.
    pub epoch: Epoch,
    /// The last term known at that time; zero if the marker is damaged.
    pub term: Term,
}

impl Fence {
    /// Whether the fence ends with an epoch that `opener` opened in this term.
    pub(super) fn ends_with(&self, own: NodeId, epoch: Epoch, opener: NodeId, term: Term) -> bool {
        opener != own && epoch > self.epoch && term > self.term
    }
}

/// The file of the marker.
pub(super) fn file(dir: &Path) -> PreallocatedFile {
    PreallocatedFile::new(&dir.join(FENCE), MAGIC, BYTES)
}

/// Sets or removes the fence.
pub(super) fn save(
    disk: &dyn Disk,
    file: &mut PreallocatedFile,
    fence: Option<Fence>,
) -> Result<(), DiskError> {
    let mut body = [0; BYTES];
    if let Some(Fence { epoch, term }) = fence {
        body[0] = 1;
        body[1..9].copy_from_slice(&epoch.get().to_le_bytes());
        body[9..].copy_from_slice(&term.get().to_le_bytes());
    }
    file.store(disk, &body)
}

/// Loads the fence. A damaged marker counts as a fence in the current epoch.
pub(super) fn load(disk: &dyn Disk, file: &PreallocatedFile, now: Epoch) -> Result<Option<Fence>, DiskError> {
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
    let fenced_in = |epoch, term| Some(Fence { epoch, term: Term::new(term) });
    Ok(match file.load(disk)? {
        Content::Missing => None,
        Content::Stored(body) if body.len() == BYTES && body[0] == 0 => None,
        Content::Stored(body) if body.len() == BYTES => {
            fenced_in(Epoch::new(number(&body[1..9])), number(&body[9..]))
        }
        Content::Stored(_) => fenced_in(now, 0),
        Content::Damaged => {
            tracing::warn!(file = %file.path().display(), "damaged fence marker; this node stays fenced");
            fenced_in(now, 0)
        }
    })
}

/// Sees to it that the marker is durable and has a place in which it needs no space.
pub(super) fn settle(
    disk: &dyn Disk,
    file: &mut PreallocatedFile,
    fence: Option<Fence>,
) -> Result<(), DiskError> {
    match file.load(disk)? {
        Content::Stored(_) => file.settle(disk),
        Content::Missing | Content::Damaged => save(disk, file, fence),
    }
}
