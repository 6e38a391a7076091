//! A signal that every connection waits for.

use std::{
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    task::Poll,
};
use tokio_util::sync::CancellationToken;

/// Like a [`CancellationToken`], but cheap to poll: that takes two locks, which all connections would share.
#[derive(Debug, Default)]
pub struct Signal {
    is_raised: AtomicBool,
    /// Cancelled when the signal is raised.
    pub token: CancellationToken,
}

impl Signal {
    /// Raises it.
    pub fn raise(&self) {
        self.is_raised.store(true, SeqCst);
        self.token.cancel();
    }

    /// Whether it was raised.
    pub fn is_raised(&self) -> bool {
        self.is_raised.load(SeqCst)
    }

    /// Waits until it is raised. The future must stay in one task.
    pub async fn raised(&self) {
        let mut cancelled = pin!(self.token.cancelled());
        let mut is_registered = false;
        poll_fn(|context| {
            if !std::mem::replace(&mut is_registered, true) {
                let _same_as_the_flag = cancelled.as_mut().poll(context);
            }
            if self.is_raised() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Raises a signal when it is dropped.
pub struct RaiseOnDrop<'a>(pub &'a Signal);

impl Drop for RaiseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.raise();
    }
}
