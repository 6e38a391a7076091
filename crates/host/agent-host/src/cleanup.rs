//! Removes mounts and directories. No link is followed, and what does not exist counts as removed.

use rustix::mount::UnmountFlags;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Unmounts everything at this path.
pub fn unmount(at: &Path) -> io::Result<()> {
    loop {
        match rustix::mount::unmount(at, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Unmounts and removes the mount points in a directory.
pub fn unmount_all_in(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        unmount(&path)?;
        fs::remove_dir(path)?;
    }
    Ok(())
}

/// Deletes directories on a thread for blocking work: an instance can leave millions of files, which must not delay the
/// lease. Continues if the caller is cancelled.
pub async fn remove_trees(dirs: Vec<PathBuf>) -> io::Result<()> {
    let work = tokio::task::spawn_blocking(move || dirs.iter().try_for_each(|dir| remove_tree(dir)));
    work.await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Deletes a directory if it exists. Does not follow links.
pub fn remove_tree(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn deleting_directories_does_not_block_tasks() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().expect("a runtime");
        let dir = tempfile::tempdir().expect("a directory");
        let tree = dir.path().join("scratch");
        fs::create_dir_all(tree.join("a/b")).expect("made");
        fs::write(tree.join("a/file"), "left").expect("written");
        runtime.block_on(async {
            // The only thread for blocking work is busy, so nothing can be deleted yet.
            let (release, held) = std::sync::mpsc::sync_channel::<()>(0);
            let busy = tokio::task::spawn_blocking(move || held.recv());
            let mut removal = std::pin::pin!(remove_trees(vec![tree.clone(), dir.path().join("none")]));
            assert!(removal.as_mut().now_or_never().is_none(), "it was removed by the task itself");
            assert!(tree.exists());
            release.send(()).expect("it waits");
            removal.await.expect("removed");
            assert!(!tree.exists());
            busy.await.expect("no panic").expect("released");
        });
    }
}
