//! Conditions that planners record in the log, so that every server knows them.

use holdfast_types::{AlertKind, Timestamp};
use serde::{Deserialize, Serialize};

/// A condition of the cluster that notification channels report. Stored: a new one is added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Alert {
    /// Most nodes are silent at once, so nothing is moved.
    Suspicion,
    /// The limit of moves per hour is reached.
    MoveLimit,
    /// A reconciler hung or panicked.
    Restarted,
    /// An edge is silent, and its node is not.
    EdgeDown,
    /// Nodes that renew their leases cannot reach each other.
    Partition,
    /// A drain cannot go on.
    DrainStuck,
    /// A node's disk is nearly full.
    DiskPressure,
    /// The last backup of a volume failed. This and those below are raised for each volume.
    VolumeBackupFailed,
    /// The last verification of a volume failed, or its last proven copy is too old.
    VolumeUnproven,
    /// A volume is nearly full.
    VolumeFull,
    /// The file system of a volume is damaged or gone.
    VolumeDamaged,
    /// The node of a volume is offline.
    VolumeNodeLost,
    /// The last scheduled run of a task failed. This alert and those below are raised for one task each.
    TaskFailed,
    /// An instant of a schedule got no run.
    TaskMissed,
    /// The outcome of a scheduled run is unknown.
    TaskUnknown,
    /// The WAL of a database does not reach the store, or a part of it was lost. It is raised for the volume.
    DatabaseArchive,
}

impl Alert {
    /// The name that channels subscribe to.
    pub const fn name(self) -> &'static str {
        self.kind().as_str()
    }

    /// The kind of alert that reports the condition.
    pub const fn kind(self) -> AlertKind {
        match self {
            Self::Suspicion => AlertKind::SchedulerSuspicion,
            Self::MoveLimit => AlertKind::SchedulerMoveLimit,
            Self::Restarted => AlertKind::SchedulerRestarted,
            Self::EdgeDown => AlertKind::EdgeDown,
            Self::Partition => AlertKind::OverlayPartition,
            Self::DrainStuck => AlertKind::DrainStuck,
            Self::DiskPressure => AlertKind::DiskPressure,
            Self::VolumeBackupFailed => AlertKind::VolumeBackupFailed,
            Self::VolumeUnproven => AlertKind::VolumeUnproven,
            Self::VolumeFull => AlertKind::VolumeNearlyFull,
            Self::VolumeDamaged => AlertKind::VolumeDamaged,
            Self::VolumeNodeLost => AlertKind::VolumeNodeLost,
            Self::TaskFailed => AlertKind::TaskFailed,
            Self::TaskMissed => AlertKind::TaskMissed,
            Self::TaskUnknown => AlertKind::TaskUnknown,
            Self::DatabaseArchive => AlertKind::VolumeWalGap,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaisedAlert {
    /// The time at which the condition began.
    pub at: Timestamp,
    /// The text that described the condition when it began.
    pub text: String,
}
