//! The longest password, and the longest names that an OpenID provider gives.

/// The longest password in bytes.
pub const PASSWORD_MAX_BYTES: usize = 1024;
/// The longest URL of an OpenID provider, in bytes.
pub const OIDC_ISSUER_BYTES: usize = 512;
/// The longest subject of a provider, in bytes: what OpenID Connect Core 1.0, section 2, lets it be.
pub const OIDC_SUBJECT_BYTES: usize = 255;
