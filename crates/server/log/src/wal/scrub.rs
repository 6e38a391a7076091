//! Checks archived segments, one at a time. A start reads only their headers, so damage inside one would otherwise stay
//! unknown until its events are needed.

use super::{
    archive::{self, Archived, HEADER},
    readable_state::LogDirectory,
};
use crate::ReadError;
use holdfast_os::{Disk, DiskFile};
use holdfast_types::Index;
use std::io::{self, Read};

/// How much of a segment is in memory at once.
const CHUNK_BYTES: usize = 64 << 10;

/// The result of checking one archived segment.
#[derive(Debug)]
pub struct Scrubbed {
    /// The segment's last entry. The next check continues after it.
    pub end: Index,
    /// An error if the segment is damaged or cannot be read.
    pub result: Result<(), ReadError>,
}

impl LogDirectory {
    /// Checks the archived segment that has the entry after `after`; none if that entry is not archived. Blocks.
    pub fn scrub(&self, after: Index) -> Option<Scrubbed> {
        let archived = self.view().archived.iter().find(|archived| archived.end.index > after).cloned()?;
        let result = match is_intact(&*self.disk, &archived) {
            Ok(true) => Ok(()),
            // The reader of events decides, and says what is wrong.
            Ok(false) | Err(_) => archive::unpack(&*self.disk, &archived).map(drop),
        };
        Some(Scrubbed { end: archived.end.index, result })
    }
}

/// Compares the content with its checksum, without holding all of it in memory.
fn is_intact(disk: &dyn Disk, archived: &Archived) -> io::Result<bool> {
    let file = disk.open_read(&archived.path).map_err(io::Error::other)?;
    let mut plain = zstd::stream::read::Decoder::new(FileReader { file, offset: HEADER as u64 })?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut bytes = 0;
    let mut checksum = 0;
    while bytes <= archived.plain_bytes {
        let count = plain.read(&mut chunk)?;
        if count == 0 {
            break;
        }
        bytes += count as u64;
        checksum = crc32c::crc32c_append(checksum, &chunk[..count]);
    }
    Ok(bytes == archived.plain_bytes && checksum == archived.plain_checksum)
}

/// Reads a file from `offset` to its end.
struct FileReader {
    file: Box<dyn DiskFile>,
    offset: u64,
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(self.offset, buffer).map_err(io::Error::other)?;
        self.offset += count as u64;
        Ok(count)
    }
}
