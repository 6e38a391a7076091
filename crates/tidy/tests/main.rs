//! The integration tests of this crate, as one executable: each further one costs a link.

mod edges;
mod shared_build;
mod tidy;
