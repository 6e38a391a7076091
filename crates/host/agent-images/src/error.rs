//! Errors of pulling and storing images.

use holdfast_oci::FetchError;
use holdfast_types::{
    ByteSize, Digest,
    plan::{PinnedImage, Reason},
};
use std::{fmt, io, path::PathBuf};

/// The image cache cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("the image store {} cannot be opened: {source}", path.display())]
pub struct OpenError {
    pub path: PathBuf,
    /// The system error.
    pub source: io::Error,
}

/// An image cannot be used on this host. All callers that wait for the image get a copy, so the cause is a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageError {
    /// What is wrong.
    pub kind: ImageErrorKind,
    reference: String,
    digest: Digest,
    cause: String,
}

/// What is wrong with an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageErrorKind {
    /// The image's registry cannot be reached. The pull is retried.
    Unavailable,
    /// The registry does not have the image.
    NotFound,
    /// The image exceeds a limit or is malformed.
    Invalid,
    /// The image does not fit on the disk.
    DiskFull,
    /// The disk failed. The pull is retried.
    Store,
}

impl std::error::Error for ImageError {}

impl fmt::Display for ImageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, reference, digest, cause } = self;
        let (problem, advice) = match kind {
            ImageErrorKind::Unavailable => ("cannot be pulled now", "retrying"),
            ImageErrorKind::NotFound => ("does not exist", "push it again, or deploy another"),
            ImageErrorKind::Invalid => ("cannot be used", "build it again and deploy that"),
            ImageErrorKind::DiskFull => (
                "does not fit on this host's disk",
                "free disk space, or give the agent a --data-dir on a larger disk",
            ),
            ImageErrorKind::Store => ("cannot be stored on this host", "retrying"),
        };
        write!(f, "image {reference} ({digest}) {problem}: {cause}; {advice}")
    }
}

impl ImageError {
    /// The reason that is reported for instances of this image.
    pub const fn reason(&self) -> Reason {
        match self.kind {
            ImageErrorKind::Unavailable | ImageErrorKind::Store => Reason::ImageUnavailable,
            ImageErrorKind::NotFound => Reason::ImageNotFound,
            ImageErrorKind::Invalid => Reason::ImageInvalid,
            ImageErrorKind::DiskFull => Reason::DiskFull,
        }
    }

    /// Adds to the cause.
    pub fn explain(&mut self, more: &str) {
        self.cause.push_str(more);
    }
}

/// An error of a pull, without the name of the image.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The image is invalid.
    #[error("{0}")]
    Image(String),
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] io::Error),
    /// The disk is full.
    #[error("its layers need more than {packed}")]
    Full { packed: ByteSize },
    /// The app has its share of the disk.
    #[error("the images of {app} would exceed their share of {limit}")]
    OverShare { app: String, limit: ByteSize },
    /// The work was interrupted.
    #[error("{0}")]
    Interrupted(String),
}

impl From<rustix::io::Errno> for PullError {
    fn from(error: rustix::io::Errno) -> Self {
        Self::Disk(error.into())
    }
}

impl PullError {
    /// Whether the next attempt can continue with the layers and downloads of this one.
    pub fn is_resumable(&self) -> bool {
        matches!(
            self,
            Self::Fetch(FetchError::Unreachable { .. } | FetchError::Inside { .. }) | Self::Interrupted(_)
        )
    }

    /// Adds the compressed size of the layers, in bytes, if the disk is full.
    pub fn with_download_size(self, packed: u64) -> Self {
        let shift = if packed < 1 << 20 { 10 } else { 20 };
        match self {
            Self::Disk(source) | Self::Fetch(FetchError::Store { source, .. }) if is_full(&source) => {
                Self::Full { packed: ByteSize::from_bytes(packed >> shift << shift) }
            }
            other => other,
        }
    }

    /// Adds the name of the image.
    pub fn about(self, image: &PinnedImage) -> ImageError {
        let kind = match &self {
            // Logins, certificates and rate limits can change while the instance waits.
            Self::Fetch(
                FetchError::Unreachable { .. }
                | FetchError::Inside { .. }
                | FetchError::Untrusted { .. }
                | FetchError::Unauthorized { .. }
                | FetchError::Limited { .. },
            )
            | Self::Interrupted(_) => ImageErrorKind::Unavailable,
            Self::Fetch(FetchError::NotFound { .. }) => ImageErrorKind::NotFound,
            Self::Fetch(FetchError::Invalid { .. } | FetchError::Mismatch { .. }) | Self::Image(_) => {
                ImageErrorKind::Invalid
            }
            Self::Full { .. } | Self::OverShare { .. } => ImageErrorKind::DiskFull,
            Self::Disk(source) | Self::Fetch(FetchError::Store { source, .. }) => {
                if is_full(source) {
                    ImageErrorKind::DiskFull
                } else {
                    ImageErrorKind::Store
                }
            }
        };
        let PinnedImage { reference, digest } = image.clone();
        ImageError { kind, reference, digest, cause: self.to_string() }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub fn ok_if_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
