//! An OCI layout: a directory with `index.json` and `blobs/sha256/…`.
//!
//! The path comes from users who may have no account on this machine, and this program usually runs as root. Instances can
//! create layouts in their own files too. So only regular files inside the layout are read, and with [`Trust::Untrusted`]
//! only layouts in directories that all users of the machine can enter.

#[cfg_attr(target_os = "linux", path = "layout/linux.rs")]
#[cfg_attr(target_os = "macos", path = "layout/macos.rs")]
mod system;

use crate::{FetchError, LayoutName, Trust};
use holdfast_types::{Digest, limits};
use rustix::fs::OFlags;
use std::{
    io::{Error, ErrorKind},
    path::Path,
};
use tokio::{fs::File, io::AsyncReadExt};

/// An OCI layout.
pub(crate) struct Layout {
    name: LayoutName,
    location: String,
    trust: Trust,
}

impl Layout {
    pub(crate) fn new(name: LayoutName, trust: Trust) -> Self {
        let location = format!("the OCI layout {}", name.path.display());
        Self { name, location, trust }
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    pub(crate) fn tag(&self) -> Option<&str> {
        self.name.tag.as_deref()
    }

    /// The bytes of `index.json`.
    pub(crate) async fn index(&self) -> Result<Vec<u8>, FetchError> {
        let file = self.file("index.json", "an index.json").await?;
        self.bounded(file, "index.json").await
    }

    /// The content of a document, not verified.
    pub(crate) async fn document(&self, digest: &Digest) -> Result<Vec<u8>, FetchError> {
        let file = self.blob(digest).await?;
        self.bounded(file, digest.as_str()).await
    }

    /// The file of a blob, not verified.
    pub(crate) async fn blob(&self, digest: &Digest) -> Result<File, FetchError> {
        self.file(&format!("blobs/sha256/{}", digest.hex()), digest.as_str()).await
    }

    async fn file(&self, below: &str, what: &str) -> Result<File, FetchError> {
        let dir = self.name.path.clone();
        let below = below.to_owned();
        let trust = self.trust;
        let opened = tokio::task::spawn_blocking(move || open(&dir, &below, trust)).await;
        let opened = opened.unwrap_or_else(|error| Err(Error::other(error)));
        opened.map(File::from_std).map_err(|error| self.failure(what, &error))
    }

    fn failure(&self, what: &str, error: &Error) -> FetchError {
        match error.kind() {
            // The message must not reveal whether it exists.
            _ if self.trust == Trust::Untrusted && error.kind() == ErrorKind::PermissionDenied => {
                let why = "it does not exist, or its directory is not accessible to all users on the \
                    server, as required for developers; push the image to a registry, open its directories \
                    with chmod o+x, or ask an operator to deploy it";
                FetchError::not_found(&self.location, what, why)
            }
            ErrorKind::NotFound | ErrorKind::NotADirectory => {
                let why = "there is no such file on this machine; with a relative path, as in oci:./image, \
                    holdfast sends the layout to the cluster";
                FetchError::not_found(&self.location, what, why)
            }
            _ => self.unreachable(error),
        }
    }

    pub(crate) fn unreachable(&self, error: &Error) -> FetchError {
        FetchError::unreachable(&self.location, error)
    }

    async fn bounded(&self, file: File, what: &str) -> Result<Vec<u8>, FetchError> {
        let limit = limits::IMAGE_METADATA_BYTES.bytes();
        let mut bytes = Vec::new();
        file.take(limit + 1).read_to_end(&mut bytes).await.map_err(|error| self.unreachable(&error))?;
        if bytes.len() as u64 > limit {
            let why = format!("it has more than {}", limits::IMAGE_METADATA_BYTES);
            return Err(FetchError::invalid(&self.location, what, why));
        }
        Ok(bytes)
    }
}

/// Opens a regular file of a layout.
fn open(layout: &Path, below: &str, trust: Trust) -> Result<std::fs::File, Error> {
    // Opening pipes and devices must not block. They are refused below.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = std::fs::File::from(system::open(layout, below, flags, trust)?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(Error::other(format!("{below} is not a regular file")))
    }
}

fn leads_outside(below: &str) -> Error {
    Error::other(format!("{below} is a link to outside the layout; copy the layout with cp -rL"))
}
