//! Parses `holdfast.toml` strictly, with errors that point at the character.
//!
//! The text is parsed into a tree with the position of each key and value (`spans`). What only the file has is
//! replaced in that tree (`expand`), which is then read as a manifest. Nothing here reads a file: the caller of
//! [`parse()`] does, and [`parse_pasted`] has none.
//!
//! Most tests read real folders, and are in `crates/holdfast/src/manifest`.

#![warn(missing_docs)]

mod build;
mod compose;
mod database_keys;
mod databases;
mod error;
mod expand;
mod parse;
mod pasted;
mod settings_file;
mod spans;
mod tree;
mod volume_sizes;

pub use build::{Build, BuildSecret, Builds, LOCAL};
pub use compose::{at_origins, deployed, deployed_image, deployed_release};
pub use database_keys::{DATABASE_MEMORY, DATABASE_PROCESS_KEYS, DATABASE_SIZE, DATABASE_VOLUME_KEYS};
pub use error::{Location, ManifestError, ManifestErrors};
pub use expand::{NOT_INHERITED, NOT_PER_ENVIRONMENT, ReadFile, SourceError, TMPFS_SIZE};
pub use parse::{Target, absolute_reference, parse};
pub use pasted::{parse_pasted, to_text};
pub use settings_file::SettingsFile;
pub use volume_sizes::VOLUME_SIZE;
