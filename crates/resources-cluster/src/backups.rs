//! Backups: their status, and a backup on request.

use axum::extract::State;
use holdfast_api::{ArchiveRow, BackupAsked, BackupFailure, BackupRow, BackupStatus, Code, Outcome, Problem};
use holdfast_server_cluster::MemberReport;
use holdfast_server_core::Core;
use holdfast_server_http::{Http, Result, Versioned};
use holdfast_types::{EventId, Timestamp};

/// The status from the log and from the report of the leader; none if there has never been a backup.
pub(crate) fn status<'a>(
    core: &Core,
    mut reports: impl Iterator<Item = &'a MemberReport>,
) -> Option<BackupStatus> {
    let state = core.state();
    let head = core.head().event;
    let now = core.now();
    let known = &state.backups;
    let live = reports.find(|report| report.sequences).and_then(|report| report.backup.clone());
    if live.is_none() && known.made.is_none() && known.failed.is_empty() {
        return None;
    }
    let row = |id: &String, event: EventId, at: Timestamp| {
        let age_ms = now.since(at).as_ms();
        BackupRow { id: id.clone(), event, at, age_ms }
    };
    let archive = live.as_ref().and_then(|live| live.archived).map(|(event, complete)| ArchiveRow {
        event,
        behind_events: head.get().saturating_sub(event.get()),
        age_ms: now.since(complete).as_ms(),
    });
    let failing = live.iter().flat_map(|live| live.failing.clone());
    let mut failures: Vec<BackupFailure> =
        failing.map(|(step, why, at)| BackupFailure { step, why, at, goes_on: true }).collect();
    for (&step, failed) in &known.failed {
        let why = failed.why.clone();
        let at = failed.at;
        if !failures.iter().any(|other| other.step == step) {
            failures.push(BackupFailure { step, why, at, goes_on: failed.over.is_none() });
        }
    }
    Some(BackupStatus {
        place: live.as_ref().map(|live| live.place.clone()),
        last: known.made.as_ref().map(|made| row(&made.id, made.event, made.at)),
        drill: known.drilled.as_ref().map(|drilled| row(&drilled.id, drilled.event, drilled.at)),
        archive,
        busy: live.and_then(|live| live.busy),
        failures,
    })
}

/// `POST /v1/cluster/backup`
pub(crate) async fn ask(State(http): State<Http>) -> Result<Versioned<BackupAsked>> {
    let backups = http.cluster.as_ref().and_then(|cluster| cluster.backups());
    let has_store = http.core.state().volumes.cluster_store.is_some();
    let backups = backups.filter(|_| !http.core.state().volumes.is_rehearsal);
    let Some(backups) = backups.filter(|backups| has_store || backups.has_destination()) else {
        let problem = Problem::new(Code::Conflict, "the leader has no destination for backups");
        let hint = "holdfast backups enable URL, or back it up from outside with --to";
        return Err(problem.with_hint(hint).into());
    };
    let event = http.core.head().event;
    let at = http.core.now();
    let receipt = BackupAsked { outcome: Outcome::Executed, event, at };
    backups.request();
    Ok(Versioned::new(receipt.event, receipt))
}
