//! Namespaces: made, set, deleted.

use super::{check_length, check_unchanged, event, find_namespace, one_event, schema};
use crate::{
    config::{
        ConfigEvent, ConfigRefusal, Inherits, NamespaceChange, Reviewers, Rules, Setting, Settings,
        decide::change::CONFIG_APPROVALS,
    },
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, at_most, done, missing},
    deploys::requirements,
    state::{Person, State, WRITERS},
};
use holdfast_types::{NamespaceId, NamespacePath, OrgId, limits};
use std::sync::Arc;

/// Namespaces of configuration that one org has.
const CONFIG_NAMESPACES: usize = 10_000;
/// People that a namespace names as reviewers, and as writers.
const CONFIG_REVIEWERS: usize = 64;

/// A namespace to create.
pub(super) struct NewNamespace<'a> {
    pub(super) org: OrgId,
    pub(super) path: &'a NamespacePath,
    pub(super) inherits: Inherits,
    pub(super) description: &'a Arc<str>,
    pub(super) settings: &'a Arc<Settings>,
    pub(super) writers: Option<&'a Reviewers>,
}

pub(super) fn create(state: &State, new: NewNamespace<'_>, context: &Context) -> Result<Decision, Rejection> {
    let NewNamespace { org, path, inherits, description, settings, writers } = new;
    if !state.orgs.contains_key(&org) {
        return Err(missing(format!("org {org}")));
    }
    if state.config.at(org, path).is_some() {
        return Err(ConfigRefusal::PathTaken(path.clone()).into());
    }
    // The parent path must exist even if the namespace inherits from another one.
    let front = front(state, org, path)?;
    let parent = match inherits {
        Inherits::Front => front,
        Inherits::From(id) => Some(parent(state, org, id)?),
    };
    let depth = parent.map_or(0, |parent| state.config.chain(parent).count());
    at_most(
        "levels of namespace inheritance",
        depth as u64 + 1,
        limits::CONFIG_INHERITANCE_DEPTH_MAX as u64,
    )?;
    let has = state.config.usage.get(&org).map_or(0, |usage| usage.namespaces);
    let count = (u64::from(has), 1, CONFIG_NAMESPACES as u64);
    super::release::check_share(state, (org, path), "namespaces", count, |_| 1)?;
    check_length("a description", description, limits::CONFIG_DESCRIPTION_BYTES)?;
    check_settings(state, org, settings, writers)?;
    let namespace = NamespaceId::from_parts(context.now, context.random_bits(0));
    let path = path.clone();
    let description = description.clone();
    let settings = settings.clone();
    let summary = format!("created namespace {path}");
    let made = ConfigEvent::NamespaceCreated { namespace, org, path, parent, description, settings };
    let writers =
        writers.map(|writers| ConfigEvent::WritersSet { namespace, writers: Some(writers.clone()) });
    Ok(done(std::iter::once(made).chain(writers).map(event).collect(), summary))
}

/// Gives a namespace another parent, description or settings.
pub(super) fn set(
    state: &State,
    namespace: NamespaceId,
    change: &NamespaceChange,
) -> Result<Decision, Rejection> {
    let found = find_namespace(state, namespace)?;
    let NamespaceChange { inherits, description, settings, writers, inherit, expect } = change;
    check_unchanged(found, expect.as_deref())?;
    let parent = match *inherits {
        None => found.parent,
        Some(Inherits::Front) => front(state, found.org, &found.path)?,
        Some(Inherits::From(id)) => Some(parent(state, found.org, id)?),
    };
    if let Some(parent) = parent.filter(|_| parent != found.parent) {
        check_no_cycle(state, namespace, parent)?;
        let depth = state.config.chain(parent).count()
            + height(state, namespace, limits::CONFIG_INHERITANCE_DEPTH_MAX);
        at_most(
            "levels of namespace inheritance",
            depth as u64,
            limits::CONFIG_INHERITANCE_DEPTH_MAX as u64,
        )?;
    }
    if parent != found.parent {
        let mut after = state.config.clone();
        if let Some(moved) = after.namespaces.get_mut(&namespace).map(Arc::make_mut) {
            moved.parent = parent;
        }
        schema::allows_move(state, &after, namespace)?;
    }
    let description = description.as_ref().unwrap_or(&found.description).clone();
    let newer = settings.as_deref().cloned().unwrap_or_default();
    let settings = Arc::new(found.settings.with(&newer, inherit));
    check_length("a description", &description, limits::CONFIG_DESCRIPTION_BYTES)?;
    // Unchanged settings are not checked again: a reviewer named there may have left the org.
    check_settings(state, found.org, &newer, writers.as_ref())?;
    let own = found.writers.as_ref().filter(|_| !inherit.contains(&Setting::Writers));
    let writers = writers.as_ref().or(own).cloned();
    let is_set = parent != found.parent || description != found.description || settings != found.settings;
    let has_others = writers != found.writers;
    if !is_set && !has_others {
        return Ok(done(Vec::new(), "nothing to change"));
    }
    let before = rules(state, found.parent, &found.settings);
    let note = if rules(state, parent, &settings).are_looser_than(&before) {
        ": its review rules are now less strict"
    } else {
        ""
    };
    let summary = format!("changed namespace {}{note}", found.path);
    let set = is_set.then_some(ConfigEvent::NamespaceSet { namespace, parent, description, settings });
    let writers = has_others.then_some(ConfigEvent::WritersSet { namespace, writers });
    Ok(done(set.into_iter().chain(writers).map(event).collect(), summary))
}

/// The review rules of a namespace with this parent and these settings.
fn rules(state: &State, parent: Option<NamespaceId>, own: &Settings) -> Rules {
    let above = parent.into_iter().flat_map(|parent| state.config.chain(parent));
    let above = above.map(|(_, found)| &*found.settings);
    Rules::of(parent, &std::iter::once(own).chain(above).collect::<Vec<_>>())
}

/// Deletes a namespace that no other inherits from.
pub(super) fn delete(
    state: &State,
    namespace: NamespaceId,
    shown: &Content,
    confirmed: Option<&Confirmed>,
) -> Result<Decision, Rejection> {
    let found = find_namespace(state, namespace)?;
    confirmed.map_or(Ok(()), Confirmed::check)?;
    Content::of_namespace(state, namespace).unchanged_since(shown)?;
    let path = found.path.clone();
    let mut dependents: Vec<&str> =
        state.config.dependents_of(namespace).take(4).map(|path| path.as_str()).collect();
    dependents.sort_unstable();
    dependents.dedup();
    if !dependents.is_empty() {
        return Err(ConfigRefusal::Inherited { path, children: dependents.join(", ") }.into());
    }
    if let Some(env) = requirements::has_config(state, found.org, &path) {
        return Err(ConfigRefusal::Named { path, env }.into());
    }
    if let Some(env) = requirements::kept_with_config(state, found.org, &path) {
        return Err(ConfigRefusal::NamedByDeleted { path, label: state.env_label(env), env }.into());
    }
    if confirmed.is_none() && (found.values > 0 || state.config.open_of(namespace).next().is_some()) {
        return Err(Rejection::Unconfirmed { what: format!("namespace {path}") });
    }
    let deleted = ConfigEvent::NamespaceDeleted { namespace, confirmed: confirmed.cloned() };
    Ok(one_event(deleted, format!("deleted namespace {path}")))
}

fn front(state: &State, org: OrgId, path: &NamespacePath) -> Result<Option<NamespaceId>, Rejection> {
    let Some(front) = path.front() else { return Ok(None) };
    match state.config.at(org, &front) {
        Some((id, _)) => Ok(Some(id)),
        None => Err(ConfigRefusal::NoParent { path: path.clone(), front }.into()),
    }
}

fn parent(state: &State, org: OrgId, id: NamespaceId) -> Result<NamespaceId, Rejection> {
    find_namespace(state, id)
        .ok()
        .filter(|found| found.org == org)
        .map(|_| id)
        .ok_or_else(|| missing(format!("namespace {id}")))
}

fn label(state: &State, id: NamespaceId) -> String {
    state.config.namespaces.get(&id).map_or_else(|| id.to_string(), |found| found.path.to_string())
}

fn check_no_cycle(state: &State, id: NamespaceId, parent: NamespaceId) -> Result<(), Rejection> {
    let ancestors: Vec<NamespaceId> = state.config.chain(parent).map(|(above, _)| above).collect();
    let Some(end) = ancestors.iter().position(|above| *above == id) else { return Ok(()) };
    let cycle = std::iter::once(id).chain(ancestors[..=end].iter().copied());
    let cycle: Vec<String> = cycle.map(|id| label(state, id)).collect();
    Err(ConfigRefusal::Cycle(cycle.join(" → ")).into())
}

/// How many namespaces are below one another from this one on, itself counted; at most one above `limit`.
fn height(state: &State, id: NamespaceId, limit: usize) -> usize {
    if limit == 0 {
        return 1;
    }
    1 + state.config.children_of(id).map(|child| height(state, child, limit - 1)).max().unwrap_or(0)
}

fn check_settings(
    state: &State,
    org: OrgId,
    settings: &Settings,
    writers: Option<&Reviewers>,
) -> Result<(), Rejection> {
    let approvals = settings.approvals.unwrap_or(0);
    at_most("approvals of one change", u64::from(approvals), u64::from(CONFIG_APPROVALS))?;
    let entries = settings.entries.unwrap_or(0);
    at_most("values of a namespace", u64::from(entries), u64::from(limits::CONFIG_ENTRIES))?;
    let bytes = settings.bytes.unwrap_or_default().bytes();
    at_most("bytes of values of a namespace", bytes, limits::CONFIG_BYTES.bytes())?;
    let reviewers = settings.reviewers.as_ref().map(|group| (group, "reviewers", "could not publish"));
    let writers = writers.map(|group| (group, "writers", "could not be written to"));
    let mut groups = reviewers.into_iter().chain(writers);
    groups.try_for_each(|(group, label, why_empty)| check_people(state, org, group, label, why_empty))
}

/// Checks that these users belong to the org and that the list is not empty; `why_empty` is the problem with an
/// empty list.
fn check_people(
    state: &State,
    org: OrgId,
    group: &Reviewers,
    label: &str,
    why_empty: &'static str,
) -> Result<(), Rejection> {
    at_most(format!("{label} by name"), group.people.len() as u64, CONFIG_REVIEWERS as u64)?;
    if !group.roles.iter().all(|role| WRITERS.contains(role)) {
        let what = format!("a role of {label}");
        return Err(Rejection::Invalid { what, why: "is not owner, admin, operator or developer" });
    }
    let name = state.orgs.get(&org).map(|org| &org.name);
    let is_member =
        |person: &Person| person.is_present() && person.granted.roles.keys().any(|scope| scope.org() == name);
    let unknown_user = group.people.iter().find(|id| !state.people.get(*id).is_some_and(is_member));
    match unknown_user {
        Some(unknown_user) => Err(missing(format!("user {unknown_user}"))),
        None if group.people.is_empty() && group.roles.is_empty() => {
            let what = format!("a namespace without {label}");
            Err(Rejection::Invalid { what, why: why_empty })
        }
        None => Ok(()),
    }
}
