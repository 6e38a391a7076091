//! Receives the context of a build from a user's command line.

use crate::images::file_sync::{Entry, MESSAGE_BYTES_MAX, Order, Update, digest_of_file};
use holdfast_api::builds;
use holdfast_types::Digest;
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};
use tokio::{io::AsyncReadExt as _, net::TcpStream};

/// The files of earlier contexts. A context consists of hard links to them.
const STORE: &str = "/cache/files";

fn path_in_store(digest: &Digest, mode: u32) -> PathBuf {
    Path::new(STORE).join(format!("{}-{mode:o}", digest.hex()))
}

/// Receives a build context from the `user`, recreates it in the folder `context`, and returns the user's order.
///
/// Files from earlier builds are kept in a store, so only new content is transferred. The paths that the user sends are
/// not validated, because this user can run any program in the builder anyway.
pub(super) async fn receive(user: &mut TcpStream, context: &Path) -> io::Result<Order> {
    let order: Order = builds::receive(user, MESSAGE_BYTES_MAX).await?;
    fs::create_dir_all(STORE)?;
    fs::create_dir_all(context)?;

    // Content that the store lacks is requested once, even if several files have it.
    let mut requested = BTreeSet::new();
    let mut wanted_indices = Vec::new();
    for (index, (_, entry)) in order.entries.iter().enumerate() {
        let Entry::File { mode, digest, .. } = entry else { continue };
        let stored = path_in_store(digest, *mode);
        if stored.exists() {
            continue;
        }
        let is_first_request = requested.insert(stored);
        if is_first_request {
            wanted_indices.push(index);
        }
    }
    builds::send(user, &Update::Wanted(wanted_indices)).await?;

    let mut used_content = BTreeSet::new();
    for (name, entry) in &order.entries {
        let path = context.join(name);
        match entry {
            Entry::Link(target) => symlink(target, path)?,
            Entry::Folder { mode } => {
                fs::create_dir(&path)?;
                fs::set_permissions(path, Permissions::from_mode(*mode))?;
            }
            Entry::File { mode, size, digest } => {
                let stored = path_in_store(digest, *mode);
                let is_first_use = used_content.insert(stored.clone());
                let is_awaited = requested.remove(&stored);

                // The user sends the requested content in the order of the entries.
                if is_awaited {
                    download(user, *size, &path).await?;
                    if digest_of_file(&path)? != *digest {
                        let why = format!("{} changed while it was sent", name.display());
                        return Err(io::Error::other(why));
                    }
                    fs::set_permissions(&path, Permissions::from_mode(*mode))?;
                    fs::hard_link(path, stored)?;
                } else if is_first_use {
                    fs::hard_link(stored, path)?;
                } else {
                    // Another path of the context is already a hard link to this content. Copy it, so that the two
                    // paths stay separate files in the image.
                    fs::copy(stored, path)?;
                }
            }
        }
    }
    Ok(order)
}

/// Writes the next `size` bytes from the user into a new file.
async fn download(user: &mut TcpStream, size: u64, path: &Path) -> io::Result<()> {
    let mut file = tokio::fs::File::create_new(path).await?;
    tokio::io::copy(&mut user.take(size), &mut file).await?;
    Ok(())
}
