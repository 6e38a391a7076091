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

/// The row of a change; none if the view does not have it.
pub(crate) fn change(state: &State, past: &Configs, id: ChangeId, now: Timestamp) -> Option<ChangeRow> {
    let stored = past.changes.get(&id)?;
    let open = state.config.changes.get(&id);
    let (approvals, needed) = match open {
        Some(open) => holdfast_domain::approvals(state, open, now),
        None => (u8::try_from(stored.approvals).unwrap_or(u8::MAX), 0),
    };
    let awaited = open.and_then(|open| state.config.blocking_rollout(open, now));
    Some(ChangeRow {
        id,
        namespace: past.namespaces.get(&stored.namespace)?.path.clone(),
        title: stored.title.to_string(),
        author: by_whom(state, stored.author),
        stage: stage(stored.stage),
        revision: stored.revision,
        hash: (stored.revision > 0).then(|| hex::encode(stored.hash)),
        keys: u32::try_from(stored.edits.len()).unwrap_or(u32::MAX),
        approvals,
        needed,
        scheduled: open.and_then(|open| open.schedule).map(|schedule| schedule.at),
        suspended: open.and_then(|open| open.suspended.as_ref()).map(ToString::to_string),
        waiting: awaited.map(|rollout| format!("until all clients have release {}", rollout.release)),
        release: stored.release,
        drafted: stored.drafted.at,
        changed: stored.changed.at,
        event: stored.changed.event,
    })
}

/// The steps of a change, oldest first.
pub(crate) fn steps(state: &State, stored: &view::ChangeRow) -> Vec<ChangeStepRow> {
    let step = |step: &view::StepRow| ChangeStepRow {
        what: step.what,
        event: step.mark.event,
        at: step.mark.at,
        by: step.by.map(|by| by_whom(state, by)),
        text: step.text.to_string(),
    };
    stored.steps.iter().map(step).collect()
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

/// The differences of a change after a key, up to one page, and the last key if there are more. Blocks: older values
/// are read from the log.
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
    let mut wanted = BTreeSet::new();
    for Touched { key, proposed, base } in &touched {
        let holders = [(proposed.became, proposed.held)].into_iter();
        let holders = holders.chain(base.map(|base| (base.became, base.held)));
        for (_, event) in holders.filter(|(became, _)| matches!(became, VersionEffect::Set { .. })) {
            if !values.contains_key(&(event, (*key).clone())) {
                wanted.insert((event, *key));
            }
        }
    }
    let wanted: Vec<(EventId, &ConfigKey)> = wanted.into_iter().collect();
    let read = read_values(core, &wanted)?;
    values.extend(wanted.into_iter().map(|(event, key)| (event, key.clone())).zip(read));
    let rows = touched.iter().map(|touched| three_way(state, stored.namespace, touched, &values));
    Ok((rows.collect::<Result<_, _>>()?, next))
}

/// The keys of one page: at least one, limited by rows and bytes.
fn page<'p>(
    state: &State,
    past: &'p Configs,
    stored: &'p view::ChangeRow,
    after: Option<&ConfigKey>,
) -> (Vec<Touched<'p>>, Option<ConfigKey>) {
    let versions = |key| past.namespaces.get(&stored.namespace).and_then(|own| own.keys.get(key));
    let size = |became: VersionEffect| {
        if let VersionEffect::Set { bytes, .. } = became { u64::from(bytes) } else { 0 }
    };
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut touched: Vec<Touched<'p>> = Vec::new();
    let mut bytes: u64 = 0;
    for (key, proposed) in stored.edits.range::<_, ConfigKey>((from, Bound::Unbounded)) {
        // Versions are numbered from 1 without gaps.
        let index = (proposed.base as usize).checked_sub(1);
        let base = versions(key).zip(index).and_then(|(all, index)| all.get(index));
        let shown = [present(state, stored.namespace, key), above(state, stored.namespace, key, proposed)];
        let shown = shown.into_iter().flatten().filter_map(|(_, entry)| entry.value());
        bytes += size(proposed.became) + base.map_or(0, |base| size(base.became));
        bytes += shown.map(|value| value.size()).sum::<u64>();
        let is_full = touched.len() >= CONFIG_DIFF_ROWS || bytes > CONFIG_PAGE_BYTES;
        if let Some(last) = touched.last().filter(|_| is_full) {
            let next = last.key.clone();
            return (touched, Some(next));
        }
        touched.push(Touched { key, proposed, base });
    }
    (touched, None)
}

/// The current value, which the change would replace. During a staged release that is the new value: nothing else is
/// published before all clients have it.
fn present<'s>(
    state: &'s State,
    namespace: NamespaceId,
    key: &ConfigKey,
) -> Option<(NamespaceId, &'s Entry)> {
    state.config.seen(namespace, Reader::Newest).effective(key)
}

/// The inherited value that becomes visible if the change removes the namespace's own one.
fn above<'s>(
    state: &'s State,
    namespace: NamespaceId,
    key: &ConfigKey,
    proposed: &ProposedRow,
) -> Option<(NamespaceId, &'s Entry)> {
    let parent = state.config.namespaces.get(&namespace)?.parent;
    present(state, parent.filter(|_| proposed.became == VersionEffect::Inherited)?, key)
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

fn three_way(
    state: &State,
    namespace: NamespaceId,
    touched: &Touched<'_>,
    values: &Values,
) -> Result<ThreeWayRow, HistoryError> {
    let Touched { key, proposed, base } = touched;
    let value = |event: EventId| {
        let value = values.get(&(event, (*key).clone())).cloned();
        value.ok_or_else(|| HistoryError::Absent { event, key: (*key).clone() })
    };
    let own = state.config.namespaces.get(&namespace).and_then(|own| own.entries.get(*key));
    let now = present(state, namespace, key);
    let before = match base.filter(|base| matches!(base.became, VersionEffect::Set { .. })) {
        Some(base) => {
            let version = base.version;
            let release = base.release;
            let event = base.published.event;
            let entry = Entry { version, release, event, held: EntryContent::Value(value(base.held)?) };
            row(state, namespace, key, &entry)
        }
        None => None,
    };
    Ok(ThreeWayRow {
        key: (*key).clone(),
        base_version: proposed.base,
        base: before,
        now_version: own.map_or(0, |entry| entry.version),
        now: now.and_then(|(from, entry)| row(state, from, key, entry)),
        proposed: match proposed.became {
            VersionEffect::Set { .. } => put(&Put::Set(value(proposed.held)?)),
            VersionEffect::Deleted => PutBody::Delete,
            VersionEffect::Inherited => PutBody::Inherit,
        },
        inherited: above(state, namespace, key, proposed)
            .and_then(|(from, entry)| row(state, from, key, entry)),
    })
}
