//! Copies bytes between a client and a backend until both have closed the connection.
//!
//! Each direction ends separately (half-close): the end of one side is forwarded after all its data, and the other
//! direction continues. Bytes are copied through one buffer per thread. Only data that the receiver does not accept
//! immediately is kept per connection, and nothing more is read until it is sent. So an idle connection has no buffer,
//! and a slow reader slows its writer.
//!
//! If the backend ends the connection:
//! - it closes: the client gets all data, then the end, and may continue to send;
//! - it refuses further data of the client: that is read and dropped for up to `EDGE_HALF_CLOSE_TIMEOUT`,
//!   because a reset could destroy the backend's response on its way to the client;
//! - it resets: the client gets a reset too, so that a truncated response never looks complete.

use crate::backend_connect::{KEEPALIVE_IDLE, set_keepalive};
use futures_util::FutureExt;
use holdfast_os::ConnectionUsage;
use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    net::Shutdown,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, Interest, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

/// Several segments per system call, but small enough for the processor's cache.
const BUFFER: usize = 256 << 10;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER].into_boxed_slice());
}

/// One end of a connection through the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that connected to the edge.
    Client,
    /// The side that the edge connected to.
    Backend,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Client => Self::Backend,
            Self::Backend => Self::Client,
        }
    }
}

/// Copies bytes in both directions until the connection ends, and returns the side that ended it first.
///
/// The backend gets `first_bytes` before the client's data. `on_first_data` is called with the side that sends first.
pub async fn relay(
    client: &mut TcpStream,
    backend: &mut TcpStream,
    first_bytes: Vec<u8>,
    half_closed_wait: Duration,
    usage: &ConnectionUsage,
    on_first_data: impl FnOnce(Side),
) -> Side {
    let first_bytes_length = first_bytes.len() as u64;
    let mut relay = Relay {
        up: Direction::new(Side::Client, first_bytes),
        down: Direction::new(Side::Backend, Vec::new()),
        first_to_end: None,
        half_closed: None,
        half_closed_wait,
    };
    // Enabling TCP keepalive takes four system calls, and most connections end before they need it. So it is delayed.
    let mut keepalive_timer = pin!(Some(sleep(KEEPALIVE_IDLE)));
    let mut on_first_data = Some(on_first_data);

    poll_fn(|context| {
        let polled = relay.poll(context, client, backend);

        // `first_bytes` do not count as data from the client: they are only the PROXY header and the ClientHello.
        let has_client_sent_data = relay.up.total_sent > first_bytes_length;
        if has_client_sent_data && !usage.has_spoken() {
            usage.begin_request();
        }
        if let Some(side) = relay.first_speaker()
            && let Some(callback) = on_first_data.take()
        {
            callback(side);
        }

        if polled.is_pending()
            && let Some(timer) = keepalive_timer.as_mut().as_pin_mut()
            && timer.poll(context).is_ready()
        {
            keepalive_timer.set(None);
            set_keepalive(backend);
        }
        polled
    })
    .await;

    relay.first_to_end.unwrap_or(Side::Client)
}

struct Relay {
    up: Direction,
    down: Direction,
    /// The side that ended the connection first.
    first_to_end: Option<Side>,
    /// The timeout of the client after the backend has ended, and the bytes carried when it was set.
    half_closed: Option<(Pin<Box<Sleep>>, u64)>,
    half_closed_wait: Duration,
}

struct Direction {
    source: Side,
    stage: Stage,
    /// Data that was read. The part from `sent` on is not sent yet.
    pending: Vec<u8>,
    sent: usize,
    /// The number of bytes sent.
    total_sent: u64,
    /// The source if it has closed, or the other side if it accepts no more data.
    ended_by: Option<Side>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The source may send more.
    Flowing,
    /// The source has closed. Pending data is sent, then the end.
    Ending,
    /// The other side accepts no more. Data of the source is dropped until it closes.
    Dropping,
    /// Nothing more will come.
    Done,
}

/// The source was reset, which ends both directions.
struct Broken;

impl Relay {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        client: &mut TcpStream,
        backend: &mut TcpStream,
    ) -> Poll<()> {
        let down = self.down.poll(context, backend, client, self.up.stage);
        self.first_to_end = self.first_to_end.or(self.down.ended_by);
        let up = self.up.poll(context, client, backend, self.down.stage);
        self.first_to_end = self.first_to_end.or(self.up.ended_by);
        match (down, up) {
            (Poll::Ready(Err(Broken)), _) => {
                reset(client);
                Poll::Ready(())
            }
            (_, Poll::Ready(Err(Broken))) => {
                reset(backend);
                Poll::Ready(())
            }
            (Poll::Ready(Ok(())), Poll::Ready(Ok(()))) => Poll::Ready(()),
            (Poll::Ready(Ok(())), Poll::Pending) => self.poll_half_closed(context),
            _ => Poll::Pending,
        }
    }

    /// The side whose data was carried first. If both have sent, it is the backend: its data was read before it got the
    /// client's.
    fn first_speaker(&self) -> Option<Side> {
        if self.down.total_sent > 0 {
            Some(Side::Backend)
        } else if self.up.total_sent > 0 {
            Some(Side::Client)
        } else {
            None
        }
    }

    /// Ends the connection if the client is idle for too long after the backend has closed.
    fn poll_half_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let wait = self.half_closed_wait;
        let carried = self.up.total_sent;
        let (timer, before) = self.half_closed.get_or_insert_with(|| (Box::pin(sleep(wait)), carried));
        while timer.as_mut().poll(context).is_ready() {
            if *before == carried {
                return Poll::Ready(());
            }
            *before = carried;
            timer.as_mut().reset(Instant::now() + wait);
        }
        Poll::Pending
    }
}

impl Direction {
    fn new(source: Side, pending: Vec<u8>) -> Self {
        Self { source, stage: Stage::Flowing, pending, sent: 0, total_sent: 0, ended_by: None }
    }

    /// Copies as much as possible now. Ready when this direction has ended. `other` is the stage of the opposite one.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut TcpStream,
        to: &TcpStream,
        other: Stage,
    ) -> Poll<Result<(), Broken>> {
        loop {
            if self.stage == Stage::Done {
                return Poll::Ready(Ok(()));
            }
            if self.sent < self.pending.len() {
                ready!(self.poll_send(context, to));
                continue;
            }
            if self.stage == Stage::Ending {
                // After the last direction both sockets are closed.
                if other != Stage::Done {
                    // This fails if the other side has already gone. The other direction handles that.
                    let _ = socket2::SockRef::from(to).shutdown(Shutdown::Write);
                }
                self.stage = Stage::Done;
                continue;
            }
            if let Err(Broken) = ready!(self.poll_receive(context, from, to)) {
                return Poll::Ready(Err(Broken));
            }
        }
    }

    /// Sends pending data, as much as the other side accepts now.
    fn poll_send(&mut self, context: &mut Context<'_>, to: &TcpStream) -> Poll<()> {
        if ready!(to.poll_write_ready(context)).is_err() {
            self.discard_remaining();
            return Poll::Ready(());
        }
        match to.try_write(&self.pending[self.sent..]) {
            Ok(count) => {
                self.sent += count;
                self.total_sent += count as u64;
                if self.sent == self.pending.len() {
                    self.pending = Vec::new();
                    self.sent = 0;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => self.discard_remaining(),
        }
        Poll::Ready(())
    }

    /// Reads once from `from`, and sends as much as `to` accepts at once. The rest is kept as pending data.
    ///
    /// Must be called only while no data is pending.
    fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        from: &mut TcpStream,
        to: &TcpStream,
    ) -> Poll<Result<(), Broken>> {
        SCRATCH.with_borrow_mut(|scratch| {
            // After a short read, `poll_read` assumes that the socket is drained. That saves a system call compared
            // with `try_read`.
            let mut buffer = ReadBuf::new(scratch);
            if ready!(Pin::new(&mut *from).poll_read(context, &mut buffer)).is_err() {
                return Poll::Ready(self.mark_broken());
            }
            let data = buffer.filled();

            let is_source_closed = data.is_empty();

            // In this stage the destination accepts no more data, so the source's data is discarded until it closes.
            if self.stage == Stage::Dropping {
                if is_source_closed {
                    self.stage = Stage::Done;
                }
                return Poll::Ready(Ok(()));
            }
            if is_source_closed {
                self.stage = Stage::Ending;
                self.ended_by.get_or_insert(self.source);
                return Poll::Ready(Ok(()));
            }

            // If this is the source's last data, `MSG_MORE` holds it back so that our FIN can share its packet.
            let more = if has_closed(from) { libc::MSG_MORE } else { 0 };
            let flags = libc::MSG_NOSIGNAL | more;
            match to.try_io(Interest::WRITABLE, || socket2::SockRef::from(to).send_with_flags(data, flags)) {
                Ok(count) => {
                    self.total_sent += count as u64;
                    self.pending.extend_from_slice(&data[count..]);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.pending.extend_from_slice(data);
                }
                Err(_) => self.discard_remaining(),
            }
            Poll::Ready(Ok(()))
        })
    }

    fn mark_broken(&mut self) -> Result<(), Broken> {
        self.ended_by.get_or_insert(self.source);
        Err(Broken)
    }

    /// Handles that the other side accepts no more data. If it is the backend, data of the client is dropped from now
    /// on, so that the backend's response still arrives. If it is the client, the direction ends.
    fn discard_remaining(&mut self) {
        self.ended_by.get_or_insert(self.source.other());
        self.pending = Vec::new();
        self.sent = 0;
        self.stage = match (self.source, self.stage) {
            (Side::Client, Stage::Flowing | Stage::Dropping) => Stage::Dropping,
            _ => Stage::Done,
        };
    }
}

/// Whether the peer is known to have closed its side without a reset. Makes no system call.
fn has_closed(stream: &TcpStream) -> bool {
    let ready = stream.ready(Interest::READABLE | Interest::WRITABLE).now_or_never();
    matches!(ready, Some(Ok(ready)) if ready.is_read_closed() && !ready.is_write_closed())
}

/// Makes the socket send a reset when it is closed.
pub fn reset(stream: &TcpStream) {
    // This fails only if the peer has already gone.
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
