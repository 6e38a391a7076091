//! Tells an open page when a verdict has changed. Heartbeats do that without an event.

use crate::page_context::PageContext;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use holdfast_api::routes;
use std::{future::ready, time::Duration};

/// How often the digest is read for each open page.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Adds a line for each change to the lines of events, if the page asks for that. Ends when the events do.
pub(super) fn add_to(
    events: impl Stream<Item = Bytes> + Send + 'static,
    page: PageContext,
) -> impl Stream<Item = Bytes> + Send + 'static {
    let is_wanted = page.url.param("status") == "true";
    let changes = if is_wanted { changes(page).boxed() } else { stream::empty().boxed() };
    let events = events.map(Some).chain(stream::once(ready(None)));
    stream::select(events, changes.map(Some)).scan((), |_, line| ready(line)).boxed()
}

/// A read that begins or ceases to fail is a change too.
fn changes(page: PageContext) -> impl Stream<Item = Bytes> + Send + 'static {
    let digests = stream::unfold((page, Duration::ZERO), |(page, pause)| async move {
        tokio::time::sleep(pause).await;
        let digest = page.read(routes::STATUS_DIGEST.path(), &[], "").await.ok();
        Some((digest, (page, POLL_INTERVAL)))
    });
    let mut last = None;
    digests.filter_map(move |digest: Option<Bytes>| {
        let has_changed = last.replace(digest.clone()).is_some_and(|before| before != digest);
        ready(has_changed.then_some(Bytes::from_static(b"data: status\n\n")))
    })
}
