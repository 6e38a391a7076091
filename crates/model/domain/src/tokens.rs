//! Tokens: bearer credentials of users, programs, nodes and servers that join.

use crate::{
    decide::{Context, Decision, Rejection, at_most, done, missing},
    event::{Actor, Envelope, Event, Role, Roles},
    orgs_and_roles::{Granted, check_keeps_an_owner, check_role, find_user, name_rights},
    state::{Holder, Origin, State},
};
use holdfast_types::{DurationMs, EnvId, Name, NodeId, OrgId, PersonId, Timestamp, TokenId};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Valid tokens of one user.
const TOKENS_PER_USER_MAX: usize = 50;
/// Valid tokens of one org.
const TOKENS_PER_ORG_MAX: usize = 100_000;
/// Scopes of one service principal.
const SCOPES: usize = 32;
/// The time between two searches for tokens that were revoked or have expired. It is far longer than a request lasts, and
/// than the verdict on a request is kept.
pub const TOKEN_SWEEP_INTERVAL: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// The newest tokens that stay although they have ended, so that lists and the activity still have their names.
pub const ENDED_TOKENS_KEPT: usize = 200;

/// A new token. The caller keeps the secret; the log gets its hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewToken {
    pub name: Name,
    /// SHA-256 of the secret.
    pub hash: [u8; 32],
    pub expires: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenCommand {
    /// A token of an org without a holder.
    Create { org: OrgId, role: Role, token: NewToken },
    /// A token of a user, or of a program with scopes.
    Issue { org: OrgId, role: Role, holder: Holder, token: NewToken },
    /// The token stops working immediately.
    Revoke { token: TokenId },
}

/// Decides a command about tokens.
pub(crate) fn decide(
    state: &State,
    command: &TokenCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let mut decision = match command {
        TokenCommand::Create { org, role, token } => {
            check_room(state, *org, context)?;
            create(Some(*org), *role, token, context)
        }
        TokenCommand::Issue { org, role, holder, token } => {
            issue(state, *org, *role, holder, token, context)?
        }
        TokenCommand::Revoke { token } => return revoke(state, *token, context),
    };
    name_rights(state, &mut decision, context);
    Ok(decision)
}

/// Rejects an org that does not exist or has too many tokens.
fn check_room(state: &State, org: OrgId, context: &Context) -> Result<(), Rejection> {
    state.check_org_exists(org)?;
    // Counting takes long, and is needless in all but very large clusters.
    if state.token_hashes.len() < TOKENS_PER_ORG_MAX {
        return Ok(());
    }
    let valid = state.tokens.values().filter(|token| token.org == Some(org) && token.lives(context.now));
    at_most("valid tokens of an org", valid.count() + 1, TOKENS_PER_ORG_MAX)
}

/// Creates a token that belongs to no user. Join tokens have no org.
pub(crate) fn create(org: Option<OrgId>, role: Role, new: &NewToken, context: &Context) -> Decision {
    let token = TokenId::from_parts(context.now, context.random_bits(0));
    let summary = match role {
        Role::Join => format!("created join token {token}"),
        Role::MemberJoin => format!("created join token {token} for a server"),
        _ => format!("created token {token} ({})", new.name),
    };
    done(vec![created(token, org, role, new)], summary).with_token(token)
}

pub(crate) fn created(token: TokenId, org: Option<OrgId>, role: Role, new: &NewToken) -> Event {
    let NewToken { name, hash, expires } = new.clone();
    Event::TokenCreated { token, org, name, role, node: None, holder: None, hash, expires }
}

/// Creates an API token for a user or a service.
fn issue(
    state: &State,
    org: OrgId,
    role: Role,
    holder: &Holder,
    new: &NewToken,
    context: &Context,
) -> Result<Decision, Rejection> {
    check_role(role)?;
    match holder {
        Holder::Person(id) => {
            let person = find_user(state, *id)?;
            if person.org != org {
                return Err(missing(format!("user {id}")));
            }
            let existing_tokens = state
                .tokens
                .values()
                .filter(|token| token.holder.as_ref() == Some(holder) && token.lives(context.now))
                .count();
            at_most(format!("tokens of user {}", person.name), existing_tokens + 1, TOKENS_PER_USER_MAX)?;
        }
        Holder::Service(scopes) => {
            check_room(state, org, context)?;
            at_most("scopes of one token", scopes.len(), SCOPES)?;
        }
    }

    let token = TokenId::from_parts(context.now, context.random_bits(0));
    let NewToken { name, hash, expires } = new.clone();
    let summary = format!("created token {token} ({name})");
    let holder = Some(holder.clone());
    let issued = Event::TokenCreated { token, org: Some(org), name, role, node: None, holder, hash, expires };
    Ok(done(vec![issued], summary).with_token(token))
}

/// Revokes a token, unless the org would lose its last owner.
fn revoke(state: &State, id: TokenId, context: &Context) -> Result<Decision, Rejection> {
    let token = state.tokens.get(&id).ok_or_else(|| missing(format!("token {id}")))?;

    // Logging out ends a token, but the Git connections that it authorised keep working. So a logged-out token can
    // still be revoked. Otherwise a thief could protect a connection by logging out.
    let is_still_grantor = token.is_logged_out && state.git_grantors().contains(&Actor::Token(id));
    if token.dead && !is_still_grantor {
        return Ok(done(Vec::new(), "already revoked"));
    }

    // Another owner must remain. That owner may be a token that will expire, so that the cluster's first token can be
    // replaced with an expiring one.
    if token.lives(context.now) && !token.granted.roles.is_empty() {
        check_keeps_an_owner(state, Actor::Token(id), &Roles::new(), context.now)?;
    }

    let mut summary = format!("revoked token {id} ({})", token.name);
    if state.is_push_token(Actor::Token(id)) || state.git_grantors().contains(&Actor::Token(id)) {
        summary +=
            "; deploys from Git that depend on it wait until you connect or approve them again: holdfast git";
    }

    // Runs that the token started are not stopped, because they may be halfway through changing data. Tell the user.
    let running = state.runs.running_for(Actor::Token(id));
    if let Some(first) = running.first() {
        let count = running.len();
        let label = state.runs.get(*first).map(|run| state.env_label(run.env())).unwrap_or_default();
        summary += &format!(
            "; runs that it has started go on ({count}), such as {first} in {label}: holdfast tasks stop {first}"
        );
    }
    Ok(done(vec![Event::TokenRevoked { token: id }], summary).with_token(id))
}

/// Checks that a join token of this role can still be used. Its creator must still have the role needed to create it.
pub(crate) fn check_join_token(
    state: &State,
    join: TokenId,
    role: Role,
    now: Timestamp,
) -> Result<(), Rejection> {
    let needed = if role == Role::MemberJoin { Role::Owner } else { Role::Operator };
    let Some(token) = state.tokens.get(&join) else { return Err(Rejection::TokenDead) };
    if token.role != role || token.dead || !token.origin.has_cluster_role(state, needed, now) {
        return Err(Rejection::TokenDead);
    }
    match token.expires {
        Some(end) if now >= end => Err(Rejection::JoinExpired { end, now }),
        _ => Ok(()),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Join tokens and the tokens of nodes have no org.
    pub org: Option<OrgId>,
    pub name: Name,
    /// The token's highest role. A token of a user has no role above this one.
    pub role: Role,
    /// The roles of the token on its scopes.
    pub granted: Granted,
    /// The node whose credential it is.
    pub node: Option<NodeId>,
    /// SHA-256 of the secret.
    pub hash: [u8; 32],
    pub created: Timestamp,
    pub expires: Option<Timestamp>,
    /// The user or program that the token belongs to, if any.
    pub holder: Option<Holder>,
    /// Who else may know the secret.
    pub origin: Origin,
    /// The user with whom it ends, if it has no user of its own: the one who has made it, or the token that made it.
    pub maker: Option<PersonId>,
    /// Whether its user created it in a session, and so has logged in just before.
    pub is_of_login: bool,
    /// Whether the token was revoked or used up.
    pub dead: bool,
    /// Whether its user has ended it without a sign that it was stolen: by a request with this very token, or by setting up
    /// a second factor.
    pub is_logged_out: bool,
    /// The environment for whose Git connection it was made.
    pub connection: Option<EnvId>,
    /// The number of events about this token so far.
    pub sequence: u64,
}

impl Token {
    /// Whether it is valid at `now`.
    pub fn lives(&self, now: Timestamp) -> bool {
        !self.dead && self.expires.is_none_or(|end| now < end)
    }
}

/// The last search for tokens that have ended.
///
/// A token is forgotten only when two searches in a row find it ended. So one jump of a wrong clock loses no valid token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSweep {
    at: Timestamp,
    /// The tokens that the next search may forget.
    ended: OrdSet<TokenId>,
}

impl State {
    /// Whether a token of a user is invalid, because that user no longer has its role anywhere.
    pub fn exceeds_its_user(&self, token: &Token) -> bool {
        let Some(Holder::Person(id)) = token.holder else { return false };
        let user = self.people.get(&id).filter(|person| person.is_present());
        !user.is_some_and(|person| person.granted.roles.values().any(|role| role.covers(token.role)))
    }

    /// Forgets tokens that ended long ago. Called when a token is created.
    fn sweep_tokens(&mut self) {
        let now = self.at;
        if now < self.token_sweep.at {
            // The log's time was set back, so the last search may have been wrong.
            self.token_sweep = TokenSweep::default();
        }
        if now.since(self.token_sweep.at) < TOKEN_SWEEP_INTERVAL {
            return;
        }

        let mut needed: BTreeSet<Actor> = self.releases.values().map(|release| release.author).collect();
        needed.extend(self.git_grantors());
        let ended = self.tokens.iter().filter(|(_, token)| !token.lives(now));
        let mut old: Vec<TokenId> = ended.map(|(id, _)| *id).collect();
        old.truncate(old.len().saturating_sub(ENDED_TOKENS_KEPT));
        old.retain(|id| !needed.contains(&Actor::Token(*id)));

        let before = std::mem::replace(&mut self.token_sweep, TokenSweep { at: now, ended: OrdSet::new() });
        for id in old {
            if before.ended.contains(&id) {
                self.forget_token(id);
            } else {
                self.token_sweep.ended.insert(id);
            }
        }
    }

    fn forget_token(&mut self, id: TokenId) {
        let Some(token) = self.tokens.remove(&id) else { return };
        if self.token_hashes.get(&token.hash) == Some(&id) {
            self.token_hashes.remove(&token.hash);
        }
        self.node_access.forget_token(id);
    }

    pub(crate) fn apply_token(&mut self, envelope: &Envelope, id: TokenId) {
        match &envelope.event {
            Event::TokenCreated { .. } => self.add_token(envelope, id),
            Event::RolesSet { roles, .. } => {
                let Some(token) = self.tokens.get_mut(&id) else { return };
                if let Some(highest_role) = token.granted.set(roles.clone(), envelope.id) {
                    token.role = highest_role;
                }
                token.sequence = envelope.sequence;
            }
            _ => {
                self.invalidate_token(id);
                let Some(token) = self.tokens.get_mut(&id) else { return };
                token.sequence = envelope.sequence;

                // Only the login that sets up a factor revokes tokens as a user and without a request.
                let is_enrolment = matches!(envelope.actor, Actor::Person(_)) && envelope.request.is_none();
                token.is_logged_out = envelope.actor == Actor::Token(id) || is_enrolment;
            }
        }
    }

    /// Stores the token of a `TokenCreated` event.
    fn add_token(&mut self, envelope: &Envelope, id: TokenId) {
        let Event::TokenCreated { org, name, role, node, holder, hash, expires, .. } = envelope.event.clone()
        else {
            return;
        };
        let user = match &holder {
            Some(Holder::Person(person)) => Some(*person),
            _ => None,
        };

        // A user's token has no roles of its own, because it acts with the user's roles.
        let roles = match org {
            Some(org) if user.is_none() => self.default_roles(org, role),
            _ => Roles::new(),
        };
        let token = Token {
            org,
            name,
            role,
            granted: Granted::new(roles, envelope.id),
            node,
            hash,
            created: envelope.at,
            expires,
            holder,
            origin: self.origin_of(envelope.actor, user),
            maker: if user.is_none() && node.is_none() { self.user_behind(envelope.actor) } else { None },
            // A token that is created by the user in person, and not by another token, comes from a login.
            is_of_login: user.is_some_and(|person| envelope.actor == Actor::Person(person)),
            dead: false,
            is_logged_out: false,
            connection: None,
            sequence: envelope.sequence,
        };

        self.sweep_tokens();
        self.tokens.insert(id, token);
        self.token_hashes.insert(hash, id);
    }

    pub(crate) fn invalidate_token(&mut self, id: TokenId) {
        if let Some(token) = self.tokens.get_mut(&id) {
            token.dead = true;
            self.token_hashes.remove(&token.hash);
        }
    }
}
