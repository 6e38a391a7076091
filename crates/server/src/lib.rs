//! The control plane: one writer over the log, reconcilers that drive towards what is declared,
//! and HTTP for people, programs and nodes.
//!
//! Start reading at [`Sequencer`] (decides), go on to [`Core`] (makes it durable and visible), then
//! `reconcile` (what happens by itself) and `http` (who may ask for what).

pub mod acme;
mod audit;
pub mod backups;
pub mod browser;
pub mod cluster;
mod config;
mod core;
pub mod encryption;
mod heartbeats;
mod http;
pub mod peer;
mod resources;
mod roles;
mod router;
mod secret;
mod server;
pub mod webhooks;

pub use crate::core::{
    Answer, Clocks, Core, Driver, NotVisible, RebuildResult, StartError,
    sequencer::{Decided, Proposal, Sequencer},
};
pub use audit::{Audit, Ended, Entry, Journal, JournalError, LogPosition, Note, Recorder, Verified};
pub use heartbeats::Heartbeats;
pub use http::{
    Http, Listener, Options, Pages,
    image_resolver::{ImageQuery, Images, Resolving},
    openapi::openapi,
    permissions::access,
    serve::{Transport, serve, serve_with},
    sessions::providers,
};
pub use router::router;
pub use secret::Secret;
pub use server::{Config, Initialised, Server, ServerError, address_of, init};
