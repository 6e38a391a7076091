//! Grants with which a browser opens one shell.
//!
//! Any page can open a WebSocket with the browser's cookies. So a session reaches `exec` only with a grant from a form of
//! the console, and only from the console's origin. Grants are kept in their session, which bounds them and ends them.

use super::{ActiveSession, Sessions, caller, session_ended};
use crate::{
    caller::{Caller, SessionKey},
    cookies::is_encrypted,
    permissions::Permission,
    response::{Result, refused},
    sessions::Authenticator,
};
use axum::http::{HeaderMap, header, request::Parts};
use holdfast_api::{Code, routes};
use holdfast_server_core::Secret;
use holdfast_types::{DurationMs, InstanceId, Timestamp};
use std::collections::VecDeque;

/// How long a grant is valid: its page has to load the terminal's library first.
pub const SHELL_GRANT_TTL: DurationMs = DurationMs::from_secs(60);
/// Unused grants of one session; one more ends the oldest.
const GRANTS_PER_SESSION: usize = 8;
/// The longest refusal that a session keeps.
const REFUSAL_CHARS: usize = 500;

/// What a session keeps for its shells.
#[derive(Clone, Debug, Default)]
pub(super) struct Shells {
    grants: VecDeque<Grant>,
    /// Why the last WebSocket was refused, which a browser does not tell its page.
    refusal: String,
}

#[derive(Clone, Debug)]
struct Grant {
    hash: [u8; 32],
    /// The path of `exec` in its environment.
    path: String,
    instance: InstanceId,
    /// In monotonic time.
    issued: Timestamp,
}

impl Shells {
    fn take_grant(&mut self, hash: [u8; 32]) -> Option<Grant> {
        let index = self.grants.iter().position(|grant| grant.hash == hash)?;
        self.grants.remove(index)
    }
}

impl Grant {
    fn is_valid_for(&self, path: &str, now: Timestamp) -> bool {
        self.path == path && now.since(self.issued) < SHELL_GRANT_TTL
    }
}

impl Sessions {
    fn with_shells<T>(&self, key: SessionKey, change: impl FnOnce(&mut Shells) -> T) -> Option<T> {
        self.open.lock().get_mut(&key).map(|session| change(&mut session.shells))
    }

    /// Why the last WebSocket since the newest grant was refused; empty if none was.
    pub fn shell_refusal(&self, session: &ActiveSession) -> String {
        self.with_shells(session.key, |shells| shells.refusal.clone()).unwrap_or_default()
    }

    pub fn set_shell_refusal(&self, session: &ActiveSession, why: &str) {
        self.with_shells(session.key, |shells| shells.refusal = why.chars().take(REFUSAL_CHARS).collect());
    }
}

/// A new grant for an instance, if the user may call this path of `exec`.
pub(crate) fn issue(
    auth: &Authenticator,
    session: Option<ActiveSession>,
    path: &str,
    instance: InstanceId,
) -> Result<String> {
    let session = session.ok_or_else(session_ended)?;
    let state = auth.core.state();
    let user = Caller { permission: Permission::Exec, ..caller(&state, session.by, auth.core.now())? };
    user.check_may_call(&state, &routes::EXEC.declared(), path)?;

    let secret = Secret::make(auth.core.random());
    let grant = Grant { hash: secret.hash(), path: path.to_owned(), instance, issued: auth.core.steady() };
    let added = auth.sessions.with_shells(session.key, |shells| {
        shells.grants.truncate(GRANTS_PER_SESSION - 1);
        shells.grants.push_front(grant);
        shells.refusal.clear();
    });
    added.map(|()| secret.reveal().to_owned()).ok_or_else(session_ended)
}

/// Uses up the grant of a request for a WebSocket, and returns its instance.
///
/// The grant is the last subprotocol: a page can set no other header, and URLs are logged.
pub fn redeem(auth: &Authenticator, user: &Caller, parts: &Parts) -> Result<InstanceId> {
    let protocols = parts.headers.get(header::SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok());
    let secret = protocols.and_then(|all| all.rsplit(',').next()).unwrap_or_default();
    let hash = Secret::from_text(secret.trim()).hash();

    let grant = match user.session {
        Some(key) => auth.sessions.with_shells(key, |shells| shells.take_grant(hash)).flatten(),
        None => None,
    };
    let Some(grant) = grant.filter(|grant| grant.is_valid_for(parts.uri.path(), auth.core.steady())) else {
        let detail = "a browser needs a grant for a shell, and this one is missing, used or expired";
        return Err(refused(Code::Forbidden, detail).with_hint("open a new shell in the console"));
    };

    if !has_own_origin(&parts.headers, is_encrypted(&parts.extensions)) {
        let hint = "a proxy in front of the server must pass on the headers Host and Origin unchanged";
        return Err(
            refused(Code::Forbidden, "the Origin of the WebSocket is not this server").with_hint(hint)
        );
    }
    Ok(grant.instance)
}

/// Unlike a form, a WebSocket has its real `Origin` under `no-referrer`, and no `Sec-Fetch-Site` in some browsers.
fn has_own_origin(headers: &HeaderMap, encrypted: bool) -> bool {
    let (Some(origin), Some(host)) = (headers.get(header::ORIGIN), headers.get(header::HOST)) else {
        return false;
    };
    let Some(scheme) = origin.as_bytes().strip_suffix(host.as_bytes()) else { return false };

    // TLS may have ended at a proxy.
    scheme == b"https://" || (!encrypted && scheme == b"http://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_needs_the_same_host_and_port_and_no_weaker_scheme() {
        for (origin, plain, encrypted) in [
            ("https://one.example:7070", true, true),
            ("http://one.example:7070", true, false),
            ("https://one.example", false, false),
            ("https://one.example:7070.evil.example", false, false),
            ("null", false, false),
        ] {
            let pairs = [(header::ORIGIN, origin), (header::HOST, "one.example:7070")];
            let headers =
                HeaderMap::from_iter(pairs.map(|(name, value)| (name, value.parse().expect("text"))));
            assert_eq!(
                [false, true].map(|tls| has_own_origin(&headers, tls)),
                [plain, encrypted],
                "{origin}"
            );
        }
    }
}
