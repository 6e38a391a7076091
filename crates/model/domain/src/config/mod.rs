//! Configuration: values by key in namespaces that inherit from each other, changed by writes and by
//! changes that people review.
//!
//! ```text
//!   namespace ──inherits──▶ namespace ──▶ …        nearest wins: values, schema, settings
//!   write ─────────────────────────────┐
//!   draft ─▶ in review ─▶ approved ────┴─▶ release 1, 2, 3, … of the namespace
//! ```
//! A release may be rolled out in stages: until all clients have it, some read it and the others the previous
//! one. See `state/rollouts.rs`.
//!
//! `event.rs` has what is stored, `decide` the decisions, `state` the current values, `view.rs` the history.
//!
//! A value is stored in the log once: in the event of the write, or of the draft or edit that proposed it. Publishing
//! refers to it.

mod command;
mod confirmation_preview;
pub(crate) mod decide;
mod event;
mod rejection;
mod review_rules;
pub(crate) mod schema;
pub(crate) mod state;
mod value;

pub use command::{ChangeStep, ConfigCommand, Edit, Expect, Inherits, NamespaceChange, RolloutStep};
pub use event::{Author, ConfigEvent, Put, Reviewers, Setting, Settings, Stage, VersionedEdit};
pub use rejection::{ConfigRefusal, Mismatch};
pub(crate) use review_rules::Rules;
pub use schema::{Schema, SchemaError, Violation};
pub use value::{Blob, InvalidValue, Value, canonical, control_character};

/// The longest schema of a namespace.
pub const CONFIG_SCHEMA_BYTES: usize = 256 << 10;
