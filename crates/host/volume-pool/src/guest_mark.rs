//! The mark of an image that the guest of a microVM may have written.
//!
//! The mark is the owner of the image. It is also what lets QEMU open it, so no guest writes an image without the mark,
//! and snapshots inherit it.

use crate::error::Error;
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
    match fs::metadata(image) {
        Ok(metadata) => metadata.uid() == GUEST_OWNER,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Marks an image that is being filled from the backup of a marked one.
pub fn mark(image: &File) -> io::Result<()> {
    fchown(image, Some(GUEST_OWNER), None)
}

/// Fails for the file of a marked image.
pub(crate) fn refuse(image: &Path) -> Result<(), Error> {
    if is_marked(image) { Err(Error::WrittenByGuest) } else { Ok(()) }
}
