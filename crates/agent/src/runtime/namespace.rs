//! Creates sockets in the network namespaces of instances.
//!
//! A socket stays in the namespace in which it was created. So one thread enters the namespaces and creates the sockets, and
//! the connections are used on the event loop like any others.

use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    fs::File,
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, OnceLock},
};
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{mpsc, oneshot},
};

/// Queued requests for sockets in the network namespaces of instances.
const PROBE_SOCKETS: usize = 256;

/// The network namespace of a process. It exists as long as this value.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    file: Arc<File>,
    pid: i32,
}

struct Request {
    namespace: Namespace,
    family: AddressFamily,
    answer: oneshot::Sender<io::Result<OwnedFd>>,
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
    pub(crate) async fn tcp(&self, to: SocketAddr) -> io::Result<TcpSocket> {
        let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let (answer, socket) = oneshot::channel();
        let request = Request { namespace: self.clone(), family, answer };
        let gone = || io::Error::other("the socket thread exited");
        creator()?.send(request).await.map_err(|_| gone())?;
        let socket = socket.await.map_err(|_| gone())??;
        Ok(TcpSocket::from_std_stream(socket.into()))
    }

    /// Connects from this namespace.
    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let stream = self.tcp(to).await?.connect(to).await?;
        // The kernel connects a socket to itself if it happens to choose the port that it connects to.
        if stream.local_addr()? == stream.peer_addr()? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(stream)
    }
}

/// Starts the thread that creates sockets, unless it runs already.
fn creator() -> io::Result<&'static mpsc::Sender<Request>> {
    static CREATOR: OnceLock<mpsc::Sender<Request>> = OnceLock::new();
    if let Some(creator) = CREATOR.get() {
        return Ok(creator);
    }
    let (sender, mut requests) = mpsc::channel::<Request>(PROBE_SOCKETS);
    let home = File::open("/proc/thread-self/ns/net")?;
    let work = move || {
        while let Some(request) = requests.blocking_recv() {
            // This fails if the caller was cancelled.
            let _ = request.answer.send(create(&home, &request.namespace, request.family));
        }
    };
    std::thread::Builder::new().name("sockets".into()).spawn(work)?;
    Ok(CREATOR.get_or_init(|| sender))
}

fn create(home: &File, namespace: &Namespace, family: AddressFamily) -> io::Result<OwnedFd> {
    let enter = |file: &File| move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network));
    enter(&namespace.file)?;
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None);
    // As long as a thread is in the namespace, it exists, and its addresses are in use.
    enter(home)?;
    Ok(socket?)
}
