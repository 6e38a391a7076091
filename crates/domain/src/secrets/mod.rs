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

pub(crate) mod decide;
pub(crate) mod state;

use crate::{DeployCommand, bytes, event::Subject};
use holdfast_types::{DeployId, EnvId, Name, OrgId, SecretKey, hex};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

/// Encrypted bytes. In JSON they are hexadecimal digits.
#[derive(Clone, PartialEq, Eq)]
pub struct Sealed(Arc<[u8]>);

impl Sealed {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Sealed {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[sealed]")
    }
}

impl Serialize for Sealed {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if !to.is_human_readable() {
            return to.serialize_bytes(&self.0);
        }
        to.serialize_str(&hex::encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Sealed {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            bytes::from_hex(&String::deserialize(from)?).map(Self::from)
        } else {
            bytes::deserialize(from).map(Self::from)
        }
    }
}

/// Names a master key without giving it away.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyName(pub [u8; 8]);

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A data key, sealed by a master key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    /// The master key that opens it.
    pub by: KeyName,
    /// The data key.
    pub key: Sealed,
}

/// Events of secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretEvent {
    /// An environment, or the cluster if none is named, got its data key.
    KeyMade { env: Option<EnvId>, key: Wrapped },
    /// The same key, wrapped by another master key.
    KeyWrapped { env: Option<EnvId>, key: Wrapped },
    /// The next version of a bundle: what the one before had, with these set and those unset; or just what
    /// the version named by `back_to` had: none, if that is zero.
    VersionMade {
        env: EnvId,
        version: u32,
        set: BTreeMap<SecretKey, Sealed>,
        unset: BTreeSet<SecretKey>,
        back_to: Option<u32>,
    },
    /// A deploy carries this version to the instances it places.
    RolloutScheduled { env: EnvId, version: u32, deploy: DeployId },
    /// A value was shown to a user.
    Revealed { env: EnvId, version: u32, name: SecretKey },
}

impl SecretEvent {
    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::KeyMade { .. } => "secrets.key_made",
            Self::KeyWrapped { .. } => "secrets.key_wrapped",
            Self::VersionMade { .. } => "secrets.version_made",
            Self::RolloutScheduled { .. } => "secrets.rollout_scheduled",
            Self::Revealed { .. } => "secrets.revealed",
        }
    }

    /// The environment whose secrets it is about; none for the cluster's own key.
    pub const fn env(&self) -> Option<EnvId> {
        match self {
            Self::KeyMade { env, .. } | Self::KeyWrapped { env, .. } => *env,
            Self::VersionMade { env, .. }
            | Self::RolloutScheduled { env, .. }
            | Self::Revealed { env, .. } => Some(*env),
        }
    }

    /// The aggregate it belongs to.
    pub const fn subject(&self) -> Subject {
        match self.env() {
            Some(env) => Subject::Secrets(env),
            None => Subject::Cluster,
        }
    }
}

/// Commands about secrets.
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
    },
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
    /// The values.
    pub set: BTreeMap<SecretKey, Sealed>,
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
    #[error("{env} has no earlier version of its secrets; to remove some, use holdfast secrets unset")]
    NoEarlier { env: String },
    #[error("another request has just created or deleted {env}; try again")]
    Replaced { env: String },
}

impl SecretRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Moved { .. } | Self::Replaced { .. } => "version_conflict",
            Self::Required { .. } | Self::NoEarlier { .. } => "conflict",
        }
    }
}
