//! Creates sockets in the network namespaces of instances. A socket stays in the namespace in which it was created.

use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use std::{fs::File, io, net::SocketAddr, sync::Arc};
use tokio::net::{TcpSocket, TcpStream};

/// The network namespace of a process. It exists as long as this value.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    file: Arc<File>,
    pid: i32,
}

impl Namespace {
    /// The namespace of a process. The caller ensures that the process id is not reused.
    ///
    /// # Errors
    /// The process has ended.
    pub(super) fn of(pid: i32) -> io::Result<Self> {
        Ok(Self { file: Arc::new(File::open(format!("/proc/{pid}/ns/net"))?), pid })
    }

    /// A process of the host that is in it until the instance ends. Tools name a namespace that way.
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// Creates a TCP socket for connecting to this address.
    fn tcp(&self, to: SocketAddr) -> io::Result<TcpSocket> {
        let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = holdfast_os::in_network_of(&self.file, || {
            Ok(socket_with(family, SocketType::STREAM, flags, None)?)
        })?;
        Ok(TcpSocket::from_std_stream(socket.into()))
    }

    /// Connects from this namespace.
    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let stream = self.tcp(to)?.connect(to).await?;
        // The kernel connects a socket to itself if it happens to choose the port that it connects to.
        if stream.local_addr()? == stream.peer_addr()? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(stream)
    }
}
