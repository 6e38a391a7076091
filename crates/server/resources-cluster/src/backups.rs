//! Backups: their status, and a backup on request.

use axum::extract::State;
use holdfast_api::{ArchiveRow, BackupAsked, BackupFailure, BackupRow, BackupStatus, Code, Outcome, Problem};
use holdfast_server_cluster::MemberReport;
use holdfast_server_core::Core;
use holdfast_server_http::{Http, Result, Versioned};
use holdfast_types::{EventId, Timestamp};

/// Builds the status of the cluster's backups from two sources: the records in the log, and the leader's entry in
/// `reports`. Returns `None` if neither source knows of any backup or failure.
pub(crate) fn status<'a>(
    core: &Core,
    mut reports: impl Iterator<Item = &'a MemberReport>,
) -> Option<BackupStatus> {
    let state = core.state();
    let head = core.head().event;
    let now = core.now();
    let recorded = &state.backups;

    // The member that sequences the log is the leader.
    let leader = reports.find(|report| report.sequences);
    let leader_report = leader.and_then(|leader| leader.backup.clone());
    let last_backup = recorded.made.as_ref();
    let has_records = last_backup.is_some() || !recorded.failed.is_empty();
    if leader_report.is_none() && !has_records {
        return None;
    }

    let mut archive = None;
    let mut failures = Vec::new();
    if let Some(report) = &leader_report {
        archive = report.archived.map(|(event, completed_at)| ArchiveRow {
            event,
            behind_events: head.get().saturating_sub(event.get()),
            age_ms: now.since(completed_at).as_ms(),
        });
        for (step, why, failed_at) in report.failing.clone() {
            failures.push(BackupFailure { step, why, at: failed_at, goes_on: true });
        }
    }

    // Add the failures that are recorded in the log but missing from the leader's report.
    for (&step, failure) in &recorded.failed {
        let is_listed = failures.iter().any(|listed| listed.step == step);
        if !is_listed {
            let resolved_at = failure.over;
            let is_ongoing = resolved_at.is_none();
            failures.push(BackupFailure {
                step,
                why: failure.why.clone(),
                at: failure.at,
                goes_on: is_ongoing,
            });
        }
    }

    Some(BackupStatus {
        place: leader_report.as_ref().map(|report| report.place.clone()),
        last: last_backup.map(|backup| backup_row(&backup.id, backup.event, backup.at, now)),
        drill: recorded.drilled.as_ref().map(|drill| backup_row(&drill.id, drill.event, drill.at, now)),
        archive,
        busy: leader_report.and_then(|report| report.busy),
        failures,
    })
}

fn backup_row(id: &str, event: EventId, at: Timestamp, now: Timestamp) -> BackupRow {
    BackupRow { id: id.to_owned(), event, at, age_ms: now.since(at).as_ms() }
}

/// `POST /v1/cluster/backup`
pub(crate) async fn ask(State(http): State<Http>) -> Result<Versioned<BackupAsked>> {
    let backups = http.cluster.as_ref().and_then(|cluster| cluster.backups());
    let has_store = http.core.state().volumes.cluster_store.is_some();
    let is_rehearsal = http.core.state().volumes.is_rehearsal;
    let backups = match backups {
        Some(backups) if !is_rehearsal && (has_store || backups.has_destination()) => backups,
        _ => {
            let problem = Problem::new(Code::Conflict, "the leader has no destination for backups");
            let hint = "holdfast backups enable URL, or back it up from outside with --to";
            return Err(problem.with_hint(hint).into());
        }
    };

    let event = http.core.head().event;
    let at = http.core.now();
    let receipt = BackupAsked { outcome: Outcome::Executed, event, at };
    backups.request();
    Ok(Versioned::new(receipt.event, receipt))
}
