//! `nodes label` and `nodes drain --wait`

use super::write_progress;
use crate::{
    context::{Context, WAIT_DEFAULT},
    failure::Failure,
    output::Progress,
};
use holdfast_api::{Code, NodeSettings, routes};
use holdfast_types::{LabelValue, Name, ParseError, limits};

/// A label to set, or without a value to remove.
pub type LabelChange = (Name, Option<LabelValue>);

/// Parses `NAME=VALUE` or `NAME-`.
pub fn label_change(text: &str) -> Result<LabelChange, ParseError> {
    match text.strip_suffix('-').filter(|name| !name.contains('=')) {
        Some(name) => Ok((name.parse()?, None)),
        None => holdfast_types::parse_label(text).map(|(name, value)| (name, Some(value))),
    }
}

/// The request for these changes.
pub fn settings(changes: Vec<LabelChange>) -> NodeSettings {
    let mut settings = NodeSettings::default();
    for change in changes {
        match change {
            (name, Some(value)) => drop(settings.labels.insert(name, value)),
            (name, None) => settings.remove_labels.push(name),
        }
    }
    settings
}

/// Drains a node and waits until it has no instances.
pub async fn drain_and_wait(context: &Context, node: &str) -> Result<(), Failure> {
    let done = context.write(routes::NODE_DRAIN, &[&node], &()).await?;
    write_progress::print_receipt(context, done).await?;
    wait_until_empty(context, node).await
}

/// Waits until a draining node has no instances.
pub async fn wait_until_empty(context: &Context, node: &str) -> Result<(), Failure> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let mut progress = Progress::new(context.form);
    loop {
        let status = match context.rows_with(routes::NODES, &[], &[("consistency", "leader")]).await {
            Ok(rows) => {
                let row =
                    rows.into_iter().find(|row| row.name.as_str() == node || row.id.to_string() == node);
                let Some(drain) = row.and_then(|row| row.drain) else {
                    let what = format!("node {node} is no longer draining");
                    return Err(Failure::new(Code::Conflict, what, "holdfast nodes"));
                };
                let instances_left = drain.left;
                if instances_left == 0 {
                    progress.clear();
                    context.form.note(&format!("{node}: {drain}"));
                    return Ok(());
                }
                drain.to_string()
            }
            // Keep waiting, because the drain continues even while the cluster elects a new leader.
            Err(_) => "its progress cannot be read now".to_owned(),
        };

        progress.show(&format!("{node}: {status}"));
        if write_progress::is_out_of_time(deadline) {
            let what =
                format!("timed out waiting for node {node} to be empty; the drain continues: {status}");
            return Err(Failure::new(Code::StillGoing, what, "holdfast nodes"));
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}
