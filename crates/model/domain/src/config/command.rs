//! Commands about configuration.

use super::event::{Put, Reviewers, Setting, Settings};
use crate::confirmation::{Confirmed, Content};
use holdfast_types::{ChangeId, ConfigKey, EventId, NamespaceId, NamespacePath, OrgId, Stages, Timestamp};
use std::{collections::BTreeSet, sync::Arc};

/// A requested change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    pub key: ConfigKey,
    pub put: Put,
    /// What it must be now, or the command is rejected.
    pub expect: Option<Expect>,
}

/// A precondition on a key. It is checked when the edit is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The namespace has it in this version; zero if it must have no value of its own.
    Version(u32),
    /// The key's effective value, own or inherited, was published by one of these events.
    Event(Vec<EventId>),
    /// The key has an effective value.
    Something,
    /// The key has no effective value.
    Nothing,
}

/// The namespace that another one is to inherit from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inherits {
    /// The parent path's namespace, if there is one.
    Front,
    From(NamespaceId),
}

/// Changes to a namespace. What is not given stays as it is, so that two users who change different settings
/// do not undo each other's change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceChange {
    pub inherits: Option<Inherits>,
    pub description: Option<Arc<str>>,
    /// Settings that it is to have.
    pub settings: Option<Arc<Settings>>,
    /// The users and roles that are to write in the namespace.
    pub writers: Option<Reviewers>,
    /// Settings that it is to inherit again.
    pub inherit: BTreeSet<Setting>,
    /// The namespace must have been changed last by one of these events.
    pub expect: Option<Vec<EventId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigCommand {
    CreateNamespace {
        org: OrgId,
        path: NamespacePath,
        inherits: Inherits,
        description: Arc<str>,
        settings: Arc<Settings>,
        writers: Option<Reviewers>,
    },
    /// Changes settings of a namespace.
    SetNamespace {
        namespace: NamespaceId,
        change: NamespaceChange,
    },
    /// Sets or removes a JSON Schema. If existing values violate it, it needs a confirmation. `expect` is as in
    /// [`NamespaceChange`].
    SetSchema {
        namespace: NamespaceId,
        schema: Option<Arc<str>>,
        expect: Option<Vec<EventId>>,
        forced: Option<(Content, Confirmed)>,
    },
    /// Needs a confirmation unless the namespace is empty.
    DeleteNamespace {
        namespace: NamespaceId,
        shown: Content,
        confirmed: Option<Confirmed>,
    },
    /// All or nothing, where direct writes are allowed.
    Write {
        namespace: NamespaceId,
        edits: Vec<Edit>,
        note: Arc<str>,
    },
    Draft {
        namespace: NamespaceId,
        title: Arc<str>,
        edits: Vec<Edit>,
    },
    /// A step of a change that is there.
    Change {
        change: ChangeId,
        step: ChangeStep,
    },
    /// Like [`Self::Write`], rolled out in these stages instead of those of the namespace; at once if there
    /// are none.
    WriteInStages {
        namespace: NamespaceId,
        edits: Vec<Edit>,
        note: Arc<str>,
        stages: Stages,
    },
    /// The default stages of rollouts; inherited if none are given. `expect` is as in [`NamespaceChange`].
    SetStages {
        namespace: NamespaceId,
        stages: Option<Stages>,
        expect: Option<Vec<EventId>>,
    },
    /// Moves, pauses or ends a rollout.
    Rollout {
        namespace: NamespaceId,
        release: u32,
        step: RolloutStep,
    },
    /// The write, if other keys of the namespace have these versions; zero for no value.
    OnlyIf {
        namespace: NamespaceId,
        versions: Vec<(ConfigKey, u32)>,
        write: Box<ConfigCommand>,
    },
    /// A secret is about to be shown to a user who asked for it in `namespace`. `from` is where its value is
    /// set.
    Reveal {
        namespace: NamespaceId,
        key: ConfigKey,
        from: NamespaceId,
        version: u32,
    },
}

/// Steps of a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutStep {
    /// To the stage after `stage`; after the last one, to all clients.
    Promote { stage: u8 },
    /// Gives the release to all clients now.
    Finish,
    /// Stops automatic promotion.
    Pause { why: Arc<str> },
    /// Resumes automatic promotion.
    Resume,
    /// Back to the previous values, for all clients at once.
    Abort { why: Arc<str> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// `rebase` bases all edits on the current versions.
    Edit {
        title: Option<Arc<str>>,
        edits: Vec<Edit>,
        drop: Vec<ConfigKey>,
        rebase: bool,
    },
    /// Submits the change to reviewers.
    Submit,
    Comment {
        text: Arc<str>,
    },
    /// Names the reviewed revision and its content hash.
    Approve {
        revision: u32,
        hash: [u8; 32],
    },
    Reject {
        revision: u32,
        reason: Arc<str>,
    },
    Withdraw {
        reason: Arc<str>,
    },
    /// Sets the publication time, or cancels it.
    Schedule {
        at: Option<Timestamp>,
    },
    Publish,
    /// In these stages instead of those of the namespace; at once if there are none.
    PublishInStages {
        stages: Stages,
    },
    /// Without approvals; the confirmation holds the reason.
    BreakGlass {
        shown: Content,
        confirmed: Confirmed,
    },
    /// The reconciler publishes a change whose scheduled time has come.
    PublishDue,
}
