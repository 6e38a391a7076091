//! The integration tests of this crate, in one executable to save link time.

mod api_compatibility;
mod book;
mod crate_dependencies;
mod frozen_shapes;
mod laptop_build;
mod module_circles;
mod shared_build;
mod tidy;
mod variants;
