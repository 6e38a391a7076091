//! The settings of a cluster member: `member.toml` in its data directory.
//!
//! Written by `holdfast cluster init`, by a join, and when a server is opened to others. Without it the server is a
//! cluster of one that listens for no others.

use holdfast_api::Failover;
use holdfast_log::{
    cluster::{Member, postgres::Target},
    wal::Mistake,
};
use holdfast_os::{Disk, DiskError, RealDisk};
use holdfast_types::{HostName, Name};
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file name.
pub(crate) const FILE: &str = "member.toml";
/// The file for a password that was given in the URL of the database.
const PASSWORD_FILE: &str = "postgres.password";
/// Allowed range of election timeouts in milliseconds.
const ELECTION: (u64, u64) = (50, 60_000);

/// The settings of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The display name.
    pub name: String,
    /// The member joined an existing cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// The member becomes a voter only when that makes the number of voters odd.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// The last event of the cluster from which this one was recovered; members admitted before it do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_at: Option<u64>,
    /// Where it listens for other members; none if others cannot join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// The host and port at which other members reach this one.
    #[serde(default)]
    pub peer: String,
    /// The URL of its API for clients; empty if there is none.
    #[serde(default)]
    pub api: String,
    /// Where the API also listens if `--listen` is a loopback address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_listen: Option<SocketAddr>,
    /// How a new leader is chosen. The same on every member.
    #[serde(default)]
    pub failover: Failover,
    /// Range in milliseconds from which each election timeout is drawn. The same on every member.
    #[serde(default = "election")]
    pub election_ms: [u64; 2],
    /// The database of the log; none for the embedded log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<Target>,
}

fn election() -> [u64; 2] {
    [150, 300]
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: String::new(),
            joined: false,
            standby: false,
            recovered_at: None,
            listen: None,
            peer: String::new(),
            api: String::new(),
            api_listen: None,
            failover: Failover::Automatic,
            election_ms: election(),
            postgres: None,
        }
    }
}

/// Why settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read or written.
    #[error("cannot use {path}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is invalid.
    #[error("{path}: {why}")]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        why: String,
    },
}

impl SettingsError {
    fn content(path: &Path, why: impl ToString) -> Self {
        Self::Content { path: path.to_owned(), why: why.to_string() }
    }

    fn disk(path: &Path, error: DiskError) -> Self {
        Self::File { path: path.to_owned(), source: error.source }
    }
}

/// The setting that has an invalid value.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSettings {
    /// The bounds of the election timeout are out of range, or too close.
    #[error("election_ms = [{min}, {max}]: use values from {} to {}, and a second one at least 1.5 times the first, so that members rarely stand for election at the same time", ELECTION.0, ELECTION.1)]
    Election {
        /// The lower bound, in milliseconds.
        min: u64,
        /// The upper bound, in milliseconds.
        max: u64,
    },
    /// The name of the member is not a valid name.
    #[error("name = {name:?}: {error}")]
    Name {
        /// The configured name.
        name: String,
        /// What is wrong with it.
        error: <Name as std::str::FromStr>::Err,
    },
    /// The peer address has no port.
    #[error("peer = {0:?} is not HOST:PORT")]
    Peer(String),
    /// The address of the API has no scheme.
    #[error("api = {0:?} is not a URL")]
    Api(String),
}

impl Settings {
    /// Loads the settings of a data directory; none if there are none.
    ///
    /// # Errors
    /// The settings cannot be read or are invalid.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, SettingsError> {
        let path = data_dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(SettingsError::File { path, source }),
        };

        let mut settings: Self =
            toml::from_str(&text).map_err(|error| SettingsError::content(&path, error))?;
        if let Some(target) = &mut settings.postgres
            && let Some(file) = &mut target.password_file
        {
            *file = data_dir.join(&file);
        }
        settings.check().map_err(|error| SettingsError::content(&path, error))?;
        Ok(Some(settings))
    }

    /// Stores the settings.
    ///
    /// # Errors
    /// The settings are invalid, or the disk fails.
    pub fn save(&self, data_dir: &Path) -> Result<(), SettingsError> {
        let path = data_dir.join(FILE);
        self.check().map_err(|error| SettingsError::content(&path, error))?;
        RealDisk.create_dir(data_dir).map_err(|error| SettingsError::disk(&path, error))?;

        let mut stored = self.clone();
        let password_file = data_dir.join(PASSWORD_FILE);
        if let Some(target) = &mut stored.postgres {
            if let Some(password) = &target.password {
                let written = holdfast_os::replace_file(&RealDisk, &password_file, password.as_bytes());
                written.map_err(|error| SettingsError::disk(&path, error))?;
            }
            // Relative, so that the directory can be moved.
            if target.password.is_some() || target.password_file.as_ref() == Some(&password_file) {
                target.password_file = Some(PASSWORD_FILE.into());
            }
        }

        let text = toml::to_string(&stored).expect("settings are plain data");
        holdfast_os::replace_file(&RealDisk, &path, text.as_bytes())
            .map_err(|error| SettingsError::disk(&path, error))
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), InvalidSettings> {
        let [min, max] = self.election_ms;
        if min < ELECTION.0 || max > ELECTION.1 || max < min + min / 2 {
            return Err(InvalidSettings::Election { min, max });
        }
        if !self.name.is_empty()
            && let Err(error) = self.name.parse::<Name>()
        {
            return Err(InvalidSettings::Name { name: self.name.clone(), error });
        }
        if !self.peer.is_empty() && !has_port(&self.peer) {
            return Err(InvalidSettings::Peer(self.peer.clone()));
        }
        if !self.api.is_empty() && !self.api.starts_with("http://") && !self.api.starts_with("https://") {
            return Err(InvalidSettings::Api(self.api.clone()));
        }
        Ok(())
    }

    /// The failover mode and the kind of log, as members send them to each other.
    pub const fn mode(&self) -> &'static str {
        match (self.failover, self.postgres.is_some()) {
            (Failover::Automatic, false) => "automatic",
            (Failover::Operator, false) => "operator",
            (Failover::Automatic, true) => "automatic+postgres",
            (Failover::Operator, true) => "operator+postgres",
        }
    }

    /// The host names and addresses of this member and its other names, for its certificate.
    pub fn hosts(&self, others: &[HostName]) -> Vec<String> {
        crate::peer::hosts([&*self.api, &*self.peer].into_iter().chain(others.iter().map(HostName::as_str)))
    }

    /// The member's entry in consensus.
    pub fn member(&self) -> Member {
        Member { name: self.name.clone(), peer: self.peer.clone(), api: self.api.clone() }
    }

    /// The options of the replicated log.
    pub(crate) fn options(&self) -> holdfast_log::cluster::Options {
        let [min, max] = self.election_ms.map(Duration::from_millis);
        // For the test of the tests. Release builds ignore it.
        let is_naive = cfg!(debug_assertions) && std::env::var_os("HOLDFAST_LOOK_FOR_ROW").is_some();
        holdfast_log::cluster::Options {
            postgres: self.postgres.clone(),
            wal: holdfast_log::wal::Options {
                mistake: is_naive.then_some(Mistake::RowLookedFor),
                ..Default::default()
            },
            failover: match self.failover {
                Failover::Automatic => holdfast_log::cluster::Failover::Automatic,
                Failover::Operator => holdfast_log::cluster::Failover::Operator,
            },
            election: (min, max),
            heartbeat: min * 2 / 15,
            own: self.member(),
            ..holdfast_log::cluster::Options::default()
        }
    }
}

fn has_port(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(Settings::load(dir.path()).expect("nothing there"), None);
        let settings = Settings {
            name: "one".into(),
            joined: true,
            standby: true,
            recovered_at: None,
            listen: Some("127.0.0.1:7071".parse().expect("an address")),
            peer: "one.example:7071".into(),
            api: "http://127.0.0.1:7070".into(),
            api_listen: Some("192.0.2.1:7070".parse().expect("an address")),
            failover: Failover::Operator,
            election_ms: [200, 400],
            postgres: None,
        };
        settings.save(dir.path()).expect("saved");
        assert_eq!(Settings::load(dir.path()).expect("there"), Some(settings));
    }

    #[test]
    fn invalid_settings_error_names_line_or_field() {
        let dir = tempfile::tempdir().expect("a directory");
        for (text, expected) in [
            ("name = \"a\"\nfailover = \"sometimes\"", "line 2"),
            ("name = \"a\"\nlisen = \"127.0.0.1:1\"", "unknown field `lisen`"),
            ("name = \"a\"\nelection_ms = [100, 110]", "election_ms"),
            ("name = \"a\"\npeer = \"one\"", "HOST:PORT"),
            ("name = \"a\"\napi = \"one:7070\"", "not a URL"),
        ] {
            std::fs::write(dir.path().join(FILE), text).expect("written");
            let error = Settings::load(dir.path()).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
