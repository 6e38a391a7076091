//! The log of a cluster with one or more members, replicated by Raft (openraft) or by [`postgres`].
//!
//! ```text
//!   append ─► proposal queue ─► openraft ─┬─► own write-ahead log ──┐ durable on a
//!                                         └─► other members, by TLS ─┤ majority
//!   answered and readable everywhere ◄─── committed, in order ◄──────┘
//! ```
//!
//! `raft_storage` connects our log to openraft, and `type_config` contains the types. [`ClusterLog`] implements
//! [`crate::Log`]; `backend` is the trait between it and Raft or PostgreSQL. `wire` has what members send each other.
//!
//! Invariants:
//!
//! - `one_authority`: a node writes only in a term that it leads, and only after the entry that opens its epoch is
//!   committed. Every proposal names its term, so no proposal can take effect in a later one.
//! - The head that a proposal was decided on is compared again when it is written, with the same result on every
//!   member.
//! - If the leader is lost, the outcome of a pending append is *unknown*. The log shows it later.

mod backend;
mod consensus;
#[cfg(test)]
mod fault_tests;
mod health;
mod leader_transfer;
mod log;
mod members;
pub mod postgres;
mod promotion;
mod proposal_queue;
mod raft_storage;
#[cfg(test)]
mod raft_storage_tests;
mod read_age;
mod repair;
#[cfg(test)]
mod repair_tests;
mod startup_notice;
mod transport;
mod type_config;
mod wire;
#[cfg(test)]
mod wire_tests;

pub use self::{
    health::{Checked, Health, Unfit},
    log::{ClusterLog, Failover, OpenClusterError, Options},
    members::{ChangeError, Joined, Status, recover},
    promotion::{Denied, Position, PreVote, Promotion, Validation},
    repair::{NotRepaired, Others, Question, RepairResponse, repair},
    transport::{Alone, Message, Transport, TransportError},
};
pub use leader_transfer::{HandOverError, HandedOver};
pub use type_config::{Member, TypeConfig};
