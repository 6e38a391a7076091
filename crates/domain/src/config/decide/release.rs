//! Releases: the checks before any publication, and direct writes.

use super::{
    author_of, check_length, event, find_namespace, review::require_writer, rollouts::rollout_event, schema,
};
use crate::{
    config::{ConfigEvent, ConfigRefusal, Edit, Expect, Mismatch, Put, VersionedEdit},
    decide::{Context, Decision, Rejection, at_most, done, missing},
    event::Event,
    state::{Entry, EntryContent, Namespace, State},
};
use holdfast_types::{
    ByteSize, ChangeId, ConfigKey, NamespaceId, NamespacePath, OrgId, Stages, limits, quota::share,
};
use std::{collections::BTreeSet, sync::Arc};

/// Bytes of the values and schemas of all namespaces of an org, what is proposed included.
const CONFIG_ORG_BYTES: ByteSize = ByteSize::from_mib(512);

/// A write without review. Without `stages`, the namespace's policy applies.
pub(super) struct DirectWrite<'a> {
    pub(super) edits: &'a [Edit],
    pub(super) note: &'a Arc<str>,
    pub(super) stages: Option<&'a Stages>,
}

/// Writes values atomically, where no review is required.
pub(super) fn write(
    state: &State,
    namespace: NamespaceId,
    write: DirectWrite<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let DirectWrite { edits, note, stages } = write;
    let found = find_namespace(state, namespace)?;
    check_length("a note", note, limits::CONFIG_COMMENT_BYTES)?;
    let policy = state.config.policy(namespace);
    require_writer(state, &policy, namespace, "write values", context)?;
    if !policy.direct {
        return Err(ConfigRefusal::ReviewOnly { path: found.path.clone() }.into());
    }
    let mut edits = prepare_edits(state, namespace, found, edits)?;
    edits.retain(|edit| changes_something(found.entries.get(&edit.key), &edit.put));
    if edits.is_empty() {
        return Ok(done(Vec::new(), "nothing to change"));
    }
    let by = author_of(state, context.actor);
    let release = found.release + 1;
    let borrowed: Vec<&VersionedEdit> = edits.iter().collect();
    let others = may_release(state, namespace, &borrowed, None)?;
    let begun = rollout_event(found, namespace, by, stages.unwrap_or(&policy.stages));
    if begun.is_some() {
        // The older values are kept until all clients have the new ones.
        has_room(state, found, edits.iter().map(VersionedEdit::size).sum())?;
    }
    let summary = match &edits[..] {
        [VersionedEdit { key, base, put: Put::Set(_) }] => format!("set {key} to version {}", base + 1),
        [VersionedEdit { key, .. }] => format!("deleted {key}"),
        several => format!("wrote {} keys", several.len()),
    };
    let summary = format!("{summary}: release {release} of {}", found.path);
    let written = ConfigEvent::Written { namespace, by, release, edits, note: note.clone() };
    Ok(done(begun.into_iter().chain([event(written)]).chain(others).collect(), summary))
}

/// Bases the edits on the current versions, and checks each one.
pub(super) fn prepare_edits(
    state: &State,
    namespace: NamespaceId,
    found: &Namespace,
    edits: &[Edit],
) -> Result<Vec<VersionedEdit>, Rejection> {
    at_most("keys of one change", edits.len() as u64, limits::CONFIG_KEYS_PER_WRITE_MAX as u64)?;
    let mut seen = BTreeSet::new();
    let mut mismatches = Vec::new();
    let mut based = Vec::with_capacity(edits.len());
    let mut bytes = 0;
    for Edit { key, put, expect } in edits {
        if !seen.insert(key) {
            return Err(Rejection::Invalid { what: format!("the key {key}"), why: "is given twice" });
        }
        let base = found.entries.get(key).map_or(0, |entry| entry.version);
        match expect {
            Some(Expect::Version(wanted)) => mismatches.extend(version_mismatch(found, key, *wanted)),
            None => {}
            Some(expect) => check_expected(state, namespace, key, expect)?,
        }
        match put {
            Put::Set(value) => {
                value.check().map_err(|why| ConfigRefusal::InvalidValue { key: key.clone(), why })?
            }
            Put::Delete | Put::Inherit => check_exists(state, found, key)?,
        }
        let edit = VersionedEdit { key: key.clone(), base, put: put.clone() };
        bytes += edit.size();
        based.push(edit);
    }
    at_most("bytes of the values of one change", bytes, limits::CONFIG_CHANGE_BYTES as u64)?;
    if mismatches.is_empty() { Ok(based) } else { Err(ConfigRefusal::Versions(mismatches).into()) }
}

/// Keys that are compared and not written are in these versions.
pub(super) fn check_versions(
    state: &State,
    namespace: NamespaceId,
    versions: &[(ConfigKey, u32)],
) -> Result<(), Rejection> {
    let found = find_namespace(state, namespace)?;
    at_most("keys in one comparison", versions.len() as u64, limits::CONFIG_KEYS_PER_WRITE_MAX as u64)?;
    let others = versions.iter().filter_map(|(key, wanted)| version_mismatch(found, key, *wanted));
    let mismatches: Vec<Mismatch> = others.collect();
    if mismatches.is_empty() { Ok(()) } else { Err(ConfigRefusal::Versions(mismatches).into()) }
}

/// The version of a key, if it differs from the expected one.
fn version_mismatch(found: &Namespace, key: &ConfigKey, wanted: u32) -> Option<Mismatch> {
    let entry = found.entries.get(key);
    let version = entry.map_or(0, |entry| entry.version);
    // Expecting version zero means expecting no value.
    let is_met = wanted == version || wanted == 0 && entry.is_none_or(|entry| entry.value().is_none());
    (!is_met).then(|| Mismatch { key: key.clone(), wanted, found: version })
}

/// Checks that the effective value is the expected one.
fn check_expected(
    state: &State,
    namespace: NamespaceId,
    key: &ConfigKey,
    expect: &Expect,
) -> Result<(), Rejection> {
    let event = state.config.effective(namespace, key).map(|(_, entry)| entry.event);
    let is_met = match (expect, event) {
        (Expect::Event(seen), Some(event)) => seen.contains(&event),
        (Expect::Something, Some(_)) | (Expect::Nothing, None) | (Expect::Version(_), _) => true,
        (Expect::Event(_) | Expect::Something, None) | (Expect::Nothing, Some(_)) => false,
    };
    if is_met { Ok(()) } else { Err(ConfigRefusal::OtherState { what: key.to_string(), event }.into()) }
}

/// A key that is deleted was there, or is inherited.
fn check_exists(state: &State, found: &Namespace, key: &ConfigKey) -> Result<(), Rejection> {
    let inherited = || found.parent.is_some_and(|parent| state.config.exists_for_all_readers(parent, key));
    if found.entries.contains_key(key) || inherited() {
        Ok(())
    } else {
        Err(missing(format!("key {key} of {}", found.path)))
    }
}

fn changes_something(entry: Option<&Entry>, put: &Put) -> bool {
    match (entry.map(|entry| &entry.held), put) {
        (Some(EntryContent::Value(old)), Put::Set(new)) => old != new,
        (Some(EntryContent::Deleted), Put::Delete) | (Some(EntryContent::Inherited) | None, Put::Inherit) => {
            false
        }
        _ => true,
    }
}

/// The edits whose base version is no longer current.
pub(super) fn outdated<'e>(
    found: &Namespace,
    edits: impl Iterator<Item = &'e VersionedEdit>,
) -> Vec<Mismatch> {
    let version = |key| found.entries.get(key).map_or(0, |entry: &Entry| entry.version);
    let stale = edits.filter(|edit| version(&edit.key) != edit.base);
    stale
        .map(|edit| Mismatch { key: edit.key.clone(), wanted: edit.base, found: version(&edit.key) })
        .collect()
}

/// Checks these edits against limits and schemas. Returns the events for other changes that are based on the same keys.
pub(super) fn may_release(
    state: &State,
    namespace: NamespaceId,
    edits: &[&VersionedEdit],
    own: Option<ChangeId>,
) -> Result<Vec<Event>, Rejection> {
    let found = find_namespace(state, namespace)?;
    if let Some(rollout) = &found.rollout {
        let path = found.path.clone();
        let release = rollout.release;
        return Err(ConfigRefusal::GoesOut { path, release }.into());
    }
    fits(state, namespace, found, edits, own)?;
    schema::check(state, namespace, edits)?;
    Ok(reopened(state, namespace, found.release + 1, edits, own))
}

/// Checks that an org has room for this many more bytes.
pub(super) fn has_room(state: &State, found: &Namespace, more: u64) -> Result<(), Rejection> {
    let used = state.config.usage.get(&found.org).map_or(0, |usage| usage.bytes);
    let size = |namespace: &Namespace| namespace.bytes + namespace.schema_bytes();
    let max = CONFIG_ORG_BYTES.bytes();
    check_share(state, (found.org, &found.path), "bytes of values and schemas", (used, more, max), size)
}

/// Checks a limit of an org. Once half is used, the namespaces under one top-level name have a share of it.
pub(super) fn check_share(
    state: &State,
    (org, path): (OrgId, &NamespacePath),
    what: &str,
    (used, more, max): (u64, u64, u64),
    size: impl Fn(&Namespace) -> u64,
) -> Result<(), Rejection> {
    at_most(format!("{what} of an org"), used + more, max)?;
    if more == 0 || used + more <= max / 2 {
        return Ok(());
    }
    let top = |path: &NamespacePath| path.as_str().split('/').next().unwrap_or_default().to_owned();
    let own = top(path);
    let all = state.config.paths.iter().filter(|((of, path), _)| *of == org && top(path) == own);
    let held: u64 = all.filter_map(|(_, id)| state.config.namespaces.get(id)).map(|found| size(found)).sum();
    at_most(format!("{what} under {own}"), held + more, share(held, max.saturating_sub(used)))
}

/// Whether a namespace and its org have room for these edits.
fn fits(
    state: &State,
    namespace: NamespaceId,
    found: &Namespace,
    edits: &[&VersionedEdit],
    own: Option<ChangeId>,
) -> Result<(), Rejection> {
    let policy = state.config.policy(namespace);
    let mut values = found.values;
    let mut bytes = found.bytes;
    let mut keys = found.entries.len();
    for edit in edits {
        let entry = found.entries.get(&edit.key);
        keys += usize::from(entry.is_none());
        if let Some(old) = entry.and_then(Entry::value) {
            values -= 1;
            bytes -= old.size();
        }
        if let Put::Set(value) = &edit.put {
            values += 1;
            bytes += value.size();
        }
    }
    // A reduction is always allowed, even above the limit.
    if values > found.values {
        at_most(format!("values of {}", found.path), u64::from(values), u64::from(policy.entries))?;
    }
    at_most(
        format!("current and deleted keys of {}", found.path),
        keys as u64,
        limits::CONFIG_LIFETIME_KEYS_MAX as u64,
    )?;
    if bytes > found.bytes {
        at_most(format!("bytes of values of {}", found.path), bytes, policy.bytes)?;
        let proposed = own.and_then(|id| state.config.changes.get(&id)).map_or(0, |change| change.bytes);
        has_room(state, found, (bytes - found.bytes).saturating_sub(proposed))?;
    }
    Ok(())
}

/// Voids the approvals of changes under review that are based on the same keys.
pub(super) fn reopened(
    state: &State,
    namespace: NamespaceId,
    release: u32,
    edits: &[&VersionedEdit],
    own: Option<ChangeId>,
) -> Vec<Event> {
    let touching = |key| state.config.touching(namespace, key).filter(|id| Some(*id) != own);
    let ids: BTreeSet<ChangeId> = edits.iter().flat_map(|edit| touching(&edit.key)).collect();
    let reviewed =
        |id: &ChangeId| state.config.changes.get(id).is_some_and(|change| change.stage.is_reviewed());
    let reopen = |change: ChangeId| {
        let proposed = state.config.changes.get(&change).map(|change| &change.edits);
        let moved = edits.iter().filter(|edit| proposed.is_some_and(|all| all.contains_key(&edit.key)));
        let keys = moved.map(|edit| edit.key.clone()).collect();
        event(ConfigEvent::Reopened { change, namespace, release, keys })
    };
    ids.into_iter().filter(reviewed).map(reopen).collect()
}
