//! The settings of a node: its labels, what it offers to instances, and how many instances a drain moves at a time.

use crate::{
    decide::{Decision, Rejection, at_most, conflict, done},
    event::Event,
    nodes::{NodeChanges, decide::find},
    state::{Node, State},
};
use holdfast_types::{
    Labels, NodeId, labels_text, limits,
    plan::{Capacity, NodeRole},
};

/// Instances that move off a draining node at a time, unless the node has another setting.
pub(super) const DRAIN_PARALLEL: u32 = 4;
/// The highest such setting.
const DRAIN_PARALLEL_MAX: u32 = 1000;

/// The event that gives a node these settings.
pub(super) fn configured(
    node: NodeId,
    labels: Labels,
    drain_parallel: u32,
    capacity: Capacity,
) -> Result<Event, Rejection> {
    at_most("labels of a node", labels.len(), limits::NODE_LABELS)?;
    at_most("instances that move at a time", drain_parallel, DRAIN_PARALLEL_MAX)?;
    if drain_parallel == 0 {
        return Err(Rejection::Invalid { what: "the drain limit".to_owned(), why: "must be at least 1" });
    }
    Ok(Event::NodeConfigured { node, labels, drain_parallel, capacity })
}

/// Changes the settings of a node. The planner then moves instances that require a label which is gone.
pub(super) fn configure(state: &State, id: NodeId, changes: &NodeChanges) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    if let Some(name) = changes.remove_labels.iter().find(|name| changes.labels.contains_key(*name)) {
        return Err(Rejection::Invalid { what: format!("label {name}"), why: "is both set and removed" });
    }
    let mut labels = node.labels.clone();
    labels.retain(|name, _| !changes.remove_labels.contains(name));
    labels.extend(changes.labels.clone());
    let capacity = new_capacity(node, changes)?;
    let summary = match (capacity, changes.drain_parallel) {
        (Some(Capacity { memory, cpu }), _) => {
            format!("node {} offers {memory} of memory and {cpu} CPU to apps", node.name)
        }
        (None, Some(count)) => format!("a drain of node {} moves {count} at a time", node.name),
        (None, None) if labels.is_empty() => format!("node {} has no labels", node.name),
        (None, None) => format!("node {} has the labels {}", node.name, labels_text(&labels)),
    };
    let drain_parallel = changes.drain_parallel.unwrap_or(node.drain_parallel);
    let capacity = capacity.unwrap_or(node.capacity);
    let events = if (&labels, drain_parallel, capacity) == (&node.labels, node.drain_parallel, node.capacity)
    {
        Vec::new()
    } else {
        vec![configured(id, labels, drain_parallel, capacity)?]
    };
    Ok(done(events, summary).with_node(id))
}

/// What a node is to offer, if the changes name that. It is never less than the memory that is reserved there.
fn new_capacity(node: &Node, changes: &NodeChanges) -> Result<Option<Capacity>, Rejection> {
    if changes.memory.is_none() && changes.cpu.is_none() {
        return Ok(None);
    }
    let what = format!("node {}", node.name);
    if !node.roles.contains(&NodeRole::Agent) {
        return Err(conflict(what, "only an edge", "offer anything to apps"));
    }
    let memory = changes.memory.unwrap_or(node.capacity.memory);
    if memory < node.used {
        let cannot = "offer less than that; stop an app, or run: holdfast memory fit";
        return Err(conflict(what, format!("reserving {} for its apps", node.used), cannot));
    }
    Ok(Some(Capacity { memory, cpu: changes.cpu.unwrap_or(node.capacity.cpu) }))
}
