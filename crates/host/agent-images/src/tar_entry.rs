//! Reads the members of a tar archive.
//!
//! Unlike the reader of the `tar` crate it limits the length of extended headers. It supports ustar, GNU long names and
//! pax. Sparse files are refused: image builders do not write them, and they could exceed the size limit.

use crate::{
    decompress::Stream,
    error::PullError,
    tree::{Attributes, IMAGE_PATH},
};
use bytes::Bytes;
use rustix::fs::Timespec;
use std::ops::Range;
use tar::{EntryType, Header, PaxExtensions};

/// Extended headers of one file in a layer.
const IMAGE_HEADER: usize = 1 << 20;

/// The type of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    Symlink,
    HardLink,
    Pipe,
    Device,
}

/// The header of a member.
#[derive(Debug)]
pub struct Member {
    pub kind: Kind,
    /// Not validated.
    pub path: Vec<u8>,
    /// The target of a link. Not validated.
    pub link: Vec<u8>,
    pub size: u64,
    pub attributes: Attributes,
}

/// Reads the members in order.
pub struct Members<'a> {
    stream: Stream<'a>,
    /// The remaining bytes of the current member, and the padding after it.
    remaining_bytes: u64,
    padding: u64,
}

const BLOCK: usize = 512;

/// The maximum of extended headers before a member. Common formats have at most three.
const EXTENSIONS: usize = 8;

/// The content of the extended headers before a member.
#[derive(Default)]
struct Extended {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    mtime: Option<u64>,
}

fn malformed(why: &str) -> PullError {
    PullError::Image(format!("it is not a valid archive: {why}"))
}

/// The positions of the numbers in a header.
const MODE: Range<usize> = 100..108;
const UID: Range<usize> = 108..116;
const GID: Range<usize> = 116..124;
const SIZE: Range<usize> = 124..136;
const MTIME: Range<usize> = 136..148;

/// A number in a header. A blank field is zero, as in most readers.
fn header_number<N: Default>(header: &Header, field: Range<usize>, read: std::io::Result<N>) -> Option<N> {
    let blank = header.as_bytes()[field].iter().all(|byte| matches!(byte, 0 | b' '));
    if blank { Some(N::default()) } else { read.ok() }
}

impl<'a> Members<'a> {
    pub fn new(stream: Stream<'a>) -> Self {
        Self { stream, remaining_bytes: 0, padding: 0 }
    }

    pub fn budget(&mut self) -> &mut crate::decompress::Budget {
        self.stream.budget
    }

    /// The rest of the stream.
    pub fn into_stream(self) -> Stream<'a> {
        self.stream
    }

    /// The next bytes of the current member; empty only at its end.
    pub fn take(&mut self) -> Result<Bytes, PullError> {
        let limit = usize::try_from(self.remaining_bytes).unwrap_or(usize::MAX);
        if limit == 0 {
            return Ok(Bytes::new());
        }
        let bytes = self.stream.take(limit)?;
        if bytes.is_empty() {
            return Err(malformed("it ends in the middle of a file"));
        }
        self.remaining_bytes -= bytes.len() as u64;
        Ok(bytes)
    }

    /// The next member; `None` at the end of the archive.
    pub fn next(&mut self) -> Result<Option<Member>, PullError> {
        let mut extended = Extended::default();
        for _ in 0..=EXTENSIONS {
            self.skip()?;
            let Some(header) = self.header()? else { return Ok(None) };
            let kind = header.entry_type();
            let size = header_number(&header, SIZE, header.entry_size())
                .ok_or_else(|| malformed("a size is not a number"))?;
            self.begin_content(size);
            match kind {
                EntryType::GNULongName => extended.path = Some(self.text(IMAGE_PATH)?),
                EntryType::GNULongLink => extended.link = Some(self.text(IMAGE_PATH)?),
                EntryType::XHeader => {
                    let bytes = self.whole(IMAGE_HEADER)?;
                    extended.read_pax(&bytes)?;
                }
                // A global header applies to all members, and has nothing that is needed here.
                EntryType::XGlobalHeader => {}
                _ => return self.member(&header, extended).map(Some),
            }
        }
        Err(malformed("too many extended headers before one file"))
    }

    fn begin_content(&mut self, size: u64) {
        self.remaining_bytes = size;
        self.padding = (BLOCK as u64 - size % BLOCK as u64) % BLOCK as u64;
    }

    fn skip(&mut self) -> Result<(), PullError> {
        let padding = std::mem::take(&mut self.padding);
        self.stream.budget.announce(self.remaining_bytes.saturating_add(padding))?;
        while !self.take()?.is_empty() {}
        // Some tools, such as `umoci insert`, omit the last padding and the end mark. Like other readers, this one
        // treats it as the end.
        let mut left = usize::try_from(padding).expect("less than a block");
        while left > 0 {
            match self.stream.take(left)?.len() {
                0 => break,
                count => left -= count,
            }
        }
        Ok(())
    }

    fn header(&mut self) -> Result<Option<Header>, PullError> {
        let mut header = Header::new_old();
        let block: &mut [u8] = header.as_mut_bytes();
        let mut filled = 0;
        while filled < BLOCK {
            match self.stream.read(&mut block[filled..])? {
                0 if filled == 0 => return Ok(None),
                0 => return Err(malformed("it ends in the middle of a header")),
                count => filled += count,
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum::<u32>()
            - block[148..156].iter().map(|byte| u32::from(*byte)).sum::<u32>()
            + 8 * 32;
        if header.cksum().ok() != Some(sum) {
            return Err(malformed("a header's checksum is wrong"));
        }
        Ok(Some(header))
    }

    fn whole(&mut self, limit: usize) -> Result<Vec<u8>, PullError> {
        if self.remaining_bytes > limit as u64 {
            return Err(malformed("an extended header or a name is too long"));
        }
        let mut bytes = Vec::with_capacity(self.remaining_bytes as usize);
        while self.remaining_bytes > 0 {
            bytes.extend(self.take()?);
        }
        Ok(bytes)
    }

    fn text(&mut self, limit: usize) -> Result<Vec<u8>, PullError> {
        let mut bytes = self.whole(limit)?;
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        Ok(bytes)
    }

    /// Builds a member from its tar header. Values from the `extended` headers take precedence.
    fn member(&mut self, header: &Header, extended: Extended) -> Result<Member, PullError> {
        let path = extended.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let kind = match header.entry_type() {
            EntryType::Regular | EntryType::Continuous if path.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink,
            EntryType::Link => Kind::HardLink,
            EntryType::Fifo => Kind::Pipe,
            EntryType::Char | EntryType::Block => Kind::Device,
            EntryType::GNUSparse => return Err(malformed("it has a sparse file, which is not supported")),
            other => {
                return Err(malformed(&format!(
                    "it has an entry of unknown type {:?}",
                    other.as_byte() as char
                )));
            }
        };

        // Only files have content. Like other tar readers, we ignore the size in the header of any other member.
        let size_in_header = self.remaining_bytes;
        let size = if kind == Kind::File { extended.size.unwrap_or(size_in_header) } else { 0 };
        self.begin_content(size);

        let link = extended.link.or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned));
        let mode =
            header_number(header, MODE, header.mode()).ok_or_else(|| malformed("a mode is not a number"))?;
        let mtime = extended.mtime.or(header_number(header, MTIME, header.mtime())).unwrap_or(0);
        // The time is capped at what fits in 32 bits.
        let seconds = i64::from(u32::try_from(mtime).unwrap_or(u32::MAX));
        let attributes = Attributes {
            uid: owner_id(extended.uid.or(header_number(header, UID, header.uid())))?,
            gid: owner_id(extended.gid.or(header_number(header, GID, header.gid())))?,
            mode: mode & 0o7777,
            modified: Timespec { tv_sec: seconds, tv_nsec: 0 },
        };
        Ok(Member { kind, path, link: link.unwrap_or_default(), size, attributes })
    }
}

fn owner_id(number: Option<u64>) -> Result<u32, PullError> {
    match number.map(u32::try_from) {
        // For the kernel the largest number means "do not change".
        Some(Ok(id)) if id != u32::MAX => Ok(id),
        _ => Err(malformed("owner ID is invalid or out of range")),
    }
}

impl Extended {
    fn read_pax(&mut self, bytes: &[u8]) -> Result<(), PullError> {
        for record in PaxExtensions::new(bytes) {
            let record = record.map_err(|_| malformed("an extended header cannot be read"))?;
            let key = record.key_bytes();
            let value = record.value_bytes();
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => {
                    self.size = Some(pax_number(value).ok_or_else(|| malformed("a size is not a number"))?)
                }
                b"uid" => {
                    self.uid = Some(pax_number(value).ok_or_else(|| malformed("an owner is not a number"))?)
                }
                b"gid" => {
                    self.gid = Some(pax_number(value).ok_or_else(|| malformed("an owner is not a number"))?)
                }
                b"mtime" => self.mtime = pax_number(value),
                key if key.starts_with(b"GNU.sparse.") => {
                    return Err(malformed("it has a sparse file, which is not supported"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Parses the whole part of a number in a pax header.
fn pax_number(value: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?;
    text.split('.').next()?.parse().ok()
}
