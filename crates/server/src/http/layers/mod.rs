//! What every request passes through before and after its handler, outermost first: errors, audit, authorization,
//! forwarding to the leader, rate limits.

pub(crate) mod audit;
pub(crate) mod authorization;
pub(crate) mod error;
pub(crate) mod forwarding;
pub(crate) mod nodes;
pub(crate) mod rate_limit;
