//! Users: members of an org with a name, a password and a role, and what each user does for itself.

use super::tokens;
use crate::bearer_secret::Secret;
use crate::http::{
    Caller, Credential, FromPath, PathParams, Read, Result, Write, missing, password, permissions, refused,
    sessions,
};
use holdfast_api::{
    Code, OwnTokenRequest, Page, PasswordChange, PersonChange, PersonIdentity, PersonRequest, PersonRow,
    TokenRow,
};
use holdfast_domain::{
    Command, NewToken, State, TokenCommand, UserCommand,
    state::{Holder, Identity, Person},
};
use holdfast_types::{EventId, Name, OrgId, PersonId, Timestamp, TokenId};

/// A user that a path names, whom the caller may change.
pub(crate) struct UserRef {
    id: PersonId,
    record: Person,
}

impl FromPath for UserRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        caller.must_be_no_service(state)?;
        let (name, org) = (&path["name"], caller.own_org()?);
        let id = name.parse::<Name>().ok().and_then(|name| state.person_names.get(&name).copied());
        let record = id.and_then(|id| Some(Self { id, record: state.people.get(&id)?.clone() }));
        let record = record.filter(|user| user.record.org == org);
        let user = record.ok_or_else(|| missing(format_args!("user {name}")))?;
        // Setting a password or an identity lets the caller log in with that user's role.
        caller.must_cover(user.record.role)?;
        Ok(user)
    }

    fn version(&self) -> Option<EventId> {
        Some(self.record.changed)
    }
}

/// `GET /v1/members`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<PersonRow>> {
    let (state, now) = (&read.state, read.http.core.now());
    let people = state.person_names.iter().filter_map(|(name, id)| Some((name, *id, state.people.get(id)?)));
    let of_org = people.filter(|(_, _, person)| person.org == org);
    Ok(read
        .page(of_org.filter_map(|(name, id, person)| Some((name.to_string(), row(state, id, person, now)?)))))
}

fn row(state: &State, id: PersonId, person: &Person, now: Timestamp) -> Option<PersonRow> {
    let holder = Some(Holder::Person(id));
    let valid = state.tokens.values().filter(|token| token.holder == holder && token.lives(now));
    Some(PersonRow {
        id,
        name: person.name.clone(),
        role: permissions::to_api(person.role)?,
        org: state.orgs.get(&person.org)?.name.clone(),
        added: id.time(),
        tokens: valid.count() as u64,
        password: !person.hash.is_empty(),
        identity: person.link.as_ref().map(|link| PersonIdentity {
            issuer: link.identity.issuer.clone(),
            subject: link.identity.subject.clone(),
        }),
    })
}

/// `POST /v1/members`
pub(crate) async fn create(write: Write<PersonRequest>, org: OrgId) -> Result<Command> {
    let PersonRequest { name, role, password } = write.body;
    let role = permissions::from_api(role);
    write.caller.must_be_no_service(&write.state)?;
    write.caller.must_cover(role)?;
    let hash = password::new_hash(&write.http, password, name.as_str()).await?.unwrap_or_default();
    Ok(Command::User(UserCommand::Add { org, name, role, hash }))
}

/// `POST /v1/members/{name}`: another role, another password, or both.
pub(crate) async fn set(write: Write<PersonChange>, user: UserRef) -> Result<Command> {
    let PersonChange { role, password } = write.body;
    let role = role.map(permissions::from_api);
    role.map_or(Ok(()), |role| write.caller.must_cover(role))?;
    let hash = password::new_hash(&write.http, password, user.record.name.as_str()).await?;
    Ok(Command::User(UserCommand::Set { person: user.id, role, hash }))
}

/// `DELETE /v1/members/{name}`: the user's sessions and tokens end.
pub(crate) async fn remove(_: Write, user: UserRef) -> Result<Command> {
    Ok(Command::User(UserCommand::Remove { person: user.id }))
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
fn own(state: &State, caller: &Caller) -> Result<(PersonId, Person)> {
    let record = caller.person(state).and_then(|id| Some((id, state.people.get(&id)?.clone())));
    record.ok_or_else(|| {
        refused(Code::Forbidden, "this token does not belong to a user")
            .with_hint("holdfast users create NAME creates one")
    })
}

/// `POST /v1/whoami/password`: requires the current password, so that an unattended session is not enough to lock the
/// user out.
pub(crate) async fn own_password(write: Write<PasswordChange>, (): ()) -> Result<Command> {
    let (http, PasswordChange { current, password }) = (&write.http, write.body);
    let (id, person) = own(&write.state, &write.caller)?;
    password::acceptable(&password, person.name.as_str())?;
    let slot = http.hashers.reserve(password::Lane::Known)?;
    // Counted for this user alone: failures of others under the same name do not matter here.
    let attempt = http.logins.begin_again(id)?;
    if !slot.check(&current, Some(person.hash.clone())).await? {
        http.logins.failed();
        return Err(refused(Code::Forbidden, "the current password is wrong"));
    }
    http.logins.forgive(&attempt);
    let hash = Some(password::hash(http, &password).await?);
    // The password that was checked may have been replaced meanwhile.
    if sessions::user_of(&http.core.state(), id, person.password).is_none() {
        return Err(refused(Code::Conflict, "the password was changed meanwhile"));
    }
    Ok(Command::User(UserCommand::Set { person: id, role: None, hash }))
}

/// `GET /v1/whoami/tokens`
pub(crate) async fn own_tokens(read: Read, (): ()) -> Result<Page<TokenRow>> {
    let holder = Some(Holder::Person(own(&read.state, &read.caller)?.0));
    Ok(read.page(tokens::rows(&read.state, |token| token.holder == holder)))
}

/// `POST /v1/whoami/tokens`: requires a session, so that a token cannot renew itself.
pub(crate) async fn own_token(write: Write<OwnTokenRequest>, (): ()) -> Result<(Command, String)> {
    let (http, caller) = (&write.http, &write.caller);
    let (id, person) = own(&write.state, caller)?;
    if !matches!(caller.by, Credential::Session { .. }) {
        return Err(refused(Code::Forbidden, "creating a token of your own requires a login")
            .with_hint("holdfast login asks for the password and creates one"));
    }
    let OwnTokenRequest { name, role, expires_in } = write.body;
    let role = role.map_or(person.role, permissions::from_api);
    caller.must_cover(role)?;
    let secret = Secret::make(http.core.random());
    let expires = Some(http.core.now().plus(tokens::lifetime(expires_in)?));
    let token = NewToken { name, hash: secret.hash(), expires };
    let command =
        Command::Token(TokenCommand::Issue { org: person.org, role, holder: Holder::Person(id), token });
    Ok((command, secret.reveal().to_owned()))
}

/// `DELETE /v1/whoami/tokens/{id}`
pub(crate) async fn revoke_own(write: Write, token: TokenId) -> Result<Command> {
    let holder = Some(Holder::Person(own(&write.state, &write.caller)?.0));
    let record = write.state.tokens.get(&token).filter(|record| record.holder == holder);
    record
        .map(|_| Command::Token(TokenCommand::Revoke { token }))
        .ok_or_else(|| tokens::not_found(&write.path))
}
