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
use holdfast_domain::{Actor, State, Subject, view::Topic};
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

/// Reads one page of the org's activity. Blocks while it reads the log.
fn page(read: &Read<ActivityQuery>, catalog: &Catalog, org: OrgId) -> Result<Page<ActivityRow>> {
    let state = &catalog.visible.state;
    let query = &read.query;
    let org_scope = state.org_scope(org).ok_or_else(|| missing("the org"))?;
    let namespaces = env_namespaces(read, org).unwrap_or_default();
    let filter = TopicFilter { state, query, org, org_scope, namespaces };

    let limit = query.limit.unwrap_or(DEFAULT_ROWS).clamp(1, limits::PAGE_ROWS);

    // The cursor is the last event of the previous page, so this page begins with the event before it.
    let newest_event = match query.cursor {
        Some(cursor) => EventId::new(cursor.get().saturating_sub(1)).min(state.head),
        None => state.head,
    };

    // One extra entry is read, to find out whether there is a next page.
    let entries = catalog.history.activity.newest(newest_event, limit + 1, |topic, event| {
        filter.matches(topic) && catalog.visible.may_see_topic(topic, event)
    });

    let mut rows = Vec::new();
    let started = Instant::now();
    for (event, topic) in entries.iter().take(limit) {
        let mut row = row(read, catalog, *event, topic).map_err(|error| unreadable(&error))?;
        if let Some(series) = catalog.history.activity.crash_series(topic, *event) {
            sentences::describe_crashes(&mut row, series);
        }
        rows.push(row);
        if started.elapsed() > READ_TIMEOUT {
            break;
        }
    }

    let has_more = entries.len() > rows.len();
    let next = if has_more { rows.last().map(|row| row.event.to_string()) } else { None };
    Ok(Page { rows, next })
}

/// Selects the entries of the org, app or environment that a query names.
struct TopicFilter<'a> {
    state: &'a State,
    query: &'a ActivityQuery,
    org: OrgId,
    org_scope: RoleScope,
    /// The namespaces that the environment of the query uses.
    namespaces: &'a [NamespacePath],
}

impl TopicFilter<'_> {
    fn matches(&self, topic: &Topic) -> bool {
        if !self.is_in_org(topic) {
            return false;
        }
        let Some(wanted_app) = &self.query.app else { return true };

        match topic {
            Topic::Scope(RoleScope::App(_, app)) => app == wanted_app,
            Topic::Scope(RoleScope::Env(_, app, env) | RoleScope::Preview(_, app, env)) => {
                app == wanted_app && self.query.env.as_ref().is_none_or(|wanted_env| wanted_env == env)
            }
            Topic::Scope(RoleScope::Namespace(_, path)) => self.namespaces.contains(path),
            _ => false,
        }
    }

    /// Whether a topic belongs to the org. A topic without an org, such as a node, belongs to every org.
    fn is_in_org(&self, topic: &Topic) -> bool {
        let actor = match topic {
            Topic::Scope(scope) => return self.org_scope.contains(scope),
            Topic::Subject(Subject::Webhook(id)) => {
                return self.state.webhooks.owners.get(id) == Some(&self.org);
            }
            Topic::Subject(Subject::Token(id)) => Actor::Token(*id),
            Topic::Subject(Subject::Person(id)) => Actor::Person(*id),
            Topic::Subject(_) => return true,
        };
        principal_org(self.state, actor).is_none_or(|actor_org| actor_org == self.org_scope)
    }
}

/// The namespaces that the environment of the query uses, if the caller may read its manifest.
fn env_namespaces(read: &Read<ActivityQuery>, org: OrgId) -> Option<&[NamespacePath]> {
    let Read { state, query, .. } = read;
    let app_id = state.app_names.get(&(org, query.app.clone()?))?;
    let env_id = state.env_names.get(&(*app_id, query.env.clone()?))?;
    if !read.shows(org, *env_id) {
        return None;
    }

    let release = state.release_of(state.envs.get(env_id)?.target())?;
    Some(release.manifest.config.namespaces.as_slice())
}

/// Builds the row of an event. The sentence is cached; the names of actor and subject are added for each caller.
/// Blocks while it reads the log.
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

    // Nodes and join tokens have no org. Their rows have no actor, and are shown as actions of Holdfast itself.
    let mut name = None;
    if principal_org(state, actor).is_some() || is_forgotten(state, actor) {
        name = Some(actor_name(state, caller, actor, scope).unwrap_or_else(|| actor.to_string()));
    }
    Ok(ActivityRow { actor: name, subject: catalog.resource_in(subject, scope), ..row })
}
