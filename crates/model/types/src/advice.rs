//! The commands that Holdfast advises where data is at stake.
//!
//! Such advice is a value, and its text is made last. So the API can return it, and a test can run exactly what a user is
//! told to run. The reasons are in `docs/internals/volume-backups.md`.

use crate::{Timestamp, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Stands for a node that the user has to choose.
pub const ANY_NODE: &str = "NODE";

/// One command. A `volume` is `NAME`, `NAME.REPLICA` or an id, and `to` is the name of a node or [`ANY_NODE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum Advice {
    /// Replace a volume by a copy.
    RestoreVolume {
        /// The volume whose copy is meant.
        volume: String,
        /// The copy.
        from: VolumeSource,
        /// The node of the new volume; absent means that of the old one.
        to: Option<String>,
    },
    /// Replace a database by a base backup and archived WAL.
    RestoreDatabase {
        /// The name of the database.
        database: String,
        /// The base backup and the WAL.
        from: DatabaseSource,
        /// The node of the restored database; absent means that of the old one.
        to: Option<String>,
    },
    /// Restore a database into a new environment, and leave the app's own as it is.
    CopyDatabase {
        /// The name of the database.
        database: String,
        /// The base backup and the WAL.
        from: DatabaseSource,
    },
    /// Make the standby of a database its primary.
    Promote {
        /// The name of the database.
        database: String,
    },
    /// Back up a volume now.
    BackUp {
        /// The volume.
        volume: String,
    },
    /// Delete a volume, or abandon its restore.
    DeleteVolume {
        /// The volume.
        volume: VolumeId,
    },
    /// Move data to another node, with the processes that have it.
    Move {
        /// A volume; absent means all of the environment.
        volume: Option<String>,
        /// The node.
        to: String,
    },
    /// Drain a node, and move all volumes off it.
    MoveDataOff {
        /// The node.
        node: String,
    },
    /// Abandon the moves of the environment.
    CancelMove,
    /// Stop a process.
    Stop {
        /// The process; absent means all of the environment.
        process: Option<String>,
    },
    /// Start a stopped process.
    Start {
        /// The process; absent means all of the environment.
        process: Option<String>,
    },
}

/// The copy that the restore of a volume reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeSource {
    /// The newest data of a lost or damaged volume, and the last proven backup of a healthy one.
    Default,
    /// The snapshot with this number.
    Snapshot(u32),
    /// The backup whose id begins so, or `latest`.
    Backup(String),
}

/// How far the restore of a database goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseSource {
    /// The newest data that is not known to be damaged.
    Default,
    /// The commits up to this time.
    Time(Timestamp),
    /// The commits from before the migration of the release with this number.
    BeforeRelease(u32),
    /// The base backup whose id begins so, and all WAL that was archived after it.
    Backup(String),
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RestoreVolume { volume, from, to } => {
                write!(f, "holdfast volumes restore {volume}")?;
                from.write_flag(f)?;
                write_node(f, to.as_deref())
            }
            Self::RestoreDatabase { database, from, to } => {
                write!(f, "holdfast db restore {database} --in-place")?;
                from.write_flag(f)?;
                write_node(f, to.as_deref())
            }
            Self::CopyDatabase { database, from } => {
                write!(f, "holdfast db restore {database}")?;
                from.write_flag(f)
            }
            Self::Promote { database } => write!(f, "holdfast db promote {database}"),
            Self::BackUp { volume } => write!(f, "holdfast volumes backup {volume}"),
            Self::DeleteVolume { volume } => write!(f, "holdfast volumes delete {volume}"),
            Self::Move { volume: Some(volume), to } => write!(f, "holdfast move --volume {volume} --to {to}"),
            Self::Move { volume: None, to } => write!(f, "holdfast move --to {to}"),
            Self::MoveDataOff { node } => write!(f, "holdfast nodes drain {node} --move-data"),
            Self::CancelMove => f.write_str("holdfast move --cancel"),
            Self::Stop { process: Some(process) } => write!(f, "holdfast stop {process}"),
            Self::Stop { process: None } => f.write_str("holdfast stop"),
            Self::Start { process: Some(process) } => write!(f, "holdfast start {process}"),
            Self::Start { process: None } => f.write_str("holdfast start"),
        }
    }
}

impl VolumeSource {
    fn write_flag(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => Ok(()),
            Self::Snapshot(number) => write!(f, " --snapshot {number}"),
            Self::Backup(id) => write!(f, " --backup {id:.8}"),
        }
    }
}

impl DatabaseSource {
    fn write_flag(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => Ok(()),
            Self::Time(at) => write!(f, " --at {at}"),
            Self::BeforeRelease(number) => write!(f, " --before-release {number}"),
            Self::Backup(id) => write!(f, " --backup {id:.8}"),
        }
    }
}

fn write_node(f: &mut fmt::Formatter<'_>, node: Option<&str>) -> fmt::Result {
    match node {
        Some(node) => write!(f, " --to {node}"),
        None => Ok(()),
    }
}
