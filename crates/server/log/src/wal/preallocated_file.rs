//! A small file that is overwritten in place, so that later writes need no disk space.
//!
//! ```text
//!   copy │ copy        each: magic [u8;8], number u64, length u32, content, CRC-32C
//! ```
//!
//! Invariants:
//!
//! - The older copy is written and synced first, then the other one. So a crash damages at most one copy, and either the
//!   old or the new content remains.
//! - If one copy is damaged later, the other one has the same content.
//! - After a crash the newest content may exist in one copy only. [`PreallocatedFile::settle`] makes it durable before it
//!   is used.
//!
//! File systems that copy on write may still need space. If there is none, the old content is unchanged.

use holdfast_os::{Disk, DiskError, Operation, if_exists};
use std::path::{Path, PathBuf};

/// The largest unit that a disk may write at once, so that a torn write affects one copy only.
const PAGE: usize = 4096;
/// Magic, number, length, and the checksum.
const OVERHEAD: usize = 8 + 8 + 4 + 4;

/// A file with two copies of its content.
#[derive(Debug)]
pub(super) struct PreallocatedFile {
    path: PathBuf,
    magic: [u8; 8],
    /// The minimum size of a copy in a new file.
    room: usize,
    /// After a failed sync the state of the file is unknown, so the next write creates a new file.
    trusted: bool,
}

/// What is in the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// There is no file.
    Missing,
    Stored(Vec<u8>),
    /// No copy is intact.
    Damaged,
}

/// Both copies, with their numbers, as far as they are valid.
struct Copies {
    both: [Option<(u64, Vec<u8>)>; 2],
    /// The size of each copy.
    room: usize,
}

impl PreallocatedFile {
    /// A file at this path, with room for at least `room` bytes.
    pub(super) fn new(path: &Path, magic: &[u8; 8], room: usize) -> Self {
        Self { path: path.into(), magic: *magic, room, trusted: true }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Loads the stored content.
    pub(super) fn load(&self, disk: &dyn Disk) -> Result<Content, DiskError> {
        let Some(bytes) = if_exists(disk.read(&self.path))? else { return Ok(Content::Missing) };
        let newest = self.copies(&bytes).and_then(Copies::newest);
        Ok(newest.map_or(Content::Damaged, |(_, content)| Content::Stored(content)))
    }

    /// Makes the loaded content durable, if a crash left it in one copy only.
    pub(super) fn settle(&mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        let Some(bytes) = if_exists(disk.read(&self.path))? else { return Ok(()) };
        match self.copies(&bytes) {
            Some(copies) if !copies.are_equal() => {
                let (_, content) = copies.newest().expect("one of them is good");
                self.store(disk, &content)
            }
            _ => Ok(()),
        }
    }

    /// Replaces the content. Durable when it returns. After an error either content may be stored.
    pub(super) fn store(&mut self, disk: &dyn Disk, content: &[u8]) -> Result<(), DiskError> {
        let copies = if_exists(disk.read(&self.path))?
            .and_then(|bytes| self.copies(&bytes))
            .filter(|copies| self.trusted && copies.room >= OVERHEAD + content.len());
        let Some(copies) = copies else {
            return self.replace(disk, content);
        };

        let (newest, number) = copies.newest_slot();
        let copy = self.encode(number + 1, content);
        let file = disk.open(&self.path)?;
        let mut sync = || {
            let result = file.sync_data();
            self.trusted &= result.is_ok();
            result
        };

        if !copies.are_equal() {
            // The newest copy may exist in the page cache only.
            sync()?;
        }
        for slot in [1 - newest, newest] {
            file.write_at((slot * copies.room) as u64, &copy)?;
            sync()?;
        }
        Ok(())
    }

    /// Creates a new file with the content in both copies.
    fn replace(&mut self, disk: &dyn Disk, content: &[u8]) -> Result<(), DiskError> {
        let room = self.room.max(OVERHEAD + content.len()).next_multiple_of(PAGE);
        let mut copy = self.encode(1, content);
        copy.resize(room, 0);
        holdfast_os::replace_file(disk, &self.path, &copy.repeat(2))?;
        self.trusted = true;
        Ok(())
    }

    fn encode(&self, number: u64, content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).expect("it is a small file");
        let mut out = self.magic.to_vec();
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(content);
        let checksum = crc32c::crc32c(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    /// `None` if this is not a file with two copies, or both are damaged.
    fn copies(&self, bytes: &[u8]) -> Option<Copies> {
        let room = bytes.len() / 2;
        if room == 0 || !bytes.len().is_multiple_of(2 * PAGE) {
            return None;
        }
        let both = [self.decode(&bytes[..room]), self.decode(&bytes[room..])];
        both.iter().any(Option::is_some).then_some(Copies { both, room })
    }

    fn decode(&self, copy: &[u8]) -> Option<(u64, Vec<u8>)> {
        let length = u32::from_le_bytes(copy.get(16..20)?.try_into().ok()?) as usize;
        let (content, rest) = copy.split_at_checked(20 + length)?;
        let good = content[..8] == self.magic && rest.get(..4)? == crc32c::crc32c(content).to_le_bytes();
        let number = u64::from_le_bytes(content[8..16].try_into().expect("a range of eight bytes"));
        good.then(|| (number, content[20..].to_vec()))
    }
}

impl Copies {
    fn are_equal(&self) -> bool {
        matches!(&self.both, [Some(one), Some(other)] if one == other)
    }

    /// The newest copy and its number.
    fn newest_slot(&self) -> (usize, u64) {
        let number = |slot: usize| self.both[slot].as_ref().map(|(number, _)| *number);
        let newest = usize::from(number(1) > number(0));
        (newest, number(newest).expect("one of them is good"))
    }

    fn newest(self) -> Option<(u64, Vec<u8>)> {
        let (newest, _) = self.newest_slot();
        let [one, other] = self.both;
        if newest == 0 { one } else { other }
    }
}

/// Whether the write failed because the disk is full, so that the old content is unchanged.
pub(super) fn is_only_space(error: &DiskError) -> bool {
    error.is_no_space() && !matches!(error.operation, Operation::Sync | Operation::SyncDir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::empty_disk;
    use holdfast_os::{Fault, SimDisk};

    const FILE: &str = "/log/kept";
    const MAGIC: &[u8; 8] = b"HFTEST\0\x01";

    fn kept() -> PreallocatedFile {
        PreallocatedFile::new(Path::new(FILE), MAGIC, 100)
    }

    fn stored(disk: &SimDisk) -> Vec<u8> {
        match kept().load(disk).expect("reads") {
            Content::Stored(content) => content,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn overwrite_needs_no_free_space() {
        let disk = empty_disk(1);
        assert_eq!(kept().load(&disk).expect("reads"), Content::Missing);
        kept().store(&disk, b"first").expect("creates");
        disk.set_capacity(Some(disk.used()));
        for number in 0..5_u8 {
            kept().store(&disk, &[number; 60]).expect("in place");
            assert_eq!(stored(&disk), [number; 60]);
        }
        let too_long = kept().store(&disk, &[9; 2 * PAGE]).expect_err("it does not fit");
        assert!(is_only_space(&too_long));
        assert_eq!(stored(&disk), [4; 60], "the old one stands");
        disk.set_capacity(None);
        kept().store(&disk, &[9; 2 * PAGE]).expect("in a larger file");
        assert_eq!(stored(&disk), [9; 2 * PAGE]);
    }

    /// Cut short anywhere, by the power or by a kill that the power follows.
    #[test]
    fn crash_leaves_old_or_new_content() {
        let mut cuts = 0;
        for seed in 0..400 {
            let disk = empty_disk(seed);
            kept().store(&disk, &[1; 60]).expect("creates");
            kept().store(&disk, &[2; 60]).expect("stores");
            let mut expected = vec![vec![2; 60]];
            for round in 3..7_u8 {
                disk.fail_in(1 + (seed + u64::from(round)) % 12, Fault::Crash);
                let done = kept().store(&disk, &[round; 60]).is_ok();
                if done {
                    expected = vec![vec![round; 60]];
                } else {
                    cuts += 1;
                    expected.push(vec![round; 60]);
                }
                disk.clear_faults();
                disk.restart();
                let found = stored(&disk);
                assert!(expected.contains(&found), "seed {seed}, round {round}: {found:?}");
                let mut file = kept();
                file.settle(&disk).expect("settles");
                disk.restart();
                assert_eq!(stored(&disk), found, "what was acted on is there for good");
                expected = vec![found];
            }
        }
        assert!(cuts > 400, "{cuts}");
    }

    #[test]
    fn corrupt_copy_does_not_resurrect_old_content() {
        for offset in [30, PAGE + 30] {
            let disk = empty_disk(1);
            for number in 1..4_u8 {
                kept().store(&disk, &[number; 60]).expect("stores");
            }
            disk.damage(Path::new(FILE), |bytes| bytes[offset] ^= 1);
            assert_eq!(stored(&disk), [3; 60]);
            kept().settle(&disk).expect("settles");
            disk.damage(Path::new(FILE), |bytes| bytes[PAGE + 30 - offset + 30] ^= 1);
            assert_eq!(stored(&disk), [3; 60], "the other one was made good");
        }
        let disk = empty_disk(1);
        kept().store(&disk, b"first").expect("stores");
        disk.damage(Path::new(FILE), |bytes| {
            bytes[22] ^= 1;
            bytes[PAGE + 22] ^= 1;
        });
        assert!(matches!(kept().load(&disk).expect("reads"), Content::Damaged));
    }

    #[test]
    fn file_is_replaced_after_failed_sync() {
        for seed in 0..50 {
            let disk = empty_disk(seed);
            let mut file = kept();
            file.store(&disk, &[1; 60]).expect("creates");
            disk.fail_next(Operation::Sync, Fault::Io);
            file.store(&disk, &[2; 60]).expect_err("it failed");
            file.store(&disk, &[3; 60]).expect("in a new file");
            disk.restart();
            assert_eq!(stored(&disk), [3; 60]);
        }
    }
}
