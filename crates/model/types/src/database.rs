//! Databases, as servers and agents tell each other of them. The reasons are in `docs/internals/databases.md`.
//!
//! A database is a process with a volume. Its *base backups* are the backups of that volume, and its write-ahead log (WAL)
//! is archived in the same repository. A *series* is a part of the archive without a gap.

use crate::{
    ByteSize, SecretKey, Timestamp,
    image::PinnedImage,
    manifest::{Database, Runtime},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The port on which a database listens.
pub const PORT: u16 = 5432;
/// Where a database has its volume. It covers what the official images declare, before and after version 18.
pub const VOLUME_PATH: &str = "/var/lib/postgresql";
/// The data directory, below [`VOLUME_PATH`].
pub const DATA_DIR: &str = "cluster";
/// The directory of the WAL, below [`VOLUME_PATH`].
pub const WAL_DIR: &str = "wal";
/// The bytes of one file of the WAL.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// Where an agent puts the script that runs a database.
pub const SCRIPT: &str = "/etc/holdfast/postgres.sh";
/// The two roles that an app logs in with, in turns.
pub const LOGIN_ROLES: [&str; 2] = ["app_a", "app_b"];
/// The series of which a report names the end: the newest ones.
pub const SERIES_MAX: usize = 32;

/// The command that runs [`SCRIPT`] with these arguments.
pub fn script(arguments: &[&str]) -> Vec<String> {
    ["/bin/sh", SCRIPT].iter().chain(arguments).map(|word| (*word).to_owned()).collect()
}

/// The names of the secrets with the user and the password of a database.
pub fn login_secrets(name: &crate::Name) -> [SecretKey; 2] {
    let name = name.as_str().to_ascii_uppercase().replace('-', "_");
    ["USER", "PASSWORD"].map(|part| format!("POSTGRES_{name}_{part}").parse().expect("it is a valid name"))
}

/// The URL that an app connects with.
pub fn url(host: &str, user: &str, password: &str) -> String {
    format!("postgresql://{user}:{password}@{host}:{PORT}/app")
}

/// The part of a database's volume that is for its WAL: a quarter, between 512 MiB and 16 GiB.
pub fn wal_size(volume: ByteSize) -> ByteSize {
    ByteSize::from_mib(((volume.bytes() >> 20) / 4).clamp(512, 16 << 10))
}

/// A position in the WAL, in bytes from its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The start of the file that has this position.
    pub const fn segment_start(self) -> Self {
        Self(self.0 - self.0 % SEGMENT_BYTES)
    }

    /// The name of the file that has this position.
    pub fn file_name(self, timeline: u32) -> String {
        format!("{timeline:08X}{:08X}{:08X}", self.0 >> 32, (self.0 & 0xFFFF_FFFF) / SEGMENT_BYTES)
    }

    /// The start of the file with this name; `None` if that is not the name of a segment.
    pub fn of_file(name: &str) -> Option<Self> {
        if name.len() != 24 {
            return None;
        }
        let high = u64::from_str_radix(name.get(8..16)?, 16).ok()?;
        let segment = u64::from_str_radix(name.get(16..24)?, 16).ok()?;
        Some(Self((high << 32) | (segment * SEGMENT_BYTES)))
    }
}

impl std::fmt::Display for Lsn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

/// What can open the files in a database's volume. An agent runs it without an instance for restores, proofs and upgrades.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseServer {
    /// Its major version never changes in the life of a volume.
    pub database: Database,
    pub image: PinnedImage,
    /// As [`crate::plan::InstanceSpec::restricted_pull`].
    pub restricted_pull: bool,
    pub memory: ByteSize,
    pub runtime: Runtime,
}

/// Where the archive goes on from a base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalStart {
    /// The series. A later one has a higher number.
    pub series: u64,
    /// PostgreSQL's timeline, which is in the names of its files.
    pub timeline: u32,
    /// The start of a segment. The backup needs no archived WAL from before it.
    pub lsn: Lsn,
    /// The backup holds nothing from after this time, so this is the earliest time that it can be restored to.
    pub finished: Timestamp,
}

/// How far a series reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalEnd {
    /// The store has all WAL before this position.
    pub lsn: Lsn,
    /// That WAL has every commit that was durable at this time.
    pub at: Timestamp,
}

/// How much of the archive a restore replays after its base backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    /// The time of the last commit to replay; `None` replays all that the store has.
    pub until: Option<Timestamp>,
    /// How far the series is known to reach. The store alone cannot tell an idle database from lost WAL.
    pub known: Option<WalEnd>,
    /// The replay ends at `known`, although the store may have more. What follows there is damaged, or was written by a
    /// volume that a restore had replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_at_known: bool,
}

impl Replay {
    /// The position at which the replay has to stop, unless it may use all that the store has.
    pub const fn fixed_end(&self) -> Option<WalEnd> {
        if self.stops_at_known { self.known } else { None }
    }

    /// Replays all that the store has of a series.
    pub const fn all(known: Option<WalEnd>) -> Self {
        Self { until: None, known, stops_at_known: false }
    }

    /// Replays the commits up to a time.
    pub const fn until(time: Timestamp, known: Option<WalEnd>) -> Self {
        Self { until: Some(time), known, stops_at_known: false }
    }

    /// Replays the WAL before a position, and no more.
    pub const fn stopping_at(end: WalEnd) -> Self {
        Self { until: None, known: Some(end), stops_at_known: true }
    }

    /// Whether it goes on as far as the store does.
    pub const fn is_open_ended(&self) -> bool {
        self.until.is_none() && !self.stops_at_known
    }
}

/// A place in a series at which its WAL is missing or damaged. Base backups from before it can be replayed only so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalBreak {
    /// The number of the series.
    pub series: u64,
    /// The end of the WAL that is intact. Its time is zero if no commit was read before the break.
    pub end: WalEnd,
}

/// A part of a series that a store has without a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredWal {
    /// The number of the series.
    pub series: u64,
    /// The position of its first byte.
    pub start: Lsn,
    /// Its end. The time is zero if the store does not tell it.
    pub end: WalEnd,
}

/// The beginning of a promoted standby's archive, which goes on from the archive of its former primary. So the base backups
/// of that one reach across the promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalSequel {
    /// The URL of the repository that has it.
    pub repository: String,
    /// Its series in that repository.
    pub series: u64,
    /// The start of a segment, at or before `fork`. From here on the former primary's archive is not read.
    pub start: Lsn,
    /// The position at which the standby was promoted.
    pub fork: Lsn,
    /// The timeline that begins there.
    pub timeline: u32,
    /// When it was stored.
    pub at: Timestamp,
}

/// The state of a database's archive that goes into the log. It changes with backups and faults, and not with commits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveReport {
    /// How far each series had got when it last had a backup, or ended.
    pub ends: BTreeMap<u64, WalEnd>,
    /// The series that is being written.
    pub open: Option<u64>,
    /// The WAL of earlier base backups has expired.
    pub kept_from: Option<Timestamp>,
    /// Why the store lacks the newest WAL.
    pub failure: Option<String>,
    /// What was given up or damaged. It is reported until a backup from after the gap is proven.
    pub gap: Option<String>,
    /// Present while the archive of a promoted standby has the WAL from before its first base backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequel: Option<WalSequel>,
}

/// What an agent has last seen of a database, in its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseUsage {
    /// The size of the app's tables and indexes, with their catalogs.
    pub size: Option<ByteSize>,
    /// The connections of clients and their limit, while the database runs.
    pub connections: Option<(u32, u32)>,
    /// The series that is being written, and its end.
    pub archived: Option<(u64, WalEnd)>,
    /// Present while the database has been refusing the app's new clients for some time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Refusal>,
}

/// Why a database that runs does not admit a new client of the app. Its text is a sentence about the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Only reserved connections are left. `open` counts as [`DatabaseUsage::connections`] does.
    ServerLimit { open: u32, max: u32 },
    /// The database `app` has reached its `CONNECTION LIMIT`.
    DatabaseLimit { open: u32, max: u32 },
    /// A login role of the app has reached its `CONNECTION LIMIT`.
    RoleLimit { open: u32, max: u32 },
    /// The database `app` allows no connections, or no login role of the app may connect to it.
    Forbidden,
    /// The database `app` was dropped or renamed.
    Missing,
    /// The server refuses every client before its login.
    Unavailable,
    /// The server does not answer a new connection.
    NoAnswer,
}

impl Refusal {
    /// What a user can do about the refusal of the database with this name.
    pub fn remedy(self, name: &crate::Name) -> String {
        let remedy = match self {
            Self::ServerLimit { .. } => {
                "make the app's connection pools smaller, or raise max_connections in the database's settings"
            }
            Self::DatabaseLimit { .. } => {
                "make the app's connection pools smaller, or raise the limit with ALTER DATABASE as a superuser"
            }
            Self::RoleLimit { .. } => {
                "make the app's connection pools smaller, or raise the limit with ALTER ROLE as a superuser"
            }
            Self::Forbidden => "undo that with ALTER DATABASE, ALTER ROLE or GRANT as a superuser",
            Self::Missing => "create it again, or bring it back with holdfast db restore",
            Self::Unavailable => "its log has the reason",
            Self::NoAnswer => return format!("if that lasts, restart it with holdfast restart {name}"),
        };
        remedy.to_owned()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServerLimit { open, max } => {
                write!(f, "{open} of {max} connections are in use, and the rest are reserved")
            }
            Self::DatabaseLimit { open, max } => {
                write!(f, "the database app has reached its connection limit of {max}, with {open} open")
            }
            Self::RoleLimit { open, max } => {
                write!(f, "the app's login role has reached its connection limit of {max}, with {open} open")
            }
            Self::Forbidden => f.write_str("the app's login role may not connect to the database app"),
            Self::Missing => f.write_str("the database app does not exist"),
            Self::Unavailable => f.write_str(
                "PostgreSQL is recovering from a crash, is shutting down, or has no room for another process",
            ),
            Self::NoAnswer => f.write_str("PostgreSQL does not answer new connections"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_have_the_file_names_of_postgresql() {
        assert_eq!(Lsn(0x0D3D_A3C8).file_name(1), "00000001000000000000000D");
        let lsn = Lsn(0x1C_FF00_0028);
        assert_eq!(
            (lsn.to_string(), lsn.file_name(2)),
            ("1C/FF000028".into(), "000000020000001C000000FF".into())
        );
        assert_eq!(Lsn::of_file(&lsn.file_name(2)), Some(lsn.segment_start()));
        assert_eq!(Lsn::of_file("00000002.history"), None);
    }
}
