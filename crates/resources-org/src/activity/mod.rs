//! Activity: the events of the activity index in words, newest first.
//!
//! The index finds the entries without reading the log. Each is read and worded once, and then kept in a cache, since
//! open pages ask for the same ones again and again.

pub mod sentences;

use crate::{
    events::{actor_name, is_forgotten, unreadable},
    resource_names::Catalog,
};
use holdfast_api::{ActivityQuery, ActivityRow, Page};
use holdfast_domain::{Actor, Subject, view::Topic};
use holdfast_server_http::{Read, Result, missing, request_visibility::principal_org};
use holdfast_server_services::config_history::HistoryError;
use holdfast_types::{EventId, NamespacePath, OrgId, RoleScope, limits};
use std::time::{Duration, Instant};

/// Entries of a page, unless the query has a limit.
const DEFAULT_ROWS: usize = 50;
/// Entries in the cache. A full one is emptied.
const CACHED_ROWS_MAX: usize = 16_384;
/// A page ends early when it has read the log for this long: old events may be in many archives.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /v1/orgs/{org}/activity`
pub(crate) async fn list(read: Read<ActivityQuery>, org: OrgId) -> Result<Page<ActivityRow>> {
    let catalog = Catalog::of(&read.http, read.caller).await?;
    let turn = read.http.search_turns.take(&read.caller, &read.state).await?;
    let work = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        page(&read, &catalog, org)
    });
    work.await.map_err(|error| unreadable(&error))?
}

/// Blocks.
fn page(read: &Read<ActivityQuery>, catalog: &Catalog, org: OrgId) -> Result<Page<ActivityRow>> {
    let state = &catalog.visible.state;
    let query = &read.query;
    let org_scope = state.org_scope(org).ok_or_else(|| missing("the org"))?;
    let namespaces = namespaces(read, org).unwrap_or_default();
    let is_in_org = |actor| principal_org(state, actor).is_none_or(|home| home == org_scope);
    let is_wanted = |topic: &Topic| match (topic, &query.app) {
        (Topic::Scope(scope), _) if !org_scope.contains(scope) => false,
        (Topic::Subject(Subject::Token(id)), None) => is_in_org(Actor::Token(*id)),
        (Topic::Subject(Subject::Person(id)), None) => is_in_org(Actor::Person(*id)),
        (Topic::Subject(Subject::Webhook(id)), None) => state.webhooks.owners.get(id) == Some(&org),
        (_, None) => true,
        (Topic::Scope(RoleScope::App(_, app)), Some(wanted)) => app == wanted,
        (Topic::Scope(RoleScope::Env(_, app, env) | RoleScope::Preview(_, app, env)), Some(wanted)) => {
            app == wanted && query.env.as_ref().is_none_or(|wanted| wanted == env)
        }
        (Topic::Scope(RoleScope::Namespace(_, path)), Some(_)) => namespaces.contains(path),
        (_, Some(_)) => false,
    };
    let limit = query.limit.unwrap_or(DEFAULT_ROWS).clamp(1, limits::PAGE_ROWS);
    let last = query.cursor.map_or(state.head, |cursor| EventId::new(cursor.get().saturating_sub(1)));
    let entries = catalog.history.activity.newest(last.min(state.head), limit + 1, |topic, event| {
        is_wanted(topic) && catalog.visible.has_topic(topic, event)
    });
    let mut rows = Vec::new();
    let started = Instant::now();
    for (event, topic) in entries.iter().take(limit) {
        rows.push(row(read, catalog, *event, topic).map_err(|error| unreadable(&error))?);
        if started.elapsed() > READ_TIMEOUT {
            break;
        }
    }
    let next = rows.last().filter(|_| entries.len() > rows.len()).map(|row| row.event.to_string());
    Ok(Page { rows, next })
}

/// The namespaces that the environment of the query uses, if the caller may read its manifest.
fn namespaces(read: &Read<ActivityQuery>, org: OrgId) -> Option<&[NamespacePath]> {
    let Read { state, query, .. } = read;
    let app = state.app_names.get(&(org, query.app.clone()?))?;
    let env = state.env_names.get(&(*app, query.env.clone()?)).filter(|env| read.shows(org, **env))?;
    Some(state.release_of(state.envs.get(env)?.target())?.manifest.config.namespaces.as_slice())
}

/// The entry of an event, with what depends on the caller and on the present. Blocks.
fn row(
    Read { http, caller, .. }: &Read<ActivityQuery>,
    catalog: &Catalog,
    event: EventId,
    topic: &Topic,
) -> std::result::Result<ActivityRow, HistoryError> {
    let cached = http.activity.lock().get(&event).cloned();
    let (actor, subject, row) = match cached {
        Some(entry) => entry,
        None => {
            let events = http.core.events(EventId::new(event.get() - 1), 2)?;
            let envelope = events.first().expect("the log has every event of the views");
            let row = sentences::row(&http.core, catalog, envelope, events.get(1))?;
            let entry = (envelope.actor, envelope.event.subject(), row);
            let mut cache = http.activity.lock();
            if cache.len() >= CACHED_ROWS_MAX {
                cache.clear();
            }
            cache.insert(event, entry.clone());
            entry
        }
    };
    let state = &catalog.visible.state;
    let scope = if let Topic::Scope(scope) = topic { Some(scope) } else { None };
    // Nodes and join tokens have no org, and count as Holdfast.
    let is_named = principal_org(state, actor).is_some() || is_forgotten(state, actor);
    let actor =
        is_named.then(|| actor_name(state, caller, actor, scope).unwrap_or_else(|| actor.to_string()));
    Ok(ActivityRow { actor, subject: catalog.resource_in(subject, scope), ..row })
}
