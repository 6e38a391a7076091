//! Recognises the format of a dump by its first bytes.

use crate::refusal::Refusal;

/// Where the header of a tar archive has the word `ustar`.
const TAR_MAGIC_OFFSET: usize = 257;

/// The first bytes of files that the programs of a database's image may not be able to read.
const UNSUPPORTED: [(&[u8], &str); 7] = [
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"\x04\x22\x4d\x18", "compressed with lz4"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"BZh", "compressed with bzip2"),
    (b"PK\x03\x04", "a zip archive"),
    (b"\xff\xfe", "text in UTF-16"),
    (b"\xfe\xff", "text in UTF-16"),
];

/// The format of a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A script for psql.
    Sql,
    /// The custom format of `pg_dump`.
    Custom,
    /// The tar format of `pg_dump`.
    Tar,
    /// A tar archive of its directory format.
    Directory,
    /// One of the others, compressed.
    Gzip,
}

impl Format {
    /// The bytes at the start of a file that decide its format.
    pub const HEAD_BYTES: usize = 512;

    /// The format of a file that begins with `head`.
    ///
    /// # Errors
    /// The file is empty, or has a format that an import does not read.
    pub fn of(head: &[u8]) -> Result<Self, Refusal> {
        if head.is_empty() {
            return Err(Refusal::Empty);
        }
        for (magic, what) in UNSUPPORTED {
            if head.starts_with(magic) {
                return Err(Refusal::UnsupportedFormat(what));
            }
        }

        let tar_magic = head.get(TAR_MAGIC_OFFSET..).unwrap_or_default();
        if head.starts_with(b"PGDMP") {
            Ok(Self::Custom)
        } else if head.starts_with(b"\x1f\x8b") {
            Ok(Self::Gzip)
        } else if tar_magic.starts_with(b"ustar\0") || tar_magic.starts_with(b"ustar  \0") {
            Ok(if head.starts_with(b"toc.dat\0") { Self::Tar } else { Self::Directory })
        } else {
            Ok(Self::Sql)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_from_the_first_bytes() {
        let tar = [&b"toc.dat"[..], &[0; 250], b"ustar\x0000"].concat();
        let sql_with_the_word = [&[b' '; 256][..], b"mustard"].concat();

        assert_eq!(Format::of(b"PGDMP\x01\x10"), Ok(Format::Custom));
        assert_eq!(Format::of(b"\x1f\x8b\x08"), Ok(Format::Gzip));
        assert_eq!(Format::of(&tar), Ok(Format::Tar));
        assert_eq!(Format::of(&[&b"dump/"[..], &tar[5..]].concat()), Ok(Format::Directory));
        assert_eq!(Format::of(&sql_with_the_word), Ok(Format::Sql));
        assert_eq!(Format::of(b""), Err(Refusal::Empty));
        assert_eq!(Format::of(b"\xff\xfe-\0-\0"), Err(Refusal::UnsupportedFormat("text in UTF-16")));
    }
}
