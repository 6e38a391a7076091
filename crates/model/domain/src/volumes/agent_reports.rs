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
    volume::{Backup, Condition, Damage, DesiredVolume, Failure, Origin, Task, TaskResult, VolumeReport},
    volume_move::{MoveHashes, RoundHash},
};
use std::collections::{BTreeMap, BTreeSet};

/// Converts an agent's report about a volume into events.
///
/// Reports about unknown volumes or volumes of other nodes are ignored. They can occur after the log was restored.
pub(super) fn decide(
    state: &State,
    node: NodeId,
    id: VolumeId,
    report: &VolumeReport,
) -> Result<Decision, Rejection> {
    let Some(volume) = state.volumes.get(id).filter(|volume| volume.node == node && !volume.is_gone()) else {
        return Ok(Decision::default());
    };

    let mut report = truncated(report)?;

    // The agent of a replaced volume may still list backups that were pruned elsewhere. Do not record them again.
    report.backups.retain(|backup| {
        let is_recorded = volume.report.backups.iter().any(|recorded| recorded.id == backup.id);
        is_recorded || volume.pruned_until.is_none_or(|pruned| backup.at > pruned)
    });

    // Version 1.0 cannot store these fields.
    if !state.supports(Feature::V1_1) {
        report.damage = Damage::default();
        report.replayed = None;
        report.move_hashes = MoveHashes::default();
        report.archive.sequel = None;
    }

    // Version 1.1 cannot store these, and no plan has asked for them yet.
    if !state.supports(Feature::V1_2) {
        report.point_failure = None;
        report.snapshots.retain(|snapshot| snapshot.point.is_none());
    }

    // A report with an old sequence number is ignored, with one exception. An agent that has lost its data restarts
    // its numbering, so a report of data loss is accepted if the volume was ready or is meant to be deleted.
    let reports_loss = matches!(report.condition, Condition::Damaged(_) | Condition::Deleted);
    let is_loss_plausible =
        volume.report.condition == Condition::Ready || volume.desired == DesiredVolume::Deleted;
    let changes = if report.sequence > volume.report.sequence {
        differences(volume, &report)
    } else if reports_loss && is_loss_plausible {
        Vec::from_iter(condition_change(volume, &report.condition))
    } else {
        Vec::new()
    };
    // The planner finishes a move, because all its volumes take their names together.
    let finishes_restore = volume.is_pending
        && !volume.is_unfinished_move()
        && !volume.is_standby()
        && changes.contains(&VolumeChange::Condition(Condition::Ready));

    let mut events = Vec::new();
    for change in changes {
        events.push(Event::Volume(VolumeEvent::Changed { volume: id, report: report.sequence, change }));
    }

    // Once a restored volume is ready, it takes over from the volume that it replaces.
    if finishes_restore && let Some(old) = volume.replaces {
        events.extend(fence(state, old, id));
    }
    events.extend(backup_history::removal_events(state, id, &report.forgotten));
    Ok(done(events, "noted"))
}

/// Fences a volume, and stops its instances without waiting for edges: what they write from now on is lost.
fn fence(state: &State, old: VolumeId, by: VolumeId) -> Vec<Event> {
    let mut events = vec![Event::Volume(VolumeEvent::Fenced { volume: old, by })];
    for &instance in state.volumes.get(old).into_iter().flat_map(|old| &old.instances) {
        let Some(record) = state.instances.get(&instance).filter(|record| !record.released) else { continue };
        if record.state != InstanceState::Draining {
            events.push(Event::InstanceDraining { instance });
        }
        events.push(Event::InstanceReleased { instance, forced: true });
    }
    events
}

/// Returns a copy of an agent's report that is small enough to store.
///
/// Duplicates are removed, and long lists and texts are shortened. Fails if a part that cannot be shortened is too big.
fn truncated(report: &VolumeReport) -> Result<VolumeReport, Rejection> {
    // The bounds are multiples of the usual limits, because an agent can exceed those for a while.
    let parts = report.snapshots.iter().filter(|snapshot| snapshot.point.is_some()).count();
    at_most("snapshots in a report", report.snapshots.len() - parts, 4 * limits::VOLUME_SNAPSHOTS)?;
    at_most("recovery points in a report", parts, 2 * limits::ENV_POINTS)?;
    let mut report = report.clone();
    report.snapshots.sort_by_key(|snapshot| snapshot.number);
    report.snapshots.dedup_by_key(|snapshot| snapshot.number);

    // An agent has surplus backups until it has pruned them.
    let max_backups = 2 * limits::VOLUME_BACKUPS as usize;
    report.backups = newest_backups(report.backups, max_backups);
    for Backup { id, repository, .. } in &report.backups {
        at_most("bytes of a backup's id", id.len(), 64)?;
        at_most("bytes of a repository's URL", repository.len(), 2 * BACKUP_STORE_URL_BYTES)?;
    }

    at_most("damaged backups in a report", report.damage.backups.len(), 2 * max_backups)?;
    at_most("breaks of WAL in a report", report.damage.wal.len(), Damage::BREAKS_MAX)?;
    for id in &report.damage.backups {
        at_most("bytes of a backup's id", id.len(), 64)?;
    }

    if let Some(sequel) = &report.archive.sequel {
        at_most("bytes of a repository's URL", sequel.repository.len(), 2 * BACKUP_STORE_URL_BYTES)?;
    }

    while report.results.len() > 4 * limits::VOLUME_TASKS {
        report.results.pop_first();
    }
    while report.archive.ends.len() > holdfast_types::database::SERIES_MAX {
        report.archive.ends.pop_first();
    }

    for text in free_texts(&mut report) {
        text.truncate(text.floor_char_boundary(limits::VOLUME_ERROR_BYTES));
    }
    Ok(report)
}

/// Keeps the last `count` distinct backups, and the last proven one even if it is older.
fn newest_backups(mut backups: Vec<Backup>, count: usize) -> Vec<Backup> {
    let mut ids = BTreeSet::new();
    backups.retain(|backup| ids.insert(backup.id.clone()));

    let last_proven = backups.iter().rposition(|backup| backup.proof.is_some());
    let first_kept = backups.len().saturating_sub(count);
    backups
        .into_iter()
        .enumerate()
        .filter(|(index, _)| *index >= first_kept || Some(*index) == last_proven)
        .map(|(_, backup)| backup)
        .collect()
}

/// The error messages and task results in a report, whose length the agent chooses.
fn free_texts(report: &mut VolumeReport) -> Vec<&mut String> {
    let mut texts = Vec::new();
    texts.extend(report.grow_error.as_mut());
    texts.extend(report.archive.failure.as_mut());
    texts.extend(report.archive.gap.as_mut());
    texts.extend(report.backup_failure.as_mut().map(|failure| &mut failure.error));
    texts.extend(report.verify_failure.as_mut().map(|failure| &mut failure.error));
    texts.extend(report.point_failure.as_mut().map(|failure| &mut failure.error));

    let MoveHashes { received, sent } = &mut report.move_hashes;
    for hash in [received, sent] {
        if let Some(RoundHash::Unreadable(text)) = hash {
            texts.push(text);
        }
    }
    if let Condition::Failed(text) | Condition::Damaged(text) = &mut report.condition {
        texts.push(text);
    }
    for result in report.results.values_mut() {
        match result {
            TaskResult::Backup(text) | TaskResult::Failed(text) => texts.push(text),
            TaskResult::Snapshot(_) => {}
        }
    }
    texts
}

/// The change to a reported condition, if that is new. A volume that was ready never goes back to being created.
fn condition_change(volume: &Volume, reported: &Condition) -> Option<VolumeChange> {
    let goes_back = volume.ready.is_some() && *reported == Condition::Creating;
    if goes_back || *reported == volume.report.condition {
        return None;
    }
    Some(VolumeChange::Condition(reported.clone()))
}

/// Compares an agent's new report with the recorded one, and lists the changes in the order that they usually happen.
///
/// In particular, the result of a task comes after the snapshot or backup that the task created.
fn differences(volume: &Volume, new: &VolumeReport) -> Vec<VolumeChange> {
    let old = &volume.report;
    let mut changes = Vec::from_iter(condition_change(volume, &new.condition));

    // Ignore the rest of the report if the volume was deleted, so that the records of its backups are kept.
    if new.condition == Condition::Deleted {
        return changes;
    }

    // A volume that has never been ready has no reported size yet, so compare with its planned size.
    let old_size = if volume.ready.is_some() { old.size } else { volume.size };
    let is_resized = new.size != old_size || new.grow_error != old.grow_error;
    if new.condition == Condition::Ready && is_resized {
        changes.push(VolumeChange::Size(new.size, new.grow_error.clone()));
    }

    changes.extend(snapshot_changes(old, new));
    if new.point_failure != old.point_failure
        && let Some(failure) = &new.point_failure
    {
        changes.push(VolumeChange::PointFailed(failure.clone()));
    }
    if new.handover != old.handover
        && let Some(handover) = new.handover
    {
        changes.push(VolumeChange::HandedOver(handover));
    }

    changes.extend(backup_changes(old, new));
    if new.archive != old.archive {
        changes.push(VolumeChange::Archive(new.archive.clone()));
    }
    if new.damage != old.damage {
        changes.push(VolumeChange::Damage(new.damage.clone()));
    }
    if new.replayed != old.replayed
        && let Some(end) = new.replayed
    {
        changes.push(VolumeChange::Replayed(end));
    }

    // Each hash is recorded once, and only for a volume of a move.
    let mut hashes = old.move_hashes.clone();
    if hashes.sent.is_none() && volume.move_check.is_some() {
        hashes.sent = new.move_hashes.sent.clone();
    }
    if hashes.received.is_none() && matches!(volume.origin, Origin::Move { .. }) {
        hashes.received = new.move_hashes.received.clone();
    }
    if hashes != old.move_hashes {
        changes.push(VolumeChange::MoveHashed(hashes));
    }

    // A failure with the same error as the last one is not recorded again.
    if error_of(new.backup_failure.as_ref()) != error_of(old.backup_failure.as_ref()) {
        changes.push(VolumeChange::BackupFailure(new.backup_failure.clone()));
    }
    if error_of(new.verify_failure.as_ref()) != error_of(old.verify_failure.as_ref()) {
        changes.push(VolumeChange::VerifyFailure(new.verify_failure.clone()));
    }

    // Record the results of pending tasks. After the log was restored, the agent may also have results of tasks that
    // the log no longer knows. Record those too, so that their numbers are not used again.
    let mut results = new.results.clone();
    results.retain(|number, _| {
        let is_pending = volume.tasks.contains_key(number);
        let is_unknown_to_log = *number > volume.last_task;
        is_pending || is_unknown_to_log
    });
    if !results.is_empty() {
        changes.push(VolumeChange::TasksEnded(results));
    }
    changes
}

fn error_of(failure: Option<&Failure>) -> Option<&String> {
    failure.map(|failure| &failure.error)
}

fn snapshot_changes(old: &VolumeReport, new: &VolumeReport) -> Vec<VolumeChange> {
    let removed: Vec<u32> = old
        .snapshots
        .iter()
        .filter(|snapshot| !new.snapshots.contains(snapshot))
        .map(|snapshot| snapshot.number)
        .collect();
    let taken: Vec<_> =
        new.snapshots.iter().filter(|snapshot| !old.snapshots.contains(snapshot)).cloned().collect();

    let mut changes = Vec::new();
    if !removed.is_empty() {
        changes.push(VolumeChange::SnapshotsRemoved(removed));
    }
    if !taken.is_empty() {
        changes.push(VolumeChange::SnapshotsTaken(taken));
    }
    changes
}

/// Compares the backups in two reports, and lists those that were added, removed, verified or are no longer verified.
fn backup_changes(old: &VolumeReport, new: &VolumeReport) -> Vec<VolumeChange> {
    let mut recorded: BTreeMap<&String, &Backup> =
        old.backups.iter().map(|backup| (&backup.id, backup)).collect();
    let reported: BTreeMap<&String, &Backup> =
        new.backups.iter().map(|backup| (&backup.id, backup)).collect();
    let mut changes = Vec::new();

    // If the backup store was moved, the same backups have a new URL. Remove them here, and add them again below.
    let mut moved = Vec::new();
    for backup in &old.backups {
        if reported.get(&backup.id).is_some_and(|reported| reported.repository != backup.repository) {
            recorded.remove(&backup.id);
            moved.push(backup.id.clone());
        }
    }
    if !moved.is_empty() {
        changes.push(VolumeChange::BackupsRemoved(moved));
    }

    // Add new backups without their proof of verification, which is recorded as a separate change.
    let added: Vec<Backup> = new
        .backups
        .iter()
        .filter(|backup| !recorded.contains_key(&backup.id))
        .map(|backup| Backup { proof: None, ..backup.clone() })
        .collect();
    if !added.is_empty() {
        changes.push(VolumeChange::BackedUp(added));
    }

    let mut new_proofs = BTreeMap::new();
    for backup in reported.values() {
        let recorded_proof = recorded.get(&backup.id).and_then(|recorded| recorded.proof);
        if let Some(proof) = backup.proof
            && recorded_proof != Some(proof)
        {
            new_proofs.insert(backup.id.clone(), proof);
        }
    }
    if !new_proofs.is_empty() {
        changes.push(VolumeChange::Verified(new_proofs));
    }

    // A healthy agent reports either a verified backup or a failed verification. If it reports neither, it may have
    // lost its records, so do not trust it to remove proofs.
    let agent_has_record =
        new.verify_failure.is_some() || reported.values().any(|backup| backup.proof.is_some());
    let mut withdrawn = Vec::new();
    let mut removed = Vec::new();
    for backup in recorded.values() {
        let was_proven = backup.proof.is_some();
        if let Some(reported_backup) = reported.get(&backup.id) {
            let has_lost_proof = was_proven && reported_backup.proof.is_none();
            if agent_has_record && has_lost_proof {
                withdrawn.push(backup.id.clone());
            }
        } else {
            // The backup is no longer reported. Without `agent_has_record`, remove it only if it was never verified and
            // the agent still lists another backup.
            let is_removal_credible = agent_has_record || (!was_proven && !reported.is_empty());
            if is_removal_credible {
                removed.push(backup.id.clone());
            }
        }
    }
    if !withdrawn.is_empty() {
        changes.push(VolumeChange::ProofsWithdrawn(withdrawn));
    }
    if !removed.is_empty() {
        changes.push(VolumeChange::BackupsRemoved(removed));
    }
    changes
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

    /// Applies one reported change to the volume's record. `sequence` is the number of the agent's report.
    pub(super) fn apply_change(&mut self, sequence: u64, change: VolumeChange, now: Timestamp) {
        let report = &mut self.report;
        report.sequence = report.sequence.max(sequence);

        match change {
            VolumeChange::Condition(condition) => {
                if condition == Condition::Ready && self.ready.is_none() {
                    self.ready = Some(now);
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
                let newest = report.snapshots.last().map_or(0, |snapshot| snapshot.number);
                self.last_snapshot =
                    LastSnapshot { number: newest.max(self.last_snapshot.number), report: sequence };
            }
            VolumeChange::SnapshotsRemoved(numbers) => {
                report.snapshots.retain(|snapshot| !numbers.contains(&snapshot.number))
            }
            VolumeChange::BackedUp(backups) => self.add_backups(backups, sequence),
            VolumeChange::BackupsRemoved(ids) => {
                // For a replaced or deleted volume, remember how far its backups were pruned. A later report must not
                // bring them back.
                if self.desired != DesiredVolume::Active {
                    let newest_removed = report
                        .backups
                        .iter()
                        .filter(|backup| ids.contains(&backup.id))
                        .map(|backup| backup.at)
                        .max();
                    self.pruned_until = self.pruned_until.max(newest_removed);
                    // The WAL from before its first backup is pruned with them.
                    report.archive.sequel = None;
                }
                report.backups.retain(|backup| !ids.contains(&backup.id));
            }
            VolumeChange::Verified(proofs) => {
                for backup in &mut report.backups {
                    if let Some(proof) = proofs.get(&backup.id) {
                        backup.proof = Some(*proof);
                    }
                }
            }
            VolumeChange::ProofsWithdrawn(ids) => {
                for backup in report.backups.iter_mut().filter(|backup| ids.contains(&backup.id)) {
                    backup.proof = None;
                }
            }
            VolumeChange::BackupFailure(failure) => report.backup_failure = failure,
            VolumeChange::VerifyFailure(failure) => report.verify_failure = failure,
            VolumeChange::Archive(archive) => report.archive = archive,
            VolumeChange::Damage(damage) => report.damage = damage,
            VolumeChange::Replayed(end) => report.replayed = Some(end),
            VolumeChange::MoveHashed(hashes) => report.move_hashes = hashes,
            VolumeChange::PointFailed(failure) => report.point_failure = Some(failure),
            VolumeChange::HandedOver(handover) => report.handover = Some(handover),
            VolumeChange::TasksEnded(results) => self.end_tasks(results),
        }
    }

    /// Records the results of tasks, and remembers the backups that such tasks have made as manual ones.
    fn end_tasks(&mut self, results: BTreeMap<u64, TaskResult>) {
        // Stale ids are dropped here and not when a backup is removed, because the backups of a moved store come back.
        let backup_ids: BTreeSet<&String> = self.report.backups.iter().map(|backup| &backup.id).collect();
        self.manual.retain(|id| backup_ids.contains(id));

        for (number, result) in &results {
            let task = self.tasks.remove(number);
            if task == Some(Task::Backup)
                && let TaskResult::Backup(id) = result
                && backup_ids.contains(id)
            {
                self.manual.insert(id.clone());
            }
            self.last_task = self.last_task.max(*number);
        }

        self.report.results.extend(results);
        while self.report.results.len() > 2 * limits::VOLUME_TASKS {
            self.report.results.pop_first();
        }
    }
}
