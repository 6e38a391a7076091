//! All integration tests of this crate, in one executable to save link time.

mod cluster;
mod conformance;
mod conformance_suite;
mod consensus_faults;
mod damage;
mod entries;
mod faults;
mod fixtures;
mod hooked_disk;
mod in_process;
mod member;
mod panics;
mod postgres;
mod repair;
