//! The integration tests of this crate, as one executable: each further one costs a link.

mod http_api;
mod peers;
mod writer;
