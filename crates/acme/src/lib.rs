//! Certificates: reading them, ordering them by ACME (RFC 8555), and when to renew them.
//!
//! [`check_upload`] reads a user's certificate. An [`Issuer`] keeps one certificate for each name that its [`Host`]
//! wants. It keeps nothing that matters in memory: it may be dropped at any await, and another goes on from what the
//! host has stored. Only one may run at a time.

mod config;
mod host;
mod issuer;
mod read;

pub use config::{Config, ConfigError, ExternalAccount, LETS_ENCRYPT};
pub use host::{Edges, Host, HostError, Secret, Wanted};
pub use issuer::Issuer;
pub use read::{Certificate, ReadError, check_upload};
