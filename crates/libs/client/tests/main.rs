//! The integration tests of this crate, in one executable to save link time.

mod client;
mod python;
