//! Search for values in all namespaces of an org, without inherited ones.

use crate::{namespace_requests::no_cursor, value_filter::ValueFilter, values::PageBuilder};
use holdfast_api::{Page, SearchQuery, ValueRow, ValuesQuery};
use holdfast_domain::{State as Decided, state::Reader};
use holdfast_server_http::{Caller, Read, Result};
use holdfast_server_services::config_to_api::row;
use holdfast_types::{ConfigKey, NamespacePath, OrgId};
use std::ops::Bound;

/// `GET /v1/orgs/{org}/values`
pub(crate) async fn find(read: Read<SearchQuery>, org: OrgId) -> Result<Page<ValueRow>> {
    search_values(&read.state, &read.caller, org, read.query)
}

/// A page of matches, sorted by namespace and key, with the same limits as a page of one namespace. The cursor is the
/// last searched position, like `shop/prod db/pool`.
fn search_values(state: &Decided, caller: &Caller, org: OrgId, query: SearchQuery) -> Result<Page<ValueRow>> {
    let SearchQuery { cursor, limit, search, tag, at_least: _ } = query;
    let last =
        cursor.as_deref().map(|cursor| parse_cursor(cursor).ok_or_else(|| no_cursor(cursor))).transpose()?;
    let query = ValuesQuery { search, tag, ..ValuesQuery::default() };
    let wanted = ValueFilter::of(&query)?;
    let mut page = PageBuilder::up_to(limit);
    let mut last_scanned = None;
    let is_left = |path: &NamespacePath| last.as_ref().is_none_or(|(last, _)| path >= last);
    for ((_, path), id) in state.config.paths.iter().filter(|((of, path), _)| *of == org && is_left(path)) {
        let namespace =
            state.config.namespaces.get(id).filter(|_| caller.reaches(state, state.namespace_scope(*id)));
        let Some(namespace) = namespace else { continue };
        let after = match &last {
            Some((at, key)) if at == path => Bound::Excluded(key.as_str()),
            _ => Bound::Unbounded,
        };
        // Without staged releases.
        let seen = state.config.seen(*id, Reader::Anonymous);
        for (key, _) in namespace.entries.range::<_, str>((after, Bound::Unbounded)) {
            if page.is_full() {
                let next = last_scanned.map(|(path, key)| format!("{path} {key}"));
                return Ok(Page { rows: page.rows, next });
            }
            last_scanned = Some((path, key));
            page.skip();
            if let Some((from, entry)) = seen.effective(key)
                && from == *id
                && let Some(value) = entry.value()
            {
                page.add(&wanted, key, value, || row(state, from, key, entry));
            }
        }
    }
    Ok(Page { rows: page.rows, next: None })
}

/// Parses a cursor.
fn parse_cursor(cursor: &str) -> Option<(NamespacePath, ConfigKey)> {
    let (path, key) = cursor.split_once(' ')?;
    Some((path.parse().ok()?, key.parse().ok()?))
}
