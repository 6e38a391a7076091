//! Values: reading single ones, pages and documents, and writing.

use crate::{
    documents::{self, CONFIG_DOCUMENT_BYTES, Representation, document_too_large, negotiate},
    edits::{convert_edits, invalid_value, with_conditions},
    from_api,
    namespace_requests::{
        NamespaceRef, find_namespace, head_or_later, key, not_modified, with_etag, with_vary,
    },
    releases::{self, PastValues},
    value_filter::ValueFilter,
};
use axum::{
    extract,
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{
    Code, ExplainQuery, LayerEffect, LayerRow, Page, Problem, Receipt, ValueBody, ValueQuery, ValueRow,
    ValueWriteQuery, ValuesQuery, WriteRequest,
};
use holdfast_domain::{
    State,
    config::{ConfigCommand, Edit, Put, Value, control_character},
    state::{Entry, Layer, Reader, ReaderView},
};
use holdfast_formats::{Format, without_line_end};
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, Path, PathParams, Query, RawRequest, Read, Result, Versioned,
    Write, missing, read, write,
};
use holdfast_server_services::{
    config_history::CONFIG_PAGE_BYTES,
    config_to_api::{row, row_of},
};
use holdfast_types::{ClientId, ConfigKey, EventId, NamespaceId, NamespacePath, ValueKind, hex, limits};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// Bytes of values scanned for one page of a search; the next page continues the scan.
const CONFIG_SEARCH_BYTES: u64 = 8 << 20;

/// Representations of the values of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Rows,
    Document(Format),
}

const FORMS: [Representation<Form>; 5] = [
    Representation { form: Form::Rows, name: "rows", media: &["application/json"] },
    Representation {
        form: Form::Document(Format::Json),
        name: "json",
        media: &["application/vnd.holdfast.document+json"],
    },
    Representation {
        form: Form::Document(Format::Yaml),
        name: "yaml",
        media: &["application/yaml", "application/x-yaml", "text/yaml", "text/x-yaml"],
    },
    Representation {
        form: Form::Document(Format::Toml),
        name: "toml",
        media: &["application/toml", "text/x-toml"],
    },
    Representation { form: Form::Document(Format::Env), name: "dotenv", media: &["text/plain"] },
];

/// `GET …/values`: returns the present or earlier values of a namespace, as rows or as one document.
pub(crate) async fn list(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path((org_name, namespace)): Path<(String, String)>,
    Query(query): Query<ValuesQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org_name)?;
    let (form, media) = negotiate(&FORMS, query.format.as_deref(), &headers)?;

    // Earlier values come from the history, which must first catch up with the state.
    let is_past = query.release.is_some() || query.event.is_some();
    let mut at_least = query.at_least;
    if is_past {
        let latest_named_event = query.at_least.max(query.event);
        at_least = head_or_later(&http, latest_named_event);
    }
    let state = read::fresh(&http, at_least).await?;
    let namespace_ref = find_namespace(&state, org, &namespace)?;
    if let Some(past) = PastValues::of(&http, &namespace_ref, &query)? {
        return Ok(match form {
            Form::Rows => with_vary(Versioned::new(state.head, past.page(query).await?)),
            Form::Document(format) => {
                let text = past.document(query, format).await?;
                with_vary(bytes_response(state.head, media, text.into_bytes()))
            }
        });
    }

    let reader = Reader::from(query.client.as_ref().map(ClientId::as_str));
    let view = state.config.seen(namespace_ref.id, reader);
    let tag = tag_of(&view, media);
    if let Some(response) = not_modified(&headers, state.head, &tag) {
        return Ok(response);
    }

    match form {
        Form::Rows => Ok(with_etag(&tag, Versioned::new(state.head, page(&state, &view, &query)?))),
        Form::Document(format) => {
            let text = document(&view, &query, format)?;
            Ok(with_etag(&tag, bytes_response(state.head, media, text.into_bytes())))
        }
    }
}

/// The ETag of the values that a client sees: a hash over the releases and settings of all layers. Each
/// representation has its own.
fn tag_of(seen: &ReaderView<'_>, media: &str) -> String {
    let mut hash = Sha256::new_with_prefix(media);
    for (released, changed) in seen.made() {
        hash.update(released.get().to_be_bytes());
        hash.update(changed.get().to_be_bytes());
    }
    hex::encode(&hash.finalize()[..8])
}

/// A response with these bytes.
fn bytes_response(event: EventId, media: &'static str, bytes: Vec<u8>) -> Response {
    let mut response = Versioned::new(event, ()).into_response();
    let media = if media.starts_with("text/") {
        HeaderValue::from_str(&format!("{media}; charset=utf-8")).expect("a media type")
    } else {
        HeaderValue::from_static(media)
    };
    response.headers_mut().insert(header::CONTENT_TYPE, media);
    // Browsers must not interpret values as pages of this server.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    *response.body_mut() = bytes.into();
    response
}

/// Cost of skipping a key without a value, in searched bytes.
const SKIPPED_KEY_COST_BYTES: u64 = 64;

/// The rows of a page and the cost of finding them.
pub struct PageBuilder {
    limit: usize,
    pub rows: Vec<ValueRow>,
    row_bytes: u64,
    scanned_bytes: u64,
}

impl PageBuilder {
    pub fn up_to(limit: Option<usize>) -> Self {
        let limit = limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
        Self { limit, rows: Vec::new(), row_bytes: 0, scanned_bytes: 0 }
    }

    /// Whether the page ends here: it is full, or enough was searched.
    pub fn is_full(&self) -> bool {
        self.rows.len() >= self.limit
            || self.row_bytes >= CONFIG_PAGE_BYTES
            || self.scanned_bytes >= CONFIG_SEARCH_BYTES
    }

    /// Counts a key, with or without a value.
    pub fn count_scanned(&mut self) {
        self.scanned_bytes += SKIPPED_KEY_COST_BYTES;
    }

    /// Counts a value, and adds its row if it matches.
    pub fn add(
        &mut self,
        wanted: &ValueFilter<'_>,
        key: &ConfigKey,
        value: &Value,
        row: impl FnOnce() -> Option<ValueRow>,
    ) {
        self.scanned_bytes += value.size() + key.as_str().len() as u64;
        if wanted.matches(key, value) {
            self.row_bytes += value.size();
            self.rows.extend(row());
        }
    }
}

/// A page of rows.
fn page(state: &State, seen: &ReaderView<'_>, query: &ValuesQuery) -> Result<Page<ValueRow>> {
    let filter = ValueFilter::of(query)?;
    let mut page = PageBuilder::up_to(query.limit);
    let mut last = None;
    let mut has_more = false;

    seen.effective_after(filter.prefix, filter.after.as_ref(), |key, from, entry| {
        if page.is_full() {
            has_more = true;
            return false;
        }
        last = Some(key);
        let Some(value) = entry.value() else { return true };
        page.add(&filter, key, value, || {
            let shadows = seen.shadowed(key).and_then(|id| state.config.namespaces.get(&id));
            let shadows = shadows.map(|hidden| hidden.path.clone());
            row(state, from, key, entry).map(|row| ValueRow { shadows, ..row })
        });
        true
    });

    let next = if has_more { last.map(ToString::to_string) } else { None };
    Ok(Page { rows: page.rows, next })
}

/// All matching values as one document.
fn document(seen: &ReaderView<'_>, query: &ValuesQuery, format: Format) -> Result<String> {
    let filter = ValueFilter::of(query)?;
    let mut values = Vec::new();
    let mut bytes = 0;
    seen.effective_after(filter.prefix, None, |key, _, entry| {
        if let Some(value) = entry.value().filter(|value| filter.matches(key, value)) {
            bytes += value.size();
            values.push((key, value.as_ref()));
        }
        bytes <= CONFIG_DOCUMENT_BYTES
    });
    if bytes > CONFIG_DOCUMENT_BYTES {
        return Err(document_too_large());
    }
    documents::document(format, &values).map_err(documents::not_acceptable)
}

/// Representations of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueForm {
    Row,
    Raw,
}

/// The media types of a raw value.
const fn media(kind: ValueKind) -> &'static [&'static str] {
    match kind {
        ValueKind::Binary => &["application/octet-stream"],
        ValueKind::Json => &["application/json", "text/plain", "application/octet-stream"],
        _ => &["text/plain", "application/octet-stream"],
    }
}

/// `GET …/values/{key}`: returns the present or an earlier value of a key, as a row or as its bytes.
pub(crate) async fn show(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path((org_name, namespace, name)): Path<(String, String, String)>,
    Query(query): Query<ValueQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org_name)?;

    // An earlier value comes from the history, which must first catch up with the state.
    let is_past = query.version.is_some() || query.event.is_some();
    let mut at_least = query.at_least;
    if is_past {
        let latest_named_event = query.at_least.max(query.event);
        at_least = head_or_later(&http, latest_named_event);
    }
    let state = read::fresh(&http, at_least).await?;
    let namespace_ref = find_namespace(&state, org, &namespace)?;
    let key = key(&name)?;

    let stored = if is_past {
        releases::value(&http, namespace_ref.id, &key, &query).await?
    } else {
        current_value(&state, namespace_ref.id, &key, &query)
    };
    let (from, entry) = stored.ok_or_else(|| no_key(&key, &namespace))?;
    let value = entry.value().ok_or_else(|| no_key(&key, &namespace))?;

    let offers = [
        Representation { form: ValueForm::Row, name: "row", media: &["application/json"] },
        Representation { form: ValueForm::Raw, name: "raw", media: media(value.kind) },
    ];
    let (form, media) = negotiate(&offers, query.format.as_deref(), &headers)?;
    let tag = entry.event.to_string();
    if let Some(response) = not_modified(&headers, state.head, &tag) {
        return Ok(response);
    }

    match form {
        ValueForm::Raw if value.kind == ValueKind::Secret => {
            let problem = Problem::new(Code::Forbidden, format!("{key} is a secret, and is not shown"));
            Err(problem.with_hint(format!("holdfast config get {namespace} {key} --reveal")).into())
        }
        ValueForm::Raw => {
            Ok(with_etag(&tag, bytes_response(state.head, media, value.bytes.as_bytes().to_vec())))
        }
        ValueForm::Row => {
            let row = row_of(&from, &key, &entry).ok_or_else(|| no_key(&key, &namespace))?;
            Ok(with_etag(&tag, Versioned::new(state.head, row)))
        }
    }
}

/// The effective value of a key for the client of a query, and the namespace that sets it.
fn current_value(
    state: &State,
    id: NamespaceId,
    key: &ConfigKey,
    query: &ValueQuery,
) -> Option<(NamespacePath, Entry)> {
    let reader = Reader::from(query.client.as_ref().map(ClientId::as_str));
    let (from, entry) = state.config.seen(id, reader).effective(key)?;
    let path = state.config.namespaces.get(&from)?.path.clone();
    Some((path, entry.clone()))
}

fn no_key(key: &ConfigKey, namespace: &str) -> ApiError {
    missing(format_args!("key {key} of {namespace}"))
}

/// `POST …/values`
pub(crate) async fn write(write: Write<WriteRequest>, namespace_ref: NamespaceRef) -> Result<ConfigCommand> {
    let namespace = namespace_ref.id;
    let WriteRequest { edits, note, only_if } = write.body;
    let edits = convert_edits(&write.state, &write.precondition, namespace, edits)?;
    Ok(with_conditions(ConfigCommand::Write { namespace, edits, note: note.into() }, namespace, only_if))
}

/// `PUT …/values/{key}`
pub(crate) async fn put(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    Query(query): Query<ValueWriteQuery>,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    write::once(&http, &caller, &request, async |submission| {
        let state = http.core.state();
        let namespace_ref = NamespaceRef::find(&state, &caller, &path)?;
        let key = key(&path["key"])?;

        let entry = namespace_ref.record.entries.get(&key);
        let before = entry.and_then(Entry::value).map(Arc::as_ref);
        let was_secret = state.config.is_secret(namespace_ref.id, &key);
        let value = if request.is_raw() {
            let is_bytes = query.kind == Some(ValueKind::Binary) || is_bytes(&request);
            let body = if is_bytes { &request.body } else { without_line_end(&request.body) };
            from_api::kind(query.kind, was_secret, || guess_kind(is_bytes, body))
                .and_then(|kind| from_api::of_bytes(kind, body, None, None, before))
        } else {
            from_api::value(&request.json::<ValueBody>()?, before, was_secret)
        };

        let put = Put::Set(Arc::new(value.map_err(|why| invalid_value(key.clone(), why))?));
        let expect = submission.precondition.expected().or_else(|| from_api::expect_unchanged(entry, &put));
        let edits = vec![Edit { key, put, expect }];
        Ok(ConfigCommand::Write { namespace: namespace_ref.id, edits, note: query.note.into() })
    })
    .await
}

fn is_bytes(request: &RawRequest) -> bool {
    request.media().is_some_and(|media| media == "application/octet-stream")
}

/// The type of a raw value: string, text or binary.
fn guess_kind(is_bytes: bool, body: &[u8]) -> ValueKind {
    match std::str::from_utf8(body) {
        Ok(text) if !is_bytes && !text.contains('\0') => match control_character(text) {
            Some(_) => ValueKind::Text,
            None => ValueKind::String,
        },
        _ => ValueKind::Binary,
    }
}

/// `DELETE …/values/{key}`
pub(crate) async fn delete(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    Query(query): Query<ValueWriteQuery>,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    write::once(&http, &caller, &request, async |submission| {
        let namespace = NamespaceRef::find(&http.core.state(), &caller, &path)?.id;
        let put = if query.inherit { Put::Inherit } else { Put::Delete };
        let edits = vec![Edit { key: key(&path["key"])?, put, expect: submission.precondition.expected() }];
        Ok(ConfigCommand::Write { namespace, edits, note: query.note.into() })
    })
    .await
}

/// `GET …/values/{key}/explain`
pub(crate) async fn explain(read: Read<ExplainQuery>, namespace_ref: NamespaceRef) -> Result<Page<LayerRow>> {
    let state = &read.state;
    let key = key(&read.path["key"])?;
    let client = read.query.client.as_ref().map(ClientId::as_str);
    let seen = state.config.seen(namespace_ref.id, Reader::from(client));
    let rows = seen.layers(&key).into_iter().filter_map(|(id, layer)| {
        let mut row = layer_row(state, &key, id, layer)?;
        // Of a namespace that the caller may not read, only a value that is inherited from it is shown.
        if row.effect != LayerEffect::Holds && !read.caller.reaches(state, state.namespace_scope(id)) {
            row.value = None;
        }
        Some(row)
    });
    Ok(Page { rows: rows.collect(), next: None })
}

fn layer_row(state: &State, key: &ConfigKey, id: NamespaceId, layer: Layer<'_>) -> Option<LayerRow> {
    let (effect, entry) = match layer {
        Layer::Holds(entry) => (LayerEffect::Holds, Some(entry)),
        Layer::Shadowed(entry) => (LayerEffect::Shadowed, Some(entry)),
        Layer::Deletes(entry) => (LayerEffect::Deletes, Some(entry)),
        Layer::Inherits(entry) => (LayerEffect::Inherits, Some(entry)),
        Layer::Silent => (LayerEffect::Nothing, None),
    };
    let namespace = state.config.namespaces.get(&id)?.path.clone();
    Some(LayerRow { namespace, effect, value: entry.and_then(|entry| row(state, id, key, entry)) })
}
