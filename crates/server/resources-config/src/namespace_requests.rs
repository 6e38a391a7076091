//! What requests for a namespace share: finding it, preconditions, ETags and pages.
//!
//! A path contains a namespace as one segment with encoded slashes.

use crate::watch;
use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, Page, PageQuery, Problem};
use holdfast_domain::{State, config::Expect, state::Namespace};
use holdfast_server_http::{
    ApiError, Caller, FromPath, Http, PathParams, Precondition, Result, Versioned, missing, read, refused,
};
use holdfast_server_services::config_history::History;
use holdfast_types::{ConfigKey, EventId, NamespaceId, NamespacePath, OrgId, limits};
use std::sync::Arc;

/// `{namespace}` of a path.
pub(crate) struct NamespaceRef {
    pub(crate) org: OrgId,
    pub(crate) id: NamespaceId,
    pub(crate) record: Arc<Namespace>,
}

impl FromPath for NamespaceRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        find_namespace(state, caller.org(state, &path["org"])?, &path["namespace"])
    }
}

/// `{namespace}` for operations on the namespace itself: its `ETag` is the event that changed it last.
pub(crate) struct VersionedNamespace(pub(crate) NamespaceRef);

impl FromPath for VersionedNamespace {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        NamespaceRef::find(state, caller, path).map(Self)
    }

    fn version(&self) -> Option<EventId> {
        Some(self.0.record.changed)
    }
}

/// Finds a namespace by its path.
pub(crate) fn find_namespace(state: &State, org: OrgId, path: &str) -> Result<NamespaceRef> {
    let record = path.parse::<NamespacePath>().ok().and_then(|path| state.config.at(org, &path));
    let (id, record) = record.ok_or_else(|| missing(format_args!("namespace {path}")))?;
    Ok(NamespaceRef { org, id, record: record.clone() })
}

/// The key of a path.
pub(crate) fn key(text: &str) -> Result<ConfigKey> {
    text.parse().map_err(|error: holdfast_types::ParseError| refused(Code::InvalidRequest, error.to_string()))
}

/// The expected last change of a namespace's settings, from `If-Match`; compared when the command is decided. An
/// existing namespace cannot match "absent".
pub(crate) fn expected_change(precondition: &Precondition) -> Option<Vec<EventId>> {
    match precondition.expected()? {
        Expect::Event(events) => Some(events),
        Expect::Nothing => Some(Vec::new()),
        Expect::Something | Expect::Version(_) => None,
    }
}

/// Refuses `If-Match` where it is not supported, because the client relies on it.
pub(crate) fn unconditional(precondition: &Precondition, instead: &str) -> Result<()> {
    if precondition.expected().is_none() {
        return Ok(());
    }
    let problem = Problem::new(Code::InvalidRequest, "If-Match applies only to writes of a single value");
    Err(problem.with_hint(instead).into())
}

/// The current event or the requested one, whichever is later: readers of the history wait for the view.
pub(crate) fn head_or_later(http: &Http, at_least: Option<EventId>) -> Option<EventId> {
    at_least.max(Some(http.core.state().head))
}

/// The history, once it includes this state. A quarantined one never will.
pub(crate) async fn with_history(http: &Http, state: &State) -> Result<History> {
    read::fresh(http, Some(state.head)).await?;
    let history = History::of(&http.core);
    if history.is_broken() { Err(watch::view_quarantined()) } else { Ok(history) }
}

/// Whether the client has the version with this ETag.
fn matches_etag(headers: &HeaderMap, tag: &str) -> bool {
    let named = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    named.flat_map(|text| text.split(',')).any(|one| {
        let one = one.trim();
        one == "*" || one.trim_start_matches("W/").trim_matches('"') == tag
    })
}

/// A response with several representations.
pub(crate) fn with_vary(answer: impl IntoResponse) -> Response {
    let mut response = answer.into_response();
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept"));
    response
}

/// A response with several representations and an ETag.
pub(crate) fn with_etag(tag: &str, answer: impl IntoResponse) -> Response {
    let mut response = with_vary(answer);
    let tag = HeaderValue::from_str(&format!("\"{tag}\"")).expect("digits can stand in a header");
    response.headers_mut().insert(header::ETAG, tag);
    response
}

/// A 304 response if the client has the version with this ETag.
pub(crate) fn not_modified(headers: &HeaderMap, event: EventId, tag: &str) -> Option<Response> {
    matches_etag(headers, tag).then(|| {
        let mut response = with_etag(tag, Versioned::new(event, ()));
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.body_mut() = Body::empty();
        response.headers_mut().remove(header::CONTENT_TYPE);
        response
    })
}

/// A page of rows that are numbered from 1 without gaps, newest first.
pub fn newest_first<T>(count: usize, query: &PageQuery, row: impl Fn(usize) -> Option<T>) -> Result<Page<T>> {
    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let before = match &query.cursor {
        Some(cursor) => cursor.parse::<usize>().map_err(|_| no_cursor(cursor))?.min(count + 1),
        None => count + 1,
    };
    let first = before.saturating_sub(limit).max(1);
    let rows = (first..before).rev().filter_map(row).collect();
    Ok(Page { rows, next: (first > 1).then(|| first.to_string()) })
}

pub(crate) fn no_cursor(cursor: &str) -> ApiError {
    refused(Code::InvalidRequest, format!("invalid cursor {cursor:?} for this list"))
}
