//! Events of configuration.

use super::value::Value;
use crate::{
    confirmation::Confirmed,
    event::{Role, Subject},
};
use holdfast_types::{
    ByteSize, ChangeId, ConfigKey, NamespaceId, NamespacePath, OrgId, PersonId, Stages, Timestamp, TokenId,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// An author, as reviews see it: a user's token is the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Author {
    /// A user, by session or token.
    Person(PersonId),
    /// A program, or a token without a user.
    Token(TokenId),
    Platform,
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person(id) => id.fmt(f),
            Self::Token(id) => id.fmt(f),
            Self::Platform => f.write_str("system"),
        }
    }
}

/// The effect of an edit on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Put {
    Set(Arc<Value>),
    /// The key has no value, and inherits none.
    Delete,
    /// The key's own value is removed, and the inherited one is effective again.
    Inherit,
}

/// One key's part of a write or a change, with the version that it comes after: zero if the key was
/// never there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedEdit {
    pub key: ConfigKey,
    /// The version it was looked at in.
    pub base: u32,
    pub put: Put,
}

/// The reviewers or writers of a namespace: users with one of these roles, and the users named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reviewers {
    pub roles: BTreeSet<Role>,
    /// Members of the org.
    pub people: BTreeSet<PersonId>,
}

/// The own settings of a namespace; unset ones are inherited. Writers are set by an event of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether values may be written without a change that was reviewed.
    pub direct: Option<bool>,
    /// The number of approvals that a change needs.
    pub approvals: Option<u8>,
    /// Whether only users may approve, and never their own changes.
    pub four_eyes: Option<bool>,
    /// The users and roles that approve and publish changes.
    pub reviewers: Option<Reviewers>,
    /// The maximum number of values.
    pub entries: Option<u32>,
    /// The maximum total size of values.
    pub bytes: Option<ByteSize>,
}

/// One of the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    Direct,
    Approvals,
    FourEyes,
    Reviewers,
    Writers,
    Entries,
    Bytes,
}

impl Settings {
    /// These settings without those to inherit again, and with those of `newer` in their place.
    pub(crate) fn with(&self, newer: &Self, inherit: &BTreeSet<Setting>) -> Self {
        let mut own = self.clone();
        for setting in inherit {
            match setting {
                Setting::Direct => own.direct = None,
                Setting::Approvals => own.approvals = None,
                Setting::FourEyes => own.four_eyes = None,
                Setting::Reviewers => own.reviewers = None,
                Setting::Entries => own.entries = None,
                Setting::Bytes => own.bytes = None,
                // A namespace keeps its writers apart from these settings.
                Setting::Writers => {}
            }
        }

        Self {
            direct: newer.direct.or(own.direct),
            approvals: newer.approvals.or(own.approvals),
            four_eyes: newer.four_eyes.or(own.four_eyes),
            reviewers: newer.reviewers.clone().or(own.reviewers),
            entries: newer.entries.or(own.entries),
            bytes: newer.bytes.or(own.bytes),
        }
    }
}

/// The lifecycle stage of a change. The legal transitions are in `state/change.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The change is still being written.
    Draft,
    /// The change waits for reviewers.
    InReview,
    /// The change has the approvals that it needs, as it stands.
    Approved,
    /// A reviewer rejected it; it can be edited and submitted again.
    Rejected,
    /// The change has become a release.
    Published,
    Withdrawn,
}

impl Stage {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Draft => "draft",
            Self::InReview => "in review",
            Self::Approved => "approved",
            Self::Rejected => "rejected",
            Self::Published => "published",
            Self::Withdrawn => "withdrawn",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigEvent {
    NamespaceCreated {
        namespace: NamespaceId,
        org: OrgId,
        path: NamespacePath,
        parent: Option<NamespaceId>,
        description: Arc<str>,
        settings: Arc<Settings>,
    },
    /// The parent, description or settings of a namespace were set.
    NamespaceSet {
        namespace: NamespaceId,
        parent: Option<NamespaceId>,
        description: Arc<str>,
        settings: Arc<Settings>,
    },
    /// The text of a JSON Schema; without one the inherited schema holds. Confirmed if it breaks values
    /// that are there.
    SchemaSet {
        namespace: NamespaceId,
        schema: Option<Arc<str>>,
        confirmed: Option<Confirmed>,
    },
    /// The namespace's path is free. The deletion is unconfirmed only if the namespace was empty.
    NamespaceDeleted {
        namespace: NamespaceId,
        confirmed: Option<Confirmed>,
    },
    /// The next release of a namespace, written directly.
    Written {
        namespace: NamespaceId,
        by: Author,
        release: u32,
        edits: Vec<VersionedEdit>,
        note: Arc<str>,
    },
    Drafted {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        title: Arc<str>,
        edits: Vec<VersionedEdit>,
    },
    /// The change is a draft again, with these edits in the place of those of the same keys.
    Edited {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        title: Option<Arc<str>>,
        edits: Vec<VersionedEdit>,
        dropped: Vec<ConfigKey>,
        /// Keys whose edit stays, on the version that is there now.
        rebased: Vec<(ConfigKey, u32)>,
    },
    /// `hash` is over all edits with their bases; approvals are of it. `stage` is where that brings it.
    Submitted {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        revision: u32,
        hash: [u8; 32],
        stage: Stage,
    },
    Commented {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        text: Arc<str>,
    },
    /// A reviewer approved this revision. `stage` is where that brings the change.
    Approved {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        revision: u32,
        hash: [u8; 32],
        stage: Stage,
    },
    /// A reviewer rejected a change.
    Rejected {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        revision: u32,
        reason: Arc<str>,
    },
    /// A release moved keys it was based on: its approvals are void and it is a draft again.
    Reopened {
        change: ChangeId,
        namespace: NamespaceId,
        release: u32,
        keys: Vec<ConfigKey>,
    },
    /// A change was given up.
    Withdrawn {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        reason: Arc<str>,
    },
    /// Sets the publication time, or cancels it.
    Scheduled {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        at: Option<Timestamp>,
    },
    /// The scheduled time came, and the change could not be published.
    Suspended {
        change: ChangeId,
        namespace: NamespaceId,
        why: Arc<str>,
    },
    /// The next release of a namespace. With `break_glass` it was published without approvals.
    Published {
        change: ChangeId,
        namespace: NamespaceId,
        by: Author,
        release: u32,
        break_glass: Option<Confirmed>,
    },
    /// The default stages of rollouts in a namespace; inherited if none.
    StagesSet {
        namespace: NamespaceId,
        stages: Option<Stages>,
    },
    /// The release that follows in the same batch is rolled out in stages.
    RolloutStarted {
        namespace: NamespaceId,
        by: Author,
        release: u32,
        stages: Stages,
    },
    /// The rollout is in this stage, counted from zero, and not paused.
    RolloutAdvanced {
        namespace: NamespaceId,
        by: Author,
        release: u32,
        stage: u8,
    },
    /// Paused for this reason, or resumed if there is none.
    RolloutPaused {
        namespace: NamespaceId,
        by: Author,
        release: u32,
        why: Option<Arc<str>>,
    },
    /// All clients have it.
    RolloutFinished {
        namespace: NamespaceId,
        by: Author,
        release: u32,
    },
    /// The next release of a namespace. It restores the values that these keys had before the rollout.
    RolloutAborted {
        namespace: NamespaceId,
        by: Author,
        release: u32,
        keys: Vec<ConfigKey>,
        why: Arc<str>,
    },
    /// A secret was shown to a user.
    Revealed {
        namespace: NamespaceId,
        by: Author,
        key: ConfigKey,
        version: u32,
    },
    /// Who writes in a namespace; without any that is inherited.
    WritersSet {
        namespace: NamespaceId,
        writers: Option<Reviewers>,
    },
}

impl ConfigEvent {
    /// Every kind that there is.
    pub const KINDS: [&str; 26] = [
        "namespace.created",
        "namespace.set",
        "namespace.schema_set",
        "namespace.stages_set",
        "namespace.writers_set",
        "namespace.deleted",
        "config.written",
        "config.revealed",
        "change.drafted",
        "change.edited",
        "change.submitted",
        "change.commented",
        "change.approved",
        "change.rejected",
        "change.reopened",
        "change.withdrawn",
        "change.scheduled",
        "change.suspended",
        "change.published",
        "change.break_glass",
        "rollout.started",
        "rollout.advanced",
        "rollout.paused",
        "rollout.resumed",
        "rollout.finished",
        "rollout.aborted",
    ];

    /// The stable name that users and scripts see.
    pub fn kind(&self) -> &'static str {
        self.header().kind
    }

    /// The namespace it is about.
    pub fn namespace(&self) -> NamespaceId {
        self.header().namespace
    }

    /// The change it is about, if it is about one.
    pub fn change(&self) -> Option<ChangeId> {
        self.header().change
    }

    /// The actor; none for automatic events, or if only the envelope records it.
    pub fn by(&self) -> Option<Author> {
        self.header().author
    }

    /// The aggregate it belongs to.
    pub fn subject(&self) -> Subject {
        self.change().map_or(Subject::Namespace(self.namespace()), Subject::Change)
    }

    /// The release of the namespace that it made.
    pub const fn release(&self) -> Option<u32> {
        match self {
            Self::Written { release, .. }
            | Self::Published { release, .. }
            | Self::RolloutAborted { release, .. } => Some(*release),
            _ => None,
        }
    }

    /// Returns the name of the event, and the namespace, change and author that it refers to.
    fn header(&self) -> Header {
        match self {
            Self::NamespaceCreated { namespace, .. } => Header::new("namespace.created", namespace),
            Self::NamespaceSet { namespace, .. } => Header::new("namespace.set", namespace),
            Self::SchemaSet { namespace, .. } => Header::new("namespace.schema_set", namespace),
            Self::StagesSet { namespace, .. } => Header::new("namespace.stages_set", namespace),
            Self::WritersSet { namespace, .. } => Header::new("namespace.writers_set", namespace),
            Self::NamespaceDeleted { namespace, .. } => Header::new("namespace.deleted", namespace),

            Self::Written { namespace, by, .. } => Header::new("config.written", namespace).by(by),
            Self::Revealed { namespace, by, .. } => Header::new("config.revealed", namespace).by(by),

            Self::Drafted { namespace, change, by, .. } => {
                Header::new("change.drafted", namespace).about(change).by(by)
            }
            Self::Edited { namespace, change, by, .. } => {
                Header::new("change.edited", namespace).about(change).by(by)
            }
            Self::Submitted { namespace, change, by, .. } => {
                Header::new("change.submitted", namespace).about(change).by(by)
            }
            Self::Commented { namespace, change, by, .. } => {
                Header::new("change.commented", namespace).about(change).by(by)
            }
            Self::Approved { namespace, change, by, .. } => {
                Header::new("change.approved", namespace).about(change).by(by)
            }
            Self::Rejected { namespace, change, by, .. } => {
                Header::new("change.rejected", namespace).about(change).by(by)
            }
            Self::Reopened { namespace, change, .. } => {
                Header::new("change.reopened", namespace).about(change)
            }
            Self::Withdrawn { namespace, change, by, .. } => {
                Header::new("change.withdrawn", namespace).about(change).by(by)
            }
            Self::Scheduled { namespace, change, by, .. } => {
                Header::new("change.scheduled", namespace).about(change).by(by)
            }
            Self::Suspended { namespace, change, .. } => {
                Header::new("change.suspended", namespace).about(change)
            }
            Self::Published { namespace, change, by, break_glass, .. } => {
                let kind = if break_glass.is_some() { "change.break_glass" } else { "change.published" };
                Header::new(kind, namespace).about(change).by(by)
            }

            Self::RolloutStarted { namespace, by, .. } => Header::new("rollout.started", namespace).by(by),
            Self::RolloutAdvanced { namespace, by, .. } => Header::new("rollout.advanced", namespace).by(by),
            Self::RolloutPaused { namespace, by, why, .. } => {
                let kind = if why.is_some() { "rollout.paused" } else { "rollout.resumed" };
                Header::new(kind, namespace).by(by)
            }
            Self::RolloutFinished { namespace, by, .. } => Header::new("rollout.finished", namespace).by(by),
            Self::RolloutAborted { namespace, by, .. } => Header::new("rollout.aborted", namespace).by(by),
        }
    }
}

/// The name of an event, its namespace, and its change and author if it has them.
struct Header {
    kind: &'static str,
    namespace: NamespaceId,
    change: Option<ChangeId>,
    author: Option<Author>,
}

impl Header {
    const fn new(kind: &'static str, namespace: &NamespaceId) -> Self {
        Self { kind, namespace: *namespace, change: None, author: None }
    }

    const fn about(self, change: &ChangeId) -> Self {
        Self { change: Some(*change), ..self }
    }

    const fn by(self, author: &Author) -> Self {
        Self { author: Some(*author), ..self }
    }
}
