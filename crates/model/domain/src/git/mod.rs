//! Environments that follow a branch, and their pushes (docs/internals/builds.md).
//!
//! ```text
//!   queued ─▶ building ─▶ built ─▶ deploying ─▶ deployed | failed | skipped
//!     ▲                    ▲ ▼
//!   waiting (a fork)     waiting (a question)        each state before deploying ─▶ skipped | failed | unknown
//! ```
//! A push is one move of the branch or of a pull request's head, as a poll saw it.
//!
//! Invariant `push_deploys_once`: a push gets at most one build and one deploy, and none once a newer push of its branch
//! or pull request is recorded. Both are decided in the same command that starts them.
//!
//! Invariant `a_push_has_its_own_rights`: a push acts as a token of its connection, and gets nothing beyond that token's
//! role but what is in the connection's grants (docs/internals/access.md).

pub(crate) mod decide;
mod grants;
mod identity;
mod settings_of_1_0;
mod state;

pub use grants::{GitRefusal, PushGrant};
pub use identity::{Grantor, Identity};
pub use state::{Connection, FORK_QUESTION, Push};

use crate::{decide::Command, event::Subject, sealed::Sealed};
use holdfast_types::{
    DeployId, Digest, EnvId, EventId, InstanceId, OrgId, ReleaseId, TokenId,
    git::{Commit, GitSource, Privilege, PullRequest, PushKind, PushState},
    manifest::EnvLabel,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An event of a connected environment. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitEvent {
    pub env: EnvId,
    pub change: GitChange,
}

/// What happens to a connection. `push` is the number of one of its pushes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GitChange {
    /// The environment follows this source for as long as the event's actor may deploy there. This stores no
    /// `files` and no `port`; [`Self::connected`] chooses the variant.
    Connected(#[serde(with = "settings_of_1_0")] Box<Settings>),
    Disconnected,
    Paused,
    /// Pushes are deployed again, as long as the log has this identity.
    Resumed {
        log: String,
    },
    /// The branch or a pull request has moved, or a person has asked for another attempt.
    Pushed {
        commit: String,
        pull: Option<PullRequest>,
        is_retry: bool,
    },
    /// The push is built for the environment `target`.
    Building {
        push: u64,
        run: InstanceId,
        target: EnvId,
    },
    /// The build has fetched the commit. `files` identifies the content of the connection's paths.
    Fetched {
        push: u64,
        commit: Commit,
        files: Digest,
    },
    /// The build has made this request for an apply. It is encrypted, because it may have values of a `.env` file.
    Built {
        push: u64,
        sealed: Sealed,
    },
    /// The deploy waits until a person agrees to these changes.
    Held {
        push: u64,
        questions: String,
    },
    Approved {
        push: u64,
    },
    /// The request is applied. There is no deploy if it changed nothing.
    Applied {
        push: u64,
        release: Option<ReleaseId>,
        deploy: Option<DeployId>,
        notes: Vec<String>,
    },
    /// The push ends without a deploy.
    Ended {
        push: u64,
        state: PushState,
        why: String,
    },
    /// A pull request was merged or closed.
    Closed {
        pull: u64,
    },
    /// Pushes act as these tokens from now on. There is one for previews only if the connection makes them.
    Identified {
        branch: TokenId,
        previews: Option<TokenId>,
    },
    /// The push that was just held needs these privileges, which its approval grants.
    Requested {
        push: u64,
        privileges: BTreeSet<Privilege>,
    },
    /// Pushes of this kind may use a privilege of the event's actor. The platform grants those of the connection's maker.
    Granted {
        to: PushKind,
        privilege: Privilege,
    },
    /// The grant with this number has ended.
    GrantRevoked {
        grant: u32,
    },
    /// Submodules from these URLs get the connection's credentials, and no others do.
    SubmodulesSet {
        urls: BTreeSet<String>,
    },
    /// Like [`Self::Connected`], for settings that version 1.0 does not have. Stored as text, so it may get new fields.
    ConnectedWithOptions(#[serde(with = "crate::codec::as_text")] Box<Settings>),
}

impl GitChange {
    /// The change that records these settings, in the oldest form that holds them.
    pub fn connected(settings: Settings) -> Self {
        if settings.source.files.is_empty() && settings.source.port.is_none() {
            Self::Connected(Box::new(settings))
        } else {
            Self::ConnectedWithOptions(Box::new(settings))
        }
    }

    /// Whether version 1.0 cannot read it.
    pub(crate) const fn is_new_in_1_1(&self) -> bool {
        matches!(
            self,
            Self::Identified { .. }
                | Self::Requested { .. }
                | Self::Granted { .. }
                | Self::GrantRevoked { .. }
                | Self::SubmodulesSet { .. }
                | Self::ConnectedWithOptions(_)
        )
    }
}

/// What `holdfast git connect` sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub source: GitSource,
    /// The token for HTTPS and for the forge's API.
    pub sealed: Option<Sealed>,
    /// The deploy key and the webhook's secret are derived from this and the cluster's key.
    pub key_id: String,
    /// The identity of the log. A restored log has another one, and deploys nothing until a person resumes it.
    pub log: String,
}

impl GitEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        let kind = match self.change {
            GitChange::Connected(_) | GitChange::ConnectedWithOptions(_) => "git.connected",
            GitChange::Disconnected => "git.disconnected",
            GitChange::Paused => "git.paused",
            GitChange::Resumed { .. } => "git.resumed",
            GitChange::Pushed { .. } => "git.pushed",
            GitChange::Building { .. } => "git.building",
            GitChange::Fetched { .. } => "git.fetched",
            GitChange::Built { .. } => "git.built",
            GitChange::Held { .. } => "git.held",
            GitChange::Approved { .. } => "git.approved",
            GitChange::Applied { .. } => "git.applied",
            GitChange::Ended { .. } => "git.ended",
            GitChange::Closed { .. } => "git.pull_request_closed",
            GitChange::Identified { .. } => "git.identified",
            GitChange::Requested { .. } => "git.grants_requested",
            GitChange::Granted { .. } => "git.granted",
            GitChange::GrantRevoked { .. } => "git.grant_revoked",
            GitChange::SubmodulesSet { .. } => "git.submodules_set",
        };
        (kind, Subject::Environment(self.env))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GitCommand {
    /// Connects an environment, which is created if it is new, or changes its connection.
    Connect { org: OrgId, label: EnvLabel, settings: Box<Settings>, submodules: BTreeSet<String> },
    /// Anything else, for a connected environment.
    Step(EnvId, GitStep),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GitStep {
    // From users.
    Disconnect,
    Pause,
    Resume {
        log: String,
    },
    /// Builds and deploys the last commit of the branch, or of a pull request, again, unless it has moved since push `after`
    /// or is still being built.
    Retry {
        after: u64,
        pull: Option<u64>,
    },
    /// Lets a push go on, and grants what it has requested.
    Approve {
        push: u64,
    },
    RevokeGrant {
        grant: u32,
    },

    // From the leader.
    /// Gives its tokens to a connection that was made by version 1.0, or has come back with its environment.
    Identify,
    /// A poll with the settings of the event `since` has found this commit. Writes nothing if that is known.
    See {
        since: EventId,
        commit: String,
        pull: Option<PullRequest>,
    },
    Close {
        pull: u64,
    },
    Build {
        push: u64,
    },
    /// Lets a push that is queued or built wait for a person.
    Hold {
        push: u64,
        questions: String,
        privileges: BTreeSet<Privilege>,
    },
    /// Stops the build of a push, and queues its commit again as a new push.
    Requeue {
        push: u64,
        why: String,
    },
    /// Decides `apply` for a push that is built.
    Apply {
        push: u64,
        apply: Box<Command>,
        notes: Vec<String>,
    },
    /// Ends a push, unless it has left the state `from` meanwhile.
    End {
        from: PushState,
        push: u64,
        state: PushState,
        why: String,
    },

    // From the host of a build.
    Fetched {
        push: u64,
        commit: Commit,
        files: Digest,
    },
    Built {
        push: u64,
        sealed: Sealed,
    },
}
