//! Updates the views from the log.

use super::{Core, StartError};
use holdfast_domain::Envelope;
use holdfast_types::{EventId, limits};
use parking_lot::Mutex;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum number of kept batches.
const RECENT_BATCHES_MAX: usize = 8;

/// Newly written batches that the views have not applied yet, without gaps; they need not be read from the log.
#[derive(Default)]
pub(super) struct RecentBatches(Mutex<Vec<Vec<Envelope>>>);

impl RecentBatches {
    /// Keeps a written batch. Views that are far behind read the log.
    pub(super) fn keep(&self, batch: Vec<Envelope>) {
        let mut batches = self.0.lock();
        let end = batches.last().and_then(|last| last.last()).map(|last| last.id.next());
        if end != batch.first().map(|first| first.id) || batches.len() == RECENT_BATCHES_MAX {
            batches.clear();
        }
        batches.push(batch);
    }

    /// Takes everything after this event, if it is here.
    fn take_after(&self, event: EventId) -> Option<Vec<Envelope>> {
        let batches = std::mem::take(&mut *self.0.lock());
        let first = batches.first()?.first()?.id;
        (first == event.next()).then(|| batches.into_iter().flatten().collect())
    }
}

fn next(core: &Core, after: EventId) -> Result<Vec<Envelope>, StartError> {
    core.0.recent_batches.take_after(after).map_or_else(|| core.events(after, limits::PAGE_ROWS), Ok)
}

/// Updates the views from the state's events with a cursor of their own: a slow view does not slow writes.
pub(super) async fn follow(core: Core, shutdown: CancellationToken) {
    let mut applied = core.applied();
    let mut at = *core.0.viewed.borrow();
    loop {
        let behind = async { applied.wait_for(|head| *head > at).await.is_ok() };
        if shutdown.run_until_cancelled(behind).await != Some(true) {
            return;
        }
        match next(&core, at) {
            Ok(envelopes) => {
                let mut views = core.0.views.lock();
                envelopes.iter().for_each(|envelope| views.apply(envelope));
                at = envelopes.last().map_or(at, |last| last.id);
                // Set under the lock, so that readers of the views see the matching event.
                core.0.viewed.send_replace(at);
                drop(views);
            }
            Err(error) => {
                tracing::error!(%error, after = %at, "cannot apply the log to the views");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
