//! The content of a folder that fills an empty volume instead of the image's directory.

use super::volume_root::{Owner, copy_tree};
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
};

/// What a volume is filled with. The two kinds are never mixed, so that no file is written through a link.
#[derive(Clone)]
pub enum Seed {
    /// A directory that no process changes.
    Directory(PathBuf),
    /// Empty directories and files, with relative paths that have no `..`.
    Listed { directories: Vec<PathBuf>, files: Vec<SeedFile> },
}

/// A file of a [`Seed`].
#[derive(Clone)]
pub struct SeedFile {
    pub path: PathBuf,
    /// It may have secrets.
    pub content: String,
    pub is_executable: bool,
}

impl std::fmt::Debug for Seed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Seed")
    }
}

impl Seed {
    /// Leaves a volume empty.
    pub const EMPTY: Self = Self::Listed { directories: Vec::new(), files: Vec::new() };

    /// Writes the content into an empty directory that no instance sees. `owner` gets all of it, and may change it.
    ///
    /// # Errors
    /// The directory cannot be written, as when its volume is too small.
    pub fn write(&self, to: &Path, owner: Owner) -> io::Result<()> {
        match self {
            Self::Directory(from) => copy_tree(from, to)?,
            Self::Listed { directories, files } => {
                directories.iter().try_for_each(|path| fs::create_dir_all(to.join(path)))?;
                for file in files {
                    let path = to.join(&file.path);
                    fs::create_dir_all(path.parent().unwrap_or(to))?;
                    fs::write(&path, &file.content)?;
                    let mode = if file.is_executable { 0o755 } else { 0o644 };
                    fs::set_permissions(&path, Permissions::from_mode(mode))?;
                }
            }
        }
        give(to, owner)
    }
}

/// Gives a directory and all in it to an owner, with the usual modes. No link is followed.
fn give(top: &Path, owner: Owner) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        lchown(&path, Some(owner.uid), Some(owner.gid))?;
        if metadata.is_symlink() {
            continue;
        }
        let mode = if metadata.is_dir() || metadata.mode() & 0o100 != 0 { 0o755 } else { 0o644 };
        fs::set_permissions(&path, Permissions::from_mode(mode))?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}
