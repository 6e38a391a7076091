//! Whiteouts: files with which a layer deletes content of the layers below it. `.wh.NAME` deletes one entry, and
//! `.wh..wh..opq` all entries of a directory.

use crate::error::PullError;

/// The whiteout that a path of an archive means.
#[derive(Debug, PartialEq, Eq)]
pub enum Whiteout<'a> {
    /// The file is not a whiteout.
    No,
    /// Deletes the entry with this name.
    Name(&'a [u8]),
    /// Deletes all entries of the directory in lower layers.
    Opaque,
    /// Metadata of AUFS, without a meaning here.
    Ignored,
}

const PREFIX: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
const METADATA: &[u8] = b".wh..wh.";

/// Reads the whiteout in a path.
pub fn read<'a>(parts: &[&'a [u8]]) -> Result<Whiteout<'a>, PullError> {
    let Some((last, dirs)) = parts.split_last() else { return Ok(Whiteout::No) };
    if *last == OPAQUE {
        return Ok(Whiteout::Opaque);
    }
    if last.starts_with(METADATA) || dirs.iter().any(|part| part.starts_with(METADATA)) {
        return Ok(Whiteout::Ignored);
    }
    match last.strip_prefix(PREFIX) {
        None => Ok(Whiteout::No),
        Some(b"" | b"." | b"..") => Err(PullError::Image("it has an invalid whiteout entry".into())),
        Some(name) => Ok(Whiteout::Name(name)),
    }
}
