//! The head file `audit/head`: the state of the journal after the last write. It tells a start which lines are
//! missing if the current file was moved, deleted or truncated.
//!
//! It is written after each write of the journal and not synced: it survives a killed process. After a power failure
//! it may be old or unreadable; then a start knows less, but nothing wrong.

use super::segments::Start;
use holdfast_os::{Disk, DiskError};
use holdfast_types::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::path::Path;

const NAME: &str = "head";
const NEXT: &str = "head.next";
/// The file's fixed length in bytes: it is overwritten in one piece, within one sector.
const LENGTH: usize = 448;
const VERSION: u32 = 1;

/// The state of the journal after the last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Where the current segment starts.
    pub start: Start,
    /// The last line, and the hash chain after it.
    pub entries: u64,
    pub chain: [u8; 32],
}

#[derive(Serialize, Deserialize)]
struct Noted {
    v: u32,
    first: u64,
    before: Option<String>,
    lost: Option<u64>,
    last: u64,
    chain: String,
}

impl Head {
    /// The stored state; none if there is none or it is unreadable.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let content = disk.read(&dir.join(NAME)).ok()?;
        let text = std::str::from_utf8(content.get(..LENGTH)?).ok()?;
        let (record, sum) = text.trim_end().rsplit_once(' ')?;
        if hex::encode(Sha256::digest(record)) != sum {
            return None;
        }

        let record: Noted = serde_json::from_str(record).ok().filter(|record: &Noted| record.v == VERSION)?;
        let before = match record.before {
            Some(before) => Some(hex::decode(&before)?),
            None => None,
        };
        let start = Start { first: record.first, chain_before: before, first_lost: record.lost };
        Some(Self { start, entries: record.last, chain: hex::decode(&record.chain)? })
    }

    /// Writes the file without a sync.
    pub fn write_unsynced(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(NAME);
        let file = match disk.open(&path) {
            Err(error) if error.is_not_found() => disk.create(&path)?,
            opened => opened?,
        };
        file.write_at(0, self.text().as_bytes())
    }

    /// Replaces the file durably, for a segment that cannot be placed without it.
    pub fn write_durably(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let next = dir.join(NEXT);
        if disk.exists(&next)? {
            disk.remove(&next)?;
        }
        let file = disk.create(&next)?;
        file.write_at(0, self.text().as_bytes())?;
        file.sync_data()?;
        disk.rename(&next, &dir.join(NAME))?;
        disk.sync_dir(dir)
    }

    fn text(&self) -> String {
        let Self { start, entries, chain } = *self;
        let record = Noted {
            v: VERSION,
            first: start.first,
            before: start.chain_before.map(hex::encode),
            lost: start.first_lost,
            last: entries,
            chain: hex::encode(chain),
        };
        let record = serde_json::to_string(&record).expect("it is plain data");
        let sum = hex::encode(Sha256::digest(&record));
        format!("{:<width$}\n", format!("{record} {sum}"), width = LENGTH - 1)
    }
}
