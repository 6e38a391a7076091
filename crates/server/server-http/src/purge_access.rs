//! Who may remove deleted data before its time is over.
//!
//! Scripts and coding agents type any confirmation, so a confirmation does not protect what is kept. A purge needs an owner,
//! or an operator who has just proven to be a person by logging in.

use crate::{
    caller::{Caller, Credential},
    response::{Result, refused},
    sessions::lifetimes::REAUTHENTICATION_TTL,
    state::Http,
};
use holdfast_api::Code;
use holdfast_domain::{
    Role, State,
    undelete::{KEPT_FOR, KEPT_HOURS},
};
use holdfast_types::{EnvId, Timestamp};

/// The name of the guarded action. A service principal needs the scope for it, also for a deletion that purges.
pub const ACT: &str = "undelete purge";

/// Fails unless the caller may purge an environment or its volumes. The caller must be at least its operator.
///
/// # Errors
/// `login_required` for a user who is no owner and has not just logged in. `forbidden` for a token of no user, and for a
/// user that is too new.
pub fn check(http: &Http, caller: &Caller, env: EnvId) -> Result<()> {
    let state = http.core.state();
    if is_owner(&state, caller, env) || has_fresh_login(&state, caller, http.core.now()) {
        return check_after_login(http, caller, env);
    }

    let detail =
        format!("a purge needs an owner, or an operator who has logged in within {REAUTHENTICATION_TTL}");
    if caller.person(&state).is_none() {
        return Err(refused(Code::Forbidden, detail).with_hint("log in as a user: holdfast login NAME"));
    }
    let hint = "run holdfast login NAME --replace, and then the same command";
    Err(refused(Code::LoginRequired, detail).with_hint(hint))
}

/// As [`check`], for a caller whose login is known to be fresh.
///
/// # Errors
/// `forbidden` if the login proves nothing, because an admin's script could have made that user for the purge.
pub fn check_after_login(http: &Http, caller: &Caller, env: EnvId) -> Result<()> {
    let state = http.core.state();
    if is_owner(&state, caller, env) || is_established_user(&state, caller, env, http.core.now()) {
        return caller.must_have_scope_of(&state, ACT);
    }

    let detail = format!(
        "a user whose login an admin has set can purge only {KEPT_HOURS} hours after the last change of that user"
    );
    Err(refused(Code::Forbidden, detail).with_hint("ask an owner, or let the deletion expire"))
}

fn is_owner(state: &State, caller: &Caller, env: EnvId) -> bool {
    state.has_role(caller.actor(), &[Role::Owner], state.env_scope(env))
}

/// Whether the caller is a user whom an owner has let in, or who has been as it is for as long as deletions are kept.
fn is_established_user(state: &State, caller: &Caller, env: EnvId, now: Timestamp) -> bool {
    let (Some(id), Some(scope)) = (caller.person(state), state.env_scope(env)) else { return false };
    let Some(user) = state.people.get(&id) else { return false };
    state.is_login_set_by_owners(id, &scope) || now.since(user.changed_at) >= KEPT_FOR
}

/// Whether the caller's token is one that `holdfast login` has just made. A token that was made with another token is not.
fn has_fresh_login(state: &State, caller: &Caller, now: Timestamp) -> bool {
    let Credential::Token(id) = caller.by else { return false };
    let Some(token) = state.tokens.get(&id) else { return false };
    token.is_of_login && now.since(token.created) < REAUTHENTICATION_TTL
}
