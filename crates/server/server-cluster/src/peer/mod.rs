//! Connections between members: TLS in which both sides present a certificate.
//!
//! ```text
//!   ClusterLog ─► PeerTransport ─ one line per member ─► TLS ─► serve ─► the other's ClusterLog
//!                     │  ▲                                        │
//!                     │  └──────── answers, in any order ─────────┘
//!                     └─ health, by member
//! ```
//!
//! A member sends requests on connections that it opened and receives them on those of others. A connection carries
//! many requests at once: `frame` splits large messages, so that a heartbeat never waits for a batch.
//!
//! Invariants:
//!
//! - Nothing is exchanged with a peer whose certificate is not of the cluster's CA or names another member.
//! - Memory is allocated for received bytes, not for announced lengths.
//! - Every request ends as answered, refused with a reason, certainly not sent (*unreachable*) or possibly received
//!   (*lost*).

pub use api_certificates::host_of;

pub use api_certificates::{API_CERTIFICATE_TTL, ApiCertificates, hosts};
pub use ca::{Authority, CaError, Identity, Tls};
pub use join_request::{JoinRefusal, ask_to_join};
pub use listener::{AdmissionError, Contact, Contacts, Membership, Refusal, RequestHandler, serve};
pub use transport::{Health, PeerTransport};

use holdfast_types::DurationMs;
mod api_certificates;
pub mod ca;
mod connection;
mod frame;
mod handshake;
mod join_request;
mod listener;
mod transport;

/// The timeout for admitting a joining member; less than `PEER_IO_TIMEOUT`.
pub(crate) const PEER_JOIN_TIMEOUT: DurationMs = DurationMs::from_secs(4);
/// Larger peer messages are split into pieces of this size, interleaved with small messages.
pub const PEER_CHUNK_BYTES: usize = 64 << 10;
/// The first message on a connection between members, before they are authenticated.
pub const PEER_HELLO_BYTES: usize = 4 << 10;
/// Messages to one member that wait for an answer; one more is not sent.
pub const PEER_REQUESTS: usize = 128;

/// The largest message between members, or its answer: entries for one member, at least one of which
/// always fits. More closes the connection.
pub const PEER_MESSAGE: usize = 2 * holdfast_types::limits::BATCH_BYTES;

/// The member list counts as current if the leader was heard within this time.
pub const MEMBER_LIST_TTL: DurationMs = DurationMs::from_secs(3);
