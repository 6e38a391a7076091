//! Decisions about users.

use super::UserCommand;
use crate::{
    credential_origins::revoke_unsafe_credentials,
    decide::{Context, Decision, Rejection, at_most, check_user_unchanged, conflict, done},
    ended_rights::{HandOver, end_tokens_of},
    event::{Actor, Event, Role, Roles},
    orgs_and_roles::{check_keeps_an_owner, check_role, find_user},
    state::{Holder, Identity, State},
};
use holdfast_types::{Name, OrgId, PersonId, RoleScope, limits};

/// Users of one org.
const USERS_MAX: usize = 10_000;
/// The longest text of a password's hash.
pub const PASSWORD_HASH_BYTES: usize = 256;

/// Decides a command about users.
pub(crate) fn decide(state: &State, command: &UserCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        UserCommand::Add { org, name, role, hash } => add(state, *org, name, *role, hash, context),
        UserCommand::Set { person, role, hash } => set(state, *person, *role, hash.as_deref(), context),
        UserCommand::Remove { person, hand_over } => remove(state, *person, hand_over, context),
        UserCommand::Link { person, identity } => link(state, *person, identity, context),
        UserCommand::Unlink { person } => unlink(state, *person, context),
    }
}

/// Adds a user to an org.
fn add(
    state: &State,
    org: OrgId,
    name: &Name,
    role: Role,
    hash: &str,
    context: &Context,
) -> Result<Decision, Rejection> {
    state.check_org_exists(org)?;
    if state.person_names.contains_key(name) {
        return Err(Rejection::NameTaken { what: "user", name: name.clone() });
    }
    let users = state.people.values().filter(|person| person.org == org && person.is_present());
    at_most("users of an org", users.count() + 1, USERS_MAX)?;
    check_role(role)?;
    check_hash(hash)?;
    let person = PersonId::from_parts(context.now, context.random_bits(0));
    let added = Event::UserAdded { person, org, name: name.clone(), role, hash: hash.to_owned() };
    Ok(done(vec![added], format!("added user {name}")))
}

/// Changes a user's role, password, or both.
///
/// A new password revokes the user's tokens, because anyone who knew the old password could have created them. A higher
/// role revokes credentials that were set by an actor who could not have granted that role.
fn set(
    state: &State,
    id: PersonId,
    role: Option<Role>,
    hash: Option<&str>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let person = find_user(state, id)?;
    check_user_unchanged(person, context)?;

    // A new role replaces the user's role on every scope, which would erase any differences between them.
    let has_mixed_roles = person.granted.roles.values().any(|held_role| *held_role != person.role);
    if role.is_some() && has_mixed_roles {
        let situation = "holding several roles (change one with holdfast users grant NAME --role ROLE)";
        let refused_action = "get one in place of all";
        return Err(conflict(format!("user {}", person.name), situation, refused_action));
    }

    let changed_role = role.filter(|role| *role != person.role);
    check_role(changed_role.unwrap_or(person.role))?;
    check_hash(hash.unwrap_or(&person.hash))?;

    let mut events = Vec::new();
    if let Some(role) = changed_role {
        let new_roles = person.with_role(role);
        check_keeps_an_owner(state, Actor::Person(id), &new_roles, context.now)?;
        events.push(Event::UserRoleChanged { person: id, role });

        let mut revocations = revoke_unsafe_credentials(state, id, person, &new_roles, context)?;
        if hash.is_some() {
            // The password and the tokens are replaced below anyway, so only the provider link has to be revoked.
            revocations.retain(|event| matches!(event, Event::UserUnlinked { .. }));
        }
        events.extend(revocations);
    }
    if let Some(hash) = hash {
        events.push(Event::UserPasswordChanged { person: id, hash: hash.to_owned() });
        events.extend(revoke_tokens(state, id, context));
    }
    Ok(done(events, format!("changed user {}", person.name)))
}

/// Removes a user; its tokens end with it.
fn remove(
    state: &State,
    id: PersonId,
    hand_over: &HandOver,
    context: &Context,
) -> Result<Decision, Rejection> {
    let person = find_user(state, id)?;
    check_user_unchanged(person, context)?;
    check_keeps_an_owner(state, Actor::Person(id), &Roles::new(), context.now)?;

    let tokens = end_tokens_of(state, id, hand_over, context)?;
    let events = [vec![Event::UserRemoved { person: id }], tokens.events].concat();
    Ok(done(events, format!("removed user {}{}", person.name, tokens.done.summary)))
}

/// Links a user to an identity at an OpenID provider, so that the user can log in there.
///
/// An identity can be linked to only one user. Replacing an earlier link revokes the user's tokens.
fn link(state: &State, id: PersonId, identity: &Identity, context: &Context) -> Result<Decision, Rejection> {
    let person = find_user(state, id)?;
    check_user_unchanged(person, context)?;

    let is_issuer_valid = (1..=limits::OIDC_ISSUER_BYTES).contains(&identity.issuer.len());
    let is_subject_valid = (1..=limits::OIDC_SUBJECT_BYTES).contains(&identity.subject.len());
    if !is_issuer_valid || !is_subject_valid {
        let what = "the identity".to_owned();
        return Err(Rejection::Invalid { what, why: "has an empty part or one that is too long" });
    }

    if let Some(linked_id) = state.identities.get(identity) {
        if *linked_id == id {
            return Ok(done(Vec::new(), format!("user {} is already linked to it", person.name)));
        }

        // Reveal the name of a user in another org only to cluster admins, who can unlink that user.
        let sees_all_orgs =
            state.has_role(context.actor, &[Role::Owner, Role::Admin], Some(RoleScope::Cluster));
        let usage = match state.people.get(linked_id) {
            Some(linked) if sees_all_orgs || linked.org == person.org => {
                format!("linked to user {}", linked.name)
            }
            _ => "in use in another org (an admin of the cluster can unlink it there)".to_owned(),
        };
        return Err(conflict(format!("this identity of {}", identity.issuer), usage, "be linked to another"));
    }

    let mut events = vec![Event::UserLinked { person: id, identity: identity.clone() }];
    if person.link.is_some() {
        events.extend(revoke_tokens(state, id, context));
    }
    Ok(done(events, format!("user {} can log in with {}", person.name, identity.issuer)))
}

/// Unlinks the identity of a user and revokes the user's tokens.
fn unlink(state: &State, id: PersonId, context: &Context) -> Result<Decision, Rejection> {
    let person = find_user(state, id)?;
    check_user_unchanged(person, context)?;
    let mut events = Vec::new();
    if person.link.is_some() {
        events.push(Event::UserUnlinked { person: id });
        events.extend(revoke_tokens(state, id, context));
    }
    Ok(done(events, format!("user {} is not linked to a provider", person.name)))
}

/// Revokes all tokens of a user.
pub(super) fn revoke_tokens(state: &State, id: PersonId, context: &Context) -> Vec<Event> {
    let holder = Some(Holder::Person(id));
    let own = state.tokens.iter().filter(|(_, token)| token.holder == holder && token.lives(context.now));
    own.map(|(token, _)| Event::TokenRevoked { token: *token }).collect()
}

fn check_hash(hash: &str) -> Result<(), Rejection> {
    if hash.len() > PASSWORD_HASH_BYTES {
        return Err(Rejection::Invalid { what: "the password's hash".to_owned(), why: "is too long" });
    }
    Ok(())
}
