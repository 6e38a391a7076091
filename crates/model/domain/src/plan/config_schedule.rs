//! Scheduled configuration changes that are due.

use super::Step;
use crate::{
    config::{ChangeStep, ConfigCommand},
    decide::Command,
    state::State,
};
use holdfast_types::Timestamp;

/// Due changes that are published in one pass.
const CONFIG_PUBLISH_BATCH_MAX: usize = 64;

/// Publishes due changes, earliest first. The decision suspends one that cannot be published, so it is requested only
/// once. A change waits for the end of a rollout in progress.
pub fn publishing(state: &State, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::new();
    for &(at, change) in state.config.due.iter() {
        if at > now || steps.len() == CONFIG_PUBLISH_BATCH_MAX {
            break;
        }
        let Some(record) = state.config.changes.get(&change) else { continue };
        if state.config.blocking_rollout(record, now).is_some() {
            continue;
        }

        let command = Command::Config(ConfigCommand::Change { change, step: ChangeStep::PublishDue });
        steps.push(Step { command, cause: record.changed, why: format!("{change} was scheduled for {at}") });
    }
    steps
}
