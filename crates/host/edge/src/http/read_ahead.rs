//! Takes a large response from an HTTP/1 app faster than a slow client takes it from the edge.
//!
//! Otherwise that client occupies a worker, and a server such as gunicorn kills the worker and cuts the response off. The
//! client gets each byte as soon as it can take it. Without room the app waits for the client.

use super::{
    body::{Downloading, HTTP_DISK_WAIT, Polled},
    error_pages::Refusal,
};
use crate::body_buffer::{Buffer, Holders};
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
    /// `None` follows the last frame of a complete response.
    frames: Receiver<Option<Frame<Bytes>>>,
    /// The bytes that the client has still to get, if that is known.
    pub left: Option<u64>,
}

/// Set when the app has sent all: its trailers, if it has any.
type End = Option<Option<Frame<Bytes>>>;

impl ReadAhead {
    /// Starts to read the rest of a response, which may have this length.
    pub fn start(app: Box<Downloading>, length: Option<u64>, holders: Holders) -> Self {
        let (client, frames) = mpsc::channel(1);
        tokio::spawn(pass_on(app, holders, client));
        Self { frames, left: length }
    }

    /// The next frame.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        if self.left == Some(0) {
            return Poll::Ready(None);
        }
        let Some(frame) = ready!(self.frames.poll_recv(context)) else {
            return Poll::Ready(Some(Err(Refusal::BadGateway)));
        };
        self.left = match &frame {
            Some(frame) => self.left.map(|left| left - frame.data_ref().map_or(0, Bytes::len) as u64),
            None => Some(0),
        };
        Poll::Ready(frame.map(Ok))
    }
}

/// Passes a response body from the app to the client, and buffers it while the client is slower than the app.
///
/// Returns `None` if the response is cut off, or if the client has left.
async fn pass_on(
    mut app: Box<Downloading>,
    holders: Holders,
    client: Sender<Option<Frame<Bytes>>>,
) -> Option<()> {
    let room = Arc::clone(&app.exchange.request.client.shared.buffer_space);
    let mut buffer = Buffer::default();
    let mut has_room = true;
    let read_ahead_from = Instant::now() + READ_AHEAD_DELAY;
    // `next_part` sets this when the app has sent everything. It then holds the trailers, if there are any.
    let mut end: End = None;

    while end.is_none() || buffer.size() > 0 {
        // A response of unknown length may never end, so beyond the size limit it is read at the client's pace.
        let is_within_limit = app.exchange.response_bytes <= app.exchange.options.max_body.bytes();
        let may_read_ahead = has_room && is_within_limit && end.is_none();
        let is_buffered = buffer.size() > 0;

        // Until the client can take a frame, the app's bytes go into the buffer.
        let permit = tokio::select! {
            biased;
            permit = client.reserve() => permit.ok()?,
            part = next_part_after(read_ahead_from, &mut app, &mut end), if may_read_ahead => {
                let part = part?;
                let result = timeout(HTTP_DISK_WAIT.into(), buffer.push(&part, &room, holders)).await.ok()?;
                has_room = result.is_ok();
                continue;
            }
        };

        // The client gets the buffered bytes first.
        let part = tokio::select! {
            part = poll_fn(|context| buffer.poll_take(context)), if is_buffered => part.ok()?,
            part = next_part(&mut app, &mut end), if !is_buffered => part?,
            () = client.closed() => return None,
        };
        if !part.is_empty() {
            permit.send(Some(Frame::data(part)));
        }
    }

    if let Some(trailers) = end.flatten() {
        client.send(Some(trailers)).await.ok()?;
    }

    // `None` tells the receiver that the body is complete.
    client.send(None).await.ok()
}

async fn next_part_after(start: Instant, app: &mut Downloading, end: &mut End) -> Option<Bytes> {
    sleep_until(start).await;
    next_part(app, end).await
}

/// The next bytes from the app; at its end there are none. None are lost if this is dropped.
async fn next_part(app: &mut Downloading, end: &mut End) -> Option<Bytes> {
    match poll_fn(|context| app.poll(context)).await {
        Some(Ok(frame)) => match frame.into_data() {
            Ok(part) => return Some(part),
            Err(trailers) => *end = Some(Some(trailers)),
        },
        Some(Err(_)) => return None,
        None => *end = Some(None),
    }
    Some(Bytes::new())
}
