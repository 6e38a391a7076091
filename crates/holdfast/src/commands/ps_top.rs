//! `ps` and `top`

use crate::{context::Context, failure::Failure, output};
use holdfast_api::{InstanceRow, InstanceState, percent, rounded_size, routes};
use holdfast_types::ByteSize;

/// Lists instances; stopped ones only if `all` is set.
pub async fn ps(context: &Context, all: bool) -> Result<(), Failure> {
    let mut rows = context.rows(routes::INSTANCES, &context.environment()?.names()).await?;
    rows.retain(|row| all || is_present(row));
    output::rows(context.form, &rows, context.client.time());
    Ok(())
}

/// Lists what running instances use, the largest in memory first.
pub async fn top(context: &Context) -> Result<(), Failure> {
    let mut rows = context.rows(routes::INSTANCES, &context.environment()?.names()).await?;
    let is_asleep = rows.iter().any(|row| row.state == InstanceState::Asleep);
    let if_empty = if is_asleep { "the app is asleep, and uses no memory" } else { "no running instances" };
    rows.retain(|row| row.usage.is_some() || row.state == InstanceState::Ready);
    rows.sort_by_key(|row| std::cmp::Reverse(row.usage.map(|usage| usage.memory_bytes)));

    let headings =
        ["INSTANCE", "PROCESS", "NODE", "CPU", "MEMORY", "OF LIMIT", "RECEIVED", "SENT", "SCRATCH"];
    let table: Vec<Vec<String>> = rows.iter().map(usage_cells).collect();
    context.form.print(&rows, || output::table(&headings, &table, if_empty));
    Ok(())
}

fn usage_cells(row: &InstanceRow) -> Vec<String> {
    let mut cells = vec![output::handle(row.id), row.process.to_string(), row.node.to_string()];
    match row.usage {
        Some(usage) => cells.extend([
            percent(usage.cpu_millicores, 1000),
            size(usage.memory_bytes),
            percent(usage.memory_bytes, usage.memory_limit_bytes),
            size(usage.received_bytes),
            size(usage.sent_bytes),
            size(usage.scratch_bytes),
        ]),
        None => cells.extend(["-"; 6].map(String::from)),
    }
    cells
}

fn size(bytes: u64) -> String {
    rounded_size(ByteSize::from_bytes(bytes))
}

/// Whether an instance has not ended, or has failed.
pub fn is_present(row: &InstanceRow) -> bool {
    row.state != InstanceState::Stopped
}
