//! The integration tests of this crate, as one executable: each further one costs a link.

mod crate_dependencies;
mod shared_build;
mod tidy;
