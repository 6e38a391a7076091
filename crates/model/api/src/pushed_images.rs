//! Images that are pushed to the cluster, by the OCI distribution protocol. Unlike commands, all its requests can be
//! repeated.

use crate::{
    pagination::{Cell, Column, Listed},
    whole_mib,
};
use holdfast_types::{ByteSize, Digest, DurationMs, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The header with the bytes that an upload has. `Range` cannot say that it has none.
pub const UPLOAD_OFFSET: &str = "upload-offset";
/// How long a server waits for the next bytes of an upload.
pub const UPLOAD_STALL: DurationMs = DurationMs::from_secs(30);
/// How long a server may take to copy an image from another one.
pub const IMAGE_COPY_TIMEOUT: DurationMs = DurationMs::from_secs(900);

/// The pushed images of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushedImages {
    /// The processor architecture of the cluster, as images name it: `amd64`, `arm64`.
    pub architecture: String,
    /// False if no host builds images. A server that does not lead cannot know, and says true.
    pub can_build: bool,
    /// What the app's images and uploads take on this server. Shared layers count once.
    pub used: ByteSize,
    /// The most that they may take.
    pub quota: ByteSize,
    /// The images, newest first.
    pub images: Vec<PushedImageRow>,
}

/// An image that was pushed to the cluster for an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushedImageRow {
    /// The digest of the image's manifest or index.
    pub digest: Digest,
    /// The tags that name the image.
    pub tags: Vec<String>,
    /// The compressed size of its layers.
    pub size: ByteSize,
    /// The environments that run it, or can roll back to it, as far as the caller sees them.
    pub environments: Vec<Name>,
    /// The time at which the image was last pushed.
    pub pushed: Timestamp,
}

impl Listed for PushedImageRow {
    const EMPTY: &'static str = "no image was pushed for this app";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Digest", |row, _| Cell::Id(row.digest.to_string())),
        ("Tags", |row, _| Cell::maybe((!row.tags.is_empty()).then(|| row.tags.join(",")))),
        ("Size", |row, _| Cell::text(whole_mib(row.size))),
        ("Needed by", |row, _| {
            let names: Vec<_> = row.environments.iter().map(Name::as_str).collect();
            Cell::maybe((!names.is_empty()).then(|| names.join(",")))
        }),
        ("Pushed", |row, _| Cell::Ago(row.pushed)),
    ];
}
