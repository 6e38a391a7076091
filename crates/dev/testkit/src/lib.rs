//! Starts real processes for tests, benchmarks and the demo.
//!
//! It contains processes with log and pid files ([`Process`]), a server, an agent and an edge on free
//! loopback ports ([`Platform`]), images ([`image`]), a registry ([`Registry`]), and clients with continuous
//! load ([`Load`]). [`Hosts`] are several machines in network namespaces ([`net`]). [`cluster`] has servers
//! on such machines. It drives the `holdfast` program from outside, as users do.
//!
//! Processes are signalled by their id, after a check of their start time, so that no other process is hit.

mod process;
pub use process::{
    Process, Stamp, alive, interrupt_on_signals, is_interrupted, kill, pause, started, wait_for,
    wait_for_interrupt,
};

mod progress;
pub use progress::{Waiting, report_waits};

mod ports;
pub use ports::free_ports;

mod certificate;
pub use certificate::Authority;

mod programs;
pub use programs::{clean_command, demo_app, program};

pub mod bench;

pub mod image;

mod debian;
pub use debian::{Debian, Programs, build_busybox};

mod databases;
pub use databases::{Database, Numbers, Session, now_ms, postgres_version};

mod postgres;
pub use postgres::Postgres;

mod disk;
pub use disk::Disk;

mod fingerprint;
pub use fingerprint::fingerprint;

mod manifest;
pub use manifest::Manifest;

mod registry;
pub use registry::Registry;

mod stand_ins;
pub use stand_ins::{postgres_image, postgres_layout};

mod builder;
pub use builder::Builder;

mod pebble;
pub use pebble::{Pebble, PebbleOptions};

mod receiver;
pub use receiver::Receiver;

mod http;
pub use http::{Connection, PLAIN_HOST, PlainResponse, Target, get_blocking, get_from_host, get_plain};

mod metrics;
pub use metrics::{CLOSED_FIRST, Metrics, OPEN};

mod load;
pub use load::{Load, Routes, Tally};

mod platform;
pub use platform::{Cli, OWNER, Platform, Role};

pub mod net;

pub mod cluster;

pub mod microvm;

pub mod oci;

pub mod plans;

pub mod shares;

pub mod gitea;
mod hosts;
pub use hosts::{Hosts, Site, Traffic, VolumeSite};

mod instances;
pub use instances::{Running, clear_host, table_of};

/// The error of this crate: a message.
#[derive(thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

/// Same as `Display`, because tests print errors with `Debug` and messages can span many lines.
impl std::fmt::Debug for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl Failure {
    /// A message about an action and its error.
    pub fn new(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Self {
        Self(format!("{what}: {why}"))
    }
}

/// The result type of this crate.
pub type Outcome<T = ()> = Result<T, Failure>;
