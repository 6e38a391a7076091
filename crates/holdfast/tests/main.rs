//! The integration tests of this crate, in one binary to save link time.

mod apps;
mod browser;
mod builds;
mod cli_outcomes;
mod cluster;
mod config;
mod error_hints;
mod exec;
mod hosts;
mod loopback;
mod microvm;
mod monitoring;
mod oci_layouts;
mod postgres;
mod prerelease_data;
mod request_failures;
mod restore;
mod roles;
mod runbooks;
mod single_host;
mod stacks;
mod support;
mod tasks;
mod terminal;
mod up;
mod volumes;
