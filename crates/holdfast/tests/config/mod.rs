//! Configuration as people and scripts meet it: the real command line against a real server, with what is
//! printed where, and what it exits with.
//!
//! Needs `etcd` (Debian's `etcd-server`) for the import from one: `make setup` brings it.

mod basic_commands;
mod config_server;
mod etcd;
mod import_export;
mod mounts;
mod reviews;
mod rollouts;
mod untrusted_directories;
