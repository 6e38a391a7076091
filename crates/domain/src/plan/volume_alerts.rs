//! Alerts about volumes. Each volume has its own, so that one failure hides no other and each goes to its own org.

use crate::{
    alert_kinds::Alert,
    decide::Command,
    observed::Observed,
    plan::Step,
    state::State,
    volumes::{Rooms, Volume, VolumeCommand},
};
use holdfast_types::{DurationMs, Timestamp, VolumeId, volume::Condition};

/// How late the proof of a volume's backup may be, beyond twice its schedule.
const VOLUME_VERIFY_GRACE_PERIOD: DurationMs = DurationMs::from_secs(600);
/// How far the use of a nearly full volume must fall before its alert ends, in percent.
const VOLUME_FULL_HYSTERESIS_PERCENT: u64 = 2;
/// A volume is nearly full from this share of use on, in percent.
pub const VOLUME_NEARLY_FULL_PERCENT: u64 = 90;

/// The alerts of volumes to raise and to clear.
pub(crate) fn steps(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::new();
    for (&id, volume) in state.volumes.all.iter() {
        if !volume.is_current() && volume.alerts.is_empty() {
            continue;
        }
        for (alert, finding) in findings(state, observed, id, volume, now) {
            let text =
                finding.filter(|_| volume.is_current()).map(|it| format!("volume {} {it}", volume.label));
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
    let unproven = match &volume.report.verify_failure {
        Some(failure) => {
            Some(format!("failed its verification: {}; {}", failure.error, last_proven_copy(volume)))
        }
        None => volume
            .proof_due()
            .filter(|due| now > *due)
            .map(|_| format!("is overdue for verification: {}", last_proven_copy(volume))),
    };
    let is_raised = volume.alerts.contains_key(&Alert::VolumeFull);
    let hysteresis = if is_raised { VOLUME_FULL_HYSTERESIS_PERCENT } else { 0 };
    let from = VOLUME_NEARLY_FULL_PERCENT - hysteresis;
    let usage = observed.agent(volume.node).and_then(|agent| agent.volumes.as_ref()?.usage.get(&id));
    let full = match usage.map(|usage| (usage.percent(), usage.inode_percent())) {
        Some((used, _)) if used >= from => {
            Some(format!("is {used} % full; grow it with holdfast volumes grow NAME --size SIZE"))
        }
        Some((_, inodes)) => (inodes >= from).then(|| {
            format!("has used {inodes} % of its inodes; delete files, or grow it with holdfast volumes grow NAME --size SIZE")
        }),
        // Without a lease nothing is known, and nothing changes.
        None => is_raised.then(String::new),
    };
    [
        (Alert::VolumeDamaged, damage),
        (Alert::VolumeNodeLost, lost),
        (Alert::VolumeBackupFailed, failed),
        (Alert::VolumeUnproven, unproven),
        (Alert::VolumeFull, full),
        (Alert::DatabaseArchive, volume.archive_problem()),
    ]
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

impl Volume {
    /// What is wrong with the archive of its database, as a sentence without its subject.
    pub fn archive_problem(&self) -> Option<String> {
        let archive = &self.report.archive;
        let gap = archive
            .gap
            .as_ref()
            .map(|why| format!("has a gap in the times that it can be restored to: {why}"));
        let behind = archive.failure.as_ref().map(|why| format!("has WAL that is not archived: {why}"));
        self.backup
            .as_ref()
            .and(gap.into_iter().chain(behind).reduce(|gap, behind| format!("{gap}. It also {behind}")))
    }

    /// When its last proven copy is too old: after twice the time that its policy takes for a backup and its proof.
    /// `None` without a policy.
    pub fn proof_due(&self) -> Option<Timestamp> {
        let policy = self.backup.as_ref()?;
        let began = self.ready?.max(self.scheduled);
        let since = self.last_proven().map_or(began, |backup| backup.at.max(began));
        let round = policy.every.as_ms().saturating_add(policy.verify_interval().as_ms());
        Some(since.plus(DurationMs::from_ms(round.saturating_mul(2))).plus(VOLUME_VERIFY_GRACE_PERIOD))
    }
}
