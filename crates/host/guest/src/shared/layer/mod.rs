//! The writable layer of an instance, which lasts as long as the instance (docs/internals/layers.md).
//!
//! ```text
//!  scratch/       what the instance has written over its image
//!  previous/      what it had before its last reset
//!  started, ready, first-ready     empty files whose times say when its program has started and become ready
//! ```
//! The marks are in the layer's own file system, so they have its clock, and are durable before any file that is written later.

pub mod adopted;
mod folder;
mod kinds;
mod scan;
#[cfg(test)]
mod tests;

pub use folder::Folder;
pub use scan::{FINDINGS_MAX, Finding};

use folder::DEPTH_MAX;
use rustix::fs::{RenameFlags, Timespec, Timestamps, UTIME_NOW};
use serde::{Deserialize, Serialize};
use std::{
    fmt::Write as _,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The name of the directory with the files.
pub const FILES: &str = "scratch";
const PREVIOUS: &str = "previous";
const NEXT: &str = "next";
const STARTED: &str = "started";
const READY: &str = "ready";
const FIRST_READY: &str = "first-ready";

/// What a start finds empty, unless it ends a sleep.
const TEMPORARY: [(&str, &str); 3] = [("/", "tmp"), ("/", "run"), ("/var", "run")];
/// Version 1.1 has left no marks. What its instance has written in this time counts as made by the start.
const UNMARKED_START: Duration = Duration::from_secs(2);
/// A layer with less room than this cannot keep its previous files through a reset.
const FULL_BYTES: u64 = 4 << 20;
/// A layer with more entries than this counts as used.
const UNUSED_ENTRIES_MAX: usize = 1000;
/// The most entries that a listing has.
const LISTED_MAX: usize = 10_000;

/// What the next run of an instance gets of the files of its last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Keep {
    /// All but the temporary directories.
    #[default]
    Lasting,
    /// All, because the instance has slept.
    Everything,
    /// Only its data, because it does not start with the rest.
    Data,
}

/// Which files of a layer are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Last,
    BeforeReset,
}

/// The top of a layer's file system.
#[derive(Debug)]
pub struct Layer(Folder);

/// When the program of an instance was starting.
#[derive(Clone, Copy, Debug)]
struct Starts {
    first_ready: Option<SystemTime>,
    started: Option<SystemTime>,
    ready: Option<SystemTime>,
}

impl Starts {
    /// Whether a file was last written by the first start or by the latest, and so is made again by a fresh one.
    fn has_made(&self, file: &Metadata) -> bool {
        // A program may give a new file an old time.
        let written = file.modified().ok().max(file.created().ok());
        let is_of_first = self.first_ready.is_none() || written < self.first_ready;
        let is_of_latest = self.started.is_some()
            && written >= self.started
            && (self.ready < self.started || written < self.ready);
        is_of_first || is_of_latest
    }
}

/// Whether overlayfs has copied a file from the image, for example for a `chown`, and nothing has written to it since.
fn is_unchanged_copy(dir: &Folder, name: impl AsRef<Path>, file: &Metadata) -> bool {
    let is_older_than_its_copy = file.modified().ok() < file.created().ok();
    is_older_than_its_copy
        && rustix::fs::lgetxattr(dir.at(name), "trusted.overlay.origin", &mut [0_u8; 0][..]).is_ok()
}

impl Layer {
    pub fn open(top: &Path) -> io::Result<Self> {
        Folder::open(top).map(Self)
    }

    /// The files that the instance has written, if it has had a run.
    pub fn files(&self, version: Version) -> io::Result<Option<Folder>> {
        self.0.below(if version == Version::Last { FILES } else { PREVIOUS })
    }

    /// Prepares the layer for a run, while no overlay has it. `image` and `mounts` are as for [`Self::find_data`].
    pub fn begin_run(&self, keep: Keep, image: &Path, mounts: &[PathBuf]) -> io::Result<()> {
        if let Some(files) = self.files(Version::Last)? {
            // A full layer may have no room for a mark. Its files then count as they did.
            if self.0.inspect(STARTED).is_none()
                && let Some(time) = self.starts().first_ready
            {
                let _ = File::create(self.0.at(FIRST_READY)).and_then(|mark| mark.set_modified(time));
            }

            if keep != Keep::Everything {
                for (parent, name) in TEMPORARY {
                    files.below(parent)?.map_or(Ok(()), |parent| parent.remove(name))?;
                }
            }
            if keep == Keep::Data {
                self.reset(&files, &self.find_data(|| Folder::open(image).ok(), mounts))?;
            }
        }

        self.0.make(FILES)?;
        let _ = self.mark(STARTED);
        Ok(())
    }

    /// Notes that the program has become ready, unless it has been in this run.
    pub fn mark_ready(&self) -> io::Result<()> {
        let Starts { first_ready, started, ready } = self.starts();
        if first_ready.is_none() {
            self.mark(FIRST_READY)?;
        }
        if ready < started { self.mark(READY) } else { Ok(()) }
    }

    /// The data among its files. `image` opens the image of the instance. `mounts` has the paths at which the instance has
    /// something else than its layer.
    pub fn find_data(&self, image: impl FnOnce() -> Option<Folder>, mounts: &[PathBuf]) -> Vec<Finding> {
        match self.files(Version::Last) {
            Ok(Some(files)) => scan::find(&files, self.starts(), image, mounts),
            _ => Vec::new(),
        }
    }

    /// Whether it has more than the mount points that a runtime makes.
    pub fn is_used(&self) -> bool {
        let Ok(Some(files)) = self.files(Version::Last) else { return false };
        let first_start = self.starts().first_ready;
        let is_written =
            |file: &Metadata| file.len() > 0 || !file.is_file() || file.modified().ok() >= first_start;
        self.0.inspect(PREVIOUS).is_some()
            || files
                .has_file(UNUSED_ENTRIES_MAX, |entry| entry.metadata().is_ok_and(|file| is_written(&file)))
    }

    /// Deletes the files from before a reset, if that was longer ago than `age`.
    pub fn expire_previous(&self, age: Duration) -> io::Result<()> {
        let is_expired =
            self.reset_time().is_some_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed >= age));
        if is_expired { self.0.remove(PREVIOUS) } else { Ok(()) }
    }

    /// Lists a directory for a user: a line for each entry, with its size in bytes and its name.
    pub fn list(&self, version: Version, path: &Path) -> io::Result<String> {
        let dir = self.existing_files(version)?.below(path)?;
        let dir =
            dir.ok_or_else(|| io::Error::other(format!("the layer has no directory {}", path.display())))?;

        let mut entries = Vec::new();
        for entry in dir.entries()?.take(LISTED_MAX) {
            // Devices are the marks of overlayfs for deleted files.
            let Ok(file) = entry.metadata() else { continue };
            let name = entry.file_name().to_string_lossy().escape_debug().to_string();
            if file.is_dir() {
                entries.push((name + "/", "-".to_owned()));
            } else if file.is_file() || file.is_symlink() {
                entries.push((name, file.len().to_string()));
            }
        }
        entries.sort();

        let mut text = String::new();
        for (name, size) in entries {
            let _it_is_in_memory = writeln!(text, "{size:>12}  {name}");
        }
        Ok(text)
    }

    /// Writes an archive of a file or a directory, for a user.
    pub fn pack(&self, version: Version, path: &Path, to: &mut dyn io::Write) -> io::Result<()> {
        let files = self.existing_files(version)?;
        holdfast_archive::pack(files.file(), path.strip_prefix("/").unwrap_or(path), to)
    }

    fn existing_files(&self, version: Version) -> io::Result<Folder> {
        self.files(version)?.ok_or_else(|| {
            io::Error::other(match version {
                Version::Last => "the instance has never run",
                Version::BeforeReset => "the layer has no files from before a reset",
            })
        })
    }

    fn time_of(&self, mark: &str) -> Option<SystemTime> {
        self.0.inspect(mark)?.modified().ok()
    }

    fn reset_time(&self) -> Option<SystemTime> {
        let previous = self.0.inspect(PREVIOUS)?;
        Some(
            SystemTime::UNIX_EPOCH
                + Duration::new(previous.ctime().try_into().ok()?, previous.ctime_nsec() as u32),
        )
    }

    fn starts(&self) -> Starts {
        let started = self.time_of(STARTED);
        let mut first_ready = self.time_of(FIRST_READY);
        if started.is_none() && first_ready.is_none() {
            first_ready =
                self.0.inspect(FILES).and_then(|files| files.created().ok()).map(|at| at + UNMARKED_START);
        }
        Starts { first_ready, started, ready: self.time_of(READY) }
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        let file = File::options().create(true).append(true).open(self.0.at(name))?;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        Ok(rustix::fs::futimens(file, &Timestamps { last_access: now, last_modification: now })?)
    }

    /// Replaces the files by the data among them. The data is linked and not copied, and one rename exchanges the two trees,
    /// so that a crash or a full disk never loses any of it.
    fn reset(&self, files: &Folder, data: &[Finding]) -> io::Result<()> {
        let mut paths = Vec::new();
        for finding in data {
            let dir = Path::new(&finding.dir);
            if finding.files.is_empty() {
                paths.push(dir.to_owned());
            }
            for name in &finding.files {
                paths.push(dir.join(name));
                paths.extend(kinds::SIDE_SUFFIXES.map(|suffix| dir.join(format!("{name}{suffix}"))));
            }
        }

        let space = rustix::fs::fstatvfs(&self.0)?;
        if space.f_bavail * space.f_frsize < FULL_BYTES {
            self.0.remove(PREVIOUS)?;
            return remove_all_but(files, Path::new("/"), &paths);
        }

        self.0.remove(NEXT)?;
        link_paths(files, &self.0.make(NEXT)?.0, Path::new("/"), &paths)?;
        rustix::fs::renameat_with(&self.0, NEXT, &self.0, FILES, RenameFlags::EXCHANGE)?;

        // The files of starts that have all failed are worth less than those from before the last reset.
        if self.reset_time() > self.time_of(READY) {
            return self.0.remove(NEXT);
        }
        self.0.remove(PREVIOUS)?;
        fs::rename(self.0.at(NEXT), self.0.at(PREVIOUS))
    }
}

/// Whether the entry at `path` is one of `paths`, is below one, or is on the way to one. Process ids are never kept.
fn is_wanted(path: &Path, paths: &[PathBuf]) -> bool {
    !kinds::is_pid_file(&path.file_name().unwrap_or_default().to_string_lossy())
        && paths.iter().any(|wanted| path.starts_with(wanted) || wanted.starts_with(path))
}

/// Gives `to` hard links to what is wanted of `from`, which is the directory at `path`.
fn link_paths(from: &Folder, to: &Folder, path: &Path, paths: &[PathBuf]) -> io::Result<()> {
    let metadata = from.file().metadata()?;
    fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    to.file().set_permissions(metadata.permissions())?;

    for name in from.entries()?.map(|entry| entry.file_name()) {
        let entry_path = path.join(&name);
        if !is_wanted(&entry_path, paths) {
            continue;
        }
        match from.below(&name)? {
            Some(dir) if path.components().count() < DEPTH_MAX => {
                link_paths(&dir, &to.make(&name)?.0, &entry_path, paths)?;
            }
            Some(_) => {}
            None => fs::hard_link(from.at(&name), to.at(&name))?,
        }
    }
    Ok(())
}

/// Deletes what is not wanted of `dir`, which is the directory at `path`.
fn remove_all_but(dir: &Folder, path: &Path, paths: &[PathBuf]) -> io::Result<()> {
    for name in dir.entries()?.map(|entry| entry.file_name()) {
        let entry_path = path.join(&name);
        if !is_wanted(&entry_path, paths) {
            dir.remove(&name)?;
        } else if let Some(below) = dir.below(&name)?
            && path.components().count() < DEPTH_MAX
        {
            remove_all_but(&below, &entry_path, paths)?;
        }
    }
    Ok(())
}
