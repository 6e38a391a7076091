//! The schema of a namespace. One that existing values violate is refused with a list of them, unless the caller
//! confirms it.

use crate::{
    namespace_requests::{NamespaceRef, VersionedNamespace, expected_change},
    namespaces,
};
use holdfast_api::{Code, SchemaAnswer, SchemaRequest, exact_json};
use holdfast_domain::{
    Command, Content, State,
    config::{ConfigCommand, ConfigRefusal, Schema},
    state::Namespace,
};
use holdfast_server_http::{
    ActionPreview, Confirm, GuardedAction, Read, Result, Write, bound, proof, refused, submission,
};
use holdfast_types::NamespacePath;
use serde_json::Value as Json;
use std::sync::Arc;

/// `GET …/schema`
pub(crate) async fn show(read: Read, namespace: NamespaceRef) -> Result<SchemaAnswer> {
    let config = &read.state.config;
    let Some((owner, schema)) = config.schema(namespace.id) else {
        return Ok(SchemaAnswer { of: None, schema: Json::Null });
    };
    let of = config.namespaces.get(&owner).map(|namespace| namespace.path.clone());
    // The schema was parsed when it was set.
    Ok(SchemaAnswer { of, schema: serde_json::from_str(schema.text()).unwrap_or_default() })
}

/// `POST …/schema`: sets the schema of a namespace, or removes it if the body has `null`.
pub(crate) async fn set(
    write: Write<SchemaRequest>,
    VersionedNamespace(namespace_ref): VersionedNamespace,
) -> Result<GuardedAction> {
    let state = &write.state;
    let schema = write.body.schema;
    namespaces::must_reach_ancestors(state, &write.caller, namespace_ref.id)?;
    namespaces::must_reach_descendants(state, &write.caller, namespace_ref.id)?;
    if exact_json::is_lost(&schema) {
        let detail = format!("the schema cannot be stored exactly: {}", exact_json::LOST);
        return Err(refused(Code::InvalidSchema, detail));
    }

    // A `null` removes the namespace's own schema. Its values must then satisfy the inherited schema.
    let text: Option<Arc<str>> = if schema.is_null() { None } else { Some(schema.to_string().into()) };
    let effective = match &text {
        Some(text) => Schema::parse(text).map(Some),
        None => Ok(inherited(state, &namespace_ref.record)),
    };
    let violations = match &effective {
        Ok(Some(schema)) => Content::of_schema(state, namespace_ref.id, schema),
        Ok(None) | Err(_) => Content::default(),
    };
    let preview = match effective {
        Ok(_) => Ok(preview_schema(&namespace_ref.record.path, &violations)),
        Err(fault) => Err(submission::would_be_refused(&ConfigRefusal::from(fault).into())),
    };

    // A confirmation overrides the violations. Without a confirmation, the command is refused with a list of them.
    let has_violations = violations.iter().next().is_some();
    let confirm = if has_violations { Confirm::IfRequested } else { Confirm::Never };

    // The version of the namespace that the client expects is compared again when the command is decided.
    let expect = expected_change(&write.precondition);
    let namespace = namespace_ref.id;
    let name = format!("namespaces set-schema {}", namespace_ref.record.path);
    Ok(GuardedAction::with(confirm, name, preview, move |confirmed: Option<_>| {
        let forced = confirmed.map(|confirmed| (violations, confirmed));
        Command::Config(ConfigCommand::SetSchema { namespace, schema: text, expect, forced })
    }))
}

/// The schema that applies when the namespace's own is removed; none if it has no schema to remove.
fn inherited(state: &State, namespace: &Namespace) -> Option<Schema> {
    let parent = namespace.parent?;
    let (_, schema) = state.config.schema(parent)?;
    if namespace.schema.is_some() { Some(schema.clone()) } else { None }
}

fn preview_schema(path: &NamespacePath, violations: &Content) -> ActionPreview {
    let mut will = vec![format!("From now on {path} enforces this schema.")];
    will.extend(violations.iter().map(|(location, why)| format!("{location} violates it: {why}")));
    ActionPreview {
        will,
        touches: vec![format!(
            "This affects {path} and the namespaces that inherit its schema. No value changes."
        )],
        irreversible: Vec::new(),
        invariants: vec![proof("append_only", "the previous schema stays in the log: holdfast events")],
        state: bound(violations),
        ..ActionPreview::default()
    }
}
