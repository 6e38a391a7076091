//! The Unix socket by which clients authenticate a server on their own machine.
//!
//! A port of a loopback address belongs to the program that takes it first: while a server restarts, another
//! program can listen there, and would be sent tokens. Below [`DIR`] only root can make a file. So a server that
//! runs as root listens at a socket there too, and a client of `http://127.0.0.1:7070` connects to that socket and
//! never to the port. Servers that do not run as root are known by the fingerprint of their certificate.

use std::{
    fs::{self, Metadata},
    io,
    net::SocketAddr,
    ops::Deref,
    os::unix::{
        fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
        net::UnixListener,
    },
    path::{Path, PathBuf},
};

/// The directory that holds the sockets of this machine's servers.
pub const DIR: &str = "/run/holdfast/api";

/// The socket of the server that listens on this loopback address, in the network namespace of this thread: the
/// same address in another one is another server.
pub fn path(address: SocketAddr) -> PathBuf {
    let namespace = fs::metadata("/proc/thread-self/ns/net").map_or(0, |namespace| namespace.ino());
    Path::new(DIR).join(format!("{namespace}-{address}"))
}

/// A socket listener. Dropping it removes the file.
#[derive(Debug)]
pub struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl LocalSocket {
    /// Whether clients still find the socket at its path.
    pub fn is_there(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok()
    }
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // A leftover file is harmless: it refuses connections.
        let _gone_already = fs::remove_file(&self.path);
    }
}

impl Deref for LocalSocket {
    type Target = UnixListener;

    fn deref(&self) -> &UnixListener {
        &self.listener
    }
}

/// Makes the directory of the sockets, if this process can: it must be root.
///
/// # Errors
/// It cannot, or other users than root could change what is there.
pub fn prepare() -> io::Result<()> {
    for dir in [Path::new("/run/holdfast"), Path::new(DIR)] {
        match fs::create_dir(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            // All users can reach the sockets, regardless of the umask.
            _ => fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?,
        }
    }
    check_directories(Path::new(DIR)).map_err(io::Error::other)
}

/// Listens at the socket of this address. The caller has the port, so that a file which is there already was left by
/// a server that is gone.
///
/// # Errors
/// See [`prepare`].
pub fn listen(address: SocketAddr) -> io::Result<LocalSocket> {
    prepare()?;
    let path = path(address);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    // Any user may connect, as to the port; tokens authorize requests.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
    Ok(LocalSocket { listener, path })
}

/// Why a socket may not be that of a server that root has started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UntrustedSocket {
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("{} is not a socket owned by root", .0.display())]
    NotOwnedByRoot(PathBuf),
    #[error("{} is writable by users other than root", .0.display())]
    WritableDirectory(PathBuf),
}

/// Checks that only root can have made a socket.
///
/// # Errors
/// There is none, or another user could have made or replaced it.
pub(crate) fn check(socket: &Path) -> Result<(), UntrustedSocket> {
    let metadata = stat(socket)?;
    if metadata.uid() != 0 || !metadata.file_type().is_socket() {
        return Err(UntrustedSocket::NotOwnedByRoot(socket.to_owned()));
    }
    match socket.parent() {
        Some(dir) => check_directories(dir),
        None => Ok(()),
    }
}

/// The directories protect a socket from being replaced; the socket itself is writable by all users.
fn check_directories(dir: &Path) -> Result<(), UntrustedSocket> {
    for dir in dir.ancestors() {
        let metadata = stat(dir)?;
        if metadata.uid() != 0 || metadata.mode() & 0o022 != 0 {
            return Err(UntrustedSocket::WritableDirectory(dir.to_owned()));
        }
    }
    Ok(())
}

fn stat(path: &Path) -> Result<Metadata, UntrustedSocket> {
    fs::symlink_metadata(path).map_err(|error| UntrustedSocket::Unreadable { path: path.to_owned(), error })
}
