//! Scheduled backups of the server: their status, and an extra one on request.

use super::failed;
use crate::{
    args::KeyArgs,
    commands::write_progress::{PollError, is_out_of_time, retry_until},
    context::Context,
    failure::Failure,
    output::{self, Progress},
};
use holdfast_api::{BackupAsked, BackupFailure, BackupRow, BackupStatus, Code, routes};
use holdfast_types::{BackupStep, DurationMs, limits};

/// The default time to wait for a requested backup.
const WAIT: DurationMs = DurationMs::from_secs(600);

/// Backups in `holdfast cluster status`.
pub fn lines(status: &BackupStatus) -> String {
    let location = status.place.as_ref().map(|location| format!(", in {location}")).unwrap_or_default();
    let mut text = format!("backup   {}{location}\n", backup_text(status.last.as_ref()));

    if let Some(archive) = &status.archive {
        let state = match archive.behind_events {
            0 => format!("up to event {}, nothing is missing", archive.event),
            behind => format!(
                "up to event {}, {} behind; last complete {}",
                archive.event,
                holdfast_types::wait::counted(behind, "event"),
                ago(archive.age_ms)
            ),
        };
        text.push_str(&format!("archive  {state}\n"));
    }

    text.push_str(&format!("drill    {}\n", backup_text(status.drill.as_ref())));
    if let Some(busy) = &status.busy {
        text.push_str(&format!("now      {busy}\n"));
    }
    text
}

fn backup_text(backup: Option<&BackupRow>) -> String {
    match backup {
        Some(backup) => format!("up to event {}, {}", backup.event, ago(backup.age_ms)),
        None => "none yet".to_owned(),
    }
}

/// An age, as in `5m ago`.
pub(super) fn ago(age_ms: u64) -> String {
    format!("{} ago", output::span(DurationMs::from_ms(age_ms)))
}

/// Warnings about backups.
pub fn notes(status: &BackupStatus) -> Vec<String> {
    const NO_BACKUPS: &str = "note: no backups are made now: the leader is not configured for them, or is unreachable; \
                              run holdfast backups enable URL, or give every server --backup-to";
    let mut notes = Vec::new();
    if status.place.is_none() {
        notes.push(NO_BACKUPS.to_owned());
    }

    for failure in &status.failures {
        let BackupFailure { step, why, .. } = failure;
        let time = output::time(failure.at);
        if failure.goes_on {
            notes.push(format!("note: {step} failed at {time} and is retried: {why}"));
        } else {
            notes.push(format!("note: {step} failed at {time}, and has worked since: {why}"));
        }
    }
    notes
}

/// `holdfast cluster backup` without `--to`: the server makes a backup now, with its own settings.
pub async fn request(context: &Context, key: &KeyArgs) -> Result<(), Failure> {
    if key.is_given() {
        let what = "the server makes this backup with its own key";
        return Err(Failure::usage(what, "--to PLACE with the key, or neither"));
    }

    let id = context.write_request_id();
    let response = context.client.order(routes::CLUSTER_BACKUP, &[], id).await;
    let requested = response.map_err(|error| failed(error, id, &context.shows_cluster()))?;
    if !context.wait {
        context.form.result(&requested, || format!("requested a backup up to event {}", requested.event));
        return Ok(());
    }

    let status = wait(context, &requested).await?;
    let last = status.last.as_ref().expect("it was waited for");
    let location = status.place.as_deref().unwrap_or("the store");
    context.form.result(last, || format!("{}\nup to event {}, verified, in {location}", last.id, last.event));
    Ok(())
}

/// Waits until the requested backup is complete or has failed.
async fn wait(context: &Context, requested: &BackupAsked) -> Result<BackupStatus, Failure> {
    let deadline = context.deadline(WAIT);
    let mut progress = Progress::new(context.form);
    loop {
        // Retry the read, because no server may answer during a failover.
        let response =
            retry_until(async || context.client.read(routes::CLUSTER, &[]).await, deadline, &mut progress)
                .await;
        let status = match response {
            Ok(status) => status.backup.unwrap_or_default(),
            Err(PollError::Failed(error)) => return Err(Failure::of_read(error)),
            Err(PollError::NoAnswer) => return Err(timed_out()),
        };

        // The wait is over when a backup is at least as recent as the request, both in the log and in time.
        if let Some(last) = &status.last
            && last.event >= requested.event
            && last.at >= requested.at
        {
            return Ok(status);
        }

        // Report a failure of the backup step that has happened since the request and is not resolved yet.
        let new_failure = status.failures.iter().find(|failure| {
            failure.goes_on && failure.at >= requested.at && failure.step == BackupStep::Backup
        });
        if let Some(failure) = new_failure {
            let what = format!("the backup has failed and is retried: {}", failure.why);
            return Err(Failure::local(what).with_hint("holdfast cluster status"));
        }

        progress.show(status.busy.map_or("waiting", BackupStep::as_str));
        if is_out_of_time(deadline) {
            return Err(timed_out());
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

fn timed_out() -> Failure {
    let what = "the backup is not complete within the timeout; the server continues with it";
    Failure::new(Code::StillGoing, what, "holdfast cluster status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{ArchiveRow, BackupRow};
    use holdfast_types::{EventId, Timestamp};

    #[test]
    fn formats_backup_status_summary() {
        let event = EventId::new(42);
        let at = Timestamp::ZERO;
        let row = BackupRow { id: "a".into(), event, at, age_ms: 1500 };
        let archive = ArchiveRow { event, behind_events: 0, age_ms: 900 };
        let status = BackupStatus {
            place: Some("s3://b/log".into()),
            last: Some(row.clone()),
            drill: None,
            archive: Some(archive.clone()),
            busy: Some(BackupStep::Drill),
            failures: vec![BackupFailure {
                step: BackupStep::Archive,
                why: "gone".into(),
                at,
                goes_on: true,
            }],
        };
        let expected = "\
backup   up to event 42, 1.5s ago, in s3://b/log
archive  up to event 42, nothing is missing
drill    none yet
now      drill
";
        assert_eq!(lines(&status), expected);
        assert_eq!(notes(&status), ["note: archive failed at 1970-01-01T00:00:00Z and is retried: gone"]);
        let archive = ArchiveRow { behind_events: 3, ..archive };
        let left =
            BackupStatus { place: None, archive: Some(archive), busy: None, drill: Some(row), ..status };
        assert!(lines(&left).contains("3 events") && lines(&left).contains("0.9s"), "{}", lines(&left));
        assert!(notes(&left)[0].contains("--backup-to"), "{:?}", notes(&left));
    }
}
