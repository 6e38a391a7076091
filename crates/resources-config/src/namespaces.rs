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
    Command, Content, State as Decided,
    config::{ConfigCommand, Inherits, Reviewers, Settings},
    state::Namespace,
};
use holdfast_server_http::{
    ActionPreview, ApiError, Caller, Confirm, GuardedAction, Permission, Read, Result, Write, bound, missing,
    proof,
};
use holdfast_server_services::config_to_api;
use holdfast_types::{Name, NamespaceId, NamespacePath, OrgId};
use std::{collections::BTreeSet, sync::Arc};

/// `GET …/config`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<NamespaceRow>> {
    let state = &read.state;
    let of_org = state
        .config
        .paths
        .iter()
        .filter(|((of, _), id)| *of == org && read.caller.reaches(state, state.namespace_scope(**id)));
    // Rows are only created for the page: each looks up inherited settings.
    let Page { rows, next } = read.page(of_org.map(|((_, path), id)| (path.to_string(), *id)));
    let namespaces = rows.into_iter().filter_map(|id| Some((id, state.config.namespaces.get(&id)?)));
    Ok(Page {
        rows: namespaces.map(|(id, namespace)| config_to_api::namespace(state, id, namespace)).collect(),
        next,
    })
}

/// `POST …/config`
pub(crate) async fn create(write: Write<NamespaceRequest>, org: OrgId) -> Result<ConfigCommand> {
    let state = &write.state;
    let NamespaceRequest { path, inherits, description, settings } = write.body;
    write.caller.must_reach(state, state.named_namespace_scope(org, &path))?;
    if let Some(front) = path.front().filter(|_| inherits.is_none()) {
        let scope = state.named_namespace_scope(org, &front);
        scope.map_or(Ok(()), |scope| write.caller.must(state, Permission::Read, &scope))?;
    }
    let inherits =
        inherits.map_or(Ok(Inherits::Front), |from| from_path(state, &write.caller, org, &from))?;
    let (settings, writers) = of_org(state, org, settings)?;
    let description = description.into();
    let settings = Arc::new(settings);
    Ok(ConfigCommand::CreateNamespace { org, path, inherits, description, settings, writers })
}

/// `GET …/config/{namespace}`
pub(crate) async fn show(read: Read, namespace: VersionedNamespace) -> Result<NamespaceRow> {
    let NamespaceRef { id, record, .. } = namespace.0;
    Ok(config_to_api::namespace(&read.state, id, &record))
}

/// `POST …/config/{namespace}`
pub(crate) async fn set(write: Write<NamespaceChange>, namespace: NamespaceRef) -> Result<ConfigCommand> {
    let state = &write.state;
    let org = namespace.org;
    let NamespaceChange { inherits, description, settings, inherit } = write.body;
    let (settings, writers) = of_org(state, org, settings)?;
    let front = inherit.contains(&SettingName::Inherits).then_some(Inherits::Front);
    must_reach_descendants(state, &write.caller, namespace.id)?;
    if let Some(path) = front.and(namespace.record.path.front()) {
        from_path(state, &write.caller, org, &path)?;
    }
    let change = holdfast_domain::config::NamespaceChange {
        inherits: inherits.map(|from| from_path(state, &write.caller, org, &from)).transpose()?.or(front),
        description: description.map(Into::into),
        settings: Some(Arc::new(settings)),
        writers,
        inherit: inherit.into_iter().filter_map(setting).collect(),
        expect: expected_change(&write.precondition),
    };
    Ok(ConfigCommand::SetNamespace { namespace: namespace.id, change })
}

/// A namespace to inherit from.
fn from_path(state: &Decided, caller: &Caller, org: OrgId, path: &NamespacePath) -> Result<Inherits> {
    caller.must_reach(state, state.named_namespace_scope(org, path))?;
    let (id, _) = state.config.at(org, path).ok_or_else(|| missing(format_args!("namespace {path}")))?;
    must_reach_ancestors(state, caller, id).map(|()| Inherits::From(id))
}

/// Fails unless the caller has its permission on all that a namespace inherits from: a schema can refuse their writes.
pub(crate) fn must_reach_ancestors(state: &Decided, caller: &Caller, id: NamespaceId) -> Result<()> {
    state.config.chain(id).try_for_each(|(id, _)| caller.must_reach(state, state.namespace_scope(id)))
}

/// The same for all that inherit from it, which are not named: they get its settings, and whether a schema fits them
/// tells their values.
pub(crate) fn must_reach_descendants(state: &Decided, caller: &Caller, id: NamespaceId) -> Result<()> {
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

fn of_org(state: &Decided, org: OrgId, settings: NamespaceSettings) -> Result<(Settings, Option<Reviewers>)> {
    let unknown_user = |name: Name| -> ApiError {
        let problem = Problem::new(Code::NotFound, format!("user {name} does not exist"));
        problem.with_hint("holdfast users lists them").into()
    };
    from_api::settings(state, org, settings).map_err(unknown_user)
}

/// `POST …/config/{namespace}/delete`
pub(crate) async fn delete(
    write: Write<ActRequest>,
    VersionedNamespace(namespace_ref): VersionedNamespace,
) -> Result<GuardedAction> {
    let state = &write.state;
    let namespace = namespace_ref.id;
    let shown = Content::of_namespace(state, namespace_ref.id);
    must_reach_descendants(state, &write.caller, namespace)?;
    let dependents = state.config.dependents_of(namespace).take(4).map(NamespacePath::as_str);
    // A child namespace that also inherits from it is found twice.
    let dependents: Vec<&str> = dependents.collect::<BTreeSet<_>>().into_iter().collect();
    let explained = match dependents.last() {
        None => Ok(explained(state, namespace, &namespace_ref.record, &shown)),
        Some(last) => {
            let what =
                format!("{} would be left without {}", dependents.join(", "), namespace_ref.record.path);
            let hint = format!("holdfast config namespaces delete {last}");
            Err(Problem::new(Code::Conflict, what).with_hint(hint).into())
        }
    };
    let is_empty = namespace_ref.record.values == 0 && state.config.open_of(namespace).next().is_none();
    let confirm = if is_empty { Confirm::Never } else { Confirm::Always };
    let name = format!("namespaces delete {}", namespace_ref.record.path);
    let command =
        move |confirmed| Command::Config(ConfigCommand::DeleteNamespace { namespace, shown, confirmed });
    Ok(GuardedAction::with(confirm, name, explained, command))
}

fn explained(state: &Decided, id: NamespaceId, namespace: &Namespace, content: &Content) -> ActionPreview {
    let path = &namespace.path;
    let mut will = vec![format!(
        "This deletes the namespace {path}. Its values ({}) can no longer be read.",
        namespace.values
    )];
    let open = state.config.open_of(id).count();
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
