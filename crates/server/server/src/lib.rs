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
pub use holdfast_server_cluster::{
    announcement_limit::{OVERLAY_ANNOUNCE_BURST, OVERLAY_ANNOUNCE_INTERVAL},
    peer::{API_CERTIFICATE_TTL, PEER_CHUNK_BYTES, PEER_HELLO_BYTES, PEER_MESSAGE, PEER_REQUESTS},
};
pub use holdfast_server_core::encryption;
pub use holdfast_server_core::{
    CLOCK_STABLE_PERIOD, COMMAND_QUEUE, Clocks, CommandResult, Core, Decided, Driver, NotVisible, Proposal,
    RebuildResult, STALE_AFTER, Secret, Sequencer, StartError, heartbeats::Heartbeats, truncated,
};
pub use holdfast_server_http::browser;
pub use holdfast_server_http::{
    Http, Listener, NODE_STREAMS, Options, Pages, STREAMS,
    image_resolver::{ImageQuery, Images, Resolving},
    login_throttle::{CODE_FAILURES, LOGIN_FAILURES, LOGIN_FAILURES_PER_NAME, LOGIN_WINDOW},
    openapi::openapi,
    permissions::access,
    second_factor::totp,
    serve::{SERVER_CONNECTIONS, SERVER_RESERVED_FDS, Transport, serve_with},
    sessions::{
        SESSIONS_PER_PRINCIPAL_MAX,
        lifetimes::{REAUTHENTICATION_TTL, SESSION_IDLE, SESSION_TTL},
        oidc::{OIDC_LOGIN_TIMEOUT, PROVIDER_CACHE_TTL, PROVIDER_PENDING_LOGINS_MAX, PROVIDER_WAIT},
        providers,
    },
};
pub use holdfast_server_services::webhooks::retry_limits::{WEBHOOK_ATTEMPTS_MAX, WEBHOOK_BACKOFF_MIN};
pub use holdfast_server_services::{acme, webhooks};
pub use holdfast_server_storage::{
    audit::{
        Audit, Ended, Entry, FLOOD_LINES, FLOOD_WINDOW, Journal, JournalError, LogPosition, Note, Recorder,
        Verified,
    },
    images::ImageStore,
};
pub use holdfast_server_storage::{backups, graphs};
pub use router::{router, with_state as router_with_state};
pub use server::{Config, Initialised, Server, ServerError, address_of, init};
