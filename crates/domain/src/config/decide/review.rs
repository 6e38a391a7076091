//! Permissions of writers and reviewers, by the namespace's effective settings at decision time.

use super::{actor_person, author_of, find_namespace};
use crate::{
    command::Context,
    config::decide::change::CONFIG_APPROVALS,
    config::{ConfigRefusal, Reviewers, Who},
    event::{Actor, Role},
    rejection::Rejection,
    state::{Change, Person, Policy, State, WRITERS},
};
use holdfast_types::{NamespaceId, PersonId, Timestamp};

/// How many approvals a change needs. Where four eyes are asked for that is one at least; and one more than
/// otherwise, if a token without a user wrote part of it: its holder may be one of the approvers.
pub(super) fn needed(policy: &Policy, change: &Change) -> u8 {
    if !policy.four_eyes {
        return policy.approvals;
    }
    let has_non_user_author = change.writers.iter().any(|by| !matches!(by, Who::Person(_)));
    (policy.approvals.max(1) + u8::from(has_non_user_author)).min(CONFIG_APPROVALS)
}

/// How many approvals a change has that count now, and how many it needs.
pub fn approvals(state: &State, change: &Change, now: Timestamp) -> (u8, u8) {
    let policy = state.config.policy(change.namespace);
    (approved(state, &policy, change, now), needed(&policy, change))
}

/// Whether a change needs an approval that this actor can still give.
pub fn can_approve(state: &State, change: &Change, actor: Actor, now: Timestamp) -> bool {
    let (policy, by) = (state.config.policy(change.namespace), author_of(state, actor));
    change.stage.is_reviewed()
        && approved(state, &policy, change, now) < needed(&policy, change)
        && caller_is_reviewer(state, &policy, actor, now)
        && may_approve(&policy, change, by)
        && !change.approvals.iter().any(|approval| approval.by == by)
}

/// How many approvals of a change count now: those of users who could still give one.
pub(super) fn approved(state: &State, policy: &Policy, change: &Change, now: Timestamp) -> u8 {
    let counts = |by: Who| is_reviewer(state, policy, by, now) && may_approve(policy, change, by);
    change.approvals.iter().filter(|approval| counts(approval.by)).count() as u8
}

/// Whether an approval by `by` counts, provided that it is a reviewer.
pub(super) fn may_approve(policy: &Policy, change: &Change, by: Who) -> bool {
    !policy.four_eyes || matches!(by, Who::Person(_)) && !change.writers.contains(&by)
}

/// Whether `by` is a reviewer.
pub(super) fn is_reviewer(state: &State, policy: &Policy, by: Who, now: Timestamp) -> bool {
    match by {
        Who::Person(id) => state
            .people
            .get(&id)
            .is_some_and(|person| person.is_present() && policy.reviewers.include(id, person.role)),
        Who::Token(id) => {
            state.tokens.get(&id).is_some_and(|token| token.lives(now) && policy.reviewers.has(token.role))
        }
        Who::Platform => false,
    }
}

/// Whether `by` is a writer. Users with a read-only role are not, even if they are named.
pub(super) fn is_writer(state: &State, policy: &Policy, by: Who, now: Timestamp) -> bool {
    match by {
        Who::Person(id) => state.people.get(&id).is_some_and(|person| {
            person.is_present() && WRITERS.contains(&person.role) && policy.writers.include(id, person.role)
        }),
        Who::Token(id) => {
            state.tokens.get(&id).is_some_and(|token| token.lives(now) && policy.writers.has(token.role))
        }
        Who::Platform => true,
    }
}

/// Whether the caller is a writer, with the rights of its token.
pub(super) fn caller_is_writer(state: &State, policy: &Policy, context: &Context) -> bool {
    let Context { actor, now, .. } = *context;
    actor == Actor::System
        || caller_is_one_of(state, &policy.writers, actor)
            && is_writer(state, policy, author_of(state, actor), now)
}

/// Rejects a caller who is not a writer.
pub(super) fn require_writer(
    state: &State,
    policy: &Policy,
    namespace: NamespaceId,
    what: &'static str,
    context: &Context,
) -> Result<(), Rejection> {
    if caller_is_writer(state, policy, context) {
        return Ok(());
    }
    let path = find_namespace(state, namespace)?.path.clone();
    Err(ConfigRefusal::NotAWriter { path, what, writers: names_of(state, &policy.writers) }.into())
}

/// Whether the caller may set reviewers and publish by break-glass.
pub(super) fn caller_is_operator(state: &State, actor: Actor) -> bool {
    state.role_of(actor).is_some_and(|role| Role::OPERATORS.contains(&role))
}

/// Whether the caller is a reviewer.
fn caller_is_reviewer(state: &State, policy: &Policy, actor: Actor, now: Timestamp) -> bool {
    caller_is_one_of(state, &policy.reviewers, actor)
        && is_reviewer(state, policy, author_of(state, actor), now)
}

/// Whether the caller is one of these. A token with a lower role than its user counts with its own role.
fn caller_is_one_of(state: &State, group: &Reviewers, actor: Actor) -> bool {
    let whole = |id| state.people.get(&id).map(|person| person.role) == state.role_of(actor);
    let named = actor_person(state, actor).is_some_and(|id| group.people.contains(&id) && whole(id));
    named || state.role_of(actor).is_some_and(|role| group.has(role))
}

/// Rejects a caller who is not a reviewer.
pub(super) fn require_reviewer(
    state: &State,
    policy: &Policy,
    namespace: NamespaceId,
    what: &'static str,
    context: &Context,
) -> Result<(), Rejection> {
    if caller_is_reviewer(state, policy, context.actor, context.now) {
        return Ok(());
    }
    let path = find_namespace(state, namespace)?.path.clone();
    Err(ConfigRefusal::NotAReviewer { path, what, reviewers: names_of(state, &policy.reviewers) }.into())
}

fn names_of(state: &State, group: &Reviewers) -> String {
    let roles = group.roles.iter().map(|role| format!("the role {}", format!("{role:?}").to_lowercase()));
    let name = |person: &Person| person.name.to_string();
    let people = group.people.iter().filter_map(|id| state.people.get(id).map(name));
    let all: Vec<String> = roles.chain(people).collect();
    all.join(", ")
}

impl Reviewers {
    fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// Whether a person with this role is one of them.
    fn include(&self, id: PersonId, role: Role) -> bool {
        self.has(role) || self.people.contains(&id)
    }
}
