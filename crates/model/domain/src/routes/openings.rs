//! Whether one list of routes admits clients that another list keeps out.

use holdfast_types::{
    manifest::{Route, is_below_any},
    plan::RouteMatch,
};
use std::collections::BTreeSet;

/// The way in which a route comes to admit more clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// The route did not exist, or was a redirect.
    Added,
    /// It loses `basic_auth`.
    PasswordRemoved,
    /// It gets another user, or its password from another secret.
    PasswordReplaced,
    /// It loses `allow_from`.
    RangesRemoved,
    /// Its `allow_from` gets other addresses.
    RangesWidened,
    /// It loses `login`.
    LoginRemoved,
    /// Its `public_paths` get other paths.
    PathsOpened,
}

/// How the routes `after` open what the routes `before` keep closed at one key; none if they do not.
pub(crate) fn opening(key: &RouteMatch, before: &[Route], after: &[Route]) -> Option<Opening> {
    let old = answering(before, key);
    let Some(new) = answering(after, key) else {
        // The route may have moved to another host name or port.
        let old = old?;
        let added = after.iter().filter(|route| before.iter().all(|other| other.key() != route.key()));
        return added.filter(|route| route.process == old.process).find_map(|new| lost_protection(old, new));
    };
    let Some(old) = old else { return Some(Opening::Added) };

    // The route of a shorter path to another process says nothing about who reaches this one. But a process that had no route
    // may be this one under a new name.
    let is_other_process =
        old.process != new.process && before.iter().any(|route| route.process == new.process);
    if is_other_process && !has_key(new, key) {
        return None;
    }
    if old.process != new.process && !has_key(old, key) {
        return Some(Opening::Added);
    }
    lost_protection(old, new)
}

/// The keys that `after` removes, restricts further, or adds with a restriction.
pub(crate) fn closed(before: &[Route], after: &[Route]) -> BTreeSet<RouteMatch> {
    let mut closed = BTreeSet::new();
    if before == after {
        return closed;
    }

    for key in before.iter().chain(after).filter_map(Route::key) {
        let is_new = !before.iter().any(|route| has_key(route, &key));
        let is_added_closed = is_new && !is_open(after, &key);
        if is_added_closed || opening(&key, after, before).is_some() {
            closed.insert(key);
        }
    }
    closed
}

/// Whether a route with exactly this key leads every client to a process.
pub(crate) fn is_open(routes: &[Route], key: &RouteMatch) -> bool {
    routes
        .iter()
        .any(|route| has_key(route, key) && route.process.is_some() && !route.rules().is_restricted())
}

fn has_key(route: &Route, key: &RouteMatch) -> bool {
    route.key().as_ref() == Some(key)
}

/// The route that leads the clients of a key to a process. An exact host wins over a wildcard, and then the longest path.
fn answering<'a>(routes: &'a [Route], key: &RouteMatch) -> Option<&'a Route> {
    let matching = routes.iter().filter(|route| covers(route, key));
    let best = matching.max_by_key(|route| {
        let is_exact = route.host.as_ref().is_some_and(|host| host.wildcard_parent().is_none());
        (is_exact, route.path.as_str().len())
    });
    best.filter(|route| route.process.is_some())
}

fn covers(route: &Route, key: &RouteMatch) -> bool {
    match (route.key(), key) {
        (
            Some(RouteMatch::Http { host, path }),
            RouteMatch::Http { host: wanted_host, path: wanted_path },
        ) => {
            host.covers(wanted_host.as_str()) && (path == *wanted_path || path.matches(wanted_path.as_str()))
        }
        (own, _) => own.as_ref() == Some(key),
    }
}

fn lost_protection(old: &Route, new: &Route) -> Option<Opening> {
    match (&old.allow_from, &new.allow_from) {
        (Some(_), None) => return Some(Opening::RangesRemoved),
        (Some(known), Some(ranges)) => {
            for range in ranges {
                if !known.iter().any(|known| known.covers(*range)) {
                    return Some(Opening::RangesWidened);
                }
            }
        }
        (None, _) => {}
    }

    if old.login && !new.login {
        return Some(Opening::LoginRemoved);
    }
    if old.login && new.public_paths.iter().any(|path| !is_below_any(path, &old.public_paths)) {
        return Some(Opening::PathsOpened);
    }

    match (&old.basic_auth, &new.basic_auth) {
        (Some(_), None) => Some(Opening::PasswordRemoved),
        (Some(old), Some(new)) if old != new => Some(Opening::PasswordReplaced),
        _ => None,
    }
}
