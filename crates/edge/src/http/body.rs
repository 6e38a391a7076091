//! Bodies on their way through the edge: passed on frame by frame, with the limits of their route.

use super::{
    client_connection::Client, error_pages::Refusal, exchange::Exchange, pool::Borrowed, send_timeout,
};
use crate::host_health::Lost;
use bytes::Bytes;
use holdfast_types::{DurationMs, manifest::HttpVersion};
use hyper::{
    Version,
    body::{Body, Frame, Incoming, SizeHint},
    header::EXPECT,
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
use tokio::time::{Instant, Sleep, sleep_until, timeout};

/// How long an edge reads and discards the rest of a request that is already answered (`lingering_time`: 30 s).
const HTTP_LINGER: DurationMs = DurationMs::from_secs(30);
/// How long the client may pause meanwhile (`lingering_timeout`: 5 s).
const HTTP_LINGER_IDLE_TIMEOUT: DurationMs = DurationMs::from_secs(2);

type Polled = Poll<Option<Result<Frame<Bytes>, Refusal>>>;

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
}

/// The body of a request as its exchange sees it. Dropping this ends the body: it is sent by the task of the connection
/// to the instance, where no limit would reach it.
pub struct UploadHandle(pub Arc<Mutex<Progress>>);

impl Drop for UploadHandle {
    fn drop(&mut self) {
        let mut progress = self.0.lock();
        progress.failure.get_or_insert(Refusal::SlowClient);
        if let Some(sender) = progress.sender.take() {
            sender.wake();
        }
    }
}

/// The body of a request.
#[derive(Default)]
pub struct Upload(Option<Box<Uploading>>);

struct Uploading {
    body: Incoming,
    client: Arc<Client>,
    version: Version,
    /// Whether the client is sending it: it has not ended, and the client does not wait for `100 Continue`.
    is_coming: bool,
    /// The bytes that its route still allows.
    room: u64,
    progress: Arc<Mutex<Progress>>,
}

impl Upload {
    /// A body of at most `limit` bytes.
    pub fn new(body: Incoming, head: &Parts, client: &Arc<Client>, limit: u64) -> Self {
        Self((!body.is_end_stream()).then(|| {
            let progress =
                Progress { since: Instant::now(), waits_for_client: false, failure: None, sender: None };
            let (client, version, progress) =
                (Arc::clone(client), head.version, Arc::new(Mutex::new(progress)));
            let is_coming = version == Version::HTTP_2 || !head.headers.contains_key(EXPECT);
            Box::new(Uploading { body, client, version, is_coming, room: limit, progress })
        }))
    }

    /// Its handle; `None` if it is empty.
    pub fn handle(&self) -> Option<UploadHandle> {
        self.0.as_ref().map(|upload| UploadHandle(Arc::clone(&upload.progress)))
    }
}

/// Whether a body that has no more frames is complete. hyper reports an HTTP/2 stream that was reset without an error
/// code like one that has ended.
fn is_complete(body: &Incoming, version: Version) -> bool {
    version != Version::HTTP_2 || body.is_end_stream()
}

impl Drop for Upload {
    /// Discards the rest of a body that was refused, or answered early. Closing instead would reset the connection or
    /// stream, and many clients then report that and not the response (RFC 9112, 9.6).
    fn drop(&mut self) {
        let Some(mut upload) =
            self.0.take().filter(|upload| upload.is_coming && !upload.body.is_end_stream())
        else {
            return;
        };
        // There is none while the process ends.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let request = upload.client.begin_request();
        runtime.spawn(timeout(HTTP_LINGER.into(), async move {
            let (_request, mut body) = (request, Pin::new(&mut upload.body));
            let pause = HTTP_LINGER_IDLE_TIMEOUT.into();
            while let Ok(Some(Ok(_))) =
                timeout(pause, poll_fn(|context| body.as_mut().poll_frame(context))).await
            {}
        }));
    }
}

impl Uploading {
    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) => match self.room.checked_sub(frame.data_ref().map_or(0, Bytes::len) as u64) {
                Some(room) => {
                    self.room = room;
                    Some(Ok(frame))
                }
                None => Some(Err(Refusal::TooLarge)),
            },
            None if is_complete(&self.body, self.version) => None,
            None | Some(Err(_)) => Some(Err(Refusal::Malformed("The request body is incomplete."))),
        })
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Some(upload) = &mut self.0 else { return Poll::Ready(None) };
        let polled = upload.poll(context);
        upload.is_coming = !matches!(polled, Poll::Ready(None | Some(Err(Refusal::Malformed(_)))));
        let mut progress = upload.progress.lock();
        if let Some(failure) = progress.failure {
            return Poll::Ready(Some(Err(failure)));
        }
        progress.sender = polled.is_pending().then(|| context.waker().clone());
        if polled.is_ready() || !progress.waits_for_client {
            progress.since = Instant::now();
        }
        progress.waits_for_client = polled.is_pending();
        if let Poll::Ready(Some(Err(failure))) = polled {
            progress.failure = Some(failure);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|upload| upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |upload| upload.body.size_hint())
    }
}

/// The body of a response.
pub enum Download {
    /// A text of the edge.
    Page(Option<Bytes>),
    /// The response of an instance.
    Stream(Box<Downloading>),
}

/// A response that comes from an instance.
pub struct Downloading {
    body: Incoming,
    version: Version,
    connection: Borrowed,
    exchange: Box<Exchange>,
    /// Since when the edge waits for the next frame.
    waiting_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Made when the edge first has to wait.
    lost: Option<Lost>,
}

impl Download {
    /// Passes a body on, and gives its connection back after it.
    pub fn stream(body: Incoming, mut connection: Borrowed, exchange: Box<Exchange>) -> Self {
        let version =
            if connection.version() == HttpVersion::Http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        if body.is_end_stream() {
            connection.give_back();
        }
        Self::Stream(Box::new(Downloading {
            body,
            connection,
            exchange,
            version,
            waiting_since: None,
            timer: None,
            lost: None,
        }))
    }
}

impl Downloading {
    fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            let Borrowed { target, chosen, .. } = &self.connection;
            if Pin::new(self.lost.get_or_insert_with(|| target.host.lost(*chosen))).poll(context).is_ready() {
                self.lost = None;
                self.exchange.report(&"the host of the instance does not answer; the response is cut off");
                return Poll::Ready(Some(Err(Refusal::BadGateway)));
            }
            ready!(self.poll_idle(context));
            self.exchange.report(&"the response was idle for too long and is cut off");
            return Poll::Ready(Some(Err(Refusal::Timeout)));
        };
        self.waiting_since = None;
        let frame = frame.transpose().map_err(|error| {
            self.exchange.cut_off(&error);
            Refusal::BadGateway
        })?;
        if frame.is_none() && !is_complete(&self.body, self.version) {
            self.exchange.report(&"the instance has reset the stream before the end of the response");
            return Poll::Ready(Some(Err(Refusal::BadGateway)));
        }
        self.exchange.bytes += frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len) as u64;
        if frame.as_ref().is_none_or(Frame::is_trailers) || self.body.is_end_stream() {
            self.connection.give_back();
        }
        Poll::Ready(frame.map(Ok))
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
        send_timeout::note(match &mut *self {
            Self::Page(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Stream(stream) => stream.poll(context),
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Page(text) => text.is_none(),
            Self::Stream(stream) => stream.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Page(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Stream(stream) => stream.body.size_hint(),
        }
    }
}
