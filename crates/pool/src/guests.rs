//! Images that the guest of a microVM may have written. A file system is not safe to parse, so the host never mounts,
//! checks or resizes one of them.
//!
//! The mark is the owner of the image. It is also what lets QEMU open it, so no guest writes an image without the mark,
//! and snapshots inherit it.

use crate::{
    error::{Context, Error},
    ext4::Superblock,
    layout::{Entry, Image},
    pool::Pool,
    sys,
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, fchown},
    path::Path,
};

/// The user of QEMU: `nobody`.
pub const GUEST_OWNER: u32 = 65534;

/// Whether the file of an image or of a snapshot has the mark. True also if that cannot be found out.
pub fn is_marked(image: &Path) -> bool {
    fs::metadata(image)
        .map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |found| found.uid() == GUEST_OWNER)
}

/// Marks an image that is being filled from the backup of a marked one.
pub fn mark(image: &File) -> io::Result<()> {
    fchown(image, Some(GUEST_OWNER), None)
}

impl Pool {
    /// Whether an image has the mark.
    pub fn is_marked(&self, image: impl Into<Image>) -> bool {
        is_marked(&self.image_path(image))
    }

    /// Unmounts an image and marks it durably, so that a guest can have it.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if a container still has it. [`Error::Damaged`] if errors are recorded in it.
    pub fn give_to_guest(&self, image: impl Into<Image>) -> Result<(), Error> {
        let image = image.into();
        let _lock = self.lock(image);
        let path = self.image_path(image);
        self.root_with(Entry::Ready(image))?;
        self.detach(image)?;
        Superblock::read(&path)?.check()?;
        let file = sys::open(&path)?;
        mark(&file).and_then(|()| file.sync_all()).context("mark", &path)
    }

    /// Removes the mark of a volume that no guest has, and grows it if its guests have not. Only an operator decides that.
    pub fn trust(&self, id: holdfast_types::VolumeId) -> Result<(), Error> {
        let lock = self.lock(id.into());
        let path = self.image_path(id);
        self.root_with(Entry::Ready(id.into()))?;
        let file = sys::open(&path)?;
        fchown(&file, Some(0), None).and_then(|()| file.sync_all()).context("unmark", &path)?;
        drop(lock);
        self.grow(id, holdfast_types::ByteSize::from_bytes(file.metadata().context("inspect", &path)?.len()))
    }
}

/// Fails for the file of a marked image.
pub(crate) fn refuse(image: &Path) -> Result<(), Error> {
    if is_marked(image) { Err(Error::WrittenByGuest) } else { Ok(()) }
}
