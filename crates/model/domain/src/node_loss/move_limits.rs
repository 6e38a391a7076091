//! How fast instances are moved off lost nodes: a limit for each hour, and a backoff for each environment.

use crate::{node_loss::Scheduler, state::State};
use holdfast_types::{Backoff, DurationMs, EnvId, EventId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// The wait between the first and the second loss whose instances an environment replaces. It doubles with each loss.
const MOVE_BACKOFF_MIN: DurationMs = DurationMs::from_secs(5);
/// The longest such wait.
const MOVE_BACKOFF_MAX: DurationMs = DurationMs::from_secs(300);
/// How long a move counts, for the backoff and for [`MOVES_PER_HOUR`].
pub const MOVE_WINDOW: DurationMs = DurationMs::from_secs(3600);
/// Instances that are moved off lost nodes in one hour; in a cluster with more instances, as many as it has.
const MOVES_PER_HOUR: usize = 100;
/// Moves are counted in intervals of this length.
const MINUTE_MS: u64 = 60_000;

/// The last loss whose instances an environment replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastLoss {
    /// The event by which the node went offline.
    offline: EventId,
    /// The time at which the first replacement was placed.
    at: Timestamp,
    /// Losses with less than [`MOVE_WINDOW`] between them.
    in_a_row: u32,
}

const fn minute(at: Timestamp) -> u64 {
    at.as_ms() / MINUTE_MS
}

impl Scheduler {
    /// Instances that were placed in the last hour while one of their process was on an offline node.
    pub fn moves(&self, now: Timestamp) -> usize {
        let minutes = minute(now.minus(MOVE_WINDOW)) + 1..;
        let past = self.moves.range(minutes).filter(|(at, _)| **at <= minute(now));
        past.map(|(_, count)| count).sum()
    }

    /// Until when an environment waits before it replaces the instances of an offline node, because it has just
    /// replaced those of an earlier loss.
    pub(crate) fn backoff_until(&self, env: EnvId, node: NodeId, now: Timestamp) -> Option<Timestamp> {
        // A time in the future is of a clock that was corrected since.
        let last = self.last_losses.get(&env).filter(|last| last.at <= now)?;
        let wait = Backoff::new(MOVE_BACKOFF_MIN, MOVE_BACKOFF_MAX).nth_wait(last.in_a_row.saturating_sub(1));
        let until = last.at.plus(wait);
        (*self.offline.get(&node)? > last.offline && now < until).then_some(until)
    }

    pub(super) fn count_move(&mut self, env: EnvId, offline: EventId, now: Timestamp) {
        let oldest = minute(now.minus(MOVE_WINDOW));
        self.moves = self.moves.range(oldest..=minute(now)).map(|(at, count)| (*at, *count)).collect();
        *self.moves.entry(minute(now)).or_default() += 1;
        let last = self.last_losses.get(&env);
        if last.is_none_or(|last| offline > last.offline) {
            let recent = last.filter(|last| now.since(last.at) < MOVE_WINDOW);
            let in_a_row = recent.map_or(1, |last| last.in_a_row.saturating_add(1));
            self.last_losses.insert(env, LastLoss { offline, at: now, in_a_row });
        }
    }
}

impl State {
    /// How many moves are allowed in an hour.
    pub fn move_limit(&self) -> usize {
        self.instances.len().max(MOVES_PER_HOUR)
    }
}
