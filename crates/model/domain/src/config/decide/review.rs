//! Permissions of writers and reviewers, by the namespace's effective settings at decision time.

use super::{actor_person, author_of, find_namespace};
use crate::{
    config::{Author, ConfigRefusal, Reviewers, decide::change::CONFIG_APPROVALS},
    decide::{Context, Rejection},
    event::{Actor, Role},
    state::{Change, Person, Policy, State, WRITERS},
};
use holdfast_types::{NamespaceId, Timestamp};

/// How many approvals a change needs. Where four eyes are asked for that is one at least; and one more than
/// otherwise, if a token without a user wrote part of it: its holder may be one of the approvers.
pub(super) fn needed(policy: &Policy, change: &Change) -> u8 {
    if !policy.four_eyes {
        return policy.approvals;
    }
    let has_non_user_author = change.writers.iter().any(|by| !matches!(by, Author::Person(_)));
    (policy.approvals.max(1) + u8::from(has_non_user_author)).min(CONFIG_APPROVALS)
}

/// How many approvals a change has that count now, and how many it needs.
pub fn approvals(state: &State, change: &Change, now: Timestamp) -> (u8, u8) {
    let policy = state.config.policy(change.namespace);
    (approved(state, &policy, change, now), needed(&policy, change))
}

/// Whether a change needs an approval that this actor can still give.
pub fn can_approve(state: &State, change: &Change, actor: Actor, now: Timestamp) -> bool {
    let policy = state.config.policy(change.namespace);
    let by = author_of(state, actor);
    change.stage.is_reviewed()
        && approved(state, &policy, change, now) < needed(&policy, change)
        && caller_is_reviewer(state, &policy, actor, now)
        && may_approve(&policy, change, by)
        && !change.approvals.iter().any(|approval| approval.by == by)
}

/// How many approvals of a change count now: those of users who could still give one.
pub(super) fn approved(state: &State, policy: &Policy, change: &Change, now: Timestamp) -> u8 {
    let approvers = change.approvals.iter().map(|approval| approval.by);
    approvers.filter(|by| is_reviewer(state, policy, *by, now) && may_approve(policy, change, *by)).count()
        as u8
}

/// Whether an approval by `by` counts, provided that it is a reviewer.
pub(super) fn may_approve(policy: &Policy, change: &Change, by: Author) -> bool {
    !policy.four_eyes || (matches!(by, Author::Person(_)) && !change.writers.contains(&by))
}

/// Whether `by` is a reviewer.
pub(super) fn is_reviewer(state: &State, policy: &Policy, by: Author, now: Timestamp) -> bool {
    is_one_of(state, policy, &policy.reviewers, &Role::READERS, by, now)
}

/// Whether `by` is a writer. Users with a read-only role are not, even if they are named.
pub(super) fn is_writer(state: &State, policy: &Policy, by: Author, now: Timestamp) -> bool {
    by == Author::Platform || is_one_of(state, policy, &policy.writers, &WRITERS, by, now)
}

/// Whether `by` has one of the group's roles on the namespace, or is named in it and has one of the roles `named` there.
fn is_one_of(
    state: &State,
    policy: &Policy,
    group: &Reviewers,
    named: &[Role],
    by: Author,
    now: Timestamp,
) -> bool {
    match by {
        Author::Person(id) => {
            let is_present = state.people.get(&id).is_some_and(Person::is_present);
            let is_named = group.people.contains(&id);
            is_present
                && has_role(state, policy, Actor::Person(id), |role| {
                    group.has(role) || (is_named && named.contains(&role))
                })
        }
        Author::Token(id) => {
            let is_valid = state.tokens.get(&id).is_some_and(|token| token.lives(now));
            is_valid && has_role(state, policy, Actor::Token(id), |role| group.has(role))
        }
        Author::Platform => false,
    }
}

fn has_role(state: &State, policy: &Policy, actor: Actor, fits: impl Fn(Role) -> bool) -> bool {
    state.namespace_scope(policy.namespace).is_some_and(|scope| state.roles_on(actor, &scope).any(fits))
}

/// Whether the caller is a writer, with the rights of its token.
pub(super) fn caller_is_writer(state: &State, policy: &Policy, context: &Context) -> bool {
    let Context { actor, now, .. } = *context;
    if actor == Actor::System {
        return true;
    }
    caller_is_one_of(state, policy, &policy.writers, actor)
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
pub(super) fn caller_is_operator(state: &State, policy: &Policy, actor: Actor) -> bool {
    has_role(state, policy, actor, |role| Role::OPERATORS.contains(&role))
}

/// Whether the caller is a reviewer.
fn caller_is_reviewer(state: &State, policy: &Policy, actor: Actor, now: Timestamp) -> bool {
    caller_is_one_of(state, policy, &policy.reviewers, actor)
        && is_reviewer(state, policy, author_of(state, actor), now)
}

/// Whether the caller is one of these. A token with a lower role than its user counts with its own role.
fn caller_is_one_of(state: &State, policy: &Policy, group: &Reviewers, actor: Actor) -> bool {
    if let Some(id) = actor_person(state, actor)
        && group.people.contains(&id)
    {
        let role_of_user = state.people.get(&id).map(|person| person.role);
        if role_of_user == state.role_of(actor) {
            return true;
        }
    }
    has_role(state, policy, actor, |role| group.has(role))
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
    let mut names: Vec<String> = group.roles.iter().map(|role| format!("the role {role}")).collect();
    let people = group.people.iter().filter_map(|id| state.people.get(id));
    names.extend(people.map(|person| person.name.to_string()));
    names.join(", ")
}

impl Reviewers {
    fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}
