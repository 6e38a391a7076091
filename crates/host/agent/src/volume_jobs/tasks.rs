//! The tasks that users have given a volume, and their results.

use super::retention;
use crate::volumes::{Record, RecordError, Volume};
use holdfast_types::volume::{Task, TaskResult, VolumePlan};
use std::sync::Arc;

/// The tasks without a result, in order.
pub(super) fn open_tasks<'a>(plan: &'a VolumePlan, record: &'a Record) -> impl Iterator<Item = (u64, Task)> {
    let all = plan.tasks.iter().map(|(number, task)| (*number, *task));
    all.filter(|(number, _)| !record.report.results.contains_key(number))
}

/// Changes the record, and adds the result of a task in the same step.
pub(super) async fn finish(
    volume: &Arc<Volume>,
    result: Option<(u64, TaskResult)>,
    change: impl FnOnce(&mut Record) + Send + 'static,
) -> Result<(), RecordError> {
    let plans = volume.plan.subscribe();
    let update = volume.update(move |record| {
        change(record);
        record.report.results.extend(result);
        retention::trim_results(&mut record.report.results, &plans.borrow().tasks);
    });
    update.await
}
