//! Fetches container images from registries and OCI layouts.
//!
//! The server uses [`resolve()`] to determine the digest of a reference. Agents use [`Source`] to fetch the image with that
//! digest. Sources are not trusted:
//!
//! - the size and SHA-256 of all content are checked;
//! - documents, blobs, layers and requests have limits;
//! - registries, and the URLs to which they redirect, must be allowed by an [`holdfast_egress::Policy`];
//! - plain HTTP is used only for loopback addresses, and for registries that operators configure for it;
//! - a password is sent only to its registry, and to the token service of that registry over TLS.

mod authorization;
mod cluster;
mod defaults;
mod digest_check;
mod docker_config;
mod error;
mod http_client;
mod layout;
mod manifest;
mod mirror_failover;
mod reference;
mod registries;
mod registry;
mod resolve;
mod settings;
mod source;
mod trust;

pub use crate::docker_config::{DockerConfig, DockerConfigError};
pub use crate::manifest::{
    Descriptor, DocumentError, ImageConfig, ImageConfigError, ImageManifest, Platform, References,
};
pub use cluster::{Chunks, ClusterImages};
pub use digest_check::digest_of;
pub use error::{FetchError, ResolveError};
pub use reference::{LayoutName, Reference, RegistryName, is_tag, repository_of};
pub use registries::{Login, Registries};
pub use resolve::{FoundImage, RegistryAccess, resolve};
pub use settings::{Settings, SettingsError};
pub use source::Source;
pub use trust::Trust;

// Limits that tests and benchmarks go by.
pub use manifest::IMAGE_LAYERS;
