//! Which life of a member speaks: a counter that rises whenever its log is opened, with a random part; and
//! what the member had when that life began.
//!
//! A member that is started from an older copy of its directory has forgotten what it promised. Two things
//! show it, and either is enough for it not to be heard:
//!
//! - Its counter: each member keeps, durably, the highest that it has seen of every other, and hears nothing
//!   that is older. Of two copies that run at once, the first that is heard is the one.
//! - Its contents: peers remember the votes and acknowledgements they received, and refuse an incarnation that starts
//!   with less, however recent it is.
//!
//! A member that merely crashed is never refused: its promises were durable before it made them. Its log may have
//! shrunk since, but only under a later leader, in whose term it has voted by then. So the last vote is compared first,
//! and the end of the log only for equal votes.
//!
//! Promises are written to disk together with incarnations, and at a clean shutdown. A peer that crashed may have
//! forgotten some, and one that was away never knew them: such a peer accepts an older copy.

use super::{
    preallocated_file::{Content, PreallocatedFile},
    recover::OpenError,
};
use holdfast_os::{Disk, DiskError};
use holdfast_types::{Index, NodeId, Term};
use std::{
    collections::BTreeMap,
    fmt,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

const FILE: &str = "incarnation";
const MAGIC: &[u8; 8] = b"HFINCA\0\x01";
const INCARNATION_BYTES: usize = 8 + 16;
const PROMISE: usize = 8 + 8;
/// A node, its last start, its promises, and a start that was refused.
const OTHER: usize = 16 + INCARNATION_BYTES + PROMISE + INCARNATION_BYTES;
/// A new file has room for this many other members.
const OTHERS: usize = 48;

/// One start of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation {
    /// How often the log has been opened.
    pub count: u64,
    /// Distinguishes two copies of a directory that were opened equally often.
    pub nonce: u128,
}

/// What a member has stored or promised to have: a vote in this term, and entries up to this index while that
/// is its last vote. Ordered by vote, then entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurableState {
    /// The term of its last vote.
    pub vote: Term,
    /// The last entry.
    pub entry: Index,
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a vote in term {} and entries up to {}", self.vote, self.entry)
    }
}

/// Why the messages of a member are rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stale {
    /// A later start of it is known.
    #[error(
        "node {node} was started from an older copy of its directory: this is its start {count}, but start \
         {seen} was already seen; remove it from the cluster and let it join as a new member"
    )]
    Older {
        /// The member.
        node: NodeId,
        /// The start that sent the message.
        count: u64,
        /// The latest known start.
        seen: u64,
    },
    /// Another copy of its directory was started before.
    #[error("node {node} runs twice: another copy of its directory was started first")]
    Twin {
        /// The member.
        node: NodeId,
    },
    /// The node had more entries or votes before.
    #[error(
        "node {node} was started from an older copy of its directory: it had {promised}, and began its start \
         {count} with less; remove it from the cluster and let it join as a new member"
    )]
    Forgot {
        /// The member.
        node: NodeId,
        /// The start that sent the message.
        count: u64,
        /// What it had.
        promised: DurableState,
    },
    /// The node's new start could not be stored.
    #[error("cannot record the restart of node {node}: {why}")]
    NotNoted {
        /// The member.
        node: NodeId,
        /// The error of the disk.
        why: String,
    },
}

impl Stale {
    /// Whether the member is rejected for good.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NotNoted { .. })
    }
}

/// What is known of another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Other {
    admitted: Incarnation,
    promised: DurableState,
    refused: Incarnation,
}

impl Other {
    /// Whether messages of this start are accepted; `None` if it is new and must be stored first.
    fn earlier_admission(&self, node: NodeId, incarnation: Incarnation) -> Option<Result<(), Stale>> {
        let count = incarnation.count;
        if incarnation == self.admitted {
            Some(Ok(()))
        } else if count < self.admitted.count {
            Some(Err(Stale::Older { node, count, seen: self.admitted.count }))
        } else if count == self.admitted.count {
            Some(Err(Stale::Twin { node }))
        } else if incarnation == self.refused {
            Some(Err(Stale::Forgot { node, count, promised: self.promised }))
        } else {
            None
        }
    }
}

/// The current start of this member, and the known starts of the others.
pub struct Incarnations {
    disk: Arc<dyn Disk>,
    own: Incarnation,
    /// What this member had when it was started.
    began: DurableState,
    /// Never locked during disk access.
    others: Mutex<BTreeMap<NodeId, Other>>,
    /// The file; locked while it is written.
    file: Mutex<PreallocatedFile>,
}

impl fmt::Debug for Incarnations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incarnations").field("own", &self.own).finish_non_exhaustive()
    }
}

impl Incarnations {
    /// Loads the stored starts, before the new one begins.
    pub(super) fn load(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let file = PreallocatedFile::new(&dir.join(FILE), MAGIC, INCARNATION_BYTES + OTHERS * OTHER);
        let stored = match file.load(&*disk)? {
            Content::Missing => Some(Stored::default()),
            Content::Stored(body) => decode(&body),
            Content::Damaged => None,
        };
        let Stored { own, others } =
            stored.ok_or_else(|| OpenError::FormatDamaged { path: file.path().into() })?;
        let others = Mutex::new(others);
        let file = Mutex::new(file);
        Ok(Self { disk, own, began: DurableState::default(), others, file })
    }

    /// Begins a new start of this member. Durable when it returns. Repeating it after an error is the same
    /// start.
    pub(super) fn begin(&mut self, nonce: u128, has: DurableState) -> Result<(), DiskError> {
        let own = Incarnation { count: self.own.count + 1, nonce };
        let others = self.others().clone();
        self.file().store(&*self.disk, &encode(&own, &others))?;
        self.own = own;
        self.began = has;
        Ok(())
    }

    /// The current start of this member.
    pub fn own(&self) -> Incarnation {
        self.own
    }

    /// What this member had when it was started.
    pub fn began(&self) -> DurableState {
        self.began
    }

    /// Whether messages of this start are accepted, if that is known without disk access.
    pub fn earlier_admission(&self, node: NodeId, incarnation: Incarnation) -> Option<Result<(), Stale>> {
        self.others().get(&node).copied().unwrap_or_default().earlier_admission(node, incarnation)
    }

    /// Decides whether to accept messages from the member `node` after it has restarted as `incarnation`.
    ///
    /// `state_at_start` is the vote and the log position that the member had on disk when it started. The decision is
    /// stored before it is returned, so the first call for an incarnation blocks for one sync.
    ///
    /// # Errors
    /// The member runs from an outdated copy of its data, or its start could not be stored.
    pub fn admit(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        state_at_start: DurableState,
    ) -> Result<(), Stale> {
        let mut file = self.file();
        let mut others = self.others().clone();
        let other = others.entry(node).or_default();
        if let Some(admission) = other.earlier_admission(node, incarnation) {
            return admission;
        }

        // A member that has less on disk than it has acknowledged before has lost data, and is refused.
        let promised = other.promised;
        let refusal =
            (state_at_start < promised).then_some(Stale::Forgot { node, count: incarnation.count, promised });
        match &refusal {
            Some(_) => other.refused = incarnation,
            None => other.admitted = incarnation,
        }

        // `others` is a copy, and the shared state is updated only after the write. A refusal takes effect even if
        // the write fails, but an admission does not.
        let stored = file.store(&*self.disk, &encode(&self.own, &others));
        if let Some(refusal) = refusal {
            if let Err(error) = stored {
                tracing::warn!(%error, "cannot record that a member was rejected");
            }
            self.others().entry(node).or_default().refused = incarnation;
            return Err(refusal);
        }

        stored.map_err(|error| Stale::NotNoted { node, why: error.to_string() })?;
        self.others().entry(node).or_default().admitted = incarnation;
        Ok(())
    }

    /// Remembers what a member has acknowledged.
    pub fn promised(&self, node: NodeId, has: DurableState) {
        let mut others = self.others();
        let other = others.entry(node).or_default();
        other.promised = other.promised.max(has);
    }

    /// Stores the acknowledgements.
    ///
    /// # Errors
    /// The disk failed; what was noted before may be all that is.
    pub(super) fn save_progress(&self) -> Result<(), DiskError> {
        let mut file = self.file();
        let others = self.others().clone();
        if others.is_empty() { Ok(()) } else { file.store(&*self.disk, &encode(&self.own, &others)) }
    }

    fn others(&self) -> MutexGuard<'_, BTreeMap<NodeId, Other>> {
        self.others.lock().expect("no code panics while it holds this lock")
    }

    fn file(&self) -> MutexGuard<'_, PreallocatedFile> {
        self.file.lock().expect("no code panics while it holds this lock")
    }
}

fn encode(own: &Incarnation, others: &BTreeMap<NodeId, Other>) -> Vec<u8> {
    fn put(body: &mut Vec<u8>, incarnation: &Incarnation) {
        body.extend_from_slice(&incarnation.count.to_le_bytes());
        body.extend_from_slice(&incarnation.nonce.to_le_bytes());
    }
    let mut body = Vec::with_capacity(INCARNATION_BYTES + others.len() * OTHER);
    put(&mut body, own);
    for (node, Other { admitted, promised, refused }) in others {
        body.extend_from_slice(&node.as_u128().to_le_bytes());
        put(&mut body, admitted);
        body.extend_from_slice(&promised.vote.get().to_le_bytes());
        body.extend_from_slice(&promised.entry.get().to_le_bytes());
        put(&mut body, refused);
    }
    body
}

/// The content of the file.
#[derive(Default)]
struct Stored {
    own: Incarnation,
    others: BTreeMap<NodeId, Other>,
}

fn number(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?))
}

fn node(bytes: &[u8]) -> Option<NodeId> {
    Some(NodeId::from_u128(u128::from_le_bytes(bytes.get(..16)?.try_into().ok()?)))
}

fn incarnation(bytes: &[u8]) -> Option<Incarnation> {
    Some(Incarnation { count: number(bytes)?, nonce: node(bytes.get(8..)?)?.as_u128() })
}

fn decode(body: &[u8]) -> Option<Stored> {
    let (own, rest) = body.split_at_checked(INCARNATION_BYTES)?;
    let others = rest.chunks(OTHER).map(|bytes| {
        let (admitted, rest) = bytes.get(16..)?.split_at_checked(INCARNATION_BYTES)?;
        let promised =
            DurableState { vote: Term::new(number(rest)?), entry: Index::new(number(rest.get(8..)?)?) };
        let refused = incarnation(rest.get(PROMISE..)?)?;
        Some((node(bytes)?, Other { admitted: incarnation(admitted)?, promised, refused }))
    });
    Some(Stored { own: incarnation(own)?, others: others.collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{DIR, empty_disk, id, share};
    use holdfast_os::SimDisk;

    fn begun(disk: &SimDisk, nonce: u128) -> Incarnations {
        let mut incarnations = Incarnations::load(share(disk), Path::new(DIR)).expect("loads");
        incarnations.begin(nonce, DurableState::default()).expect("begins");
        incarnations
    }

    fn incarnation(count: u64, nonce: u128) -> Incarnation {
        Incarnation { count, nonce }
    }

    fn has(vote: u64, entry: u64) -> DurableState {
        DurableState { vote: Term::new(vote), entry: Index::new(entry) }
    }

    #[test]
    fn stale_member_stays_rejected_across_restarts() {
        let disk = empty_disk(1);
        let node = id(2);
        let incarnations = begun(&disk, 7);
        let admit =
            |incarnations: &Incarnations, incarnation| incarnations.admit(node, incarnation, has(1, 1));
        assert_eq!(incarnations.own(), incarnation(1, 7));
        assert_eq!(admit(&incarnations, incarnation(3, 1)), Ok(()));
        assert_eq!(admit(&incarnations, incarnation(3, 1)), Ok(()));
        disk.restart();
        let incarnations = begun(&disk, 8);
        assert_eq!(incarnations.own(), incarnation(2, 8));
        assert_eq!(admit(&incarnations, incarnation(3, 2)), Err(Stale::Twin { node }));
        assert_eq!(admit(&incarnations, incarnation(2, 1)), Err(Stale::Older { node, count: 2, seen: 3 }));
        assert_eq!(admit(&incarnations, incarnation(4, 2)), Ok(()), "it was started again");
        assert_eq!(admit(&incarnations, incarnation(3, 1)), Err(Stale::Older { node, count: 3, seen: 4 }));
        disk.damage(&Path::new(DIR).join(FILE), |bytes| bytes.fill(1));
        let damaged = Incarnations::load(share(&disk), Path::new(DIR));
        assert!(matches!(damaged, Err(OpenError::FormatDamaged { .. })));
    }

    #[test]
    fn rejects_member_that_lost_state_at_any_incarnation() {
        let disk = empty_disk(1);
        let node = id(2);
        let incarnations = begun(&disk, 7);
        assert_eq!(incarnations.admit(node, incarnation(5, 1), has(3, 10)), Ok(()));
        incarnations.promised(node, has(4, 20));
        incarnations.promised(node, has(3, 90));
        for (count, less) in [(6, has(3, 90)), (7, has(4, 19)), (8, has(0, 0))] {
            let forgot = Stale::Forgot { node, count, promised: has(4, 20) };
            assert_eq!(incarnations.admit(node, incarnation(count, 9), less), Err(forgot.clone()));
            let again = incarnations.admit(node, incarnation(count, 9), has(9, 99));
            assert_eq!(again, Err(forgot), "its words do not become better");
        }
        assert_eq!(
            incarnations.admit(node, incarnation(5, 1), has(3, 10)),
            Ok(()),
            "the life that was heard goes on"
        );
        let forgot = |count| Err(Stale::Forgot { node, count, promised: has(4, 20) });
        assert_eq!(incarnations.earlier_admission(node, incarnation(8, 9)), Some(forgot(8)));
        disk.restart();
        let incarnations = begun(&disk, 8);
        assert_eq!(incarnations.admit(node, incarnation(8, 9), has(9, 99)), forgot(8), "noted");
        assert_eq!(incarnations.admit(node, incarnation(9, 9), has(4, 19)), forgot(9));
        // A leader of a later term may have truncated its log.
        assert_eq!(incarnations.admit(node, incarnation(9, 3), has(5, 2)), Ok(()));
        assert_eq!(incarnations.admit(node, incarnation(10, 3), has(5, 2)), Ok(()));
    }

    #[test]
    fn peer_progress_is_persisted_on_shutdown() {
        let disk = empty_disk(1);
        let node = id(2);
        let incarnations = begun(&disk, 7);
        incarnations.promised(node, has(4, 20));
        incarnations.save_progress().expect("noted");
        disk.restart();
        let refused = begun(&disk, 8).admit(node, incarnation(1, 1), has(4, 19));
        assert!(matches!(refused, Err(Stale::Forgot { .. })), "{refused:?}");
    }

    #[test]
    fn new_incarnation_needs_no_free_space() {
        let disk = empty_disk(1);
        drop(begun(&disk, 7));
        disk.set_capacity(Some(disk.used()));
        let incarnations = begun(&disk, 8);
        for number in 1..=OTHERS as u128 {
            assert_eq!(incarnations.admit(id(number), incarnation(1, 1), has(0, 0)), Ok(()));
        }
        disk.restart();
        assert_eq!(begun(&disk, 9).own(), incarnation(3, 9));
    }
}
