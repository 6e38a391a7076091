//! Authentication and authorization of every request. Denies by default.
//!
//! Tokens are 256 random bits and are looked up by their SHA-256, so the duration of a lookup reveals nothing about them.

use super::{audit, error, forwarding, nodes};
use crate::bearer_secret::Secret;
use crate::{
    http::sessions,
    http::{
        ApiError, Http, Permission, Result, Shared, inflight_requests, missing,
        permissions::PermissionRoles as _, refused, response::PendingProblem,
    },
};
use axum::{
    extract::{FromRequestParts, MatchedPath, Request},
    http::{Extensions, HeaderMap, HeaderValue, Uri, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_api::{
    Code,
    operation::{Access, Declared},
    routes,
};
use holdfast_domain::{
    Actor, Role, State as Decided,
    state::{Holder, Person, Scope, Token},
};
use holdfast_types::{EventId, Name, NodeId, OrgId, PersonId, RequestId, Timestamp, TokenId};
use std::collections::BTreeSet;

/// The authenticated caller. Handlers of open operations have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) by: Credential,
    pub(crate) who: Principal,
    /// The event up to which the caller was checked. A write is refused if the caller was changed after it.
    pub(crate) judged: EventId,
    /// None without a session, and for a session on another server.
    pub(crate) session: Option<sessions::Key>,
    /// What the called operation needs.
    pub(crate) permission: Permission,
}

/// What authenticates a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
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
    pub(crate) fn owner(self) -> Actor {
        match self {
            Self::Token(token) => Actor::Token(token),
            Self::Session { person, .. } => Actor::Person(person),
        }
    }
}

/// The kinds of callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// A user or a program.
    Person {
        /// Its highest role on any scope.
        role: Role,
        /// The org that it belongs to.
        org: OrgId,
    },
    /// A node, which may act for itself only.
    Node(NodeId),
}

impl Caller {
    /// A caller that was authenticated against this state.
    pub(crate) const fn new(by: Credential, who: Principal, state: &Decided) -> Self {
        Self { by, who, session: None, judged: state.head, permission: Permission::Own }
    }

    /// The org that a path names. The authorization layer has checked the caller against it.
    pub(crate) fn org(&self, state: &Decided, name: &str) -> Result<OrgId> {
        let id = name.parse::<Name>().ok().and_then(|name| state.org_names.get(&name).copied());
        id.ok_or_else(|| missing(format_args!("org {name}")))
    }

    /// The org of a user or program.
    pub(crate) fn own_org(&self) -> Result<OrgId> {
        match self.who {
            Principal::Person { org, .. } => Ok(org),
            Principal::Node(_) => Err(refused(Code::Forbidden, "a node belongs to no org")),
        }
    }

    /// The calling node.
    pub(crate) fn node(&self) -> Result<NodeId> {
        match self.who {
            Principal::Node(node) => Ok(node),
            Principal::Person { .. } => Err(refused(Code::Forbidden, "node credential required")),
        }
    }

    /// Fails unless one of its roles may run guarded actions. The authorization layer has checked where.
    pub(crate) fn must_guard(&self) -> Result<()> {
        match self.who {
            Principal::Person { role, .. } if Permission::Guarded.is_of(role) => Ok(()),
            _ => Err(refused(Code::Forbidden, format!("this requires {}", Permission::Guarded.holders()))),
        }
    }

    /// Fails if it may not create a token with these scopes. A service principal may create only service principals with
    /// scopes that it has itself.
    pub(crate) fn must_cover_scopes(&self, state: &Decided, given: Option<&BTreeSet<Scope>>) -> Result<()> {
        let Some(own) = self.scopes(state) else { return Ok(()) };
        if given.is_some_and(|given| given.is_subset(own)) {
            return Ok(());
        }
        let detail = "a service principal may only create service principals with a subset of its own scopes";
        Err(refused(Code::Forbidden, detail).with_hint("log in as a user: holdfast login NAME"))
    }

    /// Fails for service principals: only users manage users.
    pub(crate) fn must_be_no_service(&self, state: &Decided) -> Result<()> {
        match self.scopes(state) {
            Some(_) => {
                let detail = "a service principal may not create or change users";
                Err(refused(Code::Forbidden, detail).with_hint("log in as a user: holdfast login NAME"))
            }
            None => Ok(()),
        }
    }

    /// Fails if it may not see secrets, which requires a service principal with the scope for it.
    pub(crate) fn must_reveal(&self, state: &Decided) -> Result<()> {
        if self.scopes(state).is_some_and(|own| own.iter().any(Scope::reveals_secrets)) {
            return Ok(());
        }
        let detail = "only a service principal with the scope secrets:reveal may see secrets";
        let hint = "holdfast tokens create NAME --role developer --scope secrets:reveal --expires-in 10m";
        Err(refused(Code::Forbidden, detail).with_hint(hint))
    }

    /// The scopes, if it is a service principal.
    fn scopes<'a>(&self, state: &'a Decided) -> Option<&'a BTreeSet<Scope>> {
        let Credential::Token(token) = self.by else { return None };
        match &state.tokens.get(&token)?.holder {
            Some(Holder::Service(scopes)) => Some(scopes),
            _ => None,
        }
    }

    /// The caller as the log names it.
    pub(crate) fn actor(&self) -> Actor {
        match self.who {
            Principal::Node(node) => Actor::Node(node),
            Principal::Person { .. } => self.by.owner(),
        }
    }

    /// The calling user, by a session or by a token of its own.
    pub(crate) fn person(&self, state: &Decided) -> Option<PersonId> {
        match self.by {
            Credential::Session { person, .. } => Some(person),
            Credential::Token(token) => match state.tokens.get(&token)?.holder {
                Some(Holder::Person(person)) => Some(person),
                _ => None,
            },
        }
    }

    /// Whether its credential is still valid with the same role. Streams check this repeatedly.
    pub(crate) fn lives(&self, http: &Shared) -> bool {
        let state = http.core.state();
        let now = http.core.now();
        if self.session.is_some_and(|key| !http.sessions.lives(&key, http.core.steady())) {
            return false;
        }
        if state.granted(self.actor()).is_some_and(|granted| granted.reduced > self.judged) {
            return false;
        }
        match self.by {
            Credential::Token(id) => state.tokens.get(&id).is_some_and(|token| {
                token.lives(now) && matches!(of_token(&state,token),Ok(who)if who==self.who)
            }),
            Credential::Session { person, proof } => {
                let same = |user: &Person| self.who == Principal::Person { role: user.role, org: user.org };
                sessions::user_of(&state, person, proof).is_some_and(same)
            }
        }
    }

    /// The same for an answer after a wait.
    pub(crate) fn still(&self, http: &Shared) -> Result<()> {
        if self.lives(http) {
            return Ok(());
        }
        let why = "the token or session has ended, or its role has changed";
        Err(refused(Code::Unauthenticated, why).with_hint(NEW_TOKEN))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let caller = parts.extensions.get::<Self>().copied();
        caller.ok_or_else(|| refused(Code::Forbidden, "an unauthenticated operation has no caller"))
    }
}

/// Passes a request to its handler if the caller is authorized, and completes the problem of an answer.
pub(crate) async fn authorize(http: &Http, call: &error::Call, mut request: Request, next: Next) -> Response {
    // Without a matched path only the fallback follows.
    let Some(mounted) = request.extensions().get::<MatchedPath>() else { return next.run(request).await };
    let (Some(operation), request_id) = (call.operation, call.request_id) else {
        let problem = error::method_not_allowed(request.method(), mounted.as_str());
        return ApiError::from(problem).into_response();
    };
    if let Err(refused) = sessions::authenticate(http, operation, &mut request) {
        return with_outcome(http, None, request_id, refused.into_response());
    }
    if let Some(Ok(caller)) = sessions::authenticated(http, request.extensions()) {
        audit::Attempt::is_of(request.extensions(), caller.actor());
    }
    let mut request = if forwarding::is_here(http, operation, &request) {
        request
    } else {
        // Boxed, since most requests are not forwarded.
        match Box::pin(forward(http, operation, request_id, request)).await {
            Ok(request) => *request,
            Err(response) => return *response,
        }
    };
    let current = forwarding::current(http);
    let authorized = authenticated(http, operation, request.uri(), request.headers(), request.extensions());
    let caller = authorized.as_ref().ok().copied().flatten();
    let wants_servers = caller.is_some() && request.headers().contains_key(routes::HOLDFAST_SERVERS);
    let response = match authorized.and_then(|_| nodes::admit(http, operation, caller.as_ref())) {
        Ok(()) => {
            if let Some(caller) = caller {
                request.extensions_mut().insert(caller);
            }
            let response = next.run(request).await;
            nodes::check(http, operation, caller.as_ref())
                .map_or_else(IntoResponse::into_response, |()| response)
        }
        Err(refused) => refused.into_response(),
    };
    let mut response = with_outcome(http, caller.as_ref(), request_id, response);
    if let Some(age) = forwarding::age(http, current) {
        response.headers_mut().insert(routes::HOLDFAST_AGE, age);
    }
    if wants_servers && let Ok(servers) = HeaderValue::from_str(&http.api_addresses().join(",")) {
        response.headers_mut().insert(routes::HOLDFAST_SERVERS, servers);
    }
    response
}

/// Forwards a request. Returns it if this server answers it after all.
async fn forward(
    http: &Http,
    operation: &'static Declared,
    request_id: Option<RequestId>,
    request: Request,
) -> std::result::Result<Box<Request>, Box<Response>> {
    let saved = request_id
        .map(|id| (id, request.uri().clone(), request.headers().clone(), request.extensions().clone()));
    match forwarding::dispatch(http, operation, request).await {
        Ok(forwarding::Dispatch::Here(request)) => Ok(request),
        Ok(forwarding::Dispatch::Answered(response)) => Err(response),
        Err(mut refused) => {
            if let Some((id, uri, headers, extensions)) = saved {
                let caller = authenticated(http, operation, &uri, &headers, &extensions).ok().flatten();
                inflight_requests::recall(http, caller.as_ref(), id, &mut refused.problem);
            }
            Err(Box::new(refused.into_response()))
        }
    }
}

/// Adds what is known about the request to its problem.
fn with_outcome(
    http: &Http,
    caller: Option<&Caller>,
    request_id: Option<RequestId>,
    mut response: Response,
) -> Response {
    if let (Some(id), Some(pending)) = (request_id, response.extensions_mut().get_mut::<PendingProblem>()) {
        inflight_requests::set_outcome(http, caller, id, pending);
    }
    response
}

fn authenticated(
    http: &Http,
    operation: &Declared,
    uri: &Uri,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<Option<Caller>> {
    if operation.access == Access::Open {
        return Ok(None);
    }
    let mut caller = match sessions::authenticated(http, extensions) {
        Some(session_caller) => session_caller?,
        None => authenticate(&http.core.state(), headers, http.core.now())?,
    };
    http.rate_limiter.take(caller.share_holder(&http.core.state()))?;
    match operation.access {
        Access::Open => {}
        Access::May(permission) => {
            caller.permission = permission;
            caller.must_call(&http.core.state(), operation, uri.path())?;
        }
        Access::Node => drop(caller.node()?),
    }
    Ok(Some(caller))
}

/// The hint for an invalid token.
pub(crate) const NEW_TOKEN: &str = "holdfast login NAME (or set HOLDFAST_TOKEN; an owner can create a token: \
    holdfast tokens create NAME --role ROLE)";

fn unauthenticated(why: &str, hint: &str) -> ApiError {
    refused(Code::Unauthenticated, why).with_hint(hint)
}

/// The caller whose token the request has.
pub(crate) fn authenticate(state: &Decided, headers: &HeaderMap, now: Timestamp) -> Result<Caller> {
    let Some(given) = headers.get(header::AUTHORIZATION) else {
        return Err(unauthenticated("the request carries no token", NEW_TOKEN));
    };
    let secret = given.to_str().ok().and_then(bearer);
    let Some(secret) = secret else {
        return Err(unauthenticated(
            "the Authorization header is not `Bearer <token>`",
            "send `Authorization: Bearer hf_…`",
        ));
    };
    let token = state.token_hashes.get(&Secret::from_text(secret).hash()).copied();
    bearer_of(state, token.ok_or_else(unknown)?, now)
}

fn unknown() -> ApiError {
    unauthenticated("the token is unknown or was revoked", NEW_TOKEN)
}

/// The caller with this token, if it is valid.
pub(crate) fn bearer_of(state: &Decided, id: TokenId, now: Timestamp) -> Result<Caller> {
    let token = state.tokens.get(&id).ok_or_else(unknown)?;
    if token.dead {
        return Err(unauthenticated("the token was revoked or used up", NEW_TOKEN));
    }
    if let Some(end) = token.expires.filter(|end| now >= *end) {
        let why = format!("the token expired at {end} (server time: {now})");
        return Err(unauthenticated(&why, NEW_TOKEN));
    }
    Ok(Caller::new(Credential::Token(id), of_token(state, token)?, state))
}

/// The owner of a token. A token of a user is invalid once its role exceeds that of the user.
fn of_token(state: &Decided, token: &Token) -> Result<Principal> {
    if let Some(Holder::Person(id)) = token.holder {
        let holder = state.people.get(&id).filter(|person| person.is_present());
        if !holder.is_some_and(|person| person.granted.roles.values().any(|role| role.covers(token.role))) {
            let detail = "the token is invalid: its role exceeds its user's current role";
            return Err(refused(Code::Forbidden, detail));
        }
    }
    match (token.role, token.org, token.node) {
        (role, Some(org), _) if Role::PEOPLE.contains(&role) => Ok(Principal::Person { role, org }),
        (Role::Node, _, Some(node)) => Ok(Principal::Node(node)),
        _ => Err(refused(Code::Forbidden, "a join token can only be used to join a machine")),
    }
}

/// The token of a request, even if it is no longer valid.
pub(crate) fn presented(state: &Decided, headers: &HeaderMap) -> Option<TokenId> {
    let secret = headers.get(header::AUTHORIZATION)?.to_str().ok().and_then(bearer)?;
    state.token_hashes.get(&Secret::from_text(secret).hash()).copied()
}

/// Takes the password of basic authentication as the token, as `docker login` sends it. Only for the registry: a browser
/// would repeat it for any site.
pub(super) fn accept_basic(headers: &mut HeaderMap) {
    let Some(value) = headers.get_mut(header::AUTHORIZATION) else { return };
    let token = || {
        let login = BASE64_STANDARD.decode(value.as_bytes().strip_prefix(b"Basic ")?).ok()?;
        format!("Bearer {}", str::from_utf8(&login).ok()?.split_once(':')?.1).parse().ok()
    };
    if let Some(token) = token() {
        *value = token;
    }
}

fn bearer(header: &str) -> Option<&str> {
    let (scheme, secret) = header.split_once(' ')?;
    let secret = secret.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !secret.is_empty()).then_some(secret)
}
