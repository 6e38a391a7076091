//! Unpacks one layer while it is downloaded.
//!
//! Whiteouts apply to the layers below, independent of their position in the archive. A layer is used only after its
//! hash was checked.
//!
//! Files, directories, symbolic and hard links and named pipes are created, with owner, mode and time. Devices are
//! skipped: the runtime creates those that instances may use. Extended attributes are skipped too: file capabilities
//! have no effect with no_new_privs, and attributes of overlay mounts would change the tree.

use crate::{
    decompress::{Budget, Stream},
    error::PullError,
    tar_entry::{Kind, Member, Members},
    tree::{self, Entry, IMAGE_PATH, Tree},
    whiteout::{self, Whiteout},
};
use holdfast_types::Digest;
use rustix::fs::{self, AtFlags, Mode, OFlags};
use std::{
    fs::File,
    io::{Read, Write},
};

/// Unpacks a layer and checks that the hash of its decompressed content is `diff_id`. Returns whether it hides all
/// layers below it.
pub fn layer(
    tree: Tree,
    packed: impl Read + Send + 'static,
    diff_id: &Digest,
    budget: &mut Budget,
) -> Result<bool, PullError> {
    let mut members = Members::new(Stream::new(packed, budget)?);
    while let Some(member) = members.next()? {
        members.budget().count_entry()?;
        members.budget().owner(member.attributes.uid);
        members.budget().owner(member.attributes.gid);
        unpack(&tree, &member, &mut members)?;
    }
    members.into_stream().finish(diff_id)?;
    tree.finish()
}

/// Applies one member of a layer's archive to the tree. A whiteout hides entries, and any other member is created.
fn unpack(tree: &Tree, member: &Member, members: &mut Members<'_>) -> Result<(), PullError> {
    let parts = tree::parts(&member.path)?;
    let parent = &parts[..parts.len().saturating_sub(1)];
    match whiteout::read(&parts)? {
        Whiteout::No => {}
        Whiteout::Ignored => return Ok(()),
        Whiteout::Opaque => return tree.hide_lower_entries(parent, members.budget()),
        Whiteout::Name(name) => return tree.remove(parent, name, members.budget()),
    }

    // An empty path names the root directory.
    if parts.is_empty() {
        return match member.kind {
            Kind::Directory => set_dir_attributes(tree.root(), c".", member),
            _ => Err(PullError::Image("it replaces its own root directory".into())),
        };
    }

    match member.kind {
        Kind::Directory => {
            let entry = tree.entry(&parts, members.budget())?;
            tree.directory(&entry)?;
            // Sizes are rounded up, so this counts one disk block.
            members.budget().count_disk_space(1);
            set_dir_attributes(&entry.dir, &entry.name, member)
        }
        Kind::File => create_file(tree, &tree.entry(&parts, members.budget())?, member, members),
        Kind::Symlink => create_symlink(tree, &tree.entry(&parts, members.budget())?, member),
        Kind::HardLink => create_hard_link(tree, &parts, member, members.budget()),
        Kind::Pipe => create_pipe(tree, &tree.entry(&parts, members.budget())?, member),
        Kind::Device => {
            tracing::debug!(path = %String::from_utf8_lossy(&member.path), "skipping a device in an image");
            Ok(())
        }
    }
}

fn set_dir_attributes(
    dir: impl rustix::fd::AsFd,
    name: &std::ffi::CStr,
    member: &Member,
) -> Result<(), PullError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    member.attributes.set(fs::openat(dir, name, flags, Mode::empty())?)
}

fn create_file(
    tree: &Tree,
    entry: &Entry,
    member: &Member,
    members: &mut Members<'_>,
) -> Result<(), PullError> {
    members.budget().announce(member.size)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle =
        tree.replace(entry, || fs::openat(&entry.dir, &entry.name, flags, Mode::RUSR | Mode::WUSR))?;
    let mut file = File::from(handle);
    members.budget().count_disk_space(member.size);
    loop {
        match members.take()? {
            bytes if bytes.is_empty() => break,
            bytes => file.write_all(&bytes)?,
        }
    }
    member.attributes.set(&file)
}

fn create_symlink(tree: &Tree, entry: &Entry, member: &Member) -> Result<(), PullError> {
    if member.link.is_empty() || member.link.len() >= IMAGE_PATH || member.link.contains(&0) {
        return Err(PullError::Image("it has a symbolic link with an invalid path".into()));
    }
    // The target need not be checked: links are resolved within the root, here and in the instance.
    tree.replace(entry, || fs::symlinkat(member.link.as_slice(), &entry.dir, &entry.name))?;
    member.attributes.set_owner(entry)
}

/// Creates a hard link. If its target is a symbolic link, that is linked itself.
fn create_hard_link(
    tree: &Tree,
    parts: &[&[u8]],
    member: &Member,
    budget: &mut Budget,
) -> Result<(), PullError> {
    let Some(target) = tree.file_entry(&tree::parts(&member.link)?, budget)? else {
        return Err(missing_target(member));
    };
    let entry = tree.entry(parts, budget)?;

    // Replacing an entry that already is the target would delete it.
    let target_inode = inode_of(&target).map_err(|_| missing_target(member))?;
    if inode_of(&entry) == Ok(target_inode) {
        return Ok(());
    }

    let result = tree
        .replace(&entry, || fs::linkat(&target.dir, &target.name, &entry.dir, &entry.name, AtFlags::empty()));
    match result {
        Err(PullError::Disk(error)) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(missing_target(member))
        }
        Err(PullError::Disk(error)) if error.kind() == std::io::ErrorKind::TooManyLinks => {
            Err(PullError::Image("one of its files has too many hard links".into()))
        }
        other => other,
    }
}

/// The device and the inode of an entry.
fn inode_of(entry: &Entry) -> rustix::io::Result<(u64, u64)> {
    let stat = fs::statat(&entry.dir, &entry.name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok((stat.st_dev, stat.st_ino))
}

fn missing_target(link: &Member) -> PullError {
    let target = tree::escaped(&link.link);
    PullError::Image(format!("it has a hard link to {target:?}, which is not a file in it"))
}

fn create_pipe(tree: &Tree, entry: &Entry, member: &Member) -> Result<(), PullError> {
    tree.replace(entry, || fs::mkfifoat(&entry.dir, &entry.name, Mode::RUSR | Mode::WUSR))?;
    member.attributes.set_pipe(entry)
}
