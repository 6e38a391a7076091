//! Images on nodes.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{ByteSize, Digest, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The disk usage of images on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeImages {
    /// The name of the node that has the images.
    pub node: Name,
    /// The total size. Shared layers count once.
    pub disk: ByteSize,
    /// The size of unused images. They are removed when space is short, or a day after their last use.
    pub unused: ByteSize,
    /// The images, ordered by reclaimable size, largest first.
    pub images: Vec<ImageRow>,
}

/// An image on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageRow {
    /// The reference that it was pulled by.
    pub reference: String,
    /// The digest of the image's manifest.
    pub digest: Digest,
    /// The size of all its layers.
    pub size: ByteSize,
    /// The size of the layers that no other image on the node shares.
    pub own: ByteSize,
    /// The reason why the node keeps the image.
    pub needed: ImageNeed,
    /// The environments that have instances of it on the node, as `app/env`.
    pub environments: Vec<String>,
    /// When an instance of it was started last, by the node's clock.
    pub used: Timestamp,
}

/// Why an image is kept on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageNeed {
    /// Instances on the node run from the image.
    Runs,
    /// An environment may roll back to its release.
    Rollback,
    /// Nothing on the node uses the image.
    Unused,
}

/// An image with its node, as a row of the list of all images.
#[derive(Clone, Debug)]
pub struct NodeImage {
    node: Name,
    image: ImageRow,
}

impl NodeImages {
    /// One row per image.
    pub fn rows(&self) -> impl Iterator<Item = NodeImage> {
        self.images.iter().map(|image| NodeImage { node: self.node.clone(), image: image.clone() })
    }
}

impl Listed for NodeImage {
    const EMPTY: &'static str = "no node has reported an image yet";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Node", |row, _| Cell::text(&row.node)),
        ("Image", |row, _| Cell::Text(row.image.reference.clone())),
        ("Digest", |row, _| Cell::Id(row.image.digest.hex().chars().take(12).collect())),
        ("Size", |row, _| Cell::text(whole_mib(row.image.size))),
        ("Only here", |row, _| Cell::text(whole_mib(row.image.own))),
        ("Needed by", |row, _| match row.image.needed {
            ImageNeed::Runs => Cell::Text(row.image.environments.join(",")),
            ImageNeed::Rollback => Cell::text("rollback"),
            ImageNeed::Unused => Cell::None,
        }),
        ("Started", |row, _| Cell::Ago(row.image.used)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Started"]
    }
}

/// A size rounded up to whole mebibytes.
pub fn whole_mib(size: ByteSize) -> ByteSize {
    ByteSize::from_mib(size.bytes().div_ceil(1 << 20))
}
