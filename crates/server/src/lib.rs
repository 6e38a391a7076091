//! The control plane: one writer over the log, reconcilers that drive towards what is declared,
//! and HTTP for people, programs and nodes.
//!
//! Start reading at [`Sequencer`] (decides), go on to [`Core`] (makes it durable and visible), then
//! `reconcile` (what happens by itself) and `http` (who may ask for what).

pub mod acme;
mod audit;
pub mod backups;
mod bearer_secret;
pub mod browser;
pub mod cluster;
mod config;
mod console_host;
mod core;
pub mod encryption;
#[cfg(test)]
mod fixtures;
pub mod graphs;
mod heartbeats;
mod http;
mod images;
pub mod peer;
mod resources;
mod roles;
mod router;
mod server;
mod text;
pub mod webhooks;

pub use crate::core::{
    Answer, Clocks, Core, Driver, NotVisible, RebuildResult, StartError,
    sequencer::{Decided, Proposal, Sequencer},
};
pub use audit::{Audit, Ended, Entry, Journal, JournalError, LogPosition, Note, Recorder, Verified};
pub use bearer_secret::Secret;
pub use heartbeats::Heartbeats;
pub use http::{
    Http, Listener, Options, Pages,
    image_resolver::{ImageQuery, Images, Resolving},
    openapi::openapi,
    permissions::access,
    serve::{Transport, serve, serve_with},
    sessions::{REAUTHENTICATION_TTL, SESSION_IDLE, SESSION_TTL, providers},
};
pub use images::Store as ImageStore;
pub use router::router;
pub use server::{Config, Initialised, Server, ServerError, address_of, init};
pub use text::truncated;

// Limits that tests and benchmarks go by.
pub use audit::FLOOD_LINES;
pub use audit::FLOOD_WINDOW;
pub use cluster::PEER_MESSAGE;
pub use core::CLOCK_STABLE_PERIOD;
pub use core::COMMAND_QUEUE;
pub use http::NODE_STREAMS;
pub use http::STREAMS;
pub use http::layers::forwarding::STALE_AFTER;
pub use http::layers::rate_limit::LOGIN_FAILURES;
pub use http::layers::rate_limit::LOGIN_FAILURES_PER_NAME;
pub use http::layers::rate_limit::LOGIN_WINDOW;
pub use http::layers::rate_limit::OVERLAY_ANNOUNCE_BURST;
pub use http::layers::rate_limit::OVERLAY_ANNOUNCE_INTERVAL;
pub use http::serve::SERVER_CONNECTIONS;
pub use http::serve::SERVER_RESERVED_FDS;
pub use http::sessions::SESSIONS_PER_PRINCIPAL_MAX;
pub use http::sessions::oidc::OIDC_LOGIN_TIMEOUT;
pub use http::sessions::oidc::PROVIDER_CACHE_TTL;
pub use http::sessions::oidc::PROVIDER_PENDING_LOGINS_MAX;
pub use http::sessions::oidc::PROVIDER_WAIT;
pub use peer::API_CERTIFICATE_TTL;
pub use peer::PEER_CHUNK_BYTES;
pub use peer::PEER_HELLO_BYTES;
pub use peer::PEER_REQUESTS;
pub use webhooks::WEBHOOK_ATTEMPTS_MAX;
