//! What the command line and a builder say to each other. The builder keeps files by their content, and gets only new ones.
//!
//! The command line sends an [`Order`]. The builder answers with [`Update::Wanted`], and gets the bytes of those files.
//! All further messages are the builder's.

use crate::manifest::Build;
use digest_io::IoWrapper;
use holdfast_types::Digest;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// The largest message, which is enough for [`ENTRIES_MAX`] files.
pub(super) const MESSAGE_BYTES_MAX: u32 = 48 << 20;
/// The most files, links and folders in a context.
const ENTRIES_MAX: usize = 150_000;
/// The largest context, and the largest checkout of a repository.
pub(super) const CONTEXT_BYTES_MAX: u64 = 2 << 30;

/// How an image is built, without its context.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Recipe {
    pub(super) build: Build,
    /// The text of the Dockerfile.
    pub(super) dockerfile: String,
    /// The text of the ignore file that replaces the context's own.
    pub(super) ignore_file: Option<String>,
}

/// A build with its context. A folder comes before what is in it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) recipe: Recipe,
    pub(super) entries: Vec<(PathBuf, Entry)>,
    /// Whether the command line knows [`Update::Note`]. That of version 1.0 does not.
    #[serde(default)]
    pub(super) reads_notes: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    Folder { mode: u32 },
    File { mode: u32, size: u64, digest: Digest },
    Link(PathBuf),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Update {
    /// The indices of the entries whose content the builder lacks.
    Wanted(Vec<usize>),
    /// A line of Buildah's output.
    Line(String),
    /// What the user should read even if the build succeeds.
    Note(String),
    /// The cluster has the image with this digest.
    Built(Digest),
}

pub(super) fn digest_of_file(path: &Path) -> io::Result<Digest> {
    let mut hash = IoWrapper(Sha256::new());
    io::copy(&mut File::open(path)?, &mut hash)?;
    Ok(Digest::from_sha256(hash.0.finalize().into()))
}

/// Lists all files, links and folders below the directory `context`. The returned paths are relative to `context`.
pub(super) fn list(context: &Path) -> io::Result<Vec<(PathBuf, Entry)>> {
    let mut entries = Vec::new();
    let mut total_bytes = 0;

    let mut pending_folders = vec![PathBuf::new()];
    while let Some(folder) = pending_folders.pop() {
        for child in fs::read_dir(context.join(&folder))? {
            let child = child?;
            let path = folder.join(child.file_name());
            // `DirEntry::metadata` does not follow links.
            let metadata = child.metadata()?;

            total_bytes += metadata.len();
            if entries.len() >= ENTRIES_MAX || total_bytes > CONTEXT_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "it has more than {ENTRIES_MAX} files or {} GiB",
                    CONTEXT_BYTES_MAX >> 30
                )));
            }
            if path.to_str().is_none() {
                return Err(io::Error::other(format!("the name {} is not UTF-8", path.display())));
            }

            let mode = metadata.permissions().mode() & 0o777;
            let entry = if metadata.is_dir() {
                pending_folders.push(path.clone());
                Entry::Folder { mode }
            } else if metadata.is_symlink() {
                Entry::Link(fs::read_link(child.path())?)
            } else {
                Entry::File { mode, size: metadata.len(), digest: digest_of_file(&child.path())? }
            };
            entries.push((path, entry));
        }
    }
    Ok(entries)
}
