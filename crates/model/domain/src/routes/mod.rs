//! Routes: host names and ports that lead to an environment.

pub(crate) mod backends;
pub mod coalescing;
pub(crate) mod decide;
pub mod generated;
mod kept_restrictions;
pub mod login;
pub(crate) mod openings;
pub mod owners;
pub mod ports;
pub mod server_names;
pub(crate) mod state;
pub(crate) mod visitor_shares;
