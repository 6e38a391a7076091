//! Images on nodes.

use serde::{Deserialize, Serialize};
use types::{ByteSize, Digest, Name, Timestamp};
use utoipa::ToSchema;

/// The disk usage of images on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeImages {
    /// The node's name.
    pub node: Name,
    /// The total size. Shared layers count once.
    pub disk: ByteSize,
    /// The size of unused images. They are removed when space is short, or a day after their last use.
    pub unused: ByteSize,
    /// The images, ordered by reclaimable size, largest first.
    pub images: Vec<ImageRow>,
}

/// An image on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageRow {
    /// The reference that it was pulled by.
    pub reference: String,
    /// The digest of its manifest.
    pub digest: Digest,
    /// The size of all its layers.
    pub size: ByteSize,
    /// The size of the layers that no other image on the node shares.
    pub own: ByteSize,
    /// Why it is kept.
    pub needed: ImageNeed,
    /// The environments that have instances of it on the node, as `app/env`.
    pub environments: Vec<String>,
    /// When an instance of it was started last, by the node's clock.
    pub used: Timestamp,
}

/// Why an image is kept on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageNeed {
    /// Instances run from it.
    Runs,
    /// An environment may roll back to its release.
    Rollback,
    /// It is unused.
    Unused,
}
