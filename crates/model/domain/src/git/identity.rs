//! Whom the pushes of a connection act as, and for how long.
//!
//! A connection has a token for its branch, which is a developer of its environment, and one for its pull requests, which has
//! the role for previews. They have no secrets. In all else they are ordinary tokens of a service.

use super::{Connection, GitChange, GitEvent};
use crate::{
    decide::Context,
    event::{Actor, Envelope, Event, Role, Roles, Subject},
    feature_gates::Feature,
    state::{Holder, Origin, State, WRITERS},
};
use holdfast_types::{
    EnvId, EventId, Name, OrgId, RoleScope, Timestamp, TokenId,
    git::{PushKind, PushState},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Where the random bits of the two tokens begin, after those of a new app and environment.
const BRANCH_BITS: u64 = 1 << 20;
const PREVIEWS_BITS: u64 = 1 << 21;

/// Whom the pushes of a connection act as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// Its maker, as in version 1.0. This ends when the upgrade is finalised.
    Maker,
    /// Its tokens ended with its environment, which has come back. The leader gives it new ones.
    Ended,
    /// Tokens of its own.
    Tokens { branch: TokenId, previews: Option<TokenId> },
}

impl Identity {
    /// The token for pushes of this kind, if there is one.
    pub const fn token(self, kind: PushKind) -> Option<TokenId> {
        match (self, kind) {
            (Self::Tokens { branch, .. }, PushKind::Branch) => Some(branch),
            (Self::Tokens { previews, .. }, PushKind::PullRequest) => previews,
            (Self::Maker | Self::Ended, _) => None,
        }
    }

    /// All of its tokens.
    pub fn tokens(self) -> impl Iterator<Item = TokenId> {
        self.token(PushKind::Branch).into_iter().chain(self.token(PushKind::PullRequest))
    }
}

/// The credential with which a person has connected a repository or approved a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grantor {
    /// The token, or the user of a session.
    pub actor: Actor,
    /// The event in which it was used. A later change of the user's password ends it. Version 1.0 knew no such rule.
    pub(super) since: Option<EventId>,
}

impl Grantor {
    pub(super) const fn of(envelope: &Envelope) -> Self {
        Self { actor: envelope.actor, since: Some(envelope.id) }
    }
}

/// The events that give a connection the tokens that it lacks. The valid tokens of `kept` stay.
pub(super) fn identify(state: &State, env: EnvId, kept: Identity, context: &Context) -> Vec<Event> {
    let connection = &state.git[&env];
    let mut events = Vec::new();

    let branch = token_for(state, env, PushKind::Branch, kept, context, &mut events);
    let mut previews = None;
    if connection.settings.source.previews {
        previews = Some(token_for(state, env, PushKind::PullRequest, kept, context, &mut events));
    }

    let identity = Identity::Tokens { branch, previews };
    if identity == connection.identity {
        return events;
    }

    for token in connection.identity.tokens() {
        if state.is_valid(Actor::Token(token), context.now) && identity.tokens().all(|other| other != token) {
            events.push(Event::TokenRevoked { token });
        }
    }
    events.push(Event::Git(GitEvent { env, change: GitChange::Identified { branch, previews } }));
    events
}

/// Returns the token under which Git pushes of this kind are deployed to `env`.
///
/// The token of `old_identity` is reused if it is still valid. Otherwise the events that create a new token are
/// appended to `events`.
fn token_for(
    state: &State,
    env: EnvId,
    kind: PushKind,
    old_identity: Identity,
    context: &Context,
    events: &mut Vec<Event>,
) -> TokenId {
    if let Some(token) = old_identity.token(kind)
        && state.has_push_role(token, env, kind, context.now)
    {
        return token;
    }

    let (org, scope) = state.push_scope(env, kind).expect("a connected environment has an app and an org");
    let random_index = match kind {
        PushKind::Branch => BRANCH_BITS,
        PushKind::PullRequest => PREVIEWS_BITS,
    };
    let token = TokenId::from_parts(context.now, context.random_bits(random_index));

    // The token is only an identity, and has no secret. Make up its hash from the next random number and the token's
    // id. No known secret has this hash, so no request can authenticate with the token.
    let mut hash = [0; 32];
    hash[..16].copy_from_slice(&context.random_bits(random_index + 1).to_be_bytes());
    hash[16..].copy_from_slice(&token.as_u128().to_be_bytes());

    events.push(Event::TokenCreated {
        token,
        org: Some(org),
        name: token_name(state, env, kind),
        role: Role::Developer,
        node: None,
        holder: Some(Holder::Service(BTreeSet::new())),
        hash,
        expires: None,
    });
    events.push(Event::RolesSet {
        holder: Actor::Token(token),
        roles: Roles::from([(scope, Role::Developer)]),
    });
    token
}

/// The name of a new token, as in `git-shop-prod`. It leaves out app and environment if they are too long.
fn token_name(state: &State, env: EnvId, kind: PushKind) -> Name {
    let suffix = match kind {
        PushKind::Branch => "",
        PushKind::PullRequest => "-previews",
    };
    let label = state.env_label(env).replace('/', "-");

    let full = format!("git-{label}{suffix}").parse();
    full.or_else(|_| format!("git{suffix}").parse()).expect("the short name is valid")
}

impl State {
    /// Whether a credential is not revoked. Neither a logout nor the expiry of a user's login revokes it.
    pub fn is_standing(&self, grantor: Grantor, now: Timestamp) -> bool {
        let person = match self.holder_of(grantor.actor) {
            Actor::Person(person) => person,
            Actor::Token(token) => return self.is_valid(Actor::Token(token), now),
            Actor::System | Actor::Node(_) => return false,
        };

        if let Actor::Token(id) = grantor.actor
            && self.tokens[&id].dead
            && !self.tokens[&id].is_logged_out
        {
            return false;
        }

        let Some(person) = self.people.get(&person) else { return false };
        person.is_present() && grantor.since.is_none_or(|since| person.logins_revoked <= since)
    }

    /// Whether the token or the user that has asked for something no longer stands behind it. A logout changes nothing.
    pub(crate) fn is_credential_revoked(&self, actor: Actor, now: Timestamp) -> bool {
        matches!(actor, Actor::Token(_) | Actor::Person(_))
            && !self.is_standing(Grantor { actor, since: None }, now)
    }

    /// Whether an actor's roles let it have pushes of this kind deployed. Previews need a role on the whole app.
    pub(super) fn may_deploy_pushes(&self, actor: Actor, env: EnvId, kind: PushKind) -> bool {
        let app = self.envs.get(&env).and_then(|env| self.subject_scope(Subject::App(env.app)));
        self.may_deploy(actor, env) && (kind == PushKind::Branch || self.has_role(actor, &WRITERS, app))
    }

    /// The org of a connected environment, and the scope on which the token for pushes of this kind has its role.
    fn push_scope(&self, env: EnvId, kind: PushKind) -> Option<(OrgId, RoleScope)> {
        let app = self.apps.get(&self.envs.get(&env)?.app)?;
        let scope = match kind {
            PushKind::Branch => self.env_scope(env),
            PushKind::PullRequest => self.previews_scope(app.org, &app.name),
        };
        Some((app.org, scope?))
    }

    fn has_push_role(&self, token: TokenId, env: EnvId, kind: PushKind, now: Timestamp) -> bool {
        let scope = self.push_scope(env, kind).map(|(_, scope)| scope);
        self.is_valid(Actor::Token(token), now) && self.has_role(Actor::Token(token), &WRITERS, scope)
    }

    /// Whom pushes of this kind act as. None while the connection waits for its tokens.
    pub fn push_actor(&self, env: EnvId, kind: PushKind) -> Option<Actor> {
        let connection = self.git.get(&env)?;
        match connection.identity {
            Identity::Maker if !self.supports(Feature::V1_1) => Some(connection.maker.actor),
            identity => identity.token(kind).map(Actor::Token),
        }
    }

    /// Why a connection has no right to build or deploy anything, with the way on.
    pub fn lost_push_rights(&self, env: EnvId, now: Timestamp) -> Option<&'static str> {
        let connection = self.git.get(&env)?;
        let maker = connection.maker;

        if !self.may_deploy_pushes(maker.actor, env, connection.settings.widest_kind()) {
            return Some(
                "the user who connected it may no longer deploy here; take it over with: holdfast git connect",
            );
        }
        if !self.is_standing(maker, now) {
            return Some(
                "the token, password or user that connected it is no longer valid; take it over with: holdfast git connect",
            );
        }

        for kind in PushKind::ALL {
            if connection.identity.token(kind).is_some_and(|token| !self.has_push_role(token, env, kind, now))
            {
                return Some(
                    "its token was revoked, or has lost its role; give it a new one with: holdfast git connect",
                );
            }
        }
        None
    }

    /// The connection whose present token an actor is, and the kind of pushes that it is for.
    pub(super) fn connection_of_token(&self, actor: Actor) -> Option<(EnvId, PushKind)> {
        let Actor::Token(token) = actor else { return None };
        let env = self.tokens.get(&token)?.connection?;
        let identity = self.git.get(&env)?.identity;

        let kind = PushKind::ALL.into_iter().find(|kind| identity.token(*kind) == Some(token))?;
        Some((env, kind))
    }

    /// Whether an actor is a token of a connection.
    pub(crate) fn is_push_token(&self, actor: Actor) -> bool {
        self.connection_of_token(actor).is_some()
    }

    /// Whether an actor is a token of a connection, or has been one.
    pub(crate) fn was_push_token(&self, actor: Actor) -> bool {
        let Actor::Token(token) = actor else { return false };
        self.tokens.get(&token).is_some_and(|token| token.connection.is_some())
    }

    /// Whether a Git push caused this event about `env`, while acting as the user who connected the repository.
    ///
    /// Version 1.0 records such a push as that user's action. Unlike the user's own commands, it has no request id.
    pub(crate) fn is_push_under_user_identity(&self, envelope: &crate::Envelope, env: EnvId) -> bool {
        envelope.request.is_none() && self.has_push_acting_as_user(env)
    }

    /// Whether a deploy to `env` without a request comes from a push that acts as the maker of its connection. The events of
    /// version 1.0 do not say so, and must not be taken for those of an operator.
    pub(crate) fn has_push_acting_as_user(&self, env: EnvId) -> bool {
        for connection in self.git.values().filter(|connection| connection.identity == Identity::Maker) {
            for push in connection.heads.values().filter_map(|head| connection.pushes.get(head)) {
                if push.state == PushState::Built && push.run.is_some_and(|(_, target)| target == env) {
                    return true;
                }
            }
        }
        false
    }

    /// The credentials that connections and their grants depend on, which the state must not forget.
    pub(crate) fn git_grantors(&self) -> Vec<Actor> {
        let mut actors = Vec::new();
        for connection in self.git.values() {
            actors.push(connection.maker.actor);
            actors.extend(connection.grants.values().map(|grant| grant.by.actor));
        }
        actors
    }

    /// A connection as it is kept with its deleted environment. If it was revoked, it stays so.
    pub(crate) fn kept_connection(&self, env: EnvId) -> Option<Arc<Connection>> {
        let mut kept = self.git.get(&env)?.without_open_pushes();
        let is_revoked = kept.identity.tokens().any(|token| !self.is_valid(Actor::Token(token), self.at));
        if kept.identity != Identity::Maker && !is_revoked {
            kept.identity = Identity::Ended;
        }
        Some(Arc::new(kept))
    }

    pub(super) fn apply_identified(&mut self, envelope: &Envelope, env: EnvId, identity: Identity) {
        for token in identity.tokens() {
            if let Some(token) = self.tokens.get_mut(&token) {
                token.connection = Some(env);
                // Its maker has seen no secret, so any admin may grant it a role.
                token.origin = Origin::default();
            }
        }

        let Some(connection) = self.git.get_mut(&env).map(Arc::make_mut) else { return };
        let before = std::mem::replace(&mut connection.identity, identity);
        connection.maker.since.get_or_insert(envelope.id);

        // A new token that a person has asked for is for another repository, or follows a revocation.
        if envelope.actor != Actor::System {
            connection.grants.retain(|_, grant| before.token(grant.to) == identity.token(grant.to));
        }

        let previews: Vec<EnvId> = connection.previews.values().copied().collect();
        for preview in previews {
            self.set_parent(envelope, preview, env);
        }
    }
}
