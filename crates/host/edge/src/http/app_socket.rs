//! An HTTP/1 connection to an app, which may answer before it has read the body, and close (RFC 9112, 9.5).
//!
//! Its answer can still be read then, but hyper gives up at the first write that fails. So such writes count as done,
//! and the failure shows when nothing is left to read.

use super::socket::Socket;
use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The edge's end of the connection.
pub struct AppSocket {
    socket: Socket,
    /// A write was told of a reset. The kernel tells it once, so reading would end as if the app had closed in order.
    is_reset: bool,
    is_read_to_end: bool,
}

impl AppSocket {
    /// For a new connection.
    pub const fn new(socket: Socket) -> Self {
        Self { socket, is_reset: false, is_read_to_end: false }
    }
}

impl AsyncRead for AppSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.socket).poll_read(context, buffer));
        self.is_read_to_end = buffer.filled().len() == before;
        Poll::Ready(if self.is_read_to_end && self.is_reset {
            Err(ErrorKind::ConnectionReset.into())
        } else {
            read
        })
    }
}

impl AsyncWrite for AppSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices));
        Poll::Ready(match written.as_ref().map_err(io::Error::kind) {
            Err(kind @ (ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)) if !self.is_read_to_end => {
                self.is_reset |= kind == ErrorKind::ConnectionReset;
                Ok(slices.iter().map(|slice| slice.len()).sum())
            }
            _ => written,
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
