//! Frames: a length, a request's id, a kind, and bytes.
//!
//! ```text
//!   u32 length │ u64 id │ u8 kind │ length bytes        all numbers little endian
//! ```
//!
//! A message longer than [`PEER_CHUNK_BYTES`] is split into frames; all but the last have [`MORE`] set in their
//! kind. One long message is sent at a time, with short ones between its pieces, so that neither has to wait. The
//! frame has no version: the handshake has one, and errors are plain text, which every version can read.

use super::{PEER_CHUNK_BYTES, PEER_REQUESTS};
use bytes::{Bytes, BytesMut};
use holdfast_types::DurationMs;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::timeout,
};

/// A connection between members on which nothing came or could be sent for this long is lost.
const PEER_IO_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// Bytes of length, id and kind.
const HEADER: usize = 13;
/// Set in the kind of every piece of a message but the last.
const MORE: u8 = 0x80;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The handshake; the first frame on a connection.
    Hello = 1,
    /// The handshake is accepted.
    Welcome = 2,
    /// The connection is closed, with the reason in plain text.
    Parting = 3,
    Request = 4,
    /// A response.
    Answer = 5,
    /// The request was refused, with the reason in plain text.
    Refusal = 6,
    Ping = 7,
    /// The response to a ping.
    Pong = 8,
    /// A join request; the only frame on its connection.
    Join = 9,
    /// The join request was accepted; what the new member needs.
    Admitted = 10,
    /// Whether the join request was accepted is unknown, with the reason in plain text.
    Unclear = 11,
}

impl Kind {
    fn read(code: u8) -> Option<Self> {
        use Kind::*;
        let all = [Hello, Welcome, Parting, Request, Answer, Refusal, Ping, Pong, Join, Admitted, Unclear];
        all.into_iter().find(|kind| *kind as u8 == code)
    }
}

/// One message.
#[derive(Debug)]
pub(super) struct Frame {
    pub id: u64,
    pub kind: Kind,
    pub bytes: Bytes,
    /// Whether the caller still waits.
    pub send_state: Option<Arc<SendState>>,
}

impl Frame {
    pub fn new(id: u64, kind: Kind, bytes: impl Into<Bytes>) -> Self {
        Self { id, kind, bytes: bytes.into(), send_state: None }
    }
}

/// The progress of a request, shared by the caller and the sender.
#[derive(Debug, Default)]
pub struct SendState {
    sent: AtomicBool,
    cancelled: AtomicBool,
}

impl SendState {
    /// Whether any part of it may have been sent.
    pub fn is_sent(&self) -> bool {
        self.sent.load(SeqCst)
    }

    /// The caller is gone: if the request was not sent yet, it need not be.
    pub fn cancel(&self) {
        self.cancelled.store(true, SeqCst);
    }

    /// Marks it as sent. Returns false if it need not be sent.
    fn start_sending(&self) -> bool {
        self.sent.store(true, SeqCst);
        !self.cancelled.load(SeqCst)
    }
}

/// Why nothing more can be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    /// The connection failed or was closed.
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    /// Nothing was received for too long.
    #[error("no data for {}", PEER_IO_TIMEOUT)]
    Timeout,
    /// A frame is too long.
    #[error("frame too large: {length} bytes (maximum {max})")]
    FrameTooLarge { length: usize, max: usize },
    /// A message is too long.
    #[error("message too large (maximum {max} bytes)")]
    MessageTooLarge { max: usize },
    /// The kind is unknown.
    #[error("unknown frame type {0}")]
    Unknown(u8),
    /// Frames of two messages are mixed.
    #[error("frames of two messages are interleaved")]
    Interleaved,
}

/// Assembles messages from frames.
#[derive(Debug)]
pub(super) struct Reader {
    max_bytes: usize,
    unfinished: Option<(u64, Kind, BytesMut)>,
}

impl Reader {
    /// Accepts messages of up to `max_bytes` bytes.
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, unfinished: None }
    }

    /// The next message. If this is cancelled, received data is lost.
    pub async fn read(&mut self, from: &mut (impl AsyncRead + Unpin)) -> Result<Frame, FrameError> {
        loop {
            let mut header = [0; HEADER];
            read_exact(from, &mut header).await?;
            if let Some(frame) = self.read_chunk(header, from).await? {
                return Ok(frame);
            }
        }
    }

    /// Reads the chunk that follows this header. Returns the message if the chunk completes one.
    async fn read_chunk(
        &mut self,
        header: [u8; HEADER],
        from: &mut (impl AsyncRead + Unpin),
    ) -> Result<Option<Frame>, FrameError> {
        let (length, rest) = header.split_first_chunk::<4>().expect("a header is longer");
        let (id, rest) = rest.split_first_chunk::<8>().expect("a header is longer");
        let length = u32::from_le_bytes(*length) as usize;
        let id = u64::from_le_bytes(*id);
        let code = rest[0];

        let max = PEER_CHUNK_BYTES.min(self.max_bytes);
        if length > max {
            return Err(FrameError::FrameTooLarge { length, max });
        }
        let kind = Kind::read(code & !MORE).ok_or(FrameError::Unknown(code))?;

        // A message that fits into one chunk is returned at once.
        let has_more = code & MORE != 0;
        let is_continuation =
            self.unfinished.as_ref().is_some_and(|(unfinished_id, ..)| *unfinished_id == id);
        if !has_more && !is_continuation {
            let mut bytes = BytesMut::zeroed(length);
            read_exact(from, &mut bytes).await?;
            return Ok(Some(Frame::new(id, kind, bytes)));
        }

        // Only one long message is assembled at a time.
        let (unfinished_id, unfinished_kind, received) =
            self.unfinished.get_or_insert_with(|| (id, kind, BytesMut::new()));
        if *unfinished_id != id || *unfinished_kind != kind {
            return Err(FrameError::Interleaved);
        }
        let start = received.len();
        if start + length > self.max_bytes {
            return Err(FrameError::MessageTooLarge { max: self.max_bytes });
        }

        received.resize(start + length, 0);
        read_exact(from, &mut received[start..]).await?;
        if has_more {
            return Ok(None);
        }
        Ok(self.unfinished.take().map(|(id, kind, bytes)| Frame::new(id, kind, bytes)))
    }
}

async fn read_exact(from: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> Result<(), FrameError> {
    let read = timeout(PEER_IO_TIMEOUT.into(), from.read_exact(buffer)).await;
    read.map_err(|_| FrameError::Timeout)?.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            FrameError::Broken(io::Error::new(error.kind(), "closed by the peer"))
        }
        _ => FrameError::Broken(error),
    })?;
    Ok(())
}

/// Queues messages for sending.
#[derive(Clone, Debug)]
pub(super) struct Outbox {
    short: mpsc::Sender<Frame>,
    long: mpsc::Sender<Frame>,
}

/// The receiving end of an [`Outbox`].
#[derive(Debug)]
pub(super) struct Queue {
    short: mpsc::Receiver<Frame>,
    long: mpsc::Receiver<Frame>,
}

/// Queues for at most [`PEER_REQUESTS`] short and as many long messages.
pub(super) fn outbox() -> (Outbox, Queue) {
    let (short_in, short) = mpsc::channel(PEER_REQUESTS);
    let (long_in, long) = mpsc::channel(PEER_REQUESTS);
    (Outbox { short: short_in, long: long_in }, Queue { short, long })
}

impl Outbox {
    fn lane(&self, frame: &Frame) -> &mpsc::Sender<Frame> {
        if frame.bytes.len() > PEER_CHUNK_BYTES { &self.long } else { &self.short }
    }

    /// Queues a message. Returns false if the queue is full or the connection has ended.
    pub fn try_send(&self, frame: Frame) -> bool {
        self.lane(&frame).try_send(frame).is_ok()
    }

    /// Queues a message as soon as there is room.
    pub async fn send(&self, frame: Frame) {
        // After the connection has ended, the message has no receiver.
        let _ended = self.lane(&frame).send(frame).await;
    }
}

/// Writes the queued messages to the connection `to`, until the queue is closed.
///
/// A long message is sent in chunks. Short messages are sent between those chunks, so that they are not delayed.
pub(super) async fn write(mut queue: Queue, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut long_message: Option<Frame> = None;
    let mut scratch = Vec::with_capacity(HEADER);
    loop {
        // Wait for a new message only if no long message is in progress.
        let mut short_message = None;
        if long_message.is_some() {
            short_message = queue.short.try_recv().ok();
        } else {
            tokio::select! {
                biased;
                Some(frame) = queue.short.recv() => short_message = Some(frame),
                Some(frame) = queue.long.recv() => long_message = start_unless_cancelled(frame),
                else => return to.shutdown().await,
            }
        }

        if let Some(frame) = short_message.and_then(start_unless_cancelled) {
            let no_flags = 0;
            write_chunk(&mut to, &mut scratch, &frame, &frame.bytes, no_flags).await?;
        }

        // Send one chunk of a long message.
        if long_message.is_none() {
            long_message = queue.long.try_recv().ok().and_then(start_unless_cancelled);
        }
        if let Some(frame) = &mut long_message {
            let chunk = frame.bytes.split_to(frame.bytes.len().min(PEER_CHUNK_BYTES));
            let is_last_chunk = frame.bytes.is_empty();
            let flags = if is_last_chunk { 0 } else { MORE };
            write_chunk(&mut to, &mut scratch, frame, &chunk, flags).await?;
            if is_last_chunk {
                long_message = None;
            }
        }

        let is_idle = long_message.is_none() && queue.short.is_empty() && queue.long.is_empty();
        if is_idle {
            with_timeout(to.flush()).await?;
        }
    }
}

/// Marks a message as sent, unless its caller is gone.
fn start_unless_cancelled(frame: Frame) -> Option<Frame> {
    match &frame.send_state {
        Some(send_state) if !send_state.start_sending() => None,
        _ => Some(frame),
    }
}

async fn write_chunk(
    to: &mut (impl AsyncWrite + Unpin),
    scratch: &mut Vec<u8>,
    frame: &Frame,
    bytes: &[u8],
    more: u8,
) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).expect("the length of a chunk fits");
    scratch.clear();
    scratch.extend_from_slice(&length.to_le_bytes());
    scratch.extend_from_slice(&frame.id.to_le_bytes());
    scratch.push(frame.kind as u8 | more);
    // One write, so that a short message is one TLS record and one packet.
    scratch.extend_from_slice(bytes);
    with_timeout(to.write_all(scratch)).await
}

/// Writes one message at once; for handshakes.
pub(super) async fn write_one(to: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    write_chunk(to, &mut Vec::new(), frame, &frame.bytes, 0).await?;
    with_timeout(to.flush()).await
}

async fn with_timeout(write: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    match timeout(Duration::from(PEER_IO_TIMEOUT), write).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer is not reading")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::PEER_MESSAGE;
    use tokio::io::duplex;

    fn header(length: u32, id: u64, kind: u8) -> Vec<u8> {
        [&length.to_le_bytes()[..], &id.to_le_bytes(), &[kind]].concat()
    }

    #[tokio::test]
    async fn messages_of_any_length_round_trip() {
        let (near, mut far) = duplex(4096);
        let (outbox, queue) = outbox();
        let chunk = PEER_CHUNK_BYTES;
        let lengths = [0, 1, chunk - 1, chunk, chunk + 1, 2 * chunk, 10 * chunk + 7];
        for (id, length) in (1..).zip(lengths) {
            assert!(outbox.try_send(Frame::new(id, Kind::Request, vec![id as u8; length])));
        }
        drop(outbox);
        let writing = tokio::spawn(write(queue, near));
        let mut reader = Reader::new(PEER_MESSAGE);
        let mut arrived = Vec::new();
        for _ in lengths {
            let frame = reader.read(&mut far).await.expect("a message");
            assert!(frame.bytes.iter().all(|byte| u64::from(*byte) == frame.id));
            arrived.push((frame.id, frame.bytes.len()));
        }
        writing.await.expect("no panic").expect("written");
        assert!(matches!(reader.read(&mut far).await, Err(FrameError::Broken(_))), "closed at the end");
        arrived.sort_unstable();
        assert_eq!(arrived, (1..).zip(lengths).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_short_message_overtakes_a_long_one() {
        // The buffer is smaller than a piece, so the writer blocks until the test reads.
        let (near, mut far) = duplex(1024);
        let (outbox, queue) = outbox();
        assert!(outbox.try_send(Frame::new(1, Kind::Request, vec![1; PEER_MESSAGE])));
        let writing = tokio::spawn(write(queue, near));
        let mut start = [0; HEADER];
        read_exact(&mut far, &mut start).await.expect("it has begun");
        assert!(outbox.try_send(Frame::new(2, Kind::Request, &b"alive"[..])));
        let mut reader = Reader::new(PEER_MESSAGE);
        assert!(reader.read_chunk(start, &mut far).await.expect("a piece").is_none());
        assert_eq!(reader.read(&mut far).await.expect("a message").id, 2);
        let received = reader.unfinished.as_ref().map(|(_, _, bytes)| bytes.len());
        assert!(received.expect("the long one") <= 2 * PEER_CHUNK_BYTES, "of {}", PEER_MESSAGE);
        drop(outbox);
        assert_eq!(reader.read(&mut far).await.expect("a message").bytes.len(), PEER_MESSAGE);
        writing.await.expect("no panic").expect("written");
    }

    #[tokio::test]
    async fn rejects_oversized_length_before_allocating() {
        let mut reader = Reader::new(PEER_MESSAGE);
        for kind in [Kind::Request as u8, Kind::Request as u8 | MORE] {
            let header = header(u32::MAX, 7, kind);
            // No byte of its content ever comes, and none is waited for.
            let read = reader.read(&mut header.as_slice()).await;
            assert!(matches!(read, Err(FrameError::FrameTooLarge { .. })), "{read:?}");
            assert!(reader.unfinished.is_none());
        }
    }

    #[tokio::test]
    async fn fragmented_message_cannot_exceed_limit() {
        let chunk = PEER_CHUNK_BYTES;
        let mut reader = Reader::new(3 * chunk);
        let frame = [header(chunk as u32, 7, Kind::Request as u8 | MORE), vec![0; chunk]].concat();
        let stream = frame.repeat(4);
        let read = reader.read(&mut stream.as_slice()).await;
        assert!(matches!(read, Err(FrameError::MessageTooLarge { .. })), "{read:?}");
        assert_eq!(reader.unfinished.map(|(_, _, bytes)| bytes.len()), Some(3 * chunk));
    }

    #[tokio::test]
    async fn rejects_malformed_frames() {
        let more = Kind::Request as u8 | MORE;
        let mixed = [header(1, 1, more), vec![0], header(1, 2, more), vec![0]].concat();
        let read = Reader::new(100).read(&mut mixed.as_slice()).await;
        assert!(matches!(read, Err(FrameError::Interleaved)), "{read:?}");
        let read = Reader::new(100).read(&mut header(0, 1, 99).as_slice()).await;
        assert!(matches!(read, Err(FrameError::Unknown(99))), "{read:?}");
    }

    #[tokio::test]
    async fn cancelled_message_is_not_sent() {
        let (near, mut far) = duplex(4096);
        let (outbox, queue) = outbox();
        let cancelled = Arc::new(SendState::default());
        cancelled.cancel();
        let frame = Frame { send_state: Some(cancelled), ..Frame::new(1, Kind::Request, &b"late"[..]) };
        assert!(outbox.try_send(frame));
        assert!(outbox.try_send(Frame::new(2, Kind::Request, &b"wanted"[..])));
        drop(outbox);
        tokio::spawn(write(queue, near));
        assert_eq!(Reader::new(100).read(&mut far).await.expect("a message").id, 2);
    }
}
