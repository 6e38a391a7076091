//! What can go wrong in a pool. Each text is whole: it needs no chain of sources.

use holdfast_types::ByteSize;
use std::{fmt, io, path::Path};

/// Why an operation on a pool failed. Nothing was lost by it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host lacks a program, a privilege or kernel support.
    #[error("this host cannot hold volumes: {0}")]
    Unsupported(String),
    /// The operation does not fit on the host's disk.
    #[error(
        "not enough space on this host: needs {}, has {}; free disk space, or delete snapshots or volumes",
        mib(needed.bytes().div_ceil(1 << 20)), mib(available.bytes() >> 20)
    )]
    NoRoom {
        /// What it would reserve.
        needed: ByteSize,
        /// What can be reserved.
        available: ByteSize,
    },
    /// This volume or snapshot is not in the pool.
    #[error("{0} is not in this host's pool")]
    NotFound(String),
    /// This volume or snapshot is in the pool already.
    #[error("{0} exists already")]
    Exists(String),
    /// The file system of an image is damaged, as this text says. The image was not changed.
    #[error("the file system is damaged: {0}")]
    Damaged(String),
    /// The image has the mark of guests.
    #[error("a microVM has written it, so the host does not mount it")]
    WrittenByGuest,
    /// This is still mounted or open somewhere.
    #[error("{0} is still in use: a process or another mount namespace holds it")]
    InUse(String),
    /// The kernel does not let this process grow a mounted file system.
    #[error("this host cannot grow a volume that is in use; it grows when its instance restarts")]
    NeedsUnmount,
    /// The requested size is below the present one.
    #[error("a volume cannot shrink: its size is {size}")]
    Shrink {
        /// The present size.
        size: ByteSize,
    },
    /// A program failed or timed out.
    #[error("{program} failed: {output}")]
    Program {
        program: &'static str,
        /// How it ended, and the start of its output.
        output: String,
    },
    /// A system call failed.
    #[error("cannot {action}: {error}")]
    Io {
        /// What was attempted, with the path.
        action: String,
        /// The answer of the kernel.
        error: io::Error,
    },
}

/// Why a mounted volume must not be used any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The volume's own file system has met errors. They are recorded in the image.
    FileSystem(String),
    /// The pool takes no writes. The volume itself may be sound after a reboot.
    Pool(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::FileSystem(text) | Self::Pool(text)) = self;
        f.write_str(text)
    }
}

fn mib(count: u64) -> ByteSize {
    ByteSize::from_mib(count)
}

/// Names what a failed system call was for.
pub(crate) trait Context<T> {
    fn context(self, verb: &str, path: &Path) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, verb: &str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::Io { action: format!("{verb} {}", path.display()), error: error.into() })
    }
}

/// Turns a missing file into `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
