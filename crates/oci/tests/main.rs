//! The integration tests of this crate, as one executable: each further one costs a link.

mod egress;
mod registries;
mod resolve;
