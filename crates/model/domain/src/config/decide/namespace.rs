//! Namespaces: made, set, deleted.

use super::{
    check_length, check_unchanged, event, find_namespace, one_event,
    release::{OrgUsage, check_share},
    schema,
};
use crate::{
    config::{
        ConfigEvent, ConfigRefusal, Inherits, NamespaceChange, Reviewers, Rules, Setting, Settings,
        decide::change::CONFIG_APPROVALS,
    },
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, at_most, done, missing},
    deploys::requirements,
    state::{State, WRITERS},
};
use holdfast_types::{NamespaceId, NamespacePath, OrgId, limits};
use std::sync::Arc;

/// Namespaces of configuration that one org has.
const CONFIG_NAMESPACES: usize = 10_000;
/// People that a namespace names as reviewers, and as writers.
const CONFIG_REVIEWERS: usize = 64;
/// How many inheriting namespaces the refusal of a deletion names.
const NAMED_DEPENDENTS_MAX: usize = 4;

/// A namespace to create.
pub(super) struct NewNamespace<'a> {
    pub(super) org: OrgId,
    pub(super) path: &'a NamespacePath,
    pub(super) inherits: Inherits,
    pub(super) description: &'a Arc<str>,
    pub(super) settings: &'a Arc<Settings>,
    pub(super) writers: Option<&'a Reviewers>,
}

/// Creates a namespace at a free path of an org.
pub(super) fn create(state: &State, new: NewNamespace<'_>, context: &Context) -> Result<Decision, Rejection> {
    let NewNamespace { org, path, inherits, description, settings, writers } = new;
    if !state.orgs.contains_key(&org) {
        return Err(missing(format!("org {org}")));
    }
    if state.config.at(org, path).is_some() {
        return Err(ConfigRefusal::PathTaken(path.clone()).into());
    }

    // By default a namespace inherits from the path in front of its last segment, so `a/b` inherits from `a`.
    // The namespace `a` must exist even if another parent is named.
    let default_parent = default_parent(state, org, path)?;
    let parent = match inherits {
        Inherits::Front => default_parent,
        Inherits::From(id) => Some(named_parent(state, org, id)?),
    };
    let ancestor_count = parent.map_or(0, |parent| state.config.chain(parent).count());
    check_depth(ancestor_count + 1)?;

    // The org's limit is on the number of namespaces, so each namespace counts as 1.
    let namespace_count = state.config.usage.get(&org).map_or(0, |usage| usage.namespaces);
    let usage = OrgUsage { used: u64::from(namespace_count), more: 1, max: CONFIG_NAMESPACES as u64 };
    check_share(state, (org, path), "namespaces", usage, |_namespace| 1)?;

    check_length("a description", description, limits::CONFIG_DESCRIPTION_BYTES)?;
    check_settings(state, org, settings, writers)?;

    let namespace = NamespaceId::from_parts(context.now, context.random_bits(0));
    let mut events = vec![event(ConfigEvent::NamespaceCreated {
        namespace,
        org,
        path: path.clone(),
        parent,
        description: description.clone(),
        settings: settings.clone(),
    })];
    if let Some(writers) = writers {
        events.push(event(ConfigEvent::WritersSet { namespace, writers: Some(writers.clone()) }));
    }
    Ok(done(events, format!("created namespace {path}")))
}

/// Changes the parent, the description, the settings or the writers of a namespace.
pub(super) fn set(
    state: &State,
    namespace: NamespaceId,
    change: &NamespaceChange,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    let NamespaceChange {
        inherits: new_parent,
        description,
        settings,
        writers,
        inherit: settings_to_reset,
        expect,
    } = change;
    check_unchanged(record, expect.as_deref())?;

    let parent = match *new_parent {
        None => record.parent,
        Some(Inherits::Front) => default_parent(state, record.org, &record.path)?,
        Some(Inherits::From(id)) => Some(named_parent(state, record.org, id)?),
    };
    if parent != record.parent {
        check_move(state, namespace, parent)?;
    }

    let description = description.as_ref().unwrap_or(&record.description).clone();
    check_length("a description", &description, limits::CONFIG_DESCRIPTION_BYTES)?;

    // Only the changed settings are checked. The others may name a reviewer who has left the org since.
    let changed_settings = settings.as_deref().cloned().unwrap_or_default();
    check_settings(state, record.org, &changed_settings, writers.as_ref())?;
    let settings = Arc::new(record.settings.with(&changed_settings, settings_to_reset));
    let writers = match writers {
        Some(writers) => Some(writers.clone()),
        None if settings_to_reset.contains(&Setting::Writers) => None,
        None => record.writers.clone(),
    };

    let old_rules = rules(state, record.parent, &record.settings);
    let new_rules = rules(state, parent, &settings);
    let is_looser = new_rules.are_looser_than(&old_rules);

    let mut events = Vec::new();
    if parent != record.parent || description != record.description || settings != record.settings {
        events.push(event(ConfigEvent::NamespaceSet { namespace, parent, description, settings }));
    }
    if writers != record.writers {
        events.push(event(ConfigEvent::WritersSet { namespace, writers }));
    }
    if events.is_empty() {
        return Ok(done(Vec::new(), "nothing to change"));
    }

    let note = if is_looser { ": its review rules are now less strict" } else { "" };
    Ok(done(events, format!("changed namespace {}{note}", record.path)))
}

/// Checks that a namespace may inherit from another parent, or from none.
fn check_move(state: &State, namespace: NamespaceId, parent: Option<NamespaceId>) -> Result<(), Rejection> {
    if let Some(parent) = parent {
        check_no_cycle(state, namespace, parent)?;
        let ancestors = state.config.chain(parent).count();
        check_depth(ancestors + height(state, namespace, limits::CONFIG_INHERITANCE_DEPTH_MAX))?;
    }

    let mut after = state.config.clone();
    if let Some(moved) = after.namespaces.get_mut(&namespace).map(Arc::make_mut) {
        moved.parent = parent;
    }
    schema::allows_move(state, &after, namespace)
}

fn check_depth(depth: usize) -> Result<(), Rejection> {
    at_most("levels of namespace inheritance", depth as u64, limits::CONFIG_INHERITANCE_DEPTH_MAX as u64)
}

/// The review rules of a namespace with this parent and these settings.
fn rules(state: &State, parent: Option<NamespaceId>, own: &Settings) -> Rules {
    let mut chain = vec![own];
    if let Some(parent) = parent {
        chain.extend(state.config.chain(parent).map(|(_, ancestor)| &*ancestor.settings));
    }
    Rules::of(parent, &chain)
}

/// Deletes a namespace, unless another namespace inherits from it or an environment uses it.
///
/// `shown` describes the namespace as the user saw it. The deletion is refused if the namespace has changed since.
pub(super) fn delete(
    state: &State,
    namespace: NamespaceId,
    shown: &Content,
    confirmed: Option<&Confirmed>,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    if let Some(confirmed) = confirmed {
        confirmed.check()?;
    }
    Content::of_namespace(state, namespace).unchanged_since(shown)?;

    // The refusal names only a few of the namespaces that inherit from this one.
    let path = record.path.clone();
    let mut dependents: Vec<&str> =
        state.config.dependents_of(namespace).take(NAMED_DEPENDENTS_MAX).map(|path| path.as_str()).collect();
    dependents.sort_unstable();
    dependents.dedup();
    if !dependents.is_empty() {
        return Err(ConfigRefusal::Inherited { path, children: dependents.join(", ") }.into());
    }

    // Environments that use the namespace block its deletion, and so do deleted ones that can still be brought back.
    if let Some(env) = requirements::has_config(state, record.org, &path) {
        return Err(ConfigRefusal::Named { path, env }.into());
    }
    if let Some(env) = requirements::kept_with_config(state, record.org, &path) {
        return Err(ConfigRefusal::NamedByDeleted { path, label: state.env_label(env), env }.into());
    }

    let has_open_changes = state.config.open_changes_of(namespace).next().is_some();
    let has_values = record.values > 0;
    let loses_data = has_values || has_open_changes;
    if loses_data && confirmed.is_none() {
        return Err(Rejection::Unconfirmed { what: format!("namespace {path}") });
    }

    let deleted = ConfigEvent::NamespaceDeleted { namespace, confirmed: confirmed.cloned() };
    Ok(one_event(deleted, format!("deleted namespace {path}")))
}

/// The namespace at the parent path; none for a top-level path.
fn default_parent(state: &State, org: OrgId, path: &NamespacePath) -> Result<Option<NamespaceId>, Rejection> {
    let Some(front) = path.front() else { return Ok(None) };
    match state.config.at(org, &front) {
        Some((id, _)) => Ok(Some(id)),
        None => Err(ConfigRefusal::NoParent { path: path.clone(), front }.into()),
    }
}

/// Checks that a parent which a user has named exists in the org.
fn named_parent(state: &State, org: OrgId, id: NamespaceId) -> Result<NamespaceId, Rejection> {
    match find_namespace(state, id) {
        Ok(parent) if parent.org == org => Ok(id),
        _ => Err(missing(format!("namespace {id}"))),
    }
}

fn label(state: &State, id: NamespaceId) -> String {
    state.config.namespaces.get(&id).map_or_else(|| id.to_string(), |record| record.path.to_string())
}

fn check_no_cycle(state: &State, id: NamespaceId, parent: NamespaceId) -> Result<(), Rejection> {
    let ancestors: Vec<NamespaceId> = state.config.chain(parent).map(|(above, _)| above).collect();
    let Some(end) = ancestors.iter().position(|above| *above == id) else { return Ok(()) };

    let mut cycle = vec![label(state, id)];
    cycle.extend(ancestors[..=end].iter().map(|ancestor| label(state, *ancestor)));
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

    if let Some(reviewers) = &settings.reviewers {
        check_people(state, org, reviewers, "reviewers", "could not publish")?;
    }
    if let Some(writers) = writers {
        check_people(state, org, writers, "writers", "could not be written to")?;
    }
    Ok(())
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

    let org_name = state.orgs.get(&org).map(|org| &org.name);
    for id in &group.people {
        let is_member = state.people.get(id).is_some_and(|person| {
            person.is_present() && person.granted.roles.keys().any(|scope| scope.org() == org_name)
        });
        if !is_member {
            return Err(missing(format!("user {id}")));
        }
    }

    if group.people.is_empty() && group.roles.is_empty() {
        let what = format!("a namespace without {label}");
        return Err(Rejection::Invalid { what, why: why_empty });
    }
    Ok(())
}
