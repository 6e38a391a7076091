//! Volumes that hold data which an app has first written into its layer. The app finds the data where it was.
//!
//! Such a volume has only what the app has made, and code comes from each new image:
//! - Single files are in a volume at a hidden path, and links in the layer lead there. SQLite resolves the link, and keeps its
//!   side files beside the target.
//! - A directory is the volume itself. Each file that the image has there is mounted over a placeholder, for one instance
//!   alone. So two releases share the uploads, and each has its own code.

use super::{
    Layer, Version,
    folder::{DEPTH_MAX, Folder},
    is_unchanged_copy, kinds,
};
use crate::shared::volume_root::Owner;
use rustix::{
    fs::{AtFlags, FlockOperation, Mode, OFlags, XattrFlags},
    mount::{MoveMountFlags, OpenTreeFlags},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File, FileTimes, Metadata},
    io,
    os::unix::fs::{MetadataExt, fchown, lchown, symlink},
    path::{Path, PathBuf},
};

/// An attribute of the volume's directory: the layers of earlier instances have been copied into it.
const FILLED: &str = "trusted.holdfast.filled";
/// The name of a file until it is whole.
const PARTIAL: &str = ".holdfast-copy";
const BYTECODE: &str = "__pycache__";
/// A directory of the image with more entries than this is mounted whole.
const SPLIT_ENTRIES_MAX: usize = 256;
/// The most mounts of one volume. Each makes every start on the host a little slower.
const MOUNTS_MAX: usize = 2048;

/// The data that a volume holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopted {
    /// The absolute path of its directory.
    pub dir: PathBuf,
    /// The names of its files; none if it is the whole directory.
    pub files: BTreeSet<String>,
    /// Whether the files of the image show through. Otherwise the volume began with a copy of them, as Docker's does.
    pub shows_image: bool,
}

/// A copy from layers into a volume.
pub struct Transfer<'a> {
    pub adopted: &'a Adopted,
    /// The directory of the volume.
    pub volume: &'a Folder,
    /// The root of the image that is about to run, or has run.
    pub image: &'a Folder,
    /// The id that a container sees for an id in a layer.
    pub id_inside: &'a dyn Fn(u32) -> u32,
}

/// What becomes of the files that are copied out of a layer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Originals {
    Keep,
    Remove,
}

impl Transfer<'_> {
    /// Fills the volume from the layers of instances that have stopped, unless that was done. It is durable afterwards.
    pub fn fill(&self, layers: &[Layer]) -> io::Result<()> {
        if layers.is_empty() {
            return Ok(());
        }

        let _lock = self.lock()?;
        if rustix::fs::fgetxattr(self.volume, FILLED, &mut [0_u8; 0][..]).is_ok() {
            return Ok(());
        }

        // Of two files with one name, that of the oldest instance stays.
        for layer in layers.iter().rev() {
            self.copy_layer(layer, Originals::Keep)?;
        }
        rustix::fs::syncfs(self.volume)?;
        rustix::fs::fsetxattr(self.volume, FILLED, &[], XattrFlags::empty())?;
        self.volume.file().sync_all()
    }

    /// Moves the data into the volume that has landed in the instance's own layer: a file that was renamed over its link, or
    /// written among the files of the image. Its program must not be running.
    pub fn collect(&self, own: &Layer) -> io::Result<()> {
        let _lock = self.lock()?;
        self.copy_layer(own, Originals::Remove)
    }

    /// Copies the single files that a running program has renamed over their links, so that backups have them.
    pub fn mirror(&self, own: &Layer) -> io::Result<()> {
        let Some(files) = own.files(Version::Last)? else { return Ok(()) };
        let Some(from) = files.below(&self.adopted.dir)? else { return Ok(()) };

        for name in &self.adopted.files {
            let Some(file) = from.inspect(name).filter(Metadata::is_file) else { continue };
            let _lock = self.lock()?;
            if self.volume.inspect(name).and_then(|copy| copy.modified().ok()) < file.modified().ok() {
                self.copy_with_side_files(&from, name, &mut Vec::new())?;
            }
        }
        Ok(())
    }

    /// Keeps other copies into the volume waiting, such as those of the instances that share it.
    fn lock(&self) -> io::Result<Folder> {
        let lock = Folder::open(&self.volume.at(""))?;
        rustix::fs::flock(&lock, FlockOperation::LockExclusive)?;
        Ok(lock)
    }

    fn copy_layer(&self, layer: &Layer, originals: Originals) -> io::Result<()> {
        let Some(files) = layer.files(Version::Last)? else { return Ok(()) };
        let Some(from) = files.below(&self.adopted.dir)? else { return Ok(()) };

        let mut copied = Vec::new();
        if self.adopted.files.is_empty() {
            let image = if self.adopted.shows_image { self.image.below(&self.adopted.dir)? } else { None };
            self.copy_tree(&from, self.volume, image.as_ref(), Path::new(""), &mut copied)?;
        }
        for name in &self.adopted.files {
            self.copy_with_side_files(&from, name, &mut copied)?;
        }
        if copied.is_empty() {
            return Ok(());
        }

        if originals == Originals::Keep {
            // An entry point that runs as root may have left the writing to another user.
            let model = if self.adopted.files.is_empty() {
                from.file().metadata().ok()
            } else {
                from.inspect(&copied[0])
            };
            if let Some(model) = model.filter(|model| (self.id_inside)(model.uid()) != 0) {
                self.give_owner(self.volume.file(), &model)?;
            }
            if self.adopted.files.is_empty() {
                self.volume.file().set_permissions(from.file().metadata()?.permissions())?;
            }
            return Ok(());
        }

        rustix::fs::syncfs(self.volume)?;
        for path in copied {
            if let Some(parent) = from.below(path.parent().unwrap_or(&path))? {
                parent.remove(path.file_name().unwrap_or_default())?;
            }
        }
        Ok(rustix::fs::syncfs(&from)?)
    }

    /// Copies a database file with its side files, if the layer has it and not a link to it.
    fn copy_with_side_files(&self, from: &Folder, name: &str, copied: &mut Vec<PathBuf>) -> io::Result<()> {
        if !from.inspect(name).is_some_and(|file| file.is_file()) {
            return Ok(());
        }

        // The side files of the file that is replaced would damage the new one.
        let sides = kinds::SIDE_SUFFIXES.map(|suffix| format!("{name}{suffix}"));
        for side in &sides {
            self.volume.remove(side)?;
        }
        for name in std::iter::once(name).chain(sides.iter().map(String::as_str)) {
            if from.inspect(name).is_some_and(|file| file.is_file()) {
                self.copy_file(from, self.volume, name.as_ref())?;
                copied.push(name.into());
            }
        }
        Ok(())
    }

    /// Copies what the app has made of a directory, and adds the paths of the files to `copied`. `image` is the same directory
    /// in the image, if that shows through. `path` is relative to the volume.
    fn copy_tree(
        &self,
        from: &Folder,
        to: &Folder,
        image: Option<&Folder>,
        path: &Path,
        copied: &mut Vec<PathBuf>,
    ) -> io::Result<()> {
        if path.components().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("its directories are nested more than {DEPTH_MAX} deep")));
        }
        let is_beside_code = image.is_some_and(has_code);

        for entry in from.entries()? {
            let name = entry.file_name();
            let text = name.to_string_lossy();
            let metadata = entry.metadata()?;

            if let Some(dir) = from.below(&name)? {
                if is_beside_code && kinds::is_temporary_dir(&text) {
                    continue;
                }
                let (target, is_new) = to.make(&name)?;
                if is_new || !self.adopted.shows_image {
                    self.give_owner(target.file(), &metadata)?;
                    target.file().set_permissions(metadata.permissions())?;
                }
                let image_dir = image.map_or(Ok(None), |image| image.below(&name))?;
                self.copy_tree(&dir, &target, image_dir.as_ref(), &path.join(&name), copied)?;
            } else if metadata.is_symlink() {
                to.remove(&name)?;
                symlink(fs::read_link(from.at(&name))?, to.at(&name))?;
                lchown(
                    to.at(&name),
                    Some((self.id_inside)(metadata.uid())),
                    Some((self.id_inside)(metadata.gid())),
                )?;
                copied.push(path.join(&name));
            } else if metadata.is_file() {
                let is_of_image = self.adopted.shows_image && is_unchanged_copy(from, &name, &metadata);
                if is_of_image || (is_beside_code && kinds::is_code(&text)) || kinds::is_pid_file(&text) {
                    continue;
                }
                self.copy_file(from, to, &name)?;
                copied.push(path.join(&name));
            }
        }
        Ok(())
    }

    fn copy_file(&self, from: &Folder, to: &Folder, name: &OsStr) -> io::Result<()> {
        let mut source = from.read(name)?;
        let metadata = source.metadata()?;
        to.remove(PARTIAL)?;
        let mut target = File::create_new(to.at(PARTIAL))?;
        io::copy(&mut source, &mut target)?;

        self.give_owner(&target, &metadata)?;
        target.set_permissions(metadata.permissions())?;
        target.set_times(FileTimes::new().set_modified(metadata.modified()?))?;
        fs::rename(to.at(PARTIAL), to.at(name))
    }

    fn give_owner(&self, file: &File, model: &Metadata) -> io::Result<()> {
        fchown(file, Some((self.id_inside)(model.uid())), Some((self.id_inside)(model.gid())))
    }
}

/// Whether a directory of an image has code, and not only pictures or examples.
fn has_code(image: &Folder) -> bool {
    image.has_file(SPLIT_ENTRIES_MAX, |file| {
        let is_program = file.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0);
        let name = file.file_name();
        let name = name.to_string_lossy();
        (kinds::is_code(&name) && !name.starts_with('.')) || (is_program && !name.contains('.'))
    })
}

fn is_placeholder(file: &Metadata) -> bool {
    file.is_file() && file.len() == 0 && file.mode() & 0o7777 == 0
}

impl Adopted {
    /// The paths of its files, or that of its directory.
    pub fn paths(&self) -> Vec<PathBuf> {
        if self.files.is_empty() {
            return vec![self.dir.clone()];
        }
        self.files.iter().map(|name| self.dir.join(name)).collect()
    }

    /// Points its files to the volume, which the instance has at `mount_path`. `root` is the root of the instance, whose program
    /// does not run yet. `owner` gets the links, and the directories that the image lacks.
    pub fn link(&self, root: &Path, mount_path: &Path, volume: &Folder, owner: Owner) -> io::Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }

        // Links of the image on the way count as they do for the app.
        let mut dir = Folder::open(root)?;
        let mut path = PathBuf::from("/");
        for name in self.dir.iter().skip(1) {
            path.push(name);
            if dir.inspect(name).is_none() {
                fchown(dir.make(name)?.0, Some(owner.uid), Some(owner.gid))?;
            }
            dir = Folder::in_root(root, &path)?;
        }

        for name in &self.files {
            let log = format!("{name}.wal");
            let has_log = volume.inspect(&log).is_some() && dir.inspect(&log).is_none();
            for name in std::iter::once(name).chain(has_log.then_some(&log)) {
                dir.remove(name)?;
                symlink(mount_path.join(name), dir.at(name))?;
                lchown(dir.at(name), Some(owner.uid), Some(owner.gid))?;
            }
        }
        Ok(())
    }

    /// Whether the image has anything that has to show in the volume.
    pub fn needs_image_files(&self, image: &Folder) -> io::Result<bool> {
        if !self.shows_image || !self.files.is_empty() {
            return Ok(false);
        }
        let Some(dir) = image.below(&self.dir)? else { return Ok(false) };
        Ok(dir.entries()?.any(|entry| !kinds::is_keep_file(&entry.file_name().to_string_lossy())))
    }

    /// Mounts what the image has in its directory into the volume. `mount` is a mount of the volume that only this instance
    /// gets, and `volume` is the same directory without translated ids. The files come from `root`, the instance's own.
    pub fn show_image_files(
        &self,
        image: &Folder,
        root: &Folder,
        volume: &Folder,
        mount: &Folder,
    ) -> io::Result<()> {
        let (Some(image), Some(root)) = (image.below(&self.dir)?, root.below(&self.dir)?) else {
            return Ok(());
        };
        let mut mounts_left = MOUNTS_MAX;
        Sides { image: &image, root: &root, volume, mount }.cover(&mut mounts_left, 0)
    }

    /// Removes the placeholders of an image that has stopped running, except those that the images of `others` need.
    pub fn remove_placeholders(&self, image: &Folder, others: &[Folder], volume: &Folder) -> io::Result<()> {
        if !self.needs_image_files(image)? {
            return Ok(());
        }
        let Some(image) = image.below(&self.dir)? else { return Ok(()) };
        remove_placeholders(&image, &all_below(others, &self.dir)?, volume, 0)
    }
}

/// One directory, as [`Adopted::show_image_files`] has it four times.
struct Sides<'a> {
    image: &'a Folder,
    root: &'a Folder,
    volume: &'a Folder,
    mount: &'a Folder,
}

impl Sides<'_> {
    fn cover(&self, mounts_left: &mut usize, depth: usize) -> io::Result<()> {
        // Python would take the bytecode of an earlier image for a source file of the same size and time.
        if self.image.inspect(BYTECODE).is_none() {
            let _another_instance_is_writing_it = self.volume.remove(BYTECODE);
        }

        for entry in self.image.entries()? {
            let name = entry.file_name();
            let text = name.to_string_lossy();
            if kinds::is_keep_file(&text) || self.root.inspect(&name).is_none() {
                continue;
            }

            let in_volume = self.volume.inspect(&name);
            match self.image.below(&name)? {
                Some(_) if in_volume.as_ref().is_some_and(|file| !file.is_dir()) => continue,
                Some(image) => {
                    let (volume, is_new) = self.volume.make(&name)?;
                    if is_new {
                        let metadata = entry.metadata()?;
                        fchown(&volume, Some(metadata.uid()), Some(metadata.gid()))?;
                        volume.file().set_permissions(metadata.permissions())?;
                    }

                    // What the app writes into a directory of code stays in its layer until the run ends.
                    let has_data = volume
                        .has_file(usize::MAX, |file| !file.metadata().is_ok_and(|it| is_placeholder(&it)));
                    if depth < DEPTH_MAX && (has_data || !has_code(&image)) {
                        let (Some(root), Some(mount)) = (self.root.below(&name)?, self.mount.below(&name)?)
                        else {
                            continue;
                        };
                        Sides { image: &image, root: &root, volume: &volume, mount: &mount }
                            .cover(mounts_left, depth + 1)?;
                        continue;
                    }
                }
                // The app's own version of a file counts, unless that is code.
                None => match in_volume {
                    Some(file) if is_placeholder(&file) || (file.is_file() && kinds::is_code(&text)) => {}
                    Some(_) => continue,
                    None => {
                        let flags = OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                        rustix::fs::openat(self.volume, &name, flags, Mode::empty())?;
                    }
                },
            }

            *mounts_left = mounts_left.checked_sub(1).ok_or_else(|| {
                io::Error::other(format!(
                    "the image has more than {MOUNTS_MAX} files among this data; leave them out of it"
                ))
            })?;
            self.mount_entry(&name)?;
        }
        Ok(())
    }

    /// Both ends are descriptors, so that another instance cannot redirect the mount by changing the volume meanwhile.
    fn mount_entry(&self, name: &OsStr) -> io::Result<()> {
        let flags =
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
        let source = rustix::mount::open_tree(self.root.handle(name)?, c"", flags)?;
        let ends = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
        Ok(rustix::mount::move_mount(&source, c"", self.mount.handle(name)?, c"", ends)?)
    }
}

fn all_below(folders: &[Folder], path: &Path) -> io::Result<Vec<Folder>> {
    folders.iter().filter_map(|folder| folder.below(path).transpose()).collect()
}

fn remove_placeholders(image: &Folder, others: &[Folder], volume: &Folder, depth: usize) -> io::Result<()> {
    for name in image.entries()?.map(|entry| entry.file_name()) {
        let is_needed = others.iter().any(|other| other.inspect(&name).is_some());
        if let (Some(image), Some(dir)) = (image.below(&name)?, volume.below(&name)?) {
            if depth < DEPTH_MAX && dir.entries()?.next().is_some() {
                remove_placeholders(&image, &all_below(others, name.as_ref())?, &dir, depth + 1)?;
            }
            if !is_needed {
                let _it_has_data = rustix::fs::unlinkat(volume, &name, AtFlags::REMOVEDIR);
            }
        } else if !is_needed && volume.inspect(&name).is_some_and(|file| is_placeholder(&file)) {
            volume.remove(&name)?;
        }
    }
    Ok(())
}
