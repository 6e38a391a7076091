//! What hosts and servers tell each other about the version of Holdfast (docs/internals/upgrades.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The version of a release of Holdfast, as in `1.2.0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct ProgramVersion([u32; 3]);

/// A text is not three numbers with dots between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version has three numbers, as in 1.2.0")]
pub struct InvalidVersion;

impl ProgramVersion {
    /// The version `major.minor.patch`.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self([major, minor, patch])
    }

    /// The version that this program was built as.
    pub fn built() -> Self {
        env!("CARGO_PKG_VERSION").parse().expect("a release has three numbers")
    }
}

impl FromStr for ProgramVersion {
    type Err = InvalidVersion;

    /// Also accepts the name of a tag, as in `v1.2.0`.
    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let numbers = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(|number| number.parse().ok());
        let numbers: Vec<u32> = numbers.collect::<Option<_>>().ok_or(InvalidVersion)?;
        numbers.try_into().map(Self).map_err(|_| InvalidVersion)
    }
}

impl fmt::Display for ProgramVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl TryFrom<String> for ProgramVersion {
    type Error = InvalidVersion;

    fn try_from(text: String) -> Result<Self, InvalidVersion> {
        text.parse()
    }
}

impl From<ProgramVersion> for String {
    fn from(version: ProgramVersion) -> Self {
        version.to_string()
    }
}

/// What a server, an agent or an edge reports about the Holdfast on its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The version that this process runs.
    pub version: ProgramVersion,
    /// Absent unless the process is a service of the Debian package. Only such a host can upgrade itself.
    pub installer: Option<Installer>,
}

/// The state of a host's installer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installer {
    /// A random text that all processes of one host share.
    pub host: String,
    /// The installer refuses versions below this one.
    pub oldest: ProgramVersion,
    /// Whether the host has a key to check the signatures of releases with.
    pub has_key: bool,
    /// The last order that the installer has taken.
    pub attempt: Option<Attempt>,
}

/// What has become of an [`InstallOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The id of the order.
    pub order: String,
    pub state: AttemptState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptState {
    Running,
    /// The new version is installed, and its processes are ready.
    Succeeded,
    /// The text says why, and what the host runs now.
    Failed(String),
}

/// What the cluster wants of a host's installer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstallerPlan {
    /// The version that a person has finalised last. The host installs nothing older from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finalised: Option<ProgramVersion>,
    /// Present while it is this host's turn in an upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<InstallOrder>,
}

/// Asks a host to install a release. The host checks the signature and the version itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstallOrder {
    /// A host carries out each order at most once.
    pub id: String,
    /// The version to install.
    pub version: ProgramVersion,
    /// The URL below which releases are published.
    pub release_url: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_three_numbers_in_numeric_order() {
        let version = |text: &str| text.parse::<ProgramVersion>();
        assert!(version("1.10.0").unwrap() > version("v1.9.12").unwrap());
        assert_eq!(version("v1.2.3").unwrap().to_string(), "1.2.3");
        for invalid in ["", "1", "1.2", "1.2.3.4", "1.2.x", "1.2.3-rc1", "1..3"] {
            assert_eq!(version(invalid), Err(InvalidVersion), "{invalid}");
        }
    }
}
