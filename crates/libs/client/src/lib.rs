//! A client of configuration that always has an answer.
//!
//! ```text
//!   servers ──news──▶ Follower ──▶ Snapshot (in memory) ──▶ Config: reads, changes, freshness
//!                                     │      ▲
//!                                     ▼      │ at the start
//!                                   copy on disk, or a bootstrap file
//! ```
//! [`Client::open`] reads the last good copy; [`Client::run`] keeps it up to date while the program runs; [`Config`] is
//! the cheap handle for readers. Invariants:
//!
//! - a read never waits for a server, and reports the source of its answer and its age.
//! - the source is "live" only while a connected server streams changes, and never after the client has ended.
//! - known values are replaced only by newer changes of the same log, or by all values of another log.
//! - each change is delivered once and in order, whichever server sent it. A reader that falls too far behind gets
//!   what it missed as one change.
//! - a damaged copy on disk, or one of another namespace, is renamed and never used.
//!
//! Read in this order: `document`, `snapshot`, `typed_reads`; then `cache` and `bootstrap`; then `server`,
//! `server_selector`, `follow` and `heartbeat`.

#![warn(missing_docs)]

mod bootstrap;
mod cache;
mod client;
mod document;
mod follow;
mod heartbeat;
pub mod render;
mod server;
mod server_selector;
mod snapshot;
mod typed_reads;

pub use crate::snapshot::{Changes, Config, Freshness, Snapshot, Source, Trouble};
pub use bootstrap::BootstrapError;
pub use client::{Client, OpenError, Platform, Settings};
pub use document::{Change, Document, KeyChange};
pub use server::{News, Remote, Server};
pub use typed_reads::{Answer, ReadError};
/// The types of requests, responses and settings.
pub use {holdfast_api as api, holdfast_types as types};

// Limits that tests and benchmarks go by.
pub use client::CONFIG_READER_BACKLOG_MAX;
