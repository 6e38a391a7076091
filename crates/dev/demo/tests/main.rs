//! The integration tests of this crate, in one binary to save link time.

mod first_app;
mod no_containers;
mod scripts;
mod stack;
