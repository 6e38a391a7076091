//! Secrets: one bundle per environment, in versions 1, 2, 3, …
//!
//! ```text
//!   created ─▶ version made ─▶ rollout scheduled ─▶ applied, instance by instance
//!                 ▲   set, unset or back │                      │ the deploy that carries it fails
//!                 └──────────────────────┴──────────────────────┘ (mixed versions, shown)
//! ```
//! Only [`Sealed`] bytes are stored. They open with the data key of their environment, which is stored
//! wrapped by a master key that is in no log.
//!
//! A version is carried by a deploy: every instance that the deploy places has that version, so a rotation
//! is a rollout like any other. In a release with references an instance gets only the secrets that its process names,
//! and stays as long as those are the same.

pub(crate) mod build_only;
pub(crate) mod decide;
mod release_rollback;
mod restored_authors;

pub use release_rollback::{EarlierValues, Undo};

pub use crate::{
    sealed::{KeyName, Sealed, Wrapped},
    secret_versions::{
        Delivery, Origin, SecretEvent, VersionDetails,
        variables::{OwnImage, Recipients, Variable, Workloads},
    },
};

use crate::{DeployCommand, routes::ports::Ports};
use holdfast_types::{EnvId, Name, NamespacePath, OrgId, ReleaseId, SecretKey};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretsCommand {
    /// The next version, sealed for the one after `base`. `key` is a new data key, which an environment's
    /// first secrets come with.
    Change {
        env: EnvId,
        base: u32,
        key: Option<Wrapped>,
        set: BTreeMap<SecretKey, Sealed>,
        unset: BTreeSet<SecretKey>,
        details: VersionDetails,
    },
    /// Rolls back to a release, and changes the values that [`Undo::of`] names in the same write.
    RollBackRelease {
        env: EnvId,
        release: ReleaseId,
        restrictions: crate::Restrictions,
        ports: Ports,
        values: EarlierValues,
    },
    /// Applies a changed copy of the current manifest, without the values that a failed apply has brought.
    ApplyDerived { env: EnvId, apply: Box<DeployCommand> },
    /// Sets secrets ahead of a deploy.
    Prepare(Box<Preparation>),
    /// The values are those of `base` already: no version is made, and a stopped rollout of it continues.
    Carry { env: EnvId, base: u32 },
    /// The next version, with what an earlier one had: the named one, else the one before.
    RollBack { env: EnvId, to: Option<u32> },
    /// A value of this version is about to be shown to a user.
    Reveal { env: EnvId, version: u32, name: SecretKey },
    /// Creates the cluster's own data key; sent by the platform.
    MakeKey { key: Wrapped },
    /// The data key that `was` wraps, rewrapped.
    Wrap { env: Option<EnvId>, was: KeyName, key: Wrapped },
}

/// Secrets for an environment that is created if it is new, and the apply that they were generated for. All of it
/// happens, or nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The org of the app.
    pub org: OrgId,
    pub app: Name,
    /// The name of the environment.
    pub name: Name,
    /// The id that the values are sealed for. A new environment gets it.
    pub env: EnvId,
    /// The values are sealed for the version after this one.
    pub base: u32,
    /// A new data key, which an environment's first secrets come with.
    pub key: Option<Wrapped>,
    pub set: BTreeMap<SecretKey, Sealed>,
    /// Where the values come from.
    pub details: VersionDetails,
    /// Decided with the new version in place.
    pub apply: Option<DeployCommand>,
}

/// The rule that forbids a command about secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretRefusal {
    #[error("the secrets of {env} have changed: they are at version {newest}, not {base}")]
    Moved { env: String, base: u32, newest: u32 },
    #[error("release {release} of {env} requires {}: first deploy a release that does not", SecretKey::list(.names))]
    Required { env: String, release: u32, names: Vec<SecretKey> },
    #[error(
        "release {release} of {env} gives {name} to the app, so it cannot be a secret for builds only; deploy a release \
         without {name}, or remove the mark with: holdfast secrets unset {name}, then holdfast secrets set {name}"
    )]
    ForBuildsOnly { env: String, release: u32, name: SecretKey },
    #[error("{env} has no earlier version of its secrets; to remove some, use holdfast secrets unset NAME")]
    NoEarlier { env: String },
    #[error("another request has just created or deleted {env}; try again")]
    Replaced { env: String },
    #[error(
        "the earlier values of {} were set by someone who may not read the namespace {namespace}, and a value can make a \
         program reveal it. Set the values that you need yourself, with holdfast vars set NAME=VALUE or holdfast secrets \
         set NAME",
        SecretKey::list(.names)
    )]
    ForeignAuthor { names: Vec<SecretKey>, namespace: NamespacePath },
}

impl SecretRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Moved { .. } | Self::Replaced { .. } => "version_conflict",
            Self::Required { .. }
            | Self::ForBuildsOnly { .. }
            | Self::NoEarlier { .. }
            | Self::ForeignAuthor { .. } => "conflict",
        }
    }
}
