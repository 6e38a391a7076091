//! Alerts about volumes. Each volume has its own, so that one failure hides no other and each goes to its own org.

use crate::{
    alert_kinds::Alert,
    decide::Command,
    observed::Observed,
    plan::Step,
    state::State,
    volumes::{Rooms, Volume, VolumeCommand},
};
use holdfast_types::{
    DurationMs, Timestamp, VolumeId,
    volume::{Condition, Usage},
};
use std::fmt;

/// How late the proof of a volume's backup may be, beyond twice its schedule.
const VOLUME_VERIFY_GRACE_PERIOD: DurationMs = DurationMs::from_secs(600);
/// How late the next backup may be, beyond [`VOLUME_BACKUP_ROUNDS`]. It waits for proofs and for other volumes.
const VOLUME_BACKUP_GRACE_PERIOD: DurationMs = DurationMs::from_secs(3600);
/// The intervals between backups that may pass without one.
const VOLUME_BACKUP_ROUNDS: u64 = 4;
/// How far the use of a nearly full volume must fall before its alert ends, in percent.
const VOLUME_FULL_HYSTERESIS_PERCENT: u64 = 2;
/// A volume is nearly full from this share of use on, in percent.
const VOLUME_NEARLY_FULL_PERCENT: u64 = 90;

/// What the schedule of a volume should long have made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overdue {
    Proof,
    Backup,
}

/// What a nearly full volume is short of, with the percentage that is used. Its text is a sentence without its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fullness {
    Space(u64),
    Inodes(u64),
}

impl fmt::Display for Fullness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Space(percent) => write!(f, "is {percent} % full"),
            Self::Inodes(percent) => write!(f, "has used {percent} % of its inodes"),
        }
    }
}

/// The alerts of volumes to raise and to clear.
pub(crate) fn steps(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::new();
    for (&id, volume) in state.volumes.all.iter() {
        if !volume.is_current() && volume.alerts.is_empty() {
            continue;
        }
        for (alert, finding) in findings(state, observed, id, volume, now) {
            let text = match finding {
                Some(finding) if volume.is_current() => Some(format!("volume {} {finding}", volume.label)),
                _ => None,
            };
            if text.is_some() != volume.alerts.contains_key(&alert) {
                let command = Command::Volume(VolumeCommand::Alert { volume: id, alert, text });
                steps.push(Step { command, cause: state.head, why: alert.name().to_owned() });
            }
        }
    }
    steps
}

fn findings(
    state: &State,
    observed: &Observed,
    id: VolumeId,
    volume: &Volume,
    now: Timestamp,
) -> [(Alert, Option<String>); 6] {
    let damage = match &volume.report.condition {
        Condition::Damaged(why) => {
            Some(format!("is damaged: {why}; {}", newest_copy(state, observed, id, volume)))
        }
        Condition::Deleted => {
            Some(format!("is gone from its node; {}", newest_copy(state, observed, id, volume)))
        }
        _ => None,
    };

    let mut lost = None;
    if volume.offline.is_some() {
        let node = state.node_name(volume.node);
        lost = Some(format!(
            "is on node {node}, which is offline; {}",
            newest_copy(state, observed, id, volume)
        ));
    }

    let failed = match &volume.report.backup_failure {
        Some(failure) => Some(format!("could not be backed up: {}", failure.error)),
        None if volume.backup.is_some() && state.volumes.store_of(volume.org).is_none() => {
            Some("is not backed up: its org has no backup store".to_owned())
        }
        None => None,
    };

    let unproven = match (&volume.report.verify_failure, state.overdue(volume, now)) {
        (Some(failure), _) => {
            Some(format!("failed its verification: {}; {}", failure.error, last_proven_copy(volume)))
        }
        (None, Some(Overdue::Proof)) => {
            Some(format!("is overdue for verification: {}", last_proven_copy(volume)))
        }
        (None, Some(Overdue::Backup)) => Some(format!("is overdue for a backup: {}", newest_backup(volume))),
        (None, None) => None,
    };
    let unproven = state.move_mismatch(volume).or(unproven);

    [
        (Alert::VolumeDamaged, damage),
        (Alert::VolumeNodeLost, lost),
        (Alert::VolumeBackupFailed, failed),
        (Alert::VolumeUnproven, unproven),
        (Alert::VolumeFull, fullness(observed, id, volume)),
        (Alert::DatabaseArchive, volume.archive_problem()),
    ]
}

/// The text of the alert about a volume that is nearly out of space or of inodes.
fn fullness(observed: &Observed, id: VolumeId, volume: &Volume) -> Option<String> {
    let Some(usage) = observed.volume_usage(id, volume) else {
        // Without a lease nothing is known, and nothing changes.
        return if volume.alerts.contains_key(&Alert::VolumeFull) { Some(String::new()) } else { None };
    };
    volume.fullness(usage).map(|fullness| volume.fullness_with_remedy(fullness))
}

fn newest_copy(state: &State, observed: &Observed, id: VolumeId, volume: &Volume) -> String {
    state.recovery_advice(id, volume, &Rooms::of(observed)).finding
}

fn last_proven_copy(volume: &Volume) -> String {
    match volume.last_proven() {
        Some(backup) => format!("its last proven copy is from {}", backup.at),
        None => "it has no proven copy".to_owned(),
    }
}

fn newest_backup(volume: &Volume) -> String {
    match volume.report.backups.last() {
        Some(backup) => format!("its newest one is from {}", backup.at),
        None => "it has none".to_owned(),
    }
}

impl Observed {
    /// The usage of a volume, by the last lease of its node.
    pub fn volume_usage(&self, id: VolumeId, volume: &Volume) -> Option<&Usage> {
        self.agent(volume.node)?.volumes.as_ref()?.usage.get(&id)
    }
}

impl Volume {
    /// How full it is with this usage, if that is nearly full. The alert, the verdict and its list of problems all ask here.
    pub fn fullness(&self, usage: &Usage) -> Option<Fullness> {
        let is_raised = self.alerts.contains_key(&Alert::VolumeFull);
        let hysteresis = if is_raised { VOLUME_FULL_HYSTERESIS_PERCENT } else { 0 };
        let threshold = VOLUME_NEARLY_FULL_PERCENT - hysteresis;

        if usage.percent() >= threshold {
            Some(Fullness::Space(usage.percent()))
        } else if usage.inode_percent() >= threshold {
            Some(Fullness::Inodes(usage.inode_percent()))
        } else {
            None
        }
    }

    /// How full it is and what to do, as a sentence without its subject.
    pub(super) fn fullness_with_remedy(&self, fullness: Fullness) -> String {
        if let Some(why) = &self.report.grow_error {
            return format!("{fullness}; {why}");
        }
        let grow = format!("grow it with holdfast volumes grow {} --size SIZE", self.short_name());
        match fullness {
            Fullness::Space(_) => format!("{fullness}; {grow}"),
            Fullness::Inodes(_) => format!("{fullness}; delete files, or {grow}"),
        }
    }

    /// What is wrong with the archive of its database, as a sentence without its subject.
    pub fn archive_problem(&self) -> Option<String> {
        // Only a volume with a backup policy has an archive.
        self.backup.as_ref()?;

        // Its successor stores the rest of its WAL.
        if self.is_former_primary() {
            return None;
        }

        let archive = &self.report.archive;
        let mut problems = Vec::new();
        if let Some(why) = &archive.gap {
            problems.push(format!("has a gap in the times that it can be restored to: {why}"));
        }
        if let Some(why) = &archive.failure {
            problems.push(format!("has WAL that is not archived: {why}"));
        }
        if problems.is_empty() { None } else { Some(problems.join(". It also ")) }
    }
}

impl State {
    /// What is too old of a volume with a backup policy.
    pub fn overdue(&self, volume: &Volume, now: Timestamp) -> Option<Overdue> {
        let policy = self.backup_policy(volume)?;
        let began = volume.ready?.max(volume.scheduled);

        // The last proven copy is too old after twice the time that the policy takes for a backup and its proof.
        let proven = volume.last_proven().map_or(began, |backup| backup.at.max(began));
        let round = policy.every.as_ms().saturating_add(policy.verify_interval().as_ms());
        if now > proven.plus(DurationMs::from_ms(round.saturating_mul(2))).plus(VOLUME_VERIFY_GRACE_PERIOD) {
            return Some(Overdue::Proof);
        }

        // Where proofs are much rarer than backups, that would notice too late that backups have stopped.
        let newest = volume.report.backups.last().map_or(began, |backup| backup.at.max(began));
        let rounds = DurationMs::from_ms(policy.every.as_ms().saturating_mul(VOLUME_BACKUP_ROUNDS));
        if now > newest.plus(rounds).plus(VOLUME_BACKUP_GRACE_PERIOD) {
            return Some(Overdue::Backup);
        }
        None
    }
}
