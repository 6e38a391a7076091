//! Interim responses (RFC 9110, 15.2), such as `103 Early Hints`, on their way from the task that reads them to the one
//! that answers the client.

use super::headers;
use hyper::{HeaderMap, Request, Response, StatusCode, Version, header::CONTENT_LENGTH};
use parking_lot::Mutex;
use std::{
    sync::Arc,
    task::{Context, Waker},
};

/// The size of all interim responses of one request. Further ones are dropped: no flow control holds them back.
const INTERIM_BYTES: usize = 64 << 10;
/// What one counts besides its fields.
const STATUS_BYTES: usize = 64;

/// The interim responses of one request. Clones are the same queue.
#[derive(Clone, Default)]
pub struct Interim(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    responses: Vec<Response<()>>,
    /// The size of all that were pushed.
    bytes: usize,
    receiver: Option<Waker>,
}

impl Interim {
    /// Collects those that an HTTP/1 app sends for this request. `100 Continue` is the edge's to send, and HTTP/1.0 has
    /// none at all.
    pub fn of<B>(request: &mut Request<B>) -> Self {
        let interim = Self::default();
        if request.version() >= Version::HTTP_11 {
            let queue = interim.clone();
            hyper::ext::on_informational(request, move |response| {
                if response.status() != StatusCode::CONTINUE {
                    queue.push(response.status(), response.headers().clone());
                }
            });
        }
        interim
    }

    /// Adds one.
    pub fn push(&self, status: StatusCode, mut fields: HeaderMap) {
        let mut queue = self.0.lock();
        queue.bytes = queue.bytes.saturating_add(STATUS_BYTES + headers::size(&fields));
        if queue.bytes > INTERIM_BYTES || headers::prepare_response(&mut fields).is_err() {
            return;
        }
        fields.remove(CONTENT_LENGTH);
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = fields;
        queue.responses.push(response);
        if let Some(receiver) = queue.receiver.take() {
            receiver.wake();
        }
    }

    /// Takes those that have come. The next one wakes the task.
    pub fn take(&self, context: &Context<'_>) -> Vec<Response<()>> {
        let mut queue = self.0.lock();
        queue.receiver.get_or_insert_with(|| context.waker().clone());
        std::mem::take(&mut queue.responses)
    }
}

/// Appends one in the form of HTTP/1.1, in which hyper sends none but `100 Continue`.
pub fn encode(response: &Response<()>, bytes: &mut Vec<u8>) {
    let status = response.status();
    let reason = response.status().canonical_reason().unwrap_or_default();
    bytes.extend_from_slice(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).as_bytes());
    for (name, value) in response.headers() {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            bytes.extend_from_slice(part);
        }
    }
    bytes.extend_from_slice(b"\r\n");
}
