//! What the audit journal needs to know of a request: its body, its source, its actor and how it ended.

use crate::serve::Peer;
use axum::{
    body::{Body, HttpBody},
    http::{Extensions, request::Parts},
};
use bytes::{Bytes, BytesMut};
use holdfast_api::{Code, Problem, routes as at};
use holdfast_domain::Actor;
use holdfast_server_cluster::Forwarded;
use holdfast_server_storage::audit::{self, Ended};
use holdfast_types::limits;
use hyper::body::{Frame, SizeHint};
use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

/// The data of a request that would change something, as an extension of the request.
#[derive(Clone, Debug, Default)]
pub struct Attempt(Arc<Mutex<Captured>>);

#[derive(Debug, Default)]
pub(crate) struct Captured {
    body: Vec<Bytes>,
    size: usize,
    pub(crate) is_whole: bool,
    pub(crate) actor: Option<Actor>,
    /// A confirmed guarded action, whose task writes the outcome even if the client disconnects.
    pub(crate) is_confirmed: bool,
    /// The journal has a line of it.
    pub(crate) is_written: bool,
}

impl Attempt {
    /// Notes that another module has written the line of this request.
    pub fn is_written(parts: &Parts) {
        if let Some(attempt) = parts.extensions.get::<Self>() {
            attempt.captured().is_written = true;
        }
    }

    /// Notes that the request was confirmed, and that the journal has a line of that.
    pub(crate) fn is_confirmed(parts: &Parts) {
        if let Some(attempt) = parts.extensions.get::<Self>() {
            attempt.captured().is_confirmed = true;
        }
    }

    /// Notes that the request was made in a session of this actor.
    pub fn set_actor(extensions: &Extensions, actor: Actor) {
        if let Some(attempt) = extensions.get::<Self>() {
            attempt.captured().actor = Some(actor);
        }
    }

    pub(crate) fn captured(&self) -> MutexGuard<'_, Captured> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The body, which is copied here as it is read.
    pub(crate) fn capture(&self, body: Body) -> Body {
        Body::new(CapturedBody { body, attempt: self.clone() })
    }

    pub(crate) fn body(&self) -> (Bytes, bool) {
        let captured = self.captured();
        let mut whole = BytesMut::with_capacity(captured.size);
        captured.body.iter().for_each(|chunk| whole.extend_from_slice(chunk));
        (whole.freeze(), captured.is_whole)
    }
}

/// A body that is copied as it is read.
struct CapturedBody {
    body: Body,
    attempt: Attempt,
}

impl HttpBody for CapturedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let mut captured = self.attempt.captured();
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                frame.data_ref().into_iter().for_each(|chunk| captured.take(chunk))
            }
            Poll::Ready(None) => captured.is_whole = true,
            Poll::Ready(Some(Err(_))) | Poll::Pending => {}
        }
        drop(captured);
        polled
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Captured {
    fn take(&mut self, chunk: &Bytes) {
        if self.size + chunk.len() <= limits::REQUEST_BODY.bytes() as usize {
            self.size += chunk.len();
            self.body.push(chunk.clone());
        }
    }
}

/// The kind of line for a problem; none if the request was executed.
pub(crate) fn kind(problem: &Problem) -> Option<Ended> {
    match problem.code {
        Code::NotVisibleYet => None,
        Code::Unauthenticated
        | Code::Forbidden
        | Code::Denied
        | Code::LoginRequired
        | Code::LoginExpired
        | Code::LoginRefused
        | Code::LoginUnlinked => Some(Ended::Denied),
        Code::UnknownOutcome
        | Code::Internal
        | Code::Unavailable
        | Code::StorageFull
        | Code::NoQuorum
        | Code::ImageUnavailable
        | Code::ProviderUnavailable
        | Code::StreamLimit => Some(Ended::Failed),
        _ => Some(Ended::Refused),
    }
}

/// The source of a request; for a forwarded one, the source that the other server names.
pub(crate) fn source(parts: &Parts) -> Option<String> {
    if let Some(Forwarded { by }) = parts.extensions.get::<Forwarded>() {
        let source = parts.headers.get(at::HOLDFAST_SOURCE).and_then(|value| value.to_str().ok());
        return Some(source.map_or_else(|| format!("member {by}"), str::to_owned));
    }
    parts.extensions.get::<Peer>().map(|Peer(address)| audit::source(*address))
}

/// The request of a guarded action as the journal has it.
pub(crate) fn audit_request(request: &crate::extract::RawRequest) -> holdfast_api::AuditRequest {
    let path = request.parts.uri.path_and_query().map_or("/", |whole| whole.as_str());
    let id = request.id();
    audit::request(id, request.parts.method.as_str(), path, &request.body, true).0
}
