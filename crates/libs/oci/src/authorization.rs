//! Authentication to registries, with a password or a token.
//!
//! This is the protocol of the `distribution` project: a registry that refuses a request sends the URL of its token service
//! (`realm`), which issues a token for the password or identity token of the user.

use crate::registries::Authorization;
use holdfast_types::registry::Credential;
use http_auth::{ChallengeParser, ChallengeRef};
use reqwest::{Response, Url, header};
use serde::Deserialize;
use std::time::Duration;

/// The lifetime of tokens without a specified one, from the specification.
const TOKEN: Duration = Duration::from_secs(60);
/// The maximum time for which a token is reused.
const TOKEN_MAX: Duration = Duration::from_secs(3600);

/// The authentication that a registry requires.
pub(crate) enum Challenge {
    /// A password.
    Basic,
    /// A token from this service.
    Bearer(Service),
}

/// A token service.
pub(crate) struct Service {
    pub(crate) realm: Url,
    name: Option<String>,
}

/// The answer of a token service. It has one or both of the token fields.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Challenge {
    /// The challenge in a response; a bearer token is preferred.
    pub(crate) fn of(refusal: &Response) -> Option<Self> {
        let lines = refusal.headers().get_all(header::WWW_AUTHENTICATE).iter();
        let parsed = lines.filter_map(|line| line.to_str().ok()).flat_map(ChallengeParser::new);
        let challenges: Vec<_> = parsed.filter_map(Result::ok).collect();

        if let Some(bearer) =
            challenges.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))
        {
            let realm = parameter(bearer, "realm")?.parse().ok()?;
            return Some(Self::Bearer(Service { realm, name: parameter(bearer, "service") }));
        }

        let has_basic = challenges.iter().any(|challenge| challenge.scheme.eq_ignore_ascii_case("basic"));
        has_basic.then_some(Self::Basic)
    }
}

fn parameter(challenge: &ChallengeRef<'_>, wanted: &str) -> Option<String> {
    let (_, value) = challenge.params.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.to_unescaped())
}

impl Service {
    /// Builds the request for a token from this service. Returns its URL, and the body of a form if one must be posted.
    ///
    /// An identity token is exchanged by posting an OAuth form. In all other cases the parameters go into the URL.
    pub(crate) fn request(
        &self,
        scope: Option<&str>,
        credential: Option<&Credential>,
    ) -> (Url, Option<String>) {
        let mut fields = Vec::new();
        if let Some(name) = &self.name {
            fields.push(("service", name.as_str()));
        }
        if let Some(scope) = scope {
            fields.push(("scope", scope));
        }

        match credential.filter(|credential| credential.is_identity_token()) {
            Some(credential) => {
                fields.extend([
                    ("grant_type", "refresh_token"),
                    ("client_id", "holdfast"),
                    ("refresh_token", &credential.secret),
                ]);

                // A form body is encoded like a query string, so use a dummy URL to encode it.
                let mut form: Url = "form:/".parse().expect("it is a URL");
                form.query_pairs_mut().extend_pairs(fields);
                (self.realm.clone(), form.query().map(str::to_owned))
            }
            None => {
                let mut url = self.realm.clone();
                url.query_pairs_mut().extend_pairs(fields);
                (url, None)
            }
        }
    }
}

/// Parses a token and its lifetime, which is shortened by a tenth for safety.
pub(crate) fn token(bytes: &[u8]) -> Option<(Authorization, Duration)> {
    let response: TokenResponse = serde_json::from_slice(bytes).ok()?;
    let token = response.token.or(response.access_token).filter(|token| !token.is_empty())?;
    let lifetime = response.expires_in.map_or(TOKEN, Duration::from_secs).min(TOKEN_MAX);
    Some((Authorization::Bearer(token), lifetime * 9 / 10))
}

/// How long a password is sent without waiting for a challenge.
pub(crate) const PASSWORD_LIFETIME: Duration = TOKEN_MAX;
