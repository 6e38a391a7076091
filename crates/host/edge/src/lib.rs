//! The edge: the proxy in front of all apps.
//!
//! For HTTP routes it ends TLS and routes each request ([`http`]). Other TLS connections are routed by the server name in
//! their ClientHello and not decrypted. Each TCP and [`udp`] route has its own port. Routes and backends come from a numbered plan,
//! which is stored on disk like the [`certificates`], so the edge also works without the control plane.
//!
//! Invariants:
//! - `no_cross_env_route`: a connection or request never reaches an environment that does not own its name or port.
//!   There is no default backend ([`routing_table`]).
//! - `generation_never_falls`, and a plan is stored before it is applied ([`plan_store`]).
//! - `acked_means_unused`: after a generation is acknowledged, no new connection goes to a backend that is not in its
//!   plan ([`active_table`]). The lease lists instances that still have open connections, other than WebSockets and event
//!   streams.
//! - The backends of a host that does not answer are tried last, whatever the plan says ([`host_health`]).
//! - A new plan closes no listener that it still contains, and no open connection but the streams of visitors whom it no
//!   longer admits.
//! - A route with a login serves only [`visitors`] of the plan in effect. An edge checks their [`sessions`] by itself, and
//!   cannot make one.
//! - A port that Holdfast itself uses is never opened for a route, even if the plan says so ([`routing_table`]).
//! - Only a trusted proxy can name another client, and no instance is one ([`trusted_proxies`]).
//! - A request to an environment that may sleep is sent only while its agent keeps that awake ([`waker`]), unless its
//!   path is one that must not wake it.
//! - What an instance answers is counted and reported, and never changes where requests go ([`answers`]).
//! - No connection depends on the control plane ([`plan_follower`]).
//!
//! ```text
//!   plan stream ─► plan store (disk) ─► active table ◄── connection ── relay ─► backend
//!                                            │                ▲
//!                      lease ◄── acknowledged, draining    listener
//! ```

mod access_log;
mod active_table;
mod agent_socket;
mod answer_survey;
mod answers;
mod backend;
mod backend_connect;
mod body_buffer;
mod certificates;
mod client_hello;
mod client_timeouts;
mod closed_routes;
mod compression;
mod config;
mod connection;
mod connection_labels;
mod console;
mod control_link;
mod edge;
mod host_health;
mod http;
mod instance_counters;
mod listener;
mod load_balancer;
mod local_instances;
mod meter;
mod metrics;
mod password_guesses;
mod plan_follower;
mod plan_store;
mod postgres;
mod public_addresses;
mod relay;
mod request_shares;
mod reserved_ports;
mod robots;
mod route_counters;
mod routing_table;
mod sessions;
mod signal;
mod state;
mod sticky_sessions;
mod target_ejection;
mod traffic;
mod trusted_proxies;
mod udp;
mod visitors;
mod waker;

pub use config::Config;
pub use control_link::{ControlLink, Plans};
pub use edge::{Edge, Handle, StartError};
pub use holdfast_os::plan_store::OpenError;
