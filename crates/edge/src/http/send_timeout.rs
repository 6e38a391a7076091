//! Resets HTTP/2 streams whose client accepts no more of the response.
//!
//! Such a client keeps reading its connection and only withholds flow-control credit, so TCP does not notice. hyper has
//! no timeout for it, and does not poll a body meanwhile. But that tells the two kinds of waiting apart: a stream that
//! is pending, although it did not last poll a pending response or body, waits for its client.

use std::{cell::Cell, future::poll_fn, pin::pin, task::Poll, time::Duration};
use tokio::time::sleep;

thread_local! {
    /// Whether the response or body that was polled last was ready.
    static WAS_READY: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Notes the result of polling a response or its body.
pub fn note<T>(poll: Poll<T>) -> Poll<T> {
    WAS_READY.set(Some(poll.is_ready()));
    poll
}

/// Runs each stream as a task, and drops it if its client accepts nothing for this long.
#[derive(Clone, Copy)]
pub struct Executor(pub Duration);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        let wait = self.0;
        tokio::spawn(async move {
            let (mut stream, mut timer) = (pin!(stream), None);
            poll_fn(|context| {
                WAS_READY.set(None);
                if stream.as_mut().poll(context).is_ready() {
                    return Poll::Ready(());
                }
                if let Some(was_ready) = WAS_READY.get() {
                    timer = was_ready.then(|| Box::pin(sleep(wait)));
                }
                timer.as_mut().map_or(Poll::Pending, |timer| timer.as_mut().poll(context))
            })
            .await;
        });
    }
}
