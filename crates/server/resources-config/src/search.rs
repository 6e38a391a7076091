//! Search for values in all namespaces of an org, without inherited ones.

use crate::{namespace_requests::no_cursor, value_filter::ValueFilter, values::PageBuilder};
use holdfast_api::{Page, SearchQuery, ValueRow, ValuesQuery};
use holdfast_domain::{State, state::Reader};
use holdfast_server_http::{Caller, Read, Result};
use holdfast_server_services::config_to_api::row;
use holdfast_types::{ConfigKey, NamespacePath, OrgId};
use std::ops::Bound;

/// `GET /v1/orgs/{org}/values`
pub(crate) async fn find(read: Read<SearchQuery>, org: OrgId) -> Result<Page<ValueRow>> {
    search_values(&read.state, &read.caller, org, read.query)
}

/// Searches the values in all namespaces of an org, and returns one page of matches, sorted by namespace and key.
///
/// The cursor is the last position that was searched, such as `shop/prod db/pool`.
fn search_values(state: &State, caller: &Caller, org: OrgId, query: SearchQuery) -> Result<Page<ValueRow>> {
    let SearchQuery { cursor, limit, search, tag, at_least: _ } = query;
    let resume_after = match &cursor {
        Some(cursor) => Some(parse_cursor(cursor).ok_or_else(|| no_cursor(cursor))?),
        None => None,
    };
    let values_query = ValuesQuery { search, tag, ..ValuesQuery::default() };
    let filter = ValueFilter::of(&values_query)?;

    let mut page = PageBuilder::up_to(limit);
    let mut last_scanned = None;
    for ((_, path), id) in state.config.paths.iter().filter(|((owner, _), _)| *owner == org) {
        let after = match &resume_after {
            Some((last_path, _)) if path < last_path => continue,
            Some((last_path, last_key)) if path == last_path => Bound::Excluded(last_key.as_str()),
            _ => Bound::Unbounded,
        };
        if !caller.reaches(state, state.namespace_scope(*id)) {
            continue;
        }
        let Some(namespace) = state.config.namespaces.get(id) else { continue };

        // An anonymous reader sees only the values that all clients have, and no release that is still being rolled
        // out.
        let view = state.config.seen(*id, Reader::Anonymous);
        for (key, _) in namespace.entries.range::<_, str>((after, Bound::Unbounded)) {
            if page.is_full() {
                let next = last_scanned.map(|(path, key)| format!("{path} {key}"));
                return Ok(Page { rows: page.rows, next });
            }

            last_scanned = Some((path, key));
            page.count_scanned();

            // Inherited values are left out, because they are found in their own namespace.
            if let Some((defined_in, entry)) = view.effective(key)
                && defined_in == *id
                && let Some(value) = entry.value()
            {
                page.add(&filter, key, value, || row(state, defined_in, key, entry));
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
