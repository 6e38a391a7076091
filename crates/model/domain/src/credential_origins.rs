//! Who set a password, a link or a token, and what a grant of roles therefore ends.
//!
//! `credentials_do_not_outgrow_their_setter`: the person who set a credential may still have it. So a credential
//! survives a grant only if that person could have given the new roles, both when setting it and at the grant.
//!
//! The log cannot tell a user from someone who logs in with that user's password. Two rules follow from that:
//! - What users set for themselves inherits the setters of every credential that they may have logged in with.
//! - A setter's roles at the time count too. A setter who is promoted later may have been impersonated before.
//!
//! Origins are folded from the actors of events, so no event carries them.

use crate::{
    decide::{Context, Rejection, conflict},
    event::{Actor, Event, Role, Roles, SecondFactorEvent},
    state::{Holder, Person, State},
};
use holdfast_types::{PersonId, RoleScope, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

/// Setters that one credential remembers. A credential with more survives no grant.
const SETTERS_MAX: usize = 8;

/// The users and tokens that may have a credential besides its holder. It is empty if the platform set the credential.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    setters: Vec<Setter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Setter {
    /// A user, or a token that belongs to no user.
    actor: Actor,
    /// The roles with which it could grant others at the time.
    roles: Roles,
}

impl Origin {
    /// Adds the setters of another credential.
    fn inherit(&mut self, other: &Self) {
        for setter in &other.setters {
            if !self.setters.contains(setter) {
                self.setters.push(setter.clone());
            }
        }
        if self.setters.len() > SETTERS_MAX {
            self.setters.truncate(SETTERS_MAX);
            self.setters[0].roles.clear();
        }
    }

    /// Whether every setter could have given all of these roles, and still could.
    fn could_grant(&self, state: &State, gained: &Roles, now: Timestamp) -> bool {
        self.setters.iter().all(|setter| {
            let current = current_roles(state, setter.actor, now);
            gained.iter().all(|(scope, role)| {
                can_give(&setter.roles, scope, *role) && can_give(&current, scope, *role)
            })
        })
    }

    /// Whether every setter still has at least this role on the cluster.
    pub(crate) fn has_cluster_role(&self, state: &State, role: Role, now: Timestamp) -> bool {
        self.setters.iter().all(|setter| {
            current_roles(state, setter.actor, now)
                .get(&RoleScope::Cluster)
                .is_some_and(|held| held.covers(role))
        })
    }
}

impl State {
    /// Whether an actor is a user that is not removed, or a token that is neither revoked nor expired.
    pub fn is_valid(&self, actor: Actor, now: Timestamp) -> bool {
        match actor {
            Actor::Person(id) => self.people.get(&id).is_some_and(Person::is_present),
            Actor::Token(id) => self.tokens.get(&id).is_some_and(|token| token.lives(now)),
            Actor::System | Actor::Node(_) => false,
        }
    }

    /// The origin of a credential that `actor` sets now. `user` is the user that the credential is for, if any.
    pub(crate) fn origin_of(&self, actor: Actor, user: Option<PersonId>) -> Origin {
        let setter = self.holder_of(actor);
        match setter {
            Actor::System | Actor::Node(_) => Origin::default(),
            Actor::Person(id) if user == Some(id) => self.inherited_origin(actor, id),
            Actor::Person(_) | Actor::Token(_) => {
                Origin { setters: vec![Setter { actor: setter, roles: self.granting_roles(actor) }] }
            }
        }
    }

    /// Whether nobody but the user and owners of a scope can know what the user logs in with.
    pub fn is_login_set_by_owners(&self, user: PersonId, scope: &RoleScope) -> bool {
        let origin = self.inherited_origin(Actor::Person(user), user);
        origin.setters.iter().all(|setter| can_give(&setter.roles, scope, Role::Owner))
    }

    /// The origin of what a user sets for itself. A session does not say whether the password or the link opened it.
    fn inherited_origin(&self, actor: Actor, user: PersonId) -> Origin {
        let mut origin = Origin::default();
        if let Some(person) = self.people.get(&user) {
            origin.inherit(&person.password_origin);
            if let Some(link) = &person.link {
                origin.inherit(&link.origin);
            }
        }
        if let Actor::Token(id) = actor
            && let Some(token) = self.tokens.get(&id)
        {
            origin.inherit(&token.origin);
        }
        origin
    }

    /// The roles with which an actor can grant others, without those that a wider one implies.
    fn granting_roles(&self, actor: Actor) -> Roles {
        let mut roles = Roles::new();
        // The cluster, orgs and apps are ordered before their parts.
        for (scope, role) in self.roles_of(actor) {
            if role.covers(Role::Admin) && !can_give(&roles, scope, role) {
                roles.insert(scope.clone(), role);
            }
        }
        roles
    }
}

/// The roles that an actor can use now. A removed user and a revoked or expired token have none.
fn current_roles(state: &State, actor: Actor, now: Timestamp) -> Roles {
    if !state.is_valid(actor, now) {
        return Roles::new();
    }
    state.roles_of(actor).map(|(scope, role)| (scope.clone(), role)).collect()
}

/// Whether the holder of `roles` can grant a role on a scope. Admins and owners of the cluster can in every org.
fn can_give(roles: &Roles, scope: &RoleScope, role: Role) -> bool {
    roles.iter().any(|(on, held)| {
        (*on == RoleScope::Cluster || on.contains(scope)) && held.covers(Role::Admin) && held.covers(role)
    })
}

/// The roles of `after` that the holder of `before` neither had nor could have granted to itself.
fn gained(before: &Roles, after: &Roles) -> Roles {
    let mut roles = after.clone();
    roles.retain(|scope, role| {
        let was_held = before.iter().any(|(on, held)| on.contains(scope) && held.covers(*role));
        !was_held && !can_give(before, scope, *role)
    });
    roles
}

/// Returns the events that revoke a user's credentials when the user's roles change to `new_roles`.
///
/// A password, provider link or token is revoked if the actor who set it could not have granted the added roles.
/// Otherwise that actor could use the credential to gain those roles.
///
/// # Errors
/// Fails if a credential would be revoked and the caller could not set a new one, which would lock the user out.
pub(crate) fn revoke_unsafe_credentials(
    state: &State,
    id: PersonId,
    person: &Person,
    new_roles: &Roles,
    context: &Context,
) -> Result<Vec<Event>, Rejection> {
    let added_roles = gained(&person.granted.roles, new_roles);

    let mut events = Vec::new();
    let has_password = !person.hash.is_empty();
    if has_password && !person.password_origin.could_grant(state, &added_roles, context.now) {
        // An empty hash removes the password.
        events.push(Event::UserPasswordChanged { person: id, hash: String::new() });
        // Anyone who knew the password may also have set up the second factor.
        if person.second_factor.is_some() {
            events.push(Event::SecondFactor(SecondFactorEvent::Reset { person: id }));
        }
    }

    if let Some(link) = &person.link
        && !link.origin.could_grant(state, &added_roles, context.now)
    {
        events.push(Event::UserUnlinked { person: id });
    }

    let holder = Some(Holder::Person(id));
    for (token_id, token) in &state.tokens {
        let is_valid_token_of_user = token.holder == holder && token.lives(context.now);
        if is_valid_token_of_user && !token.origin.could_grant(state, &added_roles, context.now) {
            events.push(Event::TokenRevoked { token: *token_id });
        }
    }

    let revokes_credentials = !events.is_empty();
    if revokes_credentials && !can_manage(state, context, new_roles) {
        let situation = "logging in with a password, link or token that this grant would end, and you could not set \
                         a new one (ask an admin or owner who could grant all of the user's roles)";
        return Err(conflict(format!("user {}", person.name), situation, "get this role from you"));
    }
    Ok(events)
}

/// Whether the caller may set the password of a user with these roles. Reading the cluster's status does not count.
fn can_manage(state: &State, context: &Context, roles: &Roles) -> bool {
    let own = current_roles(state, context.actor, context.now);
    context.actor == Actor::System
        || roles.iter().all(|(scope, role)| {
            let only_reads_status = *scope == RoleScope::Cluster && Role::Developer.covers(*role);
            only_reads_status || can_give(&own, scope, *role)
        })
}

/// Rejects roles for a token that its creator, who has seen the secret, could not have given. Such a token has no other
/// credential, so ending it would make the grant pointless.
pub(crate) fn check_token_grant(
    state: &State,
    id: TokenId,
    after: &Roles,
    now: Timestamp,
) -> Result<(), Rejection> {
    let Some(token) = state.tokens.get(&id) else { return Ok(()) };
    if token.origin.could_grant(state, &gained(&token.granted.roles, after), now) {
        return Ok(());
    }
    let is = "known to its creator, who could not grant this role (create a new token with holdfast tokens create NAME --role ROLE)";
    Err(conflict(format!("token {id}"), is, "get the role"))
}

/// Returns a warning for each kind of credential that was revoked because a user was granted a role.
///
/// `events` are the events of one command, and are already applied to `state`. Other commands yield no warnings.
pub fn ended_by_grant(state: &State, events: &[&Event]) -> Vec<String> {
    let user = events.iter().find_map(|event| match event {
        Event::RolesSet { holder: Actor::Person(person), .. } | Event::UserRoleChanged { person, .. } => {
            state.people.get(person)
        }
        _ => None,
    });
    let Some(Person { name, .. }) = user else { return Vec::new() };

    let why = "was set by someone who could not grant the new role, or was made with such a login";
    let mut warnings = Vec::new();
    let mut revoked_tokens = Vec::new();
    let mut has_new_password = false;
    for event in events {
        match event {
            // An empty hash means that the password was revoked.
            Event::UserPasswordChanged { hash, .. } if hash.is_empty() => warnings.push(format!(
                "The password of {name} and its sessions have ended, because the password {why}. Set a new one and \
                 pass it to {name}: holdfast users set {name} --password"
            )),
            Event::UserPasswordChanged { .. } => has_new_password = true,
            Event::SecondFactor(_) => {
                warnings.push(format!(
                    "The second factor of {name} has ended with that password. Ask {name} to set up a new one."
                ));
            }
            Event::UserUnlinked { .. } => warnings.push(format!(
                "The link of {name} to a login provider and its sessions have ended, because the link {why}. Ask \
                 {name} to log in at the provider: the refusal shows the command that links the right identity."
            )),
            Event::TokenRevoked { token } => {
                if let Some(token) = state.tokens.get(token) {
                    revoked_tokens.push(token.name.as_str());
                }
            }
            _ => {}
        }
    }

    // Setting a new password revokes all tokens anyway, so in that case the grant is not the reason.
    if !revoked_tokens.is_empty() && !has_new_password {
        warnings.push(format!(
            "These tokens of {name} were revoked, because someone who could not grant the new role may have made \
             them: {}. {name} gets a new token with: holdfast login {name} --replace",
            revoked_tokens.join(", ")
        ));
    }
    warnings
}
