//! The cluster's backup store, and the decisions that move a restored log to a new machine.
//!
//! A recovery decides before any planner runs: it abandons the old nodes, and gives each name to a volume that is filled
//! from a backup. No app starts before its volume is ready. The new volumes have new ids and so new repositories.

use super::{
    PassedOver, Restored, Rooms, StoreRecord, Volume, VolumeChange, VolumeEvent, Volumes,
    decide::{check_url, decision_for_env, find},
    restore_sources::ResolvedSource,
};
use crate::{
    Feature,
    confirmation::Confirmed,
    decide::{Context, Decision, Rejection, at_most, conflict, done, missing},
    event::{Envelope, Event},
    sealed::Sealed,
    state::State,
};
use holdfast_types::{
    NodeId, OrgId, Timestamp, VolumeId,
    database::{ArchiveReport, Replay, SERIES_MAX, StoredWal, WalBreak, WalEnd},
    limits,
    volume::{Backup, Damage, DesiredVolume, Origin},
};
use std::collections::BTreeSet;

/// Bytes of the URL of the cluster's store. Notes of backups add a folder to it.
const URL_BYTES: usize = limits::BACKUP_TEXT_CHARS - 100;

/// What the store has of a volume. It may be ahead of the log that was recovered from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCopies {
    /// The backups with their proofs, in the order in which they were made.
    pub backups: Vec<Backup>,
    /// The ids of those that were found damaged.
    pub damaged: BTreeSet<String>,
    /// The parts of its archived WAL, by series and position.
    pub wal: Vec<StoredWal>,
}

/// How a recovery brings back one volume: with the newest data that is not known to be damaged, or else the newest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRecovery {
    /// The copy that is restored, for people.
    pub copy: String,
    /// The newer copies that are not.
    pub passed_over: Vec<PassedOver>,
    /// The last time before a break in the WAL that is replayed. Later commits are lost.
    pub wal_broken_after: Option<Timestamp>,
    /// What the record of the old volume learns from the store, so that any of its copies can be restored later.
    changes: Vec<VolumeChange>,
    restored: Restored,
}

impl Volumes {
    /// The store that an org's volumes are backed up to: its own, else the cluster's.
    pub fn store_of(&self, org: OrgId) -> Option<&StoreRecord> {
        self.stores.get(&org).or(self.cluster_store.as_ref())
    }
}

impl State {
    pub(super) fn start_rehearsal(&mut self, envelope: &Envelope) {
        self.cluster_sequence = envelope.sequence;
        self.volumes.is_rehearsal = true;
        let all = self.volumes.all.clone();
        for volume in all.values().filter(|it| it.desired == DesiredVolume::Active && it.backup.is_some()) {
            self.touch_node_plan(envelope, volume.node);
        }
    }

    pub(super) fn set_cluster_store(&mut self, envelope: &Envelope, url: &str, sealed: &Sealed) {
        self.cluster_sequence = envelope.sequence;
        self.volumes.cluster_store = Some(StoreRecord {
            url: url.to_owned(),
            sealed: sealed.clone(),
            by: envelope.actor,
            at: envelope.at,
        });
        self.schedule_default_backups(envelope);
    }
}

pub(super) fn set_store(url: &str, sealed: &Sealed) -> Result<Decision, Rejection> {
    check_url("the store's URL", url)?;
    at_most("bytes of the store's URL", url.len(), URL_BYTES)?;
    let event = VolumeEvent::ClusterStoreSet { url: url.to_owned(), sealed: sealed.clone() };
    Ok(done(vec![Event::Volume(event)], format!("the cluster is backed up to {url}")))
}

pub(super) fn rehearse(of: &str) -> Decision {
    let event = VolumeEvent::RehearsalStarted { of: of.to_owned() };
    done(vec![Event::Volume(event)], format!("this is a rehearsal of cluster {of}"))
}

pub(super) fn abandon_node(
    state: &State,
    node: NodeId,
    confirmed: &Confirmed,
) -> Result<Decision, Rejection> {
    let what = format!("node {}", state.node_name(node));
    if !state.is_revoked(node) {
        return Err(conflict(what, "not revoked", "be abandoned"));
    }
    Ok(done(vec![Event::NodeRemoved { node, confirmed: confirmed.clone() }], format!("abandoned {what}")))
}

pub(super) fn recover(
    state: &State,
    id: VolumeId,
    node: NodeId,
    stored: &StoredCopies,
    confirmed: &Confirmed,
    context: &Context,
) -> Result<Decision, Rejection> {
    let old = find(state, id)?;
    let VolumeRecovery { changes, restored, .. } = VolumeRecovery::plan(state, id, node, stored)?;

    let mut events = Vec::new();
    for change in changes {
        events.push(VolumeEvent::Changed { volume: id, report: old.report.sequence, change });
    }
    let volume = VolumeId::from_parts(context.now, context.random_bits(0));
    events.push(VolumeEvent::RestoreStarted {
        volume,
        restore: Box::new(restored),
        confirmed: confirmed.clone(),
    });
    Ok(decision_for_env(state, old.env, events, format!("recovering volume {} as {volume}", old.label)))
}

impl VolumeRecovery {
    /// Plans how to recover a volume from its backups onto `node`, after its own node was abandoned.
    ///
    /// # Errors
    /// The volume is still on a node, `node` is unknown, or there is no backup.
    pub fn plan(state: &State, id: VolumeId, node: NodeId, stored: &StoredCopies) -> Result<Self, Rejection> {
        let old = find(state, id)?;
        let what = format!("volume {}", old.label);
        let is_name_in_use = state.volumes.named(old.env, &old.name, old.replica).is_some();
        if !old.is_gone() || is_name_in_use {
            return Err(conflict(what, "still on a node", "be recovered"));
        }
        if !state.nodes.contains_key(&node) {
            return Err(missing(format!("node {node}")));
        }

        // The backup store may be newer than the log. Update a copy of the state from it, and choose the backup there.
        let mut changes = changes_from_store(old, stored);
        let mut updated_state = state.clone();
        let record = updated_state.volumes.edit(id).expect("the volume was found");
        record.report.verify_failure = None;
        for change in changes.clone() {
            record.apply_change(old.report.sequence, change, state.at);
        }

        // Version 1.0 cannot record damage in the log.
        if !state.supports(Feature::V1_1) {
            changes.retain(|change| !matches!(change, VolumeChange::Damage(_)));
        }

        let history = updated_state.history(id, &Rooms::default());
        let stored_ids: Vec<&str> = stored.backups.iter().map(|backup| backup.id.as_str()).collect();
        let newest_even_if_damaged = history
            .present
            .iter()
            .rfind(|point| point.backup().is_some_and(|backup| stored_ids.contains(&backup.id.as_str())));

        // The default plan repeats the restore that originally created the volume.
        let mut recovery = Self {
            copy: "the backup that it came from".to_owned(),
            passed_over: Vec::new(),
            wal_broken_after: None,
            changes,
            restored: repeat_of_original_restore(old, node),
        };

        // Prefer the newest undamaged backup, and fall back to the newest one of any kind.
        let newest_undamaged = history.newest_stored();
        let Some(point) = newest_undamaged.or(newest_even_if_damaged.copied()) else {
            // The default plan works only for a volume that came from a backup and has made none of its own.
            if matches!(old.origin, Origin::Backup { .. }) && old.report.backups.is_empty() {
                return Ok(recovery);
            }
            return Err(missing(format!("a backup of {what}")));
        };

        recovery.copy = point.to_string();
        let node_to_suggest = None;
        recovery.passed_over = updated_state.passed_over(old, &history, &point, node_to_suggest);
        recovery.set_source(state, old, &ResolvedSource::of_point(&updated_state, &history, point));
        Ok(recovery)
    }

    /// Makes the new volume from this source.
    fn set_source(&mut self, state: &State, old: &Volume, resolved: &ResolvedSource<'_>) {
        let restored = &mut self.restored;
        restored.origin = resolved.origin.clone();
        restored.as_of = resolved.as_of();
        restored.source.clone_from(&resolved.source);
        restored.size = resolved.size.unwrap_or(old.size).min(limits::VOLUME_MAX).max(old.size);
        restored.database = resolved.database.clone().or_else(|| old.database.clone());

        let Origin::Backup { replay: Some(replay), .. } = &mut restored.origin else { return };
        let Replay { known: Some(end), stops_at_known: true, .. } = *replay else { return };
        if resolved
            .point
            .is_some_and(|point| point.owner.report.damage.wal.iter().any(|found| found.end == end))
        {
            self.wal_broken_after = restored.as_of;
        }

        // An agent of version 1.0 can stop only at a time, which must be after the base backup.
        if !state.supports(Feature::V1_1) {
            let start = resolved.source.as_ref().and_then(|base| base.wal);
            let time = end.at.max(start.map_or(end.at, |start| start.finished));
            *replay = Replay::until(time, Some(WalEnd { at: time, ..end }));
        }
    }
}

/// A volume that is filled as `old` was.
fn repeat_of_original_restore(old: &Volume, node: NodeId) -> Restored {
    let mut origin = old.origin.clone();
    if let Origin::Backup { cluster, .. } = &mut origin {
        // The recovered cluster has a new id.
        *cluster = None;
    }

    Restored {
        env: old.env,
        name: old.name.clone(),
        replica: old.replica,
        node,
        size: old.size,
        origin,
        as_of: None,
        source: None,
        replaces: None,
        database: old.database.clone(),
    }
}

/// Returns the changes that update a volume's record to match what was found in the backup store.
fn changes_from_store(old: &Volume, stored: &StoredCopies) -> Vec<VolumeChange> {
    let first_kept = stored.backups.len().saturating_sub(limits::VOLUME_BACKUPS as usize);
    let mut backups = stored.backups[first_kept..].to_vec();
    let mut damage = old.report.damage.clone();

    for backup in &mut backups {
        // A verification in the store may be newer than the log, so the store's result wins.
        if stored.damaged.contains(&backup.id) {
            damage.backups.insert(backup.id.clone());
        } else if backup.proof.is_some() {
            damage.backups.remove(&backup.id);
        } else if let Some(recorded) = old.report.backups.iter().find(|recorded| recorded.id == backup.id) {
            backup.proof = recorded.proof;
        }
    }

    // Mark recorded backups as damaged if they are missing from the store. Skip backups in the volume's earlier
    // repositories, because the store's list covers only the current one.
    let present_repository = backups.last().map(|newest| &newest.repository);
    for recorded in &old.report.backups {
        let is_listed = stored.backups.iter().any(|backup| backup.id == recorded.id);
        let should_be_listed = present_repository.is_none_or(|url| *url == recorded.repository);
        if should_be_listed && !is_listed {
            damage.backups.insert(recorded.id.clone());
        }
    }

    let archive = archive_in_store(&old.report.archive, &backups, &stored.wal, &mut damage);

    // Remove the backups and add them again, so that they get their current URL.
    let ids = backups.iter().map(|backup| backup.id.clone()).collect();
    let mut changes = vec![VolumeChange::BackupsRemoved(ids), VolumeChange::BackedUp(backups)];
    if archive != old.report.archive {
        changes.push(VolumeChange::Archive(archive));
    }
    if damage != old.report.damage {
        changes.push(VolumeChange::Damage(damage));
    }
    changes
}

/// How far each series reaches in the store. Where its WAL has a hole, or ends before the log says, `damage` gets a break.
fn archive_in_store(
    recorded: &ArchiveReport,
    backups: &[Backup],
    wal: &[StoredWal],
    damage: &mut Damage,
) -> ArchiveReport {
    let mut archive = recorded.clone();
    for part in wal {
        let end = archive.ends.entry(part.series).or_insert(part.end);
        *end = WalEnd { lsn: end.lsn.max(part.end.lsn), at: end.at.max(part.end.at) };
    }

    for backup in backups {
        let Some(start) = backup.wal else { continue };
        let Some(series_end) = archive.ends.get(&start.series) else { continue };

        let mut parts = wal.iter().filter(|part| part.series == start.series);
        let intact = match parts.find(|part| part.start <= start.lsn && start.lsn <= part.end.lsn) {
            Some(part) => part.end,
            None => WalEnd { lsn: start.lsn, at: Timestamp::ZERO },
        };
        if intact.lsn < series_end.lsn && Some(backup.at) >= recorded.kept_from {
            damage.add_break(WalBreak { series: start.series, end: intact });
        }
    }

    while archive.ends.len() > SERIES_MAX {
        archive.ends.pop_first();
    }
    archive
}
