//! Certificates: reading them, ordering them by ACME (RFC 8555), and when to renew them.
//!
//! [`check_upload`] reads a user's certificate. An [`Issuer`] keeps one certificate for each name that its [`Host`]
//! wants. It keeps nothing that matters in memory: it may be dropped at any await, and another goes on from what the
//! host has stored. Only one may run at a time.
//!
//! `schedule`, `backoff` and `rate_limit` decide and are pure. `issuer` starts what they decide, and `order` is one try.

mod config;
mod host;
mod parse_certificate;

mod backoff;
mod eligible_names;
mod rate_limit;
mod schedule;

mod account;
mod ca;
mod dns_command;
mod dns_lookup;
mod error;
mod issuer;
mod order;
mod reachability_check;
mod state;

pub use config::{Config, ConfigError, ExternalAccount, LETS_ENCRYPT};
pub use dns_lookup::addresses as resolve;
pub use host::{Edges, Host, HostError, Secret, Wanted};
pub use issuer::Issuer;
pub use parse_certificate::{Certificate, ReadError, check_upload};

// Limits that tests and benchmarks go by.
pub use ca::ACME_REQUEST_ATTEMPTS_MAX;
pub use parse_certificate::CHAIN_PEM_BYTES;
pub use schedule::ACME_JOBS;

/// A random number from the system.
fn random() -> u64 {
    getrandom::u64().expect("the system has randomness")
}
