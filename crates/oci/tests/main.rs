//! The integration tests of this crate, as one executable: each further one costs a link.

mod egress;
mod fixtures;
mod registries;
mod resolve;
