//! The connection of an HTTP/1 probe, adapted to apps that are less exact than `hyper` expects.
//!
//! Some health endpoints are a few lines of shell. They may answer before they are asked, or compare the request
//! letter by letter. So the probe sends the request itself, and `hyper` only reads the answer.
//! Other ports speak no HTTP at all, and their first bytes tell what they do speak.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

/// A probe closes its connection after about this much of an answer. The status has decided long before.
pub(super) const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A stream that discards what is written, reads nothing before that, and records the start of the answer.
pub(super) struct RecordedStream<S> {
    stream: S,
    has_written: bool,
    bytes_read: usize,
    recording: watch::Sender<Vec<u8>>,
    recording_bytes_max: usize,
}

impl<S> RecordedStream<S> {
    pub(super) fn new(stream: S, recording_bytes_max: usize) -> Self {
        let recording = watch::Sender::default();
        Self { stream, has_written: false, bytes_read: 0, recording, recording_bytes_max }
    }

    /// The first bytes that were read. The channel closes when the stream is dropped.
    pub(super) fn recording(&self) -> watch::Receiver<Vec<u8>> {
        self.recording.subscribe()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_written {
            // One task reads and writes, and its first write wakes it again.
            return Poll::Pending;
        }

        if self.bytes_read >= ANSWER_BYTES_MAX {
            return Poll::Ready(Err(io::Error::other("the answer is too long")));
        }

        let start = buffer.filled().len();
        ready!(holdfast_os::poll_read_fairly(&mut self.stream, context, buffer))?;
        self.bytes_read += buffer.filled().len() - start;

        self.recording.send_modify(|recorded| {
            let room = self.recording_bytes_max - recorded.len();
            recorded.extend(buffer.filled()[start..].iter().take(room));
        });
        Poll::Ready(Ok(()))
    }
}

impl<S: Unpin> AsyncWrite for RecordedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.has_written {
            self.has_written = true;
            context.waker().wake_by_ref();
        }

        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
