//! The login of a route: who may visit, and the sessions that servers sign and edges check (docs/internals/front-door.md).
//!
//! ```text
//!   browser ─▶ edge: no session ─▶ console: log in ─▶ edge, with a ticket ─▶ cookie ─▶ app
//! ```
//! A *ticket* is a [`Session`] with the signature of a server. It travels in a URL, so it opens nothing by itself: the
//! cookie is the ticket together with a nonce that only the visitor's browser has.

use crate::{DurationMs, EnvId, EventId, HostName, PersonId, RoleScope, Timestamp, TokenId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// How long a ticket is valid. Visitors stay logged in for at most this long while no server answers.
pub const TICKET_TTL: DurationMs = DurationMs::from_secs(12 * 3600);
/// An edge asks a server to renew a ticket that is in use and has less than this time left.
pub const RENEW_WITHIN: DurationMs = DurationMs::from_secs(11 * 3600);
/// No renewal extends a session beyond this time after its login.
pub const SESSION_AGE_MAX: DurationMs = DurationMs::from_secs(7 * 86_400);
/// The bytes of a ticket, with room for the longest host name.
pub const TICKET_BYTES_MAX: usize = 1024;

/// The page of the console that logs a visitor in.
pub const CONSOLE_PATH: &str = "/visit";
/// The path of every host at which an edge takes a ticket.
pub const LOGIN_PATH: &str = "/.well-known/holdfast/login";
/// The path of every host at which an edge deletes the cookies of sessions.
pub const LOGOUT_PATH: &str = "/.well-known/holdfast/logout";

/// The user or token that has logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VisitorId {
    User(PersonId),
    Token(TokenId),
}

impl fmt::Display for VisitorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(id) => id.fmt(f),
            Self::Token(id) => id.fmt(f),
        }
    }
}

/// The two events by which a login can become outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginEvents {
    /// The event that set the password or identity of the login. It is zero for a token.
    pub proof: EventId,
    /// The newest event when the visitor's roles were checked.
    pub judged: EventId,
}

impl LoginEvents {
    /// Those of a request that brings its token along, and so is judged anew.
    pub const OF_TOKEN: Self = Self { proof: EventId::ZERO, judged: EventId::new(u64::MAX) };
}

/// What a ticket states: that a visitor has logged in, for one environment at one host name, in one browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub visitor: VisitorId,
    pub login: LoginEvents,
    pub env: EnvId,
    pub host: HostName,
    /// SHA-256 of the browser's nonce, in hexadecimal.
    pub nonce_hash: String,
    pub logged_in: Timestamp,
    pub expires: Timestamp,
}

impl Session {
    /// Whether a server would extend it now.
    pub fn is_due_for_renewal(&self, now: Timestamp) -> bool {
        self.expires.since(now) < RENEW_WITHIN && self.expires < self.logged_in.plus(SESSION_AGE_MAX)
    }

    /// The same session, valid for as long as a server may grant at `now`.
    #[must_use]
    pub fn renewed(self, now: Timestamp) -> Self {
        let expires = now.plus(TICKET_TTL).min(self.logged_in.plus(SESSION_AGE_MAX));
        Self { expires, ..self }
    }
}

/// What edges need for the routes with `login`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginPlan {
    /// The host name of the console. Without one no visitor can log in.
    pub console: Option<HostName>,
    /// The Ed25519 key that verifies tickets. A server adds it when it sends the plan. Without it no session is valid.
    pub public_key: Option<[u8; 32]>,
    /// The scope of each environment that has such a route.
    pub envs: BTreeMap<EnvId, RoleScope>,
    /// The users and tokens that have a role for one of these environments.
    pub visitors: Vec<Visitor>,
}

/// A user or a token that may visit something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visitor {
    pub id: VisitorId,
    /// Who the app is told that this is. The token of a user stands for that user.
    pub identity: VisitorId,
    /// The name of the user, or `token:NAME`. No name of a user has a colon.
    pub name: String,
    /// The scopes of its roles.
    pub scopes: BTreeSet<RoleScope>,
    /// The values of [`LoginEvents::proof`] that are still valid.
    pub proofs: BTreeSet<EventId>,
    /// The last event that took a permission from it. Earlier sessions have ended, and no new role brings them back.
    pub reduced: EventId,
    /// When a token expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// SHA-256 of the secret of a token with the role `visitor`, in hexadecimal. Scripts send only such tokens to edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_hash: Option<String>,
}

impl Visitor {
    /// Whether it may visit the environment with this scope now, after this login.
    ///
    /// Servers ask this before they sign a ticket, and edges for each request.
    pub fn may_visit(&self, env: &RoleScope, login: LoginEvents, now: Timestamp) -> bool {
        let has_expired = self.expires.is_some_and(|end| now >= end);
        let is_current = self.proofs.contains(&login.proof) && self.reduced <= login.judged;
        !has_expired && is_current && self.scopes.iter().any(|scope| scope.contains(env))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn at_hour(hour: u64) -> Timestamp {
        Timestamp::from_ms(hour * HOUR)
    }

    #[test]
    fn renewals_end_a_week_after_the_login() {
        let mut session = Session {
            visitor: VisitorId::User(PersonId::from_u128(1)),
            login: LoginEvents::OF_TOKEN,
            env: EnvId::from_u128(1),
            host: "wiki.example".parse().expect("a host name"),
            nonce_hash: String::new(),
            logged_in: at_hour(0),
            expires: at_hour(12),
        };
        assert!(!session.is_due_for_renewal(at_hour(1)));
        assert!(session.is_due_for_renewal(at_hour(2)));

        session = session.renewed(at_hour(2));
        assert_eq!(session.expires, at_hour(14));

        session = session.renewed(at_hour(160));
        assert_eq!(session.expires, at_hour(168));
        assert!(!session.is_due_for_renewal(at_hour(167)));
    }
}
