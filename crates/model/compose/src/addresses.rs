//! The host and the credentials in the address of a service: a URL, `host:port`, Go's `user:password@tcp(host)`, or a list
//! such as `host=db password=…` or `Server=db;Password=…`.

use crate::passwords::{can_be_password, has_word, is_password_name};
use holdfast_types::passwords::{is_random, password_in_url};
use std::ops::Range;

/// A part of an address that must not be passed on.
pub(crate) struct Credential {
    pub range: Range<usize>,
    pub kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It follows a user name, or a parameter such as `password=`.
    Password,
    /// It only looks like a key.
    Random,
}

/// The host of an address, in lower case.
pub(crate) fn host_of(address: &str) -> Option<String> {
    let mut parameters = address.split([' ', ';']).filter_map(|part| part.split_once('='));
    let listed = parameters.find(|(name, _)| has_word("host server source", &name.to_lowercase()));
    let rest = match (address.split_once("://"), listed) {
        (Some((_, rest)), _) | (None, Some((_, rest))) => rest,
        (None, None) => address,
    };

    let authority = rest.split(['/', '?']).next()?.rsplit('@').next()?;
    let authority = authority.split(';').next()?.trim_start_matches("tcp(").trim_end_matches(')');
    let (host, port) = authority.split_once([':', ',']).unwrap_or((authority, ""));
    port.bytes().all(|byte| byte.is_ascii_digit()).then(|| host.to_lowercase())
}

/// The credentials in an address, in their order.
pub(crate) fn credentials(address: &str) -> Vec<Credential> {
    let mut found = Vec::new();
    let mut start = 0;
    if let Some(range) = password_in_url(address) {
        start = range.end;
        found.push(Credential { range, kind: Kind::Password });
    }

    for part in address[start..].split(['?', '&', ';', ' ']) {
        let password =
            part.split_once('=').filter(|(name, value)| is_password_name(name) && can_be_password(value));
        match password {
            Some((name, _)) => {
                found.push(Credential {
                    range: start + name.len() + 1..start + part.len(),
                    kind: Kind::Password,
                });
            }
            None => found.extend(random_words(part, start)),
        }
        start += part.len() + 1;
    }
    found
}

/// The words of a text that look generated. The text begins at `start` in its address.
fn random_words(text: &str, mut start: usize) -> Vec<Credential> {
    let mut found = Vec::new();
    for word in text.split(['/', '=', '@', ':', '#']) {
        if is_random(word) {
            found.push(Credential { range: start..start + word.len(), kind: Kind::Random });
        }
        start += word.len() + 1;
    }
    found
}
