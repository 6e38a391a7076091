//! Logins with a name and a password, and with the code of a second factor.
//!
//! ```text
//!   password ─┬─ the user has a factor ─▶ check the code ─▶ record it ───────────┬─▶ session
//!             ├─ the request confirms an enrolment ─▶ record the new factor ─────┤
//!             ├─ an org requires a factor ─▶ refused                             │
//!             └─ otherwise ──────────────────────────────────────────────────────┘
//! ```
//! Invariants:
//! - This is the only way from a password to a session. No session exists between the password and the code.
//! - A wrong password gets the same answer whether or not the user has a second factor.
//! - A wrong code counts as a failed login.
//! - While the log takes no writes, the code of an app is accepted, and only this server remembers it. A recovery code
//!   is refused then, because it would stay valid for good.

use crate::{
    audit_attempt,
    known_devices::Device,
    login_throttle::Attempt,
    response::{ApiError, Result, refused},
    second_factor::{self, RecoveryCodes, recording},
    serve::Peer,
    sessions::{self, NewSession, password::Lane},
    state::Http,
};
use axum::http::request::Parts;
use futures_util::future::BoxFuture;
use holdfast_api::{Code, Enrolment, EnrolmentRequest, LoginRequest, LoginStep, Password};
use holdfast_domain::{
    Actor,
    second_factor::{OwnChange, Purpose, UsedCode},
    state::Person,
};
use holdfast_types::{EventId, Name, PersonId};

/// A user who has given the right password. The attempt counts as failed until it is forgiven.
struct Candidate {
    id: PersonId,
    person: Person,
    attempt: Attempt,
}

/// Verifies a name, a password and, where one is needed, a code. Then it opens a session.
pub fn open<'a>(
    http: &'a Http,
    body: &'a LoginRequest,
    parts: &'a Parts,
) -> BoxFuture<'a, Result<NewSession>> {
    Box::pin(async move {
        let user = check_password(http, &body.name, &body.password, parts).await?;

        match (&user.person.second_factor, &body.code, &body.enrolment) {
            (Some(_), Some(code), _) => use_code(http, &user, code).await?,
            (None, Some(code), Some(enrolment)) => return enrol(http, &user, enrolment, code, parts).await,
            _ => {
                http.auth.logins.forgive(&user.attempt);
                check_password_is_enough(http, &user.person)?;
            }
        }

        sessions::open_with_password(&http.auth, user.id, user.person.password, parts).await
    })
}

/// Verifies a name and a password, and makes the secret of a second factor for a user who has none.
pub async fn begin_enrolment(http: &Http, body: &EnrolmentRequest, parts: &Parts) -> Result<Enrolment> {
    let user = check_password(http, &body.name, &body.password, parts).await?;
    http.auth.logins.forgive(&user.attempt);

    if user.person.second_factor.is_some() {
        let detail = format!("user {} has a second factor already", user.person.name);
        let hint = "to move it to another device, switch it off first, or ask an admin to reset it";
        return Err(refused(Code::Conflict, detail).with_hint(hint));
    }
    second_factor::begin_enrolment(&http.core, user.id, &user.person).await
}

/// Verifies a name and a password, within the limits on failed logins. The second factor is not checked here.
async fn check_password(http: &Http, name: &str, password: &Password, parts: &Parts) -> Result<Candidate> {
    let auth = &http.auth;
    let address = parts.extensions.get::<Peer>().map(|peer| peer.0);
    let name = name.trim().parse::<Name>().ok();

    // All invalid names share one counter of failures, under the empty name.
    let throttled_name = name.as_ref().map_or("", Name::as_str).to_owned();

    let state = http.core.state();
    let id = name.and_then(|name| state.person_names.get(&name).copied());
    let person = id.and_then(|id| state.people.get(&id));

    // A device counts as known only if this same user has logged in from it before.
    let device = Device::of(&http.core, &parts.headers, &parts.extensions).await;
    let known_device = device.filter(|device| Some(device.member) == id);

    // Reserve a hasher first, so that a login that finds all hashers busy is not counted. Then `begin` counts the
    // login as a failure, until it is known to have succeeded.
    let lane = if known_device.is_some() { Lane::Known } else { Lane::Unknown };
    let hasher = auth.hashers.reserve(lane)?;
    let attempt = auth.logins.begin(&throttled_name, address, known_device)?;

    // A user without a password has an empty hash, and is treated like an unknown user.
    let hash = person.map(|person| person.hash.clone()).filter(|hash| !hash.is_empty());
    let is_correct = hasher.check(password, hash).await?;
    let verified_user = if is_correct { id.zip(person) } else { None };
    let Some((id, verified_person)) = verified_user else {
        auth.logins.failed();
        tracing::info!(name = throttled_name, ?address, "a login failed");
        return Err(refused(Code::Unauthenticated, "the name or the password is wrong"));
    };

    // Hashing takes a while, so the user is read again: the password or the second factor may have changed meanwhile.
    let state = http.core.state();
    let Some(person) = state.people.get(&id) else { return Err(sessions::session_ended()) };
    let is_password_still_valid = person.proves(verified_person.password);
    if !is_password_still_valid {
        return Err(sessions::session_ended());
    }

    audit_attempt::Attempt::set_actor(&parts.extensions, Actor::Person(id));
    Ok(Candidate { id, person: person.clone(), attempt })
}

/// The command line of version 1.0 shows these refusals as they are, so they say what its user has to do.
fn check_password_is_enough(http: &Http, person: &Person) -> Result<()> {
    let name = &person.name;
    let hint = "log in with the console, or with the command line of version 1.1 or later";

    if person.second_factor.is_some() {
        let detail = format!("user {name} has a second factor, so the login needs a code too");
        return Err(needs(LoginStep::Code, detail).with_hint(hint));
    }
    if let Some(org) = http.core.state().org_requiring_second_factor(person) {
        let detail = format!("org {org} requires a second factor, and user {name} has not set one up yet");
        return Err(needs(LoginStep::Enrolment, detail).with_hint(hint));
    }
    Ok(())
}

/// Checks the code of a login, and uses it up.
async fn use_code(http: &Http, user: &Candidate, typed: &Password) -> Result<()> {
    let Some(code) = second_factor::check_code(http, user.id, &user.person, typed).await? else {
        return Err(wrong_code(http, user));
    };

    let change = OwnChange { person: user.id, password: user.person.password, code, purpose: Purpose::LogIn };
    let error = match recording::record(http, change).await {
        Ok(_) => {
            http.auth.logins.forgive(&user.attempt);
            return Ok(());
        }
        Err(error) if recording::is_outage(&error.problem) => error,
        Err(error) if error.problem.code == Code::Conflict => return Err(wrong_code(http, user)),
        Err(error) => return Err(error),
    };

    http.auth.logins.forgive(&user.attempt);
    let why = &error.problem.detail;
    if let UsedCode::Recovery(_) = code {
        let detail = format!("a recovery code works only while the cluster accepts writes: {why}");
        return Err(refused(Code::Unavailable, detail).with_hint("use your authenticator app, or a token"));
    }

    tracing::warn!(name = %user.person.name, %why, "only this server remembers that the code of a login was used");
    Ok(())
}

/// Stores the factor that a code confirms, and opens a session whose answer has the recovery codes.
async fn enrol(
    http: &Http,
    user: &Candidate,
    enrolment: &str,
    typed: &Password,
    parts: &Parts,
) -> Result<NewSession> {
    let Some(code) = second_factor::check_first_code(&http.core, user.id, enrolment, typed).await? else {
        return Err(wrong_code(http, user));
    };
    http.auth.logins.forgive(&user.attempt);

    let RecoveryCodes { codes, hashes } = RecoveryCodes::new(&http.core, user.id);
    let purpose = Purpose::Enable(hashes);
    let change = OwnChange { person: user.id, password: user.person.password, code, purpose };
    let event = recording::record(http, change).await?;

    // The new factor has ended the sessions of the password. This session begins at the event that did so.
    let _late = http.core.wait_for(event).await;
    let state = http.core.state();
    let Some(person) = state.people.get(&user.id).filter(|person| is_enrolled_by(person, code, event)) else {
        let detail = "the second factor was set up, but this server could not open a session with it";
        let hint = "log in with the next code, and then run: holdfast users second-factor recovery-codes";
        return Err(refused(Code::Unavailable, detail).with_hint(hint));
    };

    let mut session = sessions::open_with_password(&http.auth, user.id, person.password, parts).await?;
    session.answer.recovery_codes = codes;
    Ok(session)
}

/// Whether a user has the factor of this code, and has got no other password after `event`.
fn is_enrolled_by(person: &Person, code: UsedCode, event: EventId) -> bool {
    let Some(factor) = &person.second_factor else { return false };
    let UsedCode::App { seed, .. } = code else { return false };

    factor.seed == seed && person.password <= event
}

fn wrong_code(http: &Http, user: &Candidate) -> ApiError {
    http.auth.logins.failed();
    tracing::warn!(name = %user.person.name, "a login had the right password and a wrong code");

    let or_recovery = if user.person.second_factor.is_some() { ", or an unused recovery code" } else { "" };
    let hint = format!(
        "use the next code of your app{or_recovery}; if no code of the app works, check the clocks of your device and of \
         the server"
    );
    needs(LoginStep::Code, "the code is wrong, or was used before".to_owned()).with_hint(hint)
}

fn needs(step: LoginStep, detail: String) -> ApiError {
    refused(Code::Unauthenticated, detail).with_path(step.field())
}
