//! Authenticates the token of a request.
//!
//! Tokens are 256 random bits and are looked up by their SHA-256, so the duration of a lookup reveals nothing about them.

use crate::{
    caller::{Caller, Credential, Principal},
    response::{ApiError, Result, refused},
};
use axum::http::{HeaderMap, HeaderValue, header};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_api::Code;
use holdfast_domain::{Role, State, state::Token};
use holdfast_server_core::Secret;
use holdfast_types::{Timestamp, TokenId};

/// The hint for an invalid token.
pub(crate) const NEW_TOKEN: &str = "holdfast login NAME (or set HOLDFAST_TOKEN; an owner can create a token: \
    holdfast tokens create NAME --role ROLE)";

fn unauthenticated(why: &str, hint: &str) -> ApiError {
    refused(Code::Unauthenticated, why).with_hint(hint)
}

/// The caller whose token the request has.
pub(crate) fn authenticate(state: &State, headers: &HeaderMap, now: Timestamp) -> Result<Caller> {
    let Some(authorization) = headers.get(header::AUTHORIZATION) else {
        return Err(unauthenticated("the request carries no token", NEW_TOKEN));
    };
    let Some(secret) = authorization.to_str().ok().and_then(bearer) else {
        return Err(unauthenticated(
            "the Authorization header is not `Bearer <token>`",
            "send `Authorization: Bearer hf_…`",
        ));
    };

    let hash = Secret::from_text(secret).hash();
    let token_id = state.token_hashes.get(&hash).ok_or_else(unknown)?;
    bearer_of(state, *token_id, now)
}

fn unknown() -> ApiError {
    unauthenticated("the token is unknown or was revoked", NEW_TOKEN)
}

/// The caller with this token, if it is valid.
pub(crate) fn bearer_of(state: &State, id: TokenId, now: Timestamp) -> Result<Caller> {
    let token = state.tokens.get(&id).ok_or_else(unknown)?;
    if token.dead {
        return Err(unauthenticated("the token was revoked or used up", NEW_TOKEN));
    }
    if let Some(end) = token.expires
        && now >= end
    {
        let why = format!("the token expired at {end} (server time: {now})");
        return Err(unauthenticated(&why, NEW_TOKEN));
    }

    let principal = of_token(state, token)?;
    Ok(Caller::new(Credential::Token(id), principal, state))
}

/// The owner of a token. A token of a user is invalid once its role exceeds that of the user.
pub(crate) fn of_token(state: &State, token: &Token) -> Result<Principal> {
    if state.exceeds_its_user(token) {
        let detail = "the token is invalid: its role exceeds its user's current role";
        return Err(refused(Code::Forbidden, detail));
    }

    match (token.role, token.org, token.node) {
        (role, Some(org), _) if Role::PEOPLE.contains(&role) => Ok(Principal::Person { role, org }),
        (Role::Node, _, Some(node)) => Ok(Principal::Node(node)),
        _ => Err(refused(Code::Forbidden, "a join token can only be used to join a machine")),
    }
}

/// The token of a request, even if it is no longer valid.
pub(crate) fn presented_token_id(state: &State, headers: &HeaderMap) -> Option<TokenId> {
    let secret = headers.get(header::AUTHORIZATION)?.to_str().ok().and_then(bearer)?;
    state.token_hashes.get(&Secret::from_text(secret).hash()).copied()
}

/// Takes the password of basic authentication as the token, as `docker login` sends it. Only for the registry: a browser
/// would repeat it for any site.
pub(crate) fn accept_basic(headers: &mut HeaderMap) {
    let Some(value) = headers.get_mut(header::AUTHORIZATION) else { return };
    if let Some(bearer_header) = basic_to_bearer(value) {
        *value = bearer_header;
    }
}

fn basic_to_bearer(authorization: &HeaderValue) -> Option<HeaderValue> {
    let encoded = authorization.as_bytes().strip_prefix(b"Basic ")?;
    let login = BASE64_STANDARD.decode(encoded).ok()?;
    let (_user, password) = str::from_utf8(&login).ok()?.split_once(':')?;
    format!("Bearer {password}").parse().ok()
}

fn bearer(header: &str) -> Option<&str> {
    let (scheme, secret) = header.split_once(' ')?;
    let secret = secret.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !secret.is_empty()).then_some(secret)
}
