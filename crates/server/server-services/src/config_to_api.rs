//! Converts configuration from the domain to the API.

use crate::roles_to_api;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{
    ByWhom, NamespaceRow, NamespaceSettings, PublicationRow, PutBody, ReviewersBody, ValueBody, ValueRow,
    VersionKind, VersionRow,
};
use holdfast_domain::{
    State,
    config::{Author, Put, Reviewers, Value},
    state::{Entry, Namespace, Policy},
    view::{self, VersionEffect},
};
use holdfast_types::{ByteSize, ConfigKey, NamespaceId, NamespacePath, ValueKind, hex};
use serde_json::Value as Json;

/// A namespace with its own and its effective settings.
pub fn namespace(state: &State, id: NamespaceId, namespace: &Namespace) -> NamespaceRow {
    let pause = namespace.rollout.as_ref().and_then(|rollout| rollout.paused.as_ref());
    NamespaceRow {
        id,
        path: namespace.path.clone(),
        inherits: namespace.parent.and_then(|parent| namespace_path(state, parent)),
        description: namespace.description.to_string(),
        settings: settings(state, namespace),
        effective: effective(state, &state.config.policy(id)),
        schema_of: state.config.schema(id).and_then(|(owner, _)| namespace_path(state, owner)),
        release: namespace.release,
        paused: pause.map(ToString::to_string),
        values: namespace.values,
        bytes: namespace.bytes,
        open_changes: state.config.open_changes_of(id).count() as u32,
        changed: namespace.changed,
    }
}

fn namespace_path(state: &State, id: NamespaceId) -> Option<NamespacePath> {
    state.config.namespaces.get(&id).map(|namespace| namespace.path.clone())
}

fn settings(state: &State, namespace: &Namespace) -> NamespaceSettings {
    let own = &namespace.settings;
    NamespaceSettings {
        direct: own.direct,
        approvals: own.approvals,
        four_eyes: own.four_eyes,
        reviewers: own.reviewers.as_ref().map(|group| reviewers(state, group)),
        writers: namespace.writers.as_ref().map(|group| reviewers(state, group)),
        entries: own.entries,
        bytes: own.bytes,
    }
}

fn effective(state: &State, policy: &Policy) -> NamespaceSettings {
    NamespaceSettings {
        direct: Some(policy.direct),
        approvals: Some(policy.approvals),
        four_eyes: Some(policy.four_eyes),
        reviewers: Some(reviewers(state, &policy.reviewers)),
        writers: Some(reviewers(state, &policy.writers)),
        entries: Some(policy.entries),
        bytes: Some(ByteSize::from_bytes(policy.bytes)),
    }
}

fn reviewers(state: &State, own: &Reviewers) -> ReviewersBody {
    let people = own.people.iter().filter_map(|id| state.people.get(id)).map(|person| person.name.clone());
    ReviewersBody {
        roles: own.roles.iter().filter_map(|role| roles_to_api::to_api(*role)).collect(),
        people: people.collect(),
    }
}

/// The user or program that did something, with its name.
pub fn by_whom(state: &State, who: Author) -> ByWhom {
    let name = match who {
        Author::Person(id) => state.people.get(&id).map(|person| person.name.to_string()),
        Author::Token(id) => state.tokens.get(&id).map(|token| token.name.to_string()),
        Author::Platform => Some("the platform".to_owned()),
    };
    let id = who.to_string();
    ByWhom { name: name.unwrap_or_else(|| id.clone()), id }
}

/// A version of a key.
pub fn version(state: &State, row: &view::VersionRow) -> VersionRow {
    let (became, kind, bytes, sha256) = match row.became {
        VersionEffect::Set { kind, bytes, hash } => {
            (VersionKind::Set, Some(kind), bytes, Some(hex::encode(hash)))
        }
        VersionEffect::Deleted => (VersionKind::Deleted, None, 0, None),
        VersionEffect::Inherited => (VersionKind::Inherited, None, 0, None),
    };
    VersionRow {
        version: row.version,
        release: row.release,
        became,
        kind,
        bytes,
        sha256,
        event: row.published.event,
        at: row.published.at,
        by: by_whom(state, row.by),
    }
}

/// A release of a namespace.
pub fn publication(state: &State, row: &view::Publication) -> PublicationRow {
    PublicationRow {
        release: row.release,
        event: row.published.event,
        at: row.published.at,
        by: by_whom(state, row.by),
        change: row.change,
        note: row.note.to_string(),
        keys: row.keys,
        break_glass: row.break_glass.as_deref().map(str::to_owned),
    }
}

/// A value as JSON: bytes in base64, secrets as null.
pub fn json(value: &Value) -> Json {
    let bytes = value.bytes.as_bytes();
    match value.kind {
        ValueKind::Binary => Json::String(STANDARD.encode(bytes)),
        ValueKind::Secret => Json::Null,
        _ => value.json().expect("what is neither bytes nor a secret can stand in JSON"),
    }
}

/// The row of a value; none if the entry has no value.
pub fn row(state: &State, from: NamespaceId, key: &ConfigKey, entry: &Entry) -> Option<ValueRow> {
    row_of(&state.config.namespaces.get(&from)?.path, key, entry)
}

/// The row of a value of a namespace that may be deleted.
pub fn row_of(from: &NamespacePath, key: &ConfigKey, entry: &Entry) -> Option<ValueRow> {
    let value = entry.value()?;
    Some(ValueRow {
        key: key.clone(),
        kind: value.kind,
        value: json(value),
        description: value.description.to_string(),
        tags: value.tags.to_vec(),
        from: from.clone(),
        version: entry.version,
        release: entry.release,
        event: entry.event,
        shadows: None,
    })
}

/// Converts a proposed edit.
pub fn put(put: &Put) -> PutBody {
    match put {
        Put::Set(value) => PutBody::Set(ValueBody {
            kind: Some(value.kind),
            value: json(value),
            description: Some(value.description.to_string()),
            tags: Some(value.tags.to_vec()),
        }),
        Put::Delete => PutBody::Delete,
        Put::Inherit => PutBody::Inherit,
    }
}
