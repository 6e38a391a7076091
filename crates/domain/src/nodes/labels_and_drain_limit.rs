//! The settings of a node: its labels, and how many instances a drain moves at a time.

use crate::{
    decide::{Decision, Rejection, at_most, done},
    event::Event,
    nodes::decide::find,
    state::State,
};
use holdfast_types::{Labels, Name, NodeId, labels_text, limits};
use std::collections::BTreeSet;

/// Instances that move off a draining node at a time, unless the node has another setting.
pub(super) const DRAIN_PARALLEL: u32 = 4;
/// The highest such setting.
const DRAIN_PARALLEL_MAX: u32 = 1000;

/// The event that gives a node these labels and this drain limit.
pub(super) fn configured(node: NodeId, labels: Labels, drain_parallel: u32) -> Result<Event, Rejection> {
    at_most("labels of a node", labels.len(), limits::NODE_LABELS)?;
    at_most("instances that move at a time", drain_parallel, DRAIN_PARALLEL_MAX)?;
    if drain_parallel == 0 {
        return Err(Rejection::Invalid { what: "the drain limit".to_owned(), why: "must be at least 1" });
    }
    Ok(Event::NodeConfigured { node, labels, drain_parallel })
}

/// Changes labels and the drain limit. The planner then moves instances that require a label which is gone.
pub(super) fn configure(
    state: &State,
    id: NodeId,
    set: &Labels,
    remove: &BTreeSet<Name>,
    drain_parallel: Option<u32>,
) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    if let Some(name) = remove.iter().find(|name| set.contains_key(*name)) {
        return Err(Rejection::Invalid { what: format!("label {name}"), why: "is both set and removed" });
    }
    let mut labels = node.labels.clone();
    labels.retain(|name, _| !remove.contains(name));
    labels.extend(set.clone());
    let summary = match drain_parallel {
        Some(count) => format!("a drain of node {} moves {count} at a time", node.name),
        None if labels.is_empty() => format!("node {} has no labels", node.name),
        None => format!("node {} has the labels {}", node.name, labels_text(&labels)),
    };
    let drain_parallel = drain_parallel.unwrap_or(node.drain_parallel);
    let events = if (&labels, drain_parallel) == (&node.labels, node.drain_parallel) {
        Vec::new()
    } else {
        vec![configured(id, labels, drain_parallel)?]
    };
    Ok(done(events, summary).with_node(id))
}
