//! What logged-in users and admins do with second factors. A factor is set up as part of a login: see
//! [`holdfast_server_http::password_login`].
//!
//! Invariant: users change their own factor only with the password and a code, even if they are admins.

use crate::users::{self, UserRef};
use holdfast_api::{Code, Password, SecondFactorProof, SecondFactorRequirement, SecondFactorStatus};
use holdfast_domain::{
    Actor, Command,
    second_factor::{OwnChange, Purpose, SecondFactorCommand},
};
use holdfast_server_http::{
    Credential, Prepared, Read, Result, Write, refused,
    second_factor::{self, RecoveryCodes},
};

/// `GET /v1/whoami/second-factor`
pub(crate) async fn status(read: Read, (): ()) -> Result<SecondFactorStatus> {
    let (_, person) = users::own(&read.state, &read.caller)?;
    let factor = person.second_factor.as_ref();

    Ok(SecondFactorStatus {
        enabled: factor.is_some(),
        recovery_codes_left: factor.map_or(0, |factor| factor.recovery.len() as u64),
        required_by: read.state.org_requiring_second_factor(&person).cloned(),
    })
}

/// `POST /v1/whoami/second-factor/recovery-codes`: the secret of the receipt has the codes, separated by spaces.
pub(crate) async fn renew_recovery_codes(write: Write<SecondFactorProof>, (): ()) -> Result<Prepared> {
    let (id, _) = users::own(&write.state, &write.caller)?;
    let RecoveryCodes { codes, hashes } = RecoveryCodes::new(&write.http.core, id);

    let command = own_change(&write, Purpose::RenewRecoveryCodes(hashes)).await?;
    let codes: Vec<&str> = codes.iter().map(Password::reveal).collect();
    Ok(Prepared::new(command).with_secret(codes.join(" ")))
}

/// `POST /v1/whoami/second-factor/disable`
pub(crate) async fn disable(write: Write<SecondFactorProof>, (): ()) -> Result<Command> {
    own_change(&write, Purpose::Disable).await
}

/// `DELETE /v1/members/{name}/second-factor`
pub(crate) async fn reset(write: Write, user: UserRef) -> Result<Command> {
    if write.caller.person(&write.state) == Some(user.id) {
        let hint = "ask another admin, or use a recovery code with: holdfast users second-factor disable";
        return Err(refused(Code::Forbidden, "you cannot reset your own second factor").with_hint(hint));
    }

    Ok(Command::SecondFactor(SecondFactorCommand::Reset { person: user.id }))
}

/// `POST /v1/orgs/{org}/second-factor`
pub(crate) async fn set_requirement(write: Write<SecondFactorRequirement>, (): ()) -> Result<Command> {
    let org = write.caller.org(&write.state, &write.path["org"])?;
    let required = write.body.required;

    if required {
        // Without the master key no user could set up a factor, and so no password would work.
        second_factor::check_available(&write.http.core).await?;

        if let Credential::Session { person, proof } = write.caller.by
            && let Some(user) = write.state.people.get(&person)
            && user.password == proof
            && user.second_factor.is_none()
        {
            let detail = "you have no second factor yourself, so this would end your session";
            return Err(refused(Code::Conflict, detail).with_hint("set up your own second factor first"));
        }
    }

    Ok(Command::SecondFactor(SecondFactorCommand::SetRequirement { org, required }))
}

/// Checks the caller's password and code, and returns the command that uses the code up.
async fn own_change(write: &Write<SecondFactorProof>, purpose: Purpose) -> Result<Command> {
    let http = &write.http;
    let logins = &http.auth.logins;
    let (id, person) = users::own(&write.state, &write.caller)?;
    if person.second_factor.is_none() {
        let hint = format!("set one up with: holdfast login {} --enrol --replace", person.name);
        return Err(refused(Code::Conflict, "you have no second factor").with_hint(hint));
    }

    let slot = http.auth.hashers.reserve_for(Actor::Person(id))?;
    let attempt = logins.begin_again(id)?;
    if !slot.check(&write.body.password, Some(person.hash.clone())).await? {
        logins.failed();
        return Err(refused(Code::Forbidden, "the password is wrong"));
    }

    let Some(code) = second_factor::check_code(http, id, &person, &write.body.code).await? else {
        logins.failed();
        return Err(refused(Code::Forbidden, "the code is wrong, or was used before")
            .with_hint("wait for the next code, or use a recovery code"));
    };
    logins.forgive(&attempt);

    let change = OwnChange { person: id, password: person.password, code, purpose };
    Ok(Command::SecondFactor(SecondFactorCommand::Own(change)))
}
