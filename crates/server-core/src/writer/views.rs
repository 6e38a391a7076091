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

    fn of(name: &str, live: &Views, rebuilt: &Views) -> Self {
        let fault = |views: &Views| views.quarantined(name).map(|why| why.fault.to_string());
        Self {
            name: name.to_owned(),
            before: live.fingerprint(name),
            after: rebuilt.fingerprint(name),
            events: rebuilt.checkpoint(name).unwrap_or_default().get(),
            live_fault: fault(live),
            rebuilt_fault: fault(rebuilt),
        }
    }
}

impl Core {
    /// Rebuilds a view from the first event, compares it with the live one, and replaces that, unless the rebuilt one
    /// is quarantined. `None` for an unknown name.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn rebuild(&self, name: String) -> Result<Option<RebuildResult>, StartError> {
        let Some(name) = view::NAMES.into_iter().find(|known| *known == name) else { return Ok(None) };
        Ok(self.rebuild_all(Some(name)).await?.into_iter().find(|result| result.name == name))
    }

    /// Rebuilds all views and compares them with the live ones, which stay.
    pub async fn verify_views(&self, timeout: DurationMs) -> Result<Vec<RebuildResult>, String> {
        match tokio::time::timeout(timeout.into(), self.rebuild_all(None)).await {
            Ok(results) => results.map_err(|error| error.to_string()),
            Err(_) => Err(format!("timed out after {timeout}")),
        }
    }

    /// Rebuilds and compares all views, and replaces the one named. One call at a time: each reads the whole log.
    async fn rebuild_all(&self, replace: Option<&'static str>) -> Result<Vec<RebuildResult>, StartError> {
        let core = self.clone();
        let turn = self.0.rebuilding.clone().lock_owned().await;
        let folding = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            core.rebuild_now(replace)
        });
        folding.await.expect("views catch their panics")
    }

    fn rebuild_now(&self, replace: Option<&str>) -> Result<Vec<RebuildResult>, StartError> {
        let log = self.0.log.as_ref();
        let mut rebuilt = Views::new();
        let mut at = EventId::ZERO;
        let mut live = loop {
            // Most events are replayed while the live views stay in use.
            let target = *self.0.viewed.borrow();
            replay(log, at, target, |page| rebuilt.apply_all(page))?;
            at = target;
            // `viewed` is set under this lock, so the next event that the live views get is the one after it.
            let live = self.0.views.lock();
            let target = *self.0.viewed.borrow();
            if target <= at.plus(REPLAY_PAGE as u64) {
                replay(log, at, target, |page| rebuilt.apply_all(page))?;
                break live;
            }
        };
        let before = live.clone();
        let replace = replace.filter(|name| rebuilt.quarantined(name).is_none());
        if let Some(name) = replace {
            let viewed = *self.0.viewed.borrow();
            assert_eq!(rebuilt.checkpoint(name), Some(viewed), "gap in the events for the live view");
            live.replace(name, rebuilt.clone());
        }
        // Fingerprints read every row, and updates need not wait for that.
        drop(live);
        let results: Vec<_> =
            view::NAMES.iter().map(|name| RebuildResult::of(name, &before, &rebuilt)).collect();
        if results.iter().any(|result| Some(result.name.as_str()) == replace && !result.is_equal()) {
            // Otherwise the next start would load the wrong view again.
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
                views.apply_all(&envelopes);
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
