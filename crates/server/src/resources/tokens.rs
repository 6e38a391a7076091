//! Tokens of users and programs.

use crate::bearer_secret::Secret;
use crate::http::{
    ApiError, Caller, FromPath, PathParams, Read, Result, Write, missing, permissions, refused,
};
use holdfast_api::{Code, Page, TokenRequest, TokenRow};
use holdfast_domain::{
    Command, NewToken, State, TokenCommand,
    state::{Holder, Scope, Token},
};
use holdfast_types::{DurationMs, OrgId, TokenId};
use std::collections::BTreeSet;

/// The longest validity of a token that is created over HTTP.
const TTL_MAX: DurationMs = DurationMs::from_secs(10 * 366 * 86_400);

/// `{id}` of a token of any user.
impl FromPath for TokenId {
    fn find(state: &State, _: &Caller, path: &PathParams) -> Result<Self> {
        let found = path["id"].parse().ok().filter(|id| state.tokens.contains_key(id));
        found.ok_or_else(|| not_found(path))
    }
}

pub(crate) fn not_found(path: &PathParams) -> ApiError {
    missing(format_args!("token {}", &path["id"]))
}

/// `GET /v1/tokens`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<TokenRow>> {
    Ok(read.page(rows(&read.state, |token| token.org == Some(org))))
}

/// Tokens of users and programs, by id.
pub(crate) fn rows(
    state: &State,
    is_listed: impl Fn(&Token) -> bool,
) -> impl Iterator<Item = (String, TokenRow)> {
    let tokens = state.tokens.iter().filter(move |(_, token)| is_listed(token));
    tokens.filter_map(|(id, token)| Some((id.to_string(), row(state, *id, token)?)))
}

/// None for a token of a node.
fn row(state: &State, id: TokenId, token: &Token) -> Option<TokenRow> {
    let role = permissions::to_api(token.role)?;
    Some(TokenRow {
        id,
        name: token.name.clone(),
        role,
        org: token.org.and_then(|org| state.orgs.get(&org)).map(|org| org.name.clone()),
        created: id.time(),
        expires: token.expires,
        revoked: token.dead,
        member: match &token.holder {
            Some(Holder::Person(id)) => state.people.get(id).map(|person| person.name.clone()),
            _ => None,
        },
        scopes: match &token.holder {
            Some(Holder::Service(scopes)) => Some(scopes.iter().map(ToString::to_string).collect()),
            _ => None,
        },
    })
}

/// `POST /v1/tokens`: the secret is in this answer only.
pub(crate) async fn create(write: Write<TokenRequest>, (): ()) -> Result<(Command, String)> {
    let (http, caller, state) = (&write.http, &write.caller, &write.state);
    let TokenRequest { name, role, org, expires_in, scopes } = write.body;
    let org = org.map_or_else(|| caller.own_org(), |name| caller.org(state, name.as_str()))?;
    let role = permissions::from_api(role);
    caller.must_cover(role)?;
    let scopes = scopes.map(|scopes| scopes.iter().map(|text| scope(text)).collect::<Result<BTreeSet<_>>>());
    let scopes = scopes.transpose()?;
    caller.must_cover_scopes(state, scopes.as_ref())?;
    let secret = Secret::make(http.core.random());
    let expires = Some(http.core.now().plus(lifetime(expires_in)?));
    let token = NewToken { name, hash: secret.hash(), expires };
    let command = match scopes {
        Some(scopes) => {
            Command::Token(TokenCommand::Issue { org, role, holder: Holder::Service(scopes), token })
        }
        None => Command::Token(TokenCommand::Create { org, role, token }),
    };
    Ok((command, secret.reveal().to_owned()))
}

fn scope(text: &str) -> Result<Scope> {
    text.parse().map_err(|error: holdfast_types::ParseError| {
        refused(Code::InvalidRequest, error.to_string()).with_path("scopes")
    })
}

/// Checks how long a token is to be valid.
pub(crate) fn lifetime(duration: DurationMs) -> Result<DurationMs> {
    if duration.as_ms() == 0 || duration > TTL_MAX {
        return Err(refused(
            Code::InvalidRequest,
            format!("expires_in is {duration}; must be more than zero and at most {TTL_MAX}"),
        ));
    }
    Ok(duration)
}

/// `DELETE /v1/tokens/{id}`
pub(crate) async fn revoke(write: Write, token: TokenId) -> Result<Command> {
    let (caller, org) = (&write.caller, write.caller.own_org()?);
    // Join tokens and nodes belong to the server, and owners and admins of every org manage it.
    let found = write.state.tokens.get(&token).filter(|found| found.org.is_none_or(|of| of == org));
    let found = found.ok_or_else(|| not_found(&write.path))?;
    // Tokens of machines have no role of users.
    if permissions::to_api(found.role).is_some() {
        caller.must_cover(found.role)?;
    }
    Ok(Command::Token(TokenCommand::Revoke { token }))
}
