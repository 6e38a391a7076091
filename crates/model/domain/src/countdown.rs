//! Measures [lifetimes](crate::lifetimes) on the leader, by its steady clock.

use crate::{
    decide::Command,
    lifetimes::Lifetime,
    plan::{PLAN_STEPS, Step},
    previews::PreviewCommand,
    state::State,
    undelete::UndeleteCommand,
};
use holdfast_types::{DurationMs, EventId, Timestamp};
use std::collections::BTreeMap;

/// How often the time that is left is written to the log. A restart or an election delays an expiry by less than this.
const CHECKPOINT_INTERVAL: DurationMs = DurationMs::from_secs(3600);

/// Measures the lifetimes of previews, and of what is kept after a deletion, on one server.
#[derive(Debug, Default)]
pub struct Countdown {
    /// When this server first saw each event that set a lifetime.
    seen: BTreeMap<EventId, Timestamp>,
}

/// One reading of both clocks.
struct Reading {
    /// The cluster's time.
    now: Timestamp,
    steady: Timestamp,
    /// What [`Countdown::seen`] had before.
    seen_before: BTreeMap<EventId, Timestamp>,
}

impl Countdown {
    /// The lifetimes that are over, or are due to be written to the log. `now` is the cluster's time.
    pub fn steps(&mut self, state: &State, now: Timestamp, steady: Timestamp) -> Vec<Step> {
        let reading = Reading { now, steady, seen_before: std::mem::take(&mut self.seen) };
        let mut steps = Vec::new();

        for (env, lifetime) in state.previews.iter().filter(|(env, _)| !state.is_deleted(**env)) {
            let Some(passed) = self.due(lifetime, &reading) else { continue };
            let command = Command::Preview(PreviewCommand::Age { env: *env, since: lifetime.event, passed });
            let why = format!("{passed} of the preview's {} have passed", lifetime.left);
            steps.push(Step { command, cause: lifetime.event, why });
        }

        for (id, kept) in &state.kept {
            let lifetime = &kept.lifetime;
            let Some(passed) = self.due(lifetime, &reading) else { continue };
            let command = Command::Undelete(UndeleteCommand::Age { id: *id, since: lifetime.event, passed });
            let why = format!("{passed} of the {} for which it is kept have passed", lifetime.left);
            steps.push(Step { command, cause: lifetime.event, why });
        }

        steps.truncate(PLAN_STEPS);
        steps
    }

    /// The time that has passed of a lifetime, if that has to be written to the log now.
    fn due(&mut self, lifetime: &Lifetime, reading: &Reading) -> Option<DurationMs> {
        let first_seen = reading.seen_before.get(&lifetime.event).copied().unwrap_or(reading.steady);
        self.seen.insert(lifetime.event, first_seen);

        let passed = lifetime.counted(reading.steady.since(first_seen), reading.now);
        if passed < lifetime.left.min(CHECKPOINT_INTERVAL) {
            return None;
        }
        Some(passed)
    }
}
