//! Updates the views from the log, and rebuilds them.

use super::{Core, REPLAY_PAGE, StartError, replay};
use holdfast_domain::{
    Envelope,
    view::{self, Views},
};
use holdfast_types::{DurationMs, EventId, limits};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum number of kept batches.
const RECENT_BATCHES_MAX: usize = 8;

/// A view that was rebuilt from the first event, beside the live one. Members send it to each other, so its shape stays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildResult {
    /// The view.
    pub name: String,
    /// Fingerprint of the live view, if it has one.
    pub before: Option<[u8; 32]>,
    /// Fingerprint of the rebuilt view at the same event, if it has one.
    pub after: Option<[u8; 32]>,
    /// Events in the rebuilt view.
    pub events: u64,
    /// Why the live view is quarantined.
    pub live_fault: Option<String>,
    /// Why the rebuilt view is quarantined.
    pub rebuilt_fault: Option<String>,
}

impl RebuildResult {
    /// Whether the rebuilt view is complete and equals the live one.
    pub fn is_equal(&self) -> bool {
        self.rebuilt_fault.is_none() && self.before.is_some() && self.before == self.after
    }

    fn compare(name: &str, live: &Views, rebuilt: &Views) -> Self {
        Self {
            name: name.to_owned(),
            before: live.fingerprint(name),
            after: rebuilt.fingerprint(name),
            events: rebuilt.checkpoint(name).unwrap_or_default().get(),
            live_fault: quarantine_fault(live, name),
            rebuilt_fault: quarantine_fault(rebuilt, name),
        }
    }
}

fn quarantine_fault(views: &Views, name: &str) -> Option<String> {
    views.quarantined(name).map(|quarantine| quarantine.fault.to_string())
}

/// Why the views could not be verified.
#[derive(Debug, thiserror::Error)]
pub enum VerifyViewsError {
    /// The log cannot be read or decoded.
    #[error("{0}")]
    Replay(StartError),
    /// Rebuilding the views took too long.
    #[error("timed out after {timeout}")]
    TimedOut {
        /// The time that was allowed.
        timeout: DurationMs,
    },
}

impl Core {
    /// Rebuilds a view from the first event, compares it with the live one, and replaces that, unless the rebuilt one
    /// is quarantined. `None` for an unknown name.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn rebuild(&self, name: String) -> Result<Option<RebuildResult>, StartError> {
        let Some(name) = view::NAMES.into_iter().find(|view_name| *view_name == name) else {
            return Ok(None);
        };
        let results = self.rebuild_all(Some(name)).await?;
        Ok(results.into_iter().find(|result| result.name == name))
    }

    /// Rebuilds all views and compares them with the live ones, which stay.
    pub async fn verify_views(&self, timeout: DurationMs) -> Result<Vec<RebuildResult>, VerifyViewsError> {
        match tokio::time::timeout(timeout.into(), self.rebuild_all(None)).await {
            Ok(results) => results.map_err(VerifyViewsError::Replay),
            Err(_) => Err(VerifyViewsError::TimedOut { timeout }),
        }
    }

    /// Rebuilds and compares all views, and replaces the one named. One call at a time: each reads the whole log.
    async fn rebuild_all(&self, replace: Option<&'static str>) -> Result<Vec<RebuildResult>, StartError> {
        let core = self.clone();
        let guard = self.0.rebuilding.clone().lock_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            core.rebuild_now(replace)
        });
        task.await.expect("views catch their panics")
    }

    /// Rebuilds all views from the log, and compares them with the live views.
    ///
    /// The live view named by `replace` is replaced with its rebuilt copy, unless that copy is quarantined.
    fn rebuild_now(&self, replace: Option<&str>) -> Result<Vec<RebuildResult>, StartError> {
        let log = self.0.log.as_ref();
        let mut rebuilt = Views::new();
        let mut replayed = EventId::ZERO;

        let mut live = loop {
            // Replay most events without the lock, so that the live views stay in use.
            let target = *self.0.views_head.borrow();
            replay(log, replayed, target, |page| rebuilt.apply_all(page))?;
            replayed = target;

            // Lock the live views, which keeps `views_head` from advancing. If little is left, finish under the lock.
            let live = self.0.views.lock();
            let target = *self.0.views_head.borrow();
            if target <= replayed.plus(REPLAY_PAGE as u64) {
                replay(log, replayed, target, |page| rebuilt.apply_all(page))?;
                break live;
            }
        };

        let live_before = live.clone();
        let replace = replace.filter(|name| rebuilt.quarantined(name).is_none());
        if let Some(name) = replace {
            let viewed = *self.0.views_head.borrow();
            assert_eq!(rebuilt.checkpoint(name), Some(viewed), "gap in the events for the live view");
            live.replace(name, rebuilt.clone());
        }

        // Comparing reads every row, so release the lock first.
        drop(live);
        let results: Vec<_> =
            view::NAMES.iter().map(|name| RebuildResult::compare(name, &live_before, &rebuilt)).collect();

        if let Some(name) = replace
            && results.iter().any(|result| result.name == name && !result.is_equal())
        {
            // The replaced view was wrong. Save a snapshot, or the next start would load the wrong view again.
            let _reported_by_health = self.save_snapshot();
        }
        Ok(results)
    }
}

/// Newly written batches that the views have not applied yet, without gaps; they need not be read from the log.
#[derive(Default)]
pub(super) struct RecentBatches(Mutex<Vec<Vec<Envelope>>>);

impl RecentBatches {
    /// Keeps a written batch. Views that are far behind read the log.
    pub(super) fn keep(&self, batch: Vec<Envelope>) {
        let mut batches = self.0.lock();
        let last_kept = batches.last().and_then(|newest| newest.last());
        let expected_id = last_kept.map(|envelope| envelope.id.next());
        let first_id = batch.first().map(|envelope| envelope.id);
        if first_id != expected_id || batches.len() == RECENT_BATCHES_MAX {
            batches.clear();
        }
        batches.push(batch);
    }

    /// Takes everything after this event, if it is here.
    fn take_after(&self, event: EventId) -> Option<Vec<Envelope>> {
        let batches = std::mem::take(&mut *self.0.lock());
        let first_id = batches.first()?.first()?.id;
        if first_id != event.next() {
            return None;
        }
        Some(batches.into_iter().flatten().collect())
    }
}

fn next_events(core: &Core, after: EventId) -> Result<Vec<Envelope>, StartError> {
    match core.0.recent_batches.take_after(after) {
        Some(envelopes) => Ok(envelopes),
        None => core.events(after, limits::PAGE_ROWS),
    }
}

/// Updates the views from the state's events with a cursor of their own: a slow view does not slow writes.
pub(super) async fn follow(core: Core, shutdown: CancellationToken) {
    let mut applied = core.applied();
    let mut cursor = *core.0.views_head.borrow();
    loop {
        let has_new_events = async { applied.wait_for(|head| *head > cursor).await.is_ok() };
        if shutdown.run_until_cancelled(has_new_events).await != Some(true) {
            return;
        }

        match next_events(&core, cursor) {
            Ok(envelopes) => {
                let mut views = core.0.views.lock();
                views.apply_all(&envelopes);
                if let Some(last) = envelopes.last() {
                    cursor = last.id;
                }
                // Set under the lock, so that readers of the views see the matching event.
                core.0.views_head.send_replace(cursor);
                drop(views);
            }
            Err(error) => {
                tracing::error!(%error, after = %cursor, "cannot apply the log to the views");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
