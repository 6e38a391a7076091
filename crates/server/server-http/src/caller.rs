//! The caller of a request: who it is, how it was authenticated, and what it may do by that alone.

use crate::{
    permissions::{Permission, PermissionRoles as _},
    response::{ApiError, Result, missing, refused},
};
use axum::{extract::FromRequestParts, http::request::Parts};
use holdfast_api::{Code, operation::Exposure};
use holdfast_domain::{
    Actor, Role, State,
    images::Pullable,
    state::{Holder, Scope},
};
use holdfast_types::{
    EnvId, EventId, Name, NodeId, OrgId, PersonId, TokenId, git::Privilege, registry::Repository,
};
use std::collections::BTreeSet;

/// The SHA-256 of a session's cookie and CSRF token.
pub type SessionKey = [u8; 32];

/// The authenticated caller. Handlers of open operations have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub by: Credential,
    pub who: Principal,
    /// The event up to which the caller was checked. A write is refused if the caller was changed after it.
    pub judged: EventId,
    /// The caller's session, unless it has none or the session is on another server.
    pub session: Option<SessionKey>,
    /// What the called operation needs.
    pub permission: Permission,
    /// What the called operation declares. Without an operation it is [`Exposure::Command`].
    pub exposure: Exposure,
    /// Set if the server acts with this caller's rights for code that others may have written.
    pub delegation: Option<Delegation>,
}

/// For what a server does with a user's rights: builds, and the pushes of a connection that has no token yet. It never uses
/// an operator's access to registries then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delegation {
    Environment,
    /// It gets only the pushed images that a role on previews gets.
    Preview,
}

/// What authenticates a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// From the request, or from the login with a token.
    Token(TokenId),
    /// A login with a password or an identity.
    Session {
        /// The user.
        person: PersonId,
        /// The event that set the password or identity.
        proof: EventId,
    },
}

impl Credential {
    /// The owner as the log names it.
    pub fn owner(self) -> Actor {
        match self {
            Self::Token(token) => Actor::Token(token),
            Self::Session { person, .. } => Actor::Person(person),
        }
    }
}

/// The kinds of callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A user or a program.
    Person {
        /// The caller's highest role on any scope.
        role: Role,
        /// The org that it belongs to.
        org: OrgId,
    },
    /// A node, which may act for itself only.
    Node(NodeId),
    /// The server itself, which may read everything and do nothing. No credential authenticates it.
    Platform,
}

impl Caller {
    /// A caller that was authenticated against this state.
    pub const fn new(by: Credential, who: Principal, state: &State) -> Self {
        Self {
            by,
            who,
            session: None,
            judged: state.head,
            permission: Permission::Own,
            exposure: Exposure::Command,
            delegation: None,
        }
    }

    /// The server as a reader of its own lists, such as the problems that it makes incidents from.
    pub const fn platform(state: &State) -> Self {
        let no_token = Credential::Token(TokenId::from_u128(0));
        Self { permission: Permission::Read, ..Self::new(no_token, Principal::Platform, state) }
    }

    /// A user or a token for whom the server deploys without a request. The log checks that it is still valid.
    pub fn deploying_as(state: &State, actor: Actor) -> Result<Self> {
        let found = match actor {
            Actor::Person(person) => state.people.get(&person).map(|user| {
                (
                    Credential::Session { person, proof: EventId::ZERO },
                    Principal::Person { role: user.role, org: user.org },
                )
            }),
            Actor::Token(id) => state.tokens.get(&id).and_then(|token| {
                Some((Credential::Token(id), Principal::Person { role: token.role, org: token.org? }))
            }),
            Actor::System | Actor::Node(_) => None,
        };

        let (by, who) =
            found.ok_or_else(|| refused(Code::Forbidden, "its user or token no longer exists"))?;
        Ok(Self { permission: Permission::Deploy, ..Self::new(by, who, state) })
    }

    /// A valid user or token for whom the server runs code for `env` that others may have written.
    pub fn on_behalf_of(state: &State, actor: Actor, env: EnvId) -> Result<Self> {
        if !state.is_valid(actor, state.at) {
            return Err(refused(Code::Forbidden, "its user or token is no longer valid"));
        }

        let delegation = if state.is_preview(env) { Delegation::Preview } else { Delegation::Environment };
        Ok(Self { delegation: Some(delegation), ..Self::deploying_as(state, actor)? })
    }

    /// The caller whose rights count for an image: the grantor, if this is a push with a grant for the image's repository.
    pub(crate) fn for_image(&self, state: &State, reference: &str) -> Self {
        let lender = state.lender(self.actor(), &Privilege::of_image(reference));
        if lender == self.actor() {
            return *self;
        }
        Self::deploying_as(state, lender).unwrap_or(*self)
    }

    /// Whether the caller may use internal registries, and the logins and files of the cluster's machines.
    pub fn pulls_as_operator(&self, state: &State) -> bool {
        self.delegation.is_none() && state.operates_cluster(self.actor())
    }

    /// The pushed images of an app that the caller may pull, provided that it may deploy to some part of the app.
    pub fn pullable_images(&self, state: &State, repository: &Repository) -> Pullable {
        match self.delegation {
            Some(Delegation::Preview) => state.images_of_previews(repository),
            _ => state.pullable_images(self.actor(), repository),
        }
    }

    /// The org that a path names. The authorization layer has checked the caller against it.
    pub fn org(&self, state: &State, name: &str) -> Result<OrgId> {
        let id = name.parse::<Name>().ok().and_then(|name| state.org_names.get(&name).copied());
        id.ok_or_else(|| missing(format_args!("org {name}")))
    }

    /// The org of a user or program.
    pub fn own_org(&self) -> Result<OrgId> {
        match self.who {
            Principal::Person { org, .. } => Ok(org),
            Principal::Node(_) | Principal::Platform => {
                Err(refused(Code::Forbidden, "a node belongs to no org"))
            }
        }
    }

    /// The calling node.
    pub fn node(&self) -> Result<NodeId> {
        match self.who {
            Principal::Node(node) => Ok(node),
            Principal::Person { .. } | Principal::Platform => {
                Err(refused(Code::Forbidden, "node credential required"))
            }
        }
    }

    /// Fails unless one of its roles may run guarded actions. The authorization layer has checked where.
    pub(crate) fn check_may_run_guarded_actions(&self) -> Result<()> {
        match self.who {
            Principal::Person { role, .. } if Permission::Guarded.is_of(role) => Ok(()),
            _ => {
                Err(refused(Code::Forbidden, format!("this requires {}", Permission::Guarded.holders("or"))))
            }
        }
    }

    /// Fails if it may not create a token with these scopes. A service principal may create only service principals with
    /// scopes that it has itself.
    pub fn must_cover_scopes(&self, state: &State, given: Option<&BTreeSet<Scope>>) -> Result<()> {
        let Some(own) = self.scopes(state) else { return Ok(()) };
        if given.is_some_and(|given| given.is_subset(own)) {
            return Ok(());
        }
        let detail = "a service principal may only create service principals with a subset of its own scopes";
        Err(refused(Code::Forbidden, detail).with_hint("log in as a user: holdfast login NAME"))
    }

    /// Fails for service principals: only users manage users.
    pub fn must_be_no_service(&self, state: &State) -> Result<()> {
        match self.scopes(state) {
            Some(_) => {
                let detail = "a service principal may not create or change users";
                Err(refused(Code::Forbidden, detail).with_hint("log in as a user: holdfast login NAME"))
            }
            None => Ok(()),
        }
    }

    /// Fails if it may not see secrets, which requires a service principal with the scope for it.
    pub fn must_reveal(&self, state: &State) -> Result<()> {
        if self.scopes(state).is_some_and(|own| own.iter().any(Scope::reveals_secrets)) {
            return Ok(());
        }
        let detail = "only a service principal with the scope secrets:reveal may see secrets";
        let hint = "holdfast tokens create NAME --role developer --scope secrets:reveal --expires-in 10m";
        Err(refused(Code::Forbidden, detail).with_hint(hint))
    }

    /// Fails if it is a service principal that may not confirm `act`, such as `volumes delete`. An action asks this for
    /// another one that it includes.
    pub fn must_have_scope_of(&self, state: &State, act: &str) -> Result<()> {
        let needed = Scope::of_act(act);
        if self.scopes(state).is_none_or(|own| own.contains(&needed)) {
            return Ok(());
        }
        let detail =
            format!("this action includes {act}, so a service principal also needs the scope {needed}");
        let hint = format!("create a token with its present scopes and --scope {needed}");
        Err(refused(Code::Forbidden, detail).with_hint(hint))
    }

    /// The scopes, if it is a service principal.
    fn scopes<'a>(&self, state: &'a State) -> Option<&'a BTreeSet<Scope>> {
        let Credential::Token(token) = self.by else { return None };
        match &state.tokens.get(&token)?.holder {
            Some(Holder::Service(scopes)) => Some(scopes),
            _ => None,
        }
    }

    /// The caller as the log names it.
    pub fn actor(&self) -> Actor {
        match self.who {
            Principal::Node(node) => Actor::Node(node),
            Principal::Person { .. } => self.by.owner(),
            Principal::Platform => Actor::System,
        }
    }

    /// The calling user, by a session or by a token of its own.
    pub fn person(&self, state: &State) -> Option<PersonId> {
        match self.by {
            Credential::Session { person, .. } => Some(person),
            Credential::Token(token) => match state.tokens.get(&token)?.holder {
                Some(Holder::Person(person)) => Some(person),
                _ => None,
            },
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let caller = parts.extensions.get::<Self>().copied();
        caller.ok_or_else(|| refused(Code::Forbidden, "an unauthenticated operation has no caller"))
    }
}
