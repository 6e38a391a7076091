//! Databases. Each is a process and a volume of the same name, and is reached by the paths of that volume.

use holdfast_types::{ByteSize, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The database in a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeDatabase {
    /// The major version of PostgreSQL.
    pub version: u32,
    /// The size of the app's tables and indexes, when it was last measured.
    pub size: Option<ByteSize>,
    /// The connections of clients; absent while the database does not run.
    pub connections: Option<u32>,
    /// The most connections that it takes.
    pub max_connections: Option<u32>,
    /// The times that it can be restored to, oldest first. Restores, upgrades and lost WAL leave gaps between them.
    pub restorable: Vec<TimeRange>,
    /// For a restored database: it began with every commit up to this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to: Option<Timestamp>,
    /// For recent releases with a migration, by their numbers: the time before that began.
    pub restore_points: BTreeMap<String, Timestamp>,
    /// Present if it has a standby, or is to have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<DatabaseStandby>,
}

/// The standby of a database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseStandby {
    /// Who promotes it; absent while it is being removed.
    pub mode: Option<holdfast_types::manifest::StandbyMode>,
    /// The first primary has epoch 1, and each promotion adds one.
    pub epoch: u64,
    /// The name of its node; absent while the database has no standby.
    pub node: Option<String>,
    /// The WAL that it has not replayed; absent while it is not connected, or its primary does not answer.
    pub lag: Option<ByteSize>,
    /// Why a failover would not be safe now; absent if it would be.
    pub obstacle: Option<String>,
    /// Whether an attempt to promote it is under way.
    pub is_being_promoted: bool,
    /// Why the last attempt that did not succeed was abandoned.
    pub last_abandonment: Option<String>,
}

impl DatabaseStandby {
    /// `on eu-2, 0 B behind`
    pub fn summary(&self) -> String {
        match (&self.node, self.lag) {
            (None, _) => "none".to_owned(),
            (Some(node), _) if self.is_being_promoted => format!("on {node}, being promoted"),
            (Some(node), Some(lag)) => format!("on {node}, {} behind", crate::rounded_size(lag)),
            (Some(node), None) => format!("on {node}; the primary does not report its lag"),
        }
    }

    /// Whether a failover would be safe now, and who would begin it.
    pub fn failover(&self) -> String {
        match (&self.obstacle, self.mode) {
            (Some(why), _) => format!("not safe now: {why}"),
            (None, Some(holdfast_types::manifest::StandbyMode::Automatic)) => {
                "safe now, and automatic".to_owned()
            }
            (None, _) => "safe now, and only by holdfast db promote".to_owned(),
        }
    }
}

/// A range of time that includes both of its ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimeRange {
    /// The first time.
    pub from: Timestamp,
    /// The last time.
    pub to: Timestamp,
}

/// Restore a database into a new environment of its app, which has nothing else. The copy makes no connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseRestoreRequest {
    /// The name of the new environment.
    pub into: Name,
    /// The copy has the commits up to this time; absent means all that are archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// The id of the base backup to begin with, or a prefix of it; absent means the best one. It excludes `at`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The number of a release: the copy is made from the recovery point before it. It excludes `at` and `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_release: Option<u32>,
    /// The name or id of the copy's node; absent means that of the database, if it is online.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// Upgrade a database to a higher major version, as a new volume that takes its name when it is ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseUpgradeRequest {
    /// The new major version.
    pub version: u32,
    /// The image with that version. It may be absent for a database that runs the official image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

impl TimeRange {
    /// Its first and its last whole second, as `holdfast db restore --at` takes them.
    pub fn seconds(self) -> [String; 2] {
        [self.from.as_ms().next_multiple_of(1000), self.to.as_ms()]
            .map(|ms| format!("{:.19} UTC", Timestamp::from_ms(ms).to_string().replace('T', " ")))
    }
}
