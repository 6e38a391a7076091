//! A small file that is replaced whole, checked when read, and keeps its previous content.
//!
//! Agents and edges keep their plan in one: after a power cut it is all they have. Invariants:
//!
//! - When [`Slot::store`] has returned, every later [`Slot::load`] gives that content or newer
//!   content, whatever crashes in between, unless the disk damages it.
//! - Damaged content is never returned. It is moved aside under a name of its own, for people, and
//!   the content stored before it is given instead, marked as such.
//! - A store that failed or crashed leaves the content before it or its own, whole.

use crate::{
    Disk, DiskError,
    atomic_replace::{parent, write_unfinished},
    if_exists,
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The magic bytes, which end with the version. Earlier, unreleased builds had a zero in the place of the `v`.
const MAGIC: &[u8; 8] = b"HFSLOTv\x01";
/// Magic, counter, length, and a checksum over counter, length and content.
const HEADER: usize = 8 + 8 + 8 + 4;

/// A small durable file with a copy of its previous content.
#[derive(Debug)]
pub struct Slot {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The number of stores, as information for people. The newest content is determined by the file names
    /// alone, because renames are atomic.
    counter: u64,
}

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The content.
    pub bytes: Vec<u8>,
    /// Set if the newest content was damaged and this is the previous one.
    pub fallback: Option<Fallback>,
}

/// Information about damaged content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fallback {
    /// The new name of the damaged file.
    pub damaged: PathBuf,
    /// The problem.
    pub why: String,
}

/// Why a slot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    /// The content is damaged, and there is no previous one.
    #[error("{} is damaged: {why}; it is kept as {}", path.display(), aside.display())]
    Damaged {
        /// The file that was damaged.
        path: PathBuf,
        /// The new name of the damaged file.
        aside: PathBuf,
        /// The problem.
        why: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

enum Content {
    Missing,
    Good { counter: u64, bytes: Vec<u8> },
    Damaged(String),
}

impl Slot {
    /// Opens a slot, and creates its directory if necessary. Only one process may have it open.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, name: &str) -> Result<Self, SlotError> {
        disk.create_dir(dir)?;
        let mut slot = Self { path: dir.join(name), disk, counter: 0 };
        for path in [slot.path.clone(), slot.previous()] {
            if let Content::Good { counter, .. } = slot.read(&path)? {
                slot.counter = slot.counter.max(counter);
            }
        }
        Ok(slot)
    }

    /// The content that was stored last; `None` if there is none.
    pub fn load(&self) -> Result<Option<Loaded>, SlotError> {
        let fallback = match self.read(&self.path)? {
            Content::Good { bytes, .. } => return Ok(Some(Loaded { bytes, fallback: None })),
            // After a crash between the two renames of a store, only the previous file exists.
            Content::Missing => None,
            Content::Damaged(why) => Some(Fallback { damaged: self.put_aside(&self.path)?, why }),
        };

        match (self.read(&self.previous())?, fallback) {
            (Content::Good { bytes, .. }, fallback) => {
                if let Some(Fallback { damaged, why }) = &fallback {
                    tracing::warn!(file = %self.path.display(), aside = %damaged.display(), why,
                        "damaged; using the previous version");
                }
                Ok(Some(Loaded { bytes, fallback }))
            }
            (_, Some(Fallback { damaged, why })) => {
                Err(SlotError::Damaged { path: self.path.clone(), aside: damaged, why })
            }
            (Content::Missing, None) => Ok(None),
            (Content::Damaged(why), None) => {
                let path = self.previous();
                let aside = self.put_aside(&path)?;
                Err(SlotError::Damaged { path, aside, why })
            }
        }
    }

    /// Replaces the content. Durable when it returns.
    pub fn store(&mut self, bytes: &[u8]) -> Result<(), SlotError> {
        let counter = self.counter + 1;
        let new = write_unfinished(&*self.disk, &self.path, &encode(counter, bytes))?;
        // Only valid content may become the previous one.
        if let Content::Good { .. } = self.read(&self.path)? {
            self.disk.rename(&self.path, &self.previous())?;
        }
        self.disk.rename(&new, &self.path)?;
        self.disk.sync_dir(parent(&self.path))?;
        self.counter = counter;
        Ok(())
    }

    /// Moves the newest content out of the way, if its caller cannot use it. The next load returns the
    /// previous content. Returns `None` if there was no content.
    pub fn put_newest_aside(&self) -> Result<Option<PathBuf>, SlotError> {
        for path in [self.path.clone(), self.previous()] {
            if self.disk.exists(&path)? {
                return self.put_aside(&path).map(Some);
            }
        }
        Ok(None)
    }

    /// The file that holds the newest content.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn previous(&self) -> PathBuf {
        self.beside("previous")
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.file_name().expect("made with a name").to_os_string();
        name.push(".");
        name.push(suffix);
        self.path.with_file_name(name)
    }

    fn put_aside(&self, path: &Path) -> Result<PathBuf, SlotError> {
        let mut number = 1;
        let aside = loop {
            let aside = self.beside(&format!("damaged-{number}"));
            if !self.disk.exists(&aside)? {
                break aside;
            }
            number += 1;
        };
        self.disk.rename(path, &aside)?;
        self.disk.sync_dir(parent(path))?;
        Ok(aside)
    }

    fn read(&self, path: &Path) -> Result<Content, SlotError> {
        Ok(if_exists(self.disk.read(path))?.map_or(Content::Missing, |content| decode(&content)))
    }
}

fn encode(counter: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER + bytes.len());
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&counter.to_le_bytes());
    out.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
    out.extend_from_slice(&checksum(&out[8..24], bytes).to_le_bytes());
    out.extend_from_slice(bytes);
    out
}

fn checksum(header: &[u8], bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), bytes)
}

/// Decodes and verifies the content of a slot file.
///
/// The header consists of the magic bytes, a version byte, a counter, the length of the payload and a checksum.
fn decode(content: &[u8]) -> Content {
    if content.len() < HEADER {
        return Content::Damaged(format!("it has {} bytes, less than its header", content.len()));
    }
    let (header, bytes) = content.split_at(HEADER);

    if header[..7] != MAGIC[..7] {
        return Content::Damaged("unrecognized file header".into());
    }
    let version = header[7];
    if version != MAGIC[7] {
        return Content::Damaged(format!(
            "its layout is version {version}, and this program knows {}",
            MAGIC[7]
        ));
    }

    let counter = u64::from_le_bytes(header[8..16].try_into().expect("a range of eight bytes"));
    let length = u64::from_le_bytes(header[16..24].try_into().expect("a range of eight bytes"));
    let stored_checksum = u32::from_le_bytes(header[24..28].try_into().expect("a range of four bytes"));
    if length != bytes.len() as u64 {
        return Content::Damaged(format!("it should hold {length} bytes and holds {}", bytes.len()));
    }
    if stored_checksum != checksum(&header[8..24], bytes) {
        return Content::Damaged("checksum mismatch".into());
    }
    Content::Good { counter, bytes: bytes.to_vec() }
}
