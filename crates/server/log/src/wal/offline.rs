//! Operations on the log of a stopped member: its position, fencing, and recovery into a new cluster after the old one has
//! lost its majority.
//!
//! ```text
//!   old cluster ─► write `format` for the new cluster ─► add members and epoch ─► store commit index ─► done
//!                         └─ from here on every start continues the recovery
//! ```
//!
//! The atomic replacement of `format` decides to which cluster the directory belongs. The log files keep the id of the old
//! cluster, and its history continues in the new one.

use super::{
    appender::{Options, Wal},
    fence_marker::{self as marker, Fence},
    format::{CommittedNote, FORMAT, Format, Mode, Recovering, Vote},
    readable_state::{LogDirectory, Recent, View},
    recover::{self, Inspected, OpenError, read_format},
    replica::{RawEntry, Replica, epoch_payload, founding_error},
    stale_copy_marker,
};
use crate::{Head, Kind, entry::EPOCH_REASON_BYTES};
use bytes::Bytes;
use holdfast_os::{Disk, DiskError};
use holdfast_types::{Epoch, Index, NodeId, Term};
use std::{path::Path, sync::Arc};

/// The position of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub cluster: String,
    pub node: NodeId,
    /// The last entry. Entries after [`Self::committed`] may be committed or not.
    pub tail: Head,
    /// The last entry that is certainly committed.
    pub committed: Head,
    /// The last vote of its node.
    pub vote: Vote,
    /// The epoch in which the node is fenced.
    pub fenced: Option<Epoch>,
}

/// The position of the log in this directory. Changes nothing and needs no lock; the last writes of a running
/// process may be missing.
///
/// # Errors
/// There is no log, it is damaged, or the disk failed.
pub fn position(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Position, OpenError> {
    // A running server may archive or cut a segment while it is read: read again.
    for _ in 0..8 {
        match read_position(disk, dir) {
            Err(_) if recover::lock(&**disk, dir).is_err() => {}
            done => return done,
        }
    }
    read_position(disk, dir)
}

fn read_position(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Position, OpenError> {
    // The note is read first. A running server goes on committing, so a later note could name an entry that was not read.
    let noted = CommittedNote::load(&**disk, dir);
    let Inspected { format, check, archived, segments, .. } =
        recover::inspect_dir(disk, dir, &Options::default())?;
    let tail = segments.all.last().expect("a log has a segment").end;
    let log_id = format.log_id();
    let segments = segments.all;
    let recent = Recent::new(0);
    let replica = Replica::default();
    let view = View { head: tail, segments, archived, recent, replica };
    let store = LogDirectory::new(Arc::clone(disk), dir, log_id, check, view);
    let committed = store.known_committed(noted?, format.mode == Mode::Standalone)?.committed;
    let vote = Vote::load(&**disk, dir)?;
    let fence = marker::load(&**disk, &marker::file(dir), committed.epoch);
    let fenced = fence?.map(|fence| fence.epoch);
    Ok(Position { cluster: format.cluster, node: format.node, tail, committed, vote, fenced })
}

/// Fences the stopped node of this directory in its current epoch, and returns its final position. Repeating
/// it changes nothing.
///
/// # Errors
/// As [`position`]; or the node runs.
pub fn fence(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Position, OpenError> {
    recover::node_of(&**disk, dir)?;
    let _lock = recover::lock(&**disk, dir)?;
    let current = position(disk, dir)?;
    if current.fenced.is_some() {
        return Ok(current);
    }

    let epoch = current.committed.epoch;
    let fence = Fence { epoch, term: current.vote.term.max(current.tail.term) };
    marker::save(&**disk, &mut marker::file(dir), Some(fence))?;
    Ok(Position { fenced: Some(epoch), ..current })
}

/// The new cluster that a log is recovered for.
#[derive(Clone, Copy, Debug)]
pub struct NewCluster<'a> {
    /// The identity of the new cluster.
    pub cluster: &'a str,
    /// The new cluster's only member, with an id that was never used.
    pub node: NodeId,
    /// The encoded membership.
    pub members: &'a [u8],
    /// The reason stored in its first epoch.
    pub why: &'a [u8],
}

/// Why a log could not be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The log never belonged to a cluster.
    #[error("this log never belonged to a cluster; start it as it is")]
    Plain,
    /// The new cluster has the identity of the old one, or an invalid one.
    #[error("the new cluster needs a new ID: one line of 1 to 200 characters")]
    Identity,
    /// The new member has the id of the old one.
    #[error(
        "the only member of the new cluster needs an id that was never used, and {node} is the old one's"
    )]
    Node { node: NodeId },
    /// The reason is longer than [`EPOCH_REASON_BYTES`].
    #[error("reason too long: {bytes} bytes (maximum {})", EPOCH_REASON_BYTES)]
    Reason {
        /// The size of the reason.
        bytes: usize,
    },
}

impl From<DiskError> for RecoverError {
    fn from(error: DiskError) -> Self {
        Self::Log(error.into())
    }
}

/// Turns the log of a cluster that has lost its majority into the log of a new cluster with one member. All
/// entries count as committed, and a new epoch is opened. After a crash the directory belongs wholly to the
/// old cluster, or the next start completes the change.
///
/// The next election is in a later term than any this node knows. A fence is removed.
///
/// # Errors
/// Nothing was changed but what every start changes, unless a disk failed on the way.
pub fn recover(disk: &Arc<dyn Disk>, dir: &Path, anew: &NewCluster<'_>) -> Result<Position, RecoverError> {
    recover::node_of(&**disk, dir)?;
    // The recovery adds two entries, which usually fit into the existing reserve.
    let options = Options { reserve_bytes: 0, ..Options::default() };
    // Entries may be in the page cache only. Opening the log makes them durable.
    let (mut wal, _) = Wal::open(Arc::clone(disk), dir, options)?;
    let format = read_format(&**disk, dir)?;
    // Skipped if this was already done.
    if format.cluster != anew.cluster || format.node != anew.node {
        begin(disk, dir, format, wal.tail().index, anew)?;
    }
    wal.finish_recovery()?;
    drop(wal);
    Ok(position(disk, dir)?)
}

fn begin(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    format: Format,
    last: Index,
    anew: &NewCluster<'_>,
) -> Result<(), RecoverError> {
    if format.mode == Mode::Standalone {
        return Err(RecoverError::Plain);
    }
    if format.node == anew.node {
        return Err(RecoverError::Node { node: anew.node });
    }
    if anew.why.len() > EPOCH_REASON_BYTES {
        return Err(RecoverError::Reason { bytes: anew.why.len() });
    }

    let recovering = Recovering { last, members: anew.members.to_vec(), why: anew.why.to_vec() };
    let new = Format {
        version: format.version,
        mode: Mode::Replicated,
        cluster: anew.cluster.into(),
        node: anew.node,
        // After an unfinished recovery, only the entries in the log count.
        origin: Some(format.origin.unwrap_or_else(|| format.cluster.clone())),
        recovering: Some(recovering),
    };
    if !new.is_writable() || format.cluster == anew.cluster {
        return Err(RecoverError::Identity);
    }
    Ok(holdfast_os::replace_file(&**disk, &dir.join(FORMAT), new.encode().as_bytes())?)
}

impl Wal {
    /// Completes a cluster recovery, if the log's `format` file records that one is in progress.
    ///
    /// It appends the new membership and a new epoch. After a crash it can run again, and skips the finished steps.
    pub(super) fn finish_recovery(&mut self) -> Result<(), OpenError> {
        let store = Arc::clone(&self.store);
        let disk = &*store.disk;
        let dir = &store.dir;
        let format = read_format(disk, dir)?;
        let Some(Recovering { last, members, why }) = &format.recovering else { return Ok(()) };
        let node = format.node;
        let vote = Vote::load(disk, dir)?;

        // The entries get a new term, unless an interrupted run has chosen one already.
        let term = if self.tail().index > *last {
            self.tail().term
        } else {
            Term::new(self.tail().term.max(vote.term).get() + 1)
        };

        let entry = |kind, payload: Bytes| RawEntry { kind, term, leader: node, payload };
        let entries =
            [entry(Kind::Membership, members.clone().into()), entry(Kind::Epoch, epoch_payload(node, why))];

        // An interrupted run may have written some of these entries already, after the original last entry.
        let written_count = self.tail().index.get().saturating_sub(last.get());
        let written_count = usize::try_from(written_count).unwrap_or(usize::MAX).min(entries.len());
        store.cache_for_replication(&entries[written_count..]);
        self.append(&entries[written_count..]).map_err(founding_error)?;

        let vote = Vote { term, voted_for: Some(node) };
        self.write_using_reserve(|| vote.save(disk, dir))?;
        self.commit();
        self.write_using_reserve(|| store.note_committed())?;

        // The fence and the stale-copy marker applied to the old node, and not to the recovered one.
        if disk.exists(&dir.join(marker::FENCE))? {
            let mut file = marker::file(dir);
            self.write_using_reserve(|| marker::save(disk, &mut file, None))?;
        }
        stale_copy_marker::lift(disk, dir)?;

        // The format file changes last, so that a start after a crash repeats the steps above.
        let finished_format = Format { recovering: None, ..format.clone() };
        let write_format =
            || holdfast_os::replace_file(disk, &dir.join(FORMAT), finished_format.encode().as_bytes());
        Ok(self.write_using_reserve(write_format)?)
    }
}
