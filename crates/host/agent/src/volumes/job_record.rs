//! The part of a volume's record in which its jobs and its database remember their progress.

use super::snapshot_record;
use holdfast_types::{Timestamp, database::WalEnd, volume::Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What must survive a restart of the agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    pub(crate) snapshots: snapshot_record::State,
    pub(crate) schedule: Schedule,
    pub(crate) repository: Upkeep,
    pub(crate) series: Option<Series>,
}

/// What the schedule must remember.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Schedule {
    /// When the volume first got a writer or content.
    pub(crate) used_since: Option<Timestamp>,
    pub(crate) backup: Attempts,
    pub(crate) verify: Attempts,
    /// The last backup that was found good or bad.
    pub(crate) verified: Option<String>,
}

/// The last attempts of one job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Attempts {
    /// When the last one that came to an end was started.
    pub(crate) completed: Option<Timestamp>,
    /// When the last one failed, and how many did in a row.
    pub(crate) failed: Option<(Timestamp, u32)>,
}

/// What is to be done for a repository.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Upkeep {
    /// Backups that are no longer reported, and go with the next prune.
    pub(crate) expired: Vec<String>,
    /// The ids of backups that users asked for.
    pub(crate) manual: BTreeSet<String>,
    pub(crate) pruned: Option<Timestamp>,
    pub(crate) has_prune_failed: bool,
    /// Damage was found. Without a repair, new backups would refer to the damaged data.
    pub(crate) needs_repair: bool,
    /// No verification has passed since damage was found.
    pub(crate) was_damaged: bool,
    /// The time of the last backup that read the whole volume; `None` if the next one has to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_full_read: Option<Timestamp>,
    /// What a full read has recently found changed, although the comparison of snapshots did not name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mismatch: Option<Failure>,
}

/// The series that is being written.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    /// Also in the name of the replication slot that holds WAL until the store has it.
    pub(crate) id: u64,
    pub(crate) timeline: u32,
    /// The URL of its repository.
    pub(crate) repository: String,
    /// Its end when that was last stored.
    pub(crate) end: WalEnd,
}

impl State {
    /// Notes that the volume has a writer or content, which starts its backups.
    pub(crate) fn mark_used(&mut self, now: Timestamp) {
        self.schedule.used_since.get_or_insert(now);
    }

    /// Whether it has had a writer or content.
    pub(crate) fn is_used(&self) -> bool {
        self.schedule.used_since.is_some()
    }
}
