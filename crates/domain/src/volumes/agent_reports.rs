//! Reports of agents: each is whole, and only its differences from what the log knows become events.

use super::{Volume, VolumeChange, VolumeEvent, backup_history, state::LastSnapshot};
use crate::{
    decide::{Decision, Rejection, at_most, done},
    event::Event,
    feature_gates::Feature,
    state::{InstanceState, State},
    volumes::decide::BACKUP_STORE_URL_BYTES,
};
use holdfast_types::{
    NodeId, Timestamp, VolumeId, limits,
    volume::{Backup, Condition, Damage, DesiredVolume, Failure, Task, TaskResult, VolumeReport},
};
use std::collections::{BTreeMap, BTreeSet};

/// Applies what an agent reports. A report about an unknown volume, or one of another node, is ignored: a log that was
/// restored may not know it.
pub(super) fn decide(
    state: &State,
    node: NodeId,
    id: VolumeId,
    report: &VolumeReport,
) -> Result<Decision, Rejection> {
    let Some(volume) = state.volumes.get(id).filter(|volume| volume.node == node && !volume.is_gone()) else {
        return Ok(Decision::default());
    };
    let mut report = bounded(report)?;
    // The agent of a fenced volume does not know what another has pruned.
    let is_known = |backup: &Backup| volume.report.backups.iter().any(|it| it.id == backup.id);
    report.backups.retain(|backup| Some(backup.at) > volume.pruned_until || is_known(backup));
    if !state.supports(Feature::V1_1) {
        report.damage = Damage::default();
        report.replayed = None;
    }
    let changes = match &report.condition {
        _ if report.sequence > volume.report.sequence => differences(volume, &report),
        // An agent that lost its record counts anew. That the data is gone holds whenever it is said.
        gone @ (Condition::Damaged(_) | Condition::Deleted)
            if volume.report.condition == Condition::Ready || volume.desired == DesiredVolume::Deleted =>
        {
            condition(volume, gone).into_iter().collect()
        }
        _ => Vec::new(),
    };
    let is_restored = volume.is_pending && changes.contains(&VolumeChange::Condition(Condition::Ready));
    let changed =
        |change| Event::Volume(VolumeEvent::Changed { volume: id, report: report.sequence, change });
    let mut events: Vec<Event> = changes.into_iter().map(changed).collect();
    if let Some(old) = volume.replaces.filter(|_| is_restored) {
        events.extend(fence(state, old, id));
    }
    events.extend(backup_history::forgotten(state, id, &report.forgotten));
    Ok(done(events, "noted"))
}

/// Fences a volume, and stops its instances without waiting for edges: what they write from now on is lost.
fn fence(state: &State, old: VolumeId, by: VolumeId) -> Vec<Event> {
    let mut events = vec![Event::Volume(VolumeEvent::Fenced { volume: old, by })];
    for &instance in state.volumes.get(old).into_iter().flat_map(|old| &old.instances) {
        let Some(found) = state.instances.get(&instance).filter(|found| !found.released) else { continue };
        events
            .extend((found.state != InstanceState::Draining).then_some(Event::InstanceDraining { instance }));
        events.push(Event::InstanceReleased { instance, forced: true });
    }
    events
}

/// The report with its texts and lists cut.
fn bounded(report: &VolumeReport) -> Result<VolumeReport, Rejection> {
    // An agent whose pruning fails, or is not done yet, has more than it is to keep.
    let max = 2 * limits::VOLUME_BACKUPS as usize;
    at_most("snapshots in a report", report.snapshots.len(), 4 * limits::VOLUME_SNAPSHOTS)?;
    let mut report = report.clone();
    report.snapshots.sort_by_key(|snapshot| snapshot.number);
    report.snapshots.dedup_by_key(|snapshot| snapshot.number);
    let mut ids = BTreeSet::new();
    report.backups.retain(|backup| ids.insert(backup.id.clone()));
    let proven = report.backups.iter().rposition(|backup| backup.proof.is_some());
    let oldest = report.backups.len().saturating_sub(max);
    let mut indexes = 0..;
    report.backups.retain(|_| indexes.next().is_some_and(|index| index >= oldest || Some(index) == proven));
    for Backup { id, repository, .. } in &report.backups {
        at_most("bytes of a backup's id", id.len(), 64)?;
        at_most("bytes of a repository's URL", repository.len(), 2 * BACKUP_STORE_URL_BYTES)?;
    }
    at_most("damaged backups in a report", report.damage.backups.len(), 2 * max)?;
    at_most("breaks of WAL in a report", report.damage.wal.len(), Damage::BREAKS_MAX)?;
    for id in &report.damage.backups {
        at_most("bytes of a backup's id", id.len(), 64)?;
    }
    while report.results.len() > 4 * limits::VOLUME_TASKS {
        report.results.pop_first();
    }
    while report.archive.ends.len() > holdfast_types::database::SERIES_MAX {
        report.archive.ends.pop_first();
    }
    let others =
        [&mut report.grow_error, &mut report.archive.failure, &mut report.archive.gap].into_iter().flatten();
    let condition = match &mut report.condition {
        Condition::Failed(text) | Condition::Damaged(text) => Some(text),
        _ => None,
    };
    let failures = [&mut report.backup_failure, &mut report.verify_failure].into_iter().flatten();
    let results = report.results.values_mut().filter_map(|result| match result {
        TaskResult::Backup(text) | TaskResult::Failed(text) => Some(text),
        TaskResult::Snapshot(_) => None,
    });
    for text in failures.map(|it| &mut it.error).chain(results).chain(condition).chain(others) {
        text.truncate(text.floor_char_boundary(limits::VOLUME_ERROR_BYTES));
    }
    Ok(report)
}

/// A volume that was ready is never being created again.
fn condition(volume: &Volume, reported: &Condition) -> Option<VolumeChange> {
    let goes_back = volume.ready.is_some() && *reported == Condition::Creating;
    (*reported != volume.report.condition && !goes_back).then(|| VolumeChange::Condition(reported.clone()))
}

/// What has changed, in the order in which it usually happens. The result of a task follows what the task made.
fn differences(volume: &Volume, new: &VolumeReport) -> Vec<VolumeChange> {
    let old = &volume.report;
    let mut changes: Vec<_> = condition(volume, &new.condition).into_iter().collect();
    // A removed volume has nothing to tell, and its backups stay.
    if new.condition == Condition::Deleted {
        return changes;
    }
    let mut add = |differs: bool, change| changes.extend(differs.then_some(change));
    // The first size is the planned one, unless the report says otherwise.
    let size = if volume.ready.is_some() { old.size } else { volume.size };
    let has_grown =
        new.condition == Condition::Ready && (size, &old.grow_error) != (new.size, &new.grow_error);
    add(has_grown, VolumeChange::Size(new.size, new.grow_error.clone()));
    let gone: Vec<u32> =
        old.snapshots.iter().filter(|it| !new.snapshots.contains(it)).map(|it| it.number).collect();
    let taken: Vec<_> = new.snapshots.iter().filter(|it| !old.snapshots.contains(it)).cloned().collect();
    add(!gone.is_empty(), VolumeChange::SnapshotsRemoved(gone));
    add(!taken.is_empty(), VolumeChange::SnapshotsTaken(taken));
    if let Some(handover) = new.handover {
        add(old.handover != new.handover, VolumeChange::HandedOver(handover));
    }
    backups(old, new, &mut add);
    add(old.archive != new.archive, VolumeChange::Archive(new.archive.clone()));
    add(old.damage != new.damage, VolumeChange::Damage(new.damage.clone()));
    if let Some(end) = new.replayed {
        add(old.replayed != new.replayed, VolumeChange::Replayed(end));
    }
    // An attempt that fails as the last one did is no news.
    let differs = |old: &Option<Failure>, new: &Option<Failure>| {
        old.as_ref().map(|it| &it.error) != new.as_ref().map(|it| &it.error)
    };
    let backup = new.backup_failure.clone();
    let verify = new.verify_failure.clone();
    add(differs(&old.backup_failure, &backup), VolumeChange::BackupFailure(backup));
    add(differs(&old.verify_failure, &verify), VolumeChange::VerifyFailure(verify));
    // Results above the last task are of tasks that a restored log has forgotten: their numbers are not used again.
    let is_new = |number: &u64| volume.tasks.contains_key(number) || *number > volume.last_task;
    let mut ended = new.results.clone();
    ended.retain(|number, _| is_new(number));
    add(!ended.is_empty(), VolumeChange::TasksEnded(ended));
    changes
}

fn backups(old: &VolumeReport, new: &VolumeReport, add: &mut impl FnMut(bool, VolumeChange)) {
    let [mut known, listed] = [old, new].map(|report| {
        report.backups.iter().map(|backup| (backup.id.as_str(), backup.proof)).collect::<BTreeMap<_, _>>()
    });
    // After a store was moved, the same backups are at another URL.
    let urls: BTreeMap<_, _> = new.backups.iter().map(|backup| (&backup.id, &backup.repository)).collect();
    let moved = old.backups.iter().filter(|it| urls.get(&it.id).is_some_and(|url| **url != it.repository));
    let moved: Vec<String> = moved.map(|backup| backup.id.clone()).collect();
    known.retain(|id, _| !moved.iter().any(|other| other.as_str() == *id));
    add(!moved.is_empty(), VolumeChange::BackupsRemoved(moved));
    // An agent keeps its last proven backup unless a verification fails. One that has neither has lost its record, and
    // the log's proofs are all that is left.
    let remembers = new.verify_failure.is_some() || listed.values().any(Option::is_some);
    let made = new.backups.iter().filter(|backup| !known.contains_key(backup.id.as_str()));
    let made: Vec<Backup> = made.map(|backup| Backup { proof: None, ..backup.clone() }).collect();
    add(!made.is_empty(), VolumeChange::BackedUp(made));
    let proven = listed.iter().filter(|(id, proof)| known.get(*id) != Some(proof));
    let proven: BTreeMap<_, _> =
        proven.filter_map(|(id, proof)| Some(((*id).to_owned(), (*proof)?))).collect();
    add(!proven.is_empty(), VolumeChange::Verified(proven));
    let bad =
        known.iter().filter(|(id, proof)| remembers && proof.is_some() && listed.get(*id) == Some(&None));
    let bad: Vec<String> = bad.map(|(id, _)| (*id).to_owned()).collect();
    add(!bad.is_empty(), VolumeChange::ProofsWithdrawn(bad));
    let may_go = |proof: &Option<_>| remembers || (proof.is_none() && !listed.is_empty());
    let gone = known.iter().filter(|(id, proof)| !listed.contains_key(*id) && may_go(proof));
    let gone: Vec<String> = gone.map(|(id, _)| (*id).to_owned()).collect();
    add(!gone.is_empty(), VolumeChange::BackupsRemoved(gone));
}

impl Volume {
    /// Appends backups, and notes where each stands among the snapshots.
    fn add_backups(&mut self, made: Vec<Backup>, sequence: u64) {
        for backup in made {
            // The backups of a store that was moved are removed and added again, and keep their places.
            if !self.snapshot_before.contains_key(&backup.id) {
                self.snapshot_before.insert(backup.id.clone(), self.last_snapshot_before(&backup, sequence));
            }
            self.report.backups.push(backup);
        }

        let ids: BTreeSet<&String> = self.report.backups.iter().map(|backup| &backup.id).collect();
        self.snapshot_before.retain(|id, _| ids.contains(id));
    }

    /// The number of the last snapshot that is older than a backup which the report `sequence` tells of.
    ///
    /// The order of the reports decides, since the node's clock may jump. Only where that order says nothing does the clock
    /// count: for a snapshot that was taken during the upload, or that came with the same report.
    fn last_snapshot_before(&self, backup: &Backup, sequence: u64) -> u32 {
        let uploaded = backup.at.plus(backup.took);
        let is_same_report = self.last_snapshot.report == sequence;
        for snapshot in &self.report.snapshots {
            if snapshot.at > backup.at && (is_same_report || snapshot.at <= uploaded) {
                return snapshot.number.saturating_sub(1);
            }
        }
        self.last_snapshot.number
    }

    /// Applies one change of a report.
    pub(super) fn note(&mut self, sequence: u64, change: VolumeChange, at: Timestamp) {
        let report = &mut self.report;
        report.sequence = report.sequence.max(sequence);
        match change {
            VolumeChange::Condition(condition) => {
                if condition == Condition::Ready && self.ready.is_none() {
                    self.ready = Some(at);
                    report.size = self.size;
                }
                if condition == Condition::Deleted {
                    report.snapshots.clear();
                }
                report.condition = condition;
            }
            VolumeChange::Size(size, error) => {
                report.size = size;
                report.grow_error = error;
                self.size = self.size.max(size);
            }
            VolumeChange::SnapshotsTaken(taken) => {
                report.snapshots.extend(taken);
                report.snapshots.sort_by_key(|snapshot| snapshot.number);
                let number = report.snapshots.last().map_or(0, |snapshot| snapshot.number);
                self.last_snapshot =
                    LastSnapshot { number: number.max(self.last_snapshot.number), report: sequence };
            }
            VolumeChange::SnapshotsRemoved(gone) => report.snapshots.retain(|it| !gone.contains(&it.number)),
            // In the agent's order: its clock may have jumped.
            VolumeChange::BackedUp(made) => self.add_backups(made, sequence),
            VolumeChange::BackupsRemoved(gone) => {
                if self.desired != DesiredVolume::Active {
                    let times = report.backups.iter().filter(|it| gone.contains(&it.id)).map(|it| it.at);
                    self.pruned_until = self.pruned_until.max(times.max());
                }
                report.backups.retain(|backup| !gone.contains(&backup.id));
            }
            VolumeChange::Verified(proofs) => {
                report.backups.iter_mut().for_each(|it| it.proof = proofs.get(&it.id).copied().or(it.proof));
            }
            VolumeChange::ProofsWithdrawn(bad) => {
                report.backups.iter_mut().filter(|it| bad.contains(&it.id)).for_each(|it| it.proof = None);
            }
            VolumeChange::BackupFailure(failure) => report.backup_failure = failure,
            VolumeChange::VerifyFailure(failure) => report.verify_failure = failure,
            VolumeChange::Archive(archive) => report.archive = archive,
            VolumeChange::Damage(damage) => report.damage = damage,
            VolumeChange::Replayed(end) => report.replayed = Some(end),
            VolumeChange::HandedOver(handover) => report.handover = Some(handover),
            VolumeChange::TasksEnded(ended) => {
                // Not when a backup is removed: one of a store that was moved comes back.
                self.manual.retain(|id| report.backups.iter().any(|it| it.id == *id));
                for (number, result) in &ended {
                    if let (Some(Task::Backup), TaskResult::Backup(id)) = (self.tasks.get(number), result) {
                        self.manual
                            .extend(report.backups.iter().map(|it| &it.id).find(|it| *it == id).cloned());
                    }
                }
                self.tasks.retain(|number, _| !ended.contains_key(number));
                self.last_task = ended.keys().copied().fold(self.last_task, u64::max);
                report.results.extend(ended);
                while report.results.len() > 2 * limits::VOLUME_TASKS {
                    report.results.pop_first();
                }
            }
        }
    }
}
