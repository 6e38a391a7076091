//! Receives the context of a build from a user's command line.

use crate::images::file_sync::{Entry, MESSAGE_BYTES_MAX, Order, Recipe, Update, digest_of_file};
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

fn stored(digest: &Digest, mode: u32) -> PathBuf {
    Path::new(STORE).join(format!("{}-{mode:o}", digest.hex()))
}

/// Makes the new folder `context`. Its user can run any program here, so the paths need no check.
pub(super) async fn receive(user: &mut TcpStream, context: &Path) -> io::Result<Recipe> {
    let Order { recipe, entries } = builds::receive(user, MESSAGE_BYTES_MAX).await?;
    [Path::new(STORE), context].into_iter().try_for_each(fs::create_dir_all)?;
    let mut asked = BTreeSet::new();
    let mut is_wanted = |path: PathBuf| !path.exists() && asked.insert(path);
    let wanted = (0..entries.len())
        .filter(|index| matches!(&entries[*index].1, Entry::File { mode, digest, .. } if is_wanted(stored(digest, *mode))));
    builds::send(user, &Update::Wanted(wanted.collect())).await?;
    let mut linked = BTreeSet::new();
    for (name, entry) in &entries {
        let path = context.join(name);
        match entry {
            Entry::Link(target) => symlink(target, path)?,
            Entry::Folder { mode } => {
                fs::create_dir(&path)?;
                fs::set_permissions(path, Permissions::from_mode(*mode))?;
            }
            Entry::File { mode, size, digest } => {
                let stored = stored(digest, *mode);
                let is_first = linked.insert(stored.clone());
                if asked.remove(&stored) {
                    tokio::io::copy(&mut user.take(*size), &mut tokio::fs::File::create_new(&path).await?)
                        .await?;
                    if digest_of_file(&path)? != *digest {
                        return Err(io::Error::other(format!(
                            "{} changed while it was sent",
                            name.display()
                        )));
                    }
                    fs::set_permissions(&path, Permissions::from_mode(*mode))?;
                    fs::hard_link(path, stored)?;
                } else if is_first {
                    fs::hard_link(stored, path)?;
                } else {
                    // Two files with one content must not become one file in the image.
                    fs::copy(stored, path)?;
                }
            }
        }
    }
    Ok(recipe)
}
