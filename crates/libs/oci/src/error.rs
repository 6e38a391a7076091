//! Errors of fetching images.

use holdfast_types::{Digest, Timestamp};
use std::fmt::Display;

/// An image, document or blob could not be fetched. The messages are complete, with advice for users.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// There was no answer in time, or a server error. A retry may succeed.
    #[error("{location} cannot be reached: {why}; check that it runs and that this machine can reach it")]
    Unreachable {
        /// The registry or layout.
        location: String,
        /// The cause.
        why: String,
    },
    /// The address is in a private network that operators have not allowed. No request was sent.
    #[error("{why}")]
    Inside {
        /// Whether the address came from a redirect of the registry.
        is_sent: bool,
        /// The address and how to allow it.
        why: String,
    },
    /// The registry's certificate is from an unknown authority.
    #[error(
        "{location} cannot be trusted: {why}; if that authority is yours, put its certificate at \
         /etc/docker/certs.d/{name}/ca.crt on every server and host"
    )]
    Untrusted {
        /// The registry.
        location: String,
        /// The issuer of the certificate.
        why: String,
        /// The registry's name in that path.
        name: String,
    },
    /// The registry requires a login, or refuses the one that was used.
    #[error("{location} denied the pull ({status}): {why}")]
    Unauthorized {
        /// The registry.
        location: String,
        /// The HTTP status.
        status: u16,
        /// The problem and its remedy.
        why: String,
    },
    /// The rate limit of the registry is reached. No requests are sent before that time.
    #[error("{location} returned 429 (too many requests); retry at {}{hint}", clock(*until))]
    Limited {
        /// The registry.
        location: String,
        /// When requests are allowed again.
        until: Timestamp,
        /// Advice, if there is any.
        hint: &'static str,
    },
    /// The image or blob does not exist.
    #[error("{location} does not have {what}: {why}")]
    NotFound {
        /// The registry or layout.
        location: String,
        /// The repository and tag or digest.
        what: String,
        /// The cause and advice.
        why: String,
    },
    /// The content is not an image that can be used here, or it exceeds a limit.
    #[error("{what} from {location} cannot be used: {why}")]
    Invalid {
        /// The registry or layout, or `the reference` if that is invalid.
        location: String,
        /// The repository and tag or digest.
        what: String,
        /// The problem.
        why: String,
    },
    /// The content has another digest.
    #[error(
        "{location} sent content with a wrong digest: expected {wanted}, got {found}; push the image again"
    )]
    Mismatch {
        /// The registry or layout.
        location: String,
        /// The expected digest.
        wanted: Digest,
        /// The digest of the content.
        found: Digest,
    },
    /// The content could not be stored.
    #[error("cannot store content from {location}: {source}")]
    Store {
        /// The registry or layout.
        location: String,
        /// The system error.
        source: std::io::Error,
    },
}

impl FetchError {
    pub(crate) fn unreachable(location: &str, why: impl Display) -> Self {
        Self::Unreachable { location: location.to_owned(), why: why.to_string() }
    }

    pub(crate) fn not_found(location: &str, what: impl Display, why: impl Display) -> Self {
        Self::NotFound { location: location.to_owned(), what: what.to_string(), why: why.to_string() }
    }

    pub(crate) fn invalid(location: &str, what: impl Display, why: impl Display) -> Self {
        Self::Invalid { location: location.to_owned(), what: what.to_string(), why: why.to_string() }
    }
}

/// The time of day in a timestamp.
fn clock(at: Timestamp) -> String {
    let text = at.to_string();
    format!("{} UTC", &text[11..19])
}

/// The error of [`resolve`](crate::resolve()). It is never `Store`.
pub type ResolveError = FetchError;
