//! Namespaces: list, create, change, delete.

use crate::{
    from_api::{self, setting},
    namespace_requests::{NamespaceRef, VersionedNamespace, expected_change},
};
use holdfast_api::{
    ActRequest, Code, NamespaceChange, NamespaceRequest, NamespaceRow, NamespaceSettings, Page, Problem,
    SettingName,
};
use holdfast_domain::{
    Command, Content, State,
    config::{ConfigCommand, Inherits, Reviewers, Settings},
    state::Namespace,
};
use holdfast_server_http::{
    ActionPreview, Caller, Confirm, GuardedAction, Permission, Read, Result, Write, bound, missing, proof,
};
use holdfast_server_services::config_to_api;
use holdfast_types::{NamespaceId, NamespacePath, OrgId};
use std::{collections::BTreeSet, sync::Arc};

/// How many dependent namespaces the refusal of a deletion names.
const NAMED_DEPENDENTS_MAX: usize = 4;

/// `GET …/config`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<NamespaceRow>> {
    let state = &read.state;
    let paths = state.config.paths.iter();
    let visible = paths
        .filter(|((owner, _), id)| *owner == org && read.caller.reaches(state, state.namespace_scope(**id)));
    let Page { rows: ids, next } = read.page(visible.map(|((_, path), id)| (path.to_string(), *id)));

    // Rows are made only for the page, because each one looks up inherited settings.
    let mut rows = Vec::new();
    for id in ids {
        if let Some(namespace) = state.config.namespaces.get(&id) {
            rows.push(config_to_api::namespace(state, id, namespace));
        }
    }
    Ok(Page { rows, next })
}

/// `POST …/config`
pub(crate) async fn create(write: Write<NamespaceRequest>, org: OrgId) -> Result<ConfigCommand> {
    let state = &write.state;
    let NamespaceRequest { path, inherits, description, settings } = write.body;
    write.caller.must_reach(state, state.named_namespace_scope(org, &path))?;

    // By default a namespace inherits from the one at its parent path, which the caller must be allowed to read.
    let inherits = match inherits {
        Some(parent_path) => permitted_parent(state, &write.caller, org, &parent_path)?,
        None => {
            if let Some(front) = path.front()
                && let Some(scope) = state.named_namespace_scope(org, &front)
            {
                write.caller.must(state, Permission::Read, &scope)?;
            }
            Inherits::Front
        }
    };

    let (settings, writers) = convert_settings(state, org, settings)?;
    let description = description.into();
    let settings = Arc::new(settings);
    Ok(ConfigCommand::CreateNamespace { org, path, inherits, description, settings, writers })
}

/// `GET …/config/{namespace}`
pub(crate) async fn show(read: Read, namespace: VersionedNamespace) -> Result<NamespaceRow> {
    let NamespaceRef { id, record, .. } = namespace.0;
    Ok(config_to_api::namespace(&read.state, id, &record))
}

/// `POST …/config/{namespace}`: changes the parent, the description or the settings of a namespace.
pub(crate) async fn set(write: Write<NamespaceChange>, namespace: NamespaceRef) -> Result<ConfigCommand> {
    let state = &write.state;
    let org = namespace.org;
    let NamespaceChange { inherits: parent_path, description, settings, inherit: settings_to_reset } =
        write.body;
    let (settings, writers) = convert_settings(state, org, settings)?;
    must_reach_descendants(state, &write.caller, namespace.id)?;

    let mut new_parent = None;
    if settings_to_reset.contains(&SettingName::Inherits) {
        // Going back to the default parent needs the same permissions as naming it.
        if let Some(default_parent_path) = namespace.record.path.front() {
            permitted_parent(state, &write.caller, org, &default_parent_path)?;
        }
        new_parent = Some(Inherits::Front);
    }
    if let Some(parent_path) = parent_path {
        new_parent = Some(permitted_parent(state, &write.caller, org, &parent_path)?);
    }

    let change = holdfast_domain::config::NamespaceChange {
        inherits: new_parent,
        description: description.map(Into::into),
        settings: Some(Arc::new(settings)),
        writers,
        inherit: settings_to_reset.into_iter().filter_map(setting).collect(),
        expect: expected_change(&write.precondition),
    };
    Ok(ConfigCommand::SetNamespace { namespace: namespace.id, change })
}

/// Finds a namespace to inherit from, and checks the caller's permission on it and on its ancestors.
fn permitted_parent(state: &State, caller: &Caller, org: OrgId, path: &NamespacePath) -> Result<Inherits> {
    caller.must_reach(state, state.named_namespace_scope(org, path))?;
    let (id, _) = state.config.at(org, path).ok_or_else(|| missing(format_args!("namespace {path}")))?;
    must_reach_ancestors(state, caller, id)?;
    Ok(Inherits::From(id))
}

/// Fails unless the caller has its permission on all that a namespace inherits from: a schema can refuse their writes.
pub(crate) fn must_reach_ancestors(state: &State, caller: &Caller, id: NamespaceId) -> Result<()> {
    state.config.chain(id).try_for_each(|(id, _)| caller.must_reach(state, state.namespace_scope(id)))
}

/// Fails unless the caller has its permission on all namespaces that inherit from one. They get its settings, and
/// whether a schema fits them reveals their values. The error does not name them.
pub(crate) fn must_reach_descendants(state: &State, caller: &Caller, id: NamespaceId) -> Result<()> {
    for child in state.config.children_of(id) {
        if !caller.reaches(state, state.namespace_scope(child)) {
            let problem =
                Problem::new(Code::Forbidden, "a namespace outside your scopes inherits from this one");
            return Err(problem.with_hint("ask an operator of the org to do it").into());
        }
        must_reach_descendants(state, caller, child)?;
    }
    Ok(())
}

fn convert_settings(
    state: &State,
    org: OrgId,
    settings: NamespaceSettings,
) -> Result<(Settings, Option<Reviewers>)> {
    from_api::settings(state, org, settings).map_err(|name| {
        let problem = Problem::new(Code::NotFound, format!("user {name} does not exist"));
        problem.with_hint("holdfast users lists them").into()
    })
}

/// `POST …/config/{namespace}/delete`: deletes a namespace. Unless it is empty, the user has to confirm.
pub(crate) async fn delete(
    write: Write<ActRequest>,
    VersionedNamespace(namespace_ref): VersionedNamespace,
) -> Result<GuardedAction> {
    let state = &write.state;
    let NamespaceRef { id: namespace, record, .. } = namespace_ref;
    let shown = Content::of_namespace(state, namespace);
    must_reach_descendants(state, &write.caller, namespace)?;

    // The deletion is refused if other namespaces depend on this one. The refusal names a few of them, each once.
    let dependents: BTreeSet<&str> =
        state.config.dependents_of(namespace).take(NAMED_DEPENDENTS_MAX).map(NamespacePath::as_str).collect();
    let preview = match dependents.last() {
        None => Ok(preview_deletion(state, namespace, &record, &shown)),
        Some(last) => {
            let hint = format!("holdfast config namespaces delete {last}");
            let what =
                format!("{} would be left without {}", Vec::from_iter(dependents).join(", "), record.path);
            Err(Problem::new(Code::Conflict, what).with_hint(hint).into())
        }
    };

    let is_empty = record.values == 0 && state.config.open_changes_of(namespace).next().is_none();
    let confirm = if is_empty { Confirm::Never } else { Confirm::Always };
    Ok(GuardedAction::with(
        confirm,
        format!("namespaces delete {}", record.path),
        preview,
        move |confirmed| Command::Config(ConfigCommand::DeleteNamespace { namespace, shown, confirmed }),
    ))
}

fn preview_deletion(
    state: &State,
    id: NamespaceId,
    namespace: &Namespace,
    content: &Content,
) -> ActionPreview {
    let path = &namespace.path;
    let mut will = vec![format!(
        "This deletes the namespace {path}. Its values ({}) can no longer be read.",
        namespace.values
    )];
    let open = state.config.open_changes_of(id).count();
    if open > 0 {
        will.push(format!("Its unpublished changes ({open}) are withdrawn."));
    }
    will.push(format!("The path {path} can be used again."));

    ActionPreview {
        will,
        touches: vec![format!("No other namespace is affected, because none inherits from {path}.")],
        irreversible: vec![format!("A new namespace at {path} starts empty, at release 1.")],
        invariants: vec![proof("append_only", "the history stays in the log: holdfast events")],
        state: bound(content),
        ..ActionPreview::default()
    }
}
