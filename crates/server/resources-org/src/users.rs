//! Users: members of an org with a name, a password and a role, and what each user does for itself.

use crate::{grants, tokens};
use holdfast_api::{
    Code, GrantRequest, OwnTokenRequest, Page, PasswordChange, PersonChange, PersonIdentity, PersonRemoval,
    PersonRequest, PersonRow, TokenRow, Whoami,
};
use holdfast_domain::{
    Actor, Command, NewToken, State, TokenCommand, UserCommand,
    ended_rights::HandOver,
    state::{Holder, Identity, Person},
};
use holdfast_server_core::Secret;
use holdfast_server_http::{
    Caller, Credential, FromPath, PathParams, Prepared, Principal, Read, Result, Write, lookup, missing,
    permissions, refused, sessions::password, token_lifetime,
};
use holdfast_types::{EventId, Name, OrgId, PersonId, Timestamp, TokenId};

/// A user that a path names, whom the caller may change.
pub(crate) struct UserRef {
    pub(crate) id: PersonId,
    record: Person,
}

impl UserRef {
    /// Finds a user that exists for the caller.
    fn named(state: &State, caller: &Caller, name: &str) -> Result<Self> {
        caller.must_be_no_service(state)?;
        if let Ok(parsed_name) = name.parse::<Name>()
            && let Some(&id) = state.person_names.get(&parsed_name)
            && let Some(record) = state.people.get(&id)
            && grants::is_known(state, caller, Actor::Person(id), record.org)
        {
            return Ok(Self { id, record: record.clone() });
        }
        Err(missing(format_args!("user {name}")))
    }
}

impl FromPath for UserRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let user = Self::named(state, caller, &path["name"])?;
        caller.must_manage(state, Actor::Person(user.id))?;
        if user.record.granted.roles.is_empty() {
            caller.must_reach(state, state.org_scope(user.record.org))?;
        }
        Ok(user)
    }

    fn version(&self) -> Option<EventId> {
        Some(self.record.changed)
    }
}

/// `GET /v1/members`
pub(crate) async fn list(read: Read, (): ()) -> Result<Page<PersonRow>> {
    let state = &read.state;
    let now = read.http.core.now();
    let mut rows = Vec::new();
    for (name, id) in &state.person_names {
        if let Some(person) = state.people.get(id)
            && let Some(row) = row(&read, *id, person, now)
        {
            rows.push((name.to_string(), row));
        }
    }
    Ok(read.page(rows))
}

/// The row of a user; none if it has no role that the caller may read.
fn row(read: &Read, id: PersonId, person: &Person, now: Timestamp) -> Option<PersonRow> {
    let state = &read.state;
    let roles = grants::visible(state, &read.caller, Actor::Person(id));
    // The roles of a user may all have ended with their apps.
    let is_without_roles =
        person.granted.roles.is_empty() && read.caller.reaches(state, state.org_scope(person.org));
    if roles.is_empty() && !is_without_roles {
        return None;
    }

    let holder = Some(Holder::Person(id));
    let valid = state.tokens.values().filter(|token| token.holder == holder && token.lives(now));
    Some(PersonRow {
        id,
        name: person.name.clone(),
        role: permissions::to_api(person.role)?,
        roles,
        org: state.orgs.get(&person.org)?.name.clone(),
        added: id.time(),
        tokens: valid.count() as u64,
        password: !person.hash.is_empty(),
        second_factor: person.second_factor.is_some(),
        identity: person.link.as_ref().map(|link| PersonIdentity {
            issuer: link.identity.issuer.clone(),
            subject: link.identity.subject.clone(),
        }),
    })
}

/// `POST /v1/members`
pub(crate) async fn create(write: Write<PersonRequest>, (): ()) -> Result<Command> {
    let PersonRequest { name, role, on, password } = write.body;
    let role = permissions::from_api(role);
    write.caller.must_be_no_service(&write.state)?;

    let holder = write.caller.share_holder(&write.state);
    let hash =
        password::new_hash(&write.http.auth, holder, password, name.as_str()).await?.unwrap_or_default();
    grants::scoped(&write.state, &write.caller, role, &on, |org| {
        Command::User(UserCommand::Add { org, name, role, hash })
    })
}

/// `POST /v1/members/{name}/roles`
pub(crate) async fn grant(write: Write<GrantRequest>, (): ()) -> Result<Command> {
    let user = UserRef::named(&write.state, &write.caller, &write.path["name"])?;
    write.precondition.check(user.version())?;
    grants::change(&write, Actor::Person(user.id), user.record.org)
}

/// `POST /v1/members/{name}`: another role, another password, or both.
pub(crate) async fn set(write: Write<PersonChange>, user: UserRef) -> Result<Command> {
    let PersonChange { role, password } = write.body;
    let role = role.map(permissions::from_api);
    if let Some(role) = role {
        for (scope, scope_role) in user.record.with_role(role) {
            write.caller.must_cover(&write.state, scope_role, &scope)?;
        }
    }

    let by = write.caller.share_holder(&write.state);
    let hash = password::new_hash(&write.http.auth, by, password, user.record.name.as_str()).await?;
    Ok(Command::User(UserCommand::Set { person: user.id, role, hash }))
}

/// `DELETE /v1/members/{name}`: the user's sessions and tokens end.
pub(crate) async fn remove(_: Write, user: UserRef) -> Result<Command> {
    Ok(Command::User(UserCommand::Remove { person: user.id, hand_over: HandOver::default() }))
}

/// `POST /v1/members/{name}/removal`
pub(crate) async fn remove_and_hand_over(write: Write<PersonRemoval>, user: UserRef) -> Result<Command> {
    let Write { state, caller, body, .. } = &write;
    for token in
        body.hand_over.iter().filter(|id| state.tokens.get(*id).is_some_and(|it| it.maker == Some(user.id)))
    {
        caller.must_manage(state, Actor::Token(*token))?;
    }

    let to = body.to.as_ref().map(|name| UserRef::named(state, caller, name.as_str())).transpose()?;
    let hand_over = HandOver { tokens: body.hand_over.iter().copied().collect(), to: to.map(|heir| heir.id) };
    Ok(Command::User(UserCommand::Remove { person: user.id, hand_over }))
}

/// `POST /v1/members/{name}/identity`
pub(crate) async fn link(write: Write<PersonIdentity>, user: UserRef) -> Result<Command> {
    let PersonIdentity { issuer, subject } = write.body;
    Ok(Command::User(UserCommand::Link { person: user.id, identity: Identity { issuer, subject } }))
}

/// `DELETE /v1/members/{name}/identity`: sessions that were opened with it end.
pub(crate) async fn unlink(_: Write, user: UserRef) -> Result<Command> {
    Ok(Command::User(UserCommand::Unlink { person: user.id }))
}

/// The calling user, by a session or by a token of its own.
pub(crate) fn own(state: &State, caller: &Caller) -> Result<(PersonId, Person)> {
    let record = caller.person(state).and_then(|id| Some((id, state.people.get(&id)?.clone())));
    record.ok_or_else(|| {
        refused(Code::Forbidden, "this token does not belong to a user")
            .with_hint("holdfast users create NAME --role ROLE creates one")
    })
}

/// `POST /v1/whoami/password`: requires the current password, so that an unattended session is not enough to lock the
/// user out.
pub(crate) async fn own_password(write: Write<PasswordChange>, (): ()) -> Result<Command> {
    let http = &write.http;
    let PasswordChange { current, password } = write.body;
    let (id, person) = own(&write.state, &write.caller)?;
    password::acceptable(&password, person.name.as_str())?;

    let slot = http.auth.hashers.reserve_for(Actor::Person(id))?;
    // Counted for this user alone: failures of others under the same name do not matter here.
    let attempt = http.auth.logins.begin_again(id)?;
    if !slot.check(&current, Some(person.hash.clone())).await? {
        http.auth.logins.failed();
        return Err(refused(Code::Forbidden, "the current password is wrong"));
    }
    http.auth.logins.forgive(&attempt);

    let hash = Some(password::hash(&http.auth, Actor::Person(id), &password).await?);
    // The password that was checked may have been replaced meanwhile.
    let is_unchanged = http.core.state().people.get(&id).is_some_and(|user| user.proves(person.password));
    if !is_unchanged {
        return Err(refused(Code::Conflict, "the password was changed meanwhile"));
    }
    Ok(Command::User(UserCommand::Set { person: id, role: None, hash }))
}

/// `GET /v1/whoami/tokens`
pub(crate) async fn own_tokens(read: Read, (): ()) -> Result<Page<TokenRow>> {
    let holder = Some(Holder::Person(own(&read.state, &read.caller)?.0));
    Ok(read.page(tokens::rows(&read, |token| token.holder == holder)))
}

/// `POST /v1/whoami/tokens`: requires a session, so that a token cannot renew itself.
pub(crate) async fn own_token(write: Write<OwnTokenRequest>, (): ()) -> Result<Prepared> {
    let http = &write.http;
    let caller = &write.caller;
    let (id, person) = own(&write.state, caller)?;
    if !matches!(caller.by, Credential::Session { .. }) {
        return Err(refused(Code::Forbidden, "creating a token of your own requires a login")
            .with_hint("holdfast login NAME asks for the password and creates one"));
    }

    let OwnTokenRequest { name, role, expires_in } = write.body;
    let role = role.map_or(person.role, permissions::from_api);
    if !person.granted.roles.values().any(|held| held.covers(role)) {
        return Err(refused(
            Code::Forbidden,
            format!("the role {} may not grant or revoke the role {role}", person.role),
        ));
    }

    let secret = Secret::make(http.core.random());
    let expires = Some(http.core.now().plus(token_lifetime::lifetime(expires_in)?));
    let token = NewToken { name, hash: secret.hash(), expires };
    let command =
        Command::Token(TokenCommand::Issue { org: person.org, role, holder: Holder::Person(id), token });
    Ok(Prepared::new(command).with_secret(secret.reveal().to_owned()))
}

/// `DELETE /v1/whoami/tokens/{id}`
pub(crate) async fn revoke_own(write: Write, token: TokenId) -> Result<Command> {
    let (id, _) = own(&write.state, &write.caller)?;
    let is_own =
        write.state.tokens.get(&token).is_some_and(|record| record.holder == Some(Holder::Person(id)));
    if !is_own {
        return Err(lookup::no_such_token(&write.path));
    }
    Ok(Command::Token(TokenCommand::Revoke { token }))
}

/// `GET /v1/whoami`
pub(crate) async fn whoami(read: Read, org: OrgId) -> Result<Whoami> {
    let caller = &read.caller;
    let state = &read.state;
    let role = match caller.who {
        Principal::Person { role, .. } => permissions::to_api(role),
        Principal::Node(_) | Principal::Platform => None,
    };
    let token = match caller.by {
        Credential::Token(token) => Some(token),
        Credential::Session { .. } => None,
    };
    let person = caller.person(state).and_then(|id| state.people.get(&id));
    Ok(Whoami {
        principal: caller.actor().to_string(),
        member: person.map(|person| person.name.clone()),
        role: role.ok_or_else(|| refused(Code::Forbidden, "this token has no user role"))?,
        roles: grants::visible(state, caller, caller.actor()),
        org: state.orgs.get(&org).map(|org| org.name.clone()),
        token,
        expires: token.and_then(|token| state.tokens.get(&token)?.expires),
        cluster: read.http.core.cluster_id(),
    })
}
