//! The status report of a member.

use super::Cluster;
use holdfast_log::Log;
use holdfast_os::{Disk, RealDisk};
use holdfast_server_storage::backups;
use holdfast_types::{Epoch, EventId, Index, MemberRole, Term, Timestamp};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The status of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The version of Holdfast that the member runs; none while it starts or is repaired.
    pub installation: Option<holdfast_types::upgrade::Installation>,
    pub role: MemberRole,
    /// Whether it is a learner that votes when another server has joined ([`crate::Settings::standby`]).
    pub is_standby: bool,
    /// Whether its log is damaged and being repaired.
    pub is_repairing: bool,
    /// Whether it has the authority to write.
    pub sequences: bool,
    /// The last known term.
    pub term: Term,
    /// The epoch in force.
    pub epoch: Epoch,
    /// The last entry known to be committed.
    pub index: Index,
    /// The last event known to be committed.
    pub event: EventId,
    /// The last event that its state and views have applied.
    pub applied: EventId,
    /// Free bytes on the log's disk.
    pub disk_free: Option<u64>,
    /// Only the reserved disk space is left.
    pub short_of_space: bool,
    /// The event and time of its newest snapshot.
    pub snapshot: Option<(EventId, Timestamp)>,
    /// The member must not write until it learns of a higher epoch.
    pub fenced: bool,
    /// Files with entries that were never committed.
    pub aside: Vec<String>,
    /// What is wrong with it.
    pub trouble: Option<String>,
    /// The status of the member's backups; none if they are not configured.
    pub backup: Option<backups::Report>,
}

impl Cluster {
    /// Collects the status that this member reports to the others.
    pub fn report(&self) -> MemberReport {
        let log = self.log();
        let status = log.status();
        let head = log.head();
        let dir = self.0.data_dir.join("log");

        // The core does not exist yet while the server starts.
        let core = self.0.services.get().map(|services| &services.core);
        let mut applied = EventId::ZERO;
        let mut installation = None;
        if let Some(core) = core {
            // An event counts as applied once both the state and the views include it.
            applied = core.state().head.min(*core.viewed().borrow());
            installation = self.versions().installer.installation.borrow().clone();
        }

        // A standby is a learner that gets a vote only when that makes the number of voters odd. A cluster on
        // PostgreSQL has no standbys, because more voters do not reduce its availability.
        let is_standby = status.state == MemberRole::Learner
            && self.settings().standby
            && self.settings().postgres.is_none();

        MemberReport {
            installation,
            role: status.state,
            is_standby,
            is_repairing: false,
            sequences: log.authority().borrow().is_some(),
            term: status.term,
            epoch: head.epoch,
            index: head.index,
            event: head.event,
            applied,
            disk_free: RealDisk.free_space(&dir).ok(),
            short_of_space: log.is_short_of_space(),
            snapshot: newest_snapshot(&dir.join("snapshots")),
            fenced: status.fenced.is_some(),
            aside: status.aside.iter().map(|truncated| truncated.path.display().to_string()).collect(),
            trouble: self
                .disk_warning()
                .or_else(|| self.database_error())
                .or_else(|| core.and_then(holdfast_server_core::Core::snapshot_trouble))
                .or_else(|| self.damage_warning()),
            backup: self.backups().and_then(backups::Backups::report),
        }
    }
}

/// The newest snapshot's event, from its file name, and its time.
fn newest_snapshot(dir: &Path) -> Option<(EventId, Timestamp)> {
    let names = RealDisk.list(dir).ok()?;
    let snapshots = names.iter().filter_map(|name| {
        let event: u64 = name.strip_suffix(".snap")?.parse().ok()?;
        Some((event, name))
    });
    let (event, name) = snapshots.max()?;

    let modified = std::fs::metadata(dir.join(name)).ok()?.modified().ok()?;
    let since_epoch = modified.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some((EventId::new(event), Timestamp::from_ms(u64::try_from(since_epoch.as_millis()).ok()?)))
}
