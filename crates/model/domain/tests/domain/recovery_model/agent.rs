//! One volume as its agent and the store see it, with the rows that each copy holds.

use super::SIZE;
use holdfast_domain::volumes::StoredCopies;
use holdfast_types::{
    ByteSize, Digest, DurationMs, Timestamp, VolumeId,
    database::{Lsn, Replay, StoredWal, WalBreak, WalEnd, WalStart},
    volume::{Backup, Condition, Failure, Origin, Proof, Snapshot, VolumeReport},
};
use std::collections::{BTreeMap, BTreeSet};

/// A commit. Its WAL ends at its number in the history of its database, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    pub id: u64,
    pub at: Timestamp,
}

pub struct DatabaseModel {
    id: VolumeId,
    /// The volume whose data it began with.
    pub parent: Option<VolumeId>,
    pub rows: Vec<Row>,
    pub report: VolumeReport,
    /// How far the open series has got, as the lease says it.
    pub lease: Option<(u64, WalEnd)>,
    snapshots: BTreeMap<u32, Vec<Row>>,
    backups: BTreeMap<String, Vec<Row>>,
    corrupt_backups: BTreeSet<String>,
    series: BTreeMap<u64, Series>,
}

/// The WAL of one series in the store.
struct Series {
    start: Lsn,
    end: WalEnd,
    /// The positions of the commits that cannot be read.
    corrupt: BTreeSet<Lsn>,
}

impl DatabaseModel {
    pub fn new(id: VolumeId, rows: Vec<Row>) -> Self {
        Self {
            id,
            parent: None,
            rows,
            report: VolumeReport::default(),
            lease: None,
            snapshots: BTreeMap::new(),
            backups: BTreeMap::new(),
            corrupt_backups: BTreeSet::new(),
            series: BTreeMap::new(),
        }
    }

    /// A new volume that begins with some of this one's rows.
    pub fn child(&self, id: VolumeId, rows: Vec<Row>) -> Self {
        Self { parent: Some(self.id), ..Self::new(id, rows) }
    }

    pub fn write(&mut self, row: Row) {
        self.rows.push(row);
    }

    /// Stores all WAL, in a new series if none is open.
    pub fn archive(&mut self, now: Timestamp) {
        let end = WalEnd { lsn: Lsn(self.rows.len() as u64), at: now };
        let number = *self.report.archive.open.get_or_insert(self.series.len() as u64 + 1);
        self.series.entry(number).or_insert(Series { start: end.lsn, end, corrupt: BTreeSet::new() }).end =
            end;
        self.lease = Some((number, end));
    }

    /// An agent reports how far the open series has got when its volume is fenced.
    pub fn stop_archiving(&mut self) {
        if let Some(number) = self.report.archive.open {
            self.report.archive.ends.insert(number, self.series[&number].end);
        }
    }

    pub fn give_up_wal(&mut self) {
        if let Some(number) = self.report.archive.open.take() {
            self.report.archive.ends.insert(number, self.series[&number].end);
        }
    }

    pub fn back_up(&mut self, now: Timestamp) {
        self.archive(now);
        self.back_up_ahead_of_archive(now);
    }

    /// Makes a backup, and stores no WAL first. The backup's own WAL has the rows that the archive lacks.
    pub fn back_up_ahead_of_archive(&mut self, now: Timestamp) {
        let Some(series) = self.report.archive.open else { return self.back_up(now) };
        let end = self.series[&series].end;
        self.report.archive.ends.insert(series, end);
        self.add_backup(now, Some(WalStart { series, timeline: 1, lsn: end.lsn, finished: now }));
    }

    /// The backup that an upgrade ends with. No series is open yet.
    pub fn back_up_before_its_start(&mut self, now: Timestamp) {
        self.add_backup(now, None);
    }

    fn add_backup(&mut self, at: Timestamp, wal: Option<WalStart>) {
        let id = format!("{:04x}{:032x}", self.backups.len(), self.id.as_u128());
        self.backups.insert(id.clone(), self.rows.clone());
        self.report.backups.push(Backup {
            id,
            repository: format!("/store/{}", self.id),
            at,
            size: SIZE,
            added: ByteSize::default(),
            took: DurationMs::from_ms(1),
            content: Digest::from_sha256([0; 32]),
            proof: None,
            wal,
        });
    }

    pub fn take_snapshot(&mut self, at: Timestamp) {
        self.archive(at);
        let number = self.snapshots.len() as u32 + 1;
        self.snapshots.insert(number, self.rows.clone());
        let pause = DurationMs::from_ms(1);
        self.report.snapshots.push(Snapshot {
            number,
            at,
            before_release: None,
            point: None,
            size: SIZE,
            pause,
        });
    }

    /// Proves the newest backup, and reads its WAL from the last proven one on.
    pub fn prove(&mut self, now: Timestamp) {
        let Some(newest) = self.report.backups.last().cloned() else { return };
        if self.corrupt_backups.contains(&newest.id) {
            self.report.backups.last_mut().expect("the newest").proof = None;
            self.report.damage.backups.insert(newest.id);
            return self.fail_to_prove(now);
        }

        if let Some(start) = newest.wal {
            let proven = self.report.backups.iter().rfind(|backup| backup.proof.is_some());
            let first = proven.and_then(|backup| backup.wal).filter(|first| first.series == start.series);
            if let Some(end) = self.first_break(first.unwrap_or(start), self.series[&start.series].end.lsn) {
                self.report.damage.add_break(WalBreak { series: start.series, end });
                self.report.archive.open.take_if(|open| *open == start.series);
                self.report.archive.ends.insert(start.series, end);
                return self.fail_to_prove(now);
            }
        }

        let proof = Proof { at: now, restored_in: DurationMs::from_ms(1), with_command: true };
        self.report.backups.last_mut().expect("the newest").proof = Some(proof);
        self.report.verify_failure = None;
    }

    pub fn fail_to_prove(&mut self, at: Timestamp) {
        self.report.verify_failure = Some(Failure { at, error: format!("it failed at {at}") });
    }

    pub fn corrupt_backup(&mut self, nth_newest: usize) {
        if let Some(backup) = self.report.backups.iter().rev().nth(nth_newest) {
            self.corrupt_backups.insert(backup.id.clone());
        }
    }

    pub fn corrupt_wal(&mut self, nth_newest: usize) {
        if let Some(series) = self.series.values_mut().next_back() {
            let position = Lsn(series.end.lsn.0.saturating_sub(nth_newest as u64));
            if position > series.start {
                series.corrupt.insert(position);
            }
        }
    }

    /// The end of the intact WAL after a base backup, if that comes before `end`.
    fn first_break(&self, start: WalStart, end: Lsn) -> Option<WalEnd> {
        let corrupt = &self.series[&start.series].corrupt;
        let position = corrupt.iter().find(|position| start.lsn < **position && **position <= end)?;
        let lsn = Lsn(position.0 - 1);
        let at = if lsn > start.lsn { self.rows[lsn.0 as usize - 1].at } else { Timestamp::ZERO };
        Some(WalEnd { lsn, at })
    }

    /// Whether an origin names one of its copies.
    pub fn has(&self, origin: &Origin) -> bool {
        match origin {
            Origin::Snapshot { volume, .. } => *volume == self.id,
            Origin::Backup { id, .. } => self.backups.contains_key(id),
            _ => false,
        }
    }

    /// A new volume from one of its copies. It is still `Creating` if that has succeeded.
    pub fn restore(&self, new: VolumeId, origin: &Origin) -> Self {
        let (id, replay) = match origin {
            Origin::Snapshot { number, .. } => return self.child(new, self.snapshots[number].clone()),
            Origin::Backup { id, replay, .. } => (id, replay),
            other => panic!("it has no {other:?}"),
        };

        let mut restored = self.child(new, self.backups[id].clone());
        let start = self.report.backups.iter().find(|backup| backup.id == *id).expect("a backup").wal;
        if self.corrupt_backups.contains(id) {
            restored.report.damage.backups.insert(id.clone());
        } else if let (Some(start), Some(replay)) = (start, replay) {
            let end = self.end_of_replay(start, *replay);
            if let Some(end) = self.first_break(start, end.lsn) {
                restored.report.damage.add_break(WalBreak { series: start.series, end });
            }
            let count = restored.rows.len().max(end.lsn.0 as usize);
            restored.rows = self.rows[..count].to_vec();
            restored.report.replayed = Some(end);
        }

        if !restored.report.damage.is_empty() {
            restored.report.replayed = None;
            restored.report.condition = Condition::Failed("the copy is damaged".to_owned());
        }
        restored
    }

    fn end_of_replay(&self, start: WalStart, replay: Replay) -> WalEnd {
        let stored = self.series[&start.series].end;
        match (replay.until, replay.known) {
            (Some(until), _) => {
                let archived = &self.rows[start.lsn.0 as usize..stored.lsn.0 as usize];
                let count = archived.iter().take_while(|row| row.at <= until).count();
                WalEnd { lsn: Lsn(start.lsn.0 + count as u64), at: until }
            }
            (None, Some(known)) if replay.stops_at_known => known,
            (None, known) => {
                let last_commit =
                    self.rows[start.lsn.0 as usize..stored.lsn.0 as usize].last().map(|row| row.at);
                WalEnd {
                    lsn: stored.lsn,
                    at: last_commit.max(known.map(|known| known.at)).unwrap_or_default(),
                }
            }
        }
    }

    /// What a recovery finds in the store. A listing does not show corrupt content.
    pub fn stored_copies(&self) -> StoredCopies {
        let parts = self.series.iter().map(|(number, it)| StoredWal {
            series: *number,
            start: it.start,
            end: it.end,
        });
        StoredCopies {
            backups: self.report.backups.clone(),
            damaged: self.report.damage.backups.clone(),
            wal: parts.collect(),
        }
    }

    /// The most rows of `present` that one of its intact backups and the intact WAL after it give.
    pub fn longest_stored_prefix(&self, present: &[Row]) -> Option<usize> {
        let shared = self.rows.iter().zip(present).take_while(|(own, other)| own == other).count();

        let mut longest = None;
        for backup in &self.report.backups {
            let mut count = self.backups[&backup.id].len();
            if count > shared || self.corrupt_backups.contains(&backup.id) {
                continue;
            }

            if let Some(start) = backup.wal {
                let stored = self.series[&start.series].end;
                let intact = self.first_break(start, stored.lsn).unwrap_or(stored);
                count = count.max(shared.min(intact.lsn.0 as usize));
            }
            longest = longest.max(Some(count));
        }
        longest
    }
}
