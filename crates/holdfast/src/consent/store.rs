//! The consent that a user has given, by project, in one file beside the saved contexts.
//!
//! Consent belongs to one checkout and not to its path. Another repository that is later cloned to the same path has a
//! different fingerprint, and starts with nothing.

use super::Thing;
use crate::files;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

/// The version of the file's format.
const FORMAT: u32 = 1;
/// The largest configuration of Git that is searched for the repository's origin.
const GIT_CONFIG_BYTES: u64 = 1 << 20;

/// The file with the remembered consent.
#[derive(Clone, Debug)]
pub struct ConsentFile {
    path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    /// By the real path of the project's folder.
    projects: BTreeMap<PathBuf, Remembered>,
}

#[derive(Serialize, Deserialize)]
struct Remembered {
    fingerprint: String,
    things: BTreeSet<Thing>,
}

impl ConsentFile {
    /// The store in the directory of this file of saved contexts.
    pub fn beside(contexts: &Path) -> Self {
        Self { path: contexts.with_file_name("consent.json") }
    }

    /// What is allowed for the project with this real path.
    pub fn load(&self, folder: &Path) -> BTreeSet<Thing> {
        let remembered = self.read().remove(folder);
        remembered.filter(|it| it.is_of(folder)).map(|it| it.things).unwrap_or_default()
    }

    /// What is allowed for each project that still exists.
    pub fn all(&self) -> BTreeMap<PathBuf, BTreeSet<Thing>> {
        let current = self.read().into_iter().filter(|(folder, remembered)| remembered.is_of(folder));
        current.map(|(folder, remembered)| (folder, remembered.things)).collect()
    }

    /// Replaces what is allowed for a project, and forgets the projects that no longer exist.
    ///
    /// # Errors
    /// The folder cannot be examined, a path is not UTF-8, or the file cannot be written.
    pub fn save(&self, folder: &Path, things: BTreeSet<Thing>) -> io::Result<()> {
        let mut projects = self.read();
        projects.insert(folder.to_owned(), Remembered { fingerprint: fingerprint(folder)?, things });
        projects.retain(|folder, remembered| !remembered.things.is_empty() && remembered.is_of(folder));
        let text = serde_json::to_string_pretty(&Content { format: FORMAT, projects })?;
        files::replace_private(&self.path, &text)
    }

    /// A file that is missing or damaged allows nothing, so the user is asked again.
    fn read(&self) -> BTreeMap<PathBuf, Remembered> {
        let content =
            fs::read(&self.path).ok().and_then(|bytes| serde_json::from_slice::<Content>(&bytes).ok());
        content.filter(|content| content.format == FORMAT).map(|content| content.projects).unwrap_or_default()
    }
}

impl Remembered {
    fn is_of(&self, folder: &Path) -> bool {
        fingerprint(folder).is_ok_and(|now| now == self.fingerprint)
    }
}

/// A digest of the identity of the folder, of the `.git` that it belongs to, and of the URL that was cloned.
fn fingerprint(folder: &Path) -> io::Result<String> {
    let mut parts = vec![identity(folder)?];
    if let Some(git) = folder.ancestors().map(|above| above.join(".git")).find(|git| git.exists()) {
        // A worktree has a file in place of the directory, and Git may write that file again.
        parts.push(if git.is_dir() { identity(&git)? } else { text_of(&git) });
        let config = text_of(&git.join("config"));
        parts.extend(config.lines().map(str::trim).find(|line| line.starts_with("url")).map(str::to_owned));
    }
    Ok(holdfast_oci::digest_of(parts.join("\n").as_bytes()).hex().to_owned())
}

/// File systems use the number of a deleted inode again, so the time of its creation counts too where they record it.
fn identity(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}

/// The text of a regular file, or else nothing.
fn text_of(path: &Path) -> String {
    if path.is_file() { files::read_text(path, GIT_CONFIG_BYTES).unwrap_or_default() } else { String::new() }
}
