//! The entries of the log: a header and a payload each, linked by a hash chain.
//!
//! Some entries contain no events: the blank entry after an election, membership changes and epochs. Events
//! are numbered across entries, so these leave no gap in the event ids.

use bytes::Bytes;
use holdfast_types::{Epoch, EventId, Index, NodeId, Term};
use sha2::{Digest, Sha256};

/// The maximum size of the reason in the entry that opens an epoch.
pub(crate) const EPOCH_REASON_BYTES: usize = 4 << 10;

/// The hash over an entry and the hash of the one before it.
pub type Chain = [u8; 32];

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Events that take effect unconditionally.
    Batch,
    /// An entry without content.
    Blank,
    /// The members, encoded by the consensus layer.
    Membership,
    /// Opens an epoch. The payload contains the node that leads it, and the reason.
    Epoch,
    /// Events with the head and epoch that they were decided on. If these are still current, the events take
    /// effect; otherwise the entry is void. That depends only on the entries before it, so every member
    /// decides alike.
    Proposal,
}

impl Kind {
    /// The code of the kind in the format.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Batch => 1,
            Self::Blank => 2,
            Self::Membership => 3,
            Self::Epoch => 4,
            Self::Proposal => 5,
        }
    }

    /// Whether the entry was requested from the leader, not created by consensus itself.
    pub(crate) const fn is_data(self) -> bool {
        matches!(self, Self::Batch | Self::Epoch | Self::Proposal)
    }

    pub(crate) const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Batch),
            2 => Some(Self::Blank),
            3 => Some(Self::Membership),
            4 => Some(Self::Epoch),
            5 => Some(Self::Proposal),
            _ => None,
        }
    }
}

/// The header of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    pub kind: Kind,
    /// Indexes are 1, 2, 3, … without gaps.
    pub index: Index,
    /// The term of its leader.
    pub term: Term,
    /// The leader of that term.
    pub leader: NodeId,
    /// The epoch it belongs to; for an epoch entry, the one it opens.
    pub epoch: Epoch,
    /// The id of its first event, or of the next event if it has none.
    pub first: EventId,
    /// The number of events.
    pub count: u32,
    /// The hash chain after this entry.
    pub chain: Chain,
}

/// The size of the header fields that the chain covers.
pub(crate) const FIELDS: usize = 1 + 8 + 8 + 16 + 8 + 8 + 4;

impl EntryHeader {
    /// The last event up to and including this entry.
    pub const fn last(&self) -> EventId {
        EventId::new(self.first.get() + self.count as u64 - 1)
    }

    /// The head after this entry.
    pub(crate) fn head(&self) -> Head {
        let Self { index, term, epoch, chain, .. } = *self;
        Head { event: self.last(), index, term, epoch, chain }
    }

    /// Encodes the fields in little-endian order, without the hash chain.
    pub(crate) fn fields(&self) -> [u8; FIELDS] {
        let mut out = [0; FIELDS];
        out[0] = self.kind.code();
        out[1..9].copy_from_slice(&self.index.get().to_le_bytes());
        out[9..17].copy_from_slice(&self.term.get().to_le_bytes());
        out[17..33].copy_from_slice(&self.leader.as_u128().to_le_bytes());
        out[33..41].copy_from_slice(&self.epoch.get().to_le_bytes());
        out[41..49].copy_from_slice(&self.first.get().to_le_bytes());
        out[49..53].copy_from_slice(&self.count.to_le_bytes());
        out
    }

    /// Decodes the fields; `None` for an unknown kind. The hash chain is zero.
    pub(crate) fn from_fields(bytes: &[u8]) -> Option<Self> {
        let leader = bytes[17..33].try_into().expect("a range of sixteen bytes");
        Some(Self {
            kind: Kind::from_code(bytes[0])?,
            index: Index::new(u64_at(bytes, 1)),
            term: Term::new(u64_at(bytes, 9)),
            leader: NodeId::from_u128(u128::from_le_bytes(leader)),
            epoch: Epoch::new(u64_at(bytes, 33)),
            first: EventId::new(u64_at(bytes, 41)),
            count: u32::from_le_bytes(bytes[49..53].try_into().expect("a range of four bytes")),
            chain: [0; 32],
        })
    }
}

/// The hash chain after an entry: SHA-256 over the chain before it, its fields and its payload.
pub(crate) fn chain(before: &Chain, fields: &[u8; FIELDS], payload: &[u8]) -> Chain {
    let mut hash = Sha256::new();
    hash.update(before);
    hash.update(fields);
    hash.update(payload);
    hash.finalize().into()
}

/// The size of the expected head and epoch at the start of a proposal.
pub(crate) const PROPOSAL: usize = 16;

/// Encodes a proposal.
pub(crate) fn proposal(expected: EventId, epoch: Epoch, events: &[Bytes]) -> Bytes {
    let mut payload = Vec::with_capacity(PROPOSAL + payload_size(events));
    payload.extend_from_slice(&expected.get().to_le_bytes());
    payload.extend_from_slice(&epoch.get().to_le_bytes());
    put_events(&mut payload, events);
    payload.into()
}

/// The reason for rejecting a payload whose events do not fill it exactly.
pub(crate) const LENGTH_MISMATCH: &str = "the lengths of its events do not add up";

/// Decodes the events in a payload, without copying them.
pub(crate) fn events_in(payload: &Bytes, from: usize) -> Result<Vec<Bytes>, String> {
    if payload.len() < from {
        return Err(LENGTH_MISMATCH.into());
    }

    let mut events = Vec::new();
    let mut offset = from;
    while offset < payload.len() {
        let start = offset + EVENT_OVERHEAD;
        let length_bytes = payload.get(offset..start).ok_or(LENGTH_MISMATCH)?;
        let length = u32::from_le_bytes(length_bytes.try_into().expect("a range of four bytes")) as usize;
        let end = start.checked_add(length).filter(|end| *end <= payload.len()).ok_or(LENGTH_MISMATCH)?;
        events.push(payload.slice(start..end));
        offset = end;
    }
    Ok(events)
}

/// Whether a proposal takes effect after this head.
pub(crate) fn takes_effect(payload: &[u8], before: &Head) -> Result<bool, String> {
    Ok(proposal_field(payload, 0)? == before.event.get() && proposal_field(payload, 8)? == before.epoch.get())
}

fn proposal_field(payload: &[u8], offset: usize) -> Result<u64, &'static str> {
    if payload.len() < offset + 8 {
        return Err("it is shorter than a proposal");
    }
    Ok(u64_at(payload, offset))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("a range of eight bytes"))
}

/// The size of the length before each event.
pub(crate) const EVENT_OVERHEAD: usize = 4;

/// Encodes events, each after its length.
pub(crate) fn put_events(payload: &mut Vec<u8>, events: &[Bytes]) {
    for event in events {
        payload.extend_from_slice(&(event.len() as u32).to_le_bytes());
        payload.extend_from_slice(event);
    }
}

/// The encoded size of these events.
pub(crate) fn payload_size(events: &[Bytes]) -> usize {
    events.iter().map(|event| event.len() + EVENT_OVERHEAD).sum()
}

/// The size of a record without its payload: length, checksum, fields, last durable index, and hash chain.
pub(crate) const FRAME: usize = 4 + 4 + FIELDS + 8 + 32;

/// The end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The last event; [`EventId::ZERO`] when there is none.
    pub event: EventId,
    /// The last entry. Entries without events count too.
    pub index: Index,
    /// The term of the last entry.
    pub term: Term,
    /// The current epoch.
    pub epoch: Epoch,
    /// The hash chain up to here.
    pub chain: [u8; 32],
}
