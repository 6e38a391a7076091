//! The streams of an attached run, through the socket of its monitor, as for `podman run --interactive`.
//!
//! The monitor owns the pipes or the terminal, so the program outlives the agent. It waits for a slow reader, and drops
//! the output while there is none.

use super::{Execution, ExitCode, Resize, SessionStreams, container::Container};
use async_trait::async_trait;
use bytes::Bytes;
use holdfast_api::exec::Size;
use rustix::fs::{Mode, OFlags};
use socket2::{Domain, SockAddr, Socket, Type};
use std::{
    fs::File,
    io::{
        self,
        ErrorKind::{ConnectionReset, WouldBlock},
    },
    os::fd::{AsRawFd as _, OwnedFd},
    path::Path,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};
use tokio::{
    io::AsyncRead,
    net::{UnixStream, unix::OwnedReadHalf},
    sync::mpsc,
};
use tokio_util::{io::StreamReader, sync::CancellationToken};

/// More than a packet of `conmon`: a byte for the stream, and 8 KiB.
const PACKET_BYTES: usize = 16 << 10;
/// The first byte of a packet with standard error.
const STDERR: u8 = 3;
/// Packets of one stream that wait for the client while the program runs.
const PACKETS_AHEAD: usize = 16;
/// More packets for when it has ended: what its pipe and the socket hold. The monitor stores the exit code after them.
const PACKETS_LEFT: usize = 1024;

/// The program of an attached run.
pub(super) struct Attachment {
    container: Arc<Container>,
    streams: Option<SessionStreams>,
    /// Cancelled when all output is in `streams`.
    drained: CancellationToken,
    is_detached: bool,
}

impl Attachment {
    /// Attaches to the streams of a container whose program has not started yet. `size` is the initial size of the
    /// container's terminal, if it has one.
    ///
    /// # Errors
    /// The container has ended.
    pub(super) fn new(container: Arc<Container>, bundle: &Path, size: Option<Size>) -> io::Result<Self> {
        // The socket is reached through the open directory, because the path of a bundle may be too long for a socket.
        let dir = File::open(bundle)?;
        let socket = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
        socket.set_nonblocking(true)?;
        socket.connect(&SockAddr::unix(format!("/proc/self/fd/{}/attach", dir.as_raw_fd()))?)?;
        let (packets, input) = UnixStream::from_std(OwnedFd::from(socket).into())?.into_split();

        // Hold the container's standard input open until the container ends, because its monitor (conmon) spins on a
        // pipe without a reader. If the container has a terminal, this file is also used to resize it.
        let path = format!("/proc/{}/fd/0", container.process.pid());
        let flags = OFlags::NOCTTY | OFlags::NONBLOCK;
        let stdin = Arc::new(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?);
        let terminal = Arc::downgrade(&stdin);
        let watched_container = Arc::clone(&container);
        tokio::spawn(async move {
            watched_container.process.ended().await;
            drop(stdin);
        });
        let resize = size.map(|first_size| resizer(terminal, first_size));

        // Split the monitor's packets into standard output and standard error. `drained` signals the end of both.
        let (to_output, output) = queue();
        let (to_errors, errors) = queue();
        let drained = CancellationToken::new();
        let source_container = Arc::clone(&container);
        let guard = drained.clone().drop_guard();
        tokio::spawn(async move {
            let _ = split_streams(packets, [to_output, to_errors], &source_container).await;
            drop(guard);
        });

        let streams = SessionStreams { input: Box::new(input), output, errors: Some(errors), resize };
        Ok(Self { container, streams: Some(streams), drained, is_detached: false })
    }
}

/// Gives a terminal its first size, and returns the function that resizes it for as long as it is open.
fn resizer(terminal: Weak<OwnedFd>, first_size: Size) -> Resize {
    let resize: Resize = Box::new(move |size| {
        if let Some(terminal) = terminal.upgrade() {
            super::resize(&terminal, size);
        }
    });
    resize(first_size);
    resize
}

fn queue() -> (mpsc::Sender<Bytes>, Box<dyn AsyncRead + Send + Unpin>) {
    let (sender, mut receiver) = mpsc::channel(PACKETS_AHEAD + PACKETS_LEFT);
    let chunks = futures_util::stream::poll_fn(move |cx| {
        receiver.poll_recv(cx).map(|chunk| chunk.map(io::Result::Ok))
    });
    (sender, Box::new(StreamReader::new(chunks)))
}

/// Passes each packet to the queue of its stream, until the monitor or the session has ended.
async fn split_streams(
    from: OwnedReadHalf,
    queues: [mpsc::Sender<Bytes>; 2],
    container: &Container,
) -> Option<()> {
    let [output, errors] = &queues;
    let mut packet = vec![0; PACKET_BYTES];
    loop {
        // `read` cannot be used here: after a short packet it assumes that no other has arrived.
        from.readable().await.ok()?;
        let length = match from.try_read(&mut packet) {
            // A reset means that the monitor has ended with unread input. Its output is still there.
            Err(error) if matches!(error.kind(), WouldBlock | ConnectionReset) => continue,
            read => read.ok()?,
        };

        let (stream, bytes) = packet[..length].split_first()?;
        let to = if *stream == STDERR { errors } else { output };
        tokio::select! {
            biased;
            _room = to.reserve_many(PACKETS_LEFT) => {}
            () = container.process.ended() => {}
        }
        to.send(Bytes::copy_from_slice(bytes)).await.ok()?;
    }
}

#[async_trait]
impl Execution for Attachment {
    async fn wait(&mut self) -> io::Result<ExitCode> {
        self.drained.cancelled().await;
        self.container.process.ended().await;
        let code =
            self.container.exit_code().await.ok_or_else(|| io::Error::other("its monitor was killed"))?;
        // A stopped program's output is incomplete, however well it has handled the signal.
        let is_cut_short = code.0 == 0 && self.container.is_stopped.load(Relaxed);
        Ok(if is_cut_short { ExitCode(128 + libc::SIGTERM) } else { code })
    }

    fn take_streams(&mut self) -> Option<SessionStreams> {
        self.streams.take()
    }

    fn detach(&mut self) {
        self.is_detached = true;
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        if !self.is_detached {
            self.container.abandon();
        }
    }
}
