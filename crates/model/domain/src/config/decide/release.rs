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

/// Writes values atomically as a new release, in a namespace that requires no review.
pub(super) fn write(
    state: &State,
    namespace: NamespaceId,
    write: DirectWrite<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let DirectWrite { edits, note, stages } = write;
    let record = find_namespace(state, namespace)?;
    check_length("a note", note, limits::CONFIG_COMMENT_BYTES)?;

    let policy = state.config.policy(namespace);
    require_writer(state, &policy, namespace, "write values", context)?;
    let allows_direct_writes = policy.direct;
    if !allows_direct_writes {
        return Err(ConfigRefusal::ReviewOnly { path: record.path.clone() }.into());
    }

    let mut edits = prepare_edits(state, namespace, record, edits)?;
    edits.retain(|edit| changes_something(record.entries.get(&edit.key), &edit.put));
    if edits.is_empty() {
        return Ok(done(Vec::new(), "nothing to change"));
    }

    // `prepare_release` checks the edits. It returns events that reopen the changes under review that touch the same
    // keys. Those changes lose their approvals.
    let borrowed_edits: Vec<&VersionedEdit> = edits.iter().collect();
    let proposing_change = None;
    let reopened_events = prepare_release(state, namespace, &borrowed_edits, proposing_change)?;

    let by = author_of(state, context.actor);
    let stages = stages.unwrap_or(&policy.stages);
    let rollout_started = rollout_event(record, namespace, by, stages);
    if rollout_started.is_some() {
        // During a rollout the old values are kept too, so the org needs room for the full size of the new ones.
        check_org_room(state, record, edits.iter().map(VersionedEdit::size).sum())?;
    }

    let release = record.release + 1;
    let action = match &edits[..] {
        [VersionedEdit { key, base, put: Put::Set(_) }] => format!("set {key} to version {}", base + 1),
        [VersionedEdit { key, .. }] => format!("deleted {key}"),
        several => format!("wrote {} keys", several.len()),
    };
    let summary = format!("{action}: release {release} of {}", record.path);

    let mut events = Vec::from_iter(rollout_started);
    events.push(event(ConfigEvent::Written { namespace, by, release, edits, note: note.clone() }));
    events.extend(reopened_events);
    Ok(done(events, summary))
}

/// Checks each edit, and pairs it with the current version of its key.
pub(super) fn prepare_edits(
    state: &State,
    namespace: NamespaceId,
    record: &Namespace,
    edits: &[Edit],
) -> Result<Vec<VersionedEdit>, Rejection> {
    at_most("keys of one change", edits.len() as u64, limits::CONFIG_KEYS_PER_WRITE_MAX as u64)?;

    let mut seen_keys = BTreeSet::new();
    let mut mismatches = Vec::new();
    let mut versioned_edits = Vec::with_capacity(edits.len());
    for Edit { key, put, expect } in edits {
        if !seen_keys.insert(key) {
            return Err(Rejection::Invalid { what: format!("the key {key}"), why: "is given twice" });
        }

        // Wrong versions are collected, so that one error can list them all.
        match expect {
            Some(Expect::Version(version)) => mismatches.extend(version_mismatch(record, key, *version)),
            Some(expect) => check_expected(state, namespace, key, expect)?,
            None => {}
        }
        match put {
            Put::Set(value) => {
                value.check().map_err(|why| ConfigRefusal::InvalidValue { key: key.clone(), why })?
            }
            Put::Delete | Put::Inherit => check_exists(state, record, key)?,
        }

        let base = current_version(record, key);
        versioned_edits.push(VersionedEdit { key: key.clone(), base, put: put.clone() });
    }

    let bytes: u64 = versioned_edits.iter().map(VersionedEdit::size).sum();
    at_most("bytes of the values of one change", bytes, limits::CONFIG_CHANGE_BYTES as u64)?;
    if !mismatches.is_empty() {
        return Err(ConfigRefusal::Versions(mismatches).into());
    }
    Ok(versioned_edits)
}

/// The version of a key in a namespace; zero if it never had one.
fn current_version(namespace: &Namespace, key: &ConfigKey) -> u32 {
    namespace.entries.get(key).map_or(0, |entry| entry.version)
}

/// Keys that are compared and not written are in these versions.
pub(super) fn check_versions(
    state: &State,
    namespace: NamespaceId,
    versions: &[(ConfigKey, u32)],
) -> Result<(), Rejection> {
    let record = find_namespace(state, namespace)?;
    at_most("keys in one comparison", versions.len() as u64, limits::CONFIG_KEYS_PER_WRITE_MAX as u64)?;
    let mismatches: Vec<Mismatch> =
        versions.iter().filter_map(|(key, wanted)| version_mismatch(record, key, *wanted)).collect();
    if mismatches.is_empty() { Ok(()) } else { Err(ConfigRefusal::Versions(mismatches).into()) }
}

/// The version of a key, if it differs from the expected one.
fn version_mismatch(record: &Namespace, key: &ConfigKey, wanted: u32) -> Option<Mismatch> {
    let version = current_version(record, key);
    let has_value = record.entries.get(key).is_some_and(|entry| entry.value().is_some());

    // Expecting version zero means expecting no value.
    if wanted == version || (wanted == 0 && !has_value) {
        return None;
    }
    Some(Mismatch { key: key.clone(), wanted, found: version })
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
fn check_exists(state: &State, record: &Namespace, key: &ConfigKey) -> Result<(), Rejection> {
    if record.entries.contains_key(key)
        || record.parent.is_some_and(|parent| state.config.exists_for_all_readers(parent, key))
    {
        Ok(())
    } else {
        Err(missing(format!("key {key} of {}", record.path)))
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
pub(super) fn outdated_edits<'e>(
    record: &Namespace,
    edits: impl Iterator<Item = &'e VersionedEdit>,
) -> Vec<Mismatch> {
    let mut mismatches = Vec::new();
    for edit in edits {
        let version = current_version(record, &edit.key);
        if version != edit.base {
            mismatches.push(Mismatch { key: edit.key.clone(), wanted: edit.base, found: version });
        }
    }
    mismatches
}

/// Checks these edits against limits and schemas. Returns the events for other changes that are based on the same keys.
pub(super) fn prepare_release(
    state: &State,
    namespace: NamespaceId,
    edits: &[&VersionedEdit],
    own: Option<ChangeId>,
) -> Result<Vec<Event>, Rejection> {
    let record = find_namespace(state, namespace)?;
    if let Some(rollout) = &record.rollout {
        let path = record.path.clone();
        let release = rollout.release;
        return Err(ConfigRefusal::GoesOut { path, release }.into());
    }
    check_limits(state, namespace, record, edits, own)?;
    schema::check(state, namespace, edits)?;

    let keys: Vec<&ConfigKey> = edits.iter().map(|edit| &edit.key).collect();
    Ok(reopen_changes(state, namespace, record.release + 1, &keys, own))
}

/// Checks that an org has room for this many more bytes.
pub(super) fn check_org_room(state: &State, record: &Namespace, more: u64) -> Result<(), Rejection> {
    let used = state.config.usage.get(&record.org).map_or(0, |usage| usage.bytes);
    let usage = OrgUsage { used, more, max: CONFIG_ORG_BYTES.bytes() };
    check_share(state, (record.org, &record.path), "bytes of values and schemas", usage, |namespace| {
        namespace.bytes + namespace.schema_bytes()
    })
}

/// How much an org uses of one limit, and how much a command adds.
pub(super) struct OrgUsage {
    pub(super) used: u64,
    pub(super) more: u64,
    pub(super) max: u64,
}

/// Checks a limit of an org. Once half is used, the namespaces under one top-level name have a share of it.
pub(super) fn check_share(
    state: &State,
    (org, path): (OrgId, &NamespacePath),
    what: &str,
    usage: OrgUsage,
    size: impl Fn(&Namespace) -> u64,
) -> Result<(), Rejection> {
    let OrgUsage { used, more, max } = usage;
    at_most(format!("{what} of an org"), used + more, max)?;
    if more == 0 || used + more <= max / 2 {
        return Ok(());
    }

    let top = top_level_name(path);
    let mut held = 0;
    for ((other_org, other_path), id) in &state.config.paths {
        if *other_org == org
            && top_level_name(other_path) == top
            && let Some(namespace) = state.config.namespaces.get(id)
        {
            held += size(namespace);
        }
    }
    at_most(format!("{what} under {top}"), held + more, share(held, max.saturating_sub(used)))
}

fn top_level_name(path: &NamespacePath) -> &str {
    path.as_str().split('/').next().unwrap_or_default()
}

/// Checks that a namespace and its org have room for these edits. `proposed_in` is `None` for a direct write.
fn check_limits(
    state: &State,
    namespace: NamespaceId,
    record: &Namespace,
    edits: &[&VersionedEdit],
    proposed_in: Option<ChangeId>,
) -> Result<(), Rejection> {
    let policy = state.config.policy(namespace);

    // Count what the namespace would hold after the edits.
    let mut values = record.values;
    let mut bytes = record.bytes;
    let mut keys = record.entries.len();
    for edit in edits {
        let entry = record.entries.get(&edit.key);
        if entry.is_none() {
            keys += 1;
        }
        if let Some(old) = entry.and_then(Entry::value) {
            values -= 1;
            bytes -= old.size();
        }
        if let Put::Set(value) = &edit.put {
            values += 1;
            bytes += value.size();
        }
    }

    // The limits on values and bytes apply only to growth, so that a namespace above its limit can still shrink.
    if values > record.values {
        let values_max = u64::from(policy.entries);
        at_most(format!("values of {}", record.path), u64::from(values), values_max)?;
    }
    at_most(
        format!("current and deleted keys of {}", record.path),
        keys as u64,
        limits::CONFIG_LIFETIME_KEYS_MAX as u64,
    )?;
    if bytes > record.bytes {
        at_most(format!("bytes of values of {}", record.path), bytes, policy.bytes)?;

        // The bytes of a proposed change already count towards the org's limit, so they are not counted again.
        let change = proposed_in.and_then(|id| state.config.changes.get(&id));
        let already_counted = change.map_or(0, |change| change.bytes);
        let growth = bytes - record.bytes;
        check_org_room(state, record, growth.saturating_sub(already_counted))?;
    }
    Ok(())
}

/// Voids the approvals of changes under review that are based on the same keys.
pub(super) fn reopen_changes(
    state: &State,
    namespace: NamespaceId,
    release: u32,
    keys: &[&ConfigKey],
    own: Option<ChangeId>,
) -> Vec<Event> {
    let overlapping: BTreeSet<ChangeId> =
        keys.iter().flat_map(|key| state.config.touching(namespace, key)).collect();

    let mut events = Vec::new();
    for id in overlapping {
        let Some(change) = state.config.changes.get(&id) else { continue };
        if Some(id) == own || !change.stage.is_reviewed() {
            continue;
        }
        let moved_keys =
            keys.iter().copied().filter(|key| change.edits.contains_key(*key)).cloned().collect();
        events.push(event(ConfigEvent::Reopened { change: id, namespace, release, keys: moved_keys }));
    }
    events
}
