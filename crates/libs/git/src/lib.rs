//! Runs Git in a sandbox, and speaks to forges. Servers list branches with it, and builders fetch commits.

#![warn(missing_docs)]

pub mod forge;
pub mod keys;
mod remote;
mod sandbox;
mod url;
pub mod webhook;

pub use remote::{GitError, Remote};
pub use sandbox::NOBODY;
pub use url::RepositoryUrl;
