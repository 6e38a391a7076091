//! The one answer to the question which copies of a volume there are, and which is the best.
//!
//! A *recovery point* is a state that a volume can be brought back to: a snapshot, a backup, or a base backup with the WAL
//! that was archived after it. Every default of a restore, all advice, and every statement of what would be lost comes from
//! [`State::history`]. The reasons are in `docs/internals/volume-backups.md`.
//!
//! ```text
//!   old volume   B1 ──── WAL ──── B2 ── WAL ──┬╌╌╌╌ WAL ╌╌╌╌ B3      abandoned: it was written after the fork
//!                                             │ a restore
//!   new volume                                └── B4 ── WAL ──▶      the present history
//! ```
//!
//! Invariant `newest_is_furthest`: points are ordered by their place in the history, and never by their times. A clock
//! counts only between a snapshot and a copy that was being made at the same time on the same node.

use super::{Rooms, Volume};
use crate::state::State;
use holdfast_types::{
    Timestamp, VolumeId,
    database::{Lsn, Replay, WalBreak, WalEnd, WalSequel, WalStart},
    volume::{Backup, DesiredVolume, Integrity, Origin, RepositoryName, Snapshot, Task},
};
use std::collections::BTreeSet;

/// The restores that the present history reaches back through.
const FORKS_MAX: usize = 32;

/// A state that a volume can be brought back to.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryPoint<'a> {
    /// The volume that made the copy.
    pub owner_id: VolumeId,
    pub owner: &'a Volume,
    pub copy: DataCopy<'a>,
    /// It has all that was written before this time, by the clock of the owner's node. Open-ended WAL may have more.
    pub at: Timestamp,
    /// What the proof of its backup has said. Snapshots have no proofs.
    pub integrity: Integrity,
    /// The archive in which its WAL ends, if that is the one of a promoted standby.
    last_sequel: Option<SequelArchive<'a>>,
}

/// The archive of a promoted standby, in which the WAL of an earlier primary goes on.
#[derive(Clone, Copy, Debug)]
pub(super) struct SequelArchive<'a> {
    id: VolumeId,
    pub(super) volume: &'a Volume,
    pub(super) sequel: &'a WalSequel,
}

/// What the restore of a point reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataCopy<'a> {
    Snapshot(&'a Snapshot),
    Backup(&'a Backup),
    /// A base backup, and as much of its series of WAL as `replay` says.
    Wal {
        base: &'a Backup,
        start: WalStart,
        replay: Replay,
    },
}

/// The recovery points of a volume, including those of the volumes that had its name before.
#[derive(Clone, Debug, Default)]
pub struct History<'a> {
    /// The states that the volume's present data has gone through, oldest first.
    pub present: Vec<RecoveryPoint<'a>>,
    /// What replaced volumes wrote after a restore had forked from them, oldest first. None of it is a default.
    pub abandoned: Vec<RecoveryPoint<'a>>,
}

/// The part of one volume's copies that belongs to a history.
#[derive(Clone, Copy)]
struct Branch<'a> {
    id: VolumeId,
    volume: &'a Volume,
    backups: &'a [Backup],
    /// Later snapshots do not belong to it.
    last_snapshot: u32,
    /// The series in which a restore has forked, and the replay that ends at that fork.
    fork: Option<(u64, Replay)>,
    /// The series that promoted standbys have continued, and the archive of the last of them.
    continued: Option<(u64, SequelArchive<'a>)>,
}

/// The damage that is known of the copies of one volume.
#[derive(Default)]
struct KnownDamage<'a> {
    backups: BTreeSet<&'a str>,
    snapshots: BTreeSet<u32>,
    breaks: Vec<WalBreak>,
}

/// The place of a point among those of its branch. Fields that come first count most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// How many of the branch's backups it is at least as new as.
    backups_reached: usize,
    stage: Stage,
    /// How far its WAL goes, or the number of a snapshot.
    reach: u64,
    /// Between two ways to the same data, a proven base backup is worth a longer replay.
    integrity: Integrity,
}

/// What follows a backup until the next one, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Backup,
    Snapshot,
    Wal,
    /// A snapshot that was taken after the archive had stopped.
    SnapshotAfterWal,
}

impl<'a> RecoveryPoint<'a> {
    /// The backup that its restore begins with.
    pub const fn backup(&self) -> Option<&'a Backup> {
        match self.copy {
            DataCopy::Snapshot(_) => None,
            DataCopy::Backup(backup) | DataCopy::Wal { base: backup, .. } => Some(backup),
        }
    }

    /// Whether it is in the store, and so outlives its node.
    pub const fn is_stored(&self) -> bool {
        self.backup().is_some()
    }

    /// Whether the store may have more of it than the log knows.
    pub const fn is_open_ended(&self) -> bool {
        matches!(self.copy, DataCopy::Wal { replay, .. } if replay.is_open_ended())
    }

    /// The first and the last time that its WAL is known to restore; `None` if it has no such times.
    pub fn time_range(&self) -> Option<(Timestamp, Timestamp)> {
        let DataCopy::Wal { start, replay, .. } = self.copy else { return None };
        let end = replay.until.or(replay.known.map(|known| known.at))?;
        if end < start.finished {
            return None;
        }
        Some((start.finished, end))
    }

    /// The same base backup with the WAL up to a time; `None` if its WAL does not reach that time.
    fn cut_at(&self, time: Timestamp) -> Option<Self> {
        let DataCopy::Wal { base, start, replay } = self.copy else { return None };
        let is_known_to_reach = self.time_range().is_some_and(|(_, end)| time <= end);

        // After its agent has stopped reporting, only the store can tell how far a series has got.
        let (archiver, series) = match self.last_sequel {
            Some(last) => (last.volume, last.sequel.series),
            None => (self.owner, start.series),
        };
        let silent_since = archiver.deposed_at().or(archiver.offline).or(archiver.ended);
        let may_reach =
            replay.is_open_ended() && archiver.is_series_open(series) && silent_since >= Some(time);

        if time < start.finished || !(is_known_to_reach || may_reach) {
            return None;
        }
        let copy = DataCopy::Wal { base, start, replay: Replay::until(time, replay.known) };
        Some(Self { copy, at: time, ..*self })
    }
}

impl<'a> History<'a> {
    /// The points of the present history that are not known to be damaged, newest first.
    pub fn usable(&self) -> impl Iterator<Item = &RecoveryPoint<'a>> {
        self.present.iter().rev().filter(|point| point.integrity != Integrity::Damaged)
    }

    /// What is left if the volume's node is lost: the newest usable point in the store.
    pub fn newest_stored(&self) -> Option<RecoveryPoint<'a>> {
        self.usable().find(|point| point.is_stored()).copied()
    }

    /// The newest proven backup, without any WAL.
    pub fn last_proven_backup(&self) -> Option<RecoveryPoint<'a>> {
        let mut proven = self.usable().filter(|point| point.integrity == Integrity::Proven);
        proven.find(|point| matches!(point.copy, DataCopy::Backup(_))).copied()
    }

    /// All points: the abandoned ones, and then the present ones.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &RecoveryPoint<'a>> {
        self.abandoned.iter().chain(&self.present)
    }

    /// A database as it was at a time. The present history goes before an abandoned one, and a damaged base backup is
    /// taken only if no other reaches that time.
    pub fn at_time(&self, time: Timestamp) -> Option<RecoveryPoint<'a>> {
        let candidates: Vec<RecoveryPoint<'a>> = self.all().filter_map(|point| point.cut_at(time)).collect();
        let usable = candidates.iter().rfind(|point| point.integrity != Integrity::Damaged);
        usable.or(candidates.last()).copied()
    }

    /// Whether a usable base backup is older than a time, so that a running archive will reach that time.
    pub(super) fn has_base_before(&self, time: Timestamp) -> bool {
        self.usable().any(|point| matches!(point.copy, DataCopy::Wal { start, .. } if start.finished <= time))
    }

    /// The ranges of time that a database is known to be restorable to. Both ends are included. They are ordered by their
    /// beginnings, except that the newest range of the present history always comes last.
    pub fn time_ranges(&self) -> Vec<(Timestamp, Timestamp)> {
        let usable = self.all().filter(|point| point.integrity != Integrity::Damaged);
        let mut ranges: Vec<(Timestamp, Timestamp)> = usable.filter_map(RecoveryPoint::time_range).collect();
        let Some(&(_, newest_end)) = ranges.last() else { return ranges };

        // Each base backup of a series has a range, and that of the first one contains the others.
        ranges.sort_by_key(|&(from, to)| (from, std::cmp::Reverse(to)));
        let mut distinct: Vec<(Timestamp, Timestamp)> = Vec::new();
        let mut newest = None;
        for (from, to) in ranges {
            if to == newest_end {
                newest.get_or_insert((from, to));
            } else if distinct.last().is_none_or(|&(_, last_end)| last_end < to) {
                distinct.push((from, to));
            }
        }
        distinct.extend(newest);
        distinct
    }
}

impl State {
    /// The recovery points of a volume. `rooms` tells how far running archives have got; with the default, WAL reaches as far
    /// as the log knows. An unknown volume has none.
    pub fn history(&self, id: VolumeId, rooms: &Rooms) -> History<'_> {
        let Some(volume) = self.volumes.get(id) else { return History::default() };
        let branches = self.present_branches(id, volume, rooms);
        let mut history = History::default();

        for branch in branches.iter().rev() {
            history.present.extend(self.points_of(branch, rooms));
        }

        for (earlier_id, earlier) in self.predecessors(id).into_iter().rev() {
            let present_part = branches.iter().find(|branch| branch.id == earlier_id);
            for point in self.points_of(&self.whole_branch(earlier_id, earlier), rooms) {
                if !present_part.is_some_and(|branch| branch.contains(&point)) {
                    history.abandoned.push(point);
                }
            }
        }
        history
    }

    /// The volume itself, and the part of each volume that it descends from, newest first.
    fn present_branches<'a>(&'a self, id: VolumeId, volume: &'a Volume, rooms: &Rooms) -> Vec<Branch<'a>> {
        let mut branches = vec![self.whole_branch(id, volume)];
        while branches.len() <= FORKS_MAX {
            let child = branches[branches.len() - 1];
            let Some((parent_id, parent)) = self.parent_of(child.volume) else {
                branches.extend(self.borrowed_branch(child.id, child.volume));
                break;
            };
            branches.push(self.whole_branch(parent_id, parent).up_to_fork(child.volume, rooms));
        }
        branches
    }

    /// All copies of a volume.
    fn whole_branch<'a>(&'a self, id: VolumeId, volume: &'a Volume) -> Branch<'a> {
        let mut branch = Branch::whole(id, volume);
        if let Some(series) = volume.continued_series() {
            branch.continued = self.sequels(volume, series).pop().map(|last| (series, last));
        }
        branch
    }

    /// The archives in which a series of a volume goes on after promotions, in order.
    pub(super) fn sequels<'a>(&'a self, mut volume: &'a Volume, mut series: u64) -> Vec<SequelArchive<'a>> {
        let mut archives = Vec::new();
        while archives.len() < FORKS_MAX && volume.continued_series() == Some(series) {
            let Some(id) = volume.replaced_by else { break };
            let Some(next) = self.volumes.get(id) else { break };
            let Some(sequel) = &next.report.archive.sequel else { break };

            // A restore gets the password of this repository, so a node may name only its own.
            if RepositoryName::of(&sequel.repository).is_none_or(|name| name.volume != id) {
                break;
            }
            archives.push(SequelArchive { id, volume: next, sequel });
            volume = next;
            series = sequel.series;
        }
        archives
    }

    /// The volume of the same name that a volume was restored, upgraded, moved or promoted from.
    fn parent_of(&self, child: &Volume) -> Option<(VolumeId, &Volume)> {
        let id = match &child.origin {
            Origin::Empty | Origin::Copy { .. } => return None,
            Origin::Snapshot { volume, .. }
            | Origin::Upgrade { volume }
            | Origin::Move { volume }
            | Origin::Standby { volume } => *volume,
            Origin::Backup { repository, id, .. } => {
                let mut volumes = self.volumes.of_env(child.env);
                match volumes.find(|(_, volume)| volume.report.backups.iter().any(|backup| backup.id == *id))
                {
                    Some((owner, _)) => owner,
                    // The backup has expired since. Without its time, the log never knew it, and cannot place the fork.
                    None => child.as_of.and(RepositoryName::of(repository))?.volume,
                }
            }
        };

        let parent = self.volumes.get(id)?;
        if parent.env != child.env || parent.name != child.name || parent.replica != child.replica {
            return None;
        }
        Some((id, parent))
    }

    /// Of a volume with another name, a copy has only the backup that it was made from. Its users may not see the others.
    fn borrowed_branch<'a>(&'a self, child_id: VolumeId, child: &'a Volume) -> Option<Branch<'a>> {
        let source = child.source.as_ref()?;
        let mut branch = Branch {
            id: child_id,
            volume: child,
            backups: std::slice::from_ref(source),
            last_snapshot: 0,
            fork: None,
            continued: None,
        };

        if let Some(start) = source.wal {
            let replay = child.replay_to_fork().unwrap_or(Replay::until(source.at, None));
            branch.fork = Some((start.series, replay));
        }
        Some(branch)
    }

    /// The points of a branch, oldest first.
    fn points_of<'a>(&'a self, branch: &Branch<'a>, rooms: &Rooms) -> Vec<RecoveryPoint<'a>> {
        branch.points(&self.known_damage(branch.id, branch.volume), rooms)
    }

    /// Collects the damage that verifications and restores have found in a volume's backups and snapshots.
    fn known_damage<'a>(&'a self, id: VolumeId, volume: &'a Volume) -> KnownDamage<'a> {
        let mut damage = KnownDamage::default();
        damage.backups.extend(volume.report.damage.backups.iter().map(String::as_str));
        damage.breaks.extend(&volume.report.damage.wal);

        // Version 1.0 records only that a verification failed. Assume that the newest backup at that time is damaged,
        // unless it has been verified.
        if !self.supports(crate::Feature::V1_1)
            && let Some(failure) = &volume.report.verify_failure
            && let Some(backup) = volume.report.backups.iter().rfind(|backup| backup.at <= failure.at)
            && backup.proof.is_none()
        {
            damage.backups.insert(&backup.id);
        }

        // Add the damage that was found by volumes restored from this volume's backups.
        let pending_replacement = self.volumes.replacement(id).map(|(new, _)| new);
        let mut restored_ids = volume.heirs.clone();
        if let Some(replacement) = volume.replaced_by.or(pending_replacement) {
            restored_ids.push(replacement);
        }
        for restored_id in restored_ids {
            if let Some(restored) = self.volumes.get(restored_id) {
                damage.add_findings_of(restored);
            }
        }

        // A snapshot is damaged if a volume that was restored from it was damaged from the start.
        for (_, restored) in self.volumes.of_env(volume.env) {
            if let Origin::Snapshot { volume: owner, number } = restored.origin
                && owner == id
                && restored.was_born_damaged
            {
                damage.snapshots.insert(number);
            }
        }
        damage
    }
}

/// The time of the newest point of a volume's own that begins with a proven backup.
pub(super) fn proven_until(volume: &Volume) -> Option<Timestamp> {
    let damage = KnownDamage { breaks: volume.report.damage.wal.clone(), ..KnownDamage::default() };
    let points = Branch::whole(VolumeId::from_u128(0), volume).points(&damage, &Rooms::default());
    points.iter().rfind(|point| point.integrity == Integrity::Proven).map(|point| point.at)
}

impl<'a> KnownDamage<'a> {
    /// Adds what the restore of a backup into `reader` has found. Its node is believed only about the copy that it was given.
    fn add_findings_of(&mut self, reader: &'a Volume) {
        let (Origin::Backup { .. }, Some(source)) = (&reader.origin, &reader.source) else { return };
        if reader.was_born_damaged || reader.report.damage.backups.contains(&source.id) {
            self.backups.insert(&source.id);
        }

        let series = source.wal.map(|start| start.series);
        self.breaks.extend(reader.report.damage.wal.iter().filter(|found| Some(found.series) == series));
    }

    fn integrity_of(&self, backup: &Backup) -> Integrity {
        if self.backups.contains(backup.id.as_str()) {
            Integrity::Damaged
        } else if backup.proof.is_some() {
            Integrity::Proven
        } else {
            Integrity::Unproven
        }
    }

    /// The end of the intact WAL after a base backup; `None` if no break is known there.
    fn first_break_after(&self, start: WalStart) -> Option<WalEnd> {
        let later =
            self.breaks.iter().filter(|found| found.series == start.series && found.end.lsn >= start.lsn);
        later.map(|found| found.end).min_by_key(|end| (end.lsn, std::cmp::Reverse(end.at)))
    }
}

impl<'a> Branch<'a> {
    fn whole(id: VolumeId, volume: &'a Volume) -> Self {
        Self {
            id,
            volume,
            backups: &volume.report.backups,
            last_snapshot: u32::MAX,
            fork: None,
            continued: None,
        }
    }

    /// Returns its backups and snapshots up to the fork, which is the point that `child` was restored from.
    fn up_to_fork(self, child: &Volume, rooms: &Rooms) -> Self {
        let mut branch = self;
        let parent = self.volume;
        let backups = branch.backups;

        let mut backups_before_fork = match &child.origin {
            // Count the backups that were made before the snapshot was taken.
            Origin::Snapshot { number, .. } => {
                backups.iter().take_while(|backup| parent.snapshot_before(backup) < *number).count()
            }
            Origin::Backup { id: backup_id, .. } => {
                match backups.iter().position(|backup| backup.id == *backup_id) {
                    Some(index) => index + 1,
                    // That backup is no longer listed, so go by the time to which the child was restored.
                    None => backups.iter().take_while(|backup| Some(backup.at) <= child.as_of).count(),
                }
            }
            Origin::Empty
            | Origin::Copy { .. }
            | Origin::Upgrade { .. }
            | Origin::Move { .. }
            | Origin::Standby { .. } => {
                return branch;
            }
        };

        // For a database, the restore may have replayed the write-ahead log (WAL) beyond the last of those backups.
        if let Some(start) = backups[..backups_before_fork].last().and_then(|backup| backup.wal) {
            let replay = branch.replay_to_fork_of(child, start.series, rooms);
            branch.fork = Some((start.series, replay));

            // Any backups that the replay went past are also before the fork.
            let is_backup_without_replay = matches!(child.origin, Origin::Backup { replay: None, .. });
            if !is_backup_without_replay {
                backups_before_fork += backups_passed(&backups[backups_before_fork..], start, replay);
            }
        }

        branch.backups = &backups[..backups_before_fork];
        branch.last_snapshot = match &child.origin {
            Origin::Snapshot { number, .. } => *number,
            _ => branch.backups.last().map_or(0, |backup| parent.snapshot_before(backup)),
        };
        branch
    }

    /// The replay of one of this branch's series that ends where the history of `child` begins.
    fn replay_to_fork_of(&self, child: &Volume, series: u64, rooms: &Rooms) -> Replay {
        let end = self.series_end(series, rooms);
        let archived_until = end.map_or(Timestamp::ZERO, |end| end.at);

        let Some(replay) = child.replay_to_fork() else {
            // The child has the data of a snapshot or a backup, and no WAL.
            return Replay::until(child.as_of.unwrap_or_default().min(archived_until), end);
        };
        if !replay.is_open_ended() {
            return replay;
        }

        // The log does not know where the replay ended. What was archived after the child took over is certainly abandoned.
        match child.ready {
            Some(ready) if ready < archived_until => Replay::until(ready, end),
            _ => Replay::all(end.or(replay.known)),
        }
    }

    /// Whether a point of the whole volume belongs to this part of it.
    fn contains(&self, point: &RecoveryPoint<'_>) -> bool {
        let (backup, series) = match point.copy {
            DataCopy::Snapshot(snapshot) => return snapshot.number <= self.last_snapshot,
            DataCopy::Backup(backup) => (backup, None),
            DataCopy::Wal { base, start, .. } => (base, Some(start.series)),
        };
        let goes_past_fork =
            self.fork.is_some_and(|(forked, replay)| Some(forked) == series && !replay.is_open_ended());
        !goes_past_fork && self.backups.iter().any(|own| own.id == backup.id)
    }

    fn points(&self, damage: &KnownDamage<'_>, rooms: &Rooms) -> Vec<RecoveryPoint<'a>> {
        let mut points = Vec::new();
        for (index, backup) in self.backups.iter().enumerate() {
            let integrity = damage.integrity_of(backup);
            let position = Position { backups_reached: index + 1, stage: Stage::Backup, reach: 0, integrity };
            points.push((position, self.point(DataCopy::Backup(backup), backup.at, integrity)));
            points.extend(self.wal_point(index, damage, rooms));
        }

        for snapshot in &self.volume.report.snapshots {
            if snapshot.number <= self.last_snapshot && !self.volume.is_snapshot_going(snapshot.number) {
                points.push(self.snapshot_point(snapshot, damage, rooms));
            }
        }

        points.sort_by_key(|(position, _)| *position);
        points.into_iter().map(|(_, point)| point).collect()
    }

    fn point(&self, copy: DataCopy<'a>, at: Timestamp, integrity: Integrity) -> RecoveryPoint<'a> {
        let last_sequel = match copy {
            DataCopy::Wal { start, .. } => self.last_sequel(start.series),
            DataCopy::Snapshot(_) | DataCopy::Backup(_) => None,
        };
        RecoveryPoint { owner_id: self.id, owner: self.volume, copy, at, integrity, last_sequel }
    }

    fn last_sequel(&self, series: u64) -> Option<SequelArchive<'a>> {
        let (continued, last) = self.continued?;
        if continued == series { Some(last) } else { None }
    }

    /// Returns the recovery point reached by restoring the backup at `index` and replaying the write-ahead log (WAL)
    /// as far as possible. Also returns the position by which that point is sorted among the others.
    fn wal_point(
        &self,
        index: usize,
        damage: &KnownDamage<'_>,
        rooms: &Rooms,
    ) -> Option<(Position, RecoveryPoint<'a>)> {
        let base = &self.backups[index];
        let start = base.wal?;

        // Nothing can be replayed if the volume has pruned the WAL that follows `base`. This applies only to the
        // volume's own backups. `base` may instead be the backup of another volume from which this one was restored.
        let report = &self.volume.report;
        let is_made_by_volume = report.backups.get(index).is_some_and(|reported| reported.id == base.id);
        let is_wal_pruned = report.archive.kept_from.is_some_and(|kept_from| base.at < kept_from);
        if is_made_by_volume && is_wal_pruned {
            return None;
        }

        let replay = self.longest_replay(start, damage, rooms)?;
        let end_time = end_time(replay).unwrap_or_default();
        let fixed_end = replay.fixed_end();

        // Count the backups that this point is at least as new as: all up to the base backup, and each later one that
        // the replay passes completely.
        let mut backups_reached = index + 1;
        for backup in &self.backups[index + 1..] {
            let Some(later) = backup.wal.filter(|wal| wal.series == start.series) else { break };
            let has_clock_gone_back = later.finished < start.finished;
            let stops_before_backup_start = fixed_end.is_some_and(|end| end.lsn <= later.lsn);
            let stops_before_backup_end = end_time < later.finished;
            if has_clock_gone_back || stops_before_backup_start || stops_before_backup_end {
                break;
            }
            backups_reached += 1;
        }

        // A replay without a fixed end sorts after all others.
        let reach = fixed_end.map_or(Lsn(u64::MAX), |end| end.lsn);
        let integrity = damage.integrity_of(base);
        let position = Position { backups_reached, stage: Stage::Wal, reach: reach.0, integrity };
        let point = self.point(DataCopy::Wal { base, start, replay }, end_time.max(base.at), integrity);
        Some((position, point))
    }

    /// The replay from a base backup to a break, to the fork, or else to the end; `None` if no WAL can be replayed.
    fn longest_replay(&self, start: WalStart, damage: &KnownDamage<'_>, rooms: &Rooms) -> Option<Replay> {
        let mut replay = match self.fork {
            Some((series, replay)) if series == start.series => replay,
            // A series that damage has ended says nothing of the WAL after its later base backups.
            _ => Replay::all(self.series_end(start.series, rooms).filter(|end| end.lsn >= start.lsn)),
        };

        if let Some(intact) = damage.first_break_after(start) {
            let is_broken_earlier = match (replay.until, replay.known) {
                (Some(until), _) => intact.at < until,
                (None, Some(end)) if replay.stops_at_known => intact.lsn < end.lsn,
                _ => true,
            };
            if is_broken_earlier {
                replay = Replay::stopping_at(intact);
            }
        }

        let ends_before_start = match (replay.until, replay.known) {
            (Some(until), _) => until <= start.finished,
            (None, Some(end)) => replay.stops_at_known && end.lsn <= start.lsn,
            (None, None) => false,
        };
        if ends_before_start { None } else { Some(replay) }
    }

    fn snapshot_point(
        &self,
        snapshot: &'a Snapshot,
        damage: &KnownDamage<'_>,
        rooms: &Rooms,
    ) -> (Position, RecoveryPoint<'a>) {
        let older =
            self.backups.iter().take_while(|backup| self.volume.snapshot_before(backup) < snapshot.number);
        let backups_reached = older.count();

        // An archive that works is only seconds behind, whatever the clock says.
        let mut stage = Stage::Snapshot;
        if let Some(start) = self.backups[..backups_reached].last().and_then(|backup| backup.wal) {
            let intact = damage.first_break_after(start);
            let has_stopped = intact.is_some()
                || self.volume.report.archive.failure.is_some()
                || !self.volume.is_series_open(start.series);
            let end = intact.or(self.series_end(start.series, rooms));
            if has_stopped && end.is_none_or(|end| end.at < snapshot.at) {
                stage = Stage::SnapshotAfterWal;
            }
        }

        // The last snapshot of a move was taken after the database had stopped, so no WAL has more.
        if self.volume.is_last_before_move(snapshot) {
            stage = Stage::SnapshotAfterWal;
        }

        let integrity = if damage.snapshots.contains(&snapshot.number) {
            Integrity::Damaged
        } else {
            Integrity::Unproven
        };
        let position = Position { backups_reached, stage, reach: snapshot.number.into(), integrity };
        (position, self.point(DataCopy::Snapshot(snapshot), snapshot.at, integrity))
    }

    /// How far a series is known to reach, by the log or by the lease of the volume's node.
    fn series_end(&self, series: u64, rooms: &Rooms) -> Option<WalEnd> {
        if let Some(last) = self.last_sequel(series) {
            return Self::whole(last.id, last.volume).series_end(last.sequel.series, rooms);
        }

        let recorded = self.volume.report.archive.ends.get(&series).copied();
        let usage = rooms.usage(self.volume.node, self.id);
        let live = match usage.and_then(|usage| usage.database?.archived) {
            Some((live_series, end)) if live_series == series && self.volume.is_series_open(series) => {
                Some(end)
            }
            _ => None,
        };
        let mut end = recorded.into_iter().chain(live).max_by_key(|end| (end.lsn, end.at))?;

        // A former primary that is cut off goes on archiving, but the commits of that time are those of its successor.
        if let Some(deposed_at) = self.volume.deposed_at() {
            end.at = end.at.min(deposed_at);
        }
        Some(end)
    }
}

/// How many of the backups that follow the base backup `start` a replay has gone past.
fn backups_passed(later_backups: &[Backup], start: WalStart, replay: Replay) -> usize {
    let mut count = 0;
    let mut previous = start;
    for backup in later_backups {
        let Some(later) = backup.wal.filter(|later| later.series == start.series) else { break };

        let begins_after_end = replay.stops_at_known && replay.known.is_some_and(|end| end.lsn < later.lsn);
        let finishes_after_end = end_time(replay).is_some_and(|end| end < later.finished);
        let has_clock_gone_back = later.finished < previous.finished;
        if !replay.is_open_ended() && (begins_after_end || finishes_after_end || has_clock_gone_back) {
            break;
        }

        count += 1;
        previous = later;
    }
    count
}

/// The time up to which a replay is known to have every commit.
fn end_time(replay: Replay) -> Option<Timestamp> {
    replay.until.or(replay.known.map(|end| end.at))
}

impl Volume {
    /// For a restored volume: the time up to which it began with all that was written, if the log knows that.
    pub fn restored_to(&self) -> Option<Timestamp> {
        let replayed_until = self.replay_to_fork().and_then(end_time);
        replayed_until.max(self.as_of)
    }

    /// The series that it was writing when its standby was promoted.
    fn continued_series(&self) -> Option<u64> {
        self.pair.as_ref()?.succession?.series
    }

    /// Whether the store may have more of a series than the log knows.
    fn is_series_open(&self, series: u64) -> bool {
        let archive = &self.report.archive;
        archive.open == Some(series) || !archive.ends.contains_key(&series)
    }

    /// The number of the last snapshot that was taken before one of its backups, or 0.
    fn snapshot_before(&self, backup: &Backup) -> u32 {
        self.snapshot_before.get(&backup.id).copied().unwrap_or(0)
    }

    /// Whether a snapshot is the one that a move has sent as its last round. No other is reported after the fence.
    pub(super) fn is_last_before_move(&self, snapshot: &Snapshot) -> bool {
        self.move_check.is_some() && snapshot.number > self.last_snapshot_in_use
    }

    /// Whether a snapshot is about to be deleted.
    fn is_snapshot_going(&self, number: u32) -> bool {
        self.desired == DesiredVolume::Deleted
            || self.tasks.values().any(|task| *task == Task::DeleteSnapshot(number))
    }

    /// The replay that gives the data which this volume began with; `None` if its restore replayed no WAL.
    fn replay_to_fork(&self) -> Option<Replay> {
        let Origin::Backup { replay: Some(replay), .. } = self.origin else { return None };
        Some(self.report.replayed.map_or(replay, Replay::stopping_at))
    }
}
