//! Converts changes of configuration for the API.
//!
//! Revision, hash and differences, which approvals refer to, come from the same copy of the view. The state may be
//! newer and adds only other fields.

use holdfast_api::{ChangeRow, ChangeStage, ChangeStepRow, PutBody, ThreeWayRow};
use holdfast_domain::{
    State,
    config::{Put, Stage, Value},
    state::{Entry, EntryContent, Reader},
    view::{self, Configs, ProposedRow, VersionEffect, VersionRow},
};
use holdfast_server_core::Core;
use holdfast_server_services::{
    config_history::{CONFIG_PAGE_BYTES, HistoryError, read_values},
    config_to_api::{by_whom, put, row},
};
use holdfast_types::{ChangeId, ConfigKey, EventId, NamespaceId, Timestamp, hex};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

/// Keys in one page of a difference; each may have two values.
pub(crate) const CONFIG_DIFF_ROWS: usize = 100;

const fn stage(stage: Stage) -> ChangeStage {
    match stage {
        Stage::Draft => ChangeStage::Draft,
        Stage::InReview => ChangeStage::InReview,
        Stage::Approved => ChangeStage::Approved,
        Stage::Rejected => ChangeStage::Rejected,
        Stage::Published => ChangeStage::Published,
        Stage::Withdrawn => ChangeStage::Withdrawn,
    }
}

/// Describes a change for the API. Returns `None` if the history does not have it.
pub(crate) fn change(state: &State, past: &Configs, id: ChangeId, now: Timestamp) -> Option<ChangeRow> {
    let stored = past.changes.get(&id)?;
    let open = state.config.changes.get(&id);
    // A closed change keeps the approvals that it got, and needs no more.
    let (approvals, needed) = match open {
        Some(open) => holdfast_domain::approvals(state, open, now),
        None => (u8::try_from(stored.approvals).unwrap_or(u8::MAX), 0),
    };
    let blocking_rollout = open.and_then(|open| state.config.blocking_rollout(open, now));
    let was_submitted = stored.revision > 0;

    Some(ChangeRow {
        id,
        namespace: past.namespaces.get(&stored.namespace)?.path.clone(),
        title: stored.title.to_string(),
        author: by_whom(state, stored.author),
        stage: stage(stored.stage),
        revision: stored.revision,
        hash: was_submitted.then(|| hex::encode(stored.hash)),
        keys: u32::try_from(stored.edits.len()).unwrap_or(u32::MAX),
        approvals,
        needed,
        scheduled: open.and_then(|open| open.schedule).map(|schedule| schedule.at),
        suspended: open.and_then(|open| open.suspended.as_ref()).map(ToString::to_string),
        waiting: blocking_rollout
            .map(|rollout| format!("until all clients have release {}", rollout.release)),
        release: stored.release,
        drafted: stored.drafted.at,
        changed: stored.changed.at,
        event: stored.changed.event,
    })
}

/// The steps of a change, oldest first.
pub(crate) fn steps(state: &State, stored: &view::ChangeRow) -> Vec<ChangeStepRow> {
    let rows = stored.steps.iter().map(|step| ChangeStepRow {
        what: step.what,
        event: step.mark.event,
        at: step.mark.at,
        by: step.by.map(|by| by_whom(state, by)),
        text: step.text.to_string(),
    });
    rows.collect()
}

/// A changed key.
struct Touched<'p> {
    key: &'p ConfigKey,
    proposed: &'p ProposedRow,
    base: Option<&'p VersionRow>,
}

/// Values by event and key.
type Values = BTreeMap<(EventId, ConfigKey), Arc<Value>>;

/// A change as the history view stores it.
#[derive(Clone, Copy)]
pub(crate) struct StoredChange<'a> {
    pub(crate) id: ChangeId,
    pub(crate) row: &'a view::ChangeRow,
}

/// Returns one page of the differences of a change, from the key `after` on, and its last key if there are more. This
/// blocks, because older values are read from the log.
///
/// # Errors
/// The log cannot be read.
pub(crate) fn difference(
    core: &Core,
    state: &State,
    past: &Configs,
    StoredChange { id, row: stored }: StoredChange<'_>,
    after: Option<&ConfigKey>,
) -> Result<(Vec<ThreeWayRow>, Option<ConfigKey>), HistoryError> {
    let (touched, next) = page(state, past, stored, after);
    let mut values = values_in_state(state, id, stored.namespace, &touched);

    // The proposed values and those that they are based on are read from the log, unless the state has them.
    let mut needed = BTreeSet::new();
    for &Touched { key, proposed, base } in &touched {
        if has_value(proposed.became) {
            needed.insert((proposed.held, key));
        }
        if let Some(base) = base.filter(|base| has_value(base.became)) {
            needed.insert((base.held, key));
        }
    }
    let missing: Vec<(EventId, &ConfigKey)> =
        needed.into_iter().filter(|&(event, key)| !values.contains_key(&(event, key.clone()))).collect();
    let from_log = read_values(core, &missing)?;
    for ((event, key), value) in missing.into_iter().zip(from_log) {
        values.insert((event, key.clone()), value);
    }

    let mut rows = Vec::new();
    for key in &touched {
        rows.push(three_way(state, stored.namespace, key, &values)?);
    }
    Ok((rows, next))
}

const fn has_value(effect: VersionEffect) -> bool {
    matches!(effect, VersionEffect::Set { .. })
}

/// The size of the value that a version has set; zero if it has set none.
pub(crate) fn value_bytes(effect: VersionEffect) -> u64 {
    match effect {
        VersionEffect::Set { bytes, .. } => bytes.into(),
        VersionEffect::Deleted | VersionEffect::Inherited => 0,
    }
}

/// Selects the keys of a change that fit on one page, starting behind `after`. A page always has at least one key.
///
/// If more keys follow, the second result is the cursor for the next page.
fn page<'p>(
    state: &State,
    past: &'p Configs,
    stored: &'p view::ChangeRow,
    after: Option<&ConfigKey>,
) -> (Vec<Touched<'p>>, Option<ConfigKey>) {
    let history = past.namespaces.get(&stored.namespace);
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);

    let mut touched: Vec<Touched<'p>> = Vec::new();
    let mut bytes: u64 = 0;
    for (key, proposed) in stored.edits.range::<_, ConfigKey>((from, Bound::Unbounded)) {
        // Look up the version that the edit is based on. Versions are numbered from 1, and 0 means that there was none.
        let base = match history.and_then(|history| history.keys.get(key)) {
            Some(versions) if proposed.base > 0 => versions.get(proposed.base as usize - 1),
            _ => None,
        };

        // A row shows up to four values: the proposed, the base, the current and the inherited one.
        bytes += value_bytes(proposed.became);
        bytes += base.map_or(0, |base| value_bytes(base.became));
        bytes += entry_bytes(current_value(state, stored.namespace, key));
        bytes += entry_bytes(value_inherited_after(state, stored.namespace, key, proposed));

        let is_full = touched.len() >= CONFIG_DIFF_ROWS || bytes > CONFIG_PAGE_BYTES;
        if is_full && let Some(last) = touched.last() {
            let next = last.key.clone();
            return (touched, Some(next));
        }
        touched.push(Touched { key, proposed, base });
    }
    (touched, None)
}

fn entry_bytes(entry: Option<(NamespaceId, &Entry)>) -> u64 {
    entry.and_then(|(_, entry)| entry.value()).map_or(0, |value| value.size())
}

/// The current value, which the change would replace. During a staged release that is the new value: nothing else is
/// published before all clients have it.
fn current_value<'s>(
    state: &'s State,
    namespace: NamespaceId,
    key: &ConfigKey,
) -> Option<(NamespaceId, &'s Entry)> {
    state.config.seen(namespace, Reader::Newest).effective(key)
}

/// The inherited value that becomes visible if the change removes the namespace's own one.
fn value_inherited_after<'s>(
    state: &'s State,
    namespace: NamespaceId,
    key: &ConfigKey,
    proposed: &ProposedRow,
) -> Option<(NamespaceId, &'s Entry)> {
    if proposed.became != VersionEffect::Inherited {
        return None;
    }
    let parent = state.config.namespaces.get(&namespace)?.parent?;
    current_value(state, parent, key)
}

/// Values that need not be read from the log: those of open changes and the current ones.
fn values_in_state(state: &State, id: ChangeId, namespace: NamespaceId, touched: &[Touched<'_>]) -> Values {
    let mut values = Values::new();
    let open = state.config.changes.get(&id);
    let own = state.config.namespaces.get(&namespace);
    for Touched { key, base, .. } in touched {
        if let Some(proposed) = open.and_then(|open| open.edits.get(*key))
            && let Put::Set(value) = &proposed.edit.put
        {
            values.insert((proposed.event, (*key).clone()), value.clone());
        }
        if let Some((base, entry)) = base.zip(own.and_then(|own| own.entries.get(*key)))
            && base.version == entry.version
            && let Some(value) = entry.value()
        {
            values.insert((base.held, (*key).clone()), value.clone());
        }
    }
    values
}

/// Describes one key of a change: the value that it is based on, the current one and the proposed one.
fn three_way(
    state: &State,
    namespace: NamespaceId,
    touched: &Touched<'_>,
    values: &Values,
) -> Result<ThreeWayRow, HistoryError> {
    let Touched { key, proposed, base } = *touched;

    let mut base_row = None;
    if let Some(base) = base.filter(|base| has_value(base.became)) {
        let held = EntryContent::Value(value_of(values, base.held, key)?);
        let entry = Entry { version: base.version, release: base.release, event: base.published.event, held };
        base_row = row(state, namespace, key, &entry);
    }

    let proposed_body = match proposed.became {
        VersionEffect::Set { .. } => put(&Put::Set(value_of(values, proposed.held, key)?)),
        VersionEffect::Deleted => PutBody::Delete,
        VersionEffect::Inherited => PutBody::Inherit,
    };

    let own_entry = state.config.namespaces.get(&namespace).and_then(|record| record.entries.get(key));
    let current = current_value(state, namespace, key);
    let inherited = value_inherited_after(state, namespace, key, proposed);
    Ok(ThreeWayRow {
        key: key.clone(),
        base_version: proposed.base,
        base: base_row,
        now_version: own_entry.map_or(0, |entry| entry.version),
        now: current.and_then(|(from, entry)| row(state, from, key, entry)),
        proposed: proposed_body,
        inherited: inherited.and_then(|(from, entry)| row(state, from, key, entry)),
    })
}

fn value_of(values: &Values, event: EventId, key: &ConfigKey) -> Result<Arc<Value>, HistoryError> {
    let value = values.get(&(event, key.clone())).cloned();
    value.ok_or_else(|| HistoryError::Absent { event, key: key.clone() })
}
