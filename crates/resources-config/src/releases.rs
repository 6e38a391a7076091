//! History of a namespace: versions of keys, releases, comparisons and rollbacks.
//!
//! The view knows the versions; values are read from the log, see `holdfast_server_services::config_history`.

use crate::{
    change_to_api::CONFIG_DIFF_ROWS,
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
    view::{self, VersionEffect},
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
use std::{ops::Bound, sync::Arc};

/// The history of a namespace.
fn history(past: &History, id: NamespaceId) -> Result<&Arc<view::NamespaceRow>> {
    let unknown = || {
        if past.is_broken() {
            view_quarantined()
        } else {
            refused(Code::NotVisibleYet, "the namespace is not in the history yet")
        }
    };
    past.namespace(id).ok_or_else(unknown)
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
    let gone = || missing(format_args!("key {key} of {}", namespace_ref.record.path));
    let versions = history(&past, namespace_ref.id)?.keys.get(&key).ok_or_else(gone)?;
    let row = |index: usize| Some(config_to_api::version(&read.state, versions.get(index - 1)?));
    newest_first(versions.len(), &read.query, row)
}

/// `GET …/releases`, newest first.
pub(crate) async fn list(read: Read, namespace_ref: NamespaceRef) -> Result<Page<PublicationRow>> {
    let past = with_history(&read.http, &read.state).await?;
    let releases = &history(&past, namespace_ref.id)?.releases;
    let row = |index: usize| Some(config_to_api::publication(&read.state, releases.get(index - 1)?));
    newest_first(releases.len(), &read.query, row)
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
        let found = match (query.version, query.event) {
            (Some(_), Some(_)) => {
                return Err(refused(Code::InvalidRequest, "specify a version or an event, not both"));
            }
            (Some(version), None) => {
                let versions = history(&past, id)?.keys.get(&key);
                let row = versions.and_then(|all| all.get((version as usize).checked_sub(1)?)).copied();
                let version = row.map(|row| Version { key, from: id, row });
                past.read(version.into_iter().collect()).map(|mut found| found.pop())
            }
            (None, event) => {
                let event = event.unwrap_or_else(|| past.last_event());
                check_view(&past, event)?;
                let side = ClientStages::then(&past, id, event, query.client.as_ref().map(ClientId::as_str));
                past.for_client(id, event, &side).value(&key)
            }
        };
        let path = |of| past.namespace(of).map(|found| found.path.clone());
        Ok(found.map_err(unreadable)?.and_then(|found| Some((path(found.from)?, found.entry))))
    })
    .await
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
        let (event, release) = match (query.release, query.event) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => {
                return Err(refused(Code::InvalidRequest, "specify a release or an event, not both"));
            }
            (None, Some(event)) => {
                check_view(&past, event)?;
                (event, None)
            }
            (Some(release), None) => {
                let history = history(&past, id)?;
                let unknown = |none| if past.is_broken() { view_quarantined() } else { none };
                let published = release_index(history, release)
                    .map_err(unknown)?
                    .and_then(|index| history.releases.get(index));
                (published.map_or(history.created.event, |row| row.published.event), Some(release))
            }
        };
        if event < history(&past, id)?.created.event {
            return Err(missing(format_args!("namespace {} at event {event}", namespace_ref.record.path)));
        }
        let side = ClientStages::then(&past, id, event, client);
        // A named release is included, even if it was not available to the client.
        let side = release.into_iter().fold(side, |side, release| side.with(id, release));
        Ok(Some(Self { past, id, event, side }))
    }

    fn seen(&self) -> HistoricView<'_> {
        self.past.for_client(self.id, self.event, &self.side)
    }

    pub(crate) async fn page(self, query: ValuesQuery) -> Result<Page<ValueRow>> {
        blocking(move || {
            let wanted = ValueFilter::of(&query)?;
            let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
            let seen = self.seen();
            let read = seen.values(wanted.prefix, wanted.after.as_ref(), limit);
            let (values, more) = read.map_err(unreadable)?;
            let next = values.last().filter(|_| more).map(|last| last.key.to_string());
            let row = |found: &VersionedValue| {
                let shadows = seen.shadowed(&found.key).and_then(|id| self.past.namespace(id));
                let shadows = shadows.map(|hidden| hidden.path.clone());
                Some(ValueRow { shadows, ..self.past.row(found)? })
            };
            let chosen = values.iter().filter(|found| is_wanted(&wanted, found));
            Ok(Page { rows: chosen.filter_map(row).collect(), next })
        })
        .await
    }

    /// All matching values as one document.
    pub(crate) async fn document(self, query: ValuesQuery, format: Format) -> Result<String> {
        blocking(move || {
            let wanted = ValueFilter::of(&query)?;
            let seen = self.seen();
            let mut found = Vec::<VersionedValue>::new();
            let mut bytes = 0;
            let mut more = true;
            let mut after: Option<ConfigKey> = None;
            while more {
                let read = seen.values(wanted.prefix, after.as_ref(), limits::PAGE_ROWS);
                let (values, has_more) = read.map_err(unreadable)?;
                more = has_more;
                after = values.last().map(|last| last.key.clone());
                for one in values.into_iter().filter(|one| is_wanted(&wanted, one)) {
                    bytes += one.entry.value().map_or(0, |value| value.size());
                    found.push(one);
                }
                if bytes > CONFIG_DOCUMENT_BYTES {
                    return Err(document_too_large());
                }
            }
            let values = found.iter().filter_map(|one| Some((&one.key, one.entry.value()?.as_ref())));
            documents::document(format, &values.collect::<Vec<(&ConfigKey, &Value)>>())
                .map_err(documents::not_acceptable)
        })
        .await
    }
}

fn is_wanted(wanted: &ValueFilter<'_>, found: &VersionedValue) -> bool {
    found.entry.value().is_some_and(|value| wanted.matches(&found.key, value))
}

/// The index of a release; none for release 0, which is empty.
fn release_index(history: &view::NamespaceRow, release: u32) -> Result<Option<usize>> {
    if release as usize <= history.releases.len() {
        Ok((release as usize).checked_sub(1))
    } else {
        Err(missing(format_args!("release {release} of {}", history.path)))
    }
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
    both: [Option<view::VersionRow>; 2],
}

/// `GET …/compare`: only the namespace's own values, without inherited ones.
pub(crate) async fn compare(
    read: Read<CompareQuery>,
    namespace_ref: NamespaceRef,
) -> Result<Page<ComparedRow>> {
    let past = with_history(&read.http, &read.state).await?;
    let id = namespace_ref.id;
    let query = read.query;
    let own = history(&past, id)?;
    let to = query.to.unwrap_or(own.releases.len() as u32);
    let from = query.from.unwrap_or_else(|| to.saturating_sub(1));
    release_index(own, from)?;
    release_index(own, to)?;
    let after = query.cursor.as_ref().map(|cursor| cursor.parse().map_err(|_| no_cursor(cursor)));
    let (found, next) = differing(own, [from, to], after.transpose()?.as_ref());
    Ok(Page { rows: blocking(move || compared(&past, id, found)).await?, next })
}

/// The keys with different versions in two releases, up to one page, and the last key if there are more.
fn differing(
    own: &view::NamespaceRow,
    releases: [u32; 2],
    after: Option<&ConfigKey>,
) -> (Vec<KeyVersions>, Option<String>) {
    let mut found = Vec::<KeyVersions>::new();
    let mut bytes = 0;
    for key in keys_after(own, after) {
        let both = releases.map(|release| own.version_at(key, release).copied());
        if both[0].map(|row| row.version) == both[1].map(|row| row.version) {
            continue;
        }
        if found.len() >= CONFIG_DIFF_ROWS || bytes >= CONFIG_PAGE_BYTES {
            let next = found.last().map(|last| last.key.to_string());
            return (found, next);
        }
        bytes += both.iter().flatten().map(size).sum::<u64>();
        found.push(KeyVersions { key: key.clone(), both });
    }
    (found, None)
}

fn compared(past: &History, id: NamespaceId, found: Vec<KeyVersions>) -> Result<Vec<ComparedRow>> {
    let versions = found.iter().flat_map(|KeyVersions { key, both }| {
        both.iter().flatten().map(|row| Version { key: key.clone(), from: id, row: *row })
    });
    let mut read = past.read(versions.collect()).map_err(unreadable)?.into_iter();
    let row = |KeyVersions { key, both }| {
        let [before, after] = both.map(|row| row.and_then(|_| read.next()));
        let value = |of: &Option<VersionedValue>| of.as_ref().and_then(|of| of.entry.value()).cloned();
        let shown = |of: Option<VersionedValue>| past.row(&of?);
        // Another version may have the same value.
        (value(&before) != value(&after)).then(|| ComparedRow {
            key,
            before: shown(before),
            after: shown(after),
        })
    };
    Ok(found.into_iter().filter_map(row).collect())
}

fn size(version: &view::VersionRow) -> u64 {
    match version.became {
        VersionEffect::Set { bytes, .. } => bytes.into(),
        VersionEffect::Deleted | VersionEffect::Inherited => 0,
    }
}

/// `POST …/rollback`
pub(crate) async fn rollback(
    write: Write<ConfigRollbackRequest>,
    namespace_ref: NamespaceRef,
) -> Result<ConfigCommand> {
    let ConfigRollbackRequest { release, note, in_steps, stages } = write.body;
    let stages = rollouts::check_stages(stages)?;
    if in_steps && !stages.is_empty() {
        return Err(no_stages(
            "steps and stages cannot be combined: only the first release would be rolled out",
        ));
    }
    unconditional(&write.precondition, "GET …/compare shows what would change")?;
    let past = with_history(&write.http, &write.state).await?;
    let namespace = namespace_ref.id;
    let record = namespace_ref.record;
    let (edits, more) = blocking(move || rollback_edits(&past, namespace, &record, release)).await?;
    if more && !in_steps {
        return Err(too_many_changes(release));
    }
    let note = if note.is_empty() { format!("back to release {release}") } else { note };
    let note = Arc::from(if more { format!("{note} (partial)") } else { note });
    // Where changes are reviewed, a rollback needs a review too. Otherwise it takes effect at once unless stages are
    // given; steps cannot be staged, since the next one would have to wait.
    match write.state.config.policy(namespace).direct {
        true => Ok(ConfigCommand::WriteInStages { namespace, edits, note, stages }),
        false if !stages.is_empty() => {
            Err(no_stages("this namespace requires reviews: set the stages when you publish the draft"))
        }
        false if edits.is_empty() => {
            let detail = format!("no differences from release {release}: there is nothing to review");
            Err(refused(Code::Conflict, detail))
        }
        false => Ok(ConfigCommand::Draft { namespace, title: note, edits }),
    }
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

/// The edits that restore a release, in order of keys and up to the size of one write, and whether there are more.
/// Each expects the current version, so that concurrent writes are not lost. Blocks.
fn rollback_edits(
    past: &History,
    id: NamespaceId,
    now: &Namespace,
    release: u32,
) -> Result<(Vec<Edit>, bool)> {
    let own = history(past, id)?;
    release_index(own, release)?;
    let then = |key: &ConfigKey| own.version_at(key, release).copied();
    let moved = now.entries.iter().filter_map(|(key, entry)| {
        let then = then(key);
        let is_moved =
            then.map_or(entry.held != EntryContent::Inherited, |then| then.version != entry.version);
        is_moved.then_some((key, entry, then))
    });
    let mut moved = moved.peekable();
    let mut edits = Vec::new();
    let mut bytes = 0;
    while moved.peek().is_some() {
        // Deleted and rewritten values may be equal, so more may be read than written.
        let mut read = 0;
        let some: Vec<_> = std::iter::from_fn(|| {
            let next = moved.next_if(|_| read < limits::CONFIG_CHANGE_BYTES as u64)?;
            read += next.2.as_ref().map_or(0, size);
            Some(next)
        })
        .take(limits::CONFIG_KEYS_PER_WRITE_MAX)
        .collect();
        let versions = some
            .iter()
            .filter_map(|(key, _, then)| Some(Version { key: (*key).clone(), from: id, row: (*then)? }));
        let mut older = past.read(versions.collect()).map_err(unreadable)?.into_iter();
        for (key, entry, then) in some {
            let old_value =
                then.and_then(|_| older.next()).map_or(EntryContent::Inherited, |found| found.entry.held);
            if old_value == entry.held {
                continue;
            }
            let put = match old_value {
                EntryContent::Value(value) => Put::Set(value),
                EntryContent::Deleted => Put::Delete,
                EntryContent::Inherited => Put::Inherit,
            };
            let expect = Some(Expect::Version(entry.version));
            bytes += if let Put::Set(value) = &put { value.size() } else { 0 };
            if edits.len() == limits::CONFIG_KEYS_PER_WRITE_MAX || bytes > limits::CONFIG_CHANGE_BYTES as u64
            {
                return Ok((edits, true));
            }
            edits.push(Edit { key: key.clone(), put, expect });
        }
    }
    Ok((edits, false))
}
