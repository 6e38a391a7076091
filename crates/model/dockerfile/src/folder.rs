//! The folder of a project. The caller reads the files, so that neither this crate nor its pure users do I/O.

use std::io;

/// The largest file that is read.
pub const FILE_BYTES: usize = 1 << 20;
/// The largest lock file that is read.
pub const LARGE_FILE_BYTES: usize = 16 << 20;

/// The folder of a project, and the variables of the user's shell. It decides what needs the user's consent.
pub trait Folder {
    /// What is at a path relative to the folder. A path outside the folder begins with `..`, `/` or `~`.
    ///
    /// # Errors
    /// Why it cannot be read: it is no regular file, or has more than [`FILE_BYTES`].
    fn read(&self, path: &str) -> Result<Entry, ReadError>;

    /// Reads a file that may have up to [`LARGE_FILE_BYTES`], such as a lock file.
    ///
    /// # Errors
    /// As for [`Self::read`].
    fn read_large(&self, path: &str) -> Result<Entry, ReadError> {
        self.read(path)
    }

    /// The value of a variable of the shell.
    fn variable(&self, name: &str) -> Option<String>;

    /// Whether it is a commit. That lacks the files of variables, and its variables are those of its environment.
    fn is_commit(&self) -> bool {
        false
    }

    /// Whether a path can be read without asking the user. A link may lead out of the folder.
    fn is_allowed(&self, _path: &str) -> bool {
        true
    }

    /// The directories above the folder that are in its repository and have a `package.json`, with the nearest first.
    /// Listing them needs no consent, but reading their files does.
    fn parents(&self) -> Vec<Parent> {
        Vec::new()
    }
}

/// A directory above a [`Folder`], which may be the root of a workspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Its path relative to the folder, as in `../..`.
    pub path: String,
    /// The path of the folder relative to it, as in `apps/web`.
    pub path_of_folder: String,
}

/// What is at a path.
#[derive(Clone, Debug)]
pub enum Entry {
    /// Nothing.
    Missing,
    /// A regular file.
    File {
        bytes: Vec<u8>,
        /// Whether it can be run.
        is_executable: bool,
    },
    /// A directory, with its names in order.
    Directory(Vec<String>),
}

/// A [`Folder`] cannot read a path. The message does not name the path.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system refuses, or the path is no regular file, or the file is too large.
    #[error("{0}")]
    Io(io::Error),
    /// The user has no permission to list a directory.
    #[error("{0}; if it is the data of a local database, mount a named volume instead")]
    ForbiddenDirectory(io::Error),
    /// The project is pasted text, which has no files.
    #[error("pasted text reads no files; {advice}")]
    Pasted { advice: &'static str },
}

/// A path of a file as one relative to the folder. A path outside the folder begins with `..`, `/` or `~`.
pub fn resolve(directory: &str, path: &str) -> String {
    let is_whole = directory.is_empty() || path.starts_with('/') || path == "~" || path.starts_with("~/");
    let whole = if is_whole { path.to_owned() } else { format!("{directory}/{path}") };
    let mut parts: Vec<&str> = Vec::new();
    for part in whole.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && parts.last().is_some_and(|last| !matches!(*last, ".." | "~")) {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    if whole.starts_with('/') {
        format!("/{}", parts.join("/"))
    } else if parts.is_empty() {
        ".".to_owned()
    } else {
        parts.join("/")
    }
}
