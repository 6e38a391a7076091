//! What is shown before a node is disabled or removed.

use crate::{confirmation::Content, state::State};
use holdfast_types::{InstanceId, NodeId, hex};
use sha2::{Digest as _, Sha256};

impl Content {
    /// The state of a node and its instances.
    pub fn of_node(state: &State, id: NodeId) -> Self {
        let mut content = Self::default();
        if let Some(node) = state.nodes.get(&id) {
            content.add("state", format!("{:?}", node.state).to_lowercase());
            let instances = state.instances_on(id).filter(|(_, instance)| instance.holds_memory());
            content.add("instances", counted(instances.map(|(id, _)| id)));
        }
        content
    }

    /// The state of a node, its instances, and whether it is reachable: what must be confirmed depends on
    /// that.
    pub fn of_removal(state: &State, id: NodeId) -> Self {
        let mut content = Self::of_node(state, id);
        if let Some(node) = state.nodes.get(&id) {
            content.add("health", format!("{:?}", node.health).to_lowercase());
        }
        content
    }
}

/// Counts the items, and adds a fingerprint of them.
fn counted(ids: impl Iterator<Item = InstanceId>) -> String {
    let mut count = 0u64;
    let mut hash = Sha256::new();
    for id in ids {
        count += 1;
        hash.update(id.as_u128().to_be_bytes());
    }
    if count == 0 {
        return "none".into();
    }
    format!("{count} ({})", hex::encode(&hash.finalize()[..4]))
}
