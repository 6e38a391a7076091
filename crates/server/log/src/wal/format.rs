//! The small files of a log directory and the names of the large ones.
//!
//! `format` is text, for people too, and is written last when a log is created: without it there
//! is no log. `mark` and `committed` are binary, checksummed and replaced whole; `vote` is replaced in
//! place, because it must be possible without space.

use super::preallocated_file::{Content, PreallocatedFile};
use crate::{Chain, Head};
use holdfast_os::{Disk, DiskError, DiskFile, if_exists};
use holdfast_types::{Epoch, EventId, Index, NodeId, Term};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

/// The version of a new directory, which every release can open.
const FIRST_VERSION: u32 = 1;
/// The newest version. All versions have the same layout, and each may hold events up to the format of its number.
pub(super) const VERSION: u32 = holdfast_types::limits::EVENT_FORMAT;
/// Earlier, unreleased builds had the title `holdfast log`, and the same version.
const TITLE: &str = "holdfast write-ahead log";

pub(super) const FORMAT: &str = "format";
pub(super) const LOCK: &str = "lock";
pub(super) const VOTE: &str = "vote";
pub(super) const MARK: &str = "mark";
pub(super) const COMMITTED: &str = "committed";
pub(super) const ARCHIVE: &str = "archive";
pub(super) const SNAPSHOTS: &str = "snapshots";
const SEGMENT_SUFFIX: &str = ".seg";
const ARCHIVE_SUFFIX: &str = ".seg.zst";
const SNAPSHOT_SUFFIX: &str = ".snap";
/// The suffix of a file that is being written.
pub(super) const UNFINISHED: &str = ".new";

/// Why a log could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The directory already contains a log.
    #[error("{} already holds a log", dir.display())]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// There are segments, but no `format` file.
    #[error(
        "{} holds segments of a log but no file `{FORMAT}`, so a new log would hide them; restore that file \
         from a backup, or choose another directory", dir.display()
    )]
    Remains {
        /// The directory.
        dir: PathBuf,
    },
    /// The cluster identity is not valid.
    #[error("a cluster ID must be one line of 1 to 200 characters")]
    Identity,
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// How the entries of a log are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The log has no members, and every durable entry is committed. The first member that opens it replicates it.
    Standalone,
    /// The log belongs to a member of a cluster. It has proposals among its entries, and the file `committed`.
    Replicated,
}

impl Mode {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Replicated => "replicated",
        }
    }
}

/// The content of the file `format`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Format {
    pub version: u32,
    pub mode: Mode,
    pub cluster: String,
    pub node: NodeId,
    /// The cluster that wrote the files, if it was a different one.
    pub origin: Option<String>,
    /// A recovery in progress.
    pub recovering: Option<Recovering>,
}

/// The recovery of a log whose cluster was lost: the entries to append after the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recovering {
    /// The last entry before the recovery.
    pub last: Index,
    /// The new membership.
    pub members: Vec<u8>,
    /// The reason for the new epoch.
    pub why: Vec<u8>,
}

impl Recovering {
    fn encode(&self) -> String {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        format!("recovering {} {} {}.\n", self.last.get(), hex(&self.members), hex(&self.why))
    }

    fn decode(line: &str) -> Option<Self> {
        let bytes = |text: &str| {
            let digits = text.as_bytes().chunks(2).map(std::str::from_utf8);
            digits.map(|digits| u8::from_str_radix(digits.ok()?, 16).ok()).collect::<Option<Vec<u8>>>()
        };
        let mut parts = line.strip_prefix("recovering ")?.strip_suffix('.')?.split(' ');
        let last = Index::new(parts.next()?.parse().ok()?);
        Some(Self { last, members: bytes(parts.next()?)?, why: bytes(parts.next()?)? })
    }
}

/// What is wrong with the file `format`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FormatProblem {
    Newer(u32),
    Unreadable,
}

impl Format {
    /// The format of a new log.
    pub(super) fn new(mode: Mode, cluster: &str, node: NodeId) -> Self {
        Self { version: FIRST_VERSION, mode, cluster: cluster.into(), node, origin: None, recovering: None }
    }

    /// An id that is stored in every file, so that files of two logs cannot be mixed up.
    pub(super) fn log_id(&self) -> [u8; 16] {
        let origin = self.origin.as_ref().unwrap_or(&self.cluster);
        let hash: [u8; 32] = Sha256::digest(origin.as_bytes()).into();
        hash[..16].try_into().expect("a range of sixteen bytes")
    }

    pub(super) fn is_writable(&self) -> bool {
        (1..=200).contains(&self.cluster.len()) && !self.cluster.chars().any(char::is_control)
    }

    pub(super) fn encode(&self) -> String {
        let Self { version, mode, cluster, node, origin, recovering } = self;
        let mode = mode.as_str();
        let mut body = format!("{TITLE}\nversion {version}\nmode {mode}\ncluster {cluster}\nnode {node}\n");
        body.extend(origin.iter().map(|origin| format!("origin {origin}\n")));
        body.extend(recovering.iter().map(Recovering::encode));
        format!("{body}checksum {:08x}\n", crc32c::crc32c(body.as_bytes()))
    }

    /// Parses the log's `format` file. It consists of a title line, several `name value` lines, and a checksum line.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FormatProblem> {
        let text = std::str::from_utf8(bytes).map_err(|_| FormatProblem::Unreadable)?;
        let mut lines = text.lines();

        // Check the version first, because a later version may write the rest differently.
        let has_title = lines.next() == Some(TITLE);
        let version = lines.next().and_then(|line| line.strip_prefix("version ")?.parse::<u32>().ok());
        let version = match version {
            Some(version) if has_title && version > VERSION => return Err(FormatProblem::Newer(version)),
            Some(version @ FIRST_VERSION..) if has_title => version,
            _ => return Err(FormatProblem::Unreadable),
        };

        let body_end = text.rfind("checksum ").ok_or(FormatProblem::Unreadable)?;
        let (body, checksum) = text.split_at(body_end);
        if checksum != format!("checksum {:08x}\n", crc32c::crc32c(body.as_bytes())) {
            return Err(FormatProblem::Unreadable);
        }

        let mode_name = lines.next().and_then(|line| line.strip_prefix("mode "));
        let mode =
            [Mode::Standalone, Mode::Replicated].into_iter().find(|mode| mode_name == Some(mode.as_str()));
        let cluster = lines.next().and_then(|line| line.strip_prefix("cluster "));
        let node = lines.next().and_then(|line| line.strip_prefix("node ")?.parse().ok());
        let (Some(mode), Some(cluster), Some(node)) = (mode, cluster, node) else {
            return Err(FormatProblem::Unreadable);
        };

        // The remaining lines are optional.
        let mut format = Self { version, ..Self::new(mode, cluster, node) };
        for line in lines.filter(|line| !line.starts_with("checksum ")) {
            if let Some(origin) = line.strip_prefix("origin ") {
                format.origin = Some(origin.into());
            } else {
                format.recovering = Some(Recovering::decode(line).ok_or(FormatProblem::Unreadable)?);
            }
        }
        Ok(format)
    }
}

/// The header of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub log_id: [u8; 16],
    /// The head before its first entry.
    pub before: Head,
}

/// The size of the header of a segment.
pub(super) const SEGMENT_HEADER: usize = 128;
const SEGMENT_MAGIC: &[u8; 8] = b"HFSEG\0\0\x01";

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; SEGMENT_HEADER] {
        let mut out = [0; SEGMENT_HEADER];
        out[..8].copy_from_slice(SEGMENT_MAGIC);
        out[8..24].copy_from_slice(&self.log_id);
        put_head(&mut out[24..88], &self.before);
        let checksum = crc32c::crc32c(&out[..124]);
        out[124..].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Reads the header of an open file.
    pub(super) fn read(file: &dyn DiskFile) -> Result<Result<Self, &'static str>, DiskError> {
        let mut bytes = [0; SEGMENT_HEADER];
        let read = file.read_at(0, &mut bytes)?;
        Ok(Self::decode(&bytes[..read]))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        if bytes.len() < SEGMENT_HEADER {
            return Err("truncated segment header");
        }
        if &bytes[..8] != SEGMENT_MAGIC {
            return Err("not a segment file");
        }
        if crc32c::crc32c(&bytes[..124]).to_le_bytes() != bytes[124..SEGMENT_HEADER] {
            return Err("header checksum mismatch");
        }
        Ok(Self {
            log_id: bytes[8..24].try_into().expect("a range of sixteen bytes"),
            before: get_head(&bytes[24..88]),
        })
    }
}

/// The encoded size of a head.
pub(super) const HEAD: usize = 64;

pub(super) fn put_head(out: &mut [u8], head: &Head) {
    out[..8].copy_from_slice(&head.index.get().to_le_bytes());
    out[8..16].copy_from_slice(&head.event.get().to_le_bytes());
    out[16..24].copy_from_slice(&head.term.get().to_le_bytes());
    out[24..32].copy_from_slice(&head.epoch.get().to_le_bytes());
    out[32..64].copy_from_slice(&head.chain);
}

pub(super) fn get_head(bytes: &[u8]) -> Head {
    let number =
        |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a range of eight bytes"));
    let chain: Chain = bytes[32..64].try_into().expect("a range of 32 bytes");
    Head {
        index: Index::new(number(0)),
        event: EventId::new(number(8)),
        term: Term::new(number(16)),
        epoch: Epoch::new(number(24)),
        chain,
    }
}

/// The head before the first entry.
pub(super) const NOTHING: Head =
    Head { event: EventId::ZERO, index: Index::ZERO, term: Term::ZERO, epoch: Epoch::ZERO, chain: [0; 32] };

/// A node's vote in an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The term voted in.
    pub term: Term,
    /// For whom.
    pub voted_for: Option<NodeId>,
}

/// Why the vote could not be read.
#[derive(Debug, thiserror::Error)]
pub enum VoteError {
    /// The file is damaged. Voting again could elect two leaders.
    #[error("{} is damaged; this node must not vote: remove it from the cluster and join it again", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The file is missing, although this member has voted before.
    #[error("{} is gone; this node must not vote: remove it from the cluster and join it again", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Term, whether there is a vote, and the node.
const VOTE_BYTES: usize = 8 + 1 + 16;
const VOTE_MAGIC: &[u8; 8] = b"HFVOTE\0\x01";
const MARK_MAGIC: &[u8; 8] = b"HFMARK\0\x01";
const COMMITTED_MAGIC: &[u8; 8] = b"HFCOMM\0\x01";

pub(super) fn checked(magic: &[u8; 8], body: &[u8]) -> Vec<u8> {
    let mut out = [magic.as_slice(), body].concat();
    let checksum = crc32c::crc32c(&out);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

pub(super) fn unchecked<'a>(magic: &[u8; 8], bytes: &'a [u8], size: usize) -> Option<&'a [u8]> {
    let (content, checksum) = bytes.split_at_checked(8 + size)?;
    let good = content[..8] == *magic && crc32c::crc32c(content).to_le_bytes() == *checksum;
    good.then_some(&content[8..])
}

impl Vote {
    fn file(dir: &Path) -> PreallocatedFile {
        PreallocatedFile::new(&dir.join(VOTE), VOTE_MAGIC, VOTE_BYTES)
    }

    /// Saves the vote. Durable when it returns. Needs no disk space after the first vote.
    pub(super) fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let mut body = [0; VOTE_BYTES];
        body[..8].copy_from_slice(&self.term.get().to_le_bytes());
        if let Some(node) = self.voted_for {
            body[8] = 1;
            body[9..].copy_from_slice(&node.as_u128().to_le_bytes());
        }
        Self::file(dir).store(disk, &body)
    }

    pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<Self, VoteError> {
        let file = Self::file(dir);
        let vote = match file.load(disk)? {
            Content::Missing => Some(Self::default()),
            Content::Stored(body) => Self::decode(&body),
            Content::Damaged => None,
        };
        vote.ok_or_else(|| VoteError::Damaged { path: file.path().into() })
    }

    /// The vote of a member that was started before. Each start creates the file.
    pub(super) fn load_existing(disk: &dyn Disk, dir: &Path) -> Result<Self, VoteError> {
        let path = dir.join(VOTE);
        if !disk.exists(&path)? {
            return Err(VoteError::Missing { path });
        }
        Self::load(disk, dir)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let term = u64::from_le_bytes(body.get(..8)?.try_into().ok()?);
        let node = u128::from_le_bytes(body.get(9..VOTE_BYTES)?.try_into().ok()?);
        let voted_for = (body[8] == 1).then(|| NodeId::from_u128(node));
        Some(Self { term: Term::new(term), voted_for })
    }

    /// Makes the vote durable, and preallocates its file.
    pub(super) fn settle(disk: &dyn Disk, dir: &Path) -> Result<Self, VoteError> {
        let vote = Self::load(disk, dir)?;
        if disk.exists(&dir.join(VOTE))? {
            Self::file(dir).settle(disk)?
        } else {
            vote.save(disk, dir)?
        }
        Ok(vote)
    }
}

/// Stores the end of the durable log.
pub(super) fn save_mark(disk: &dyn Disk, dir: &Path, head: &Head) -> Result<(), DiskError> {
    let mut body = [0; HEAD];
    put_head(&mut body, head);
    holdfast_os::replace_file(disk, &dir.join(MARK), &checked(MARK_MAGIC, &body))
}

/// The stored end. A missing or damaged mark only makes recovery less strict, so it is no error.
pub(super) fn load_mark(disk: &dyn Disk, dir: &Path) -> Result<Option<Head>, DiskError> {
    let bytes = if_exists(disk.read(&dir.join(MARK)))?;
    Ok(bytes.and_then(|bytes| unchecked(MARK_MAGIC, &bytes, HEAD).map(get_head)))
}

/// The stored commit index and membership. Both are in one file, so that they always match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommittedNote {
    /// Entries up to here are committed.
    pub head: Head,
    /// The last membership entry up to there.
    pub members: Option<MembersNote>,
}

/// A membership entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MembersNote {
    pub index: Index,
    pub term: Term,
    pub leader: NodeId,
    pub payload: bytes::Bytes,
}

impl CommittedNote {
    pub(super) fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let mut body = vec![0; HEAD];
        put_head(&mut body, &self.head);
        if let Some(MembersNote { index, term, leader, payload }) = &self.members {
            body.extend_from_slice(&index.get().to_le_bytes());
            body.extend_from_slice(&term.get().to_le_bytes());
            body.extend_from_slice(&leader.as_u128().to_le_bytes());
            body.extend_from_slice(payload);
        }
        holdfast_os::replace_file(disk, &dir.join(COMMITTED), &checked(COMMITTED_MAGIC, &body))
    }

    /// Loads the note. It is only a shortcut: if it is missing or damaged, the archive and the snapshots show
    /// how much was committed at least, and consensus commits the rest again.
    pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, DiskError> {
        let path = dir.join(COMMITTED);
        let Some(bytes) = if_exists(disk.read(&path))? else { return Ok(None) };
        let body = bytes.len().checked_sub(12).and_then(|size| unchecked(COMMITTED_MAGIC, &bytes, size));
        let note = body.and_then(Self::decode);
        if note.is_none() {
            tracing::warn!(file = %path.display(), "damaged file ignored; its content will be rebuilt");
        }
        Ok(note)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (head, rest) = body.split_at_checked(HEAD)?;
        let head = get_head(head);
        if rest.is_empty() {
            return Some(Self { head, members: None });
        }
        let (header, payload) = rest.split_at_checked(32)?;
        let number =
            |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("a range of eight bytes"));
        let leader = u128::from_le_bytes(header[16..].try_into().expect("a range of sixteen bytes"));
        let members = MembersNote {
            index: Index::new(number(0)),
            term: Term::new(number(8)),
            leader: NodeId::from_u128(leader),
            payload: payload.to_vec().into(),
        };
        Some(Self { head, members: Some(members) })
    }
}

pub(super) fn segment_path(dir: &Path, first: Index) -> PathBuf {
    dir.join(format!("{:020}{SEGMENT_SUFFIX}", first.get()))
}

pub(super) fn archive_path(dir: &Path, first: Index) -> PathBuf {
    dir.join(ARCHIVE).join(format!("{:020}{ARCHIVE_SUFFIX}", first.get()))
}

pub(super) fn snapshot_path(dir: &Path, at: EventId) -> PathBuf {
    dir.join(SNAPSHOTS).join(format!("{:020}{SNAPSHOT_SUFFIX}", at.get()))
}

/// The large files of a log directory, found by their names.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub segments: Vec<Index>,
    pub archived: Vec<Index>,
    pub snapshots: Vec<EventId>,
    pub unfinished: Vec<PathBuf>,
}

impl Inventory {
    /// The plain segments in a directory.
    pub(super) fn take_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<Index>, DiskError> {
        let names = if_exists(disk.list(dir))?.unwrap_or_default();
        let first_index = |name: &String| name.strip_suffix(SEGMENT_SUFFIX)?.parse().ok().map(Index::new);
        let mut indexes: Vec<Index> = names.iter().filter_map(first_index).collect();
        indexes.sort();
        Ok(indexes)
    }

    pub(super) fn take(disk: &dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        let mut all = Self::default();
        for subdir in [dir.to_path_buf(), dir.join(ARCHIVE), dir.join(SNAPSHOTS)] {
            for name in disk.list(&subdir)? {
                let number = |suffix| name.strip_suffix(suffix)?.parse::<u64>().ok();
                if name.ends_with(UNFINISHED) {
                    all.unfinished.push(subdir.join(&name));
                } else if let Some(first) = number(SEGMENT_SUFFIX) {
                    all.segments.push(Index::new(first));
                } else if let Some(first) = number(ARCHIVE_SUFFIX) {
                    all.archived.push(Index::new(first));
                } else if let Some(at) = number(SNAPSHOT_SUFFIX) {
                    all.snapshots.push(EventId::new(at));
                }
            }
        }
        // Names have leading zeroes, but a file that was copied by hand may not.
        all.segments.sort();
        all.archived.sort();
        all.snapshots.sort();
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{DIR, empty_disk};

    #[test]
    fn format_round_trips_and_newer_version_is_reported() {
        let recovering = Recovering { last: Index::new(7), members: vec![1, 255], why: Vec::new() };
        let format = Format {
            origin: Some("the one before".into()),
            recovering: Some(recovering),
            ..Format::new(Mode::Replicated, "demo of 2026", NodeId::from_u128(7))
        };
        let text = format.encode();
        assert_eq!(Format::decode(text.as_bytes()), Ok(format));
        let newer = text.replace("version 1", "version 4");
        assert_eq!(Format::decode(newer.as_bytes()), Err(FormatProblem::Newer(4)));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert!(Format::decode(&bytes).is_err(), "byte {at}");
        }
    }

    #[test]
    fn corrupt_vote_is_not_treated_as_missing() {
        let disk = empty_disk(1);
        let dir = Path::new(DIR);
        assert_eq!(Vote::load(&disk, dir).expect("none yet"), Vote::default());
        let vote = Vote { term: Term::new(9), voted_for: Some(NodeId::from_u128(3)) };
        vote.save(&disk, dir).expect("saves");
        disk.restart();
        assert_eq!(Vote::load(&disk, dir).expect("loads"), vote);
        disk.damage(&dir.join(VOTE), |bytes| bytes[20] ^= 1);
        assert_eq!(Vote::load(&disk, dir).expect("its other copy is good"), vote);
        disk.damage(&dir.join(VOTE), |bytes| bytes.fill(1));
        assert!(matches!(Vote::load(&disk, dir), Err(VoteError::Damaged { .. })));
    }
}
