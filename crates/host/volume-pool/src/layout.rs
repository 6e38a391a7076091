//! The names of everything in a pool's directory. They are the pool's only records.
//!
//! ```text
//! pool.img                  btrfs, preallocated
//! ID.img  ID.wal.img        plain images: of a whole volume, or of the WAL of a database
//! mnt/                      where it is mounted; each entry is a subvolume with one file, `image`
//! mnt/ID                    a volume
//! mnt/ID.7                  its snapshot 7
//! mnt/ID.base-HEX           the snapshot of its last backup, whose id begins with these 16 digits
//! mnt/ID.backup  ID.aside   temporary: the snapshot of a backup, the copy of a verification
//! mnt/ID.copy               temporary: a snapshot or a backup that is mounted to read its files
//! mnt/ID.new  ID.aside.new  temporary: being filled
//! mnt/ID.round-5f…          a snapshot that a move sends, with the id of its round
//! mnt/ID.incoming           what a move has received; once the volume exists, the last round as it arrived
//! volumes/                  a tmpfs, so that mounting needs no room on the host
//! volumes/ID  ID.aside      where an image is mounted
//! ```

use crate::error::{Context, Error, if_exists};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

/// How the name of a pool's file begins until it is complete.
const NEW_FILE: &str = "pool.img.new.";
/// The file in each subvolume.
pub(crate) const IMAGE: &str = "image";
/// A grown copy of it, for the moment before it is renamed.
pub(crate) const GROWN_IMAGE: &str = "image.grown";
/// The directory of an image that instances get.
pub(crate) const DATA: &str = "data";

/// An ext4 image that can be mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Image {
    Volume(VolumeId),
    /// A temporary copy that belongs to this volume, to verify a backup. It is removed when the pool is next opened.
    Aside(VolumeId),
    /// What [`Pool::mount_copy`](crate::Pool::mount_copy) makes of this volume. It is temporary too.
    Copy(VolumeId),
    /// The plain image with the WAL of the database in this volume.
    Wal(VolumeId),
    /// The disk of the server that loads a dump for the database in this volume. It is temporary too.
    Import(VolumeId),
}

impl Image {
    /// The volume that it belongs to.
    pub fn volume(self) -> VolumeId {
        let (Self::Volume(id) | Self::Aside(id) | Self::Copy(id) | Self::Wal(id) | Self::Import(id)) = self;
        id
    }
}

/// Whether this is the path of a plain image, and not of one in the pool.
pub(crate) fn is_plain(image: &Path) -> bool {
    !image.ends_with(IMAGE)
}

/// A snapshot of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Snapshot {
    /// One that is kept until it is deleted.
    Numbered(u32),
    /// The one that a backup reads. The next one replaces it, and it is removed when the pool is next opened.
    Backup,
    /// One that a move sends. It is kept until it is deleted, so that an interrupted round can be resumed.
    Round(RoundId),
}

/// Names the content of an image in one round of a move. It is a random number, so no two contents get the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RoundId(pub u64);

/// A subvolume of the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    Ready(Image),
    New(Image),
    Snapshot(VolumeId, Snapshot),
    Incoming(VolumeId),
    /// A former [`Snapshot::Backup`], with the tag of the backup that was made from it.
    BackupBase(VolumeId, u64),
}

/// The directory of a pool.
#[derive(Debug)]
pub(crate) struct Layout(pub(crate) PathBuf);

impl From<VolumeId> for Image {
    fn from(id: VolumeId) -> Self {
        Self::Volume(id)
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(id) => write!(f, "{id}"),
            Self::Aside(id) => write!(f, "{id}.aside"),
            Self::Copy(id) => write!(f, "{id}.copy"),
            Self::Wal(id) => write!(f, "{id}.wal"),
            Self::Import(id) => write!(f, "{id}.import"),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready(image) => write!(f, "{image}"),
            Self::New(image) => write!(f, "{image}.new"),
            Self::Snapshot(id, Snapshot::Numbered(number)) => write!(f, "{id}.{number}"),
            Self::Snapshot(id, Snapshot::Backup) => write!(f, "{id}.backup"),
            Self::Snapshot(id, Snapshot::Round(round)) => write!(f, "{id}.round-{:016x}", round.0),
            Self::Incoming(id) => write!(f, "{id}.incoming"),
            Self::BackupBase(id, tag) => write!(f, "{id}.base-{tag:016x}"),
        }
    }
}

impl Entry {
    fn parse(name: &str) -> Option<Self> {
        let (id, suffix) = name.split_once('.').unwrap_or((name, ""));
        let id = id.parse().ok()?;
        if let Some(digits) = suffix.strip_prefix("round-") {
            let round = RoundId(u64::from_str_radix(digits, 16).ok()?);
            return Some(Self::Snapshot(id, Snapshot::Round(round)));
        }
        if let Some(tag) = suffix.strip_prefix("base-") {
            return Some(Self::BackupBase(id, u64::from_str_radix(tag, 16).ok()?));
        }
        Some(match suffix {
            "" => Self::Ready(Image::Volume(id)),
            "aside" => Self::Ready(Image::Aside(id)),
            "copy" => Self::Ready(Image::Copy(id)),
            "wal" => Self::Ready(Image::Wal(id)),
            "copy.new" => Self::New(Image::Copy(id)),
            "new" => Self::New(Image::Volume(id)),
            "aside.new" => Self::New(Image::Aside(id)),
            "import" => Self::Ready(Image::Import(id)),
            "import.new" => Self::New(Image::Import(id)),
            "backup" => Self::Snapshot(id, Snapshot::Backup),
            "incoming" => Self::Incoming(id),
            number => Self::Snapshot(id, Snapshot::Numbered(number.parse().ok()?)),
        })
    }

    pub(crate) fn volume(self) -> VolumeId {
        match self {
            Self::Ready(image) | Self::New(image) => image.volume(),
            Self::Snapshot(id, _) | Self::Incoming(id) | Self::BackupBase(id, _) => id,
        }
    }

    /// Whether all of its size may be written.
    pub(crate) fn is_writable(self) -> bool {
        !matches!(self, Self::Snapshot(..) | Self::BackupBase(..) | Self::Ready(Image::Copy(_)))
    }

    pub(crate) fn is_temporary(self) -> bool {
        let is_kept = matches!(
            self,
            Self::Ready(Image::Volume(_)) | Self::Snapshot(_, Snapshot::Numbered(_)) | Self::BackupBase(..)
        );
        !is_kept && !self.is_of_move()
    }

    pub(crate) fn is_of_move(self) -> bool {
        matches!(self, Self::Incoming(_) | Self::Snapshot(_, Snapshot::Round(_)))
    }

    /// The entry's name in messages.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Snapshot(id, Snapshot::Numbered(number)) => format!("snapshot {number} of volume {id}"),
            other => format!("volume {other}"),
        }
    }
}

impl Layout {
    /// The directory, or the nearest one above it that exists.
    pub(crate) fn nearest_existing_dir(&self) -> &Path {
        self.0.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"))
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.0.join("pool.img")
    }

    /// The name is this process's own: a `mkfs` that has outlived a killed agent opens its file by name.
    pub(crate) fn new_file(&self) -> PathBuf {
        self.0.join(format!("{NEW_FILE}{}", std::process::id()))
    }

    /// Removes the pools that were never finished.
    pub(crate) fn remove_new_files(&self) -> Result<(), Error> {
        let Some(files) = if_exists(fs::read_dir(&self.0)).context("list", &self.0)? else { return Ok(()) };
        for file in files {
            let file = file.context("list", &self.0)?;
            if file.file_name().to_string_lossy().starts_with(NEW_FILE) {
                fs::remove_file(file.path()).context("remove", &file.path())?;
            }
        }
        Ok(())
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.0.join("mnt")
    }

    pub(crate) fn subvolume(&self, entry: Entry) -> PathBuf {
        self.root().join(entry.to_string())
    }

    pub(crate) fn image(&self, entry: Entry) -> PathBuf {
        match entry {
            Entry::Ready(image) if self.plain(image).exists() => self.plain(image),
            _ => self.subvolume(entry).join(IMAGE),
        }
    }

    pub(crate) fn plain(&self, image: Image) -> PathBuf {
        self.0.join(format!("{image}.img"))
    }

    /// A plain image of a volume until it is complete.
    pub(crate) fn new_plain(&self, id: VolumeId) -> PathBuf {
        self.0.join(format!("{id}.new"))
    }

    /// The images in the pool that may be written to their full size.
    pub(crate) fn writable_images(&self) -> Result<Vec<PathBuf>, Error> {
        let entries = self.entries()?;
        let mut images = Vec::new();
        for &entry in &entries {
            // An incoming image is not written again once a volume has been made from it.
            let is_complete =
                matches!(entry, Entry::Incoming(id) if entries.contains(&Entry::Ready(id.into())));
            let path = self.image(entry);
            if entry.is_writable() && !is_complete && !is_plain(&path) {
                images.push(path);
            }
        }
        Ok(images)
    }

    pub(crate) fn mounts(&self) -> PathBuf {
        self.0.join("volumes")
    }

    pub(crate) fn mount_point(&self, image: Image) -> PathBuf {
        self.mounts().join(image.to_string())
    }

    /// The subvolumes, in order.
    pub(crate) fn entries(&self) -> Result<Vec<Entry>, Error> {
        list(&self.root())
    }

    /// The images that have a mount point.
    pub(crate) fn mount_points(&self) -> Result<Vec<Image>, Error> {
        let mut images = Vec::new();
        for entry in list(&self.mounts())? {
            if let Entry::Ready(image) = entry {
                images.push(image);
            }
        }
        Ok(images)
    }
}

fn list(dir: &Path) -> Result<Vec<Entry>, Error> {
    let Some(files) = if_exists(fs::read_dir(dir)).context("list", dir)? else { return Ok(Vec::new()) };
    let mut entries = Vec::new();
    for file in files {
        let name = file.context("list", dir)?.file_name();
        if let Some(entry) = name.to_str().and_then(Entry::parse) {
            entries.push(entry);
        }
    }
    entries.sort();
    Ok(entries)
}
