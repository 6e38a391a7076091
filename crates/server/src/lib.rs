//! The control plane, put together from its crates:
//!
//! ```text
//!   resources-apps  resources-cluster  resources-config  resources-org     the handlers
//!   server-http                                                            who may ask for what
//!   server-cluster                                                         other members
//!   server-storage  server-services                                        files and workers beside the log
//!   server-core                                                            the log's writer, state, reconcilers
//! ```
//!
//! [`Server`] starts and stops it. This crate also exports what the command line and the tests use of the others.

mod console_host;
pub mod recovery;
mod router;
mod server;

pub use holdfast_server_cluster::{self as cluster, peer};
pub use holdfast_server_core::encryption;
pub use holdfast_server_http::browser;
pub use holdfast_server_services::{acme, webhooks};
pub use holdfast_server_storage::{backups, graphs};
pub use holdfast_server_core::{Answer, Clocks, Core, Driver, NotVisible, RebuildResult, StartError, Decided, Proposal, Sequencer, Secret, heartbeats::Heartbeats, truncated, CLOCK_STABLE_PERIOD, COMMAND_QUEUE, STALE_AFTER};
pub use holdfast_server_storage::{audit::{Audit, Ended, Entry, Journal, JournalError, LogPosition, Note, Recorder, Verified, FLOOD_LINES, FLOOD_WINDOW}, images::Store as ImageStore};
pub use holdfast_server_http::{Http, Listener, Options, Pages, image_resolver::{ImageQuery, Images, Resolving}, openapi::openapi, permissions::access, serve::{Transport, serve, serve_with, SERVER_CONNECTIONS, SERVER_RESERVED_FDS}, sessions::{REAUTHENTICATION_TTL, SESSION_IDLE, SESSION_TTL, providers, SESSIONS_PER_PRINCIPAL_MAX, oidc::{OIDC_LOGIN_TIMEOUT, PROVIDER_CACHE_TTL, PROVIDER_PENDING_LOGINS_MAX, PROVIDER_WAIT}}, NODE_STREAMS, STREAMS, rate_limit::{LOGIN_FAILURES, LOGIN_FAILURES_PER_NAME, LOGIN_WINDOW}};
pub use router::router;
pub use server::{Config, Initialised, Server, ServerError, address_of, init};
pub use holdfast_server_cluster::{peer::{PEER_MESSAGE, API_CERTIFICATE_TTL, PEER_CHUNK_BYTES, PEER_HELLO_BYTES, PEER_REQUESTS}, announcement_limit::{OVERLAY_ANNOUNCE_BURST, OVERLAY_ANNOUNCE_INTERVAL}};
pub use holdfast_server_services::webhooks::WEBHOOK_ATTEMPTS_MAX;

