//! The integration tests of this crate, in one executable to save link time.

mod handler_rules;
mod http_api;
mod peers;
mod writer;
