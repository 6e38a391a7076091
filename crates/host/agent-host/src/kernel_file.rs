//! Reads the small files of `/proc` and `/sys`.

use std::{fs::File, io::Read as _, path::Path};

/// Most of these files are shorter than this.
const USUAL_BYTES: usize = 4096;

/// The text of a file; empty if it cannot be read. These files claim to have no length, so `fs::read_to_string` would
/// read them in many small pieces.
pub fn read(path: impl AsRef<Path>) -> String {
    let mut text = String::with_capacity(USUAL_BYTES);
    // Through `take`, the file is not asked for its length and position.
    let read = File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    read.map(|_| text).unwrap_or_default()
}
