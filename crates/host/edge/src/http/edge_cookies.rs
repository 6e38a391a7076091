//! The cookies that edges set. Apps neither see nor set them ([`holdfast_types::cookie::is_reserved`]).
//!
//! Each is for one host name. Over HTTPS its name has the prefix `__Host-`, so that no sibling name can set it.

use super::headers::{Origin, cookie_pairs};
use holdfast_types::{
    DurationMs, EnvId,
    cookie::{EDGE_PREFIX, HOST_PREFIX},
};
use hyper::{HeaderMap, header::HeaderValue};

/// The values of one cookie that are tried. Only plain HTTP can have more than one.
const VALUES_MAX: usize = 2;

/// One of the cookies. Environments that share a host name each have their own.
#[derive(Clone, Copy, Debug)]
pub enum Cookie<'a> {
    /// A secret of a browser, to which tickets are bound. It is named after this hash of it, so that tabs do not overwrite
    /// each other's.
    Nonce(&'a str),
    /// A visitor's session.
    Session(EnvId),
    /// The key of the team's link during maintenance.
    Team(EnvId),
}

/// The values of all nonces in a request.
pub fn nonces<'a>(origin: &Origin, headers: &'a HeaderMap) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let prefix = Cookie::Nonce("").name(origin);
    let pairs = cookie_pairs(headers).filter(move |pair| pair.starts_with(prefix.as_bytes()));
    pairs.filter_map(|pair| pair.splitn(2, |byte| *byte == b'=').nth(1))
}

impl Cookie<'_> {
    fn name(self, origin: &Origin) -> String {
        let prefix = if origin.is_secure() { HOST_PREFIX } else { "" };
        match self {
            Self::Nonce(hash) => format!("{prefix}{EDGE_PREFIX}nonce{hash:.8}"),
            Self::Session(env) => format!("{prefix}{EDGE_PREFIX}{:016x}", env.as_u128() as u64),
            Self::Team(env) => format!("{prefix}{EDGE_PREFIX}team-{:016x}", env.as_u128() as u64),
        }
    }

    /// Its values in a request.
    pub fn values<'a>(
        self,
        origin: &Origin,
        headers: &'a HeaderMap,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let name = self.name(origin);
        cookie_pairs(headers)
            .filter_map(move |pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
            .take(VALUES_MAX)
    }

    /// The `Set-Cookie` header that stores a value; `None` if a header cannot hold the value. A `lifetime` of zero deletes it.
    pub fn set(self, origin: &Origin, value: &str, lifetime: DurationMs) -> Option<HeaderValue> {
        let name = self.name(origin);
        let seconds = lifetime.as_ms() / 1000;
        let secure = if origin.is_secure() { "; Secure" } else { "" };
        HeaderValue::try_from(format!(
            "{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}"
        ))
        .ok()
    }
}
