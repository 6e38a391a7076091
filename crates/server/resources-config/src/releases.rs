//! History of a namespace: versions of keys, releases, comparisons and rollbacks.
//!
//! The view knows the versions; values are read from the log, see `holdfast_server_services::config_history`.

use crate::{
    change_to_api::{CONFIG_DIFF_ROWS, value_bytes},
    documents::{self, CONFIG_DOCUMENT_BYTES, document_too_large},
    namespace_requests::{NamespaceRef, key, newest_first, no_cursor, unconditional, with_history},
    rollouts,
    value_filter::ValueFilter,
    watch::view_quarantined,
};
use holdfast_api::{
    Code, CompareQuery, ComparedRow, ConfigRollbackRequest, Page, Problem, PublicationRow, ValueQuery,
    ValueRow, ValuesQuery, VersionRow,
};
use holdfast_domain::{
    config::{ConfigCommand, Edit, Expect, Put, Value},
    state::{Entry, EntryContent, Namespace},
    view,
};
use holdfast_formats::Format;
use holdfast_server_http::{ApiError, Http, Read, Result, Write, missing, refused};
use holdfast_server_services::{
    config_history::{
        CONFIG_PAGE_BYTES, ClientStages, HistoricView, History, HistoryError, Version, VersionedValue,
    },
    config_to_api,
};
use holdfast_types::{ClientId, ConfigKey, EventId, NamespaceId, NamespacePath, limits};
use std::{iter::Peekable, ops::Bound, sync::Arc};

/// The history of a namespace.
fn history_of(past: &History, id: NamespaceId) -> Result<&Arc<view::NamespaceRow>> {
    match past.namespace(id) {
        Some(history) => Ok(history),
        None if past.is_broken() => Err(view_quarantined()),
        None => Err(refused(Code::NotVisibleYet, "the namespace is not in the history yet")),
    }
}

/// Fails if the view is quarantined before an event: older data would be shown as current.
fn check_view(past: &History, event: EventId) -> Result<()> {
    if past.is_broken() && event > past.last_event() { Err(view_quarantined()) } else { Ok(()) }
}

/// Reads from the log in a blocking task.
async fn blocking<T: Send + 'static>(read: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(read).await.expect("reading the log does not panic")
}

fn unreadable(why: HistoryError) -> ApiError {
    tracing::error!(%why, "cannot read an older value");
    refused(Code::Internal, format!("cannot read an older value from the log: {why}"))
}

/// `GET …/values/{key}/history`, newest first.
pub(crate) async fn versions(read: Read, namespace_ref: NamespaceRef) -> Result<Page<VersionRow>> {
    let key = key(&read.path["key"])?;
    let past = with_history(&read.http, &read.state).await?;
    let Some(versions) = history_of(&past, namespace_ref.id)?.keys.get(&key) else {
        return Err(missing(format_args!("key {key} of {}", namespace_ref.record.path)));
    };
    newest_first(versions.len(), &read.query, |number| {
        versions.get(number - 1).map(|version| config_to_api::version(&read.state, version))
    })
}

/// `GET …/releases`, newest first.
pub(crate) async fn list(read: Read, namespace_ref: NamespaceRef) -> Result<Page<PublicationRow>> {
    let past = with_history(&read.http, &read.state).await?;
    let releases = &history_of(&past, namespace_ref.id)?.releases;
    newest_first(releases.len(), &read.query, |number| {
        releases.get(number - 1).map(|release| config_to_api::publication(&read.state, release))
    })
}

/// An earlier value of a key and its namespace: by version of the namespace's own key, or the effective one at an
/// event.
pub(crate) async fn value(
    http: &Http,
    id: NamespaceId,
    key: &ConfigKey,
    query: &ValueQuery,
) -> Result<Option<(NamespacePath, Entry)>> {
    let past = History::of(&http.core);
    let key = key.clone();
    let query = query.clone();
    blocking(move || {
        let Some(value) = read_value(&past, id, key, &query)? else { return Ok(None) };
        let Some(owner) = past.namespace(value.from) else { return Ok(None) };
        Ok(Some((owner.path.clone(), value.entry)))
    })
    .await
}

fn read_value(
    past: &History,
    id: NamespaceId,
    key: ConfigKey,
    query: &ValueQuery,
) -> Result<Option<VersionedValue>> {
    match (query.version, query.event) {
        (Some(_), Some(_)) => Err(refused(Code::InvalidRequest, "specify a version or an event, not both")),
        (Some(version), None) => {
            // Versions are numbered from 1 without gaps.
            let versions = history_of(past, id)?.keys.get(&key);
            let row = versions.and_then(|versions| versions.get((version as usize).checked_sub(1)?)).copied();
            let wanted = Vec::from_iter(row.map(|row| Version { key, from: id, row }));
            Ok(past.read(wanted).map_err(unreadable)?.pop())
        }
        (None, event) => {
            let event = event.unwrap_or_else(|| past.last_event());
            check_view(past, event)?;
            let side = ClientStages::then(past, id, event, query.client.as_ref().map(ClientId::as_str));
            past.for_client(id, event, &side).value(&key).map_err(unreadable)
        }
    }
}

/// A namespace at an event or release, including inherited values.
pub(crate) struct PastValues {
    past: History,
    id: NamespaceId,
    event: EventId,
    side: ClientStages,
}

impl PastValues {
    /// The earlier values that a query asks for; none if it is about current ones.
    pub(crate) fn of(http: &Http, namespace_ref: &NamespaceRef, query: &ValuesQuery) -> Result<Option<Self>> {
        let past = History::of(&http.core);
        let id = namespace_ref.id;
        let client = query.client.as_ref().map(ClientId::as_str);
        let event = match (query.release, query.event) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => {
                return Err(refused(Code::InvalidRequest, "specify a release or an event, not both"));
            }
            (None, Some(event)) => {
                check_view(&past, event)?;
                event
            }
            (Some(release), None) => event_of_release(&past, id, release)?,
        };
        if event < history_of(&past, id)?.created.event {
            return Err(missing(format_args!("namespace {} at event {event}", namespace_ref.record.path)));
        }

        // A named release is included, even if it was not available to the client.
        let mut side = ClientStages::then(&past, id, event, client);
        if let Some(release) = query.release {
            side = side.with(id, release);
        }
        Ok(Some(Self { past, id, event, side }))
    }

    fn seen(&self) -> HistoricView<'_> {
        self.past.for_client(self.id, self.event, &self.side)
    }

    pub(crate) async fn page(self, query: ValuesQuery) -> Result<Page<ValueRow>> {
        blocking(move || {
            let wanted = ValueFilter::of(&query)?;
            let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
            let view = self.seen();
            let (values, has_more) =
                view.values(wanted.prefix, wanted.after.as_ref(), limit).map_err(unreadable)?;

            let mut rows = Vec::new();
            for value in values.iter().filter(|value| is_wanted(&wanted, value)) {
                let Some(row) = self.past.row(value) else { continue };
                let shadowed = view.shadowed(&value.key).and_then(|id| self.past.namespace(id));
                rows.push(ValueRow { shadows: shadowed.map(|namespace| namespace.path.clone()), ..row });
            }

            let next = if has_more { values.last().map(|last| last.key.to_string()) } else { None };
            Ok(Page { rows, next })
        })
        .await
    }

    /// All matching values as one document.
    pub(crate) async fn document(self, query: ValuesQuery, format: Format) -> Result<String> {
        blocking(move || {
            let versions = self.read_all(&ValueFilter::of(&query)?)?;
            let values: Vec<(&ConfigKey, &Value)> = versions
                .iter()
                .filter_map(|version| Some((&version.key, version.entry.value()?.as_ref())))
                .collect();
            documents::document(format, &values).map_err(documents::not_acceptable)
        })
        .await
    }

    /// Reads all matching values from the log, page by page. Fails if they are too large for one document.
    fn read_all(&self, wanted: &ValueFilter<'_>) -> Result<Vec<VersionedValue>> {
        let view = self.seen();
        let mut matching = Vec::new();
        let mut bytes = 0;
        let mut after: Option<ConfigKey> = None;
        loop {
            let (page, has_more) =
                view.values(wanted.prefix, after.as_ref(), limits::PAGE_ROWS).map_err(unreadable)?;
            after = page.last().map(|last| last.key.clone());
            for version in page.into_iter().filter(|version| is_wanted(wanted, version)) {
                bytes += version.entry.value().map_or(0, |value| value.size());
                matching.push(version);
            }

            if bytes > CONFIG_DOCUMENT_BYTES {
                return Err(document_too_large());
            }
            if !has_more {
                return Ok(matching);
            }
        }
    }
}

fn is_wanted(wanted: &ValueFilter<'_>, version: &VersionedValue) -> bool {
    version.entry.value().is_some_and(|value| wanted.matches(&version.key, value))
}

/// The event that published a release. For release 0 it is the one that created the namespace.
fn event_of_release(past: &History, id: NamespaceId, release: u32) -> Result<EventId> {
    let history = history_of(past, id)?;
    let index = match release_index(history, release) {
        Ok(index) => index,
        // A quarantined view may lack a release that exists.
        Err(_) if past.is_broken() => return Err(view_quarantined()),
        Err(error) => return Err(error),
    };
    let published = index.and_then(|index| history.releases.get(index));
    Ok(published.map_or(history.created.event, |row| row.published.event))
}

/// The index of a release; none for release 0, which is empty.
fn release_index(history: &view::NamespaceRow, release: u32) -> Result<Option<usize>> {
    if release as usize <= history.releases.len() {
        Ok((release as usize).checked_sub(1))
    } else {
        Err(missing(format_args!("release {release} of {}", history.path)))
    }
}

fn check_release_exists(history: &view::NamespaceRow, release: u32) -> Result<()> {
    release_index(history, release).map(drop)
}

/// All keys that the namespace ever had, after `after`.
fn keys_after<'h>(
    history: &'h view::NamespaceRow,
    after: Option<&'h ConfigKey>,
) -> impl Iterator<Item = &'h ConfigKey> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    history.keys.range::<_, ConfigKey>((from, Bound::Unbounded)).map(|(key, _)| key)
}

/// A key with its version in each of two releases.
struct KeyVersions {
    key: ConfigKey,
    before: Option<view::VersionRow>,
    after: Option<view::VersionRow>,
}

/// `GET …/compare`: only the namespace's own values, without inherited ones.
pub(crate) async fn compare(
    read: Read<CompareQuery>,
    namespace_ref: NamespaceRef,
) -> Result<Page<ComparedRow>> {
    let past = with_history(&read.http, &read.state).await?;
    let id = namespace_ref.id;
    let query = read.query;

    let own = history_of(&past, id)?;
    let to = query.to.unwrap_or(own.releases.len() as u32);
    let from = query.from.unwrap_or_else(|| to.saturating_sub(1));
    check_release_exists(own, from)?;
    check_release_exists(own, to)?;

    let cursor = query.cursor.as_ref().map(|text| text.parse().map_err(|_| no_cursor(text))).transpose()?;
    let (keys, next) = differing(own, from, to, cursor.as_ref());
    let rows = blocking(move || compared(&past, id, keys)).await?;
    Ok(Page { rows, next })
}

/// The keys with different versions in two releases, up to one page, and the last key if there are more.
fn differing(
    own: &view::NamespaceRow,
    from: u32,
    to: u32,
    cursor: Option<&ConfigKey>,
) -> (Vec<KeyVersions>, Option<String>) {
    let mut keys = Vec::<KeyVersions>::new();
    let mut bytes = 0;
    for key in keys_after(own, cursor) {
        let before = own.version_at(key, from).copied();
        let after = own.version_at(key, to).copied();
        if before.map(|row| row.version) == after.map(|row| row.version) {
            continue;
        }

        if keys.len() >= CONFIG_DIFF_ROWS || bytes >= CONFIG_PAGE_BYTES {
            let next = keys.last().map(|last| last.key.to_string());
            return (keys, next);
        }
        bytes += size(before) + size(after);
        keys.push(KeyVersions { key: key.clone(), before, after });
    }
    (keys, None)
}

/// Reads both versions of each key from the log, and makes a row for each key whose values differ.
fn compared(past: &History, id: NamespaceId, keys: Vec<KeyVersions>) -> Result<Vec<ComparedRow>> {
    let mut versions = Vec::new();
    for KeyVersions { key, before, after } in &keys {
        versions.extend(before.map(|row| Version { key: key.clone(), from: id, row }));
        versions.extend(after.map(|row| Version { key: key.clone(), from: id, row }));
    }

    // The values come in the order in which they were requested.
    let mut values = past.read(versions).map_err(unreadable)?.into_iter();
    let mut rows = Vec::new();
    for KeyVersions { key, before, after } in keys {
        let old = if before.is_some() { values.next() } else { None };
        let new = if after.is_some() { values.next() } else { None };

        // Another version may have the same value.
        let old_value = old.as_ref().and_then(|version| version.entry.value());
        let new_value = new.as_ref().and_then(|version| version.entry.value());
        if old_value != new_value {
            rows.push(ComparedRow {
                key,
                before: old.and_then(|version| past.row(&version)),
                after: new.and_then(|version| past.row(&version)),
            });
        }
    }
    Ok(rows)
}

fn size(version: Option<view::VersionRow>) -> u64 {
    version.map_or(0, |version| value_bytes(version.became))
}

/// `POST …/rollback`: writes the values of an earlier release again. A namespace that requires review gets a draft.
pub(crate) async fn rollback(
    write: Write<ConfigRollbackRequest>,
    namespace_ref: NamespaceRef,
) -> Result<ConfigCommand> {
    let ConfigRollbackRequest { release, note, in_steps, stages } = write.body;

    // `in_steps` splits a large rollback into several releases. `stages` rolls one release out to more and more
    // clients. The two cannot be combined, because a release must wait for the rollout of the previous one.
    let stages = rollouts::check_stages(stages)?;
    if in_steps && !stages.is_empty() {
        return Err(no_stages(
            "steps and stages cannot be combined: only the first release would be rolled out",
        ));
    }
    unconditional(&write.precondition, "GET …/compare shows what would change")?;

    let past = with_history(&write.http, &write.state).await?;
    let NamespaceRef { id: namespace, record, .. } = namespace_ref;
    let RollbackEdits { edits, is_partial } =
        blocking(move || rollback_edits(&past, namespace, &record, release)).await?;
    if is_partial && !in_steps {
        return Err(too_many_changes(release));
    }

    let mut note = if note.is_empty() { format!("back to release {release}") } else { note };
    if is_partial {
        note.push_str(" (partial)");
    }
    let allows_direct_writes = write.state.config.policy(namespace).direct;
    if allows_direct_writes {
        return Ok(ConfigCommand::WriteInStages { namespace, edits, note: note.into(), stages });
    }

    // Where changes are reviewed, a rollback needs a review too.
    if !stages.is_empty() {
        return Err(no_stages("this namespace requires reviews: set the stages when you publish the draft"));
    }
    if edits.is_empty() {
        let detail = format!("no differences from release {release}: there is nothing to review");
        return Err(refused(Code::Conflict, detail));
    }
    Ok(ConfigCommand::Draft { namespace, title: note.into(), edits })
}

fn no_stages(why: &str) -> ApiError {
    Problem::new(Code::InvalidRequest, why).with_path("stages").into()
}

fn too_many_changes(release: u32) -> ApiError {
    let keys = limits::CONFIG_KEYS_PER_WRITE_MAX;
    let bytes = limits::CONFIG_CHANGE_BYTES >> 20;
    let detail = format!(
        "too many differences from release {release} for one write (maximum {keys} keys or {bytes} MiB)"
    );
    let hint = "pass --in-steps (`in_steps` over HTTP) to roll back in several releases";
    Problem::new(Code::TooMany, detail).with_hint(hint).into()
}

/// The edits of one rollback, in the order of their keys.
struct RollbackEdits {
    edits: Vec<Edit>,
    /// More edits are needed than fit into one write.
    is_partial: bool,
}

/// A key that was written after the release to which a rollback goes.
struct RewrittenKey<'a> {
    key: &'a ConfigKey,
    current: &'a Entry,
    /// Its version in that release; none if it had none yet.
    old_version: Option<view::VersionRow>,
}

/// Builds the edits that restore an earlier release, as many as fit in one write.
///
/// Each edit expects the current version of its key, so that concurrent writes are not lost. This function blocks,
/// because it reads old values from the log.
fn rollback_edits(
    past: &History,
    id: NamespaceId,
    namespace: &Namespace,
    release: u32,
) -> Result<RollbackEdits> {
    let namespace_history = history_of(past, id)?;
    check_release_exists(namespace_history, release)?;

    // Find the keys that were written since that release.
    let rewritten = namespace.entries.iter().filter_map(|(key, current)| {
        let old_version = namespace_history.version_at(key, release).copied();
        let is_rewritten = match old_version {
            Some(old) => old.version != current.version,
            None => current.held != EntryContent::Inherited,
        };
        is_rewritten.then_some(RewrittenKey { key, current, old_version })
    });
    let mut rewritten = rewritten.peekable();

    // Read the old values in batches, until the write is full or no key is left. A key that holds its old value again
    // needs no edit.
    let mut edits = Vec::new();
    let mut bytes = 0;
    while rewritten.peek().is_some() {
        let batch = next_batch(&mut rewritten);
        let old_contents = read_old_contents(past, id, &batch)?;

        for (RewrittenKey { key, current, .. }, old_content) in batch.into_iter().zip(old_contents) {
            if old_content == current.held {
                continue;
            }
            let put = match old_content {
                EntryContent::Value(value) => {
                    bytes += value.size();
                    Put::Set(value)
                }
                EntryContent::Deleted => Put::Delete,
                EntryContent::Inherited => Put::Inherit,
            };

            let is_full = edits.len() == limits::CONFIG_KEYS_PER_WRITE_MAX
                || bytes > limits::CONFIG_CHANGE_BYTES as u64;
            if is_full {
                return Ok(RollbackEdits { edits, is_partial: true });
            }
            edits.push(Edit { key: key.clone(), put, expect: Some(Expect::Version(current.version)) });
        }
    }
    Ok(RollbackEdits { edits, is_partial: false })
}

/// Takes as many keys as one write could hold, by their number and by the size of their old values.
fn next_batch<'a>(keys: &mut Peekable<impl Iterator<Item = RewrittenKey<'a>>>) -> Vec<RewrittenKey<'a>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < limits::CONFIG_KEYS_PER_WRITE_MAX && bytes < limits::CONFIG_CHANGE_BYTES as u64 {
        let Some(key) = keys.next() else { break };
        bytes += size(key.old_version);
        batch.push(key);
    }
    batch
}

/// Reads what each key held in the old release. A key that had no version there was inherited.
fn read_old_contents(
    past: &History,
    id: NamespaceId,
    keys: &[RewrittenKey<'_>],
) -> Result<Vec<EntryContent>> {
    let mut versions = Vec::new();
    for RewrittenKey { key, old_version, .. } in keys {
        versions.extend(old_version.map(|row| Version { key: (*key).clone(), from: id, row }));
    }

    let mut values = past.read(versions).map_err(unreadable)?.into_iter();
    let mut contents = Vec::new();
    for key in keys {
        let value = if key.old_version.is_some() { values.next() } else { None };
        contents.push(value.map_or(EntryContent::Inherited, |value| value.entry.held));
    }
    Ok(contents)
}
