//! Takes a large response from an HTTP/1 app faster than a slow client takes it from the edge.
//!
//! Otherwise that client occupies a worker, and a server such as gunicorn kills the worker and cuts the response off. The
//! client gets each byte as soon as it can take it. Without room the app waits for the client.

use super::{
    body::{Downloading, HTTP_DISK_WAIT, Polled},
    buffer::{Buffer, Holders},
    error_pages::Refusal,
};
use bytes::Bytes;
use hyper::body::Frame;
use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    sync::mpsc::{self, Receiver, Sender},
    time::{Instant, sleep_until, timeout},
};

/// A shorter response fits into the buffers of the sockets.
pub const READ_AHEAD_MIN_BYTES: u64 = 512 << 10;
/// A response that its client takes within this time does not touch the disk.
const READ_AHEAD_DELAY: Duration = Duration::from_millis(500);

/// The client's end of such a response. Dropping it ends the response.
pub struct ReadAhead {
    parts: Receiver<Bytes>,
    /// The bytes that the client has still to get.
    pub left: u64,
}

impl ReadAhead {
    /// Starts to read a response of this length.
    pub fn start(app: Box<Downloading>, length: u64, holders: Holders) -> Self {
        let (client, parts) = mpsc::channel(1);
        tokio::spawn(pass_on(app, length, holders, client));
        Self { parts, left: length }
    }

    /// The next frame.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let part = ready!(self.parts.poll_recv(context));
        self.left -= part.as_ref().map_or(0, Bytes::len) as u64;
        Poll::Ready(Some(part.map(Frame::data).ok_or(Refusal::BadGateway)))
    }
}

/// `None`: the response is cut off, or the client has left.
async fn pass_on(
    mut app: Box<Downloading>,
    mut unread: u64,
    holders: Holders,
    client: Sender<Bytes>,
) -> Option<()> {
    let room = Arc::clone(&app.exchange.request.client.shared.bodies);
    let (mut buffer, mut has_room, begin) = (Buffer::default(), true, Instant::now() + READ_AHEAD_DELAY);
    while unread > 0 || buffer.size() > 0 {
        let (may_read_ahead, is_buffered) = (has_room && unread > 0, buffer.size() > 0);
        let permit = tokio::select! {
            biased;
            permit = client.reserve() => permit.ok()?,
            part = next_from(begin, &mut app, &mut unread), if may_read_ahead => {
                let part = part?;
                has_room = timeout(HTTP_DISK_WAIT.into(), buffer.push(&part, &room, holders)).await.ok()?.is_ok();
                continue;
            }
        };
        let part = tokio::select! {
            part = poll_fn(|context| buffer.poll_take(context)), if is_buffered => part.ok(),
            part = next(&mut app, &mut unread), if !is_buffered => part,
            () = client.closed() => None,
        };
        permit.send(part?);
    }
    Some(())
}

async fn next_from(begin: Instant, app: &mut Downloading, unread: &mut u64) -> Option<Bytes> {
    sleep_until(begin).await;
    next(app, unread).await
}

/// The next bytes from the app. None are lost if this is dropped.
async fn next(app: &mut Downloading, unread: &mut u64) -> Option<Bytes> {
    let part = poll_fn(|context| app.poll(context)).await?.ok()?.into_data().ok()?;
    *unread -= part.len() as u64;
    Some(part)
}
