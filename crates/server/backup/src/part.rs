//! A run of entries in one object.
//!
//! ```text
//! magic  [u8;8]
//! before [u8;64]   the head before its first entry
//! end    [u8;64]   the head after its last
//! entries          as `holdfast_log::wal::ExportedEntry` lays them out
//! ```

use crate::store::{BACKUP_PART, BackupDestination, ObjectError};
use bytes::Bytes;
use holdfast_log::{
    Head,
    wal::{Entries, EntriesError, ExportedEntry},
};
use holdfast_types::Index;

const MAGIC: &[u8; 8] = b"HFPART\0\x01";
const HEADER: usize = 8 + 2 * Head::BYTES;

/// A run of entries.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub before: Head,
    pub end: Head,
    /// As it lies in the object, unsealed.
    pub content: Bytes,
    /// Whether it reached the size limit, so that later backups contain the same part.
    pub full: bool,
}

fn head_at(content: &[u8], offset: usize) -> Head {
    Head::from_bytes(content[offset..offset + Head::BYTES].try_into().expect("a range as long as a head"))
}

impl Part {
    /// Reads entries up to `until`, until the part is full; `None` if there are none. `each` receives the
    /// head after every entry.
    pub(crate) fn cut(
        entries: &mut Entries,
        until: Index,
        mut each: impl FnMut(&Head) -> Result<(), EntriesError>,
    ) -> Result<Option<Self>, EntriesError> {
        let before = entries.head();
        let mut content = vec![0; HEADER];
        while content.len() < BACKUP_PART {
            let Some(entry) = entries.next(until)? else { break };
            entry.put(&mut content);
            each(&entries.head())?;
        }
        let end = entries.head();
        if end.index == before.index {
            return Ok(None);
        }
        content[..8].copy_from_slice(MAGIC);
        content[8..8 + Head::BYTES].copy_from_slice(&before.to_bytes());
        content[8 + Head::BYTES..HEADER].copy_from_slice(&end.to_bytes());
        let full = content.len() >= BACKUP_PART;
        Ok(Some(Self { before, end, content: content.into(), full }))
    }

    /// Decodes a part. Only its header is read, and the entries are not verified.
    pub(crate) fn read(content: Bytes) -> Result<Self, &'static str> {
        if content.len() < HEADER || content[..8] != *MAGIC {
            return Err("not a log part");
        }

        let before = head_at(&content, 8);
        let end = head_at(&content, 8 + Head::BYTES);
        let full = content.len() >= BACKUP_PART;
        Ok(Self { before, end, content, full })
    }

    /// Verifies the entries of this part, and calls `each` for every entry after `from`.
    ///
    /// `each` can end the walk by returning [`Walk::Stop`]. Returns the log's head after the last entry that `each`
    /// has accepted. An error consists of an offset in the part and a reason.
    pub(crate) fn walk(
        &self,
        from: Head,
        mut each: impl FnMut(&ExportedEntry, &Head) -> Walk,
    ) -> Result<Head, (u64, String)> {
        let mut rest = self.content.slice(HEADER..);
        let mut head = self.before;

        // The part may begin before `from`. In that case its first entries are verified, but not passed on.
        let mut has_reached_from = self.before.index >= from.index;
        if has_reached_from && self.before != from {
            return Err((0, "it does not begin where the one before it ends".into()));
        }

        while !rest.is_empty() {
            let offset = (self.content.len() - rest.len()) as u64;
            let entry = ExportedEntry::take(&mut rest).map_err(|why| (offset, why.to_owned()))?;
            let next = entry.follows(&head).map_err(|why| (offset, why))?;
            if has_reached_from && each(&entry, &next) == Walk::Stop {
                return Ok(head);
            }
            head = next;

            if !has_reached_from && head.index == from.index {
                has_reached_from = true;
                if head != from {
                    return Err((offset, "its history does not match the preceding parts".into()));
                }
            }
        }

        if head != self.end {
            return Err((self.content.len() as u64, "it does not end at its declared last entry".into()));
        }
        Ok(head)
    }
}

/// Verifies all entries after `from` on a blocking thread, and returns the last head.
pub(crate) async fn check(
    store: &BackupDestination,
    name: &str,
    part: Part,
    from: Head,
) -> Result<Head, ObjectError> {
    let walked = tokio::task::spawn_blocking(move || part.walk(from, |_, _| Walk::On));
    let walked = walked.await.expect("checking a part does not panic");
    walked.map_err(|(offset, why)| store.damaged(name, offset, why))
}

/// Whether to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Walk {
    On,
    Stop,
}

/// Splits content into objects of the size of a part.
pub(crate) fn pieces(content: Vec<u8>) -> impl Iterator<Item = Bytes> {
    let mut rest = Bytes::from(content);
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        Some(rest.split_to(rest.len().min(BACKUP_PART)))
    })
}
