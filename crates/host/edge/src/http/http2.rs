//! Serves HTTP/2 to clients, with the library that hyper uses for it. hyper's own server sends no interim responses, not
//! even `100 Continue`, and has no timeout for a client that withholds flow-control credit.

use super::{
    body::{Download, Source},
    client_connection::Client,
    drive, handle,
    interim::Interim,
};
use crate::http::head_limits::{HTTP_HEAD_BYTES, HTTP2_FIELDS_OVERHEAD};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::{
    Reason, RecvStream, SendStream,
    server::{self, SendResponse},
};
use holdfast_types::manifest::HttpVersion;
use hyper::{
    HeaderMap, Response, StatusCode,
    body::{Body, Frame},
    header::{CONTENT_LENGTH, DATE, EXPECT, HeaderValue},
};
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

/// Requests in progress on one connection (`http2_max_concurrent_streams`: 128).
const HTTP2_STREAMS: u32 = 128;
/// The flow-control window of an upload: 10 MB/s at a round trip of 100 ms. That of a connection is larger, so that an
/// app which does not read holds up no other.
const UPLOAD_WINDOW: u32 = 1 << 20;

/// Serves a connection until it ends.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(client: &Arc<Client>, io: S) {
    let handshake = Box::pin(
        server::Builder::new()
            .max_concurrent_streams(HTTP2_STREAMS)
            // A page may cancel all its requests at once. Beyond this number the library closes the connection.
            .max_pending_accept_reset_streams(HTTP2_STREAMS as usize)
            .max_header_list_size((HTTP_HEAD_BYTES + HTTP2_FIELDS_OVERHEAD) as u32)
            .initial_window_size(UPLOAD_WINDOW)
            .initial_connection_window_size(8 * UPLOAD_WINDOW)
            .max_send_buffer_size(2 * HTTP_HEAD_BYTES)
            .handshake::<S, Bytes>(io),
    );
    let connection = match timeout(client.shared.config.head_wait, handshake).await {
        Ok(Ok(streams)) => Box::pin(Connection { streams, client: Arc::clone(client) }),
        _ => return,
    };
    drive(client, connection, HttpVersion::Http2, Connection::<S>::shut_down).await;
}

/// Runs a connection, and starts a task for each of its requests.
struct Connection<S> {
    streams: server::Connection<S, Bytes>,
    client: Arc<Client>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    fn shut_down(self: Pin<&mut Self>) {
        self.get_mut().streams.graceful_shutdown();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Connection<S> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { streams, client } = self.get_mut();
        while let Some(Ok((mut request, reply))) = ready!(streams.poll_accept(context)) {
            let interim = Interim::of(&mut request);
            let headers = request.headers();
            let left = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
            let expects_continue = headers
                .get(EXPECT)
                .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
            let waiting = if expects_continue { Some(interim.clone()) } else { None };

            let request = request.map(|stream| Source::Http2(RequestBody { stream, left, waiting }));
            let response = handle(client, request);
            tokio::spawn(respond(response, interim, reply, client.shared.config.send_wait));
        }
        Poll::Ready(())
    }
}

/// The body of a request.
pub struct RequestBody {
    stream: RecvStream,
    /// The bytes still to come, if the client has named a length. The library holds it to that.
    pub left: Option<u64>,
    /// Where `100 Continue` goes, while the client waits for it.
    waiting: Option<Interim>,
}

impl RequestBody {
    /// The next frame. The first call tells a waiting client to begin, as hyper does for HTTP/1.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, h2::Error>> {
        if let Some(interim) = self.waiting.take() {
            interim.push(StatusCode::CONTINUE, HeaderMap::new());
        }
        let Some(data) = ready!(self.stream.poll_data(context)).transpose()? else {
            return self.stream.poll_trailers(context).map_ok(|trailers| trailers.map(Frame::trailers));
        };
        let _reset_meanwhile = self.stream.flow_control().release_capacity(data.len());
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Ok(Some(Frame::data(data))))
    }

    /// Whether all frames were taken.
    pub fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}

/// Sends the response of one stream. `None`: it is not complete, and the stream is reset.
async fn respond(
    mut response: BoxFuture<'static, Response<Download>>,
    interim: Interim,
    mut reply: SendResponse<Bytes>,
    send_wait: Duration,
) -> Option<()> {
    let (stream, body) = poll_fn(|context| {
        let polled = response.as_mut().poll(context);
        if polled.is_pending() && reply.poll_reset(context).is_ready() {
            return Poll::Ready(None);
        }
        for head in interim.take(context) {
            let _optional = reply.send_informational(head);
        }
        polled.map(|response| send_head(&mut reply, response))
    })
    .await?;
    match body {
        Some(body) => send_body(stream, body, send_wait).await,
        None => Some(()),
    }
}

/// Returns the stream, and the body unless it is empty.
fn send_head(
    reply: &mut SendResponse<Bytes>,
    response: Response<Download>,
) -> Option<(SendStream<Bytes>, Option<Download>)> {
    let (mut head, body) = response.into_parts();
    let body = if body.is_end_stream() { None } else { Some(body) };
    head.headers.entry(DATE).or_insert_with(current_date);
    if let Some(body) = &body
        && let Some(length) = body.size_hint().exact()
    {
        head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }

    let stream = reply.send_response(Response::from_parts(head, ()), body.is_none()).ok()?;
    Some((stream, body))
}

fn current_date() -> HeaderValue {
    HeaderValue::from_str(&httpdate::fmt_http_date(SystemTime::now())).expect("a date is valid")
}

/// Sends a response body on an HTTP/2 stream. Returns `None` if the body was not sent completely.
///
/// Gives up if the client grants no flow-control credit for `send_wait`. TCP would not notice such a stalled stream.
async fn send_body(mut stream: SendStream<Bytes>, mut body: Download, send_wait: Duration) -> Option<()> {
    loop {
        // Wait for the next frame, and stop if the client resets the stream in the meantime.
        let frame_unless_reset = poll_fn(|context| match Pin::new(&mut body).poll_frame(context) {
            Poll::Ready(frame) => Poll::Ready(Some(frame)),
            Poll::Pending => stream.poll_reset(context).map(|_| None),
        });
        let next_frame = frame_unless_reset.await?;
        let frame = match next_frame {
            Some(Ok(frame)) => frame,
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return None;
            }
            None => {
                let end_of_stream = true;
                return stream.send_data(Bytes::new(), end_of_stream).ok();
            }
        };

        let data = match frame.into_data() {
            Ok(data) => data,
            Err(other_frame) => {
                let trailers = other_frame.into_trailers().ok()?;
                return stream.send_trailers(trailers).ok();
            }
        };

        // Wait until at least one byte may be sent. We ask for credit only now that we have data, because the streams
        // of a connection share their credit.
        let wanted_credit = if data.is_empty() { 0 } else { 1 };
        stream.reserve_capacity(wanted_credit);
        while !data.is_empty() && stream.capacity() == 0 {
            let credit = timeout(send_wait, poll_fn(|context| stream.poll_capacity(context))).await;
            if !matches!(credit, Ok(Some(Ok(_)))) {
                return None;
            }
        }

        let is_last = body.is_end_stream();
        stream.send_data(data, is_last).ok()?;
        if is_last {
            return Some(());
        }
    }
}
