//! Tokens of users and programs.

use crate::grants;
use holdfast_api::{Code, GrantRequest, Page, TokenRequest, TokenRow};
use holdfast_domain::{
    Actor, Command, NewToken, State, TokenCommand,
    state::{Holder, Scope, Token},
};
use holdfast_server_core::Secret;
use holdfast_server_http::{
    Caller, Prepared, Read, Result, Write, lookup::no_such_token, permissions, refused, scopes::significant,
    token_lifetime::lifetime,
};
use holdfast_types::{RoleScope, TokenId};
use std::collections::BTreeSet;

/// `GET /v1/tokens`
pub(crate) async fn list(read: Read, (): ()) -> Result<Page<TokenRow>> {
    Ok(read.page(rows(&read, |_| true).filter(|(_, row)| !row.roles.is_empty())))
}

/// Tokens of users and programs, by id.
pub(crate) fn rows(
    read: &Read,
    is_listed: impl Fn(&Token) -> bool,
) -> impl Iterator<Item = (String, TokenRow)> {
    let tokens = read.state.tokens.iter().filter(move |(_, token)| is_listed(token));
    tokens.filter_map(|(id, token)| Some((id.to_string(), row(&read.state, &read.caller, *id, token)?)))
}

/// The row of a token; none for that of a node.
fn row(state: &State, caller: &Caller, id: TokenId, token: &Token) -> Option<TokenRow> {
    let role = permissions::to_api(token.role)?;
    Some(TokenRow {
        id,
        name: token.name.clone(),
        role,
        roles: grants::visible(state, caller, Actor::Token(id)),
        org: token.org.and_then(|org| state.orgs.get(&org)).map(|org| org.name.clone()),
        created: id.time(),
        expires: token.expires,
        revoked: token.dead,
        member: match &token.holder {
            Some(Holder::Person(id)) => state.people.get(id).map(|person| person.name.clone()),
            _ => None,
        },
        maker: match token.connection {
            None => token.maker.and_then(|id| state.people.get(&id)).map(|person| person.name.clone()),
            Some(_) => None,
        },
        scopes: match &token.holder {
            Some(Holder::Service(scopes)) => Some(scopes.iter().map(ToString::to_string).collect()),
            _ => None,
        },
    })
}

/// `POST /v1/tokens`: the secret is in this answer only.
pub(crate) async fn create(write: Write<TokenRequest>, (): ()) -> Result<Prepared> {
    let http = &write.http;
    let caller = &write.caller;
    let state = &write.state;
    let TokenRequest { name, role, mut on, org, expires_in, scopes } = write.body;
    on.extend(org.map(RoleScope::Org));
    let role = permissions::from_api(role);
    let scopes = scopes.map(|scopes| scopes.iter().map(|text| scope(text)).collect::<Result<BTreeSet<_>>>());
    let scopes = scopes.transpose()?;
    caller.must_cover_scopes(state, scopes.as_ref())?;
    let secret = Secret::make(http.core.random());
    let expires = Some(http.core.now().plus(lifetime(expires_in)?));
    let token = NewToken { name, hash: secret.hash(), expires };
    let command = grants::scoped(state, caller, role, &on, |org| {
        Command::Token(match scopes {
            Some(scopes) => TokenCommand::Issue { org, role, holder: Holder::Service(scopes), token },
            None => TokenCommand::Create { org, role, token },
        })
    })?;
    Ok(Prepared::new(command).with_secret(secret.reveal().to_owned()))
}

fn scope(text: &str) -> Result<Scope> {
    text.parse().map_err(|error: holdfast_types::ParseError| {
        refused(Code::InvalidRequest, error.to_string()).with_path("scopes")
    })
}

/// `DELETE /v1/tokens/{id}`
pub(crate) async fn revoke(write: Write, token: TokenId) -> Result<Command> {
    let state = &write.state;
    let caller = &write.caller;
    let holder = Actor::Token(token);
    match state.tokens[&token].org {
        // Join tokens and credentials of nodes.
        None => caller.must_reach(state, Some(RoleScope::Cluster))?,
        Some(org) if !grants::is_known(state, caller, holder, org) => return Err(no_such_token(&write.path)),
        // A user's token may have a lower role than its user.
        Some(_) => significant(state, holder).try_for_each(|(scope, role)| {
            let own = state.tokens[&token].role;
            caller.must_cover(state, if role.covers(own) { own } else { role }, scope)
        })?,
    }
    Ok(Command::Token(TokenCommand::Revoke { token }))
}

/// `POST /v1/tokens/{id}/roles`
pub(crate) async fn grant(write: Write<GrantRequest>, token: TokenId) -> Result<Command> {
    let state = &write.state;
    let holder = Actor::Token(token);
    write.caller.must_be_no_service(state)?;
    let org = state.tokens[&token].org.filter(|org| grants::is_known(state, &write.caller, holder, *org));
    grants::change(&write, holder, org.ok_or_else(|| no_such_token(&write.path))?)
}
