//! What every request passes through before and after its handler, outermost first: errors, audit, authorization,
//! forwarding to the leader, rate limits.

pub mod audit;
pub(crate) mod authorization;
pub(crate) mod error;
pub mod forwarding;
pub(crate) mod node_credentials;
