//! Handlers that read: they get the state and the resource that the path names, and return the body of the answer.

use crate::{
    caller::Caller,
    extract::{self, PathParams},
    lookup::FromPath,
    response::{Result, Versioned, refused},
    router::Handler,
    state::Http,
};
use axum::{
    http::Uri,
    response::{IntoResponse, Response},
};
use futures_util::future::BoxFuture;
use holdfast_api::{
    Code, Page, PageQuery,
    operation::{Declared, Operation},
};
use holdfast_domain::State;
use holdfast_types::{EnvId, EventId, OrgId, limits};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// One read, with its query.
pub struct Read<Q = PageQuery> {
    pub http: Http,
    pub caller: Caller,
    /// At least as new as the event in `?at_least`.
    pub state: Arc<State>,
    pub path: PathParams,
    pub query: Q,
}

#[derive(Deserialize)]
struct Freshness {
    at_least: Option<EventId>,
}

/// Mounts a handler of an operation that reads. The answer has the resource's version as its `ETag`.
pub fn read<Q, R, O, F>(operation: Operation<(), O>, handler: fn(Read<Q>, R) -> F) -> Handler
where
    Q: DeserializeOwned + Send + 'static,
    R: FromPath + Send + 'static,
    O: Serialize + 'static,
    F: Future<Output = Result<O>> + Send + 'static,
{
    let start: Arc<StartRead> = Arc::new(move |Read { http, caller, state, path, query: uri }| {
        let query = extract::query(&uri)?;
        let resource = R::find(&state, &caller, &path)?;
        let event = state.head;
        let tag = resource.version();
        let body = handler(Read { http, caller, state, path, query }, resource);
        Ok(Box::pin(async move { Ok(Versioned { event, tag, body: body.await? }.into_response()) }))
    });
    mount(&operation.declared(), start)
}

/// The part of a read that depends on the types of its handler.
type StartRead = dyn Fn(Read<Uri>) -> Result<BoxFuture<'static, Result<Response>>> + Send + Sync;

/// The part that all reads share, which is compiled once.
fn mount(operation: &Declared, start: Arc<StartRead>) -> Handler {
    Handler::new(
        operation,
        move |http: axum::extract::State<Http>, caller: Caller, path: PathParams, uri: Uri| async move {
            let Freshness { at_least } = extract::query(&uri)?;
            let state = fresh(&http, at_least).await?;
            start(Read { http: http.0, caller, state, path, query: uri })?.await
        },
    )
}

/// The state, once it includes the event that the client asks for.
pub async fn fresh(http: &Http, at_least: Option<EventId>) -> Result<Arc<State>> {
    if let Some(event) = at_least
        && let Err(late) = http.core.wait_for(event).await
    {
        let head = http.core.head().event;
        if event > head {
            let detail = format!("event {event} is not in this copy of the log, which ends at event {head}");
            return Err(refused(Code::EventAhead, detail));
        }
        return Err(refused(Code::NotVisibleYet, late.to_string()));
    }
    Ok(http.core.state())
}

/// The order of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Ascending,
    Descending,
}

impl<Q> Read<Q> {
    /// Whether an environment is in this org, and within the caller's scopes.
    pub fn shows(&self, org: OrgId, env: EnvId) -> bool {
        self.state.org_of(env) == Some(org) && self.caller.reaches(&self.state, self.state.env_scope(env))
    }
}

impl Read {
    /// The page that the query asks for.
    pub fn page<T>(&self, rows: impl IntoIterator<Item = (String, T)>) -> Page<T> {
        page(rows, &self.query, Order::Ascending)
    }
}

/// Sorts rows by their keys and cuts out a page. The cursor is the last key of a page, so rows that are added or
/// removed between two pages do not shift the others.
pub fn page<T>(rows: impl IntoIterator<Item = (String, T)>, query: &PageQuery, order: Order) -> Page<T> {
    let mut keys = Vec::new();
    let mut all_rows = Vec::new();
    for (key, row) in rows {
        keys.push(key);
        all_rows.push(Some(row));
    }

    let positions = page_of_positions(&keys, query, order);
    let mut rows = Vec::new();
    for position in positions.rows {
        rows.push(all_rows[position].take().expect("a page has each position once"));
    }
    Page { rows, next: positions.next }
}

/// Returns the positions of the keys that are on the page. It is not generic, so that all lists share one copy of the sort.
fn page_of_positions(keys: &[String], query: &PageQuery, order: Order) -> Page<usize> {
    let mut positions = Vec::new();
    for (position, key) in keys.iter().enumerate() {
        let is_after_cursor = match (&query.cursor, order) {
            (None, _) => true,
            (Some(cursor), Order::Ascending) => key > cursor,
            (Some(cursor), Order::Descending) => key < cursor,
        };
        if is_after_cursor {
            positions.push(position);
        }
    }

    positions.sort_by(|&left, &right| match order {
        Order::Ascending => keys[left].cmp(&keys[right]),
        Order::Descending => keys[right].cmp(&keys[left]),
    });

    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let mut next = None;
    if positions.len() > limit {
        positions.truncate(limit);
        next = Some(keys[positions[limit - 1]].clone());
    }
    Page { rows: positions, next }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn walk(order: Order, keys: &[&str], limit: usize) -> Vec<String> {
        let rows = || keys.iter().map(|key| ((*key).to_owned(), (*key).to_owned()));
        let mut query = PageQuery { limit: Some(limit), ..PageQuery::default() };
        let mut all = Vec::new();
        loop {
            let Page { rows, next } = page(rows(), &query, order);
            assert!(rows.len() <= limit);
            all.extend(rows);
            match next {
                Some(cursor) => query.cursor = Some(cursor),
                None => return all,
            }
        }
    }

    #[test]
    fn concatenated_pages_equal_full_list() {
        let ascending = ["a", "b", "c", "d", "e"];
        let descending = ["e", "d", "c", "b", "a"];
        for limit in 1..7 {
            assert_eq!(walk(Order::Ascending, &descending, limit), ascending);
            assert_eq!(walk(Order::Descending, &ascending, limit), descending);
        }
        assert!(walk(Order::Ascending, &[], 3).is_empty());
    }
}
