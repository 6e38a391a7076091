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
    let due = state.config.due.iter().take_while(|(at, _)| *at <= now);
    let step = |(at, change): &(Timestamp, holdfast_types::ChangeId)| {
        let found = state.config.changes.get(change)?;
        if state.config.blocking_rollout(found, now).is_some() {
            return None;
        }
        let cause = found.changed;
        let command =
            Command::Config(ConfigCommand::Change { change: *change, step: ChangeStep::PublishDue });
        Some(Step { command, cause, why: format!("{change} was scheduled for {at}") })
    };
    due.filter_map(step).take(CONFIG_PUBLISH_BATCH_MAX).collect()
}
