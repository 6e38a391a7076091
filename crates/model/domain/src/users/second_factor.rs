//! The second factor of logins by password, and the orgs that require one (docs/internals/access.md).
//!
//! Servers compare codes, because that needs the cluster's key. The log decides whether a code is still unused.
//!
//! Invariants:
//! - No event has the secret of a factor or a recovery code. The secret is derived from the cluster's key and a [`Seed`].
//! - The log accepts each time step and each recovery code of a factor once.
//! - A new password leaves the factor as it is.
//! - Enabling or resetting a factor ends the user's tokens, and the sessions that the password has opened.

use super::decide::revoke_tokens;
use crate::{
    decide::{Context, Decision, Rejection, check_user_unchanged, conflict, done},
    event::{Actor, Envelope, Event, Subject},
    orgs_and_roles::find_user,
    state::{Person, State},
};
use holdfast_types::{EventId, Name, OrgId, PersonId, RoleScope};
use serde::{Deserialize, Serialize};

/// The recovery codes that a user gets at a time.
pub const RECOVERY_CODES: usize = 10;

/// The random id of a factor. Together with the cluster's key it gives the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed(pub [u8; 16]);

/// The number of an interval of 30 seconds since 1970. Each has its own code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TimeStep(pub u64);

/// The SHA-256 of a recovery code and its user's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryHash(pub [u8; 32]);

/// The hashes of a new set of recovery codes.
pub type RecoveryHashes = Box<[RecoveryHash; RECOVERY_CODES]>;

/// The second factor of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondFactor {
    /// The id from which the secret is derived.
    pub seed: Seed,
    /// The step of the newest code that was used. Only later codes are accepted.
    pub last_step: TimeStep,
    /// The recovery codes that have not been used.
    pub recovery: Vec<RecoveryHash>,
}

/// A code that a server has found to be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsedCode {
    /// A code of the authenticator app.
    App {
        /// The factor that the code was compared with.
        seed: Seed,
        /// The step of the code.
        step: TimeStep,
    },
    /// A recovery code.
    Recovery(RecoveryHash),
}

/// A change that a user makes with the password and a code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnChange {
    /// The user.
    pub person: PersonId,
    /// [`Person::password`] at the time when the password was checked.
    pub password: EventId,
    /// The code, which this change uses up.
    pub code: UsedCode,
    /// What the code is used for.
    pub purpose: Purpose,
}

/// What a user gives a code for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// A login.
    LogIn,
    /// Confirming a new factor, which gets these recovery codes.
    Enable(RecoveryHashes),
    /// Replacing all recovery codes with these.
    RenewRecoveryCodes(RecoveryHashes),
    /// Switching the factor off.
    Disable,
}

/// A command about second factors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondFactorCommand {
    /// A user has given the password and a code.
    Own(OwnChange),
    /// Removes the factor of a user who has lost it.
    Reset {
        /// The user.
        person: PersonId,
    },
    /// Makes an org require a second factor, or ends that.
    SetRequirement {
        /// The org.
        org: OrgId,
        /// Whether its users need a factor from now on.
        required: bool,
    },
}

/// An event about second factors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the fields are those of SecondFactor and its commands")]
pub enum SecondFactorEvent {
    /// A user has confirmed a new factor with the code of `step`.
    Enabled { person: PersonId, seed: Seed, step: TimeStep, recovery: RecoveryHashes },
    /// A user has used a code of the authenticator app.
    CodeUsed { person: PersonId, step: TimeStep },
    /// A user has used a recovery code.
    RecoveryCodeUsed { person: PersonId, hash: RecoveryHash },
    /// A user has replaced all recovery codes.
    RecoveryCodesRenewed { person: PersonId, recovery: RecoveryHashes },
    /// A user has switched the factor off.
    Disabled { person: PersonId },
    /// An admin has removed the factor of a user.
    Reset { person: PersonId },
    /// An org has begun or ceased to require a second factor.
    RequirementSet { org: OrgId, required: bool },
}

impl SecondFactorEvent {
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Enabled { person, .. } => ("user.second_factor_enabled", Subject::Person(*person)),
            Self::CodeUsed { person, .. } => ("user.code_used", Subject::Person(*person)),
            Self::RecoveryCodeUsed { person, .. } => ("user.recovery_code_used", Subject::Person(*person)),
            Self::RecoveryCodesRenewed { person, .. } => {
                ("user.recovery_codes_renewed", Subject::Person(*person))
            }
            Self::Disabled { person } => ("user.second_factor_disabled", Subject::Person(*person)),
            Self::Reset { person } => ("user.second_factor_reset", Subject::Person(*person)),
            Self::RequirementSet { org, required: true } => {
                ("org.second_factor_required", Subject::Org(*org))
            }
            Self::RequirementSet { org, required: false } => ("org.second_factor_waived", Subject::Org(*org)),
        }
    }
}

impl SecondFactor {
    /// Whether a code belongs to this factor and has not been used.
    pub fn accepts(&self, code: UsedCode) -> bool {
        match code {
            UsedCode::App { seed, step } => seed == self.seed && step > self.last_step,
            UsedCode::Recovery(hash) => self.recovery.contains(&hash),
        }
    }
}

impl State {
    /// An org that requires a second factor of this user. A role on the cluster counts as one in the user's own org.
    pub fn org_requiring_second_factor(&self, person: &Person) -> Option<&Name> {
        for scope in person.granted.roles.keys() {
            let org = match scope {
                RoleScope::Cluster => Some(&person.org),
                scope => scope.org().and_then(|name| self.org_names.get(name)),
            };
            if let Some(org) = org
                && self.second_factor_orgs.contains(org)
            {
                return self.orgs.get(org).map(|org| &org.name);
            }
        }
        None
    }

    /// Whether the password of a user opens nothing until the user has set up a second factor.
    pub fn must_enrol(&self, person: &Person) -> bool {
        person.second_factor.is_none() && self.org_requiring_second_factor(person).is_some()
    }

    /// Whether a login of a user still counts that was made with the password or identity which the event `proof` set.
    pub fn accepts_login(&self, person: &Person, proof: EventId) -> bool {
        let lacks_factor = proof == person.password && self.must_enrol(person);
        person.proves(proof) && !lacks_factor
    }

    pub(crate) fn apply_second_factor(&mut self, envelope: &Envelope, event: &SecondFactorEvent) {
        if let SecondFactorEvent::RequirementSet { org, required } = event {
            let Some(record) = self.orgs.get_mut(org) else { return };
            record.sequence = envelope.sequence;

            if *required {
                self.second_factor_orgs.insert(*org);
            } else {
                self.second_factor_orgs.remove(org);
            }
            return;
        }

        if let Subject::Person(id) = envelope.event.subject()
            && let Some(person) = self.people.get_mut(&id)
        {
            person.sequence = envelope.sequence;
            apply_to_user(person, envelope, event);
        }
    }
}

fn apply_to_user(person: &mut Person, envelope: &Envelope, event: &SecondFactorEvent) {
    match (event, &mut person.second_factor) {
        (SecondFactorEvent::Enabled { seed, step, recovery, .. }, factor) => {
            *factor = Some(SecondFactor { seed: *seed, last_step: *step, recovery: recovery.to_vec() });
            end_password_sessions(person, envelope);
        }
        (SecondFactorEvent::Reset { .. }, factor) => {
            *factor = None;
            person.logins_revoked = envelope.id;
            end_password_sessions(person, envelope);
        }
        (SecondFactorEvent::Disabled { .. }, factor) => *factor = None,
        (SecondFactorEvent::CodeUsed { step, .. }, Some(factor)) => factor.last_step = *step,
        (SecondFactorEvent::RecoveryCodeUsed { hash, .. }, Some(factor)) => {
            factor.recovery.retain(|unused| unused != hash);
        }
        (SecondFactorEvent::RecoveryCodesRenewed { recovery, .. }, Some(factor)) => {
            factor.recovery = recovery.to_vec();
        }
        _ => {}
    }
}

/// Only this counts as a change of the user. A login must not make the user's other requests fail.
const fn end_password_sessions(person: &mut Person, envelope: &Envelope) {
    person.password = envelope.id;
    person.changed = envelope.id;
    person.changed_at = envelope.at;
}

/// Decides a command about second factors.
pub(crate) fn decide(
    state: &State,
    command: &SecondFactorCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        SecondFactorCommand::Own(change) => decide_own(state, change, context),
        SecondFactorCommand::Reset { person } => reset(state, *person, context),
        SecondFactorCommand::SetRequirement { org, required } => {
            state.check_org_exists(*org)?;
            let name = &state.orgs[org].name;

            let mut events = Vec::new();
            if state.second_factor_orgs.contains(org) != *required {
                let event = SecondFactorEvent::RequirementSet { org: *org, required: *required };
                events.push(Event::SecondFactor(event));
            }

            let verb = if *required { "requires" } else { "does not require" };
            Ok(done(events, format!("org {name} {verb} a second factor for logins by password")))
        }
    }
}

/// Decides an action that a user confirms with a one-time code: logging in, or managing their own second factor.
fn decide_own(state: &State, change: &OwnChange, context: &Context) -> Result<Decision, Rejection> {
    let id = change.person;
    let person = find_user(state, id)?;
    let name = &person.name;

    // The caller verified the password earlier. Reject the action if the password has been changed since then. Both
    // fields hold the id of the event that set the password.
    let has_password_changed = person.password != change.password;
    if has_password_changed {
        return Err(Rejection::AuthorityMoved(name.clone()));
    }

    match &change.purpose {
        Purpose::Enable(recovery) => {
            if person.second_factor.is_some() {
                return Err(conflict(
                    format!("user {name}"),
                    "using a second factor already",
                    "set up another",
                ));
            }
            let UsedCode::App { seed, step } = change.code else {
                return Err(conflict("the code", "a recovery code", "confirm a new second factor"));
            };

            let enabled = SecondFactorEvent::Enabled { person: id, seed, step, recovery: recovery.clone() };
            let mut events = vec![Event::SecondFactor(enabled)];
            events.extend(revoke_tokens(state, id, context));
            Ok(done(events, format!("user {name} has a second factor")))
        }
        Purpose::LogIn => Ok(done(vec![use_code(person, change)?], format!("user {name} has used a code"))),
        Purpose::RenewRecoveryCodes(recovery) => {
            let renewed = SecondFactorEvent::RecoveryCodesRenewed { person: id, recovery: recovery.clone() };
            let events = vec![use_code(person, change)?, Event::SecondFactor(renewed)];
            Ok(done(events, format!("replaced the recovery codes of user {name}")))
        }
        Purpose::Disable => {
            if let Some(org) = state.org_requiring_second_factor(person) {
                return Err(conflict(
                    "your second factor",
                    format!(
                        "required by org {org} (an admin ends that with: holdfast users second-factor require --off)"
                    ),
                    "be switched off",
                ));
            }

            let disabled = SecondFactorEvent::Disabled { person: id };
            let events = vec![use_code(person, change)?, Event::SecondFactor(disabled)];
            Ok(done(events, format!("switched off the second factor of user {name}")))
        }
    }
}

/// The event that uses up the code of a change.
fn use_code(person: &Person, change: &OwnChange) -> Result<Event, Rejection> {
    if !person.second_factor.as_ref().is_some_and(|factor| factor.accepts(change.code)) {
        return Err(conflict("the code", "used up", "be used again"));
    }

    Ok(Event::SecondFactor(match change.code {
        UsedCode::App { step, .. } => SecondFactorEvent::CodeUsed { person: change.person, step },
        UsedCode::Recovery(hash) => SecondFactorEvent::RecoveryCodeUsed { person: change.person, hash },
    }))
}

/// The lost device may hold sessions and tokens, so they end too.
fn reset(state: &State, id: PersonId, context: &Context) -> Result<Decision, Rejection> {
    let person = find_user(state, id)?;
    check_user_unchanged(person, context)?;
    if person.second_factor.is_none() {
        return Ok(done(Vec::new(), format!("user {} has no second factor", person.name)));
    }

    let mut events = vec![Event::SecondFactor(SecondFactorEvent::Reset { person: id })];
    events.extend(revoke_tokens(state, id, context));

    let is_grantor =
        state.git_grantors().into_iter().any(|actor| state.holder_of(actor) == Actor::Person(id));
    let paused = if is_grantor {
        "; what they have connected or approved in Git has to be renewed: holdfast git"
    } else {
        ""
    };
    Ok(done(
        events,
        format!("reset the second factor of user {}, and revoked that user's tokens{paused}", person.name),
    ))
}
