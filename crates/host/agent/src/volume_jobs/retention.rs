//! Which backups, snapshots and results are kept. Pure.
//!
//! Lists are in the order in which their entries were made. Times do not decide that, because clocks jump.

use super::repository::Listing;
use holdfast_types::{
    DurationMs, Timestamp, backup_retention, limits,
    manifest::BackupPolicy,
    volume::{Backup, Snapshot, Task, TaskResult},
};
use std::collections::{BTreeMap, BTreeSet};

/// Snapshots from before hand-overs that are kept of one volume.
const HANDOVER_SNAPSHOTS: usize = 2;
/// How long a snapshot from before a hand-over is kept.
const HANDOVER_SNAPSHOT_AGE: DurationMs = DurationMs::from_secs(24 * 3600);

/// The backups of a volume: those that this agent or the log has recorded, unless they are gone from the repository.
/// Any other snapshot in it is ignored. Backups in earlier repositories stay until they expire.
pub(super) fn reconcile(
    reported: &[Backup],
    Listing { url, backups: listed, recorded }: Listing,
) -> Vec<Backup> {
    let mut all = Vec::new();
    for backup in reported {
        let is_elsewhere = backup.repository != url;
        match listed.iter().find(|stored| stored.id == backup.id) {
            // The store was moved, and the copy is not proven. An id is a hash of the whole backup.
            Some(stored) if is_elsewhere => all.push(stored.clone()),
            Some(_) => all.push(backup.clone()),
            None if is_elsewhere => all.push(backup.clone()),
            None => {}
        }
    }

    // The log may have backups that the record of this agent lacks.
    for stored in listed {
        let is_reported = reported.iter().any(|backup| backup.id == stored.id);
        if recorded.contains(&stored.id) && !is_reported {
            let previous = all.iter().rposition(|other| other.at <= stored.at);
            all.insert(previous.map_or(0, |index| index + 1), stored);
        }
    }
    all
}

/// The ids of backups to forget: those that the policy does not keep, unless they begin with one of `wanted`.
pub(super) fn expired_backups(
    all: &[Backup],
    policy: Option<&BackupPolicy>,
    manual: &BTreeSet<String>,
    wanted: &[String],
) -> Vec<String> {
    let expired = backup_retention::expired_backups(&all.iter().collect::<Vec<_>>(), policy, manual);
    let ids = expired.into_iter().map(|backup| backup.id.clone());
    ids.filter(|id| !wanted.iter().any(|prefix| id.starts_with(prefix))).collect()
}

/// The numbers of snapshots from before hand-overs that are too many or too old.
pub(super) fn expired_snapshots(all: &[Snapshot], now: Timestamp) -> Vec<u32> {
    let newest_first = all.iter().rev().filter(|snapshot| snapshot.is_of_handover());

    let mut expired = Vec::new();
    for (newer_count, snapshot) in newest_first.enumerate() {
        if newer_count >= HANDOVER_SNAPSHOTS || now.since(snapshot.at) > HANDOVER_SNAPSHOT_AGE {
            expired.push(snapshot.number);
        }
    }
    expired
}

/// Drops the oldest results beyond the limit. A task that is still planned keeps its result, or it would run again.
pub(super) fn trim_results(results: &mut BTreeMap<u64, TaskResult>, planned: &BTreeMap<u64, Task>) {
    let mut excess = results.len().saturating_sub(limits::VOLUME_TASKS);
    results.retain(|number, _| {
        let is_dropped = excess > 0 && !planned.contains_key(number);
        excess -= usize::from(is_dropped);
        !is_dropped
    });
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_types::{ByteSize, DurationMs, volume::Proof};

    pub(crate) fn backup(number: u64) -> Backup {
        Backup {
            id: format!("{number}-id"),
            repository: "/r".into(),
            at: Timestamp::from_ms(number),
            size: ByteSize::from_mib(16),
            added: ByteSize::from_mib(1),
            took: DurationMs::default(),
            content: format!("sha256:{}", "a".repeat(64)).parse().expect("a digest"),
            proof: None,
            wal: None,
        }
    }

    pub(crate) fn proof(with_command: bool) -> Proof {
        Proof { at: Timestamp::ZERO, restored_in: DurationMs::default(), with_command }
    }

    fn listing(url: &str, listed: &[u64], recorded: &[u64]) -> Listing {
        Listing {
            url: url.into(),
            backups: listed
                .iter()
                .map(|number| Backup { repository: url.into(), ..backup(*number) })
                .collect(),
            recorded: recorded.iter().map(|number| backup(*number).id).collect(),
        }
    }

    fn policy(keep: u32, verify: &[&str]) -> BackupPolicy {
        let verify = verify.iter().map(|word| (*word).to_owned()).collect();
        BackupPolicy { every: DurationMs::from_secs(1), keep, verify, ..BackupPolicy::default() }
    }

    fn expired_backups(all: &[Backup], policy: Option<&BackupPolicy>, wanted: &[String]) -> Vec<String> {
        super::expired_backups(all, policy, &BTreeSet::new(), wanted)
    }

    #[test]
    fn keeps_newest_verified_and_requested() {
        let mut all: Vec<Backup> = (1..=6).map(backup).collect();
        assert_eq!(expired_backups(&all, Some(&policy(4, &[])), &[]), ["1-id", "2-id"]);
        assert_eq!(expired_backups(&all, None, &[]), [""; 0]);
        all[0].proof = Some(proof(true));
        all[2].proof = Some(proof(false));
        assert_eq!(expired_backups(&all, Some(&policy(2, &[])), &[]), ["1-id", "2-id", "4-id"]);
        assert_eq!(expired_backups(&all, Some(&policy(2, &["check"])), &[]), ["2-id", "4-id"]);
        assert_eq!(expired_backups(&all, Some(&policy(0, &["check"])), &["4-".into()]), ["2-id", "5-id"]);
    }

    #[test]
    fn future_dated_backup_does_not_displace_later_ones() {
        let known = [backup(9), backup(1)];
        let all = reconcile(&known, listing("/r", &[1, 9], &[]));
        assert_eq!(expired_backups(&all, Some(&policy(1, &[])), &[]), ["9-id"]);
    }

    #[test]
    fn reconciles_repository_listing_with_verification_record() {
        let proven = |number| Backup { proof: Some(proof(true)), ..backup(number) };
        let all = reconcile(&[proven(1), proven(3)], listing("/r", &[2, 3, 4], &[1, 2, 4]));
        assert_eq!(all, [backup(2), proven(3), backup(4)]);
        let copy = Backup { repository: "/other".into(), ..backup(1) };
        assert_eq!(reconcile(&[proven(1)], listing("/other", &[1], &[])), [copy]);
        assert_eq!(reconcile(&[proven(1)], listing("/next", &[], &[1])), [proven(1)]);
    }

    #[test]
    fn unrecorded_snapshot_is_not_a_backup() {
        assert_eq!(reconcile(&[backup(1)], listing("/r", &[1, 2], &[1])), [backup(1)]);
    }

    #[test]
    fn only_snapshots_of_handovers_expire() {
        let snapshot = |number: u32| Snapshot {
            number,
            at: Timestamp::from_ms(number.into()),
            before_release: number.is_multiple_of(2).then_some(number),
            point: None,
            size: ByteSize::from_mib(16),
            pause: DurationMs::default(),
        };
        let all: Vec<Snapshot> = (1..=7).map(snapshot).collect();
        assert_eq!(expired_snapshots(&all, Timestamp::ZERO), [2]);
        assert_eq!(expired_snapshots(&all, Timestamp::from_ms(5).plus(HANDOVER_SNAPSHOT_AGE)), [4, 2]);
    }

    #[test]
    fn the_result_of_a_slow_task_is_not_displaced_by_later_ones() {
        let mut results = (1..=18).map(|number| (number, TaskResult::Snapshot(1))).collect();
        trim_results(&mut results, &[(1, Task::Backup)].into());
        assert_eq!(results.keys().copied().take(2).collect::<Vec<_>>(), [1, 4]);
        assert_eq!(results.len(), limits::VOLUME_TASKS);
    }
}
