//! Converts values and settings from the API to the domain.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{EditBody, NamespaceSettings, PutBody, ReviewersBody, SettingName, ValueBody, exact_json};
use holdfast_domain::{
    Actor, State,
    config::{Edit, Expect, InvalidValue, Put, Reviewers, Setting, Settings, Value},
    state::{Change, Entry},
};
use holdfast_server_http::permissions;
use holdfast_types::{ConfigKey, Name, NamespaceId, OrgId, PersonId, ValueKind};
use serde_json::Value as Json;
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

/// Converts settings; also returns the writers.
///
/// # Errors
/// The name of a user that does not exist in the org.
pub(crate) fn settings(
    state: &State,
    org: OrgId,
    given: NamespaceSettings,
) -> Result<(Settings, Option<Reviewers>), Name> {
    let NamespaceSettings { direct, approvals, four_eyes, reviewers, writers, entries, bytes } = given;
    let reviewers = reviewers.map(|given| of_reviewers(state, org, given)).transpose()?;
    let writers = writers.map(|given| of_reviewers(state, org, given)).transpose()?;
    Ok((Settings { direct, approvals, four_eyes, reviewers, entries, bytes }, writers))
}

fn of_reviewers(state: &State, org: OrgId, given: ReviewersBody) -> Result<Reviewers, Name> {
    let mut people = BTreeSet::new();
    for name in given.people {
        match state.person_names.get(&name) {
            Some(&id) if is_member(state, org, id) => people.insert(id),
            _ => return Err(name),
        };
    }
    Ok(Reviewers { roles: given.roles.into_iter().map(permissions::from_api).collect(), people })
}

/// Whether a user has a role on an org, or on anything in it.
fn is_member(state: &State, org: OrgId, person: PersonId) -> bool {
    let Some(org_scope) = state.org_scope(org) else { return false };
    state.roles_of(Actor::Person(person)).any(|(scope, _)| org_scope.contains(scope))
}

/// Converts the name of a setting. `Inherits` has no equivalent.
pub(crate) const fn setting(name: SettingName) -> Option<Setting> {
    Some(match name {
        SettingName::Direct => Setting::Direct,
        SettingName::Approvals => Setting::Approvals,
        SettingName::FourEyes => Setting::FourEyes,
        SettingName::Reviewers => Setting::Reviewers,
        SettingName::Writers => Setting::Writers,
        SettingName::Entries => Setting::Entries,
        SettingName::Bytes => Setting::Bytes,
        SettingName::Inherits => return None,
    })
}

/// Converts the edits of a request, and validates their values.
///
/// An edit without a description or tags keeps those of the current value. A secret without a text keeps the text that
/// it has in the draft, or else its current text.
///
/// # Errors
/// Returns the key of the first invalid value, and what is wrong with it.
pub(crate) fn edits(
    state: &State,
    namespace: NamespaceId,
    draft: Option<&Change>,
    bodies: Vec<EditBody>,
) -> Result<Vec<Edit>, (ConfigKey, InvalidValue)> {
    let mut edits = Vec::new();
    for EditBody { key, put: body, expect: expected_version } in bodies {
        let current = state.config.namespaces.get(&namespace).and_then(|record| record.entries.get(&key));
        let drafted_secret = draft.and_then(|draft| secret_in_draft(draft, &key));

        let put = match body {
            PutBody::Set(value_body) => {
                let was_secret = drafted_secret.is_some() || state.config.is_secret(namespace, &key);
                let before = drafted_secret.or(current.and_then(Entry::value)).map(Arc::as_ref);
                let value =
                    value(&value_body, before, was_secret).map_err(|invalid| (key.clone(), invalid))?;
                Put::Set(Arc::new(value))
            }
            PutBody::Delete => Put::Delete,
            PutBody::Inherit => Put::Inherit,
        };

        // An edit that keeps the current text of a secret expects the current version, so that a concurrent update is
        // not lost. If the text comes from the draft, no version is expected.
        let expect = match expected_version {
            Some(version) => Some(Expect::Version(version)),
            None if drafted_secret.is_some() => None,
            None => expect_unchanged(current, &put),
        };
        edits.push(Edit { key, put, expect });
    }
    Ok(edits)
}

fn secret_in_draft<'a>(draft: &'a Change, key: &ConfigKey) -> Option<&'a Arc<Value>> {
    match &draft.edits.get(key)?.edit.put {
        Put::Set(value) if value.kind == ValueKind::Secret => Some(value),
        _ => None,
    }
}

/// Expects the current version where a secret keeps its text, so that a concurrent update is not lost.
pub fn expect_unchanged(before: Option<&Entry>, put: &Put) -> Option<Expect> {
    let keeps_text = matches!(put, Put::Set(value) if value.as_sealed().is_some());
    if !keeps_text {
        return None;
    }
    before.map(|entry| Expect::Version(entry.version))
}

/// Converts a value to its canonical form. `before`: the current value of the key.
///
/// # Errors
/// The value does not match its type or is too long.
pub fn value(body: &ValueBody, before: Option<&Value>, was_secret: bool) -> Result<Value, InvalidValue> {
    if exact_json::is_lost(&body.value) {
        return Err(InvalidValue::new("a storable value", exact_json::LOST));
    }

    let kind = kind(body.kind, was_secret, || holdfast_formats::kind(&body.value))?;
    let description = body.description.as_deref();
    let tags = body.tags.as_deref();
    if kind != ValueKind::Secret || !body.value.is_null() {
        return of_bytes(kind, &bytes(kind, &body.value)?, description, tags, before);
    }

    // The API shows a secret without its text. When it is sent back like that, it keeps its text.
    let Some(previous) = before.filter(|before| before.kind == ValueKind::Secret) else {
        return Err(InvalidValue::new(
            "a secret",
            "no value was given, and there is no previous secret to keep",
        ));
    };
    Ok(Value { bytes: previous.bytes.clone(), ..of_bytes(kind, b"", description, tags, before)? })
}

/// The type of a value. The type of a former secret must be given explicitly, so that it is not published by
/// accident.
///
/// # Errors
/// The key had a secret, and no type is given.
pub(crate) fn kind(
    given: Option<ValueKind>,
    was_secret: bool,
    meant: impl FnOnce() -> ValueKind,
) -> Result<ValueKind, InvalidValue> {
    match given {
        Some(kind) => Ok(kind),
        None if was_secret => Err(InvalidValue::new(
            "marked as a secret",
            "the key holds a secret, so `kind` (--type) is required",
        )),
        None => Ok(meant()),
    }
}

/// Creates a value from bytes. Missing fields are taken from `before`.
///
/// # Errors
/// The bytes do not match the type or are too long.
pub(crate) fn of_bytes(
    kind: ValueKind,
    bytes: &[u8],
    description: Option<&str>,
    tags: Option<&[Name]>,
    before: Option<&Value>,
) -> Result<Value, InvalidValue> {
    let description = description.or(before.map(|before| &*before.description)).unwrap_or_default();
    let tags = tags.or(before.map(|before| &*before.tags)).unwrap_or_default();
    Value::new(kind, bytes, description, tags)
}

fn bytes(kind: ValueKind, value: &Json) -> Result<Cow<'_, [u8]>, InvalidValue> {
    match (kind, value) {
        (ValueKind::Json, value) => Ok(value.to_string().into_bytes().into()),
        (ValueKind::Binary, Json::String(text)) => match STANDARD.decode(text) {
            Ok(bytes) => Ok(bytes.into()),
            Err(error) => Err(InvalidValue::new("bytes in base64", error.to_string())),
        },
        // Numbers and booleans may be given as strings.
        (_, Json::String(text)) => Ok(text.as_bytes().into()),
        (ValueKind::Number | ValueKind::Boolean, value) => Ok(value.to_string().into_bytes().into()),
        (kind, _) => {
            Err(InvalidValue::new("a string", format!("a value of kind {kind} must be a JSON string")))
        }
    }
}
