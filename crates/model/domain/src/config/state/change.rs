//! Changes: edits of many keys that are reviewed, and published together.
//!
//! ```text
//!   draft ──▶ in review ──▶ approved ──▶ published
//!     ▲ ▲         │  │          │  │
//!     │ └─────────┴──┼──────────┘  │         (edited, or its base moved)
//!     │              ▼             │
//!     └────────── rejected ◀───────┘
//! ```
//! Everything that is not published can be withdrawn. Invariants:
//! - an approval is of one content: the hash over every edit and the version it was made on. What
//!   changes an edit, or moves such a version, takes the approvals away in the same batch.
//! - exactly the approved content is published, except by a recorded break-glass.

use crate::config::{Author, Stage, VersionedEdit};
use holdfast_types::{ConfigKey, EventId, NamespaceId, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeSet, sync::Arc};

use Stage::{Approved, Draft, InReview, Published, Rejected, Withdrawn};

/// The legal steps; nothing else ever happens to a change. Staying put is always legal. A draft is
/// approved at once where no approval is asked for, and rejected ones are submitted again as they are.
/// What is not approved is published by break-glass only.
pub(super) const TRANSITIONS: &[(Stage, Stage)] = &[
    (Draft, InReview),
    (Draft, Approved),
    (InReview, Approved),
    (InReview, Draft),
    (Approved, Draft),
    (InReview, Rejected),
    (Approved, Rejected),
    (Rejected, Draft),
    (Rejected, InReview),
    (Rejected, Approved),
    (Approved, Published),
    (InReview, Published),
    (Draft, Published),
    (Rejected, Published),
    (Draft, Withdrawn),
    (InReview, Withdrawn),
    (Approved, Withdrawn),
    (Rejected, Withdrawn),
];

impl Stage {
    /// Whether the life cycle lets it go there.
    pub fn may_go(self, to: Self) -> bool {
        self == to || TRANSITIONS.contains(&(self, to))
    }

    /// Whether reviewers have it: its content is fixed and may be approved.
    pub const fn is_reviewed(self) -> bool {
        matches!(self, InReview | Approved)
    }
}

/// One edit of a change, and the event that holds its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedEdit {
    pub edit: VersionedEdit,
    pub event: EventId,
}

/// A reviewer's approval of the last submitted content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    pub by: Author,
    pub event: EventId,
}

/// When an approved change is to be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The time at which the change is published.
    pub at: Timestamp,
    /// Who scheduled it, and counts as its publisher.
    pub by: Author,
}

/// A change that is neither published nor withdrawn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub namespace: NamespaceId,
    pub title: Arc<str>,
    /// The author is who drafted the change.
    pub author: Author,
    /// Everyone who has edited the change.
    pub writers: Arc<BTreeSet<Author>>,
    pub stage: Stage,
    /// The number of times that the change was submitted.
    pub revision: u32,
    /// The hash of the content that was submitted last.
    pub hash: [u8; 32],
    pub edits: OrdMap<ConfigKey, ProposedEdit>,
    /// Bytes of its values.
    pub bytes: u64,
    /// The approvals of the content as it stands.
    pub approvals: Vec<Approval>,
    pub schedule: Option<Schedule>,
    /// Why it was not published when it should have been.
    pub suspended: Option<Arc<str>>,
    /// The release that moved what it was based on, since it was edited last.
    pub moved: Option<u32>,
    pub comments: u32,
    /// The number of times that the change was edited.
    pub steps: u32,
    pub drafted: EventId,
    /// The event that last changed it.
    pub changed: EventId,
    /// The number of events about this change so far.
    pub sequence: u64,
}

impl Change {
    pub(super) fn set_stage(&mut self, to: Stage) {
        if self.stage.may_go(to) {
            self.stage = to;
        }
        if !to.is_reviewed() {
            self.approvals.clear();
            self.schedule = None;
        }
    }

    /// Puts edits in the place of those of the same keys.
    pub(super) fn replace_edits(&mut self, edits: &[VersionedEdit], event: EventId) {
        for edit in edits {
            self.drop_key(&edit.key);
            self.bytes += edit.size();
            self.edits.insert(edit.key.clone(), ProposedEdit { edit: edit.clone(), event });
        }
    }

    pub(super) fn drop_key(&mut self, key: &ConfigKey) {
        if let Some(old) = self.edits.remove(key) {
            self.bytes -= old.edit.size();
        }
    }

    /// SHA-256 over all that an approval is of: where, and each edit with the version it was made on.
    pub fn content_hash(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(self.namespace.as_u128().to_be_bytes());
        let edits: Vec<&VersionedEdit> = self.edits.values().map(|proposed| &proposed.edit).collect();
        hash.update(postcard::to_vec(&edits).expect("an edit has no type that postcard refuses"));
        hash.finalize().into()
    }
}

impl VersionedEdit {
    /// Bytes of the value that it brings.
    pub fn size(&self) -> u64 {
        match &self.put {
            crate::config::Put::Set(value) => value.size(),
            crate::config::Put::Delete | crate::config::Put::Inherit => 0,
        }
    }
}
