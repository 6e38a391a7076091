//! The `config` commands against a real server: output streams and exit codes.
//!
//! The etcd import tests need Debian's `etcd-server`, which `make setup` installs.

mod basic_commands;
mod clients;
mod config_server;
mod etcd;
mod import_export;
mod mounts;
mod reviews;
mod rollouts;
mod untrusted_directories;
