//! The image cache of the host: pulls, verifies, unpacks and evicts images.
//!
//! ```text
//! images/layers/<chain id>/diff      the files of one layer; read-only
//! images/layers/<chain id>/complete  written last: a layer without it is deleted
//! images/records/<digest>            the configuration and the layers of an image
//! images/disks/<digest>              the root disk of an image, for microVMs
//! images/blobs/sha256/<digest>       manifests and configurations
//! images/partial/<key>               incomplete downloads
//! images/tmp/                        temporary files, deleted at start
//! ```
//!
//! - A layer under its name is complete: it is made in `tmp`, marked, and then renamed. Layers that a power failure may
//!   have damaged are deleted.
//! - All content is verified against the digest of the manifest.
//! - A cached image is used without asking a registry, if the pull has [`Access`] to it.

mod access;
mod blobs;
mod cache;
mod decompress;
mod disk_share;
mod download;
mod error;
mod layer;
mod overlayfs;
mod pull;
mod record;
mod root_disk;
pub mod rootfs;
mod store;
mod tar_entry;
mod tree;
mod unpack;
#[cfg(test)]
mod unpack_tests;
mod unpacked_image;
mod whiteout;

pub use access::Access;
pub use cache::Evict;
pub use error::{ImageError, ImageErrorKind, OpenError};
pub use holdfast_oci::ImageConfig;
pub use store::{ImageStore, Pulls};
pub use unpacked_image::UnpackedImage;
