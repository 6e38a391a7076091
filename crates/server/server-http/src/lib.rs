//! What all handlers of the HTTP API share. The handlers are in the crates `resources-*`.
//!
//! ```text
//!   connection ─▶ errors and metrics ─▶ audit ─▶ authorization, forwarding to the leader ─▶ handler ─▶ Core
//! ```
//! Invariants:
//! - paths that no operation declares are not served, and a handler gets its [`Caller`] from the
//!   authorization layer only.
//! - every error is sent as an [`holdfast_api::Problem`].
//! - the scope of a request comes from its declared operation: see [`scopes`].
//! - a resource of another org and one that does not exist give the same answer.

pub mod agent_relay;
pub mod audit_attempt;
mod bearer_tokens;
pub mod browser;
mod caller;
pub mod confirmation;
mod cookies;
mod extract;
pub mod failed_requests;
pub mod git_polls;
pub mod guarded_action;
mod image_access;
pub mod image_files;
pub mod image_pinning;
pub mod image_resolver;
mod inflight_requests;
pub mod instance_access;
mod known_devices;
pub mod known_leases;
pub mod layers;
mod listener;
pub mod login_throttle;
pub mod lookup;
mod metrics;
pub mod node_roles;
mod node_shares;
pub mod openapi;
mod operation_by_path;
pub mod password_login;
pub mod permissions;
pub mod purge_access;
pub mod rate_limit;
pub mod read;
pub mod receipt;
pub mod repair_mode;
mod request_fingerprint;
mod request_outcome;
pub mod request_visibility;
pub mod response;
pub mod router;
pub mod scopes;
pub mod second_factor;
pub mod serve;
pub mod sessions;
pub mod shared_plans;
mod slow_read_limit;
mod state;
pub mod status_cache;
pub mod streams;
pub mod submission;
pub mod token_lifetime;
pub mod websocket;
pub mod write;
mod write_timeout;

pub use caller::{Caller, Credential, Delegation, Principal};
pub use confirmation::{ActionPreview, Reason};
pub use extract::{Path, PathParams, Query, RawRequest};
pub use guarded_action::{Confirm, Finished, GuardedAction, bound, proof};
pub use listener::{Listener, can_have_socket};
pub use lookup::FromPath;
pub use permissions::Permission;
pub use read::{Order, Read, page};
pub use receipt::Executed;
pub use response::{ApiError, Result, Versioned, missing, refused};
pub use serve::Stopping;
pub use state::{ApiState, Http, Options, Pages, shared};
pub use streams::{NODE_STREAMS, Producer, STREAMS, StreamPermit};
pub use submission::{Precondition, Submission};
pub use write::{Prepared, Write};
