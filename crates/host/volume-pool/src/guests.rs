//! Images that the guest of a microVM may have written. A file system is not safe to parse, so the host never mounts,
//! checks or resizes one of them.
//! They are known by [`crate::guest_mark`].

use crate::{
    error::{Context, Error},
    ext4::Superblock,
    guest_mark::{is_marked, mark},
    layout::{Entry, Image},
    pool::Pool,
    sys,
};
use std::os::unix::fs::fchown;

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
        self.root_containing(Entry::Ready(image))?;
        if let Image::Volume(id) = image {
            self.merge_wal(id)?;
        }
        self.detach(image)?;
        Superblock::read(&path)?.check()?;
        let file = sys::open(&path)?;
        mark(&file).and_then(|()| file.sync_all()).context("mark", &path)
    }

    /// Removes the mark of a volume that no guest has, and grows it if its guests have not. Only an operator decides that.
    pub fn trust(&self, id: holdfast_types::VolumeId) -> Result<(), Error> {
        let lock = self.lock(id.into());
        let path = self.image_path(id);
        self.root_containing(Entry::Ready(id.into()))?;
        let file = sys::open(&path)?;
        fchown(&file, Some(0), None).and_then(|()| file.sync_all()).context("unmark", &path)?;
        drop(lock);
        self.grow(id, holdfast_types::ByteSize::from_bytes(file.metadata().context("inspect", &path)?.len()))
    }
}
