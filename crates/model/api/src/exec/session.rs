//! One end of a session, with flow control as in SSH.
//!
//! An end has at most [`WINDOW`] frames on their way that the other has not taken. So both can always read their sockets:
//! a slow reader (`| less`) slows down the writer, and silence still means that the other end is gone.

use super::{CHUNK_BYTES, Frame};
use bytes::{Bytes, BytesMut};
use futures_util::{
    SinkExt as _, StreamExt as _,
    stream::{SplitSink, SplitStream},
};
use holdfast_types::limits;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_websockets::{Message, WebSocketStream};

/// Frames that an end may send before one is acknowledged.
const WINDOW: usize = 16;

/// Sends frames. They are dropped once the connection has ended.
#[derive(Clone, Debug)]
pub struct Sender {
    frames: mpsc::Sender<Frame>,
    window: Arc<Semaphore>,
    has_left: Arc<AtomicBool>,
}

/// Receives frames. Dropping it closes the connection.
#[derive(Debug)]
pub struct Receiver {
    frames: mpsc::Receiver<Frame>,
    acks: mpsc::Sender<Frame>,
}

/// Runs a socket in a task of its own.
pub fn split<S>(socket: WebSocketStream<S>) -> (Sender, Receiver)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // The queue has room for this end's frames, and for its acknowledgements of the other end's.
    let (outgoing, mut to_send) = mpsc::channel::<Frame>(2 * WINDOW);
    // The last frame of a server may arrive when the window is full.
    let (received, incoming) = mpsc::channel(WINDOW + 1);
    let window = Arc::new(Semaphore::new(WINDOW));
    let has_left = Arc::<AtomicBool>::default();
    let sender =
        Sender { frames: outgoing.clone(), window: Arc::clone(&window), has_left: Arc::clone(&has_left) };

    tokio::spawn(async move {
        let (mut sink, mut stream) = socket.split();
        tokio::select! {
            () = write_frames(&mut sink, &mut to_send) => {}
            () = read_frames(&mut stream, &received, &window, &has_left) => {}
            () = received.closed() => {}
        }
        window.close();
    });
    (sender, Receiver { frames: incoming, acks: outgoing })
}

/// Sends the queued frames, and a ping whenever there was none for a while. Never returns.
async fn write_frames<S>(
    sink: &mut SplitSink<WebSocketStream<S>, Message>,
    to_send: &mut mpsc::Receiver<Frame>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        let frame = match timeout(limits::STREAM_PING.into(), to_send.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => break,
            Err(_) => Frame::Ping,
        };
        if sink.send(frame.encode()).await.is_err() {
            break;
        }
    }

    // The session goes on, so that frames that have already arrived are still read.
    std::future::pending().await
}

/// Passes frames on to `received`, until the other end leaves, falls silent or breaks the protocol.
async fn read_frames<S>(
    stream: &mut SplitStream<WebSocketStream<S>>,
    received: &mpsc::Sender<Frame>,
    window: &Semaphore,
    has_left: &AtomicBool,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // This is longer than the server waits, so that its word that the other end has left comes first.
    let silence_max = Duration::from(limits::STREAM_READ_TIMEOUT) + limits::STREAM_PING.into();

    while let Ok(Some(Ok(message))) = timeout(silence_max, stream.next()).await
        && let Some(frame) = Frame::decode(message)
    {
        match frame {
            Frame::Ping => {}
            Frame::Ack if window.available_permits() < WINDOW => window.add_permits(1),
            // The other end has acknowledged more frames than were sent.
            Frame::Ack => return,
            Frame::Left => {
                has_left.store(true, SeqCst);
                return;
            }
            frame => {
                if received.try_send(frame).is_err() {
                    return;
                }
            }
        }
    }
}

impl Sender {
    /// Sends a frame when the other end has room for it.
    pub async fn send(&self, frame: Frame) {
        if let Ok(permit) = self.window.acquire().await {
            permit.forget();
            let _connection_has_ended = self.frames.send(frame).await;
        }
    }

    /// Sends what a reader has as frames of one stream, up to its end or that of the connection.
    ///
    /// # Errors
    /// Those of the reader.
    pub async fn copy(&self, mut from: impl AsyncRead + Unpin, stream: fn(Bytes) -> Frame) -> io::Result<()> {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            if self.frames.is_closed() || from.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
            self.send(stream(chunk.freeze())).await;
        }
    }

    /// Waits until the connection has ended.
    pub async fn closed(&self) {
        self.frames.closed().await;
    }

    /// Whether it has ended with [`Frame::Left`].
    pub fn has_left(&self) -> bool {
        self.has_left.load(SeqCst)
    }
}

impl Receiver {
    /// The next frame; none if the connection was closed, has been silent, or the other end has broken the protocol.
    pub async fn next(&mut self) -> Option<Frame> {
        let frame = self.frames.recv().await?;
        let _connection_has_ended = self.acks.send(Frame::Ack).await;
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::accept;
    use tokio::io::DuplexStream;
    use tokio_websockets::ClientBuilder;

    const HOUR: Duration = Duration::from_secs(3600);

    fn sockets() -> (WebSocketStream<DuplexStream>, WebSocketStream<DuplexStream>) {
        let (near, far) = tokio::io::duplex(4096);
        (ClientBuilder::new().take_over(near), accept(far))
    }

    #[tokio::test(start_paused = true)]
    async fn paused_reader_stops_the_writer_and_loses_nothing() {
        let (near, far) = sockets();
        let (sender, _receiver) = split(near);
        let (_sender, mut receiver) = split(far);
        let bytes: Vec<u8> = (0..2 * WINDOW * CHUNK_BYTES).map(|index| (index % 251) as u8).collect();
        let mut copy = std::pin::pin!(async {
            sender.copy(&bytes[..], Frame::Data).await.expect("it is in memory");
            sender.send(Frame::Eof).await;
        });
        assert!(timeout(HOUR, &mut copy).await.is_err());
        let mut received = Vec::new();
        let read = async {
            while let Some(Frame::Data(chunk)) = receiver.next().await {
                received.extend_from_slice(&chunk);
            }
        };
        tokio::join!(copy, read);
        assert!(received == bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peer_ends_the_session() {
        let (near, _silent) = sockets();
        let (sender, mut receiver) = split(near);
        timeout(HOUR, sender.closed()).await.expect("closed");
        assert_eq!(receiver.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_ignores_the_window_ends_the_session() {
        let (mut near, far) = sockets();
        let (_sender, _receiver) = split(far);
        let mut sent = 0;
        while near.send(Frame::Data(vec![0; CHUNK_BYTES].into()).encode()).await.is_ok() {
            sent += 1;
            assert!(sent <= WINDOW + 2);
        }
    }
}
