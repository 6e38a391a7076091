//! What is shown before a namespace is deleted or a change is published without review.

use crate::{confirmation::Content, state::State};
use holdfast_types::{ChangeId, NamespaceId, hex};

impl Content {
    /// Lists what a configuration namespace contains.
    pub fn of_namespace(state: &State, id: NamespaceId) -> Self {
        let mut content = Self::default();
        if let Some(namespace) = state.config.namespaces.get(&id) {
            content.add("release", namespace.release.to_string());
            content.add("values", namespace.values.to_string());
            content.add("settings of event", namespace.changed.to_string());
            content.add("open changes", state.config.open_changes_of(id).count().to_string());
        }
        content
    }

    /// Lists what a configuration change would publish.
    pub fn of_change(state: &State, id: ChangeId) -> Self {
        let mut content = Self::default();
        if let Some(change) = state.config.changes.get(&id) {
            let release = state.config.namespaces.get(&change.namespace).map(|found| found.release);
            content.add("content", hex::encode(&change.content_hash()[..8]));
            content.add("stage", change.stage.as_str());
            content.add("release before it", release.unwrap_or(0).to_string());
        }
        content
    }
}
