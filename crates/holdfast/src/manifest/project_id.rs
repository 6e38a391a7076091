//! Tells one project from another: by its Git remote, so that all clones are one project, or else by its path.

use crate::files;
use holdfast_types::{Digest, project::ProjectId};
use sha2::{Digest as _, Sha256};
use std::path::Path;

/// The largest file of Git that is read.
const GIT_FILE_BYTES: u64 = 1 << 20;

/// The project in a folder; none if the folder does not exist.
pub fn of_folder(folder: &Path) -> Option<ProjectId> {
    let folder = folder.canonicalize().ok()?;
    let repository = repository(&folder).map(|name| hash(&name));
    Some(ProjectId { repository, folder: hash(&folder.to_string_lossy()) })
}

fn hash(text: &str) -> Digest {
    Digest::from_sha256(Sha256::digest(text.as_bytes()).into())
}

/// The remote of the repository around a folder, followed by the folder's path in the repository.
fn repository(folder: &Path) -> Option<String> {
    let root = folder.ancestors().find(|root| root.join(".git").exists())?;
    let git = root.join(".git");
    let config = read(&git.join("config")).or_else(|| {
        // In a worktree, `.git` is a file that names `worktrees/NAME` in the repository.
        let link = read(&git)?;
        let own = root.join(link.strip_prefix("gitdir:")?.trim());
        read(&own.join("config")).or_else(|| read(&own.join("../../config")))
    })?;
    Some(format!("{}\n{}", origin(&config)?, folder.strip_prefix(root).ok()?.display()))
}

/// The text of a regular file. A pipe or a device might never end.
fn read(path: &Path) -> Option<String> {
    if path.is_file() { files::read_text(path, GIT_FILE_BYTES).ok() } else { None }
}

/// The [`remote_name`] of the remote `origin`.
fn origin(config: &str) -> Option<String> {
    let lines = config.lines().map(str::trim).skip_while(|line| *line != "[remote \"origin\"]").skip(1);
    let mut keys = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    remote_name(keys.find(|(key, _)| key.trim() == "url")?.1.trim())
}

/// Whether a folder is in a clone of the repository with this URL.
pub fn is_clone(folder: &Path, url: &str) -> bool {
    let own = folder.canonicalize().ok().and_then(|folder| repository(&folder));
    own.is_some_and(|own| own.lines().next() == remote_name(url).as_deref())
}

/// The host and the path of a URL. They are the same by SSH and by HTTPS, and have no credentials.
pub fn remote_name(url: &str) -> Option<String> {
    let (authority, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/')?,
        None => url.split_once(':').unwrap_or(("", url)),
    };
    let host = authority.rsplit('@').next()?.split(':').next()?;
    Some(format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// The project in `web` of a new clone with this remote.
    fn clone_of(url: &str) -> ProjectId {
        let dir = tempfile::tempdir().expect("a directory");
        for name in [".git", "web"] {
            fs::create_dir(dir.path().join(name)).expect("created");
        }
        let config = format!("[core]\n\tbare = false\n[remote \"origin\"]\n\turl = {url}\n");
        fs::write(dir.path().join(".git/config"), config).expect("written");
        of_folder(&dir.path().join("web")).expect("it exists")
    }

    #[test]
    fn clones_are_one_project_and_other_repositories_are_not() {
        let laptop = clone_of("git@git.example:acme/shop.git");
        assert!(laptop.is_same(&clone_of("https://ci:token@git.example/acme/shop")));
        assert!(laptop.is_same(&clone_of("ssh://git@git.example:2222/acme/shop.git")));
        assert!(!laptop.is_same(&clone_of("git@git.example:acme/blog.git")));
    }
}
