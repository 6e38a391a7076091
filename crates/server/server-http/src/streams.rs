//! What all streams share: a limit of their number, server-sent events, and their headers.

use crate::{
    caller::Caller,
    response::{Result, refused},
};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_api::Code;
use holdfast_domain::{Actor, State};
use holdfast_os::{DualPool, Permit, SharedPool};
use holdfast_types::NodeId;
use serde::Serialize;
use std::convert::Infallible;

/// Streams and long polls of people and programs that one server holds open.
pub const STREAMS: usize = 1024;

/// Streams and long polls of nodes that one server holds open, besides those of users.
pub const NODE_STREAMS: usize = 8192;
/// The media type of server-sent events.
pub const EVENTS: &str = "text/event-stream";

/// Limits how many streams and long polls are open at a time. Each user or token has a share, and so has each org.
pub struct Slots {
    pool: DualPool<String, String>,
    limit: usize,
}

impl Caller {
    /// Whose share it uses: all tokens and sessions of a user have one.
    pub fn share_holder(&self, state: &State) -> Actor {
        self.person(state).map_or(self.actor(), Actor::Person)
    }
}

/// Held while a stream is open.
pub struct StreamPermit(
    #[allow(dead_code, reason = "released when it is dropped")] (Permit<String>, Permit<String>),
);

impl Slots {
    pub(crate) fn new(limit: usize) -> Self {
        Self { pool: DualPool::new("open streams", limit), limit }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The number of open streams.
    pub fn open_count(&self) -> usize {
        self.pool.used() as usize
    }

    /// Fails if the caller or its org has its share. All nodes count as one org.
    pub fn take(&self, state: &State, caller: &Caller) -> Result<StreamPermit> {
        let org =
            caller.own_org().map_or_else(|_| "the group of all nodes".to_owned(), |org| org.to_string());
        self.pool.try_take(caller.share_holder(state).to_string(), org).map(StreamPermit).map_err(|over| {
            refused(Code::StreamLimit, over.to_string()).with_hint("close one, or ask for pages instead")
        })
    }
}

/// The streams that nodes may hold open. Each node has a share.
pub struct NodeSlots {
    pool: SharedPool<NodeId>,
    limit: usize,
}

impl NodeSlots {
    pub(crate) fn new(name: &'static str, limit: usize) -> Self {
        Self { pool: SharedPool::new(name, limit), limit }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The number of open streams.
    pub fn open_count(&self) -> usize {
        self.pool.used() as usize
    }

    /// Fails if the node has its share.
    pub fn take(&self, node: NodeId) -> Result<Permit<NodeId>> {
        let taken = self.pool.try_take(node);
        taken.map_err(|over| refused(Code::StreamLimit, over.to_string()).with_hint("close one, and retry"))
    }
}

/// A server-sent event. JSON without formatting has no line feeds, so it is one line of data.
pub fn message(event: &str, id: &str, data: &impl Serialize) -> Bytes {
    let data = serde_json::to_string(data).expect("what is streamed has no type that JSON refuses");
    json_message(event, id, &data)
}

/// The same with data that is JSON without formatting already.
pub fn json_message(event: &str, id: &str, data: &str) -> Bytes {
    Bytes::from(["event: ", event, "\nid: ", id, "\ndata: ", data, "\n\n"].concat())
}

/// A comment that keeps the connection open.
pub fn ping() -> Bytes {
    Bytes::from_static(b": ping\n\n")
}

/// Whether a client accepts server-sent events.
pub fn wants_events(headers: &HeaderMap) -> bool {
    headers
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok())
        .is_some_and(|accept| accept.contains(EVENTS))
}

/// Produces the pieces of a stream.
pub trait Producer: Send + 'static {
    /// The next piece; none when the stream ends.
    fn next(&mut self) -> impl Future<Output = Option<Bytes>> + Send;
}

/// The pieces of a source as a stream.
pub fn pieces(
    source: impl Producer,
) -> impl Stream<Item = std::result::Result<Bytes, Infallible>> + Send + 'static {
    futures_util::stream::unfold(source, |mut source| async move {
        let piece = source.next().await?;
        Some((Ok(piece), source))
    })
}

/// A response of server-sent events.
pub fn respond(
    stream: impl Stream<Item = std::result::Result<Bytes, Infallible>> + Send + 'static,
) -> Response {
    unbuffered(EVENTS, stream)
}

/// A response whose pieces arrive at once. Without these headers proxies delay them: nginx until a buffer is full
/// (`X-Accel-Buffering`), and compressing proxies until a block is full (`no-transform`).
pub fn unbuffered(
    media: &'static str,
    stream: impl Stream<Item = std::result::Result<Bytes, Infallible>> + Send + 'static,
) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media),
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(stream)).into_response()
}
