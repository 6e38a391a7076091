//! The problems of servers, of their database and of the backups of the log.

use holdfast_api::{
    BackupFault, BackupStatus, ClusterStatus, Durability, Fault, MemberFault, MemberRow, Passed, ProblemList,
};
use holdfast_types::{DurationMs, limits};

/// When a backup of the log is old, as for the alert `HoldfastBackupOld`: after two default intervals.
const BACKUP_AGE_MAX: DurationMs = DurationMs::from_secs(2 * 86_400);
/// When the last restore drill is old.
const DRILL_AGE_MAX: DurationMs = DurationMs::from_secs(14 * 86_400);

/// Checks the quorum, each server, the database and the backups of the log, and adds the results to the list.
pub(super) fn add(status: &ClusterStatus, list: &mut ProblemList) {
    let mut faults = Vec::new();
    if status.quorum
        && let Some(leader) = status.members.iter().find(|row| row.leads)
    {
        let count = status.members.len() as u32;
        list.passed.push(Passed::Members { count, leader: leader.name.clone(), epoch: status.epoch });
    } else if let Some(database) = &status.database {
        // A log in a database needs no quorum of servers, so the fault reports the database's error instead.
        faults.push(Fault::NoWriter { error: database.error.clone() });
    } else {
        faults.push(Fault::NoQuorum);
    }

    for row in &status.members {
        if let Some(state) = member_fault(status, row) {
            faults.push(Fault::Member { name: row.name.clone(), state });
        }
    }
    let nodes_with_foreign_plan = &status.apart;
    if !nodes_with_foreign_plan.is_empty() {
        faults.push(Fault::NodesApart { count: nodes_with_foreign_plan.len() as u32 });
    }

    if let Some(database) = &status.database {
        let url = database.url.clone();
        if database.is_unverified {
            faults.push(Fault::DatabaseUnverified { url: url.clone() });
        }
        match database.durability {
            durability @ (Durability::Unprotected | Durability::Unknown) => {
                faults.push(Fault::DatabaseUnprotected { url, durability });
            }
            durability => list.passed.push(Passed::Database { url, durability }),
        }
    }

    match check_backups(status.backup.as_ref()) {
        Ok(passed) => list.passed.push(passed),
        Err(state) => faults.push(Fault::LogBackup { state }),
    }
    list.problems.extend(faults.into_iter().map(Into::into));
}

fn member_fault(status: &ClusterStatus, row: &MemberRow) -> Option<MemberFault> {
    let is_skewed = row.clock_ahead_ms.is_some_and(|ms| ms.unsigned_abs() > limits::CLOCK_SKEW_MAX.as_ms());
    match row.trouble.clone() {
        Some(trouble) if is_skewed => Some(MemberFault::WrongClock(trouble)),
        Some(trouble) => Some(MemberFault::Unhealthy(trouble)),
        None if row.short_of_space => Some(MemberFault::DiskFull),
        None if row.fenced => Some(MemberFault::Fenced),
        None if row.standby => Some(MemberFault::Standby),
        None if row.api.is_empty() && status.members.len() > 1 => Some(MemberFault::NoAddress),
        None => None,
    }
}

/// Whether the backups of the log are recent, proven and not failing.
pub fn check_backups(status: Option<&BackupStatus>) -> Result<Passed, BackupFault> {
    let status = status.ok_or(BackupFault::Disabled)?;
    if let Some(failure) = status.failures.iter().find(|failure| failure.goes_on) {
        return Err(BackupFault::Failing { step: failure.step, detail: failure.why.clone() });
    }
    let last = status.last.as_ref().ok_or(BackupFault::NoneYet)?;
    let age = DurationMs::from_ms(last.age_ms);
    if age > BACKUP_AGE_MAX {
        return Err(BackupFault::Old { event: last.event, age });
    }
    let is_proven = status.drill.as_ref().is_some_and(|drill| drill.age_ms <= DRILL_AGE_MAX.as_ms());
    if !is_proven && status.busy.is_none() {
        return Err(BackupFault::Unproven { within: DRILL_AGE_MAX });
    }
    Ok(Passed::Backups { event: last.event, age })
}
