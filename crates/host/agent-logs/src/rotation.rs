//! The tasks that rotate, compress and evict the logs of a host.

use crate::{
    changes::Changes,
    store::{LOG_SIZE_CHECK_INTERVAL, LogStore, pause},
};
use holdfast_os::{Clock, SystemClock, next_tick};
use holdfast_types::DurationMs;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The interval at which a host evicts logs by age and size.
const LOG_EVICTION_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Rotates the logs of all instances.
pub async fn rotate(store: Arc<LogStore>) {
    let mut changes = Changes::new(store.paths.clone());
    loop {
        let mut is_busy = false;
        if changes.poll() {
            let task_store = Arc::clone(&store);
            let task =
                tokio::task::spawn_blocking(move || (rotate_changed(&task_store, &mut changes), changes));
            match task.await {
                Ok(result) => (is_busy, changes) = result,
                Err(_) => changes = Changes::new(store.paths.clone()),
            }
        }

        let pause = pause(is_busy).into();
        // A monitor that was told to open its next file needs the whole pause for that.
        let wait = if is_busy { tokio::time::sleep(pause) } else { next_tick(pause) };
        wait.await;
    }
}

/// Returns whether an instance should be checked again soon.
fn rotate_changed(store: &LogStore, changes: &mut Changes) -> bool {
    let mut is_busy = false;
    for id in changes.take() {
        match store.rotate(id) {
            Ok(false) => continue,
            Ok(true) => is_busy = true,
            Err(error) => tracing::warn!(instance = %id, %error, "its log cannot be rotated; retrying"),
        }
        changes.repeat(id);
    }
    is_busy
}

/// Compresses logs, and deletes old ones.
pub async fn compress_and_evict(store: Arc<LogStore>) {
    let mut evicted: Option<Instant> = None;
    loop {
        next_tick(LOG_SIZE_CHECK_INTERVAL.into()).await;
        let is_due = evicted.is_none_or(|at| at.elapsed() >= Duration::from(LOG_EVICTION_INTERVAL));
        if !is_due && !store.has_rotated() {
            continue;
        }
        let store = Arc::clone(&store);
        let work = tokio::task::spawn_blocking(move || {
            store.compress_rotated();
            if is_due {
                store.compress();
                store.evict(SystemClock.now(), 1);
            }
        });
        if let Err(error) = work.await {
            tracing::error!(%error, "compressing logs has failed");
        }
        if is_due {
            evicted = Some(Instant::now());
        }
    }
}
