//! `volumes snapshot`, `backup` and `verify`: tasks that a volume's agent carries out.

use super::{Target, failure_after_write};
use crate::{commands::write_progress, failure::Failure};
use holdfast_api::{Code, VolumeRow, VolumeTaskRequest, rounded_duration, rounded_size, routes};
use holdfast_types::volume::{Task, TaskResult};
use serde_json::json;

/// Requests a snapshot, a backup or a verification of a volume, and waits for its result unless `--no-wait` is given.
pub(super) async fn run(target: &Target<'_>, task: Task) -> Result<(), Failure> {
    let context = target.context;
    let done = context.write(routes::VOLUME_TASK, &target.path(), &VolumeTaskRequest { task }).await?;
    if !context.wait {
        return write_progress::print_receipt(context, done).await;
    }
    let Some(task_number) = done.receipt.result.task else {
        write_progress::print_receipt(context, done).await?;
        let what = "it was requested; the answer was lost, so its result is not known".to_owned();
        return Err(failure_after_write(Code::StillGoing, what, target.command("show")));
    };

    // Prefer the id of the volume, because a restore can give its name to another volume during the wait.
    let by_id = match done.receipt.result.volume {
        Some(id) => Target::new(context, id.to_string())?,
        None => Target::new(context, target.name.clone())?,
    };

    // The task has finished when it is no longer in the volume's list of tasks.
    let row = by_id
        .poll_until(
            done.receipt.event,
            |row| if row.tasks.contains_key(&task_number) { None } else { Some(row) },
        )
        .await?;

    let (mut json, text) = match row.results.get(&task_number) {
        Some(TaskResult::Snapshot(number)) => {
            (json!({ "snapshot": number }), describe_snapshot(&row, task, *number))
        }
        Some(TaskResult::Backup(id)) => (json!({ "backup": id }), describe_backup(target, &row, task, id)),
        Some(TaskResult::Failed(why)) => return Err(task_failure(target, &row, why)),
        None => {
            let why = format!("the task has no result; the volume is {}", row.state);
            return Err(task_failure(target, &row, &why));
        }
    };
    json["request_id"] = json!(done.receipt.request_id);
    json["volume"] = json!(row);
    context.form.result(&json, || text);
    Ok(())
}

fn task_failure(target: &Target<'_>, row: &VolumeRow, why: &str) -> Failure {
    failure_after_write(Code::VolumeFailed, format!("volume {}: {why}", row.name), target.command("show"))
}

fn describe_snapshot(row: &VolumeRow, task: Task, number: u32) -> String {
    let pause = match row.snapshots.iter().find(|snapshot| snapshot.number == number) {
        Some(snapshot) => format!("; writers waited {}", rounded_duration(snapshot.pause)),
        None => String::new(),
    };
    let what = if task == Task::Snapshot { "taken" } else { "deleted" };
    format!("snapshot {number} of {} {what}{pause}", row.name)
}

fn describe_backup(target: &Target<'_>, row: &VolumeRow, task: Task, id: &str) -> String {
    let subject = format!("backup {} of {}", id.get(..8).unwrap_or(id), row.name);
    let untested = format!("This backup is not tested yet. To test it, run: {}", target.command("verify"));
    match row.backups.iter().find(|backup| backup.id == id) {
        _ if task == Task::Verify => format!("{subject} restored and checked\n{}", row.proven),
        Some(backup) => {
            let took = rounded_duration(backup.took);
            let added = rounded_size(backup.added);
            format!("{subject} made in {took}, {added} added\n{untested}")
        }
        None => format!("{subject} made\n{untested}"),
    }
}
