//! Rights end with their holder and with their object.
//!
//! - A token ends with the user who has made it, directly or through other tokens, unless it is handed to another user.
//! - A role on an app or on a part of it ends when the app is purged, or when another app takes its name before that.
//!
//! Both need an event of their own, so a log of an earlier version ends nothing more than it did.

use crate::{
    decide::{Context, Decision, Rejection, applied, at_most, conflict, missing},
    event::{Actor, Envelope, Event, Role, Roles, Subject},
    feature_gates::Feature,
    orgs_and_roles::{check_keeps_an_owner, find_user},
    short_list::listed,
    state::{State, Token},
};
use holdfast_types::{Name, OrgId, PersonId, RoleScope, Timestamp, TokenId};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The tokens that one deletion hands over.
const HANDED_OVER_MAX: usize = 100;

/// Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightsEvent {
    /// The tokens that a user has made stop working.
    MadeTokensRevoked { maker: PersonId },
    /// A token ends with this user from now on, or with no user.
    TokenHandedOver { token: TokenId, to: Option<PersonId> },
    /// The roles that a deleted app has left end, except those of the actor who makes a new app of that name.
    AppRolesEnded { org: OrgId, app: Name, except: Option<Actor> },
}

impl RightsEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::MadeTokensRevoked { maker } => ("user.tokens_revoked", Subject::Person(*maker)),
            Self::TokenHandedOver { token, .. } => ("token.handed_over", Subject::Token(*token)),
            Self::AppRolesEnded { org, .. } => ("roles.ended", Subject::Org(*org)),
        }
    }
}

/// The tokens of a deleted user that go on working.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandOver {
    pub tokens: BTreeSet<TokenId>,
    /// Absent means the caller.
    pub to: Option<PersonId>,
}

/// By the name of each deleted app, the roles that were on it.
pub type LeftRoles = OrdMap<(OrgId, Name), BTreeSet<(Actor, RoleScope)>>;

/// Decides what becomes of the tokens that a user has made, when the user is deleted. The summary is empty without any.
pub(crate) fn end_tokens_of(
    state: &State,
    maker: PersonId,
    hand_over: &HandOver,
    context: &Context,
) -> Result<Decision, Rejection> {
    at_most("tokens that one deletion hands over", hand_over.tokens.len(), HANDED_OVER_MAX)?;
    let caller = state.user_behind(context.actor);
    let heir = hand_over.to.or(caller);
    let mut decision = Decision::default();

    for &token in &hand_over.tokens {
        let name = &find_user(state, maker)?.name;
        if state.tokens.get(&token).is_none_or(|token| !token.ends_with(maker, context.now)) {
            return Err(missing(format!("a valid token {token} that {name} has made")));
        }
        if caller == Some(maker) || heir == Some(maker) {
            return Err(conflict(
                format!("user {name}"),
                "the one who is deleted",
                "hand over or get its tokens",
            ));
        }
        decision.events.push(Event::Rights(RightsEvent::TokenHandedOver { token, to: heir }));
    }

    let made = state.tokens.iter().filter(|(_, token)| token.ends_with(maker, context.now));
    let (kept, ended): (Vec<_>, Vec<_>) = made.partition(|(id, _)| hand_over.tokens.contains(id));
    let names =
        |tokens: &[(&TokenId, &Token)]| listed(tokens.iter().map(|(_, token)| token.name.to_string()));
    if let Some(names) = names(&ended) {
        decision.done.summary += &format!("; revoked the tokens that this user has made: {names}");
    }
    if let Some(names) = names(&kept) {
        decision.done.summary += &format!("; handed over, with the secrets that this user has seen: {names}");
    }

    // The user and each of these tokens may count as the other owner of the next.
    let mut after = applied(state, &[Event::UserRemoved { person: maker }], context);
    for (id, _) in ended.iter().filter(|(_, token)| token.role == Role::Owner) {
        check_keeps_an_owner(&after, Actor::Token(**id), &Roles::new(), context.now)?;
        after.invalidate_token(**id);
    }

    if !state.supports(Feature::V1_2) {
        decision.events.extend(ended.iter().map(|(id, _)| Event::TokenRevoked { token: **id }));
    } else if !ended.is_empty() {
        decision.events.push(Event::Rights(RightsEvent::MadeTokensRevoked { maker }));
    }
    Ok(decision)
}

impl Token {
    /// Whether it is valid, and the deletion of this user would revoke it. No person knows the secret of a Git connection.
    pub fn ends_with(&self, user: PersonId, now: Timestamp) -> bool {
        self.maker == Some(user) && self.connection.is_none() && self.lives(now)
    }
}

impl State {
    /// The user who acts, or who has made the token that acts.
    pub(crate) fn user_behind(&self, actor: Actor) -> Option<PersonId> {
        match self.holder_of(actor) {
            Actor::Person(user) => Some(user),
            Actor::Token(token) => self.tokens.get(&token)?.maker,
            Actor::System | Actor::Node(_) => None,
        }
    }

    pub(crate) fn apply_rights(&mut self, envelope: &Envelope, event: &RightsEvent) {
        match event {
            RightsEvent::MadeTokensRevoked { maker } => {
                let made = self
                    .tokens
                    .iter()
                    .filter(|(_, token)| token.maker == Some(*maker) && token.connection.is_none());
                for token in made.map(|(id, _)| *id).collect::<Vec<_>>() {
                    self.invalidate_token(token);
                }
                if let Some(person) = self.people.get_mut(maker) {
                    person.sequence = envelope.sequence;
                }
            }
            RightsEvent::TokenHandedOver { token, to } => {
                if let Some(token) = self.tokens.get_mut(token) {
                    token.maker = *to;
                    token.sequence = envelope.sequence;
                }
            }
            RightsEvent::AppRolesEnded { org, app, except } => {
                let roles = self.left_roles.remove(&(*org, app.clone())).unwrap_or_default();
                for (holder, scope) in roles.into_iter().filter(|(holder, _)| Some(*holder) != *except) {
                    self.end_role(holder, &scope, envelope);
                }
                if let Some(org) = self.orgs.get_mut(org) {
                    org.sequence = envelope.sequence;
                }
            }
        }
    }

    /// Takes one role away. A token without roles ends, and a user stays until an admin grants another or deletes it.
    fn end_role(&mut self, holder: Actor, scope: &RoleScope, envelope: &Envelope) {
        let (granted, highest) = match holder {
            Actor::Person(id) if let Some(user) = self.people.get_mut(&id) => {
                user.changed = envelope.id;
                (&mut user.granted, &mut user.role)
            }
            Actor::Token(id) if let Some(token) = self.tokens.get_mut(&id) => {
                (&mut token.granted, &mut token.role)
            }
            _ => return,
        };

        let mut roles = granted.roles.clone();
        roles.remove(scope);
        match (granted.set(roles, envelope.id), holder) {
            (Some(role), _) => *highest = role,
            (None, Actor::Token(id)) => self.invalidate_token(id),
            (None, _) => {}
        }
    }
}
