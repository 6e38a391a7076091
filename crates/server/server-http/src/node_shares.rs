//! Each node's share of the requests that a server answers, and of its log.

use crate::{
    rate_limit::rate_limited,
    response::{ApiError, Result},
};
use holdfast_domain::{Actor, Command, Context, State};
use holdfast_os::{Permit, SharedPool};
use holdfast_server_core::{COMMAND_QUEUE, Core};
use holdfast_types::{DurationMs, NodeId, Timestamp, upgrade::ProgramVersion};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};

/// Requests per second of one node for one path. Paths are counted apart, so that reports cannot cost a node its lease.
pub(crate) const REQUESTS_PER_SECOND: u64 = 100;

/// A node may use its requests of this much time at once.
pub(crate) const REQUEST_BURST: DurationMs = DurationMs::from_secs(20);

/// Bytes of events per second for each instance and volume of a node: a change of state or two.
const LOG_BYTES_PER_SECOND: u64 = 128;

/// Every node counts as having this many more.
const LOG_SHARES_MIN: u64 = 32;

/// A node may use its bytes of this much time at once.
const LOG_BURST: DurationMs = DurationMs::from_secs(300);

/// What an event costs besides its content, and a command without events.
const ENVELOPE_BYTES: u64 = 48;

/// How long a node is named after it was last refused.
const NAMED_FOR: DurationMs = DurationMs::from_secs(300);

/// In the place of a path: the log.
const LOG: &str = "events";

/// What each node has used of this server.
#[derive(Debug)]
pub struct NodeShares {
    usage: Mutex<BTreeMap<NodeId, Usage>>,
    /// Commands of nodes in the sequencer's queue. The other half is for users and reconcilers.
    commands: SharedPool<NodeId>,
}

#[derive(Debug, Default)]
struct Usage {
    /// By path: when the node has its whole burst again.
    paid_at: BTreeMap<&'static str, Timestamp>,
    /// When it was last refused, and what.
    refused: Option<(Timestamp, &'static str)>,
    /// The time of its last request and the version of its program, if that is too old for this cluster.
    outdated: Option<(Timestamp, ProgramVersion)>,
}

impl Usage {
    fn refused_lately(&self, now: Timestamp) -> Option<&'static str> {
        self.refused.filter(|(at, _)| now < at.plus(NAMED_FOR)).map(|(_, what)| what)
    }
}

impl Default for NodeShares {
    fn default() -> Self {
        Self { usage: Mutex::default(), commands: SharedPool::new("commands of nodes", COMMAND_QUEUE / 2) }
    }
}

impl NodeShares {
    /// Says that a node was over its share lately, if it was.
    pub fn throttled(&self, node: NodeId, now: Timestamp) -> Option<String> {
        let what = self.usage.lock().get(&node)?.refused_lately(now)?;
        Some(format!("it is over its share of the server ({what}), so its requests are delayed"))
    }

    /// The version of the node's program, if it has lately sent a request and is too old for this cluster.
    pub fn outdated(&self, node: NodeId, now: Timestamp) -> Option<ProgramVersion> {
        let (at, version) = self.usage.lock().get(&node)?.outdated?;
        (now < at.plus(NAMED_FOR)).then_some(version)
    }

    /// Records the version that has sent a request of the node, or `None` if that version is new enough.
    pub(crate) fn set_outdated(&self, node: NodeId, version: Option<ProgramVersion>, now: Timestamp) {
        self.usage.lock().entry(node).or_default().outdated = version.map(|version| (now, version));
    }

    /// Counts a command of a node. The permit is held until it is decided.
    pub(crate) fn take_command(
        &self,
        core: &Core,
        node: NodeId,
        command: &Command,
    ) -> Result<Permit<NodeId>> {
        let state = core.state();
        let now = core.steady();
        let permit = self
            .commands
            .try_take(node)
            .map_err(|over| rate_limited(&over.to_string(), Duration::ZERO, ""))?;
        let shares = state.instances_on(node).count() + state.volumes.on_node(node).count();
        let rate = LOG_BYTES_PER_SECOND * (LOG_SHARES_MIN + shares as u64);
        let cost = DurationMs::from_ms((event_bytes(&state, node, command) * 1000).div_ceil(rate));
        self.charge(node, LOG, cost, LOG_BURST, now)?;
        Ok(permit)
    }

    /// Charges the time that something takes at the node's rate, unless the node is a whole burst ahead already.
    pub(crate) fn charge(
        &self,
        node: NodeId,
        what: &'static str,
        cost: DurationMs,
        burst: DurationMs,
        now: Timestamp,
    ) -> Result<()> {
        let mut all = self.usage.lock();
        let usage = all.entry(node).or_default();
        let paid_at = usage.paid_at.get(what).map_or(now, |at| now.max(*at));
        if paid_at < now.plus(burst) {
            usage.paid_at.insert(what, paid_at.plus(cost));
            return Ok(());
        }
        if usage.refused_lately(now).is_none() {
            tracing::warn!(%node, what, "a node is over its share of this server");
        }
        usage.refused = Some((now, what));
        Err(over_share(node, what, paid_at.since(now.plus(burst))))
    }
}

fn over_share(node: NodeId, what: &str, wait: DurationMs) -> ApiError {
    rate_limited(&format!("node {node} is over its share of the server ({what})"), wait.into(), "")
}

/// About how much a command adds to the log. Reports are whole, and only what is new in them is written.
fn event_bytes(state: &State, node: NodeId, command: &Command) -> u64 {
    let actor = Actor::Node(node);
    let context = Context { now: state.at, actor, judged: None, request: None, cause: None, random: 0 };
    let events = holdfast_domain::decide(state, command, &context).unwrap_or_default().events;
    let sizes = events.iter().map(holdfast_domain::allowances::stored_bytes);
    sizes.map(|size| size + ENVELOPE_BYTES).sum::<u64>().max(ENVELOPE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_one_path_leaves_other_paths_and_nodes() {
        let shares = NodeShares::default();
        let cost = DurationMs::from_ms(1000 / REQUESTS_PER_SECOND);
        let passes = |node, path, ms| {
            shares.charge(NodeId::from_u128(node), path, cost, REQUEST_BURST, Timestamp::from_ms(ms)).is_ok()
        };
        let passed = |ms| (0..10_000).filter(|_| passes(1, "report", ms)).count();
        assert_eq!([passed(0), passed(1000)], [2000, 100]);
        assert!(passes(1, "lease", 1000) && passes(2, "report", 1000));
    }
}
