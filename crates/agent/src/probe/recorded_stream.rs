//! The connection of an HTTP/1 probe, adapted to apps that are less exact than `hyper` expects.
//!
//! Some health endpoints are a few lines of shell. They may answer before they are asked, or compare the names of
//! headers letter by letter. Other ports speak no HTTP at all, and their first bytes tell what they do speak.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

/// A stream that reads nothing before the request is written, and records the start of the answer.
pub(super) struct RecordedStream<S> {
    stream: S,
    /// The names of the request's headers, spelled as they are to be sent.
    header_names: Vec<String>,
    has_written: bool,
    recording: watch::Sender<Vec<u8>>,
    recording_bytes_max: usize,
}

impl<S> RecordedStream<S> {
    pub(super) fn new(stream: S, header_names: Vec<String>, recording_bytes_max: usize) -> Self {
        let recording = watch::Sender::default();
        Self { stream, header_names, has_written: false, recording, recording_bytes_max }
    }

    /// The first bytes that were read. The channel closes when the stream is dropped.
    pub(super) fn recording(&self) -> watch::Receiver<Vec<u8>> {
        self.recording.subscribe()
    }

    /// Restores the names of headers, which `hyper` writes in lower case. The length stays the same.
    fn respelled(&self, head: &[u8]) -> Vec<u8> {
        let mut head = head.to_vec();
        for line in head.split_mut(|byte| *byte == b'\n').skip(1) {
            let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
            for name in &self.header_names {
                if line[..colon].eq_ignore_ascii_case(name.as_bytes()) {
                    line[..colon].copy_from_slice(name.as_bytes());
                }
            }
        }
        head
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

        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;

        self.recording.send_modify(|recorded| {
            let room = self.recording_bytes_max - recorded.len();
            recorded.extend(buffer.filled()[start..].iter().take(room));
        });
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.has_written {
            self.has_written = true;
            context.waker().wake_by_ref();
        }

        let bytes = self.respelled(bytes);
        Pin::new(&mut self.stream).poll_write(context, &bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
