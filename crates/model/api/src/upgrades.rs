//! Upgrades of Holdfast itself.

use holdfast_types::upgrade::{Installation, InstallerPlan, ProgramVersion};
use reqwest::Url;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The longest URL of releases.
const URL_BYTES_MAX: usize = 500;

/// Install another version on all hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpgradeRequest {
    /// The version to install. By default the newest release.
    #[serde(default)]
    pub to: Option<ProgramVersion>,
    /// The URL below which releases are published. By default the leader's setting `release-url`, or else the URL of the last upgrade.
    #[serde(default)]
    pub release_url: Option<String>,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
}

/// The versions in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeStatus {
    /// The hosts, in the order of an upgrade.
    pub hosts: Vec<HostVersion>,
    /// The oldest version that the cluster can go back to: the finalised one, or the one that it was set up with.
    pub oldest: Option<ProgramVersion>,
    /// Whether the log still has the format of an older version, which keeps newer features off. After the recovery of
    /// an older backup that is so, although there is no version to go back to.
    #[serde(default)]
    pub has_older_format: bool,
    /// The newest release, when the leader last looked.
    pub newest: Option<ProgramVersion>,
    /// The leader's setting `release-url`, or else the URL of the last upgrade.
    pub release_url: Option<String>,
    /// The last upgrade, unless a version was finalised since.
    pub upgrade: Option<UpgradeProgress>,
}

/// A host with its version of Holdfast.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostVersion {
    /// The name of its node, or of its server if it has no node.
    pub name: String,
    /// The oldest version among its processes. Absent if none of them answers.
    pub version: Option<ProgramVersion>,
    /// Whether the leader runs on this host.
    pub leads: bool,
    /// Whether it is installing a version now.
    pub is_installing: bool,
}

/// How far an upgrade has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeProgress {
    /// The oldest version that one of its hosts ran before.
    pub from: Option<ProgramVersion>,
    /// The version that it installs.
    pub to: ProgramVersion,
    /// The URL from which its hosts download releases.
    pub release_url: String,
    /// Where its backup of the log is, once that is made.
    pub backup: Option<String>,
    /// The names of the hosts that it has upgraded.
    pub upgraded: Vec<String>,
    /// Whether it goes on.
    pub state: UpgradeState,
}

/// Whether an upgrade goes on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum UpgradeState {
    /// The upgrade goes on.
    Running {
        /// What it waits for, in words for users.
        waits_for: String,
    },
    /// All its hosts are upgraded.
    Finished,
    /// No further host is upgraded.
    Stopped {
        /// The cause, in words for users.
        why: String,
    },
}

/// What an operator should know about the version of Holdfast.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VersionFault {
    /// This release is newer than what the cluster runs.
    NewRelease(ProgramVersion),
    /// Some hosts run this version, and others an older one.
    Mixed(ProgramVersion),
    /// All hosts run this version, and it is not finalised.
    NotFinalised(ProgramVersion),
    /// The last upgrade has stopped, for this reason.
    UpgradeStopped(String),
}

/// The part of a lease's renewal that is about the version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VersionReport {
    /// Absent while the role does not know it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installation: Option<Installation>,
}

/// Connects the installer of a host with the part of a role that talks to the leader.
#[derive(Clone, Debug, Default)]
pub struct InstallerLink {
    /// What the role reports.
    pub installation: watch::Sender<Option<Installation>>,
    /// Sent again and again while the role is in touch with the leader, which is what makes the role ready.
    pub plan: watch::Sender<InstallerPlan>,
}

/// Checks a URL below which releases are published, and returns it without a slash at its end.
///
/// # Errors
/// What such a URL has to look like.
pub fn parse_release_url(text: &str) -> Result<String, String> {
    let is_plain = text.len() <= URL_BYTES_MAX && !text.contains(['@', '?', '#']);
    match Url::parse(text) {
        Ok(url) if is_plain && ["http", "https"].contains(&url.scheme()) => {
            Ok(url.as_str().trim_end_matches('/').to_owned())
        }
        _ => Err("the URL of releases must begin with https:// or http://, and have no password or query"
            .to_owned()),
    }
}
