//! The integration tests of this crate, in one executable to save link time.

mod egress;
mod fixtures;
mod registries;
mod resolve;
