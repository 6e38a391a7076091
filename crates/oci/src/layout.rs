//! An OCI layout: a directory with `index.json` and `blobs/sha256/…`.
//!
//! The path comes from users who may have no account on this machine, and this program usually runs as root. Instances can
//! create layouts in their own files too. So only regular files inside the layout are read, and with [`Trust::Untrusted`]
//! only layouts in directories that all users of the machine can enter.

use crate::{FetchError, LayoutName, Trust};
use holdfast_types::{Digest, limits};
use rustix::{
    fd::OwnedFd,
    fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat, openat2},
    io::Errno,
};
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

const DIR: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// More than the maximum depth of a path.
const DEPTH: usize = 2048;
/// The mode bit with which all users can enter a directory. The modes of files are not checked, because common tools create
/// some files of a layout only for their owner.
const ENTER: u32 = 0o001;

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
        let (dir, below, trust) = (self.name.path.clone(), below.to_owned(), self.trust);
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
                let why = "there is no such file on this machine; copy the layout to every host that will \
                    run it, or push the image to a registry";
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

/// Opens a regular file of a layout. The path of the layout may contain links, except magic links of `/proc`. Links inside
/// the layout must not lead out of it. An untrusted layout may have none: they could lead into a closed directory below it.
fn open(layout: &Path, below: &str, trust: Trust) -> Result<std::fs::File, Error> {
    let dir = openat2(CWD, layout, DIR, Mode::empty(), ResolveFlags::NO_MAGICLINKS);
    if dir.as_ref().is_err_and(|error| *error == Errno::NOSYS) {
        return Err(Error::other(
            "reading a layout requires the openat2 system call: use Linux 5.6 or newer",
        ));
    }
    if trust == Trust::Untrusted && !dir.as_ref().is_ok_and(is_open_to_all) {
        return Err(ErrorKind::PermissionDenied.into());
    }
    // Opening pipes and devices must not block. They are refused below.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let links = match trust {
        Trust::Trusted => ResolveFlags::NO_MAGICLINKS,
        Trust::Untrusted => ResolveFlags::NO_SYMLINKS,
    };
    let resolve = ResolveFlags::BENEATH | links;
    let file = openat2(dir?, below, flags, Mode::empty(), resolve).map_err(|error| match error {
        Errno::LOOP if trust == Trust::Untrusted => {
            Error::other(format!("{below} is reached by a link; copy the layout with cp -rL"))
        }
        Errno::XDEV | Errno::LOOP => {
            Error::other(format!("{below} is a link to outside the layout; copy the layout with cp -rL"))
        }
        error => error.into(),
    })?;
    let stat = fstat(&file)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(Error::other(format!("{below} is not a regular file")));
    }
    Ok(file.into())
}

/// Whether all users of this machine can enter a directory and its parents.
fn is_open_to_all(dir: &OwnedFd) -> bool {
    let check = || -> Result<bool, Error> {
        let mut at = dir.try_clone()?;
        for _ in 0..DEPTH {
            let (stat, parent) = (fstat(&at)?, openat(&at, "..", DIR, Mode::empty())?);
            if stat.st_mode & ENTER == 0 {
                return Ok(false);
            }
            let next = fstat(&parent)?;
            if (stat.st_dev, stat.st_ino) == (next.st_dev, next.st_ino) {
                return Ok(true);
            }
            at = parent;
        }
        Ok(false)
    };
    check().unwrap_or(false)
}
