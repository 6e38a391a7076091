//! `volumes snapshot`, `backup` and `verify`: tasks that a volume's agent carries out.

use super::{Target, executed};
use crate::{commands::write_progress, failure::Failure};
use holdfast_api::{Code, VolumeRow, VolumeTaskRequest, rounded_duration, rounded_size, routes};
use holdfast_types::volume::{Task, TaskResult};
use serde_json::json;

/// Asks for a task, and waits for its result unless `--no-wait` was given.
pub(super) async fn run(target: &Target<'_>, task: Task) -> Result<(), Failure> {
    let context = target.context;
    let done = context.write(routes::VOLUME_TASK, &target.path(), &VolumeTaskRequest { task }).await?;
    let Some(number) = done.receipt.result.task.filter(|_| context.wait) else {
        write_progress::print_receipt(context, done).await?;
        let what = "it was requested; the answer was lost, so its result is not known".to_owned();
        return if context.wait {
            Err(executed(Code::StillGoing, what, target.command("show")))
        } else {
            Ok(())
        };
    };
    // A restore can give the name to another volume meanwhile.
    let name = done.receipt.result.volume.map_or_else(|| target.name.clone(), |id| id.to_string());
    let by_id = Target::new(context, name)?;
    let ended = |row: VolumeRow| (!row.tasks.contains_key(&number)).then_some(row);
    let row = by_id.until(done.receipt.event, ended).await?;
    let failed = |why: &str| {
        executed(Code::VolumeFailed, format!("volume {}: {why}", row.name), target.command("show"))
    };
    let (mut json, text) = match row.results.get(&number) {
        None => return Err(failed(&format!("the task has no result; the volume is {}", row.state))),
        Some(TaskResult::Failed(why)) => return Err(failed(why)),
        Some(TaskResult::Snapshot(number)) => {
            (json!({ "snapshot": number }), of_snapshot(&row, task, *number))
        }
        Some(TaskResult::Backup(id)) => (json!({ "backup": id }), of_backup(target, &row, task, id)),
    };
    json["request_id"] = json!(done.receipt.request_id);
    json["volume"] = json!(row);
    context.form.result(&json, || text);
    Ok(())
}

fn of_snapshot(row: &VolumeRow, task: Task, number: u32) -> String {
    let pause = row.snapshots.iter().find(|snapshot| snapshot.number == number).map(|found| found.pause);
    let pause = pause.map_or(String::new(), |pause| format!("; writers waited {}", rounded_duration(pause)));
    let what = if task == Task::Snapshot { "taken" } else { "deleted" };
    format!("snapshot {number} of {} {what}{pause}", row.name)
}

fn of_backup(target: &Target<'_>, row: &VolumeRow, task: Task, id: &str) -> String {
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
