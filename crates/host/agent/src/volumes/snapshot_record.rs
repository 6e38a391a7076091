//! The part of a volume's record that lets the next agent finish an interrupted snapshot.

use holdfast_types::{InstanceId, Timestamp};
use serde::{Deserialize, Serialize};

/// What snapshots must remember.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The highest number that was used.
    pub(crate) last: u32,
    /// What the snapshot with that number is for, until it is in the report.
    pub(crate) unfinished: Option<Purpose>,
    /// The `after` command that has yet to run, and where.
    pub(crate) owed: Option<(InstanceId, Vec<String>)>,
    /// Why the `before` command failed when the writer last fell asleep.
    pub(crate) failed_before_sleep: Option<String>,
}

/// Why a snapshot is taken.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    Task(u64),
    BeforeRelease(u32),
    /// It is a part of a recovery point of its environment.
    Point {
        at: Timestamp,
        before_release: Option<u32>,
    },
}

impl Purpose {
    /// The `before_release` of its snapshot.
    pub(super) const fn before_release(self) -> Option<u32> {
        match self {
            Self::Task(_) => None,
            Self::BeforeRelease(release) => Some(release),
            Self::Point { before_release, .. } => before_release,
        }
    }

    /// The `point` of its snapshot.
    pub(super) const fn point(self) -> Option<Timestamp> {
        match self {
            Self::Point { at, .. } => Some(at),
            Self::Task(_) | Self::BeforeRelease(_) => None,
        }
    }
}
