//! Earlier versions of a namespace, including inherited values.
//!
//! The view has every version of every key, the parents of each namespace over time, and the event that contains each
//! value. Current values come from the state; others are read from the log, in as few reads as possible.
//!
//! Callers wait for the view first ([`Core::wait_for`]).

use crate::config_to_api;
use holdfast_api::ValueRow;
use holdfast_domain::{
    Event, State,
    config::{ConfigEvent, Put, Value},
    state::{Entry, EntryContent, reached_in},
    view::{Configs, NamespaceRow, VersionEffect, VersionRow, View as _},
};
use holdfast_server_core::{Core, StartError};
use holdfast_types::{ConfigKey, EventId, NamespaceId, limits};
use std::{collections::BTreeSet, ops::Bound, sync::Arc};

/// Approximate bytes of values in one page of a list; at least one value.
pub const CONFIG_PAGE_BYTES: u64 = 4 << 20;
/// Events read for one page of historical values.
const CONFIG_HISTORY_EVENTS_MAX: usize = 64;
/// Gaps up to this many events are read over, which is cheaper than another read.
const READ_GAP_MAX: u64 = 64;

/// The history at one moment. Cheap to create.
pub struct History {
    core: Core,
    state: Arc<State>,
    view: Configs,
    last_event: EventId,
    is_broken: bool,
}

/// The stage at which a client gets each staged release. Clients with the same stages share a topic. Empty for
/// clients that get no release early and for unnamed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientStages(Vec<(NamespaceId, u32, u8)>);

impl ClientStages {
    /// For a client that has everything up to an event, or nothing yet.
    pub fn of(history: &History, id: NamespaceId, client: &str, has: Option<EventId>) -> Self {
        Self::in_layers(&history.at(id, history.last_event()), client, has)
    }

    /// For a client at an earlier event; without a name it gets no release early.
    pub fn then(history: &History, id: NamespaceId, event: EventId, client: Option<&str>) -> Self {
        client
            .map_or_else(Self::default, |client| Self::in_layers(&history.at(id, event), client, Some(event)))
    }

    fn in_layers(view: &HistoricView<'_>, client: &str, client_event: Option<EventId>) -> Self {
        let mut stages = Vec::new();
        for (id, row) in view.layers() {
            for rollout in row.outgoing.iter().rev() {
                // A rollout that has ended matters only to a client that has not seen its end.
                if let Some(ended) = rollout.ended
                    && client_event.is_none_or(|event| ended <= event)
                {
                    break;
                }
                if let Some(stage) = reached_in(&rollout.stages, id, rollout.release, client) {
                    stages.push((id, rollout.release, stage));
                }
            }
        }
        stages.sort_unstable();
        Self(stages)
    }

    /// Includes this release of a namespace, whatever its stages are.
    pub fn with(mut self, id: NamespaceId, release: u32) -> Self {
        self.0.retain(|(of, out, _)| (*of, *out) != (id, release));
        self.0.push((id, release, 0));
        self.0.sort_unstable();
        self
    }

    fn stage(&self, id: NamespaceId, release: u32) -> Option<u8> {
        let index = self.0.binary_search_by_key(&(id, release), |(of, out, _)| (*of, *out)).ok()?;
        self.0.get(index).map(|(_, _, stage)| *stage)
    }
}

/// A version of a key and its namespace.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub key: ConfigKey,
    pub from: NamespaceId,
    /// The version in the view.
    pub row: VersionRow,
}

/// A version with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct VersionedValue {
    pub key: ConfigKey,
    pub from: NamespaceId,
    pub entry: Entry,
}

/// Why an earlier value cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] StartError),
    /// The view and the log disagree.
    #[error("inconsistent view: event {event} has no value for {key}")]
    Absent {
        /// The event that should contain it.
        event: EventId,
        key: ConfigKey,
    },
}

impl History {
    /// The current history.
    pub fn of(core: &Core) -> Self {
        let (view, at, broken) = core.with_views(|views| {
            let broken = views.quarantined(Configs::NAME).is_some();
            (views.config().clone(), views.checkpoint(Configs::NAME), broken)
        });
        let state = core.state();
        let reach = at.unwrap_or_default().min(state.head);
        Self { core: core.clone(), state, view, last_event: reach, is_broken: broken }
    }

    /// The last event that it includes.
    pub fn last_event(&self) -> EventId {
        self.last_event
    }

    /// Whether the view is quarantined, so that nothing newer is known.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// The cluster id.
    pub fn identity(&self) -> String {
        self.core.cluster_id()
    }

    /// The matching state, of the same or a later event.
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// Namespaces with a release, another parent or a deletion after an event.
    pub(crate) fn changed_after(&self, event: EventId) -> impl Iterator<Item = NamespaceId> {
        self.view.moved_after(event)
    }

    /// The history of a namespace, also of a deleted one.
    pub fn namespace(&self, id: NamespaceId) -> Option<&Arc<NamespaceRow>> {
        self.view.namespaces.get(&id)
    }

    /// A namespace with its parents at an event.
    pub fn at(&self, id: NamespaceId, event: EventId) -> HistoricView<'_> {
        let mut layers = Vec::new();
        let mut next_id = Some(id);
        while layers.len() < limits::CONFIG_INHERITANCE_DEPTH_MAX
            && let Some(id) = next_id
            && let Some(row) = self.view.namespaces.get(&id)
        {
            layers.push((id, row));
            next_id = row.parent_at(event);
        }
        HistoricView { history: self, event, layers, stages: None }
    }

    /// The view that a client has while releases are staged.
    pub fn for_client<'p>(
        &'p self,
        id: NamespaceId,
        event: EventId,
        stages: &'p ClientStages,
    ) -> HistoricView<'p> {
        HistoricView { stages: Some(stages), ..self.at(id, event) }
    }

    /// Whether a staged release is in progress in a namespace or its parents.
    pub(crate) fn has_rollout(&self, id: NamespaceId) -> bool {
        let mut layers = self.state.config.chain(id);
        layers.any(|(_, namespace)| namespace.rollout.is_some())
    }

    /// The API row of a value.
    pub fn row(&self, versioned: &VersionedValue) -> Option<ValueRow> {
        config_to_api::row_of(
            &self.view.namespaces.get(&versioned.from)?.path,
            &versioned.key,
            &versioned.entry,
        )
    }

    /// Reads the value of each version in `wanted`, and returns them in the same order. This may block to read the log.
    ///
    /// # Errors
    /// A value cannot be read from the log.
    pub fn read(&self, wanted: Vec<Version>) -> Result<Vec<VersionedValue>, HistoryError> {
        // The state has only current values. The others are read from the log, all at once.
        let mut in_log = Vec::new();
        for version in &wanted {
            let has_value = matches!(version.row.became, VersionEffect::Set { .. });
            if has_value && self.current_value(version).is_none() {
                let value_event = version.row.held;
                in_log.push((value_event, &version.key));
            }
        }
        let mut older_values = read_values(&self.core, &in_log)?.into_iter();

        let mut values = Vec::with_capacity(wanted.len());
        for version in wanted {
            let content = match version.row.became {
                VersionEffect::Inherited => EntryContent::Inherited,
                VersionEffect::Deleted => EntryContent::Deleted,
                VersionEffect::Set { .. } => EntryContent::Value(match self.current_value(&version) {
                    Some(value) => value.clone(),
                    None => older_values.next().expect("what is not present was read, in the same order"),
                }),
            };
            let Version { key, from, row } = version;
            let entry = Entry {
                version: row.version,
                release: row.release,
                event: row.published.event,
                held: content,
            };
            values.push(VersionedValue { key, from, entry });
        }
        Ok(values)
    }

    /// The value of a version that is still current.
    fn current_value(&self, version: &Version) -> Option<&Arc<Value>> {
        let entry = self.state.config.namespaces.get(&version.from)?.entries.get(&version.key)?;
        if entry.version == version.row.version { entry.value() } else { None }
    }
}

/// Reads values by the events that contain them, in the same order. Adjacent events are read together. Blocks.
///
/// # Errors
/// The log cannot be read, or an event does not contain the value.
pub fn read_values(core: &Core, wanted: &[(EventId, &ConfigKey)]) -> Result<Vec<Arc<Value>>, HistoryError> {
    let mut in_log_order: Vec<(EventId, usize)> =
        wanted.iter().enumerate().map(|(index, (event, _))| (*event, index)).collect();
    in_log_order.sort_unstable();

    let mut values = Vec::with_capacity(wanted.len());
    let mut remaining = in_log_order.as_slice();
    while let Some(&(first_event, first_index)) = remaining.first() {
        let events = core.events(EventId::new(first_event.get() - 1), read_length(remaining))?;
        let Some(last_read) = events.last() else { return Err(absent(wanted[first_index])) };

        while let Some(&(event, index)) = remaining.first()
            && event <= last_read.id
        {
            let (_, key) = wanted[index];
            let envelope = events.get((event.get() - first_event.get()) as usize);
            let Some(value) = envelope.and_then(|envelope| value_in(&envelope.event, key)) else {
                return Err(absent(wanted[index]));
            };
            values.push((index, value.clone()));
            remaining = &remaining[1..];
        }
    }

    values.sort_unstable_by_key(|(index, _)| *index);
    Ok(values.into_iter().map(|(_, value)| value).collect())
}

fn absent((event, key): (EventId, &ConfigKey)) -> HistoryError {
    HistoryError::Absent { event, key: key.clone() }
}

/// The number of events to read at once: up to the last wanted one without a large gap.
fn read_length(wanted: &[(EventId, usize)]) -> usize {
    let first = wanted[0].0.get();
    let mut last = first;
    for (event, _) in &wanted[1..] {
        let next = event.get();
        if next - last > READ_GAP_MAX || next - first >= limits::PAGE_ROWS as u64 {
            break;
        }
        last = next;
    }
    (last - first + 1) as usize
}

fn value_in<'e>(event: &'e Event, key: &ConfigKey) -> Option<&'e Arc<Value>> {
    let Event::Config(
        ConfigEvent::Written { edits, .. }
        | ConfigEvent::Drafted { edits, .. }
        | ConfigEvent::Edited { edits, .. },
    ) = event
    else {
        return None;
    };
    match &edits.iter().find(|edit| edit.key == *key)?.put {
        Put::Set(value) => Some(value),
        Put::Delete | Put::Inherit => None,
    }
}

/// A namespace at an event, with its parents; the nearest layer first.
pub struct HistoricView<'p> {
    history: &'p History,
    event: EventId,
    layers: Vec<(NamespaceId, &'p Arc<NamespaceRow>)>,
    /// The client; the newest release of every layer if none.
    stages: Option<&'p ClientStages>,
}

impl HistoricView<'_> {
    /// The layers: the namespace and its parents.
    pub fn layers(&self) -> impl Iterator<Item = (NamespaceId, &NamespaceRow)> {
        self.layers.iter().map(|(id, row)| (*id, row.as_ref()))
    }

    /// The release of a layer that the client had.
    fn release_in(&self, id: NamespaceId, row: &NamespaceRow) -> u32 {
        match self.stages {
            None => row.release_at(self.event),
            Some(stages) => row.release_for(self.event, |release| stages.stage(id, release)),
        }
    }

    /// The release of the namespace itself.
    pub fn release(&self) -> u32 {
        self.layers.first().map_or(0, |(id, row)| self.release_in(*id, row))
    }

    /// The versions of a key in all layers, nearest first.
    fn versions_of(&self, key: &ConfigKey) -> impl Iterator<Item = (NamespaceId, VersionRow)> {
        let rows = self.layers.iter().filter_map(move |(from, namespace)| {
            Some((*from, *namespace.version_at(key, self.release_in(*from, namespace))?))
        });
        rows.filter(|(_, row)| row.became != VersionEffect::Inherited)
    }

    /// The effective version of a key, if it had a value.
    pub fn version(&self, key: &ConfigKey) -> Option<Version> {
        let (from, row) = self.versions_of(key).next()?;
        match row.became {
            VersionEffect::Set { .. } => Some(Version { key: key.clone(), from, row }),
            VersionEffect::Inherited | VersionEffect::Deleted => None,
        }
    }

    /// The namespace whose value was hidden by the effective one.
    pub fn shadowed(&self, key: &ConfigKey) -> Option<NamespaceId> {
        let (from, row) = self.versions_of(key).nth(1)?;
        matches!(row.became, VersionEffect::Set { .. }).then_some(from)
    }

    /// The value of a key. Blocks.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn value(&self, key: &ConfigKey) -> Result<Option<VersionedValue>, HistoryError> {
        let version = self.version(key).into_iter().collect();
        Ok(self.history.read(version)?.pop())
    }

    /// The effective versions of all keys after `after`, in order.
    pub fn versions(&self, prefix: &str, after: Option<&ConfigKey>) -> impl Iterator<Item = Version> {
        let mut last_key = after.cloned();
        std::iter::from_fn(move || {
            loop {
                let key = self.next_key(prefix, last_key.as_ref())?.clone();
                let version = self.version(&key);
                last_key = Some(key);
                if version.is_some() {
                    return version;
                }
            }
        })
    }

    /// The first key with this prefix after `after` that any layer has ever had.
    fn next_key(&self, prefix: &str, after: Option<&ConfigKey>) -> Option<&ConfigKey> {
        let from = match after {
            Some(after) if after.as_str() >= prefix => Bound::Excluded(after.as_str()),
            _ => Bound::Included(prefix),
        };
        let first_of_each_layer = self.layers.iter().filter_map(|(_, namespace)| {
            let (key, _) = namespace.keys.range::<_, str>((from, Bound::Unbounded)).next()?;
            Some(key)
        });
        first_of_each_layer.min().filter(|key| key.as_str().starts_with(prefix))
    }

    /// Values after a key in order, up to `limit` and the size of a page. Also returns whether there are more.
    /// Blocks.
    ///
    /// # Errors
    /// One of them cannot be read.
    pub fn values(
        &self,
        prefix: &str,
        after: Option<&ConfigKey>,
        limit: usize,
    ) -> Result<(Vec<VersionedValue>, bool), HistoryError> {
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut read = BTreeSet::new();
        let mut more = false;
        for version in self.versions(prefix, after) {
            bytes += version.bytes();
            if self.history.current_value(&version).is_none() {
                read.insert(version.row.held);
            }
            let full = bytes > CONFIG_PAGE_BYTES || read.len() > CONFIG_HISTORY_EVENTS_MAX;
            if page.len() == limit || (full && !page.is_empty()) {
                more = true;
                break;
            }
            page.push(version);
        }
        Ok((self.history.read(page)?, more))
    }
}

impl Version {
    /// The size of its value in bytes.
    pub fn bytes(&self) -> u64 {
        match self.row.became {
            VersionEffect::Set { bytes, .. } => u64::from(bytes),
            VersionEffect::Deleted | VersionEffect::Inherited => 0,
        }
    }
}

#[cfg(test)]
mod tests;
