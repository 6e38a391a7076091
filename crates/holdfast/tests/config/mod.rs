//! Configuration as people and scripts meet it: the real command line against a real server, with what is
//! printed where, and what it exits with.
//!
//! Needs `etcd` (Debian's `etcd-server`) for the import from one: `make setup` brings it.

mod etcd;
mod every_day;
mod files;
mod folders;
mod mounts;
mod reviews;
mod scene;
mod stages;
