//! Replaces damaged files of a member's log with entries from other members.
//!
//! ```text
//!   damaged ─► write new files to repair/ ─► copy damaged files to quarantine/ ─► write marker
//!      ▲ the log does not open  │ interrupted: resumes                               │
//!      └────────────────────────┘                                                    ▼
//!   repaired ◄── remove marker ◄── replace damaged files ◄── the log does not open; no other member needed
//! ```
//!
//! Invariants:
//!
//! - The damaged files stay in place until all entries were fetched, and keep the log from opening. During the
//!   replacement the marker does. So a crash never leaves a shorter log that looks complete.
//! - Every entry is linked by the hash chain, from a proven start to a proven end: that of the readable records after the
//!   damage, or of the leader's log. See `docs/internals/log.md`.
//! - A damaged file is replaced or removed only after a copy of it is durable.
//! - A log copied from a leader may be shorter than what this member acknowledged in an earlier term. The vote for that
//!   leader is stored first, and explains it to the other members.

use super::{
    appender::Options,
    archive,
    damage::{self, DamagedRange},
    exported_entries::ExportedEntry,
    format::{
        ARCHIVE, CommittedNote, FORMAT, Inventory, Mode, SEGMENT_HEADER, SegmentHeader, Vote, archive_path,
        checked, save_mark, segment_path, unchecked,
    },
    frame::{self, Check},
    incarnation::Incarnations,
    inspect::{LogFile, Problem},
    quarantine,
    recover::{self, OpenError},
    segment_reader::{self, Source},
};
use crate::{Head, wal::quarantine::QUARANTINE_FILES};
use bytes::Bytes;
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock, Failpoint, if_exists};
use holdfast_types::{Index, NodeId};
use serde::{Deserialize, Serialize};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

const REPAIR_DIR: &str = "repair";
/// Exists while damaged files are being replaced, and lists them.
pub(super) const MARKER: &str = "replacing";
const MAGIC: &[u8; 8] = b"HFREPL\0\x01";

/// Why a log could not be repaired.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The log cannot be opened, or its vote is missing.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The received entries do not fit.
    #[error("the received entries do not fit this log: {0}")]
    Foreign(String),
    /// The other members have a different entry where this log has a committed one.
    #[error(
        "{} says that entry {at} was committed, and other members have another one there; \
         this member cannot be repaired: remove it from the cluster and let a fresh directory join", dir.display()
    )]
    History {
        /// The log directory.
        dir: PathBuf,
        /// The entry.
        at: Index,
    },
    /// The quarantine is full, and damaged files are never deleted.
    #[error(
        "{} damaged files are already kept in {}, so the repair has stopped; check the disk of this machine, \
         move them away, and start again", QUARANTINE_FILES, dir.join("quarantine").display()
    )]
    Quarantine {
        /// The log directory.
        dir: PathBuf,
    },
}

impl From<DiskError> for RepairError {
    fn from(error: DiskError) -> Self {
        Self::Open(error.into())
    }
}

/// A completed repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The first problem.
    pub problem: Problem,
    /// The first and the last restored entry.
    pub entries: (Index, Index),
    /// The copies of the damaged files.
    pub kept: Vec<PathBuf>,
}

/// The content of the marker: old files, new files, and the end of the log.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Replacing {
    old: Vec<(u64, bool)>,
    new: Vec<(u64, bool)>,
    /// The new end of the log, if it changes.
    end: Option<Vec<u8>>,
}

/// A repair in progress. The log is locked.
#[derive(Debug)]
pub struct Repair {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    node: NodeId,
    log_id: [u8; 16],
    segment_bytes: u64,
    /// The stored commit index.
    committed_head: Head,
    damaged: DamagedRange,
    /// The end of the restored entries.
    head: Head,
    /// The restored files, and the end of the last one.
    files: Vec<LogFile>,
    open_file: Option<(Arc<dyn DiskFile>, u64)>,
    _lock: Box<dyn DiskLock>,
}

impl Repair {
    /// Begins to repair the first damaged range in the log of a stopped member. Returns `None` if there is no damage
    /// that other members can repair.
    ///
    /// If an earlier repair was interrupted, its work is resumed.
    ///
    /// # Errors
    /// The log cannot be repaired. It was not changed.
    pub fn begin(disk: &Arc<dyn Disk>, dir: &Path, options: &Options) -> Result<Option<Self>, RepairError> {
        if !disk.exists(&dir.join(FORMAT))? {
            return Err(OpenError::NotCreated { dir: dir.into() }.into());
        }
        let lock = recover::lock(&**disk, dir)?;
        let format = recover::read_format(&**disk, dir)?;
        replace_damaged_files(&**disk, dir)?;

        if format.mode == Mode::Standalone || format.recovering.is_some() {
            return Ok(None);
        }
        let Some(damaged) = damage::first_damaged_range(disk, dir, &format, options)? else {
            return Ok(None);
        };

        // A member that has lost its record of the other members' starts, or its vote, must not rejoin the cluster.
        // So both files are loaded here as a check. Only a member that was never started may lack the vote's file.
        let incarnations = Incarnations::load(Arc::clone(disk), dir)?;
        let was_started = incarnations.own().count > 0;
        let vote_check =
            if was_started { Vote::load_existing(&**disk, dir) } else { Vote::load(&**disk, dir) };
        vote_check.map_err(OpenError::from)?;

        if !quarantine::has_room(&**disk, dir)? {
            return Err(RepairError::Quarantine { dir: dir.into() });
        }

        let committed_head = CommittedNote::load(&**disk, dir)?.map_or(Head::NOTHING, |note| note.head);
        let mut repair = Self {
            disk: Arc::clone(disk),
            dir: dir.into(),
            node: format.node,
            log_id: format.log_id(),
            segment_bytes: options.segment_bytes,
            committed_head,
            head: damaged.base,
            damaged,
            files: Vec::new(),
            open_file: None,
            _lock: lock,
        };
        repair.resume()?;
        Ok(Some(repair))
    }

    /// The first problem.
    pub fn problem(&self) -> &Problem {
        &self.damaged.problem
    }

    /// The member that owns this log.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The newest known membership. Its entry may be in the damaged range.
    ///
    /// # Errors
    /// The disk failed.
    pub fn members(&self) -> Result<Option<Bytes>, DiskError> {
        let noted_members = CommittedNote::load(&*self.disk, &self.dir)?.and_then(|note| note.members);
        let candidates = self
            .damaged
            .members
            .clone()
            .into_iter()
            .chain(noted_members.map(|note| (note.index, note.payload)));
        Ok(candidates.max_by_key(|(index, _)| *index).map(|(_, payload)| payload))
    }

    /// The end of the restored entries.
    pub fn head(&self) -> Head {
        self.head
    }

    /// Whether any entry was restored.
    pub fn has_begun(&self) -> bool {
        !self.files.is_empty()
    }

    /// The head that completes the repair, if the readable part of the log proves it.
    pub fn target(&self) -> Option<Head> {
        self.damaged.target
    }

    /// Whether the end of the log is damaged. Then the end of a leader's log completes the repair too.
    pub fn is_end(&self) -> bool {
        self.damaged.is_end
    }

    /// Extends the damage to the end of the log: no member has these entries, so they were never committed.
    /// Returns false if that is not possible.
    ///
    /// # Errors
    /// The disk failed.
    pub fn extend_damage_to_end(&mut self) -> Result<bool, RepairError> {
        let DamagedRange { is_end, planned_files, later_files, .. } = &self.damaged;
        if *is_end || planned_files.iter().chain(later_files).any(|part| part.archived) {
            return Ok(false);
        }
        self.damaged.files.append(&mut self.damaged.later_files);
        self.damaged.planned_files.clear();
        self.damaged.is_end = true;
        self.damaged.target = None;
        self.start_over()?;
        Ok(true)
    }

    /// Adds one more segment to the damaged range: the leader has different entries there, so they were never
    /// committed.
    ///
    /// # Errors
    /// [`RepairError::History`] if it was committed.
    pub fn step_back(&mut self) -> Result<(), RepairError> {
        let committed = self.damaged.base.index <= self.committed_head.index;
        if committed || !self.damaged.is_end || self.damaged.earlier_segments.is_empty() {
            return Err(RepairError::History { dir: self.dir.clone(), at: self.damaged.base.index });
        }
        let (part, base) = self.damaged.earlier_segments.remove(0);
        self.damaged.files.insert(0, part);
        self.damaged.base = base;
        self.damaged.target = None;
        self.start_over()
    }

    /// Discards the restored entries.
    ///
    /// # Errors
    /// The disk failed.
    pub fn start_over(&mut self) -> Result<(), RepairError> {
        self.open_file = None;
        self.files.clear();
        self.head = self.damaged.base;
        Ok(clear(&*self.disk, &self.dir)?)
    }

    /// Adds encoded entries after [`Self::head`]. Durable when it returns.
    ///
    /// # Errors
    /// [`RepairError::Foreign`] if one of them does not follow the one before, or nothing of it is right;
    /// then [`Self::start_over`].
    pub fn take(&mut self, mut entries: Bytes) -> Result<(), RepairError> {
        let mut buffer = Vec::new();
        while !entries.is_empty() {
            let entry = ExportedEntry::take(&mut entries).map_err(|why| RepairError::Foreign(why.into()))?;
            let head = entry.follows(&self.head).map_err(RepairError::Foreign)?;
            if head.index == self.committed_head.index && head.chain != self.committed_head.chain {
                return Err(RepairError::History { dir: self.dir.clone(), at: head.index });
            }
            if self.open_file.is_none() || self.begins_with(head.index, buffer.len()) {
                self.write(&mut buffer)?;
                self.begin_file()?;
            }

            let mut header = entry.header;
            // All restored entries become durable together.
            let synced = self.head.index;
            frame::encode(&mut buffer, &mut header, synced, &self.head.chain, |out| {
                out.extend_from_slice(&entry.payload);
            });
            self.head = head;
        }

        self.write(&mut buffer)?;
        Failpoint::RepairTaken.reached();
        Ok(())
    }

    /// Whether a file begins with this entry.
    fn begins_with(&self, index: Index, waiting: usize) -> bool {
        if self.damaged.is_end {
            self.open_file.as_ref().is_some_and(|(_, used)| used + waiting as u64 > self.segment_bytes)
        } else {
            self.damaged.planned_files.iter().any(|part| part.first == index)
        }
    }

    fn begin_file(&mut self) -> Result<(), RepairError> {
        let first = self.head.index.next();
        let matching = self.damaged.planned_files.iter().find(|part| part.first == first);
        let part = matching.copied().unwrap_or(LogFile { first, archived: false });
        let repair_dir = self.dir.join(REPAIR_DIR);
        if self.files.is_empty() {
            self.disk.create_dir(&repair_dir)?;
            self.disk.sync_dir(&self.dir)?;
        }
        let path = segment_path(&repair_dir, first);
        let header = SegmentHeader { log_id: self.log_id, before: self.head };
        holdfast_os::replace_file(&*self.disk, &path, &header.encode())?;
        self.open_file = Some((self.disk.open(&path)?.into(), SEGMENT_HEADER as u64));
        self.files.push(part);
        Ok(())
    }

    fn write(&mut self, buffer: &mut Vec<u8>) -> Result<(), RepairError> {
        if let Some((file, used)) = self.open_file.as_mut().filter(|_| !buffer.is_empty()) {
            file.write_at(*used, buffer)?;
            file.sync_data()?;
            *used += buffer.len() as u64;
            buffer.clear();
        }
        Ok(())
    }

    /// Reuses the segments that an interrupted repair has fetched. If they do not match the damaged range, they are
    /// discarded and the repair starts over.
    fn resume(&mut self) -> Result<(), RepairError> {
        let repair_dir = self.dir.join(REPAIR_DIR);
        let segments = Inventory::take_segments(&*self.disk, &repair_dir)?;

        // The header of the first fetched segment tells where the interrupted repair began.
        let Some(earlier_base) = segments.first().map(|first| self.header_of(*first)).transpose()?.flatten()
        else {
            return self.start_over();
        };

        // The interrupted repair may have begun before the damaged range. Extend the range back to `earlier_base`.
        while self.damaged.base != earlier_base && self.damaged.base.index > earlier_base.index {
            if self.step_back_to(earlier_base).is_none() {
                return self.start_over();
            }
        }
        if self.damaged.base != earlier_base {
            return self.start_over();
        }

        for (position, first) in segments.iter().enumerate() {
            if *first != self.head.index.next() || self.header_of(*first)? != Some(self.head) {
                return self.start_over();
            }

            // Find the end of the segment's valid records. Only the last segment may have an incomplete write after it.
            let path = segment_path(&repair_dir, *first);
            let file: Arc<dyn DiskFile> = self.disk.open(&path)?.into();
            let mut end = self.head;
            let mut used = SEGMENT_HEADER as u64;
            segment_reader::walk(
                Source::File(Arc::clone(&file)),
                self.head,
                Check::Full,
                |_, frame, next_offset| {
                    end = frame.head();
                    used = next_offset;
                },
            )?;

            let is_last = position + 1 == segments.len();
            if file.size()? != used && !is_last {
                return self.start_over();
            }
            // Cut off the incomplete write, if there is one.
            file.set_len(used)?;
            if is_last {
                // Write the content again to force it to disk. After a failed sync, the kernel may treat pages as
                // written although they are not.
                let mut bytes = vec![0; usize::try_from(used).expect("a segment fits memory")];
                file.read_at(0, &mut bytes)?;
                file.write_at(0, &bytes)?;
            }
            file.sync_data()?;

            let planned_file = self.damaged.planned_files.iter().find(|part| part.first == *first);
            self.files.push(planned_file.copied().unwrap_or(LogFile { first: *first, archived: false }));
            self.open_file = Some((file, used));
            self.head = end;
        }
        Ok(())
    }

    fn step_back_to(&mut self, begun: Head) -> Option<()> {
        let is_possible =
            self.damaged.is_end && self.damaged.earlier_segments.iter().any(|(_, base)| *base == begun);
        if !is_possible {
            return None;
        }
        let (part, base) = self.damaged.earlier_segments.remove(0);
        self.damaged.files.insert(0, part);
        self.damaged.base = base;
        self.damaged.target = None;
        self.head = base;
        Some(())
    }

    /// The head before a restored file, if it is valid.
    fn header_of(&self, first: Index) -> Result<Option<Head>, DiskError> {
        let bytes = self.disk.read(&segment_path(&self.dir.join(REPAIR_DIR), first))?;
        let header = bytes.get(..SEGMENT_HEADER).and_then(|bytes| SegmentHeader::decode(bytes).ok());
        Ok(header.filter(|header| header.log_id == self.log_id).map(|header| header.before))
    }

    /// Replaces the damaged files with the restored ones, which must end at `target`.
    ///
    /// `leader` is given if `target` is the end of that leader's log, and not a head known from the local files.
    ///
    /// # Errors
    /// Returns [`RepairError::Foreign`], and changes nothing, if the restored entries do not end at `target`.
    pub fn finish(mut self, target: &Head, leader: Option<NodeId>) -> Result<Repaired, RepairError> {
        if self.head != *target {
            return Err(RepairError::Foreign(format!("it does not end at entry {}", target.index)));
        }

        // Close the restored files. There must be at least one file, even if it has no entries.
        if self.open_file.is_none() {
            self.begin_file()?;
        }
        self.open_file = None;
        self.pack()?;
        if let Some(leader) = leader {
            self.vote_for(leader, target)?;
        }

        // Keep the damaged files in quarantine.
        let disk = &*self.disk;
        let mut kept = Vec::new();
        for part in &self.damaged.files {
            kept.extend(quarantine::keep(disk, &self.dir, &part.path(&self.dir))?);
        }
        Failpoint::RepairKept.reached();

        // Write a marker that lists the old and the new files. After a crash, the next start completes the replacement
        // from this marker.
        let stored_form = |part: &LogFile| (part.first.get(), part.archived);
        let replacing = Replacing {
            old: self.damaged.files.iter().map(stored_form).collect(),
            new: self.files.iter().map(stored_form).collect(),
            end: self.damaged.is_end.then(|| self.head.to_bytes().to_vec()),
        };
        let body = postcard::to_vec(&replacing).expect("names are plain data");
        holdfast_os::replace_file(disk, &self.dir.join(MARKER), &checked(MAGIC, &body))?;
        Failpoint::RepairMarked.reached();
        replace_damaged_files(disk, &self.dir)?;

        let entries = (self.damaged.base.index.next(), self.head.index);
        Ok(Repaired { problem: self.damaged.problem, entries, kept })
    }

    /// Votes for the leader whose log was copied, unless there is a vote of that term or a later one.
    fn vote_for(&self, leader: NodeId, end: &Head) -> Result<(), RepairError> {
        let disk = &*self.disk;
        if end.term > Vote::load(disk, &self.dir).map_err(OpenError::from)?.term {
            Vote { term: end.term, voted_for: Some(leader) }.save(disk, &self.dir)?;
        }
        Ok(())
    }

    /// Compresses the files that belong into the archive.
    fn pack(&self) -> Result<(), RepairError> {
        let repair_dir = self.dir.join(REPAIR_DIR);
        for (at, part) in self.files.iter().enumerate().filter(|(_, part)| part.archived) {
            let path = segment_path(&repair_dir, part.first);
            let before = self.header_of(part.first)?.expect("it was written here");
            let end = match self.files.get(at + 1) {
                Some(next) => self.header_of(next.first)?.expect("it was written here"),
                None => self.head,
            };
            let plain = self.disk.read(&path)?;
            let packed = archive::packed(self.log_id, before, end, &plain);
            let packed =
                packed.map_err(|error| DiskError::new(holdfast_os::Operation::Write, &path, error))?;
            holdfast_os::replace_file(&*self.disk, &packed_path(&self.dir, part.first), &packed)?;
        }
        Ok(())
    }
}

fn packed_path(dir: &Path, first: Index) -> PathBuf {
    let name = archive_path(dir, first);
    dir.join(REPAIR_DIR).join(name.file_name().expect("a file has a name"))
}

/// Replaces the damaged log files with the restored files, as listed in the repair marker in `dir`.
///
/// It does nothing if there is no marker, and can be repeated after a crash.
fn replace_damaged_files(disk: &dyn Disk, dir: &Path) -> Result<(), RepairError> {
    let path = dir.join(MARKER);
    let Some(bytes) = if_exists(disk.read(&path))? else { return Ok(()) };
    // The body lies between a magic number and a checksum, which have 12 bytes together.
    let body = bytes.len().checked_sub(12).and_then(|size| unchecked(MAGIC, &bytes, size));
    let replacing: Option<Replacing> = body.and_then(|body| postcard::from_bytes(body).ok());
    let replacing = replacing.ok_or(OpenError::FormatDamaged { path: path.clone() })?;

    let to_file =
        |(first, archived): &(u64, bool)| LogFile { first: Index::new(*first), archived: *archived };
    for part in replacing.new.iter().map(to_file) {
        let from = if part.archived {
            packed_path(dir, part.first)
        } else {
            segment_path(&dir.join(REPAIR_DIR), part.first)
        };
        holdfast_os::replace_file(disk, &part.path(dir), &disk.read(&from)?)?;
        Failpoint::RepairReplaced.reached();
    }

    for old in replacing.old.iter().filter(|old| !replacing.new.contains(old)) {
        if_exists(disk.remove(&to_file(old).path(dir)))?;
    }
    disk.sync_dir(dir)?;
    disk.sync_dir(&dir.join(ARCHIVE))?;

    // If the end of the log was repaired, record the new end as durable.
    if let Some(end) = replacing.end.as_deref().and_then(|end| end.try_into().ok()) {
        save_mark(disk, dir, &Head::from_bytes(end))?;
    }

    quarantine::clear_suspect(disk, dir)?;
    Failpoint::RepairDone.reached();
    disk.remove(&path)?;
    disk.sync_dir(dir)?;
    Ok(clear(disk, dir)?)
}

/// Removes the restored files.
pub(super) fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let repair_dir = dir.join(REPAIR_DIR);
    let names = if_exists(disk.list(&repair_dir))?.unwrap_or_default();
    if names.is_empty() {
        return Ok(());
    }
    for name in names {
        disk.remove(&repair_dir.join(name))?;
    }
    disk.sync_dir(&repair_dir)
}

/// Whether a replacement of files was interrupted.
pub(super) fn is_replacing(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    disk.exists(&dir.join(MARKER))
}
