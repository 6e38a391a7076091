//! Configuration: namespaces, writes, changes and their reviews.
//!
//! The server checks who may read and write configuration at all. Who may write, approve and publish in a
//! namespace is checked here, by its settings at that time.

mod change;
mod namespace;
mod release;
mod review;
mod rollouts;
mod schema;

pub use review::{approvals, can_approve};

use super::{Author, ConfigCommand, ConfigEvent, ConfigRefusal};
use crate::{
    decide::{Context, Decision, Rejection, at_most, done, missing, user_of},
    event::{Actor, Event},
    state::{Change, Namespace, State},
};
use holdfast_types::{ChangeId, ConfigKey, EventId, NamespaceId, ValueKind, limits};
use namespace::NewNamespace;
use release::DirectWrite;
use std::sync::Arc;

/// The same over all parts of the values that one command validates. A step takes a few nanoseconds and blocks other
/// decisions.
pub const CONFIG_SCHEMA_TOTAL_STEPS: u64 = 100_000_000;
/// Bytes of schemas compiled for one command, on their first use by a server. Each byte takes a few hundred nanoseconds
/// and blocks other decisions. One schema always fits; the next attempt compiles the rest.
pub const CONFIG_SCHEMA_COMPILE_BYTES: u64 = super::CONFIG_SCHEMA_BYTES as u64;
/// Required values that one command checks, when it sets a schema or removes something inherited.
pub const CONFIG_REQUIRED_CHECKS_MAX: u64 = 50_000;

/// Passes a configuration command to the function that checks it and produces its events.
pub(crate) fn decide(
    state: &State,
    command: &ConfigCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        ConfigCommand::CreateNamespace { org, path, inherits, description, settings, writers } => {
            let new = NewNamespace {
                org: *org,
                path,
                inherits: *inherits,
                description,
                settings,
                writers: writers.as_ref(),
            };
            namespace::create(state, new, context)
        }
        ConfigCommand::SetNamespace { namespace, change } => namespace::set(state, *namespace, change),
        ConfigCommand::DeleteNamespace { namespace, shown, confirmed } => {
            namespace::delete(state, *namespace, shown, confirmed.as_ref())
        }
        ConfigCommand::SetSchema { namespace, schema, expect, forced } => {
            check_unchanged(find_namespace(state, *namespace)?, expect.as_deref())?;
            schema::set(state, *namespace, schema.as_ref(), forced.as_ref())
        }

        ConfigCommand::Write { namespace, edits, note } => {
            release::write(state, *namespace, DirectWrite { edits, note, stages: None }, context)
        }
        ConfigCommand::WriteInStages { namespace, edits, note, stages } => {
            let write = DirectWrite { edits, note, stages: Some(stages) };
            release::write(state, *namespace, write, context)
        }
        ConfigCommand::OnlyIf { namespace, versions, write } => {
            release::check_versions(state, *namespace, versions)?;
            decide(state, write, context)
        }

        ConfigCommand::SetStages { namespace, stages, expect } => {
            check_unchanged(find_namespace(state, *namespace)?, expect.as_deref())?;
            rollouts::set(state, *namespace, stages.as_ref())
        }
        ConfigCommand::Rollout { namespace, release, step } => {
            rollouts::step(state, *namespace, *release, step, context)
        }

        ConfigCommand::Draft { namespace, title, edits } => {
            change::draft(state, *namespace, title, edits, context)
        }
        ConfigCommand::Change { change, step } => change::step(state, *change, step, context),
        ConfigCommand::Reveal { namespace, key, from, version } => {
            reveal(state, *namespace, SecretRef { from: *from, key, version: *version }, context)
        }
    }
}

/// One version of a secret, in the namespace that holds it.
struct SecretRef<'a> {
    from: NamespaceId,
    key: &'a ConfigKey,
    version: u32,
}

/// Records that a secret is shown, in the namespace that sets it. The version is the one that was decrypted:
/// there may be a newer one.
fn reveal(
    state: &State,
    namespace: NamespaceId,
    secret: SecretRef<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let SecretRef { from, key, version } = secret;
    let requested = find_namespace(state, namespace)?;
    let exists = state.config.effective(from, key).is_some_and(|(owner, entry)| {
        let is_secret = entry.value().is_some_and(|value| value.kind == ValueKind::Secret);
        owner == from && is_secret && version <= entry.version
    });
    if !exists {
        return Err(missing(format!("secret {key} of {}", requested.path)));
    }

    let by = author_of(state, context.actor);
    let summary = format!("revealed {key} of {}", requested.path);
    Ok(one_event(ConfigEvent::Revealed { namespace: from, by, key: key.clone(), version }, summary))
}

/// The author behind an actor, as reviews see it: a user's token is the user.
pub fn author_of(state: &State, actor: Actor) -> Author {
    match (actor, actor_person(state, actor)) {
        (_, Some(person)) => Author::Person(person),
        (Actor::Token(token), None) => Author::Token(token),
        (Actor::Person(_) | Actor::System | Actor::Node(_), None) => Author::Platform,
    }
}

fn actor_person(state: &State, actor: Actor) -> Option<holdfast_types::PersonId> {
    user_of(state, actor)?;
    match actor {
        Actor::Person(id) => Some(id),
        Actor::Token(id) => match state.tokens.get(&id)?.holder {
            Some(crate::state::Holder::Person(id)) => Some(id),
            _ => None,
        },
        Actor::System | Actor::Node(_) => None,
    }
}

fn find_namespace(state: &State, id: NamespaceId) -> Result<&Arc<Namespace>, Rejection> {
    state.config.namespaces.get(&id).ok_or_else(|| missing(format!("namespace {id}")))
}

/// Checks that the namespace was last changed by one of the expected events.
fn check_unchanged(record: &Namespace, expect: Option<&[EventId]>) -> Result<(), Rejection> {
    if expect.is_none_or(|seen| seen.contains(&record.changed)) {
        return Ok(());
    }
    let what = record.path.to_string();
    let event = Some(record.changed);
    Err(ConfigRefusal::OtherState { what, event }.into())
}

fn find_change(state: &State, id: ChangeId) -> Result<&Arc<Change>, Rejection> {
    state.config.changes.get(&id).ok_or_else(|| missing(format!("an open change {id}")))
}

fn event(event: ConfigEvent) -> Event {
    Event::Config(event)
}

fn one_event(config_event: ConfigEvent, summary: impl Into<String>) -> Decision {
    done(vec![event(config_event)], summary)
}

/// Checks the length of a text.
fn check_length(what: &str, text: &str, limit: usize) -> Result<(), Rejection> {
    at_most(format!("bytes of {what}"), text.len(), limit)
}

/// A text that must not be empty.
fn check_text(what: &str, text: &str) -> Result<(), Rejection> {
    if text.trim().is_empty() {
        return Err(Rejection::Invalid { what: what.to_owned(), why: "is empty" });
    }
    check_length(what, text, limits::CONFIG_COMMENT_BYTES)
}
