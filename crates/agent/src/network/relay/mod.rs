//! Makes instances that listen only on IPv4 available on their IPv6 address, which edges use.
//!
//! ```text
//!  edge ──▶ [instance's IPv6 address]:8000 ──▶ listener of the relay ──▶ relay ──▶ instance's IPv4 address:8000
//!            (a rule in the instance's own network)                      (on the host)
//! ```
//!
//! The listener has any free port, and a rule in the instance's network redirects to it. So the app can start to listen on
//! IPv6 later; then the rule is removed. The relay is one process for all instances, which keeps running when the agent
//! ends. For the app the client is the host, as with any proxy.

mod server;
mod supervisor;

pub(crate) use supervisor::{RelaySupervisor, Target};

pub use server::run as relay;

use holdfast_types::{DurationMs, InstanceId};
use serde::{Deserialize, Serialize};
use std::net::SocketAddrV4;

/// The interval for checking that an instance without a probe still listens.
pub(crate) const PROBE_LISTEN_RECHECK_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// How long a relay waits for an app to take a connection.
pub(crate) const RELAY_CONNECT: DurationMs = DurationMs::from_secs(5);

/// A request of the agent to the relay, sent as one message. With two file descriptors, a listener and a pidfd of the
/// instance, it starts forwarding. Without them it queries whether this port is forwarded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Request {
    instance: InstanceId,
    to: SocketAddrV4,
}

/// The answer: the port is forwarded.
const YES: &[u8] = b"yes";
/// The answer: the port is not forwarded.
const NO: &[u8] = b"no";
/// The name of the control socket.
const SOCKET: &str = "control";
