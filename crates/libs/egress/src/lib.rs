//! The egress policy: it protects against server-side request forgery.
//!
//! Image references, webhooks, registries and login providers contain URLs from users. These must not lead to addresses that
//! only this machine can reach. So requests to such URLs use a [`Client`], which applies a [`Policy`]:
//!
//! - addresses on the internet are allowed, and in private networks only those that an operator has allowed or configured;
//! - at a public address of this machine, only the ports 80 and 443 count as the internet;
//! - a name is resolved once for each connection, and the checked addresses are used;
//! - redirects are checked too: the caller sends the new request with [`Client::request`] and passes the response.
//!
//! If a tenant has chosen the server, the request goes out with [`send`].

mod certificates;
mod client;
mod connection_thread;
mod policy;
mod private_ranges;

pub use certificates::{PemError, Untrusted, Verifier, certificates};
pub use client::{Client, Refused, address, error_chain};
pub use connection_thread::send;
pub use policy::Policy;
pub use private_ranges::{Network, is_inside};
