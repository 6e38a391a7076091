//! The DNS resolver for the instances of this host.
//!
//! ```text
//!  instance ──▶ gateway:53 ──▶ resolver ──▶ `/etc/hosts` and the nameservers of the host
//!                                 ▲
//!                 table.json      │ reloads
//!  agent ────────────────────────▶┘ (services, and all instances with their readiness)
//! ```
//!
//! The resolver is a separate process that keeps running when the agent ends. The agent has a copy of its two sockets: if
//! the resolver crashes or is upgraded, queries wait there for the next one. The reasons are in
//! docs/internals/runtime.md.

use holdfast_types::DurationMs;
mod host_lookup;
mod host_names;
mod nameservers;
mod query_and_answer;
mod server;
mod supervisor;
mod table;
#[cfg(test)]
mod tests;

pub use supervisor::{ResolverSupervisor, Status};
pub(crate) use table::Service;
pub use table::{Entry, Table};

pub use server::run as resolve;

/// How long a resolver waits for one nameserver of its host. Clients wait 5 s for all of it.
pub const RESOLVER_UPSTREAM_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// The name with which the agent queries the status of its resolver, in the class for such queries (RFC 4892).
const STATUS: &str = "status.holdfast";
