//! The password of a route. A manifest and the log have only the name of its secret, and edges only a salted hash.

use super::{Manifest, ValidationError, check::invalid};
use crate::SecretKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// Bytes of the user name of a route.
const USER_BYTES_MAX: usize = 64;

/// The user name and password that edges ask the clients of a route for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BasicAuth {
    /// The user name that clients give.
    pub user: String,
    /// The name of the secret that holds the password. The route is closed while that secret is not set.
    pub secret: SecretKey,
}

impl BasicAuth {
    /// `path` is `routes[N].basic_auth`.
    pub(super) fn check(&self, path: &str) -> Result<(), ValidationError> {
        // A colon ends the user name in a request (RFC 7617, 2).
        let has_bad_character = self.user.chars().any(|it| it == ':' || it.is_control());
        if has_bad_character || !(1..=USER_BYTES_MAX).contains(&self.user.len()) {
            let problem =
                format!("expected 1 to {USER_BYTES_MAX} bytes without a colon or a control character");
            return invalid(format!("{path}.user"), problem);
        }
        Ok(())
    }
}

/// What an edge compares the credentials of a request with. It is never in the log, and never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    /// The salt differs for each route and each value of its secret.
    pub salt: [u8; 32],
    /// HMAC-SHA-256 of `USER:PASSWORD` in base64 without padding, with the salt as the key.
    pub hash: [u8; 32],
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHash").finish_non_exhaustive()
    }
}

impl Manifest {
    /// The secrets that hold the passwords of its routes.
    pub fn route_passwords(&self) -> BTreeSet<SecretKey> {
        self.routes.iter().filter_map(|route| Some(route.basic_auth.as_ref()?.secret.clone())).collect()
    }
}
