//! Bodies on their way through the edge: collected, or passed on frame by frame, with the limits of their route.

use super::{
    backend_pool::Borrowed,
    client_connection::Client,
    compress::Compressing,
    error_pages::Refusal,
    exchange::Exchange,
    headers, http2, proxy,
    read_ahead::{READ_AHEAD_MIN_BYTES, ReadAhead},
};
use crate::{
    body_buffer::{Buffer, Holders},
    target_ejection::Lost,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_types::{DurationMs, manifest::HttpVersion};
use hyper::{
    Request, Version,
    body::{Body, Frame, Incoming, SizeHint},
    header::{CONTENT_LENGTH, EXPECT, TRAILER},
    http::request::Parts,
};
use parking_lot::Mutex;
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep_until, timeout, timeout_at};

/// How long an edge reads and discards the rest of a request that is already answered (`lingering_time`: 30 s).
const HTTP_LINGER: DurationMs = DurationMs::from_secs(30);
/// How long the client may pause meanwhile (`lingering_timeout`: 5 s).
const HTTP_LINGER_IDLE_TIMEOUT: DurationMs = DurationMs::from_secs(2);
/// The time that each byte of a body that is collected earns its client, up to `client_timeout`: 250 bytes a second
/// (Kestrel's `MinRequestBodyDataRate`: 240). Without it a byte a minute would keep a request and its room for ever.
const HTTP_TIME_PER_BYTE: Duration = Duration::from_millis(4);
/// How long one write of a body to the disk may take.
pub const HTTP_DISK_WAIT: DurationMs = DurationMs::from_secs(30);

/// The next frame of a body.
pub type Polled = Poll<Option<Result<Frame<Bytes>, Refusal>>>;

/// The body of a request as it comes from the client.
pub enum Source {
    Http1(Incoming),
    Http2(http2::RequestBody),
}

impl Source {
    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        let incomplete = Refusal::Malformed("The request body is incomplete.");
        match self {
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(|_| incomplete),
            Self::Http2(body) => body.poll_frame(context).map_err(|_| incomplete).map(Result::transpose),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
        }
    }

    /// Whether the client has named the length of the body.
    fn has_known_length(&self) -> bool {
        self.remaining_bytes().is_some()
    }

    /// The bytes still to come, if the client has named a length.
    fn remaining_bytes(&self) -> Option<u64> {
        match self {
            Self::Http1(body) => body.size_hint().exact(),
            Self::Http2(body) => body.left,
        }
    }
}

/// How far the body of a request has come.
#[derive(Debug)]
pub struct Progress {
    /// When its last part came, or when the edge began to wait for the next one.
    pub since: Instant,
    /// Whether the edge waits for the client. If not, it waits for the app.
    pub waits_for_client: bool,
    /// Why it was not passed on completely.
    pub failure: Option<Refusal>,
    /// The task that sends it, while that waits for the client.
    sender: Option<Waker>,
    /// What was collected. It is here so that it ends with the exchange, also if the app never reads it.
    buffer: Buffer,
}

/// The body of a request as its exchange sees it. Dropping this ends the body: it is sent by the task of the connection
/// to the instance, where no limit would reach it.
pub struct UploadHandle(pub Arc<Mutex<Progress>>);

impl Drop for UploadHandle {
    fn drop(&mut self) {
        let mut progress = self.0.lock();
        progress.failure.get_or_insert(Refusal::SlowClient);
        progress.buffer = Buffer::default();
        if let Some(sender) = progress.sender.take() {
            sender.wake();
        }
    }
}

/// The body of a request.
#[derive(Default)]
pub struct Upload(Option<Box<Uploading>>);

struct Uploading {
    body: Source,
    client: Arc<Client>,
    /// The bytes in the buffer, which are sent first.
    buffered: u64,
    /// Whether all of it has come.
    is_received: bool,
    /// Whether the client is sending it: it has not ended, and the client does not wait for `100 Continue`.
    is_coming: bool,
    /// The bytes that its route still allows.
    room: u64,
    progress: Arc<Mutex<Progress>>,
}

impl Upload {
    /// A body of at most `limit` bytes.
    pub fn new(body: Source, head: &Parts, client: &Arc<Client>, limit: u64) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }

        let progress = Progress {
            since: Instant::now(),
            waits_for_client: false,
            failure: None,
            sender: None,
            buffer: Buffer::default(),
        };
        let is_coming = head.version == Version::HTTP_2 || !head.headers.contains_key(EXPECT);
        Self(Some(Box::new(Uploading {
            body,
            client: Arc::clone(client),
            buffered: 0,
            is_received: false,
            is_coming,
            room: limit,
            progress: Arc::new(Mutex::new(progress)),
        })))
    }

    /// The body's handle; `None` if the body is empty.
    pub fn handle(&self) -> Option<UploadHandle> {
        self.0.as_ref().map(|upload| UploadHandle(Arc::clone(&upload.progress)))
    }
}

/// Receives the body of a request before an instance sees any of it, if its route does so, and gives it a length.
///
/// # Errors
/// The body is incomplete, too slow or too large, or it has no length and there is no room for it.
pub async fn buffer_request(request: &mut Request<Upload>, exchange: &Exchange) -> Result<(), Refusal> {
    let Some(holders) = exchange.buffer_holders else { return Ok(()) };
    let Some(upload) = &mut request.body_mut().0 else { return Ok(()) };
    // Boxed, so that requests without a body do not have its size.
    Box::pin(upload.fill_buffer(exchange, holders)).await?;
    let length = request.body().size_hint().lower();
    request.headers_mut().insert(CONTENT_LENGTH, length.into());
    // Only chunks can have trailers (RFC 9112, 7.1.2).
    request.headers_mut().remove(TRAILER);
    Ok(())
}

/// Whether a response that has no more frames is complete. hyper reports an HTTP/2 stream that was reset without an error
/// code like one that has ended.
fn is_complete(body: &Incoming, version: Version) -> bool {
    version != Version::HTTP_2 || body.is_end_stream()
}

impl Drop for Upload {
    /// Discards the rest of a body that was refused, or answered early. Closing instead would reset the connection or
    /// stream, and many clients then report that and not the response (RFC 9112, 9.6).
    fn drop(&mut self) {
        let Some(mut upload) = self.0.take() else { return };
        if !upload.is_coming || upload.body.is_end_stream() {
            return;
        }

        // There is no runtime while the process ends.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let request = upload.client.begin_request();
        runtime.spawn(timeout(HTTP_LINGER.into(), async move {
            let _request = request;
            let body = &mut upload.body;
            let pause = HTTP_LINGER_IDLE_TIMEOUT.into();
            while let Ok(Some(Ok(_))) = timeout(pause, poll_fn(|context| body.poll(context))).await {}
        }));
    }
}

impl Uploading {
    /// The next frame from the client.
    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        self.is_coming = true;
        let frame = ready!(self.body.poll(context));
        self.is_coming = matches!(frame, Some(Ok(_)));
        self.is_received = frame.is_none();
        Poll::Ready(frame.map(|frame| {
            let mut frame = frame?;
            if let Some(trailers) = frame.trailers_mut() {
                headers::clean_trailers(trailers);
            }
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            self.room = self.room.checked_sub(bytes).ok_or(Refusal::TooLarge)?;
            Ok(frame)
        }))
    }

    /// The next frame from the buffer.
    fn poll_buffer(&mut self, context: &mut Context<'_>) -> Polled {
        let taken = ready!(self.progress.lock().buffer.poll_take(context));
        self.buffered -= taken.as_ref().map_or(0, Bytes::len) as u64;
        Poll::Ready(Some(taken.map(Frame::data).map_err(|error| {
            tracing::error!(%error, "a buffered request body cannot be read");
            Refusal::BadGateway
        })))
    }

    /// Reads the whole request body into a buffer.
    ///
    /// If the buffer runs out of space, the rest of a body of known length is streamed. A body of unknown length is
    /// refused instead, because many apps would treat it as empty.
    async fn fill_buffer(&mut self, exchange: &Exchange, holders: Holders) -> Result<(), Refusal> {
        let room = &exchange.request.client.shared.buffer_space;
        let client_timeout = Duration::from(exchange.options.client_timeout);
        let mut buffer = Buffer::default();
        let mut deadline = Instant::now() + client_timeout;

        loop {
            let Ok(next) = timeout_at(deadline, poll_fn(|context| self.poll(context))).await else {
                return Err(Refusal::SlowClient);
            };
            let Some(frame) = next else { break };
            // A frame without data holds trailers, which are not buffered.
            let Ok(data) = frame?.into_data() else { continue };

            match timeout(HTTP_DISK_WAIT.into(), buffer.push(&data, room, holders)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) if self.body.has_known_length() => {
                    exchange.report(&format_args!("no room to buffer the body, so it is streamed: {error}"));
                    break;
                }
                Ok(Err(error)) => {
                    exchange.report(&format_args!("no room to buffer a body without a length: {error}"));
                    return Err(Refusal::NoRoom);
                }
                Err(_) => {
                    exchange.report(&"the disk does not answer");
                    return Err(Refusal::NoRoom);
                }
            }

            // Each byte earns the client more time, up to one full timeout from now.
            let earned = HTTP_TIME_PER_BYTE * data.len() as u32;
            deadline = (deadline + earned).min(Instant::now() + client_timeout);
        }

        self.buffered = buffer.size();
        self.progress.lock().buffer = buffer;
        Ok(())
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(upload) = &mut self.0 else { return Poll::Ready(None) };
        let is_buffered = upload.buffered > 0;
        let polled = if is_buffered { upload.poll_buffer(context) } else { upload.poll(context) };

        let mut progress = upload.progress.lock();
        if let Some(failure) = progress.failure {
            return Poll::Ready(Some(Err(failure)));
        }

        // The exchange reads this progress to decide whose timeout applies.
        progress.sender = if polled.is_pending() { Some(context.waker().clone()) } else { None };
        if polled.is_ready() || !progress.waits_for_client {
            progress.since = Instant::now();
        }
        progress.waits_for_client = polled.is_pending() && !is_buffered;
        if let Poll::Ready(Some(Err(failure))) = polled {
            progress.failure = Some(failure);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        let Some(upload) = &self.0 else { return true };
        upload.buffered == 0 && (upload.is_received || upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let Some(upload) = &self.0 else { return SizeHint::with_exact(0) };
        let left = if upload.is_received { Some(0) } else { upload.body.remaining_bytes() };
        match left {
            Some(left) => SizeHint::with_exact(upload.buffered + left),
            None => SizeHint::default(),
        }
    }
}

/// The body of a response.
pub enum Download {
    /// A text of the edge.
    Page(Option<Bytes>),
    /// The response of an instance.
    Stream(Box<Downloading>),
    /// The same, if it is large and its route buffers bodies.
    Ahead(ReadAhead),
    /// One of these two, compressed.
    Compressed(Box<Compressing>),
}

/// A response that comes from an instance.
pub struct Downloading {
    body: Incoming,
    version: Version,
    connection: Borrowed,
    pub exchange: Box<Exchange>,
    /// Since when the edge waits for the next frame.
    waiting_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Made when the edge first has to wait.
    host_lost: Option<Lost>,
    /// Ends when its visitor is no longer admitted. A response that is soon over has none.
    refused: Option<BoxFuture<'static, ()>>,
}

impl Download {
    /// Streams an instance's response body to the client. The connection returns to the pool when the body ends.
    pub fn stream(body: Incoming, mut connection: Borrowed, exchange: Box<Exchange>) -> Self {
        let version =
            if connection.version() == HttpVersion::Http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        if body.is_end_stream() {
            connection.give_back();
        }

        // A large HTTP/1 response is read into a buffer ahead of the client, if its route buffers bodies.
        let large_lengths = READ_AHEAD_MIN_BYTES..=exchange.options.max_body.bytes();
        let length = body.size_hint().exact();
        let is_large = length.is_some_and(|length| large_lengths.contains(&length));
        let buffer_holders = exchange.buffer_holders;

        let is_long = length.is_none_or(|length| length >= READ_AHEAD_MIN_BYTES);
        let is_watched = exchange.is_stream || (is_long && exchange.pass.is_some());
        let refused = if is_watched { Some(exchange.until_refused()) } else { None };

        let app = Box::new(Downloading {
            body,
            connection,
            exchange,
            version,
            waiting_since: None,
            timer: None,
            host_lost: None,
            refused,
        });
        match buffer_holders {
            Some(holders) if is_large && version == Version::HTTP_11 => {
                Self::Ahead(ReadAhead::start(app, length, holders))
            }
            _ => Self::Stream(app),
        }
    }

    /// Reads ahead in a response without a length, once that has turned out to be large.
    fn read_ahead_if_large(&mut self) {
        if let Self::Stream(app) = self
            && app.exchange.response_bytes >= READ_AHEAD_MIN_BYTES
            && app.version == Version::HTTP_11
            && app.body.size_hint().exact().is_none()
            && let Some(holders) = app.exchange.buffer_holders
            && let Self::Stream(app) = std::mem::replace(self, Self::Page(None))
        {
            *self = Self::Ahead(ReadAhead::start(app, None, holders));
        }
    }
}

impl Downloading {
    /// Polls the instance for the next frame of the response body.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        if self.refused.as_mut().is_some_and(|refused| refused.as_mut().poll(context).is_ready()) {
            self.refused = Some(Box::pin(std::future::ready(())));
            self.exchange.note_refusal(Refusal::NoLongerAdmitted);
            return Poll::Ready(Some(Err(Refusal::NoLongerAdmitted)));
        }

        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            // No frame is ready. Give up if the instance's host is lost, or if the response is idle for too long.
            let Borrowed { target, chosen_at, .. } = &self.connection;
            let host_lost = self.host_lost.get_or_insert_with(|| target.host.wait_until_lost(*chosen_at));
            if Pin::new(host_lost).poll(context).is_ready() {
                self.host_lost = None;
                self.exchange.report(&"the host of the instance does not answer; the response is cut off");
                return Poll::Ready(Some(Err(Refusal::BadGateway)));
            }

            // `poll_idle` is ready only when the idle timeout has passed. Until then, this returns `Pending`.
            ready!(self.poll_idle(context));
            self.exchange.report(&"the response was idle for too long and is cut off");
            return Poll::Ready(Some(Err(Refusal::Timeout)));
        };
        self.waiting_since = None;

        let frame = match frame {
            Some(Ok(frame)) => Some(frame),
            // After a refused upload, a response without a length may end with a reset. That counts as a normal end.
            Some(Err(error)) if proxy::is_reset(&error) && self.may_end_with_reset() => None,
            Some(Err(error)) => {
                self.exchange.cut_off(&error);
                return Poll::Ready(Some(Err(Refusal::BadGateway)));
            }
            None => None,
        };
        if frame.is_none() && !is_complete(&self.body, self.version) {
            self.exchange.report(&"the instance has reset the stream before the end of the response");
            return Poll::Ready(Some(Err(Refusal::BadGateway)));
        }

        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            self.exchange.response_bytes += data.len() as u64;
            if let Some(recorder) = &mut self.exchange.recorder {
                recorder.add(data);
            }
        }
        let is_last = frame.as_ref().is_none_or(Frame::is_trailers) || self.body.is_end_stream();
        if is_last {
            self.connection.give_back();
            if let Some(recorder) = &mut self.exchange.recorder {
                recorder.finish();
            }
        }
        Poll::Ready(frame.map(Ok))
    }

    /// Whether a reset is a regular end of this response. An error page without a length ends with its connection, and
    /// the kernel resets a connection whose upload was not read.
    fn may_end_with_reset(&self) -> bool {
        self.exchange.is_refused_upload() && self.body.size_hint().exact().is_none()
    }

    /// Ready when nothing has come in either direction for the idle timeout.
    fn poll_idle(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let wait = Duration::from(self.exchange.options.idle_timeout);
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(since + wait)));
        loop {
            ready!(timer.as_mut().poll(context));
            let since =
                self.exchange.upload.as_ref().map_or(since, |upload| upload.0.lock().since.max(since));
            if since + wait <= timer.deadline() {
                return Poll::Ready(());
            }
            timer.as_mut().reset(since + wait);
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        self.read_ahead_if_large();
        match &mut *self {
            Self::Page(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Stream(stream) => stream.poll(context),
            Self::Ahead(ahead) => ahead.poll(context),
            Self::Compressed(compressing) => compressing.poll(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Page(text) => text.is_none(),
            Self::Stream(stream) => stream.body.is_end_stream(),
            Self::Ahead(ahead) => ahead.left == Some(0),
            Self::Compressed(compressing) => compressing.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Page(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Stream(stream) => stream.body.size_hint(),
            Self::Ahead(ahead) => ahead.left.map_or_else(SizeHint::default, SizeHint::with_exact),
            Self::Compressed(_) => SizeHint::default(),
        }
    }
}
