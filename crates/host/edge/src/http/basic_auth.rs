//! Asks the clients of a route for its password (RFC 7617).

use super::{client_connection::Client, error_pages::Refusal};
use crate::{
    password_guesses::{Guess, Ruling},
    routing_table::Route,
};
use hyper::{HeaderMap, header::AUTHORIZATION};

/// Bytes of credentials in base64 that an edge hashes for one request. Longer ones count as none.
const CREDENTIALS_BYTES_MAX: usize = 2048;

/// Checks the credentials of a request, if its route has a password. A refusal counts as a response of the route.
///
/// # Errors
/// They are missing or wrong, the client has guessed too often, or the edge has no hash for the route.
pub fn check(client: &Client, route: &Route, headers: &HeaderMap) -> Result<(), Refusal> {
    if route.rules.basic_auth.is_none() {
        return Ok(());
    }
    verify(client, route, headers)
        .inspect_err(|refusal| route.counters.count_response(refusal.status().as_u16()))
}

fn verify(client: &Client, route: &Route, headers: &HeaderMap) -> Result<(), Refusal> {
    let expected = route.password.as_ref().ok_or(Refusal::NoPassword)?;
    let offered = credentials(headers).ok_or(Refusal::Unauthorized)?;
    // The time of this comparison tells a client nothing, because it does not know the salt.
    let hash = holdfast_os::hash_credentials(expected.salt, offered.as_bytes()).hash;
    let guess = if hash == expected.hash { Guess::Right } else { Guess::Wrong(hash) };
    let now_ms = client.shared.active.now_ms();
    let ruling = route.counters.guesses.lock().judge(client.address.into(), guess, now_ms);
    match ruling {
        Ruling::Admitted => Ok(()),
        Ruling::Refused => Err(Refusal::Unauthorized),
        Ruling::Limited => Err(Refusal::TooManyGuesses),
    }
}

/// `USER:PASSWORD` in base64 without padding.
fn credentials(headers: &HeaderMap) -> Option<&str> {
    let (scheme, rest) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let is_usable = scheme.eq_ignore_ascii_case("basic") && rest.len() <= CREDENTIALS_BYTES_MAX;
    is_usable.then(|| rest.trim().trim_end_matches('='))
}
