//! The integration tests of this crate, as one executable: each further one costs a link.

mod apps;
mod browser;
mod cluster;
mod config;
mod failure_model;
mod hints;
mod hosts;
mod monitoring;
mod operators;
mod restore;
mod roles;
mod runbooks;
mod support;
mod truth;
mod up;
mod volumes;
